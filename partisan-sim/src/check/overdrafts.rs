//! The messages that may pass backpressure, because nobody is left to wait: those of timers, and the
//! remaining output of an actor that has crashed.

use bytes::Bytes;
use partisan_proto::driver::host::Sender;
use partisan_proto::driver::process_host::HOST_TICKET;
use partisan_proto::interface::ProcessAct;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{ConnectionId, Serial, TimerId};
use partisan_proto::wire::{Destination, Frame, ReceiverId};
use partisan_proto::{Action, Command, Event, Instant, NodeId};

use crate::world::{Happened, Step};

/// How many bytes may pass backpressure for one receiver, and for all. The last message may exceed that.
const MAX_RECEIVER_BYTES: usize = 32 << 20;
const MAX_NODE_BYTES: usize = 256 << 20;
/// What a message counts in addition to its payload.
const MESSAGE_OVERHEAD: usize = 64;

/// What one node may send, and has sent, beyond its full send queues.
#[derive(Debug, Default)]
pub(super) struct Overdrafts {
    /// The pending timers for other nodes.
    timers: OrderedMap<TimerId, PendingTimer>,
    /// The bytes since each connection became congested. A step does not name a connection's peer, so a receiver
    /// that is reached over several lanes is allowed its bound on each.
    bytes: OrderedMap<(ConnectionId, ReceiverId), usize>,
    /// When an actor's message has passed backpressure, and on which connection. A node reports the
    /// exit of an actor only after its output, so the crash must follow before time advances. A step does not name
    /// the actor that sends, so any crash on the node counts.
    awaited_crash: Option<(Instant, ConnectionId)>,
}

#[derive(Debug)]
struct PendingTimer {
    due: Instant,
    destination: Destination,
    payload: Bytes,
}

impl Overdrafts {
    /// Notes the timers, exits and drained connections of a step of the node `me`.
    pub(super) fn on_step(&mut self, step: &Step<'_>, me: NodeId) {
        if let Happened::Drained(id) | Happened::Closed(id) = step.happened {
            self.bytes.retain(|(connection, _), _| *connection != id);
        }
        match step.told {
            Some(Event::Process { process, act }) => self.on_act(step.now, *process, act, me),
            Some(Event::Command { command: Command::CancelTimer(timer), .. }) => {
                self.timers.remove(timer);
            }
            _ => {}
        }
    }

    /// Forgets the timers that have fired in a step, also if their messages were queued or lost.
    pub(super) fn after_step(&mut self, step: &Step<'_>) {
        self.timers.retain(|_, timer| step.wake_at.is_some_and(|(at, _)| at <= timer.due));
    }

    fn on_act(&mut self, now: Instant, owner: Serial, act: &ProcessAct, me: NodeId) {
        let (number, due, target, payload) = match act {
            ProcessAct::SendAfter { number, after, target, payload } => {
                (number, now + *after, target, payload)
            }
            ProcessAct::SendAt { number, at, target, payload } => {
                (number, now.max(*at), target, payload)
            }
            ProcessAct::CancelTimer { number } => {
                self.timers.remove(&TimerId { owner, number: *number });
                return;
            }
            ProcessAct::Ended(reason) => {
                self.awaited_crash.take_if(|_| !reason.is_orderly());
                return self.forget_timers(owner);
            }
            _ => return,
        };
        if target.node() != me {
            let timer = PendingTimer {
                due,
                destination: Destination::of(target),
                payload: payload.clone(),
            };
            self.timers.insert(TimerId { owner, number: *number }, timer);
        }
    }

    fn forget_timers(&mut self, process: Serial) {
        self.timers.retain(|timer, _| timer.owner != process);
    }

    /// Handles an action of the node. Returns whether it sends a message that may pass backpressure,
    /// and counts that message if its connection is congested.
    pub(super) fn on_action(
        &mut self,
        step: &Step<'_>,
        action: &Action,
        is_congested: bool,
    ) -> bool {
        let (connection, destination, payload) = match action {
            Action::Send { connection, frame: Frame::App { destination, payload } } => {
                (*connection, destination, payload)
            }
            Action::End { process, .. } => {
                self.forget_timers(*process);
                return false;
            }
            _ => return false,
        };

        let is_detached = match step.told {
            None => {
                step.happened == Happened::Wake && self.take_timer(step.now, destination, payload)
            }
            Some(Event::SendFrom { sender: Sender::Detached, send, .. }) => send.payload == payload,
            Some(Event::Command { ticket: HOST_TICKET, command: Command::Send(send) })
                if is_congested && send.payload == payload =>
            {
                self.awaited_crash.get_or_insert((step.now, connection));
                true
            }
            Some(_) => false,
        };
        is_detached && (!is_congested || self.add(connection, destination, payload.len()))
    }

    /// The connection that an actor has overfilled before `now`, although it had not crashed.
    pub(super) fn take_flooded(&mut self, now: Instant) -> Option<ConnectionId> {
        self.awaited_crash.take_if(|(at, _)| *at < now).map(|(_, connection)| connection)
    }

    /// Removes a due timer with this message, so that each timer exempts only one.
    fn take_timer(&mut self, now: Instant, destination: &Destination, payload: &Bytes) -> bool {
        let sends = |it: &PendingTimer| {
            it.due <= now && it.destination == *destination && it.payload == payload
        };
        let timer = self.timers.iter().find(|(_, it)| sends(it)).map(|(id, _)| *id);
        timer.is_some_and(|timer| self.timers.remove(&timer).is_some())
    }

    /// Counts a message, and returns whether it is within the bounds.
    fn add(&mut self, connection: ConnectionId, destination: &Destination, len: usize) -> bool {
        let node_bytes: usize = self.bytes.values().sum();
        let bytes = self.bytes.entry((connection, ReceiverId::of(destination))).or_default();
        let is_within_bounds = *bytes < MAX_RECEIVER_BYTES && node_bytes < MAX_NODE_BYTES;
        *bytes += MESSAGE_OVERHEAD + len;
        is_within_bounds
    }
}
