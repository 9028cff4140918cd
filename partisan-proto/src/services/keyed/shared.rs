//! State that the processes of one kind of keyed servers share within a node.
//!
//! The counters are atomics that order nothing, so a reader may see them slightly late.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::sync::atomic::Ordering::Relaxed;

use super::admission::{Admission, Limit};
use super::error::undecodable;
use super::{Activation, KeyedError, KeyedOptions, ShardId};
use crate::processes::behaviour::{Behaviour, Engine, Report};
use crate::processes::call::CallClass;
use crate::processes::description::Description;
use crate::processes::overview::ShedCounts;
use crate::processes::{Actor, ActorContext, Input};
use crate::types::sync::{AtomicBool, AtomicUsize};
use crate::types::{Instant, ReplyTo};

/// The shortest time between two reports of a lasting condition, in seconds.
pub(super) const REPORT_INTERVAL: usize = 10;

/// The live counts of one kind of keyed servers on one node. Reading them takes no lock and no call.
#[derive(Clone, Debug, Default)]
pub struct KeyedCounts {
    pub(super) shards: Gauge,
    pub(super) moving: Gauge,
    pub(super) servers: Gauge,
    pub(super) waiting: Gauge,
    totals: Arc<Totals>,
}

#[derive(Debug, Default)]
struct Totals {
    moves: AtomicUsize,
    vote_waits: AtomicUsize,
    /// Whether no other host could take a shard.
    is_alone: AtomicBool,
    crashes: AtomicUsize,
    killed: AtomicUsize,
    /// Indexed by [`Limit`].
    shed: [AtomicUsize; 3],
    /// The earliest time, in seconds, of the next [`Report::ShardWaits`].
    next_wait_report: AtomicUsize,
}

/// A shared count of the [`Permit`]s that exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Gauge(Arc<AtomicUsize>);

/// Counts as one in a [`Gauge`] until it is dropped.
#[derive(Debug)]
pub(super) struct Permit(Gauge);

/// What a host needs to start servers.
pub(super) struct Kind {
    pub(super) options: KeyedOptions,
    pub(super) counts: KeyedCounts,
    pub(super) admission: Arc<Admission>,
    pub(super) create: Box<dyn Fn(Activation) -> Box<dyn Hosted> + Send + Sync>,
    pub(super) describe: fn() -> Description,
}

/// A type-erased [`Behaviour`].
pub(super) trait Hosted: Actor {
    /// Returns the number of the pending async handler, and how many requests the behavior has
    /// deferred.
    fn progress(&self) -> (Option<u64>, usize);

    /// Whether the server exits when its pending handler returns.
    fn is_ending(&self) -> bool;

    /// See [`Engine::is_kept`].
    fn is_kept(&self) -> bool;

    /// Removes and returns each of `requests` that the behavior has deferred and not yet begun.
    fn take_held_requests(
        &mut self,
        cx: &mut ActorContext<'_>,
        requests: Vec<ReplyTo>,
    ) -> Vec<ReplyTo>;

    /// Makes the behavior reject an undecodable request with an error that proves that it has not
    /// run.
    fn mark_refusals(&mut self);

    /// See [`Behaviour::pace`].
    fn pace(&mut self);

    /// See [`Behaviour::handle_later`].
    fn handle_later(&mut self, cx: &mut ActorContext<'_>, input: Input);

    /// See [`Behaviour::drop_held_timers`].
    fn drop_held_timers(&mut self);

    /// The first deferred input, if the behavior can handle it now.
    fn due_input(&self) -> Option<&Input>;

    /// See [`Behaviour::class_of_due_input`].
    fn class_of_due_input(&self) -> Option<CallClass>;

    /// Handles the input that [`Self::due_input`] returns.
    fn take_due_input(&mut self, cx: &mut ActorContext<'_>);
}

impl KeyedCounts {
    /// Returns how many shards this node holds.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.shards.get()
    }

    /// Returns how many of this node's shards wait to move to another host.
    #[must_use]
    pub fn moving(&self) -> usize {
        self.moving.get()
    }

    /// Returns how many keys have their server on this node.
    #[must_use]
    pub fn servers(&self) -> usize {
        self.servers.get()
    }

    /// Returns how many requests the router of this node has accepted and not yet answered.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// Returns how many shards this node has handed over since the start.
    #[must_use]
    pub fn moves(&self) -> usize {
        self.totals.moves.load(Relaxed)
    }

    /// Returns how many attempts to reach a shard have failed for lack of votes or of a fencing token.
    #[must_use]
    pub fn vote_waits(&self) -> usize {
        self.totals.vote_waits.load(Relaxed)
    }

    /// Returns how many servers have crashed, failed to start or were killed.
    #[must_use]
    pub fn crashes(&self) -> usize {
        self.totals.crashes.load(Relaxed)
    }

    /// Returns how many of the [crashes](Self::crashes) were kills at the end of the [grace
    /// period](KeyedOptions::grace), in a shutdown, a move or an idle stop. Each may have lost a
    /// final write.
    #[must_use]
    pub fn killed(&self) -> usize {
        self.totals.killed.load(Relaxed)
    }

    /// Returns how many requests and starts were refused or expired while they waited for admission, because
    /// the servers together overloaded their threads or their database.
    #[must_use]
    pub fn shed(&self) -> usize {
        self.totals.shed.iter().map(|count| count.load(Relaxed)).fold(0, usize::wrapping_add)
    }

    /// Returns how many of the [shed](Self::shed) requests and starts each limit has held back.
    #[must_use]
    pub fn shed_by_limit(&self) -> ShedCounts {
        let [stated, automatic, threads] = self.totals.shed.each_ref().map(|it| it.load(Relaxed));
        ShedCounts { stated, automatic, threads }
    }

    /// Whether no other host could take a shard.
    pub(super) fn is_alone(&self) -> bool {
        self.totals.is_alone.load(Relaxed)
    }

    pub(super) fn set_alone(&self, is_alone: bool) {
        self.totals.is_alone.store(is_alone, Relaxed);
    }

    /// Suppresses [`Report::ShardWaits`] at startup, when waits are normal: the node has yet to
    /// reach the voters, and they may not vote for one lease length.
    pub(super) fn begin(&self, now: Instant) {
        let second = now.since(Instant::ZERO).as_secs() as usize;
        self.totals.next_wait_report.store(second.saturating_add(2 * REPORT_INTERVAL), Relaxed);
    }

    pub(super) fn note_move(&self) {
        self.totals.moves.fetch_add(1, Relaxed);
    }

    /// Counts a crash. `is_after_grace` says that the server was killed at the end of its grace
    /// period.
    pub(super) fn note_crash(&self, is_after_grace: bool) {
        self.totals.crashes.fetch_add(1, Relaxed);
        self.totals.killed.fetch_add(usize::from(is_after_grace), Relaxed);
    }

    pub(super) fn note_shed(&self, limit: Limit) {
        self.totals.shed[limit as usize].fetch_add(1, Relaxed);
    }

    /// Counts a wait for votes. The report is rate-limited across all shards, because each retries
    /// several times a second.
    pub(super) fn note_wait(
        &self,
        cx: &mut ActorContext<'_>,
        options: &KeyedOptions,
        (shard, error): (ShardId, KeyedError),
    ) {
        self.totals.vote_waits.fetch_add(1, Relaxed);
        let second = cx.now().since(Instant::ZERO).as_secs() as usize;
        let advance = |next| (second >= next).then_some(second.saturating_add(REPORT_INTERVAL));
        if self.totals.next_wait_report.fetch_update(Relaxed, Relaxed, advance).is_ok() {
            cx.report(Report::ShardWaits { kind: options.kind().into(), shard, error });
        }
    }
}

impl Gauge {
    fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// Increments the gauge until the permit is dropped. Returns `None` if it has reached `max`.
    pub(super) fn take(&self, max: usize) -> Option<Permit> {
        let before = self.0.fetch_add(1, Relaxed);
        let permit = Permit(self.clone());
        (before < max).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.fmt(f)
    }
}

impl<E: Engine> Hosted for Behaviour<E> {
    fn progress(&self) -> (Option<u64>, usize) {
        Self::progress(self)
    }

    fn is_ending(&self) -> bool {
        Self::is_ending(self)
    }

    fn is_kept(&self) -> bool {
        self.engine().is_kept()
    }

    fn take_held_requests(
        &mut self,
        cx: &mut ActorContext<'_>,
        mut requests: Vec<ReplyTo>,
    ) -> Vec<ReplyTo> {
        requests.sort_unstable();
        Self::take_held_requests(self, cx, |request| requests.binary_search(request).is_ok())
    }

    fn mark_refusals(&mut self) {
        self.refuse_with(undecodable);
    }

    fn pace(&mut self) {
        Self::pace(self);
    }

    fn handle_later(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        Self::handle_later(self, cx, input);
    }

    fn drop_held_timers(&mut self) {
        Self::drop_held_timers(self);
    }

    fn due_input(&self) -> Option<&Input> {
        Self::due_input(self)
    }

    fn class_of_due_input(&self) -> Option<CallClass> {
        Self::class_of_due_input(self)
    }

    fn take_due_input(&mut self, cx: &mut ActorContext<'_>) {
        Self::take_due_input(self, cx);
    }
}
