//! Flow control: how much of each origin's messages a node holds, and when it lets go of them.
//!
//! A node pins each message in its cache until all its neighbors, eager and lazy, have acknowledged
//! it. It gives them *credit* for further messages of that origin: its *window*, less what it has
//! pinned. So a slow node uses up the credit of its neighbors, they use up that of theirs, and
//! finally the origin waits. No other node blocks, because unsent messages are already in its cache.
//!
//! This cannot deadlock. Of all nodes, take one that has received the least of an origin. Its neighbors
//! have acknowledged all that it has, so it gives full credit, and that allows at least one message.
//! The argument needs no tree, so it also holds while the tree changes.
//!
//! The origins that are *busy* share the size of the cache equally as their windows. A full subscriber
//! or store withholds the credit of each origin that sends to it.

use alloc::vec::Vec;

use super::BroadcastFlow;
use super::cache::{Arrival, Pins};
use super::engine::Engine;
use super::links::Link;
use super::missing::Supplier;
use super::run::Run;
use crate::config::Config;
use crate::interface::{Context, Notification, Routes, SubscriberState};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, HandlerId, Instance, Instant, MessageId, NodeId};
use crate::wire::{ControlMessage, FEATURE_BROADCAST_FLOW, FlowMessage, ReceiverId};

/// The largest window of an origin that is not busy, and the credit of a neighbor that has given none.
pub(super) const INITIAL_WINDOW: u64 = 1 << 20;
/// The smallest window. An origin that sends this much within [`BUSY_PERIOD`] is busy.
const MIN_WINDOW: u64 = 16 << 10;
const BUSY_PERIOD: Duration = Duration::from_secs(1);

/// The flow control state of a node, except for that of its links.
#[derive(Debug, Default, Hash)]
pub(super) struct Flows {
    pub(super) all: OrderedMap<Instance, Flow>,
    /// The number of busy origins.
    pub(super) busy: u64,
    /// The origins whose progress the neighbors must be told.
    pub(super) changed: OrderedSet<Instance>,
    /// The bytes of all application broadcasts that have arrived for the first time.
    pub(super) new_bytes: u64,
    /// The handlers whose subscribers or store are not ready.
    pub(super) consumers: Vec<Consumer>,
}

/// The state for an origin whose application has broadcast recently.
#[derive(Debug, Hash)]
pub(super) struct Flow {
    pub(super) pins: Pins,
    /// The longest frame, in bytes.
    pub(super) max_frame: u64,
    /// When the current [`BUSY_PERIOD`] began, and the offset at that time.
    period: (Instant, u64),
    /// When the origin last sent enough to count as busy, or got a supplier. `None` while it is not busy.
    pub(super) busy_at: Option<Instant>,
    /// When it last became busy.
    pub(super) busy_since: Instant,
    /// The weight that was cached or released since the neighbors were last told.
    pub(super) unreported: u64,
    /// The full handler for which the origin gets no credit.
    pub(super) blocked_on: Option<HandlerId>,
    /// The neighbor that pushes the origin's messages in place of the tree.
    pub(super) supplier: Option<Supplier>,
    /// The highest cached number when this node began to shut down, if the origin was busy. Otherwise 0.
    pub(super) last_before_shutdown: u64,
}

/// The subscribers or the store of a handler, while they are full or stalled.
#[derive(Debug, Hash)]
pub(super) struct Consumer {
    pub(super) handler: HandlerId,
    pub(super) state: SubscriberState,
    /// The weight that this node itself has broadcast to them in this state.
    pub(super) own_weight: u64,
    /// The neighbors without flow control for broadcasts that were asked to pause instead.
    pub(super) paused: Vec<NodeId>,
}

/// Whether a neighbor acknowledges broadcasts and respects credit. Nodes before 0.1.6 do not.
pub(super) fn has_flow_control(routes: &Routes, node: NodeId) -> bool {
    routes.has_feature(node, FEATURE_BROADCAST_FLOW)
}

/// Whether a neighbor is the origin itself, in the same incarnation, and so has all its messages.
pub(super) fn is_origin(routes: &Routes, node: NodeId, origin: Instance) -> bool {
    node == origin.node && routes.peer(node).is_some_and(|peer| peer.instance == origin)
}

impl Flows {
    /// The window of a busy origin.
    pub(super) fn share(&self, config: &Config) -> u64 {
        (config.broadcast.cache.memory() / self.busy.max(1)).max(MIN_WINDOW)
    }

    /// The progress after which a node tells its neighbors. A quarter of the smallest credit keeps
    /// them sending.
    pub(super) fn report_interval(&self, config: &Config) -> u64 {
        self.share(config).min(INITIAL_WINDOW) / 4
    }

    /// The pinned weight from which a node polls for acknowledgments, because a report is overdue.
    pub(super) fn poll_threshold(&self, config: &Config) -> u64 {
        2 * self.report_interval(config)
    }

    /// The most that neighbors can have in flight to this node, by all the credit that it has given.
    pub(super) fn max_in_flight(&self, config: &Config) -> u64 {
        2 * config.broadcast.cache.memory() + self.busy * INITIAL_WINDOW
    }

    pub(super) fn is_busy(&self, origin: Instance) -> bool {
        self.all.get(&origin).is_some_and(|flow| flow.busy_at.is_some())
    }

    pub(super) fn full_consumer(&self, handler: HandlerId) -> Option<&Consumer> {
        self.consumers.iter().find(|it| it.handler == handler && it.state == SubscriberState::Full)
    }
}

impl Flow {
    pub(super) fn new(pins: Pins, now: Instant) -> Self {
        Self {
            period: (now, pins.end),
            pins,
            max_frame: 0,
            busy_at: None,
            busy_since: now,
            unreported: 0,
            blocked_on: None,
            supplier: None,
            last_before_shutdown: 0,
        }
    }

    /// Measures the origin's rate after a run was cached at `offset`. Returns whether it became busy.
    fn measure(&mut self, now: Instant, offset: u64) -> bool {
        if now.since(self.period.0) >= BUSY_PERIOD {
            self.period = (now, offset);
        }
        self.pins.end - self.period.1 >= MIN_WINDOW && self.mark_busy(now)
    }

    /// Records that the origin is busy. Returns whether it was not before.
    pub(super) const fn mark_busy(&mut self, now: Instant) -> bool {
        let was_quiet = self.busy_at.replace(now).is_none();
        if was_quiet {
            self.busy_since = now;
        }
        was_quiet
    }

    /// Whether the origin has sent little for a while, although no local subscriber holds it back.
    pub(super) fn is_quiet(&self, now: Instant) -> bool {
        let since = self.busy_at.map_or(self.period.0, |at| at + BUSY_PERIOD);
        now.since(since) >= BUSY_PERIOD && self.blocked_on.is_none()
    }
}

impl Engine {
    /// Caches a run that is about to be forwarded. Returns its offset if it is under flow control.
    pub(super) fn cache_run(
        &mut self,
        cx: &mut Context<'_>,
        run: &Run,
        via: Option<NodeId>,
    ) -> Option<u64> {
        let origin = run[0].id.origin;
        let handler = run[0].target_handler();
        let config = &cx.config.broadcast.cache;
        let is_library = self.handlers.is_library(handler);
        // The library's messages are pinned only among the application's, where the loss of one would
        // hold up the cumulative acknowledgment.
        if is_library && self.flows.all.get(&origin).is_none_or(|flow| flow.pins.weight == 0) {
            let arrival = Arrival { via, at: cx.now, is_pinned: false };
            let pins = &mut self.cache.pins_for(origin);
            self.counters.crowded_out += self.cache.insert(run, arrival, pins, config);
            return None;
        }
        // A neighbor that ignores credit must not make this node hold more and more.
        // One that has shut down has no route any more, but its last messages still arrive.
        let is_bounded = |via| has_flow_control(cx.routes, via) || cx.routes.peer(via).is_none();
        let max_pinned = match via.is_none_or(is_bounded) {
            true => 2 * (config.memory() + INITIAL_WINDOW),
            false => self.flows.share(cx.config),
        };
        let new = || Flow::new(self.cache.pins_for(origin), cx.now);
        let flow = self.flows.all.entry(origin).or_insert_with(new);
        let is_pinned = run[0].id.sequence > flow.pins.released
            && (via.is_none() || flow.pins.weight < max_pinned);
        let arrival = Arrival { via, at: cx.now, is_pinned };
        let offset = flow.pins.end;
        self.counters.crowded_out += self.cache.insert(run, arrival, &mut flow.pins, config);
        let weight = flow.pins.end - offset;
        flow.max_frame = run.iter().map(|it| it.frame_len() as u64).fold(flow.max_frame, u64::max);
        self.flows.busy += u64::from(flow.measure(cx.now, offset));
        match via {
            Some(via) => self.block_if_full(cx, origin, handler, via),
            None => {
                let consumers = self.flows.consumers.iter_mut().filter(|it| it.handler == handler);
                consumers.for_each(|consumer| consumer.own_weight += weight);
            }
        }
        self.add_unreported(cx, origin, weight);
        (!is_library).then_some(offset)
    }

    /// Withholds the credit of an origin that sends to a full subscriber or store.
    fn block_if_full(
        &mut self,
        cx: &mut Context<'_>,
        origin: Instance,
        handler: HandlerId,
        via: NodeId,
    ) {
        let is_full =
            |it: &&mut Consumer| it.handler == handler && it.state == SubscriberState::Full;
        let Some(consumer) = self.flows.consumers.iter_mut().find(is_full) else { return };
        if let Some(flow) = self.flows.all.get_mut(&origin).filter(|it| it.blocked_on.is_none()) {
            flow.blocked_on = Some(handler);
            self.flows.changed.insert(origin);
        }
        let hold = ControlMessage::Flow(FlowMessage::Hold(ReceiverId::of_handler(handler)));
        if !has_flow_control(cx.routes, via)
            && cx.routes.controls_flow(via)
            && !consumer.paused.contains(&via)
            && cx.send(via, hold)
        {
            consumer.paused.push(via);
        }
    }

    /// Records whether the subscribers or the store of a handler hold its senders back.
    pub(super) fn set_consumer_state(
        &mut self,
        cx: &mut Context<'_>,
        handler: HandlerId,
        state: SubscriberState,
    ) {
        let consumers = &mut self.flows.consumers;
        let index = consumers.iter().position(|it| it.handler == handler);
        if index.map_or(SubscriberState::Ready, |index| consumers[index].state) == state {
            return;
        }
        for node in index.into_iter().flat_map(|index| consumers.remove(index).paused) {
            let resume = FlowMessage::Resume(ReceiverId::of_handler(handler));
            cx.send_in_session(node, ControlMessage::Flow(resume));
        }
        if state != SubscriberState::Ready {
            consumers.push(Consumer { handler, state, own_weight: 0, paused: Vec::new() });
            self.start_ticking(cx);
        }
        // A timeout of zero means that no subscriber is ever waited for, so that is no news.
        if state == SubscriberState::Stalled && !cx.config.broadcast.stall_timeout.is_zero() {
            self.counters.skipped += 1;
            cx.notify(Notification::BroadcastReceiverSkipped { node: cx.me.instance.node });
        }
        for (origin, flow) in self.flows.all.iter_mut() {
            if flow.blocked_on.take_if(|blocked_on| *blocked_on == handler).is_some() {
                self.flows.changed.insert(*origin);
            }
        }
    }

    fn add_unreported(&mut self, cx: &Context<'_>, origin: Instance, weight: u64) {
        let interval = self.flows.report_interval(cx.config);
        let Some(flow) = self.flows.all.get_mut(&origin) else { return };
        flow.unreported += weight;
        if flow.unreported >= interval && origin != cx.me.instance {
            self.flows.changed.insert(origin);
        }
    }

    /// This node's cumulative acknowledgment for an origin. It excludes the messages that a store has
    /// not validated yet, because neighbors would request them in vain.
    pub(super) fn received(&self, origin: Instance) -> u64 {
        let received = self.seen.get(origin).map_or(0, |seen| seen.received);
        self.merges.first_unforwarded(origin).map_or(received, |first| received.min(first - 1))
    }

    /// Releases the messages of an origin that all neighbors have acknowledged, except skipped ones.
    pub(super) fn release_acknowledged(&mut self, cx: &Context<'_>, origin: Instance) {
        let Some(flow) = self.flows.all.get(&origin).filter(|it| it.pins.weight > 0) else {
            return;
        };
        let released = flow.pins.released;
        let mut last = match self.links.len() {
            0 => self.seen.numbers(origin).last().unwrap_or(u64::MAX),
            _ => self.received(origin),
        };
        for link in self.links.iter().filter(|link| !link.meter.is_skipped) {
            last = last.min(link.acknowledged(cx.routes, origin));
            if last <= released {
                return;
            }
        }
        // Even if all links are skipped, an origin keeps the messages that no other node has.
        if origin == cx.me.instance {
            let fastest = self.links.iter().map(|link| link.acknowledged(cx.routes, origin)).max();
            last = last.min(fastest.unwrap_or(last));
        }
        if let Some(flow) = self.flows.all.get_mut(&origin).filter(|_| last > released) {
            let before = flow.pins.weight;
            self.cache.release(MessageId { origin, sequence: last }, &mut flow.pins);
            let weight = before - flow.pins.weight;
            self.add_unreported(cx, origin, weight);
        }
    }

    /// Releases all that can be, after a link was removed or skipped.
    pub(super) fn release_all_acknowledged(&mut self, cx: &Context<'_>) {
        for origin in Vec::from_iter(self.flows.all.keys().copied()) {
            self.release_acknowledged(cx, origin);
        }
    }

    /// The credit that this node gives for an origin, and the node that it waits for if that is low.
    pub(super) fn credit(&self, cx: &Context<'_>, origin: Instance) -> (u64, Option<NodeId>) {
        let share = self.flows.share(cx.config);
        let window = if self.flows.is_busy(origin) { share } else { share.min(INITIAL_WINDOW) };
        let me = cx.me.instance.node;
        // There may be no flow yet, while a store validates the first message.
        let flow = self.flows.all.get(&origin);
        if flow.is_some_and(|flow| flow.blocked_on.is_some()) {
            return (0, Some(me));
        }
        // Neighbors count the messages after the acknowledgment against the credit themselves.
        let last = MessageId { origin, sequence: self.received(origin) };
        let ahead = self.cache.pinned_after(last);
        let held = flow.map_or(0, |flow| flow.pins.weight - ahead);
        let waits_for = if held > window / 2 {
            self.slowest_link(cx.routes, origin).map(|link| link.bottleneck(origin))
        } else {
            // Messages that a store has not validated use up the credit too. So do the later ones, unless
            // a gap holds back the acknowledgment anyway.
            let unforwarded = self.merges.first_unforwarded(origin);
            let is_next = unforwarded.is_some_and(|first| first - 1 == last.sequence);
            let weight = self.merges.unforwarded_weight() + if is_next { ahead } else { 0 };
            (unforwarded.is_some() && weight > window.min(INITIAL_WINDOW) / 4).then_some(me)
        };
        (window.saturating_sub(held), waits_for)
    }

    /// The link that has acknowledged the least of an origin, of those that are waited for.
    pub(super) fn slowest_link(&self, routes: &Routes, origin: Instance) -> Option<&Link> {
        let key = |link: &&Link| (link.meter.is_skipped, link.acknowledged(routes, origin));
        self.links.iter().min_by_key(key)
    }

    /// Returns the windows of origins that are no longer busy, and removes the flows that hold nothing.
    pub(super) fn retire_flows(&mut self, cx: &Context<'_>) {
        let max_weight = self.flows.poll_threshold(cx.config);
        let can_retire = |(origin, flow): &(&Instance, &Flow)| {
            let is_polled = |link: &Link| {
                link.has_in_flight(cx, **origin)
                    || link.needs_poll(cx.routes, **origin, self.received(**origin))
            };
            flow.is_quiet(cx.now)
                && flow.pins.weight < if flow.busy_at.is_some() { max_weight } else { 1 }
                && !self.missing.contains(**origin)
                && !self.is_handing_over(cx.me.instance, cx.routes, **origin)
                && !self.links.iter().any(is_polled)
        };
        let origins: Vec<_> = self.flows.all.iter().filter(can_retire).map(|it| *it.0).collect();
        for origin in origins {
            let Some(flow) = self.flows.all.get_mut(&origin) else { continue };
            self.flows.busy -= u64::from(flow.busy_at.take().is_some());
            if flow.supplier.take().is_some() {
                self.flows.changed.insert(origin);
            }
            if flow.pins.weight == 0 {
                self.remove_flow(origin);
            }
            let cursors = self.links.iter_mut().filter_map(|link| link.cursors.get_mut(&origin));
            cursors.for_each(|cursor| cursor.reset_credit());
        }
    }

    /// Removes a flow with its cursors. The caller releases its messages.
    pub(super) fn remove_flow(&mut self, origin: Instance) -> Option<Flow> {
        let flow = self.flows.all.remove(&origin)?;
        self.flows.busy -= u64::from(flow.busy_at.is_some());
        self.links.iter_mut().for_each(|link| _ = link.cursors.remove(&origin));
        Some(flow)
    }

    pub(super) fn flow_info(&self, me: NodeId) -> BroadcastFlow {
        let skipped = self.links.iter().filter(|link| link.meter.is_skipped).map(|link| link.node);
        let is_stalled = self.flows.consumers.iter().any(|it| it.state == SubscriberState::Stalled);
        BroadcastFlow {
            held_back_by: self.refusals.held_back_by(),
            skipped: skipped.chain(is_stalled.then_some(me)).collect(),
            unacknowledged_bytes: self.flows.all.values().map(|flow| flow.pins.weight).sum(),
        }
    }
}
