//! The concurrency limit of a window, which follows the latency of its jobs as TCP Vegas does.
//!
//! The *base* is the latency of a job that runs almost alone. The *target* adds a short queueing
//! delay to it, which keeps the database busy. The limit doubles in each round trip of jobs that
//! meet the target, and shrinks when most jobs are late. In between it holds, so nodes with
//! different estimates do not starve each other.
//!
//! The stages differ in what they assume before they have measured anything:
//!
//! | stage | first limit | because |
//! |---|---|---|
//! | stops | small | a stop that is admitted too early is killed, and loses its final write |
//! | starts, and the stops of a shutdown | small, but *eager*: it doubles by the clock until jobs are seen to queue | their deadline runs while they wait, and slow jobs that share nothing must run together |
//! | handlers | none, until [`Saturation`] or late answers show an overload | a limit would delay every burst |

use alloc::collections::VecDeque;

use super::saturation::{Measurement, Saturation};
use super::{Priority, Stage};
use crate::services::keyed::messages::QUESTION_TIMEOUT;
use crate::types::{Duration, Instant};

/// The delay that jobs may add to each other.
const QUEUEING_DELAY: Duration = Duration::from_millis(200);
/// The limit grows only to one job for each such time of latency, which is 50,000 jobs a second.
/// Otherwise a run of servers with nothing to save would open the window for those that have.
const MIN_SPACING: Duration = Duration::from_micros(20);
const MIN_LIMIT: usize = 2;
/// So few jobs hardly delay each other. It is also the first limit of stops.
const UNCONTENDED: usize = 4;
/// The first limit of an eager window, and the fewest handlers that can be an overload.
const CROWD: usize = 16;
/// How many of the latest jobs a decision looks at.
const HISTORY: usize = 9;
/// So many of those are a clear majority.
const MOST: usize = 6;

#[derive(Debug)]
pub(super) struct Limit {
    stage: Stage,
    /// `None` admits every job.
    jobs: Option<usize>,
    /// The time within which a job must end.
    budget: Duration,
    /// Whether the node shuts down.
    has_deadline: bool,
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
    pub(super) is_late: bool,
}

impl Limit {
    pub(super) fn of_starts() -> Self {
        // A start is late when a caller with the default timeout has gone.
        Self::new(Stage::Start, 2 * QUESTION_TIMEOUT)
    }

    pub(super) fn of_handlers() -> Self {
        // Each has the deadline of its own caller.
        Self::new(Stage::Handler, Duration::MAX)
    }

    pub(super) fn of_stops(grace: Duration) -> Self {
        Self::new(Stage::Stop, grace)
    }

    fn new(stage: Stage, budget: Duration) -> Self {
        let mut limit = Self {
            stage,
            jobs: None,
            budget,
            has_deadline: false,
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
            saturation: Saturation::default(),
        };
        limit.reset(0);
        limit
    }

    pub(super) const fn is_set(&self) -> bool {
        self.jobs.is_some()
    }

    /// Whether a job of this priority may join so many others.
    pub(super) fn admits(&self, priority: Priority, jobs: usize) -> bool {
        // Each start in flight may wait for a nested one, so those have as much room again.
        let factor = if self.stage == Stage::Start && priority == Priority::High { 2 } else { 1 };
        self.jobs.is_none_or(|limit| limit.saturating_mul(factor) > jobs)
    }

    pub(super) fn are_jobs_instant(&self) -> bool {
        self.instant_streak > (self.recent.len() + 1) * CROWD
    }

    /// The age beyond which a job is an outlier, and does not count.
    pub(super) fn max_age(&self) -> Duration {
        // A stop is killed after its budget. Admitting more before that would only kill those too.
        if self.stage == Stage::Stop {
            self.budget
        } else {
            self.stall_timeout().max(8 * self.target())
        }
    }

    /// Returns to the first limit, with room for the `jobs` that are in flight.
    pub(super) fn reset(&mut self, jobs: usize) {
        self.is_eager = self.stage == Stage::Start || self.has_deadline;
        self.jobs = match self.stage {
            Stage::Handler => None,
            _ if self.is_eager => Some(CROWD.max(2 * jobs)),
            _ => Some(UNCONTENDED.max(jobs)),
        };
        if self.is_set() {
            self.uncontended.clear();
        }
        self.recent.clear();
        self.fastest = Duration::MAX;
        self.instant_streak = 0;
        self.trial = None;
    }

    pub(super) fn set_deadline(&mut self, has_deadline: bool) {
        self.has_deadline = has_deadline;
        self.reset(0);
    }

    /// A job has to wait, and none did before.
    pub(super) const fn on_full(&mut self, now: Instant) {
        self.changed_at = now;
    }

    /// Jobs are still waiting, while `counted` are in flight, the oldest for this `age`.
    pub(super) fn on_waiting(&mut self, now: Instant, counted: usize, age: Duration) {
        let Some(limit) = self.jobs else { return };
        let unchanged = now.since(self.changed_at);
        // A shutdown with a long grace has no need to hurry.
        let interval = if self.has_deadline { self.budget / 32 } else { QUEUEING_DELAY / 2 };
        if unchanged < interval {
            return;
        }
        // A stop that is held back in error is killed, so a shutdown needs more evidence.
        let has_evidence = !self.has_deadline || self.recent.len() == HISTORY;
        let is_eager = self.is_eager && !(has_evidence && self.are_jobs_queueing());
        let latency = if self.recent.len() < HISTORY { age } else { self.median_latency() };
        if is_eager && self.has_deadline && latency > self.budget / 10 {
            // Stops this slow can meet the deadline only if all begin now.
            self.change(now, usize::MAX);
        } else if is_eager && !(self.has_deadline && self.recent.is_empty()) {
            self.change(now, limit.max(2 * counted));
        } else if self.stage == Stage::Stop {
            // A stop is never admitted on a guess.
        } else if now.since(self.finished_at) > self.stall_timeout() && counted <= 2 * limit {
            // The jobs in flight may wait for one in the queue: a call that a handler makes by way
            // of a task or another process is not known to be nested.
            self.change(now, limit + 1);
        } else if unchanged > 4 * self.median_latency().max(self.target()) {
            self.run_trial(now, limit);
        }
    }

    /// A job has ended while `in_flight` others go on.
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
            remember(&mut self.uncontended, sample.latency);
            // The first jobs of each batch wait behind those of other hosts. If that raised the base, the
            // hosts would outbid each other without end.
            let can_rise = match self.jobs {
                None => true,
                // On a slow database, even the smallest limit of handlers is a full load. A trial decides.
                Some(_) if self.stage == Stage::Handler => false,
                // Other hosts have had time to back off too, so the jobs themselves have become slower.
                Some(_) if self.jobs_at_minimum > 4 * HISTORY => true,
                Some(_) => self.uncontended.len() <= UNCONTENDED,
            };
            let median = median(self.uncontended.iter().copied());
            self.base = if can_rise { median } else { self.base.min(median) };
        }
        sample.is_late = self.is_late(sample);
        remember(&mut self.recent, sample);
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

    fn queueing_delay(&self) -> Duration {
        // Stops are background work, and a call to a moved key waits behind them several times.
        let divisor = if self.stage == Stage::Stop { 2 } else { 1 };
        (QUEUEING_DELAY / divisor).min(self.budget / 8)
    }

    fn target(&self) -> Duration {
        self.base + self.queueing_delay()
    }

    /// For how long no job may end although the database works. The jobs of one host can sit together in
    /// its queue, and then end in bursts.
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
        // Starts and stops keep the queue of the database short, because handlers wait in it too.
        let delays_handlers =
            self.stage != Stage::Handler && latency > 2 * self.target() && self.are_jobs_queueing();
        let is_near_budget = latency > self.budget / 2 && !self.has_deadline;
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
                self.queueing_delay().div_duration_f64(latency.saturating_sub(self.base));
            // Near the budget the steps are small, because one step too far makes a whole round late.
            let to_budget = (self.budget / 4 * 3).div_duration_f64(latency).max(1.25);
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

    /// A limit that holds for long may be the bottleneck itself, because the jobs have become slower
    /// for another reason. If a higher limit leaves their latency as it is, that is the new base.
    fn run_trial(&mut self, now: Instant, limit: usize) {
        let latency = self.median_latency();
        match self.trial.take() {
            None => {
                self.change(now, limit + limit / 2);
                self.trial = Some((limit, latency));
            }
            Some((_, before))
                if latency.abs_diff(before) <= before / 32 && !self.are_most_late() =>
            {
                self.base = latency;
                self.change(now, limit);
            }
            Some((lower, _)) => self.change(now, lower),
        }
    }

    fn change(&mut self, now: Instant, limit: usize) {
        self.jobs = Some(limit.max(MIN_LIMIT));
        self.changed_at = now;
        self.trial = None;
    }
}

fn remember<T>(history: &mut VecDeque<T>, item: T) {
    if history.len() == HISTORY {
        history.pop_front();
    }
    history.push_back(item);
}

/// The lower median of at most [`HISTORY`] values; zero of none.
fn median(values: impl ExactSizeIterator<Item = Duration>) -> Duration {
    let mut sorted = [Duration::ZERO; HISTORY];
    let count = values.len();
    sorted.iter_mut().zip(values).for_each(|(slot, value)| *slot = value);
    sorted[..count].sort_unstable();
    sorted[count.saturating_sub(1) / 2]
}

/// Multiplies, and rounds to the nearest number.
fn scale(jobs: usize, factor: f64) -> usize {
    (jobs as f64 * factor + 0.5) as usize
}
