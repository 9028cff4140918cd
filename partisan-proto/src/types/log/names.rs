//! The names by which events refer to nodes, of which most components know only the identifiers.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;
use core::panic::{RefUnwindSafe, UnwindSafe};

use crate::types::ordered::OrderedMap;
use crate::types::sync::SpinMutex;
use crate::types::{Duration, Instant, NodeId, NodeName};

/// At this size the cache starts anew, which drops the nodes that have left.
const MAX_NAMES: usize = 1 << 14;
/// How often a node adds its current peers, which it may have met while logging was off.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// A cache of node names for the log. It stays empty while `debug` is off. Clones share the cache.
///
/// A driver passes it from [`Node::names`](crate::Node::names) to
/// [`Runner::set_names`](crate::processes::host::Runner::set_names).
#[derive(Clone, Default)]
#[doc(hidden)]
pub struct NodeNames(Arc<SpinMutex<Option<Box<Cache>>>>);

#[derive(Default)]
struct Cache {
    names: OrderedMap<NodeId, NodeName>,
    next_refresh: Option<Instant>,
}

impl NodeNames {
    pub(crate) fn get(&self, node: NodeId) -> Option<NodeName> {
        self.0.lock().as_ref()?.names.get(&node).cloned()
    }

    pub(crate) fn insert(&self, name: &NodeName) {
        let mut cache = self.0.lock();
        let names = &mut cache.get_or_insert_default().names;
        if names.len() >= MAX_NAMES {
            names.clear();
        }
        names.insert(name.id(), name.clone());
    }

    /// Returns `true` at most once per [`REFRESH_INTERVAL`].
    pub(crate) fn begin_refresh(&self, now: Instant) -> bool {
        let mut cache = self.0.lock();
        let next_refresh = &mut cache.get_or_insert_default().next_refresh;
        let is_due = next_refresh.is_none_or(|at| at <= now);
        if is_due {
            *next_refresh = Some(now + REFRESH_INTERVAL);
        }
        is_due
    }
}

// The content depends on the subscriber, so it is no part of a node's state.
impl fmt::Debug for NodeNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeNames").finish_non_exhaustive()
    }
}

// Every state of the cache is valid.
impl UnwindSafe for NodeNames {}
impl RefUnwindSafe for NodeNames {}
