//! What a shard does differently when its node stops or leaves.
//!
//! Its servers may need the node's other processes for their final writes, and those must be saved before a service
//! manager kills the program. So a slow server keeps its shard serving only briefly, and only if that has calls.

use super::stops::Purpose;
use super::{Phase, Shard, Task};
use crate::processes::ActorContext;
use crate::processes::host::Handover;
use crate::services::keyed::STOP_TIMEOUT;
use crate::services::keyed::moving::Move;
use crate::services::keyed::slot::{Slot, State};
use crate::types::{Duration, ExitReason, Instant};

/// For how long a shard with a slow server keeps serving its other keys.
const BLOCKED_SERVING_TIME: Duration = Duration::from_secs(5);
/// A router that has not asked again for this long has no caller left. It retries at least every 200 ms.
const MAX_RETRY_GAP: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) struct Shutdown {
    pub(super) began: Instant,
    /// When the shard stops serving at the latest, and when it kills its servers.
    serves_until: Instant,
    pub(super) deadline: Instant,
    /// The first and the last time in a row that it refused a router, since it last began to drain.
    refused: Option<(Instant, Instant)>,
    /// Until when the node must keep its other processes running. `None` once it was told to go on.
    needs_node_until: Option<Instant>,
}

impl Shutdown {
    /// Since when callers have been waiting for the shard, if any still do.
    fn awaited_since(&self, now: Instant) -> Option<Instant> {
        self.refused.filter(|(_, last)| now < *last + MAX_RETRY_GAP).map(|(first, _)| first)
    }
}

impl Shard {
    pub(super) fn shutdown_deadline(&self) -> Option<Instant> {
        self.shutdown.map(|shutdown| shutdown.deadline)
    }

    /// Hands the shard over within the node's limits, because that stops or leaves.
    pub(super) fn shut_down(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        // The node and the router may both ask for this, in either order. The node's reason takes precedence.
        if self.exit_reason != ExitReason::Shutdown {
            self.exit_reason = reason;
        }
        if self.shutdown.is_some() {
            return;
        }

        let now = cx.now();
        let limits = self.kind.options.handover_limits(cx.handover_limits());
        let serves_until = now + limits.wait.saturating_sub(STOP_TIMEOUT);
        let deadline = now + limits.kill;
        let needs_node_until = (!self.servers.is_empty()).then_some(now);
        self.shutdown =
            Some(Shutdown { began: now, serves_until, deadline, refused: None, needs_node_until });
        self.kind.admission.set_shutdown_time(limits.wait);
        if needs_node_until.is_some() {
            Handover::Serving(true).tell(cx);
        }

        // The deadline replaces the limits of the servers that are late already.
        for serial in self.servers_where(|slot| slot.state == State::Late) {
            self.set_server_timer(serial, deadline);
        }
        if self.phase != Phase::Serving || serves_until == now {
            return self.drain(cx);
        }

        self.agenda.add(serves_until, Task::Drain);
        self.moving.get_or_insert_with(|| Move::new(now, None));
        self.continue_hand_over(cx);
    }

    /// Decides whether the shard waits for a busy server, and if so saves the idle ones meanwhile.
    pub(super) fn can_wait_for_work(&mut self, cx: &mut ActorContext<'_>) -> bool {
        let Some(Shutdown { began, .. }) = self.shutdown else { return true };
        let time = if self.asked_at > began { BLOCKED_SERVING_TIME } else { STOP_TIMEOUT };
        if cx.now() >= began + time {
            return false;
        }

        let is_idle = |slot: &Slot| {
            slot.state == State::Running
                && slot.ticket.is_none()
                && slot.activity.busy_since().is_none()
        };
        for serial in self.servers_where(is_idle) {
            self.request_stop(cx, serial, Purpose::Evict);
        }
        true
    }

    /// Records the start of a drain. The servers that it stops get a grace period in which the node still runs.
    pub(super) fn on_closing(&mut self, now: Instant) {
        let Some(shutdown) = &mut self.shutdown else { return };
        let is_fresh =
            |slot: &Slot| slot.activity.busy_since().is_none_or(|since| now < since + STOP_TIMEOUT);
        let grace = if self.servers.values().any(is_fresh) { STOP_TIMEOUT } else { Duration::ZERO };
        shutdown.refused = None;
        shutdown.needs_node_until = shutdown.needs_node_until.map(|_| now + grace);
        self.agenda.add(now + grace, Task::CheckDrain);
    }

    pub(super) fn on_refused(&mut self, now: Instant) {
        if let Some(shutdown) = &mut self.shutdown {
            shutdown.refused = Some((shutdown.awaited_since(now).unwrap_or(now), now));
        }
    }

    /// Runs while a drain outlasts its grace period. If callers wait, the shard serves again, or kills the servers that
    /// block it. Otherwise it lets the node go on.
    pub(super) fn check_drain(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        let Some(shutdown) = self.shutdown.filter(|_| self.phase == Phase::Draining) else {
            return;
        };
        let awaited_since =
            shutdown.awaited_since(now).filter(|_| !self.kind.options.has_explicit_grace);
        let can_serve = now < shutdown.serves_until.min(shutdown.began + BLOCKED_SERVING_TIME);
        if awaited_since.is_some()
            && can_serve
            && shutdown.needs_node_until.is_some()
            && self.reopen(cx)
        {
            return;
        }

        if shutdown.needs_node_until.is_some_and(|at| now >= at) {
            self.shutdown = Some(Shutdown { needs_node_until: None, ..shutdown });
            Handover::Serving(false).tell(cx);
        }
        // The callers' default timeout is 5 s. A final write that has only begun with this drain gets more time.
        if awaited_since.is_some_and(|at| now >= at + STOP_TIMEOUT) && !self.kind.counts.is_alone()
        {
            let max_busy =
                STOP_TIMEOUT + shutdown.serves_until.since(shutdown.began).min(STOP_TIMEOUT);
            let is_blocking = |slot: &Slot| {
                matches!(slot.state, State::Stopping | State::Late)
                    && slot.activity.busy_since().is_some_and(|since| now >= since + max_busy)
            };
            let blocking = self.servers_where(is_blocking);
            if !blocking.is_empty() {
                Handover::Killed(blocking.len() + 1).tell(cx);
            }
            blocking.into_iter().for_each(|serial| self.abort(cx, serial));
        }
        self.agenda.add(now + CHECK_INTERVAL, Task::CheckDrain);
    }
}
