//! The copies that wait for the late reply of a node that only relays can reach.
//!
//! A relay floods the cluster with each copy for a dead node, so a burst waits until the node has
//! [replied](super::progress). If the reply is late, the next copies wait here, so that their
//! publisher can go on, and so that they outlast a short pause of that node.
//!
//! The server sends them when the reply arrives. They may then wait in its output queue, where a
//! driver's later copies or a goodbye could overtake them. So those wait until the forwarders have
//! confirmed them, or have ended. A confirmation can be lost, so the wait also ends when none has
//! arrived for too long.

use alloc::collections::VecDeque;
use core::mem;

use bytes::Bytes;

use super::audiences::{Receiver, send, send_watermark};
use super::messages::{Batch, Stamp};
use super::progress::{BYTES_PER_POLL, NODE_PATIENCE, POLL_INTERVAL};
use super::server::TICK;
use super::{TopicName, WhenFull, record};
use crate::interface::{Lane, SEND_QUEUE_BYTES};
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;
use crate::types::rtt::Rtt;
use crate::types::{Duration, Instant, ProcessId};

/// The most copies that are buffered for one node.
const MAX_COPIES: usize = 256;
/// The most bytes that are buffered for one node. They are sent at once, so they must fit into the
/// send queue of a relay.
const MAX_BYTES: usize = SEND_QUEUE_BYTES / 4;
/// How long a copy is kept at least.
const RETENTION: Duration = Duration::from_secs(5);

/// The buffered copies of a topic server, by the server that they are for.
#[derive(Debug, Default)]
pub(super) struct RelayBuffers {
    by_server: OrderedMap<ProcessId, Buffer>,
    released: Released,
    /// Whether the node knows that a leave or a shutdown must wait. No buffer is begun before that.
    is_reported: bool,
    /// Whether it would wait as long as publishers do. If not, nothing is buffered, because
    /// `publish` would return for a message that a shutdown then drops.
    is_grace_enough: bool,
}

#[derive(Debug, Default)]
struct Buffer {
    copies: VecDeque<BufferedCopy>,
    bytes: usize,
}

/// One node's copy of a publication.
#[derive(Debug)]
struct BufferedCopy {
    topic: TopicName,
    forwarder: ProcessId,
    lane: Lane,
    /// Its record. All copies of a long publication share the second part.
    parts: [Bytes; 2],
    since: Instant,
}

/// The copies that have left the buffers, and are not confirmed. They share one uplink, so any
/// confirmation shows that all of them make progress.
#[derive(Debug, Default)]
struct Released {
    /// By server and feed.
    feeds: OrderedMap<(ProcessId, u64), ReleasedFeed>,
    /// How long they may make no progress, before their confirmations count as lost. It does not
    /// shrink as nodes confirm, because on a slow uplink the last copy takes as long as the first.
    timeout: Duration,
    progress_at: Instant,
}

/// The released copies of one feed.
#[derive(Debug)]
struct ReleasedFeed {
    topic: TopicName,
    forwarder: ProcessId,
    lane: Lane,
    /// The watermark that follows them.
    next: Stamp,
}

impl RelayBuffers {
    /// Whether no copy is buffered or awaits its confirmation.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_server.is_empty() && !self.has_unconfirmed()
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        !self.released.feeds.is_empty()
    }

    pub(super) fn has_copies(&self, server: ProcessId) -> bool {
        self.by_server.contains_key(&server)
    }

    /// Whether a copy for a server is buffered or awaits its confirmation.
    pub(super) fn contains(&self, server: ProcessId) -> bool {
        self.has_copies(server) || self.released.contains(server)
    }

    /// Whether a copy that a driver sends now could overtake an earlier one. Time alone ends that,
    /// so that a suspended server blocks no publisher for good.
    pub(super) fn could_overtake(&self, now: Instant, server: ProcessId) -> bool {
        let newest = self.by_server.get(&server).and_then(|buffer| buffer.copies.back());
        newest.is_some_and(|copy| !copy.is_old(now)) || self.awaits_confirmation(now, server)
    }

    /// Whether the released copies for a server are unconfirmed, and may still be on their way.
    pub(super) fn awaits_confirmation(&self, now: Instant, server: ProcessId) -> bool {
        self.released.contains(server) && !self.released.is_overdue(now)
    }

    /// Records whether a leave or a shutdown must wait. Returns that, if the node must be told.
    pub(super) fn due_report(&mut self, awaits_reply: bool) -> Option<bool> {
        let has_unsent = awaits_reply || self.has_unconfirmed();
        (mem::replace(&mut self.is_reported, has_unsent) != has_unsent).then_some(has_unsent)
    }

    /// Handles the node's answer to a report: a leave or a shutdown would wait for `grace`.
    pub(super) fn on_grace(&mut self, grace: Duration, rtt: Rtt) {
        self.is_grace_enough = grace >= TICK + rtt.scale(NODE_PATIENCE);
    }

    /// Whether a copy of this length can be buffered. A subscriber that applies backpressure needs
    /// no buffer, because publishers wait for it for just as long.
    pub(super) fn accepts(&self, to: &Receiver, length: usize, is_reply_late: bool) -> bool {
        to.when_full == WhenFull::Miss
            && match self.by_server.get(&to.server) {
                Some(it) => it.copies.len() < MAX_COPIES && it.bytes + length <= MAX_BYTES,
                None => {
                    is_reply_late && self.is_reported && self.is_grace_enough && length <= MAX_BYTES
                }
            }
    }

    /// Buffers a copy that [`RelayBuffers::accepts`] has accepted.
    pub(super) fn push(
        &mut self,
        now: Instant,
        topic: &TopicName,
        to: &Receiver,
        lane: Lane,
        parts: [Bytes; 2],
    ) {
        let topic = topic.clone();
        let copy = BufferedCopy { topic, forwarder: to.process(), lane, parts, since: now };
        let buffer = self.by_server.entry(to.server).or_default();
        buffer.bytes += copy.len();
        buffer.copies.push_back(copy);
    }

    /// Sends the copies for a server, and a watermark behind those of each feed.
    pub(super) fn release(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        let Some(Buffer { copies, bytes }) = self.by_server.remove(&server) else { return };
        let released = &mut self.released;
        if released.feeds.is_empty() {
            released.timeout = cx.rtt().scale(NODE_PATIENCE);
        }
        released.timeout += POLL_INTERVAL * bytes.div_ceil(BYTES_PER_POLL) as u32;
        released.progress_at = cx.now();

        for BufferedCopy { topic, forwarder, lane, parts, .. } in copies {
            let payload = Bytes::from(parts.concat());
            if let Some((stamp, _)) = record::take(&mut &payload[..]) {
                let next = Stamp { number: stamp.number + 1, ..stamp };
                let feed = ReleasedFeed { topic, forwarder, lane, next };
                released.feeds.insert((server, stamp.feed), feed);
            }
            let relay = true;
            send(cx, forwarder, lane, relay, payload);
        }
        for feed in released.feeds_of(server) {
            send_watermark(cx, feed.forwarder, feed.lane, feed.next);
        }
    }

    /// Handles a forwarder's confirmation that a feed has reached `stamp`.
    pub(super) fn on_confirmed(&mut self, now: Instant, server: ProcessId, stamp: Stamp) {
        let Released { feeds, progress_at, .. } = &mut self.released;
        let Some(feed) = feeds.get(&(server, stamp.feed)) else { return };
        *progress_at = now;
        if stamp.number >= feed.next.number {
            feeds.remove(&(server, stamp.feed));
        }
    }

    /// Forgets the copies for the forwarders that a batch of a server's interests ends or replaces,
    /// because those will never confirm them.
    pub(super) fn on_batch(&mut self, server: ProcessId, batch: &Batch) {
        if !self.contains(server) {
            return;
        }
        let latest = OrderedMap::from_iter(batch.changes.iter().cloned());
        let is_running = |topic: &TopicName, forwarder: ProcessId| {
            latest.get(topic).is_none_or(|serial| *serial == Some(forwarder.serial))
        };

        let feeds = &mut self.released.feeds;
        feeds.retain(|(to, _), feed| *to != server || is_running(&feed.topic, feed.forwarder));
        let Some(buffer) = self.by_server.get_mut(&server) else { return };
        buffer.copies.retain(|copy| is_running(&copy.topic, copy.forwarder));
        buffer.bytes = buffer.copies.iter().map(BufferedCopy::len).sum();
        if buffer.copies.is_empty() {
            self.by_server.remove(&server);
        }
    }

    /// Drops the copies for a server that are older than [`RETENTION`]. Their subscribers learn of
    /// the loss from the sequence numbers.
    pub(super) fn drop_old(&mut self, now: Instant, server: ProcessId) {
        let Some(buffer) = self.by_server.get_mut(&server) else { return };
        while buffer.copies.front().is_some_and(|copy| copy.is_old(now)) {
            buffer.bytes -= buffer.copies.pop_front().map_or(0, |copy| copy.len());
        }
        if buffer.copies.is_empty() {
            self.by_server.remove(&server);
        }
    }

    /// Forgets the servers that are gone, and the confirmations that are lost.
    pub(super) fn prune(&mut self, now: Instant, is_present: impl Fn(ProcessId) -> bool) {
        let is_overdue = self.released.is_overdue(now);
        self.by_server.retain(|server, _| is_present(*server));
        self.released.feeds.retain(|(server, _), _| is_present(*server) && !is_overdue);
    }
}

impl Released {
    fn contains(&self, server: ProcessId) -> bool {
        self.feeds_of(server).next().is_some()
    }

    fn feeds_of(&self, server: ProcessId) -> impl Iterator<Item = &ReleasedFeed> {
        self.feeds.range((server, 0)..=(server, u64::MAX)).map(|(_, feed)| feed)
    }

    fn is_overdue(&self, now: Instant) -> bool {
        now.since(self.progress_at) >= self.timeout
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
