//! The status messages of flow control: acknowledgments, credit and polls.
//!
//! A node reports its progress with an origin to all links after a quarter of a window, or 256 KiB at
//! most. So rare broadcasts cause no status. A node that needs an acknowledgment sooner polls for it:
//! when it holds much, or when a message is due for eviction. A status also offers the cached messages
//! up to its acknowledgment, so a neighbor learns what it lacks however many IHAVEs it has missed.

use alloc::vec::Vec;

use super::FlowControl;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::links::is_origin;
use crate::messaging::broadcast::log::Log;
use crate::types::ranges::Ranges;
use crate::types::{Bounded, Duration, Instance, MessageId, NodeId};
use crate::wire::{
    FlowStatus, MAX_STATUS_ORIGINS, MAX_STATUS_RANGES, Progress, RangeList, StatusKind,
};

/// How often a node under load polls and judges its neighbors.
pub(crate) const TICK: Duration = Duration::from_millis(250);

/// What a node holds of one origin, as far as it decides about polls.
struct Held {
    origin: Instance,
    received: u64,
    /// Whether the acknowledgments cannot wait for the next report: much is pinned, or the node shuts down.
    is_urgent: bool,
    is_quiet: bool,
}

impl FlowControl {
    /// This node's progress with an origin, without the part that differs between links.
    fn progress(&self, cx: &Env<'_>, log: &Log, origin: Instance) -> Progress {
        let (credit, waits_for) = self.credit(cx, log, origin);
        let traffic = log.seen().traffic(origin);
        Progress {
            origin,
            received: log.received(origin),
            oldest: first_cached(log, origin, log.cache().first_unexpired(origin)),
            credit,
            waits_for,
            push: None,
            is_busy: self.windows.is_busy(origin),
            traffic: traffic.map(|traffic| traffic.to_wire(cx.now)),
        }
    }

    /// Sends a neighbor this node's progress with some origins.
    pub(crate) fn send_status(
        &self,
        cx: &mut Env<'_>,
        log: &Log,
        node: NodeId,
        kind: StatusKind,
        origins: &[Instance],
    ) {
        let progress: Vec<_> =
            origins.iter().map(|origin| self.progress(cx, log, *origin)).collect();
        self.send_progress(cx, log, node, kind, &progress);
    }

    /// Sends numbers of an origin in as many statuses as they need.
    pub(crate) fn send_ranges(
        &self,
        cx: &mut Env<'_>,
        log: &Log,
        node: NodeId,
        kind: fn(RangeList) -> StatusKind,
        origin: Instance,
        numbers: &Ranges,
    ) {
        for chunk in Vec::from_iter(numbers.iter()).chunks(MAX_STATUS_RANGES) {
            self.send_status(
                cx,
                log,
                node,
                kind(Bounded::from_first(chunk.iter().copied())),
                &[origin],
            );
        }
    }

    /// Tells a neighbor the end of the hole in this node's cache that begins at `first`. A status offers
    /// a single range, so the neighbor would otherwise request the hole number by number.
    pub(super) fn send_hole(&self, cx: &mut Env<'_>, log: &Log, node: NodeId, first: MessageId) {
        let MessageId { origin, sequence } = first;
        let cursor = self.links.get(&node).and_then(|link| link.cursors.get(&origin));
        let in_flight = cursor.and_then(|cursor| cursor.sent.first_from(sequence));
        let cached = log.cache().first_from(first).map(|(sequence, _)| sequence);
        let before_next = in_flight.into_iter().chain(cached).map(|next| next.saturating_sub(1));
        let last = before_next.fold(log.received(origin), u64::min);
        if last > sequence && log.seen().traffic(origin).is_some() {
            self.send_status(cx, log, node, StatusKind::Hole { first: sequence, last }, &[origin]);
        }
    }

    fn send_progress(
        &self,
        cx: &mut Env<'_>,
        log: &Log,
        node: NodeId,
        kind: StatusKind,
        all: &[Progress],
    ) {
        let Some(link) = self.links.get(&node) else {
            return;
        };
        let for_link = |progress: &Progress| {
            let supplier = self.windows.supplier(progress.origin);
            // What is in flight will arrive even if it has been evicted since.
            let in_flight = link.cursors.get(&progress.origin).and_then(|it| it.sent.first_from(0));
            let hold = link.holds.get(&progress.origin);
            let held = hold.and_then(|hold| first_cached(log, progress.origin, hold.first));
            let oldest = [progress.oldest, in_flight, held].into_iter().flatten().min();
            Progress { oldest, push: supplier.map(|it| it.node == node), ..progress.clone() }
        };

        for chunk in all.chunks(MAX_STATUS_ORIGINS) {
            let origins = Bounded::from_first(chunk.iter().map(for_link));
            let status = FlowStatus {
                kind: kind.clone(),
                new_bytes: self.new_bytes,
                link_bytes: link.arrived,
                ihave_bytes: link.announced,
                origins,
            };
            cx.send_custom_message(node, &status);
        }
    }

    /// Tells a new link how far the applications' broadcasts have come.
    pub(crate) fn send_initial_status(&self, cx: &mut Env<'_>, log: &Log, node: NodeId) {
        let (origins, summary) = log.introduce();
        self.send_status(cx, log, node, StatusKind::Update, &origins);
        if let Some(summary) = summary {
            self.send_status(cx, log, node, summary, &[cx.me.instance]);
        }
    }

    /// Tells all links about the origins whose progress has changed. A link that does not reply to its
    /// poll is left out, so that its send queue does not overflow. The reply makes it ask again.
    pub(crate) fn send_updates(&mut self, cx: &mut Env<'_>, log: &Log) {
        let changed = core::mem::take(&mut self.windows.changed);
        let progress: Vec<_> =
            changed.iter().map(|origin| self.progress(cx, log, *origin)).collect();
        for origin in changed.iter() {
            if let Some(flow) = self.windows.all.get_mut(origin) {
                flow.unreported = 0;
            }
        }
        for link in self.links.values().filter(|link| !link.meter.is_silent()) {
            self.send_progress(cx, log, link.node, StatusKind::Update, &progress);
        }
    }

    /// Counts the bytes that a neighbor's status reports as arrived.
    pub(crate) fn on_status(&mut self, cx: &Env<'_>, from: NodeId, status: &FlowStatus) {
        if let Some(link) = self.links.get_mut(&from) {
            link.meter.on_status(status, cx.now);
        }
    }

    /// Applies a neighbor's acknowledgment and credit for one origin.
    pub(crate) fn on_progress(
        &mut self,
        cx: &Env<'_>,
        log: &mut Log,
        from: NodeId,
        progress: &Progress,
    ) {
        let Progress { origin, received, .. } = *progress;
        if progress.waits_for.is_some() {
            self.on_held_back(cx, log, from, MessageId { origin, sequence: received });
        }

        let Some(flow) = self.windows.all.get(&origin) else { return };
        let next =
            log.cache().first_from(MessageId { origin, sequence: received.saturating_add(1) });
        let offset = next.map_or_else(|| flow.pins.end(), |(_, offset)| offset);
        if !is_origin(cx.routes, from, origin)
            && let Some(link) = self.links.get_mut(&from)
        {
            let cursor = link.cursor(origin, flow);
            let previous = cursor.received;
            cursor.on_progress(progress, offset);
            link.advance_hold(cx.now, origin, previous);
            link.park(origin, flow);
        }
    }

    /// Uses the credit of a status that has been applied, and replies if it asks for that.
    pub(crate) fn answer_status(
        &mut self,
        cx: &mut Env<'_>,
        log: &mut Log,
        from: NodeId,
        status: &FlowStatus,
    ) {
        self.send_unsent(cx, log, from);
        match status.kind {
            StatusKind::Poll | StatusKind::Warning | StatusKind::Missing { .. } => {
                let origins: Vec<_> =
                    status.origins.iter().map(|progress| progress.origin).collect();
                self.send_status(cx, log, from, StatusKind::Reply, &origins);
            }
            StatusKind::Summary(ref digests) => {
                if let Some(recall) = log.on_summary(cx, digests) {
                    self.send_status(cx, log, from, recall, &[cx.me.instance]);
                }
            }
            StatusKind::Recall { buckets, max_age } => {
                let origins = log.recall(cx.now, buckets, max_age);
                self.send_status(cx, log, from, StatusKind::Update, &origins);
            }
            _ => {}
        }

        // The tick removes the cursors again.
        if self.links.get(&from).is_some_and(|link| link.cursors.len() + link.parked.len() > 0) {
            self.start_ticking(cx);
        }
    }

    /// Makes sure that there is another tick.
    pub(crate) fn start_ticking(&mut self, cx: &Env<'_>) {
        let next = cx.now + self.tick_interval;
        self.next_tick_at = Some(self.next_tick_at.map_or(next, |at| at.min(next)));
    }

    /// Retries and judges the links if a tick is due, and returns its length. A node counts ticks instead
    /// of reading the clock, so that it does not take its neighbors for stalled after its own suspension.
    pub(crate) fn tick(&mut self, cx: &mut Env<'_>, log: &mut Log) -> Option<Duration> {
        self.next_tick_at.take_if(|at| *at <= cx.now)?;
        self.links.values_mut().for_each(|link| link.meter.is_lane_down = false);
        for node in Vec::from_iter(self.links.keys().copied()) {
            self.send_unsent(cx, log, node);
        }
        self.judge_links(cx, log, self.tick_interval);
        self.windows.is_serving_backlog =
            self.links.values().any(|it| it.awaits_released(log.cache()));

        // With one stream per peer, polls wait behind payloads, so a receiver reports without being asked.
        if cx.routes.has_one_lane() {
            let flows = self.windows.all.iter().filter(|(origin, _)| **origin != cx.me.instance);
            let moving = flows.filter(|(_, flow)| flow.busy_at.is_some() && flow.unreported > 0);
            self.windows.changed.extend(moving.map(|(origin, _)| *origin));
        }
        Some(self.tick_interval)
    }

    /// Polls each link whose acknowledgment is needed, as it is for the `urgent` origins. Returns whether
    /// there is any.
    pub(crate) fn poll_links(&mut self, cx: &mut Env<'_>, log: &Log, urgent: &[Instance]) -> bool {
        let min_weight = match log.cache().has_retained() {
            true => 1,
            false => self.windows.poll_threshold(cx.config),
        };
        let mut origins = Vec::new();
        for (origin, flow) in &self.windows.all {
            let is_urgent = flow.pins.weight() >= min_weight || urgent.contains(origin);
            let is_quiet = flow.is_quiet(cx.now);
            origins.push(Held {
                origin: *origin,
                received: log.received(*origin),
                is_urgent,
                is_quiet,
            });
        }
        // One poll has room for only so many origins, so each starts at another.
        if origins.len() > MAX_STATUS_ORIGINS {
            let start = cx.random.below(origins.len());
            origins.rotate_left(start);
        }

        let mut is_needed = false;
        for node in Vec::from_iter(self.links.keys().copied()) {
            let Some(link) = self.links.get(&node) else { continue };
            let mut polled = Vec::new();
            for &Held { origin, received, is_urgent, is_quiet } in &origins {
                let has_in_flight = link.has_in_flight(cx, origin);
                is_needed |= has_in_flight;
                let is_behind = is_urgent && link.acknowledged(cx.routes, origin) < received;
                // No later messages will make the neighbor report that these have arrived.
                let has_tail = is_quiet && has_in_flight;
                if is_behind || has_tail || link.needs_poll(cx.routes, origin, received) {
                    polled.push(origin);
                }
            }
            polled.truncate(MAX_STATUS_ORIGINS);

            is_needed |= !polled.is_empty() || link.meter.is_skipped;
            if let Some(link) = self.links.get_mut(&node)
                && let Some(kind) = link.meter.begin_poll(!polled.is_empty(), cx.now)
            {
                self.send_status(cx, log, node, kind, &polled);
            }
        }
        is_needed
    }
}

fn first_cached(log: &Log, origin: Instance, sequence: u64) -> Option<u64> {
    log.cache().first_from(MessageId { origin, sequence }).map(|(first, _)| first)
}
