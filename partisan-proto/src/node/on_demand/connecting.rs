//! Queues calls, casts and signals for a member that is about to connect, and for a lane that is
//! being dialed. `connections/awaited.rs` decides when these waits begin and end.
//!
//! They share the queue of sessions on demand, but not its policy:
//!
//! - An entry waits only for its own lane, and nothing waits for a lane that is open.
//! - An entry that cannot be sent fails as it would have failed at once.
//! - [`Sender`] decides which messages are queued.
//! - A full queue applies backpressure only to a [`Sender::WaitingProcess`], because the member may be
//!   dead. Any other message is dropped, which fails monitors, links and later calls: see
//!   [`Node::send_from`]. A further signal, or plain message of an actor, ends the whole wait.
//! - A signal does not need its lane, because it can take a detour. So during a session it waits
//!   only if it could overtake something in the queue.

use super::{Entry, Node, Parts};
use crate::connections::Need;
use crate::interface::{
    Answer, Command, Context, Event, Lane, Notification, Outbox, Receivers, Routes, Send,
};
use crate::messaging::fast_path::SendPath;
use crate::processes::Losses;
use crate::processes::host::Sender;
use crate::types::{ChannelId, CommandError, Instant, NodeId, Serial, Ticket, log};
use crate::wire::Destination;

/// The bytes in the queue of a node at which a further signal ends the wait.
const MAX_BYTES_WITH_SIGNALS: usize = 4 << 20;
/// How many lost destinations of one node fire their monitors and links at once. Each takes a pass over all of
/// those, so further ones fire together when the wait ends.
const MAX_PROMPT_LOSSES: usize = 1_024;

impl Node {
    /// Takes the number of casts that were dropped after they had waited for a member to connect.
    /// A driver adds it to its own count of lost casts.
    #[doc(hidden)]
    pub fn take_lost_casts(&mut self) -> u64 {
        self.optional.get_mut().map_or(0, |parts| core::mem::take(&mut parts.waiting.lost_casts))
    }

    /// Like [`Node::handle_with`] for a [`Command::Send`], but queues the message for a member that
    /// is about to connect, if its [`Sender`] allows that.
    ///
    /// If such a message is dropped, the monitors and waiting links of its destination fire, and
    /// calls to that destination fail for the rest of the wait. A [`Sender::Process`] that finds
    /// the queue full gets the error instead, and only its own monitors and link fire. A
    /// [`Sender::WaitingProcess`] gets `QueueFull`, and nothing fires yet.
    pub fn send_from(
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
            let result = match cx.me.stopping {
                true => Err(CommandError::Stopping),
                false => parts.send_from(cx, sender, send),
            };
            cx.reply(ticket, result);
        });
        out.wake_at = self.timers.next();
    }

    /// Reports that a [`Sender::WaitingProcess`] has given up a message for which the queue was full. That fires
    /// the monitors of the process at that node, and its link to the destination.
    pub fn on_send_abandoned(
        &mut self,
        now: Instant,
        process: Serial,
        to: NodeId,
        destination: &Destination,
        out: &mut Outbox,
    ) {
        self.now = self.now.max(now);
        self.run(out, None, |parts, cx| {
            let processes = parts.optional.processes(cx);
            processes.fail_sender(cx, &mut parts.transport, process, to, destination);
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
    /// See [`Node::send_from`].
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

        if !self.optional.get_or_create(cx).waiting.has_room_for_cast(to, sender.quota(&send)) {
            if let Sender::WaitingProcess(_) = sender {
                return Err(CommandError::QueueFull(to));
            }
            self.on_overflow(cx, sender, &send);
            return result;
        }
        self.wait(cx, to, Entry::Cast(send, sender), Need::Required);
        Ok(Answer::Done)
    }

    /// Reports the loss of a message that does not fit into its queue.
    fn on_overflow(&mut self, cx: &mut Context<'_>, sender: Sender, send: &Send) {
        let Send { to, ref destination, .. } = *send;
        let parts = self.optional.get_or_create(cx);
        if let Sender::Process(process) = sender {
            return parts.processes.fail_sender(cx, &mut self.transport, process, to, destination);
        }
        if sender.watcher(send).is_some()
            || !cx.routes.add_loss(to, destination, sender.quota(send))
        {
            return self.transport.connections.end_waits(cx, to);
        }

        if cx.routes.loss_count(to) > MAX_PROMPT_LOSSES && parts.waiting.queues.contains_key(&to) {
            return parts.waiting.unreported.entry(to).or_default().add_destination(destination);
        }

        let mut losses = Losses::default();
        losses.add_destination(destination);
        parts.processes.fail_monitors(cx, &mut self.transport, to, &losses);
        parts.processes.fail_links(cx, &mut self.transport, parts.waiting.links(to), &losses);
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
        cx.routes.forget_losses_unless_awaited(node);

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

    pub(super) fn on_casts_lost(&mut self, cx: &mut Context<'_>, node: NodeId, count: u64) {
        self.optional.get_or_create(cx).waiting.lost_casts += count;
        cx.notify(Notification::MessagesDropped { node, count });
    }
}
