//! A forwarder's reorder buffer.
//!
//! Relayed publications overtake each other when the route changes, and direct ones overtake them
//! when a session opens. So a jump in the sequence numbers counts as a loss only after a timeout.

use bytes::Bytes;

use super::messages::{FeedPath, Run, Stamp};
use super::progress::RELAY_TIMEOUT;
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;
use crate::types::{ChannelId, Instant, NodeId};

/// Beyond this many bytes, the forwarder stops waiting for the missing publications.
pub(super) const MAX_REORDER_BYTES: usize = 2 << 20;
/// The fixed cost of an entry, in bytes.
const OVERHEAD: usize = 512;

/// The feed, the sequence number, and `false` for a watermark, which precedes the publication with
/// the same number.
type Position = (u64, u64, bool);

#[derive(Debug, Default)]
pub(super) struct ReorderBuffer {
    /// The entries of each feed, with their deadlines.
    feeds: OrderedMap<(Run, FeedPath), OrderedMap<Position, (Instant, Early)>>,
    bytes: usize,
    /// The number and the deadline of the pending timer.
    timer: Option<(u64, Instant)>,
    /// Entries with deadlines up to this time have timed out. It advances when a timer fires, and
    /// not with the clock, because the missing publication may be in the mailbox ahead of that
    /// timer.
    expired: Instant,
}

/// A publication or a watermark that has arrived before its predecessor.
#[derive(Debug)]
pub(super) struct Early {
    pub(super) from: (NodeId, ChannelId),
    pub(super) stamp: Stamp,
    /// `None` for a watermark.
    pub(super) event: Option<Bytes>,
}

impl ReorderBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.feeds.is_empty()
    }

    pub(super) fn insert(&mut self, cx: &ActorContext<'_>, early: Early) {
        let Stamp { run, path, feed, number } = early.stamp;
        let position = (feed, number, early.event.is_some());
        self.feeds.entry((run, path)).or_default().entry(position).or_insert_with(|| {
            self.bytes += early.size();
            (cx.now() + cx.rtt().scale(RELAY_TIMEOUT), early)
        });
    }

    /// Removes the first entry of a feed, if it is no longer early or cannot wait any longer.
    pub(super) fn pop(&mut self, is_early: impl Fn(Stamp) -> bool) -> Option<Early> {
        let is_full = self.bytes > MAX_REORDER_BYTES;
        let is_due = |(deadline, early): &(Instant, Early)| {
            is_full || *deadline <= self.expired || !is_early(early.stamp)
        };
        let entries = self.feeds.values_mut().find(|it| it.values().next().is_some_and(is_due))?;
        let (_, (_, early)) = entries.pop_first()?;
        if entries.is_empty() {
            self.feeds.remove(&(early.stamp.run, early.stamp.path));
        }
        self.bytes -= early.size();
        Some(early)
    }

    /// Sets a timer for the earliest deadline among the first entries of the feeds, unless one is
    /// pending.
    pub(super) fn set_timer(&mut self, cx: &mut ActorContext<'_>) {
        let first = self.feeds.values().filter_map(|entries| entries.values().next());
        if self.timer.is_none()
            && let Some(deadline) = first.map(|(deadline, _)| *deadline).min()
        {
            let number = cx.send_after(deadline.since(cx.now()), cx.me(), Bytes::new());
            self.timer = Some((number, deadline));
        }
    }

    /// Lets entries time out if `number` is this buffer's timer. While the forwarder is blocked,
    /// timers bypass its mailbox, where the missing publication may be waiting. Then nothing times
    /// out.
    pub(super) fn on_timer(&mut self, number: u64, is_blocked: bool) {
        if let Some((_, deadline)) = self.timer.take_if(|(own, _)| *own == number)
            && !is_blocked
        {
            self.expired = deadline;
        }
    }
}

impl Early {
    fn size(&self) -> usize {
        OVERHEAD + self.event.as_ref().map_or(0, Bytes::len)
    }
}
