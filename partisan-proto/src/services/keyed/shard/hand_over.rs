//! How a shard stops all its servers, for rebalancing or a shutdown.
//!
//! The next host cannot start any key of the shard until the last server here has exited. To keep that outage
//! short, shards take turns to use the limited number of concurrent stops, and each keeps serving until its turn.
//!
//! 1. For a move, the shard first *evicts* the servers that are not in use. It still serves, and
//!    starts an evicted key again if that is called.
//! 2. At its turn it waits for a moment without work: see [`Move`].
//! 3. It *drains*: it refuses all but nested requests, and stops the remaining servers.
//! 4. If that outlasts the default grace period, it serves its other keys again until those servers have ended.

use alloc::vec::Vec;

use super::stops::Purpose;
use super::{ABORT_TIMEOUT, MIN_POLL_INTERVAL, Phase, Queued, SLOW_POLL_INTERVAL, Shard, Task};
use crate::processes::ActorContext;
use crate::processes::behaviour::Report;
use crate::services::keyed::activity::Gate;
use crate::services::keyed::local::CHECK;
use crate::services::keyed::moving::{Move, Plan};
use crate::services::keyed::slot::{Slot, State};
use crate::services::keyed::{KeyedError, STOP_TIMEOUT, StopCause};
use crate::types::{Duration, Instant, NodeId, ProcessId, Serial};

impl Shard {
    /// Handles the router's decision whether the shard belongs on another host. A lookup that has begun
    /// here may finish first, because starting over at that host could take it a dozen round trips.
    pub(super) fn on_placement(&mut self, cx: &mut ActorContext<'_>, should_move: bool) {
        self.should_move = should_move;
        let lookup_ends_at = self.asked_at + cx.rtt().dial(Duration::ZERO);
        if should_move && cx.now() < lookup_ends_at {
            self.agenda.add(lookup_ends_at, Task::BeginMove);
        } else {
            self.set_moving(cx, should_move);
        }
    }

    /// Begins or cancels a move to another host.
    pub(super) fn set_moving(&mut self, cx: &mut ActorContext<'_>, is_moving: bool) {
        match self.phase {
            // A shutdown is already draining the shard, and cannot be canceled.
            _ if self.shutdown.is_some() => {}
            Phase::Acquiring | Phase::Fencing if is_moving => self.drain(cx),
            Phase::Serving if is_moving && self.moving.is_none() => {
                self.moving = Some(Move::new(cx.now(), self.kind.counts.moving.take(usize::MAX)));
                let kept = &self.kind.options.kept;
                let evictable = self.servers_where(|slot| {
                    slot.state == State::Running && !kept.contains(&slot.key)
                });
                for serial in evictable {
                    self.request_stop(cx, serial, Purpose::Evict);
                }
                self.continue_hand_over(cx);
            }
            Phase::Serving if !is_moving && self.moving.is_some() => {
                self.moving = None;
                self.queued.cancel(&mut self.turn);
                self.set_gates(cx, Gate::Open, None);
            }
            _ => {}
        }
    }

    /// Lets a draining shard serve again, so that a slow server holds up only its own key. It does so only once, or
    /// steady calls to servers that are all slow would keep it from ever moving.
    pub(super) fn reopen(&mut self, cx: &mut ActorContext<'_>) -> bool {
        let is_slow = self.phase == Phase::Draining && !self.servers.is_empty();
        let Some(moving) = self.moving.as_mut().filter(|it| is_slow && it.reopened_at.is_none())
        else {
            return false;
        };

        moving.reopened_at = Some(cx.now());
        self.phase = Phase::Serving;
        self.servers.values_mut().for_each(|slot| slot.started_during_drain = false);
        self.set_gates(cx, Gate::Open, None);
        self.continue_hand_over(cx);
        true
    }

    /// Takes the next step toward the drain, if the shard has its turn.
    pub(super) fn continue_hand_over(&mut self, cx: &mut ActorContext<'_>) {
        if self.phase != Phase::Serving || self.moving.is_none() {
            return;
        }
        let reopened_at = self.moving.as_ref().and_then(|moving| moving.reopened_at);
        let is_slow = |slot: &Slot| {
            let is_stopping = slot.state != State::Running || slot.ticket.is_some();
            slot.state == State::Late || is_stopping && Some(slot.started_at) < reopened_at
        };
        if self.servers.values().any(is_slow) {
            if !self.can_wait_for_work(cx) {
                return self.drain(cx);
            }
            self.set_gates(cx, Gate::Open, None);
            return self.keep_serving(cx);
        }

        // A shard that gave up its turn for a slow handler rejoins at the front of the queue. Otherwise it could
        // miss the idle moment after that handler.
        let has_had_turn = self.moving.as_ref().is_some_and(|moving| moving.has_planned);
        let since = if has_had_turn { Instant::ZERO } else { cx.now() };
        let request = || self.kind.admission.request_turn(cx, self.servers.len(), since);
        let turn = self.turn.get_or_insert_with(request);
        if !self.queued.admit_or_queue(turn, || Queued::Turn) {
            return;
        }

        let now = cx.now();
        // A shutdown is in a hurry, so it accepts that a server on another thread may be beginning a request.
        let must_plan = self.shutdown.is_none()
            || self.servers.values().any(|it| it.activity.busy_since().is_some());
        let plan = self
            .moving
            .as_mut()
            .filter(|_| must_plan)
            .and_then(|moving| moving.plan(now, &self.servers));
        let Some(Plan { gate, sole_blocker, to_stop }) =
            plan.filter(|_| self.can_wait_for_work(cx))
        else {
            return self.drain(cx);
        };
        for serial in to_stop {
            if let Some(slot) = self.servers.get(&serial)
                && slot.state == State::Running
                && slot.ticket.is_none()
            {
                self.request_stop(cx, serial, Purpose::Drain);
            }
        }
        self.set_gates(cx, gate, sole_blocker);

        match gate {
            Gate::Open => self.keep_serving(cx),
            _ => self
                .agenda
                .reschedule(&mut self.move_due, now + MIN_POLL_INTERVAL, || Task::CheckMove),
        }
    }

    /// Yields the turn while a slow server blocks this shard's move, so that others can move.
    fn keep_serving(&mut self, cx: &mut ActorContext<'_>) {
        self.queued.cancel(&mut self.turn);
        self.agenda
            .reschedule(&mut self.move_due, cx.now() + SLOW_POLL_INTERVAL, || Task::CheckMove);
    }

    /// Sets which requests the running servers accept. `sole_blocker` accepts at most nested requests.
    fn set_gates(&mut self, cx: &mut ActorContext<'_>, gate: Gate, sole_blocker: Option<Serial>) {
        self.gate = gate;
        for (&serial, slot) in &mut self.servers {
            let gate = if sole_blocker == Some(serial) { gate.max(Gate::Nested) } else { gate };
            let before = slot.activity.gate();
            if slot.state != State::Running || before == gate || before == Gate::Final {
                continue;
            }
            slot.activity.set_gate(gate);
            let server = ProcessId { serial, ..cx.me() };
            if gate == Gate::Open {
                slot.announce(cx, server);
            } else if slot.activity.busy_since().is_some() {
                // The server must refuse the requests that wait behind its handler.
                cx.send(&server.into(), CHECK.write(&()));
            }
        }
    }

    /// Stops all servers. The lease is held until the last has ended.
    pub(super) fn drain(&mut self, cx: &mut ActorContext<'_>) {
        if self.moving.is_some() && !self.kind.options.has_explicit_grace {
            // After the kill of a server that has not begun its final write by then.
            self.agenda.add(cx.now() + STOP_TIMEOUT + ABORT_TIMEOUT * 2, Task::Reopen);
        }
        self.phase = Phase::Draining;
        self.on_closing(cx.now());
        let refusal = Err(KeyedError::NotRunning);
        self.waiters.answer(cx, &refusal);
        self.servers.values_mut().for_each(|slot| slot.waiters.answer(cx, &refusal));
        self.refuse_pending(cx);

        // Busy servers bypass admission control, which would mistake their handlers' time for database latency.
        // Their final writes are spread out anyway, because their handlers end at different times.
        let busy = self.servers_where(|slot| {
            slot.state == State::Starting || slot.activity.busy_since().is_some()
        });
        for serial in busy {
            self.stop_now(cx, serial, self.cause_of_drain());
        }

        self.set_gates(cx, Gate::Nested, None);
        for serial in self.servers_where(|slot| slot.state == State::Running) {
            self.request_stop(cx, serial, Purpose::Drain);
        }
        self.queued.cancel(&mut self.turn);
    }

    pub(super) const fn cause_of_drain(&self) -> StopCause {
        if self.shutdown.is_some() { StopCause::Shutdown } else { StopCause::Move }
    }

    /// Whether a draining shard still serves nested requests, on which its own servers may be waiting.
    pub(super) fn serves_nested(&self, cx: &ActorContext<'_>, caller: NodeId) -> bool {
        let can_wait = caller != cx.me().node && !self.kind.counts.is_alone();
        match self.shutdown_deadline() {
            // A request that begins shortly before the deadline would be killed with its server.
            Some(deadline) if can_wait => {
                cx.now() + self.kind.options.grace.min(STOP_TIMEOUT) / 3 < deadline
            }
            Some(deadline) => cx.now() < deadline,
            // Stop once the original servers are gone, or calls from other shards could prolong the drain forever.
            None => self.servers.values().any(|slot| !slot.started_during_drain),
        }
    }

    /// Logs and counts a completed handover, with the time that it took.
    pub(super) fn report_move(&self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        let waited = match (&self.moving, self.shutdown) {
            // Nothing moves if the shard never served, or if there is no other host.
            _ if self.permit.is_none() || self.kind.counts.is_alone() => return,
            (Some(moving), _) => now.since(moving.began),
            (None, Some(shutdown)) => now.since(shutdown.began),
            (None, None) => return,
        };
        self.kind.counts.note_move();
        let kind = self.kind.options.kind().into();
        cx.report(Report::ShardMoved { kind, shard: self.number(), waited });
    }

    pub(super) fn servers_where(&self, is_wanted: impl Fn(&Slot) -> bool) -> Vec<Serial> {
        self.servers.iter().filter(|(_, slot)| is_wanted(slot)).map(|(serial, _)| *serial).collect()
    }
}
