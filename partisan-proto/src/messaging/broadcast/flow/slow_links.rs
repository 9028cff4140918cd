//! Which neighbors are too slow to be waited for.
//!
//! While a neighbor has a backlog, it builds up a *deficit*: the bytes that it should have received at
//! `min_link_rate`, less those that it did receive: new messages of any origin on any link, or all bytes
//! on this link, including duplicates, if that is more. This link's IHAVEs for stored messages add to both.
//!
//! At half the tolerated deficit it is warned, so that it can fetch the backlog from this node if its
//! own parent is the slow one. At the whole deficit, or after [`MAX_SILENCE`] without a sign of life,
//! it is *skipped*: it still gets what it can take, but no message stays pinned for it until it has
//! caught up.
//!
//! A neighbor that itself waits for another node has no backlog in this sense. Otherwise all nodes
//! between an origin and a slow one would be skipped with it.
//!
//! This node's own uplink may hold all its links below the minimum rate. So the links with a backlog
//! need only reach that rate together, unless another link has kept up with the same origins.

use alloc::vec::Vec;

use super::FlowControl;
use super::link::Link;
use super::status::TICK;
use crate::config::BroadcastConfig;
use crate::interface::Notification;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Log;
use crate::types::log::debug;
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, Instance, Instant};
use crate::wire::{FlowStatus, StatusKind};

/// The tolerated deficit is what arrives in this time and two round trips, plus two messages.
const GRACE: Duration = Duration::from_secs(2);
/// How long a neighbor may leave a poll unanswered, or have no open lane, whatever the minimum rate.
const MAX_SILENCE: Duration = Duration::from_secs(5);
/// The same on a transport with one stream per peer, while the poll may be queued behind payloads.
const MAX_QUEUED_SILENCE: Duration = Duration::from_secs(60);

/// Measures how fast a neighbor receives.
#[derive(Debug, Default, Hash)]
pub(super) struct Meter {
    pub(super) is_skipped: bool,
    /// Whether a message could not be sent in or after the last tick, because its lane was not open.
    pub(super) is_lane_down: bool,
    /// The counters of its last status.
    new_bytes: u64,
    link_bytes: u64,
    ihave_bytes: u64,
    /// The bytes that were pushed and have not arrived, and when some last did.
    in_flight: u64,
    arrived_at: Instant,
    deficit: u64,
    /// How much higher the deficit would be if duplicates did not count.
    duplicates: u64,
    /// The rate that it had to receive in the last tick.
    rate: u64,
    is_warned: bool,
    /// While it is skipped: for how many ticks in a row its link has carried the minimum rate, and the
    /// bytes that it has carried since the last of them.
    recovery: (Duration, u64),
    /// When the poll was sent that it has not answered.
    polled_at: Option<Instant>,
    /// For how long it has been stalled.
    silence: Duration,
    /// [`Link::arrived`] at the last tick.
    last_arrived: u64,
}

/// What a link is measured against in one tick.
#[derive(Clone, Copy, Debug)]
struct Demand {
    elapsed: Duration,
    /// The rate that it must receive, in bytes per second. `None` if it has no backlog of its own.
    rate: Option<u64>,
    min_link_rate: u64,
    max_frame: u64,
    is_behind: bool,
    /// Whether statuses share one stream with the payloads, as in an `Overlay`.
    has_one_lane: bool,
}

/// The bytes that a rate amounts to in a span of time.
fn bytes_in(span: Duration, rate: u64) -> u64 {
    u64::try_from(span.as_millis().saturating_mul(rate.into()) / 1_000).unwrap_or(u64::MAX)
}

impl Meter {
    pub(super) const fn on_pushed(&mut self, bytes: u64, now: Instant) {
        if self.in_flight == 0 {
            self.arrived_at = now;
        }
        self.in_flight += bytes;
    }

    pub(super) fn on_status(&mut self, status: &FlowStatus, now: Instant) {
        let arrived = status.link_bytes.saturating_sub(self.link_bytes);
        let announced = status.ihave_bytes.saturating_sub(self.ihave_bytes);
        let new = status.new_bytes.saturating_sub(self.new_bytes).saturating_add(announced);
        let carried = arrived.saturating_add(announced);
        self.ihave_bytes = status.ihave_bytes;
        self.new_bytes = status.new_bytes;
        self.link_bytes = status.link_bytes;

        // After a change of supplier, a fast link may carry only duplicates for seconds. So the deficit is
        // the lower of two, one for each measure. With one for both, a message and its duplicate would add up.
        let by_new = self.deficit.saturating_add(self.duplicates).saturating_sub(new);
        self.deficit = self.deficit.saturating_sub(carried).min(by_new);
        self.duplicates = by_new - self.deficit;

        self.recovery.1 = self.recovery.1.saturating_add(carried);
        self.in_flight = self.in_flight.saturating_sub(arrived);
        if arrived > 0 {
            self.arrived_at = now;
            self.silence = Duration::ZERO;
        }
        self.on_ihaves(announced);
        self.polled_at.take_if(|_| status.kind == StatusKind::Reply);
    }

    /// Takes IHAVEs that have arrived at either end for a sign of life, because the poll or its reply may
    /// be queued behind more of them. If only one direction works, the failure detector ends the wait.
    pub(super) const fn on_ihaves(&mut self, bytes: u64) {
        if bytes > 0 && !self.is_lane_down {
            self.silence = Duration::ZERO;
        }
    }

    /// Whether the bytes in flight may explain why a message has not arrived: at `rate`, they take longer
    /// than a graft timeout, and longer than they have been stuck.
    pub(super) fn is_in_transit(&self, now: Instant, config: &BroadcastConfig, rate: u64) -> bool {
        let stuck = now.since(self.arrived_at);
        stuck < config.cache.age / 4
            && self.in_flight > bytes_in(stuck.max(config.graft_timeout), rate)
    }

    /// Whether bytes are in flight, and have not been stuck for so long that they must be lost.
    pub(super) fn has_in_flight(&self, now: Instant, config: &BroadcastConfig) -> bool {
        self.in_flight > 0 && now.since(self.arrived_at) < config.cache.age
    }

    pub(super) const fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// Writes off the bytes in flight, because they are lost.
    pub(super) const fn forget_in_flight(&mut self) {
        self.in_flight = 0;
    }

    /// Whether the neighbor has left a poll unanswered for so long that it was skipped.
    pub(super) fn is_silent(&self) -> bool {
        self.is_skipped && self.polled_at.is_some() && self.silence >= GRACE
    }

    /// The kind of poll to send now, if any. One is outstanding at a time.
    pub(super) fn begin_poll(&mut self, is_needed: bool, now: Instant) -> Option<StatusKind> {
        if !is_needed {
            self.polled_at = None;
            return None;
        }
        if self.polled_at.is_some_and(|at| now.since(at) < MAX_SILENCE) {
            return None;
        }
        self.polled_at = Some(now);
        Some(if self.is_warned { StatusKind::Warning } else { StatusKind::Poll })
    }
}

impl Link {
    /// Updates the meter for one tick. Returns whether the neighbor is skipped from now on.
    fn judge(&mut self, demand: Demand) -> bool {
        let meter = &mut self.meter;
        let is_stalled = meter.is_lane_down || meter.polled_at.is_some();
        meter.silence = if is_stalled { meter.silence + demand.elapsed } else { Duration::ZERO };
        let arrived = self.arrived - core::mem::replace(&mut meter.last_arrived, self.arrived);
        // Its reply may be queued behind its own payloads, so those count in its favor.
        if demand.has_one_lane && meter.polled_at.is_some() && arrived > 0 {
            meter.deficit = meter.deficit.saturating_sub(arrived);
            meter.silence = Duration::ZERO;
        }

        if meter.is_skipped {
            meter.is_skipped = !meter.track_recovery(demand) && (demand.is_behind || is_stalled);
            return false;
        }

        // A neighbor that has stopped responding cannot excuse itself any longer.
        let is_poll_queued = demand.has_one_lane && meter.in_flight > 0;
        let is_mute = demand.is_behind && meter.silence > TICK && !is_poll_queued;
        let rate = demand.rate.or_else(|| is_mute.then_some(demand.min_link_rate));
        meter.set_rate(rate.unwrap_or_default(), 2 * demand.max_frame);
        let owed = rate.map(|rate| bytes_in(demand.elapsed, rate));
        meter.deficit = owed.map_or(0, |owed| meter.deficit.saturating_add(owed));

        let round_trips = 2 * self.round_trip;
        let tolerated = bytes_in(GRACE + round_trips, rate.unwrap_or_default());
        let tolerated = tolerated.saturating_add(2 * demand.max_frame).max(1);
        // Without a bound, a long run of duplicates would keep later new messages from counting.
        meter.duplicates = owed.map_or(0, |_| meter.duplicates.min(tolerated / 4));

        let max_silence = if is_poll_queued { MAX_QUEUED_SILENCE } else { MAX_SILENCE };
        meter.is_skipped = meter.deficit >= tolerated || meter.silence >= max_silence + round_trips;
        meter.is_warned = !meter.is_skipped && meter.deficit > tolerated / 2;
        if meter.is_skipped {
            meter.deficit = 0;
            meter.duplicates = 0;
            meter.recovery = Default::default();
        }
        meter.is_skipped
    }
}

impl Meter {
    /// Scales the deficit with the rate, as the tolerated one does. The part up to `fixed` stays.
    fn set_rate(&mut self, rate: u64, fixed: u64) {
        let before = core::mem::replace(&mut self.rate, rate);
        if before > 0 && self.deficit > fixed {
            let scaled = u128::from(self.deficit - fixed) * u128::from(rate) / u128::from(before);
            self.deficit = u64::try_from(scaled).unwrap_or(u64::MAX).saturating_add(fixed);
        }
    }

    /// Whether the link of a skipped neighbor has carried the minimum rate for [`GRACE`]. A neighbor
    /// that was only suspended might otherwise never catch up with senders that no longer wait.
    fn track_recovery(&mut self, demand: Demand) -> bool {
        let (span, bytes) = &mut self.recovery;
        let owed = bytes_in(demand.elapsed, demand.min_link_rate);
        // A neighbor that responds, and itself waits for a consumer, cannot show that its link is fast.
        let is_excused = demand.is_behind && demand.rate.is_none() && self.silence <= TICK;
        *span = if is_excused || *bytes >= owed.max(1) {
            *span + demand.elapsed
        } else {
            Duration::ZERO
        };
        // One large message pays for the ticks that the next one takes, but a burst pays for no more.
        *bytes = bytes.saturating_sub(owed).min(demand.max_frame);
        *span >= GRACE && bytes_in(*span, demand.min_link_rate) > 2 * demand.max_frame
    }
}

impl FlowControl {
    /// Judges all links, `elapsed` after the last time.
    pub(super) fn judge_links(&mut self, cx: &mut Env<'_>, log: &mut Log, elapsed: Duration) {
        let backlogs: Vec<_> =
            self.links.values().map(|link| self.backlog(cx, log, link)).collect();

        let mut kept_up = OrderedSet::new();
        let mut sharers = 0;
        for (link, backlog) in self.links.values().zip(&backlogs) {
            sharers += u64::from(!backlog.is_empty());
            if backlog.is_empty() && link.meter.in_flight < self.windows.report_interval(cx.config)
            {
                let served = link.cursors.iter().filter(|(_, cursor)| cursor.is_served);
                kept_up.extend(served.map(|(origin, _)| *origin));
            }
        }

        let min_link_rate = cx.config.broadcast.min_link_rate;
        let max_frame =
            self.windows.all.values().map(|flow| flow.max_frame).max().unwrap_or_default();
        let mut has_skipped = false;
        for (link, backlog) in self.links.values_mut().zip(&backlogs) {
            let has_own_backlog = backlog.iter().any(|origin| !link.is_held_back(*origin));
            let is_alone = backlog.iter().all(|origin| kept_up.contains(origin));
            let rate = has_own_backlog.then(|| min_link_rate / if is_alone { 1 } else { sharers });
            let is_behind = !backlog.is_empty();
            let has_one_lane = cx.routes.has_one_lane();
            let demand =
                Demand { elapsed, rate, min_link_rate, max_frame, is_behind, has_one_lane };
            if link.judge(demand) {
                let reason = if link.meter.silence >= GRACE {
                    "it does not respond"
                } else {
                    "it receives less than broadcast.min_link_rate"
                };
                debug!(cx, "link skipped", peer = link.node, reason = reason);
                has_skipped = true;
                link.watch_all();
                cx.counters.skipped += 1;
                cx.notify(Notification::BroadcastReceiverSkipped { node: link.node });
            }
        }

        if has_skipped {
            self.release_all_acknowledged(cx, log);
        }
    }

    /// The origins of which a neighbor has a backlog: unsent messages, or a large part of a window.
    pub(super) fn backlog(&self, cx: &Env<'_>, log: &Log, link: &Link) -> Vec<Instance> {
        // Below the poll threshold, a missing acknowledgment may only mean that no report was due.
        let min_weight =
            self.windows.poll_threshold(cx.config).max(self.windows.share(cx.config) / 4);
        let mut origins = Vec::new();
        for (origin, flow) in &self.windows.all {
            let offset = link.cursors.get(origin).map(|cursor| cursor.offset);
            let offset = offset.or_else(|| Some(link.parked.get(origin)?.offset));
            let weight =
                offset.map_or_else(|| flow.pins.weight(), |it| flow.pins.end().saturating_sub(it));
            // A quiet origin's window may be smaller than `min_weight`, and the sender waits once it is full.
            let fills_window =
                weight.min(flow.pins.weight()) >= self.windows.window(cx.config, *origin);
            let lacks_much = (weight >= min_weight || fills_window)
                && link.acknowledged(cx.routes, *origin) < log.received(*origin);
            if lacks_much || link.has_queue(*origin, weight) {
                origins.push(*origin);
            }
        }
        origins
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Bounded, NodeId};

    fn demand(rate: u64) -> Demand {
        Demand {
            elapsed: TICK,
            rate: Some(rate),
            min_link_rate: 250_000,
            max_frame: 0,
            is_behind: true,
            has_one_lane: false,
        }
    }

    fn reply(new_bytes: u64, link_bytes: u64) -> FlowStatus {
        FlowStatus {
            kind: StatusKind::Reply,
            new_bytes,
            link_bytes,
            ihave_bytes: 0,
            origins: Bounded::default(),
        }
    }

    #[test]
    fn a_link_that_carries_only_duplicates_is_judged_by_their_rate() {
        for (rate, is_skipped) in [(250_000, false), (100_000, true)] {
            let mut link = Link::new(NodeId::from_u64(1));
            let skips = (1..100).any(|tick| {
                link.meter.on_status(&reply(0, tick * bytes_in(TICK, rate)), Instant::ZERO);
                link.judge(demand(250_000))
            });
            assert_eq!(skips, is_skipped, "{rate}");
        }
    }

    /// Each message arrives on another link first, and a tick later on this one.
    #[test]
    fn a_message_and_its_duplicate_count_once() {
        let mut link = Link::new(NodeId::from_u64(1));
        let last_tick = (1..100_u64).find(|tick| {
            let status = reply(tick.div_ceil(2) * 62_500, tick / 2 * 62_500);
            link.meter.on_status(&status, Instant::ZERO);
            link.judge(demand(250_000))
        });
        assert!(last_tick.is_some_and(|tick| tick <= 17), "{last_tick:?}");
    }

    /// It gets 200 kB/s from another node until it is warned, and then duplicates from this one.
    #[test]
    fn a_neighbor_that_changes_to_a_fast_link_is_not_skipped() {
        let mut link = Link::new(NodeId::from_u64(1));
        for tick in 1..100_u64 {
            let status = reply(tick.min(17) * 50_000, tick.saturating_sub(17) * 125_000);
            link.meter.on_status(&status, Instant::ZERO);
            assert!(!link.judge(demand(250_000)), "{tick}");
        }
    }

    /// This link carries duplicates for ten seconds. Then the new messages arrive on another one.
    #[test]
    fn new_messages_count_however_many_duplicates_came_before_them() {
        let mut link = Link::new(NodeId::from_u64(1));
        for tick in 1..100_u64 {
            let status = reply(tick.saturating_sub(40) * 75_000, tick.min(40) * 75_000);
            link.meter.on_status(&status, Instant::ZERO);
            assert!(!link.judge(demand(250_000)) && !link.meter.is_warned, "{tick}");
        }
    }

    #[test]
    fn ihaves_excuse_an_unanswered_poll_but_not_a_closed_lane() {
        for (ihaves, is_lane_down, is_skipped) in
            [(1, false, false), (1, true, true), (0, false, true)]
        {
            let mut link = Link::new(NodeId::from_u64(1));
            link.meter.begin_poll(true, Instant::ZERO);
            link.meter.is_lane_down = is_lane_down;
            let skips = (1..100_u64).any(|tick| {
                let update = FlowStatus {
                    kind: StatusKind::Update,
                    ihave_bytes: tick * ihaves,
                    ..reply(tick * 75_000, 0)
                };
                link.meter.on_status(&update, Instant::ZERO);
                link.judge(demand(250_000))
            });
            assert_eq!(skips, is_skipped);
        }
    }

    /// The rate changes with the number of links that share the minimum.
    #[test]
    fn a_stalled_link_is_skipped_after_the_grace_period_however_its_rate_changes() {
        for rates in [[250_000, 250_000], [250_000, 10_000], [10_000, 250_000]] {
            let mut link = Link::new(NodeId::from_u64(1));
            let last_tick = (0..100).position(|tick| link.judge(demand(rates[tick % 2])));
            assert_eq!(last_tick, Some(7), "{rates:?}");
        }
    }
}
