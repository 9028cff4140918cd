//! Bounded per-node state for relaying: a duplicate filter and the learned next hop.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Incarnation, Instant, MessageId, NodeId};
use crate::wire::RelayId;

/// How many sequence numbers an origin skips when it is reseeded, which happens for each new
/// connection. This is more than a node uses between a VM snapshot and its restore, so no sequence
/// number is reused.
pub(crate) const SKIPPED: u64 = 1 << 20;
/// Extra capacity in a [`Window`], because each skip starts a new word.
const SPARE_WORDS: usize = 15;

/// An LRU cache of the duplicate filter and the next hop for each known node.
#[derive(Debug, Default)]
pub(crate) struct Known {
    nodes: OrderedMap<NodeId, Entry>,
    /// The nodes in the order of their last use.
    order: OrderedMap<u64, NodeId>,
    clock: u64,
}

#[derive(Debug, Default)]
struct Entry {
    used: u64,
    /// The next hop: the neighbor that forwarded the node's newest message, or its `Found` notice.
    via: Option<NodeId>,
    /// The last flood for this node that passed through here since `via` was set.
    last_flood: Option<RelayId>,
    /// The node's newest broadcast, and the neighbor that forwarded it. That neighbor is only a
    /// fallback for `via`, because a path that mixes both kinds of hop may contain a loop. Only the
    /// answers to a topic server's first round prefer it to `via`.
    broadcast: (Incarnation, u64),
    broadcast_via: Option<NodeId>,
    incarnation: Incarnation,
    /// When a message of this incarnation last arrived.
    last_heard: Instant,
    seen: Seen,
}

/// For this long after a message from one incarnation, messages from earlier ones are ignored.
/// After that, a lower incarnation means that the node lost its state and its clock was set back.
/// No message stays in flight this long, because unresponsive lanes are closed.
pub(crate) const OLD_INCARNATION_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of duplicate detection for a received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Novelty {
    /// It is new, as far as this node remembers.
    New,
    /// It has arrived before.
    Seen,
    /// It is too old to tell from a duplicate, or of an earlier incarnation of its origin.
    TooOld,
}

/// The classes of messages that have separate duplicate filters.
///
/// An origin numbers its messages across all targets and lanes, so thousands can overtake one that
/// takes a slow path. They evict it only from the filter of their own class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// A message that was not flooded. It is never too old, because it has one copy, or is a
    /// publication whose topic drops duplicates.
    Unicast,
    /// A flooded message for another node.
    Flood,
    /// A flooded message for this node.
    FloodForMe,
}

impl Known {
    /// Records a message that came from a neighbor. Returns whether it is new.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        id: RelayId,
        class: Class,
        from: NodeId,
        bounds: Bounds,
    ) -> Novelty {
        let entry = self.entry(id.origin, bounds);
        // Reject an older incarnation while the newer one has been heard from recently.
        if id.incarnation < entry.incarnation && now < entry.last_heard + OLD_INCARNATION_TIMEOUT {
            return Novelty::TooOld;
        }

        if id.incarnation != entry.incarnation {
            entry.incarnation = id.incarnation;
            entry.seen = Seen::default();
        }
        entry.last_heard = now;
        let novelty = entry.seen.insert(id.sequence, class, bounds.window);

        // Only the newest message may replace the next hop. Each hop on a path has then seen a
        // sequence number at least as high as the hop before it, which rules out loops.
        if novelty == Novelty::New && (id.sequence == entry.seen.newest || entry.via.is_none()) {
            entry.via = Some(from);
            entry.last_flood = None;
        }
        novelty
    }

    /// Whether a message has arrived before, or one whose number is at least `window` higher.
    pub(crate) fn has_seen(&self, id: RelayId, window: usize) -> bool {
        self.nodes.get(&id.origin).is_some_and(|Entry { incarnation, seen, .. }| {
            let is_old = seen.newest.saturating_sub(id.sequence) >= window as u64;
            id.incarnation < *incarnation
                || (id.incarnation == *incarnation && (is_old || seen.contains(id.sequence)))
        })
    }

    /// Records that a flood addressed to `node` has passed through this node.
    pub(crate) fn record_flood(&mut self, node: NodeId, flood: RelayId) {
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.last_flood = Some(flood);
        }
    }

    /// Records the next hop from a flood's `Found` notice. A next hop that was learned after the
    /// flood is kept, because the two updates may have crossed in flight and would form a loop.
    pub(crate) fn record_found(
        &mut self,
        node: NodeId,
        flood: RelayId,
        via: NodeId,
        bounds: Bounds,
    ) {
        let entry = self.entry(node, bounds);
        if entry.via.is_none() || entry.last_flood == Some(flood) {
            entry.via = Some(via);
            entry.last_flood = None;
        }
    }

    #[cfg(test)]
    pub(crate) fn learn(&mut self, node: NodeId, via: NodeId, bounds: Bounds) {
        self.entry(node, bounds).via = Some(via);
    }

    /// Records the neighbor that forwarded a broadcast, as a fallback next hop to its origin.
    pub(crate) fn record_broadcast(&mut self, id: MessageId, via: NodeId, bounds: Bounds) {
        let entry = self.entry(id.origin.node, bounds);
        let number = (id.origin.incarnation, id.sequence);
        if number > entry.broadcast || entry.broadcast_via.is_none() {
            entry.broadcast = number;
            entry.broadcast_via = Some(via);
        }
    }

    /// The neighbor through which the newest broadcast of a node came.
    pub(crate) fn broadcast_next_hop(&self, node: NodeId) -> Option<NodeId> {
        self.nodes.get(&node)?.broadcast_via
    }

    /// Removes the path to a node if it leads through this neighbor.
    pub(crate) fn invalidate(&mut self, node: NodeId, via: NodeId) {
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.via.take_if(|it| *it == via);
            entry.broadcast_via.take_if(|it| *it == via);
        }
    }

    /// The learned next hop toward a node.
    pub(crate) fn next_hop(&self, node: NodeId) -> Option<NodeId> {
        self.nodes.get(&node)?.via
    }

    /// Removes the path to a node, whichever it is.
    pub(crate) fn clear_next_hop(&mut self, node: NodeId) {
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.via = None;
            entry.broadcast_via = None;
        }
    }

    /// Removes all next hops, but keeps the duplicate filters.
    pub(crate) fn clear_next_hops(&mut self) {
        self.nodes.values_mut().for_each(|entry| (entry.via, entry.broadcast_via) = (None, None));
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        assert_eq!(self.nodes.len(), self.order.len());
        self.nodes.len()
    }

    /// Returns a node's entry, creating it if necessary, and marks it as the most recently used.
    fn entry(&mut self, node: NodeId, bounds: Bounds) -> &mut Entry {
        // At capacity, evict the least recently used node.
        if !self.nodes.contains_key(&node)
            && self.nodes.len() >= bounds.nodes
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.nodes.remove(&oldest);
        }

        self.clock += 1;
        let entry = self.nodes.entry(node).or_default();
        self.order.remove(&entry.used);
        entry.used = self.clock;
        self.order.insert(self.clock, node);
        entry
    }
}

impl Hash for Known {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for (node, entry) in &self.nodes {
            (node, entry.used, entry.via, entry.incarnation, entry.last_heard).hash(state);
            (entry.last_flood, &entry.seen).hash(state);
            (entry.broadcast, entry.broadcast_via).hash(state);
        }
    }
}

/// The limits on the number of cached nodes and on the size of each duplicate filter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) nodes: usize,
    pub(crate) window: usize,
}

/// The messages of one incarnation that have arrived.
#[derive(Debug, Default, Hash)]
struct Seen {
    /// The highest number that has arrived, or 0.
    newest: u64,
    /// One for each [`Class`].
    windows: [Window; 3],
}

impl Seen {
    fn insert(&mut self, sequence: u64, class: Class, window: usize) -> Novelty {
        // A unicast message may come again as a flood, so its copies can differ in their class.
        if self.contains(sequence) {
            return Novelty::Seen;
        }
        self.newest = self.newest.max(sequence);
        let is_recorded = self.windows[class as usize].insert(sequence, window);
        if is_recorded || class == Class::Unicast { Novelty::New } else { Novelty::TooOld }
    }

    fn contains(&self, sequence: u64) -> bool {
        self.windows.iter().any(|window| window.contains(sequence))
    }
}

/// A sliding window of sequence numbers. It is a sparse bit set, in which numbers that were skipped
/// or took another path use no capacity unless they share a word with one that has arrived.
#[derive(Debug, Default, Hash)]
struct Window {
    /// Sorted pairs of `sequence / 64` and a bit mask indexed by `sequence % 64`.
    words: VecDeque<(u64, u64)>,
    /// Words with a lower index have been evicted.
    first_index: u64,
}

impl Window {
    /// Adds a number, and keeps at least the last `length`. Returns false if it has left the window.
    fn insert(&mut self, sequence: u64, length: usize) -> bool {
        if sequence / 64 < self.first_index {
            return false;
        }

        let bit = 1 << (sequence % 64);
        match self.position(sequence) {
            Ok(position) => self.words[position].1 |= bit,
            Err(position) => self.words.insert(position, (sequence / 64, bit)),
        }

        if self.words.len() > length.div_ceil(64) + SPARE_WORDS
            && let Some((index, _)) = self.words.pop_front()
        {
            self.first_index = index + 1;
        }
        true
    }

    fn contains(&self, sequence: u64) -> bool {
        let bit = 1 << (sequence % 64);
        self.position(sequence).is_ok_and(|position| self.words[position].1 & bit != 0)
    }

    fn position(&self, sequence: u64) -> Result<usize, usize> {
        self.words.binary_search_by_key(&(sequence / 64), |(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::Class::{Flood, FloodForMe, Unicast};
    use super::*;
    use alloc::collections::BTreeSet;
    use proptest::prelude::*;

    const NOW: Instant = Instant::from_secs(9);
    const BOUNDS: Bounds = Bounds { nodes: 3, window: 64 };

    fn node(number: u64) -> NodeId {
        NodeId::from_u64(number)
    }

    fn id(origin: u64, incarnation: u64, sequence: u64) -> RelayId {
        RelayId { origin: node(origin), incarnation: Incarnation(incarnation), sequence }
    }

    #[test]
    fn the_least_recently_used_node_is_evicted() {
        let mut known = Known::default();
        for origin in 1..=3 {
            known.record(NOW, id(origin, 1, 1), Flood, node(9), BOUNDS);
        }
        // Using origin 1 again makes origin 2 the least recently used.
        assert_eq!(known.record(NOW, id(1, 1, 1), Flood, node(8), BOUNDS), Novelty::Seen);

        known.learn(node(4), node(7), BOUNDS);
        assert_eq!(known.len(), 3);
        assert_eq!(known.next_hop(node(2)), None, "the oldest is removed");
        assert_eq!(known.next_hop(node(1)), Some(node(9)), "only a new message shows a path");
        assert_eq!(known.next_hop(node(4)), Some(node(7)));

        assert_eq!(
            known.record(NOW, id(2, 1, 1), Flood, node(9), BOUNDS),
            Novelty::New,
            "it is not remembered"
        );
        assert_eq!(known.len(), 3);
    }

    #[test]
    fn a_late_message_or_notice_does_not_replace_a_newer_path() {
        let mut known = Known::default();
        known.record(NOW, id(1, 1, 2), Flood, node(9), BOUNDS);
        assert_eq!(known.record(NOW, id(1, 1, 1), Flood, node(8), BOUNDS), Novelty::New);
        assert_eq!(known.next_hop(node(1)), Some(node(9)));

        // A message from node 1 arrives between a flood to it and that flood's notice.
        known.record_flood(node(1), id(2, 1, 1));
        known.record(NOW, id(1, 1, 3), Flood, node(7), BOUNDS);
        known.record_found(node(1), id(2, 1, 1), node(6), BOUNDS);
        assert_eq!(known.next_hop(node(1)), Some(node(7)));

        // Without such a message, the notice sets the path.
        known.record_flood(node(1), id(2, 1, 2));
        known.record_found(node(1), id(2, 1, 2), node(6), BOUNDS);
        assert_eq!(known.next_hop(node(1)), Some(node(6)));
    }

    #[test]
    fn a_later_incarnation_starts_anew_and_earlier_ones_are_ignored() {
        let mut known = Known::default();
        assert_eq!(known.record(NOW, id(1, 2, 7), Flood, node(9), BOUNDS), Novelty::New);
        assert_eq!(known.record(NOW, id(1, 1, 8), Flood, node(9), BOUNDS), Novelty::TooOld);
        assert_eq!(known.record(NOW, id(1, 3, 7), Flood, node(9), BOUNDS), Novelty::New);
        assert_eq!(known.record(NOW, id(1, 3, 6), Flood, node(9), BOUNDS), Novelty::New);
        assert_eq!(known.record(NOW, id(1, 3, 7), Flood, node(9), BOUNDS), Novelty::Seen);

        assert!(known.has_seen(id(1, 2, 1), 64) && known.has_seen(id(1, 3, 6), 64));
        assert!(!known.has_seen(id(1, 3, 5), 64) && !known.has_seen(id(1, 3, 8), 64));
        assert!(!known.has_seen(id(1, 4, 1), 64) && !known.has_seen(id(2, 1, 1), 64));
    }

    #[test]
    fn a_node_whose_clock_was_set_back_is_accepted_after_a_while() {
        let mut known = Known::default();
        assert_eq!(known.record(NOW, id(1, 2, 7), Flood, node(9), BOUNDS), Novelty::New);

        let soon = NOW + Duration::from_secs(119);
        assert_eq!(known.record(soon, id(1, 1, 1), Flood, node(9), BOUNDS), Novelty::TooOld);
        assert_eq!(
            known.record(NOW + OLD_INCARNATION_TIMEOUT, id(1, 1, 1), Flood, node(9), BOUNDS),
            Novelty::New
        );
        assert_eq!(
            known.record(NOW + OLD_INCARNATION_TIMEOUT, id(1, 1, 1), Flood, node(9), BOUNDS),
            Novelty::Seen
        );
    }

    #[test]
    fn a_path_is_removed_only_for_the_neighbor_it_leads_through() {
        let mut known = Known::default();
        known.learn(node(1), node(9), BOUNDS);
        known.invalidate(node(1), node(8));
        assert_eq!(known.next_hop(node(1)), Some(node(9)));

        known.invalidate(node(1), node(9));
        assert_eq!(known.next_hop(node(1)), None);

        known.learn(node(1), node(9), BOUNDS);
        known.clear_next_hop(node(1));
        assert_eq!(known.next_hop(node(1)), None);

        known.learn(node(1), node(9), BOUNDS);
        assert_eq!(known.record(NOW, id(2, 1, 1), Flood, node(9), BOUNDS), Novelty::New);
        known.clear_next_hops();
        assert_eq!(
            (known.next_hop(node(1)), known.next_hop(node(2)), known.len()),
            (None, None, 2)
        );
        assert_eq!(known.record(NOW, id(2, 1, 1), Flood, node(9), BOUNDS), Novelty::Seen);
    }

    #[test]
    fn a_number_far_below_the_newest_counts_as_seen() {
        let mut known = Known::default();
        known.record(NOW, id(1, 1, 70), Flood, node(9), BOUNDS);
        // The 64 numbers up to 70 begin with 7.
        assert!(known.has_seen(id(1, 1, 6), 64) && !known.has_seen(id(1, 1, 7), 64));
    }

    #[test]
    fn the_highest_number_and_a_jump_to_it_are_accepted() {
        let mut seen = Seen::default();
        let novelties = [1, u64::MAX, u64::MAX, 2].map(|it| seen.insert(it, Flood, 64));
        assert_eq!(novelties, [Novelty::New, Novelty::New, Novelty::Seen, Novelty::New]);
    }

    #[test]
    fn a_message_that_is_overtaken_across_skipped_numbers_arrives_once() {
        let mut seen = Seen::default();
        assert_eq!(seen.insert(3 * SKIPPED + 2, Flood, 64), Novelty::New);
        assert_eq!([1, 1].map(|it| seen.insert(it, Flood, 64)), [Novelty::New, Novelty::Seen]);

        (4..40).for_each(|skips| _ = seen.insert(skips * (SKIPPED + 1), Flood, 64));
        assert_eq!(seen.windows[Flood as usize].words.len(), 1 + SPARE_WORDS);
        assert_eq!(seen.insert(1, Flood, 64), Novelty::TooOld);
    }

    #[test]
    fn only_its_own_class_makes_a_message_too_old_and_never_a_unicast_one() {
        for late in [Unicast, Flood, FloodForMe] {
            for overtaking in [Unicast, Flood, FloodForMe] {
                let mut seen = Seen::default();
                (2..5_000).for_each(|sequence| _ = seen.insert(sequence, overtaking, 64));

                let is_too_old = late == overtaking && late != Unicast;
                let expected = if is_too_old { Novelty::TooOld } else { Novelty::New };
                assert_eq!(seen.insert(1, late, 64), expected, "{late:?} behind {overtaking:?}");
                assert_eq!(seen.insert(4_999, late, 64), Novelty::Seen);
            }
        }
    }

    proptest! {
        /// Compares the filter with a set of numbers.
        #[test]
        fn a_flood_is_new_at_most_once_and_always_within_the_window(
            steps in proptest::collection::vec(1..3_000u64, 1..300),
        ) {
            let mut seen = Seen::default();
            let mut set = BTreeSet::new();
            // The sequence numbers mostly rise, and go back by up to twice the capacity.
            for (base, step) in (0..).step_by(20).zip(steps) {
                let sequence = base + step;
                let is_old = set.last().is_some_and(|newest| sequence + 128 <= *newest);
                match seen.insert(sequence, Flood, 100) {
                    Novelty::New => prop_assert!(set.insert(sequence), "{}", sequence),
                    Novelty::Seen => prop_assert!(set.contains(&sequence), "{}", sequence),
                    Novelty::TooOld => prop_assert!(is_old, "{}", sequence),
                }
            }
        }
    }
}
