//! The address book for sessions on demand, and address lookups.
//!
//! Lookups and their replies are both broadcasts. Each carries its sender's address, which every
//! node caches. So the number of broadcasts grows with the number of nodes, and not with the number
//! of communicating pairs.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::config::Config;
use crate::connections::Connections;
use crate::interface::{Context, Peer, Step, Timer};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Bounded, Duration, Epoch, Instance, Instant, NodeId, NodeSpec};
use crate::wire::{AddressAnnouncement, MAX_SOUGHT};

/// The minimum interval between this node's address broadcasts. Lookups in between are batched.
const MIN_BROADCAST_INTERVAL: Duration = Duration::from_millis(100);
/// How long a lookup or reply is assumed to be in flight. Also the base of the exponential backoff
/// between lookups of one node.
const IN_FLIGHT_TIME: Duration = Duration::from_millis(500);
const MAX_LOOKUP_BACKOFF: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Addresses {
    entries: OrderedMap<NodeId, Entry>,
    /// The keys of `entries`, oldest first, for eviction.
    order: VecDeque<NodeId>,
    /// The nodes that the next broadcast asks for.
    sought: OrderedSet<NodeId>,
    is_reply_due: bool,
    last_broadcast: Option<Instant>,
}

/// The address book's entry for one node.
#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) known: Option<(Instance, Arc<NodeSpec>)>,
    /// The epoch of the last session. The next one must be higher, because mailboxes distinguish
    /// sessions by epoch.
    pub(super) epoch: Option<Epoch>,
    /// When any node last broadcast a lookup for this node.
    pub(super) last_lookup: Option<Instant>,
    /// How many lookups the local node has sent since the last session or cache eviction.
    lookups: u32,
    /// How many attempts to open a session have failed since the node's last sign of life.
    pub(super) failures: u32,
    /// Whether any attempt has failed since the last session. A node behind a firewall gives signs
    /// of life, and still cannot be dialed.
    pub(super) has_failed: bool,
    /// Whether the directory has declared the node dead since its last sign of life.
    pub(super) is_dead: bool,
}

impl Addresses {
    pub(super) fn get(&self, node: NodeId) -> Option<&Entry> {
        self.entries.get(&node)
    }

    /// Returns a node's entry, creating it if necessary. At capacity, evicts the oldest entry.
    pub(super) fn entry(&mut self, config: &Config, node: NodeId) -> &mut Entry {
        if !self.entries.contains_key(&node) {
            if self.order.len() >= config.on_demand.max_addresses
                && let Some(oldest) = self.order.pop_front()
            {
                self.entries.remove(&oldest);
            }
            self.order.push_back(node);
        }
        self.entries.entry(node).or_default()
    }

    pub(super) fn on_session(&mut self, config: &Config, Peer { instance, spec, epoch }: Peer) {
        let known = Some((instance, spec));
        let epoch = Some(epoch);
        *self.entry(config, instance.node) = Entry { known, epoch, ..Entry::default() };
    }

    /// Schedules a lookup of a node, unless the last one is too recent. Returns when the next
    /// lookup is allowed.
    pub(super) fn look_up(&mut self, cx: &mut Context<'_>, node: NodeId) -> Instant {
        let entry = self.entry(cx.config, node);
        let delay = |lookups: u32| (IN_FLIGHT_TIME * (1 << lookups.min(5))).min(MAX_LOOKUP_BACKOFF);
        let next = entry.last_lookup.map(|at| at + delay(entry.lookups));
        if let Some(next) = next.filter(|next| *next > cx.now) {
            return next;
        }
        // A broadcast would reach nobody, so try again soon without raising the backoff.
        if cx.neighbors.is_empty() {
            return cx.now + MIN_BROADCAST_INTERVAL;
        }
        entry.last_lookup = Some(cx.now);
        entry.lookups = entry.lookups.saturating_add(1);
        let next = cx.now + delay(entry.lookups);
        self.sought.insert(node);
        self.broadcast_soon(cx);
        next
    }

    fn broadcast_soon(&self, cx: &mut Context<'_>) {
        let at =
            self.last_broadcast.map_or(cx.now, |last| cx.now.max(last + MIN_BROADCAST_INTERVAL));
        cx.timers.set(Timer::Addresses, at);
    }
}

impl Connections {
    /// Stores a node's address, and returns whether the entry changed. An older incarnation
    /// replaces a newer one only if sessions with the newer one have failed to open.
    pub(crate) fn cache_address(
        &mut self,
        cx: &mut Context<'_>,
        instance: Instance,
        spec: &Arc<NodeSpec>,
    ) -> bool {
        let Some(state) = self.on_demand.as_mut().filter(|_| spec.id() == instance.node) else {
            return false;
        };
        let entry = state.addresses.entry(cx.config, instance.node);
        let is_new = entry.known.as_ref().is_none_or(|(known, _)| {
            *known < instance || (*known > instance && entry.failures > 0)
        });
        if is_new {
            let before = entry.known.replace((instance, spec.clone()));
            if before.is_some_and(|(_, before)| before.addresses() != spec.addresses()) {
                self.abandon_dial(cx, instance.node);
            }
            self.on_sign_of_life(cx, instance.node);
        }
        is_new
    }

    /// Handles another node's address broadcast: caches its address, and replies if it looks up
    /// this node.
    pub(crate) fn on_address_broadcast(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        announcement: &AddressAnnouncement,
    ) {
        // The broadcast is a sign of life. `cache_address` records that only for a new entry.
        if !self.cache_address(cx, from, &announcement.spec) {
            self.on_sign_of_life(cx, from.node);
        }
        let Some(state) = &mut self.on_demand else { return };
        let addresses = &mut state.addresses;
        let me = cx.me.instance.node;
        // The replies to these lookups reach every node, so this node need not repeat them.
        for node in announcement.sought.iter().filter(|node| **node != me) {
            addresses.entry(cx.config, *node).last_lookup = Some(cx.now);
            addresses.sought.remove(node);
        }
        if !announcement.sought.contains(&me) {
            return;
        }
        if cx.me.spec.addresses().is_empty() {
            // This node has no address, so it replies by dialing the sender.
            cx.on_demand(Step::Wanted(from.node));
        } else if addresses.last_broadcast.is_none_or(|last| cx.now.since(last) >= IN_FLIGHT_TIME) {
            addresses.is_reply_due = true;
            addresses.broadcast_soon(cx);
        }
    }

    /// Broadcasts the pending lookups and this node's address. `broadcast` returns whether it
    /// succeeded.
    pub(crate) fn broadcast_address(
        &mut self,
        cx: &mut Context<'_>,
        broadcast: impl FnOnce(&mut Context<'_>, &AddressAnnouncement) -> bool,
    ) {
        let Some(state) = &mut self.on_demand else { return };
        let addresses = &mut state.addresses;
        let sought: Vec<NodeId> = addresses.sought.iter().copied().take(MAX_SOUGHT).collect();
        if sought.is_empty() && !addresses.is_reply_due {
            return;
        }
        let announcement =
            AddressAnnouncement { spec: cx.me.spec.clone(), sought: Bounded::from_first(sought) };
        if broadcast(cx, &announcement) {
            state.counters.broadcasts += 1;
            addresses.is_reply_due = false;
            addresses.last_broadcast = Some(cx.now);
            announcement.sought.iter().for_each(|node| _ = addresses.sought.remove(node));
        }
        // Drop the lookups for which no sender waits any more.
        addresses.sought.retain(|node| state.demands.contains_key(node));
        if addresses.is_reply_due || !addresses.sought.is_empty() {
            cx.set_timer(Timer::Addresses, MIN_BROADCAST_INTERVAL);
        }
    }

    /// Returns the cached epoch of the last session with a node, which outlives its `Peer` entry.
    pub(in crate::connections) fn remembered_epoch(&self, node: NodeId) -> Epoch {
        let entry = self.on_demand.as_ref().and_then(|state| state.addresses.get(node));
        entry.and_then(|entry| entry.epoch).unwrap_or(Epoch(0))
    }

    /// Makes senders wait only briefly for a node that the directory has declared dead. They still
    /// get one lookup and one dial, because the node may have restarted.
    pub(crate) fn on_declared_dead(&mut self, cx: &mut Context<'_>, dead: Instance) {
        let Some(state) = &mut self.on_demand else { return };
        let entry = state.addresses.entry(cx.config, dead.node);
        // The report is stale if a newer incarnation is known.
        if entry.known.as_ref().is_some_and(|(known, _)| *known > dead) {
            return;
        }
        entry.is_dead = true;
        if let Some(demand) = state.demands.get_mut(&dead.node) {
            demand.needs_lookup = true;
            cx.on_demand(Step::Poll(dead.node));
        }
    }

    /// Resets the failure state and backoff of a node that has shown that it is alive.
    fn on_sign_of_life(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(state) = &mut self.on_demand else { return };
        state.addresses.sought.remove(&node);
        let entry = state.addresses.entry(cx.config, node);
        entry.failures = 0;
        entry.is_dead = false;
        // Keep the backoff for a peer at its session limit, because each further dial would make it
        // evict a session.
        if cx.routes.is_at_session_limit(node) {
            return;
        }
        // End the backoff now, or else let a pending demand dial immediately.
        if let Some(until) = state.failed.get_mut(&node) {
            *until = cx.now;
        } else if let Some(demand) = state.demands.get_mut(&node) {
            demand.dial_at(cx.now);
        } else {
            return;
        }
        cx.on_demand(Step::Poll(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::Environment;
    use crate::interface::Neighbors;
    use crate::interface::testing::id;

    #[test]
    fn lookups_of_one_node_back_off_exponentially() {
        let mut node = Environment::numbered(0, &Config::default());
        let mut addresses = Addresses::default();
        node.neighbors = Neighbors::of([id(1)]);
        let mut delays = Vec::new();
        for _ in 0..6 {
            let next = addresses.look_up(&mut node.context(), id(2));
            assert!(addresses.sought.remove(&id(2)));
            assert_eq!(
                (addresses.look_up(&mut node.context(), id(2)), addresses.sought.len()),
                (next, 0)
            );
            delays.push(next.since(core::mem::replace(&mut node.now, next)).as_secs());
        }
        assert_eq!(delays, [1, 2, 4, 8, 10, 10]);
    }

    #[test]
    fn the_oldest_address_is_evicted_at_capacity() {
        let mut config = Config::default();
        let mut addresses = Addresses::default();
        config.on_demand.max_addresses = 2;
        (0..3).for_each(|node| _ = addresses.entry(&config, id(node)));
        assert_eq!([0, 1, 2].map(|node| addresses.get(id(node)).is_some()), [false, true, true]);
    }
}
