//! The periodic work: heartbeats, failures, isolation and leases.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Scamp;
use crate::interface::{Change, Context};
use crate::membership::pluggable::strategy::Outcomes;
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, Incarnation, Instance, Member, NodeId, NodeSpec};
use crate::wire::ScampMessage;

/// The most lost nodes that are remembered and dialed now and then.
const MAX_PAST: usize = 32;
/// After this many dials a lost node is forgotten.
const MAX_TRIES: u32 = 30;
/// This many lost nodes are never forgotten, since they may be the only way to the other part of a
/// cluster.
const MIN_PAST: usize = 8;
/// The chance, in each period, that a lost node that was dialed so often is dialed again.
const LATE: f64 = 0.05;

/// Lost nodes that were in the view.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Past(OrderedMap<NodeId, Lost>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Lost {
    incarnation: Incarnation,
    spec: Arc<NodeSpec>,
    tries: u32,
}

impl Past {
    /// Returns whether there is room for the node.
    pub(super) fn remember(&mut self, node: NodeId, member: Member) -> bool {
        let Member { incarnation, spec } = member;
        let has_room = self.0.len() < MAX_PAST || self.0.contains_key(&node);
        if has_room {
            self.0.insert(node, Lost { incarnation, spec, tries: 0 });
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
    pub(super) fn period_passed(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        if self.removals.age(cx.now) {
            out.push(super::Outcome::Changed);
        }
        self.drop_dead(cx, out);
        self.drop_expired(cx, out);
        let reachable = self.reachable();
        for peer in &reachable {
            Self::send(cx, *peer, ScampMessage::Heartbeat);
        }
        self.look_for_lost(cx);
        let silence = self.period.saturating_mul(self.config.window);
        let isolated = cx.now.since(self.heard) >= silence;
        let lease = self.config.lease;
        let expiring = !lease.is_zero() && cx.now.since(self.subscribed) + self.period >= lease;
        if isolated || expiring {
            // If that does not help, this node tries again after the same time.
            self.heard = cx.now;
            let others: Vec<NodeId> = match reachable.is_empty() {
                true => self.sessions.keys().copied().collect(),
                false => reachable,
            };
            if !others.is_empty() {
                let contact = others[self.random.below(others.len())];
                self.subscribe(cx, contact, !isolated);
            }
        }
    }

    /// Drops the nodes of the view that cannot be reached.
    fn drop_dead(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        let now = cx.now;
        for (node, held) in self.view.iter_mut() {
            if self.sessions.contains_key(node) {
                held.seen = now;
            }
        }
        let dead = self.view.iter();
        let dead = dead.filter(|(_, held)| now.since(held.seen) >= self.config.dead_after);
        let dead: Vec<NodeId> = dead.map(|(node, _)| *node).collect();
        for node in dead {
            if let Some(held) = self.drop_held(cx, out, node, CloseReason::NotWanted) {
                self.past.remember(node, Member { incarnation: held.incarnation, spec: held.spec });
            }
        }
    }

    /// Drops subscriptions whose lease has ended, but never the last one.
    fn drop_expired(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        let lease = self.config.lease;
        if lease.is_zero() {
            return;
        }
        let expired = self.view.iter().filter(|(_, held)| cx.now.since(held.since) >= lease);
        let expired: Vec<NodeId> = expired.map(|(node, _)| *node).collect();
        for node in expired {
            if self.view.len() > 1 {
                self.drop_held(cx, out, node, CloseReason::NotWanted);
            }
        }
    }

    /// Dials one of the lost nodes.
    fn look_for_lost(&mut self, cx: &mut Context<'_>) {
        if self.past.0.is_empty() {
            return;
        }
        let count = self.past.0.len();
        let place = self.random.below(count);
        let late = self.random.chance(LATE);
        let Some((node, lost)) = self.past.0.iter_mut().nth(place) else {
            return;
        };
        if lost.tries >= MAX_TRIES && !late {
            return;
        }
        let node = *node;
        let spec = lost.spec.clone();
        let instance = Instance { node, incarnation: lost.incarnation };
        lost.tries = lost.tries.saturating_add(1);
        if lost.tries >= MAX_TRIES && count > MIN_PAST {
            self.past.0.remove(&node);
        }
        cx.change(Change::Probe { instance, spec });
    }
}
