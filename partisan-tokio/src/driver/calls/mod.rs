//! The fast path for calls, which bypasses the event loop.
//!
//! The core's call logic ([`Calls`]) runs directly on the thread of the caller, the server or the
//! connection, using call tables behind locks. Routing every call through the event loop would
//! limit the throughput of all processes, and would account for a third of a remote call's latency.
//! Most local calls do not even lock a table: see [`shard`].
//!
//! The event loop still fires timeouts and flushes congested lanes. It also handles calls made by
//! actors, calls to built-in functions, and anything that must stay ordered after monitors, links
//! and exit signals. It uses the same tables, so the core's `Node` never sees a call.

pub(crate) mod handled;
mod in_loop;
pub(crate) mod keyed;
mod pending;
mod port;
mod shard;
mod spans;
mod tables;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::NodeId;
use partisan_proto::driver::call::{CallDriver, CallRoute};
use partisan_proto::interface::ProcessAct;
use partisan_proto::internals::call::{Calls, Serving, SharedCallers, Turn, follower_bytes};
use partisan_proto::internals::wire::CallFrame;
use partisan_proto::types::{CallError, Failure, ReplyTo, Serial, TraceParent};
use partisan_proto::wire::{Frame, ProcessMessage, ServerAt};

pub(crate) use self::in_loop::{Ended, HELD_CALL, is_call_event};
pub(crate) use self::pending::{Outcome, PendingCall};
use self::port::CallAdapter;
pub(crate) use self::port::Caller;
use self::shard::Shard;
pub(crate) use self::spans::{ActorObserver, ClientSpan, ErrorOf, Spans, record_error};
pub(crate) use self::tables::CallTables;
use super::Driver;
use super::connections::{Admit, Connection, EnqueueError, Outgoing, PeerLane};
use super::processes::{Sender, Stopped};
use super::view::Published;

impl Driver {
    /// Handles a received call frame. Returns the frame if only the event loop can handle it.
    pub(crate) fn on_call_frame(
        self: &Arc<Self>,
        from: &Connection,
        frame: CallFrame<'_>,
    ) -> Option<Frame> {
        // The event loop dispatches the requests for reserved functions.
        if let CallFrame::Request(header, _) = &frame
            && matches!(&header.to, ServerAt::Function(name) if name.is_reserved())
        {
            return Some(frame.into());
        }

        let mut frame = Some(frame);
        // Hold the gate, so that a connection that is closed concurrently delivers nothing more.
        _ = from.while_open(|lane| {
            if let Some(frame) = frame.take_if(|_| !lane.is_membership()) {
                let route = CallRoute { peer: lane.peer, connection: from.id };
                on_frame(CallAdapter::new(self), route, frame);
            }
        });
        frame.map(Frame::from)
    }

    /// Like [`Driver::enqueue`], but the frame does not overtake calls blocked on its lane.
    #[inline]
    pub(crate) fn enqueue_behind_calls(
        self: &Arc<Self>,
        lane: &Arc<Connection>,
        outgoing: Outgoing<'_>,
        admit: Admit,
    ) -> Result<bool, EnqueueError> {
        // Usually no call is blocked on the lane, and the frame is queued directly.
        match lane.queue.has_calls_waiting() {
            false => self.enqueue(lane, outgoing, admit),
            true => self.follow_calls(lane, outgoing, admit),
        }
    }

    #[cold]
    fn follow_calls(
        self: &Arc<Self>,
        lane: &Arc<Connection>,
        outgoing: Outgoing<'_>,
        admit: Admit,
    ) -> Result<bool, EnqueueError> {
        let (Some(PeerLane { peer, .. }), Some(frame)) = (lane.lane(), outgoing.to_frame()) else {
            return self.enqueue(lane, outgoing, admit);
        };

        let share = outgoing.share();
        let bytes = follower_bytes(&frame);
        if admit == Admit::IfRoom && lane.queue.is_full(share) {
            return Err(EnqueueError::Full);
        }

        let is_unreported = outgoing.is_unreported_message();
        if is_unreported {
            lane.queue.begin_follower()?;
        }

        // Count the frame against the queue's limit while it waits. `follow` returns the frame if
        // the calls were unblocked in the meantime, and it is then queued directly.
        lane.queue.update(|shares| shares.reserve(share, bytes));
        let route = CallRoute { peer, connection: lane.id };
        let is_unblocked = Calls(CallAdapter::new(self)).follow(route, frame).is_some();
        if is_unreported {
            lane.queue.end_follower();
        }
        if is_unblocked {
            let queued = self.enqueue(lane, outgoing, Admit::Always);
            lane.queue.update(|shares| shares.release(share, bytes));
            queued?;
        }
        Ok(true)
    }

    /// Sends the calls parked for new lanes, then publishes the routes, to preserve FIFO order.
    /// `changed` are the peers whose routes have changed, in ascending order.
    pub(super) fn publish_behind_calls(self: &Arc<Self>, published: Published, changed: &[NodeId]) {
        let _resuming = self.calls.resuming.lock();
        let nodes: Vec<NodeId> = self.calls.main.table().awaited_nodes().collect();
        if nodes.iter().any(|node| changed.binary_search(node).is_ok()) {
            Calls(CallAdapter::new(self).with(&published)).resume_after(0);
        }
        let lacking = nodes.into_iter().filter(|node| published.routes.awaits_session(*node));
        lacking.for_each(|node| self.want_session(node));
        self.publish(published);
    }

    /// Sends or fails a parked call whose place the core has reached, unless it needs another
    /// session on demand.
    pub(super) fn resume_call(self: &Arc<Self>, published: &Published, node: NodeId, number: u64) {
        let _resuming = self.calls.resuming.lock();
        if !published.routes.awaits_session(node) {
            Calls(CallAdapter::new(self).with(published)).resume(number);
        }
    }

    /// See [`Calls::flush_followers`].
    pub(crate) fn flush_followers(self: &Arc<Self>) {
        Calls(CallAdapter::new(self)).flush_followers();
    }

    /// Replies to a request, ordered after the sender's earlier operations.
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
        // Boxed to keep this future small, because most replies take the fast path above.
        let permit = Box::pin(self.operations.room(result.as_ref().map_or(0, Bytes::len))).await;
        permit.act(sender, Serial::NODE, ProcessAct::Reply { reply_to, result })
    }

    /// Replies immediately. The reply may overtake operations still queued for the event loop.
    #[inline]
    pub(crate) fn reply_now(self: &Arc<Self>, reply_to: ReplyTo, result: Result<Bytes, Failure>) {
        let request = reply_to.request;
        // Complete a local call through its slot if it has one, and otherwise through the table.
        let shard = self.calls.with_slot_of(&reply_to);
        match shard.and_then(|shard| shard.slot_of(request)?.on_reply(request, &result)) {
            Some(task) => CallAdapter::new(self).complete(
                task.into(),
                reply_to,
                result.map_err(CallError::Failed),
            ),
            None => Calls(CallAdapter::new(self).at(&reply_to)).reply(reply_to, result),
        }
    }

    /// Decides whether to handle a request that a task has dequeued for `server`, and also returns
    /// the request's trace context. A request that is shed gets an `Overloaded` reply.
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

    /// The table that holds a call, whether its caller is local or remote. Moves the call there from
    /// its slot.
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
        let id = request.request;
        let shard = self.calls.with_slot_of(request).filter(|shard| shard.allows_slots());
        if let Some(turn) = shard.and_then(|shard| shard.slot_of(id)?.take_request(id, serving)) {
            return (turn, None);
        }
        let mut table = self.table_of(request).table();
        (table.take_request(request, (server, serving), || self.clock()), table.trace_of(request))
    }

    fn trace_of(&self, request: &ReplyTo) -> Option<TraceParent> {
        let id = request.request;
        // A traced call never uses a slot.
        let is_in_slot = self
            .calls
            .with_slot_of(request)
            .and_then(|shard| shard.slot_of(id))
            .is_some_and(|slot| slot.contains(id));
        if is_in_slot { None } else { self.table_of(request).table().trace_of(request) }
    }

    fn time_left(&self, request: &ReplyTo) -> Option<Duration> {
        let id = request.request;
        let in_slot =
            self.calls.with_slot_of(request).and_then(|shard| shard.slot_of(id)?.time_left(id));
        in_slot.unwrap_or_else(|| self.table_of(request).table().time_left(request, self.clock()))
    }
}

/// Dispatches a call frame to the core's handler for it.
fn on_frame(adapter: CallAdapter<'_>, route: CallRoute, frame: CallFrame<'_>) {
    match frame {
        CallFrame::Request(header, payload) => {
            Calls(adapter).on_request(route, header, payload.into_owned());
        }
        CallFrame::Reply(header, payload) => {
            Calls(adapter.of(header.request)).on_reply(route, header, payload.into_owned());
        }
        CallFrame::Other(Frame::Signal(message)) => {
            if let ProcessMessage::Abandon { birth, request } = *message {
                Calls(adapter).on_abandon(route.peer, birth, request);
            }
        }
        CallFrame::Other(_) => {}
    }
}
