//! An adaptive concurrency limit, which follows the latency of jobs as TCP Vegas does. A *job* is a
//! start, a handler or a stop of a keyed server, and each of these *stages* has its own limit.
//!
//! The *base* is the latency of a job that runs almost alone. The *target* adds a short queueing
//! delay to it, which keeps the database busy. The limit doubles in each round trip of jobs that
//! meet the target, and shrinks when most jobs are late. In between it holds, so nodes with
//! different estimates do not starve each other.
//!
//! Two events change the limit: a job ends ([`Limit::on_finished`]), or a poll finds jobs waiting
//! ([`Limit::on_waiting`]). All differences between the stages are in their [`Policy`]:
//!
//! | | starts | handlers | stops | stops of a shutdown |
//! |---|---|---|---|---|
//! | first limit | 16, eager | none | 4 | 16, eager |
//! | while jobs wait | probe | probe | hold | meet the deadline |
//! | queueing delay | 200 ms | 200 ms | up to 100 ms | up to 100 ms |
//! | a job is late after | 5 s | its caller has gone | half the grace | no fixed time |
//! | also late if it delays handlers | yes | no | yes | yes |
//! | a job counts until | it is an outlier | it is an outlier | its grace ends | its grace ends |
//! | only a trial raises the base under a limit | no | yes | no | no |
//! | room for jobs of high priority | twice the limit | the limit | the limit | the limit |
//!
//! An *eager* limit doubles periodically until jobs are seen to queue. To *probe* is to admit more
//! jobs in case the limit itself is the bottleneck. A *trial* is a probe that raises the limit by half,
//! and is undone if latency rises. The *grace* is the time that a server has to stop before it is killed. the limit |

use alloc::collections::VecDeque;

use super::Priority;
use super::saturation::{Measurement, Saturation};
use crate::services::keyed::messages::QUESTION_TIMEOUT;
use crate::types::{Duration, Instant};

/// The delay that jobs may add to each other.
const QUEUEING_DELAY: Duration = Duration::from_millis(200);
/// The limit grows to at most the latency divided by this, which allows 50,000 jobs a second.
/// Otherwise a run of servers with nothing to save would raise it too far for those that do write.
const MIN_SPACING: Duration = Duration::from_micros(20);
const MIN_LIMIT: usize = 2;
/// Up to this many concurrent jobs hardly delay each other. It is also the first limit of stops.
const UNCONTENDED: usize = 4;
/// The initial limit under [`FirstLimit::Eager`], and the fewest concurrent handlers that can count
/// as an overload.
const CROWD: usize = 16;
/// How many of the latest jobs a decision looks at.
const HISTORY: usize = 9;
/// This many of the last [`HISTORY`] jobs are a clear majority.
const MOST: usize = 6;

/// What sets the limit of one stage apart from the others.
#[derive(Clone, Copy, Debug)]
struct Policy {
    first_limit: FirstLimit,
    while_waiting: WhileWaiting,
    /// The time within which a job must end.
    budget: Duration,
    /// What the target adds to the base.
    queueing_delay: Duration,
    /// The latency beyond which a job is late, even if its caller still waits.
    late_after: Option<Duration>,
    /// Whether the jobs keep the queue of the database short, because handlers wait in it too.
    yields_to_handlers: bool,
    /// For how long a job counts toward the limit. `None` derives that from the latency.
    max_age: Option<Duration>,
    /// Whether slow jobs that ran almost alone may raise the base while a limit is set.
    can_raise_base: bool,
    /// Jobs of [`Priority::High`] may fill this multiple of the limit.
    high_priority_factor: usize,
}

/// What a stage assumes before it has measured anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstLimit {
    /// No limit until [`Saturation`] or late answers show an overload.
    Unlimited,
    /// [`UNCONTENDED`] jobs.
    Cautious,
    /// [`CROWD`] jobs, doubled periodically until their latency shows queueing. Their deadline runs
    /// while they wait, so slow jobs that share nothing must run together.
    Eager,
}

/// How periodic polls change the limit while jobs wait.
#[derive(Clone, Copy, Debug)]
enum WhileWaiting {
    Hold,
    /// See [`Limit::probe`].
    Probe,
    /// See [`Limit::meet_deadline`].
    MeetDeadline,
}

impl Policy {
    const STARTS: Self = Self {
        first_limit: FirstLimit::Eager,
        while_waiting: WhileWaiting::Probe,
        budget: QUESTION_TIMEOUT.saturating_mul(2),
        queueing_delay: QUEUEING_DELAY,
        // By then a caller with the default timeout has gone.
        late_after: Some(QUESTION_TIMEOUT),
        yields_to_handlers: true,
        max_age: None,
        can_raise_base: true,
        // Each start in flight may wait for a nested one.
        high_priority_factor: 2,
    };

    const HANDLERS: Self = Self {
        // A limit would delay every burst.
        first_limit: FirstLimit::Unlimited,
        while_waiting: WhileWaiting::Probe,
        // Each has the deadline of its own caller.
        budget: Duration::MAX,
        queueing_delay: QUEUEING_DELAY,
        late_after: None,
        yields_to_handlers: false,
        max_age: None,
        // On a slow database, even the smallest limit is a full load. A trial decides.
        can_raise_base: false,
        high_priority_factor: 1,
    };

    /// The policy for stops outside a shutdown, each of which has its own `grace` period.
    fn stops(grace: Duration) -> Self {
        Self {
            // A stop that is admitted on a wrong guess is killed, and loses its final write.
            first_limit: FirstLimit::Cautious,
            while_waiting: WhileWaiting::Hold,
            budget: grace,
            // Stops are background work, and a call to a moved key waits behind them several times.
            queueing_delay: (QUEUEING_DELAY / 2).min(grace / 8),
            late_after: Some(grace / 2),
            yields_to_handlers: true,
            // A stop is killed after the grace. Admitting more before that would only kill those too.
            max_age: Some(grace),
            can_raise_base: true,
            high_priority_factor: 1,
        }
    }

    /// The policy for the stops of a shutdown. They share one deadline, so a stop that is held back
    /// for too long is killed just like a slow one.
    fn shutdown(grace: Duration) -> Self {
        Self {
            first_limit: FirstLimit::Eager,
            while_waiting: WhileWaiting::MeetDeadline,
            late_after: None,
            ..Self::stops(grace)
        }
    }
}

/// The concurrency limit of one stage, and the latency measurements from which it is derived.
#[derive(Debug)]
pub(super) struct Limit {
    policy: Policy,
    /// The maximum number of concurrent jobs. `None` admits every job.
    jobs: Option<usize>,
    /// Whether the limit began as [`FirstLimit::Eager`], and late jobs have not reduced it since.
    is_eager: bool,
    base: Duration,
    /// The latencies of the latest jobs that ran almost alone. Their median is the base.
    uncontended: VecDeque<Duration>,
    /// The latest jobs that took any time.
    recent: VecDeque<Sample>,
    /// The lowest latency among such jobs since the last reset.
    fastest: Duration,
    /// How many jobs have ended at once since the last one that took time.
    instant_streak: usize,
    /// How many jobs in a row have ended under the smallest limit.
    jobs_at_minimum: usize,
    finished_at: Instant,
    /// When the window filled, or the limit last changed.
    changed_at: Instant,
    /// The limit and the latency from before a trial of a higher limit.
    trial: Option<(usize, Duration)>,
    /// The end of a shutdown's grace, counted from when a stop first had to wait.
    deadline: Option<Instant>,
    /// The most jobs per second that this shutdown has reached.
    max_throughput: f64,
    saturation: Saturation,
}

/// A job that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) latency: Duration,
    /// The jobs that counted toward the limit at its admission.
    pub(super) concurrency: usize,
    /// All jobs in flight at that time.
    pub(super) in_flight: usize,
    /// Whether the job took too long, for example because its caller had gone when it ended.
    pub(super) is_late: bool,
}

impl Limit {
    pub(super) fn of_starts() -> Self {
        Self::new(Policy::STARTS)
    }

    pub(super) fn of_handlers() -> Self {
        Self::new(Policy::HANDLERS)
    }

    pub(super) fn of_stops(grace: Duration) -> Self {
        Self::new(Policy::stops(grace))
    }

    fn new(policy: Policy) -> Self {
        let mut limit = Self {
            policy,
            jobs: None,
            is_eager: false,
            base: Duration::ZERO,
            uncontended: VecDeque::new(),
            recent: VecDeque::new(),
            fastest: Duration::MAX,
            instant_streak: 0,
            jobs_at_minimum: 0,
            finished_at: Instant::ZERO,
            changed_at: Instant::ZERO,
            trial: None,
            deadline: None,
            max_throughput: 0.0,
            saturation: Saturation::default(),
        };
        limit.reset(0);
        limit
    }

    pub(super) const fn is_set(&self) -> bool {
        self.jobs.is_some()
    }

    /// Whether a job of this priority may begin while `jobs` others count toward the limit.
    pub(super) fn admits(&self, priority: Priority, jobs: usize) -> bool {
        let factor = if priority == Priority::High { self.policy.high_priority_factor } else { 1 };
        self.jobs.is_none_or(|limit| limit.saturating_mul(factor) > jobs)
    }

    /// Whether a long run of jobs has taken almost no time, as with servers that have nothing to
    /// save. The more recent jobs did take time, the longer that run must be.
    pub(super) fn are_jobs_instant(&self) -> bool {
        self.instant_streak > (self.recent.len() + 1) * CROWD
    }

    /// The age beyond which a job is an outlier, and does not count.
    pub(super) fn max_age(&self) -> Duration {
        self.policy.max_age.unwrap_or_else(|| self.stall_timeout().max(8 * self.target()))
    }

    /// Returns to the first limit, with room for the `jobs` that are in flight.
    pub(super) fn reset(&mut self, jobs: usize) {
        self.is_eager = self.policy.first_limit == FirstLimit::Eager;
        self.jobs = match self.policy.first_limit {
            FirstLimit::Unlimited => None,
            FirstLimit::Cautious => Some(UNCONTENDED.max(jobs)),
            FirstLimit::Eager => Some(CROWD.max(2 * jobs)),
        };
        if self.is_set() {
            self.uncontended.clear();
        }
        self.recent.clear();
        self.fastest = Duration::MAX;
        self.max_throughput = 0.0;
        self.instant_streak = 0;
        self.trial = None;
    }

    /// Tells a limit of stops whether they share the deadline of a shutdown.
    pub(super) fn set_deadline(&mut self, has_deadline: bool) {
        let grace = self.policy.budget;
        self.policy = if has_deadline { Policy::shutdown(grace) } else { Policy::stops(grace) };
        self.deadline = None;
        self.reset(0);
    }

    /// Records that a queue has begun to form, which restarts the wait before the limit is raised.
    pub(super) const fn on_full(&mut self, now: Instant) {
        self.changed_at = now;
    }

    /// Handles a poll that finds jobs waiting. `counted` jobs count toward the limit, and the
    /// oldest of them has run for `age`.
    pub(super) fn on_waiting(&mut self, now: Instant, counted: usize, age: Duration) {
        let Some(limit) = self.jobs else { return };
        match self.policy.while_waiting {
            WhileWaiting::Hold => {}
            WhileWaiting::Probe => self.probe(now, limit, counted),
            WhileWaiting::MeetDeadline => self.meet_deadline(now, limit, counted, age),
        }
    }

    /// Admits more jobs where the limit, and not the database, may be what they wait for.
    fn probe(&mut self, now: Instant, limit: usize, counted: usize) {
        let unchanged = now.since(self.changed_at);
        if unchanged < QUEUEING_DELAY / 2 {
            return;
        }
        if self.is_eager && !self.are_jobs_queueing() {
            self.change(now, limit.max(2 * counted));
        } else if now.since(self.finished_at) > self.stall_timeout() && counted <= 2 * limit {
            // The jobs in flight may wait for one in the queue: a call that a handler makes by way
            // of a task or another process is not known to be nested.
            self.change(now, limit + 1);
        } else if unchanged > 4 * self.median_latency().max(self.target()) {
            self.run_trial(now, limit);
        }
    }

    /// Begins or concludes a *trial*, which raises the limit by half to see whether latency rises.
    ///
    /// A limit that holds for long may be the bottleneck itself, because the jobs have become
    /// slower for another reason. If the trial leaves their latency unchanged, that is the new
    /// base. Otherwise the previous limit is restored.
    fn run_trial(&mut self, now: Instant, limit: usize) {
        let latency = self.median_latency();
        match self.trial.take() {
            None => {
                self.change(now, limit + limit / 2);
                self.trial = Some((limit, latency));
            }
            Some((_, before)) if self.is_no_slower_than(before) && !self.are_most_late() => {
                self.base = latency;
                self.change(now, limit);
            }
            Some((lower, _)) => self.change(now, lower),
        }
    }

    /// Whether a trial has left the latency as it was. In a queue, a lower latency only means that
    /// another host has backed off. But where jobs differ widely, two medians are rarely equal.
    fn is_no_slower_than(&self, before: Duration) -> bool {
        let latency = self.median_latency();
        latency.abs_diff(before) <= before / 32
            || (latency < before + before / 8 && !self.are_jobs_queueing())
    }

    /// Admits more stops of a shutdown, unless they are seen to queue.
    fn meet_deadline(&mut self, now: Instant, limit: usize, counted: usize, age: Duration) {
        let grace = self.policy.budget;
        let deadline = *self.deadline.get_or_insert(now + grace);
        let is_last_chance = deadline.since(now) < 2 * self.median_latency() + QUEUEING_DELAY / 2;
        // A queue keeps its throughput. If that has collapsed, the database has become slower and may
        // still have room. Flooding a full one would only interleave the queries of all stops.
        let is_slow =
            |it: &Sample| throughput(it.in_flight, it.latency) < self.max_throughput / 3.0;
        if is_last_chance && self.recent.iter().filter(|it| is_slow(it)).count() >= MOST {
            return self.change(now, usize::MAX);
        }
        // A shutdown with a long grace has no need to hurry.
        if !self.is_eager || now.since(self.changed_at) < grace / 32 {
            return;
        }
        // A stop that is held back in error is killed, so a few samples are not enough.
        let has_evidence = self.recent.len() == HISTORY;
        if has_evidence && self.are_jobs_queueing() {
            return;
        }
        let latency = if has_evidence { self.median_latency() } else { age };
        if latency > grace / 10 {
            // Stops this slow can meet the deadline only if all begin now.
            self.change(now, usize::MAX);
        } else if !self.recent.is_empty() {
            self.change(now, limit.max(2 * counted));
        }
    }

    /// Updates the base and the limit for a job that has ended while `in_flight` others still run.
    pub(super) fn on_finished(&mut self, now: Instant, mut sample: Sample, in_flight: usize) {
        self.finished_at = now;
        if sample.latency < MIN_SPACING * CROWD as u32 {
            self.instant_streak = self.instant_streak.saturating_add(1);
            return;
        }
        self.instant_streak = 0;
        self.fastest = self.fastest.min(sample.latency);
        let is_at_minimum = self.jobs == Some(MIN_LIMIT);
        self.jobs_at_minimum =
            if is_at_minimum { self.jobs_at_minimum.saturating_add(1) } else { 0 };
        if sample.in_flight <= UNCONTENDED {
            self.update_base(sample.latency);
        }
        sample.is_late = self.is_late(sample);
        remember(&mut self.recent, sample);
        if matches!(self.policy.while_waiting, WhileWaiting::MeetDeadline)
            && self.recent.len() == HISTORY
        {
            // One fast job says nothing about the database.
            let latency = sample.latency.max(self.median_latency());
            self.max_throughput = self.max_throughput.max(throughput(sample.in_flight, latency));
        }
        // The base may date from a stall of the database, and would then hide a queue.
        if self.recent.len() == HISTORY && self.recent.iter().all(|it| it.latency < self.base / 2) {
            self.base = self.median_latency();
        }
        match self.jobs {
            Some(limit) => self.adjust(now, limit, sample),
            None => {
                let measurement = self.saturation.on_finished(now, sample, in_flight);
                if let Some(measurement) = measurement.filter(|_| in_flight >= CROWD) {
                    self.set_if_overloaded(now, measurement);
                }
            }
        }
    }

    /// Takes the latency of a job that ran almost alone into the base.
    fn update_base(&mut self, latency: Duration) {
        remember(&mut self.uncontended, latency);
        // The first jobs of each batch wait behind those of other hosts. If that always raised the base,
        // the hosts would outbid each other without end.
        let is_first_estimate = self.uncontended.len() <= UNCONTENDED;
        // Other hosts have had time to back off too, so the jobs themselves have become slower.
        let has_backed_off = self.jobs_at_minimum > 4 * HISTORY;
        let can_rise =
            !self.is_set() || (self.policy.can_raise_base && (is_first_estimate || has_backed_off));
        let median = median(self.uncontended.iter().copied());
        self.base = if can_rise { median } else { self.base.min(median) };
    }

    /// Cuts the limit by half or more if most jobs are late, and at most doubles it if they meet
    /// the target.
    ///
    /// Both directions start from the concurrency at which the job was admitted. So the jobs of one
    /// round trip change the limit once, and a limit that is not used does not grow.
    fn adjust(&mut self, now: Instant, limit: usize, sample: Sample) {
        let Sample { latency, concurrency, .. } = sample;
        let target = self.target();
        let is_slow = |sample: &Sample| sample.is_late || sample.latency >= target;
        if sample.is_late && self.are_most_late() {
            self.is_eager = false;
            let lower = scale(concurrency, target.div_duration_f64(latency).min(0.5));
            self.change(now, limit.min(lower));
        } else if !is_slow(&sample) && self.recent.iter().filter(|it| is_slow(it)).count() < MOST {
            let to_target =
                self.policy.queueing_delay.div_duration_f64(latency.saturating_sub(self.base));
            // Near the budget the steps are small, because one step too far makes a whole round late.
            let to_budget = (self.policy.budget / 4 * 3).div_duration_f64(latency).max(1.25);
            let higher = scale(concurrency, to_target.min(to_budget).min(2.0));
            let higher = higher.min(latency.div_duration_f64(MIN_SPACING) as usize);
            if higher > limit {
                self.jobs = Some(higher);
            }
        }
    }

    /// Sets the first limit of handlers by Little's law: concurrency is throughput times latency.
    fn set_if_overloaded(&mut self, now: Instant, measurement: Measurement) {
        let latency = match measurement.rising_from {
            Some(floor) => {
                self.base = self.base.min(floor);
                measurement.mean_latency.clamp(self.target(), 2 * self.target())
            }
            None if self.are_most_late() => self.target(),
            None => return,
        };
        self.saturation = Saturation::default();
        self.change(now, (measurement.throughput * latency.as_secs_f64()) as usize);
    }

    /// Sets the limit, and ends any trial.
    fn change(&mut self, now: Instant, limit: usize) {
        self.jobs = Some(limit.max(MIN_LIMIT));
        self.changed_at = now;
        self.trial = None;
    }

    fn target(&self) -> Duration {
        self.base + self.policy.queueing_delay
    }

    /// How long without a finished job counts as a stall. Shorter gaps are normal, because the jobs
    /// of one host can sit together in the database's queue, and then end in bursts.
    fn stall_timeout(&self) -> Duration {
        let fastest = self.recent.iter().map(|sample| sample.latency).min().unwrap_or_default();
        // A call that waits for its own caller must get through within the default timeout.
        self.target().max((2 * fastest).min(QUESTION_TIMEOUT / 2))
    }

    fn median_latency(&self) -> Duration {
        median(self.recent.iter().map(|sample| sample.latency))
    }

    /// Whether a job took too long, and fewer jobs would have helped.
    fn is_late(&self, Sample { latency, is_late, .. }: Sample) -> bool {
        let delays_handlers = self.policy.yields_to_handlers
            && latency > 2 * self.target()
            && self.are_jobs_queueing();
        let is_near_budget = self.policy.late_after.is_some_and(|max| latency > max);
        (is_late || delays_handlers || is_near_budget) && latency > self.base + self.base / 2
    }

    pub(super) fn are_most_late(&self) -> bool {
        self.recent.iter().filter(|sample| sample.is_late).count() >= MOST
    }

    /// Whether the latest jobs have all become slower together, as in a queue. Where jobs merely
    /// differ, a fast one overtakes the slow ones.
    fn are_jobs_queueing(&self) -> bool {
        let mut slowest = Duration::ZERO;
        for sample in &self.recent {
            slowest = slowest.max(sample.latency);
            if sample.latency < slowest / 2 {
                return false;
            }
        }
        self.recent.back().is_some_and(|last| last.latency > self.fastest + self.fastest / 2)
    }
}

fn remember<T>(history: &mut VecDeque<T>, item: T) {
    if history.len() == HISTORY {
        history.pop_front();
    }
    history.push_back(item);
}

/// Returns the lower median of at most [`HISTORY`] values, or zero if there are none.
fn median(values: impl ExactSizeIterator<Item = Duration>) -> Duration {
    let mut sorted = [Duration::ZERO; HISTORY];
    let count = values.len();
    sorted.iter_mut().zip(values).for_each(|(slot, value)| *slot = value);
    sorted[..count].sort_unstable();
    sorted[count.saturating_sub(1) / 2]
}

/// Jobs per second, by Little's law.
fn throughput(in_flight: usize, latency: Duration) -> f64 {
    in_flight as f64 / latency.as_secs_f64()
}

/// Multiplies, and rounds to the nearest number.
fn scale(jobs: usize, factor: f64) -> usize {
    (jobs as f64 * factor + 0.5) as usize
}
