//! What a driver can do for broadcasts beyond events: flow control for subscribers and senders, and batch
//! processing, which avoids most of the per-message overhead. All of it is optional.

use alloc::sync::Arc;

use super::Node;
use crate::interface::{Outbox, SubscriberState};
use crate::messaging::broadcast::{BroadcastFlow, Burst, Pace};
use crate::processes::mailbox::Load;
use crate::types::log::{Variant, trace};
use crate::types::{ConnectionId, HandlerId, Instant};
use crate::wire::{ADDRESS_HANDLER_ID, BroadcastMessage, Frame, ProcessAt};

impl Node {
    /// Tells the node whether the local subscribers of a handler hold its senders back. Pass the greatest
    /// [`Subscription::state`] of the handler, after pushing broadcasts and after each turn until all are
    /// [ready](SubscriberState::Ready) again. A sender that has used up its window pauses until then, which
    /// [`Node::set_subscriber_backlog`] avoids.
    ///
    /// [`Subscription::state`]: crate::processes::mailbox::Subscription::state
    pub fn set_subscriber_state(
        &mut self,
        now: Instant,
        handler: HandlerId,
        state: SubscriberState,
        out: &mut Outbox,
    ) {
        self.now = self.now.max(now);
        self.run(out, None, |parts, cx| {
            trace!(cx, "event", kind = "SubscriberState", detail = Variant(&state));
            parts.broadcast.set_subscriber_state(cx, handler, state, None)
        });
        out.wake_at = self.timers.next();
    }

    /// Like [`Node::set_subscriber_state`], but the senders are paced evenly, by what the subscriber takes.
    /// `backlog` is the [`Subscription::backlog`] with the most messages, of the subscriptions in that state.
    /// Push all delivered broadcasts into the subscriptions before you call this.
    ///
    /// [`Subscription::backlog`]: crate::processes::mailbox::Subscription::backlog
    pub fn set_subscriber_backlog(
        &mut self,
        now: Instant,
        handler: HandlerId,
        state: SubscriberState,
        backlog: Load,
        out: &mut Outbox,
    ) {
        self.now = self.now.max(now);
        let unread = Some((backlog.messages, backlog.bytes));
        self.run(out, None, |parts, cx| {
            trace!(cx, "event", kind = "SubscriberState", detail = Variant(&state));
            parts.broadcast.set_subscriber_state(cx, handler, state, unread)
        });
        out.wake_at = self.timers.next();
    }

    /// Makes the node refuse broadcasts as soon as all its eager links have unsent ones, instead of
    /// accepting a whole cache of them. That suits a driver whose senders can wait, because little is left
    /// to send at a shutdown. Call it before the first event.
    pub const fn let_broadcasts_wait(&mut self) {
        self.broadcast.let_senders_wait();
    }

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

    /// Lets this node send, receive and deliver a burst of broadcasts as one
    /// [batch](BroadcastMessage::is_batch). Call it before the first event. To send batches, the
    /// driver must fill the bursts that [`Node::broadcast_pace`] offers after 16 broadcasts in
    /// quick succession, and pass them to [`Node::send_burst`].
    ///
    /// The driver then meets batches in [`Frame::Broadcast`] and in
    /// [`Action::DeliverBroadcast`](crate::Action::DeliverBroadcast). It can pass them unchanged to the
    /// codec, to a [`Subscription`](crate::processes::mailbox::Subscription) and to
    /// [`Node::broadcast_deliveries`]. For anything else, such as interposers, it must
    /// [unbatch](BroadcastMessage::unbatch) them. Peers that have not enabled batches get single
    /// messages.
    pub const fn enable_broadcast_batches(&mut self) {
        self.routes.has_broadcast_batches = true;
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
