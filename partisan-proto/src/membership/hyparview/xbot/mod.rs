//! X-BOT: overlay optimization that swaps expensive links for cheaper ones.
//!
//! - **State:** the costs of links (`oracle.rs`), and this node's role in an exchange (`rounds.rs`).
//! - **Inputs:** two timers, costs, X-BOT's messages, and new and lost sessions.
//! - **Outputs:** measurements, messages, and at most one [`Step`] for each input.
//! - **Invariant:** the machine changes no view. It only marks peers that are not neighbors as
//!   requested or draining, and counts the disconnects that it sends.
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
//!
//! [`Question::Cost`]: crate::interface::Question::Cost
//! [`Oracle::Application`]: crate::config::Oracle::Application

mod costs;
mod oracle;
mod rounds;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::passive::{KnownNode, PassiveView};
use super::peers::{Peers, Purpose};
use crate::config::HyParViewConfig;
use crate::interface::{Context, QuestionId, Response, Timer};
use crate::types::{Duration, NodeId, NodeSpec, Random};
use oracle::CostOracle;
use rounds::Exchange;

/// What the manager must do for X-BOT, before it handles any other event.
#[derive(Debug)]
pub(super) enum Step {
    /// Get a session with this node, and then call [`XBot::on_connected`].
    Connect(KnownNode, Purpose),
    /// Give this peer a free slot.
    Add(NodeId),
    /// Give `new` the slot of `old`, to which this node has sent `Disconnect`.
    SwapDropped { old: NodeId, new: NodeId },
    /// Give `new` the slot of `old`, which has sent `Disconnect`. That may still be in flight.
    SwapDeparted { old: NodeId, new: NodeId },
    /// Evict `old`, which knows nothing of the exchange, and give `new` its slot.
    EvictAndSwap { old: NodeId, new: NodeId },
    /// Cancel the dial or request to this node.
    Withdraw(NodeId),
    /// Withdraw from the candidate and search for a neighbor, because the exchange failed after the
    /// old neighbor had dropped this node. `departed` is that neighbor, if it is still in the view.
    Repair { candidate: NodeId, departed: Option<NodeId> },
}

/// The state of X-BOT at a node.
#[derive(Debug)]
pub(super) struct XBot {
    config: Arc<HyParViewConfig>,
    /// `None` if X-BOT is disabled. The machine then only rejects the requests of other nodes.
    oracle: Option<Box<CostOracle>>,
    /// The exchange that this node takes part in.
    current: Option<Exchange>,
    /// The sequence number of the last exchange that this node initiated.
    number: u32,
}

impl XBot {
    pub(super) fn new(config: Arc<HyParViewConfig>) -> Self {
        // Twice the size of the views, because evicted nodes tend to return to them.
        let max_costs = || 2 * (config.active_size + config.passive_size);
        let oracle = config.xbot.clone().map(|xbot| Box::new(CostOracle::new(xbot, max_costs())));
        Self { config, oracle, current: None, number: 0 }
    }

    /// Discards all pending exchange state, because this node is changing incarnation or stopping.
    pub(super) fn reset(&mut self, cx: &mut Context<'_>) {
        self.take_exchange(cx);
        if let Some(oracle) = &mut self.oracle {
            oracle.abandon_pending();
        }
    }

    /// Sets the timer for the next round.
    pub(super) fn set_timer(&self, cx: &mut Context<'_>, random: &mut Random) {
        if let Some(xbot) = &self.config.xbot {
            cx.set_timer(Timer::Optimize, xbot.interval / 2 + random.up_to(xbot.interval));
        }
    }

    /// Refreshes the costs of the neighbors, and picks the passive nodes to evaluate in this round.
    pub(super) fn begin_round(
        &mut self,
        cx: &mut Context<'_>,
        peers: &Peers,
        passive: &PassiveView,
        random: &mut Random,
    ) -> Vec<KnownNode> {
        let (Some(xbot), Some(oracle)) = (&self.config.xbot, &mut self.oracle) else {
            return Vec::new();
        };
        oracle.refresh(cx, peers);
        if self.current.is_some() {
            return Vec::new();
        }
        let Some(worst) = oracle.most_expensive(cx.now, peers, None) else { return Vec::new() };

        // Skip nodes that are busy, fit without an exchange, or are known not to be cheaper.
        let is_promising = |known: &&KnownNode| {
            let cost = oracle.cost(cx.now, known.node);
            peers.is_available(known.node)
                && !has_free_slot(peers, &known.spec)
                && cost.is_none_or(|cost| oracle.would_gain(worst.cost, cost))
        };
        let mut candidates: Vec<KnownNode> = passive.iter().filter(is_promising).cloned().collect();

        random.shuffle_front(&mut candidates, xbot.candidates);
        candidates.truncate(xbot.candidates);
        candidates
    }

    /// Starts to evaluate the link to a node. If the application is the oracle and the cost is
    /// unknown, queries it first. Otherwise connects to the node.
    pub(super) fn evaluate(
        &mut self,
        cx: &mut Context<'_>,
        known: KnownNode,
        purpose: Purpose,
    ) -> Option<Step> {
        let oracle = self.oracle.as_mut()?;
        if oracle.is_application() && oracle.cost(cx.now, known.node).is_none() {
            oracle.ask(cx, known.node, known.spec, Some(purpose));
            return None;
        }
        Some(Step::Connect(known, purpose))
    }

    /// Handles the application's response to a cost query. Connects if the cost is low enough.
    pub(super) fn on_response(
        &mut self,
        cx: &mut Context<'_>,
        peers: &Peers,
        passive: &PassiveView,
        id: QuestionId,
        response: &Response,
    ) -> Option<Step> {
        let oracle = self.oracle.as_mut()?;
        let (node, purpose) = oracle.on_response(cx.now, id, response)?;
        if purpose == Purpose::Exchange {
            return self.connect_old(cx, peers, node);
        }

        let worst = oracle.most_expensive(cx.now, peers, None)?;
        let cost = oracle.cost(cx.now, node)?;
        let known = passive.get(node)?;
        oracle.would_gain(worst.cost, cost).then(|| Step::Connect(known.clone(), purpose))
    }

    /// Measures the round-trip time to a connected node, unless the link's cost is cached.
    pub(super) fn on_connected(
        &mut self,
        cx: &mut Context<'_>,
        peers: &mut Peers,
        node: NodeId,
        purpose: Purpose,
    ) -> Option<Step> {
        let oracle = self.oracle.as_mut()?;
        if oracle.cost(cx.now, node).is_none() {
            oracle.measure(cx, node, purpose);
            return None;
        }
        self.on_evaluated(cx, peers, node, purpose)
    }

    /// Records a measured round-trip time, and resumes the exchange step that waited for it.
    pub(super) fn on_round_trip(
        &mut self,
        cx: &mut Context<'_>,
        peers: &mut Peers,
        node: NodeId,
        span: Duration,
    ) -> Option<Step> {
        let purpose = self.oracle.as_mut()?.on_round_trip(cx.now, node, span)?;
        self.on_evaluated(cx, peers, node, purpose)
    }

    /// Continues the exchange, now that the node is connected and the link's cost is known.
    fn on_evaluated(
        &mut self,
        cx: &mut Context<'_>,
        peers: &mut Peers,
        node: NodeId,
        purpose: Purpose,
    ) -> Option<Step> {
        if purpose == Purpose::Exchange {
            return self.switch(cx, peers, node);
        }
        self.propose(cx, peers, node);
        None
    }
}

impl Hash for XBot {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.oracle, &self.current, self.number).hash(hasher);
    }
}

/// Whether a peer with this spec fits into the active view, provided that no exchange holds a slot.
fn has_free_slot(peers: &Peers, spec: &NodeSpec) -> bool {
    peers.fits(spec, peers.pending_fills().count())
}
