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
use core::hash::Hash;

use super::HyParView;
use super::anonymous_dial::AnonymousDials;
use super::passive::KnownNode;
use super::peers::{Purpose, State};
use super::shuffle::introduction_of_self;
use crate::interface::{Change, Contact, ContactId, Context};
use crate::types::compact::make_room;
use crate::types::{Address, Duration, Instant, NodeId};
use crate::wire::{ControlMessage, Declined, HyParViewMessage, Introduction, Introductions, Walk};

/// The maximum size of a contact's sample of joining nodes.
const MAX_BURST_SAMPLE: usize = 512;
/// How many other joining nodes a `Crowded` reply lists.
const BURST_INTRODUCTIONS: usize = 16;
/// The state of a join burst expires when no node has joined for this long.
const JOIN_BURST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of contacts kept as a fallback for when no other node is reachable.
const MAX_CONTACTS: usize = 8;
/// The first `ContactId` for dials of fallback contacts. The range is far above the IDs of joins,
/// and just below those of [`AnonymousDials`].
const FIRST_FALLBACK_ID: u32 = AnonymousDials::FIRST - MAX_CONTACTS as u32;

/// A token bucket that rate-limits join walks, and a sample of the nodes that recently joined here.
#[derive(Clone, Debug, Hash)]
pub(super) struct JoinBurst {
    /// How many more joining nodes may get walks right now.
    tokens: u32,
    /// When tokens were last added.
    refilled_at: Instant,
    /// When the last join request arrived.
    last_at: Instant,
    arrivals: usize,
    /// A uniform sample of the nodes that have joined in this burst.
    sample: Vec<KnownNode>,
}

impl JoinBurst {
    fn new(now: Instant, tokens: u32) -> Self {
        Self { tokens, refilled_at: now, last_at: now, arrivals: 0, sample: Vec::new() }
    }

    /// Refills the bucket and takes one token. Returns whether one was available.
    fn try_acquire(&mut self, now: Instant, per_second: u32) -> bool {
        let earned =
            now.since(self.refilled_at).as_nanos() * u128::from(per_second) / 1_000_000_000;
        if earned > 0 {
            let earned = u32::try_from(earned).unwrap_or(u32::MAX);
            self.tokens = self.tokens.saturating_add(earned).min(bucket_capacity(per_second));
            self.refilled_at = now;
        }
        let admitted = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        admitted
    }
}

/// The capacity of the token bucket: an eighth of a second's worth, and at least one.
const fn bucket_capacity(per_second: u32) -> u32 {
    // `Ord::max` is not available in a `const fn`.
    if per_second < 8 { 1 } else { per_second / 8 }
}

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
        let per_second = self.config.joins_per_second;
        let join_burst = &mut self.join_burst;
        let join_burst = join_burst
            .get_or_insert_with(|| Box::new(JoinBurst::new(cx.now, bucket_capacity(per_second))));
        let admitted = join_burst.try_acquire(cx.now, per_second);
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
        self.add_to_join_burst(cx.now, joiner.into());
    }

    /// Whether `eviction_pause` has passed since the last eviction of a neighbor.
    pub(super) fn can_evict(&self, now: Instant) -> bool {
        let pause = self.config.eviction_pause;
        self.last_eviction.is_none_or(|last_at| now.since(last_at) >= pause)
    }

    /// Adds a joining node to the sample of the current burst, by reservoir sampling.
    fn add_to_join_burst(&mut self, now: Instant, known: KnownNode) {
        let Some(join_burst) = &mut self.join_burst else {
            return;
        };
        join_burst.last_at = now;
        join_burst.arrivals += 1;
        if join_burst.sample.len() < MAX_BURST_SAMPLE {
            join_burst.sample.push(known);
        } else {
            let index = self.random.below(join_burst.arrivals);
            if let Some(old) = join_burst.sample.get_mut(index) {
                *old = known;
            }
        }
    }

    /// Picks random nodes of the current join burst for the joining node `except` to connect to.
    pub(super) fn sample_join_burst(&mut self, except: NodeId) -> Introductions {
        let mut others: Vec<Introduction> = Vec::new();
        if let Some(join_burst) = &mut self.join_burst {
            self.random.shuffle_front(&mut join_burst.sample, BURST_INTRODUCTIONS + 1);
            let sample = join_burst.sample.iter().filter(|known| known.node != except);
            others = sample.take(BURST_INTRODUCTIONS).map(KnownNode::introduction).collect();
        }
        super::shuffle::introductions(others)
    }

    /// Discards the state of the join burst if no node has joined for [`JOIN_BURST_TIMEOUT`].
    pub(super) fn expire_join_burst(&mut self, now: Instant) {
        if self
            .join_burst
            .as_ref()
            .is_some_and(|burst| now.since(burst.last_at) >= JOIN_BURST_TIMEOUT)
        {
            self.join_burst = None;
        }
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
        let can_join = self.search.failed_searches > 1 || self.is_in_fast_search(cx.now);
        let joins = can_join && self.has_two_free_slots(cx);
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
        if node == cx.me.instance.node || self.report_if_removed(cx, from, &known) {
            return;
        }
        // Clamp the TTL, because only a faulty peer sends a higher one.
        walk.hops = walk.hops.min(2 * self.config.active_walk);
        let linked = matches!(
            self.peers.state(node),
            Some(State::Active | State::Requested(_) | State::Dialing(_))
        );
        // A search walk does not end early within its first hops, because a link to a neighbor's
        // neighbor would form a triangle.
        let is_far_enough = walk.hops + 2 <= 2 * self.config.active_walk;
        let wants_link = !linked && !walk.joins && is_far_enough && self.has_free_slot(&known.spec);
        let next = self.next_hop_of_walk(|hop| hop != from && hop != node);
        let next = next.filter(|_| walk.hops > 0 && !wants_link);
        if next.is_none() {
            self.count_walk(walk.hops);
        }
        match next {
            Some(next) => {
                // As in the paper, the node at this TTL adds the joining node to its passive view.
                if walk.joins && walk.hops == self.config.passive_walk {
                    self.add_to_passive(known);
                }
                walk.hops -= 1;
                let message = HyParViewMessage::Walk(walk);
                cx.send(next, ControlMessage::HyParView(message));
            }
            // The walk ends here. Link to its origin, unless a link exists or is being set up.
            None if linked => {}
            None if self.has_free_slot(&known.spec) => {
                self.request_link_to_origin(cx, known, Purpose::Fill)
            }
            None if walk.joins => self.request_link_to_origin(cx, known, Purpose::SplitLink),
            None => {}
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
        if !self.is_isolated() {
            self.joining.end_declined(cx, contact);
        }

        // Track the join under the local ID, so that any new neighbor completes it.
        self.joining.refer(contact, cx.me.instance.node);
        if self.is_isolated() {
            self.start_fast_search(cx);
        }
        match why {
            Declined::Crowded => {
                self.search.joined_in_burst = true;
                self.restart_search(cx);
            }
            Declined::Placed | Declined::Full => self.postpone_search(cx),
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
            self.postpone_search(cx);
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

    /// Keeps a contact as a fallback, evicting the oldest one if there are too many.
    pub(super) fn remember_contact(&mut self, contact: Contact) {
        self.contacts.retain(|other| *other != contact);
        if self.contacts.len() == MAX_CONTACTS {
            self.contacts.remove(0);
        }
        make_room(&mut self.contacts);
        self.contacts.push(contact);
    }

    /// Removes the fallback contacts with this address, and returns whether there were any.
    pub(super) fn forget_contact(&mut self, cx: &mut Context<'_>, address: &Address) -> bool {
        let count = self.contacts.len();
        self.contacts.retain(|contact| !contact.addresses.contains(address));
        if self.contacts.len() == count {
            return false;
        }

        // The dials are numbered by position, so those of the other contacts start anew.
        if self.is_dialing_fallback_contacts {
            self.stop_dialing_fallback_contacts(cx);
            self.dial_fallback_contacts(cx);
        }
        self.unsaved = true;
        self.save(cx);
        true
    }

    /// Dials the contacts of earlier joins, because no other node can be reached.
    pub(super) fn dial_fallback_contacts(&mut self, cx: &mut Context<'_>) {
        if self.is_dialing_fallback_contacts {
            return;
        }
        self.is_dialing_fallback_contacts = !self.contacts.is_empty();
        for (contact, target) in (FIRST_FALLBACK_ID..).map(ContactId).zip(self.contacts.clone()) {
            let lanes = false;
            let failures = 0;
            cx.change(Change::DialContact { contact, target, lanes, failures });
        }
    }

    /// Stops dialing the contacts of earlier joins.
    pub(super) fn stop_dialing_fallback_contacts(&mut self, cx: &mut Context<'_>) {
        if core::mem::take(&mut self.is_dialing_fallback_contacts) {
            for contact in (FIRST_FALLBACK_ID..).map(ContactId).take(MAX_CONTACTS) {
                cx.change(Change::DropContact { contact });
            }
        }
    }

    /// Whether this ID belongs to a dial of a fallback contact.
    pub(super) const fn is_fallback_contact(contact: ContactId) -> bool {
        contact.0 >= FIRST_FALLBACK_ID && !AnonymousDials::is_anonymous(contact)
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
        } else if Self::is_fallback_contact(contact) {
            // This node could reach no other node, and dialed the contact of an earlier join. It
            // rejoins there, unless the contact is a neighbor by now or a request to it is pending.
            if let Some(State::Idle | State::Draining) = self.peers.state(node) {
                self.on_session_ready(cx, node, Purpose::Join);
            }
        } else {
            // The dial belongs to a join that is in progress.
            self.joining.reached(contact, node);
            self.join_at(cx, node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_bucket_limits_bursts_and_refills_at_the_configured_rate() {
        let mut now = Instant::ZERO;
        let mut join_burst = JoinBurst::new(now, bucket_capacity(80));
        let at_once = (0..100).filter(|_| join_burst.try_acquire(now, 80)).count();
        assert_eq!(at_once, 10);
        for _ in 0..100 {
            now += Duration::from_nanos(12_500_000);
            assert!(join_burst.try_acquire(now, 80));
            assert!(!join_burst.try_acquire(now, 80));
        }
        now += Duration::from_secs(60);
        assert_eq!((0..100).filter(|_| join_burst.try_acquire(now, 80)).count(), 10);
        assert_eq!([1, 7, 8, 128].map(bucket_capacity), [1, 1, 1, 16]);
    }
}
