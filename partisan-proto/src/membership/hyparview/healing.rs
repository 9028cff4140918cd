//! Recovery from mass failures and network partitions, beyond the paper's repair.
//!
//! Liveness checks remove dead nodes from the passive view (see `check`). A *merge* links this node
//! to one that may be in another component of the overlay, even if both active views are full. That
//! node is one of these:
//!
//! - A node that was unreachable, and is dialed again periodically.
//! - A passive node, if this node and its neighbors seem to be a disconnected clique.
//! - The node that an anonymous dial has reached (see `anonymous_dial`).

use super::HyParView;
use super::passive::KnownNode;
use super::peers::Purpose;
use crate::interface::{ContactId, Context, Timer};
use crate::types::{Instant, NodeId};

/// How many checks each shuffle starts. With only one, small clusters would take twice as long to
/// remove dead nodes, for the same total number of checks.
const CHECKS_PER_SHUFFLE: usize = 2;
/// If the overlay extends beyond a node's neighbors, a shuffle from a non-neighbor is expected
/// within this many shuffle intervals.
const CLIQUE_TIMEOUT_SHUFFLES: u32 = 6;
/// The minimum time between two merges that evict a neighbor, in healing intervals. The failure of a
/// neighbor ends that wait.
const MERGE_COOLDOWN: u32 = 20;

impl HyParView {
    /// Starts the checks that accompany one shuffle.
    pub(super) fn start_checks(&mut self, cx: &mut Context<'_>) {
        (0..CHECKS_PER_SHUFFLE).for_each(|_| self.check(cx));
    }

    /// Starts one check, if checks are scheduled and fewer than `parallel_requests` are in
    /// progress. Suspected nodes are checked first.
    pub(super) fn check(&mut self, cx: &mut Context<'_>) {
        if !cx.me.stopping
            && let Some(known) =
                self.checks.pick(&self.config, &self.peers, &self.passive, &mut self.random)
        {
            self.connect_for(cx, known, Purpose::Check);
        }
    }

    /// Completes a check: a session was established, so the node is alive. No request is sent.
    pub(super) fn on_found_alive(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get(node) {
            let known = peer.to_known();
            self.add_to_passive(known);
            self.passive.clear_suspicion(node);
        }
        self.peers.drain(cx, node);
        self.checks.on_alive(&self.config, node);
    }

    /// Runs [`Timer::Reconcile`] while any node is unreachable.
    pub(super) fn update_healing_timer(&mut self, cx: &mut Context<'_>) {
        if self.address_book.unreachable_count() == 0 {
            cx.timers.cancel(Timer::Reconcile);
        } else if cx.timers.due(Timer::Reconcile).is_none() {
            let interval = self.config.healing_interval;
            cx.set_timer(Timer::Reconcile, interval / 2 + self.random.up_to(interval));
        }
    }

    /// Handles [`Timer::Reconcile`]: dials an unreachable node, in case a partition has healed.
    pub(super) fn on_reconcile_timer(&mut self, cx: &mut Context<'_>) {
        if let Some(known) = self.address_book.take_unreachable(&mut self.random) {
            match self.peers.can_request(known.node) {
                true => self.connect_for(cx, known, Purpose::Merge),
                false => self.address_book.insert(known),
            }
        }
    }

    /// Whether this node may evict a neighbor to link to a formerly unreachable node. This is
    /// rate-limited, because all nodes behind a partition become reachable together, and one link
    /// is enough to merge the two sides.
    pub(super) fn can_merge(&self, now: Instant) -> bool {
        let pause = self.config.healing_interval.saturating_mul(MERGE_COOLDOWN);
        self.last_merge.is_none_or(|last| now.since(last) >= pause)
    }

    /// If this node is in a disconnected clique, sends a merge request to a random passive node.
    pub(super) fn merge_if_in_clique(&mut self, cx: &mut Context<'_>) {
        if self.is_in_disconnected_clique(cx.now) && self.can_merge(cx.now) {
            let eligible = |known: &KnownNode| self.peers.can_request(known.node);
            if let Some(known) = self.passive.pick(&mut self.random, eligible).cloned() {
                self.connect_for(cx, known, Purpose::Merge);
            }
        }
    }

    /// Whether the active view is full but no shuffle from a non-neighbor has arrived for a long
    /// time. This node and its neighbors then probably form a clique that is cut off from the rest.
    fn is_in_disconnected_clique(&self, now: Instant) -> bool {
        let timeout = self.config.shuffle_interval.saturating_mul(CLIQUE_TIMEOUT_SHUFFLES);
        self.peers.is_view_full() && now.since(self.last_non_neighbor_shuffle) >= timeout
    }

    /// Dials this node's previous address anonymously, if it has moved and has no neighbor yet.
    pub(super) fn dial_former_address(&mut self, cx: &mut Context<'_>) {
        if let Some(addresses) = self.former.addresses() {
            self.anonymous_dials.dial(cx, self.me, addresses);
        }
    }

    /// Handles an anonymous dial that has established a session with `node`.
    pub(super) fn on_anonymous_dial_connected(
        &mut self,
        cx: &mut Context<'_>,
        contact: ContactId,
        node: NodeId,
    ) {
        let expected = self.anonymous_dials.end(contact);
        if let Some(expected) = expected.filter(|expected| *expected != node) {
            // The expected node's address is stale, because another node listens there.
            self.address_book.remove(expected);
        }
        if self.peers.is_idle(node) {
            self.on_session_ready(cx, node, Purpose::Merge);
        }
    }
}
