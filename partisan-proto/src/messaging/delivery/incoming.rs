//! Receiver state for one sender: duplicate detection, reordering and pending acknowledgements.

use bytes::Bytes;

use super::idempotency::Keys;
use super::receivers::NO_RECEIVER;
use super::reused_numbers::ContentHashes;
use crate::interface::Delivery;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::planted::Bug;
use crate::types::ranges::Ranges;
use crate::types::{Bounded, ChannelId, Duration, Epoch, Instance, Instant};
use crate::wire::{Acknowledgement, Destination, InOrder, MAX_RANGES, NewestHeader, Terms};

/// The maximum number of gaps tracked per session, and of entries queued for acknowledgement.
const MAX_GAPS: usize = 1 << 16;

/// The result of duplicate detection for a received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArrivalClass {
    /// It has not arrived before.
    New,
    /// It was already delivered, or its sender has abandoned it.
    Known,
    /// It is already buffered, waiting for its causal dependencies.
    Buffered,
    /// Earlier messages are missing, and the limit on tracked gaps has been reached.
    TooFarAhead,
}

/// A message to deliver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Arrival {
    pub(super) delivery: Delivery,
    /// Its position in an ordered stream, and its application-assigned identifier.
    pub(super) terms: Terms,
}

impl Arrival {
    /// Copies the message before it is buffered, because a slice would pin the whole read buffer.
    pub(super) fn unshare(&mut self) {
        let Delivery { destination, payload, .. } = &mut self.delivery;
        *payload = Bytes::copy_from_slice(payload);
        if let Some(name) = destination.as_name().and_then(Destination::name) {
            *destination = name;
        }
    }
}

/// An ordered message that arrived before its predecessor.
#[derive(Debug, Hash)]
pub(super) struct EarlyMessage {
    after: u64,
    since: Instant,
    pub(super) arrival: Arrival,
}

impl EarlyMessage {
    fn order(&self) -> Option<u64> {
        self.arrival.terms.order.map(|order| order.order)
    }
}

/// Receiver state for one incarnation of a sender. Messages are identified by sequence number.
#[derive(Debug, Hash)]
pub(super) struct Incoming {
    from: Instance,
    /// The last idempotency keys that were delivered here, from any incarnation of the node.
    pub(super) last_keys: Keys,
    /// The channel of the last relayed message.
    relayed: Option<ChannelId>,
    /// The messages that were delivered, or abandoned by their sender.
    known: Ranges,
    /// Those in `known` that lie beyond a gap and arrived since the last acknowledgement.
    unreported: Ranges,
    /// The causal messages that are buffered until their dependencies are delivered.
    waiting: OrderedSet<u64>,
    /// The reorder buffer: ordered messages that wait for their predecessor.
    held: OrderedMap<u64, EarlyMessage>,
    /// The total payload size of `held`.
    pub(super) held_bytes: usize,
    /// An index of `held`, as `(predecessor, message)` pairs.
    after: OrderedSet<(u64, u64)>,
    /// The messages in `held` whose predecessor lies beyond a gap and has been delivered.
    released: OrderedSet<u64>,
    /// For each ordered stream, the last delivered message that lies beyond a gap.
    orders: OrderedMap<u64, u64>,
    /// How many messages were delivered since old entries of `orders` were last removed.
    since_cleanup: usize,
    /// The newest messages of monotonic channels, by place.
    newest: OrderedMap<u64, Latest>,
    /// The places that received messages since the last acknowledgement.
    seen: OrderedSet<u64>,
    /// The messages since the last acknowledgement whose destination process has exited.
    rejected: OrderedSet<u64>,
    /// Whether an acknowledgement is due.
    ack_pending: bool,
    /// When the first and the last message arrived.
    first_heard: Option<Instant>,
    last_heard: Instant,
    content_hashes: ContentHashes,
    /// The last session with the node.
    epoch: Option<Epoch>,
    /// The messages of the current session. `None` if all known messages may be acknowledged.
    session: Option<Ranges>,
}

/// The newest message for a place of a monotonic channel.
#[derive(Debug, Hash)]
struct Latest {
    number: u64,
    content_hash: u64,
    at: Instant,
    /// Whether a message for the place has arrived in the session.
    is_from_this_session: bool,
}

impl Incoming {
    pub(super) fn new(from: Instance) -> Self {
        Self {
            from,
            last_keys: Keys::default(),
            relayed: None,
            known: Ranges::default(),
            unreported: Ranges::default(),
            waiting: OrderedSet::new(),
            held: OrderedMap::new(),
            held_bytes: 0,
            after: OrderedSet::new(),
            released: OrderedSet::new(),
            orders: OrderedMap::new(),
            since_cleanup: 0,
            newest: OrderedMap::new(),
            seen: OrderedSet::new(),
            rejected: OrderedSet::new(),
            ack_pending: false,
            first_heard: None,
            last_heard: Instant::default(),
            content_hashes: ContentHashes::default(),
            epoch: None,
            session: None,
        }
    }

    /// Records that a message arrived from `from`. A different incarnation resets the state, except
    /// for the idempotency keys and the pending acknowledgement.
    pub(super) fn begin(&mut self, from: Instance, now: Instant) {
        if Bug::IgnoresIncarnations.is_planted() && self.from != from {
            self.from = from;
            self.content_hashes = ContentHashes::default();
        }
        if self.from != from {
            let ack_pending = self.ack_pending;
            let last_keys = core::mem::take(&mut self.last_keys);
            *self = Self { ack_pending, last_keys, ..Self::new(from) };
        }
        self.first_heard.get_or_insert(now);
        self.last_heard = now;
    }

    /// Whether the first message from this incarnation arrived within the given time.
    pub(super) fn began_since(&self, now: Instant, within: Duration) -> bool {
        self.first_heard.is_some_and(|first_heard| now < first_heard + within)
    }

    /// Whether a message from this incarnation arrived within the given time.
    pub(super) fn heard_since(&self, now: Instant, within: Duration) -> bool {
        now < self.last_heard + within
    }

    /// Records the current session with the sender. Between two sessions, the sender may have been
    /// restored from a VM snapshot, and would then reuse sequence numbers. So a new session tracks
    /// separately which messages it may acknowledge.
    pub(super) fn set_session(&mut self, session: Epoch) {
        if self.epoch.replace(session).is_none_or(|before| before == session) {
            return;
        }
        self.session = Some(Ranges::default());
        self.unreported = Ranges::default();
        self.newest.values_mut().for_each(|latest| latest.is_from_this_session = false);
    }

    /// Whether this sequence number was already used for a message with different content.
    pub(super) fn check_reuse(&mut self, sequence: u64, content_hash: u64) -> bool {
        let repeated = self.content_hashes.get(sequence).is_some_and(|known| known != content_hash);
        if repeated {
            self.orders.clear();
        }
        repeated
    }

    /// Records the hash of a message that has arrived for the first time.
    pub(super) fn note_content_hash(&mut self, sequence: u64, content_hash: u64) {
        self.content_hashes.add(sequence, content_hash);
    }

    /// Handles a duplicate of a delivered message. If its hash has been evicted, all known messages
    /// are acknowledged, so that a restored sender sees sequence numbers that it never used.
    pub(super) fn on_duplicate(&mut self, sequence: u64) {
        if self.content_hashes.get(sequence).is_none() {
            self.session = None;
        }
        self.arrived(sequence);
    }

    fn arrived(&mut self, sequence: u64) {
        if let Some(session) = &mut self.session {
            session.insert(sequence);
        }
        self.session.take_if(|session| session.gaps() > MAX_GAPS);
        if sequence > self.to_acknowledge().upto() && self.unreported.len() < MAX_GAPS {
            self.unreported.insert(sequence);
        }
    }

    fn to_acknowledge(&self) -> &Ranges {
        self.session.as_ref().unwrap_or(&self.known)
    }

    /// Records that a message was relayed, so that acknowledgements can be relayed back.
    pub(super) const fn note_relayed(&mut self, channel: ChannelId) {
        self.relayed = Some(channel);
    }

    /// The channel for relayed acknowledgements, if the sender has sent any relayed message.
    pub(super) const fn relayed(&self) -> Option<ChannelId> {
        self.relayed
    }

    /// The incarnation of the node.
    pub(super) const fn from(&self) -> Instance {
        self.from
    }

    pub(super) const fn last_heard(&self) -> Instant {
        self.last_heard
    }

    /// Classifies a received message. One that is more than `limit` ahead of the first gap is
    /// accepted only while fewer than `limit` gaps, and fewer than `limit` ordered streams, are
    /// tracked.
    pub(super) fn classify(&self, sequence: u64, limit: usize) -> ArrivalClass {
        let is_full = self.known.gaps().max(self.orders.len()) >= limit;
        if self.has(sequence) {
            ArrivalClass::Known
        } else if self.waiting.contains(&sequence) {
            ArrivalClass::Buffered
        } else if is_full && sequence - self.known.upto() > limit as u64 {
            ArrivalClass::TooFarAhead
        } else {
            ArrivalClass::New
        }
    }

    /// Stops waiting for missing messages below `floor`, which the sender has abandoned.
    pub(super) fn advance_floor(&mut self, floor: u64) {
        let last = floor.saturating_sub(1);
        if let Some(session) = &mut self.session {
            session.insert_range(0, last);
        }
        if last > self.known.upto() {
            self.known.insert_range(0, last);
            self.waiting.remove_below(&floor);
        }
    }

    /// Whether a message was delivered, or abandoned by its sender.
    pub(super) fn has(&self, sequence: u64) -> bool {
        sequence <= self.known.upto() || self.known.contains(sequence)
    }

    /// Buffers an ordered message until its predecessor `after` is delivered.
    pub(super) fn hold(&mut self, sequence: u64, after: u64, since: Instant, mut arrival: Arrival) {
        arrival.unshare();
        self.held_bytes += arrival.delivery.payload.len();
        let replaced = self.held.insert(sequence, EarlyMessage { after, since, arrival });
        self.held_bytes -= replaced.map_or(0, |early| early.arrival.delivery.payload.len());
        self.after.insert((after, sequence));
    }

    /// Removes a message from the reorder buffer. Also returns when it was first buffered.
    pub(super) fn take_held(&mut self, sequence: u64) -> Option<(Instant, Arrival)> {
        let EarlyMessage { after, since, arrival } = self.held.remove(&sequence)?;
        self.held_bytes -= arrival.delivery.payload.len();
        self.after.remove(&(after, sequence));
        self.released.remove(&sequence);
        Some((since, arrival))
    }

    /// The number of messages in the reorder buffer.
    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    /// Removes the next buffered message whose predecessor was delivered or abandoned.
    pub(super) fn next_released(&mut self) -> Option<(u64, Arrival)> {
        let below = self.after.first().filter(|(after, _)| *after <= self.known.upto());
        let next = below.map(|(_, sequence)| *sequence).or_else(|| self.released.first().copied());
        next.and_then(|sequence| Some((sequence, self.take_held(sequence)?.1)))
    }

    /// When the oldest message in the reorder buffer arrived, and the lowest buffered sequence
    /// number of the same ordered stream.
    pub(super) fn longest_held(&self) -> Option<(Instant, u64)> {
        let longest = self.held.values().min_by_key(|held| held.since)?;
        let order = longest.order();
        let first = self.held.iter().find(|(_, held)| held.order() == order);
        first.map(|(sequence, _)| (longest.since, *sequence))
    }

    /// Whether a later message of the same ordered stream was already delivered. That happens only
    /// if the sender abandoned this one and told the receiver not to wait for it.
    pub(super) fn is_overtaken(&self, sequence: u64, order: Option<InOrder>) -> bool {
        let last = order.and_then(|order| self.orders.get(&order.order));
        last.is_some_and(|last| *last > sequence)
    }

    /// Records the delivery of a message in its ordered stream, if it has one.
    pub(super) fn record_in_stream(&mut self, sequence: u64, order: Option<InOrder>) {
        let upto = self.known.upto();
        self.since_cleanup += 1;
        // Clean up rarely enough that the amortized cost per message is constant.
        if self.known.gaps() == 0 || 4 * self.since_cleanup >= self.orders.len() {
            // `known` already covers everything up to `upto`, whichever stream it belongs to.
            self.orders.retain(|_, last| *last > upto);
            self.since_cleanup = 0;
        }

        if let Some(InOrder { order, .. }) = order.filter(|_| sequence > upto) {
            self.orders.insert(order, sequence);
        }
    }

    /// Records that a causal message is buffered.
    pub(super) fn wait(&mut self, sequence: u64) {
        self.waiting.insert(sequence);
    }

    /// Records that a message was dropped, so it is new if it arrives again.
    pub(super) fn dropped(&mut self, sequence: u64) {
        self.waiting.remove(&sequence);
    }

    /// Queues a "no receiver" report for the next acknowledgement. If the queue is full, the sender
    /// gets the report when it retransmits the message.
    pub(super) fn reject(&mut self, sequence: u64) {
        if self.rejected.len() < MAX_GAPS {
            self.rejected.insert(sequence);
        }
    }

    /// Drops all waiting messages and sends no acknowledgements for now, so the senders retransmit.
    pub(super) fn pause(&mut self) {
        self.waiting.clear();
        self.held.clear();
        self.held_bytes = 0;
        self.after.clear();
        self.released.clear();
        self.seen.clear();
        self.rejected.clear();
        self.ack_pending = false;
    }

    /// Records a delivery. Returns `false` if it is from another incarnation of the
    /// node.
    pub(super) fn delivered(&mut self, from: Instance, sequence: u64) -> bool {
        if self.from != from {
            return false;
        }

        self.waiting.remove(&sequence);
        self.known.insert(sequence);
        self.arrived(sequence);

        // Release the buffered successors of a message that was delivered beyond a gap.
        if sequence > self.known.upto() {
            let next = self.after.range((sequence, 0)..=(sequence, u64::MAX));
            self.released.extend(next.map(|(_, successor)| *successor));
        }
        true
    }

    /// Records a message of a monotonic channel, and returns whether it is the newest for its
    /// place. If `limit` places are already tracked, evicts the least recently updated one.
    pub(super) fn record_newest(
        &mut self,
        header: &NewestHeader,
        content_hash: u64,
        at: Instant,
        limit: usize,
    ) -> bool {
        let place = header.place;
        let number = header.number;
        self.seen.insert(place);
        let received = Latest { number, content_hash, at, is_from_this_session: true };

        if let Some(latest) = self.newest.get_mut(&place) {
            // The sender starts each session with its newest message. After a restore from a VM
            // snapshot its sequence number may be lower, so any different message counts as newer.
            let is_newer = match latest.is_from_this_session {
                true => latest.number < number,
                false => (latest.number, latest.content_hash) != (number, content_hash),
            };
            latest.at = at;
            latest.is_from_this_session = true;
            if is_newer {
                *latest = received;
            }
            return is_newer;
        }

        if self.newest.len() >= limit
            && let Some((&oldest, _)) = self.newest.iter().min_by_key(|(_, latest)| latest.at)
        {
            self.newest.remove(&oldest);
            self.seen.remove(&oldest);
        }
        self.newest.insert(place, received);
        true
    }

    /// Marks an acknowledgement as pending. Returns `false` if one was already pending.
    pub(super) const fn mark_ack_pending(&mut self) -> bool {
        !core::mem::replace(&mut self.ack_pending, true)
    }

    /// The next acknowledgement to send, if one is pending. If the selective ranges do not all fit
    /// in one, it lists only the messages that arrived since the previous acknowledgement.
    pub(super) fn acknowledgement(&mut self) -> Option<Acknowledgement> {
        if !core::mem::take(&mut self.ack_pending) {
            return None;
        }

        let also = if self.to_acknowledge().gaps() <= MAX_RANGES {
            self.unreported = Ranges::default();
            // The range that starts at 1 is omitted, because the cumulative `upto` covers it.
            Bounded::from_first(self.to_acknowledge().iter().filter(|(first, _)| *first > 1))
        } else {
            Bounded::from_first(core::iter::from_fn(|| self.unreported.pop_first()))
        };
        let upto = self.to_acknowledge().upto();

        let with_latest_number = |place: u64| Some((place, self.newest.get(&place)?.number));
        let mut newest =
            Bounded::from_first(self.seen.iter().copied().filter_map(with_latest_number));
        // Places that did not fit stay in `seen` for the next acknowledgement.
        let last_reported = newest.last().map_or(0, |(place, _)| *place);
        self.seen.remove_below(&last_reported.saturating_add(u64::from(!newest.is_empty())));

        // Rejected messages share the list `newest`, under the reserved place `NO_RECEIVER`.
        while let Some(sequence) = self.rejected.first().copied()
            && newest.push((NO_RECEIVER, sequence)).is_ok()
        {
            self.rejected.remove(&sequence);
        }

        self.ack_pending = !self.unreported.is_empty() || !self.rejected.is_empty();
        Some(Acknowledgement { upto, also, newest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId};
    use alloc::collections::BTreeSet;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn from(incarnation: u64) -> Instance {
        Instance { node: NodeId::from_u64(1), incarnation: Incarnation(incarnation) }
    }

    proptest! {
        /// Compares `Incoming` with a plain set of the delivered sequence numbers.
        #[test]
        fn behaves_like_a_set(numbers in prop::collection::vec((1..40u64, 1..40u64), 0..60)) {
            let mut incoming = Incoming::new(from(1));
            let mut known = BTreeSet::new();
            let mut lowest = 1;

            for (sequence, floor) in numbers {
                let floor = floor.min(sequence);
                lowest = lowest.max(floor);
                let expected = match sequence < lowest || known.contains(&sequence) {
                    true => ArrivalClass::Known,
                    false => ArrivalClass::New,
                };

                incoming.advance_floor(floor);
                prop_assert_eq!(incoming.classify(sequence, 100), expected);
                incoming.delivered(from(1), sequence);
                known.insert(sequence);

                incoming.mark_ack_pending();
                let ack = incoming.acknowledgement().unwrap();
                let covers = |number: &u64| {
                    *number <= ack.upto
                        || ack.also.iter().any(|(first, last)| (first..=last).contains(&number))
                };
                let all: Vec<u64> = (1..45).filter(covers).collect();
                let expected: Vec<u64> =
                    (1..45).filter(|number| *number < lowest || known.contains(number)).collect();
                prop_assert_eq!(all, expected);
            }
        }
    }

    #[test]
    fn a_message_far_ahead_is_refused_only_when_there_are_too_many_gaps() {
        let mut incoming = Incoming::new(from(1));
        // This leaves two gaps, which is the limit: 1, and 100 to 199.
        for sequence in (2..100).chain([200]) {
            assert_eq!(incoming.classify(sequence, 2), ArrivalClass::New);
            incoming.delivered(from(1), sequence);
        }

        assert_eq!(
            (incoming.classify(300, 2), incoming.classify(1, 2)),
            (ArrivalClass::TooFarAhead, ArrivalClass::New)
        );

        incoming.delivered(from(1), 1);
        assert_eq!(incoming.classify(300, 2), ArrivalClass::New);
    }

    #[test]
    fn every_arrival_is_acknowledged_however_many_gaps_there_are() {
        let acknowledged = |incoming: &mut Incoming| {
            incoming.mark_ack_pending();
            let all = core::iter::from_fn(|| incoming.acknowledgement()).flat_map(|one| one.also);
            all.flat_map(|(first, last)| first..=last).collect::<Vec<_>>()
        };

        let mut incoming = Incoming::new(from(1));
        let even: Vec<u64> = (1..1_000).map(|half| 2 * half).collect();
        even.iter().for_each(|sequence| _ = incoming.delivered(from(1), *sequence));
        assert_eq!(acknowledged(&mut incoming), even);

        incoming.on_duplicate(1_500);
        assert_eq!(acknowledged(&mut incoming), [1_500]);
    }

    #[test]
    fn a_new_incarnation_starts_with_an_empty_record() {
        let mut incoming = Incoming::new(from(1));
        incoming.delivered(from(1), 1);

        incoming.begin(from(2), Instant::default());
        assert_eq!(incoming.classify(1, 4), ArrivalClass::New);
        assert!(!incoming.delivered(from(1), 1));
        assert_eq!(incoming.classify(1, 4), ArrivalClass::New);
    }
}
