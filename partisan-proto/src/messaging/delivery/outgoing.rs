//! Sender state for one receiver: the unacknowledged messages and their retransmission deadlines.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::RangeInclusive;

use bytes::Bytes;

use super::ascending::AscendingMap;
use super::congestion::MAX_SMALL_BYTES;
use super::expiries::{Expiries, Expiry};
use super::newest::Newest;
use super::progress::{Progress, probe_after};
use super::receivers::NO_RECEIVER;
use super::relay_path::{RelayPath, probe};
use super::reused_numbers::MAX_NUMBER;
use super::stamp::Stamp;
use super::times::SendTimes;
use crate::config::DeliveryConfig;
use crate::interface::{Change, Context, Lane, Parcel, Routes};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    ConnectionId, Duration, Instance, Instant, LabelId, NodeId, ReachError, Ticket,
};
use crate::wire::{
    Acknowledgement, Dependency, Destination, Frame, InOrder, RelayedFrame, ReliableHeader,
    StableHasher, Terms,
};

/// The delay between a message's failure and the retransmission of its successor. Messages tend to
/// fail in bursts, and only the first message after a burst must be retransmitted.
const SKIP_AFTER: Duration = Duration::from_millis(1);

/// A message that is kept until it is acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Outstanding {
    pub(super) ticket: Ticket,
    pub(super) lane: Lane,
    pub(super) destination: Destination,
    pub(super) payload: Bytes,
    /// Whether it may be relayed.
    pub(super) relay: bool,
    /// Its causal dependencies, if it has a label.
    pub(super) causal: Option<Stamp>,
    /// Whether the receiver must deliver it after the earlier messages of its lane.
    pub(super) ordered: bool,
    /// The identifier that the application gave it.
    pub(super) id: Option<u128>,
    pub(super) expires: Instant,
    /// While it is in flight: its connection (`None` if it is relayed), and when it was sent.
    pub(super) sent: Option<(Option<ConnectionId>, Instant)>,
    /// Whether it was transmitted at least once.
    pub(super) transmitted: bool,
}

impl Outstanding {
    /// The lane for the next transmission. Ordered and causal messages stay on one lane while it is
    /// open, even without an ordering key. On several lanes they would be reordered, and the
    /// receiver's reorder buffer is small.
    fn next_lane(&self, routes: &Routes, to: NodeId) -> Lane {
        let Lane { channel, key } = self.lane;
        let label = self.causal.as_ref().map(|stamp| stamp.label.as_u64());
        let of_order = label.or_else(|| self.ordered.then_some(0));
        let is_open = |key: &u64| routes.keyed_lane(to, channel, *key).is_some();
        Lane { channel, key: key.or_else(|| of_order.filter(is_open)) }
    }
}

/// The unacknowledged messages to one node, by sequence number.
#[derive(Debug, Default, Hash)]
pub(super) struct Outgoing {
    /// Why the last session on demand did not open.
    pub(super) unreachable: Option<ReachError>,
    /// The last sequence number that was assigned.
    last: u64,
    messages: AscendingMap<u64, Outstanding>,
    /// The messages that wait for transmission.
    unsent: OrderedSet<u64>,
    /// The ordered messages, by channel and key.
    ordered: OrderedMap<Lane, OrderedSet<u64>>,
    expiries: Expiries,
    /// When the last transmission of each message began.
    in_flight: SendTimes,
    pub(super) progress: Progress,
    /// Scheduled retransmissions of messages whose predecessor will never arrive.
    stale: OrderedSet<(Instant, u64)>,
    /// How many messages may be relayed, and how many of them are in flight through relays.
    relayable: usize,
    relayed: usize,
    /// Exists from the first relayed message until no relayable one is left, or a session begins.
    path: Option<Box<RelayPath>>,
    /// The number of consecutive rounds of retransmissions, which is the backoff exponent.
    timeouts: u32,
    /// When the last of these rounds began.
    round_began_at: Instant,
    /// Whether the messages were already renumbered for the current session.
    renumbered: bool,
    pub(super) newest: Newest,
    /// When the last monotonic message was accepted for sending.
    pub(super) newest_at: Instant,
}

impl Outgoing {
    /// Creates an empty state whose sequence numbers begin after `used`.
    pub(super) fn after(used: u64) -> Self {
        Self { last: used, newest: Newest::after(used), ..Self::default() }
    }

    /// The highest number that was used.
    pub(super) fn last(&self) -> u64 {
        self.last.max(self.newest.last())
    }

    /// Skips the sequence numbers up to `used`, unless messages are still unacknowledged.
    pub(super) fn skip_to(&mut self, used: u64) {
        if self.messages.is_empty() {
            self.last = self.last.max(used);
        }
        self.newest.skip_to(used);
    }

    /// Renumbers all messages if the receiver acknowledges sequence numbers that were never used.
    /// That means that this node was restored from a VM snapshot, and that the receiver would
    /// discard its messages as duplicates. Renumbers at most once per session, and returns whether
    /// it did.
    pub(super) fn renumber(&mut self, ack: &Acknowledgement) -> bool {
        let highest_acked = ack.also.last().map_or(ack.upto, |(_, last)| ack.upto.max(*last));
        if highest_acked <= self.last || highest_acked >= MAX_NUMBER || self.renumbered {
            return false;
        }

        let newest = core::mem::take(&mut self.newest);
        let old = core::mem::replace(self, Self { last: highest_acked, newest, ..Self::default() });
        self.renumbered = true;
        for message in old.messages.into_values() {
            let sequence = self.add(Outstanding { sent: None, transmitted: false, ..message });
            self.queue_unless_sent(sequence);
        }
        true
    }

    /// Adds a message and returns its sequence number. The caller may try to transmit it, and must
    /// then call [`Self::queue_unless_sent`].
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

    /// Queues a new message for transmission, unless it is already in flight or has failed.
    pub(super) fn queue_unless_sent(&mut self, sequence: u64) {
        if self.get(sequence).is_some_and(|message| message.sent.is_none()) {
            self.unsent.insert(sequence);
        }
    }

    pub(super) fn get(&self, sequence: u64) -> Option<&Outstanding> {
        self.messages.get(sequence)
    }

    /// Calls `before_removal` with a message, and then removes the message.
    pub(super) fn remove(&mut self, sequence: u64, before_removal: impl FnOnce(&Outstanding)) {
        let Some(message) = self.messages.get(sequence) else { return };
        before_removal(message);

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
            Some((connection, sent_at)) => {
                self.in_flight.remove(sent_at, sequence);
                // A message that was sent without a connection was relayed.
                self.relayed -= usize::from(connection.is_none());
            }
        }

        self.path.take_if(|_| self.relayable == 0);
        if let Some(path) = &mut self.path {
            path.on_completed(sequence);
        }

        self.messages.remove(sequence);
        if self.messages.is_empty() {
            self.stale.clear();
        }
    }

    /// Makes the successor of a failed message skip it. Schedules the successor for retransmission,
    /// because the receiver may be buffering it.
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
        // Retransmit together with an already scheduled successor, if that one is due earlier.
        let at = self.stale.first().map_or(soon, |(first, _)| soon.min(*first));
        self.stale.extend(next.map(|next| (at, next)));
    }

    /// Returns the next message with the same label, if it depended on the failed one.
    fn skip_causal(
        &mut self,
        sequence: u64,
        failed: &Stamp,
        now: Instant,
        timeout: Duration,
    ) -> Option<u64> {
        let has_label =
            |it: &Outstanding| it.causal.as_ref().is_some_and(|stamp| stamp.label == failed.label);
        let (next, _) =
            self.messages.between(sequence + 1, u64::MAX).find(|(_, it)| has_label(it))?;
        let stamp = self.messages.get_mut(next)?.causal.as_mut()?;
        stamp.skip(failed, now, timeout).then_some(next)
    }

    /// The first unsent message in this range of sequence numbers.
    pub(super) fn first_unsent(&self, numbers: &RangeInclusive<u64>) -> Option<u64> {
        if numbers.is_empty() {
            return None;
        }
        self.unsent.range(numbers.start()..).next().copied().filter(|first| first <= numbers.end())
    }

    /// Whether a relayable message is not being relayed yet, and the relay window is not full.
    pub(super) fn can_relay_another(&self, window: usize) -> bool {
        self.relayable > self.relayed && self.relayed < window
    }

    /// Whether the congestion window of some channel is full.
    pub(super) fn is_path_full(&self) -> bool {
        self.path.as_ref().is_some_and(|path| !path.window.has_room_for_all())
    }

    /// When the last message was relayed, if any of the current backlog was.
    pub(super) fn relayed_at(&self) -> Option<Instant> {
        self.path.as_ref().map(|path| path.used_at)
    }

    /// How many relayed messages may still be queued on their path.
    fn queued_in_relays(&self) -> usize {
        self.path.as_ref().map_or(0, |path| path.queued_count())
    }

    pub(super) fn on_relay_dropped(&mut self) {
        self.path.iter_mut().for_each(|path| path.window.on_dropped());
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || self.newest.has_unsent()
    }

    /// Whether any pending message needs a direct session, because it cannot be relayed.
    pub(super) fn has_direct(&self) -> bool {
        self.newest.len() > 0 || self.messages.iter().any(|(_, message)| !message.relay)
    }

    pub(super) fn all(&self) -> Vec<u64> {
        self.messages.iter().map(|(sequence, _)| sequence).collect()
    }

    /// The messages that are not in flight on a direct connection.
    pub(super) fn not_in_flight(&self) -> Vec<u64> {
        let is_pending = |message: &Outstanding| !matches!(message.sent, Some((Some(_), _)));
        let waiting = self.messages.iter().filter(|(_, message)| is_pending(message));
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

    /// Whether this message is relayable and the relay window is not full.
    pub(super) fn may_relay(&self, sequence: u64, window: usize) -> bool {
        let Some(message) = self.messages.get(sequence) else { return false };
        let has_room =
            || self.path.as_ref().is_none_or(|it| it.window.has_room(message.lane.channel));
        // The receiver could only buffer an ordered message that overtakes its predecessor.
        let is_exempt = || {
            let predecessor = self.terms(sequence, message).order.and_then(|order| order.after);
            let is_limited =
                self.path.as_ref().is_some_and(|it| it.window.limits(message.transmitted));
            (message.payload.len() <= MAX_SMALL_BYTES || !is_limited)
                && predecessor.is_none_or(|it| !self.unsent.contains(&it))
        };
        message.relay && self.relayed < window && (has_room() || is_exempt())
    }

    /// Whether this message is in flight through relays.
    pub(super) fn is_relayed(&self, sequence: u64) -> bool {
        self.messages.get(sequence).is_some_and(|message| matches!(message.sent, Some((None, _))))
    }

    /// Packages a message for the relay component.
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

    /// The ordering metadata and identifier for a message's header. Its predecessor is the previous
    /// unacknowledged message of its stream, so failed messages are skipped.
    fn terms(&self, sequence: u64, message: &Outstanding) -> Terms {
        let order = message.ordered.then(|| self.ordered.get(&message.lane)).flatten();
        let order = order.map(|order| InOrder {
            order: order_of(message.lane),
            after: order.range(..sequence).next_back().copied(),
        });
        Terms { order, id: message.id }
    }

    /// Builds a message's frame and selects its lane. Returns `None` if that lane is in
    /// `congested`.
    pub(super) fn frame(
        &self,
        cx: &Context<'_>,
        to: NodeId,
        sequence: u64,
        congested: &OrderedSet<Lane>,
    ) -> Option<(Lane, Frame)> {
        let message = self.messages.get(sequence)?;
        let lane =
            Some(message.next_lane(cx.routes, to)).filter(|lane| !congested.contains(lane))?;

        // Allocate first, so that the header is built in place rather than copied into the box.
        let header = Box::new_uninit();
        let floor = self.floor(sequence);
        let terms = self.terms(sequence, message);
        let causal = message.causal.as_ref().map(|stamp| stamp.header(cx.now, &cx.config.delivery));
        let destination = message.destination.clone();
        let header =
            Box::write(header, ReliableHeader { sequence, floor, causal, terms, destination });
        Some((lane, Frame::Reliable { header, payload: message.payload.clone() }))
    }

    /// Marks a message as in flight on a connection, or through relays if `by` is `None`. Returns
    /// whether this is a retransmission.
    pub(super) fn sent(
        &mut self,
        cx: &Context<'_>,
        sequence: u64,
        by: Option<ConnectionId>,
    ) -> bool {
        let now = cx.now;
        self.unsent.remove(&sequence);
        let Some(message) = self.messages.get_mut(sequence) else { return false };
        message.sent = Some((by, now));
        self.in_flight.insert(now, sequence);
        if by.is_none() {
            self.relayed += 1;
            let path = self.path.get_or_insert_default();
            let bytes = message.payload.len();
            path.on_sent(now, cx.config, sequence, message.lane, bytes, message.transmitted);
        }
        core::mem::replace(&mut message.transmitted, true)
    }

    /// Records that the messages on these connections are lost.
    pub(super) fn lost(&mut self, which: impl Fn(ConnectionId) -> bool) {
        self.send_again(|by| by.is_some_and(&which));
        self.newest.lost(&which);
        self.progress.on_closed(&which);
        self.timeouts = 0;
    }

    /// Handles the start of a session: messages in flight through relays are resent directly. The
    /// receiver drops the duplicates.
    pub(super) fn connected(&mut self) {
        self.unreachable = None;
        self.renumbered = false;
        self.path = None;
        self.send_again(|by| by.is_none());
    }

    /// Reassigns causal messages from earlier incarnations of this node to `me`, including their
    /// dependencies on each other. This is needed because the receiver attributes each message to
    /// the session's incarnation. Returns the old identities of the messages.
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
                self.in_flight.remove(at, sequence);
                self.unsent.insert(sequence);
                self.relayed -= usize::from(by.is_none());
            }
        }
    }

    /// Handles the part of an acknowledgement for monotonic channels.
    pub(super) fn seen(&mut self, of: &Acknowledgement, now: Instant) {
        for (place, upto) in of.newest.iter() {
            if let Some(lane) = self.newest.connection(*place, *upto) {
                self.progress.on_advance(lane, now);
            }
            if self.newest.acknowledged(*place, *upto) {
                self.timeouts = 0;
            }
        }
    }

    /// Whether there are no messages at all.
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.newest.len() == 0
    }

    pub(super) fn message_count(&self) -> usize {
        self.messages.len()
    }

    /// The messages in a range of numbers that were transmitted at least once. Only a faulty peer
    /// acknowledges others.
    pub(super) fn transmitted(&self, first: u64, last: u64) -> impl Iterator<Item = u64> {
        let transmitted =
            self.messages.between(first, last).filter(|(_, message)| message.transmitted);
        transmitted.map(|(sequence, _)| sequence)
    }

    /// The messages that an acknowledgement confirms.
    pub(super) fn acknowledged(&mut self, of: &Acknowledgement, now: Instant) -> Vec<u64> {
        let mut found = Vec::new();
        let mut last_lane = None;
        for (first, last) in [(0, of.upto)].iter().chain(of.also.iter()) {
            let messages = self.messages.between(*first, *last).filter(|(_, it)| it.transmitted);
            for (sequence, message) in messages {
                found.push(sequence);
                if let Some((Some(lane), _)) = message.sent
                    && last_lane.replace(lane) != Some(lane)
                {
                    self.progress.on_advance(lane, now);
                }
            }
        }
        found.dedup();
        if !found.is_empty() {
            self.timeouts = 0;
        }
        found
    }

    /// The messages that an acknowledgement rejects, because their destination process has exited.
    pub(super) fn rejected(&self, of: &Acknowledgement) -> Vec<u64> {
        let rejected = of.newest.iter().filter(|(place, _)| *place == NO_RECEIVER);
        rejected.flat_map(|(_, sequence)| self.transmitted(*sequence, *sequence)).collect()
    }

    /// Handles the answers to relayed probes in an acknowledgement. Returns whether it has any.
    pub(super) fn probed(&mut self, of: &Acknowledgement, now: Instant) -> bool {
        let is_answer = self.path.as_mut().is_some_and(|path| path.on_acknowledgement(now, of));
        if is_answer {
            self.progress.end_deferral();
        }
        is_answer
    }

    /// The retransmission timeout. It doubles after each round of retransmissions, up to `retransmit_most`.
    fn timeout(&self, config: &DeliveryConfig) -> Duration {
        let doubled = config.retransmit_after.checked_mul(1 << self.timeouts.min(16));
        doubled.map_or(config.retransmit_most, |span| span.min(config.retransmit_most))
    }

    /// The next deadline at which a message expires or must be retransmitted.
    pub(super) fn due(&self, config: &DeliveryConfig) -> Option<Instant> {
        let expires = self.next_expiry().map(|(at, _)| at);
        let stale = self.stale.first().map(|(at, _)| *at);
        expires.into_iter().chain(self.next_poll(config)).chain(stale).min()
    }

    fn next_poll(&self, config: &DeliveryConfig) -> Option<Instant> {
        let oldest =
            self.in_flight.first().into_iter().chain(self.newest.oldest_in_flight()).min()?;
        let is_relaying = self.queued_in_relays() > 0;
        Some(self.progress.next_poll(oldest, is_relaying, self.timeout(config), config))
    }

    /// The messages and the monotonic places that have timed out, and are not in a backlog.
    fn poll(&mut self, cx: &mut Context<'_>, to: NodeId) -> (Vec<u64>, Vec<u64>) {
        let now = cx.now;
        let config = &cx.config.delivery;
        if self.next_poll(config).is_none_or(|at| now < at) {
            return Default::default();
        }
        let timeout = self.timeout(config);
        let age = probe_after(config);

        self.progress.begin_poll(now);
        let mut messages = self.in_flight.due(now, age);
        self.poll_relays(cx, to, &mut messages);

        let mut is_lost = |sent| {
            self.progress.must_retransmit(sent, timeout, |lane, probe| cx.send_on(lane, probe))
        };
        messages
            .retain(|it| self.messages.get(*it).and_then(|it| it.sent).is_some_and(&mut is_lost));
        (messages, self.newest.retransmit(now, age, is_lost))
    }

    /// Probes the path of the relayed messages, and removes those from `due` that are not known to
    /// be missing.
    fn poll_relays(&mut self, cx: &mut Context<'_>, to: NodeId, due: &mut Vec<u64>) {
        let timeout = self.timeout(&cx.config.delivery);
        let Some(path) = &mut self.path else { return };
        for (lane, sequence) in path.poll(cx.now, cx.config, &mut self.last) {
            let floor = self.messages.first_key().unwrap_or(sequence);
            cx.change(Change::Relay(Box::new(probe(to, lane, sequence, floor))));
        }

        // The receiver may be buffering an ordered message for a predecessor that is on its way again.
        let mut first_queued = OrderedMap::new();
        for sequence in path.queued() {
            if let Some(message) = self.messages.get(sequence).filter(|it| it.ordered) {
                first_queued.entry(message.lane).or_insert(sequence);
            }
        }

        due.retain(|sequence| {
            let Some(message) = self.messages.get(*sequence) else { return true };
            let Some((None, sent_at)) = message.sent else { return true };
            let first = first_queued.get(&message.lane).filter(|_| message.ordered);
            let must_wait = path.may_be_queued(*sequence) || first.is_some_and(|it| it < sequence);
            if must_wait {
                self.progress.defer(sent_at, timeout);
            }
            !must_wait
        });
    }

    /// Whether [`Self::due`] may depend on this message.
    pub(super) fn may_be_due_first(&self, sequence: u64) -> bool {
        self.next_expiry().is_some_and(|(_, first)| first == sequence)
            || self.in_flight.may_be_first(sequence)
            || self.queued_in_relays() == 1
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

    /// Marks messages as unsent if they timed out or are due in `stale`. Returns their sequence
    /// numbers in ascending order, and the places of the monotonic messages that timed out.
    pub(super) fn retransmit(&mut self, cx: &mut Context<'_>, to: NodeId) -> (Vec<u64>, Vec<u64>) {
        let (mut due, places) = self.poll(cx, to);
        let now = cx.now;
        let config = &cx.config.delivery;
        let has_timeouts = !places.is_empty() || !due.is_empty();

        while let Some(&(at, sequence)) = self.stale.first()
            && at <= now
        {
            self.stale.pop_first();
            // Only a message that is in flight needs a retransmission.
            if self.get(sequence).is_some_and(|message| message.sent.is_some()) {
                due.push(sequence);
            }
        }
        due.sort_unstable();
        due.dedup();

        for &sequence in &due {
            let Some(message) = self.messages.get_mut(sequence) else { continue };
            // Retransmit when a dependency expires, so that the receiver stops waiting for it.
            let expiry = message.causal.as_ref().and_then(|stamp| stamp.next_expiry(now, config));
            if let Some(at) = expiry
                && at < message.expires
            {
                self.stale.insert((at, sequence));
            }

            if let Some((connection, sent_at)) = message.sent.take() {
                self.in_flight.remove(sent_at, sequence);
                self.relayed -= usize::from(connection.is_none());
                let bytes = message.payload.len();
                self.path.iter_mut().for_each(|path| path.on_abandoned(sequence, bytes));
            }
            self.unsent.insert(sequence);
        }

        // The messages of a steady stream time out one after the other, and count as one round.
        let is_new_round =
            self.timeouts == 0 || now.since(self.round_began_at) >= self.timeout(config);
        if has_timeouts && is_new_round {
            self.timeouts = self.timeouts.saturating_add(1);
            self.round_began_at = now;
        }
        (due, places)
    }
}

/// The identifier of an ordered stream: a hash of its channel and ordering key.
fn order_of(lane: Lane) -> u64 {
    let mut hasher = StableHasher::default();
    lane.hash(&mut hasher);
    hasher.finish()
}
