//! Kills the holders whose leases expired during a suspend, in which the monotonic clock stops.
//!
//! A renewal cannot repair such a lease. Its votes prove that the lease is free now, not that no other process
//! has held it meanwhile. The old holder would go on with stale state and a lower fencing token.

use super::{LeaseServer, State};
use crate::interface::LeaseLoss;
use crate::processes::{ActorContext, Order};

impl LeaseServer {
    /// Kills the holders whose deadline has passed by the wall clock. This must precede each round of renewals.
    pub(super) fn kill_lapsed_holders(&mut self, cx: &mut ActorContext<'_>) {
        let now = self.rounds.clock.now(cx);
        let options = self.rounds.options();
        while let Some((renewed, _)) = self.by_wall_time.first()
            && now.wall.saturating_sub(*renewed) >= options.kill_after()
            && let Some((_, name)) = self.by_wall_time.pop_first()
        {
            // If both clocks agree, the node's own deadline kills the holder and reports the true cause.
            if let Some(claim) = self.claims.get_mut(&name)
                && let State::Holder { renewed } = claim.state
                && now.has_jumped_since(renewed)
            {
                // The jump may be a clock adjustment instead. Keep the votes, in case a handler is still running.
                claim.state = State::Lost { until: renewed.monotonic + options.working_time() };
                Order::Kill(claim.process.serial, name, LeaseLoss::Suspended).give(cx);
            }
        }
    }
}
