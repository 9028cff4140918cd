//! Restarts the servers that had a timer set when their shard moved, so that they can set it again.
//!
//! The router starts each one on its new host by locating its key, as for a call. It locates a few at a time, so
//! that they do not crowd out starts for which a caller waits. A router whose node is leaving has no time for that,
//! and transfers the keys to another host. If all hosts refuse, it restarts what it can.
//!
//! If the new host is behind a dead link, the relay of the [detour](super::detours) locates the key.

use alloc::string::String;
use alloc::vec::Vec;

use super::messages::{MAX_RESTART_BATCH, QUESTION_TIMEOUT, is_restart_accepted, write_restart};
use super::placement::Placement;
use super::requests::Requests;
use crate::interface::{Server, Signal};
use crate::processes::ActorContext;
use crate::processes::overview::Role;
use crate::types::ProcessId;
use crate::types::ordered::{OrderedMap, OrderedSet};

/// How many keys the router locates at once.
const MAX_IN_FLIGHT: usize = 32;
/// How many batches are on their way to other hosts at once.
const MAX_TRANSFERS: usize = 16;
/// A router with this many queued keys refuses transfers from other hosts.
const MAX_KEYS: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Restarts {
    queued: OrderedSet<String>,
    /// The keys that another router was asked to take, by the number of the call.
    transfers: OrderedMap<u64, (ProcessId, Vec<String>)>,
    /// The routers to which a transfer has failed.
    refusing: Vec<ProcessId>,
}

impl Restarts {
    /// The keys that the router has neither begun to locate nor passed on.
    pub(super) fn count(&self) -> usize {
        self.queued.len() + self.transfers.values().map(|(_, keys)| keys.len()).sum::<usize>()
    }

    pub(super) fn has_room(&self) -> bool {
        self.queued.len() < MAX_KEYS
    }

    pub(super) fn add(&mut self, keys: impl IntoIterator<Item = String>) {
        self.queued.extend(keys);
    }

    /// Handles the answer to a transfer, and requeues its keys if it has failed.
    pub(super) fn on_signal(&mut self, signal: &Signal) {
        let Signal::Answer { number, result } = signal else { return };
        let Some((router, keys)) = self.transfers.remove(number) else { return };
        // If only the answer was lost, both routers locate the keys. That is harmless: each server starts once.
        if !is_restart_accepted(result) {
            self.refusing.push(router);
            self.add(keys);
        }
    }

    /// Restarts the next queued keys, or transfers them if this node is leaving.
    pub(super) fn run(
        &mut self,
        cx: &mut ActorContext<'_>,
        placement: &Placement,
        requests: &mut Requests,
    ) {
        if !placement.is_leaving() {
            self.refusing.clear();
        } else if placement.has_shards() {
            // Local servers are still saving their state. Restarts would compete with them for the database.
            return;
        } else if let Some(host) = self.transfer_target(placement) {
            self.add(requests.take_restarts());
            return self.transfer(cx, host);
        }

        while requests.restarts() < MAX_IN_FLIGHT
            && let Some(key) = self.queued.pop_first()
        {
            requests.restart(cx.now(), key);
        }
    }

    /// Picks the first host that needs no detour, and to which no transfer has failed.
    fn transfer_target(&self, placement: &Placement) -> Option<ProcessId> {
        let hosts = placement.peers.all().filter(|peer| peer.role == Role::Host);
        let hosts = hosts.filter(|host| placement.peers.relay_to(host.router.node).is_none());
        hosts.map(|host| host.router).find(|router| !self.refusing.contains(router))
    }

    fn transfer(&mut self, cx: &mut ActorContext<'_>, host: ProcessId) {
        while !self.queued.is_empty() && self.transfers.len() < MAX_TRANSFERS {
            let keys = core::iter::from_fn(|| self.queued.pop_first());
            let keys: Vec<String> = keys.take(MAX_RESTART_BATCH).collect();
            let request = write_restart(&keys);
            let call = cx.call(Server::Process(host.into()), request, Some(QUESTION_TIMEOUT));
            self.transfers.insert(call, (host, keys));
        }
    }
}
