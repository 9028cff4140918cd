//! The messages from one node, and which of them were delivered.

use alloc::collections::VecDeque;

use bytes::Bytes;

use super::receivers::NO_RECEIVER;
use super::reused_numbers::ContentHashes;
use crate::interface::Delivery;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::planted::Bug;
use crate::types::ranges::Ranges;
use crate::types::{Bounded, ChannelId, Duration, Epoch, Instance, Instant};
use crate::wire::{Acknowledgement, Destination, InOrder, MAX_RANGES, NewestHeader, Terms};

/// The most gaps among the messages of one session, and among those since an acknowledgement.
const MAX_GAPS: usize = 1 << 16;

/// What to do with a message that arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Novelty {
    /// It has not arrived before.
    New,
    /// It was delivered, or given up by its sender.
    Known,
    /// It has arrived and waits for others.
    Waits,
    /// Earlier messages are missing, and there is no room to record that.
    TooFar,
}

/// A message to deliver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Arrival {
    pub(super) delivery: Delivery,
    /// The order that it keeps, and the identifier that the application gave it.
    pub(super) terms: Terms,
}

impl Arrival {
    /// Copies a message that has to wait. It would keep the driver's whole read buffer alive.
    pub(super) fn unshare(&mut self) {
        let Delivery { destination, payload, .. } = &mut self.delivery;
        *payload = Bytes::copy_from_slice(payload);
        if let Some(name) = destination.as_name().and_then(Destination::name) {
            *destination = name;
        }
    }
}

/// An ordered message that waits for another one.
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

/// The messages of one incarnation of a node, by number.
#[derive(Debug, Hash)]
pub(super) struct Incoming {
    from: Instance,
    /// The application's identifiers of messages that were delivered here, from any incarnation of
    /// the node.
    ids: Ids,
    /// The channel of the last message that came through other nodes.
    relayed: Option<ChannelId>,
    /// The messages that were delivered, or given up by their sender.
    known: Ranges,
    /// Those of them behind a gap that arrived since the last acknowledgement.
    fresh: Ranges,
    /// The messages that have arrived and wait for others.
    waiting: OrderedSet<u64>,
    /// The messages that wait for an earlier one of the same order, by number.
    held: OrderedMap<u64, EarlyMessage>,
    /// The bytes of their payloads.
    pub(super) held_bytes: usize,
    /// The same messages, as pairs of the number that they wait for and their own.
    after: OrderedSet<(u64, u64)>,
    /// Those of them whose predecessor behind a gap was delivered.
    released: OrderedSet<u64>,
    /// For each order, the last message behind a gap that was delivered.
    orders: OrderedMap<u64, u64>,
    /// How many messages were delivered since old entries of `orders` were last removed.
    untidied: usize,
    /// The newest messages of monotonic channels, by place.
    newest: OrderedMap<u64, Latest>,
    /// The places that received messages since the last acknowledgement.
    seen: OrderedSet<u64>,
    /// The messages since the last acknowledgement whose process has ended.
    rejected: OrderedSet<u64>,
    /// Whether an acknowledgement is due.
    owed: bool,
    /// When the first and the last message arrived.
    began: Option<Instant>,
    heard: Instant,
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
    /// Whether a message for the place has arrived in this session.
    settled: bool,
}

impl Incoming {
    pub(super) fn new(from: Instance) -> Self {
        Self {
            from,
            ids: Ids::default(),
            relayed: None,
            known: Ranges::default(),
            fresh: Ranges::default(),
            waiting: OrderedSet::new(),
            held: OrderedMap::new(),
            held_bytes: 0,
            after: OrderedSet::new(),
            released: OrderedSet::new(),
            orders: OrderedMap::new(),
            untidied: 0,
            newest: OrderedMap::new(),
            seen: OrderedSet::new(),
            rejected: OrderedSet::new(),
            owed: false,
            began: None,
            heard: Instant::default(),
            content_hashes: ContentHashes::default(),
            epoch: None,
            session: None,
        }
    }

    /// Notes an arrival from this incarnation of the node. If it is another one, its record starts
    /// empty.
    pub(super) fn begin(&mut self, from: Instance, now: Instant) {
        if Bug::IgnoresIncarnations.is_planted() && self.from != from {
            (self.from, self.content_hashes) = (from, ContentHashes::default());
        }
        if self.from != from {
            let owed = self.owed;
            let ids = core::mem::take(&mut self.ids);
            *self = Self { owed, ids, ..Self::new(from) };
        }
        self.began.get_or_insert(now);
        self.heard = now;
    }

    /// Whether the first message from this incarnation arrived within the given time.
    pub(super) fn began_since(&self, now: Instant, within: Duration) -> bool {
        self.began.is_some_and(|began| now < began + within)
    }

    /// Whether a message from this incarnation arrived within the given time.
    pub(super) fn heard_since(&self, now: Instant, within: Duration) -> bool {
        now < self.heard + within
    }

    /// Notes the current session with the node. In a later session with the same incarnation, the
    /// node may have been restored to an earlier state, and then uses known numbers for new
    /// messages.
    pub(super) fn set_session(&mut self, session: Epoch) {
        if self.epoch.replace(session).is_none_or(|before| before == session) {
            return;
        }
        self.session = Some(Ranges::default());
        self.fresh = Ranges::default();
        self.newest.values_mut().for_each(|latest| latest.settled = false);
    }

    /// Whether another message arrived before under the same number.
    pub(super) fn is_repeated(&mut self, sequence: u64, content_hash: u64) -> bool {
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

    /// Handles a delivered message that has arrived again. If its hash is no longer kept, all known
    /// messages are acknowledged. A restored sender then notices numbers that it never used.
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
        if sequence > self.to_acknowledge().upto() && self.fresh.len() < MAX_GAPS {
            self.fresh.insert(sequence);
        }
    }

    fn to_acknowledge(&self) -> &Ranges {
        self.session.as_ref().unwrap_or(&self.known)
    }

    /// Notes that a message came through other nodes. Acknowledgements to the node then go through
    /// them, too.
    pub(super) const fn note_relayed(&mut self, channel: ChannelId) {
        self.relayed = Some(channel);
    }

    /// The channel for messages to the node through other nodes, if it has sent any that way.
    pub(super) const fn relayed(&self) -> Option<ChannelId> {
        self.relayed
    }

    /// The incarnation of the node.
    pub(super) const fn from(&self) -> Instance {
        self.from
    }

    pub(super) const fn heard(&self) -> Instant {
        self.heard
    }

    /// What to do with a message. One that is more than `most` ahead is accepted only while there
    /// are fewer gaps than that, and fewer orders behind them.
    pub(super) fn judge(&self, sequence: u64, most: usize) -> Novelty {
        let is_full = self.known.gaps().max(self.orders.len()) >= most;
        if self.has(sequence) {
            Novelty::Known
        } else if self.waiting.contains(&sequence) {
            Novelty::Waits
        } else if is_full && sequence - self.known.upto() > most as u64 {
            Novelty::TooFar
        } else {
            Novelty::New
        }
    }

    /// Stops waiting for missing messages below `floor`, which the sender has given up.
    pub(super) fn give_up_below(&mut self, floor: u64) {
        let last = floor.saturating_sub(1);
        if let Some(session) = &mut self.session {
            session.insert_range(0, last);
        }
        if last > self.known.upto() {
            self.known.insert_range(0, last);
            self.waiting.remove_below(&floor);
        }
    }

    /// Whether a message was delivered, or given up by its sender.
    pub(super) fn has(&self, sequence: u64) -> bool {
        sequence <= self.known.upto() || self.known.contains(sequence)
    }

    /// Keeps a message that waits for another one.
    pub(super) fn hold(&mut self, sequence: u64, after: u64, since: Instant, mut arrival: Arrival) {
        arrival.unshare();
        self.held_bytes += arrival.delivery.payload.len();
        let replaced = self.held.insert(sequence, EarlyMessage { after, since, arrival });
        self.held_bytes -= replaced.map_or(0, |early| early.arrival.delivery.payload.len());
        self.after.insert((after, sequence));
    }

    /// Takes out a message that waited for another one. Returns since when it waited.
    pub(super) fn take_held(&mut self, sequence: u64) -> Option<(Instant, Arrival)> {
        let EarlyMessage { after, since, arrival } = self.held.remove(&sequence)?;
        self.held_bytes -= arrival.delivery.payload.len();
        self.after.remove(&(after, sequence));
        self.released.remove(&sequence);
        Some((since, arrival))
    }

    /// How many messages wait for others of their order.
    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    /// The next message that need not wait for its predecessor any longer.
    pub(super) fn next_released(&mut self) -> Option<(u64, Arrival)> {
        let below = self.after.first().filter(|(after, _)| *after <= self.known.upto());
        let next = below.map(|(_, sequence)| *sequence).or_else(|| self.released.first().copied());
        next.and_then(|sequence| Some((sequence, self.take_held(sequence)?.1)))
    }

    /// The longest time that a message has waited for another one of its order, given as the start
    /// of the wait, and the first waiting message of that order.
    pub(super) fn longest_held(&self) -> Option<(Instant, u64)> {
        let longest = self.held.values().min_by_key(|held| held.since)?;
        let order = longest.order();
        let first = self.held.iter().find(|(_, held)| held.order() == order);
        first.map(|(sequence, _)| (longest.since, *sequence))
    }

    /// Records the application's identifier of a message to deliver. Returns whether it is new
    /// among the last `most` identifiers.
    pub(super) fn is_new_id(&mut self, id: Option<u128>, most: usize) -> bool {
        id.is_none_or(|id| self.ids.add(id, most))
    }

    /// Whether a later message of the same order was delivered. Then the sender had given this one
    /// up, because it told the receiver not to wait for it.
    pub(super) fn is_overtaken(&self, sequence: u64, order: Option<InOrder>) -> bool {
        let last = order.and_then(|order| self.orders.get(&order.order));
        last.is_some_and(|last| *last > sequence)
    }

    /// Records that a message of an order was delivered.
    pub(super) fn keeps(&mut self, sequence: u64, order: Option<InOrder>) {
        let upto = self.known.upto();
        self.untidied += 1;
        // So seldom that it costs a few steps for each message, however many orders there are.
        if self.known.gaps() == 0 || 4 * self.untidied >= self.orders.len() {
            // Numbers up to `upto` are known as delivered, whatever their order.
            self.orders.retain(|_, last| *last > upto);
            self.untidied = 0;
        }
        if let Some(InOrder { order, .. }) = order.filter(|_| sequence > upto) {
            self.orders.insert(order, sequence);
        }
    }

    /// Notes that a message has arrived and waits for others.
    pub(super) fn wait(&mut self, sequence: u64) {
        self.waiting.insert(sequence);
    }

    /// Notes that a message was dropped, so it is new if it arrives again.
    pub(super) fn dropped(&mut self, sequence: u64) {
        self.waiting.remove(&sequence);
    }

    /// Notes that the next acknowledgement must tell that a message has no receiver. Beyond the
    /// bound, a retransmission is told.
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
        self.owed = false;
    }

    /// Notes that a message was delivered. Returns `false` if it is from another incarnation of the
    /// node.
    pub(super) fn delivered(&mut self, from: Instance, sequence: u64) -> bool {
        if self.from != from {
            return false;
        }
        self.waiting.remove(&sequence);
        self.known.insert(sequence);
        self.arrived(sequence);
        if sequence > self.known.upto() {
            let next = self.after.range((sequence, 0)..=(sequence, u64::MAX));
            self.released.extend(next.map(|(_, waits)| *waits));
        }
        true
    }

    /// Notes a message of a monotonic channel. Returns whether it is newer than all before it. If
    /// there are `most` places already, the one that was silent for longest is removed.
    pub(super) fn is_newest(
        &mut self,
        header: &NewestHeader,
        content_hash: u64,
        at: Instant,
        most: usize,
    ) -> bool {
        let place = header.place;
        let number = header.number;
        self.seen.insert(place);
        let fresh = Latest { number, content_hash, at, settled: true };
        if let Some(latest) = self.newest.get_mut(&place) {
            // A session begins with the newest message. If the sender was restored to an earlier
            // state, its number may be lower; then only the content shows that it is new.
            let newer = match latest.settled {
                true => latest.number < number,
                false => (latest.number, latest.content_hash) != (number, content_hash),
            };
            (latest.at, latest.settled) = (at, true);
            if newer {
                *latest = fresh;
            }
            return newer;
        }
        if self.newest.len() >= most
            && let Some(oldest) = self.newest.iter().min_by_key(|(_, latest)| latest.at)
        {
            let oldest = *oldest.0;
            self.newest.remove(&oldest);
            self.seen.remove(&oldest);
        }
        self.newest.insert(place, fresh);
        true
    }

    /// Notes that an acknowledgement is due. Returns whether none was due before.
    pub(super) const fn owe(&mut self) -> bool {
        !core::mem::replace(&mut self.owed, true)
    }

    /// The next acknowledgement to send, if one is due. When one has no room for all ranges, they
    /// name only the messages that have arrived since the last one.
    pub(super) fn acknowledgement(&mut self) -> Option<Acknowledgement> {
        if !core::mem::take(&mut self.owed) {
            return None;
        }
        let also = if self.to_acknowledge().gaps() <= MAX_RANGES {
            self.fresh = Ranges::default();
            Bounded::from_first(self.to_acknowledge().iter().filter(|(first, _)| *first > 1))
        } else {
            Bounded::from_first(core::iter::from_fn(|| self.fresh.pop_first()))
        };
        let upto = self.to_acknowledge().upto();
        let of = |place: u64| Some((place, self.newest.get(&place)?.number));
        let mut newest = Bounded::from_first(self.seen.iter().copied().filter_map(of));
        // Places without room here go into the next acknowledgement.
        let told = newest.last().map_or(0, |(place, _)| *place);
        self.seen.remove_below(&told.saturating_add(u64::from(!newest.is_empty())));
        while let Some(sequence) = self.rejected.first().copied()
            && newest.push((NO_RECEIVER, sequence)).is_ok()
        {
            self.rejected.remove(&sequence);
        }
        self.owed = self.fresh.len() > 0 || !self.rejected.is_empty();
        Some(Acknowledgement { upto, also, newest })
    }
}

/// The last identifiers that the application gave to messages.
#[derive(Debug, Default, Hash)]
struct Ids {
    known: OrderedSet<u128>,
    /// The oldest first.
    in_order: VecDeque<u128>,
}

impl Ids {
    /// Adds an identifier. Returns whether it is new. If there are more than `most`, the oldest is
    /// removed.
    fn add(&mut self, id: u128, most: usize) -> bool {
        if !self.known.insert(id) {
            return false;
        }
        self.in_order.push_back(id);
        if self.in_order.len() > most
            && let Some(oldest) = self.in_order.pop_front()
        {
            self.known.remove(&oldest);
        }
        true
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
            /// Compares it with a set of all delivered numbers.
            #[test]
            fn behaves_like_a_set(numbers in prop::collection::vec((1..40u64, 1..40u64), 0..60)) {
                let mut incoming = Incoming::new(from(1));
                let mut known = BTreeSet::new();
    let mut lowest = 1;
                for (sequence, floor) in numbers {
                    let floor = floor.min(sequence);
                    lowest = lowest.max(floor);
                    let expected = match sequence < lowest || known.contains(&sequence) {
                        true => Novelty::Known,
                        false => Novelty::New,
                    };
                    incoming.give_up_below(floor);
                    prop_assert_eq!(incoming.judge(sequence, 100), expected);
                    incoming.delivered(from(1), sequence);
                    known.insert(sequence);
                    incoming.owe();
                    let told = incoming.acknowledgement().unwrap();
                    let covers = |number: &u64| {
                        *number <= told.upto
                            || told.also.iter().any(|(first, last)| (first..=last).contains(&number))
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
        for sequence in (2..100).chain([200]) {
            assert_eq!(incoming.judge(sequence, 2), Novelty::New);
            incoming.delivered(from(1), sequence);
        }
        assert_eq!((incoming.judge(300, 2), incoming.judge(1, 2)), (Novelty::TooFar, Novelty::New));
        incoming.delivered(from(1), 1);
        assert_eq!(incoming.judge(300, 2), Novelty::New);
    }

    #[test]
    fn every_arrival_is_acknowledged_however_many_gaps_there_are() {
        let acknowledged = |incoming: &mut Incoming| {
            incoming.owe();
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
        assert_eq!(incoming.judge(1, 4), Novelty::New);
        assert!(!incoming.delivered(from(1), 1));
        assert_eq!(incoming.judge(1, 4), Novelty::New);
    }
}
