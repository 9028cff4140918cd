//! X-BOT's *oracle*, which finds out what links cost and compares them.
//!
//! - **State:** a cache of costs (`costs.rs`), and the pending measurements and queries.
//! - **Inputs:** round-trip times, or the application's responses.
//! - **Outputs:** measurements and queries, the link to give up, and whether a swap saves enough.
//! - **Invariant:** a link whose cost is unknown or has expired is never considered cheaper.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::hash::{Hash, Hasher};

use super::costs::{Bounds, Costs};
use crate::config::{Criterion, Oracle, XBotConfig};
use crate::interface::{Change, Context, Question, QuestionId, Response};
use crate::membership::hyparview::peers::{Peer, Peers, Purpose};
use crate::types::{Duration, Instant, NodeId, NodeSpec};
use crate::wire;

/// The costs of this node's links, and of those that it could have.
#[derive(Debug)]
pub(super) struct CostOracle {
    config: XBotConfig,
    bounds: Bounds,
    costs: Costs,
    /// The peers whose round-trip time is being measured, and for which purpose.
    measuring: Vec<(NodeId, Purpose)>,
    queries: Vec<Query>,
}

/// A pending cost query to the application.
#[derive(Debug, Hash)]
struct Query {
    id: QuestionId,
    node: NodeId,
    /// `None` if the node is a neighbor.
    purpose: Option<Purpose>,
}

/// The link to a neighbor.
pub(super) struct Link<'a> {
    pub(super) peer: &'a Peer,
    pub(super) cost: u32,
}

/// The costs that the fourth node learns from `Replace`.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct ReportedCosts {
    /// The initiator's links to its old neighbor and to the candidate.
    pub(super) of_initiator: wire::Costs,
    /// The candidate's link to the fourth node.
    pub(super) of_candidate: u32,
}

impl CostOracle {
    pub(super) fn new(config: XBotConfig, max_len: usize) -> Self {
        let bounds = Bounds { ttl: config.cost_memory, max_len };
        Self { config, bounds, costs: Costs::default(), measuring: Vec::new(), queries: Vec::new() }
    }

    /// Whether the costs come from the application instead of round-trip times.
    pub(super) fn is_application(&self) -> bool {
        self.config.oracle == Oracle::Application
    }

    /// The cost of the link to a node, if it is known.
    pub(super) fn cost(&self, now: Instant, node: NodeId) -> Option<u32> {
        self.costs.get(node, now, self.bounds.ttl)
    }

    /// Discards what the last round left unanswered, and refreshes the stale costs of the neighbors.
    pub(super) fn refresh(&mut self, cx: &mut Context<'_>, peers: &Peers) {
        self.costs.expire(cx.now, self.bounds.ttl);
        self.abandon_pending();

        for peer in peers.active() {
            if !self.costs.is_stale(peer.node, cx.now, self.bounds.ttl) {
                continue;
            }
            match self.config.oracle {
                Oracle::Application => self.ask(cx, peer.node, peer.spec.clone(), None),
                Oracle::RoundTrip => cx.change(Change::Measure { node: peer.node }),
            }
        }
    }

    pub(super) fn abandon_pending(&mut self) {
        self.measuring.clear();
        self.queries.clear();
    }

    /// Queries the application for the cost of the link to a node.
    pub(super) fn ask(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        spec: Arc<NodeSpec>,
        purpose: Option<Purpose>,
    ) {
        let id = cx.ask(Question::Cost { node, spec });
        self.queries.push(Query { id, node, purpose });
    }

    /// Records the application's response. Returns the node and the purpose that waited for it.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        id: QuestionId,
        response: &Response,
    ) -> Option<(NodeId, Purpose)> {
        let Response::Cost(cost) = response else { return None };
        let index = self.queries.iter().position(|query| query.id == id)?;
        let Query { node, purpose, .. } = self.queries.swap_remove(index);

        match cost {
            Some(cost) => self.costs.set(node, *cost, now, self.bounds.max_len),
            None => self.costs.remove(node),
        }
        Some((node, purpose?))
    }

    /// Measures the round-trip time to a connected node.
    pub(super) fn measure(&mut self, cx: &mut Context<'_>, node: NodeId, purpose: Purpose) {
        self.measuring.push((node, purpose));
        cx.change(Change::Measure { node });
    }

    /// Records a round-trip time. Returns the purpose that waited for it.
    pub(super) fn on_round_trip(
        &mut self,
        now: Instant,
        node: NodeId,
        span: Duration,
    ) -> Option<Purpose> {
        if self.is_application() {
            return None;
        }
        self.costs.add(node, span, now, self.bounds);

        let index = self.measuring.iter().position(|(other, _)| *other == node)?;
        let (_, purpose) = self.measuring.swap_remove(index);
        Some(purpose)
    }

    /// The most expensive neighbor that may be swapped: one with a known cost that is neither
    /// protected nor in a reserved slot. Unknown costs rank highest, as they might be the highest.
    pub(super) fn most_expensive<'a>(
        &self,
        now: Instant,
        peers: &'a Peers,
        except: Option<NodeId>,
    ) -> Option<Link<'a>> {
        let mut ranked: Vec<_> =
            peers.active().map(|peer| (self.cost(now, peer.node), peer)).collect();
        ranked.sort_by_key(|(cost, peer)| (Reverse(cost.map_or(u64::MAX, u64::from)), peer.node));

        let unprotected = ranked.into_iter().skip(self.config.protected);
        let mut measured = unprotected.filter_map(|(cost, peer)| Some(Link { peer, cost: cost? }));
        measured.find(|link| Some(link.peer.node) != except && !peers.is_reserved(link.peer))
    }

    /// Whether the initiator would replace a link of cost `old` with one of cost `new`.
    pub(super) fn would_gain(&self, old: u32, new: u32) -> bool {
        match self.config.criterion {
            Criterion::Each => self.is_worth_exchange(old.into(), new.into()),
            // The fourth node applies the thresholds later, when all four costs are known.
            Criterion::Sum => new < old,
        }
    }

    /// As the fourth node, decides whether the exchange saves enough: on its own link or on both
    /// links together, depending on the [`Criterion`].
    pub(super) fn is_saving_sufficient(
        &self,
        now: Instant,
        candidate: NodeId,
        old: NodeId,
        reported: ReportedCosts,
    ) -> bool {
        let current = self.cost(now, candidate);
        let Some(new) = self.cost(now, old) else { return false };

        match self.config.criterion {
            Criterion::Each => {
                current.is_some_and(|current| self.is_worth_exchange(current.into(), new.into()))
            }
            Criterion::Sum => {
                let current = current.unwrap_or(reported.of_candidate);
                let before = u64::from(reported.of_initiator.old) + u64::from(current);
                let after = u64::from(reported.of_initiator.new) + u64::from(new);
                self.is_worth_exchange(before, after)
            }
        }
    }

    /// Whether reducing a cost from `old` to `new` meets both configured thresholds.
    fn is_worth_exchange(&self, old: u64, new: u64) -> bool {
        let gain = old.saturating_sub(new);
        let meets_percentage =
            u128::from(gain) * 100 >= u128::from(old) * u128::from(self.config.least_gain);
        gain > 0 && meets_percentage && gain >= u64::from(self.config.least_saving)
    }
}

impl Hash for CostOracle {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.costs, &self.measuring, &self.queries).hash(hasher);
    }
}
