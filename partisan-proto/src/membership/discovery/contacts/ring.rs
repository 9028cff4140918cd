//! Which contacts a node joins under HyParView and SCAMP.
//!
//! Each join changes the views of several nodes there, and most of the cluster is never a member.
//! So a node walks the ring of contacts only up to its *successor*: the first one that it reaches and
//! that walks the ring too. It joins the contacts on the way, which have no discovery. Together, these
//! joins connect all contacts.
//!
//! A node that does not find its own address among the contacts has no place in the ring. Nodes
//! that each began at another contact could form separate cycles, so they all begin at the same one.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::{Contacts, Entry, JOIN_INTERVAL_ISOLATED, Source, State};
use crate::types::{Duration, Instant, NodeId};
use crate::wire::StableHasher;

/// How long a connected node waits for a join before it also tries the next contact.
const HEDGE_DELAY: Duration = Duration::from_secs(2);
/// A busy contact is tried again within as many seconds as there are contacts, up to this many.
const MAX_BUSY_SECONDS: usize = 60;
/// A ring of more contacts than this needs shortcuts.
const MAX_PLAIN_RING: usize = 64;

impl Contacts {
    /// Records whether a node has failed, stopped or left, so that the walk goes on past it.
    pub(in super::super) fn set_gone(&mut self, node: NodeId, is_gone: bool) {
        for entry in self.all.iter_mut().filter(|entry| entry.node() == Some(node)) {
            entry.is_gone = is_gone;
        }
    }

    /// The nodes that the contacts are known to lead to.
    pub(in super::super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.all.iter().filter_map(Entry::node)
    }

    /// The index at which nodes without a place begin. The lowest hash seldom changes when nodes
    /// are replaced, unlike the lowest address.
    pub(super) fn rendezvous(&self) -> usize {
        let rank = |index: &usize| {
            // The text is the same on all platforms, unlike the `Hash` of an address.
            let mut hasher = StableHasher::default();
            for address in &self.all[*index].contact.addresses {
                hasher.write(address.to_string().as_bytes());
            }
            hasher.finish()
        };
        (0..self.all.len()).min_by_key(rank).unwrap_or(0)
    }

    /// A random contact for the first join of a new node in a large ring. If all nodes started at
    /// once and joined only their successors, the overlay's diameter would grow with its size.
    pub(super) fn shortcut(&self) -> Option<usize> {
        let has_place = self.all.iter().any(|entry| entry.state == State::ThisNode);
        let is_new = self.last_join.is_none() && !self.all.iter().any(|entry| entry.is_member);
        let is_needed =
            self.all.len() > MAX_PLAIN_RING && has_place && is_new && self.source != Source::Name;
        is_needed.then(|| self.index_by_id())
    }

    /// Ends `walk` at the successor, or at the next contact that may turn out to be it.
    pub(super) fn truncate_at_successor(&self, walk: &mut Vec<usize>) {
        for (step, index) in walk.iter().enumerate() {
            let entry = &self.all[*index];
            // An isolated node has evidently lost the nodes that were once its members.
            let is_reached = !entry.is_gone && (entry.is_member || self.is_connected);
            match entry.state {
                State::Unknown { failures: 0, .. } => return walk.truncate(step + 1),
                State::Node { .. } if is_reached && entry.has_discovery => {
                    return walk.truncate(step + 1);
                }
                // The other new nodes begin here, and older nodes no longer look the name up. Only
                // this node can connect the two groups.
                State::ThisNode if self.source == Source::Name => return,
                _ => {}
            }
        }
    }

    /// Forgets the former members beyond the successor, so that one is joined if it becomes the
    /// successor.
    pub(super) fn forget_former_members(&mut self) {
        let wanted = self.wanted();
        for (index, entry) in self.all.iter_mut().enumerate() {
            let is_former = entry.node().is_some() && !entry.is_member && !entry.is_gone;
            if is_former && !wanted.contains(&index) {
                entry.state = State::NEW;
            }
        }
    }

    /// The time between two steps of the walk.
    pub(super) fn walk_interval(&self) -> Duration {
        let is_joining = self.all.iter().any(|entry| matches!(entry.state, State::Joining { .. }));
        if self.is_connected && is_joining { HEDGE_DELAY } else { JOIN_INTERVAL_ISOLATED }
    }

    /// A delay that spreads the nodes that one busy contact has declined.
    pub(super) fn busy_delay(&self, now: Instant) -> Duration {
        let seconds = self.all.len().clamp(5, MAX_BUSY_SECONDS) as u64;
        let mut hasher = StableHasher::default();
        (self.node, now).hash(&mut hasher);
        Duration::from_secs(1 + hasher.finish() % seconds)
    }
}
