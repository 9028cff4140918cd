//! How a shard stops one server.
//!
//! Admission control limits concurrent stops, and a server keeps serving while its stop is queued. The grace period
//! begins only on admission, so that a final write does not spend it waiting behind thousands of others.

use bytes::Bytes;

use super::{
    ABORT_TIMEOUT, MAX_FAILURES, MIN_POLL_INTERVAL, Phase, Queued, SLOW_POLL_INTERVAL, Shard, Task,
};
use crate::interface::Server;
use crate::processes::ActorContext;
use crate::processes::behaviour::Report;
use crate::services::keyed::activation::CHECK_INTERVAL;
use crate::services::keyed::activity::Gate;
use crate::services::keyed::admission::{Priority, Stage};
use crate::services::keyed::local::RESTART;
use crate::services::keyed::messages::{QUESTION_TIMEOUT, STOP, write_has_call};
use crate::services::keyed::moving::MIN_PAUSE;
use crate::services::keyed::slot::{Slot, State};
use crate::services::keyed::{KeyedError, START_PAUSE, StopCause};
use crate::types::{Duration, ExitReason, Instant, ProcessId, Serial, read_whole};

/// How long a router may take to say whether it has a call for an idle server. Its answer can be queued
/// behind that call, and the loss of its node ends the wait sooner.
const IDLE_CHECK_TIMEOUT: Duration = Duration::from_secs(600);

/// Why a server waits to be stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Idle,
    /// Its shard is about to move, and still serves.
    Evict,
    /// Its shard drains, or cannot move before this server has stopped.
    Drain,
}

impl Shard {
    /// Schedules [`Shard::on_server_timer`] for `at`, or for the shutdown deadline if that is earlier.
    pub(super) fn set_server_timer(&mut self, serial: Serial, at: Instant) {
        let deadline = self.shutdown_deadline();
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        // An aborted server gets its `ABORT_TIMEOUT` even after the deadline.
        let deadline = deadline.filter(|_| slot.state != State::Aborted);
        let at = deadline.map_or(at, |deadline| deadline.min(at));
        self.agenda.reschedule(&mut slot.due, at, || Task::CheckServer(serial));
    }

    /// Stops a server that is idle, and kills one that takes too long to start or to stop.
    pub(super) fn on_server_timer(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let now = cx.now();
        let resumed_at = if self.is_paused(now) { Some(now) } else { self.resumed_at };
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        let options = &self.kind.options;
        let server = ProcessId { serial, ..cx.me() };

        let can_wait = self.shutdown.is_none_or(|it| now < it.deadline);
        let last_used = slot.activity.last_used();
        let idle_at = last_used.unwrap_or(now) + options.idle;
        // The grace period does not run while a caller waits for a request in progress.
        let grace_end = slot.activity.awaited_until().unwrap_or(now) + options.grace;
        let grace_end =
            slot.extended_grace_end().map_or(grace_end, |extended| extended.max(grace_end));
        // A server can neither start nor stop while it waits for a renewal, so it gets a new grace period.
        let renewed_grace_end = resumed_at.map_or(now, |at| at + options.grace);

        match slot.state {
            State::Starting | State::Stopping if can_wait && now < renewed_grace_end => {
                self.set_server_timer(serial, renewed_grace_end);
            }

            State::Running if !can_wait => self.stop_now(cx, serial, StopCause::Shutdown),
            // A stop is already queued, and `on_stop_admitted` takes over from here.
            State::Running if slot.ticket.is_some() => {}
            // A router has just located this server, and its call may still be in flight.
            State::Running if slot.expects_callers(now) => {
                let delay = if slot.started_during_drain {
                    MIN_POLL_INTERVAL
                } else {
                    options.idle.max(SLOW_POLL_INTERVAL)
                };
                self.set_server_timer(serial, now + delay);
            }
            State::Running if slot.started_during_drain => {
                self.request_stop(cx, serial, Purpose::Drain)
            }
            // An always-on key is never stopped as idle.
            State::Running if options.kept.contains(&slot.key) => {}
            State::Running if now < idle_at => self.set_server_timer(serial, idle_at),
            // Only background work is left. Let it finish, but keep timers from starting more.
            State::Running if slot.activity.busy_since().is_some() => {
                if let Some(time) = last_used {
                    slot.activity.set_overdue(time);
                }
                self.set_server_timer(serial, now + options.idle.min(CHECK_INTERVAL));
            }
            State::Running => match slot.expected_router().filter(|_| self.shutdown.is_none()) {
                Some(router) => self.begin_idle_check(cx, server, router),
                None => self.request_stop(cx, serial, Purpose::Idle),
            },

            State::Stopping if can_wait && now < grace_end => {
                // An extension shrinks as the other stops end, so check it again.
                self.set_server_timer(serial, grace_end.min(now + options.grace));
            }
            State::Stopping
                if can_wait
                    && !options.has_explicit_grace
                    && (slot.activity.is_terminating() || self.shutdown.is_some()) =>
            {
                slot.state = State::Late;
                slot.finish_job(cx);
                let kill_at = now + (options.write_limit() - options.grace);
                self.set_server_timer(serial, kill_at);
            }
            State::Stopping | State::Late => self.abort(cx, serial),
            State::Starting | State::Aborted => cx.exit(server, ExitReason::Kill),
        }
    }

    /// Tells a stopping server to exit immediately, and kills it if it does not.
    pub(super) fn abort(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        slot.state = State::Aborted;
        slot.activity.abort();
        cx.send(&ProcessId { serial, ..cx.me() }.into(), STOP.write(&()));
        self.set_server_timer(serial, cx.now() + ABORT_TIMEOUT);
    }

    /// Asks a router whether its call to an idle server is still on its way. On a slow link, a call can take
    /// longer than the idle timeout. It would then miss this server, and each retry would miss the next one.
    fn begin_idle_check(
        &mut self,
        cx: &mut ActorContext<'_>,
        server: ProcessId,
        router: ProcessId,
    ) {
        let router = Server::Process(router.into());
        let number = cx.call(router, write_has_call(server), Some(IDLE_CHECK_TIMEOUT));
        self.idle_checks.insert(number, server.serial);
    }

    /// Handles the router's answer. Any failure means "no call".
    pub(super) fn on_idle_check(
        &mut self,
        cx: &ActorContext<'_>,
        number: u64,
        answer: Option<Bytes>,
    ) {
        let Some(serial) = self.idle_checks.remove(&number) else { return };
        // A stop that was queued or begun meanwhile owns the timer.
        let Some(slot) = self
            .servers
            .get_mut(&serial)
            .filter(|it| it.state == State::Running && it.ticket.is_none())
        else {
            return;
        };

        let has_call = answer.is_some_and(|answer| read_whole(&answer).unwrap_or(false));
        slot.located_by.take_if(|_| !has_call);
        let delay =
            if has_call { self.kind.options.idle.max(QUESTION_TIMEOUT) } else { Duration::ZERO };
        self.set_server_timer(serial, cx.now() + delay);
    }

    /// Queues the stop of a server that runs, in place of any earlier request.
    pub(super) fn request_stop(
        &mut self,
        cx: &mut ActorContext<'_>,
        serial: Serial,
        purpose: Purpose,
    ) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        let priority = match purpose {
            Purpose::Drain => Priority::High,
            Purpose::Evict => Priority::Normal,
            Purpose::Idle => Priority::Low,
        };

        self.queued.cancel(&mut slot.ticket);
        let ticket = self.kind.admission.request(cx, Stage::Stop, priority, cx.now());
        if self.queued.admit_or_queue(slot.ticket.insert(ticket), || Queued::Stop(serial, purpose))
        {
            self.on_stop_admitted(cx, serial, purpose);
        } else if let Some(deadline) = self.shutdown_deadline() {
            self.set_server_timer(serial, deadline);
        }
    }

    /// Stops a server, unless it was called or the move was canceled while the stop was queued.
    pub(super) fn on_stop_admitted(
        &mut self,
        cx: &mut ActorContext<'_>,
        serial: Serial,
        purpose: Purpose,
    ) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        let now = cx.now();
        // A shutdown saves the state from before it at once, in case the program is killed.
        let is_older = self.shutdown.is_some_and(|it| slot.started_at <= it.began);
        let min_pause = if is_older { Duration::ZERO } else { MIN_PAUSE };
        match purpose {
            Purpose::Drain => self.stop(cx, serial, self.cause_of_drain()),
            Purpose::Idle if slot.is_unused_for(now, self.kind.options.idle) => {
                self.stop(cx, serial, StopCause::Idle);
            }
            // A server that was called just now would only be started here again.
            Purpose::Evict if self.moving.is_some() && slot.is_unused_for(now, min_pause) => {
                slot.is_evicted = true;
                self.stop(cx, serial, self.cause_of_drain());
            }
            Purpose::Idle | Purpose::Evict => {
                self.queued.cancel(&mut slot.ticket);
                self.set_server_timer(serial, now);
            }
        }
    }

    /// Stops a server without admission.
    pub(super) fn stop_now(&mut self, cx: &mut ActorContext<'_>, serial: Serial, cause: StopCause) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        if matches!(slot.state, State::Starting | State::Running) {
            self.queued.cancel(&mut slot.ticket);
            self.stop(cx, serial, cause);
        }
    }

    /// Asks a server to stop gracefully, and begins its grace period.
    fn stop(&mut self, cx: &mut ActorContext<'_>, serial: Serial, cause: StopCause) {
        let Some(slot) = self.servers.get_mut(&serial) else { return };
        slot.state = State::Stopping;
        slot.activity.close_and_stop(cause);
        cx.send(&ProcessId { serial, ..cx.me() }.into(), STOP.write(&()));
        self.set_server_timer(serial, cx.now() + self.kind.options.grace);
    }

    /// Handles the exit of a server. If it was still starting, its callers get `error`.
    pub(super) fn on_ended(
        &mut self,
        cx: &mut ActorContext<'_>,
        serial: Serial,
        error: KeyedError,
    ) {
        let Some(mut slot) = self.servers.remove(&serial) else { return };
        self.agenda.remove(slot.due, Task::CheckServer(serial));
        self.keys.remove(&slot.key);
        if slot.state == State::Running {
            // It has ended by itself, perhaps while its stop was queued.
            self.queued.cancel(&mut slot.ticket);
        } else {
            slot.finish_job(cx);
        }

        let crash = slot.crash_reason(&error);
        if slot.state != State::Starting {
            // A server that was asked to stop has not ended by itself.
            let crash = crash.as_ref().filter(|_| slot.state == State::Running);
            self.crash_loops.on_ended(cx.now(), &slot.key, slot.activity.progress(), crash);
        }
        if let Some(reason) = crash {
            self.kind.counts.note_crash(slot.state == State::Aborted);
            let kind = self.kind.options.kind().into();
            cx.report(Report::KeyCrashed { kind, key: slot.key.clone(), reason });
        }
        if self.moving.is_some() {
            // This server may have blocked the move. Check now, before a caller starts its successor here.
            self.agenda.reschedule(&mut self.move_due, cx.now(), || Task::CheckMove);
        }
        self.restart_for_timers(cx, &slot);

        if slot.state != State::Starting || error == KeyedError::NotRunning {
            // The routers ask again, which starts the next server.
            return slot.waiters.answer(cx, &Err(KeyedError::NotRunning));
        }

        // The start has failed. Cache the error for a while, to prevent a crash loop.
        slot.waiters.answer(cx, &Err(error.clone()));
        if self.failures.len() < MAX_FAILURES {
            self.agenda.add(cx.now() + START_PAUSE, Task::ForgetFailure(slot.key.clone()));
            self.failures.insert(slot.key, error);
        }
    }

    /// Starts the successor of a server that was stopped with a timer set, so that it can set it again.
    fn restart_for_timers(&mut self, cx: &mut ActorContext<'_>, slot: &Slot) {
        let Some(cause) = slot.activity.stop_cause() else { return };
        let has_timer = slot.activity.is_kept();
        if !has_timer {
            return;
        }
        if cause == StopCause::Idle && self.phase == Phase::Serving && self.gate == Gate::Open {
            // A handler on another thread set the timer just as this process found the server idle.
            _ = self.activate(cx, slot.key.clone(), None);
        } else if self.kind.options.restarts_for_timers {
            cx.send(&self.router.into(), RESTART.write(&slot.key));
        }
    }
}
