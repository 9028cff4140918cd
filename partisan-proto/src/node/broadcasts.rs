//! What a driver can do for broadcasts beyond events: flow control for senders, and batch
//! processing, which avoids most of the per-message overhead. All of it is optional.

use alloc::sync::Arc;

use super::Node;
use crate::interface::Outbox;
use crate::messaging::broadcast::{BroadcastFlow, Burst, Pace};
use crate::types::log::trace;
use crate::types::{ConnectionId, HandlerId, Instant, LossCause};
use crate::wire::{ADDRESS_HANDLER_ID, BroadcastMessage, Frame, ProcessAt};

impl Node {
    /// Whether neighbors still need broadcasts from this node. A graceful shutdown waits for that, as for
    /// [`Node::has_unsent_calls`].
    #[must_use]
    pub fn has_unsent_broadcasts(&self) -> bool {
        self.broadcast.unsent(self.me.instance, &self.routes) > 0
    }

    /// Which node holds this node's broadcasts back, and which ones it skips.
    #[must_use]
    pub fn broadcast_flow(&self) -> BroadcastFlow {
        self.broadcast.flow(self.me.instance.node)
    }

    /// The processes that subscribe to a handler.
    pub fn broadcast_subscribers(&self, handler: HandlerId) -> impl Iterator<Item = ProcessAt> {
        self.optional.get().into_iter().flat_map(move |parts| parts.processes.listeners(handler))
    }

    /// Records that the driver has no subscription of its own for these broadcasts.
    #[doc(hidden)]
    pub fn on_no_subscription(&self, handler: HandlerId, count: u64) {
        if self.broadcast_subscribers(handler).next().is_none()
            && !self.broadcast.is_of_library(handler)
        {
            self.losses.record(LossCause::NoSubscriber, count);
        }
    }

    /// Handles consecutive broadcasts from one connection. This is equivalent to an
    /// [`Event::Received`](crate::Event::Received) for each of them.
    pub fn receive_broadcasts(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        messages: &[Arc<BroadcastMessage>],
        out: &mut Outbox,
    ) {
        // Validate only one frame, if possible not an address broadcast: a connection that allows
        // any other handler allows all of them.
        let non_address =
            messages.iter().find(|message| message.target_handler() != ADDRESS_HANDLER_ID);
        let Some(sample) = non_address.or_else(|| messages.first()) else { return };

        self.now = self.now.max(now);
        self.run(out, None, |parts, cx| {
            let sample = Frame::Broadcast(sample.clone());
            if let Some((source, _)) =
                parts.transport.connections.on_received(cx, connection, sample)
            {
                trace!(
                    cx,
                    "event",
                    kind = "Broadcasts",
                    peer = source.peer,
                    count = messages.len()
                );
                parts.broadcast.receive_messages(cx, source.peer, messages);
            }
        });
        out.wake_at = self.timers.next();
    }

    /// Returns how this node's next broadcasts should be sent. The result is valid until the next
    /// command, frame or timer.
    #[must_use]
    pub fn broadcast_pace(&self, now: Instant) -> Pace {
        self.broadcast.pace(self.now.max(now), self.me.instance, &self.config, &self.routes)
    }

    /// Broadcasts the messages that senders have added to a burst of [`Node::broadcast_pace`].
    ///
    /// Call it before any other command, frame or timer. Otherwise the messages may get other
    /// identifiers than [`Burst::add`] returned.
    pub fn send_burst(&mut self, now: Instant, burst: Burst, out: &mut Outbox) {
        self.now = self.now.max(now);
        self.run(out, None, |parts, cx| {
            trace!(cx, "event", kind = "Burst");
            parts.broadcast.send_burst(cx, burst);
        });
        out.wake_at = self.timers.next();
    }
}
