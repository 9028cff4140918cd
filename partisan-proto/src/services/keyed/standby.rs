//! Keeps a host that may not last from taking shards, as long as a ready host can have them.
//!
//! The shards of a crashed host are unavailable until their leases expire. So a host stays on
//! *standby* while it is not ready, for one of two reasons:
//!
//! - Its application is still starting, and may fail to.
//! - It is in a crash loop. A node does not remember its crashes, so its peers count them, and put it
//!   on *probation*.
//!
//! If no ready host exists, as in a cold start, all hosts take shards. They keep them when one
//! becomes ready, because the others are about to follow.

use alloc::boxed::Box;
use core::fmt;

use super::agenda::Alarm;
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Incarnation, Instant, NodeId, ProcessId};

/// A node that has run for this long is not in a crash loop.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// How many short runs in a row make a crash loop.
const MAX_SHORT_RUNS: u32 = 2;
/// How long after its first session a host that is not ready waits to discover a ready one.
const DISCOVERY_TIME: Duration = Duration::from_secs(1);
/// How often a host on standby checks whether it is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Decides whether this node offers itself as a host.
#[derive(Default)]
pub(super) struct Standby {
    /// Tells whether the application has started. `None` once it has.
    has_started: Option<Box<dyn Fn() -> bool + Send>>,
    probation_ends: Option<Instant>,
    first_session_at: Option<Instant>,
    is_hosting: bool,
    alarm: Alarm,
}

/// The nodes that have started within [`STABLE_AFTER`], and have not begun a graceful shutdown.
#[derive(Debug, Default)]
pub(super) struct RecentStarts(OrderedMap<NodeId, Run>);

/// One incarnation of a peer, as this node has seen it.
#[derive(Debug)]
struct Run {
    birth: Incarnation,
    first_seen: Instant,
    /// How many short runs came directly before this one.
    short_runs: u32,
}

impl Standby {
    pub(super) fn until(has_started: Box<dyn Fn() -> bool + Send>) -> Self {
        Self { has_started: Some(has_started), ..Self::default() }
    }

    pub(super) fn on_node_up(&mut self, now: Instant) {
        self.first_session_at.get_or_insert(now);
    }

    /// Begins the probation. Every peer reports the crash loop, but only the first report counts.
    pub(super) fn on_probation(&mut self, now: Instant) {
        if self.probation_ends.is_none() {
            self.probation_ends = Some(now + STABLE_AFTER);
            self.is_hosting = false;
        }
    }

    pub(super) fn is_ready(&self, now: Instant) -> bool {
        self.has_started.is_none() && self.probation_ends.is_none_or(|end| end <= now)
    }

    /// Whether this node should take shards: it is ready, or it has had time to find a ready host
    /// and knows none. Once true, that holds until a probation begins. While false, sets a timer to
    /// check again.
    pub(super) fn can_host(
        &mut self,
        cx: &mut ActorContext<'_>,
        has_ready_host: impl FnOnce() -> bool,
    ) -> bool {
        let now = cx.now();
        self.has_started.take_if(|has_started| has_started());
        let knows_hosts =
            self.first_session_at.is_none_or(|at| now.since(at) >= cx.rtt().dial(DISCOVERY_TIME));
        self.is_hosting =
            self.is_hosting || self.is_ready(now) || (knows_hosts && !has_ready_host());
        if !self.is_hosting {
            self.alarm.is_due(cx, now + POLL_INTERVAL);
        }
        self.is_hosting
    }
}

impl fmt::Debug for Standby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Standby").field("is_hosting", &self.is_hosting).finish_non_exhaustive()
    }
}

impl RecentStarts {
    /// Records that a router has appeared. Returns whether its node is in a crash loop.
    pub(super) fn on_router(&mut self, now: Instant, router: ProcessId) -> bool {
        self.0.retain(|_, run| now.since(run.first_seen) < STABLE_AFTER);
        let new = |short_runs| Run { birth: router.birth, first_seen: now, short_runs };
        let run = self.0.entry(router.node).or_insert_with(|| new(0));
        if run.birth != router.birth {
            *run = new(run.short_runs.saturating_add(1));
        }
        run.short_runs >= MAX_SHORT_RUNS
    }

    /// Forgets a node's short runs, because a deliberate restart is no crash.
    pub(super) fn on_graceful_shutdown(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Serial;

    #[test]
    fn only_consecutive_short_runs_that_crash_are_a_crash_loop() {
        let node = NodeId::from_u64(2);
        let mut starts = RecentStarts::default();
        let start = |starts: &mut RecentStarts, second: u64| {
            let router = ProcessId { node, birth: Incarnation(second), serial: Serial(3) };
            starts.on_router(Instant::ZERO + Duration::from_secs(second), router)
        };
        // A new router starts at each of these seconds. The repeated 0 is the same router.
        let verdicts = [0, 0, 20, 40, 60, 90, 95].map(|second| start(&mut starts, second));
        assert_eq!(verdicts, [false, false, false, true, true, false, false]);
        starts.on_graceful_shutdown(node);
        assert!(!start(&mut starts, 96));
    }
}
