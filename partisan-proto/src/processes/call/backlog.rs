//! Requests, answers and withdrawals that wait for room on their connection.
//!
//! A connection is *overloaded* from the time when a call expires here. It then has a [`Pace`], refuses new
//! calls while its delay is above a quarter of their time, and drops the frames that have waited
//! for longer than they have left. The overload ends one timeout after the last such failure.
//!
//! Calls with a clearly longer timeout than the one that was missed are neither paced nor shed. They may be
//! a burst that drains in time, and only impatient callers suffer from it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use super::CallRoute;
use super::followers::{Follower, follower_bytes};
use super::missed::Withdrawals;
use super::pace::Pace;
use super::wait::{Limit, Wait};
use crate::interface::Share;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Failure, Instant, ReplyTo, Serial, TraceParent};
use crate::wire::{Frame, ProcessMessage, ReplyHeader, RequestHeader, ServerAt};

/// The position of the answer to a probe. It passes all other frames and needs no room in the pace.
/// Otherwise two nodes could wait for each other.
const FRONT: u64 = 0;
/// The positions of the application's frames begin here. Those of the library come before them, and need
/// no room in the pace either.
const APPLICATION: u64 = 1 << 63;
/// About the bytes of a frame without its payload.
pub(super) const HEADER: usize = 32;

/// What one node tells another about the call with some address.
#[derive(Clone, Debug, Hash)]
pub(super) enum CallMessage {
    Request(ServerAt, Bytes),
    Reply(Result<Bytes, Failure>),
    Abandon,
    /// No part of a call. Its address means nothing.
    Follower(Follower),
}

/// A message with its call.
#[derive(Clone, Debug)]
pub(super) struct Outgoing {
    pub(super) address: ReplyTo,
    pub(super) message: CallMessage,
    pub(super) wait: Wait,
}

/// One queue for each connection that has no room.
///
/// `calls.max_asked` bounds the requests, since each is an open call. It also bounds the
/// withdrawals, since no further request leaves while one of them waits.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    queues: OrderedMap<CallRoute, Queue>,
    /// Where each request and each answer stands.
    positions: OrderedMap<ReplyTo, (CallRoute, u64)>,
    last_position: u64,
    pub(super) paces: OrderedMap<CallRoute, Pace>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each with the time at which it began to wait.
    messages: OrderedMap<u64, (Instant, Outgoing)>,
    load: Load,
    withdrawals: Withdrawals,
    /// The bytes of the followers of each share.
    follower_bytes: [usize; Share::COUNT],
}

impl Queue {
    /// Counts a message that begins or ends its wait at a position other than [`FRONT`].
    fn count(&mut self, outgoing: &Outgoing, change: fn(usize, usize) -> usize) {
        let load = &mut self.load;
        let bytes = outgoing.message.bytes();
        let apply = |sum: &mut usize, amount| *sum = change(*sum, amount);
        let count = match &outgoing.message {
            CallMessage::Request(to, _) => {
                apply(&mut load.request_bytes, bytes);
                (!matches!(to, ServerAt::Function(name) if !name.is_reserved()))
                    .then_some(&mut load.for_processes)
            }
            CallMessage::Reply(_) => {
                apply(&mut load.replies, 1);
                apply(&mut load.reply_bytes, bytes);
                (outgoing.address.request.owner != Serial::NODE).then_some(&mut load.for_processes)
            }
            CallMessage::Abandon => None,
            CallMessage::Follower(Follower { frame, share }) => {
                apply(&mut self.follower_bytes[*share as usize], follower_bytes(frame));
                Some(&mut load.followers)
            }
        };
        count.into_iter().for_each(|count| apply(count, 1));
        apply(&mut load.of_library, outgoing.wait.is_of_library.into());
    }
}

/// What waits for one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) replies: usize,
    pub(super) reply_bytes: usize,
    pub(super) request_bytes: usize,
    /// How many requests and answers concern a process of the peer, and not a function or a handle.
    pub(super) for_processes: usize,
    pub(super) followers: usize,
    /// How many of all frames are those of the library.
    pub(super) of_library: usize,
}

/// What a connection does next.
#[derive(Debug)]
pub(super) enum Next {
    /// Send this message, and then report its position to [`Backlog::on_sent`].
    Send(u64, Outgoing),
    /// Send the probe with this number.
    Probe(u64),
    /// Fail this call, whose request would come too late.
    Refuse(ReplyTo),
    /// An answer was dropped, which would come too late.
    Dropped,
}

impl CallMessage {
    /// The bytes that it keeps in memory besides its entry.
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
    /// A message that waits for as long as it must.
    pub(super) const fn exempt(address: ReplyTo, message: CallMessage) -> Self {
        Self { address, message, wait: Wait::EXEMPT }
    }

    /// `timeout` is what a request says about its remaining time, if the peer reads that.
    pub(super) fn to_frame(&self, timeout: Option<Option<Duration>>, has_trace: bool) -> Frame {
        let ReplyTo { birth, request, .. } = self.address;
        let reply = |failure, payload| Frame::Reply {
            header: Box::new(ReplyHeader { birth, request, failure }),
            payload,
        };
        match self.message.clone() {
            CallMessage::Request(to, mut payload) => {
                let header = RequestHeader { birth, request, to };
                let mut header = timeout.into_iter().fold(header, RequestHeader::with_timeout);
                if self.wait.is_traced && !(has_trace && header.mark_trace()) {
                    payload.truncate(payload.len().saturating_sub(TraceParent::LENGTH));
                }
                Frame::Request { header: Box::new(header), payload }
            }
            CallMessage::Reply(Ok(payload)) => reply(None, payload),
            CallMessage::Reply(Err(failure)) => reply(Some(failure), Bytes::new()),
            CallMessage::Abandon => {
                Frame::Signal(Box::new(ProcessMessage::Abandon { birth, request }))
            }
            CallMessage::Follower(follower) => follower.frame,
        }
    }
}

impl Backlog {
    /// Whether new frames for this connection must pass the backlog.
    #[inline]
    pub(super) fn has(&self, route: CallRoute) -> bool {
        (!self.queues.is_empty() && self.queues.contains_key(&route))
            || (!self.paces.is_empty() && self.paces.contains_key(&route))
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = CallRoute> {
        self.queues.keys().copied()
    }

    #[inline]
    pub(super) fn load(&self, route: CallRoute) -> Load {
        self.queues.get(&route).map(|queue| queue.load).unwrap_or_default()
    }

    pub(super) fn follower_bytes(&self, route: CallRoute, share: Share) -> usize {
        self.queues.get(&route).map_or(0, |queue| queue.follower_bytes[share as usize])
    }

    /// Removes all followers, and returns them in their order.
    pub(super) fn take_followers(&mut self) -> Vec<(CallRoute, Frame)> {
        let mut places = Vec::new();
        for (route, queue) in self.queues.iter() {
            let follows = |(_, it): &(_, Outgoing)| matches!(it.message, CallMessage::Follower(_));
            let followers = queue.messages.iter().filter(|(_, waiting)| follows(waiting));
            places.extend(followers.map(|(position, _)| (*route, *position)));
        }
        let take =
            |(route, position)| Some((route, self.remove(route, position)?.to_frame(None, false)));
        places.into_iter().filter_map(take).collect()
    }

    /// Whether a new call on this connection has a chance to be answered in time.
    #[inline]
    pub(super) fn admits(&mut self, route: CallRoute, wait: &Wait) -> bool {
        let (Some(pace), Some(now)) = (self.paces.get_mut(&route), wait.since) else { return true };
        let Some(queue) = self.queues.get(&route) else { return true };
        let first = queue.messages.range(APPLICATION..).next();
        let delay = first.map_or(Duration::ZERO, |(_, (since, _))| now.since(*since));
        let delay = delay.max(pace.time_for(queue.load.request_bytes + queue.load.reply_bytes));
        let is_late = pace.missed.timeout_of(wait, now).is_some_and(|timeout| delay > timeout / 4);
        if !is_late || pace.is_over(now) || pace.missed.spares(wait) {
            return true;
        }
        pace.prolong(now);
        false
    }

    pub(super) fn push(&mut self, now: Instant, route: CallRoute, outgoing: Outgoing) {
        self.last_position += 1;
        let first = if outgoing.wait.is_of_library { FRONT } else { APPLICATION };
        let queue = self.queues.entry(route).or_default();
        let position = first + self.last_position;
        queue.count(&outgoing, usize::saturating_add);
        if matches!(outgoing.message, CallMessage::Request(..) | CallMessage::Reply(_)) {
            self.positions.entry(outgoing.address).or_insert((route, position));
        }
        queue.messages.insert(position, (now, outgoing));
    }

    /// Adds the answer to a probe. It stands for those to earlier probes.
    pub(super) fn push_front(&mut self, now: Instant, route: CallRoute, outgoing: Outgoing) {
        self.queues.entry(route).or_default().messages.insert(FRONT, (now, outgoing));
    }

    /// `None` if nothing waits, or if the connection must wait for the answer to a probe.
    pub(super) fn next(&mut self, now: Instant, route: CallRoute) -> Option<Next> {
        if self.paces.get(&route).is_some_and(|pace| pace.is_over(now)) {
            self.paces.remove(&route);
        }
        let first = self.queues.get(&route).and_then(|queue| queue.messages.first_key_value());
        let mut pace = self.paces.get_mut(&route);
        if let Some(pace) = pace.as_mut().filter(|pace| pace.needs_probe()) {
            self.last_position += 1;
            pace.on_probe(now, self.last_position);
            return Some(Next::Probe(self.last_position));
        }
        let (&position, (since, outgoing)) = first?;
        let wait = &outgoing.wait;
        let pace = pace.filter(|pace| !pace.missed.spares(wait));
        let timeout = pace.as_ref().and_then(|pace| pace.missed.timeout_of(wait, now));
        // The timeout of a caller on an older node is only a guess, which must not cost it an answer.
        let timeout = timeout.filter(|_| wait.limit != Limit::Unknown);
        let is_stale =
            timeout.is_some_and(|it| now.since(*since) > it.saturating_sub(wait.age(now)));
        let address = outgoing.address;
        match (&outgoing.message, pace) {
            (CallMessage::Reply(_), _) if outgoing.wait.is_over(now) => {
                self.give_up(now, &address);
            }
            (CallMessage::Reply(Ok(_)), Some(pace)) if is_stale => pace.prolong(now),
            (CallMessage::Request(..), Some(pace)) if is_stale => {
                pace.prolong(now);
                return Some(Next::Refuse(address));
            }
            (_, Some(pace)) if !pace.has_room() && position >= APPLICATION => return None,
            _ => return Some(Next::Send(position, outgoing.clone())),
        }
        self.remove(route, position);
        Some(Next::Dropped)
    }

    pub(super) fn on_sent(&mut self, now: Instant, route: CallRoute, position: u64) {
        let Some(sent) = self.remove(route, position).filter(|_| position != FRONT) else { return };
        if let Some(pace) = self.paces.get_mut(&route) {
            pace.on_sent(HEADER + sent.message.bytes());
        }
        // Frames of the library skip the queue, so their age says nothing about it.
        if position >= APPLICATION
            && sent.wait.limit != Limit::Exempt
            && let Some(queue) = self.queues.get_mut(&route)
        {
            queue.withdrawals.on_served(now, sent.wait.age(now));
        }
    }

    /// Removes the request or the answer of a call. Returns whether it was waiting.
    #[inline]
    pub(super) fn withdraw(&mut self, address: &ReplyTo) -> bool {
        let place = self.positions.get(address).copied();
        place.is_some_and(|(route, position)| self.remove(route, position).is_some())
    }

    /// As [`Backlog::withdraw`], for a caller that has gone. If its call has expired here, the connection
    /// is overloaded.
    pub(super) fn give_up(&mut self, now: Instant, address: &ReplyTo) -> bool {
        let Some((route, position)) = self.positions.get(address).copied() else { return false };
        if let Some(queue) = self.queues.get_mut(&route)
            && let Some((since, outgoing)) = queue.messages.get(&position)
            && let Some(missed) = queue.withdrawals.on_gone(now, &outgoing.wait, now.since(*since))
        {
            self.paces.entry(route).or_insert_with(Pace::new).on_missed(now, missed);
        }
        self.remove(route, position).is_some()
    }

    pub(super) fn fingerprint(&self, hasher: &mut impl Hasher) {
        for (route, queue) in self.queues.iter() {
            let messages = queue.messages.values().map(|(_, it)| (it.address, &it.message));
            (route, messages.collect::<Vec<_>>()).hash(hasher);
        }
    }

    /// Removes the message at a position, if it is still there.
    fn remove(&mut self, route: CallRoute, position: u64) -> Option<Outgoing> {
        let queue = self.queues.get_mut(&route)?;
        let (_, outgoing) = queue.messages.remove(&position)?;
        if position != FRONT {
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
