//! Originating broadcasts: single messages and bursts.
//!
//! A multi-threaded driver would have to pass each broadcast to its event loop and wait
//! for the reply, which costs more than the broadcast itself. But the node does not change between
//! two iterations of the loop. So after an iteration it can hand out the next message IDs and
//! confirm that it has capacity, and senders fill a [`Burst`] without involving the node. The cost
//! is that local subscribers may receive a message only after the send call has returned. Bursts
//! begin only after [`MIN_STREAK`] broadcasts in quick succession.

use alloc::sync::Arc;

use super::control::is_control;
use super::engine::Engine;
use super::run::{Run, id_after, last_id, message_count, unbatched};
use super::status::TICK;
use crate::config::Config;
use crate::interface::{Action, Broadcast, Context, Routes};
use crate::types::{
    Bounded, CommandError, Duration, HandlerId, Instance, Instant, MessageId, NodeId,
};
use crate::wire::{
    Announcement, BatchBuilder, BroadcastMessage, ControlMessage, MAX_BATCH_BYTES,
    MAX_BATCH_MESSAGES, MAX_BROADCAST_HEADER, MAX_KEY, PlumtreeMessage,
};

/// Bursts start after this many broadcasts for one handler, each within [`MAX_GAP`] of the one before.
const MIN_STREAK: usize = 16;
const MAX_GAP: Duration = Duration::from_millis(50);
/// A burst is full at this many messages, or at this many bytes of its batch.
const MAX_BURST_MESSAGES: usize = MAX_BATCH_MESSAGES;
const MAX_BURST_BYTES: usize = 48 << 10;
/// The longest payload in a burst, in bytes.
const MAX_BURST_PAYLOAD: usize = 8 << 10;
const _: () =
    assert!(MAX_BURST_BYTES + MAX_BROADCAST_HEADER + MAX_BURST_PAYLOAD <= MAX_BATCH_BYTES);
/// An origin before 0.1.6 expects an IHAVE for each of its sequence numbers that is a multiple of this.
const ACK_EVERY: u64 = 512;

/// How the next broadcasts of a node should be sent, as returned by
/// [`Node::broadcast_pace`](crate::Node::broadcast_pace).
#[derive(Debug)]
#[non_exhaustive]
pub enum Pace {
    /// One by one, with [`Command::Broadcast`](crate::Command::Broadcast).
    Single,
    /// One by one, or together in this burst.
    Burst(Burst),
    /// Later, because another broadcast like the last one would be refused (backpressure). A driver
    /// may also treat this as `Single`, and retry a refused command at
    /// [`Notification::BroadcastsWritable`](crate::Notification::BroadcastsWritable).
    Wait {
        /// The node that is the bottleneck.
        node: NodeId,
        /// When to check again at the latest. Any event may end the wait.
        until: Instant,
    },
}

/// A series of broadcasts for one handler, which assigns message IDs without access to the node.
///
/// The IDs are valid only if the driver passes the burst to
/// [`Node::send_burst`](crate::Node::send_burst) before any other command, frame or timer.
#[derive(Debug)]
pub struct Burst {
    handler: HandlerId,
    first: MessageId,
    max_payload: usize,
    contents: BatchBuilder,
}

impl Burst {
    /// Whether a broadcast meets this burst's handler and size limits. If not, send it as a
    /// command, which also returns an error if the broadcast is invalid.
    #[must_use]
    pub fn fits(&self, Broadcast { handler, key, payload }: &Broadcast) -> bool {
        *handler == self.handler && key.len() <= MAX_KEY && payload.len() <= self.max_payload
    }

    /// Whether no message was added.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.contents.len() == 0
    }

    /// Adds a broadcast, and returns its identifier.
    ///
    /// # Errors
    /// The broadcast itself, if it does not [fit](Self::fits) or the burst is full.
    pub fn add(&mut self, broadcast: Broadcast) -> Result<MessageId, Broadcast> {
        let count = self.contents.len();
        if count >= MAX_BURST_MESSAGES
            || self.contents.bytes() >= MAX_BURST_BYTES
            || !self.fits(&broadcast)
        {
            return Err(broadcast);
        }
        self.contents.push(&broadcast.key, &broadcast.payload);
        Ok(id_after(self.first, count))
    }
}

/// Tracks this node's broadcasts in quick succession, to decide on bursts.
#[derive(Debug, Default, Hash)]
pub(super) struct Streak {
    /// The handler of the last one, and its time.
    last: Option<(HandlerId, Instant)>,
    /// How many of the latest broadcasts were for that handler, up to [`MIN_STREAK`].
    count: usize,
}

impl Streak {
    /// The handler of the last broadcast, if a broadcast at `now` would continue the streak.
    fn handler(&self, now: Instant) -> Option<HandlerId> {
        self.last.filter(|(_, at)| now.since(*at) <= MAX_GAP).map(|(handler, _)| handler)
    }

    fn on_sent(&mut self, now: Instant, handler: HandlerId, count: usize) {
        let before = if self.handler(now) == Some(handler) { self.count } else { 0 };
        self.count = MIN_STREAK.min(before + count);
        self.last = Some((handler, now));
    }
}

impl Engine {
    /// Broadcasts a message of the application.
    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        Broadcast { handler, key, payload }: Broadcast,
    ) -> Result<MessageId, CommandError> {
        let found = self.handlers.get(handler).ok_or(CommandError::UnknownHandler(handler))?;
        let stored = found.has_store();
        let limit = found.options.max_payload as usize;
        if key.len() > MAX_KEY {
            return Err(CommandError::KeyTooLong { bytes: key.len(), limit: MAX_KEY });
        }
        if payload.len() > limit {
            return Err(CommandError::BroadcastTooLarge { bytes: payload.len(), most: limit });
        }
        let own = self.has_ready_tree(cx) && !is_control(handler);
        let id = MessageId { origin: cx.me.instance, sequence: self.sequence + 1 };
        let message = BroadcastMessage { id, hops: 0, own, stored, handler, key, payload };
        let limit = cx.config.connections.max_frame as usize;
        if message.frame_len() > limit {
            return Err(CommandError::PayloadTooLarge { bytes: message.frame_len(), most: limit });
        }
        self.admit(cx, handler)?;
        let message = self.send_directly(cx, message);
        self.originate(cx, &[Arc::new(message)]);
        Ok(id)
    }

    /// Broadcasts the messages of a burst, as one run.
    pub(super) fn send_burst(&mut self, cx: &mut Context<'_>, burst: Burst) {
        if burst.is_empty() {
            return;
        }
        let first = MessageId { origin: cx.me.instance, sequence: self.sequence + 1 };
        let batch = burst.contents.finish(first, burst.handler, self.has_ready_tree(cx));
        if cx.routes.has_broadcast_batches && batch.message_count() > 1 {
            self.originate(cx, &[Arc::new(batch)]);
        } else {
            self.originate(cx, &unbatched(&batch));
        }
    }

    /// Broadcasts a run that has this node's next sequence numbers.
    fn originate(&mut self, cx: &mut Context<'_>, run: &Run) {
        let handler = run[0].target_handler();
        let count = message_count(run);
        self.sequence += count as u64;
        self.counters.sent += count as u64;
        self.record_run(cx, run, None);
        // A handler with a store gets no local delivery.
        if !run[0].stored
            && self.handlers.get(handler).is_some_and(|it| it.options.deliver_to_sender)
        {
            self.counters.delivered += count as u64;
            run.iter().for_each(|message| cx.act(Action::DeliverBroadcast(message.clone())));
        }
        self.forward_own_run(cx, run);
        match is_control(handler) {
            true => self.repair_tree_after_control(cx, &run[0]),
            false => self.maintain_trees_after_send(cx, handler),
        }
        self.streak.on_sent(cx.now, handler, count);
    }

    /// Decides how the next broadcasts should be sent: singly, in a burst, or after a wait.
    pub(super) fn pace(
        &self,
        now: Instant,
        me: Instance,
        config: &Config,
        routes: &Routes,
    ) -> Pace {
        let handler = self.streak.handler(now).filter(|_| self.streak.count >= MIN_STREAK);
        let Some(handler) = handler.and_then(|id| self.handlers.get(id)) else {
            return Pace::Single;
        };
        if let Some(node) = self.bottleneck(me, config, routes, handler.id) {
            return Pace::Wait { node, until: now + TICK };
        }
        // A burst is sent as one unit, for one handler. That rules out a handler with a store,
        // which validates each message, and control broadcasts, which are routed individually.
        if handler.has_store() || is_control(handler.id) {
            return Pace::Single;
        }
        let first = MessageId { origin: me, sequence: self.sequence + 1 };
        let max_frame_payload =
            (config.connections.max_frame as usize).saturating_sub(1 + MAX_BROADCAST_HEADER);
        let max_payload =
            MAX_BURST_PAYLOAD.min(max_frame_payload).min(handler.options.max_payload as usize);
        Pace::Burst(Burst {
            handler: handler.id,
            first,
            max_payload,
            contents: BatchBuilder::default(),
        })
    }

    /// Acknowledges a run to an origin before 0.1.6, which otherwise limits itself to 100,000 messages
    /// per second.
    pub(super) fn acknowledge_by_ihave(cx: &mut Context<'_>, run: &Run) {
        let BroadcastMessage { id: first, hops, own, .. } = *run[0];
        let sequence = last_id(run).sequence / ACK_EVERY * ACK_EVERY;
        if sequence >= first.sequence {
            let id = MessageId { sequence, ..first };
            let list = Bounded::from_first([Announcement { id, hops, own, subject: None }]);
            cx.send(id.origin.node, ControlMessage::Plumtree(PlumtreeMessage::IHave(list)));
        }
    }
}
