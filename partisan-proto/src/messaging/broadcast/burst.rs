//! Bursts: broadcasts of this node that a driver collects without calling it.
//!
//! A multi-threaded driver would have to pass each broadcast to its event loop and wait
//! for the reply, which costs more than the broadcast itself. But the node does not change between
//! two iterations of the loop. So after an iteration it can hand out the next message IDs and
//! confirm that it has capacity, and senders fill a [`Burst`] without involving the node. The cost
//! is that local subscribers may receive a message only after the send call has returned. Bursts
//! begin only after [`MIN_STREAK`] broadcasts in quick succession.

use super::handlers::Handler;
use super::log::SHARED_OVERHEAD;
use super::run::id_after;
use crate::config::Config;
use crate::interface::Broadcast;
use crate::types::{Duration, HandlerId, Instant, MessageId, NodeId};
use crate::wire::{
    BatchBuilder, BroadcastMessage, MAX_BATCH_BYTES, MAX_BATCH_MESSAGES, MAX_BROADCAST_HEADER,
    MAX_KEY,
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
    /// The weight at which the burst is full.
    credit: u64,
    contents: BatchBuilder,
}

impl Burst {
    pub(super) fn new(config: &Config, handler: &Handler, first: MessageId, credit: u64) -> Self {
        let max_frame_payload =
            (config.connections.max_frame as usize).saturating_sub(1 + MAX_BROADCAST_HEADER);
        let max_payload =
            MAX_BURST_PAYLOAD.min(max_frame_payload).min(handler.options.max_payload as usize);
        Self { handler: handler.id, first, max_payload, credit, contents: BatchBuilder::default() }
    }

    pub(super) fn into_batch(self, first: MessageId, own: bool) -> BroadcastMessage {
        self.contents.finish(first, self.handler, own)
    }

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
            || self.contents.bytes() as u64 + count as u64 * SHARED_OVERHEAD > self.credit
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

    /// The handler whose streak is long enough for a burst.
    pub(super) fn bursting(&self, now: Instant) -> Option<HandlerId> {
        self.handler(now).filter(|_| self.count >= MIN_STREAK)
    }

    pub(super) fn on_sent(&mut self, now: Instant, handler: HandlerId, count: usize) {
        let before = if self.handler(now) == Some(handler) { self.count } else { 0 };
        self.count = MIN_STREAK.min(before + count);
        self.last = Some((handler, now));
    }
}
