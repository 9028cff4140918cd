//! Calls, without the event loop: the core's [`Calls`] run on the thread of the caller, of the server
//! or of the connection, on tables behind locks. One loop for all calls would bound all processes,
//! and between nodes it would take a third of the time of a call.
//!
//! The event loop keeps the time and flushes full lanes. It also applies the rules to what must keep
//! its place behind monitors, links and exit signals, to the calls of actors, and to the calls of
//! built-in functions. It uses the same tables, so the core's `Node` sees no call.

pub(crate) mod handled;
mod in_loop;
pub(crate) mod keyed;
mod pending;
mod port;
mod spans;
mod tables;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::processes::call::{
    CallRoute, Calls, Serving, SharedCallers, Turn, follower_bytes,
};
use partisan_proto::types::{Failure, ReplyTo, TraceParent};
use partisan_proto::wire::{Frame, ProcessMessage, ServerAt};
use partisan_proto::{NodeId, ProcessAct, Serial};

pub(crate) use self::in_loop::{Ended, is_call_event};
pub(crate) use self::pending::{Outcome, PendingCall};
pub(crate) use self::port::Caller;
use self::port::Port;
pub(crate) use self::spans::{ActorObserver, ClientSpan, ErrorOf, Spans, record_error};
pub(crate) use self::tables::CallTables;
use self::tables::Shard;
use super::Driver;
use super::connections::{Admit, Connection, EnqueueError, Outgoing, PeerLane};
use super::processes::{Sender, Stopped};
use super::view::Published;

impl Driver {
    /// Handles a frame of a call that has arrived. Returns it if only the event loop can handle it.
    pub(crate) fn on_call_frame(
        self: &Arc<Self>,
        from: &Connection,
        frame: Frame,
    ) -> Option<Frame> {
        if let Frame::Request { header, .. } = &frame
            && matches!(&header.to, ServerAt::Function(name) if name.is_reserved())
        {
            return Some(frame);
        }
        let mut frame = Some(frame);
        // A connection that has ended must not deliver anything any more.
        _ = from.while_open(|lane| {
            if let Some(frame) = frame.take_if(|_| !lane.is_membership()) {
                let route = CallRoute { peer: lane.peer, connection: from.id };
                on_frame(Port::new(self), route, frame);
            }
        });
        frame
    }

    /// As [`Driver::enqueue`], for a frame that must not overtake the calls that wait for its lane.
    #[inline]
    pub(crate) fn enqueue_behind_calls(
        self: &Arc<Self>,
        lane: &Arc<Connection>,
        outgoing: Outgoing<'_>,
        admit: Admit,
    ) -> Result<bool, EnqueueError> {
        let peer = lane.queue.has_calls_waiting().then(|| lane.lane()).flatten();
        let Some((PeerLane { peer, .. }, frame)) =
            peer.and_then(|it| Some((it, outgoing.to_frame()?)))
        else {
            return self.enqueue(lane, outgoing, admit);
        };
        let share = outgoing.share();
        let bytes = follower_bytes(&frame);
        if admit == Admit::IfRoom && lane.queue.is_full(share) {
            return Err(EnqueueError::Full);
        }
        lane.queue.update(|shares| shares.reserve(share, bytes));
        if Calls(Port::new(self)).follow(CallRoute { peer, connection: lane.id }, frame).is_some() {
            let queued = self.enqueue(lane, outgoing, Admit::Always);
            lane.queue.update(|shares| shares.release(share, bytes));
            queued?;
        }
        Ok(true)
    }

    /// Publishes routes after the calls that have waited for them have left.
    pub(super) fn publish_behind_calls(self: &Arc<Self>, published: Published) {
        let _resuming = self.calls.resuming.lock();
        let nodes: Vec<NodeId> = self.calls.main.table.lock().awaited_nodes().collect();
        nodes.into_iter().for_each(|node| self.resume_calls(&published, node));
        self.publish(published);
    }

    /// Sends or fails the calls that wait for a node, or asks for its session. The caller holds `resuming`.
    fn resume_calls(self: &Arc<Self>, published: &Published, node: NodeId) {
        if published.routes.awaits_session(node) {
            return self.want_session(node);
        }
        let mut calls = Calls(Port::new(self).with(published));
        while calls.resume_next(node) {}
    }

    /// See [`Calls::flush_followers`].
    pub(crate) fn flush_followers(self: &Arc<Self>) {
        Calls(Port::new(self)).flush_followers();
    }

    /// Answers a request after all that the sender did before.
    pub(crate) async fn reply(
        self: &Arc<Self>,
        sender: &Sender,
        reply_to: ReplyTo,
        result: Result<Bytes, Failure>,
    ) -> Result<(), Stopped> {
        if self.has_stopped() {
            return Err(Stopped);
        }
        if !sender.is_behind() && !self.operations.has_signals() {
            self.reply_now(reply_to, result);
            return Ok(());
        }
        // On the heap, so that the futures of most answers do not copy it.
        let permit = Box::pin(self.operations.room(result.as_ref().map_or(0, Bytes::len))).await;
        permit.act(sender, Serial::NODE, ProcessAct::Reply { reply_to, result })
    }

    /// Answers a request at once. This may overtake what the event loop has not performed yet.
    #[inline]
    pub(crate) fn reply_now(self: &Arc<Self>, reply_to: ReplyTo, result: Result<Bytes, Failure>) {
        Calls(Port::new(self).at(&reply_to)).reply(reply_to, result);
    }

    /// Whether a task begins the request that it has taken from the queue of this server, and its trace context.
    #[inline]
    pub(crate) fn begins(
        self: &Arc<Self>,
        request: ReplyTo,
        server: Serial,
        serving: Serving,
    ) -> (bool, Option<TraceParent>) {
        let (turn, trace) = self.take_request(&request, server, serving);
        if turn == Turn::Refuse {
            self.reply_now(request, Err(Failure::Overloaded));
        }
        (matches!(turn, Turn::Begin(_)), trace)
    }

    /// The table of a call that any node has made.
    #[inline]
    fn table_of(&self, call: &ReplyTo) -> &Shard {
        if call.node == self.me { self.calls.of_request(call.request) } else { &self.calls.main }
    }
}

impl SharedCallers for Driver {
    #[inline]
    fn take_request(
        &self,
        request: &ReplyTo,
        server: Serial,
        serving: Serving,
    ) -> (Turn, Option<TraceParent>) {
        let mut table = self.table_of(request).table.lock();
        (table.take_request(request, (server, serving), || self.clock()), table.trace_of(request))
    }

    fn trace_of(&self, request: &ReplyTo) -> Option<TraceParent> {
        self.table_of(request).table.lock().trace_of(request)
    }

    fn time_left(&self, request: &ReplyTo) -> Option<Duration> {
        self.table_of(request).table.lock().time_left(request, self.clock())
    }
}

/// Applies the rule for a frame of a call.
fn on_frame(port: Port<'_>, route: CallRoute, frame: Frame) {
    match frame {
        Frame::Request { header, payload } => Calls(port).on_request(route, *header, payload),
        Frame::Reply { header, payload } => {
            Calls(port.of(header.request)).on_reply(route, *header, payload);
        }
        Frame::Signal(message) => {
            if let ProcessMessage::Abandon { birth, request } = *message {
                Calls(port).on_abandon(route.peer, birth, request);
            }
        }
        _ => {}
    }
}
