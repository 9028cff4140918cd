//! Flow control: how much of each origin's messages a node holds, and when it lets go of them.
//!
//! - **State:** a window for each origin (`windows.rs`), and for each link its cursors (`link.rs`), its
//!   rate (`slow_links.rs`), its congestion (`lanes.rs`) and what it is fetching (`fetch_window.rs`, `holds.rs`).
//! - **Inputs:** new runs with the links that should get them, statuses, requests, and a periodic tick.
//! - **Outputs:** payloads, statuses, and which messages the log may evict. [`Admission`] and [`Shutdown`]
//!   read this state, and decide whether a sender or a shutdown must wait.
//! - **Invariant:** a message within the credit stays pinned until each neighbor has acknowledged it, or is
//!   skipped.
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
//! or store limits the credit further.

mod admission;
mod fetch_window;
mod holds;
mod lagging;
mod lanes;
mod link;
mod pushing;
mod serving;
mod shutdown;
mod slow_links;
mod status;
#[cfg(test)]
mod tests;
mod windows;

pub(super) use admission::Admission;
pub(super) use lanes::Lanes;
pub(super) use serving::send_not_found;
pub(super) use shutdown::Shutdown;
pub(super) use status::TICK;
pub(super) use windows::{INITIAL_WINDOW, Supplier};

use alloc::vec::Vec;

use self::link::Link;
use self::windows::{Flow, Windows};
use super::BroadcastFlow;
use super::env::Env;
use super::log::{Log, Pins};
use crate::interface::Routes;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instance, Instant, MessageId, NodeId};

/// What each neighbor has received, and how much more it and this node accept.
#[derive(Debug, Default, Hash)]
pub(crate) struct FlowControl {
    windows: Windows,
    links: OrderedMap<NodeId, Link>,
    lanes: Lanes,
    /// The bytes of all application broadcasts that have arrived for the first time.
    new_bytes: u64,
    tick_interval: Duration,
    next_tick_at: Option<Instant>,
    /// When a link may get its next dose of unsent messages.
    next_dose_at: Option<Instant>,
}

impl FlowControl {
    pub(crate) fn new(lanes: Lanes) -> Self {
        Self { lanes, tick_interval: TICK, ..Self::default() }
    }

    pub(crate) const fn windows(&self) -> &Windows {
        &self.windows
    }

    pub(crate) const fn windows_mut(&mut self) -> &mut Windows {
        &mut self.windows
    }

    pub(crate) const fn lanes_mut(&mut self) -> &mut Lanes {
        &mut self.lanes
    }

    pub(crate) fn link_mut(&mut self, node: NodeId) -> Option<&mut Link> {
        self.links.get_mut(&node)
    }

    /// A neighbor's last acknowledgment, if this node follows its progress with the origin.
    pub(crate) fn acknowledged(&self, node: NodeId, origin: Instance) -> Option<u64> {
        let cursor = self.links.get(&node)?.cursors.get(&origin)?;
        (cursor.received > 0).then_some(cursor.received)
    }

    pub(crate) fn round_trip(&self, node: NodeId) -> Duration {
        self.links.get(&node).map_or(Duration::ZERO, |link| link.round_trip)
    }

    pub(crate) fn add_link(&mut self, node: NodeId) {
        self.links.insert(node, Link::new(node));
    }

    pub(crate) fn remove_link(&mut self, node: NodeId) {
        self.links.remove(&node);
        self.windows.remove_supplier(node);
    }

    pub(crate) const fn on_new_bytes(&mut self, bytes: u64) {
        self.new_bytes += bytes;
    }

    pub(crate) fn start_incarnation(&mut self) {
        self.windows = Windows::default();
        for link in self.links.values_mut() {
            link.cursors.clear();
            link.parked.clear();
        }
    }

    /// When the next tick, dose or update is due. Starts the ticks if this node is under load.
    pub(crate) fn next_due(&mut self, cx: &Env<'_>, log: &Log) -> Option<Instant> {
        if self.next_tick_at.is_none() && (self.windows.busy > 0 || log.cache().has_retained()) {
            self.start_ticking(cx);
        }
        // The updates wait for the timer, so that one status covers all events of the driver's turn.
        let updates = (!self.windows.changed.is_empty()).then_some(cx.now);
        [self.next_tick_at, self.next_dose_at, updates].into_iter().flatten().min()
    }

    /// Releases the messages of an origin that all neighbors have acknowledged, except skipped ones.
    pub(crate) fn release_acknowledged(&mut self, cx: &Env<'_>, log: &mut Log, origin: Instance) {
        let Some(flow) = self.windows.all.get(&origin).filter(|it| it.pins.weight() > 0) else {
            return;
        };
        let released = flow.pins.released();

        let mut last = match self.links.len() {
            0 => log.seen().numbers(origin).last().unwrap_or(u64::MAX),
            _ => log.received(origin),
        };
        for link in self.links.values().filter(|link| !link.meter.is_skipped) {
            last = last.min(link.acknowledged(cx.routes, origin));
            if last <= released {
                return;
            }
        }
        // Even if all links are skipped, an origin keeps the messages that no other node has.
        if origin == cx.me.instance {
            let fastest =
                self.links.values().map(|link| link.acknowledged(cx.routes, origin)).max();
            last = last.min(fastest.unwrap_or(last));
        }

        if last > released {
            self.windows.release(cx, log.cache_mut(), MessageId { origin, sequence: last });
        }
    }

    /// Releases all that can be, after a link was removed or skipped.
    pub(crate) fn release_all_acknowledged(&mut self, cx: &Env<'_>, log: &mut Log) {
        for origin in Vec::from_iter(self.windows.all.keys().copied()) {
            self.release_acknowledged(cx, log, origin);
        }
    }

    /// The credit that this node gives for an origin, and the node that it waits for if that is low.
    pub(crate) fn credit(
        &self,
        cx: &Env<'_>,
        log: &Log,
        origin: Instance,
    ) -> (u64, Option<NodeId>) {
        let window = self.windows.window(cx.config, origin);
        let me = cx.me.instance.node;
        // There may be no flow yet, while a store validates the first message.
        let flow = self.windows.all.get(&origin);
        let consumer_credit =
            flow.and_then(|flow| flow.consumer_credit).unwrap_or(window).min(window);

        // Neighbors count the messages after the acknowledgment against the credit themselves.
        let last = MessageId { origin, sequence: log.received(origin) };
        let ahead = log.cache().pinned_after(last);
        let held = flow.map_or(0, |flow| flow.pins.weight() - ahead);

        let waits_for = if consumer_credit < window.min(INITIAL_WINDOW) / 2 {
            Some(me)
        } else if held > window / 2 {
            self.slowest_link(cx.routes, origin).map(|link| link.bottleneck(origin))
        } else {
            // Messages that a store has not validated use up the credit too. So do the later ones, unless
            // a gap holds back the acknowledgment anyway.
            let unforwarded = log.unvalidated().first_of(origin);
            let is_next = unforwarded.is_some_and(|first| first - 1 == last.sequence);
            let weight = log.unvalidated().weight() + if is_next { ahead } else { 0 };
            (unforwarded.is_some() && weight > window.min(INITIAL_WINDOW) / 4).then_some(me)
        };

        let limit = flow.map_or(window, |flow| flow.limit(cx.config, window));
        (limit.saturating_sub(held).min(consumer_credit), waits_for)
    }

    /// The link that has acknowledged the least of an origin, of those that are waited for.
    fn slowest_link(&self, routes: &Routes, origin: Instance) -> Option<&Link> {
        let key = |link: &&Link| (link.meter.is_skipped, link.acknowledged(routes, origin));
        self.links.values().min_by_key(key)
    }

    /// Returns the windows of origins that are no longer busy, and removes the flows that hold nothing,
    /// unless another machine needs them. Returns the suppliers that this has ended.
    pub(crate) fn retire_flows(
        &mut self,
        cx: &Env<'_>,
        log: &Log,
        is_needed: impl Fn(Instance) -> bool,
    ) -> Vec<(Instance, NodeId)> {
        let max_weight = self.windows.poll_threshold(cx.config);
        let can_retire = |origin: Instance, flow: &Flow| {
            let is_polled = |link: &Link| {
                link.has_in_flight(cx, origin)
                    || link.needs_poll(cx.routes, origin, log.received(origin))
            };
            flow.is_quiet(cx.now)
                && flow.pins.weight() < if flow.busy_at.is_some() { max_weight } else { 1 }
                && !is_needed(origin)
                && !self.links.values().any(is_polled)
        };
        let retiring = self.windows.all.iter().filter(|(origin, flow)| can_retire(**origin, flow));

        let mut suppliers = Vec::new();
        for origin in Vec::from_iter(retiring.map(|(origin, _)| *origin)) {
            suppliers.extend(self.windows.supplier(origin).map(|supplier| (origin, supplier.node)));
            if self.windows.mark_quiet(origin) {
                self.remove_flow(origin);
            }
            let cursors = self.links.values_mut().filter_map(|link| link.cursors.get_mut(&origin));
            cursors.for_each(|cursor| cursor.reset_credit());
        }
        suppliers
    }

    /// Removes a flow with its cursors. The caller releases its pins.
    pub(crate) fn remove_flow(&mut self, origin: Instance) -> Option<Pins> {
        let pins = self.windows.remove(origin)?;
        for link in self.links.values_mut() {
            link.cursors.remove(&origin);
            link.parked.remove(&origin);
        }
        Some(pins)
    }

    pub(crate) fn info(&self, held_back_by: Option<NodeId>) -> BroadcastFlow {
        let skipped = self.links.values().filter(|link| link.meter.is_skipped);
        BroadcastFlow {
            held_back_by,
            skipped: skipped.map(|link| link.node).collect(),
            unacknowledged_bytes: self.windows.all.values().map(|flow| flow.pins.weight()).sum(),
        }
    }
}
