//! The send backlog: requests, replies and withdrawals that wait for a congested connection.
//!
//! A connection becomes *overloaded* when a call times out in its backlog. It then gets a [`Pacer`]
//! and sheds load: it refuses a new call if the queueing delay exceeds a quarter of the call's
//! timeout, and it drops a frame that has been queued for longer than its call has left. The
//! overload ends one timeout after the last such failure.
//!
//! Calls whose timeout is clearly longer than the missed one are neither paced nor shed, because
//! they may be a burst that drains in time and only hurts callers with short timeouts.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use super::CallRoute;
use super::chunks::QueuedChunks;
use super::followers::{Follower, follower_bytes};
use super::missed::Withdrawals;
use super::pacer::{PROBE_OWNER, Pacer};
use super::selection::{Closed, Peers};
use super::wait::{Limit, Wait};
use crate::interface::Share;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    Duration, Failure, Incarnation, Instant, NodeId, ReplyTo, RequestId, Serial, TraceParent,
};
use crate::wire::{CallFrame, Frame, ProcessMessage, ReplyHeader, RequestHeader, ServerAt};

/// The queue position of the reply to a probe. That reply overtakes all other frames and ignores
/// the pacing window, because two overloaded nodes could otherwise deadlock.
const PROBE_REPLY_POSITION: u64 = 0;
/// The first queue position of application frames. Library frames have lower positions, so they
/// leave first. They also ignore the pacing window.
const FIRST_APP_POSITION: u64 = 1 << 63;
/// The first queue position of the chunks of streams, which [take turns](super::chunks) with the
/// other application frames.
const FIRST_CHUNK_POSITION: u64 = 3 << 62;
/// The approximate size of a frame without its payload, in bytes.
pub(super) const FRAME_OVERHEAD: usize = 32;

/// A message that one node sends to another about a call.
#[derive(Clone, Debug, Hash)]
pub(super) enum CallMessage {
    Request(ServerAt, Bytes),
    Reply(Result<Bytes, Failure>),
    Abandon,
    /// A frame that is not part of a call, but must stay in order with calls. Its address is a
    /// placeholder.
    Follower(Follower),
}

/// A message to send, with the address and the timeout state of its call.
#[derive(Clone, Debug)]
pub(super) struct Outgoing {
    pub(super) address: ReplyTo,
    pub(super) message: CallMessage,
    pub(super) wait: Wait,
}

/// One send queue for each congested connection.
///
/// `calls.max_asked` bounds the queued requests, because each is an open call. It also bounds the
/// withdrawals, because no later request is sent while a withdrawal is queued.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    queues: OrderedMap<CallRoute, Queue>,
    /// The queue and the position of each request and reply, by the address of its call.
    positions: OrderedMap<ReplyTo, (CallRoute, u64)>,
    last_position: u64,
    pacers: OrderedMap<CallRoute, Pacer>,
    /// The [deadline](Pacer::deadline) of each pacer that has one.
    probe_deadlines: OrderedSet<(Instant, CallRoute)>,
    /// The connections whose queues may be able to advance. No other one needs a flush.
    pub(super) flush_requests: OrderedSet<CallRoute>,
}

#[derive(Debug, Default)]
struct Queue {
    /// The messages by position, each with the time at which it was queued.
    messages: OrderedMap<u64, (Instant, Outgoing)>,
    load: Load,
    withdrawals: Withdrawals,
    chunks: QueuedChunks,
    /// The bytes of the queued [`Follower`] frames, for each traffic class ([`Share`]).
    follower_bytes: [usize; Share::COUNT],
}

impl Queue {
    /// The position of the message that leaves next.
    fn head(&self) -> Option<u64> {
        let (&first, (_, outgoing)) = self.messages.first_key_value()?;
        let chunk = self.chunk_older_than(first);
        Some(chunk.filter(|_| !self.chunks.can_be_overtaken_by(outgoing)).unwrap_or(first))
    }

    /// The position of the oldest chunk, if that was queued before this other application frame.
    fn chunk_older_than(&self, position: u64) -> Option<u64> {
        if self.load.chunk_bytes == 0
            || !(FIRST_APP_POSITION..FIRST_CHUNK_POSITION).contains(&position)
        {
            return None;
        }
        let (&chunk, _) = self.messages.range(FIRST_CHUNK_POSITION..).next()?;
        (chunk - FIRST_CHUNK_POSITION < position - FIRST_APP_POSITION).then_some(chunk)
    }

    /// Updates the totals for a message that enters or leaves the queue; `change` adds or
    /// subtracts. The reply at [`PROBE_REPLY_POSITION`] is not counted.
    fn count(&mut self, outgoing: &Outgoing, change: fn(usize, usize) -> usize) {
        let load = &mut self.load;
        let bytes = outgoing.message.bytes();
        let apply = |sum: &mut usize, amount| *sum = change(*sum, amount);

        match &outgoing.message {
            CallMessage::Request(to, _) => {
                if let (Some(sender), ServerAt::Process(receiver)) =
                    (outgoing.wait.chunk_sender, to)
                {
                    self.chunks.count(sender, receiver.serial, change);
                    apply(&mut load.chunk_bytes, bytes);
                } else {
                    apply(&mut load.request_bytes, bytes);
                }
                // `for_processes` omits requests to the application's functions.
                if !matches!(to, ServerAt::Function(name) if !name.is_reserved()) {
                    apply(&mut load.for_processes, 1);
                }
            }
            CallMessage::Reply(_) => {
                apply(&mut load.replies, 1);
                apply(&mut load.reply_bytes, bytes);
                if outgoing.address.request.owner != Serial::NODE {
                    apply(&mut load.for_processes, 1);
                }
            }
            CallMessage::Abandon => {}
            CallMessage::Follower(Follower { frame, share }) => {
                apply(&mut self.follower_bytes[*share as usize], follower_bytes(frame));
                apply(&mut load.followers, 1);
            }
        }
        apply(&mut load.of_library, outgoing.wait.is_of_library.into());
    }
}

/// The totals of what is queued for one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) replies: usize,
    pub(super) reply_bytes: usize,
    /// The bytes of the requests that are not chunks of streams.
    pub(super) request_bytes: usize,
    pub(super) chunk_bytes: usize,
    /// How many requests and replies are addressed to a process of the peer, rather than to a
    /// function or a node handle.
    pub(super) for_processes: usize,
    pub(super) followers: usize,
    /// How many of the queued frames belong to the library.
    pub(super) of_library: usize,
}

/// The next step in draining the backlog of a connection.
#[derive(Debug)]
pub(super) enum Next {
    /// Send this message, and then report its position to [`Backlog::on_sent`].
    Send(u64, Outgoing),
    /// Send the probe with this number.
    Probe(u64),
    /// Fail this call, because its request would arrive too late.
    Refuse(ReplyTo),
    /// A reply was dropped, because it would arrive too late.
    Dropped,
}

impl CallMessage {
    /// The size of the message's payload, which stays in memory while the message is queued.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Request(_, payload) | Self::Reply(Ok(payload)) => payload.len(),
            Self::Reply(Err(Failure::Thrown(reason))) => reason.as_bytes().len(),
            Self::Reply(Err(_)) | Self::Abandon => 0,
            Self::Follower(follower) => follower.frame.payload_frame_len(),
        }
    }
}

impl Outgoing {
    /// Creates a message that never expires and is never shed.
    pub(super) const fn exempt(address: ReplyTo, message: CallMessage) -> Self {
        Self { address, message, wait: Wait::EXEMPT }
    }

    /// Wraps a message or a signal for `peer`. It belongs to no call.
    pub(super) fn follower(peer: NodeId, follower: Follower) -> Self {
        let wait = Wait { is_of_library: follower.share == Share::Library, ..Wait::EXEMPT };
        Self { address: no_call(peer), message: CallMessage::Follower(follower), wait }
    }

    /// Builds the frame. Only a request reads the clock, because it carries its remaining time.
    #[inline]
    pub(super) fn to_frame(&self, now: impl FnOnce() -> Instant) -> CallFrame<'_> {
        let ReplyTo { birth, request, .. } = self.address;
        let reply =
            |failure, payload| CallFrame::Reply(ReplyHeader { birth, request, failure }, payload);

        match &self.message {
            CallMessage::Request(to, payload) => {
                let header = RequestHeader { birth, request, to: to.clone() };
                let mut header = header.with_timeout(self.wait.left(now()));
                if self.wait.has_key {
                    header.mark_key();
                }
                // The trace context is at the end of the payload. Remove it if the header cannot flag it.
                let mut payload = Cow::Borrowed(payload);
                if self.wait.is_traced && !header.mark_trace() {
                    let length = payload.len().saturating_sub(TraceParent::LENGTH);
                    payload.to_mut().truncate(length);
                }
                CallFrame::Request(header, payload)
            }
            CallMessage::Reply(Ok(payload)) => reply(None, Cow::Borrowed(payload)),
            CallMessage::Reply(Err(failure)) => reply(Some(failure.clone()), Cow::default()),
            CallMessage::Abandon => {
                CallFrame::Other(Frame::Signal(Box::new(ProcessMessage::Abandon {
                    birth,
                    request,
                })))
            }
            CallMessage::Follower(follower) => CallFrame::Other(follower.frame.clone()),
        }
    }
}

impl Backlog {
    /// How many requests and replies are queued.
    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    /// Whether new frames for this connection must go through the backlog.
    #[inline]
    pub(super) fn has(&self, route: CallRoute) -> bool {
        (!self.queues.is_empty() && self.queues.contains_key(&route))
            || (!self.pacers.is_empty() && self.pacers.contains_key(&route))
    }

    pub(super) fn has_queue(&self, route: CallRoute) -> bool {
        self.queues.contains_key(&route)
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = CallRoute> {
        self.queues.keys().copied()
    }

    pub(super) fn routes_to(&self, peer: NodeId) -> impl Iterator<Item = CallRoute> {
        self.queues.range(Peers::only(peer).routes()).map(|(route, _)| *route)
    }

    #[inline]
    pub(super) fn load(&self, route: CallRoute) -> Load {
        self.queues.get(&route).map(|queue| queue.load).unwrap_or_default()
    }

    pub(super) fn follower_bytes(&self, route: CallRoute, share: Share) -> usize {
        self.queues.get(&route).map_or(0, |queue| queue.follower_bytes[share as usize])
    }

    /// Removes all [`Follower`] frames, and returns them in queue order.
    pub(super) fn take_followers(&mut self) -> Vec<(CallRoute, Frame)> {
        let mut places = Vec::new();
        for (route, queue) in self.queues.iter() {
            let follows = |(_, it): &(_, Outgoing)| matches!(it.message, CallMessage::Follower(_));
            let followers = queue.messages.iter().filter(|(_, waiting)| follows(waiting));
            places.extend(followers.map(|(position, _)| (*route, *position)));
        }
        let take = |(route, position)| {
            Some((route, self.remove(route, position)?.to_frame(Instant::default).into()))
        };
        places.into_iter().filter_map(take).collect()
    }

    /// Whether a new call on this connection has a chance of getting its reply in time.
    #[inline]
    pub(super) fn admits(&mut self, route: CallRoute, wait: &Wait) -> bool {
        // Only an overloaded connection has a pacer.
        let (Some(pacer), Some(now)) = (self.pacers.get_mut(&route), wait.since) else {
            return true;
        };
        let Some(queue) = self.queues.get(&route) else { return true };
        let first = queue.messages.range(FIRST_APP_POSITION..FIRST_CHUNK_POSITION).next();
        // Estimate the queueing delay: the age of the oldest application message, or the time to
        // send all queued bytes, whichever is longer.
        let delay = first.map_or(Duration::ZERO, |(_, (since, _))| now.since(*since));
        let delay = delay.max(pacer.time_for(queue.load.request_bytes + queue.load.reply_bytes));
        let is_late = pacer.missed.timeout_of(wait, now).is_some_and(|timeout| delay > timeout / 4);
        if !is_late || pacer.has_expired(now) || pacer.missed.is_outlasted_by(wait) {
            return true;
        }
        pacer.extend_overload(now);
        false
    }

    pub(super) fn push(&mut self, now: Instant, route: CallRoute, outgoing: Outgoing) {
        self.last_position += 1;
        // Library messages take lower positions, so they are sent before the application's.
        let base = match outgoing.wait {
            Wait { is_of_library: true, .. } => PROBE_REPLY_POSITION,
            Wait { chunk_sender: Some(_), .. } => FIRST_CHUNK_POSITION,
            _ => FIRST_APP_POSITION,
        };
        let queue = self.queues.entry(route).or_default();
        let position = base + self.last_position;
        queue.count(&outgoing, usize::saturating_add);
        if matches!(outgoing.message, CallMessage::Request(..) | CallMessage::Reply(_)) {
            self.positions.entry(outgoing.address).or_insert((route, position));
        }
        queue.messages.insert(position, (now, outgoing));
        // A paced connection need not be congested, so it may never report that it has drained.
        if self.pacers.contains_key(&route) {
            self.flush_requests.insert(route);
        }
    }

    /// Queues the reply to a probe. It replaces a queued reply to an earlier probe, because probe
    /// replies are cumulative.
    pub(super) fn push_front(&mut self, now: Instant, route: CallRoute, outgoing: Outgoing) {
        self.queues
            .entry(route)
            .or_default()
            .messages
            .insert(PROBE_REPLY_POSITION, (now, outgoing));
    }

    /// Returns the next step for a connection. `None` if its queue is empty, or if the pacing
    /// window is full until a probe is acknowledged.
    pub(super) fn next(&mut self, now: Instant, route: CallRoute) -> Option<Next> {
        if self.pacers.get(&route).is_some_and(|pacer| pacer.has_expired(now)) {
            self.remove_pacer(route);
        }
        if self.pacers.get(&route).is_some_and(Pacer::needs_probe) {
            self.last_position += 1;
            let number = self.last_position;
            self.update_pacer(route, |pacer| pacer.on_probe(now, number));
            return Some(Next::Probe(number));
        }

        let first =
            self.queues.get(&route).and_then(|queue| queue.messages.get_key_value(&queue.head()?));
        let (&position, (queued_at, outgoing)) = first?;
        let wait = &outgoing.wait;
        let pacer = self.pacers.get_mut(&route).filter(|pacer| !pacer.missed.is_outlasted_by(wait));
        let timeout = pacer.as_ref().and_then(|pacer| pacer.missed.timeout_of(wait, now));
        // A very long timeout does not fit the header, so this one is only a guess. No reply is
        // dropped on a guess.
        let timeout = timeout.filter(|_| wait.limit != Limit::Unknown);
        // Stale: the message has been queued for longer than its caller is expected to keep
        // waiting.
        let is_stale = timeout
            .is_some_and(|timeout| now.since(*queued_at) > timeout.saturating_sub(wait.age(now)));

        let address = outgoing.address;
        // The first two arms drop a reply that would arrive too late.
        match (&outgoing.message, pacer) {
            (CallMessage::Reply(_), _) if outgoing.wait.has_expired(now) => {
                self.on_caller_gone(now, &address);
            }
            (CallMessage::Reply(Ok(_)), Some(pacer)) if is_stale => pacer.extend_overload(now),
            (CallMessage::Request(..), Some(pacer)) if is_stale => {
                pacer.extend_overload(now);
                return Some(Next::Refuse(address));
            }
            (_, Some(pacer)) if !pacer.has_room() && position >= FIRST_APP_POSITION => return None,
            _ => return Some(Next::Send(position, outgoing.clone())),
        }
        self.remove(route, position);
        Some(Next::Dropped)
    }

    pub(super) fn on_sent(&mut self, now: Instant, route: CallRoute, position: u64) {
        let Some(sent) = self.remove(route, position).filter(|_| position != PROBE_REPLY_POSITION)
        else {
            return;
        };
        if let Some(pacer) = self.pacers.get_mut(&route) {
            pacer.on_sent(FRAME_OVERHEAD + sent.message.bytes());
        }

        let Some(queue) = self.queues.get_mut(&route) else { return };
        let has_overtaken = queue.chunk_older_than(position).is_some();
        queue.chunks.on_sent(&sent, has_overtaken);
        // Library frames skip the queue, so their age says nothing about the queueing delay.
        if position >= FIRST_APP_POSITION && sent.wait.limit != Limit::Exempt {
            queue.withdrawals.on_served(now, sent.wait.age(now));
        }
    }

    /// Removes the request or the reply of a call. Returns whether it was queued.
    #[inline]
    pub(super) fn withdraw(&mut self, address: &ReplyTo) -> bool {
        let Some((route, position)) = self.positions.get(address).copied() else { return false };
        // The message behind it may be free to leave, or the queue may now be empty.
        self.flush_requests.insert(route);
        self.remove(route, position).is_some()
    }

    /// Like [`Backlog::withdraw`], for a caller that has stopped waiting. If the call timed out in
    /// this queue, the connection becomes overloaded.
    pub(super) fn on_caller_gone(&mut self, now: Instant, address: &ReplyTo) -> bool {
        let Some((route, position)) = self.positions.get(address).copied() else { return false };
        if let Some(queue) = self.queues.get_mut(&route)
            && let Some((since, outgoing)) = queue.messages.get(&position)
            && let Some(missed) =
                queue.withdrawals.on_caller_gone(now, &outgoing.wait, now.since(*since))
        {
            self.pacers.entry(route).or_insert_with(Pacer::new);
            self.update_pacer(route, |pacer| pacer.on_missed(now, missed));
        }
        self.withdraw(address)
    }

    /// Ends the pacing of closed connections, and requests the flush that drops their queues.
    pub(super) fn on_closed(&mut self, closed: Closed<'_>) {
        closed.keys_of(&self.pacers).into_iter().for_each(|route| self.remove_pacer(route));
        self.flush_requests.extend(closed.keys_of(&self.queues));
    }

    /// When the first probe counts as lost, and its connection.
    #[inline]
    pub(super) fn probe_deadline(&self) -> Option<(Instant, CallRoute)> {
        self.probe_deadlines.first().copied()
    }

    /// Changes the probes or the timeout of a connection's pacer, if it has one. Returns its deadline.
    pub(super) fn update_pacer(
        &mut self,
        route: CallRoute,
        change: impl FnOnce(&mut Pacer),
    ) -> Option<Instant> {
        let pacer = self.pacers.get_mut(&route)?;
        if let Some(at) = pacer.deadline() {
            self.probe_deadlines.remove(&(at, route));
        }
        change(pacer);
        pacer.deadline().inspect(|at| _ = self.probe_deadlines.insert((*at, route)))
    }

    pub(super) fn fingerprint(&self, hasher: &mut impl Hasher) {
        for (route, queue) in self.queues.iter() {
            let messages = queue.messages.values().map(|(_, it)| (it.address, &it.message));
            (route, messages.collect::<Vec<_>>()).hash(hasher);
        }
    }

    fn remove_pacer(&mut self, route: CallRoute) {
        if let Some(at) = self.pacers.remove(&route).and_then(|pacer| pacer.deadline()) {
            self.probe_deadlines.remove(&(at, route));
        }
    }

    /// Removes the message at a position, if it is still there.
    fn remove(&mut self, route: CallRoute, position: u64) -> Option<Outgoing> {
        let queue = self.queues.get_mut(&route)?;
        let (_, outgoing) = queue.messages.remove(&position)?;
        if position != PROBE_REPLY_POSITION {
            queue.count(&outgoing, usize::saturating_sub);
        }
        if queue.messages.is_empty() {
            self.queues.remove(&route);
        }
        if self.positions.get(&outgoing.address) == Some(&(route, position)) {
            self.positions.remove(&outgoing.address);
        }
        Some(outgoing)
    }
}

/// An address at `peer` that no call has.
pub(super) const fn no_call(peer: NodeId) -> ReplyTo {
    let request = RequestId { owner: PROBE_OWNER, number: 0 };
    ReplyTo { node: peer, birth: Incarnation::NONE, request }
}
