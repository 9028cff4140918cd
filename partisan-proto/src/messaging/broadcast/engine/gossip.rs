//! The path of a payload: the paper's `Receive(GOSSIP)`, `EagerPush` and `LazyPush`.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::reused_numbers::check_repeated;
use super::{Engine, path};
use crate::interface::{Action, Change};
use crate::messaging::broadcast::control::{
    STALE, has_reached, is_announced, is_control, is_direct, is_ephemeral,
};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::links::{is_draining, is_origin};
use crate::messaging::broadcast::repair::Expected;
use crate::messaging::broadcast::run::{Onward, Run, last_id, message_count, run_len};
use crate::messaging::broadcast::trees::announcement;
use crate::types::NodeId;
use crate::wire::{Announcement, BroadcastMessage};

impl Engine {
    /// Handles messages from a neighbor, or from another peer with a session.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        messages: &[Arc<BroadcastMessage>],
    ) {
        // Direct control broadcasts bypass the tree, so they do not make their sender a link.
        let is_link = !messages.iter().all(|message| is_direct(message))
            && self.accept(cx, from)
            && !is_draining(cx, from);
        let bytes = application_bytes(cx, messages);
        if let Some(link) = self.flow.link_mut(from) {
            link.on_payloads(bytes);
        }
        self.repair.on_payloads(cx, self.log.seen(), from, messages, bytes);
        self.receive_runs(cx, from, messages, is_link);
    }

    /// Handles messages in runs that are either all new or all duplicates.
    fn receive_runs(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        mut messages: &[Arc<BroadcastMessage>],
        is_link: bool,
    ) {
        while let Some(first) = messages.first() {
            // A batch is always handled by itself.
            let len = if first.is_batch() { 1 } else { run_len(messages) };
            let (run, rest) = messages.split_at(len);
            if first.is_batch() {
                self.receive_batch(cx, from, first, is_link);
            } else if len == 1 || self.is_uniform(cx, run) {
                self.receive_run(cx, from, run, is_link);
            } else {
                run.chunks(1).for_each(|one| self.receive_run(cx, from, one, is_link));
            }
            messages = rest;
        }
    }

    /// Handles a batch as one run if possible, and otherwise as single messages.
    fn receive_batch(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        batch: &Arc<BroadcastMessage>,
        is_link: bool,
    ) {
        let handler = batch.target_handler();
        if !batch.is_valid_batch() || is_control(handler) {
            cx.counters.forged += 1;
            return;
        }

        let run = core::slice::from_ref(batch);
        let has_store = cx.handlers.has_store(handler);
        if cx.routes.has_broadcast_batches && !has_store && self.is_uniform(cx, run) {
            self.receive_run(cx, from, run, is_link);
        } else {
            // Most of the messages may be duplicates, so the rest must not keep the batch alive.
            let messages = Vec::from_iter(batch.unbatch_detached().map(Arc::new));
            self.receive_runs(cx, from, &messages, is_link);
        }
    }

    /// Whether one decision holds for all messages of a run. Those that name this node as their origin,
    /// or the number 0, are checked one by one.
    fn is_uniform(&self, cx: &Env<'_>, run: &Run) -> bool {
        let first = run[0].id;
        first.origin.node != cx.me.instance.node
            && first.sequence != 0
            && self.log.seen().is_uniform(first, last_id(run).sequence)
            && self.repair.is_uniform(first, last_id(run).sequence)
    }

    /// Handles one message, or consecutive messages that are all new or all duplicates. `is_link`
    /// says whether `from` is a neighbor in the broadcast tree, by an eager or a lazy link.
    fn receive_run(&mut self, cx: &mut Env<'_>, from: NodeId, run: &Run, is_link: bool) {
        let id = run[0].id;
        if self.log.is_forged(cx.me.instance, id) {
            cx.counters.forged += 1;
            return;
        }

        if id.origin == cx.me.instance || self.log.seen().contains(id) {
            self.on_duplicate(cx, from, run, is_link);
        } else {
            self.on_new_run(cx, from, run, is_link);
        }
    }

    /// Handles a run that has arrived for the first time.
    fn on_new_run(&mut self, cx: &mut Env<'_>, from: NodeId, run: &Run, is_link: bool) {
        let message = &run[0];
        let handler = message.target_handler();
        let last = last_id(run);
        cx.counters.received += message_count(run) as u64;
        self.flow.on_new_bytes(application_bytes(cx, run));
        let overflow = self.log.record(cx, run);
        self.on_overflow(cx, last.origin, overflow);
        if !cx.handlers.is_library(handler) {
            self.repair.expect_up_to(cx, self.log.seen_mut(), from, last);
        }
        // The sender is a next hop to the origin, if the origin is within the relay's hop limit.
        if is_control(handler) && message.hops < cx.config.relay.ttl {
            cx.change(Change::HeardOf { id: last, via: from });
        }

        self.trees.remove_older_trees(last.origin);
        let path = path(&self.trees, &self.flow, last.origin, cx.now);
        let Expected { holders, shortest, is_from_anti_entropy } =
            self.repair.on_arrived(cx, self.log.seen(), path, from, run);
        // History and the messages of a supplier say nothing about the tree.
        if is_link && path.supplier.is_none() && !self.log.seen().is_history(last) {
            self.trees.on_new_message(cx, from, message, shortest);
        }
        if !is_control(handler) {
            self.trees.ensure_root_timer(cx);
        }

        if is_ephemeral(message) && (is_from_anti_entropy || message.hops == STALE) {
            // It comes from a cache, and is too late to deliver. Forward it anyway, marked as stale,
            // because other nodes would otherwise report it as missed.
            let stale = BroadcastMessage { hops: STALE, ..BroadcastMessage::clone(message) };
            self.forward(cx, &[Arc::new(stale)], Some(from), &holders);
        } else if self.log.seen().was_seen_before_rejoin(message.id) {
            // An earlier incarnation of this node delivered it. Forward it anyway, because the
            // cluster that this node has joined since then may not have it.
            self.forward(cx, run, Some(from), &holders);
        } else if cx.handlers.has_store(handler) {
            run.iter().for_each(|one| self.merge(cx, one.clone(), from, holders.clone()));
        } else {
            deliver(cx, run);
            self.forward(cx, run, Some(from), &holders);
            self.on_delivered(cx, run);
        }
    }

    /// Handles a run that has arrived before.
    fn on_duplicate(&mut self, cx: &mut Env<'_>, from: NodeId, run: &Run, is_link: bool) {
        let id = run[0].id;
        check_repeated(cx, &self.log, from, run);
        cx.counters.duplicates += message_count(run) as u64;
        self.repair.on_duplicate(cx, from, id, self.trees.has_own(id.origin));

        // With a supplier, these were in flight when it took over.
        let is_expected = self.flow.windows().supplier(id.origin).is_some();
        if is_link && !is_expected && !self.log.seen().is_history(id) {
            self.trees.on_duplicate(cx, from, &run[0], self.log.cache().first_sender(id));
        }
    }

    /// Caches a run, and forwards it by eager push and lazy push. Skips `via`, which sent it, and
    /// the other `holders`. Returns its weight under flow control.
    pub(super) fn forward(
        &mut self,
        cx: &mut Env<'_>,
        run: &Run,
        via: Option<NodeId>,
        holders: &[NodeId],
    ) -> u64 {
        let first = &run[0];
        let origin = first.id.origin;
        let cached = self.flow.windows_mut().cache_run(cx, self.log.cache_mut(), run, via);

        self.schedule_cleanup(cx);
        self.exchanges.schedule(cx, &self.log);

        let is_eager = self.trees.eager_push(cx, first);
        let mut onward = Onward::new(run);
        for node in self.links.nodes() {
            let has_it = via == Some(node) || holders.contains(&node) || has_reached(first, node);
            // Skip the origin, unless it has restarted: its new incarnation lacks the message.
            if has_it || is_origin(cx.routes, node, origin) {
                continue;
            }

            let wants_push = cached.and_then(|_| self.flow.link_mut(node)?.wants_push(origin));
            if !wants_push.unwrap_or_else(|| is_eager(node)) {
                if is_announced(first) {
                    self.lazy.push(cx, node, announcement(first), message_count(run));
                }
                continue;
            }

            // A message that exceeds the peer's frame limit must not hold back the rest of its run.
            let max_frame = cx.routes.peer(node).map_or(0, |peer| peer.max_frame as usize);
            let fits = |message: &Arc<BroadcastMessage>| message.frame_len() <= max_frame;
            for part in onward.for_peer(cx.routes, node).chunk_by(|a, b| fits(a) && fits(b)) {
                let is_taken = match cached {
                    Some((offset, _)) => self.flow.push_or_queue(cx, &self.log, node, part, offset),
                    None => self.flow.push_now(cx, node, part),
                };
                if !is_taken {
                    let ihave = Announcement { id: part[0].id, ..announcement(first) };
                    self.lazy.push(cx, node, ihave, message_count(part));
                }
            }
        }
        self.flow.release_acknowledged(cx, &mut self.log, origin);
        cached.map_or(0, |(_, weight)| weight)
    }
}

pub(super) fn deliver(cx: &mut Env<'_>, run: &Run) {
    if cx.handlers.get(run[0].target_handler()).is_none() {
        cx.counters.unhandled += message_count(run) as u64;
        return;
    }
    cx.counters.delivered += message_count(run) as u64;
    run.iter().for_each(|message| cx.act(Action::DeliverBroadcast(message.clone())));
}

/// The length of the frames that carry the applications' broadcasts.
fn application_bytes(cx: &Env<'_>, messages: &[Arc<BroadcastMessage>]) -> u64 {
    let counted = messages.iter().filter(|it| !cx.handlers.is_library(it.target_handler()));
    counted.map(|message| message.frame_len() as u64).sum()
}
