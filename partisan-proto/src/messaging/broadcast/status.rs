//! The status messages of flow control: acknowledgments, credit and polls.
//!
//! A node reports its progress with an origin to all links after a quarter of a window, or 256 KiB at
//! most. So rare broadcasts cause no status. A node that needs an acknowledgment sooner polls for it:
//! when it holds much, or when a message is due for eviction. A status also offers the cached messages
//! up to its acknowledgment, so a neighbor learns what it lacks however many IHAVEs it has missed.

use alloc::vec::Vec;

use super::engine::Engine;
use super::flow::{has_flow_control, is_origin};
use super::links::{Link, Links};
use crate::interface::{Context, Routes};
use crate::types::{Bounded, Duration, Instance, MessageId, NodeId};
use crate::wire::{ControlMessage, FlowStatus, MAX_STATUS_ORIGINS, Progress, StatusKind};

/// How often a node under load polls and judges its neighbors.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// The same during a graceful shutdown, which waits for the last acknowledgments.
const SHUTDOWN_TICK: Duration = Duration::from_millis(10);
/// A new link gets the progress of this many origins, the most recently active ones.
const MAX_INITIAL_ORIGINS: usize = 2_048;

/// What a node holds of one origin, as far as it decides about polls.
struct Held {
    origin: Instance,
    received: u64,
    /// Whether the acknowledgments cannot wait for the next report: much is pinned, or the node shuts down.
    is_urgent: bool,
    is_quiet: bool,
}

impl Link {
    /// Whether the neighbor's progress with an origin matters even if none of its messages is pinned:
    /// messages wait for it, its credit is used up, or it is skipped and must learn what it lacks.
    pub(super) fn needs_poll(&self, routes: &Routes, origin: Instance, received: u64) -> bool {
        let cursor = self.cursors.get(&origin);
        cursor.is_some_and(|cursor| !cursor.unsent.is_empty() || cursor.waits_for.is_some())
            || (self.meter.is_skipped && self.acknowledged(routes, origin) < received)
    }

    /// Whether messages of an origin are on their way to the neighbor, for all that this node knows.
    pub(super) fn has_in_flight(&self, cx: &Context<'_>, origin: Instance) -> bool {
        self.meter.has_in_flight(cx.now, &cx.config.broadcast)
            && self.cursors.get(&origin).is_some_and(|it| !it.sent.is_empty())
    }
}

impl Engine {
    /// This node's progress with an origin, without the part that differs between links.
    fn progress(&self, cx: &Context<'_>, origin: Instance) -> Progress {
        let (credit, waits_for) = self.credit(cx, origin);
        let traffic = self.seen.get(origin).and_then(|seen| seen.traffic.as_ref());
        Progress {
            origin,
            received: self.received(origin),
            oldest: self
                .cache
                .first_from(MessageId { origin, sequence: 0 })
                .map(|(first, _)| first),
            credit,
            waits_for,
            push: None,
            is_busy: self.flows.is_busy(origin),
            traffic: traffic.map(|traffic| traffic.to_wire(cx.now)),
        }
    }

    /// Sends a neighbor this node's progress with some origins.
    pub(super) fn send_status(
        &self,
        cx: &mut Context<'_>,
        node: NodeId,
        kind: StatusKind,
        origins: &[Instance],
    ) {
        let progress: Vec<_> = origins.iter().map(|origin| self.progress(cx, *origin)).collect();
        self.send_progress(cx, node, kind, &progress);
    }

    /// Tells a neighbor the end of the hole in this node's cache that begins at `first`. A status offers
    /// a single range, so the neighbor would otherwise request the hole number by number.
    pub(super) fn send_hole(&self, cx: &mut Context<'_>, node: NodeId, first: MessageId) {
        let MessageId { origin, sequence } = first;
        let cursor = self.links.get(node).and_then(|link| link.cursors.get(&origin));
        let in_flight = cursor.and_then(|cursor| cursor.sent.first_from(sequence));
        let cached = self.cache.first_from(first).map(|(sequence, _)| sequence);
        let before_next = in_flight.into_iter().chain(cached).map(|next| next.saturating_sub(1));
        let last = before_next.fold(self.received(origin), u64::min);
        if last > sequence && self.seen.get(origin).is_some_and(|seen| seen.traffic.is_some()) {
            self.send_status(cx, node, StatusKind::Hole { first: sequence, last }, &[origin]);
        }
    }

    fn send_progress(
        &self,
        cx: &mut Context<'_>,
        node: NodeId,
        kind: StatusKind,
        all: &[Progress],
    ) {
        let Some(link) = self.links.get(node).filter(|_| has_flow_control(cx.routes, node)) else {
            return;
        };
        let for_link = |progress: &Progress| {
            let supplier = self.flows.all.get(&progress.origin).and_then(|flow| flow.supplier);
            // What is in flight will arrive even if it has been evicted since.
            let in_flight = link.cursors.get(&progress.origin).and_then(|it| it.sent.first_from(0));
            let oldest = progress.oldest.into_iter().chain(in_flight).min();
            Progress { oldest, push: supplier.map(|it| it.node == node), ..progress.clone() }
        };
        for chunk in all.chunks(MAX_STATUS_ORIGINS) {
            let origins = Bounded::from_first(chunk.iter().map(for_link));
            let status = FlowStatus {
                kind: kind.clone(),
                new_bytes: self.flows.new_bytes,
                link_bytes: link.arrived,
                ihave_bytes: link.announced,
                origins,
            };
            // The bounds of its lists keep a status below the size limit.
            if let Ok(message) = ControlMessage::custom(&status) {
                cx.send(node, message);
            }
        }
    }

    /// Tells a new link how far the applications' broadcasts have come. A node that has just joined
    /// learns where to start, and one that was cut off learns what it has missed.
    pub(super) fn send_initial_status(&self, cx: &mut Context<'_>, node: NodeId) {
        let mut origins = self.seen.application_origins();
        origins.truncate(MAX_INITIAL_ORIGINS);
        self.send_status(cx, node, StatusKind::Update, &origins);
    }

    /// Tells all links about the origins whose progress has changed. A link that does not reply to its
    /// poll is left out, so that its send queue does not overflow. The reply makes it ask again.
    pub(super) fn send_updates(&mut self, cx: &mut Context<'_>) {
        let changed = core::mem::take(&mut self.flows.changed);
        let progress: Vec<_> = changed.iter().map(|origin| self.progress(cx, *origin)).collect();
        for origin in changed.iter() {
            if let Some(flow) = self.flows.all.get_mut(origin) {
                flow.unreported = 0;
            }
        }
        for link in self.links.iter().filter(|link| !link.meter.is_silent()) {
            self.send_progress(cx, link.node, StatusKind::Update, &progress);
        }
    }

    /// Handles a neighbor's status.
    pub(super) fn on_status(&mut self, cx: &mut Context<'_>, from: NodeId, status: &FlowStatus) {
        if !self.accept(cx, from) {
            return;
        }
        if let Some(link) = self.links.get_mut(from) {
            link.meter.on_status(status, cx.now);
            link.is_shutting_down |= status.kind == StatusKind::Shutdown;
        }
        // Its session may last for seconds more, during which the senders would not wait for this node.
        if status.kind == StatusKind::Shutdown && !self.is_shutting_down {
            self.choose_links(cx, Links::max_links(cx.config));
        }
        for progress in status.origins.iter() {
            let origin = progress.origin;
            // The neighbor may still rely on this node for the gap. If this node has forgotten the origin, it
            // says so before `on_missing` relies on the neighbor. Otherwise both would wait forever.
            if matches!(status.kind, StatusKind::Missing { .. })
                && self.seen.get(origin).is_none_or(|seen| seen.traffic.is_none())
            {
                self.send_status(cx, from, StatusKind::Update, &[origin]);
            }
            self.check_own_number(cx, origin, progress.received);
            if !is_origin(cx.routes, from, origin) {
                self.move_cursor(from, progress);
            }
            self.on_progress_of_neighbor(cx, from, progress);
            match status.kind {
                StatusKind::Warning => self.on_warning(cx, from, origin),
                StatusKind::Missing { last } => self.on_missing(cx, from, progress, last),
                StatusKind::Hole { first, last } => self.on_hole(cx, from, origin, (first, last)),
                _ => {}
            }
            self.release_acknowledged(cx, origin);
        }
        match (&status.kind, &status.origins[..]) {
            (StatusKind::Request(list), [only]) => {
                self.on_range_request(cx, from, only.origin, list)
            }
            (StatusKind::NotFound(list), [only]) => {
                self.on_ranges_not_found(cx, from, only.origin, list)
            }
            _ => {}
        }
        self.send_unsent(cx, from);
        if let StatusKind::Poll | StatusKind::Warning | StatusKind::Missing { .. } = status.kind {
            let origins: Vec<_> = status.origins.iter().map(|progress| progress.origin).collect();
            self.send_status(cx, from, StatusKind::Reply, &origins);
        }
        // The tick removes the cursors again.
        if self.links.get(from).is_some_and(|link| !link.cursors.is_empty()) {
            self.start_ticking(cx);
        }
    }

    /// Applies a neighbor's acknowledgment and credit.
    fn move_cursor(&mut self, from: NodeId, progress: &Progress) {
        let Progress { origin, received, credit, waits_for, push, .. } = *progress;
        let Some(end) = self.flows.all.get(&origin).map(|flow| flow.pins.end) else { return };
        let next =
            self.cache.first_from(MessageId { origin, sequence: received.saturating_add(1) });
        let Some(cursor) = self.cursor(from, origin) else { return };
        // Earlier messages stay queued, because the neighbor has requested them as history.
        if received > cursor.received && cursor.received > 0 {
            cursor.unsent.remove_range(cursor.received + 1, received);
        }
        cursor.sent.remove_range(0, received);
        cursor.sent_unwatched.remove_range(0, received);
        // Another neighbor has taken over.
        if push == Some(false) && cursor.push != push {
            cursor.unsent.remove_range(0, u64::MAX);
            cursor.is_served = false;
        }
        cursor.received = received;
        cursor.offset = next.map_or(end, |(_, offset)| offset);
        cursor.credit = credit;
        cursor.waits_for = waits_for;
        cursor.push = push;
    }

    /// Makes sure that [`Engine::on_tick`] runs. It continues as long as there is a reason.
    pub(super) fn start_ticking(&mut self, cx: &Context<'_>) {
        let next = cx.now + self.tick_interval();
        self.next_tick_at = Some(self.next_tick_at.map_or(next, |at| at.min(next)));
    }

    const fn tick_interval(&self) -> Duration {
        if self.is_shutting_down { SHUTDOWN_TICK } else { TICK }
    }

    /// The periodic work of flow control. It counts ticks instead of reading the clock, so that a node
    /// that was itself suspended does not take its neighbors for stalled.
    pub(super) fn on_tick(&mut self, cx: &mut Context<'_>) {
        self.next_tick_at = None;
        let elapsed = self.tick_interval();
        self.links.iter_mut().for_each(|link| link.meter.is_lane_down = false);
        let nodes: Vec<_> = self.links.nodes().collect();
        nodes.iter().for_each(|node| self.send_unsent(cx, *node));
        self.judge_links(cx, elapsed);
        // With one stream per peer, polls wait behind payloads, so a receiver reports without being asked.
        if cx.routes.has_one_lane() {
            let flows = self.flows.all.iter().filter(|(origin, _)| **origin != cx.me.instance);
            let moving = flows.filter(|(_, flow)| flow.busy_at.is_some() && flow.unreported > 0);
            self.flows.changed.extend(moving.map(|(origin, _)| *origin));
        }
        let mut is_needed = self.check_refusals(cx, elapsed) || !self.flows.consumers.is_empty();
        is_needed |= self.poll_links(cx);
        self.retire_flows(cx);
        if is_needed || self.flows.busy > 0 {
            self.start_ticking(cx);
        }
    }

    /// Polls each link whose acknowledgment is needed. Returns whether there is any.
    pub(super) fn poll_links(&mut self, cx: &mut Context<'_>) -> bool {
        let min_weight = match self.cache.has_retained() {
            true => 1,
            false => self.flows.poll_threshold(cx.config),
        };
        let mut origins = Vec::new();
        for (origin, flow) in &self.flows.all {
            let is_urgent = flow.pins.weight >= min_weight
                || self.is_handing_over(cx.me.instance, cx.routes, *origin);
            let is_quiet = flow.is_quiet(cx.now);
            origins.push(Held {
                origin: *origin,
                received: self.received(*origin),
                is_urgent,
                is_quiet,
            });
        }
        // One poll has room for only so many origins, so each starts at another.
        if origins.len() > MAX_STATUS_ORIGINS {
            let start = self.random.below(origins.len());
            origins.rotate_left(start);
        }
        let mut is_needed = false;
        for node in Vec::from_iter(self.links.nodes()) {
            let Some(link) = self.links.get(node) else { continue };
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
            if has_flow_control(cx.routes, node)
                && let Some(link) = self.links.get_mut(node)
                && let Some(kind) = link.meter.begin_poll(!polled.is_empty(), cx.now)
            {
                self.send_status(cx, node, kind, &polled);
            }
        }
        is_needed
    }
}
