//! The automatic concurrency limit of one method. It applies only on evidence that it would help.
//!
//! Latency alone cannot distinguish jobs that queue from jobs that are slow or broken. So there is
//! no limit until calls fail anyway, when a limit can do little more harm. The evidence is:
//!
//! - **Harm:** jobs complete after their callers have gone, and none completes in time.
//! - **Sharing:** no job that started later has *overtaken* them, which a shared queue would not
//!   allow. An overtaken job is a long poll, or belongs to an unhealthy key. It is not evidence,
//!   and does not count toward the limit.
//! - **Queueing:** late jobs complete in FIFO order, whereas behind a service that is merely slow
//!   they complete in any order. In addition, the latency of successes has risen gradually almost
//!   to the timeout, or the latency of the late jobs drifts, as after a stall. In an outage, all
//!   jobs hang equally long.
//!
//! A queue stops growing once each key has a job in it, and calls that find their key idle then
//! still succeed. [`BusyKeys`] is the evidence for that case.
//!
//! Once set, the limit grows while jobs take less than a third of their timeout. A slower or late
//! job reduces it by Little's law, to the concurrency at which the job would have taken a sixth.
//! The limit is lifted if the first success overtakes most other jobs and these keep hanging, or
//! when it has not helped for two timeouts.

use super::Outcome;
use super::pool::Job;
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, Instant};

/// So many jobs in a row must miss their deadlines, because callers also cancel for their own reasons.
const MIN_MISSES: usize = 8;
/// For the same reason, the misses must go on for this long.
const MIN_OUTAGE: Duration = Duration::from_millis(250);
/// After this long, all misses count. An outage may have left a queue behind, which retries would keep
/// full for ever.
const MAX_OUTAGE: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct AutomaticLimit {
    /// The jobs in flight that have not been overtaken, oldest first.
    counted: OrderedSet<(Instant, u64)>,
    admitted_at: Instant,
    /// The latencies of the last successes that completed in FIFO order. The others would look like
    /// a queue, because the slowest jobs of any service are the last to succeed in an outage.
    successes: [Duration; MIN_MISSES],
    /// When the last of them began.
    success_began: Instant,
    /// The minimum latency of such a success since the last one that took twice as long as the one
    /// before it.
    min_latency: Option<Duration>,
    misses: Option<Misses>,
    busy_keys: Option<BusyKeys>,
    limit: Option<Limit>,
}

/// The counted jobs that have missed their deadlines since the last success.
#[derive(Clone, Copy, Debug)]
struct Misses {
    since: Instant,
    /// How many of them are evidence of a queue, and when that count began.
    count: usize,
    counted_since: Instant,
    /// The latency of the last one in `count`.
    latency: Duration,
    /// When the youngest of them began.
    began: Instant,
    /// The least time within which the caller of one of them had gone.
    timeout: Duration,
    /// The longest timeout that one of those callers has declared.
    max_declared: Duration,
}

/// Jobs that were late only because they had waited for their keys, and the successes among them.
/// They set the limit if a third are late for a whole timeout.
#[derive(Clone, Copy, Debug)]
struct BusyKeys {
    since: Instant,
    /// The least time within which the caller of a late job had gone.
    timeout: Duration,
    late: usize,
    in_time: usize,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    jobs: usize,
    /// How long callers really wait. They may cancel long before the timeout that they declare.
    timeout: Duration,
    /// When it was last cut. Jobs that began earlier do not raise it, or they would undo each cut.
    cut_at: Instant,
    /// When a job last showed harm, or waited for its admission and was then quick.
    needed_at: Instant,
    /// Whether it was the latter, which shows that the limit cures the harm.
    is_confirmed: bool,
    /// An old job that the first success has overtaken, and when that lifts the limit unless it has ended.
    hanging: Option<(u64, Instant)>,
}

impl BusyKeys {
    /// Counts a success. Returns `None` if that refutes the evidence: latency has not risen gradually from
    /// `min_latency` to half the timeout, this caller has a longer timeout, or too few jobs are late.
    fn with_success(self, job: &Job, latency: Duration, min_latency: Duration) -> Option<Self> {
        let has_risen = min_latency < self.timeout / 6 && latency > self.timeout / 2;
        let has_longer_timeout = job.waited + latency > self.timeout + self.timeout / 16;
        let is_evidence = has_risen && !has_longer_timeout && self.in_time < 2 * self.late;
        is_evidence.then_some(Self { in_time: self.in_time + 1, ..self })
    }
}

impl AutomaticLimit {
    pub(super) const fn is_set(&self) -> bool {
        self.limit.is_some()
    }

    /// Whether the limit has proved to cure an overload. `None` if there is no limit.
    pub(super) fn is_confirmed(&self) -> Option<bool> {
        self.limit.map(|limit| limit.is_confirmed)
    }

    /// Whether another job may begin. A full limit still admits three in each timeout. Such a job
    /// is the probe that notices the end of an outage, while older jobs still hang.
    pub(super) fn admits(&self, now: Instant) -> bool {
        self.limit.is_none_or(|limit| {
            self.counted.len() < limit.jobs || now.since(self.admitted_at) >= limit.timeout / 3
        })
    }

    /// Counts a job that begins now. Returns the number of counted jobs, with this one.
    pub(super) fn begin(&mut self, now: Instant, id: u64) -> usize {
        self.admitted_at = now;
        self.counted.insert((now, id));
        self.counted.len()
    }

    /// Learns from a job that has ended.
    pub(super) fn end(&mut self, now: Instant, id: u64, job: &Job, outcome: Outcome) {
        let is_counted = self.counted.remove(&(job.began, id));
        if let Some(limit) = &mut self.limit {
            limit.hanging.take_if(|(hanging, _)| *hanging == id);
        }

        let latency = now.since(job.began);
        // A job that is late because a limit has delayed it is no evidence, or the limit would justify itself.
        let was_delayed = job.was_queued && (self.limit.is_none() || job.waited > latency / 4);
        match outcome {
            Outcome::InTime => self.on_success(now, job),
            Outcome::Late { timeout } if is_counted && (latency >= timeout || !was_delayed) => {
                self.on_miss(now, job, timeout);
                self.on_miss_at_busy_key(now, job, timeout);
            }
            Outcome::Late { .. } => {}
            Outcome::Unknown => return,
        }

        // Adjust the limit toward the concurrency at which a job takes a sixth of the timeout.
        if !is_counted {
            return;
        }
        let Some(limit) = &mut self.limit else { return };
        let before = limit.jobs;
        let scale = |factor: f64| (job.concurrency as f64 * factor) as usize;
        let fitting = (limit.timeout / 6).div_duration_f64(latency);
        if latency > limit.timeout / 3 || outcome != Outcome::InTime {
            limit.jobs = limit.jobs.min(scale(fitting)).max(1);
            if limit.jobs < before {
                limit.cut_at = now;
            }
        } else {
            if job.began >= limit.cut_at {
                // The additive part evens out the shares of hosts that use the same database.
                limit.jobs = limit.jobs.max(scale(fitting.clamp(1.1, 2.0)) + 1);
            }
            if job.was_queued {
                limit.needed_at = now;
                limit.is_confirmed = true;
            }
        }
    }

    /// Lifts a limit that has not been needed for two timeouts. Either the overload is over, or jobs
    /// are slow for a reason that fewer jobs do not cure.
    pub(super) fn poll(&mut self, now: Instant) {
        let max_age = self.max_age(now);
        let Some(limit) = &mut self.limit else { return };
        // A backlog may take longer than that to drain.
        if max_age > limit.timeout {
            limit.needed_at = now;
        }

        let has_outage_ended = limit.hanging.is_some_and(|(_, until)| until <= now);
        if has_outage_ended || now.since(limit.needed_at) > limit.timeout.saturating_mul(2) {
            // A service that has only become slower must not get the same limit again and again.
            self.min_latency = self.min_latency.filter(|_| limit.is_confirmed);
            self.busy_keys = None;
            self.limit = None;
        }
    }

    fn max_age(&self, now: Instant) -> Duration {
        self.counted.first().map_or(Duration::ZERO, |(began, _)| now.since(*began))
    }

    fn on_success(&mut self, now: Instant, job: &Job) {
        let latency = now.since(job.began);
        self.misses = None;
        if job.began >= self.success_began {
            // A queue grows gradually, so a jump shows another cause.
            let is_gradual = latency <= 2 * self.successes[MIN_MISSES - 1];
            self.min_latency = match self.min_latency {
                Some(min) if is_gradual => Some(min.min(latency)),
                _ => Some(latency),
            };
            self.success_began = job.began;
            self.successes.rotate_left(1);
            self.successes[MIN_MISSES - 1] = latency;
        }

        let evidence = self.busy_keys.zip(self.min_latency);
        self.busy_keys = evidence.and_then(|(busy, min)| busy.with_success(job, latency, min));

        // The connections of one pool finish slightly out of order, so overtaking needs a margin.
        let margin = latency / 4;
        let before = self.counted.len();
        let min_age = self.limit.map_or(Duration::MAX, |limit| limit.timeout / 2);
        let mut old_job = None;
        while let Some(&(began, id)) = self.counted.first()
            && began + margin < job.began
        {
            self.counted.pop_first();
            if now.since(began) > min_age {
                old_job = Some(id);
            }
        }

        // Either an outage has ended and its jobs still hang, or a backlog has drained and its last jobs
        // run side by side. In the latter case they all end soon.
        if let Some(limit) = &mut self.limit
            && !limit.is_confirmed
            && 2 * self.counted.len() < before
        {
            let hanging = old_job.map(|id| (id, now + limit.timeout / 4));
            limit.hanging = limit.hanging.or(hanging);
        }
    }

    fn on_miss(&mut self, now: Instant, job: &Job, declared: Duration) {
        let latency = now.since(job.began);
        let misses = self.misses.get_or_insert(Misses {
            since: now,
            count: 0,
            counted_since: now,
            latency: Duration::ZERO,
            began: job.began,
            timeout: declared,
            max_declared: declared,
        });
        misses.timeout = misses.timeout.min(declared).min(job.waited + latency);
        misses.max_declared = misses.max_declared.max(declared);
        misses.began = misses.began.max(job.began);
        let Misses { timeout, max_declared, .. } = *misses;

        // A job that outlasts any caller may just be unhealthy, and slow healthy jobs cannot
        // overtake it.
        let may_be_unhealthy = latency >= declared;
        if may_be_unhealthy && self.limit.is_none() && now.since(misses.since) < MAX_OUTAGE {
            if misses.began.since(job.began) > latency / 16 {
                misses.count = 0;
                misses.counted_since = now;
                return;
            }
            // A pool with a timeout of its own fails all jobs after the same time, also in an overload.
            let near_timeout = max_declared - max_declared / 10;
            let has_risen = self.min_latency.is_some_and(|min| min < max_declared / 2)
                && self.successes.iter().all(|success| *success >= near_timeout);
            if !has_risen && latency.abs_diff(misses.latency) < latency / 256 {
                return;
            }
        }

        misses.count += 1;
        misses.latency = latency;
        let min_outage = if may_be_unhealthy { MIN_OUTAGE.max(timeout / 4) } else { MIN_OUTAGE };
        if misses.count >= MIN_MISSES && now.since(misses.counted_since) >= min_outage {
            self.set_limit(now, job, timeout);
        }
    }

    /// Counts a miss that the wait for its key may have caused. Sets the limit if those go on.
    fn on_miss_at_busy_key(&mut self, now: Instant, job: &Job, declared: Duration) {
        let latency = now.since(job.began);
        let timeout = self.busy_keys.map_or(declared, |busy| busy.timeout.min(declared));
        let timeout = timeout.min(job.waited + latency);
        let new = BusyKeys { since: now, timeout, late: 0, in_time: 0 };
        let busy = self.busy_keys.get_or_insert(new);
        busy.timeout = timeout;
        busy.late += usize::from(latency < timeout);

        let has_lasted = now.since(busy.since) >= timeout.max(MIN_OUTAGE);
        // Only a success checks that latency has risen.
        if busy.late >= MIN_MISSES && busy.in_time > 0 && has_lasted && self.limit.is_none() {
            self.set_limit(now, job, timeout);
        }
    }

    /// Sets an unconfirmed limit at the concurrency of `job`. An existing limit keeps its size, and
    /// the shorter of the two timeouts.
    fn set_limit(&mut self, now: Instant, job: &Job, timeout: Duration) {
        self.limit = Some(Limit {
            jobs: self.limit.map_or(job.concurrency, |limit| limit.jobs),
            timeout: self.limit.map_or(timeout, |limit| limit.timeout.min(timeout)),
            cut_at: now,
            needed_at: now,
            is_confirmed: false,
            hanging: None,
        });
    }
}
