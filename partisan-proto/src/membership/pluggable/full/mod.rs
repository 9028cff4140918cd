//! The full-mesh strategy (`partisan_full_membership_strategy`): every node knows every member.
//!
//! The state is a [`MemberSet`], a CRDT that the nodes replicate by gossip. Erlang's Partisan sends
//! the whole state to every member in each round. To save bandwidth, a round here sends a
//! constant-size digest to a few random peers, and the nodes then exchange only the entries that
//! differ.
//!
//! - *Initial sync.* When a session opens, each side sends its own entry. The dialer also sends its
//!   digest, and the reply gives it everything that it lacks. A joining node that knows no other
//!   node gets all entries in one round trip. Any other node first gets a summary, if the digests
//!   differ.
//! - *Updates.* The node that originates a change sends it to all its peers. So does the first
//!   contact of a joining node. A node that receives a new update forwards it to only a few random
//!   peers, and never forwards what it already knew, so an update causes no message storm. When the
//!   joining node then connects to the other members, each of them notifies only a few peers.
//! - *Repair.* A node that receives a stale entry replies with its own newer entry.
//!
//! The bytes that one node sends per round in a stable cluster, compared with sending the whole
//! state to every member:
//!
//! | members | digests | whole state to all |
//! |---|---|---|
//! | 10 | 54 B | 5 KB |
//! | 30 | 51 B | 53 KB |
//! | 100 | 54 B | 604 KB |
//! | 200 | 54 B | 2.4 MB |
//!
//! When a member's address changes, each update carries only that entry, in less than 80 B.

mod downtime;
mod exchange;
mod forgetting;
mod forgotten;
mod updates;

pub(crate) use exchange::split_into_deltas;
pub(crate) use forgetting::{empty_entry, is_empty_entry};

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::member_set::{Effect, Limits, MemberSet, Rejected, is_sound};
use super::strategy::{Outcome, Outcomes, Saved, Strategy};
use crate::config::PluggableConfig;
use crate::interface::Context;
use crate::membership::MembershipCounters;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    CloseReason, Duration, Incarnation, Instance, Instant, Member, NodeId, NodeSpec, Random,
    Refusal, Seed, Tag,
};
use crate::wire::{ControlMessage, Entry, Gossip, Presence, StableHasher};
use downtime::Downtime;
use forgotten::Forgotten;
use updates::Updates;

/// The full-mesh strategy.
#[derive(Debug)]
pub struct Full {
    me: NodeId,
    set: MemberSet,
    /// The incarnation in which this node joined the cluster, or 0 before its first start.
    joined: Incarnation,
    fanout: usize,
    /// The maximum number of entries in the set, counting both members and tombstones.
    capacity: usize,
    random: Random,
    sessions: OrderedMap<NodeId, Session>,
    updates: Updates,
    /// The entries of the snapshot, until `start` restores them.
    saved: Vec<Entry>,
    downtime: Downtime,
    forgotten: Forgotten,
    /// How long a member may be down before it is forgotten. Zero means forever.
    forget_after: Duration,
    /// How long tombstones are kept.
    memory: Duration,
    /// The maximum number of forgotten members to keep dialing.
    max_removals: usize,
    gossip_interval: Duration,
    /// How long a member must be down before a new member can evict it.
    grace_period: Duration,
    /// The time of the last `update_clock` or eviction check.
    clock: Instant,
    /// Whether this node relies on other nodes to report which members are up, because it is not
    /// connected to all of them. Clients of the client-server manager are followers.
    is_follower: bool,
    /// Only forgotten members with this tag are dialed. `None` means all.
    dial_tag: Option<Tag>,
}

/// The progress of the initial sync with a connected peer.
#[derive(Clone, Debug, Default)]
struct Session {
    /// Whether this node dialed, and so sent the first digest.
    is_dialer: bool,
    /// Whether the initial sync is complete: the first digest has been answered, by the peer if
    /// this node dialed, and otherwise by this node.
    is_initial_sync_done: bool,
    /// Whether the last chunk of the peer's summary has arrived.
    has_whole_summary: bool,
    /// The nodes whose entries were requested from the peer and have not arrived yet.
    requested: OrderedSet<NodeId>,
    since: Instant,
}

impl Full {
    /// Creates the strategy of node `me` from the saved state.
    #[must_use]
    pub fn new(me: NodeId, config: &PluggableConfig, seed: &Seed, saved: Saved) -> Self {
        let limits = Limits {
            members: config.max_members,
            removals: config.max_removals,
            spread: config.removal_spread,
            memory: config.removal_memory,
        };

        Self {
            me,
            set: MemberSet::new(limits),
            joined: saved.joined,
            fanout: config.fanout,
            capacity: config.max_members.saturating_add(config.max_removals),
            random: Random::fork(seed, "full membership strategy"),
            sessions: OrderedMap::new(),
            updates: Updates::default(),
            saved: saved.entries,
            downtime: Downtime::default(),
            forgotten: Forgotten::default(),
            forget_after: config.forget_after,
            memory: config.removal_memory,
            max_removals: config.max_removals,
            gossip_interval: config.gossip_interval,
            grace_period: Duration::MAX,
            clock: Instant::ZERO,
            is_follower: false,
            dial_tag: None,
        }
    }

    /// Makes this node a follower, which learns from other nodes which members are up.
    pub(crate) fn into_follower(mut self) -> Self {
        self.is_follower = true;
        self
    }

    /// Makes this strategy dial only those forgotten members that have this tag.
    pub(crate) fn with_dial_tag(mut self, tag: Tag) -> Self {
        self.dial_tag = Some(tag);
        self
    }

    /// The set of known members and removals.
    #[must_use]
    pub const fn set(&self) -> &MemberSet {
        &self.set
    }

    /// Queues the entry of `node` for all peers, rather than for a few random ones.
    pub(crate) fn announce_to_all(&mut self, node: NodeId) {
        self.updates.queue_for_all(node);
    }

    /// Updates this node's own entry.
    fn update_own_entry(&mut self, cx: &Context<'_>, removed: Incarnation) {
        let presence = Presence {
            incarnation: cx.me.instance.incarnation,
            joined: self.joined,
            spec: cx.me.spec.clone(),
        };
        // Keep this node a member of its own set, even if its maximum incarnation was removed.
        let removed = removed.min(Incarnation(self.joined.0.saturating_sub(1)));
        let entry = Entry { node: self.me, removed, presence: Some(presence) };
        // Only the member limit could reject the entry, and it is the first one in the set.
        let _ = self.set.merge(&entry, cx.now);
    }

    /// Merges an entry from the peer `from`. Returns whether the peer's entry is stale.
    pub(crate) fn on_entry(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        entry: &Entry,
    ) -> bool {
        if entry.node == self.me {
            return self.on_own_entry(cx, out, entry);
        }
        if is_empty_entry(entry) {
            self.on_unknown(cx, out, entry.node);
            return false;
        }

        // A secondhand report with nothing new does not restore a forgotten member.
        if from != entry.node && self.forgotten.covers(entry) {
            self.forgotten.on_reported(entry);
            self.on_forgotten(cx, from, &[entry.node]);
            return false;
        }

        self.drop_outdated(cx, out, entry);
        let merged = match self.merge(cx, out, entry) {
            Ok(merged) => merged,
            // There is no capacity for the sender itself, so close its session.
            Err(Rejected::Full) if from == entry.node => {
                let node = entry.node;
                let reason = CloseReason::NotWanted;
                out.push(Outcome::Release { node, reason });
                return false;
            }
            // The set has counted the rejection.
            Err(_) => return false,
        };

        self.downtime.confirm(entry.node);
        match merged.effect {
            Effect::Nothing => return merged.behind,
            Effect::Grew => self.keep(out, entry.node),
            Effect::Joined { .. } => self.on_member_joined(out, entry.node),
            Effect::Left => self.on_member_left(cx, out, from, entry.node),
        }
        self.update_downtime(cx, entry.node);
        out.push(Outcome::Changed);

        self.updates.queue_for_fanout(entry.node, from);
        if self.updates.len() > self.capacity.saturating_mul(2) {
            // A peer is sending bogus removals faster than updates are flushed. The set has already
            // evicted most of them, so drop their updates too.
            self.updates.retain(|node| self.set.summary_of(node).is_some());
        }
        merged.behind
    }

    /// Handles a peer's entry for this node itself. Returns whether that entry is stale.
    fn on_own_entry(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, entry: &Entry) -> bool {
        // The removal covers the current membership period, so this node has been removed.
        if entry.removed >= self.joined {
            let upto = entry.removed;
            out.push(Outcome::Removed { upto });
            return false;
        }
        if !is_sound(entry) {
            return false;
        }

        if let (Some(theirs), Some(local)) = (&entry.presence, self.set.presence(self.me)) {
            let is_newer = theirs.incarnation > local.incarnation;
            let is_conflicting = theirs.incarnation == local.incarnation && theirs != local;
            // A different name with the same ID is a hash collision, not a duplicate of this node.
            if theirs.spec.name() != local.spec.name() {
                return false;
            }
            if is_newer || is_conflicting {
                let spec = theirs.spec.clone();
                out.push(Outcome::DuplicateName { spec });
                out.push(Outcome::Outdated { known: theirs.incarnation });
                return false;
            }
        }

        // Merge only the tombstone, because this node is the authority on its own presence.
        let removed = Entry { presence: None, ..entry.clone() };
        let Ok(merged) = self.set.merge(&removed, cx.now) else { return false };
        if merged.effect != Effect::Nothing {
            out.push(Outcome::Changed);
        }
        self.set.entry(self.me).as_ref() != Some(entry)
    }

    /// Updates the downtime tracking of a node whose entry has changed.
    fn update_downtime(&mut self, cx: &Context<'_>, node: NodeId) {
        if self.set.presence(node).is_some() {
            self.downtime.mark_seen(node, cx.now);
            if self.sessions.contains_key(&node) {
                self.downtime.mark_up(node);
            }
        } else {
            self.downtime.remove(node);
        }
    }

    fn on_member_joined(&mut self, out: &mut Outcomes, node: NodeId) {
        if let Some((instance, spec)) = self.known(node) {
            out.push(Outcome::Joined { instance, spec });
        }
        self.keep(out, node);
    }

    fn keep(&self, out: &mut Outcomes, node: NodeId) {
        if let Some((instance, spec)) = self.known(node) {
            out.push(Outcome::Keep { instance, spec });
        }
    }

    fn on_member_left(&mut self, cx: &Context<'_>, out: &mut Outcomes, from: NodeId, node: NodeId) {
        out.push(Outcome::Left { node });
        let peer = cx.routes.peer(node);
        let removed = self.set.removed(node);
        // The removal raced with a rejoin: the session is with a later incarnation, whose own entry
        // is about to arrive. Keep the session open.
        if peer.is_some_and(|peer| peer.instance.incarnation > removed) {
            return;
        }

        let reason = match from == node {
            true => CloseReason::Left,
            false => CloseReason::Removed,
        };
        out.push(Outcome::Release { node, reason });
    }

    fn known(&self, node: NodeId) -> Option<(Instance, Arc<NodeSpec>)> {
        let presence = self.set.presence(node)?;
        let incarnation = presence.incarnation;
        Some((Instance { node, incarnation }, presence.spec.clone()))
    }

    fn complete_sync(&mut self, out: &mut Outcomes, node: NodeId) {
        let Some(session) = self.sessions.get_mut(&node) else {
            return;
        };
        if !session.is_initial_sync_done {
            session.is_initial_sync_done = true;
            session.requested.clear();
        }
        if self.is_synced(node) {
            out.push(Outcome::Synced { node });
        }
    }
}

impl Strategy for Full {
    fn start(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.update_clock(cx);
        let local_entries = self.saved.iter().filter(|entry| entry.node == self.me);
        let removed = local_entries.map(|entry| entry.removed).max().unwrap_or_default();
        let resumes_membership = self.joined > removed && self.joined != Incarnation::NONE;
        if !resumes_membership {
            self.joined = cx.me.instance.incarnation;
        }

        // Drop a tombstone that would cover the current membership period.
        let removed = match removed < self.joined {
            true => removed,
            false => Incarnation::NONE,
        };
        self.update_own_entry(cx, removed);
        self.restore(cx, out);
    }

    fn not_member(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: NodeId,
        upto: Incarnation,
    ) {
        let entry = Entry { node, removed: upto, presence: None };
        self.on_entry(cx, out, node, &entry);
    }

    fn admit(
        &self,
        instance: Instance,
        spec: &NodeSpec,
        known: Option<Incarnation>,
    ) -> Result<(), Refusal> {
        let Instance { node, incarnation } = instance;
        let removed = self.set.removed(node);
        if incarnation <= removed {
            return Err(Refusal::Removed(removed));
        }

        // A peer that missed this node's leave or removal would pull it back into the cluster.
        let removed_upto = self.set.removed(self.me);
        match self.set.presence(node) {
            None if known.is_some_and(|known| known <= removed_upto) => {
                Err(Refusal::NotMember(removed_upto))
            }
            None if self.is_full() => Err(Refusal::ClusterFull),
            None => Ok(()),
            Some(known) if known.spec.name() != spec.name() => Err(Refusal::IdentifierCollision),
            // A spec never changes within an incarnation. If it differs, the node lost its state
            // and reused an incarnation.
            Some(known)
                if incarnation < known.incarnation
                    || (incarnation == known.incarnation && *spec != *known.spec) =>
            {
                Err(Refusal::StaleIncarnation(known.incarnation))
            }
            Some(_) => Ok(()),
        }
    }

    fn peer_up(
        &mut self,
        cx: &mut Context<'_>,
        _out: &mut Outcomes,
        peer: (Instance, &Arc<NodeSpec>),
        _joining: bool,
    ) {
        let (instance, _) = peer;
        let node = instance.node;
        let membership = cx.routes.membership_connection(node);
        let is_dialer = membership.is_some_and(|connection| connection.is_dialled());
        let session = Session { is_dialer, since: cx.now, ..Session::default() };
        self.sessions.insert(node, session);

        self.on_session_opened(cx, instance);
        self.send_entries(cx, node, &[self.me]);
        if is_dialer {
            self.send_digest(cx, node);
        }
    }

    fn on_contact_reached(&mut self, node: NodeId) {
        self.forgotten.add_contact(node);
    }

    fn peer_down(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, instance: Instance) {
        let node = instance.node;
        self.sessions.remove(&node);
        self.downtime.mark_down(node, cx.now);
        if self.set.presence(node).is_none() {
            let reason = CloseReason::NotWanted;
            out.push(Outcome::Release { node, reason });
        }
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        let ControlMessage::Gossip(gossip) = message else {
            return Err(Box::new(message));
        };
        match gossip {
            Gossip::Digest(digest) => self.on_digest(cx, out, from.node, digest),
            Gossip::Summary(summary) => self.on_summary(cx, out, from.node, &summary),
            Gossip::Request(request) => self.on_request(cx, from.node, &request),
            Gossip::Delta(delta) => self.on_delta(cx, out, from.node, &delta),
        }
        Ok(())
    }

    fn round(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.update_clock(cx);
        if self.set.age(cx.now) > 0 {
            out.push(Outcome::Changed);
        }
        self.forget_dead(cx, out);

        // Skip peers that dialed and have not sent their first digest yet. They get a reply to that
        // digest anyway.
        let can_send_digest = |session: &Session| session.is_dialer || session.is_initial_sync_done;
        let peers = self.sessions.iter().filter(|(_, session)| can_send_digest(session));
        let mut peers: Vec<_> = peers.map(|(node, _)| *node).collect();
        self.random.shuffle_front(&mut peers, self.fanout);
        for peer in peers.into_iter().take(self.fanout) {
            self.send_digest(cx, peer);
        }
    }

    fn remove(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, nodes: &[NodeId]) {
        self.remove_contacts(nodes);
        let mut removed = Vec::new();
        for node in nodes.iter().copied().filter(|node| *node != self.me) {
            // The session may belong to a later incarnation than the entry does.
            let session = cx.routes.peer(node).map(|peer| peer.instance.incarnation);
            if self.set.remove(node, session.unwrap_or_default(), cx.now) {
                removed.push(node);
            }
        }
        if removed.is_empty() {
            return;
        }

        self.send_to_all(cx, &removed);
        for node in removed {
            self.downtime.remove(node);
            self.updates.forget(node);
            self.on_member_left(cx, out, self.me, node);
        }
        out.push(Outcome::Changed);
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        let incarnation = cx.me.instance.incarnation;
        self.set.remove(self.me, incarnation, cx.now);
        self.send_to_all(cx, &[self.me]);
    }

    fn begin_anew(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, removed: Incarnation) {
        let others = self.set.members().filter(|(node, _)| *node != self.me);
        for (node, _) in others {
            out.push(Outcome::Left { node });
        }

        self.set.clear();
        self.sessions.clear();
        self.updates.clear();
        self.downtime.clear();
        self.forgotten.clear();

        self.joined = cx.me.instance.incarnation;
        self.update_own_entry(cx, removed);
        out.push(Outcome::Changed);
    }

    fn announce(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        // Peers order presences by the start of the membership period first. This node does not
        // know that start for the later incarnation that they list, so it begins a new period.
        self.joined = cx.me.instance.incarnation;
        self.update_own_entry(cx, Incarnation::NONE);
        self.updates.queue_for_all(self.me);
        out.push(Outcome::Changed);
    }

    fn has_news(&self) -> bool {
        !self.updates.is_empty()
    }

    fn send_news(&mut self, cx: &mut Context<'_>) {
        self.flush_updates(cx);
    }

    fn is_synced(&self, node: NodeId) -> bool {
        let is_initial_sync_done = |session: &Session| session.is_initial_sync_done;
        self.sessions.get(&node).is_some_and(is_initial_sync_done)
            && self.set.presence(node).is_some()
    }

    fn members(&self) -> Vec<Member> {
        self.set.members().map(|(_, known)| member(known)).collect()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.set.presence(node).map(member)
    }

    fn counters(&self) -> MembershipCounters {
        self.set.counters()
    }

    fn saved(&self) -> Saved {
        let removed = self.set.removed(self.me);
        let local_tombstone = (removed != Incarnation::NONE).then_some(Entry {
            node: self.me,
            removed,
            presence: None,
        });
        let others = self.set.entries().filter(|entry| entry.node != self.me);
        let entries = local_tombstone.into_iter().chain(others).chain(self.saved_forgotten());
        Saved { joined: self.joined, entries: entries.collect() }
    }

    fn fingerprint(&self, hasher: &mut StableHasher) {
        self.set.hash(hasher);
        self.joined.hash(hasher);
        self.updates.hash(hasher);
        self.forgotten.hash(hasher);
        for (node, session) in &self.sessions {
            node.hash(hasher);
            session.is_initial_sync_done.hash(hasher);
            hasher.write_usize(session.requested.len());
        }
    }
}

fn member(presence: &Presence) -> Member {
    Member { incarnation: presence.incarnation, spec: presence.spec.clone() }
}
