//! The [`Engine`] connects the machines: it passes each event to those that it concerns, and one's decision
//! to the next. This file has the timers, and the others each have one kind of event.

mod gossip;
mod neighbors;
mod recovery;
mod reused_numbers;
mod sending;
mod stores;

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::BroadcastFlow;
use super::ages::Ages;
use super::burst::Streak;
use super::consumers::{Consumers, Questions, Stores};
use super::env::Env;
use super::flow::{Admission, FlowControl, Lanes, Shutdown};
use super::links::Links;
use super::log::Log;
use super::repair::{Exchanges, Path, Repair};
use super::trees::{LazyQueue, Trees};
use crate::interface::{BroadcastTimer, Routes, Timer};
use crate::types::{Duration, Instance, Instant, NodeId};

/// The machines of one node.
#[derive(Debug, Default)]
pub(super) struct Engine {
    pub(super) links: Links,
    pub(super) trees: Trees,
    lazy: LazyQueue,
    pub(super) log: Log,
    ages: Ages,
    pub(super) repair: Repair,
    pub(super) exchanges: Exchanges,
    pub(super) flow: FlowControl,
    pub(super) admission: Admission,
    pub(super) shutdown: Shutdown,
    streak: Streak,
    consumers: Consumers,
    stores: Stores,
    questions: Questions,
    /// The deadline to which [`BroadcastTimer::Graft`] is set.
    next_due: Option<Instant>,
    is_cleanup_scheduled: bool,
}

impl Engine {
    pub(super) fn new(
        cx: &Env<'_>,
        lanes: Lanes,
        joined_at: Instant,
        can_senders_wait: bool,
    ) -> Self {
        Self {
            log: Log::new(joined_at),
            repair: Repair::new(&cx.config.broadcast),
            flow: FlowControl::new(lanes),
            admission: Admission::new(can_senders_wait),
            stores: Stores::new(cx),
            ..Self::default()
        }
    }

    /// Ends the handling of an event: wakes senders that can retry, and sets the timer that missing
    /// messages, held heartbeats and flow control share.
    pub(super) fn finish(&mut self, cx: &mut Env<'_>) {
        if self.admission.is_bursting(&self.flow, cx.me.instance) {
            self.trees.hasten_own_tree(cx);
        }
        if self.bottlenecks_of_waiting(cx).any(|bottleneck| bottleneck.is_none()) {
            self.admission.wake(cx);
        }
        if self.shutdown.has_begun() {
            self.continue_shutdown(cx);
        }
        if self.trees.count_own() > 0 || !self.ages.is_empty() {
            self.schedule_cleanup(cx);
        }

        let deadlines =
            [self.repair.next_due(), self.trees.next_due(), self.flow.next_due(cx, &self.log)];
        let due = deadlines.into_iter().flatten().min().map(|at| at.max(cx.now));
        if core::mem::replace(&mut self.next_due, due) != due {
            set_deadline(cx, BroadcastTimer::Graft, due);
        }
    }

    pub(super) fn on_timer(&mut self, cx: &mut Env<'_>, timer: BroadcastTimer) {
        match timer {
            BroadcastTimer::Announce => self.lazy.on_timer(cx),
            BroadcastTimer::Graft => self.on_due(cx),
            BroadcastTimer::Heartbeat => self.trees.on_heartbeat_timer(cx, self.log.is_idle(cx)),
            BroadcastTimer::OwnTree => self.trees.renew_own_tree(cx),
            BroadcastTimer::Exchange => {
                self.log.cache_mut().expire(cx.now, &cx.config.broadcast.cache);
                self.exchanges.on_timer(cx, &self.log, self.trees.shared());
            }
            BroadcastTimer::Questions => self.on_query_timer(cx),
            BroadcastTimer::Tidy => self.on_cleanup_timer(cx),
        }
    }

    /// Handles the timer that [`Engine::finish`] has set.
    fn on_due(&mut self, cx: &mut Env<'_>) {
        self.next_due = None;
        self.trees.release_due(cx);
        self.flow.send_next_doses(cx, &mut self.log);

        if let Some(elapsed) = self.flow.tick(cx, &mut self.log) {
            let bottleneck = self.bottlenecks_of_waiting(cx).next().flatten();
            let has_refusals = self.admission.on_tick(cx, elapsed, bottleneck);
            let has_polls = self.flow.poll_links(cx, &self.log, &self.handing_over(cx));
            self.retire_flows(cx);
            self.remove_drained_links(cx);
            if has_refusals || has_polls || !self.consumers.are_ready() {
                self.flow.start_ticking(cx);
            }
        }

        while let Some(origin) = self.repair.pop_due(cx.now) {
            self.on_gap_due(cx, origin);
        }
        self.flow.send_updates(cx, &self.log);
    }

    fn schedule_cleanup(&mut self, cx: &mut Env<'_>) {
        if !self.is_cleanup_scheduled {
            self.is_cleanup_scheduled = true;
            let config = &cx.config.broadcast;
            let after = (config.cache.age / 4).min(config.idle_timeout / 4);
            cx.schedule(BroadcastTimer::Tidy, after.max(Duration::from_millis(1)));
        }
    }

    /// Expires old messages, unused trees and idle flows.
    fn on_cleanup_timer(&mut self, cx: &mut Env<'_>) {
        self.is_cleanup_scheduled = false;
        self.repair.forget_requests(cx, self.log.seen());
        let is_held_back = self.admission.held_back_by().is_some();
        let held = self.flow.review_holds(cx, &self.log, is_held_back);
        self.log.cache_mut().expire_except(held, cx.now, &cx.config.broadcast.cache);
        self.ages.expire(cx.now, self.log.cache_mut(), cx.config.broadcast.cache.age);
        self.trees.expire(cx);
        self.retire_flows(cx);
        self.stores.expire(cx);
        cx.handlers.with_stores().for_each(|handler| _ = self.drive_store(cx, handler.id));
        self.set_query_timer(cx);

        let is_active = !self.log.cache().is_empty() || self.trees.count_own() > 0;
        if !is_active {
            self.repair.on_idle();
        }
        if is_active || !self.flow.windows().is_empty() || !self.stores.is_empty() {
            self.schedule_cleanup(cx);
        }
    }

    fn retire_flows(&mut self, cx: &mut Env<'_>) {
        let handing_over = self.handing_over(cx);
        let joining = cx.routes.is_joining.then_some(cx.me.instance);
        let is_needed = |origin| {
            self.repair.has_gap(origin) || handing_over.contains(&origin) || joining == Some(origin)
        };
        for (origin, supplier) in self.flow.retire_flows(cx, &self.log, is_needed) {
            self.trees.on_supplier_ended(cx, origin, supplier);
            self.repair.on_supplier_ended(cx);
        }
    }

    /// Asks the neighbors for their acknowledgments, and tells them not to rely on this node.
    pub(super) fn begin_shutdown(&mut self, cx: &mut Env<'_>) {
        self.shutdown.begin(&mut self.flow, &self.log);
        self.continue_shutdown(cx);
        self.flow.poll_links(cx, &self.log, &self.handing_over(cx));
        self.flow.start_ticking(cx);
    }

    /// Runs after each event of a shutdown, because processes may broadcast as they exit, and links may
    /// begin to stop too.
    fn continue_shutdown(&mut self, cx: &mut Env<'_>) {
        for node in self.links.nodes() {
            self.shutdown.announce(cx, &mut self.flow, &self.log, node);
        }
        if Shutdown::needs_all_neighbors(cx, &self.flow, &self.log, &self.links) {
            self.choose_links(cx, usize::MAX);
        }
        if self.unsent(cx.me.instance, cx.routes) > 0 {
            self.flow.start_ticking(cx);
        }
    }

    fn handing_over(&self, cx: &Env<'_>) -> Vec<Instance> {
        let me = cx.me.instance;
        let pending = self.shutdown.pending(&self.flow, &self.log, &self.links, me, cx.routes);
        pending.map(|(origin, _)| origin).collect()
    }

    /// How many messages a graceful shutdown should wait for, counted for each neighbor.
    pub(super) fn unsent(&self, me: Instance, routes: &Routes) -> u64 {
        let pending = self.shutdown.pending(&self.flow, &self.log, &self.links, me, routes);
        // A joining node has yet to meet the neighbors that need its messages.
        let awaits_join = routes.is_joining && self.log.seen().traffic(me).is_some();
        let counts = pending.map(|(_, count)| count).chain([awaits_join.into()]);
        counts.fold(self.flow.unsent(), u64::saturating_add)
    }

    /// Hands everything to the driver before the sessions close. That includes the unvalidated messages from
    /// neighbors that stop too or have gone, because no other node may have them.
    pub(super) fn send_all_unsent(&mut self, cx: &mut Env<'_>) {
        for serial in self.log.unvalidated().sent_by(|via| !self.links.is_staying(via)) {
            self.forward_unvalidated(cx, serial);
        }
        let (_, tree) = self.trees.resolve(true, cx.me.instance);
        self.shutdown.flush(cx, &mut self.flow, &self.log, &self.links, |node| tree.is_eager(node));
    }

    pub(super) fn flow_info(&self, me: NodeId) -> BroadcastFlow {
        let mut info = self.flow.info(self.admission.held_back_by());
        info.skipped.extend(self.consumers.has_stalled().then_some(me));
        info
    }
}

/// What repair needs to know of the trees and of flow control.
fn path<'a>(trees: &'a Trees, flow: &FlowControl, origin: Instance, now: Instant) -> Path<'a> {
    let windows = flow.windows();
    Path {
        origin,
        trees,
        supplier: windows.supplier(origin),
        is_busy: windows.is_busy(origin),
        is_loaded: windows.is_loaded(origin, now),
        is_paced: windows.is_paced(origin),
    }
}

fn set_deadline(cx: &mut Env<'_>, timer: BroadcastTimer, due: Option<Instant>) {
    match due.map(|due| due.max(cx.now)) {
        Some(due) => cx.timers.set(Timer::Broadcast(timer), due),
        None => _ = cx.timers.cancel(Timer::Broadcast(timer)),
    }
}

impl Hash for Engine {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.links, &self.trees, &self.log, &self.ages, &self.repair, &self.exchanges)
            .hash(state);
        (&self.flow, &self.admission, &self.streak, &self.consumers, &self.stores).hash(state);
    }
}
