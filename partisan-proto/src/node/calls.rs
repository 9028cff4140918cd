//! Connects the call logic ([`Calls`]) to the node: frames, requests and results become actions,
//! and the earliest deadline becomes a timer.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::DerefMut;

use bytes::Bytes;

use super::Node;
use super::optional::OptionalComponents;
use super::parts::Parts;
use crate::config::Config;
use crate::connections::Connections;
use crate::interface::{Action, Change, Context, Lane, Request, Send, Share, Signal, Timer};
use crate::processes::Processes;
use crate::processes::call::{CallDriver, CallRoute, CallTable, Calls};
use crate::types::{
    CallError, ChannelId, CommandError, ConnectionId, Failure, Incarnation, Instance, Instant,
    NodeId, ReplyTo, RequestId, Serial, TraceParent,
};
use crate::wire::{Frame, ServerAt};

/// A node's call state. The table stores `()` for each caller, because a call's reply address
/// already identifies the process.
#[derive(Debug)]
pub(super) struct NodeCalls {
    pub(super) table: CallTable<()>,
    /// The incarnation that the node was started in.
    birth: Incarnation,
    /// The earliest deadline and its call, for which a timer is set.
    timer: Option<(Instant, RequestId)>,
    /// The index of the first action that `keep_order` has not yet checked. Frames before it cannot
    /// overtake queued calls.
    pub(super) ordered: usize,
    /// The trace context of the call that the current event makes.
    pub(super) trace: Option<TraceParent>,
    /// The requests that were held for a driver's own table, until the driver takes them.
    pub(super) released: VecDeque<(CallRoute, Frame)>,
}

/// The node's [`CallDriver`] for the duration of one step.
pub(super) struct Step<'a, 'b> {
    cx: &'a mut Context<'b>,
    connections: &'a mut Connections,
    processes: &'a Processes,
    calls: &'a mut NodeCalls,
}

impl NodeCalls {
    pub(super) fn new(birth: Incarnation, config: &Config) -> Self {
        let table = CallTable::of_node(config.calls.clone());
        Self { table, birth, timer: None, ordered: 0, trace: None, released: VecDeque::new() }
    }
}

impl Node {
    /// Whether more signals for this peer can be queued behind the calls that are waiting.
    pub(crate) fn has_room_for_signals(&self, peer: NodeId) -> bool {
        let Some(parts) = self.optional.get() else { return true };
        let table = &parts.calls.table;
        let has_room = |route: CallRoute| table.can_queue_follower(route, Share::Signals);
        // Only the queue of a session on demand applies backpressure.
        (parts.waiting.has_room(peer) || !self.routes.is_paused(peer))
            && table.blocked_routes_to(peer).all(has_room)
    }

    /// Whether a process is one of Partisan's built-in servers, or a helper of one. For drivers
    /// that have their own [`CallTable`].
    #[must_use]
    #[doc(hidden)]
    pub fn is_library_process(&self, process: Serial) -> bool {
        self.optional.get().is_some_and(|parts| parts.processes.is_of_library(process))
    }
}

impl Parts<'_> {
    /// Ends each lane with its go-away: see [`CallTable::go_away`].
    pub(super) fn on_serving_stopped(&mut self, cx: &mut Context<'_>) {
        let frames = self.optional.get_or_create(cx).calls.table.go_away(cx.routes);
        frames.into_iter().for_each(|(lane, frame)| cx.send_on(lane, frame));
    }

    /// Whether a message can be queued behind the calls that are waiting for its lane.
    pub(super) fn has_room_behind_calls(&self, cx: &Context<'_>, send: &Send) -> bool {
        let table = self.optional.get().map(|parts| &parts.calls.table);
        let Some(table) = table.filter(|table| table.blocked_routes().next().is_some()) else {
            return true;
        };
        let peer = send.to;
        let share = Share::of_message(&send.destination, &send.payload);
        let load = |connection| self.transport.connections.load(connection, share);
        let lane = cx.routes.lane(peer, send.channel, send.key, 0, load).ok();
        lane.is_none_or(|connection| {
            table.can_queue_follower(CallRoute { peer, connection }, share)
        })
    }

    /// Runs an operation on the call state, creating the optional components if necessary.
    pub(super) fn calls(
        &mut self,
        cx: &mut Context<'_>,
        rule: impl FnOnce(&mut Calls<Step<'_, '_>>),
    ) {
        self.optional.get_or_create(cx).apply_to_calls(cx, self.transport.connections, rule);
    }
}

impl OptionalComponents {
    /// Passes a change to the calls.
    pub(super) fn change_calls(
        &mut self,
        cx: &mut Context<'_>,
        connections: &mut Connections,
        change: &Change,
    ) {
        self.apply_to_calls(cx, connections, |calls| match change {
            Change::ProcessEnded { process, reason } => calls.on_process_ended(*process, reason),
            Change::LaneClosed { node, connection } => {
                calls.on_closed_to(*node, |route| route.connection == *connection);
            }
            // When a session ends, there is no `LaneClosed` for each of its connections.
            Change::PeerDown { instance, .. } => calls.on_closed_to(instance.node, |_| true),
            // No lane has closed, but the queued calls must be checked again.
            Change::Partitioned => calls.flush(),
            _ => {}
        });
    }

    /// Preserves FIFO order: moves newly sent frames that would overtake queued calls out of the
    /// actions, and queues them [behind](Calls::follow) those calls.
    #[inline]
    pub(super) fn keep_order(&mut self, cx: &mut Context<'_>, connections: &mut Connections) {
        if self.calls.table.blocked_routes().next().is_some() {
            self.queue_behind_calls(cx, connections);
        }
    }

    fn queue_behind_calls(&mut self, cx: &mut Context<'_>, connections: &mut Connections) {
        let Self { processes, calls, .. } = self;
        for action in cx.actions.split_off(calls.ordered.min(cx.actions.len())) {
            let Action::Send { connection, frame } = action else {
                cx.act(action);
                continue;
            };
            let route = connections.peer_of(connection).map(|peer| CallRoute { peer, connection });
            let sendable = match route {
                Some(route) => {
                    Calls(Step { cx, connections, processes, calls }).follow(route, frame)
                }
                None => Some(frame),
            };
            sendable.into_iter().for_each(|frame| cx.send_on(connection, frame));
        }
    }

    /// Runs an operation on the call state, and then updates the timer for the earliest deadline.
    pub(super) fn apply_to_calls(
        &mut self,
        cx: &mut Context<'_>,
        connections: &mut Connections,
        operation: impl FnOnce(&mut Calls<Step<'_, '_>>),
    ) {
        self.keep_order(cx, connections);

        let Self { processes, calls, .. } = self;
        operation(&mut Calls(Step { cx, connections, processes, calls }));
        while let Some(routes) = calls.table.take_flush_requests() {
            let mut calls = Calls(Step { cx, connections, processes, calls });
            routes.into_iter().for_each(|route| calls.flush_route(route));
        }
        // The frames that the calls have just sent are in order, so `keep_order` can skip them.
        calls.ordered = cx.actions.len();

        // Only the earliest deadline has a timer.
        let earliest = calls.table.next_deadline(cx.now).map(|(at, call)| (at, call.request));
        if earliest == calls.timer {
            return;
        }
        if let Some((_, request)) = core::mem::replace(&mut calls.timer, earliest) {
            cx.timers.cancel(Timer::Request(request));
        }
        if let Some((at, request)) = earliest {
            cx.timers.set(Timer::Request(request), at);
        }
    }
}

impl CallDriver for Step<'_, '_> {
    type Caller = ();

    fn instance(&self) -> Instance {
        Instance { incarnation: self.calls.birth, ..self.cx.me.instance }
    }

    fn now(&self) -> Instant {
        self.cx.now
    }

    fn table(&mut self) -> impl DerefMut<Target = CallTable<()>> {
        &mut self.calls.table
    }

    fn is_queued(&self, request: &ReplyTo) -> bool {
        self.cx.receivers.as_ref().is_some_and(|receivers| receivers.is_queued(request))
    }

    fn find(&mut self, address: &ServerAt) -> Option<Serial> {
        self.processes.find(address)
    }

    fn serve(&mut self, request: Request) -> Result<(), Failure> {
        self.cx.act(Action::Serve(request));
        Ok(())
    }

    fn complete(&mut self, (): (), call: ReplyTo, result: Result<Bytes, CallError>) {
        let RequestId { owner: process, number } = call.request;
        self.cx.act(Action::Signal { process, signal: Signal::Answer { number, result } });
    }

    fn lane(&self, to: NodeId, lane: Lane, bytes: usize) -> Result<ConnectionId, CommandError> {
        let load = |connection| self.connections.load(connection, Share::Calls);
        let routes = &self.cx.routes;
        routes.lane(to, lane.channel, lane.key, bytes, load).map_err(|error| routes.explain(error))
    }

    fn lane_loads(&self, to: NodeId, channel: ChannelId) -> Vec<(ConnectionId, usize)> {
        // The node knows only whether a send queue is full.
        let bytes = |lane| match self.connections.load(lane, Share::Calls) {
            usize::MAX => usize::MAX,
            _ => 0,
        };
        self.cx.routes.parallel_lanes(to, channel).map(|lane| (lane, bytes(lane))).collect()
    }

    fn reads_ordering_keys(&self, peer: NodeId) -> bool {
        self.cx.routes.reads_ordering_keys(peer)
    }

    fn awaits_session(&self, peer: NodeId) -> bool {
        self.cx.routes.awaits_session(peer)
    }

    fn awaits_lane(&self, peer: NodeId, lane: Lane) -> bool {
        self.cx.routes.awaits_lane(peer, lane)
    }

    fn on_parked(&mut self, peer: NodeId) {
        if let Some((number, lane)) = self.calls.table.last_parked() {
            self.cx.on_demand(crate::interface::Step::Call(peer, number, lane));
        }
    }

    fn trace(&self) -> Option<TraceParent> {
        self.calls.trace
    }

    fn send(&mut self, route: CallRoute, frame: Frame) -> Result<(), CommandError> {
        let CallRoute { peer, connection } = route;
        if self.connections.peer_of(connection) != Some(peer) {
            return Err(CommandError::NoSuchConnection(connection));
        }
        self.cx.routes.fits(peer, frame.payload_frame_len())?;
        if !self.connections.admit_frame(self.cx, connection, &frame) {
            return Err(CommandError::QueueFull(peer));
        }
        self.cx.send_on(connection, frame);
        Ok(())
    }
}
