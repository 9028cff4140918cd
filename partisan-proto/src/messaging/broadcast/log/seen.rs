//! Deduplication. The sequence numbers received from each origin are stored exactly, as ranges, so
//! memory grows only with the number of gaps.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::config::BroadcastConfig;
use crate::messaging::broadcast::BroadcastCounters;
use crate::messaging::broadcast::env::Env;
use crate::types::ordered::OrderedMap;
use crate::types::ranges::Ranges;
use crate::types::{Bounded, Duration, HandlerId, Instance, Instant, MessageId, NodeId};
use crate::wire::{self, MAX_TRAFFIC_HANDLERS, Progress};

/// The maximum number of gaps in the numbers of one origin, if their messages may still arrive.
const MAX_OPEN_GAPS: usize = 1 << 16;

/// The messages that have arrived, by origin.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// Boxed, because the map leaves a third of its slots empty.
    origins: OrderedMap<Instance, Box<Origin>>,
    /// The messages that arrived in an earlier incarnation of this node and may be missing in this one.
    before: OrderedMap<Instance, Ranges>,
    /// When this incarnation got its first neighbor. Earlier broadcasts are not reported as lost.
    joined_at: Instant,
}

/// Messages of one origin that will never arrive.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Loss {
    pub(crate) count: u64,
    /// How many of them may have been for each handler.
    pub(crate) by_handler: Vec<(HandlerId, u64)>,
}

/// What was dropped to keep [`Seen`] within its limits.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Overflow {
    pub(crate) forgotten: Vec<Instance>,
    pub(crate) abandoned: Loss,
}

/// What this node knows about the messages of one origin.
#[derive(Debug, Default)]
pub(crate) struct Origin {
    numbers: Ranges,
    /// The hash of the message with the highest sequence number, to detect reuse of that number.
    content_hash: Option<u64>,
    /// When a message of this origin last arrived, or it said that it stops.
    last_active: Instant,
    has_stopped: bool,
    /// See [`Seen::received`].
    received: u64,
    /// The highest number up to which this node expects messages, and the neighbor that revealed it,
    /// unless that one cannot tell whether they will come.
    expected: Option<(u64, Option<Instance>)>,
    /// The number with which this node first heard of the origin.
    first_heard: Option<u64>,
    traffic: Option<Traffic>,
}

/// What an origin's application has broadcast: see [`wire::Traffic`].
#[derive(Debug, Hash)]
pub(crate) struct Traffic {
    first: u64,
    began: Instant,
    handlers: Vec<(HandlerId, u64)>,
}

impl Seen {
    pub(super) const fn new(joined_at: Instant) -> Self {
        Self { origins: OrderedMap::new(), before: OrderedMap::new(), joined_at }
    }

    pub(super) const fn joined_at(&self) -> Instant {
        self.joined_at
    }

    /// Records that an origin has said that it stops, so that it will never send again.
    pub(crate) fn on_stopped(&mut self, origin: Instance, now: Instant) {
        if let Some(origin) = self.origins.get_mut(&origin) {
            origin.has_stopped = true;
            origin.last_active = now;
        }
    }

    pub(super) fn stopped_at(&self, origin: Instance) -> Option<Instant> {
        self.get(origin).filter(|origin| origin.has_stopped).map(|origin| origin.last_active)
    }

    pub(crate) fn on_neighbor_up(&mut self, now: Instant) {
        self.joined_at = self.joined_at.min(now);
    }

    /// Marks the new messages from `first` to `last` as arrived. `hash` is that of the last one.
    pub(crate) fn insert(
        &mut self,
        cx: &mut Env<'_>,
        first: MessageId,
        last: u64,
        hash: Option<u64>,
    ) -> Overflow {
        let config = &cx.config.broadcast;
        let mut overflow = Overflow::default();
        if !self.has_room_for(first.origin, config) {
            for (last_active, origin) in self.evict_origins(cx.me.instance) {
                // If it sends again, its earlier messages must not count as lost. Neighbors date them
                // later than this node did, by the delays on the way.
                let horizon = last_active + config.max_graft_timeout;
                self.joined_at = self.joined_at.max(horizon.min(cx.now));
                cx.counters.forgotten_origins += 1;
                overflow.forgotten.push(origin);
            }
        }

        let origin = self.get_or_insert(first.origin, cx.now);
        origin.insert((first.sequence, last), hash, cx.now);
        // An origin waits for none of its own messages, even if it has skipped reused numbers.
        if first.origin == cx.me.instance {
            origin.skip_to(last);
        }

        let count = origin.limit_gaps(config.max_gaps, cx.counters);
        if count > 0 {
            let by_handler = origin.handlers().map(|(handler, _)| (handler, count)).collect();
            overflow.abandoned = Loss { count, by_handler };
        }
        overflow
    }

    /// Learns from a neighbor's status which messages exist, and which of them are history. Returns the
    /// first that this node still needs, if the neighbor is that far.
    pub(crate) fn on_progress(
        &mut self,
        cx: &Env<'_>,
        from: NodeId,
        progress: &Progress,
    ) -> Option<u64> {
        let Progress { origin, received, .. } = *progress;
        let me = cx.me.instance;
        // The neighbor has forgotten the origin, for example by leaving and joining again.
        if progress.traffic.is_none()
            && let Some((_, source)) = self.get_mut(origin).and_then(|it| it.expected.as_mut())
        {
            source.take_if(|source| source.node == from);
        }
        if received == 0 || (origin.node == me.node && origin.incarnation >= me.incarnation) {
            return None;
        }

        let joined_at = self.joined_at;
        let next = MessageId { origin, sequence: received.saturating_add(1) };
        let seen = self.hear_of(next, cx.now, &cx.config.broadcast)?;
        match &progress.traffic {
            Some(traffic) if traffic.first <= received => {
                seen.merge_traffic(traffic, cx.now);
                seen.skip_to(seen.history(joined_at).min(received));
                seen.on_revealed(received, cx.routes.peer(from).map(|peer| peer.instance));
            }
            // The library's servers recover from the loss of their messages themselves.
            None if seen.traffic.is_none() => seen.skip_to(received),
            _ => {}
        }
        Some(seen.received.saturating_add(1)).filter(|first| *first <= received)
    }

    /// Stops waiting for the messages from `first` to `last`. Returns those that are not history.
    pub(crate) fn give_up(&mut self, origin: Instance, (first, last): (u64, u64)) -> Loss {
        let Some(seen) = self.origins.get_mut(&origin) else { return Loss::default() };
        let first = first.max(seen.history(self.joined_at).saturating_add(1));
        seen.skip_to(last);

        let missed = |(handler, used)| (handler, seen.numbers.count_missing(first, last.min(used)));
        let by_handler = seen.handlers().map(missed).filter(|(_, count)| *count > 0).collect();
        Loss { count: seen.numbers.count_missing(first, last), by_handler }
    }

    /// Every message up to this number has arrived, is reported as lost, or precedes this node's join.
    pub(crate) fn received(&self, origin: Instance) -> u64 {
        self.get(origin).map_or(0, |origin| origin.received)
    }

    /// Whether a message precedes this node's join, so that it can only come from a cache.
    pub(crate) fn is_history(&self, id: MessageId) -> bool {
        self.get(id.origin).is_some_and(|origin| id.sequence <= origin.history(self.joined_at))
    }

    /// What an origin's application has broadcast, if anything.
    pub(crate) fn traffic(&self, origin: Instance) -> Option<&Traffic> {
        self.get(origin)?.traffic.as_ref()
    }

    pub(crate) fn get(&self, origin: Instance) -> Option<&Origin> {
        self.origins.get(&origin).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, origin: Instance) -> Option<&mut Origin> {
        self.origins.get_mut(&origin).map(Box::as_mut)
    }

    /// The record of an origin, which is created if necessary.
    fn get_or_insert(&mut self, origin: Instance, now: Instant) -> &mut Origin {
        self.origins
            .entry(origin)
            .or_insert_with(|| Origin { last_active: now, ..Origin::default() }.into())
    }

    /// Whether there is a record of an origin, or room for one.
    fn has_room_for(&self, origin: Instance, config: &BroadcastConfig) -> bool {
        self.origins.len() < config.max_origins || self.origins.contains_key(&origin)
    }

    /// Records that an origin's messages from `first` on are new to this node. A mere announcement
    /// evicts no other origin, because that could cause duplicates.
    pub(crate) fn hear_of(
        &mut self,
        first: MessageId,
        now: Instant,
        config: &BroadcastConfig,
    ) -> Option<&mut Origin> {
        if !self.has_room_for(first.origin, config) {
            return None;
        }
        let origin = self.get_or_insert(first.origin, now);
        origin.first_heard.get_or_insert(first.sequence);
        Some(origin)
    }

    /// The numbers of an origin's messages that have arrived.
    pub(crate) fn numbers(&self, origin: Instance) -> &Ranges {
        const NOTHING: &Ranges = &Ranges::EMPTY;
        self.origins.get(&origin).map_or(NOTHING, |origin| &origin.numbers)
    }

    pub(crate) fn contains(&self, id: MessageId) -> bool {
        self.numbers(id.origin).contains(id.sequence)
    }

    /// Whether the messages from `first` to `last` can be handled together, because either all or none
    /// of them have arrived, and none in an earlier incarnation of this node.
    pub(crate) fn is_uniform(&self, first: MessageId, last: u64) -> bool {
        let Some(origin) = self.origins.get(&first.origin) else { return true };
        let has_none =
            |ranges: &Ranges| ranges.first_from(first.sequence).is_none_or(|it| it > last);
        origin.numbers.missing(first.sequence, last).next().is_none()
            || (has_none(&origin.numbers) && self.before.get(&first.origin).is_none_or(has_none))
    }

    /// The hash of a message, if it is the one with the highest number.
    pub(super) fn content_hash(&self, id: MessageId) -> Option<u64> {
        let origin = self.origins.get(&id.origin)?;
        origin.content_hash.filter(|_| origin.numbers.last() == Some(id.sequence))
    }

    /// Marks all messages of an origin up to `last` as arrived.
    pub(super) fn fill(&mut self, origin: Instance, last: u64) {
        if let Some(origin) = self.origins.get_mut(&origin) {
            origin.numbers.insert_range(1, last);
            origin.skip_to(last);
        }
    }

    /// Whether a message arrived in an earlier incarnation of this node, in the same process.
    pub(crate) fn was_seen_before_rejoin(&self, id: MessageId) -> bool {
        self.before.get(&id.origin).is_some_and(|before| before.contains(id.sequence))
    }

    /// Resets deduplication for a new incarnation, and moves the received numbers to `before`.
    pub(super) fn start_incarnation(&mut self, config: &BroadcastConfig, joined_at: Instant) {
        self.joined_at = joined_at;
        for (id, origin) in self.origins.iter_mut() {
            let Origin { numbers, last_active, .. } = core::mem::take(origin.as_mut());
            let before = self.before.entry(*id).or_default();
            numbers.iter().for_each(|(first, last)| before.insert_range(first, last));
            while before.len() > config.max_gaps + 1 {
                before.fill_lowest_gap();
            }
            origin.last_active = last_active;
        }
    }

    /// The origins whose applications have broadcast, the most recently active first.
    pub(crate) fn application_origins(&self) -> Vec<Instance> {
        let senders = self.origins.iter().filter(|(_, origin)| origin.traffic.is_some());
        let mut senders: Vec<_> = senders.map(|(id, origin)| (origin.last_active, *id)).collect();
        senders.sort_unstable();
        senders.into_iter().rev().map(|(_, id)| id).collect()
    }

    /// Evicts the least recently active eighth of the origins other than `me`, and returns them with
    /// their last activity. Evicting in bulk amortizes the cost of sorting them all.
    pub(crate) fn evict_origins(&mut self, me: Instance) -> Vec<(Instant, Instance)> {
        let others = self.origins.iter().filter(|(id, _)| **id != me);
        let mut oldest: Vec<_> = others.map(|(id, origin)| (origin.last_active, *id)).collect();
        oldest.sort_unstable();
        oldest.truncate((oldest.len() / 8).max(1));
        for (_, id) in &oldest {
            self.origins.remove(id);
            self.before.remove(id);
        }
        oldest
    }
}

impl Origin {
    pub(crate) const fn expected(&self) -> Option<(u64, Option<Instance>)> {
        self.expected
    }

    /// The handlers that it has used, each with the number of its last message.
    fn handlers(&self) -> impl Iterator<Item = (HandlerId, u64)> {
        self.traffic.iter().flat_map(|traffic| traffic.handlers.iter().copied())
    }

    /// Adds the messages from `first` to `last`, which must be new.
    fn insert(&mut self, (first, last): (u64, u64), hash: Option<u64>, now: Instant) {
        self.last_active = now;
        self.first_heard.get_or_insert(first);
        if self.numbers.last().is_none_or(|highest| highest < last) {
            self.content_hash = hash;
        }
        self.numbers.insert_range(first, last);
        self.skip_to(self.received);
    }

    /// Marks the lowest gaps as arrived while there are too many. `max_gaps` applies to gaps whose
    /// messages are no longer expected. Returns how many expected messages were abandoned.
    fn limit_gaps(&mut self, max_gaps: usize, counters: &mut BroadcastCounters) -> u64 {
        let mut abandoned = 0_u64;
        // n ranges have n - 1 gaps between them.
        while self.numbers.len() > max_gaps + 1 {
            let after_gap = self.numbers.iter().nth(1).map_or(0, |(first, _)| first);
            let is_expected = self.traffic.is_some() && after_gap > self.received;
            if is_expected && self.numbers.len() <= MAX_OPEN_GAPS {
                break;
            }
            if let Some((first, last)) = self.numbers.fill_lowest_gap().filter(|_| is_expected) {
                abandoned = abandoned.saturating_add(last - first + 1);
            }
            self.skip_to(self.received);
            counters.forgotten_gaps += 1;
        }
        abandoned
    }

    /// Stops waiting for the messages up to `last`. They are still delivered if they arrive.
    fn skip_to(&mut self, last: u64) {
        let next = self.received.max(last).checked_add(1);
        let first_missing = next.and_then(|next| self.numbers.missing(next, u64::MAX).next());
        self.received = first_missing.map_or(u64::MAX, |it| it - 1);
    }

    /// Records that a neighbor has revealed that the messages up to `last` exist.
    pub(crate) fn on_revealed(&mut self, last: u64, source: Option<Instance>) {
        if self.first_heard.is_some() && self.expected.is_none_or(|(expected, _)| expected < last) {
            self.expected = Some((last, source));
        }
    }

    /// The first expected message that has not arrived.
    pub(crate) fn first_missing(&self) -> Option<u64> {
        self.expected.filter(|(last, _)| *last > self.received).map(|_| self.received + 1)
    }

    /// The last message whose loss is not reported, because it precedes this node's join or the first
    /// message of the origin's application.
    fn history(&self, joined_at: Instant) -> u64 {
        // A time before the start of this node's clock is stored as zero.
        let began_later = |it: &&Traffic| it.began >= joined_at && it.began > Instant::ZERO;
        let first = self.traffic.as_ref().filter(began_later).map(|traffic| traffic.first);
        first.or(self.first_heard).map_or(u64::MAX, |first| first.saturating_sub(1))
    }

    /// Records that the origin's application has sent the messages from `first` to `last`.
    pub(crate) fn add_traffic(
        &mut self,
        handler: HandlerId,
        (first, last): (u64, u64),
        at: Instant,
    ) {
        let new = || Traffic { first, began: at, handlers: Vec::with_capacity(1) };
        let traffic = self.traffic.get_or_insert_with(new);
        traffic.first = traffic.first.min(first);
        traffic.began = traffic.began.min(at);
        if let Some((_, known)) = traffic.handlers.iter_mut().find(|(id, _)| *id == handler) {
            *known = last.max(*known);
            return;
        }
        traffic.handlers.push((handler, last));
        traffic.handlers.sort_unstable_by_key(|(_, last)| core::cmp::Reverse(*last));
        traffic.handlers.truncate(MAX_TRAFFIC_HANDLERS);
    }

    /// Adds what a neighbor knows about the origin's application.
    pub(crate) fn merge_traffic(&mut self, traffic: &wire::Traffic, now: Instant) {
        let age = Duration::from_millis(traffic.age);
        let began = Instant::ZERO + now.since(Instant::ZERO).saturating_sub(age);
        for (handler, last) in traffic.handlers.iter() {
            self.add_traffic(*handler, (traffic.first, *last), began);
        }
    }
}

impl Traffic {
    pub(crate) fn to_wire(&self, now: Instant) -> wire::Traffic {
        let age = u64::try_from(now.since(self.began).as_millis()).unwrap_or(u64::MAX);
        let handlers = Bounded::from_first(self.handlers.iter().copied());
        wire::Traffic { first: self.first, age, handlers }
    }
}

impl Hash for Seen {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.joined_at, &self.before).hash(state);
        for (id, origin) in &self.origins {
            (id, &origin.numbers, origin.received).hash(state);
            (origin.expected, origin.first_heard, &origin.traffic).hash(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    const HANDLER: HandlerId = HandlerId::from_u64(7);

    fn id(node: u64, sequence: u64) -> MessageId {
        let origin = Instance { node: NodeId::from_u64(node), incarnation: Incarnation(1) };
        MessageId { origin, sequence }
    }

    fn insert(seen: &mut Seen, id: MessageId) {
        let now = Instant::from_secs(id.origin.node.as_u64());
        let origin = seen.get_or_insert(id.origin, now);
        origin.insert((id.sequence, id.sequence), None, now);
    }

    /// An origin whose application has sent these messages at 10 s.
    fn origin_with(numbers: impl IntoIterator<Item = u64>) -> Origin {
        let mut origin = Origin::default();
        let now = Instant::from_secs(10);
        for number in numbers {
            origin.insert((number, number), None, now);
            origin.add_traffic(HANDLER, (number, number), now);
        }
        origin
    }

    #[test]
    fn a_new_incarnation_accepts_known_messages_and_remembers_them() {
        let mut seen = Seen::default();
        let config = BroadcastConfig::default();
        insert(&mut seen, id(1, 1));
        seen.start_incarnation(&config, Instant::ZERO);
        assert!(!seen.contains(id(1, 1)) && !seen.is_uniform(id(1, 1), 2));
        insert(&mut seen, id(1, 2));
        assert!(seen.was_seen_before_rejoin(id(1, 1)) && !seen.was_seen_before_rejoin(id(1, 2)));
        seen.start_incarnation(&config, Instant::ZERO);
        assert!(seen.was_seen_before_rejoin(id(1, 2)) && !seen.contains(id(1, 2)));
    }

    #[test]
    fn least_recently_active_origins_are_evicted_first_but_never_this_node() {
        let mut seen = Seen::default();
        (0..17).for_each(|node| insert(&mut seen, id(node, 1)));
        let evicted = [1, 2].map(|node| (Instant::from_secs(node), id(node, 1).origin));
        assert_eq!(seen.evict_origins(id(0, 1).origin), evicted);
        assert!(seen.contains(id(0, 1)) && !seen.contains(id(1, 1)));
    }

    #[test]
    fn the_acknowledgment_stops_at_a_gap_until_it_is_filled_or_skipped() {
        let mut origin = origin_with([1, 2, 4, 7, 8]);
        assert_eq!(origin.received, 2);
        origin.insert((3, 3), None, Instant::ZERO);
        assert_eq!(origin.received, 4);
        origin.skip_to(6);
        assert_eq!(origin.received, 8);
        assert!(!origin.numbers.contains(5), "it can still be delivered");
    }

    #[test]
    fn max_gaps_forgets_only_gaps_that_are_no_longer_expected() {
        let mut origin = origin_with((1..=21).step_by(2));
        let mut counters = BroadcastCounters::default();
        assert_eq!((origin.limit_gaps(4, &mut counters), counters.forgotten_gaps), (0, 0));
        origin.skip_to(21);
        assert_eq!((origin.limit_gaps(4, &mut counters), counters.forgotten_gaps), (0, 6));
        assert!(origin.numbers.missing(1, 21).eq([14, 16, 18, 20]));
    }

    #[test]
    fn nothing_is_missing_after_skipping_the_largest_number() {
        let mut origin = origin_with([1]);
        origin.on_revealed(u64::MAX, None);
        origin.skip_to(u64::MAX);
        assert_eq!((origin.received, origin.first_missing()), (u64::MAX, None));
    }

    #[test]
    fn expected_gaps_beyond_their_bound_are_abandoned() {
        let mut origin = origin_with((0..MAX_OPEN_GAPS as u64 + 2).map(|it| 3 * it + 1));
        assert_eq!(origin.limit_gaps(4, &mut BroadcastCounters::default()), 2 * 2);
        assert_eq!(origin.numbers.len(), MAX_OPEN_GAPS);
    }

    #[test]
    fn a_senders_first_messages_are_history_only_if_they_precede_the_join() {
        let mut origin = origin_with([500]);
        let handlers = Bounded::from_first([(HANDLER, 500)]);
        let now = Instant::from_secs(10);
        origin.merge_traffic(&wire::Traffic { first: 3, age: 4_000, handlers }, now);
        assert_eq!(origin.history(Instant::from_secs(5)), 2);
        assert_eq!(origin.history(Instant::from_secs(7)), 499);
    }
}
