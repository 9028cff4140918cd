//! X-BOT: overlay optimization that swaps expensive links for cheaper ones.
//!
//! An *exchange* involves four nodes. The *initiator* wants to replace its *old* neighbor with a
//! *candidate* from its passive view. If the candidate's active view is full, it gives up one of
//! its own neighbors, the *fourth* node, which links to the old neighbor instead. The links
//! initiator–old and candidate–fourth become initiator–candidate and fourth–old, so no node's
//! degree changes.
//!
//! ```text
//! initiator         candidate         fourth            old
//! | Optimize ------> |                 |                 |
//! |                  | Replace ------> |                 |
//! |                  |                 | Switch -------> |  drops initiator, adds fourth
//! | <------------------------------------- Disconnect -- |
//! |                  |                 | <---- Switched  |  drops candidate, adds old
//! |                  | <--- Disconnect |                 |  drops fourth, adds initiator
//! | <----- Optimized |                 |                 |  drops old, adds candidate
//! ```
//!
//! A node takes part in one exchange at a time and rejects others immediately, so exchanges cannot
//! deadlock. Each of the four nodes updates its view atomically.
//!
//! A failed exchange can leave free slots, which the normal repair fills. The initiator holds its
//! free slot for the candidate until the exchange completes or times out. Nodes further down the
//! chain of requests have shorter timeouts. An acceptance is ignored if it crossed the requester's
//! withdrawal; [`super::neighbor`] explains how that race is detected.
//!
//! A node never swaps its `protected` most expensive links, because they keep the overlay a random
//! graph. A link whose cost is unknown or has expired is never considered cheaper.
//!
//! There is no mode that swaps links at random to mix a poorly formed overlay, because the handling
//! of join bursts prevents such overlays (see `join`). An application can get that behavior by
//! responding to [`Question::Cost`] with random numbers ([`Oracle::Application`]).

mod costs;
mod rounds;

use alloc::vec::Vec;
use core::hash::Hash;

use super::HyParView;
use super::passive::KnownNode;
use super::peers::{Purpose, State};
use crate::config::{Criterion, Oracle, XBotConfig};
use crate::interface::{Change, Context, Question, QuestionId, Response, Timer};
use crate::types::{Duration, NodeId, NodeSpec};
use alloc::sync::Arc;
use costs::{Bounds, Costs};
use rounds::Exchange;

/// The state of X-BOT at a node.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Exchanges {
    costs: Costs,
    /// The exchange that this node takes part in.
    current: Option<Exchange>,
    /// The sequence number of the last exchange that this node initiated.
    number: u32,
    /// The peers whose round-trip time is being measured, and for which purpose.
    measuring: Vec<(NodeId, Purpose)>,
    /// The pending cost queries to the application. Queries about neighbors have no purpose.
    cost_queries: Vec<(QuestionId, NodeId, Option<Purpose>)>,
}

impl HyParView {
    fn xbot(&self) -> Option<&XBotConfig> {
        self.config.xbot.as_ref()
    }

    fn bounds(&self) -> Bounds {
        let ttl = self.xbot().map_or(Duration::ZERO, |xbot| xbot.cost_memory);
        // Twice the size of the views, because evicted nodes tend to return to them.
        Bounds { ttl, max_len: 2 * (self.config.active_size + self.config.passive_size) }
    }

    /// The cost of the link to a node, if it is known.
    fn cost(&self, cx: &Context<'_>, node: NodeId) -> Option<u32> {
        self.exchanges.costs.get(node, cx.now, self.bounds().ttl)
    }

    /// Whether reducing a cost from `old` to `new` meets both configured thresholds.
    fn is_worth_exchange(&self, old: u64, new: u64) -> bool {
        let gain = old.saturating_sub(new);
        self.xbot().is_some_and(|xbot| {
            let relative = u128::from(gain) * 100 >= u128::from(old) * u128::from(xbot.least_gain);
            gain > 0 && relative && gain >= u64::from(xbot.least_saving)
        })
    }

    /// Whether this node would replace a link of cost `old` with one of cost `new`.
    fn would_gain(&self, old: u32, new: u32) -> bool {
        match self.xbot().map(|xbot| xbot.criterion) {
            Some(Criterion::Each) => self.is_worth_exchange(old.into(), new.into()),
            // The fourth node applies the thresholds later, when all four costs are known.
            Some(Criterion::Sum) => new < old,
            None => false,
        }
    }

    pub(super) fn start_exchanges(&mut self, cx: &mut Context<'_>) {
        if let Some(interval) = self.xbot().map(|xbot| xbot.interval) {
            let first = interval / 2 + self.random.up_to(interval);
            cx.set_timer(Timer::Optimize, first);
        }
    }

    /// Handles [`Timer::Optimize`]: evaluates a few passive nodes as cheaper neighbors.
    pub(super) fn optimize(&mut self, cx: &mut Context<'_>) {
        // Set the timer for the next round.
        self.start_exchanges(cx);
        let Some(count) = self.xbot().map(|xbot| xbot.candidates) else {
            return;
        };
        let ttl = self.bounds().ttl;
        self.exchanges.costs.expire(cx.now, ttl);
        // Abandon the measurements and queries that the last round left unanswered.
        self.exchanges.measuring.clear();
        self.exchanges.cost_queries.clear();
        self.refresh_neighbor_costs(cx);
        if self.exchanges.current.is_some() {
            return;
        }
        let Some(highest) = self.most_expensive(cx, &[]).and_then(|node| self.cost(cx, node))
        else {
            return;
        };
        // Skip nodes that are busy, fit without an exchange, or are known not to be cheaper.
        let is_promising = |known: &&KnownNode| {
            let free =
                matches!(self.peers.state(known.node), None | Some(State::Idle | State::Draining));
            let cost = self.cost(cx, known.node);
            free && !self.has_free_slot(&known.spec)
                && cost.is_none_or(|cost| self.would_gain(highest, cost))
        };
        let mut candidates: Vec<KnownNode> =
            self.passive.iter().filter(is_promising).cloned().collect();
        self.random.shuffle_front(&mut candidates, count);
        candidates.truncate(count);
        for known in candidates {
            self.evaluate(cx, known, Purpose::Candidate);
        }
    }

    /// Refreshes the stale costs of the links to neighbors.
    fn refresh_neighbor_costs(&mut self, cx: &mut Context<'_>) {
        let ttl = self.bounds().ttl;
        let stale = |node: &NodeId| self.exchanges.costs.is_stale(*node, cx.now, ttl);
        let active: Vec<(NodeId, Arc<NodeSpec>)> = self
            .peers
            .active()
            .map(|peer| (peer.node, peer.spec.clone()))
            .filter(|(node, _)| stale(node))
            .collect();
        for (node, spec) in active {
            match self.xbot().map(|xbot| xbot.oracle) {
                Some(Oracle::Application) => self.ask_cost(cx, (node, spec), None),
                _ => cx.change(Change::Measure { node }),
            }
        }
    }

    /// Queries the application for the cost of the link to a node.
    fn ask_cost(
        &mut self,
        cx: &mut Context<'_>,
        (node, spec): (NodeId, Arc<NodeSpec>),
        purpose: Option<Purpose>,
    ) {
        let id = cx.ask(Question::Cost { node, spec });
        self.exchanges.cost_queries.push((id, node, purpose));
    }

    /// Starts to evaluate the link to a node. If the application is the oracle and the cost is
    /// unknown, queries it first. Otherwise connects to the node.
    fn evaluate(&mut self, cx: &mut Context<'_>, known: KnownNode, purpose: Purpose) {
        let by_application =
            self.xbot().is_some_and(|xbot| matches!(xbot.oracle, Oracle::Application));
        if by_application && self.cost(cx, known.node).is_none() {
            return self.ask_cost(cx, (known.node, known.spec), Some(purpose));
        }
        self.connect_for(cx, known, purpose);
    }

    /// Measures the round-trip time to a connected node, unless the link's cost is cached.
    pub(super) fn measure(&mut self, cx: &mut Context<'_>, node: NodeId, purpose: Purpose) {
        if self.cost(cx, node).is_some() {
            return self.on_evaluated(cx, node, purpose);
        }
        self.exchanges.measuring.push((node, purpose));
        cx.change(Change::Measure { node });
    }

    /// Records a measured round-trip time, and resumes the exchange step that waited for it.
    pub(super) fn on_measured(&mut self, cx: &mut Context<'_>, node: NodeId, span: Duration) {
        if !self.xbot().is_some_and(|xbot| matches!(xbot.oracle, Oracle::RoundTrip)) {
            return;
        }
        let bounds = self.bounds();
        self.exchanges.costs.add(node, span, cx.now, bounds);
        let measuring = |(other, _): &(NodeId, Purpose)| *other == node;
        if let Some(index) = self.exchanges.measuring.iter().position(measuring) {
            let (_, purpose) = self.exchanges.measuring.swap_remove(index);
            self.on_evaluated(cx, node, purpose);
        }
    }

    /// Handles the application's response to a cost query.
    pub(super) fn on_cost_answered(
        &mut self,
        cx: &mut Context<'_>,
        id: QuestionId,
        response: &Response,
    ) {
        let asked = self.exchanges.cost_queries.iter().position(|(other, ..)| *other == id);
        let (Some(index), Response::Cost(cost)) = (asked, response) else {
            return;
        };
        let (_, node, purpose) = self.exchanges.cost_queries.swap_remove(index);
        match cost {
            Some(cost) => {
                let max_len = self.bounds().max_len;
                self.exchanges.costs.set(node, *cost, cx.now, max_len);
            }
            None => self.exchanges.costs.remove(node),
        }
        match purpose {
            Some(Purpose::Candidate) => self.connect_candidate(cx, node),
            Some(Purpose::Exchange) => self.connect_old(cx, node),
            _ => {}
        }
    }

    /// Connects to a candidate if the cost that the application reported is low enough.
    fn connect_candidate(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let highest = self.most_expensive(cx, &[]).and_then(|node| self.cost(cx, node));
        let cost = self.cost(cx, node);
        if let Some((highest, cost)) = highest.zip(cost)
            && self.would_gain(highest, cost)
            && let Some(known) = self.passive.get(node).cloned()
        {
            self.connect_for(cx, known, Purpose::Candidate);
        }
    }

    /// Continues the exchange, now that the node is connected and the link's cost is known.
    fn on_evaluated(&mut self, cx: &mut Context<'_>, node: NodeId, purpose: Purpose) {
        match purpose {
            Purpose::Candidate => self.propose(cx, node),
            _ => self.switch(cx, node),
        }
    }

    /// The most expensive neighbor that may be swapped: one with a known cost that is neither
    /// protected nor in a reserved slot. Unknown costs rank highest, as they might be the highest.
    fn most_expensive(&self, cx: &Context<'_>, except: &[NodeId]) -> Option<NodeId> {
        let protected = self.xbot()?.protected;
        let mut ranked: Vec<(Option<u32>, NodeId)> =
            self.peers.active().map(|peer| (self.cost(cx, peer.node), peer.node)).collect();
        // Unknown costs first, then the highest.
        ranked.sort_by_key(|(cost, node)| {
            (core::cmp::Reverse(cost.map_or(u64::MAX, u64::from)), *node)
        });
        let is_swappable = |node: NodeId| {
            !except.contains(&node)
                && self.peers.get(node).is_some_and(|peer| !self.is_reserved(peer))
        };
        let mut unprotected = ranked.into_iter().skip(protected);
        unprotected.find(|(cost, node)| cost.is_some() && is_swappable(*node)).map(|(_, node)| node)
    }
}
