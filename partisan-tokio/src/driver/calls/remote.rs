//! Calls between processes of two nodes. The request goes straight into the queue of a connection, from
//! there into the server's mailbox, and the answer comes back in the same way. The event loops handle only
//! what finds no connection, no room or no process, and what could overtake something that they still have
//! to do.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use partisan_proto::interface::{Lane, Server};
use partisan_proto::types::{CallError, Failure, ReplyTo};
use partisan_proto::wire::{
    FRAME_PREFIX, Frame, ProcessMessage, ReplyHeader, RequestHeader, ServerAt,
};
use partisan_proto::{ConnectionId, NodeId};

use super::is_direct;
use super::list::Unlisted;
use super::local::OpenRequest;
use super::open::{OpenCall, Outcome};
use crate::api::Node;
use crate::api::calls::{CallOptions, RequestError};
use crate::driver::connections::{Connection, Driver, Outgoing, PutError, QueuePermit};
use crate::driver::messaging::mailbox::CallRefused;
use crate::driver::processes::ProcessState;

/// The connection that a call to or from another node takes.
#[derive(Debug)]
pub(crate) struct CallRoute {
    connection: Arc<Connection>,
    driver: Arc<Driver>,
}

impl CallRoute {
    pub(crate) fn me(&self) -> NodeId {
        self.driver.me
    }

    pub(crate) fn connection(&self) -> ConnectionId {
        self.connection.id
    }

    /// Sends the answer to a call of another node.
    pub(crate) fn answer(&self, reply_to: ReplyTo, outcome: Outcome) {
        let mut result = match outcome {
            Ok(payload) => Ok(payload),
            Err(RequestError::Call(CallError::Failed(failure))) => Err(failure),
            // The node has stopped, so its connections close.
            Err(_) => return,
        };
        let mut frame = reply(reply_to, &result);
        let mut bytes = frame.payload_frame_len();
        if bytes > self.connection.max_frame() {
            result = Err(Failure::AnswerTooLarge);
            frame = reply(reply_to, &result);
            bytes = frame.payload_frame_len();
        }
        if self.connection.is_cut() || self.send(&frame, bytes) == Err(PutError::Full) {
            self.driver.operations.reply_back(self.connection.id, reply_to, result);
        }
    }

    /// Tells the server's node that the caller needs no answer.
    pub(crate) fn abandon(&self, reply_to: &ReplyTo) {
        let ReplyTo { birth, request, .. } = *reply_to;
        let message = ProcessMessage::Abandon { birth, request };
        let signal = Frame::Signal(Box::new(message));
        // This fails when the connection has closed; then the server's node knows.
        let _ = self.driver.put(&self.connection, Outgoing::Frame(&signal, QueuePermit::NONE));
    }

    /// Sends a frame of this length if there is room for it.
    fn send(&self, frame: &Frame, bytes: usize) -> Result<(), PutError> {
        let room = self.connection.queue.room_for(FRAME_PREFIX + bytes);
        self.driver.put(&self.connection, Outgoing::Frame(frame, room))
    }
}

fn reply(reply_to: ReplyTo, result: &Result<Bytes, Failure>) -> Frame {
    let ReplyTo { birth, request, .. } = reply_to;
    let (failure, payload) = match result {
        Ok(payload) => (None, payload.clone()),
        Err(failure) => (Some(failure.clone()), Bytes::new()),
    };
    Frame::Reply { header: Box::new(ReplyHeader { birth, request, failure }), payload }
}

impl Node {
    /// Sends a call to another node. `None` if only the event loop can send it, or knows why it cannot be
    /// sent.
    pub(crate) fn call_there(
        &self,
        caller: &ProcessState,
        server: &Server,
        payload: &Bytes,
        CallOptions { timeout, lane: Lane { channel, key } }: CallOptions,
    ) -> Option<OpenRequest> {
        let to = server.node();
        if to == self.id || caller.is_gone() || self.shared.has_stopped() {
            return None;
        }
        let reply_to = self.new_reply_to(caller);
        let ReplyTo { birth, request, .. } = reply_to;
        let header = RequestHeader { birth, request, to: server.clone().address() };
        let frame = Frame::Request { header: Box::new(header), payload: payload.clone() };
        let published = self.shared.published.load();
        let bytes = frame.payload_frame_len();
        let connection = Arc::clone(published.lane(to, channel, key, bytes).ok()?);
        if connection.queue.has_calls_waiting() {
            return None;
        }
        let lane = connection.id;
        let way = CallRoute { connection, driver: Arc::clone(&self.driver) };
        let call = Arc::new(OpenCall::outgoing(reply_to, timeout, way));
        let open = self.shared.operations.open_calls();
        match open.add(&call) {
            Ok(()) if call.way()?.send(&frame, bytes).is_err() => {
                call.withdraw();
                return None;
            }
            Ok(()) => _ = open.counts().asked.fetch_add(1, Ordering::Relaxed),
            Err(Unlisted::TooMany(limit)) => {
                call.end_by(Some(lane), Err(CallError::TooManyCalls { limit }.into()));
            }
            Err(Unlisted::Known) => return None,
        }
        Some(OpenRequest::new(call))
    }
}

/// Whether a frame belongs to a call.
pub(crate) fn is_of_call(frame: &Frame) -> bool {
    match frame {
        Frame::Request { .. } | Frame::Reply { .. } => true,
        Frame::Signal(message) => matches!(**message, ProcessMessage::Abandon { .. }),
        _ => false,
    }
}

impl Driver {
    /// Handles a frame of a call that has arrived. Returns it if only the event loop can handle it.
    pub(crate) fn take_call(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        frame: Frame,
    ) -> Option<Frame> {
        let mut frame = Some(frame);
        // A connection that has ended must not deliver anything any more.
        let left = connection.while_open(|lane| match frame.take()? {
            frame if lane.is_anchor() => Some(frame),
            frame => self.take_call_of(connection, lane.peer, frame),
        });
        left.unwrap_or(frame)
    }

    fn take_call_of(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        peer: NodeId,
        frame: Frame,
    ) -> Option<Frame> {
        match frame {
            Frame::Request { header, payload } => {
                let payload = self.serve(connection, peer, &header, payload)?;
                Some(Frame::Request { header, payload })
            }
            Frame::Reply { header, payload } if is_direct(header.request) => {
                self.answered(connection.id, *header, payload);
                None
            }
            Frame::Signal(message) => {
                (!self.abandoned(peer, &message)).then_some(Frame::Signal(message))
            }
            frame => Some(frame),
        }
    }

    /// Passes a request of another node to its server. Returns it if only the event loop knows the server.
    fn serve(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        caller: NodeId,
        header: &RequestHeader,
        payload: Bytes,
    ) -> Option<Bytes> {
        let RequestHeader { birth, request, to } = header;
        let server = match to {
            ServerAt::Function(name) if !name.is_reserved() => Err(name),
            to => match self.mailboxes.server(to) {
                Some(server) => Ok(server),
                None => return Some(payload),
            },
        };
        let reply_to = ReplyTo { node: caller, birth: *birth, request: *request };
        let way = CallRoute { connection: Arc::clone(connection), driver: Arc::clone(self) };
        let call = Arc::new(OpenCall::incoming(reply_to, way));
        match self.operations.open_calls().add(&call) {
            Ok(()) => {}
            // The peer used one number for two requests: only the first is served.
            Err(Unlisted::Known) => return None,
            Err(Unlisted::TooMany(_)) => {
                self.operations.open_calls().counts().refused.fetch_add(1, Ordering::Relaxed);
                call.answer(Err(Failure::Overloaded));
                return None;
            }
        }
        let server = match server {
            Ok(server) => server,
            Err(function) => {
                let operations = self.operations.clone();
                self.operations.open_calls().counts().functions.fetch_add(1, Ordering::Relaxed);
                let ran = self.functions.run(function, payload, reply_to, operations);
                ran.unwrap_or_else(|failure| call.answer(Err(failure)));
                return None;
            }
        };
        match server.push_call(&call, payload) {
            Ok(()) => None,
            Err(CallRefused::Full) => {
                call.answer(Err(Failure::Overloaded));
                None
            }
            Err(CallRefused::Closed(payload)) => {
                call.withdraw();
                Some(payload)
            }
        }
    }

    /// Gives an answer that has arrived to its call, if that is still open.
    pub(crate) fn answered(&self, by: ConnectionId, header: ReplyHeader, payload: Bytes) {
        let ReplyHeader { birth, request, failure } = header;
        let reply_to = ReplyTo { node: self.me, birth, request };
        let open = self.operations.open_calls();
        let Some(call) = open.find(&reply_to) else {
            open.counts().late.fetch_add(1, Ordering::Relaxed);
            return;
        };
        let outcome = match failure {
            None => Ok(payload),
            Some(failure) => Err(CallError::Failed(failure).into()),
        };
        call.end_by(Some(by), outcome);
    }

    /// Ends a call whose caller needs no answer any more. Returns `false` if the core may know it.
    pub(crate) fn abandoned(&self, caller: NodeId, message: &ProcessMessage) -> bool {
        let ProcessMessage::Abandon { birth, request } = *message else { return false };
        let reply_to = ReplyTo { node: caller, birth, request };
        let call = self.operations.open_calls().find(&reply_to);
        call.inspect(|call| _ = call.withdraw()).is_some()
    }
}
