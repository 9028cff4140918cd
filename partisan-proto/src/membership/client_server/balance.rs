//! Rebalancing: a client gradually moves to the servers that it ranks highest, so that new and
//! restarted servers get their share of clients.
//!
//! A move is make-before-break. The client first connects to the better server as a *spare*, and
//! releases its worst server in a later round, once all lanes are open. The released session
//! continues as a [session on demand](crate::config::OnDemandConfig), which closes only when both
//! sides agree. No message is lost, and the application can still reach that server. If sessions on
//! demand are disabled, the client does not rebalance.

use alloc::vec::Vec;

use super::{ClientServer, Role};
use crate::interface::{Context, Step};
use crate::types::log::debug;
use crate::types::{Duration, Instant, NodeId};
use crate::wire::FEATURE_ON_DEMAND;

/// The minimum and maximum interval between two moves. The jitter keeps all clients from dialing a
/// new server at once.
const MIN_INTERVAL: Duration = Duration::from_secs(30);
const MAX_INTERVAL: Duration = Duration::from_secs(90);

/// The rebalancing state of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Moves {
    /// When the client next checks for a better server.
    next_check: Option<Instant>,
    /// The better server that is being dialed, until it has synced or failed.
    target: Option<NodeId>,
    /// The number of extra servers that moves have added and that are yet to be offset by a
    /// release.
    spares: usize,
}

impl Moves {
    /// Handles a completed sync with a server. Returns whether it is the target of a move.
    pub(super) fn on_synced(&mut self, server: NodeId, lacks_server: bool) -> bool {
        let is_target = self.target.take_if(|target| *target == server).is_some();
        self.spares += usize::from(is_target && !lacks_server);
        is_target
    }

    /// Handles a failed dial or a closed session.
    pub(super) fn on_lost(&mut self, server: NodeId, was_kept: bool) {
        self.target.take_if(|target| *target == server);
        self.spares = self.spares.saturating_sub(usize::from(was_kept));
    }
}

impl ClientServer {
    /// Releases the servers that better ones have replaced, and dials a better one if a check is
    /// due.
    pub(super) fn rebalance(&mut self, cx: &mut Context<'_>) {
        if self.role != Role::Client || !cx.config.on_demand.enabled {
            return;
        }

        let mut attached_servers: Vec<NodeId> = self.attached_servers.iter().copied().collect();
        attached_servers.sort_unstable_by_key(|node| self.rank(*node));
        let (chosen, replaced) =
            attached_servers.split_at(attached_servers.len().saturating_sub(self.moves.spares));
        // Make before break: release the worst servers only once all lanes to the others are open.
        if chosen.iter().all(|node| cx.routes.peer(*node).is_some_and(|peer| peer.is_full())) {
            replaced.iter().for_each(|node| cx.on_demand(Step::Replaced(*node)));
        }

        if self.moves.next_check.is_some_and(|at| cx.now < at) {
            return;
        }
        let interval = MIN_INTERVAL + self.random.up_to(MAX_INTERVAL - MIN_INTERVAL);
        let is_first = self.moves.next_check.replace(cx.now + interval).is_none();
        // The first call only schedules a check. A move in progress or a missing server blocks one.
        if is_first || self.moves.target.is_some() || chosen.len() < self.config.servers {
            return;
        }

        // The old session must be able to continue on demand, so that no message is lost.
        let worst = chosen.last().filter(|node| cx.routes.has_feature(**node, FEATURE_ON_DEMAND));
        let Some(worst) = worst else { return };
        let is_better =
            |node: &NodeId| self.up.contains(node) && self.rank(*node) < self.rank(*worst);
        let (ready, _) = self.candidates(cx.now);
        if let Some(better) = ready.into_iter().find(is_better) {
            debug!(cx, "server chosen", peer = better, replaces = *worst, reason = "rebalancing");
            self.moves.target = Some(better);
            self.dial(cx, better);
        }
    }
}
