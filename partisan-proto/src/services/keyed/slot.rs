//! A shard's state for one of its servers.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use super::activity::Activity;
use super::admission::{Outcome, Ticket};
use super::messages::{Found, QUESTION_TIMEOUT, answer};
use super::shard::EXPLAIN_AFTER;
use super::{KeyedError, START_TIMEOUT};
use crate::processes::ActorContext;
use crate::types::{Duration, ExitReason, Instant, ProcessId, ReplyTo, TraceParent};

/// The maximum number of router requests that wait for the lease or for one server. Also bounds pending starts.
pub(super) const MAX_WAITERS: usize = 4_096;

/// One server of a shard.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) key: String,
    pub(super) state: State,
    pub(super) activity: Arc<Activity>,
    /// When the shard checks the server next.
    pub(super) due: Instant,
    /// Whether the shard started the server while it drained, for a nested request.
    pub(super) started_during_drain: bool,
    pub(super) started_at: Instant,
    /// Whether it was stopped ahead of a move while it had no work, so that only its final write is left.
    pub(super) is_evicted: bool,
    /// The routers that wait for this server to accept requests, or to exit so that its successor can start.
    pub(super) waiters: Waiters,
    /// When a router last learned of the server, or asked for it while it was starting.
    pub(super) located_at: Instant,
    /// The first remote router that has located the server and may not have reached it yet.
    pub(super) located_by: Option<ProcessId>,
    /// The admission ticket of its start or stop. A running server has one only while its stop is queued.
    pub(super) ticket: Option<Ticket>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Starting,
    Running,
    Stopping,
    /// It has outlasted the default grace period, and holds up no other server. It is killed when it is due.
    Late,
    /// The grace period has expired, and the server was told to exit immediately.
    Aborted,
}

/// The routers that wait for an answer.
#[derive(Debug, Default)]
pub(super) struct Waiters(Vec<ReplyTo>);

impl Slot {
    /// The slot of a server that starts now.
    pub(super) fn new(
        now: Instant,
        key: String,
        activity: Arc<Activity>,
        started_during_drain: bool,
    ) -> Self {
        Self {
            key,
            state: State::Starting,
            activity,
            due: now,
            started_during_drain,
            started_at: now,
            is_evicted: false,
            waiters: Waiters::default(),
            located_at: now,
            located_by: None,
            ticket: None,
        }
    }

    /// Whether the server has no work, and nothing has needed it for this long.
    pub(super) fn is_unused_for(&self, now: Instant, span: Duration) -> bool {
        self.activity.last_used().is_some_and(|used| now.since(used) >= span)
            && self.activity.busy_since().is_none()
            && !self.expects_callers(now)
    }

    /// Gives a router the server's address, and keeps the server from stopping before that router's call arrives.
    pub(super) fn found(&mut self, now: Instant, server: ProcessId, router: ReplyTo) -> Found {
        if router.node != server.node && self.expected_router().is_none() {
            self.located_by = Some(router.caller());
        }
        self.activity.expect(router.node);
        self.located_at = now;
        Ok(server)
    }

    /// Tells the routers that wait where the server is.
    pub(super) fn announce(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        for router in mem::take(&mut self.waiters.0) {
            let found = self.found(cx.now(), server, router);
            answer(cx, router, &found);
        }
    }

    /// Whether the call of a router that has located the server may still be in flight. The wait is bounded by
    /// [`QUESTION_TIMEOUT`], in case the call never comes.
    pub(super) fn expects_callers(&self, now: Instant) -> bool {
        self.activity.expects_callers() && now < self.located_at + QUESTION_TIMEOUT
    }

    /// A remote router that has located the server, however long ago, and whose call has not arrived.
    pub(super) fn expected_router(&self) -> Option<ProcessId> {
        self.located_by.filter(|router| self.activity.expects(router.node))
    }

    /// Returns the crash reason to log, or `None` after a graceful exit. `error` describes the exit.
    pub(super) fn crash_reason(&self, error: &KeyedError) -> Option<ExitReason> {
        let text = match error {
            _ if self.state == State::Aborted => "killed at the end of `KeyedOptions::grace`",
            _ if self.activity.is_aborted() => {
                "killed, since a handler reached `KeyedOptions::hang_limit`, or `terminate` the grace"
            }
            KeyedError::Start(reason) if !reason.is_orderly() => return Some(reason.clone()),
            _ => return None,
        };
        Some(ExitReason::from_text(text))
    }

    /// Returns until when a paced stop may be queueing behind others. `None` while the server is
    /// stuck in earlier work, and has not begun its final write.
    pub(super) fn extended_grace_end(&self) -> Option<Instant> {
        let ticket = self.ticket.as_ref().filter(|_| self.state == State::Stopping)?;
        // The activity has whole milliseconds.
        let is_earlier = |work: Instant| work + Duration::from_millis(1) < ticket.since();
        if self.activity.busy_since().is_some_and(is_earlier) { None } else { ticket.grace_end() }
    }

    /// Ends the start or the stop that holds the ticket.
    pub(super) fn finish_job(&mut self, cx: &mut ActorContext<'_>) {
        let Some(ticket) = self.ticket.take() else { return };
        let is_late = match self.state {
            // It has reached the timeout for starts.
            State::Starting if cx.now() >= self.due => true,
            // A router that still has a caller asks again after each `EXPLAIN_AFTER`.
            State::Starting => {
                self.waiters.is_empty() && cx.now().since(self.located_at) > 2 * EXPLAIN_AFTER
            }
            state => matches!(state, State::Late | State::Aborted),
        };
        let timeout = START_TIMEOUT.min(self.located_at.since(ticket.since()) + EXPLAIN_AFTER);
        ticket.finish(cx, if is_late { Outcome::Late { timeout } } else { Outcome::InTime });
    }

    /// Whether a caller waits for the start of the server, or for a request that it has begun.
    pub(super) fn is_awaited(&self) -> bool {
        self.state == State::Starting || self.activity.awaited_until().is_none()
    }

    /// Returns why the routers must wait.
    pub(super) fn cause_of_wait(&self) -> KeyedError {
        if self.state == State::Starting { KeyedError::Starting } else { KeyedError::Stopping }
    }
}

impl Waiters {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the trace context of the first waiting request that has one.
    pub(super) fn trace(&self, cx: &ActorContext<'_>) -> Option<TraceParent> {
        self.0.iter().find_map(|router| cx.trace_of(router))
    }

    /// Queues a router. Returns `false` if the queue is full.
    pub(super) fn add(&mut self, router: ReplyTo) -> bool {
        let has_room = self.0.len() < MAX_WAITERS;
        if has_room {
            self.0.push(router);
        }
        has_room
    }

    pub(super) fn answer(&mut self, cx: &mut ActorContext<'_>, found: &Found) {
        mem::take(&mut self.0).into_iter().for_each(|router| answer(cx, router, found));
    }
}
