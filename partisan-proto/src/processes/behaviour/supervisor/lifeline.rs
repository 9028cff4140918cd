//! A child starts only after its predecessor has been dropped.
//!
//! Erlang frees the resources of a process when it exits. A driver with threads reports an exit at
//! once, and drops the actor when its thread gets to it. A successor could then find a port or a
//! file still in use. So each child holds a [`Lifeline`], which its supervisor watches. The wait is
//! bounded, because the predecessor may block its thread for good.

use alloc::string::String;
use alloc::sync::{Arc, Weak};

use super::change::Awaited;
use super::children::{Key, Owner};
use super::engine::SupervisorEngine;
use crate::processes::ActorContext;
use crate::processes::behaviour::{Report, envelope};
use crate::processes::host::HostStatus;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant};

/// How long a start waits for the predecessor to be dropped.
const DROP_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A token that a child drops after its state. It also holds the token of the child's supervisor,
/// so a supervisor counts as dropped only when its whole tree is.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Lifeline(Arc<Option<Self>>);

/// What a child has in common with its predecessors.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lineage {
    /// The name, which outlasts a removal of the child.
    Named(String),
    Hosted(Owner),
    /// A child under `SimpleOneForOne`.
    Nameless(Key),
}

/// The lifelines of a supervisor's children.
#[derive(Debug, Default)]
pub(super) struct Lifelines {
    /// The lifeline of the supervisor itself, if it is a child.
    pub(super) own: Option<Lifeline>,
    latest: OrderedMap<Lineage, Weak<Option<Lifeline>>>,
    /// The size of `latest` after dropped lifelines were last removed.
    pruned_len: usize,
}

impl Lifelines {
    fn is_held(&self, lineage: &Lineage) -> bool {
        self.latest.get(lineage).is_some_and(|lifeline| lifeline.strong_count() > 0)
    }

    fn add(&mut self, lineage: Lineage) -> Lifeline {
        if self.latest.len() > 2 * self.pruned_len {
            self.latest.retain(|_, lifeline| lifeline.strong_count() > 0);
            self.pruned_len = self.latest.len();
        }
        let lifeline = Lifeline(Arc::new(self.own.clone()));
        self.latest.insert(lineage, Arc::downgrade(&lifeline.0));
        lifeline
    }
}

impl SupervisorEngine {
    /// The lifeline for the next process of a child. `None` if the driver never drops late.
    pub(super) fn new_lifeline(&mut self, cx: &ActorContext<'_>, key: Key) -> Option<Lifeline> {
        let drops_late = cx.status.as_ref().is_some_and(HostStatus::drops_late);
        drops_late.then(|| self.lifelines.add(self.lineage(key)))
    }

    /// Starts a child once its predecessor is dropped. The wait for that began at `since`.
    pub(super) fn start_after_drop(&mut self, cx: &mut ActorContext<'_>, key: Key, since: Instant) {
        let waited = cx.now().since(since);
        if self.lifelines.is_held(&self.lineage(key)) {
            if waited < DROP_TIMEOUT {
                let interval = waited.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
                let delay = interval.min(DROP_TIMEOUT - waited);
                let timer = cx.send_after(delay, cx.me(), envelope::timer());
                return self.set_awaited(Awaited::Drop { key, since, timer });
            }
            cx.report(Report::PredecessorLingers { child: self.id_of(key), waited });
        }
        self.set_awaited(Awaited::Nothing);
        self.start(cx, key);
    }

    fn lineage(&self, key: Key) -> Lineage {
        match self.children.get(key).and_then(|child| child.owner) {
            Some(owner) => Lineage::Hosted(owner),
            None if self.is_simple() => Lineage::Nameless(key),
            None => Lineage::Named(self.id_of(key)),
        }
    }
}
