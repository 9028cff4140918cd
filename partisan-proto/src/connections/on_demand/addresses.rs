//! The address book for sessions on demand, and address lookups.
//!
//! Lookups and their replies are both broadcasts. Each carries its sender's address, which every
//! node caches. So the number of broadcasts grows with the number of nodes, and not with the number
//! of communicating pairs.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::config::Config;
use crate::interface::{self, Context, Step, Timer};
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

    pub(super) fn on_session(&mut self, config: &Config, peer: interface::Peer) {
        let known = Some((peer.instance, peer.spec));
        let epoch = Some(peer.epoch);
        *self.entry(config, peer.instance.node) = Entry { known, epoch, ..Entry::default() };
    }

    pub(super) fn on_sign_of_life(&mut self, config: &Config, node: NodeId) {
        self.sought.remove(&node);
        let entry = self.entry(config, node);
        entry.failures = 0;
        entry.is_dead = false;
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

    /// Handles the lookups in another node's broadcast, and replies if one is for this node.
    pub(super) fn on_lookups(&mut self, cx: &mut Context<'_>, from: NodeId, sought: &[NodeId]) {
        // The replies to these lookups reach every node, so this node need not repeat them.
        let me = cx.me.instance.node;
        for node in sought.iter().filter(|node| **node != me) {
            self.entry(cx.config, *node).last_lookup = Some(cx.now);
            self.sought.remove(node);
        }
        if !sought.contains(&me) {
            return;
        }

        if cx.me.spec.addresses().is_empty() {
            // This node has no address, so it replies by dialing the sender.
            cx.on_demand(Step::Wanted(from));
        } else if self.last_broadcast.is_none_or(|last| cx.now.since(last) >= IN_FLIGHT_TIME) {
            self.is_reply_due = true;
            self.broadcast_soon(cx);
        }
    }

    /// The broadcast that is due: the pending lookups, and this node's address.
    pub(super) fn announcement(&self, cx: &Context<'_>) -> Option<AddressAnnouncement> {
        if self.sought.is_empty() && !self.is_reply_due {
            return None;
        }
        let sought: Vec<NodeId> = self.sought.iter().copied().take(MAX_SOUGHT).collect();
        Some(AddressAnnouncement { spec: cx.me.spec.clone(), sought: Bounded::from_first(sought) })
    }

    pub(super) fn on_announced(&mut self, now: Instant, announcement: &AddressAnnouncement) {
        self.is_reply_due = false;
        self.last_broadcast = Some(now);
        for node in announcement.sought.iter() {
            self.sought.remove(node);
        }
    }

    /// Drops the lookups for which no sender waits any more, and schedules what remains.
    pub(super) fn schedule_rest(
        &mut self,
        cx: &mut Context<'_>,
        is_awaited: impl Fn(&NodeId) -> bool,
    ) {
        self.sought.retain(is_awaited);
        if self.is_reply_due || !self.sought.is_empty() {
            cx.set_timer(Timer::Addresses, MIN_BROADCAST_INTERVAL);
        }
    }

    fn broadcast_soon(&self, cx: &mut Context<'_>) {
        let at =
            self.last_broadcast.map_or(cx.now, |last| cx.now.max(last + MIN_BROADCAST_INTERVAL));
        cx.timers.set(Timer::Addresses, at);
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
            // A second lookup within the backoff sends no query.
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
