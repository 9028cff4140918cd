//! The messages without payload, and what repair decides about the gaps that they reveal.

use super::{Engine, path};
use crate::interface::Notification;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::links::{Links, is_draining};
use crate::messaging::broadcast::log::{Loss, Overflow};
use crate::messaging::broadcast::repair::{Decision, send_holdings};
use crate::messaging::broadcast::run::numbers_in;
use crate::types::log::debug;
use crate::types::{HandlerId, Instance, LossCause, MessageId, NodeId};
use crate::wire::{
    AgeMessage, FetchMessage, FlowStatus, Graft, Holdings, PlumtreeMessage, Progress, Range,
    StatusKind, TreeId, Wanted,
};

impl Engine {
    /// Handles a Plumtree message from a peer with a session.
    pub(crate) fn on_plumtree(&mut self, cx: &mut Env<'_>, from: NodeId, message: PlumtreeMessage) {
        match message {
            // It has only activated the engine.
            PlumtreeMessage::Awake => {}
            PlumtreeMessage::Prune(tree) => self.trees.on_prune(cx, from, tree),
            PlumtreeMessage::NotFound(list) => {
                for id @ MessageId { origin, sequence } in list {
                    if origin == cx.me.instance {
                        self.on_number_conflict(cx, id);
                    } else {
                        let seen = self.log.seen_mut();
                        self.repair.withdraw_offer(cx, seen, from, origin, (sequence, sequence));
                    }
                }
            }

            // The other messages show that the peer treats this node as a link.
            _ if !self.accept(cx, from) => {}
            PlumtreeMessage::Heartbeats(_) if is_draining(cx, from) => {}
            PlumtreeMessage::Heartbeats(list) => {
                self.trees.on_heartbeats(cx, from, list, self.log.is_idle(cx))
            }
            PlumtreeMessage::Graft(graft) => self.on_graft(cx, from, &graft),
            PlumtreeMessage::IHave(list) => {
                cx.counters.announcements += list.len() as u64;
                if let Some(link) = self.flow.link_mut(from) {
                    link.on_ihaves(&list);
                }
                for ihave in list {
                    self.check_own_number(cx, ihave.id.origin, ihave.id.sequence);
                    let path = path(&self.trees, &self.flow, ihave.id.origin, cx.now);
                    self.repair.on_ihave(cx, self.log.seen_mut(), path, from, ihave);
                }
            }
            PlumtreeMessage::Holdings(Holdings { answer: wants_reply, ranges }) => {
                self.ages.on_holdings(cx, &self.log, from, &ranges);
                self.repair.measure_holder(cx, self.log.seen(), from, &ranges);
                for Range { origin, first, last } in ranges {
                    self.check_own_number(cx, origin, last);
                    let path = path(&self.trees, &self.flow, origin, cx.now);
                    self.repair.on_holding(cx, self.log.seen(), path, from, (first, last));
                }
                match wants_reply {
                    true => send_holdings(cx, self.log.cache(), from),
                    false => self.exchanges.on_reply(cx, from),
                }
            }
        }
    }

    /// Handles GRAFT: makes the link eager if a tree is named, and sends the requested messages.
    fn on_graft(&mut self, cx: &mut Env<'_>, from: NodeId, graft: &Graft) {
        if let Some(tree) = graft.tree.filter(|_| !is_draining(cx, from)) {
            self.trees.on_graft(cx, from, tree);
        }

        if let Some(first) = graft.wanted.first() {
            self.flow.hold(cx.now, self.log.cache_mut(), from, first.id);
        }

        let own = matches!(graft.tree, Some(TreeId::Own(_)));
        self.flow.on_graft(cx, &self.log, from, &graft.wanted, |cx, Wanted { id, subject }| {
            let Some(subject) = subject else { return false };
            // Unless the message has arrived here before, the store may never have merged it.
            let can_fetch = self.log.seen().contains(*id) && self.questions.can_ask(cx, subject);
            if can_fetch {
                self.questions.fetch(cx, from, *id, subject, own);
            }
            can_fetch
        });
        self.set_query_timer(cx);
        self.flow.answer_request(cx, &mut self.log, from);
    }

    pub(crate) fn on_fetch(&mut self, cx: &mut Env<'_>, from: NodeId, message: FetchMessage) {
        self.flow.on_fetch(cx, &mut self.log, from, message);
    }

    pub(crate) fn on_ages(&mut self, cx: &mut Env<'_>, from: NodeId, message: AgeMessage) {
        self.ages.on_message(cx, &self.log, self.links.nodes(), from, message);
    }

    /// Handles a neighbor's status.
    pub(crate) fn on_status(&mut self, cx: &mut Env<'_>, from: NodeId, status: &FlowStatus) {
        if !self.accept(cx, from) {
            return;
        }
        self.flow.on_status(cx, from, status);
        if status.kind == StatusKind::Shutdown {
            self.links.on_shutdown(from);
            // Its session may last for seconds more, during which the senders would not wait for this node.
            if !self.shutdown.has_begun() {
                self.choose_links(cx, Links::max_links(cx.config));
            }
        }

        for progress in status.origins.iter() {
            self.on_progress(cx, from, &status.kind, progress);
        }

        match (&status.kind, &status.origins[..]) {
            (StatusKind::Request(list), [only]) => {
                self.flow.on_range_request(cx, &self.log, from, only.origin, numbers_in(list));
                self.flow.answer_request(cx, &mut self.log, from);
            }
            (StatusKind::NotFound(list), [only]) => {
                let seen = self.log.seen_mut();
                self.repair.on_ranges_not_found(cx, seen, from, only.origin, numbers_in(list));
            }
            _ => {}
        }
        self.flow.answer_status(cx, &mut self.log, from, status);
    }

    /// Handles what a status says about one origin.
    fn on_progress(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        kind: &StatusKind,
        progress: &Progress,
    ) {
        let origin = progress.origin;
        // The neighbor may still rely on this node for the gap. If this node has forgotten the origin, it
        // says so before `on_missing` relies on the neighbor. Otherwise both would wait forever.
        if matches!(kind, StatusKind::Missing { .. }) && self.log.seen().traffic(origin).is_none() {
            self.flow.send_status(cx, &self.log, from, StatusKind::Update, &[origin]);
        }

        self.check_own_number(cx, origin, progress.received);
        let previous = self.flow.acknowledged(from, origin);
        self.flow.on_progress(cx, &mut self.log, from, progress);
        let path = path(&self.trees, &self.flow, origin, cx.now);
        self.repair.on_progress(cx, self.log.seen_mut(), path, from, progress);

        // A neighbor that lags may still get what this node has given up. It does not announce that, because
        // this node's acknowledgment covers it.
        if let Some((previous, oldest)) = previous.zip(progress.oldest) {
            let first = oldest.max(previous.saturating_add(1));
            let last = progress.received.min(self.log.received(origin));
            if first <= last {
                self.repair.on_holding(cx, self.log.seen(), path, from, (first, last));
            }
        }

        match *kind {
            // Another supplier would not help a node that is itself held back.
            StatusKind::Warning if matches!(self.flow.credit(cx, &self.log, origin), (_, None)) => {
                let decision = self.repair.on_warning(cx, self.log.seen_mut(), path, from);
                self.perform(cx, origin, decision);
            }
            StatusKind::Missing { last } => {
                self.repair.on_missing(cx, self.log.seen_mut(), from, progress, last)
            }
            StatusKind::Hole { first, last } => {
                self.repair.on_hole(cx, self.log.seen_mut(), from, origin, (first, last))
            }
            _ => {}
        }
        self.flow.release_acknowledged(cx, &mut self.log, origin);
    }

    /// Requests the overdue messages of an origin, and gives up the lost ones.
    pub(super) fn on_gap_due(&mut self, cx: &mut Env<'_>, origin: Instance) {
        // Without credit nothing is late or lost. Only messages below the acknowledgment can still arrive.
        let mut path = path(&self.trees, &self.flow, origin, cx.now);
        if let (0, _) = self.flow.credit(cx, &self.log, origin) {
            if path.is_paced || !self.repair.check_history_offered(self.log.seen(), origin) {
                return self.repair.postpone(cx, origin);
            }
            path.is_paced = true;
        }

        if let Some(first) = self.repair.first_overdue(cx, self.log.seen(), path) {
            let is_asking_store = self.repair.check_staleness(origin, |id, subject| {
                // Behind the merges of a busy store, a query is not worth the transfer that it may save.
                let can_ask =
                    self.questions.can_ask(cx, subject) && !self.stores.is_busy(subject.handler);
                if can_ask {
                    self.questions.ask_if_stale(cx, id, subject);
                }
                can_ask
            });
            if is_asking_store {
                // The response makes the gap due again.
                self.set_query_timer(cx);
            } else {
                let decision = self.repair.on_overdue(cx, self.log.seen_mut(), path, first);
                self.perform(cx, origin, decision);
            }
        }

        let decision = self.repair.check_for_loss(cx, self.log.seen_mut(), origin);
        self.perform(cx, origin, decision);
        self.repair.remove_gap_if_closed(self.log.seen(), origin);
    }

    fn perform(&mut self, cx: &mut Env<'_>, origin: Instance, decision: Option<Decision>) {
        let Some(decision) = decision else { return };
        match decision {
            Decision::Graft { node, tree, named, rest } => {
                let tree = tree.filter(|_| !is_draining(cx, node));
                if let Some(tree) = tree {
                    debug!(
                        cx,
                        "link grafted",
                        peer = node,
                        tree = tree,
                        reason = "announced messages are overdue"
                    );
                    self.trees.graft(cx, node, tree);
                }
                self.repair.send_grafts(cx, node, tree, origin, &named);
                self.flow.send_ranges(cx, &self.log, node, StatusKind::Request, origin, &rest);
            }
            Decision::Supply { node, named, rest } => {
                // A neighbor that has only history may be behind, so it must not replace the live path.
                let last = rest.last().or_else(|| named.last().copied());
                if last > Some(self.log.seen().received(origin)) {
                    debug!(
                        cx,
                        "supplier chosen",
                        peer = node,
                        origin = origin,
                        reason = "messages of a busy sender are overdue"
                    );
                    self.flow.windows_mut().set_supplier(self.log.cache(), origin, node, cx.now);
                } else {
                    self.flow.windows_mut().mark_changed(origin);
                }

                // The status also tells the neighbor how much of what it has sent is still in flight.
                self.flow.send_updates(cx, &self.log);
                self.repair.send_grafts(cx, node, None, origin, &named);
                self.flow.send_ranges(cx, &self.log, node, StatusKind::Request, origin, &rest);
            }
            Decision::Unanswered(count) => self.exchanges.on_given_up(cx, &self.log, count),
            Decision::Poll(last) => {
                for node in self.links.nodes() {
                    let poll = StatusKind::Missing { last };
                    self.flow.send_status(cx, &self.log, node, poll, &[origin]);
                }
            }
            Decision::Lost(loss) => {
                self.flow.windows_mut().mark_changed(origin);
                self.flow.release_acknowledged(cx, &mut self.log, origin);
                if loss.count > 0 {
                    self.exchanges.on_given_up(cx, &self.log, loss.count);
                    self.report_loss(cx, origin, loss);
                }
            }
        }
    }

    /// Handles what the log has dropped to make room for messages of `origin`.
    pub(super) fn on_overflow(&mut self, cx: &mut Env<'_>, origin: Instance, overflow: Overflow) {
        for origin in overflow.forgotten {
            // Neighbors may rely on this node for its gap. The status tells them not to.
            if self.repair.has_gap(origin) {
                self.flow.windows_mut().mark_changed(origin);
            }
            if let Some(mut pins) = self.flow.remove_flow(origin) {
                self.log.cache_mut().release(MessageId { origin, sequence: u64::MAX }, &mut pins);
            }
        }
        if overflow.abandoned.count > 0 {
            self.report_loss(cx, origin, overflow.abandoned);
        }
    }

    /// Reports messages that never arrived, also to the subscribers whose messages they may have been.
    fn report_loss(&mut self, cx: &mut Env<'_>, origin: Instance, loss: Loss) {
        self.report_missed(cx, &[(origin, loss.count)], None);
        for (handler, count) in loss.by_handler {
            if cx.handlers.delivers(handler) {
                cx.notify(Notification::SubscribersMissed { handler, count });
            }
        }
    }

    /// Reports lost messages to the application, and starts anti-entropy for the affected store.
    /// `handler` is `None` for messages that never arrived, which may belong to any store.
    pub(super) fn report_missed(
        &mut self,
        cx: &mut Env<'_>,
        missed: &[(Instance, u64)],
        handler: Option<HandlerId>,
    ) {
        if !missed.is_empty() {
            self.exchanges.repair_stores(cx, &self.log, self.trees.shared(), handler);
        }
        for &(origin, count) in missed {
            cx.losses.record(LossCause::BroadcastMissed, count);
            cx.notify(Notification::BroadcastsMissed { origin, count });
        }
    }
}
