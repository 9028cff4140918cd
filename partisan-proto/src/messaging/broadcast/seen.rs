//! Deduplication and loss detection. The sequence numbers received from each origin are stored
//! exactly, as ranges, so memory grows only with the number of gaps.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::BroadcastCounters;
use crate::config::BroadcastConfig;
use crate::types::ordered::OrderedMap;
use crate::types::ranges::Ranges;
use crate::types::{Instance, Instant, MessageId};

/// The messages that have arrived, by origin.
#[derive(Debug, Default)]
pub(super) struct Seen(OrderedMap<Instance, Origin>);

#[derive(Debug, Default)]
struct Origin {
    numbers: Ranges,
    /// The messages that arrived in an earlier incarnation of this node and may be missing in this
    /// one.
    before: Ranges,
    /// The hash of the message with the highest sequence number, to detect reuse of that number.
    content_hash: Option<u64>,
    /// When a message of this origin last arrived.
    last_active: Instant,
    losses: Losses,
}

/// Loss detection for one origin. Caches have an age limit, so a message that has been missing for
/// longer than that is permanently lost.
#[derive(Debug, Default, Hash)]
struct Losses {
    /// Losses up to this number are already reported, or precede the first message that arrived.
    reported_up_to: u64,
    /// The highest known sequence number at the last loss check.
    newest_at_last_check: u64,
    /// The highest number that a neighbor has announced while it was missing.
    announced: u64,
    /// The number of messages in gaps that were dropped because of `max_gaps`, not yet reported.
    dropped: u64,
}

impl Origin {
    /// The highest number that is known to exist.
    fn newest(&self) -> u64 {
        self.numbers.last().unwrap_or_default().max(self.losses.announced)
    }
}

impl Losses {
    /// Counts the messages from `first` to `last` as lost, except those already reported.
    fn count_as_lost(&mut self, (first, last): (u64, u64)) {
        let count = last.checked_sub(first.max(self.first())).map_or(0, |n| n.saturating_add(1));
        self.dropped = self.dropped.saturating_add(count);
    }

    /// The first number whose loss is not reported yet.
    const fn first(&self) -> u64 {
        self.reported_up_to.saturating_add(1)
    }
}

impl Seen {
    pub(super) fn contains(&self, id: MessageId) -> bool {
        self.0.get(&id.origin).is_some_and(|origin| origin.numbers.contains(id.sequence))
    }

    /// Adds a message, and returns whether it is new. At `max_origins` this evicts other origins,
    /// and at `max_gaps` it counts the lowest gaps as lost.
    pub(super) fn insert(
        &mut self,
        id: MessageId,
        now: Instant,
        config: &BroadcastConfig,
        counters: &mut BroadcastCounters,
    ) -> bool {
        if self.0.len() >= config.max_origins && !self.0.contains_key(&id.origin) {
            counters.forgotten_origins += self.evict_origins();
        }
        let origin = self.0.entry(id.origin).or_default();
        origin.last_active = now;
        // Messages before the first one seen from an origin do not count as lost.
        if origin.newest() == 0 {
            origin.losses.reported_up_to = id.sequence;
        }
        // The stored hash belongs to the highest sequence number, which this message replaces.
        if origin.numbers.last().is_none_or(|last| last < id.sequence) {
            origin.content_hash = None;
        }
        let is_new = origin.numbers.insert(id.sequence);
        // `numbers` holds ranges, and n ranges have n - 1 gaps between them.
        while origin.numbers.len() > config.max_gaps + 1 {
            if let Some(gap) = origin.numbers.fill_lowest_gap() {
                origin.losses.count_as_lost(gap);
            }
            counters.forgotten_gaps += 1;
        }
        is_new
    }

    /// Records that a neighbor has a message, so that it counts as lost unless it arrives. Loss
    /// detection for an origin starts only when one of its messages arrives or is announced as new.
    pub(super) fn await_arrival(
        &mut self,
        id: MessageId,
        is_new: bool,
        now: Instant,
        max_origins: usize,
    ) {
        if is_new && self.0.len() < max_origins {
            self.0
                .entry(id.origin)
                .or_insert_with(|| Origin { last_active: now, ..Origin::default() });
        }
        let Some(origin) = self.0.get_mut(&id.origin) else { return };
        // Zero means that no message of this origin has arrived or been announced yet.
        match origin.newest() {
            0 if !is_new => return,
            0 => origin.losses.reported_up_to = id.sequence.saturating_sub(1),
            _ => {}
        }
        origin.losses.announced = origin.losses.announced.max(id.sequence);
    }

    /// Adds the rest of a run, up to the sequence number `last`. `first` must have the highest
    /// sequence number received from its origin.
    pub(super) fn extend(&mut self, first: MessageId, last: u64) {
        if let Some(origin) = self.0.get_mut(&first.origin) {
            origin.numbers.insert_range(first.sequence, last);
        }
    }

    /// Whether no message of the origin with this number or a higher one has arrived, in any
    /// incarnation of this node.
    pub(super) fn is_ahead(&self, id: MessageId) -> bool {
        let last = self.0.get(&id.origin).and_then(|it| it.numbers.last().max(it.before.last()));
        last.unwrap_or_default() < id.sequence
    }

    /// Returns how many messages of each origin have been missing since the last check. Checks must
    /// be at least `cache.age` apart, so that these messages can no longer be recovered.
    pub(super) fn detect_losses(&mut self) -> Vec<(Instance, u64)> {
        let lost = |(id, origin): (&Instance, &mut Origin)| {
            let newest = origin.newest();
            let losses = &mut origin.losses;
            let missing = origin.numbers.count_missing(losses.first(), losses.newest_at_last_check);
            let count = core::mem::take(&mut losses.dropped).saturating_add(missing);
            losses.reported_up_to = losses.reported_up_to.max(losses.newest_at_last_check);
            losses.newest_at_last_check = newest;
            (count > 0).then_some((*id, count))
        };
        self.0.iter_mut().filter_map(lost).collect()
    }

    /// Whether there are unreported losses or gaps, which a later check may report.
    pub(super) fn may_have_losses(&self) -> bool {
        self.0.values().any(|origin| {
            origin.losses.dropped > 0
                || origin.numbers.count_missing(origin.losses.first(), origin.newest()) > 0
        })
    }

    /// The highest number of an origin's messages that have arrived.
    pub(super) fn last(&self, origin: Instance) -> Option<u64> {
        self.0.get(&origin).and_then(|origin| origin.numbers.last())
    }

    /// Records the hash of a new message, if it has the highest number.
    pub(super) fn record_content_hash(&mut self, id: MessageId, content_hash: u64) {
        if let Some(origin) = self.0.get_mut(&id.origin)
            && origin.numbers.last() == Some(id.sequence)
        {
            origin.content_hash = Some(content_hash);
        }
    }

    /// The hash of a message, if it is the one with the highest number.
    pub(super) fn content_hash(&self, id: MessageId) -> Option<u64> {
        let origin = self.0.get(&id.origin)?;
        origin.content_hash.filter(|_| origin.numbers.last() == Some(id.sequence))
    }

    /// Marks all messages of an origin up to `last` as arrived.
    pub(super) fn fill(&mut self, origin: Instance, last: u64) {
        if let Some(origin) = self.0.get_mut(&origin) {
            origin.numbers.insert(last);
            while origin.numbers.fill_lowest_gap().is_some() {}
        }
    }

    /// Whether a message arrived in an earlier incarnation of this node, in the same process.
    pub(super) fn was_seen_before_rejoin(&self, id: MessageId) -> bool {
        self.0.get(&id.origin).is_some_and(|origin| origin.before.contains(id.sequence))
    }

    /// Resets deduplication for a new incarnation, and moves the received numbers to `before`.
    pub(super) fn start_incarnation(&mut self, config: &BroadcastConfig) {
        for origin in self.0.values_mut() {
            let numbers = core::mem::take(&mut origin.numbers);
            origin.content_hash = None;
            origin.losses = Losses::default();
            numbers.iter().for_each(|(first, last)| origin.before.insert_range(first, last));
            while origin.before.len() > config.max_gaps + 1 {
                origin.before.fill_lowest_gap();
            }
        }
    }

    /// The messages of one origin within a range that have not arrived, the oldest first.
    pub(super) fn missing(
        &self,
        origin: Instance,
        (first, last): (u64, u64),
    ) -> impl Iterator<Item = MessageId> {
        const NOTHING: &Ranges = &Ranges::EMPTY;
        let numbers = self.0.get(&origin).map_or(NOTHING, |origin| &origin.numbers);
        numbers.missing(first, last).map(move |sequence| MessageId { origin, sequence })
    }

    /// Evicts the least recently active eighth of the origins, and returns how many. Evicting in
    /// bulk amortizes the cost of sorting them all.
    fn evict_origins(&mut self) -> u64 {
        let mut oldest: Vec<_> =
            self.0.iter().map(|(id, origin)| (origin.last_active, *id)).collect();
        oldest.sort_unstable();
        oldest.truncate((oldest.len() / 8).max(1));
        for (_, id) in &oldest {
            self.0.remove(id);
        }
        oldest.len() as u64
    }

    #[cfg(test)]
    pub(super) fn origins(&self) -> usize {
        self.0.len()
    }
}

impl Hash for Seen {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for (id, origin) in &self.0 {
            id.hash(state);
            (&origin.numbers, &origin.before, &origin.losses).hash(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId};

    fn id(node: u64, sequence: u64) -> MessageId {
        let origin = Instance { node: NodeId::from_u64(node), incarnation: Incarnation(1) };
        MessageId { origin, sequence }
    }

    fn config(max_origins: usize, max_gaps: usize) -> BroadcastConfig {
        BroadcastConfig { max_origins, max_gaps, ..BroadcastConfig::default() }
    }

    #[test]
    fn a_duplicate_is_recognized_however_late_it_arrives() {
        let mut seen = Seen::default();
        let mut counters = BroadcastCounters::default();
        let config = BroadcastConfig::default();
        let mut insert = |at, id| seen.insert(id, Instant::from_secs(at), &config, &mut counters);
        assert!(insert(0, id(1, 1)));
        (2..10_000).for_each(|n| assert!(insert(n, id(1, n))));
        assert!(!insert(1 << 40, id(1, 1)) && !insert(1 << 40, id(1, 9_999)));
        let mut other_incarnation = id(1, 1);
        other_incarnation.origin.incarnation = Incarnation(2);
        assert!(insert(1 << 40, other_incarnation), "another incarnation is another sender");
    }

    #[test]
    fn a_new_incarnation_accepts_known_messages_and_remembers_them() {
        let mut seen = Seen::default();
        let mut counters = BroadcastCounters::default();
        let config = BroadcastConfig::default();
        let mut insert =
            |seen: &mut Seen, n| seen.insert(id(1, n), Instant::ZERO, &config, &mut counters);
        assert!(insert(&mut seen, 1));
        seen.start_incarnation(&config);
        assert!(insert(&mut seen, 1) && insert(&mut seen, 2) && !insert(&mut seen, 2));
        assert!(seen.was_seen_before_rejoin(id(1, 1)) && !seen.was_seen_before_rejoin(id(1, 2)));
        seen.start_incarnation(&config);
        assert!(
            [1, 2]
                .into_iter()
                .all(|n| seen.was_seen_before_rejoin(id(1, n)) && !seen.contains(id(1, n)))
        );
    }

    #[test]
    fn least_recently_active_origins_are_evicted_first() {
        let mut seen = Seen::default();
        let mut counters = BroadcastCounters::default();
        let config = config(16, 4);
        for node in 0..40 {
            seen.insert(id(node, 1), Instant::from_secs(node), &config, &mut counters);
            assert!(seen.origins() <= 16);
        }
        assert!(seen.contains(id(39, 1)) && !seen.contains(id(0, 1)));
        assert!(counters.forgotten_origins >= 24);
    }

    #[test]
    fn gaps_beyond_the_limit_are_reported_as_lost() {
        let mut seen = Seen::default();
        let mut counters = BroadcastCounters::default();
        let config = config(16, 4);
        for n in (1..=21).step_by(2) {
            seen.insert(id(1, n), Instant::ZERO, &config, &mut counters);
        }
        assert_eq!(counters.forgotten_gaps, 6);
        let missing: Vec<_> = seen.missing(id(1, 1).origin, (1, 21)).collect();
        assert_eq!(missing, [14, 16, 18, 20].map(|n| id(1, n)));
        assert_eq!(seen.missing(id(2, 1).origin, (5, 6)).count(), 2);
        assert_eq!(
            seen.detect_losses(),
            [(id(1, 1).origin, 6)],
            "dropped gaps are reported at once"
        );
        assert_eq!(seen.detect_losses(), [(id(1, 1).origin, 4)]);
        assert!(seen.detect_losses().is_empty() && !seen.may_have_losses());
    }

    /// A peer can send any number, so the counts must not overflow.
    #[test]
    fn losses_of_any_size_are_reported() {
        let mut seen = Seen::default();
        let mut counters = BroadcastCounters::default();
        let config = config(16, 1);
        for (node, numbers) in [(1, [u64::MAX, 1, 3]), (2, [1, u64::MAX, 3]), (3, [1, 3, u64::MAX])]
        {
            for n in numbers {
                seen.insert(id(node, n), Instant::ZERO, &config, &mut counters);
            }
        }
        let reported = [seen.detect_losses(), seen.detect_losses()].concat();
        let expected = [(2, 1), (3, 1), (2, u64::MAX - 4), (3, u64::MAX - 4)];
        assert_eq!(reported, expected.map(|(node, count)| (id(node, 1).origin, count)));
        assert!(!seen.may_have_losses());
    }

    #[test]
    fn messages_missing_at_two_checks_are_lost_and_counted_once() {
        let mut seen = Seen::default();
        let mut counters = BroadcastCounters::default();
        let config = BroadcastConfig::default();
        let mut insert = |seen: &mut Seen, node, n| {
            seen.insert(id(node, n), Instant::ZERO, &config, &mut counters);
        };
        // Messages from before the first one to arrive do not count: this node may have joined
        // later.
        [7, 8, 12, 15].iter().for_each(|n| insert(&mut seen, 1, *n));
        assert!(seen.detect_losses().is_empty() && seen.may_have_losses());
        insert(&mut seen, 1, 10);
        insert(&mut seen, 1, 18);
        assert_eq!(seen.detect_losses(), [(id(1, 1).origin, 4)], "9, 11, 13 and 14");
        assert_eq!(seen.detect_losses(), [(id(1, 1).origin, 2)], "16 and 17");
        assert!(seen.detect_losses().is_empty() && !seen.may_have_losses());
    }
}
