//! The path of a message: broadcast here, received for the first time, received again, forwarded.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::engine::Engine;
use super::reused_numbers::hash_content;
use crate::interface::{Action, Broadcast, Context, Merged, Question};
use crate::types::{Bounded, CommandError, ConnectionId, Instance, MessageId, NodeId};
use crate::wire::{
    Announcement, BroadcastMessage, ControlMessage, Frame, MAX_KEY, PlumtreeMessage, Subject,
    TreeId,
};

/// Payloads shorter than this are copied before they are kept, in bytes. A slice would keep the
/// whole read buffer alive.
const COPY_BELOW: usize = 16 << 10;
/// How many duplicates a grafted link may deliver, or the parent when a grafted link is faster.
/// Only a sender with high throughput exceeds this before the next heartbeat.
const MAX_DUPLICATES: u8 = 16;
/// How many pending announcements are searched, newest first, for one that has become unnecessary.
const MAX_SEARCHED: usize = 64;

impl Engine {
    /// Broadcasts a message of the application.
    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        Broadcast { handler, key, payload }: Broadcast,
    ) -> Result<MessageId, CommandError> {
        let found = self.handlers.get(handler).ok_or(CommandError::UnknownHandler(handler))?;
        let (stored, most) = (found.keeps(), found.options.max_payload as usize);
        let to_self = found.options.deliver_to_sender && !stored;
        if key.len() > MAX_KEY {
            return Err(CommandError::KeyTooLong { bytes: key.len(), limit: MAX_KEY });
        }
        if payload.len() > most {
            return Err(CommandError::BroadcastTooLarge { bytes: payload.len(), most });
        }
        let own = self.has_ready_tree(cx);
        let id = MessageId { origin: cx.me.instance, sequence: self.sequence + 1 };
        let message = BroadcastMessage { id, hops: 0, own, stored, handler, key, payload };
        let most = cx.config.connections.max_frame as usize;
        if message.frame_len() > most {
            return Err(CommandError::PayloadTooLarge { bytes: message.frame_len(), most });
        }
        self.check_pressure(cx, &message)?;
        self.sequence += 1;
        self.counters.sent += 1;
        self.active = Some(cx.now);
        self.see(cx, id, stored);
        let message = Arc::new(message);
        if to_self {
            self.counters.delivered += 1;
            cx.act(Action::DeliverBroadcast(message.clone()));
        }
        self.pass_on(cx, &message, None, &[]);
        self.shape_after_send(cx);
        Ok(id)
    }

    /// Notes a message as seen. Returns whether it is new and of use.
    pub(super) fn see(&mut self, cx: &Context<'_>, id: MessageId, stored: bool) -> bool {
        self.seen.insert(id, stored, cx.now, &cx.config.broadcast, &mut self.counters)
    }

    /// Back-pressure: refuses a message if every link's lane is full.
    fn check_pressure(
        &self,
        cx: &Context<'_>,
        message: &BroadcastMessage,
    ) -> Result<(), CommandError> {
        let mut full = None;
        for node in self.links.nodes() {
            match self.lane(cx, node, message) {
                Err(CommandError::QueueFull(node)) => full = Some(node),
                _ => return Ok(()),
            }
        }
        full.map_or(Ok(()), |node| Err(CommandError::QueueFull(node)))
    }

    /// The connection on which a message goes to a neighbor. All messages of one origin use the
    /// same lane, which keeps their order.
    fn lane(
        &self,
        cx: &Context<'_>,
        node: NodeId,
        message: &BroadcastMessage,
    ) -> Result<ConnectionId, CommandError> {
        let channel = self.handlers.channel(message.handler);
        let key = Some(message.id.origin.node.as_u64());
        let lane = cx.routes.lane(node, channel, key, message.frame_len(), |_| 0)?;
        let held = cx.routes.is_handler_held(node, message.handler);
        match held || self.congested.contains(&lane) {
            true => Err(CommandError::QueueFull(node)),
            false => Ok(lane),
        }
    }

    /// Sends a message to a neighbor. Returns `false` if the lane is full or not open, or the
    /// neighbor would take the message for forged.
    pub(super) fn push(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: &Arc<BroadcastMessage>,
    ) -> bool {
        // The neighbor's clock was set back. An announcement makes it take a later incarnation.
        let origin = message.id.origin;
        if origin.node == node && cx.routes.peer(node).is_some_and(|peer| peer.instance < origin) {
            return false;
        }
        match self.lane(cx, node, message) {
            Ok(lane) => {
                self.counters.payloads += 1;
                cx.send_on(lane, Frame::Broadcast(message.clone()));
                true
            }
            Err(_) => {
                self.counters.held_back += 1;
                false
            }
        }
    }

    /// Handles a message from a neighbor, or from another peer with a session.
    pub(super) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: Arc<BroadcastMessage>,
    ) {
        let (from, id) = (from.node, message.id);
        let linked = self.accept(cx, from);
        let me = cx.me.instance;
        let forged = id.origin.node == me.node
            && (id.origin.incarnation > me.incarnation
                || (id.origin == me && id.sequence > self.sequence));
        if forged || id.sequence == 0 {
            self.counters.forged += 1;
            return;
        }
        if id.origin == me || !self.see(cx, id, message.stored) {
            self.check_repeated(cx, from, &message);
            return self.duplicate(cx, from, &message, linked);
        }
        self.fresh(cx, from, message, linked);
    }

    /// Handles a message that has arrived for the first time.
    fn fresh(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        message: Arc<BroadcastMessage>,
        linked: bool,
    ) {
        self.counters.received += 1;
        self.active = Some(cx.now);
        self.seen.note_content_hash(message.id, hash_content(&message));
        self.forget_older_incarnations(message.id.origin);
        let tree = self.tree_of(&message);
        let noted = self.forget_missing(message.id);
        let shortest = noted.as_ref().and_then(|noted| noted.shortest());
        let mut known = Vec::new();
        if let Some(noted) = noted {
            known.extend(noted.announcers.iter().map(|announcer| announcer.node));
            self.learn(cx, from, message.id, noted);
        }
        if linked {
            let me = cx.me.instance;
            let (now, shapes) = (cx.now, Self::is_shaped_by_messages(cx, tree));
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
        self.ensure_root_timer(cx);
        if self.seen.came_before(message.id) {
            // It was delivered then, but the cluster that this node has joined since may lack it.
            return self.pass_on(cx, &message, Some(from), &known);
        }
        let keeps = self.handlers.get(message.handler).is_some_and(|handler| handler.keeps());
        if keeps {
            return self.ask_to_merge(cx, message, from, known);
        }
        self.deliver(cx, &message);
        self.pass_on(cx, &message, Some(from), &known);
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

    fn deliver(&mut self, cx: &mut Context<'_>, message: &Arc<BroadcastMessage>) {
        if self.handlers.get(message.handler).is_none() {
            self.counters.unhandled += 1;
            return;
        }
        self.counters.delivered += 1;
        cx.act(Action::DeliverBroadcast(message.clone()));
    }

    /// Asks a handler that stores its messages to merge one. The message is forwarded after the
    /// answer.
    fn ask_to_merge(
        &mut self,
        cx: &mut Context<'_>,
        message: Arc<BroadcastMessage>,
        via: NodeId,
        known: Vec<NodeId>,
    ) {
        if self.questions.is_full(cx) {
            return self.merged(cx, &message, via, &known, Merged::Failed);
        }
        let id = cx.ask(Question::Merge(message.clone()));
        self.questions.merge(cx, id, message, via, known);
    }

    /// Handles the answer of a handler that was asked to merge a message.
    pub(super) fn merged(
        &mut self,
        cx: &mut Context<'_>,
        message: &Arc<BroadcastMessage>,
        via: NodeId,
        known: &[NodeId],
        how: Merged,
    ) {
        match how {
            Merged::New => self.counters.delivered += 1,
            Merged::Stale => {}
            Merged::Invalid => {
                self.counters.invalid += 1;
                return;
            }
            // Other nodes may still use the message. An exchange brings what this store has missed.
            Merged::Failed => self.counters.failed_questions += 1,
        }
        self.pass_on(cx, message, Some(via), known);
    }

    /// Keeps a message, sends it on eager links and announces it on lazy ones. Skips `via`, which
    /// sent it, and the nodes in `known`, which have it.
    pub(super) fn pass_on(
        &mut self,
        cx: &mut Context<'_>,
        message: &Arc<BroadcastMessage>,
        via: Option<NodeId>,
        known: &[NodeId],
    ) {
        let onward = Arc::new(BroadcastMessage {
            hops: message.hops.saturating_add(1),
            key: own_memory(&message.key),
            payload: own_memory(&message.payload),
            ..BroadcastMessage::clone(message)
        });
        let cache = &cx.config.broadcast.cache;
        self.counters.crowded_out += self.cache.insert(onward.clone(), via, cx.now, cache);
        self.tidy_later(cx);
        self.start_exchanges_later(cx);
        let tree = self.tree_of(message);
        let origin = message.id.origin;
        // A later incarnation of the origin does not have the messages of earlier ones.
        let has = cx.neighbors.iter().any(|other| other == origin).then_some(origin.node);
        for place in 0..self.links.len() {
            let node = self.links.at(place);
            if via == Some(node) || has == Some(node) || known.contains(&node) {
                continue;
            }
            let eager = self.tree(tree).is_some_and(|tree| tree.is_eager(node));
            if !eager || !self.push(cx, node, &onward) {
                self.announce_later(cx, node, announcement(&onward));
            }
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
        let place = link.announce.iter().rev().take(MAX_SEARCHED).position(|a| a.id == message.id);
        if let Some(place) = place {
            link.announce.remove(link.announce.len() - 1 - place);
        }
        let tree = self.tree_of(message);
        if Self::is_shaped_by_messages(cx, tree) {
            self.prune(cx, from, tree, message.id);
        } else {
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
            Some(Some(via)) => via != from && tree.is_eager(via),
            Some(None) => own,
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

fn announcement(message: &BroadcastMessage) -> Announcement {
    let BroadcastMessage { id, hops, own, stored, handler, ref key, .. } = *message;
    let subject = || Subject { handler, key: Bounded::from_first(key.iter().copied()) };
    Announcement { id, hops, own, subject: stored.then(|| subject().into()) }
}

fn own_memory(bytes: &Bytes) -> Bytes {
    if bytes.len() < COPY_BELOW { Bytes::copy_from_slice(bytes) } else { bytes.clone() }
}
