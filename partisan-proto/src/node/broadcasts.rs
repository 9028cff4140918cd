//! Many broadcasts in one step. A driver needs none of this, but saves most of the work for each
//! message with it.

use alloc::sync::Arc;

use super::Node;
use crate::interface::Outbox;
use crate::messaging::broadcast::{Burst, Pace};
use crate::types::{ConnectionId, Instant};
use crate::wire::{BroadcastMessage, Frame};

impl Node {
    /// Handles broadcasts that have arrived one after the other on a connection. The effect is that of
    /// an [`Event::Received`](crate::Event::Received) for each of them.
    pub fn receive_broadcasts(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        messages: &[Arc<BroadcastMessage>],
        out: &mut Outbox,
    ) {
        let Some(first) = messages.first() else { return };
        self.now = self.now.max(now);
        self.run(out, None, |parts, cx| {
            // The connection judges all of them as it judges the first.
            let first = Frame::Broadcast(first.clone());
            if let Some((source, _)) = parts.transport.connections.received(cx, connection, first) {
                parts.broadcast.receive_messages(cx, source.peer, messages);
            }
        });
        out.wake_at = self.timers.next();
    }

    /// How the next broadcasts of this node should be sent. The answer holds until the next command,
    /// frame or timer.
    #[must_use]
    pub fn broadcast_pace(&self, now: Instant) -> Pace {
        self.broadcast.pace(self.now.max(now), self.me.instance, &self.config, &self.routes)
    }

    /// Broadcasts the messages that senders have added to a burst of [`Node::broadcast_pace`].
    pub fn send_burst(&mut self, now: Instant, burst: Burst, out: &mut Outbox) {
        self.now = self.now.max(now);
        self.run(out, None, |parts, cx| parts.broadcast.send_burst(cx, burst));
        out.wake_at = self.timers.next();
    }
}
