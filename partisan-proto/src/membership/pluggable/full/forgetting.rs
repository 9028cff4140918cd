//! Forgets members that have been down for too long.
//!
//! - *Forgetting is local.* Each node forgets a member by its own clock, and gossips no removal. A
//!   member that is alive but partitioned therefore keeps its incarnation and its membership
//!   period. This node dials its address with growing backoff, and restores it as soon as it
//!   connects and sends its own entry. If a contact once led to the member, the backoff ends at a minute.
//! - *Secondhand reports.* A peer may still list a forgotten member. This node does not restore the
//!   member unless the peer reports a later incarnation. Instead, it dials the member's address and
//!   replies with an empty entry, which means "unknown here". The peer then forgets the member too,
//!   if it also sees the member as down.
//! - *Stale state.* Nodes drop tombstones after `removal_memory`, so a node that was offline for
//!   longer may still list members that have left. Members from a snapshot, and members that have
//!   been down for that long, are therefore *unconfirmed*: this node does not gossip them until a
//!   peer or the member itself confirms them. It asks its peers about them, and accepts a peer's
//!   entry even if that has an earlier incarnation.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use super::exchange::split_into_deltas;
use super::{Full, Session};
use crate::interface::{Change, Context};
use crate::membership::pluggable::member_set::{Merged, Rejected, is_sound};
use crate::membership::pluggable::strategy::{Outcome, Outcomes};
use crate::types::{Bounded, CloseReason, Incarnation, Instance, NodeId, NodeSpec, Tag};
use crate::wire::{ControlMessage, Entry, Gossip, MAX_SUMMARY, Request};

impl Full {
    /// Merges an entry. If the set is at capacity, a new member evicts the one that has been down
    /// the longest.
    pub(super) fn merge(
        &mut self,
        cx: &Context<'_>,
        out: &mut Outcomes,
        entry: &Entry,
    ) -> Result<Merged, Rejected> {
        let node = entry.node;
        // Restore the tombstone of a forgotten member first, so that it applies to `entry`.
        let tombstone = self.forgotten.get(node).map_or(Incarnation::NONE, |known| known.removed);
        if tombstone != Incarnation::NONE {
            let removed = Entry { removed: tombstone, ..empty_entry(node) };
            self.set.merge(&removed, cx.now)?;
        }

        let removed_upto = self.set.removed(node).max(entry.removed);
        let joins = entry.presence.as_ref().is_some_and(|presence| presence.joined > removed_upto);
        if joins && self.set.presence(node).is_none() && self.set.is_full() && is_sound(entry) {
            self.clock = cx.now;
            if let Some(oldest) = self.eviction_candidate() {
                self.forget(cx, out, oldest);
            }
        }

        let merged = self.set.merge(entry, cx.now)?;
        self.forgotten.remove(node);
        Ok(merged)
    }

    /// The member to evict when the set is at capacity, if any has been down for long enough.
    fn eviction_candidate(&self) -> Option<NodeId> {
        self.downtime.longest_down(self.grace_period, self.clock).filter(|_| !self.is_follower)
    }

    /// Whether a new member would be refused, because the set is at capacity and none can be
    /// evicted.
    pub(super) fn is_full(&self) -> bool {
        self.set.is_full() && self.eviction_candidate().is_none()
    }

    /// Drops a member without a tombstone, so that it can return.
    pub(crate) fn forget(&mut self, cx: &Context<'_>, out: &mut Outcomes, node: NodeId) {
        // Never forget the local node, whatever a peer claims about it.
        let Some(entry) = (node != self.me).then(|| self.set.forget_member(node)).flatten() else {
            return;
        };

        self.downtime.remove(node);
        self.updates.forget(node);
        // A follower does not dial forgotten members, so it does not record them.
        if !self.is_follower {
            self.forgotten.add(entry, cx.now, self.max_removals);
        }

        out.push(Outcome::Forgotten { node });
        out.push(Outcome::Changed);
    }

    /// Stops treating removed nodes as contacts, which are dialed once a minute for good. A forgotten
    /// member gets no tombstone that would end those dials.
    pub(crate) fn remove_contacts(&mut self, nodes: &[NodeId]) {
        nodes.iter().for_each(|node| self.forgotten.remove_contact(*node));
    }

    /// Forgets members that have been down for too long, and dials a forgotten one.
    pub(super) fn forget_dead(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        // A follower is not connected to all members, so it cannot tell which ones are down.
        if self.is_follower {
            return;
        }

        if !self.forget_after.is_zero() {
            for node in self.downtime.overdue(self.forget_after, cx.now) {
                self.forget(cx, out, node);
            }
        }
        let is_known =
            |node| self.set.presence(node).is_some() || self.sessions.contains_key(&node);
        self.forgotten.retain_contacts(is_known);
        if self.forgotten.expire(cx.now, self.memory) {
            out.push(Outcome::Changed);
        }

        let should_dial = |spec: &NodeSpec| has_dial_tag(self.dial_tag.as_ref(), spec);
        let contacts = self.forgotten.contacts_to_dial(cx.now, should_dial);
        let other = self.forgotten.next_to_dial(cx.now, self.memory, should_dial);
        for (instance, spec) in contacts.into_iter().chain(other) {
            dial(cx, instance, spec);
        }
        self.request_unconfirmed(cx);
    }

    /// Asks a random peer about unconfirmed members. Skips sessions younger than one gossip
    /// interval, because such a peer may have just started and know no other node yet.
    fn request_unconfirmed(&mut self, cx: &mut Context<'_>) {
        let mut unconfirmed = self.downtime.unconfirmed();
        let can_query = |session: &Session| {
            session.is_initial_sync_done && cx.now.since(session.since) >= self.gossip_interval
        };
        let peers = self.sessions.iter().filter(|(_, session)| can_query(session));
        let peers: Vec<NodeId> = peers.map(|(node, _)| *node).collect();
        if unconfirmed.is_empty() || peers.is_empty() {
            return;
        }

        let peer = peers[self.random.below(peers.len())];
        self.random.shuffle_front(&mut unconfirmed, MAX_SUMMARY);
        self.request_entries(cx, peer, unconfirmed);
    }

    pub(super) fn request_entries(&self, cx: &mut Context<'_>, peer: NodeId, nodes: Vec<NodeId>) {
        if !nodes.is_empty() {
            let nodes = Bounded::from_first(nodes);
            cx.send(peer, ControlMessage::Gossip(Gossip::Request(Request { nodes })));
        }
    }

    /// Handles a peer's report that it does not know `node`. This node forgets the member too if it
    /// has been down for the grace period.
    pub(super) fn on_unknown(&mut self, cx: &Context<'_>, out: &mut Outcomes, node: NodeId) {
        if self.downtime.is_down_for(node, self.grace_period, cx.now) {
            self.forget(cx, out, node);
        }
    }

    /// Handles a peer that still lists members that this node has forgotten. They may be alive, so
    /// this node dials them.
    pub(super) fn on_forgotten(&mut self, cx: &mut Context<'_>, from: NodeId, nodes: &[NodeId]) {
        for node in nodes {
            if let Some((instance, spec)) = self.forgotten.on_listed(*node, cx.now)
                && has_dial_tag(self.dial_tag.as_ref(), &spec)
            {
                dial(cx, instance, spec);
            }
        }

        for delta in split_into_deltas(nodes.iter().copied().map(empty_entry)) {
            cx.send(from, ControlMessage::Gossip(Gossip::Delta(delta)));
        }
    }

    /// Records that a client is up because it is connected to a server, and restores it if it was
    /// forgotten.
    pub(crate) fn mark_up_elsewhere(&mut self, cx: &Context<'_>, out: &mut Outcomes, node: NodeId) {
        if let Some(entry) = self.forgotten.get(node).cloned()
            && self.merge(cx, out, &entry).is_ok()
        {
            self.downtime.mark_seen(node, cx.now);
            self.on_member_joined(out, node);
            out.push(Outcome::Changed);
        } else if node != self.me && self.set.presence(node).is_some() {
            self.downtime.mark_seen(node, cx.now);
        }
    }

    /// Drops an unconfirmed member if a peer reports an earlier incarnation of it. The peer is
    /// trusted, on the assumption that the later incarnation has ended and the member's clock has
    /// since gone backward.
    pub(super) fn drop_outdated(&mut self, cx: &Context<'_>, out: &mut Outcomes, reported: &Entry) {
        let node = reported.node;
        let removed = self.set.removed(reported.node);

        // Only a presence that the local tombstone does not cover counts.
        let Some(presence) = &reported.presence else { return };
        if presence.joined <= removed || !self.has_later_unconfirmed(node, presence.incarnation) {
            return;
        }
        if self.set.forget_member(node).is_none() {
            return;
        }

        // The dialer must drop the later incarnation too, because it ignores addresses from an
        // earlier one. A follower needs no release, because it chooses which nodes to dial itself.
        if !self.is_follower && cx.routes.peer(node).is_none() {
            out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
        }

        // `forget_member` also dropped the tombstone, so put it back.
        if removed != Incarnation::NONE {
            // The merge cannot fail for lack of capacity, because the member was just removed.
            let _ = self.set.merge(&Entry { removed, ..empty_entry(node) }, cx.now);
        }
    }

    /// Whether the local entry of `node` is unconfirmed and has a later incarnation than
    /// `reported`.
    pub(super) fn has_later_unconfirmed(&self, node: NodeId, reported: Incarnation) -> bool {
        let known = self.set.presence(node).filter(|_| self.downtime.is_unconfirmed(node));
        known.is_some_and(|known| reported != Incarnation::NONE && reported < known.incarnation)
    }

    /// Marks all members as unconfirmed. For a node that has had no updates for so long that any of
    /// them may have left.
    pub(crate) fn unconfirm_all(&mut self) {
        self.downtime.unconfirm_all();
    }

    /// The unconfirmed members that are down.
    pub(crate) fn unconfirmed(&self) -> Vec<NodeId> {
        self.downtime.unconfirmed()
    }

    /// Whether this node may gossip a member, which it does not while the member is unconfirmed.
    pub(crate) fn can_gossip(&self, node: NodeId) -> bool {
        !self.downtime.is_unconfirmed(node)
    }

    /// The snapshot entries of forgotten members. Each is stored as its last entry followed by an
    /// empty entry as a marker.
    pub(super) fn saved_forgotten(&self) -> impl Iterator<Item = Entry> {
        self.forgotten.entries().flat_map(|entry| [entry.clone(), empty_entry(entry.node)])
    }

    /// Restores the entries of other nodes from the snapshot.
    pub(super) fn restore(&mut self, cx: &Context<'_>, out: &mut Outcomes) {
        let saved = mem::take(&mut self.saved);
        // An empty entry marks its node as forgotten: see `saved_forgotten`.
        let forgotten = saved.iter().filter(|entry| is_empty_entry(entry)).map(|entry| entry.node);
        let mut forgotten: Vec<NodeId> = forgotten.collect();
        forgotten.sort_unstable();

        for entry in
            saved.into_iter().filter(|entry| entry.node != self.me && !is_empty_entry(entry))
        {
            let node = entry.node;
            if forgotten.binary_search(&node).is_ok() && is_sound(&entry) && !self.is_follower {
                self.forgotten.add(entry, cx.now, self.max_removals);
            } else if self.set.merge(&entry, cx.now).is_ok() && self.set.presence(node).is_some() {
                self.downtime.add_restored(node, cx.now);
                self.keep(out, node);
            }
        }
    }

    /// Marks a member as up when its session opens, unless the session is with a later incarnation
    /// than the known one. The known one may have left in that case, so its entry is not confirmed.
    /// The peer is about to send its own entry, which replaces it.
    pub(super) fn on_session_opened(&mut self, cx: &Context<'_>, instance: Instance) {
        self.update_clock(cx);
        let known = self.set.presence(instance.node);
        if known.is_none_or(|known| known.incarnation >= instance.incarnation) {
            self.downtime.mark_up(instance.node);
        }
        self.downtime.unconfirm_after(self.memory, cx.now);
    }

    /// Caches the time and the grace period for `admit`, which has no `Context` to read them from.
    pub(super) fn update_clock(&mut self, cx: &Context<'_>) {
        self.clock = cx.now;
        self.grace_period = cx.config.connections.max_session_backoff().saturating_mul(2);
    }
}

/// Dials a forgotten member, unless it is already connected and its own entry is still in flight.
fn dial(cx: &mut Context<'_>, instance: Instance, spec: Arc<NodeSpec>) {
    if cx.routes.peer(instance.node).is_none() {
        cx.change(Change::Probe { instance, spec });
    }
}

fn has_dial_tag(tag: Option<&Tag>, spec: &NodeSpec) -> bool {
    tag.is_none_or(|tag| spec.tags().contains(tag))
}

/// Whether an entry is empty, which means that its sender does not know the node.
pub(crate) fn is_empty_entry(entry: &Entry) -> bool {
    entry.removed == Incarnation::NONE && entry.presence.is_none()
}

pub(crate) const fn empty_entry(node: NodeId) -> Entry {
    Entry { node, removed: Incarnation::NONE, presence: None }
}
