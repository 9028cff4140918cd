//! Keeps a host that may not last from taking shards, as long as a ready host can have them.
//!
//! The shards of a crashed host are unavailable until their leases expire. So a host stays on
//! *standby* while it is not ready, for one of three reasons:
//!
//! - Its application is still starting, and may fail to.
//! - It is in a crash loop. A node does not remember its crashes, so its peers count them, and put it
//!   on *probation*.
//! - Its network is unreliable: a check or a newly acquired lease has failed soon after the host
//!   regained its quorum. It then puts itself on probation. A single outage begins none.
//!
//! If no ready host exists, as in a cold start, all hosts take shards. They keep them when one
//! becomes ready, because the others are about to follow. The same holds if many hosts keep losing
//! their quorum, because the fault is then probably at the voters.

use alloc::boxed::Box;
use core::fmt;

use super::agenda::Alarm;
use super::messages::Presence;
use crate::processes::ActorContext;
use crate::processes::overview::Role;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Incarnation, Instant, NodeId, ProcessId};

/// A node is stable once it has run, or has kept its quorum, for this long.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// How many short runs in a row make a crash loop.
const MAX_SHORT_RUNS: u32 = 2;
/// How long after its first session a host that is not ready waits to discover a ready one.
const DISCOVERY_TIME: Duration = Duration::from_secs(1);
/// A host that took shards during its probation keeps them if that ends within this time.
const MAX_LAG: Duration = Duration::from_secs(10);
/// How often a host on standby checks whether it is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Decides whether this node offers itself as a host.
#[derive(Default)]
pub(super) struct Standby {
    /// Tells whether the application has started. `None` once it has.
    has_started: Option<Box<dyn Fn() -> bool + Send>>,
    /// When the probation for a crash loop ends.
    probation_ends: Option<Instant>,
    quorum: QuorumHistory,
    first_session_at: Option<Instant>,
    is_hosting: bool,
    alarm: Alarm,
}

/// What a host remembers of the losses of its quorum.
#[derive(Debug, Default)]
struct QuorumHistory {
    /// The losses since the quorum was last stable. After the first, one failed check counts as a loss.
    losses: u32,
    /// When the quorum will count as stable. `None` while it is lost.
    stable_at: Option<Instant>,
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
    pub(super) fn on_crash_loop(&mut self, now: Instant) {
        if self.probation_ends.is_none() {
            self.probation_ends = Some(now + STABLE_AFTER);
            self.is_hosting = false;
        }
    }

    pub(super) fn is_quorum_stable(&self, now: Instant) -> bool {
        self.quorum.stable_at.is_some_and(|at| at <= now)
    }

    pub(super) fn on_quorum_lost(&mut self, now: Instant) {
        let was_stable = self.is_quorum_stable(now);
        self.quorum.stable_at = None;
        self.quorum.losses = if was_stable { 1 } else { self.quorum.losses.saturating_add(1) };
        self.is_hosting &= !self.quorum.is_unstable(now);
    }

    pub(super) fn on_quorum_reached(&mut self, now: Instant) {
        // After a rejoin, the quorum is reached anew without having been lost.
        if self.is_quorum_stable(now) {
            self.quorum.losses = 0;
        }
        self.quorum.stable_at = Some(now + STABLE_AFTER);
    }

    /// Records one failed check. It matters only soon after a loss, where waiting for a second failure
    /// would give the shards time to return.
    pub(super) fn on_check_failed(&mut self, now: Instant) {
        if self.quorum.losses > 0 && self.quorum.stable_at.is_some_and(|at| now < at) {
            self.on_quorum_lost(now);
            self.on_quorum_reached(now);
        }
    }

    pub(super) fn is_on_probation(&self, now: Instant) -> bool {
        self.is_in_crash_loop(now) || self.quorum.is_unstable(now)
    }

    pub(super) fn is_ready(&self, now: Instant) -> bool {
        self.has_started.is_none() && !self.is_on_probation(now)
    }

    /// Whether this node should take shards: it is ready, or it has had time to find ready hosts
    /// among the `routers`, and knows too few. Until it is ready, sets a timer to check again.
    pub(super) fn can_host<R: Iterator<Item = Presence>>(
        &mut self,
        cx: &mut ActorContext<'_>,
        routers: impl FnOnce() -> R,
    ) -> bool {
        let now = cx.now();
        self.has_started.take_if(|has_started| has_started());
        // A host with an unreliable network may have taken shards only because it saw no other.
        let is_far_from_stable = self.quorum.is_unstable(now + MAX_LAG);
        if self.is_ready(now) || (self.is_hosting && !is_far_from_stable) {
            self.is_hosting = true;
        } else {
            let discovery_time = cx.rtt().dial(DISCOVERY_TIME);
            let knows_hosts =
                self.first_session_at.is_none_or(|at| now.since(at) >= discovery_time);
            let me = cx.me();
            self.is_hosting =
                knows_hosts && self.is_needed(now, routers().filter(|it| it.router != me));
        }

        if !self.is_hosting || self.is_on_probation(now) {
            self.alarm.set(cx, now + POLL_INTERVAL);
        }
        self.is_hosting
    }

    fn is_in_crash_loop(&self, now: Instant) -> bool {
        self.probation_ends.is_some_and(|end| now < end)
    }

    /// Whether too few of the other routers are ready hosts. If only its quorum is at fault, this
    /// node stands by only while they outnumber those that are not ready, which they could not
    /// replace otherwise.
    fn is_needed(&self, now: Instant, others: impl Iterator<Item = Presence>) -> bool {
        let mut ready = 0;
        let mut not_ready = 0;
        for router in others {
            ready += usize::from(router.role == Role::Host && router.is_ready());
            not_ready += usize::from(!router.is_ready());
        }
        let may_crash = self.has_started.is_some() || self.is_in_crash_loop(now);
        ready == 0 || (!may_crash && ready <= not_ready)
    }
}

impl QuorumHistory {
    fn is_unstable(&self, now: Instant) -> bool {
        self.losses > 1 && self.stable_at.is_none_or(|at| now < at)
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
    use crate::processes::testing::process;
    use crate::types::Serial;

    /// A host that reaches its quorum at the first of these seconds, loses it at the next, and so on.
    fn after_changes(seconds: &[u64]) -> Standby {
        let mut standby = Standby::default();
        for (index, second) in seconds.iter().enumerate() {
            match index % 2 {
                0 => standby.on_quorum_reached(Instant::from_secs(*second)),
                _ => standby.on_quorum_lost(Instant::from_secs(*second)),
            }
        }
        standby
    }

    #[test]
    fn only_a_quorum_that_is_lost_again_soon_begins_a_probation() {
        let is_on_probation =
            |changes, at| after_changes(changes).is_on_probation(Instant::from_secs(at));

        // "Soon" is less than 30 s after a recovery. The probation ends 30 s after the next one.
        assert!(!is_on_probation(&[0, 5, 200], 200));
        assert!(!is_on_probation(&[0, 5, 10, 40, 45], 45));
        assert!(is_on_probation(&[0, 5, 10, 39], 1_000), "it lasts while the quorum is lost");
        assert!(is_on_probation(&[0, 5, 10, 39, 45], 74));
        assert!(!is_on_probation(&[0, 5, 10, 39, 45], 75));
        assert!(is_on_probation(&[0, 5, 10, 39, 45, 70, 71], 100), "each loss renews it");
    }

    #[test]
    fn one_failed_check_counts_only_soon_after_a_loss() {
        let is_on_probation = |changes, failed_at| {
            let mut standby = after_changes(changes);
            standby.on_check_failed(Instant::from_secs(failed_at));
            standby.is_on_probation(Instant::from_secs(failed_at + 29))
        };

        assert!(is_on_probation(&[0, 5, 10, 15, 20], 49));
        assert!(!is_on_probation(&[0, 5, 10, 15, 20], 50));
        assert!(is_on_probation(&[0, 5, 10], 11));
        assert!(!is_on_probation(&[0, 5, 10], 40));
        assert!(!is_on_probation(&[0], 1), "a start is no loss");

        let mut rejoined = after_changes(&[0, 5, 10]);
        rejoined.on_quorum_reached(Instant::from_secs(100));
        rejoined.on_check_failed(Instant::from_secs(101));
        assert!(!rejoined.is_on_probation(Instant::from_secs(101)));
    }

    #[test]
    fn a_host_on_probation_takes_shards_unless_most_others_are_ready() {
        let standby = after_changes(&[0, 1, 2, 3, 4]);
        let is_needed = |readiness: &[bool]| {
            let others = readiness.iter().map(|is_ready| {
                let version = Presence::FIRST_VERSION * if *is_ready { 1 } else { 2 };
                Presence { router: process(2, 1), version, role: Role::Host }
            });
            standby.is_needed(Instant::from_secs(5), others)
        };

        assert!(is_needed(&[]) && is_needed(&[false]) && is_needed(&[true, false]));
        assert!(!is_needed(&[true]) && !is_needed(&[true, true, false]));
    }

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
