//! Where a node has last found the servers of keys.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Bound;

use super::messages::unserved;
use super::{KeyedError, SHARDS, shard_of};
use crate::types::{CallError, CommandError, Failure, NodeId, ProcessId};

/// The most keys of one shard that a node remembers.
pub(super) const MAX_PER_SHARD: usize = 1_024;

/// Where a node has last found the servers of keys, for at most 262,144 keys. An entry may be out of date.
/// A call to such a server is not carried out, and [`Locations::on_failure`] recognizes that.
#[derive(Debug)]
pub struct Locations(Vec<BTreeMap<Box<str>, ProcessId>>);

/// The [`Locations`] of a router, which a driver may keep behind its own lock.
pub trait SharedLocations: fmt::Debug + Send {
    /// Calls `change` once with the locations.
    fn with(&mut self, change: &mut dyn FnMut(&mut Locations));
}

impl Locations {
    /// Returns the process to call for a key. Without one, the call goes to the router.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<ProcessId> {
        self.0[usize::from(shard_of(key))].get(key).copied()
    }

    /// Notes that a call to this server of a key has failed. `Ok` says that the request was not carried out,
    /// and goes to the router next.
    ///
    /// # Errors
    /// The outcome for the caller, if the request must not be repeated.
    pub fn on_failure(
        &mut self,
        key: &str,
        server: ProcessId,
        error: CallError,
    ) -> Result<(), KeyedError> {
        let is_unserved = match &error {
            CallError::NotSent(error) => !matches!(error, CommandError::PayloadTooLarge { .. }),
            CallError::Failed(Failure::NoProcess) => true,
            CallError::Failed(Failure::Exited(reason)) => *reason == unserved(server),
            _ => false,
        };
        if is_unserved || error == CallError::Timeout {
            self.forget(key, server);
        }
        if is_unserved { Ok(()) } else { Err(KeyedError::of_server(error)) }
    }

    pub(super) fn insert(&mut self, key: &str, server: ProcessId) {
        let keys = &mut self.0[usize::from(shard_of(key))];
        if keys.insert(key.into(), server).is_none() && keys.len() > MAX_PER_SHARD {
            // The next key gives way, so that no key is always the one.
            let behind = keys.range::<str, _>((Bound::Excluded(key), Bound::Unbounded));
            let next = behind.chain(keys.iter()).next().map(|(next, _)| next.clone());
            next.and_then(|next| keys.remove(&next));
        }
    }

    pub(super) fn forget(&mut self, key: &str, server: ProcessId) {
        if self.get(key) == Some(server) {
            self.0[usize::from(shard_of(key))].remove(key);
        }
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.0.iter_mut().for_each(|keys| keys.retain(|_, server| server.node != node));
    }
}

impl Default for Locations {
    fn default() -> Self {
        Self(vec![BTreeMap::new(); SHARDS])
    }
}

impl SharedLocations for Locations {
    fn with(&mut self, change: &mut dyn FnMut(&mut Locations)) {
        change(self);
    }
}
