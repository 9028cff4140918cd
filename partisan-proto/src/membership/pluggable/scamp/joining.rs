//! New sessions and joins.
//!
//! Views size themselves on the assumption that each node subscribes once. But the settings and
//! discovery may name several seeds, and new ones later. A node that is subscribed therefore only
//! adds a further seed to its view, which is enough to merge two overlays.

use alloc::sync::Arc;

use super::{Scamp, Session};
use crate::interface::Context;
use crate::membership::pluggable::strategy::{Outcome, Outcomes};
use crate::types::{CloseReason, Instance, Instant, NodeId, NodeSpec};
use crate::wire::{Introduction, ScampMessage};

/// A node counts as subscribed if it is in so many views. Fewer may have it only as their seed.
const MIN_IN_VIEW: usize = 3;

/// How this node joins through a peer, which it adds to its view in either case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Join {
    Subscribe,
    /// Without a subscription. The peer's first `Holds` completes the join, because it shows that
    /// the peer runs SCAMP.
    Link,
}

impl Scamp {
    /// Decides how to join through a seed.
    pub(super) fn join_for_seed(&mut self) -> Join {
        let has_contact = self.sessions.values().any(|it| it.join == Some(Join::Subscribe));
        if has_contact || self.is_in_enough_views() {
            return Join::Link;
        }
        self.is_subscription_unchecked = true;
        Join::Subscribe
    }

    /// Returns true, once, if a subscription through a seed has reached too few views. That happens
    /// if the seed has just started itself, and so knows no node to pass the copies to.
    pub(super) fn take_subscription_failure(&mut self, now: Instant) -> bool {
        now.since(self.last_subscribed) >= self.period / 2
            && core::mem::take(&mut self.is_subscription_unchecked)
            && !self.is_in_enough_views()
            // The first nodes of a cluster are in few views too, but their own views fill up.
            && self.view.len() < 2 * MIN_IN_VIEW
    }

    fn is_in_enough_views(&self) -> bool {
        self.sessions.values().filter(|session| session.holds).count() >= MIN_IN_VIEW
    }

    /// Handles a new session. `join` is set if a join is waiting for this peer.
    pub(super) fn on_session(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        (instance, spec): (Instance, &Arc<NodeSpec>),
        join: Option<Join>,
    ) {
        let Instance { node, incarnation } = instance;
        let upto = self.removals.upto(node);
        if incarnation <= upto {
            // The peer has missed its own removal, so send it again.
            return Self::send(cx, node, ScampMessage::Remove { node, upto });
        }

        // If this node has redialed a lost node, that node may have been on the other side of a
        // partition. Subscribe through it to merge the two sides.
        let connection = cx.routes.membership_connection(node);
        let is_dialer = connection.is_some_and(|connection| connection.is_dialled());
        let is_redialed = self.lost_nodes.forget(node) && is_dialer;
        let join = if is_redialed { Some(Join::Subscribe) } else { join };
        let session = Session { instance, spec: spec.clone(), holds: false, synced: false, join };
        self.sessions.insert(node, session);

        if let Some(entry) = self.view.get_mut(&node) {
            entry.last_seen = cx.now;
            Self::send(cx, node, ScampMessage::Holds(true));
        } else if join.is_none() {
            return Self::send(cx, node, ScampMessage::Holds(false));
        }

        let peer = Introduction { incarnation, spec: spec.clone() };
        if !self.add_to_view(cx, out, &peer, "this node has reached it") {
            out.push(Outcome::Unwanted { node });
            out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
        } else if join == Some(Join::Subscribe) {
            let is_renewal = false;
            self.subscribe(cx, node, is_renewal);
        }
    }

    /// Joins through a peer that is connected already.
    pub(super) fn join_peer(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: NodeId,
        join: Join,
    ) {
        let Some(session) = self.sessions.get_mut(&node) else { return };
        let is_pending = session.join.is_some() && !session.synced && self.view.contains_key(&node);
        if is_pending && join == Join::Link {
            return;
        }

        session.join = Some(join);
        let incarnation = session.instance.incarnation;
        let peer = Introduction { incarnation, spec: session.spec.clone() };
        let is_renewal = false;
        match (self.add_to_view(cx, out, &peer, "this node joins through it"), join) {
            (false, _) => out.push(Outcome::Unwanted { node }),
            (true, Join::Subscribe) => self.subscribe(cx, node, is_renewal),
            (true, Join::Link) => self.on_subscribed(out, node),
        }
    }
}
