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
//!
//! # The machine
//!
//! - **State:** whether checks are scheduled, and which nodes they have found alive.
//! - **Inputs:** failures, and successful checks.
//! - **Outputs:** which node to check next, and which nodes may be advertised.
//! - **Invariant:** at most `parallel_requests` checks are in progress.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::passive::{KnownNode, PassiveView};
use super::peers::{Peers, Purpose};
use crate::config::HyParViewConfig;
use crate::interface::DialError;
use crate::types::{CloseReason, NodeId, OpenError, Random, Refusal};

/// The liveness checks of the passive view.
#[derive(Debug, Default, Hash)]
pub(super) struct Checks {
    /// `None` while no checks are scheduled.
    progress: Option<Box<Progress>>,
}

#[derive(Debug, Default, Hash)]
struct Progress {
    /// How many consecutive checks have succeeded.
    consecutive_alive: usize,
    /// The nodes found alive, oldest first. Bounded by the size of the passive view.
    alive: Vec<NodeId>,
}

impl Checks {
    /// Schedules checks after a node was lost or unreachable, because others may be dead too.
    pub(super) fn schedule(&mut self, config: &HyParViewConfig) {
        if config.checks > 0 {
            self.progress.get_or_insert_with(Box::default).consecutive_alive = 0;
        }
    }

    #[cfg(test)]
    pub(super) const fn is_scheduled(&self) -> bool {
        self.progress.is_some()
    }

    /// Picks the node to check now, if a check is due. Suspected nodes come first.
    pub(super) fn pick(
        &mut self,
        config: &HyParViewConfig,
        peers: &Peers,
        passive: &PassiveView,
        random: &mut Random,
    ) -> Option<KnownNode> {
        let progress = self.progress.as_ref()?;
        let pending = peers.count_pending(Purpose::Check);
        if pending >= config.parallel_requests {
            return None;
        }

        let eligible = |known: &KnownNode| {
            peers.get(known.node).is_none() && !progress.alive.contains(&known.node)
        };
        let suspect = passive.suspects().find(|known| eligible(known));
        let picked = suspect.or_else(|| passive.pick(random, eligible)).cloned();

        if picked.is_none() && pending == 0 {
            // Every node has been checked.
            self.progress = None;
        }
        picked
    }

    /// Records a successful check.
    pub(super) fn on_alive(&mut self, config: &HyParViewConfig, node: NodeId) {
        let Some(progress) = &mut self.progress else { return };
        if progress.alive.len() >= config.passive_size {
            progress.alive.remove(0);
        }
        progress.alive.push(node);

        progress.consecutive_alive += 1;
        if progress.consecutive_alive >= config.checks {
            self.progress = None;
        }
    }

    /// Whether a passive node may be advertised. While checks are scheduled, it must have been found
    /// alive, because dead nodes would otherwise spread faster than checks remove them.
    pub(super) fn can_advertise(&self, node: NodeId) -> bool {
        self.progress.as_ref().is_none_or(|progress| progress.alive.contains(&node))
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

#[cfg(test)]
mod tests {
    use super::super::testing::id;
    use super::*;

    #[test]
    fn unchecked_nodes_are_advertised_only_after_enough_consecutive_successes() {
        let config = HyParViewConfig { checks: 2, ..HyParViewConfig::default() };
        let mut checks = Checks::default();
        checks.schedule(&config);
        checks.on_alive(&config, id(1));

        // Another failure restarts the count.
        checks.schedule(&config);
        checks.on_alive(&config, id(2));
        assert!(checks.can_advertise(id(1)));
        assert!(!checks.can_advertise(id(9)));

        checks.on_alive(&config, id(3));
        assert!(checks.can_advertise(id(9)));
    }
}
