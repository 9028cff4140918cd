//! Eager push: receiving and forwarding payloads, and pruning the links that deliver duplicates.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::control::{
    STALE, has_reached, is_announced, is_control, is_direct, is_ephemeral, is_flooded,
};
use super::engine::Engine;
use super::flow::{has_flow_control, is_origin};
use super::requests::Expected;
use super::reused_numbers::hash_content;
use super::run::{Run, last_id, last_in_batch, message_count, run_len, unbatched};
use super::tree::Tree;
use crate::interface::{Action, Change, Context, Routes};
use crate::types::{Bounded, MessageId, NodeId};
use crate::wire::{
    Announcement, BroadcastMessage, ControlMessage, FEATURE_BROADCAST_BATCHES, PlumtreeMessage,
    Subject, TreeId,
};

/// How many duplicates a grafted link may deliver before it is pruned. The same limit applies to
/// the parent if a grafted link is faster. Only a high-throughput sender exceeds it between two
/// heartbeats.
const MAX_DUPLICATES: u8 = 16;

impl Engine {
    /// Marks the new messages from `first` to `last` as seen. `hash` is that of the last one.
    pub(super) fn mark_seen(
        &mut self,
        cx: &mut Context<'_>,
        first: MessageId,
        last: u64,
        hash: Option<u64>,
    ) {
        let config = &cx.config.broadcast;
        if !self.seen.has_room_for(first.origin, config) {
            self.forget_origins(cx);
        }
        let seen = self.seen.get_or_insert(first.origin, cx.now);
        seen.insert((first.sequence, last), hash, cx.now);
        // An origin waits for none of its own messages, even if it has skipped reused numbers.
        if first.origin == cx.me.instance {
            seen.skip_to(last);
        }
        let abandoned = seen.limit_gaps(config.max_gaps, &mut self.counters);
        if abandoned > 0 {
            let handlers = seen.traffic.iter().flat_map(|traffic| &traffic.handlers);
            let by_handler = handlers.map(|(handler, _)| (*handler, abandoned)).collect();
            self.report_loss(cx, first.origin, abandoned, by_handler);
        }
    }

    /// Makes room for further origins, by forgetting those that were active longest ago.
    fn forget_origins(&mut self, cx: &Context<'_>) {
        for (last_active, origin) in self.seen.evict_origins(cx.me.instance) {
            // If it sends again, its earlier messages must not count as lost. Neighbors date them
            // later than this node did, by the delays on the way.
            let horizon = last_active + cx.config.broadcast.max_graft_timeout;
            self.joined_at = self.joined_at.max(horizon.min(cx.now));
            self.counters.forgotten_origins += 1;
            // Neighbors may rely on this node for its gap. The status tells them not to.
            if self.missing.contains(origin) {
                self.flows.changed.insert(origin);
            }
            if let Some(mut flow) = self.remove_flow(origin) {
                self.cache.release(MessageId { origin, sequence: u64::MAX }, &mut flow.pins);
            }
        }
    }

    /// Records a run that this node has broadcast, or received for the first time.
    pub(super) fn record_run(&mut self, cx: &mut Context<'_>, run: &Run, hash: Option<u64>) {
        let first = run[0].id;
        let last = last_id(run).sequence;
        let handler = run[0].target_handler();
        self.mark_seen(cx, first, last, hash);
        match is_control(handler) {
            true => self.has_control_traffic = true,
            false => self.last_active_at = Some(cx.now),
        }
        if !self.handlers.is_library(handler)
            && let Some(seen) = self.seen.get_mut(first.origin)
        {
            seen.add_traffic(handler, (first.sequence, last), cx.now);
        }
    }

    /// Handles messages from a neighbor, or from another peer with a session.
    pub(super) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        messages: &[Arc<BroadcastMessage>],
    ) {
        // Direct control broadcasts bypass the tree, so they do not make their sender a link.
        let is_link = !messages.iter().all(|message| is_direct(message)) && self.accept(cx, from);
        let bytes = self.application_bytes(messages);
        self.links.get_mut(from).into_iter().for_each(|link| link.arrived += bytes);
        self.receive_runs(cx, from, messages, is_link);
    }

    /// The length of the frames that carry the applications' broadcasts.
    fn application_bytes(&self, messages: &[Arc<BroadcastMessage>]) -> u64 {
        let counted = messages.iter().filter(|it| !self.handlers.is_library(it.target_handler()));
        counted.map(|message| message.frame_len() as u64).sum()
    }

    /// Handles messages in runs that are either all new or all duplicates.
    fn receive_runs(
        &mut self,
        cx: &mut Context<'_>,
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
        cx: &mut Context<'_>,
        from: NodeId,
        batch: &Arc<BroadcastMessage>,
        is_link: bool,
    ) {
        let handler = batch.target_handler();
        if !batch.is_valid_batch() || is_control(handler) {
            self.counters.forged += 1;
            return;
        }
        let run = core::slice::from_ref(batch);
        let has_store = self.handlers.get(handler).is_some_and(|handler| handler.has_store());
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
    fn is_uniform(&self, cx: &Context<'_>, run: &Run) -> bool {
        let first = run[0].id;
        first.origin.node != cx.me.instance.node
            && first.sequence != 0
            && self.seen.is_uniform(first, last_id(run).sequence)
            && self.missing.is_uniform(first, last_id(run).sequence)
    }

    /// Handles one message, or consecutive messages that are all new or all duplicates. `is_link`
    /// says whether `from` is a neighbor in the broadcast tree, by an eager or a lazy link.
    fn receive_run(&mut self, cx: &mut Context<'_>, from: NodeId, run: &Run, is_link: bool) {
        let id = run[0].id;
        let me = cx.me.instance;
        // This node cannot have sent a message with a later incarnation or an unused sequence
        // number. Sequence numbers start at 1.
        let forged = id.origin.node == me.node
            && (id.origin.incarnation > me.incarnation
                || (id.origin == me && id.sequence > self.sequence));
        if forged || id.sequence == 0 {
            self.counters.forged += 1;
            return;
        }
        if is_link && is_origin(cx.routes, from, id.origin) && !has_flow_control(cx.routes, from) {
            Self::acknowledge_by_ihave(cx, run);
        }
        if id.origin == me || self.seen.contains(id) {
            self.check_repeated(cx, from, run);
            return self.on_duplicate(cx, from, run, is_link);
        }
        self.on_new_run(cx, from, run, is_link);
    }

    /// Handles a run that has arrived for the first time.
    fn on_new_run(&mut self, cx: &mut Context<'_>, from: NodeId, run: &Run, is_link: bool) {
        let message = &run[0];
        let last = last_in_batch(run);
        let last = last.as_ref().unwrap_or(&run[run.len() - 1]);
        self.counters.received += message_count(run) as u64;
        self.flows.new_bytes += self.application_bytes(run);
        self.record_run(cx, run, Some(hash_content(last)));
        if !self.handlers.is_library(last.handler) {
            self.expect_up_to(cx, from, last.id);
        }
        // The sender is a next hop to the origin, if the origin is within the relay's hop limit.
        if is_control(last.handler) && last.hops < cx.config.relay.ttl {
            cx.change(Change::HeardOf { id: last.id, via: from });
        }
        self.remove_older_trees(message.id.origin);
        let tree = self.tree_of(message);
        let Expected { holders, shortest, is_from_anti_entropy } =
            self.on_arrived(cx, from, message.id, last.id.sequence, message.own);
        // The messages of a supplier say nothing about the tree.
        let is_link = is_link && self.supplier(message.id.origin).is_none();
        if is_link {
            let me = cx.me.instance;
            let now = cx.now;
            let is_shaped_by_messages = Self::is_shaped_by_messages(cx, tree);
            if let Some(tree) = self.tree_mut(tree) {
                tree.used = now;
                // If heartbeats shape the tree, a message does not make its link eager, because it
                // may have been sent before the heartbeat that made the link lazy.
                if is_shaped_by_messages {
                    tree.promote(from);
                }
                if tree.is_orphan(me) {
                    tree.attach(from);
                }
            }
            if let Some((hops, node)) = shortest.filter(|_| is_shaped_by_messages) {
                self.optimize(cx, tree, (from, message.hops), (node, hops));
            }
        }
        // An ephemeral message that comes from a cache is too late to deliver. Forward it anyway,
        // marked as stale, because other nodes would otherwise report it as missed.
        if is_ephemeral(message) && (is_from_anti_entropy || message.hops == STALE) {
            let stale =
                |it: &Arc<_>| Arc::new(BroadcastMessage { hops: STALE, ..Clone::clone(&**it) });
            return self.forward_run(
                cx,
                &Vec::from_iter(run.iter().map(stale)),
                Some(from),
                &holders,
            );
        }
        if !is_control(message.handler) {
            self.ensure_root_timer(cx);
        }
        if self.seen.was_seen_before_rejoin(message.id) {
            // An earlier incarnation of this node delivered it. Forward it anyway, because the
            // cluster that this node has joined since then may not have it.
            return self.forward_run(cx, run, Some(from), &holders);
        }
        let has_store =
            self.handlers.get(message.handler).is_some_and(|handler| handler.has_store());
        if has_store {
            return run.iter().for_each(|one| self.merge(cx, one.clone(), from, holders.clone()));
        }
        self.deliver(cx, run);
        self.forward_run(cx, run, Some(from), &holders);
    }

    /// Plumtree's tree optimization: switches the parent to a neighbor whose IHAVE shows a path
    /// from the origin that is shorter by at least `optimize_threshold` hops.
    fn optimize(
        &mut self,
        cx: &mut Context<'_>,
        id: TreeId,
        (from, hops): (NodeId, u8),
        (better, better_hops): (NodeId, u8),
    ) {
        let threshold = cx.config.broadcast.optimize_threshold;
        let is_shorter = better != from && better_hops < hops && hops - better_hops >= threshold;
        if !is_shorter || !self.links.contains(better) {
            return;
        }
        let Some(tree) = self.tree_mut(id) else { return };
        tree.attach(better);
        let demoted = tree.demote(from);
        self.counters.optimized += 1;
        Self::send_graft(cx, better, id);
        if demoted {
            self.send_prune(cx, from, id);
        }
    }

    fn deliver(&mut self, cx: &mut Context<'_>, run: &Run) {
        if self.handlers.get(run[0].target_handler()).is_none() {
            self.counters.unhandled += message_count(run) as u64;
            return;
        }
        self.counters.delivered += message_count(run) as u64;
        run.iter().for_each(|message| cx.act(Action::DeliverBroadcast(message.clone())));
    }

    /// Caches and forwards a run that came from no neighbor, so that none is skipped.
    pub(super) fn forward_own_run(&mut self, cx: &mut Context<'_>, run: &Run) {
        let via = None;
        let known = &[];
        self.forward_run(cx, run, via, known);
    }

    /// Caches a run, and forwards it by eager push and lazy push. Skips `via`, which sent it, and
    /// the nodes in `known`, which already have it.
    pub(super) fn forward_run(
        &mut self,
        cx: &mut Context<'_>,
        run: &Run,
        via: Option<NodeId>,
        known: &[NodeId],
    ) {
        let offset = self.cache_run(cx, run, via);
        self.schedule_cleanup(cx);
        self.schedule_exchanges(cx);
        let tree = self.tree_of(&run[0]);
        let origin = run[0].id.origin;
        let pushes_on_new_links =
            is_control(run[0].handler) && !Self::is_shaped_by_messages(cx, tree);
        let pushes_on_all_links = pushes_on_new_links && is_flooded(&run[0]);
        let mut onward = Onward { run, frames: None, singles: None };
        for index in 0..self.links.len() {
            let node = self.links.at(index);
            let has_it = via == Some(node) || known.contains(&node) || has_reached(&run[0], node);
            // Skip the origin, unless it has restarted: its new incarnation lacks the message.
            if has_it || is_origin(cx.routes, node, origin) {
                continue;
            }
            let is_eager = |tree: &Tree| {
                tree.is_eager(node) || (pushes_on_new_links && tree.is_new_link(node))
            };
            let cursor = offset.and_then(|_| self.links.get(node)?.cursors.get(&origin));
            let is_eager = (cursor.and_then(|cursor| cursor.push))
                .unwrap_or_else(|| pushes_on_all_links || self.tree(tree).is_some_and(is_eager));
            if !is_eager && !is_announced(&run[0]) {
                continue;
            }
            if !is_eager {
                self.queue_ihaves(cx, node, announcement(&run[0]), message_count(run));
                continue;
            }
            // A message that exceeds the peer's frame limit must not hold back the rest of its run.
            let max_frame = cx.routes.peer(node).map_or(0, |peer| peer.max_frame as usize);
            let fits = |message: &Arc<BroadcastMessage>| message.frame_len() <= max_frame;
            for part in onward.for_peer(cx.routes, node).chunk_by(|a, b| fits(a) == fits(b)) {
                let is_taken = match offset {
                    Some(offset) => self.push_or_queue(cx, node, part, offset),
                    None => self.push(cx, node, part).is_ok(),
                };
                if is_taken && offset.is_none() {
                    self.on_sent_unwatched(cx, node, part);
                }
                if !is_taken {
                    self.counters.held_back +=
                        if offset.is_none() { message_count(part) as u64 } else { 0 };
                    let first = Announcement { id: part[0].id, ..announcement(&run[0]) };
                    self.queue_ihaves(cx, node, first, message_count(part));
                }
            }
        }
        self.release_acknowledged(cx, origin);
    }

    /// Handles a run that has arrived before.
    fn on_duplicate(&mut self, cx: &mut Context<'_>, from: NodeId, run: &Run, is_link: bool) {
        let message = &run[0];
        self.counters.duplicates += message_count(run) as u64;
        self.sample_duplicate_delay(cx, from, message.id);
        let Some(link) = self.links.get_mut(from).filter(|_| is_link) else {
            return;
        };
        // The neighbor has the message, so a pending announcement to it is unnecessary.
        link.ihave_queue.retract(message.id);
        // These were in flight when a supplier took over. Only a PRUNE stops an older node.
        if self.supplier(message.id.origin).is_some() && has_flow_control(cx.routes, from) {
            return;
        }
        let tree = self.tree_of(message);
        if Self::is_shaped_by_messages(cx, tree) {
            self.prune(cx, from, tree, message.id);
        } else if !is_control(message.handler) {
            self.prune_graft(cx, from, tree, message.id);
        }
    }

    /// Prunes redundant links from a tree that heartbeats shape.
    ///
    /// Duplicates show that a GRAFT was unnecessary. If two links both deliver many messages, this
    /// prunes the slower one. A few duplicates are tolerated, because the next heartbeat repairs
    /// the tree, and until then the second link lowers latency.
    ///
    /// A duplicate on a lazy link can mean that a GRAFT and a PRUNE crossed, leaving the other end
    /// eager. This repeats the PRUNE, but no sooner than `graft_timeout` after the last heartbeat,
    /// because the neighbor may not have received that heartbeat yet.
    fn prune_graft(&mut self, cx: &mut Context<'_>, from: NodeId, id: TreeId, message: MessageId) {
        let via = self.cache.via(message).flatten();
        let Some(tree) = self.tree_mut(id) else { return };
        // `faster` is a grafted link that delivered the message before the parent did.
        let faster = via.filter(|via| *via != from && tree.is_grafted(*via));
        let faster = faster.filter(|_| tree.parent == Some(from));
        let is_redundant = if !tree.is_eager(from) {
            let is_settled =
                cx.now.since(tree.last_heartbeat_at) >= cx.config.broadcast.graft_timeout;
            // Messages in flight still arrive after a PRUNE, so back off exponentially: repeat it
            // only at the 1st, 2nd, 4th, 8th, ... duplicate.
            is_settled && tree.count_duplicate(from).is_power_of_two()
        } else if tree.is_grafted(from) || faster.is_some() {
            tree.count_duplicate(from) > MAX_DUPLICATES
        } else {
            false
        };
        if is_redundant && tree.demote(from) {
            if let Some(faster) = faster {
                tree.attach(faster);
            }
            self.send_prune(cx, from, id);
        }
    }

    /// Prunes a link whose message had already arrived on another eager link.
    fn prune(&mut self, cx: &mut Context<'_>, from: NodeId, id: TreeId, message: MessageId) {
        let is_local_origin = message.origin == cx.me.instance;
        let via = self.cache.via(message);
        let Some(tree) = self.tree_mut(id) else { return };
        let came_by_another_link = match via {
            // A neighbor sent the first copy.
            Some(Some(via)) => via != from && tree.is_eager(via),
            // This node sent the message.
            Some(None) => is_local_origin,
            // The message has left the cache.
            None => false,
        };
        // If the link is already lazy at this end, a PRUNE is probably in flight, so back off.
        let is_due = tree.is_eager(from) || tree.count_duplicate(from).is_power_of_two();
        if came_by_another_link && is_due && tree.demote(from) {
            if tree.parent == Some(from) {
                tree.parent = via.flatten();
            }
            self.send_prune(cx, from, id);
        }
    }

    pub(super) fn send_prune(&mut self, cx: &mut Context<'_>, node: NodeId, tree: TreeId) {
        self.counters.prunes += 1;
        cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Prune(tree)));
    }

    /// Handles PRUNE: the neighbor wants IHAVEs instead of payloads.
    pub(super) fn on_prune(&mut self, cx: &mut Context<'_>, from: NodeId, id: TreeId) {
        if !self.links.contains(from) {
            return;
        }
        self.release(cx, id);
        self.drop_unsent(cx, from, id);
        let Some(tree) = self.tree_mut(id) else { return };
        if tree.is_eager(from) && !tree.demote(from) {
            // This is the node's only eager link, so it must remain eager at both ends.
            return Self::send_graft(cx, from, id);
        }
        if tree.parent == Some(from) {
            tree.parent = None;
        }
    }
}

/// The copies of a run for the next hop. Each form is built on first use, and shared by all peers.
struct Onward<'a> {
    run: &'a Run,
    frames: Option<Vec<Arc<BroadcastMessage>>>,
    /// For peers that cannot take the batch in `frames`.
    singles: Option<Vec<Arc<BroadcastMessage>>>,
}

impl Onward<'_> {
    fn for_peer(&mut self, routes: &Routes, node: NodeId) -> &Run {
        let frames =
            self.frames.get_or_insert_with(|| self.run.iter().map(with_next_hop).collect());
        let accepts = |batch: &BroadcastMessage| {
            routes.has_feature(node, FEATURE_BROADCAST_BATCHES)
                && routes
                    .peer(node)
                    .is_some_and(|peer| batch.frame_len() <= peer.max_frame as usize)
        };
        if frames[0].is_batch() && !accepts(&frames[0]) {
            return self.singles.get_or_insert_with(|| unbatched(&frames[0]));
        }
        frames
    }
}

/// Copies a message for forwarding, with its hop count incremented.
fn with_next_hop(message: &Arc<BroadcastMessage>) -> Arc<BroadcastMessage> {
    let hops = message.hops.saturating_add(1);
    Arc::new(BroadcastMessage { hops, ..BroadcastMessage::clone(message) })
}

/// Builds the IHAVE entry for a message, with the hop count that it would have at the next node.
fn announcement(message: &BroadcastMessage) -> Announcement {
    let BroadcastMessage { id, hops, own, stored, handler, ref key, .. } = *message;
    let subject = || Subject { handler, key: Bounded::from_first(key.iter().copied()) };
    Announcement {
        id,
        hops: hops.saturating_add(1),
        own,
        subject: stored.then(|| subject().into()),
    }
}
