//! The full-mesh strategy (`partisan_full_membership_strategy`): every node knows every member.
//!
//! The state is a [`MemberSet`]. Partisan in Erlang sends the whole state to every member in each
//! round. Here a round sends one digest of constant size to each of a few random peers, and after
//! that only what differs:
//!
//! - *Start of a session.* Each side sends its own entry. The side that dialed also sends its
//!   digest, and the answer tells it everything it lacks. A newcomer that knows no other node gets
//!   all entries at once, in one round trip. Any other node gets a summary first, if the digests
//!   differ.
//! - *Change.* A node that makes a change tells all its peers. So does the first node that a
//!   newcomer meets. A node that hears something new tells only a few random peers. It does not
//!   pass on what it knew already, so news causes no flood of messages. When a newcomer then
//!   connects to the other members, each of them tells only a few peers.
//! - *Correction.* A node that is told less than it knows answers with what it knows.
//!
//! What a node at rest sends per round, compared with its whole state sent to every member:
//!
//! | members | digests | whole state to all |
//! |---|---|---|
//! | 10 | 54 B | 5 KB |
//! | 30 | 51 B | 53 KB |
//! | 100 | 54 B | 604 KB |
//! | 200 | 54 B | 2.4 MB |
//!
//! When a member moves, each message about that carries only its entry, which takes less than 80 B.

mod absence;
mod exchange;
mod forgetting;
mod forgotten;
mod news;

pub(crate) use exchange::pieces;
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
use absence::Absence;
use forgotten::Forgotten;
use news::News;

/// The full-mesh strategy.
#[derive(Debug)]
pub struct Full {
    me: NodeId,
    set: MemberSet,
    /// The incarnation in which this node's stay began; 0 before the start.
    joined: Incarnation,
    fanout: usize,
    /// The most entries that the set can have.
    capacity: usize,
    random: Random,
    sessions: OrderedMap<NodeId, Session>,
    news: News,
    saved: Vec<Entry>,
    absence: Absence,
    forgotten: Forgotten,
    /// How long a member may be down; zero means for ever.
    forget_after: Duration,
    /// How long removals are remembered.
    memory: Duration,
    /// The most forgotten members that are remembered.
    max_removals: usize,
    period: Duration,
    /// How long a member must be down before it can make room for another one.
    grace: Duration,
    /// The time when this strategy last saw the clock.
    clock: Instant,
    /// Whether only other nodes can say which members are up, because this node is not connected to
    /// all.
    follows: bool,
    /// Only forgotten members with this tag are dialed. `None` means all.
    sought: Option<Tag>,
}

/// The progress of the exchange with a connected peer.
#[derive(Clone, Debug, Default)]
struct Session {
    /// Whether this node dialed, and so sent the first digest.
    dialled: bool,
    /// Whether the first digest was answered: by the peer if this node dialed, else by this node.
    greeted: bool,
    /// Whether the peer's summary has arrived to its end.
    covered: bool,
    /// The nodes that the peer was asked for and has not sent yet.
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
            news: News::default(),
            saved: saved.entries,
            absence: Absence::default(),
            forgotten: Forgotten::default(),
            forget_after: config.forget_after,
            memory: config.removal_memory,
            max_removals: config.max_removals,
            period: config.gossip_interval,
            grace: Duration::MAX,
            clock: Instant::ZERO,
            follows: false,
            sought: None,
        }
    }

    /// Makes this the strategy of a node that learns from others which members are up.
    pub(crate) fn following(mut self) -> Self {
        self.follows = true;
        self
    }

    /// Makes this strategy dial only those forgotten members that have this tag.
    pub(crate) fn seeking(mut self, tag: Tag) -> Self {
        self.sought = Some(tag);
        self
    }

    /// The set of known members and removals.
    #[must_use]
    pub const fn set(&self) -> &MemberSet {
        &self.set
    }

    /// Makes the next news tell every peer of a node, not only a few.
    pub(crate) fn introduce(&mut self, node: NodeId) {
        self.news.for_all(node);
    }

    /// Updates this node's own entry.
    fn put_self(&mut self, cx: &Context<'_>, removed: Incarnation) {
        let presence = Presence {
            incarnation: cx.me.instance.incarnation,
            joined: self.joined,
            spec: cx.me.spec.clone(),
        };
        // A node is a member of its own cluster even if its last possible incarnation was removed.
        let removed = removed.min(Incarnation(self.joined.0.saturating_sub(1)));
        let entry = Entry { node: self.me, removed, presence: Some(presence) };
        // Only a limit could reject the entry, and it is the first one in the set.
        let _ = self.set.merge(&entry, cx.now);
    }

    /// Takes in an entry that the peer `from` sent. Returns whether the peer lacks something.
    pub(crate) fn learn(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        entry: &Entry,
    ) -> bool {
        if entry.node == self.me {
            return self.learn_of_self(cx, out, entry);
        }
        if is_empty_entry(entry) {
            self.on_unknown(cx, out, entry.node);
            return false;
        }
        if from != entry.node && self.forgotten.covers(entry) {
            self.forgotten.told(entry);
            self.on_forgotten(cx, from, &[entry.node]);
            return false;
        }
        self.drop_outdated(cx, out, entry);
        let merged = match self.merge(cx, out, entry) {
            Ok(merged) => merged,
            Err(Rejected::Full) if from == entry.node => {
                let node = entry.node;
                let reason = CloseReason::NotWanted;
                out.push(Outcome::Release { node, reason });
                return false;
            }
            Err(_) => return false,
        };
        self.absence.confirm(entry.node);
        match merged.effect {
            Effect::Nothing => return merged.behind,
            Effect::Grew => self.keep(out, entry.node),
            Effect::Joined { .. } => self.joined(out, entry.node),
            Effect::Left => self.left(cx, out, from, entry.node),
        }
        self.note_presence(cx, entry.node);
        out.push(Outcome::Changed);
        self.news.for_some(entry.node, from);
        if self.news.len() > self.capacity.saturating_mul(2) {
            // A peer invents removals faster than news is sent. Most of them are forgotten already.
            self.news.retain(|node| self.set.summary_of(node).is_some());
        }
        merged.behind
    }

    /// Takes in what a peer says of this node.
    fn learn_of_self(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, entry: &Entry) -> bool {
        if entry.removed >= self.joined {
            let upto = entry.removed;
            out.push(Outcome::Removed { upto });
            return false;
        }
        if !is_sound(entry) {
            return false;
        }
        if let (Some(theirs), Some(own)) = (&entry.presence, self.set.presence(self.me)) {
            let newer = theirs.incarnation > own.incarnation;
            let other = theirs.incarnation == own.incarnation && theirs != own;
            if theirs.spec.name() != own.spec.name() {
                return false;
            }
            if newer || other {
                let spec = theirs.spec.clone();
                out.push(Outcome::DuplicateName { spec });
                out.push(Outcome::Outdated { known: theirs.incarnation });
                return false;
            }
        }
        let removed = Entry { presence: None, ..entry.clone() };
        match self.set.merge(&removed, cx.now) {
            Ok(merged) => {
                if merged.effect != Effect::Nothing {
                    out.push(Outcome::Changed);
                }
                self.set.entry(self.me).as_ref() != Some(entry)
            }
            Err(_) => false,
        }
    }

    /// Notes that there is news of a member.
    fn note_presence(&mut self, cx: &Context<'_>, node: NodeId) {
        if self.set.presence(node).is_some() {
            self.absence.seen(node, cx.now);
            if self.sessions.contains_key(&node) {
                self.absence.up(node);
            }
        } else {
            self.absence.remove(node);
        }
    }

    fn joined(&mut self, out: &mut Outcomes, node: NodeId) {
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

    fn left(&mut self, cx: &Context<'_>, out: &mut Outcomes, from: NodeId, node: NodeId) {
        out.push(Outcome::Left { node });
        let peer = cx.routes.peer(node);
        let removed = self.set.removed(node);
        // The session is with a later incarnation, which is about to say that it has joined again.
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

    fn sync(&mut self, out: &mut Outcomes, node: NodeId) {
        let Some(session) = self.sessions.get_mut(&node) else {
            return;
        };
        if !session.greeted {
            session.greeted = true;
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
        let own = self.saved.iter().filter(|entry| entry.node == self.me);
        let removed = own.map(|entry| entry.removed).max().unwrap_or_default();
        let stays = self.joined > removed && self.joined != Incarnation::NONE;
        if !stays {
            self.joined = cx.me.instance.incarnation;
        }
        let removed = match removed < self.joined {
            true => removed,
            false => Incarnation::NONE,
        };
        self.put_self(cx, removed);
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
        self.learn(cx, out, node, &entry);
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
        // A node that has not heard of the end of this node's stay would bring it back unasked.
        let over = self.set.removed(self.me);
        match self.set.presence(node) {
            None if known.is_some_and(|known| known <= over) => Err(Refusal::NotMember(over)),
            None if self.is_full() => Err(Refusal::ClusterFull),
            None => Ok(()),
            Some(known) if known.spec.name() != spec.name() => Err(Refusal::IdentifierCollision),
            // A spec does not change within an incarnation. If it differs, the node has run twice
            // with the same incarnation, because it had forgotten the first run.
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
        let node = peer.0.node;
        let membership = cx.routes.membership_connection(node);
        let dialled = membership.is_some_and(|connection| connection.is_dialled());
        let session = Session { dialled, since: cx.now, ..Session::default() };
        self.sessions.insert(node, session);
        self.on_session_begun(cx, peer.0);
        self.send_entries(cx, node, &[self.me]);
        if dialled {
            self.send_digest(cx, node);
        }
    }

    fn peer_down(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, instance: Instance) {
        let node = instance.node;
        self.sessions.remove(&node);
        self.absence.lost(node, cx.now);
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
        // A peer that dialed and has not sent its first digest yet is skipped: that digest will be
        // answered.
        let settled = |session: &Session| session.dialled || session.greeted;
        let peers = self.sessions.iter().filter(|(_, session)| settled(session));
        let mut peers: Vec<_> = peers.map(|(node, _)| *node).collect();
        self.random.shuffle_front(&mut peers, self.fanout);
        for peer in peers.into_iter().take(self.fanout) {
            self.send_digest(cx, peer);
        }
    }

    fn remove(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, nodes: &[NodeId]) {
        let mut removed = Vec::new();
        for node in nodes.iter().copied().filter(|node| *node != self.me) {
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
            self.absence.remove(node);
            self.news.forget(node);
            self.left(cx, out, self.me, node);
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
        self.news.clear();
        self.absence.clear();
        self.forgotten.clear();
        self.joined = cx.me.instance.incarnation;
        self.put_self(cx, removed);
        out.push(Outcome::Changed);
    }

    fn announce(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        // Peers compare the starts of two stays first. The start of the stay that they know with
        // the later incarnation is unknown here, so this node begins a new one.
        self.joined = cx.me.instance.incarnation;
        self.put_self(cx, Incarnation::NONE);
        self.news.for_all(self.me);
        out.push(Outcome::Changed);
    }

    fn has_news(&self) -> bool {
        !self.news.is_empty()
    }

    fn send_news(&mut self, cx: &mut Context<'_>) {
        self.flush_news(cx);
    }

    fn is_synced(&self, node: NodeId) -> bool {
        let greeted = |session: &Session| session.greeted;
        self.sessions.get(&node).is_some_and(greeted) && self.set.presence(node).is_some()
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
        let own = self.set.removed(self.me);
        let own = (own != Incarnation::NONE).then_some(Entry {
            node: self.me,
            removed: own,
            presence: None,
        });
        let others = self.set.entries().filter(|entry| entry.node != self.me);
        let entries = own.into_iter().chain(others).chain(self.saved_forgotten());
        Saved { joined: self.joined, entries: entries.collect() }
    }

    fn fingerprint(&self, hasher: &mut StableHasher) {
        self.set.hash(hasher);
        self.joined.hash(hasher);
        self.news.hash(hasher);
        self.forgotten.hash(hasher);
        for (node, session) in &self.sessions {
            node.hash(hasher);
            session.greeted.hash(hasher);
            hasher.write_usize(session.requested.len());
        }
    }
}

fn member(presence: &Presence) -> Member {
    Member { incarnation: presence.incarnation, spec: presence.spec.clone() }
}
