//! The periodic work: heartbeats, failures, isolation and leases.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Scamp;
use crate::interface::{Change, Context};
use crate::membership::pluggable::strategy::Outcomes;
use crate::types::log::debug;
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, Incarnation, Instance, Member, NodeId, NodeSpec};
use crate::wire::ScampMessage;

/// The maximum number of lost nodes that are remembered and occasionally redialed.
const MAX_LOST_NODES: usize = 32;
/// The number of dials after which a lost node is forgotten.
const MAX_DIAL_ATTEMPTS: u32 = 30;
/// This many lost nodes are never forgotten, because they may be the only route to the other side
/// of a network partition.
const MIN_LOST_NODES: usize = 8;
/// The probability, per period, of redialing a lost node that has used up its dial attempts.
const LATE_DIAL_PROBABILITY: f64 = 0.05;

/// Nodes that were dropped from the view because they were unreachable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LostNodes(OrderedMap<NodeId, Lost>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Lost {
    incarnation: Incarnation,
    spec: Arc<NodeSpec>,
    dial_attempts: u32,
}

impl LostNodes {
    /// Adds a lost node. Returns false if the table is at capacity.
    pub(super) fn remember(&mut self, node: NodeId, member: Member) -> bool {
        let Member { incarnation, spec } = member;
        let has_room = self.0.len() < MAX_LOST_NODES || self.0.contains_key(&node);
        if has_room {
            self.0.insert(node, Lost { incarnation, spec, dial_attempts: 0 });
        }
        has_room
    }

    /// Returns whether the node was remembered.
    pub(super) fn forget(&mut self, node: NodeId) -> bool {
        self.0.remove(&node).is_some()
    }

    pub(super) fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        self.0.get(&node).map(|lost| lost.incarnation)
    }
}

impl Scamp {
    pub(super) fn on_period(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        if self.removals.expire(cx.now) {
            out.push(super::Outcome::Changed);
        }
        self.drop_dead(cx, out);
        self.drop_expired(cx, out);

        let reachable = self.reachable();
        for peer in &reachable {
            Self::send(cx, *peer, ScampMessage::Heartbeat);
        }
        self.dial_lost_node(cx);

        let isolation_timeout = self.period.saturating_mul(self.config.window);
        let isolated = cx.now.since(self.last_heartbeat) >= isolation_timeout
            || self.take_subscription_failure(cx.now);
        let lease = self.config.lease;
        // Renew now if the lease would expire before the next period. Zero means no lease.
        let expiring =
            !lease.is_zero() && cx.now.since(self.last_subscribed) + self.period >= lease;

        if isolated || expiring {
            // Restart the isolation timeout, so that a failed attempt is retried after that long.
            self.last_heartbeat = cx.now;
            // Resubscribe through a node of the view or, if none is connected, through any peer.
            let others: Vec<NodeId> = match reachable.is_empty() {
                true => self.sessions.keys().copied().collect(),
                false => reachable,
            };
            if !others.is_empty() {
                let contact = others[self.random.below(others.len())];
                let is_renewal = !isolated;
                self.subscribe(cx, contact, is_renewal);
            }
        }
    }

    /// Drops nodes that have been unreachable for `dead_after` from the view.
    fn drop_dead(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        let now = cx.now;
        for (node, entry) in self.view.iter_mut() {
            if self.sessions.contains_key(node) {
                entry.last_seen = now;
            }
        }

        let dead = self.view.iter();
        let dead = dead.filter(|(_, entry)| now.since(entry.last_seen) >= self.config.dead_after);
        let dead: Vec<NodeId> = dead.map(|(node, _)| *node).collect();
        for node in dead {
            debug!(cx, "neighbor dropped", peer = node, reason = "silent for `dead_after`");
            if let Some(entry) = self.remove_from_view(cx, out, node, CloseReason::NotWanted) {
                self.lost_nodes
                    .remember(node, Member { incarnation: entry.incarnation, spec: entry.spec });
            }
        }
    }

    /// Drops subscriptions whose lease has expired, but never empties the view.
    fn drop_expired(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        let lease = self.config.lease;
        if lease.is_zero() {
            return;
        }

        let expired = self.view.iter().filter(|(_, entry)| cx.now.since(entry.since) >= lease);
        let expired: Vec<NodeId> = expired.map(|(node, _)| *node).collect();
        for node in expired {
            if self.view.len() > 1 {
                debug!(cx, "neighbor dropped", peer = node, reason = "its subscription expired");
                self.remove_from_view(cx, out, node, CloseReason::NotWanted);
            }
        }
    }

    /// Dials one lost node, chosen at random.
    fn dial_lost_node(&mut self, cx: &mut Context<'_>) {
        if self.lost_nodes.0.is_empty() {
            return;
        }

        let count = self.lost_nodes.0.len();
        let index = self.random.below(count);
        let late = self.random.chance(LATE_DIAL_PROBABILITY);
        let Some((node, lost)) = self.lost_nodes.0.iter_mut().nth(index) else {
            return;
        };
        // A node that has used up its attempts is dialed only occasionally.
        if lost.dial_attempts >= MAX_DIAL_ATTEMPTS && !late {
            return;
        }

        let node = *node;
        let spec = lost.spec.clone();
        let instance = Instance { node, incarnation: lost.incarnation };
        lost.dial_attempts = lost.dial_attempts.saturating_add(1);
        if lost.dial_attempts >= MAX_DIAL_ATTEMPTS && count > MIN_LOST_NODES {
            self.lost_nodes.0.remove(&node);
        }
        cx.change(Change::Probe { instance, spec });
    }
}
