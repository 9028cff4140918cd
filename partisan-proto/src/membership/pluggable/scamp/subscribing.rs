//! Subscriptions: distributing them, keeping copies, and passing copies on.

use alloc::vec::Vec;

use super::Scamp;
use crate::interface::Context;
use crate::membership::pluggable::strategy::{Outcome, Outcomes};
use crate::types::NodeId;
use crate::wire::{Introduction, ScampMessage};

/// How many hops beyond the limit a copy can make among nodes that cannot keep it.
const GRACE: u16 = 16;

impl Scamp {
    /// Asks a connected peer to distribute this node's subscription.
    pub(super) fn subscribe(&mut self, cx: &mut Context<'_>, contact: NodeId, renewed: bool) {
        self.subscribed = cx.now;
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

    /// A node subscribes through this one, either directly or through a node that passed it on.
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
            // The subscription is accepted now, whatever happens to its copies.
            Self::send(cx, from, ScampMessage::Subscribed);
        }
        if subscriber == self.node() || self.is_outdated(&node) {
            return;
        }
        if from == subscriber && node.spec.addresses().is_empty() {
            // No other node could connect to the subscriber.
            self.hold(cx, out, &node);
            return;
        }
        let mut others = self.reachable();
        others.retain(|other| *other != subscriber);
        let hops = hops.min(self.config.indirection);
        if let Some(hops) = hops.checked_sub(1)
            && !others.is_empty()
        {
            let next = others[self.random.below(others.len())];
            return Self::send(cx, next, ScampMessage::Subscribe { node, hops, renewed });
        }
        if others.is_empty() {
            self.hold(cx, out, &node);
            return;
        }
        let copies = if renewed { 0 } else { self.config.copies };
        let extra: Vec<NodeId> =
            (0..copies).map(|_| others[self.random.below(others.len())]).collect();
        for other in others.into_iter().chain(extra) {
            let node = node.clone();
            Self::send(cx, other, ScampMessage::Forward { node, hops: 0 });
        }
    }

    /// Whether a subscription is from an incarnation that is known to be over.
    fn is_outdated(&self, node: &Introduction) -> bool {
        node.incarnation <= self.removals.upto(node.spec.id())
    }

    /// A copy of a subscription arrives: keeps it, or passes it on.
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
        let own = subscriber == self.node();
        let held = self.view.get(&subscriber).map(|held| held.incarnation);
        if held.is_some_and(|held| held < node.incarnation) {
            // The later incarnation replaces the earlier one.
            self.hold(cx, out, &node);
            return;
        }
        let findable = !node.spec.addresses().is_empty() || self.sessions.contains_key(&subscriber);
        let free = held.is_none() && self.view.len() < self.config.max_view;
        let room = !own && findable && free;
        let probability = 1.0 / (1.0 + self.view.len() as f64);
        let forced = hops >= self.config.hop_limit;
        if room && (forced || self.random.chance(probability)) {
            self.hold(cx, out, &node);
            return;
        }
        let next = self.next_of(subscriber);
        match next {
            Some(next) if hops < self.config.hop_limit.saturating_add(GRACE) => {
                let hops = hops.saturating_add(1);
                Self::send(cx, next, ScampMessage::Forward { node, hops });
            }
            // No other node can keep it.
            _ if room => {
                self.hold(cx, out, &node);
            }
            // No node on the way could keep the copy, so it is dropped.
            _ => {}
        }
    }

    /// A random connected peer to pass a copy on to: from the view, or else from the in-view.
    fn next_of(&mut self, subscriber: NodeId) -> Option<NodeId> {
        let mut peers = self.reachable();
        peers.retain(|peer| *peer != subscriber);
        if peers.is_empty() {
            let holding = self.sessions.iter().filter(|(_, session)| session.holds);
            peers = holding.map(|(peer, _)| *peer).filter(|peer| *peer != subscriber).collect();
        }
        match peers.len() {
            0 => None,
            count => Some(peers[self.random.below(count)]),
        }
    }
}
