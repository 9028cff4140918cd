//! Queues calls, casts and signals for a member that is about to connect, and for a lane that is
//! being dialed. `connections/awaited.rs` decides when these waits begin and end.
//!
//! They share the queue of sessions on demand, but not its policy:
//!
//! - An entry waits only for its own lane, and nothing waits for a lane that is open.
//! - An entry that cannot be sent fails as it would have failed at once.
//! - [`Sender`] decides which messages are queued.
//! - A full queue applies backpressure to messages. Signals cannot wait, so too many of them end the
//!   whole wait.
//! - A signal does not need its lane, because it can take a detour. So during a session it waits
//!   only if it could overtake something in the queue.

use super::{Entry, Node, Parts};
use crate::connections::Need;
use crate::interface::{Answer, Command, Context, Event, Lane, Outbox, Receivers, Routes, Send};
use crate::messaging::fast_path::SendPath;
use crate::processes::host::Sender;
use crate::types::{ChannelId, CommandError, Instant, NodeId, Serial, Ticket, log};
use crate::wire::Destination;

/// The bytes in the queue of a node at which a further signal ends the wait.
const MAX_BYTES_WITH_SIGNALS: usize = 4 << 20;

impl Node {
    /// Handles what would be an [`Event::SendFrom`]. Each message of a host's actors takes this path,
    /// which saves the allocation of that event.
    pub(in crate::node) fn send_from(
        &mut self,
        now: Instant,
        ticket: Ticket,
        sender: Sender,
        send: Send,
        receivers: &dyn Receivers,
        out: &mut Outbox,
    ) {
        self.now = self.now.max(now);
        self.run(out, Some(receivers), |parts, cx| {
            if log::is_enabled() {
                let command = Command::Send(send.clone());
                parts.log_event(cx, &Event::Command { ticket, command });
            }
            parts.on_send_from(cx, ticket, sender, send);
        });
        out.wake_at = self.timers.next();
    }
}

impl Entry {
    pub(super) fn awaits_lane(&self, routes: &Routes, node: NodeId) -> bool {
        let lane = match self {
            Self::Message(send) | Self::Cast(send, _) => {
                Some(Lane { channel: send.channel, key: send.key })
            }
            Self::Signal(lane, _) => Some(lane.of_signals()),
            Self::Call(_, lane) | Self::Place(_, lane) => *lane,
            Self::Superseded(..) => None,
        };
        lane.is_some_and(|lane| routes.awaits_lane(node, lane))
    }
}

impl Parts<'_> {
    #[inline]
    pub(in crate::node) fn on_send_from(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        sender: Sender,
        send: Send,
    ) {
        let result = match cx.me.stopping {
            true => Err(CommandError::Stopping),
            false if sender == Sender::Detached => self.send_detached(cx, send),
            false => self.send_from(cx, sender, send),
        };
        cx.reply(ticket, result);
    }

    pub(in crate::node) fn on_send_abandoned(
        &mut self,
        cx: &mut Context<'_>,
        process: Serial,
        to: NodeId,
        destination: &Destination,
    ) {
        self.optional.processes(cx).fail_sender(cx, &mut self.transport, process, to, destination);
    }

    /// Sends a message, or queues it as [`Event::SendFrom`] describes.
    pub(in crate::node) fn send_from(
        &mut self,
        cx: &mut Context<'_>,
        sender: Sender,
        send: Send,
    ) -> Result<Answer, CommandError> {
        let to = send.to;
        if !cx.routes.is_connecting(to) {
            return self.send(cx, send);
        }

        let processes = self.optional.processes(cx);
        let sender = match sender {
            Sender::Actor(actor) if processes.is_of_library(actor) => Sender::Library,
            Sender::Process(process) | Sender::WaitingProcess(process)
                if !processes.is_watching(process, to, send.channel) =>
            {
                return self.send(cx, send);
            }
            sender => sender,
        };
        let path = SendPath::of(cx.me.instance.node, to, send.channel, &cx.config.channels);
        let can_queue = path == Ok(SendPath::Lane) && sender.may_queue(cx.routes, &send);
        let result = self.send(cx, send.clone());
        if !can_queue || !result.as_ref().is_err_and(CommandError::lacks_session) {
            return result;
        }

        let parts = self.optional.get_or_create(cx);
        match sender {
            _ if parts.waiting.has_room_for_cast(to) => {
                self.wait(cx, to, Entry::Cast(send, sender), Need::Required);
                Ok(Answer::Done)
            }
            Sender::Process(process) => {
                let transport = &mut self.transport;
                parts.processes.fail_sender(cx, transport, process, to, &send.destination);
                result
            }
            _ => Err(CommandError::QueueFull(to)),
        }
    }

    /// Handles an entry that has joined the queue of a node to wait for its lane.
    pub(super) fn on_queued(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let parts = self.optional.get_or_create(cx);
        parts.processes.set_has_queue(node, true);
        if let Some((queue, MAX_BYTES_WITH_SIGNALS..)) = parts.waiting.queues.get(&node)
            && let Some(Entry::Signal(..)) = queue.back()
        {
            self.transport.connections.end_waits(cx, node);
        }
    }

    /// Sends or fails what has waited for a lane of this channel, or for the whole session.
    pub(super) fn on_wait_ended(&mut self, cx: &mut Context<'_>, node: NodeId, channel: ChannelId) {
        // A session on demand that is opening flushes the queue itself.
        let Some(parts) = self.optional.get_mut().filter(|_| !cx.routes.is_paused(node)) else {
            return;
        };
        let has_queue = parts.waiting.queues.contains_key(&node);
        let has_failed = channel == ChannelId::MEMBERSHIP
            && cx.routes.session(node).is_none()
            && !cx.routes.is_connecting(node);

        // New senders now wait for a session on demand, and must not overtake the queue.
        if cx.routes.awaits_session(node) {
            if has_queue || (has_failed && parts.processes.needs_session(node)) {
                self.demand(cx, node, Need::Required);
            }
            return;
        }

        if has_failed {
            parts.processes.on_unreachable(cx, &mut self.transport, node);
        }
        if has_queue {
            self.release(cx, node);
        }
    }
}
