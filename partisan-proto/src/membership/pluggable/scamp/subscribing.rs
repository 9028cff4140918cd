//! Subscriptions: how a contact distributes them, and how other nodes keep or forward the copies.

use alloc::vec::Vec;

use super::Scamp;
use crate::interface::Context;
use crate::membership::pluggable::strategy::{Outcome, Outcomes};
use crate::types::NodeId;
use crate::wire::{Introduction, ScampMessage};

/// How many hops beyond `hop_limit` a copy may travel among nodes that cannot keep it.
const MAX_EXTRA_HOPS: u16 = 16;

impl Scamp {
    /// Asks a connected peer to distribute this node's subscription.
    pub(super) fn subscribe(&mut self, cx: &mut Context<'_>, contact: NodeId, renewed: bool) {
        self.last_subscribed = cx.now;
        let node = self.own();
        let hops = self.config.indirection;
        Self::send(cx, contact, ScampMessage::Subscribe { node, hops, renewed });
    }

    pub(super) fn on_subscribed(&mut self, out: &mut Outcomes, from: NodeId) {
        if let Some(session) = self.sessions.get_mut(&from) {
            session.synced = true;
            out.push(Outcome::Synced { node: from });
        }
    }

    /// Handles a subscription, which comes either from the subscriber or from a random walk (the
    /// paper's indirection).
    pub(super) fn on_subscribe(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        node: Introduction,
        (hops, renewed): (u16, bool),
    ) {
        let subscriber = node.spec.id();
        if from == subscriber {
            // Acknowledge the subscription now, regardless of what happens to its copies.
            Self::send(cx, from, ScampMessage::Subscribed);
        }

        if subscriber == self.node() || self.is_outdated(&node) {
            return;
        }
        if from == subscriber && node.spec.addresses().is_empty() {
            // The subscriber has no address, so no other node could dial it. Keep it here.
            self.add_to_view(cx, out, &node, "no other node can dial it");
            return;
        }

        let mut others = self.reachable();
        others.retain(|other| *other != subscriber);
        // Forward the subscription while its walk has hops left. The last node distributes it.
        let hops = hops.min(self.config.indirection);
        if let Some(hops) = hops.checked_sub(1)
            && !others.is_empty()
        {
            let next = others[self.random.below(others.len())];
            return Self::send(cx, next, ScampMessage::Subscribe { node, hops, renewed });
        }

        // There is no other node to send a copy to, so keep the subscription here.
        if others.is_empty() {
            self.add_to_view(cx, out, &node, "no other node can keep its subscription");
            return;
        }

        // A renewal gets no extra copies, because the cluster has not grown.
        let copies = if renewed { 0 } else { self.config.copies };
        let extra: Vec<NodeId> =
            (0..copies).map(|_| others[self.random.below(others.len())]).collect();
        for other in others.into_iter().chain(extra) {
            let node = node.clone();
            Self::send(cx, other, ScampMessage::Forward { node, hops: 0 });
        }
    }

    /// Whether a subscription is from an incarnation that has been removed.
    fn is_outdated(&self, node: &Introduction) -> bool {
        node.incarnation <= self.removals.upto(node.spec.id())
    }

    /// Handles a copy of a subscription: adds the subscriber to the view, or forwards the copy.
    pub(super) fn on_forward(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: Introduction,
        hops: u16,
    ) {
        if self.is_outdated(&node) {
            return;
        }

        let subscriber = node.spec.id();
        let is_local = subscriber == self.node();
        let known = self.view.get(&subscriber).map(|entry| entry.incarnation);
        if known.is_some_and(|known| known < node.incarnation) {
            // The later incarnation replaces the earlier one.
            self.add_to_view(cx, out, &node, "it has a new incarnation");
            return;
        }

        let is_reachable =
            !node.spec.addresses().is_empty() || self.sessions.contains_key(&subscriber);
        let has_free_slot = known.is_none() && self.view.len() < self.config.max_view;
        let can_keep = !is_local && is_reachable && has_free_slot;
        let probability = 1.0 / (1.0 + self.view.len() as f64);
        let forced = hops >= self.config.hop_limit;
        if can_keep && (forced || self.random.chance(probability)) {
            self.add_to_view(cx, out, &node, "its subscription's walk ended here");
            return;
        }

        let next = self.pick_next_hop(subscriber);
        match next {
            Some(next) if hops < self.config.hop_limit.saturating_add(MAX_EXTRA_HOPS) => {
                let hops = hops.saturating_add(1);
                Self::send(cx, next, ScampMessage::Forward { node, hops });
            }
            // The copy cannot be forwarded any further, so keep it here.
            _ if can_keep => {
                self.add_to_view(cx, out, &node, "its subscription cannot be forwarded");
            }
            // No node on the path could keep the copy, so it is dropped.
            _ => {}
        }
    }

    /// Picks a random connected peer to forward a copy to, from the view or else from the in-view.
    fn pick_next_hop(&mut self, subscriber: NodeId) -> Option<NodeId> {
        let mut peers = self.reachable();
        peers.retain(|peer| *peer != subscriber);
        if peers.is_empty() {
            let in_view = self.sessions.iter().filter(|(_, session)| session.holds);
            peers = in_view.map(|(peer, _)| *peer).filter(|peer| *peer != subscriber).collect();
        }
        match peers.len() {
            0 => None,
            count => Some(peers[self.random.below(count)]),
        }
    }
}
