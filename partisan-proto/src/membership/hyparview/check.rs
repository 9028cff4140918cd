//! Checks of whether the nodes in the passive view are alive.
//!
//! In the paper, dead nodes leave the passive views as shuffles bring others. That takes long, and
//! in a cluster not much larger than a view it never ends: a node with room takes in dead nodes
//! that others still name.
//!
//! Here a node schedules checks when it loses a neighbor that did not leave, or cannot reach a
//! node, since other nodes may be dead too. Each shuffle begins two checks. If a session begins,
//! the node is alive, and the session soon ends. A node that cannot be reached leaves the passive
//! view, and the next check begins at once. While checks are due, this node tells others only of
//! nodes that it found alive. The checks end when as many nodes in a row were alive as
//! [`checks`](crate::config::HyParViewConfig::checks) says, or when every node was checked.
//!
//! A cluster in which no node fails sends nothing for this. A loss costs each neighbor a handshake
//! for each node that it finds alive, at most two per shuffle, and a dial for each dead node.
//!
//! Checks also find isolated nodes: a node that has lost all nodes it knew takes in any node that
//! connects to it.
//!
//! A memory of the dead would need fewer dials, but would delay the reunion of parts that took each
//! other for dead.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::Hash;

use super::HyParView;
use super::passive::Known;
use super::peers::Purpose;
use crate::interface::{Context, DialError};
use crate::types::{CloseReason, NodeId, OpenError, Refusal};
use crate::wire::Introduction;

/// How many checks a shuffle begins. With only one, small clusters would need twice the time to
/// forget dead nodes; the number of checks is the same.
const CHECKS_PER_SHUFFLE: usize = 2;

/// Checks that are due.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Checks {
    /// How many checks in a row found the node alive.
    row: usize,
    /// The nodes found alive, the latest last; at most as many as the passive view holds.
    alive: Vec<NodeId>,
}

impl HyParView {
    /// Schedules checks: a node was lost or cannot be reached, and the same may hold for others.
    pub(super) fn schedule_checks(&mut self) {
        if self.config.checks > 0 {
            self.checks.get_or_insert_with(Box::default).row = 0;
        }
    }

    /// Begins the checks of a shuffle.
    pub(super) fn check_some(&mut self, cx: &mut Context<'_>) {
        (0..CHECKS_PER_SHUFFLE).for_each(|_| self.check(cx));
    }

    /// Begins a check, if checks are due and not too many are under way. Suspects are checked
    /// first.
    pub(super) fn check(&mut self, cx: &mut Context<'_>) {
        let under_way = self.peers.in_pursuit(Purpose::Check);
        let busy = under_way >= self.config.parallel_requests;
        let Some(checks) = self.checks.as_ref().filter(|_| !busy && !cx.me.stopping) else {
            return;
        };
        let eligible = |known: &Known| {
            self.peers.get(known.node).is_none() && !checks.alive.contains(&known.node)
        };
        let suspect = self.passive.suspects().find(|known| eligible(known));
        let picked = suspect.or_else(|| self.passive.pick(&mut self.random, eligible)).cloned();
        match picked {
            Some(known) => self.seek(cx, known, Purpose::Check),
            None if under_way == 0 => self.checks = None,
            None => {}
        }
    }

    /// A sample of the passive view to tell other nodes. While checks are due, it names only nodes
    /// found alive. Otherwise dead nodes would spread faster than the checks find them.
    pub(super) fn sample_reserve(&mut self, count: usize) -> Vec<Introduction> {
        let checks = self.checks.as_ref();
        let sound = |known: &Known| checks.is_none_or(|checks| checks.alive.contains(&known.node));
        let some = self.passive.sample(&mut self.random, count, sound);
        some.into_iter().map(Known::introduction).collect()
    }

    /// There is a session with a checked node, so it is alive. Nothing else is asked of it.
    pub(super) fn on_found_alive(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get(node) {
            let known = peer.introduction().into();
            self.reserve(known);
            self.passive.trust(node);
        }
        self.drain(cx, node);
        let Some(checks) = &mut self.checks else {
            return;
        };
        checks.row += 1;
        if checks.alive.len() >= self.config.passive_size {
            checks.alive.remove(0);
        }
        checks.alive.push(node);
        if checks.row >= self.config.checks {
            self.checks = None;
        }
    }
}

/// Whether the failure of a dial does not mean that the dialed node is gone. Either the node
/// answered and refuses this node, perhaps only for now, or this node cannot dial any node.
pub(super) const fn is_inconclusive(error: DialError) -> bool {
    match error {
        // The node is not at this address, or will stop soon.
        DialError::Closed(CloseReason::Refused(
            Refusal::UnexpectedPeer | Refusal::SelfConnection | Refusal::Stopping,
        )) => false,
        DialError::Closed(CloseReason::Refused(_)) | DialError::Open(OpenError::System) => true,
        DialError::Open(_) | DialError::Closed(_) => false,
    }
}
