//! Flow control: the remote receivers that apply backpressure to this node.
//!
//! A receiver is *held* from the time it asks its senders to pause until it asks them to resume.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Routes;
use crate::types::NodeId;
use crate::types::ordered::OrderedMap;
use crate::wire::{Destination, ReceiverId};

/// The maximum number of held receivers per peer. Further pause requests are ignored, so the peer
/// must fall back on TCP backpressure and stop reading.
pub(super) const MAX_HELD: usize = 1 << 16;

/// The held receivers, sorted by peer. The list is copy-on-write, so cloning is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct HeldReceivers(Option<Arc<Vec<(NodeId, ReceiverId)>>>);

impl HeldReceivers {
    pub(super) const fn new() -> Self {
        Self(None)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn as_slice(&self) -> &[(NodeId, ReceiverId)] {
        self.0.as_ref().map_or(&[], |held| held)
    }

    pub(super) fn contains(&self, node: NodeId, receiver: ReceiverId) -> bool {
        self.0.as_ref().is_some_and(|held| held.binary_search(&(node, receiver)).is_ok())
    }

    pub(super) fn has_any(&self, node: NodeId) -> bool {
        !Self::range(self.as_slice(), node).is_empty()
    }

    /// Returns `false` if the receiver is already held or the peer has reached [`MAX_HELD`].
    pub(super) fn hold(&mut self, node: NodeId, receiver: ReceiverId) -> bool {
        let held = Arc::make_mut(self.0.get_or_insert_default());
        let Err(index) = held.binary_search(&(node, receiver)) else {
            return false;
        };
        let of_peer = Self::range(held, node).len();
        if of_peer < MAX_HELD {
            held.insert(index, (node, receiver));
        }
        of_peer < MAX_HELD
    }

    /// Returns `false` if the receiver was not held.
    pub(super) fn resume(&mut self, node: NodeId, receiver: ReceiverId) -> bool {
        let index = self.0.as_ref().and_then(|held| held.binary_search(&(node, receiver)).ok());
        if let Some((held, index)) = self.0.as_mut().zip(index) {
            Arc::make_mut(held).remove(index);
        }
        self.free_if_empty();
        index.is_some()
    }

    /// Removes all receivers of a peer. Called when its session closes.
    pub(super) fn forget(&mut self, node: NodeId) {
        if let Some(held) = &mut self.0 {
            let range = Self::range(held, node);
            if !range.is_empty() {
                Arc::make_mut(held).drain(range);
            }
        }
        self.free_if_empty();
    }

    fn range(held: &[(NodeId, ReceiverId)], node: NodeId) -> core::ops::Range<usize> {
        let start = held.partition_point(|(other, _)| *other < node);
        start..held.partition_point(|(other, _)| *other <= node)
    }

    fn free_if_empty(&mut self) {
        if self.0.as_ref().is_some_and(|held| held.is_empty()) {
            self.0 = None;
        }
    }
}

/// A driver's paused senders, indexed by receiver, so that a resume wakes only the affected ones.
///
/// `W` is the wait list for one receiver. An entry lasts until the receiver resumes or its session
/// closes, so the limit on held receivers also bounds this table.
#[derive(Debug)]
pub struct HeldSenders<W> {
    known: HeldReceivers,
    waiting: OrderedMap<(NodeId, ReceiverId), W>,
    /// Entries whose receivers have resumed, until the driver takes them.
    resumed: Vec<W>,
}

impl<W> Default for HeldSenders<W> {
    fn default() -> Self {
        Self { known: HeldReceivers::new(), waiting: OrderedMap::new(), resumed: Vec::new() }
    }
}

impl<W: Default> HeldSenders<W> {
    /// The wait list for a destination, or `None` if that destination applies no backpressure.
    pub fn entry(&mut self, routes: &Routes, node: NodeId, to: &Destination) -> Option<&mut W> {
        self.update(routes.held());
        let receiver = ReceiverId::of(to);
        self.known
            .contains(node, receiver)
            .then(|| self.waiting.entry((node, receiver)).or_default())
    }

    /// Removes the wait lists whose receivers have resumed. Call it after each change of the
    /// routes.
    pub fn take_resumed(&mut self, routes: &Routes) -> Vec<W> {
        self.update(routes.held());
        if self.waiting.is_empty() {
            // Drop this reference, because the copy-on-write list is copied while it is shared.
            self.known = HeldReceivers::new();
        }
        core::mem::take(&mut self.resumed)
    }

    fn update(&mut self, held: &HeldReceivers) {
        let previous = core::mem::replace(&mut self.known, held.clone());
        let before = previous.as_slice();
        let mut current = held.as_slice();
        if self.waiting.is_empty() || core::ptr::eq(before, current) {
            return;
        }

        // Both lists are sorted. Resume the receivers that were paused before and no longer are.
        for receiver in before {
            while current.first().is_some_and(|first| first < receiver) {
                current = &current[1..];
            }
            match current.split_first() {
                Some((first, rest)) if first == receiver => current = rest,
                _ => self.resumed.extend(self.waiting.remove(receiver)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receivers_are_held_until_they_resume_or_the_session_ends() {
        let a = NodeId::from_u64(1);
        let b = NodeId::from_u64(2);
        let (x, y) = (ReceiverId(7), ReceiverId(8));
        let mut held = HeldReceivers::default();

        assert!(held.hold(a, x) && held.hold(a, y) && held.hold(b, x));
        assert!(!held.hold(a, x), "a second request changes nothing");

        assert!(held.resume(a, x) && !held.resume(a, x));
        assert!(!held.contains(a, x) && held.contains(a, y) && held.contains(b, x));

        held.forget(a);
        assert!(!held.contains(a, y) && held.contains(b, x));
        held.forget(b);
        assert!(held.is_empty());
    }

    #[test]
    fn a_peer_cannot_hold_more_than_the_bound() {
        let mut held = HeldReceivers::default();
        let node = NodeId::from_u64(1);
        // Ascending order is fast. Descending order would move all entries at each insertion.
        assert!((0..MAX_HELD as u64).all(|number| held.hold(node, ReceiverId(number))));
        assert!(!held.hold(node, ReceiverId(u64::MAX)));
        assert!(held.hold(NodeId::from_u64(2), ReceiverId(1)), "the limit is per peer");
    }
}
