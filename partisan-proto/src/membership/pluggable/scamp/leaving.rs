//! Leaving the cluster, and removals.

use alloc::vec::Vec;

use super::{Scamp, Version};
use crate::interface::Context;
use crate::membership::pluggable::strategy::{Outcome, Outcomes};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{CloseReason, Duration, Incarnation, Instance, Instant, NodeId};
use crate::wire::{Introduction, ScampMessage};

/// Tombstones: the latest removed incarnation of each node, bounded in number and age.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Removals {
    limit: usize,
    memory: Duration,
    known: OrderedMap<NodeId, (Incarnation, Instant)>,
    /// The same nodes, ordered by when their removal was learned.
    order: OrderedSet<(Instant, NodeId)>,
}

impl Removals {
    pub(super) const fn new(limit: usize, memory: Duration) -> Self {
        Self { limit, memory, known: OrderedMap::new(), order: OrderedSet::new() }
    }

    pub(super) fn upto(&self, node: NodeId) -> Incarnation {
        self.known.get(&node).map_or(Incarnation::NONE, |(upto, _)| *upto)
    }

    /// Records a removal, and returns whether it is new. At the limit, evicts the oldest tombstone.
    pub(super) fn insert(&mut self, node: NodeId, upto: Incarnation, now: Instant) -> bool {
        if upto <= self.upto(node) {
            return false;
        }

        if let Some((_, learned)) = self.known.insert(node, (upto, now)) {
            self.order.remove(&(learned, node));
        }
        self.order.insert((now, node));

        if self.known.len() > self.limit
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.known.remove(&oldest);
        }
        true
    }

    /// Resets the age of the tombstones that were restored from a snapshot.
    pub(super) fn start(&mut self, now: Instant) {
        self.order = self.known.keys().map(|node| (now, *node)).collect();
        self.known.values_mut().for_each(|(_, learned)| *learned = now);
    }

    /// Drops expired tombstones. Returns whether there were any.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let before = self.known.len();
        while let Some((learned, node)) = self.order.first().copied()
            && now.since(learned) >= self.memory
        {
            self.order.remove(&(learned, node));
            self.known.remove(&node);
        }
        self.known.len() < before
    }

    pub(super) fn clear(&mut self) {
        self.known.clear();
        self.order.clear();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, Incarnation)> {
        self.known.iter().map(|(node, (upto, _))| (*node, *upto))
    }
}

impl Scamp {
    /// Removes a node up to incarnation `upto`. Unless it is connected with a later incarnation,
    /// drops it from the view and closes its session. Returns whether the removal is new.
    pub(super) fn apply_removal(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: NodeId,
        upto: Incarnation,
        reason: CloseReason,
    ) -> bool {
        if !self.removals.insert(node, upto, cx.now) {
            return false;
        }
        out.push(Outcome::Changed);
        self.lost_nodes.forget(node);

        let session = self.sessions.get(&node).map(|session| session.instance.incarnation);
        let is_session_removed = session.is_some_and(|incarnation| incarnation <= upto);
        if is_session_removed {
            self.sessions.remove(&node);
        }

        let is_in_view = self.view.get(&node).is_some_and(|entry| entry.incarnation <= upto);
        if is_in_view && (is_session_removed || session.is_none()) {
            self.view.remove(&node);
            out.push(Outcome::Left { node });
            out.push(Outcome::Release { node, reason });
        } else if is_session_removed {
            // The node was connected, but the view has no removed incarnation of it.
            cx.neighbor_down(node);
            out.push(Outcome::Release { node, reason });
        }
        true
    }

    /// Handles a peer's report that a node has left or was removed. Forwards each removal only
    /// once.
    pub(super) fn on_remove(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        node: NodeId,
        upto: Incarnation,
    ) {
        if node == self.node() {
            // Ignore a removal that predates the current membership period.
            if upto >= self.joined {
                // In version 2, the nodes that have this one in their views get replacements.
                if self.version == Version::V2 {
                    self.send_leave(cx);
                }
                out.push(Outcome::Removed { upto });
            }
            return;
        }

        if upto <= self.removals.upto(node) {
            return;
        }
        self.flood(cx, from, node, upto);
        let reason = if from == node { CloseReason::Left } else { CloseReason::Removed };
        self.apply_removal(cx, out, node, upto, reason);
    }

    /// Sends a removal to all connected peers except `from`, including the removed node.
    fn flood(&self, cx: &mut Context<'_>, from: NodeId, node: NodeId, upto: Incarnation) {
        for peer in self.sessions.keys().filter(|peer| **peer != from) {
            Self::send(cx, *peer, ScampMessage::Remove { node, upto });
        }
    }

    /// Removes another node at the application's request. Does nothing if the node is unknown.
    pub(super) fn remove_other(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, node: NodeId) {
        let in_view = self.view.get(&node).map(|entry| entry.incarnation);
        let session = self.sessions.get(&node).map(|session| session.instance.incarnation);
        let Some(upto) = in_view.max(session).max(self.lost_nodes.incarnation(node)) else {
            return;
        };
        if upto > self.removals.upto(node) {
            self.flood(cx, self.node(), node, upto);
            self.apply_removal(cx, out, node, upto, CloseReason::Removed);
        }
    }

    /// Notifies other nodes that this node is leaving.
    pub(super) fn send_leave(&mut self, cx: &mut Context<'_>) {
        match self.version {
            Version::V1 => self.flood(cx, self.node(), self.node(), self.me.incarnation),
            Version::V2 => self.unsubscribe(cx),
        }
    }

    /// Notifies the in-view that this node is leaving. All but `c + 1` of those nodes get a
    /// replacement, chosen round-robin from this node's view.
    fn unsubscribe(&self, cx: &mut Context<'_>) {
        let in_view = self.sessions.iter().filter(|(_, session)| session.holds);
        let in_view: Vec<NodeId> = in_view.map(|(node, _)| *node).collect();
        let replacement_count = in_view.len().saturating_sub(self.config.copies + 1);
        let mut replacements = self.view.iter().cycle();

        for (index, peer) in in_view.into_iter().enumerate() {
            // A peer cannot be its own replacement, so take the next candidate in that case.
            let mut next =
                replacements.by_ref().take(2).filter(|(replacement, _)| **replacement != peer);
            match next.next().filter(|_| index < replacement_count) {
                Some((_, replacement)) => {
                    let incarnation = replacement.incarnation;
                    let spec = replacement.spec.clone();
                    let by = Introduction { incarnation, spec };
                    Self::send(cx, peer, ScampMessage::Replace { by });
                }
                None => Self::send(cx, peer, ScampMessage::Gone),
            }
        }
    }

    /// Handles a peer that is leaving, and adds the replacement that it names, if any.
    pub(super) fn on_gone(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: Instance,
        replacement: Option<&Introduction>,
    ) {
        let was_in_view = self.view.contains_key(&from.node);
        self.apply_removal(cx, out, from.node, from.incarnation, CloseReason::Left);
        if let Some(replacement) = replacement.filter(|_| was_in_view) {
            self.add_to_view(cx, out, replacement, "it replaces a node that left");
        }
    }
}
