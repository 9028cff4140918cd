//! Queues calls, casts and signals for a member that is about to connect, and for a lane that is
//! being dialed. `connections/awaited.rs` decides when these waits begin and end.
//!
//! They share the queue of sessions on demand, but not its policy:
//!
//! - An entry waits only for its own lane, and nothing waits for a lane that is open.
//! - An entry that cannot be sent fails as it would have failed at once.
//! - An actor's plain message is queued like a cast, because its sender gets no result. Other plain
//!   messages, and the traffic of the library's own processes, are not queued.
//! - A full queue applies no backpressure, because the member may be dead. A further cast is
//!   dropped. A further signal or plain message ends the wait, so that monitors report the loss.
//! - A signal does not need its lane, because it can take a detour. So during a session it waits
//!   only if it could overtake something in the queue.

use super::{Entry, Node, Parts};
use crate::connections::Need;
use crate::interface::{Answer, Context, Lane, Notification, Routes, Send};
use crate::messaging::fast_path::SendPath;
use crate::processes::envelope::as_cast;
use crate::types::{ChannelId, CommandError, NodeId, Serial};

/// The bytes in the queue of a node at which a further signal ends the wait.
const MAX_BYTES_WITH_SIGNALS: usize = 4 << 20;

impl Node {
    /// Takes the number of casts that were dropped after they had waited for a member to connect.
    /// A driver adds it to its own count of lost casts.
    #[doc(hidden)]
    pub fn take_lost_casts(&mut self) -> u64 {
        self.optional.get_mut().map_or(0, |parts| core::mem::take(&mut parts.waiting.lost_casts))
    }

    /// Names the actor that sends the next `Command::Send` with the host's ticket, or `None` for a
    /// task's cast. For drivers.
    #[doc(hidden)]
    #[inline]
    pub fn set_sender(&mut self, actor: Option<Serial>) {
        if let Some(parts) = self.optional.get_mut() {
            parts.waiting.sender = actor;
        }
    }
}

impl Entry {
    pub(super) fn awaits_lane(&self, routes: &Routes, node: NodeId) -> bool {
        let lane = match self {
            Self::Message(send) | Self::Cast(send) => {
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
    /// See [`Node::set_sender`].
    pub(in crate::node) fn sender(&self) -> Option<Serial> {
        self.optional.get()?.waiting.sender
    }

    /// Sends a message of a process. If its node is about to connect, queues a cast, or any message
    /// of an application's actor.
    pub(in crate::node) fn send_for_process(
        &mut self,
        cx: &mut Context<'_>,
        actor: Option<Serial>,
        send: Send,
    ) -> Result<Answer, CommandError> {
        let to = send.to;
        let path = || SendPath::of(cx.me.instance.node, to, send.channel, &cx.config.channels);
        let is_cast = || as_cast(&send.payload).is_some();
        let is_of_application =
            |actor| self.optional.get().is_some_and(|it| !it.processes.is_of_library(actor));
        let can_queue = cx.routes.is_connecting(to)
            && send.may_be_queued()
            && (is_cast() || actor.is_some_and(is_of_application))
            && path() == Ok(SendPath::Lane);
        if !can_queue {
            return self.send(cx, send);
        }

        let result = self.send(cx, send.clone());
        if !result.as_ref().is_err_and(CommandError::lacks_session) {
            return result;
        }
        if !self.optional.get_or_create(cx).waiting.has_room_for_cast(to) {
            // The actor may wait for a reply until its monitor fires.
            if !is_cast() {
                self.transport.connections.end_waits(cx, to);
            }
            return result;
        }
        self.wait(cx, to, Entry::Cast(send), Need::Required);
        Ok(Answer::Done)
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

    pub(super) fn on_casts_lost(&mut self, cx: &mut Context<'_>, node: NodeId, count: u64) {
        self.optional.get_or_create(cx).waiting.lost_casts += count;
        cx.notify(Notification::MessagesDropped { node, count });
    }
}
