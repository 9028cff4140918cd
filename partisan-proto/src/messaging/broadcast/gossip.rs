//! The path of a message: received for the first time, received again, forwarded.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::engine::Engine;
use super::lazy::generation;
use super::news::{STALE, has_reached, is_announced, is_direct, is_fleeting, is_flooded, is_news};
use super::reused_numbers::hash_content;
use super::run::{Run, id_after, run_len};
use super::tree::Tree;
use crate::interface::{Action, Change, Context, Room, Routes, Share};
use crate::types::{Bounded, CommandError, ConnectionId, HandlerId, MessageId, NodeId};
use crate::wire::{
    Announcement, BroadcastMessage, ControlMessage, Frame, PlumtreeMessage, Subject, TreeId,
};

/// How many duplicates a grafted link may deliver, or the parent when a grafted link is faster.
/// Only a sender with high throughput exceeds this before the next heartbeat.
const MAX_DUPLICATES: u8 = 16;

impl Engine {
    /// Notes a message as seen. Returns whether it is new and of use.
    pub(super) fn see(&mut self, cx: &Context<'_>, id: MessageId) -> bool {
        self.seen.insert(id, cx.now, &cx.config.broadcast, &mut self.counters)
    }

    /// As [`Engine::see`]. A run of several messages must be ahead of all that were seen.
    pub(super) fn see_run(&mut self, cx: &Context<'_>, run: &Run) -> bool {
        let is_new = self.see(cx, run[0].id);
        if let [first, .., last] = run {
            self.seen.extend(first.id, last.id.sequence);
        }
        is_new
    }

    /// Notes that a message of this handler was sent here, or has arrived for the first time.
    pub(super) fn note_activity(&mut self, cx: &Context<'_>, handler: HandlerId) {
        match is_news(handler) {
            true => self.has_news = true,
            false => self.active = Some(cx.now),
        }
    }

    /// The connection on which a message with a frame of this length goes to a neighbor. All messages
    /// of one origin use the same lane, which keeps their order.
    pub(super) fn lane(
        &self,
        routes: &Routes,
        node: NodeId,
        (id, handler): (MessageId, HandlerId),
        hops: u8,
        frame: usize,
    ) -> Result<ConnectionId, CommandError> {
        let channel = self.handlers.channel(handler);
        let key = Some(id.origin.node.as_u64());
        let lane = routes.lane(node, channel, key, frame, |_| 0)?;
        let is_full = |(other, room): &(_, Room)| {
            *other == lane && room.is_full(Share::of_broadcast(handler, hops))
        };
        match routes.is_handler_held(node, handler) || self.congested.iter().any(is_full) {
            true => Err(CommandError::QueueFull(node)),
            false => Ok(lane),
        }
    }

    /// Sends a run to a neighbor. Returns `false` if the lane is full or not open, or the neighbor
    /// would take the messages for forged.
    pub(super) fn push(&mut self, cx: &mut Context<'_>, node: NodeId, run: &Run) -> bool {
        let BroadcastMessage { id, handler, hops, .. } = *run[0];
        // The neighbor's clock was set back. An announcement makes it take a later incarnation.
        let origin = id.origin;
        if origin.node == node && cx.routes.peer(node).is_some_and(|peer| peer.instance < origin) {
            return false;
        }
        let longest = run.iter().map(|message| message.frame_len()).max().unwrap_or_default();
        let Ok(lane) = self.lane(cx.routes, node, (id, handler), hops, longest) else {
            self.counters.held_back += run.len() as u64;
            return false;
        };
        self.counters.payloads += run.len() as u64;
        run.iter().for_each(|message| cx.send_on(lane, Frame::Broadcast(message.clone())));
        true
    }

    /// Handles messages from a neighbor, or from another peer with a session.
    pub(super) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        mut messages: &[Arc<BroadcastMessage>],
    ) {
        let linked = !messages.iter().all(|message| is_direct(message)) && self.accept(cx, from);
        while !messages.is_empty() {
            let (run, rest) = messages.split_at(self.plain_len(cx, messages).max(1));
            self.receive_run(cx, from, run, linked);
            messages = rest;
        }
    }

    /// How many of the first messages form a run that is new, and that no neighbor has announced.
    /// Other messages each have their own history here, so they are handled one by one.
    fn plain_len(&self, cx: &Context<'_>, messages: &[Arc<BroadcastMessage>]) -> usize {
        let [first, _, ..] = messages else { return 0 };
        let first = first.id;
        if first.origin.node == cx.me.instance.node || !self.seen.is_ahead(first) {
            return 0;
        }
        let len = run_len(messages);
        let announced = self.missing.first_within(first, id_after(first, len - 1));
        announced.map_or(len, |id| (id.sequence - first.sequence) as usize)
    }

    /// Handles one message, or a run of [`Engine::plain_len`].
    fn receive_run(&mut self, cx: &mut Context<'_>, from: NodeId, run: &Run, linked: bool) {
        let id = run[0].id;
        let me = cx.me.instance;
        let forged = id.origin.node == me.node
            && (id.origin.incarnation > me.incarnation
                || (id.origin == me && id.sequence > self.sequence));
        if forged || id.sequence == 0 {
            self.counters.forged += 1;
            return;
        }
        if linked && cx.routes.peer(from).is_some_and(|peer| peer.instance == id.origin) {
            Self::confirm(cx, run);
        }
        if id.origin == me || !self.see_run(cx, run) {
            self.check_repeated(cx, from, &run[0]);
            return self.duplicate(cx, from, &run[0], linked);
        }
        self.fresh(cx, from, run, linked);
    }

    /// Handles a run that has arrived for the first time.
    fn fresh(&mut self, cx: &mut Context<'_>, from: NodeId, run: &Run, linked: bool) {
        let message = &run[0];
        let last = &run[run.len() - 1];
        self.counters.received += run.len() as u64;
        self.note_activity(cx, message.handler);
        self.seen.note_content_hash(last.id, hash_content(last));
        if is_news(last.handler) && last.hops < cx.config.relay.ttl {
            cx.change(Change::HeardOf { id: last.id, via: from });
        }
        self.forget_older_incarnations(message.id.origin);
        let tree = self.tree_of(message);
        let noted = self.forget_missing(message.id);
        let shortest = noted.as_ref().and_then(|noted| noted.shortest());
        let is_found = noted.as_ref().is_some_and(|it| !it.promote && it.was_asked(from));
        let mut known = Vec::new();
        if let Some(noted) = noted {
            known.extend(noted.announcers.iter().map(|announcer| announcer.node));
            self.learn(cx, from, message.id, noted);
        }
        if linked {
            let me = cx.me.instance;
            let now = cx.now;
            let shapes = Self::is_shaped_by_messages(cx, tree);
            if let Some(tree) = self.tree_mut(tree) {
                tree.used = now;
                // If heartbeats shape the tree, a message does not make its link eager: it may have
                // been sent before the heartbeat that made the link lazy.
                if shapes {
                    tree.promote(from);
                }
                if tree.is_orphan(me) {
                    tree.attach(from);
                }
            }
            if let Some(shortest) = shortest.filter(|_| shapes) {
                self.optimize(cx, tree, (from, message.hops), (shortest.node, shortest.hops));
            }
        }
        if is_fleeting(message) && (is_found || message.hops == STALE) {
            let stale =
                |it: &Arc<_>| Arc::new(BroadcastMessage { hops: STALE, ..Clone::clone(&**it) });
            return self.pass_on(cx, &Vec::from_iter(run.iter().map(stale)), Some(from), &known);
        }
        if !is_news(message.handler) {
            self.ensure_root_timer(cx);
        }
        if self.seen.came_before(message.id) {
            // It was delivered then, but the cluster that this node has joined since may lack it.
            return self.pass_on(cx, run, Some(from), &known);
        }
        let keeps = self.handlers.get(message.handler).is_some_and(|handler| handler.keeps());
        if keeps {
            return run.iter().for_each(|one| self.merge(cx, one.clone(), from, known.clone()));
        }
        self.deliver(cx, run);
        self.pass_on(cx, run, Some(from), &known);
    }

    /// Changes the parent if a neighbor announced the message and its way from the sender is
    /// shorter by `optimize_threshold` hops or more (Plumtree's optimization).
    fn optimize(
        &mut self,
        cx: &mut Context<'_>,
        id: TreeId,
        (from, hops): (NodeId, u8),
        (better, fewer): (NodeId, u8),
    ) {
        let threshold = cx.config.broadcast.optimize_threshold;
        let worth = better != from && fewer < hops && hops - fewer >= threshold;
        if !worth || !self.links.contains(better) {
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
        if self.handlers.get(run[0].handler).is_none() {
            self.counters.unhandled += run.len() as u64;
            return;
        }
        self.counters.delivered += run.len() as u64;
        run.iter().for_each(|message| cx.act(Action::DeliverBroadcast(message.clone())));
    }

    /// Keeps a run, sends it on eager links and announces it on lazy ones. Skips `via`, which sent
    /// it, and the nodes in `known`, which have it.
    pub(super) fn pass_on(
        &mut self,
        cx: &mut Context<'_>,
        run: &Run,
        via: Option<NodeId>,
        known: &[NodeId],
    ) {
        let config = &cx.config.broadcast;
        self.counters.crowded_out += self.cache.insert(run, via, cx.now, &config.cache);
        self.tidy_later(cx);
        self.start_exchanges_later(cx);
        let tree = self.tree_of(&run[0]);
        let origin = run[0].id.origin;
        // A later incarnation of the origin does not have the messages of earlier ones.
        let has = cx.neighbors.iter().any(|other| other == origin).then_some(origin.node);
        let takes_young = is_news(run[0].handler) && !Self::is_shaped_by_messages(cx, tree);
        let takes_all = takes_young && is_flooded(&run[0]);
        let mut onward: Option<Vec<_>> = None;
        for place in 0..self.links.len() {
            let node = self.links.at(place);
            let has_it = via == Some(node) || has == Some(node) || known.contains(&node);
            if has_it || has_reached(&run[0], node) {
                continue;
            }
            let is_eager =
                |tree: &Tree| tree.is_eager(node) || (takes_young && tree.is_young(node));
            let is_eager = takes_all || self.tree(tree).is_some_and(is_eager);
            if !is_eager && !is_announced(&run[0]) {
                continue;
            }
            let is_sent = is_eager && {
                let onward = onward.get_or_insert_with(|| run.iter().map(one_hop_on).collect());
                self.push(cx, node, onward)
            };
            if !is_sent {
                self.announce_later(cx, node, announcement(&run[0]), run.len());
            } else if let Some(link) = self.links.get_mut(node).filter(|_| via.is_none()) {
                link.unconfirmed += run.len() as u64;
            }
        }
        self.passed_on += run.len();
        if self.passed_on >= generation(&cx.config.broadcast) {
            self.end_generation(cx);
        }
    }

    /// Handles a message that has arrived before.
    fn duplicate(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        message: &BroadcastMessage,
        linked: bool,
    ) {
        self.counters.duplicates += 1;
        self.learn_from_duplicate(cx, from, message.id);
        let Some(link) = self.links.get_mut(from).filter(|_| linked) else {
            return;
        };
        // The neighbor has the message, so a pending announcement to it is unnecessary.
        link.announce.retract(message.id);
        let tree = self.tree_of(message);
        if Self::is_shaped_by_messages(cx, tree) {
            self.prune(cx, from, tree, message.id);
        } else if !is_news(message.handler) {
            self.prune_graft(cx, from, tree, message.id);
        }
    }

    /// Removes superfluous grafted links from a tree that heartbeats shape. A graft may have been
    /// unnecessary; duplicates show it. If two links deliver many messages twice, the slower one is
    /// pruned. With few duplicates the next heartbeat corrects the tree soon enough, and until then
    /// two links deliver sooner.
    ///
    /// If this node treats the link as lazy, the other end normally does too, unless a graft and a
    /// prune crossed. Then another prune is sent, but only `graft_timeout` after the last
    /// heartbeat: the neighbor may not have received that heartbeat yet.
    fn prune_graft(&mut self, cx: &mut Context<'_>, from: NodeId, id: TreeId, message: MessageId) {
        let via = self.cache.via(message).flatten();
        let Some(tree) = self.tree_mut(id) else { return };
        let quicker = via.filter(|via| *via != from && tree.is_grafted(*via));
        let quicker = quicker.filter(|_| tree.parent == Some(from));
        let superfluous = if !tree.is_eager(from) {
            let stands = cx.now.since(tree.heard) >= cx.config.broadcast.graft_timeout;
            // Messages already under way still arrive after a prune, so it is repeated only at the
            // duplicates 1, 2, 4, 8 and so on.
            stands && tree.count_duplicate(from).is_power_of_two()
        } else if tree.is_grafted(from) || quicker.is_some() {
            tree.count_duplicate(from) > MAX_DUPLICATES
        } else {
            false
        };
        if superfluous && tree.demote(from) {
            if let Some(quicker) = quicker {
                tree.attach(quicker);
            }
            self.send_prune(cx, from, id);
        }
    }

    /// Prunes a link whose message had already arrived on another eager link.
    fn prune(&mut self, cx: &mut Context<'_>, from: NodeId, id: TreeId, message: MessageId) {
        let own = message.origin == cx.me.instance;
        let via = self.cache.via(message);
        let Some(tree) = self.tree_mut(id) else { return };
        let by_another = match via {
            // A neighbor sent the first copy.
            Some(Some(via)) => via != from && tree.is_eager(via),
            // This node sent the message.
            Some(None) => own,
            // The message has left the cache.
            None => false,
        };
        // If the link is already lazy here, a prune is under way to the other end.
        if by_another && tree.demote(from) {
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

    /// Handles a prune: the neighbor wants announcements instead of payloads.
    pub(super) fn pruned(&mut self, cx: &mut Context<'_>, from: NodeId, id: TreeId) {
        if !self.links.contains(from) {
            return;
        }
        self.release(cx, id);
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

/// A message as the next node gets it.
fn one_hop_on(message: &Arc<BroadcastMessage>) -> Arc<BroadcastMessage> {
    let hops = message.hops.saturating_add(1);
    Arc::new(BroadcastMessage { hops, ..BroadcastMessage::clone(message) })
}

/// The announcement of a message to the next node.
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
