//! The event loop's batched handling of broadcasts: into the core, and out to subscribers.

use std::sync::Arc;

use partisan_proto::Event;
use partisan_proto::driver::queues::Pace;
use partisan_proto::driver::queues::SubscriberState;
use partisan_proto::interface::Delivery;
use partisan_proto::types::{ConnectionId, HandlerId, LossCause};
use partisan_proto::wire::{BroadcastMessage, Decoded, Destination, Frame, Frames};

use crate::driver::Driver;
use crate::driver::connections::PeerLane;
use crate::driver::event_loop::EventLoop;

impl EventLoop {
    /// Passes a run of received broadcasts to the core. A malformed one closes the connection.
    pub(crate) fn on_broadcast_run(
        &mut self,
        connection: ConnectionId,
        frames: Frames,
        count: usize,
    ) {
        let mut messages = Vec::with_capacity(count);
        let mut malformed = None;
        for decoded in frames {
            match decoded {
                Ok(Decoded::Frame(Frame::Broadcast(message))) => messages.push(message),
                Ok(_) => {}
                Err(error) => malformed = Some(error),
            }
        }
        self.core.receive_broadcasts(self.now, connection, &messages, &mut self.out);
        if let Some(error) = malformed {
            self.on_malformed(connection, error);
        }
    }

    /// Publishes the pace that senders of broadcasts follow until the next turn.
    pub(crate) fn publish_pace(&mut self) {
        let pace = self.core.broadcast_pace(self.now);
        let was_paced = std::mem::replace(&mut self.is_paced, matches!(pace, Pace::Burst(_)));
        if was_paced || self.is_paced {
            self.driver.bursts.publish(pace);
        }
    }

    /// Tells the core which subscribers hold senders back, while any is full.
    pub(crate) fn report_subscribers(&mut self) {
        let config = &self.driver.config.broadcast;
        self.full_handlers.retain(|handler| {
            let (state, backlog) = self.driver.subscriptions.state(*handler, self.now, config);
            let event = Event::SubscriberState { handler: *handler, state, backlog: Some(backlog) };
            self.core.handle(self.now, event, &mut self.out);
            state != SubscriberState::Ready
        });
    }

    /// Tells the subscribed streams and processes of broadcasts that never reached this node.
    pub(crate) fn report_missed(&self, handler: HandlerId, count: u64) {
        self.driver.subscriptions.add_missed(handler, count);
        for process in self.core.broadcast_subscribers(handler) {
            let mailbox = self.driver.mailboxes.find(&Destination::Process(process));
            mailbox.inspect(|mailbox| mailbox.report_missed(handler, count));
        }
    }

    /// Buffers a broadcast for [`EventLoop::deliver_broadcasts`]. The buffer holds broadcasts of
    /// one handler only, so a change of handler flushes it first.
    pub(crate) fn buffer_broadcast(&mut self, message: Arc<BroadcastMessage>) {
        if self
            .broadcasts
            .last()
            .is_some_and(|last| last.target_handler() != message.target_handler())
        {
            self.deliver_broadcasts();
        }
        self.broadcasts.push(message);
    }

    /// Delivers the buffered broadcasts to the subscribed streams and processes. Never waits: a
    /// process whose mailbox is full misses the broadcast, and is told so.
    pub(crate) fn deliver_broadcasts(&mut self) {
        let Some(first) = self.broadcasts.first() else { return };
        let Driver { subscriptions, mailboxes, config, losses, .. } = &*self.driver;
        // All buffered broadcasts have the same handler, so the first stands for all.
        let has_process = self.core.broadcast_deliveries(first).next().is_some();
        let handler = first.target_handler();

        if has_process {
            for message in &self.broadcasts {
                for delivery in self.core.broadcast_deliveries(message) {
                    let Delivery { from, channel, destination, payload, .. } = delivery;
                    let lane = PeerLane::local(from, channel);
                    if let Err(full) = mailboxes.deliver_local(lane, &destination, payload) {
                        full.report_missed(handler, 1);
                        losses.record(LossCause::FullProcess, 1);
                    }
                }
            }
        }

        let count = self.broadcasts.iter().map(|message| message.message_count() as u64).sum();
        let messages = self.broadcasts.drain(..);
        match subscriptions.deliver(handler, messages, self.now, &config.broadcast) {
            None => self.core.on_no_subscription(handler, count),
            Some(SubscriberState::Ready) => {}
            Some(_) => _ = self.full_handlers.insert(handler),
        }
    }
}
