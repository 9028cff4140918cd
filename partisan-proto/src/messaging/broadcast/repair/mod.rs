//! Repair: getting the messages that the tree did not deliver, or finding that they are lost. It never
//! sees a payload.
//!
//! - **State:** for each origin with a gap, the neighbors' offers, one wait (`missing.rs`) and one fetch (`fetch.rs`).
//! - **Inputs:** offers (`offers.rs`), arrivals, denials, and the timer of each gap.
//! - **Outputs:** a [`Decision`] to request messages (`requests.rs`), to poll for them, or to
//!   report them as lost (`losses.rs`).
//! - **Invariant:** each message that is known to exist arrives, is reported as lost, or is history: it
//!   precedes this node's join.
//!
//! [`Exchanges`] schedules anti-entropy, which is one more source of offers.

mod delay;
mod exchange;
mod fetch;
mod losses;
mod missing;
mod offers;
mod requests;
#[cfg(test)]
mod tests;

pub(super) use exchange::{Exchanges, send_holdings};
pub(super) use requests::Expected;

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::delay::DelayEstimator;
use self::missing::{Missing, Recent};
use super::env::Env;
use super::flow::Supplier;
use super::log::{Loss, Seen};
use super::trees::{Tree, Trees};
use crate::config::BroadcastConfig;
use crate::types::ordered::OrderedMap;
use crate::types::ranges::Ranges;
use crate::types::{Duration, Instance, Instant, MessageId, NodeId};
use crate::wire::TreeId;

/// The missing messages, and how long they usually take.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    missing: Missing,
    sources: OrderedMap<NodeId, Source>,
    /// Estimates of the delay from an IHAVE to the eager push of the same message. Index 0 is for
    /// the shared tree, and index 1 for per-sender trees.
    eager_delays: [DelayEstimator; 2],
    recent: Recent,
}

/// A link, as a source of missing messages.
#[derive(Debug, Default, Hash)]
struct Source {
    round_trip: Option<Duration>,
    /// How long requested messages take to arrive. This is longer than the round trip if the
    /// connection is saturated.
    reply_delay: DelayEstimator,
    /// The number of origins of which it has offered missing messages.
    offers: usize,
    /// The bytes of application broadcasts that have arrived from it.
    arrived: u64,
    /// The last message of each origin that it was asked for. It outlasts the gap, because late replies must be
    /// acknowledged too.
    requested: OrderedMap<Instance, u64>,
    /// When a requested message last arrived from it, and the bytes of those since the last acknowledgment.
    replied_at: Instant,
    unacknowledged: u64,
}

/// How an origin's messages are expected to reach this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Path<'a> {
    pub(crate) origin: Instance,
    pub(crate) trees: &'a Trees,
    pub(crate) supplier: Option<Supplier>,
    pub(crate) is_busy: bool,
    /// Whether it is busy and still sends much, so that its messages may be queued on their way.
    pub(crate) is_loaded: bool,
    /// Whether this node itself holds the origin back, as for a full consumer.
    pub(crate) is_paced: bool,
}

/// What to do about an origin's missing messages.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Request the first messages by name, and the rest as ranges. Make the link eager if a tree is named.
    Graft { node: NodeId, tree: Option<TreeId>, named: Vec<u64>, rest: Ranges },
    /// Request messages of a busy origin in the same way. The neighbor becomes the supplier, unless they are all
    /// history.
    Supply { node: NodeId, named: Vec<u64>, rest: Ranges },
    /// A neighbor has left the requests for this many messages unanswered.
    Unanswered(u64),
    /// Ask all links about the messages up to this number.
    Poll(u64),
    /// This node no longer waits for some messages.
    Lost(Loss),
}

impl Repair {
    pub(crate) fn new(config: &BroadcastConfig) -> Self {
        Self { eager_delays: [DelayEstimator::new(config.graft_timeout); 2], ..Self::default() }
    }

    pub(crate) fn has_gap(&self, origin: Instance) -> bool {
        self.missing.contains(origin)
    }

    /// Whether each neighbor offers either all or none of the messages from `first` to `last`.
    pub(crate) fn is_uniform(&self, first: MessageId, last: u64) -> bool {
        self.missing.is_uniform(first, last)
    }

    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.missing.next_due()
    }

    /// Takes the origin whose timer has expired first.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<Instance> {
        self.missing.pop_due(now)
    }

    /// Restarts all waits of an origin a little later.
    pub(crate) fn postpone(&mut self, cx: &Env<'_>, origin: Instance) {
        let Some(gap) = self.missing.get_mut(origin) else { return };
        gap.wait = None;
        gap.fetch = None;
        gap.unoffered = None;
        self.missing.set_due(origin, Some(cx.now + cx.config.broadcast.graft_timeout));
    }

    /// Removes the gap of an origin of which nothing is offered or expected any more.
    pub(crate) fn remove_gap_if_closed(&mut self, seen: &Seen, origin: Instance) {
        let is_expected = seen.get(origin).is_some_and(|seen| seen.first_missing().is_some());
        if !is_expected && self.missing.get_mut(origin).is_some_and(|gap| gap.wait.is_none()) {
            for node in self.missing.remove(origin) {
                if let Some(source) = self.sources.get_mut(&node) {
                    source.offers -= 1;
                }
            }
        }
    }

    pub(crate) fn add_link(&mut self, cx: &Env<'_>, node: NodeId) {
        self.sources.insert(node, Source::default());
        // The new link may be the first in a while, so it gets its full time to offer what is missing.
        for origin in self.missing.origins() {
            self.missing.get_or_insert(origin).unoffered = None;
            self.missing.set_due_by(origin, cx.now);
        }
    }

    /// Forgets a neighbor that is no longer a link, and asks others for what it would have sent.
    pub(crate) fn remove_link(&mut self, cx: &Env<'_>, seen: &mut Seen, node: NodeId) {
        self.sources.remove(&node);
        for origin in self.missing.origins() {
            self.withdraw_offer(cx, seen, node, origin, (0, u64::MAX));
            if let Some(gap) = self.missing.get_mut(origin) {
                gap.offers.retain(|offer| offer.node != node);
                // The other links get their full time to offer what this one would have sent.
                gap.unoffered = None;
            }
        }
    }

    pub(crate) fn on_round_trip(&mut self, node: NodeId, span: Duration) {
        if let Some(source) = self.sources.get_mut(&node) {
            source.round_trip = Some(span);
        }
    }

    /// Forgets the long delays of a congested tree, which would slow its repair now that the load is over.
    pub(crate) fn on_supplier_ended(&mut self, cx: &Env<'_>) {
        let initial = DelayEstimator::new(cx.config.broadcast.graft_timeout);
        let long = self.eager_delays.iter_mut().filter(|it| it.timeout() > initial.timeout());
        long.for_each(|delay| *delay = initial);
    }

    /// Shortens the wait for a neighbor's replies, because they may have been lost with a lane.
    pub(crate) fn on_replies_lost(&mut self, cx: &Env<'_>, node: NodeId) {
        let soon = cx.now + cx.config.broadcast.max_graft_timeout;
        for origin in self.missing.origins() {
            let Some(gap) = self.missing.get_mut(origin) else { continue };
            if let Some(fetch) = gap.fetch.as_mut().filter(|fetch| fetch.source == node) {
                fetch.in_transit_until = fetch.in_transit_until.min(soon);
                self.missing.set_due_by(origin, soon);
            }
        }
    }

    /// Requests at once the messages that the parent in a tree would have delivered.
    pub(crate) fn on_parent_lost(&mut self, cx: &Env<'_>, trees: &Trees, id: TreeId) {
        for origin in self.missing.origins() {
            let (tree, _) = self.tree_of_offers(trees, origin);
            if tree == id
                && let Some(gap) = self.missing.get_mut(origin)
            {
                let last = gap.last_offered();
                gap.wait.iter_mut().for_each(|wait| wait.last = last);
                gap.expedite(None, cx.now);
                self.missing.set_due_by(origin, cx.now);
            }
        }
    }

    /// The tree along which an origin's missing messages travel.
    fn tree_of_offers<'a>(&mut self, trees: &'a Trees, origin: Instance) -> (TreeId, &'a Tree) {
        let offers = self.missing.get_mut(origin).into_iter().flat_map(|gap| &gap.offers);
        let own = offers.filter_map(|offer| offer.route).map(|(_, own)| own).max();
        trees.resolve(own.unwrap_or(true), origin)
    }

    /// Frees the memory for recognizing spurious GRAFTs.
    pub(crate) fn on_idle(&mut self) {
        self.recent = Recent::default();
    }

    pub(crate) fn start_incarnation(&mut self) {
        self.missing = Missing::default();
        self.recent = Recent::default();
        self.sources.values_mut().for_each(|source| source.offers = 0);
    }
}

impl Hash for Repair {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.missing, &self.sources, &self.eager_delays).hash(state);
    }
}
