//! Shuffles keep the passive views fresh.
//!
//! A node sends a sample of its views on a random walk, and the node at which the walk ends replies
//! with a sample of its own. The samples normally have the same size, but a node that knows few
//! others receives more than it sends.
//!
//! In the paper, the reply uses a new connection to the origin. Here the shuffle records its path
//! and the reply retraces it, so that no connection has to be opened and none can leak.
//!
//! In addition to the periodic shuffles, an isolated node sends one as soon as it gets a neighbor.
//! Otherwise it would know only its few neighbors for a while, and would be cut off from the
//! cluster if they all failed.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::HyParView;
use super::passive::{KnownNode, Sent};
use super::peers::Peer;
use crate::interface::{Context, Timer};
use crate::types::{Bounded, NodeId};
use crate::wire::{
    ControlMessage, HyParViewMessage, Introduction, Introductions, Shuffle, ShuffleReply,
};

/// Below this size, the address book keeps every node that is evicted from the passive view.
const ADDRESS_BOOK_KEEP_ALL_BELOW: usize = 16;
/// A larger address book keeps one in this many evicted nodes, chosen at random.
const ADDRESS_BOOK_KEEP_ONE_IN: usize = 8;
/// The maximum size of the introductions in one message, low enough to always fit in a frame.
const MAX_BYTES: usize = 40 << 10;

impl HyParView {
    /// Handles [`Timer::Shuffle`]: sends a shuffle and runs the other periodic tasks.
    pub(super) fn shuffle(&mut self, cx: &mut Context<'_>) {
        cx.set_timer(Timer::Shuffle, self.config.shuffle_interval);
        self.join_burst.expire(cx.now);
        self.tombstones.expire(cx.now);
        self.merge_if_in_clique(cx);
        self.send_shuffle(cx);
        self.start_checks(cx);
    }

    /// Starts a shuffle by sending a sample of both views to a random neighbor.
    pub(super) fn send_shuffle(&mut self, cx: &mut Context<'_>) {
        let Some(hop) = self.next_hop_of_walk(|_| true) else {
            return;
        };
        let local = introduction_of_self(cx);
        let sample = self.sample_views(hop);

        self.last_shuffle_number = self.last_shuffle_number.wrapping_add(1);
        self.last_shuffle_sample.clear();
        self.last_shuffle_sample.reserve_exact(sample.len());
        self.last_shuffle_sample.extend(sample.iter().map(|node| node.spec.id()));

        let shuffle = Shuffle {
            number: self.last_shuffle_number,
            hops: self.config.active_walk,
            path: Bounded::from_first([self.me]),
            nodes: introductions([local].into_iter().chain(sample)),
        };
        self.stats.counters.shuffles += 1;
        let message = HyParViewMessage::Shuffle(Box::new(shuffle));
        cx.send(hop, ControlMessage::HyParView(message));
    }

    /// Samples both views, leaving out the neighbor `except`.
    fn sample_views(&mut self, except: NodeId) -> Vec<Introduction> {
        let others = self.peers.active().filter(|peer| peer.node != except);
        let mut active: Vec<&Peer> = others.collect();
        self.random.shuffle_front(&mut active, self.config.shuffle_active);
        active.truncate(self.config.shuffle_active);
        let mut sample: Vec<Introduction> = active.into_iter().map(Peer::introduction).collect();
        sample.extend(self.sample_passive(self.config.shuffle_passive));
        sample
    }

    /// Samples the nodes of the passive view that this node may advertise.
    pub(super) fn sample_passive(&mut self, count: usize) -> Vec<Introduction> {
        let can_advertise = |known: &KnownNode| self.checks.can_advertise(known.node);
        let sample = self.passive.sample(&mut self.random, count, can_advertise);
        sample.into_iter().map(KnownNode::introduction).collect()
    }

    /// Samples the passive view for a peer that may become a neighbor. Neighbors are left out,
    /// because a link from the peer to one of them would form a triangle.
    pub(super) fn sample(&mut self, peer: NodeId) -> Introductions {
        let count = self.config.shuffle_active + self.config.shuffle_passive;
        let passive = self.sample_passive(count);
        introductions(passive.into_iter().filter(|other| other.spec.id() != peer))
    }

    /// A sample of both views, for a peer that does not become a neighbor.
    pub(super) fn sample_of_both(&mut self, peer: NodeId) -> Introductions {
        let sample = self.sample_views(peer);
        introductions(sample.into_iter().filter(|other| other.spec.id() != peer))
    }

    /// Suggests replacements to a departing neighbor: `first`, followed by a sample of both views.
    pub(super) fn hints(&mut self, peer: NodeId, first: Vec<Introduction>) -> Introductions {
        let named: Vec<NodeId> = first.iter().map(|node| node.spec.id()).collect();
        let more = self.sample_views(peer).into_iter();
        let more = more.filter(|other| !named.contains(&other.spec.id()));
        introductions(first.into_iter().chain(more).filter(|other| other.spec.id() != peer))
    }

    /// Handles another node's shuffle: forwards it, or replies if the walk ends here.
    pub(super) fn on_shuffle(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        mut shuffle: Box<Shuffle>,
    ) {
        let me = cx.me.instance.node;
        // A shuffle from beyond the neighbors shows that this node is not in an isolated clique.
        let is_non_neighbor = |origin: &NodeId| *origin != me && !self.peers.is_active(*origin);
        if shuffle.path.first().is_some_and(is_non_neighbor) {
            self.last_non_neighbor_shuffle = cx.now;
        }

        // Clamp the TTL, because only a faulty peer sends a higher one.
        let hops = shuffle.hops.min(self.config.active_walk).saturating_sub(1);
        let has_visited = |node: &NodeId| shuffle.path.contains(node);
        let mut next = None;
        if hops > 0 && !shuffle.path.is_full() {
            // Prefer a neighbor that the walk has not visited. Otherwise use any neighbor except
            // the sender and the origin.
            next = self.next_hop_of_walk(|hop| hop != from && !has_visited(&hop));
            if next.is_none() && self.peers.active().count() > 1 {
                let origin = shuffle.path.first().copied().unwrap_or(me);
                next = self.next_hop_of_walk(|hop| hop != from && hop != origin);
            }
        }

        // A walk that has looped back to this node ends here.
        if let Some(next) = next
            && !has_visited(&me)
        {
            shuffle.hops = hops;
            // This cannot fail, because `is_full` was checked above.
            let _ = shuffle.path.push(me);
            let message = HyParViewMessage::Shuffle(shuffle);
            cx.send(next, ControlMessage::HyParView(message));
            return;
        }

        // A node does not reply to its own shuffle.
        if shuffle.path.first() != Some(&me) {
            self.reply_to_shuffle(cx, from, *shuffle);
        }
    }

    /// Ends a shuffle's walk: replies with a sample, and merges the received one.
    fn reply_to_shuffle(&mut self, cx: &mut Context<'_>, from: NodeId, shuffle: Shuffle) {
        let Shuffle { number, path, nodes, .. } = shuffle;
        let origin = path.first().copied().unwrap_or(from);
        let count = nodes.len().max(1 + self.config.shuffle_active + self.config.shuffle_passive);
        let mut reply = self.sample_passive(count);

        // If the passive view has too few nodes, fill up the reply with neighbors.
        let mut active: Vec<&Peer> = self.peers.active().collect();
        let shortfall = count.saturating_sub(reply.len());
        self.random.shuffle_front(&mut active, shortfall);
        reply.extend(active.into_iter().take(shortfall).map(Peer::introduction));
        reply.retain(|node| node.spec.id() != origin);

        let sent: Vec<NodeId> = reply.iter().map(|node| node.spec.id()).collect();
        let reply = ShuffleReply { number, path, nodes: introductions(reply) };
        self.send_back(cx, Box::new(reply));
        self.integrate(cx, nodes.into(), sent);
    }

    /// Sends a reply to the neighbor that is nearest to the origin on the reply's path.
    fn send_back(&self, cx: &mut Context<'_>, mut reply: Box<ShuffleReply>) {
        let Some(index) = reply.path.iter().position(|node| self.peers.is_active(*node)) else {
            return;
        };
        let next = reply.path[index];
        reply.path.truncate(index);
        let message = HyParViewMessage::ShuffleReply(reply);
        cx.send(next, ControlMessage::HyParView(message));
    }

    /// Handles a shuffle reply: forwards it along its path, or merges it if this is the origin.
    pub(super) fn on_shuffle_reply(&mut self, cx: &mut Context<'_>, reply: Box<ShuffleReply>) {
        if !reply.path.is_empty() {
            return self.send_back(cx, reply);
        }

        let sent = match reply.number == self.last_shuffle_number {
            true => core::mem::take(&mut self.last_shuffle_sample),
            false => Vec::new(),
        };
        self.integrate(cx, reply.nodes.into(), sent);
    }

    /// Merges a shuffle sample into the passive view, preferring to evict the nodes in `sent`.
    fn integrate(&mut self, cx: &mut Context<'_>, nodes: Vec<Introduction>, sent: Vec<NodeId>) {
        let sent = sent.into();
        for node in nodes {
            if self.can_add_advertised(cx, node.spec.id()) {
                self.add_to_passive_evicting(node.into(), &sent);
            }
        }
    }

    /// Adds the nodes that a peer advertises to the passive view, except for removed ones.
    pub(super) fn learn(&mut self, cx: &mut Context<'_>, from: NodeId, nodes: Introductions) {
        for node in nodes {
            let known = KnownNode::from(node);
            if !self.tombstones.report_if_removed(cx, from, &known)
                && self.can_add_advertised(cx, known.node)
            {
                self.add_to_passive(known);
            }
        }
    }

    /// Like [`HyParView::learn`], for the hints in a `Disconnect`. The search tries the first next.
    pub(super) fn learn_hints(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        nodes: Vec<Introduction>,
    ) {
        for (index, node) in nodes.into_iter().enumerate() {
            let known = KnownNode::from(node);
            if self.tombstones.report_if_removed(cx, from, &known)
                || !self.can_add_advertised(cx, known.node)
            {
                continue;
            }
            match index {
                0 => self.search.prefer(&self.config, known),
                _ => self.add_to_passive(known),
            }
        }
    }

    /// Whether a node advertised by a peer may enter the passive view. A recently removed node may
    /// not, because messages that were sent before the removal can still be in flight.
    fn can_add_advertised(&self, cx: &Context<'_>, node: NodeId) -> bool {
        node != self.me && !self.tombstones.is_recent(node, cx.now)
    }

    /// Adds a node to the passive view, unless it is a neighbor or was removed. If that evicts
    /// another node, the address book may keep it.
    pub(super) fn add_to_passive(&mut self, known: KnownNode) {
        self.add_to_passive_evicting(known, &Sent::default());
    }

    /// Like [`HyParView::add_to_passive`], but prefers to evict the nodes in `sent`.
    fn add_to_passive_evicting(&mut self, known: KnownNode, sent: &Sent) {
        let node = known.node;
        if self.peers.is_active(node) || node == self.me || self.tombstones.covers(known.instance())
        {
            return;
        }

        if self.address_book.unreachable_count() > 0 {
            self.address_book.on_advertised(node, known.incarnation);
        }
        if let Some(evicted) = self.passive.insert(known, sent, &mut self.random) {
            // Once the address book has some entries, it keeps only a fraction of the evicted
            // nodes, so that its contents span a longer time.
            if evicted.suspect {
                self.address_book.mark_unreachable(evicted.known);
            } else if self.address_book.len() < ADDRESS_BOOK_KEEP_ALL_BELOW
                || self.random.below(ADDRESS_BOOK_KEEP_ONE_IN) == 0
            {
                self.address_book.insert(evicted.known);
            }
        }
    }
}

/// The introduction of this node, as other nodes receive it.
pub(super) fn introduction_of_self(cx: &Context<'_>) -> Introduction {
    Introduction { incarnation: cx.me.instance.incarnation, spec: cx.me.spec.clone() }
}

/// Takes as many introductions as are guaranteed to fit in one message.
pub(super) fn introductions(nodes: impl IntoIterator<Item = Introduction>) -> Introductions {
    let mut bytes = 0;
    let fits = |node: &Introduction| {
        bytes += node.spec.max_encoded_len();
        bytes <= MAX_BYTES
    };
    Bounded::from_first(nodes.into_iter().take_while(fits))
}
