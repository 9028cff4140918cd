//! Requests, answers and withdrawals that wait for room on their connection.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use super::CallRoute;
use crate::types::ordered::OrderedMap;
use crate::types::{Failure, ReplyTo};
use crate::wire::{Frame, ProcessMessage, ReplyHeader, RequestHeader, ServerAt};

/// What one node tells another about the call with some address.
#[derive(Clone, Debug, Hash)]
pub(super) enum CallMessage {
    Request(ServerAt, Bytes),
    Reply(Result<Bytes, Failure>),
    Abandon,
}

impl CallMessage {
    pub(super) fn to_frame(&self, ReplyTo { birth, request, .. }: ReplyTo) -> Frame {
        let reply = |failure, payload| Frame::Reply {
            header: Box::new(ReplyHeader { birth, request, failure }),
            payload,
        };
        match self.clone() {
            Self::Request(to, payload) => {
                Frame::Request { header: Box::new(RequestHeader { birth, request, to }), payload }
            }
            Self::Reply(Ok(payload)) => reply(None, payload),
            Self::Reply(Err(failure)) => reply(Some(failure), Bytes::new()),
            Self::Abandon => Frame::Signal(Box::new(ProcessMessage::Abandon { birth, request })),
        }
    }
}

/// One queue for each connection that has no room.
///
/// `calls.max_asked` bounds the requests, since each is an open call. It also bounds the
/// withdrawals, since no further request leaves while one of them waits.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    queues: OrderedMap<CallRoute, Queue>,
    /// Where each request stands in its queue.
    positions: OrderedMap<ReplyTo, u64>,
    last_position: u64,
}

#[derive(Debug, Default)]
struct Queue {
    messages: OrderedMap<u64, (ReplyTo, CallMessage)>,
    replies: usize,
}

impl Backlog {
    /// Whether something waits for this connection.
    #[inline]
    pub(super) fn has(&self, route: CallRoute) -> bool {
        !self.queues.is_empty() && self.queues.contains_key(&route)
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = CallRoute> {
        self.queues.keys().copied()
    }

    /// How many answers wait for this connection.
    pub(super) fn replies(&self, route: CallRoute) -> usize {
        self.queues.get(&route).map_or(0, |queue| queue.replies)
    }

    pub(super) fn push(&mut self, route: CallRoute, address: ReplyTo, message: CallMessage) {
        self.last_position += 1;
        let queue = self.queues.entry(route).or_default();
        match message {
            CallMessage::Request(..) => _ = self.positions.insert(address, self.last_position),
            CallMessage::Reply(_) => queue.replies += 1,
            CallMessage::Abandon => {}
        }
        queue.messages.insert(self.last_position, (address, message));
    }

    /// The message that has waited longest for a connection, and its position.
    pub(super) fn first(&self, route: CallRoute) -> Option<(u64, ReplyTo, CallMessage)> {
        let (position, (address, message)) = self.queues.get(&route)?.messages.first_key_value()?;
        Some((*position, *address, message.clone()))
    }

    /// Removes the message at a position, if it is still there.
    pub(super) fn remove(&mut self, route: CallRoute, position: u64) {
        let Some(queue) = self.queues.get_mut(&route) else { return };
        match queue.messages.remove(&position) {
            Some((address, CallMessage::Request(..))) => _ = self.positions.remove(&address),
            Some((_, CallMessage::Reply(_))) => queue.replies -= 1,
            Some((_, CallMessage::Abandon)) | None => {}
        }
        if queue.messages.is_empty() {
            self.queues.remove(&route);
        }
    }

    /// Removes a request. Returns whether it was waiting.
    pub(super) fn remove_request(&mut self, route: CallRoute, address: &ReplyTo) -> bool {
        let Some(position) = self.positions.get(address).copied() else { return false };
        self.remove(route, position);
        true
    }

    pub(super) fn fingerprint(&self, hasher: &mut impl Hasher) {
        for (route, queue) in self.queues.iter() {
            (route, queue.messages.values().collect::<Vec<_>>()).hash(hasher);
        }
    }
}
