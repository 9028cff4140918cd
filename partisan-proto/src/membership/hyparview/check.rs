//! Liveness checks, which remove dead nodes from the passive view.
//!
//! In the paper, dead nodes leave the passive views only as shuffles replace them. That is slow,
//! and in a cluster not much larger than a view it never completes, because a node with free space
//! keeps adding the dead nodes that others still advertise.
//!
//! Here a node schedules checks when it loses a neighbor unexpectedly or fails to reach a node,
//! because other nodes may have died too. Each shuffle then starts two checks. A check dials a node
//! of the passive view:
//!
//! - If a session is established, the node is alive, and the session is closed soon afterward.
//! - If the node is unreachable, it leaves the passive view and the next check starts immediately.
//!
//! While checks are scheduled, this node advertises only passive nodes that it has found alive. The
//! checks stop after [`checks`](crate::config::HyParViewConfig::checks) consecutive successes, or
//! when every node has been checked.
//!
//! Checks cause no traffic unless a node fails. After a failure, each neighbor of the failed node
//! pays one handshake per live node (at most two per shuffle) and one dial per dead node.
//!
//! Checks also rescue isolated nodes, because a node that has lost all nodes it knew adds any node
//! that connects to it to its passive view.
//!
//! A blocklist of dead nodes would save dials, but it would delay recovery from a network
//! partition, in which each side considers the other dead.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::Hash;

use super::HyParView;
use super::passive::KnownNode;
use super::peers::Purpose;
use crate::interface::{Context, DialError};
use crate::types::{CloseReason, NodeId, OpenError, Refusal};
use crate::wire::Introduction;

/// How many checks each shuffle starts. With only one, small clusters would take twice as long to
/// remove dead nodes, for the same total number of checks.
const CHECKS_PER_SHUFFLE: usize = 2;

/// The progress of the scheduled liveness checks.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Checks {
    /// How many consecutive checks have succeeded.
    consecutive_alive: usize,
    /// The nodes found alive, oldest first. Bounded by the size of the passive view.
    alive: Vec<NodeId>,
}

impl HyParView {
    /// Schedules checks after a node was lost or unreachable, because others may be dead too.
    pub(super) fn schedule_checks(&mut self) {
        if self.config.checks > 0 {
            self.checks.get_or_insert_with(Box::default).consecutive_alive = 0;
        }
    }

    /// Starts the checks that accompany one shuffle.
    pub(super) fn start_checks(&mut self, cx: &mut Context<'_>) {
        (0..CHECKS_PER_SHUFFLE).for_each(|_| self.check(cx));
    }

    /// Starts one check, if checks are scheduled and fewer than `parallel_requests` are in
    /// progress. Suspected nodes are checked first.
    pub(super) fn check(&mut self, cx: &mut Context<'_>) {
        let in_progress = self.peers.count_pending(Purpose::Check);
        let busy = in_progress >= self.config.parallel_requests;
        let Some(checks) = self.checks.as_ref().filter(|_| !busy && !cx.me.stopping) else {
            return;
        };
        let eligible = |known: &KnownNode| {
            self.peers.get(known.node).is_none() && !checks.alive.contains(&known.node)
        };
        let suspect = self.passive.suspects().find(|known| eligible(known));
        let picked = suspect.or_else(|| self.passive.pick(&mut self.random, eligible)).cloned();
        match picked {
            Some(known) => self.connect_for(cx, known, Purpose::Check),
            // Every node has been checked.
            None if in_progress == 0 => self.checks = None,
            None => {}
        }
    }

    /// Samples the passive view for other nodes. While checks are scheduled, the sample has only
    /// nodes found alive, because dead nodes would otherwise spread faster than checks remove them.
    pub(super) fn sample_passive(&mut self, count: usize) -> Vec<Introduction> {
        let checks = self.checks.as_ref();
        let is_verified =
            |known: &KnownNode| checks.is_none_or(|checks| checks.alive.contains(&known.node));
        let some = self.passive.sample(&mut self.random, count, is_verified);
        some.into_iter().map(KnownNode::introduction).collect()
    }

    /// Completes a check: a session was established, so the node is alive. No request is sent.
    pub(super) fn on_found_alive(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get(node) {
            let known = peer.introduction().into();
            self.add_to_passive(known);
            self.passive.clear_suspicion(node);
        }
        self.drain(cx, node);
        let Some(checks) = &mut self.checks else {
            return;
        };
        checks.consecutive_alive += 1;
        if checks.alive.len() >= self.config.passive_size {
            checks.alive.remove(0);
        }
        checks.alive.push(node);
        if checks.consecutive_alive >= self.config.checks {
            self.checks = None;
        }
    }
}

/// Whether a failed dial leaves open if the node is alive. That is so if the node responded with a
/// rejection, which may be temporary, or if a local error prevents all dials.
pub(super) const fn is_inconclusive(error: DialError) -> bool {
    match error {
        // The node is no longer at this address, or is shutting down.
        DialError::Closed(CloseReason::Refused(
            Refusal::UnexpectedPeer | Refusal::SelfConnection | Refusal::Stopping,
        )) => false,
        DialError::Closed(CloseReason::Refused(_)) | DialError::Open(OpenError::System) => true,
        DialError::Open(_) | DialError::Closed(_) => false,
    }
}
