//! What a shard and its servers share between threads: the [`Tenure`] of the lease, and each server's
//! [`Activity`].
//!
//! These are atomics. With messages instead, each renewal would wake every server, each server would
//! need a timer, and a server would learn too late that its shard has ended.

use alloc::sync::Arc;
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use super::StopCause;
use crate::services::leases::Offset;
use crate::types::sync::{AtomicBool, AtomicU8, AtomicUsize, AtomicWide};
use crate::types::{Duration, Instant, NodeId};

/// Represents `None` in an atomic that holds a time in milliseconds.
const NO_TIME: usize = usize::MAX;
/// Race: a search may not yet see a step that begins at the same moment, but the next one does.
const SEARCHES_PER_STEP: u8 = 2;

/// The validity period of a shard's lease. Its servers may run only within it.
#[derive(Debug)]
pub(super) struct Tenure {
    began: Instant,
    /// In milliseconds. Some targets have no atomic `u64`.
    length: AtomicUsize,
    /// Whether no suspend was noticed since the last renewal.
    is_trusted: AtomicBool,
    /// The [`Offset`] of the clocks at that renewal.
    offset: AtomicWide,
    /// How many more times the shard searches for steps in progress. It saves searching idle servers.
    searches: AtomicU8,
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
    expected: AtomicWide,
    has_handler: AtomicBool,
    is_kept: AtomicBool,
    gate: AtomicU8,
    /// Zero until the server is asked to stop, and then its [`StopCause`] plus one.
    cause: AtomicU8,
    is_aborted: AtomicBool,
    is_terminating: AtomicBool,
    /// When the step in progress began. [`NO_TIME`] between steps, and once the step is reported.
    step_began: AtomicUsize,
    progress: AtomicU8,
}

/// Marks a server as being within a step until it is dropped, which a panic does too.
pub(super) struct StepGuard<'a>(&'a Activity);

/// How far a server has come with any of its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    NoRequest,
    Begun,
    Handled,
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

impl Tenure {
    pub(super) fn new(now: Instant) -> Self {
        let length = AtomicUsize::new(0);
        let offset = AtomicWide::zero();
        let searches = AtomicU8::new(0);
        Self { began: now, length, is_trusted: AtomicBool::new(false), offset, searches }
    }

    /// Publishes a renewal of the lease: see [`Tenure::trust`] and [`Tenure::extend`].
    pub(super) fn renew(&self, offset: Option<Offset>, until: Instant) -> bool {
        // In this order, so that a server which sees the new end also sees whether it may trust it.
        self.trust(offset);
        self.extend(until)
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
        if let Some(Offset(offset)) = offset {
            self.offset.store(offset, Release);
        }
        self.is_trusted.store(offset.is_some(), Release);
    }

    /// Whether the clocks' current `offset` shows that there was no suspend since the last renewal.
    #[inline]
    pub(super) fn is_trusted(&self, offset: Offset) -> bool {
        self.is_trusted.load(Acquire) && offset.is_near(Offset(self.offset.load(Acquire)))
    }

    /// Whether a server has recently begun a step, so that the shard must search for it.
    pub(super) fn take_search(&self) -> bool {
        self.searches.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    #[inline]
    fn millis(&self, time: Instant) -> usize {
        let millis = time.as_nanos().saturating_sub(self.began.as_nanos()) / 1_000_000;
        usize::try_from(millis).unwrap_or(usize::MAX)
    }

    /// Decodes an atomic that holds the milliseconds since the tenure began, or [`NO_TIME`].
    fn time(&self, millis: &AtomicUsize) -> Option<Instant> {
        let millis = millis.load(Acquire);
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
            expected: AtomicWide::zero(),
            has_handler: AtomicBool::new(false),
            is_kept: AtomicBool::new(false),
            gate: AtomicU8::new(Gate::Open as u8),
            cause: AtomicU8::new(0),
            is_aborted: AtomicBool::new(false),
            is_terminating: AtomicBool::new(false),
            step_began: AtomicUsize::new(NO_TIME),
            progress: AtomicU8::new(Progress::NoRequest as u8),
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
            // A shard that sees this must also see the `used_at` of the reply, or it would find the server idle.
            self.awaited_until.store(self.tenure.millis(now), Release);
        }
    }

    /// Records that `node` has located the server, so its call may be in flight.
    pub(super) fn expect(&self, node: NodeId) {
        self.expected.set_bits(bit_of(node), Relaxed);
    }

    /// Records that a request from `node` has arrived.
    #[inline]
    pub(super) fn on_arrival(&self, node: NodeId) {
        if self.expects_callers() {
            self.expected.clear_bits(bit_of(node), Relaxed);
        }
    }

    /// Whether `node` has located the server, and its call has not arrived yet.
    pub(super) fn expects(&self, node: NodeId) -> bool {
        self.expected.load(Relaxed) & bit_of(node) != 0
    }

    /// Whether any node has located the server, and its call has not arrived yet.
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

    /// Closes the gate, and then [stops](Activity::stop) the server.
    pub(super) fn close_and_stop(&self, cause: StopCause) {
        // A shutdown does not wait for an idle moment, so running handlers may still need to call this server.
        self.set_gate(if cause == StopCause::Shutdown { Gate::Nested } else { Gate::Final });
        self.stop(cause);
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

    /// Records that the application's code begins to run on the server's thread.
    #[inline]
    pub(super) fn begin_step(&self, now: Instant) -> StepGuard<'_> {
        self.step_began.store(self.tenure.millis(now), Relaxed);
        // Most steps only read this, because the servers of a shard share it across threads.
        if self.tenure.searches.load(Relaxed) != SEARCHES_PER_STEP {
            self.tenure.searches.store(SEARCHES_PER_STEP, Relaxed);
        }
        StepGuard(self)
    }

    /// Returns when the step in progress began, unless it has been reported.
    pub(super) fn step_began(&self) -> Option<Instant> {
        self.tenure.time(&self.step_began)
    }

    /// Marks the step that began at this time as reported. Returns `false` if it has just ended.
    pub(super) fn claim_step(&self, began: Instant) -> bool {
        let began = self.tenure.millis(began);
        let claim = |current| (current == began).then_some(NO_TIME);
        self.step_began.fetch_update(Relaxed, Relaxed, claim).is_ok()
    }

    /// The shard reads this only after the server's exit, whose signal orders the two.
    pub(super) fn progress(&self) -> Progress {
        [Progress::NoRequest, Progress::Begun, Progress::Handled]
            [usize::from(self.progress.load(Relaxed))]
    }

    /// Raises the progress. Only the server calls this.
    #[inline]
    pub(super) fn advance(&self, progress: Progress) {
        if self.progress.load(Relaxed) < progress as u8 {
            self.progress.store(progress as u8, Relaxed);
        }
    }
}

impl Activity {
    /// Whether the server has begun its final write.
    pub(super) fn is_terminating(&self) -> bool {
        self.is_terminating.load(Relaxed)
    }

    pub(super) fn set_terminating(&self) {
        self.is_terminating.store(true, Relaxed);
    }
}

impl Drop for StepGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.step_began.store(NO_TIME, Relaxed);
    }
}

impl Gate {
    #[inline]
    pub(super) fn admits(self, is_nested: bool) -> bool {
        self == Self::Open || (self == Self::Nested && is_nested)
    }
}

/// The bit of a node in [`Activity::expected`].
fn bit_of(node: NodeId) -> u64 {
    1 << (node.as_u64() % u64::from(u64::BITS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::sync::testing::{check, check_with_relaxed_stores, spawn};

    const LATER: Instant = Instant::from_secs(60);

    /// Runs `write` and `read` on two threads, twice. Loom overlooks a race if a thread loads an atomic
    /// before it stores to it, so each of them must once be the thread that begins.
    fn race(
        prepare: fn(&Activity),
        write: fn(&Activity),
        read: fn(&Activity),
    ) -> [Arc<Activity>; 2] {
        [(write, read), (read, write)].map(|(first, second)| {
            let tenure = Arc::new(Tenure::new(Instant::ZERO));
            let activity = Arc::new(Activity::new(tenure, Instant::ZERO));
            prepare(&activity);
            let shared = Arc::clone(&activity);
            let other = spawn(move || second(&shared));
            first(&activity);
            other.join().unwrap();
            activity
        })
    }

    fn assert_not_idle_since_the_start(activity: &Activity) {
        assert_ne!(activity.last_used(), Some(Instant::ZERO), "it would be stopped as idle");
    }

    fn last_timer_fires() {
        race(
            |it| it.set_kept(Instant::ZERO, true),
            |it| it.set_kept(LATER, false),
            assert_not_idle_since_the_start,
        );
    }

    #[test]
    fn the_idle_timeout_restarts_when_the_last_timer_fires() {
        check(last_timer_fires);
    }

    #[test]
    #[should_panic(expected = "it would be stopped as idle")]
    fn the_model_checker_detects_a_store_that_is_weakened_to_relaxed() {
        check_with_relaxed_stores(last_timer_fires);
    }

    #[test]
    fn the_idle_timeout_restarts_when_a_long_request_completes() {
        check(|| {
            let answer = |it: &Activity| {
                it.set_used(LATER);
                it.set_work(None, false);
                it.set_awaited(LATER, false);
            };
            race(|it| it.set_awaited(Instant::ZERO, true), answer, assert_not_idle_since_the_start);
        });
    }

    #[test]
    fn a_server_that_sees_its_stop_or_abort_admits_no_request() {
        fn read(it: &Activity) {
            let cause = it.stop_cause();
            let is_ending = cause.is_some() || it.is_aborted();
            let is_nested = cause != Some(StopCause::Shutdown);
            assert!(!(is_ending && it.gate().admits(is_nested)));
        }
        check(|| drop(race(|_| {}, |it| it.close_and_stop(StopCause::Move), read)));
        check(|| drop(race(|_| {}, |it| it.close_and_stop(StopCause::Shutdown), read)));
        check(|| drop(race(|_| {}, Activity::abort, read)));
    }

    #[test]
    fn a_shard_cannot_reopen_the_gate_that_its_server_closes_for_good() {
        check(|| {
            let results = race(
                |it| it.set_gate(Gate::Closed),
                |it| it.set_gate(Gate::Final),
                |it| it.set_gate(Gate::Open),
            );
            assert_eq!(results.map(|it| it.gate()), [Gate::Final; 2]);
        });
    }

    #[test]
    fn an_arrival_does_not_hide_another_expected_caller() {
        check(|| {
            let results = race(
                |it| it.expect(NodeId::from_u64(1)),
                |it| it.on_arrival(NodeId::from_u64(1)),
                |it| it.expect(NodeId::from_u64(2)),
            );
            assert!(results.iter().all(|it| it.expects_callers()));
        });
    }

    #[test]
    fn a_renewal_from_before_a_suspend_lets_no_server_run() {
        const BEFORE: Offset = Offset(0);
        check(|| {
            race(
                |it| _ = it.tenure.renew(Some(BEFORE), Instant::from_secs(5)),
                |it| _ = it.tenure.renew(None, LATER),
                |it| {
                    // The clock was set back meanwhile, so the server itself cannot see the suspend.
                    let is_valid = it.tenure.is_valid(Instant::from_secs(10));
                    assert!(!(is_valid && it.tenure.is_trusted(BEFORE)));
                },
            );
        });
    }
}
