//! The copies that wait for the reply of a node that only relays can reach.
//!
//! A relay floods the cluster with each copy for a dead node, so a burst waits until the node has
//! [replied](super::progress). The first copies wait here, so that their publisher can go on, and so
//! that they outlast a short pause of that node.
//!
//! The server sends them when the reply arrives. They may then wait in its output queue, where a
//! driver's later copies could overtake them. So those wait until the forwarders have confirmed them.

use alloc::collections::VecDeque;

use bytes::Bytes;

use super::audiences::{Receiver, send, send_watermark};
use super::messages::Stamp;
use super::progress::NODE_PATIENCE;
use super::{WhenFull, record};
use crate::interface::Lane;
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, ProcessId};

/// The most copies that are buffered for one node.
const MAX_COPIES: usize = 256;
/// The most bytes that are buffered for one node. They are sent at once, so they must fit into the
/// send queue of a relay. This is a quarter of its default size.
const MAX_BYTES: usize = 256 << 10;
/// How long a copy is kept at least.
const RETENTION: Duration = Duration::from_secs(5);

/// The buffer of each topic server that has one.
#[derive(Debug, Default)]
pub(super) struct RelayBuffers(OrderedMap<ProcessId, RelayBuffer>);

/// The copies for one node, in the order of their publications.
#[derive(Debug, Default)]
pub(super) struct RelayBuffer {
    copies: VecDeque<BufferedCopy>,
    bytes: usize,
    /// Whether a copy was for a subscriber with [`WhenFull::Wait`].
    has_waiting_subscriber: bool,
    /// The watermark that follows the sent copies of each of a driver's feeds, until it is confirmed.
    unconfirmed: OrderedMap<u64, u64>,
    /// When later copies stop waiting for those confirmations, which may be lost.
    confirm_by: Instant,
}

/// One node's copy of a publication.
#[derive(Debug)]
struct BufferedCopy {
    forwarder: ProcessId,
    lane: Lane,
    /// Its record. All copies of a long publication share the second part.
    parts: [Bytes; 2],
    since: Instant,
}

impl RelayBuffers {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, server: ProcessId) -> bool {
        self.0.contains_key(&server)
    }

    pub(super) fn has_copies(&self, server: ProcessId) -> bool {
        self.0.get(&server).is_some_and(|buffer| !buffer.copies.is_empty())
    }

    /// Whether a copy of this length fits into the buffer of a server.
    pub(super) fn has_room(&self, server: ProcessId, length: usize) -> bool {
        let (count, bytes) = self.0.get(&server).map_or((0, 0), |it| (it.copies.len(), it.bytes));
        count < MAX_COPIES && bytes + length <= MAX_BYTES
    }

    /// Whether a copy that a driver sends now could overtake an earlier one. The answer depends on
    /// the time alone in the end, so that a suspended server blocks no publisher for good.
    pub(super) fn could_overtake(&self, now: Instant, server: ProcessId) -> bool {
        self.0.get(&server).is_some_and(|buffer| {
            buffer.copies.back().is_some_and(|copy| !copy.is_old(now))
                || buffer.awaits_confirmation(now)
        })
    }

    /// Buffers the copy for a forwarder. The caller has checked that there is room.
    pub(super) fn push(&mut self, now: Instant, to: &Receiver, lane: Lane, parts: [Bytes; 2]) {
        let copy = BufferedCopy { forwarder: to.process(), lane, parts, since: now };
        let buffer = self.0.entry(to.server).or_default();
        buffer.bytes += copy.len();
        buffer.has_waiting_subscriber |= to.when_full == WhenFull::Wait;
        buffer.copies.push_back(copy);
    }

    /// Handles a forwarder's confirmation that a feed has reached `stamp`.
    pub(super) fn on_confirmed(&mut self, server: ProcessId, stamp: Stamp) {
        if let Some(RelayBuffer { unconfirmed, .. }) = self.0.get_mut(&server)
            && unconfirmed.get(&stamp.feed).is_some_and(|number| *number <= stamp.number)
        {
            unconfirmed.remove(&stamp.feed);
        }
    }

    /// Calls `keep` with each buffer. Removes those that it rejects, and those that are done.
    pub(super) fn retain(
        &mut self,
        now: Instant,
        mut keep: impl FnMut(ProcessId, &mut RelayBuffer) -> bool,
    ) {
        self.0.retain(|server, buffer| {
            keep(*server, buffer) && (!buffer.copies.is_empty() || buffer.awaits_confirmation(now))
        });
    }
}

impl RelayBuffer {
    /// Sends all copies. Returns whether there were any.
    pub(super) fn release(&mut self, cx: &mut ActorContext<'_>) -> bool {
        if self.copies.is_empty() {
            return false;
        }

        let mut watermarks = OrderedMap::new();
        for BufferedCopy { forwarder, lane, parts, .. } in self.copies.drain(..) {
            let payload = Bytes::from(parts.concat());
            if let Some((stamp, _)) = record::take(&mut &payload[..])
                && stamp.path.is_direct
            {
                let next = Stamp { number: stamp.number + 1, ..stamp };
                watermarks.insert(stamp.feed, (forwarder, lane, next));
            }
            let relay = true;
            send(cx, forwarder, lane, relay, payload);
        }
        self.bytes = 0;

        for (forwarder, lane, next) in watermarks.values().copied() {
            send_watermark(cx, forwarder, lane, next);
            self.unconfirmed.insert(next.feed, next.number);
        }
        self.confirm_by = cx.now() + cx.rtt().scale(NODE_PATIENCE);
        true
    }

    /// Drops the copies that are older than [`RETENTION`]. Their subscribers learn of the loss from
    /// the sequence numbers.
    pub(super) fn drop_old(&mut self, now: Instant) {
        while self.copies.front().is_some_and(|copy| copy.is_old(now)) {
            self.bytes -= self.copies.pop_front().map_or(0, |copy| copy.len());
        }
    }

    /// The overflow policy that decides how long the node may be silent.
    pub(super) fn when_full(&self) -> Option<WhenFull> {
        self.has_waiting_subscriber.then_some(WhenFull::Wait)
    }

    fn awaits_confirmation(&self, now: Instant) -> bool {
        !self.unconfirmed.is_empty() && now < self.confirm_by
    }
}

impl BufferedCopy {
    fn len(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    fn is_old(&self, now: Instant) -> bool {
        now.since(self.since) >= RETENTION
    }
}
