//! The messages to one node that are not acknowledged.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::RangeInclusive;

use bytes::Bytes;

use super::ascending::AscendingMap;
use super::expiries::{Expiries, Expiry};
use super::newest::Newest;
use super::receivers::NO_RECEIVER;
use super::reused_numbers::MAX_NUMBER;
use super::stamp::Stamp;
use super::times::Times;
use crate::config::DeliveryConfig;
use crate::interface::{Context, Lane, Parcel, Routes};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    ConnectionId, Duration, Instance, Instant, LabelId, NodeId, ReachError, Ticket,
};
use crate::wire::{
    Acknowledgement, Dependency, Destination, Frame, InOrder, RelayedFrame, ReliableHeader,
    StableHasher, Terms,
};

/// How long the node collects failures before it transmits the messages that skip them. Messages
/// fail in bursts, and only the one behind the burst is needed.
const SKIP_AFTER: Duration = Duration::from_millis(1);

/// A message that is kept until it is acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Outstanding {
    pub(super) ticket: Ticket,
    pub(super) lane: Lane,
    pub(super) destination: Destination,
    pub(super) payload: Bytes,
    /// Whether it may go through other nodes.
    pub(super) relay: bool,
    /// Its place in a causal order, if it has a label.
    pub(super) causal: Option<Stamp>,
    /// Whether the receiver must deliver it after the earlier messages of its lane.
    pub(super) ordered: bool,
    /// The identifier that the application gave it.
    pub(super) id: Option<u128>,
    pub(super) expires: Instant,
    /// The connection on which it is on its way and since when. The connection is `None` if it goes
    /// through other nodes.
    pub(super) sent: Option<(Option<ConnectionId>, Instant)>,
    /// Whether it was transmitted at least once.
    pub(super) tried: bool,
}

impl Outstanding {
    /// The lane for its next transmission. Messages of one order stay on one lane while that is open,
    /// even without a key: on several they would overtake each other, and the receiver has room for
    /// few that wait.
    fn next_lane(&self, routes: &Routes, to: NodeId) -> Lane {
        let Lane { channel, key } = self.lane;
        let label = self.causal.as_ref().map(|stamp| stamp.label.as_u64());
        let of_order = label.or_else(|| self.ordered.then_some(0));
        let is_open = |key: &u64| routes.keyed_lane(to, channel, *key).is_some();
        Lane { channel, key: key.or_else(|| of_order.filter(is_open)) }
    }
}

/// The messages to one node, by number.
#[derive(Debug, Default, Hash)]
pub(super) struct Outgoing {
    /// Why the last session on demand did not open.
    pub(super) unreachable: Option<ReachError>,
    /// The number of the last one.
    last: u64,
    messages: AscendingMap<u64, Outstanding>,
    /// The messages that wait for transmission.
    unsent: OrderedSet<u64>,
    /// The ordered messages, by channel and key.
    ordered: OrderedMap<Lane, OrderedSet<u64>>,
    expiries: Expiries,
    /// When the last transmission of each message began.
    on_the_way: Times,
    /// When messages must be transmitted again because they wait for one that will not arrive.
    stale: OrderedSet<(Instant, u64)>,
    /// How many messages may go through other nodes, and how many are on their way through them.
    relayable: usize,
    relayed: usize,
    /// How many times in a row an acknowledgement was late.
    waits: u32,
    /// Whether all messages got new numbers in this session.
    renumbered: bool,
    pub(super) newest: Newest,
    /// When the last of those was accepted.
    pub(super) newest_at: Instant,
}

impl Outgoing {
    /// An empty record whose numbers begin after `used`.
    pub(super) fn after(used: u64) -> Self {
        Self { last: used, newest: Newest::after(used), ..Self::default() }
    }

    /// The highest number that was used.
    pub(super) fn last(&self) -> u64 {
        self.last.max(self.newest.last())
    }

    /// Skips the numbers up to `used`. While messages wait for acknowledgement, their numbers
    /// continue without a gap, because nodes of 0.1.0 refuse numbers that are far ahead
    /// of a missing one.
    pub(super) fn skip_to(&mut self, used: u64) {
        if self.messages.is_empty() {
            self.last = self.last.max(used);
        }
        self.newest.skip_to(used);
    }

    /// Gives all messages new numbers if the receiver acknowledges numbers that were never used.
    /// This means that this node was restored to an earlier state, and that the receiver takes its
    /// messages for old ones. This happens at most once a session. Returns whether the numbers
    /// changed.
    pub(super) fn renumber(&mut self, of: &Acknowledgement) -> bool {
        let known = of.also.last().map_or(of.upto, |(_, last)| of.upto.max(*last));
        if known <= self.last || known >= MAX_NUMBER || self.renumbered {
            return false;
        }
        let newest = core::mem::take(&mut self.newest);
        let old = core::mem::replace(self, Self { last: known, newest, ..Self::default() });
        self.renumbered = true;
        for message in old.messages.into_values() {
            let sequence = self.add(Outstanding { sent: None, tried: false, ..message });
            self.wait_unless_sent(sequence);
        }
        true
    }

    /// Adds a message, and returns its number. The caller may try to transmit it, and then calls
    /// [`Self::wait_unless_sent`].
    #[inline]
    pub(super) fn add(&mut self, message: Outstanding) -> u64 {
        self.last += 1;
        self.expiries.add((message.expires, self.last));
        self.relayable += usize::from(message.relay);
        if message.ordered {
            self.ordered.entry(message.lane).or_default().insert(self.last);
        }
        self.messages.push(self.last, message);
        self.last
    }

    /// Lets a new message wait for transmission, unless it is on its way or has failed.
    pub(super) fn wait_unless_sent(&mut self, sequence: u64) {
        if self.get(sequence).is_some_and(|message| message.sent.is_none()) {
            self.unsent.insert(sequence);
        }
    }

    pub(super) fn get(&self, sequence: u64) -> Option<&Outstanding> {
        self.messages.get(sequence)
    }

    /// Removes a message, after `last_look` has seen it.
    pub(super) fn remove(&mut self, sequence: u64, last_look: impl FnOnce(&Outstanding)) {
        let Some(message) = self.messages.get(sequence) else { return };
        last_look(message);
        self.expiries.remove((message.expires, sequence));
        self.relayable -= usize::from(message.relay);
        if message.ordered
            && let Some(order) = self.ordered.get_mut(&message.lane)
        {
            order.remove(&sequence);
            if order.is_empty() {
                self.ordered.remove(&message.lane);
            }
        }
        match message.sent {
            None => _ = self.unsent.remove(&sequence),
            Some((by, at)) => {
                self.on_the_way.remove(at, sequence);
                self.relayed -= usize::from(by.is_none());
            }
        }
        self.messages.remove(sequence);
        if self.messages.is_empty() {
            self.stale.clear();
        }
    }

    /// Lets the next message of its order skip a message that fails. The receiver may hold that
    /// one, so it is transmitted again soon.
    pub(super) fn skip(&mut self, sequence: u64, now: Instant, config: &DeliveryConfig) {
        let Some(message) = self.messages.get(sequence) else { return };
        let next = match message.causal.clone() {
            Some(failed) => self.skip_causal(sequence, &failed, now, config.causal_patience),
            None => {
                let order = self.ordered.get(&message.lane).filter(|_| message.ordered);
                order.and_then(|order| order.range(sequence + 1..).next().copied())
            }
        };
        let soon = now + SKIP_AFTER;
        let at = self.stale.first().map_or(soon, |(first, _)| soon.min(*first));
        self.stale.extend(next.map(|next| (at, next)));
    }

    /// Returns the message that named the failed one.
    fn skip_causal(
        &mut self,
        sequence: u64,
        failed: &Stamp,
        now: Instant,
        patience: Duration,
    ) -> Option<u64> {
        let has_label =
            |it: &Outstanding| it.causal.as_ref().is_some_and(|stamp| stamp.label == failed.label);
        let (next, _) =
            self.messages.between(sequence + 1, u64::MAX).find(|(_, it)| has_label(it))?;
        let stamp = self.messages.get_mut(next)?.causal.as_mut()?;
        stamp.skip(failed, now, patience).then_some(next)
    }

    /// The first message with one of these numbers that waits for transmission.
    pub(super) fn first_unsent(&self, numbers: &RangeInclusive<u64>) -> Option<u64> {
        if numbers.is_empty() {
            return None;
        }
        self.unsent.range(numbers.start()..).next().copied().filter(|first| first <= numbers.end())
    }

    /// Whether another message may go through other nodes, if up to `window` may at a time.
    pub(super) const fn has_room(&self, window: usize) -> bool {
        self.relayable > self.relayed && self.relayed < window
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || self.newest.has_unsent()
    }

    /// Whether a message waits that no other node may relay.
    pub(super) fn has_direct(&self) -> bool {
        self.newest.len() > 0 || self.messages.iter().any(|(_, message)| !message.relay)
    }

    pub(super) fn all(&self) -> Vec<u64> {
        self.messages.iter().map(|(sequence, _)| sequence).collect()
    }

    /// The messages that are not on their way on a connection.
    pub(super) fn not_under_way(&self) -> Vec<u64> {
        let waits = |message: &Outstanding| !matches!(message.sent, Some((Some(_), _)));
        let waiting = self.messages.iter().filter(|(_, message)| waits(message));
        waiting.map(|(sequence, _)| sequence).collect()
    }

    /// The messages that are for another incarnation of the receiver.
    pub(super) fn for_other_incarnations(&self, instance: Instance) -> Vec<u64> {
        let bound = |message: &Outstanding| {
            message.causal.as_ref().is_some_and(|stamp| stamp.to != instance)
        };
        let others = self.messages.iter().filter(|(_, message)| bound(message));
        others.map(|(sequence, _)| sequence).collect()
    }

    /// Whether a message may go through other nodes now, if up to `window` may at a time.
    pub(super) fn may_relay(&self, sequence: u64, window: usize) -> bool {
        self.relayed < window && self.messages.get(sequence).is_some_and(|message| message.relay)
    }

    /// Whether a message is on its way through other nodes.
    pub(super) fn is_relayed(&self, sequence: u64) -> bool {
        self.messages.get(sequence).is_some_and(|message| matches!(message.sent, Some((None, _))))
    }

    /// A message in the form for other nodes to forward.
    pub(super) fn parcel(&self, to: NodeId, sequence: u64) -> Option<Parcel> {
        let message = self.messages.get(sequence)?;
        let Lane { channel, key } = message.lane;
        let floor = self.floor(sequence);
        let terms = self.terms(sequence, message);
        let cargo = RelayedFrame::Reliable { sequence, floor, terms };
        let destination = message.destination.clone();
        let payload = message.payload.clone();
        Some(Parcel { to, channel, key, cargo, destination, payload })
    }

    /// The lowest number that is not acknowledged yet.
    fn floor(&self, sequence: u64) -> u64 {
        self.messages.first_key().unwrap_or(sequence)
    }

    /// The order and identifier of a message for its receiver. The order skips messages that
    /// failed.
    fn terms(&self, sequence: u64, message: &Outstanding) -> Terms {
        let order = message.ordered.then(|| self.ordered.get(&message.lane)).flatten();
        let order = order.map(|order| InOrder {
            order: order_of(message.lane),
            after: order.range(..sequence).next_back().copied(),
        });
        Terms { order, id: message.id }
    }

    /// A message in the form for transmission, and its lane. `None` if the lane is in `full`.
    pub(super) fn frame(
        &self,
        cx: &Context<'_>,
        to: NodeId,
        sequence: u64,
        full: &OrderedSet<Lane>,
    ) -> Option<(Lane, Frame)> {
        let message = self.messages.get(sequence)?;
        let lane = Some(message.next_lane(cx.routes, to)).filter(|lane| !full.contains(lane))?;
        // Allocated first, so that the fields are written to their place and not copied there.
        let header = Box::new_uninit();
        let floor = self.floor(sequence);
        let terms = self.terms(sequence, message);
        let causal = message.causal.as_ref().map(|stamp| stamp.header(cx.now, &cx.config.delivery));
        let destination = message.destination.clone();
        let header =
            Box::write(header, ReliableHeader { sequence, floor, causal, terms, destination });
        Some((lane, Frame::Reliable { header, payload: message.payload.clone() }))
    }

    /// Notes that a message is on its way, on a connection or through other nodes (`None`). Returns
    /// whether it was transmitted before.
    pub(super) fn sent(&mut self, sequence: u64, by: Option<ConnectionId>, now: Instant) -> bool {
        self.unsent.remove(&sequence);
        let Some(message) = self.messages.get_mut(sequence) else { return false };
        message.sent = Some((by, now));
        self.on_the_way.insert(now, sequence);
        self.relayed += usize::from(by.is_none());
        core::mem::replace(&mut message.tried, true)
    }

    /// Notes that the messages on these connections are lost.
    pub(super) fn lost(&mut self, which: impl Fn(ConnectionId) -> bool) {
        self.send_again(|by| by.is_some_and(&which));
        self.newest.lost(&which);
        self.waits = 0;
    }

    /// Handles the start of a session: messages on their way through other nodes are sent again
    /// directly. The receiver drops duplicates.
    pub(super) fn connected(&mut self) {
        self.unreachable = None;
        self.renumbered = false;
        self.send_again(|by| by.is_none());
    }

    /// Makes the causal messages of earlier incarnations of this node messages of `me`, also where
    /// they name each other: the receiver takes the sender of a message from the session. Returns
    /// their old names.
    pub(super) fn rename(&mut self, me: Instance) -> OrderedSet<(LabelId, Dependency)> {
        let mut renamed = OrderedSet::new();
        for stamp in self.messages.iter_mut().filter_map(|(_, message)| message.causal.as_mut()) {
            let label = stamp.label;
            for before in stamp.after_mut().filter(|before| renamed.contains(&(label, **before))) {
                before.origin = me;
            }
            if stamp.from != me {
                renamed.insert((label, stamp.message()));
                stamp.from = me;
            }
        }
        renamed
    }

    fn send_again(&mut self, which: impl Fn(Option<ConnectionId>) -> bool) {
        for (sequence, message) in self.messages.iter_mut() {
            if let Some((by, at)) = message.sent.take_if(|(by, _)| which(*by)) {
                self.on_the_way.remove(at, sequence);
                self.unsent.insert(sequence);
                self.relayed -= usize::from(by.is_none());
            }
        }
    }

    /// Handles the part of an acknowledgement for monotonic channels.
    pub(super) fn seen(&mut self, of: &Acknowledgement) {
        for (place, upto) in of.newest.iter() {
            if self.newest.acknowledged(*place, *upto) {
                self.waits = 0;
            }
        }
    }

    /// Whether there are no messages at all.
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.newest.len() == 0
    }

    /// The messages in a range of numbers that were transmitted at least once. Only a faulty peer
    /// acknowledges others.
    pub(super) fn tried(&self, first: u64, last: u64) -> impl Iterator<Item = u64> {
        let tried = self.messages.between(first, last).filter(|(_, message)| message.tried);
        tried.map(|(sequence, _)| sequence)
    }

    /// The messages that an acknowledgement confirms.
    pub(super) fn acknowledged(&mut self, of: &Acknowledgement) -> Vec<u64> {
        let mut found: Vec<u64> = self.tried(0, of.upto).collect();
        for (first, last) in of.also.iter() {
            found.extend(self.tried(*first, *last));
        }
        found.dedup();
        if !found.is_empty() {
            self.waits = 0;
        }
        found
    }

    /// The messages of which an acknowledgement says that their process has ended.
    pub(super) fn rejected(&self, of: &Acknowledgement) -> Vec<u64> {
        let rejected = of.newest.iter().filter(|(place, _)| *place == NO_RECEIVER);
        rejected.flat_map(|(_, sequence)| self.tried(*sequence, *sequence)).collect()
    }

    /// How long to wait for the next acknowledgement. The time doubles after each late one, up to
    /// `retransmit_most`.
    fn patience(&self, config: &DeliveryConfig) -> Duration {
        let doubled = config.retransmit_after.checked_mul(1 << self.waits.min(16));
        doubled.map_or(config.retransmit_most, |span| span.min(config.retransmit_most))
    }

    /// When this record needs attention next: a message expires or must be retransmitted.
    pub(super) fn due(&self, config: &DeliveryConfig) -> Option<Instant> {
        let expires = self.next_expiry().map(|(at, _)| at);
        let patience = self.patience(config);
        let again = self.on_the_way.first().map(|at| at + patience);
        let newest = self.newest.due(patience);
        let stale = self.stale.first().map(|(at, _)| *at);
        expires.into_iter().chain(again).chain(newest).chain(stale).min()
    }

    /// Whether [`Self::due`] may depend on this message.
    pub(super) fn may_be_due_first(&self, sequence: u64) -> bool {
        self.next_expiry().is_some_and(|(_, first)| first == sequence)
            || self.on_the_way.may_be_first(sequence)
    }

    pub(super) fn expired(&self, now: Instant) -> Vec<u64> {
        self.expiries.due(now, self.all_expiries())
    }

    fn next_expiry(&self) -> Option<Expiry> {
        self.expiries.next(self.all_expiries().next())
    }

    fn all_expiries(&self) -> impl Iterator<Item = Expiry> {
        self.messages.iter().map(|(sequence, message)| (message.expires, sequence))
    }

    /// Marks messages as unsent that were not acknowledged in time, or are stale. Returns their
    /// numbers in ascending order, and the places of those on monotonic channels.
    pub(super) fn retransmit(
        &mut self,
        now: Instant,
        config: &DeliveryConfig,
    ) -> (Vec<u64>, Vec<u64>) {
        let patience = self.patience(config);
        let mut late = self.on_the_way.due(now, patience);
        let places = self.newest.retransmit(now, patience);
        let again = !places.is_empty() || !late.is_empty();
        while let Some((_, sequence)) = self.stale.first().copied().filter(|(at, _)| *at <= now) {
            self.stale.pop_first();
            late.extend(self.get(sequence).and_then(|message| message.sent).map(|_| sequence));
        }
        late.sort_unstable();
        late.dedup();
        for &sequence in &late {
            let Some(message) = self.messages.get_mut(sequence) else { continue };
            let expiry = message.causal.as_ref().and_then(|stamp| stamp.next_expiry(now, config));
            self.stale.extend(expiry.filter(|at| *at < message.expires).map(|at| (at, sequence)));
            if let Some((by, at)) = message.sent.take() {
                self.on_the_way.remove(at, sequence);
                self.relayed -= usize::from(by.is_none());
            }
            self.unsent.insert(sequence);
        }
        self.waits = self.waits.saturating_add(u32::from(again));
        (late, places)
    }
}

/// The identifier of the order of a channel and a key.
fn order_of(lane: Lane) -> u64 {
    let mut hasher = StableHasher::default();
    lane.hash(&mut hasher);
    hasher.finish()
}
