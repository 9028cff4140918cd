//! What a shard knows of one of its servers.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use super::KeyedError;
use super::admission::Ticket;
use super::messages::{Found, QUESTION_TIMEOUT, answer};
use super::shared::Activity;
use crate::processes::ActorContext;
use crate::types::{Duration, ExitReason, Instant, ProcessId, ReplyTo, TraceParent};

/// The most questions that wait for the lease, or for one server, and the most pending starts of a shard.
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
    /// Whether it was stopped ahead of a move while it had no work, so that only its final write is left.
    pub(super) is_evicted: bool,
    /// The routers that wait for this server, or for the next if it stops.
    pub(super) waiters: Waiters,
    /// When a router last learned of the server.
    located_at: Instant,
    /// The ticket of its start or its stop. While the server runs, that of a stop that is queued.
    pub(super) ticket: Option<Ticket>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Starting,
    Running,
    Stopping,
    /// The grace is over, and the server was told to end at once.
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
            is_evicted: false,
            waiters: Waiters::default(),
            located_at: now,
            ticket: None,
        }
    }

    /// Whether the server has no work, and nothing has needed it for this long.
    pub(super) fn is_unused_for(&self, now: Instant, span: Duration) -> bool {
        self.activity.last_used().is_some_and(|used| now.since(used) >= span)
            && self.activity.busy_since().is_none()
            && !self.expects_callers(now)
    }

    /// Returns the answer for a router that will call this server. The server waits for that call.
    pub(super) fn found(&mut self, now: Instant, server: ProcessId, router: ReplyTo) -> Found {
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

    /// Whether a caller that has located the server may still be on its way. It gets as long as its question
    /// had for a round trip.
    pub(super) fn expects_callers(&self, now: Instant) -> bool {
        self.activity.expects_callers() && now < self.located_at + QUESTION_TIMEOUT
    }

    /// Returns the reason for the log, unless the server has ended gracefully. `error` tells how it has ended.
    pub(super) fn crash(&self, error: &KeyedError) -> Option<ExitReason> {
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

    /// Returns the trace context of the first question that has one.
    pub(super) fn trace(&self, cx: &ActorContext<'_>) -> Option<TraceParent> {
        self.0.iter().find_map(|router| cx.trace_of(router))
    }

    /// Lets a router wait. Returns `false` if too many do.
    pub(super) fn add(&mut self, router: ReplyTo) -> bool {
        let has_room = self.0.len() < MAX_WAITERS;
        self.0.extend(has_room.then_some(router));
        has_room
    }

    pub(super) fn answer(&mut self, cx: &mut ActorContext<'_>, found: &Found) {
        mem::take(&mut self.0).into_iter().for_each(|router| answer(cx, router, found));
    }
}
