//! The event loop's part in calls.

use std::mem;

use partisan_proto::interface::Call;
use partisan_proto::messaging::fast_path::is_of_call;
use partisan_proto::processes::call::{CallRoute, Calls, Deadline};
use partisan_proto::types::RequestId;
use partisan_proto::wire::Frame;
use partisan_proto::{ConnectionId, Event, ExitReason, ProcessAct, Serial};

use super::{Caller, Port, on_frame};
use crate::driver::event_loop::EventLoop;

/// Something whose calls end once the core's signals about it are performed. A caller so gets the
/// signals first, as with every other driver.
#[derive(Debug)]
pub(crate) enum Ended {
    Process(Serial, ExitReason),
    Connection(ConnectionId),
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
    /// Handles an event of a call in place of the core, after all that came before it. Returns an
    /// event for the core.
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

    /// Makes a call, after all that came before it.
    pub(crate) fn call(&mut self, call: Call, caller: Caller) {
        self.perform_all();
        Calls(self.port()).call(call, caller);
    }

    /// Ends the calls of the processes and connections that have ended.
    pub(crate) fn end_calls(&mut self) {
        let port = || Port::new(&self.driver);
        for ended in mem::take(&mut self.ended) {
            match ended {
                Ended::Process(process, reason) => {
                    self.driver.spans.forget(process);
                    Calls(port()).on_process_ended(process, &reason);
                    let shard = self.driver.calls.of_server(process);
                    Calls(port().on(shard)).on_process_ended(process, &reason);
                }
                Ended::Connection(id) => Calls(port()).on_closed(|route| route.connection == id),
            }
        }
    }

    /// Ends the calls that have timed out, and sends the frames that wait for room.
    pub(crate) fn continue_calls(&mut self) {
        let tables = &self.driver.calls;
        if tables.wake_at().is_some_and(|at| at <= self.now) {
            tables.forget_deadlines();
            for shard in tables.all() {
                Calls(Port::new(&self.driver).on(shard)).on_timer();
                let mut table = shard.table.lock();
                // The clock is read under the lock, so no deadline counts from before its call.
                if let Some((at, _)) = table.next_deadline(self.driver.clock()) {
                    tables.note(Deadline::At(at), || self.now);
                }
            }
        }
        if !tables.blocked.lock().is_empty() {
            Calls(Port::new(&self.driver)).flush();
            self.release_lanes();
        }
    }

    /// Lets senders take the fast path again where no frame of a call waits any more.
    fn release_lanes(&self) {
        let mut blocked = self.driver.calls.blocked.lock();
        let still: Vec<CallRoute> = self.driver.calls.main.table.lock().blocked_routes().collect();
        for route in blocked.extract_if(.., |route| !still.contains(route)) {
            if let Some(connection) = self.connections.get(&route.connection) {
                connection.queue.set_calls_waiting(false);
            }
        }
    }

    fn on_call_frame(&mut self, connection: ConnectionId, frame: Frame) -> Option<Event> {
        let Some(lane) =
            self.connections.get(&connection)?.lane().filter(|lane| !lane.is_membership())
        else {
            // The protocol allows no call here. The core decides what follows.
            return Some(Event::Received { connection, frame });
        };
        on_frame(self.port(), CallRoute { peer: lane.peer, connection }, frame);
        Some(Event::Heard { connection })
    }

    fn on_call_act(&mut self, owner: Serial, act: ProcessAct) {
        match act {
            ProcessAct::Call { number, server, payload, timeout, lane } => {
                let request = RequestId { owner, number };
                let trace = self.driver.spans.take_planned(request);
                let Some(actor) = self.processes.state(owner).map(Caller::Actor) else { return };
                if self.core.is_library_process(owner) {
                    self.driver.calls.main.table.lock().add_library_process(owner);
                }
                let call = Call { request, server, payload, timeout, lane };
                Calls(self.port().traced(trace)).call(call, actor);
            }
            ProcessAct::Abandon { number } => {
                Calls(self.port()).abandon(RequestId { owner, number });
            }
            ProcessAct::Reply { reply_to, result } => self.driver.reply_now(reply_to, result),
            _ => {}
        }
    }

    fn port(&mut self) -> Port<'_> {
        let mut port = Port::new(&self.driver);
        port.actions = Some(&mut self.out.actions);
        port
    }
}
