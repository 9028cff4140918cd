//! Fetching an origin's backlog from one neighbor at a time, its *source*.
//!
//! The source sends within a congestion window, which this node's acknowledgments advance. The node stays
//! while requested messages arrive. When they stop, or when a slow source's *tenure* ends, it cancels the
//! request and asks the next neighbor. That costs at most one window of duplicates. The timeout and the tenure
//! double with each turn, because all neighbors may be behind the same slow link.

use alloc::sync::Arc;

use super::missing::Gap;
use super::{Repair, Source};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Seen;
use crate::types::ranges::Ranges;
use crate::types::{Duration, Instance, Instant, MessageId, NodeId};
use crate::wire::{BroadcastMessage, FETCH_ACK_INTERVAL, FetchMessage};

/// How long the first source or supplier is kept at least, if it delivers.
pub(super) const MIN_TENURE: Duration = Duration::from_secs(1);
/// A tenure lasts for at least this many replies, because a change wastes one of them.
const MIN_REPLIES: u32 = 8;
/// A frame of this length fills the smallest window by itself.
const LARGE_FRAME: u64 = 4 * FETCH_ACK_INTERVAL;

/// The last request for an origin.
#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) source: NodeId,
    /// The requested messages that have not arrived.
    pub(super) numbers: Ranges,
    /// How many requests for this backlog came before.
    pub(super) turn: u8,
    since: Instant,
    /// [`Source::arrived`] at that time.
    arrived: u64,
    /// When a requested message last arrived, even as a duplicate from an earlier source.
    replied_at: Instant,
    /// The longest wait for one.
    max_interval: Duration,
    /// Until when the source's word holds that its next reply is in transit.
    pub(super) in_transit_until: Instant,
}

/// How long a source or supplier that delivers is kept, after this many others.
pub(super) fn tenure(predecessors: u8) -> Duration {
    MIN_TENURE * (1 << predecessors.min(6))
}

impl Repair {
    /// Records a request, and cancels the one before it if that went to another neighbor.
    pub(super) fn begin_fetch(
        &mut self,
        cx: &mut Env<'_>,
        origin: Instance,
        node: NodeId,
        numbers: Ranges,
    ) -> Option<&Fetch> {
        let gap = self.missing.get_mut(origin)?;
        let source = self.sources.get_mut(&node)?;
        if source.requested.len() >= cx.config.broadcast.max_missing {
            source.requested.pop_first();
        }
        let requested = source.requested.entry(origin).or_default();
        *requested = numbers.last()?.max(*requested);

        gap.cancel_except(cx, origin, node);
        // A single message would be on its way before a cancel arrived.
        if numbers.count() > 1 {
            gap.queued_at = Some(node);
        }

        let unfinished = gap.fetch.as_ref().filter(|fetch| !fetch.numbers.is_empty());
        let turn = unfinished.map_or(0, |fetch| fetch.turn.saturating_add(1));
        Some(gap.fetch.insert(Fetch {
            source: node,
            numbers,
            turn,
            since: cx.now,
            arrived: source.arrived,
            replied_at: cx.now,
            max_interval: Duration::ZERO,
            in_transit_until: cx.now,
        }))
    }

    /// Counts and acknowledges the requested frames among those of a neighbor, new or not. `bytes` is the
    /// length of the applications' frames.
    pub(crate) fn on_payloads(
        &mut self,
        cx: &mut Env<'_>,
        seen: &Seen,
        from: NodeId,
        frames: &[Arc<BroadcastMessage>],
        bytes: u64,
    ) {
        let Some(source) = self.sources.get_mut(&from) else { return };
        source.arrived += bytes;
        if source.requested.is_empty() && bytes < LARGE_FRAME {
            return;
        }

        let mut last_reply = None;
        for frame in frames {
            let origin = frame.id.origin;
            if !source.was_asked_for(frame.id) {
                // It may reply to a forgotten request, and would keep the source's window full for long.
                if frame.frame_len() as u64 >= LARGE_FRAME && seen.contains(frame.id) {
                    send(cx, from, FetchMessage::Arrived(frame.id));
                }
                continue;
            }
            if let Some(fetch) = self.missing.get_mut(origin).and_then(|gap| gap.fetch.as_mut()) {
                let interval = cx.now.since(fetch.replied_at.max(source.replied_at));
                fetch.max_interval = fetch.max_interval.max(interval);
                fetch.replied_at = cx.now;
                if fetch.source == from {
                    fetch.in_transit_until = cx.now;
                }
            }
            source.unacknowledged += frame.frame_len() as u64;
            last_reply = Some(frame.id);
        }

        let Some(id) = last_reply else { return };
        source.replied_at = cx.now;
        if source.unacknowledged >= FETCH_ACK_INTERVAL {
            source.unacknowledged = 0;
            send(cx, from, FetchMessage::Arrived(id));
        }
    }

    /// Extends the wait for a reply, because the neighbor says that it is in transit. Returns `false` if
    /// the neighbor was not asked.
    pub(super) fn on_in_transit(&mut self, cx: &Env<'_>, from: NodeId, id: MessageId) -> bool {
        let Some(gap) = self.missing.get_mut(id.origin) else { return false };
        let Some(offer) = gap.offer(from).filter(|offer| offer.asked_at.is_some()) else {
            return false;
        };
        offer.attempts = offer.attempts.min(1);
        if let Some(fetch) = gap.fetch.as_mut().filter(|fetch| fetch.source == from) {
            // After a quarter of the cache's age limit, other neighbors still have the message.
            fetch.in_transit_until = cx.now + cx.config.broadcast.cache.age / 4;
        }
        true
    }

    /// The source of a missing message, if it is sending, and whether its tenure has ended. The replies for
    /// other origins count too, because the origins take turns on a link.
    pub(super) fn active_source(
        &self,
        cx: &Env<'_>,
        seen: &Seen,
        origin: Instance,
        sequence: u64,
    ) -> Option<(NodeId, bool)> {
        let config = &cx.config.broadcast;
        let gap = self.missing.get(origin)?;
        let fetch = gap.fetch.as_ref().filter(|fetch| fetch.numbers.contains(sequence))?;
        let offer = gap.offer_of(fetch.source, sequence)?;
        let source = self.sources.get(&fetch.source)?;
        if cx.now < fetch.in_transit_until {
            return Some((fetch.source, false));
        }

        let replied_at = fetch.replied_at.max(source.replied_at);
        let timeout = self.reply_timeout(cx, fetch.source, fetch.turn).max(config.graft_timeout);
        let timeout = timeout.max(fetch.max_interval * 3);
        if replied_at <= fetch.since || cx.now >= replied_at + timeout {
            return None;
        }

        // The live messages of a busy origin may need more than the minimum rate.
        let is_urgent = offer.is_busy && sequence > seen.received(origin);
        let elapsed = cx.now.since(fetch.since);
        let rate = source.arrived.saturating_sub(fetch.arrived) as f64 / elapsed.as_secs_f64();
        let is_fast = rate >= config.min_link_rate as f64 && !is_urgent;
        let tenure = tenure(fetch.turn).max(fetch.max_interval * MIN_REPLIES);
        Some((fetch.source, elapsed >= tenure && !is_fast))
    }

    /// Forgets the requests that are over, once no more replies to them are expected.
    pub(crate) fn forget_requests(&mut self, cx: &Env<'_>, seen: &Seen) {
        for source in self.sources.values_mut() {
            if cx.now.since(source.replied_at) >= cx.config.broadcast.max_graft_timeout {
                // A request that this node has given up may still be in the neighbor's queue.
                source.requested.retain(|origin, last| {
                    self.missing.contains(*origin) || !seen.numbers(*origin).contains(*last)
                });
            }
        }
    }
}

impl Source {
    pub(super) fn was_asked_for(&self, id: MessageId) -> bool {
        self.requested.get(&id.origin).is_some_and(|last| id.sequence <= *last)
    }
}

impl Gap {
    /// Cancels the request that a neighbor may still have queued, unless that is `kept`.
    pub(super) fn cancel_except(&mut self, cx: &mut Env<'_>, origin: Instance, kept: NodeId) {
        if let Some(former) = self.queued_at.take_if(|former| *former != kept) {
            send(cx, former, FetchMessage::Cancel(origin));
        }
    }
}

fn send(cx: &mut Env<'_>, node: NodeId, message: FetchMessage) {
    if cx.routes.has_session(node) {
        cx.send_custom_message(node, &message);
    }
}
