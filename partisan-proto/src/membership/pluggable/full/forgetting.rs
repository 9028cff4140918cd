//! Forgetting members that are down for too long.
//!
//! - *Forgetting.* Each node forgets by its own clock, and no removal spreads. A member that is
//!   alive but cut off therefore keeps its incarnation and its stay. Its address is dialed less and
//!   less often, and it is a member again as soon as it introduces itself.
//! - *Indirect news.* A peer may still count a forgotten member as a member. Unless the peer
//!   tells of a later incarnation, this node does not believe it. It dials the address instead, and
//!   answers that it knows nothing of the node. The peer then forgets the member too, if the member
//!   is down there.
//! - *Old knowledge.* Nodes forget removals after `removal_memory`. A node that was away for longer
//!   may know members that have left since. It does not tell other nodes of stored members, nor of
//!   members that were down for so long, until a peer or the member itself confirms them. It asks
//!   its peers, and believes them even if they know only an earlier incarnation.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use super::exchange::pieces;
use super::{Full, Session};
use crate::interface::{Change, Context};
use crate::membership::pluggable::member_set::{Merged, Rejected, is_sound};
use crate::membership::pluggable::strategy::{Outcome, Outcomes};
use crate::types::{Bounded, CloseReason, Incarnation, Instance, NodeId, NodeSpec, Tag};
use crate::wire::{ControlMessage, Entry, Gossip, MAX_SUMMARY, Request};

impl Full {
    /// Merges an entry. In a full set, the member that has been down for the longest time makes
    /// room.
    pub(super) fn merge(
        &mut self,
        cx: &Context<'_>,
        out: &mut Outcomes,
        entry: &Entry,
    ) -> Result<Merged, Rejected> {
        let node = entry.node;
        let known = self.forgotten.get(node).map_or(Incarnation::NONE, |known| known.removed);
        if known != Incarnation::NONE {
            let removed = Entry { removed: known, ..empty_entry(node) };
            self.set.merge(&removed, cx.now)?;
        }
        let over = self.set.removed(node).max(entry.removed);
        let joins = entry.presence.as_ref().is_some_and(|presence| presence.joined > over);
        if joins && self.set.presence(node).is_none() && self.set.is_full() && is_sound(entry) {
            self.clock = cx.now;
            if let Some(oldest) = self.replaceable() {
                self.forget(cx, out, oldest);
            }
        }
        let merged = self.set.merge(entry, cx.now)?;
        self.forgotten.remove(node);
        Ok(merged)
    }

    /// The member that would make room for another one.
    fn replaceable(&self) -> Option<NodeId> {
        self.absence.longest_down(self.grace, self.clock).filter(|_| !self.follows)
    }

    /// Whether another member would be refused.
    pub(super) fn is_full(&self) -> bool {
        self.set.is_full() && self.replaceable().is_none()
    }

    pub(crate) fn forget(&mut self, cx: &Context<'_>, out: &mut Outcomes, node: NodeId) {
        // A peer may claim anything of this node.
        let Some(entry) = (node != self.me).then(|| self.set.forget_member(node)).flatten() else {
            return;
        };
        self.absence.remove(node);
        self.news.forget(node);
        if !self.follows {
            self.forgotten.add(entry, cx.now, self.max_removals);
        }
        out.push(Outcome::Forgotten { node });
        out.push(Outcome::Changed);
    }

    /// Forgets members that have been down for too long, and dials a forgotten one.
    pub(super) fn forget_dead(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        if self.follows {
            return;
        }
        if !self.forget_after.is_zero() {
            for node in self.absence.overdue(self.forget_after, cx.now) {
                self.forget(cx, out, node);
            }
        }
        if self.forgotten.age(cx.now, self.memory) {
            out.push(Outcome::Changed);
        }
        let sought = |spec: &NodeSpec| is_sought(self.sought.as_ref(), spec);
        if let Some((instance, spec)) = self.forgotten.next(cx.now, self.memory, sought) {
            dial(cx, instance, spec);
        }
        self.ask_about_unconfirmed(cx);
    }

    /// Asks a peer about unconfirmed members. A peer whose session began within the last period may
    /// be new and know no other node yet.
    fn ask_about_unconfirmed(&mut self, cx: &mut Context<'_>) {
        let mut unconfirmed = self.absence.unconfirmed();
        let asked =
            |session: &Session| session.greeted && cx.now.since(session.since) >= self.period;
        let peers = self.sessions.iter().filter(|(_, session)| asked(session));
        let peers: Vec<NodeId> = peers.map(|(node, _)| *node).collect();
        if unconfirmed.is_empty() || peers.is_empty() {
            return;
        }
        let peer = peers[self.random.below(peers.len())];
        self.random.shuffle_front(&mut unconfirmed, MAX_SUMMARY);
        self.ask(cx, peer, unconfirmed);
    }

    pub(super) fn ask(&self, cx: &mut Context<'_>, peer: NodeId, nodes: Vec<NodeId>) {
        if !nodes.is_empty() {
            let nodes = Bounded::from_first(nodes);
            cx.send(peer, ControlMessage::Gossip(Gossip::Request(Request { nodes })));
        }
    }

    /// A peer knows nothing of a node. This node forgets it too if it has been down for a while.
    pub(super) fn on_unknown(&mut self, cx: &Context<'_>, out: &mut Outcomes, node: NodeId) {
        if self.absence.is_down_for(node, self.grace, cx.now) {
            self.forget(cx, out, node);
        }
    }

    /// A peer counts forgotten members as members. It may be right, so this node dials them.
    pub(super) fn on_forgotten(&mut self, cx: &mut Context<'_>, from: NodeId, nodes: &[NodeId]) {
        for node in nodes {
            if let Some((instance, spec)) = self.forgotten.heard(*node, cx.now)
                && is_sought(self.sought.as_ref(), &spec)
            {
                dial(cx, instance, spec);
            }
        }
        // A node of 0.1.0 would answer with its entry, and the two would answer each
        // other without end.
        if !nodes.is_empty() && cx.routes.controls_flow(from) {
            for delta in pieces(nodes.iter().copied().map(empty_entry)) {
                cx.send(from, ControlMessage::Gossip(Gossip::Delta(delta)));
            }
        }
    }

    /// A node is connected to another server, so it is up.
    pub(crate) fn is_up_elsewhere(&mut self, cx: &Context<'_>, out: &mut Outcomes, node: NodeId) {
        if let Some(entry) = self.forgotten.get(node).cloned()
            && self.merge(cx, out, &entry).is_ok()
        {
            self.absence.seen(node, cx.now);
            self.joined(out, node);
            out.push(Outcome::Changed);
        } else if node != self.me && self.set.presence(node).is_some() {
            self.absence.seen(node, cx.now);
        }
    }

    /// If a member is unconfirmed and a peer knows an earlier incarnation of it, the peer is right:
    /// the later incarnation is over, and the clock of the member has gone back since.
    pub(super) fn drop_outdated(&mut self, cx: &Context<'_>, out: &mut Outcomes, told: &Entry) {
        let node = told.node;
        let removed = self.set.removed(told.node);
        let Some(presence) = told.presence.as_ref().filter(|told| told.joined > removed) else {
            return;
        };
        if !self.knows_later(node, presence.incarnation) || self.set.forget_member(node).is_none() {
            return;
        }
        // The dials must forget the later incarnation too, since they take no addresses from an earlier
        // one. A node that follows others chooses itself which node to dial.
        if !self.follows && cx.routes.peer(node).is_none() {
            out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
        }
        if removed != Incarnation::NONE {
            // There is room, since the member was just taken out.
            let _ = self.set.merge(&Entry { removed, ..empty_entry(node) }, cx.now);
        }
    }

    /// Whether this node knows a later incarnation of a node than `told`, and that is not
    /// confirmed.
    pub(super) fn knows_later(&self, node: NodeId, told: Incarnation) -> bool {
        let known = self.set.presence(node).filter(|_| self.absence.is_unconfirmed(node));
        known.is_some_and(|known| told != Incarnation::NONE && told < known.incarnation)
    }

    /// This node has had no news of members for so long that any of them may have left.
    pub(crate) fn unconfirm_all(&mut self) {
        self.absence.unconfirm_all();
    }

    /// The members that are not confirmed.
    pub(crate) fn unconfirmed(&self) -> Vec<NodeId> {
        self.absence.unconfirmed()
    }

    /// Whether other nodes may be told of a member.
    pub(crate) fn tells_of(&self, node: NodeId) -> bool {
        !self.absence.is_unconfirmed(node)
    }

    /// The stored entries of forgotten members: for each its entry and an empty one. The first
    /// release reads the two as a member.
    pub(super) fn saved_forgotten(&self) -> impl Iterator<Item = Entry> {
        self.forgotten.entries().flat_map(|entry| [entry.clone(), empty_entry(entry.node)])
    }

    /// Restores what an earlier incarnation of this node stored of other nodes.
    pub(super) fn restore(&mut self, cx: &Context<'_>, out: &mut Outcomes) {
        let saved = mem::take(&mut self.saved);
        let forgotten = saved.iter().filter(|entry| is_empty_entry(entry)).map(|entry| entry.node);
        let mut forgotten: Vec<NodeId> = forgotten.collect();
        forgotten.sort_unstable();
        for entry in
            saved.into_iter().filter(|entry| entry.node != self.me && !is_empty_entry(entry))
        {
            let node = entry.node;
            if forgotten.binary_search(&node).is_ok() && is_sound(&entry) && !self.follows {
                self.forgotten.add(entry, cx.now, self.max_removals);
            } else if self.set.merge(&entry, cx.now).is_ok() && self.set.presence(node).is_some() {
                self.absence.restored(node, cx.now);
                self.keep(out, node);
            }
        }
    }

    /// A session begins. If it is with a later incarnation than the known one, the known one may have
    /// left. The introduction that follows replaces it.
    pub(super) fn on_session_begun(&mut self, cx: &Context<'_>, instance: Instance) {
        self.update_clock(cx);
        let known = self.set.presence(instance.node);
        if known.is_none_or(|known| known.incarnation >= instance.incarnation) {
            self.absence.up(instance.node);
        }
        self.absence.unconfirm_after(self.memory, cx.now);
    }

    /// Remembers the time and the grace period, which `admit` needs and has no context to get.
    pub(super) fn update_clock(&mut self, cx: &Context<'_>) {
        self.clock = cx.now;
        self.grace = cx.config.connections.retry_most.saturating_mul(2);
    }
}

/// Dials a forgotten member, unless a session with it has begun and its introduction is on the way.
fn dial(cx: &mut Context<'_>, instance: Instance, spec: Arc<NodeSpec>) {
    if cx.routes.peer(instance.node).is_none() {
        cx.change(Change::Probe { instance, spec });
    }
}

fn is_sought(tag: Option<&Tag>, spec: &NodeSpec) -> bool {
    tag.is_none_or(|tag| spec.tags().contains(tag))
}

/// Whether an entry says that its sender knows nothing of the node.
pub(crate) fn is_empty_entry(entry: &Entry) -> bool {
    entry.removed == Incarnation::NONE && entry.presence.is_none()
}

pub(crate) const fn empty_entry(node: NodeId) -> Entry {
    Entry { node, removed: Incarnation::NONE, presence: None }
}
