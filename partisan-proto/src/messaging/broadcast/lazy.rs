//! Lazy push: sending IHAVEs, recording what neighbors offer, and serving their GRAFTs.
//!
//! Each IHAVE is sent only once, because sessions are reliable. A new link instead gets the ranges
//! of all cached messages and the heartbeats of the live trees.
//!
//! A requested message may take far longer than a round trip, if it is large or behind many others. The node
//! then sends another IHAVE whose hop count is [`IN_TRANSIT`], and the requester keeps waiting instead
//! of asking another neighbor. Nodes before 0.1.5 treat it as a duplicate IHAVE.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::control::replayed;
use super::engine::Engine;
use super::flow::has_flow_control;
use super::missing::{Offer, Staleness};
use super::pushing::is_temporary;
use crate::interface::{BroadcastTimer, Context};
use crate::types::{Bounded, Instance, MessageId, NodeId};
use crate::wire::{
    Announcement, BroadcastMessage, ControlMessage, Graft, MAX_ANNOUNCED, PlumtreeMessage, TreeId,
    Wanted,
};

/// The size from which a requested message is announced as in transit, in bytes.
const LARGE_PAYLOAD: usize = 32 << 10;
/// The usual size of the IHAVE for a stored message without its key, in bytes.
const IHAVE_HEADER: u64 = 32;
/// The hop count that marks an IHAVE as "payload in transit". Regular IHAVEs have at least one hop.
pub(super) const IN_TRANSIT: u8 = 0;

impl Engine {
    /// Queues IHAVEs to a neighbor for a run of `count` messages.
    pub(super) fn queue_ihaves(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        first: Announcement,
        count: usize,
    ) {
        let Some(link) = self.links.get_mut(node) else { return };
        let config = &cx.config.broadcast;
        // A status offers the messages whose IHAVEs this bound drops.
        link.ihave_queue.add(first, count, config.cache.messages);
        if !core::mem::replace(&mut self.is_ihave_timer_set, true) {
            Self::set_timer(cx, BroadcastTimer::Announce, config.announce_interval);
        }
    }

    /// Sends the queued IHAVEs.
    pub(super) fn flush_ihaves(&mut self, cx: &mut Context<'_>) {
        self.is_ihave_timer_set = false;
        for link in self.links.iter_mut() {
            let node = link.node;
            let send = |message| _ = cx.send(node, ControlMessage::Plumtree(message));
            self.counters.announced += link.ihave_queue.take(send);
        }
    }

    /// Handles IHAVE.
    pub(super) fn on_ihave(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        list: Bounded<Announcement, MAX_ANNOUNCED>,
    ) {
        if !self.accept(cx, from) {
            return;
        }
        let config = &cx.config.broadcast;
        self.counters.announcements += list.len() as u64;
        if let Some(link) = self.links.get_mut(from) {
            let subjects = list.iter().filter_map(|it| it.subject.as_ref());
            let bytes = subjects.map(|it| IHAVE_HEADER + it.key.len() as u64).sum::<u64>();
            link.announced += bytes;
            link.meter.on_ihaves(bytes);
        }
        for Announcement { id, hops, own, subject } in list {
            self.check_own_number(cx, id.origin, id.sequence);
            if hops == IN_TRANSIT && self.on_in_transit(cx, from, id.origin) {
                continue;
            }
            let Some(offer) = self.record_offer(cx, from, id.origin, (id.sequence, id.sequence))
            else {
                continue;
            };
            offer.route = Some((hops, own));
            // Only a subject shows that the message is the application's. The neighbor has the earlier
            // ones or expects them, so this node relies on it for them even if the offer times out. A node
            // without flow control answers no polls, so nobody can rely on it.
            let is_application =
                subject.as_ref().is_some_and(|it| !self.handlers.is_library(it.handler));
            if let Some(seen) = self.seen.hear_of(id, cx.now, config)
                && is_application
                && seen.traffic.is_some()
                && has_flow_control(cx.routes, from)
            {
                seen.on_revealed(id.sequence, cx.routes.peer(from).map(|peer| peer.instance));
            }
            if let Some(subject) =
                subject.filter(|_| self.missing.subjects.len() < config.max_missing)
            {
                self.missing.subjects.entry(id).or_insert((subject, Staleness::Unchecked));
            }
            self.await_announced(cx, from, id, own);
        }
    }

    /// Records that a neighbor has a range of messages. Returns its offer, unless none of them is
    /// missing or the neighbor has used up its quota.
    pub(super) fn record_offer(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) -> Option<&mut Offer> {
        // Sequence numbers start at 1.
        let first = self.seen.numbers(origin).missing(first.max(1), last).next()?;
        let offer = self.offer_of(cx, from, origin)?;
        // Denials may have split the offer beyond the limit.
        let max_ranges = cx.config.broadcast.max_gaps.max(offer.numbers.len());
        offer.numbers.insert_range(first, last);
        if offer.numbers.len() > max_ranges
            && let Some((dropped, _)) = offer.numbers.pop_last()
        {
            // The neighbor's next status offers these again, so they must not count as lost.
            offer.received = offer.received.min(dropped - 1);
        }
        Some(offer)
    }

    /// A neighbor's offer for an origin. It is created unless the neighbor has used up its quota.
    pub(super) fn offer_of(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        origin: Instance,
    ) -> Option<&mut Offer> {
        let me = cx.me.instance;
        if origin.node == me.node && origin.incarnation >= me.incarnation {
            return None;
        }
        if self.missing.get_mut(origin).and_then(|gap| gap.offer(from)).is_none() {
            let quota = (cx.config.broadcast.max_missing / 4).max(1);
            self.links.get_mut(from).filter(|link| link.offers < quota)?.offers += 1;
            self.missing.get_or_insert(origin).offers.push(Offer::new(from));
        }
        self.missing.get_mut(origin)?.offer(from)
    }

    /// Handles the store's response to whether a missing message is stale.
    pub(super) fn on_is_stale(&mut self, cx: &mut Context<'_>, id: MessageId, is_stale: bool) {
        let Some((subject, staleness)) = self.missing.subjects.get_mut(&id) else { return };
        *staleness = Staleness::Needed;
        let handler = subject.handler;
        let subject = Some(subject.clone());
        self.missing.set_due_by(id.origin, cx.now);
        if !is_stale {
            return;
        }
        // The store got the message by other means, such as anti-entropy. Other neighbors may be missing
        // it, and this node can serve it from the store.
        self.mark_seen(cx, id, id.sequence, None);
        let offers = self.missing.get_mut(id.origin).into_iter().flat_map(|gap| &gap.offers);
        let offers: Vec<_> = offers.filter(|offer| offer.numbers.contains(id.sequence)).collect();
        let (hops, own) = offers.iter().filter_map(|offer| offer.route).min().unwrap_or_default();
        let source = offers.first().map(|offer| offer.node);
        let lacks =
            |node: &NodeId| *node != id.origin.node && offers.iter().all(|it| it.node != *node);
        for node in Vec::from_iter(self.links.nodes().filter(lacks)) {
            let hops = hops.saturating_add(1);
            self.queue_ihaves(
                cx,
                node,
                Announcement { id, hops, own, subject: subject.clone() },
                1,
            );
        }
        self.missing.subjects.remove(&id);
        // The neighbors now rely on this node for the earlier messages, as after an arrival.
        if let Some(source) = source.filter(|_| !self.handlers.is_library(handler))
            && let Some(seen) = self.seen.get_mut(id.origin)
        {
            seen.add_traffic(handler, (id.sequence, id.sequence), cx.now);
            self.expect_up_to(cx, source, id);
        }
    }

    /// Handles GRAFT: makes the link eager if a tree is named, and sends the requested messages.
    pub(super) fn on_graft(&mut self, cx: &mut Context<'_>, from: NodeId, graft: Graft) {
        if !self.accept(cx, from) {
            return;
        }
        let Graft { tree, wanted } = graft;
        if let Some(id) = tree {
            self.release(cx, id);
            if let Some(tree) = self.tree_mut(id) {
                tree.graft(from);
            }
        }
        let requested = wanted.len();
        let mut not_found = Vec::new();
        let mut in_transit: Vec<MessageId> = Vec::new();
        for Wanted { id, subject } in wanted {
            let is_in_transit = match self.cache.describe(id) {
                _ if self.is_in_flight(cx, from, id) => true,
                Some((handler, hops, len)) if !self.handlers.is_library(handler) => {
                    self.queue_unsent(cx, from, id.origin, (id.sequence, id.sequence));
                    len >= LARGE_PAYLOAD
                        && self
                            .links
                            .get(from)
                            .is_some_and(|it| !self.must_yield(cx, it, id.origin))
                        && self.lane(cx.routes, from, (id, handler), hops, len).is_ok()
                }
                _ => {
                    if let Some(message) = self.cache.get(id) {
                        self.send_requested(cx, from, replayed(message));
                    } else if !self.fetch(cx, from, id, subject.as_deref(), tree) {
                        not_found.push(id);
                    }
                    continue;
                }
            };
            if is_in_transit && in_transit.last().is_none_or(|last| last.origin != id.origin) {
                in_transit.push(id);
            }
        }
        if let Some(first) = not_found.first().filter(|_| not_found.len() == requested) {
            self.send_hole(cx, from, *first);
        }
        self.send_not_found(cx, from, not_found);
        // The notices go before the payloads, because their connection may share a slow network link
        // with the lane.
        in_transit.into_iter().for_each(|id| Self::send_in_transit(cx, from, id));
        self.send_unsent(cx, from);
    }

    /// Whether a message that a neighbor requests was sent to it, and is probably still on its way.
    pub(super) fn is_in_flight(&mut self, cx: &Context<'_>, node: NodeId, id: MessageId) -> bool {
        let config = &cx.config.broadcast;
        let rate = config.min_link_rate / self.links.len().max(1) as u64;
        let Some(link) = self.links.get_mut(node) else { return false };
        let cursor = link.cursors.get_mut(&id.origin);
        let Some(cursor) = cursor.filter(|cursor| cursor.sent.contains(id.sequence)) else {
            return false;
        };
        let is_in_transit = link.meter.is_in_transit(cx.now, config, rate);
        if !is_in_transit {
            cursor.sent.remove_range(id.sequence, id.sequence);
            link.meter.forget_in_flight();
        }
        is_in_transit
    }

    fn send_in_transit(cx: &mut Context<'_>, node: NodeId, id: MessageId) {
        let notice = Announcement { id, hops: IN_TRANSIT, own: false, subject: None };
        cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::IHave(Bounded::of_one(notice))));
    }

    /// Sends a requested message that is not under flow control: one of the library, or one from a store.
    /// If the lane is congested, the neighbor retries later.
    pub(super) fn send_requested(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: BroadcastMessage,
    ) {
        let BroadcastMessage { id, handler, hops, .. } = message;
        match self.lane(cx.routes, node, (id, handler), hops, message.frame_len()) {
            Ok(_) if message.payload.len() >= LARGE_PAYLOAD => Self::send_in_transit(cx, node, id),
            Ok(_) => {}
            Err(error) if is_temporary(&error) => self.counters.held_back += 1,
            Err(_) => self.undeliverable(cx, node, id.origin, (id.sequence, id.sequence)),
        }
        if self.push(cx, node, &[Arc::new(message)]).is_ok() && !self.handlers.is_library(handler) {
            self.open_flow(cx, id.origin);
            self.on_sent(cx, node, id.origin, (id.sequence, id.sequence));
        }
    }

    /// Tells a neighbor that it cannot get these messages here, for example because of its frame limit.
    pub(super) fn undeliverable(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        let ids = (first..=last).map(|sequence| MessageId { origin, sequence });
        self.send_not_found(cx, node, ids.collect());
    }

    pub(super) fn send_not_found(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        lacking: Vec<MessageId>,
    ) {
        if !lacking.is_empty() {
            self.counters.not_found = self.counters.not_found.saturating_add(lacking.len() as u64);
            let list = Bounded::from_first(lacking);
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::NotFound(list)));
        }
    }

    /// Handles a neighbor's reply that it does not have the requested messages, by trying another
    /// one. For a message of this node, `NotFound` instead reports a reused sequence number.
    pub(super) fn on_not_found(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        list: impl IntoIterator<Item = MessageId>,
    ) {
        for id in list {
            match id.origin == cx.me.instance {
                true => self.on_number_conflict(cx, id),
                false => self.withdraw_offer(cx, from, id.origin, (id.sequence, id.sequence)),
            }
        }
    }

    /// Drops the unsent messages of a tree for a neighbor that has pruned the link. One without flow
    /// control keeps them, because it would not learn of them otherwise.
    pub(super) fn drop_unsent(&mut self, cx: &Context<'_>, node: NodeId, tree: TreeId) {
        let Some(link) = self.links.get_mut(node).filter(|_| has_flow_control(cx.routes, node))
        else {
            return;
        };
        for (origin, cursor) in link.cursors.iter_mut().filter(|(_, cursor)| cursor.push.is_none())
        {
            let is_in_tree = match tree {
                TreeId::Own(root) => root == *origin,
                TreeId::Shared => !self.own.contains_key(origin),
            };
            if is_in_tree {
                cursor.unsent.remove_range(cursor.received.saturating_add(1), u64::MAX);
            }
        }
    }
}
