//! The SCAMP strategies (`partisan_scamp_v1_membership_strategy` and `_v2_`), after Ganesh,
//! Kermarrec and Massoulié: *Peer-to-Peer Membership Management for Gossip-Based Protocols*.
//!
//! Each node knows a subset of the cluster, its *view*. Views converge to a size of about
//! `(c + 1) ln n`, although no node knows the cluster size `n`. A node's *in-view* is the set of
//! nodes that have it in their views. A node keeps a session with each node in its view.
//!
//! - *Subscription.* A joining node starts with only its contact in its view. The contact forwards
//!   a copy of the subscription to each node in its own view, and `c` more copies to random ones. A
//!   node that receives a copy keeps it with probability `1 / (1 + size of its view)`, and
//!   otherwise forwards it to a random node in its view. After `hop_limit` hops the next node must
//!   keep it, so that the copy is not lost.
//! - *`Holds` messages.* A node notifies each peer whether that peer is in its view, when a session
//!   opens and whenever that changes. Views and in-views therefore agree, even after message loss.
//! - *Heartbeats.* In each period, a node sends a heartbeat to each node in its view. A node that
//!   receives none for `window` periods concludes that it is isolated, and resubscribes through a
//!   node in its own view.
//! - *Lease.* If a lease is configured, views drop a subscription when it expires. Each node
//!   resubscribes before its own subscription expires.
//! - *Leaving.* Version 1 floods the removal, and each node forwards it once. In version 2, as in
//!   the paper, the leaving node sends a replacement to all but `c + 1` nodes of its in-view,
//!   chosen round-robin from its own view. The other `c + 1` nodes get none, so that view sizes
//!   keep tracking the cluster size.
//! - *Removal* of another node is flooded in both versions, so that it reaches that node too.
//! - *Failures.* A node that is unreachable for `dead_after` is dropped from the view. It is still
//!   dialed occasionally, so that the overlay heals after a network partition.
//!
//! A node's overlay neighbors are the union of its view and its in-view, because broadcasts and
//! relayed messages need bidirectional links.
//!
//! This module follows the paper where Erlang's Partisan does not. In Erlang, a node keeps copies
//! with a fixed probability of 0.4, the joining node distributes its own subscription, a node is in
//! its own view, and version 2 sends `c - 1` extra copies instead of `c`.

mod joining;
mod leaving;
mod rounds;
mod subscribing;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::Hash;

use super::strategy::{Outcome, Outcomes, Saved, Strategy};
use crate::config::{PluggableConfig, ScampConfig};
use crate::interface::{Context, Me};
use crate::membership::{MembershipCounters, Views};
use crate::types::log::debug;
use crate::types::ordered::OrderedMap;
use crate::types::{
    CloseReason, Duration, Incarnation, Instance, Instant, Member, NodeId, NodeSpec, Random,
    Refusal, Seed,
};
use crate::wire::{ControlMessage, Entry, Introduction, Presence, ScampMessage, StableHasher};
use joining::Join;
use leaving::Removals;
use rounds::LostNodes;

/// The version of a SCAMP strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Version {
    /// A leaving node floods its removal.
    V1,
    /// A leaving node sends replacements to the nodes that have it in their views.
    V2,
}

/// A SCAMP strategy.
#[derive(Debug)]
pub struct Scamp {
    version: Version,
    config: ScampConfig,
    period: Duration,
    me: Member,
    /// The incarnation in which this node joined its current cluster.
    joined: Incarnation,
    /// This node's own tombstone: it has left or was removed up to this incarnation.
    ended: Incarnation,
    random: Random,
    view: OrderedMap<NodeId, ViewEntry>,
    sessions: OrderedMap<NodeId, Session>,
    removals: Removals,
    lost_nodes: LostNodes,
    /// When the last heartbeat arrived, or when this node last resubscribed.
    last_heartbeat: Instant,
    /// When this node last subscribed.
    last_subscribed: Instant,
    /// Whether it has subscribed through a seed, and has not counted its in-view since.
    is_subscription_unchecked: bool,
    counters: MembershipCounters,
}

/// A node in the view.
#[derive(Clone, Debug)]
struct ViewEntry {
    incarnation: Incarnation,
    spec: Arc<NodeSpec>,
    /// When it was added to the view. Its lease counts from this time.
    since: Instant,
    /// When it was last connected, or else when it was added to the view.
    last_seen: Instant,
}

/// A connected peer.
#[derive(Clone, Debug)]
struct Session {
    instance: Instance,
    spec: Arc<NodeSpec>,
    /// Whether the peer has this node in its view.
    holds: bool,
    /// Whether the peer has accepted a join or a subscription of this node.
    synced: bool,
    /// How this node has joined through the peer, if it has.
    join: Option<Join>,
}

impl Scamp {
    /// Creates the strategy of a node from the saved state.
    #[must_use]
    pub fn new(
        me: &Me,
        version: Version,
        (shared, config): (&PluggableConfig, &ScampConfig),
        seed: &Seed,
        saved: Saved,
    ) -> Self {
        let node = me.instance.node;
        let mut scamp = Self {
            version,
            config: config.clone(),
            period: shared.gossip_interval,
            me: Member { incarnation: me.instance.incarnation, spec: me.spec.clone() },
            joined: saved.joined,
            ended: Incarnation::NONE,
            random: Random::fork(seed, "scamp membership strategy"),
            view: OrderedMap::new(),
            sessions: OrderedMap::new(),
            removals: Removals::new(shared.max_removals, shared.removal_memory),
            lost_nodes: LostNodes::default(),
            last_heartbeat: Instant::ZERO,
            last_subscribed: Instant::ZERO,
            is_subscription_unchecked: false,
            counters: MembershipCounters::default(),
        };

        for Entry { node: other, removed, presence } in saved.entries {
            // The entry for the local node holds its own tombstone.
            if other == node {
                scamp.ended = scamp.ended.max(removed);
                continue;
            }

            scamp.removals.insert(other, removed, Instant::ZERO);
            let valid = presence.filter(|presence| presence.spec.id() == other);
            if let Some(Presence { incarnation, spec, .. }) = valid
                && incarnation > removed
                && scamp.view.len() < config.max_view
            {
                let since = Instant::ZERO;
                let last_seen = Instant::ZERO;
                scamp.view.insert(other, ViewEntry { incarnation, spec, since, last_seen });
            }
        }
        scamp
    }

    fn own(&self) -> Introduction {
        Introduction { incarnation: self.me.incarnation, spec: self.me.spec.clone() }
    }

    fn node(&self) -> NodeId {
        self.me.spec.id()
    }

    fn send(cx: &mut Context<'_>, peer: NodeId, message: ScampMessage) {
        cx.send(peer, ControlMessage::Scamp(message));
    }

    fn has_me_in_view(&self, node: NodeId) -> bool {
        self.sessions.get(&node).is_some_and(|session| session.holds)
    }

    /// The nodes in the view that are connected.
    fn reachable(&self) -> Vec<NodeId> {
        let connected = |node: &&NodeId| self.sessions.contains_key(*node);
        self.view.keys().filter(connected).copied().collect()
    }

    /// Adds a node to the view. Returns whether the view now contains it, with this incarnation or
    /// a later one.
    fn add_to_view(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: &Introduction,
        reason: &'static str,
    ) -> bool {
        let instance = node.instance();
        let id = instance.node;
        let incarnation = node.incarnation;
        let spec = node.spec.clone();
        if id == self.node() || incarnation <= self.removals.upto(id) {
            return false;
        }
        if incarnation == Incarnation::NONE {
            self.counters.malformed += 1;
            return false;
        }

        let is_view_full = self.view.len() >= self.config.max_view;
        let is_new = match self.view.get_mut(&id) {
            Some(entry) if *entry.spec.name() != *spec.name() => {
                self.counters.collisions += 1;
                return false;
            }
            Some(entry) if entry.incarnation >= incarnation => return true,
            Some(entry) => {
                entry.incarnation = incarnation;
                entry.spec = spec.clone();
                entry.last_seen = cx.now;
                false
            }
            None if is_view_full => {
                self.counters.refused += 1;
                return false;
            }
            None => {
                let since = cx.now;
                let last_seen = cx.now;
                let spec = spec.clone();
                self.view.insert(id, ViewEntry { incarnation, spec, since, last_seen });
                true
            }
        };

        self.lost_nodes.forget(id);
        out.push(Outcome::Joined { instance, spec: spec.clone() });
        out.push(Outcome::Keep { instance, spec });
        out.push(Outcome::Changed);
        if is_new {
            cx.learn_name(&node.spec);
            debug!(cx, "neighbor chosen", peer = id, reason = reason);
            Self::send(cx, id, ScampMessage::Holds(true));
        }
        true
    }

    /// Drops a node from the view. Also closes the session, unless the peer has this node in its
    /// view and `reason` is `NotWanted`.
    fn remove_from_view(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: NodeId,
        reason: CloseReason,
    ) -> Option<ViewEntry> {
        let entry = self.view.remove(&node)?;
        out.push(Outcome::Left { node });
        out.push(Outcome::Changed);

        if !self.has_me_in_view(node) || reason != CloseReason::NotWanted {
            out.push(Outcome::Release { node, reason });
        } else {
            Self::send(cx, node, ScampMessage::Holds(false));
        }
        Some(entry)
    }

    /// Handles a peer's report of whether it has this node in its view.
    fn on_holds(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, from: NodeId, holds: bool) {
        let now = cx.now;
        let Some(session) = self.sessions.get_mut(&from) else {
            return;
        };
        session.holds = holds;
        let instance = session.instance;
        if session.join == Some(Join::Link) && !session.synced {
            self.on_subscribed(out, from);
        }

        if holds {
            self.last_heartbeat = now;
            cx.neighbor_up(instance);
        } else if !self.view.contains_key(&from) {
            cx.neighbor_down(from);
            out.push(Outcome::Release { node: from, reason: CloseReason::NotWanted });
        }
    }
}

impl Strategy for Scamp {
    fn start(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.me.incarnation = cx.me.instance.incarnation;
        // Begin a new membership period, unless the snapshot has one that has not ended.
        if self.joined <= self.ended || self.joined == Incarnation::NONE {
            self.joined = cx.me.instance.incarnation;
        }
        // The local tombstone must not cover the current period.
        self.ended = self.ended.min(Incarnation(self.joined.0.saturating_sub(1)));

        self.last_heartbeat = cx.now;
        self.last_subscribed = cx.now;
        self.removals.start(cx.now);

        for (node, entry) in self.view.iter_mut() {
            entry.since = cx.now;
            entry.last_seen = cx.now;
            let instance = Instance { node: *node, incarnation: entry.incarnation };
            out.push(Outcome::Keep { instance, spec: entry.spec.clone() });
        }
    }

    fn admit(
        &self,
        instance: Instance,
        spec: &NodeSpec,
        known: Option<Incarnation>,
    ) -> Result<(), Refusal> {
        let Instance { node, incarnation } = instance;
        let removed = self.removals.upto(node);
        if incarnation <= removed {
            return Err(Refusal::Removed(removed));
        }

        match self.view.get(&node) {
            // The dialer missed this node's leave or removal, and would pull it back in.
            None if known.is_some_and(|known| known <= self.ended) => {
                Err(Refusal::NotMember(self.ended))
            }
            None => Ok(()),
            Some(entry) if entry.spec.name() != spec.name() => Err(Refusal::IdentifierCollision),
            // A spec never changes within an incarnation. If it differs, the node lost its state
            // and reused an incarnation.
            Some(entry)
                if incarnation < entry.incarnation
                    || (incarnation == entry.incarnation && *spec != *entry.spec) =>
            {
                Err(Refusal::StaleIncarnation(entry.incarnation))
            }
            Some(_) => Ok(()),
        }
    }

    fn not_member(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: NodeId,
        upto: Incarnation,
    ) {
        self.apply_removal(cx, out, node, upto, CloseReason::NotWanted);
    }

    fn peer_up(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        (instance, spec): (Instance, &Arc<NodeSpec>),
        joining: bool,
    ) {
        self.on_session(cx, out, (instance, spec), joining.then_some(Join::Subscribe));
    }

    fn seed_up(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        peer: (Instance, &Arc<NodeSpec>),
    ) {
        let join = self.join_for_seed();
        self.on_session(cx, out, peer, Some(join));
    }

    fn join(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, node: NodeId) {
        self.join_peer(cx, out, node, Join::Subscribe);
    }

    fn join_seed(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, node: NodeId) {
        let join = self.join_for_seed();
        self.join_peer(cx, out, node, join);
    }

    /// If all nodes have changed addresses, the nodes that now listen at the view's addresses may
    /// all be unknown. An unknown node is therefore treated as a lost node, through which this node
    /// subscribes. It is dialed with the lowest possible incarnation, so that it refuses if it has
    /// left a cluster.
    fn stranger(&mut self, spec: Arc<NodeSpec>) -> Option<Member> {
        let node = spec.id();
        let first = Incarnation::NONE.next();
        let incarnation = self.lost_nodes.incarnation(node).unwrap_or(first);
        let member = Member { incarnation, spec };
        let is_removed = self.removals.upto(node) >= incarnation;
        (!is_removed && self.lost_nodes.remember(node, member.clone())).then_some(member)
    }

    fn peer_down(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, instance: Instance) {
        let node = instance.node;
        self.sessions.remove(&node);
        match self.view.get_mut(&node) {
            Some(entry) => entry.last_seen = cx.now,
            None => out.push(Outcome::Release { node, reason: CloseReason::NotWanted }),
        }
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        let ControlMessage::Scamp(message) = message else {
            return Err(Box::new(message));
        };
        // A removed peer has no session here, although its messages may still arrive.
        if !self.sessions.contains_key(&from.node) {
            return Ok(());
        }

        match message {
            ScampMessage::Holds(holds) => self.on_holds(cx, out, from.node, holds),
            ScampMessage::Subscribe { node, hops, renewed } => {
                self.on_subscribe(cx, out, from.node, node, (hops, renewed));
            }
            ScampMessage::Subscribed => self.on_subscribed(out, from.node),
            ScampMessage::Forward { node, hops } => self.on_forward(cx, out, node, hops),
            ScampMessage::Remove { node, upto } => self.on_remove(cx, out, from.node, node, upto),
            ScampMessage::Replace { by } => self.on_gone(cx, out, from, Some(&by)),
            ScampMessage::Gone => self.on_gone(cx, out, from, None),
            ScampMessage::Heartbeat => self.last_heartbeat = cx.now,
        }
        Ok(())
    }

    fn round(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.on_period(cx, out);
    }

    fn remove(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, nodes: &[NodeId]) {
        let own = self.node();
        for node in nodes.iter().copied().filter(|node| *node != own) {
            self.remove_other(cx, out, node);
        }
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        self.send_leave(cx);
    }

    fn begin_anew(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, removed: Incarnation) {
        let all = core::mem::take(&mut self.view);
        out.extend(all.into_keys().map(|node| Outcome::Left { node }));
        self.sessions.clear();
        self.removals.clear();
        self.lost_nodes = LostNodes::default();

        self.me.incarnation = cx.me.instance.incarnation;
        self.joined = cx.me.instance.incarnation;
        // The local tombstone must not cover the new membership period.
        self.ended = removed.min(Incarnation(self.joined.0.saturating_sub(1)));
        self.last_heartbeat = cx.now;
        self.last_subscribed = cx.now;
        out.push(Outcome::Changed);
    }

    fn announce(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.me.incarnation = cx.me.instance.incarnation;
        out.push(Outcome::Changed);
    }

    fn has_news(&self) -> bool {
        false
    }

    fn send_news(&mut self, _cx: &mut Context<'_>) {}

    fn is_synced(&self, node: NodeId) -> bool {
        let synced = self.sessions.get(&node).is_some_and(|session| session.synced);
        synced && self.view.contains_key(&node)
    }

    fn members(&self) -> Vec<Member> {
        let view = self.view.values();
        let view =
            view.map(|entry| Member { incarnation: entry.incarnation, spec: entry.spec.clone() });
        core::iter::once(self.me.clone()).chain(view).collect()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        if node == self.node() {
            return Some(self.me.clone());
        }
        let entry = self.view.get(&node)?;
        Some(Member { incarnation: entry.incarnation, spec: entry.spec.clone() })
    }

    fn is_neighbor(&self, node: NodeId) -> bool {
        self.view.contains_key(&node) || self.has_me_in_view(node)
    }

    fn is_mutual(&self) -> bool {
        false
    }

    fn knows_all(&self) -> bool {
        false
    }

    fn views(&self) -> Views {
        let in_view = self.sessions.iter().filter(|(_, session)| session.holds);
        let passive = in_view.map(|(node, _)| *node).collect();
        Views { active: self.view.keys().copied().collect(), passive }
    }

    fn counters(&self) -> MembershipCounters {
        self.counters
    }

    fn saved(&self) -> Saved {
        let local_tombstone = (self.ended != Incarnation::NONE).then_some(Entry {
            node: self.node(),
            removed: self.ended,
            presence: None,
        });
        let view = self.view.iter().map(|(node, entry)| Entry {
            node: *node,
            removed: Incarnation::NONE,
            presence: Some(Presence {
                incarnation: entry.incarnation,
                joined: entry.incarnation,
                spec: entry.spec.clone(),
            }),
        });
        let removed =
            self.removals.iter().map(|(node, removed)| Entry { node, removed, presence: None });
        let entries = local_tombstone.into_iter().chain(view).chain(removed).collect();
        Saved { joined: self.joined, entries }
    }

    fn fingerprint(&self, hasher: &mut StableHasher) {
        for (node, entry) in &self.view {
            (node, entry.incarnation, entry.since, entry.last_seen).hash(hasher);
        }
        for (node, session) in &self.sessions {
            (node, session.holds, session.synced, session.join).hash(hasher);
        }
        self.removals.hash(hasher);
        self.lost_nodes.hash(hasher);
        self.is_subscription_unchecked.hash(hasher);
        (self.joined, self.ended, self.last_heartbeat, self.last_subscribed).hash(hasher);
    }
}
