//! How a shard gives up all its servers, for a move or a shutdown.
//!
//! The next host can start no key of the shard before the last server here has ended. So shards take
//! turns in the window of stops, and each serves until its turn.
//!
//! 1. For a move, the shard first *evicts* the servers that are not in use. It still serves, and
//!    starts an evicted key again if that is called.
//! 2. At its turn it waits for a moment without work: see [`Move`]. A shutdown skips this.
//! 3. It *drains*: it refuses all but nested requests, and stops the remaining servers.

use alloc::vec::Vec;

use super::stops::Purpose;
use super::{MIN_POLL_INTERVAL, Phase, Queued, SLOW_POLL_INTERVAL, Shard, Task};
use crate::processes::ActorContext;
use crate::processes::behaviour::Report;
use crate::services::keyed::local::CHECK;
use crate::services::keyed::moving::{Move, Plan};
use crate::services::keyed::shared::Gate;
use crate::services::keyed::slot::{Slot, State};
use crate::services::keyed::{KeyedError, StopCause};
use crate::types::{ExitReason, Instant, ProcessId, Serial};

impl Shard {
    pub(super) fn set_moving(&mut self, cx: &mut ActorContext<'_>, is_moving: bool) {
        match self.phase {
            _ if self.deadline.is_some() => {}
            Phase::Acquiring | Phase::Fencing if is_moving => self.drain(cx),
            Phase::Serving if is_moving && self.moving.is_none() => {
                self.moving = Some(Move::new(cx.now(), self.kind.counts.moving.take(usize::MAX)));
                let kept = &self.kind.options.kept;
                for serial in
                    self.serials(|it| it.state == State::Running && !kept.contains(&it.key))
                {
                    self.request_stop(cx, serial, Purpose::Evict);
                }
                self.continue_hand_over(cx);
            }
            Phase::Serving if !is_moving && self.moving.take().is_some() => {
                self.queued.cancel(&mut self.turn);
                self.set_gates(cx, Gate::Open, None);
            }
            _ => {}
        }
    }

    /// Drains the shard within the grace, because its node stops or leaves.
    pub(super) fn shut_down(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        if self.exit_reason != ExitReason::Shutdown {
            self.exit_reason = reason;
        }
        if self.deadline.is_some() {
            return;
        }
        let options = &self.kind.options;
        self.deadline = Some(cx.now() + options.grace);
        let serving_time = options.serving_time();
        if self.phase != Phase::Serving || serving_time.is_zero() {
            return self.drain(cx);
        }
        self.agenda.add(cx.now() + serving_time, Task::Drain);
        self.moving = None;
        self.continue_hand_over(cx);
    }

    /// Takes the next step toward the drain, if the shard has its turn.
    pub(super) fn continue_hand_over(&mut self, cx: &mut ActorContext<'_>) {
        if self.phase != Phase::Serving || (self.moving.is_none() && self.deadline.is_none()) {
            return;
        }
        // A shard that has given its turn back goes first, or it would miss the end of its long handler.
        let has_had_turn = self.moving.as_ref().is_some_and(|moving| moving.has_planned);
        let since = if has_had_turn { Instant::ZERO } else { cx.now() };
        let request = || self.kind.admission.request_turn(cx, self.servers.len(), since);
        if !self.queued.enter(self.turn.get_or_insert_with(request), || Queued::Turn) {
            return;
        }
        let now = cx.now();
        let plan = self.moving.as_mut().and_then(|moving| moving.plan(now, &self.servers));
        let Some(Plan { gate, last, to_stop }) = plan else { return self.drain(cx) };
        for serial in to_stop {
            if self
                .servers
                .get(&serial)
                .is_some_and(|it| it.state == State::Running && it.ticket.is_none())
            {
                self.request_stop(cx, serial, Purpose::Drain);
            }
        }
        self.set_gates(cx, gate, last);
        if gate == Gate::Open {
            // A long handler keeps this shard, and must not keep the others.
            self.queued.cancel(&mut self.turn);
        }
        let delay = if gate == Gate::Open { SLOW_POLL_INTERVAL } else { MIN_POLL_INTERVAL };
        self.agenda.reschedule(&mut self.move_due, now + delay, || Task::CheckMove);
    }

    /// Gives all servers this gate. `last` begins only nested requests, or none.
    fn set_gates(&mut self, cx: &mut ActorContext<'_>, gate: Gate, last: Option<Serial>) {
        self.gate = gate;
        for (&serial, slot) in &mut self.servers {
            let gate = if last == Some(serial) { gate.max(Gate::Nested) } else { gate };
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
        self.phase = Phase::Draining;
        let moves = Err(KeyedError::NotRunning);
        self.waiters.answer(cx, &moves);
        self.servers.values_mut().for_each(|slot| slot.waiters.answer(cx, &moves));
        self.refuse_pending(cx);
        // The ticket of a busy server would measure its handler, and not its final write. Such servers
        // are paced by the ends of their handlers.
        for serial in
            self.serials(|it| it.state == State::Starting || it.activity.busy_since().is_some())
        {
            self.stop_now(cx, serial, self.cause_of_drain());
        }
        self.set_gates(cx, Gate::Nested, None);
        for serial in self.serials(|it| it.state == State::Running) {
            self.request_stop(cx, serial, Purpose::Drain);
        }
        self.queued.cancel(&mut self.turn);
    }

    pub(super) const fn cause_of_drain(&self) -> StopCause {
        if self.deadline.is_some() { StopCause::Shutdown } else { StopCause::Move }
    }

    /// Whether a server of a shard that drains may still wait for a nested request.
    pub(super) fn serves_nested(&self, now: Instant) -> bool {
        match self.deadline {
            Some(deadline) => now < deadline,
            // Handlers of other shards go on, and would keep this one forever.
            None => self.servers.values().any(|slot| !slot.started_during_drain),
        }
    }

    /// Reports and counts the end of a shard that another host is to take.
    pub(super) fn report_move(&self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        let waited = match (&self.moving, self.deadline) {
            _ if self.permit.is_none() || self.kind.counts.is_alone() => return,
            (Some(moving), _) => now.since(moving.began),
            (None, Some(deadline)) => (now + self.kind.options.grace).since(deadline),
            (None, None) => return,
        };
        self.kind.counts.note_move();
        let kind = self.kind.options.kind().into();
        cx.report(Report::ShardMoved { kind, shard: self.number(), waited });
    }

    fn serials(&self, is_wanted: impl Fn(&Slot) -> bool) -> Vec<Serial> {
        self.servers.iter().filter(|(_, slot)| is_wanted(slot)).map(|(serial, _)| *serial).collect()
    }
}
