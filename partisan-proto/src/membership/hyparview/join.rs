//! Joining: how a new node gets its first neighbors.
//!
//! The joining node sends a `Neighbor` request with priority `Join` to its contact. A contact with
//! a free slot accepts, and starts random walks for the joining node (`FORWARDJOIN` in the paper).
//!
//! The node at which a walk ends *splits a link*: it replaces one of its neighbors with the joining
//! node, and redirects the evicted neighbor to the joining node. The link A–B becomes A–new and
//! new–B, so the joining node gains two neighbors and no other node's degree changes. An overlay
//! that grows like this remains a random graph in which every node has a full active view.
//!
//! A contact without a free slot splits one of its own links, at most once per `eviction_pause`.
//! For other joining nodes it only starts the walks.
//!
//! In a *join burst*, very many nodes join at once. Walks from one contact through a cluster that
//! is still small would produce a poorly mixed graph, so the contact rate-limits them. It declines
//! the excess joins as `Crowded` and sends each of these nodes a random sample of the other joining
//! nodes, which then connect to each other.
//!
//! In the paper, the contact always evicts a neighbor if necessary and sends a walk to each of its
//! neighbors. This module differs because each such walk leaves another node short of a neighbor.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::HyParView;
use super::anonymous_dial::AnonymousDials;
use super::contacts::FallbackContacts;
use super::passive::KnownNode;
use super::peers::{Purpose, State};
use super::shuffle::introduction_of_self;
use crate::interface::{ContactId, Context};
use crate::types::{Instant, NodeId};
use crate::wire::{ControlMessage, Declined, HyParViewMessage, Introduction, Walk};

impl HyParView {
    /// Sends a join request to a connected contact, unless it is a neighbor already or another
    /// request to it is pending.
    pub(super) fn join_at(&mut self, cx: &mut Context<'_>, node: NodeId) {
        match self.peers.state(node) {
            Some(State::Active) => self.finish_joins(cx, node),
            Some(State::Idle | State::Draining) => self.on_session_ready(cx, node, Purpose::Join),
            // If the pending request fails, the join is retried.
            Some(State::Requested(_) | State::Dialing(_)) => {}
            None => self.joining.retry(cx, node),
        }
    }

    /// Handles the request of a node that wants to join the cluster through this one.
    pub(super) fn on_join(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        has_slot: bool,
        offer: Option<Introduction>,
    ) {
        let Some(joiner) = self.peers.get(node).map(|peer| peer.introduction()) else {
            return;
        };
        self.stats.counters.joins += 1;
        let admitted = self.join_burst.try_admit(cx.now, self.config.joins_per_second);

        // A joining node that offers one of its neighbors is already part of an overlay and needs
        // no walks. Otherwise each walk fills two slots.
        let walks = |slots: usize| if offer.is_some() { 0 } else { slots.div_ceil(2) };
        let size = self.config.active_size;
        let hints = offer.iter().cloned().chain([joiner.clone()]).collect();
        if has_slot {
            // The link to this node fills one of the joining node's slots.
            self.accept(cx, node);
            self.send_join_walks(cx, &joiner, if admitted { walks(size - 1) } else { 0 });
        } else if !admitted {
            self.send_decline(cx, node, Declined::Crowded);
        } else if self.can_evict(cx.now) {
            // Splitting a link here fills two slots: this node and the evicted neighbor.
            self.send_join_walks(cx, &joiner, walks(size.saturating_sub(2)));
            self.evict_and_accept(cx, node, hints);
        } else {
            // This node cannot evict again yet, so the walks have to fill all slots.
            self.send_join_walks(cx, &joiner, walks(size));
            self.send_decline(cx, node, Declined::Placed);
        }

        self.join_burst.record(cx.now, joiner.into(), &mut self.random);
    }

    /// Whether `eviction_pause` has passed since the last eviction of a neighbor.
    pub(super) fn can_evict(&self, now: Instant) -> bool {
        let pause = self.config.eviction_pause;
        self.last_eviction.is_none_or(|last_at| now.since(last_at) >= pause)
    }

    /// Starts up to `walks` random walks for a joining node, each through a different neighbor.
    fn send_join_walks(&mut self, cx: &mut Context<'_>, joiner: &Introduction, walks: usize) {
        let node = joiner.spec.id();
        let mut hops: Vec<NodeId> = self.peers.active().map(|peer| peer.node).collect();
        hops.retain(|hop| *hop != node);
        self.random.shuffle_front(&mut hops, walks);

        for hop in hops.into_iter().take(walks) {
            let length = self.config.active_walk.saturating_mul(2);
            let walk = Walk { node: joiner.clone(), hops: length, joins: true };
            cx.send(hop, ControlMessage::HyParView(HyParViewMessage::Walk(Box::new(walk))));
        }
    }

    /// Starts a walk that looks for a node with a free slot. The walk may split a link like a join
    /// walk if this node lacks two neighbors, and either is new or has searched without success.
    pub(super) fn send_search_walk(&mut self, cx: &mut Context<'_>) {
        let node = introduction_of_self(cx);
        let joins = self.search.can_walk_split_link(cx.now) && self.has_two_free_slots(cx);
        if let Some(hop) = self.next_hop_of_walk(|_| true) {
            let hops = self.config.active_walk.saturating_mul(2);
            let walk = Walk { node, hops, joins };
            cx.send(hop, ControlMessage::HyParView(HyParViewMessage::Walk(Box::new(walk))));
        }
    }

    /// A random neighbor for which `eligible` returns true.
    pub(super) fn next_hop_of_walk(&mut self, eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let hops = || self.peers.active().map(|peer| peer.node).filter(|hop| eligible(*hop));
        let index = self.random.below(hops().count());
        hops().nth(index)
    }

    /// Handles another node's random walk: forwards it, or ends it at this node.
    pub(super) fn on_walk(&mut self, cx: &mut Context<'_>, from: NodeId, mut walk: Box<Walk>) {
        let known = KnownNode::from(walk.node.clone());
        let node = known.node;
        if node == cx.me.instance.node || self.tombstones.report_if_removed(cx, from, &known) {
            return;
        }

        // Clamp the TTL, because only a faulty peer sends a higher one.
        let max_hops = 2 * self.config.active_walk;
        walk.hops = walk.hops.min(max_hops);

        // A search walk does not end early within its first hops, because a link to a neighbor's
        // neighbor would form a triangle.
        let is_far_enough = walk.hops + 2 <= max_hops;
        let can_link = self.peers.is_available(node);
        let ends_early =
            can_link && !walk.joins && is_far_enough && self.has_free_slot(&known.spec);
        if let Some(next) = self.next_hop_of_walk(|hop| hop != from && hop != node)
            && walk.hops > 0
            && !ends_early
        {
            // As in the paper, the node at this TTL adds the joining node to its passive view.
            if walk.joins && walk.hops == self.config.passive_walk {
                self.add_to_passive(known);
            }
            walk.hops -= 1;
            cx.send(next, ControlMessage::HyParView(HyParViewMessage::Walk(walk)));
            return;
        }

        // The walk ends here. Link to its origin, unless a link exists or is being set up.
        self.stats.count_walk(max_hops - walk.hops + 1);
        if can_link && self.has_free_slot(&known.spec) {
            self.request_link_to_origin(cx, known, Purpose::Fill);
        } else if can_link && walk.joins {
            self.request_link_to_origin(cx, known, Purpose::SplitLink);
        }
    }

    /// Ends a walk by sending a neighbor request to its origin, unless too many are pending.
    fn request_link_to_origin(&mut self, cx: &mut Context<'_>, known: KnownNode, purpose: Purpose) {
        if self.peers.count_pending(purpose) < 2 * self.config.parallel_requests {
            self.connect_for(cx, known, purpose);
        }
    }

    /// Handles a declined join. The contact has started walks, or has listed other nodes to try.
    pub(super) fn on_join_declined(
        &mut self,
        cx: &mut Context<'_>,
        contact: NodeId,
        why: Declined,
    ) {
        // This node's next neighbor may come from its own overlay, which would prove no merge.
        if !self.peers.is_isolated() {
            self.joining.end_declined(cx, contact);
        }

        // Track the join under the local ID, so that any new neighbor completes it.
        self.joining.refer(contact, cx.me.instance.node);
        if self.peers.is_isolated() {
            self.search.start_fast(cx, &self.config);
        }

        match why {
            Declined::Crowded => {
                self.search.on_joined_in_burst();
                self.restart_search(cx);
            }
            Declined::Placed | Declined::Full => self.search.postpone(cx, &self.config),
        }
    }

    /// Handles a join whose contact address leads to this node itself. The join succeeds if this
    /// node already has a neighbor.
    pub(super) fn on_own_contact(&mut self, cx: &mut Context<'_>, contact: ContactId) {
        let neighbor = self.peers.active().next().map(|peer| peer.node);
        if let Some(node) = neighbor {
            self.joining.continue_through(cx, contact, node);
            self.finish_joins(cx, node);
        }
    }

    /// Completes the joins that were waiting for a neighbor, now that `node` has become one.
    pub(super) fn finish_joins(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let is_join_contact = self.joining.is_through(node);
        // A join whose contact declined waits for any neighbor, so it is tracked under the local ID
        // as a placeholder.
        let referred_key = cx.me.instance.node;
        if is_join_contact || self.joining.is_through(referred_key) {
            // Persist immediately, so that a node whose application has seen the join succeed can
            // find its cluster after a crash.
            self.save(cx);
            self.search.postpone(cx, &self.config);
        }

        if is_join_contact {
            // Report the success of the joins whose contact is `node`.
            self.joining.through(cx, node);
        }
        let has_referred_joins = self.joining.is_through(referred_key);
        if has_referred_joins {
            self.joining.through_other(cx, referred_key, node);
        }
    }

    /// Handles a dial by address that has reached `node`. The range in which `contact` lies tells
    /// why this node dialed.
    pub(super) fn on_contact_reached(
        &mut self,
        cx: &mut Context<'_>,
        contact: ContactId,
        node: NodeId,
    ) {
        if AnonymousDials::is_anonymous(contact) {
            // An earlier dial found an unexpected node at this address, so this one accepted any.
            self.on_anonymous_dial_connected(cx, contact, node);
        } else if FallbackContacts::is_fallback(contact) {
            // This node could reach no other node, and dialed the contact of an earlier join. It
            // rejoins there, unless the contact is a neighbor by now or a request to it is pending.
            if self.peers.is_idle(node) {
                self.on_session_ready(cx, node, Purpose::Join);
            }
        } else {
            // The dial belongs to a join that is in progress.
            self.joining.reached(contact, node);
            self.join_at(cx, node);
        }
    }
}
