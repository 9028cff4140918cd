//! Shuffles keep the passive views fresh.
//!
//! A node sends a sample of its views on a random walk, and the node at its end sends back a sample.
//! The samples have the same size, but a node that knows few others gets more than it sends. In the
//! paper the answer uses a new connection to the origin. Here it returns along the path of the
//! shuffle, which the message carries, so that no connection is opened for it and none can leak.
//!
//! Besides the regular shuffles, a node that had no neighbor sends one as soon as it has a
//! neighbor. Otherwise it would know only a few neighbors for a while, and would lose the cluster
//! if those failed together.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::HyParView;
use super::passive::{Known, Sent};
use super::peers::Peer;
use crate::interface::{Context, Timer};
use crate::types::{Bounded, NodeId};
use crate::wire::{
    ControlMessage, HyParViewMessage, Introduction, Introductions, Shuffle, ShuffleReply,
};

/// While the address book has fewer entries than this, it takes every node that leaves the passive
/// view.
const BOOK_TAKES_ALL: usize = 16;
/// After that, it takes one of this many nodes that leave the passive view.
const BOOK_TAKES_ONE_OF: usize = 8;
/// The most bytes of introductions in one message. They surely fit into a frame.
const MAX_BYTES: usize = 40 << 10;

impl HyParView {
    /// [`Timer::Shuffle`]: sends a shuffle, and does the other periodic work.
    pub(super) fn shuffle(&mut self, cx: &mut Context<'_>) {
        cx.set_timer(Timer::Shuffle, self.config.shuffle_interval);
        self.expire_crowd(cx.now);
        self.removals.expire(cx.now);
        self.leave_closed_group(cx);
        self.send_sample(cx);
        self.check_some(cx);
    }

    /// Sends a sample of the views on a walk, to exchange it for another one.
    pub(super) fn send_sample(&mut self, cx: &mut Context<'_>) {
        let Some(hop) = self.next_hop_of_walk(|_| true) else {
            return;
        };
        let own = introduction_of_self(cx);
        let some = self.some_of_views(hop);
        self.shuffled.0 = self.shuffled.0.wrapping_add(1);
        self.shuffled.1.clear();
        self.shuffled.1.reserve_exact(some.len());
        self.shuffled.1.extend(some.iter().map(|node| node.spec.id()));
        let shuffle = Shuffle {
            number: self.shuffled.0,
            hops: self.config.active_walk,
            path: Bounded::from_first([self.me]),
            nodes: introductions([own].into_iter().chain(some)),
        };
        self.tally.counters.shuffles += 1;
        let message = HyParViewMessage::Shuffle(Box::new(shuffle));
        cx.send(hop, ControlMessage::HyParView(message));
    }

    /// Some neighbors other than `except`, and some nodes of the passive view.
    fn some_of_views(&mut self, except: NodeId) -> Vec<Introduction> {
        let others = self.peers.active().filter(|peer| peer.node != except);
        let mut active: Vec<&Peer> = others.collect();
        self.random.shuffle_front(&mut active, self.config.shuffle_active);
        active.truncate(self.config.shuffle_active);
        let mut some: Vec<Introduction> = active.into_iter().map(Peer::introduction).collect();
        some.extend(self.sample_reserve(self.config.shuffle_passive));
        some
    }

    /// A sample of the passive view, for a peer that may become a neighbor. It names no neighbors:
    /// if the peer took them as its own, that would close triangles.
    pub(super) fn sample(&mut self, peer: NodeId) -> Introductions {
        let count = self.config.shuffle_active + self.config.shuffle_passive;
        let passive = self.sample_reserve(count);
        introductions(passive.into_iter().filter(|other| other.spec.id() != peer))
    }

    /// A sample of both views, for a peer that does not become a neighbor.
    pub(super) fn sample_of_both(&mut self, peer: NodeId) -> Introductions {
        let some = self.some_of_views(peer);
        introductions(some.into_iter().filter(|other| other.spec.id() != peer))
    }

    /// Nodes that a former neighbor may ask: those in `first`, then a sample of both views.
    pub(super) fn hints(&mut self, peer: NodeId, first: Vec<Introduction>) -> Introductions {
        let named: Vec<NodeId> = first.iter().map(|node| node.spec.id()).collect();
        let more = self.some_of_views(peer).into_iter();
        let more = more.filter(|other| !named.contains(&other.spec.id()));
        introductions(first.into_iter().chain(more).filter(|other| other.spec.id() != peer))
    }

    /// A shuffle of another node arrives: passes it on, or answers it.
    pub(super) fn on_shuffle(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        mut shuffle: Box<Shuffle>,
    ) {
        let me = cx.me.instance.node;
        if shuffle
            .path
            .first()
            .is_some_and(|origin| *origin != me && !self.peers.is_active(*origin))
        {
            self.heard_of_others = cx.now;
        }
        // No correct peer sends more hops than that.
        let hops = shuffle.hops.min(self.config.active_walk).saturating_sub(1);
        let came_by = |node: &NodeId| shuffle.path.contains(node);
        let mut next = None;
        if hops > 0 && !shuffle.path.is_full() {
            // To a neighbor that is not on the path; if there is none, to any but the sender and
            // the origin.
            next = self.next_hop_of_walk(|hop| hop != from && !came_by(&hop));
            if next.is_none() && self.peers.active().count() > 1 {
                let origin = shuffle.path.first().copied().unwrap_or(me);
                next = self.next_hop_of_walk(|hop| hop != from && hop != origin);
            }
        }
        if let Some(next) = next.filter(|_| !came_by(&me)) {
            shuffle.hops = hops;
            // The path has room: that was checked above.
            let _ = shuffle.path.push(me);
            let message = HyParViewMessage::Shuffle(shuffle);
            cx.send(next, ControlMessage::HyParView(message));
            return;
        }
        if shuffle.path.first() != Some(&me) {
            self.exchange(cx, from, *shuffle);
        }
    }

    /// A shuffle ends here: sends back a sample.
    fn exchange(&mut self, cx: &mut Context<'_>, from: NodeId, shuffle: Shuffle) {
        let Shuffle { number, path, nodes, .. } = shuffle;
        let origin = path.first().copied().unwrap_or(from);
        let count = nodes.len().max(1 + self.config.shuffle_active + self.config.shuffle_passive);
        let mut reply = self.sample_reserve(count);
        let mut active: Vec<&Peer> = self.peers.active().collect();
        let short = count.saturating_sub(reply.len());
        self.random.shuffle_front(&mut active, short);
        reply.extend(active.into_iter().take(short).map(Peer::introduction));
        reply.retain(|node| node.spec.id() != origin);
        let sent: Vec<NodeId> = reply.iter().map(|node| node.spec.id()).collect();
        let reply = ShuffleReply { number, path, nodes: introductions(reply) };
        self.send_back(cx, Box::new(reply));
        self.integrate(cx, nodes.into(), sent);
    }

    /// Sends a reply to the neighbor that is nearest to the origin on the reply's path.
    fn send_back(&self, cx: &mut Context<'_>, mut reply: Box<ShuffleReply>) {
        let Some(place) = reply.path.iter().position(|node| self.peers.is_active(*node)) else {
            return;
        };
        let next = reply.path[place];
        reply.path.truncate(place);
        let message = HyParViewMessage::ShuffleReply(reply);
        cx.send(next, ControlMessage::HyParView(message));
    }

    /// The reply to a shuffle arrives: passes it on along its path, or takes in the nodes.
    pub(super) fn on_shuffle_reply(&mut self, cx: &mut Context<'_>, reply: Box<ShuffleReply>) {
        if !reply.path.is_empty() {
            return self.send_back(cx, reply);
        }
        let sent = match reply.number == self.shuffled.0 {
            true => core::mem::take(&mut self.shuffled.1),
            false => Vec::new(),
        };
        self.integrate(cx, reply.nodes.into(), sent);
    }

    /// Takes nodes into the passive view. To make room, those in `sent` go first.
    fn integrate(&mut self, cx: &mut Context<'_>, nodes: Vec<Introduction>, sent: Vec<NodeId>) {
        let sent = sent.into();
        for node in nodes {
            if self.is_believed(cx, node.spec.id()) {
                self.reserve_for(node.into(), &sent);
            }
        }
    }

    /// Takes in the nodes that a peer names.
    pub(super) fn learn(&mut self, cx: &mut Context<'_>, from: NodeId, nodes: Introductions) {
        for node in nodes {
            let known = Known::from(node);
            if !self.report_if_removed(cx, from, &known) && self.is_believed(cx, known.node) {
                self.reserve(known);
            }
        }
    }

    /// Takes in the nodes that a former neighbor names. The first of them is asked first.
    pub(super) fn learn_hints(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        nodes: Vec<Introduction>,
    ) {
        for (place, node) in nodes.into_iter().enumerate() {
            let known = Known::from(node);
            if self.report_if_removed(cx, from, &known) || !self.is_believed(cx, known.node) {
                continue;
            }
            match place {
                0 => self.prefer(known),
                _ => self.reserve(known),
            }
        }
    }

    /// Whether a node that another one names may go into the passive view. Shortly after a removal,
    /// messages that name the removed node are still on their way.
    fn is_believed(&self, cx: &Context<'_>, node: NodeId) -> bool {
        node != self.me && !self.removals.is_recent(node, cx.now)
    }

    /// Takes a node into the passive view, unless it is a neighbor or was removed. The address book
    /// may remember the node that has to make room.
    pub(super) fn reserve(&mut self, known: Known) {
        self.reserve_for(known, &Sent::default());
    }

    /// Like [`HyParView::reserve`]. To make room, the nodes in `sent` go first.
    fn reserve_for(&mut self, known: Known, sent: &Sent) {
        let node = known.node;
        if self.peers.is_active(node) || node == self.me || self.removals.covers(known.instance()) {
            return;
        }
        if self.book.lost() > 0 {
            self.book.heard_of(node, known.incarnation);
        }
        if let Some(evicted) = self.passive.insert(known, sent, &mut self.random) {
            // While the book is small it takes every node, and then one of several, so that it
            // reaches further back in time.
            if evicted.suspect {
                self.book.lose(evicted.known);
            } else if self.book.len() < BOOK_TAKES_ALL || self.random.below(BOOK_TAKES_ONE_OF) == 0
            {
                self.book.remember(evicted.known);
            }
        }
    }
}

/// The introduction of this node, as other nodes receive it.
pub(super) fn introduction_of_self(cx: &Context<'_>) -> Introduction {
    Introduction { incarnation: cx.me.instance.incarnation, spec: cx.me.spec.clone() }
}

/// As many introductions as surely fit into a message.
pub(super) fn introductions(nodes: impl IntoIterator<Item = Introduction>) -> Introductions {
    let mut bytes = 0;
    let fits = |node: &Introduction| {
        bytes += node.spec.most_bytes();
        bytes <= MAX_BYTES
    };
    Bounded::from_first(nodes.into_iter().take_while(fits))
}
