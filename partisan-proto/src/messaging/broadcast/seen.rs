//! The messages that have arrived. The record is exact and costs one range of memory for each
//! gap.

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
    /// The hash of the message with the highest number.
    content_hash: Option<u64>,
    /// When a message of this origin last arrived.
    used: Instant,
    losses: Losses,
}

/// The messages of a sender that will never arrive. Nodes keep messages for a limited time, so a
/// message that has been missing for longer cannot be obtained.
#[derive(Debug, Default, Hash)]
struct Losses {
    /// Losses up to this number are already reported, or precede the first message that arrived.
    told: u64,
    /// The highest number at the last check.
    looked: u64,
    /// The highest number that a neighbor has announced while it was missing.
    announced: u64,
    /// Messages given up to make room and not reported yet.
    dropped: u64,
}

impl Origin {
    /// The highest number that is known to exist.
    fn newest(&self) -> u64 {
        self.numbers.last().unwrap_or_default().max(self.losses.announced)
    }
}

impl Losses {
    /// Gives up the messages from `first` to `last`.
    fn give_up(&mut self, (first, last): (u64, u64)) {
        let count = last.checked_sub(first.max(self.first())).map_or(0, |n| n.saturating_add(1));
        self.dropped = self.dropped.saturating_add(count);
    }

    /// The first number whose loss is not reported yet.
    const fn first(&self) -> u64 {
        self.told.saturating_add(1)
    }
}

impl Seen {
    pub(super) fn contains(&self, id: MessageId) -> bool {
        self.0.get(&id.origin).is_some_and(|origin| origin.numbers.contains(id.sequence))
    }

    /// Adds a message. Returns whether it is new. If there is no room, this forgets other origins,
    /// or fills the lowest gaps.
    pub(super) fn insert(
        &mut self,
        id: MessageId,
        now: Instant,
        config: &BroadcastConfig,
        counters: &mut BroadcastCounters,
    ) -> bool {
        if self.0.len() >= config.max_origins && !self.0.contains_key(&id.origin) {
            counters.forgotten_origins += self.make_room();
        }
        let origin = self.0.entry(id.origin).or_default();
        origin.used = now;
        if origin.newest() == 0 {
            origin.losses.told = id.sequence;
        }
        if origin.numbers.last().is_none_or(|last| last < id.sequence) {
            origin.content_hash = None;
        }
        let new = origin.numbers.insert(id.sequence);
        while origin.numbers.len() > config.max_gaps + 1 {
            if let Some(gap) = origin.numbers.fill_lowest_gap() {
                origin.losses.give_up(gap);
            }
            counters.forgotten_gaps += 1;
        }
        new
    }

    /// Notes that a neighbor has a message, so that it counts as lost unless it arrives. Nothing is
    /// expected of an origin until one of its messages arrives, or is announced as new.
    pub(super) fn await_arrival(
        &mut self,
        id: MessageId,
        is_new: bool,
        now: Instant,
        max_origins: usize,
    ) {
        if is_new && self.0.len() < max_origins {
            self.0.entry(id.origin).or_insert_with(|| Origin { used: now, ..Origin::default() });
        }
        let Some(origin) = self.0.get_mut(&id.origin) else { return };
        match origin.newest() {
            0 if !is_new => return,
            0 => origin.losses.told = id.sequence.saturating_sub(1),
            _ => {}
        }
        origin.losses.announced = origin.losses.announced.max(id.sequence);
    }

    /// Adds the messages that follow `first` in a run, up to the number `last`. `first` is the highest
    /// message of its origin so far.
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

    /// How many messages of each sender have been missing since the last check. The caller waits
    /// between checks for longer than messages are kept.
    pub(super) fn look_for_losses(&mut self) -> Vec<(Instance, u64)> {
        let lost = |(id, origin): (&Instance, &mut Origin)| {
            let newest = origin.newest();
            let losses = &mut origin.losses;
            let missing = origin.numbers.count_missing(losses.first(), losses.looked);
            let count = core::mem::take(&mut losses.dropped).saturating_add(missing);
            losses.told = losses.told.max(losses.looked);
            losses.looked = newest;
            (count > 0).then_some((*id, count))
        };
        self.0.iter_mut().filter_map(lost).collect()
    }

    /// Whether a later check may find losses.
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
    pub(super) fn note_content_hash(&mut self, id: MessageId, content_hash: u64) {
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
    pub(super) fn came_before(&self, id: MessageId) -> bool {
        self.0.get(&id.origin).is_some_and(|origin| origin.before.contains(id.sequence))
    }

    /// Starts a new incarnation, in which no message has arrived yet.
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

    /// Forgets an eighth of the origins, those that have been silent for longest. Returns how many.
    /// It removes many at once because each call examines all of them.
    fn make_room(&mut self) -> u64 {
        let mut used: Vec<_> = self.0.iter().map(|(id, origin)| (origin.used, *id)).collect();
        used.sort_unstable();
        used.truncate((used.len() / 8).max(1));
        for (_, id) in &used {
            self.0.remove(id);
        }
        used.len() as u64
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
        assert!(seen.came_before(id(1, 1)) && !seen.came_before(id(1, 2)));
        seen.start_incarnation(&config);
        assert!([1, 2].into_iter().all(|n| seen.came_before(id(1, n)) && !seen.contains(id(1, n))));
    }

    #[test]
    fn the_origins_silent_for_longest_are_removed_first() {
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
    fn gaps_beyond_the_limit_are_given_up() {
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
            seen.look_for_losses(),
            [(id(1, 1).origin, 6)],
            "dropped gaps are reported at once"
        );
        assert_eq!(seen.look_for_losses(), [(id(1, 1).origin, 4)]);
        assert!(seen.look_for_losses().is_empty() && !seen.may_have_losses());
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
        let told = [seen.look_for_losses(), seen.look_for_losses()].concat();
        let expected = [(2, 1), (3, 1), (2, u64::MAX - 4), (3, u64::MAX - 4)];
        assert_eq!(told, expected.map(|(node, count)| (id(node, 1).origin, count)));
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
        assert!(seen.look_for_losses().is_empty() && seen.may_have_losses());
        insert(&mut seen, 1, 10);
        insert(&mut seen, 1, 18);
        assert_eq!(seen.look_for_losses(), [(id(1, 1).origin, 4)], "9, 11, 13 and 14");
        assert_eq!(seen.look_for_losses(), [(id(1, 1).origin, 2)], "16 and 17");
        assert!(seen.look_for_losses().is_empty() && !seen.may_have_losses());
    }
}
