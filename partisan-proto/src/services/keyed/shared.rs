//! State that the processes of one kind of keyed servers share within a node.
//!
//! The lease's expiry, each server's last use and the counters are atomics. With messages instead,
//! each renewal would wake every server, each server would need a timer, and a server would learn
//! too late that its shard has ended.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize};

use super::admission::{Admission, Limit};
use super::error::undecodable;
use super::{Activation, KeyedError, KeyedOptions, ShardId, StopCause};
use crate::processes::behaviour::{Behaviour, Engine, Report};
use crate::processes::call::CallClass;
use crate::processes::description::Description;
use crate::processes::overview::ShedCounts;
use crate::processes::{Actor, ActorContext, Input};
use crate::services::leases::Offset;
use crate::types::{Duration, Instant, NodeId, ReplyTo};

/// The shortest time between two reports of a lasting condition, in seconds.
pub(super) const REPORT_INTERVAL: usize = 10;
/// Represents `None` in an atomic that holds a time in milliseconds.
const NO_TIME: usize = usize::MAX;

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
    fn take_held_requests(&mut self, requests: Vec<ReplyTo>) -> Vec<ReplyTo>;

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

/// The validity period of a shard's lease. Its servers may run only within it.
#[derive(Debug)]
pub(super) struct Tenure {
    began: Instant,
    /// In milliseconds. Some targets have no atomic `u64`.
    length: AtomicUsize,
    /// Whether no suspend was noticed since the last renewal.
    is_trusted: AtomicBool,
    /// The [`Offset`] of the clocks at that renewal.
    offset: AtomicUsize,
}

/// State shared between a server and its shard. Times are milliseconds since the [`Tenure`] began.
#[derive(Debug)]
pub(super) struct Activity {
    pub(super) tenure: Arc<Tenure>,
    used_at: AtomicUsize,
    /// The value of `used_at` when the shard saw the idle timeout expire. The server is overdue
    /// while the two are equal.
    overdue_for: AtomicUsize,
    busy_since: AtomicUsize,
    /// [`NO_TIME`] while the caller of a begun request waits.
    awaited_until: AtomicUsize,
    /// One bit for each node that has located the server and not called it yet. Nodes may share a bit.
    expected: AtomicUsize,
    has_handler: AtomicBool,
    is_kept: AtomicBool,
    gate: AtomicU8,
    /// Zero until the server is asked to stop, and then its [`StopCause`] plus one.
    cause: AtomicU8,
    is_aborted: AtomicBool,
}

/// Which requests a server begins. It refuses the others, and their callers locate the key again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Gate {
    Open,
    /// Only [nested](super::local) ones.
    Nested,
    Closed,
    /// Closed permanently.
    Final,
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

    fn take_held_requests(&mut self, mut requests: Vec<ReplyTo>) -> Vec<ReplyTo> {
        requests.sort_unstable();
        Self::take_held_requests(self, |request| requests.binary_search(request).is_ok())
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

impl Tenure {
    pub(super) const fn new(now: Instant) -> Self {
        let length = AtomicUsize::new(0);
        let offset = AtomicUsize::new(0);
        Self { began: now, length, is_trusted: AtomicBool::new(false), offset }
    }

    /// Extends the tenure to `until`. Returns `false` on overflow, which takes 49 days on a 32-bit
    /// machine.
    pub(super) fn extend(&self, until: Instant) -> bool {
        let length = usize::try_from(until.since(self.began).as_millis());
        length.map(|length| self.length.store(length, Release)).is_ok()
    }

    /// Makes the tenure invalid, so that no server takes another step.
    pub(super) fn end(&self) {
        self.length.store(0, Release);
    }

    /// Whether the shard has ended, so that no renewal can follow.
    pub(super) fn has_ended(&self) -> bool {
        self.length.load(Acquire) == 0
    }

    #[inline]
    pub(super) fn is_valid(&self, now: Instant) -> bool {
        self.millis(now) < self.length.load(Acquire)
    }

    /// Records the offset between the wall and monotonic clocks at a renewal. `None` marks the
    /// tenure as untrusted, because the machine may have been suspended.
    pub(super) fn trust(&self, offset: Option<Offset>) {
        offset.into_iter().for_each(|Offset(offset)| self.offset.store(offset, Release));
        self.is_trusted.store(offset.is_some(), Release);
    }

    /// Whether the clocks' current `offset` shows that there was no suspend since the last renewal.
    #[inline]
    pub(super) fn is_trusted(&self, offset: Offset) -> bool {
        self.is_trusted.load(Acquire) && offset.is_near(Offset(self.offset.load(Acquire)))
    }

    #[inline]
    fn millis(&self, time: Instant) -> usize {
        let millis = time.as_nanos().saturating_sub(self.began.as_nanos()) / 1_000_000;
        usize::try_from(millis).unwrap_or(usize::MAX)
    }

    /// Decodes an atomic that holds the milliseconds since the tenure began, or [`NO_TIME`].
    fn time(&self, millis: &AtomicUsize) -> Option<Instant> {
        let millis = millis.load(Relaxed);
        (millis != NO_TIME).then(|| self.began + Duration::from_millis(millis as u64))
    }
}

impl Activity {
    /// The activity of a server that starts now.
    pub(super) fn new(tenure: Arc<Tenure>, now: Instant) -> Self {
        let now = tenure.millis(now);
        Self {
            tenure,
            used_at: AtomicUsize::new(now),
            overdue_for: AtomicUsize::new(NO_TIME),
            busy_since: AtomicUsize::new(now),
            awaited_until: AtomicUsize::new(now),
            expected: AtomicUsize::new(0),
            has_handler: AtomicBool::new(false),
            is_kept: AtomicBool::new(false),
            gate: AtomicU8::new(Gate::Open as u8),
            cause: AtomicU8::new(0),
            is_aborted: AtomicBool::new(false),
        }
    }

    /// Returns when the server was last used. `None` while a caller waits for it, or a timer keeps
    /// it alive.
    pub(super) fn last_used(&self) -> Option<Instant> {
        if self.is_kept() || self.awaited_until().is_none() {
            return None;
        }
        self.tenure.time(&self.used_at)
    }

    /// Records that the idle timeout since `last_used` has expired while background work is still
    /// running.
    pub(super) fn set_overdue(&self, last_used: Instant) {
        self.overdue_for.store(self.tenure.millis(last_used), Relaxed);
    }

    /// Whether the idle timeout has expired during background work, and the server was not used
    /// since.
    #[inline]
    pub(super) fn is_overdue(&self) -> bool {
        self.overdue_for.load(Relaxed) == self.used_at.load(Relaxed)
    }

    /// Whether a timer keeps the server from ending as idle.
    #[inline]
    pub(super) fn is_kept(&self) -> bool {
        self.is_kept.load(Acquire)
    }

    /// Sets whether a timer keeps the server alive. A change restarts the idle timeout.
    #[inline]
    pub(super) fn set_kept(&self, now: Instant, is_kept: bool) {
        if is_kept != self.is_kept() {
            self.set_used(now);
            self.is_kept.store(is_kept, Release);
        }
    }

    /// Returns when the oldest unfinished work began.
    pub(super) fn busy_since(&self) -> Option<Instant> {
        self.tenure.time(&self.busy_since)
    }

    /// Returns when the last caller of a running request stopped waiting, or `None` if one still
    /// waits.
    pub(super) fn awaited_until(&self) -> Option<Instant> {
        self.tenure.time(&self.awaited_until)
    }

    /// Whether an async handler is pending, so that further requests would queue behind it.
    pub(super) fn has_handler(&self) -> bool {
        self.has_handler.load(Relaxed)
    }

    #[inline]
    pub(super) fn set_used(&self, now: Instant) {
        self.used_at.store(self.tenure.millis(now), Relaxed);
    }

    /// Publishes when the oldest unfinished work began, and whether an async handler is pending.
    #[inline]
    pub(super) fn set_work(&self, oldest: Option<Instant>, has_handler: bool) {
        self.busy_since.store(oldest.map_or(NO_TIME, |time| self.tenure.millis(time)), Relaxed);
        self.has_handler.store(has_handler, Relaxed);
    }

    /// Publishes whether a caller waits for a running request. When the last one stops waiting,
    /// records that time, from which the grace period counts.
    #[inline]
    pub(super) fn set_awaited(&self, now: Instant, is_awaited: bool) {
        if is_awaited {
            self.awaited_until.store(NO_TIME, Relaxed);
        } else if self.awaited_until.load(Relaxed) == NO_TIME {
            self.awaited_until.store(self.tenure.millis(now), Relaxed);
        }
    }

    /// Records that `node` has located the server, so its call may be in flight.
    pub(super) fn expect(&self, node: NodeId) {
        self.expected.fetch_or(bit_of(node), Relaxed);
    }

    /// Records that a request from `node` has arrived.
    #[inline]
    pub(super) fn on_arrival(&self, node: NodeId) {
        if self.expects_callers() {
            self.expected.fetch_and(!bit_of(node), Relaxed);
        }
    }

    /// Whether a node has located the server, and its call has not arrived yet.
    #[inline]
    pub(super) fn expects_callers(&self) -> bool {
        self.expected.load(Relaxed) != 0
    }

    #[inline]
    pub(super) fn gate(&self) -> Gate {
        [Gate::Open, Gate::Nested, Gate::Closed, Gate::Final]
            [usize::from(self.gate.load(Acquire) & 3)]
    }

    /// Sets the gate, unless it is [`Gate::Final`]. It applies from the server's next step, even to
    /// requests already in its mailbox.
    pub(super) fn set_gate(&self, gate: Gate) {
        let change = |before| (before != Gate::Final as u8).then_some(gate as u8);
        _ = self.gate.fetch_update(Release, Relaxed, change);
    }

    #[inline]
    pub(super) fn stop_cause(&self) -> Option<StopCause> {
        let causes =
            [None, Some(StopCause::Idle), Some(StopCause::Move), Some(StopCause::Shutdown)];
        causes[usize::from(self.cause.load(Acquire) & 3)]
    }

    /// Makes the server end when it has answered its requests.
    pub(super) fn stop(&self, cause: StopCause) {
        self.cause.store(cause as u8 + 1, Release);
    }

    #[inline]
    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Acquire)
    }

    /// Makes the server end in its next step.
    pub(super) fn abort(&self) {
        self.set_gate(Gate::Final);
        self.is_aborted.store(true, Release);
    }
}

impl Gate {
    #[inline]
    pub(super) fn admits(self, is_nested: bool) -> bool {
        self == Self::Open || (self == Self::Nested && is_nested)
    }
}

/// The bit of a node in [`Activity::expected`].
fn bit_of(node: NodeId) -> usize {
    1 << (node.as_u64() % u64::from(usize::BITS))
}
