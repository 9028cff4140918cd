//! The call handling that runs in the event loop: ordered calls, timeouts and blocked frames.

use std::sync::atomic::Ordering;
use std::time::Duration;

use partisan_proto::driver::call::{CallRoute, Deadline};
use partisan_proto::interface::{Call, ProcessAct};
use partisan_proto::internals::call::Calls;
use partisan_proto::internals::driver::fast_path::is_of_call;
use partisan_proto::types::{ConnectionId, RequestId, Serial, Ticket};
use partisan_proto::wire::Frame;
use partisan_proto::{Action, Event, ExitReason};

use super::{CallAdapter, Caller, on_frame};
use crate::driver::event_loop::EventLoop;

/// The ticket to which the core replies when it releases a held request. No command has it.
pub(crate) const HELD_CALL: Ticket = Ticket(0);
/// The minimum time between two retries of all blocked lanes, unless the node is stopping.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A process that has exited or a connection that has closed. Its calls fail only after the core's
/// signals about it are delivered, so that a caller sees the signals first, as with other drivers.
#[derive(Debug)]
pub(crate) enum Ended {
    Process(Serial, ExitReason),
    Connection(CallRoute),
}

/// Whether an event belongs to a call.
#[inline]
pub(crate) fn is_call_event(event: &Event) -> bool {
    match event {
        Event::Received { frame, .. } => is_of_call(frame),
        Event::Process { act, .. } => matches!(
            **act,
            ProcessAct::Call { .. } | ProcessAct::Reply { .. } | ProcessAct::Abandon { .. }
        ),
        _ => false,
    }
}

impl EventLoop {
    /// Handles a call event instead of the core, after performing all earlier actions. Returns the
    /// event that the core should still receive, if any.
    pub(crate) fn on_call_event(&mut self, event: Event) -> Option<Event> {
        self.perform_all();
        match event {
            Event::Received { connection, frame } => self.on_call_frame(connection, frame),
            Event::Process { process, act } => {
                self.on_call_act(process, *act);
                None
            }
            event => Some(event),
        }
    }

    /// Makes a call, after performing all earlier actions.
    pub(crate) fn call(&mut self, call: Call, caller: Caller) {
        self.perform_all();
        Calls(self.adapter()).call(call, caller);
    }

    /// Handles the next request that the core has held during the startup.
    pub(crate) fn serve_held_call(&mut self) {
        if let Some((route, frame)) = self.core.take_held_call() {
            on_frame(CallAdapter::new(&self.driver), route, frame.into());
        }
    }

    /// Ends each lane with its go-away: see `CallTable::go_away`.
    pub(crate) fn stop_serving(&mut self) {
        let frames = self.driver.calls.main.table().go_away(self.core.routes());
        for (connection, frame) in frames {
            self.perform_one(Action::Send { connection, frame });
        }
    }

    /// Cleans up the calls of exited processes and closed connections.
    pub(crate) fn end_calls(&mut self) {
        if self.ended.is_empty() {
            return;
        }
        let adapter = || CallAdapter::new(&self.driver);
        for ended in self.ended.drain(..) {
            match ended {
                Ended::Process(process, reason) => {
                    self.driver.spans.forget(process);
                    // The process may have calls both in the main table and in its shard.
                    Calls(adapter()).on_process_ended(process, &reason);
                    let shard = self.driver.calls.of_exited_server(process);
                    Calls(adapter().on(shard)).on_process_ended(process, &reason);
                }
                Ended::Connection(closed) => {
                    Calls(adapter()).on_closed_to(closed.peer, |route| route == closed);
                }
            }
        }
    }

    /// Fails the calls that have timed out, and retries the blocked frames that may leave now.
    pub(crate) fn continue_calls(&mut self) {
        let tables = &self.driver.calls;
        if tables.wake_at().is_some_and(|at| at <= self.now) {
            tables.clear_wake_at();
            for shard in tables.all() {
                Calls(CallAdapter::new(&self.driver).on(shard)).on_timer();
                let mut table = shard.table();
                // Read the clock under the lock, or a call added in between would time out early.
                if let Some((at, _)) = table.next_deadline(self.driver.clock()) {
                    tables.schedule_wake(Deadline::At(at), || self.now);
                }
            }
        }

        // No event reports that a queued reply or the pacing of a stalled lane has expired. Such a
        // reply holds memory and delays a shutdown, but it is not worth a timer of its own.
        if self.sweep_calls_at <= self.now || self.driver.is_stopping.load(Ordering::Relaxed) {
            self.sweep_calls_at = self.now + SWEEP_INTERVAL;
            let mut table = tables.main.table();
            let blocked: Vec<CallRoute> = table.blocked_routes().collect();
            blocked.into_iter().for_each(|route| table.request_flush(route));
        }
        let requests = tables.main.table().take_flush_requests();
        requests.into_iter().flatten().for_each(|route| self.flush_calls(route));
    }

    /// Sends the blocked call frames of a lane, and reopens its fast path if none is left.
    fn flush_calls(&self, route: CallRoute) {
        Calls(CallAdapter::new(&self.driver)).flush_route(route);
        let table = self.driver.calls.main.table();
        if !table.is_blocked(route)
            && let Some(connection) = self.connections.get(&route.connection)
        {
            connection.queue.set_calls_waiting(false);
        }
    }

    fn on_call_frame(&mut self, connection: ConnectionId, frame: Frame) -> Option<Event> {
        let Some(lane) =
            self.connections.get(&connection)?.lane().filter(|lane| !lane.is_membership())
        else {
            // A call frame on this connection violates the protocol, which the core handles.
            return Some(Event::Received { connection, frame });
        };
        let route = CallRoute { peer: lane.peer, connection };
        if let Some(frame) = self.core.hold_call(self.now, HELD_CALL, (route, frame), &mut self.out)
        {
            on_frame(self.adapter(), route, frame.into());
        }
        Some(Event::Heard { connection })
    }

    fn on_call_act(&mut self, owner: Serial, act: ProcessAct) {
        match act {
            ProcessAct::Call { number, server, payload, timeout, lane } => {
                let request = RequestId { owner, number };
                let trace = self.driver.spans.take_saved_trace(request);
                let Some(actor) = self.processes.state(owner).map(Caller::Actor) else { return };
                if self.core.is_library_process(owner) {
                    self.driver.calls.main.table().add_library_process(owner);
                }
                let call = Call { request, server, payload, timeout, lane };
                Calls(self.adapter().traced(trace)).call(call, actor);
            }
            ProcessAct::Abandon { number } => {
                Calls(self.adapter()).abandon(RequestId { owner, number });
            }
            ProcessAct::Reply { reply_to, result } => self.driver.reply_now(reply_to, result),
            _ => {}
        }
    }

    fn adapter(&mut self) -> CallAdapter<'_> {
        let mut adapter = CallAdapter::new(&self.driver);
        adapter.actions = Some(&mut self.out.actions);
        adapter
    }
}
