//! Notices that handlers queue for a shared resource, before their callers time out.
//!
//! A handler that has begun cannot be shed. At three times the capacity, the first timeout comes
//! when the database has work for three more timeouts, so waiting for it is too late.
//!
//! High latency alone proves nothing, because handlers may just be slow. The mark of a growing queue
//! is that even the fastest job of an interval is slower than in the interval before, while jobs
//! pile up behind it. Slow jobs that share nothing keep their minimum, however many there are.

use super::limit::Sample;
use crate::types::{Duration, Instant};

/// The latency from which a job counts as slow. Faster jobs are assumed not to have queued.
pub(super) const SLOW: Duration = Duration::from_millis(50);
/// An interval ends when it has this many slow jobs, and has lasted for twice [`SLOW`].
const MIN_SAMPLES: u32 = 3;
/// The minimum latency must rise this many times in a row to count as a growing queue.
const RISES: u32 = 3;

/// Compares the minimum latencies of successive intervals.
#[derive(Debug, Default)]
pub(super) struct Saturation {
    interval: Option<Interval>,
    /// The minimum latency before the first rise, and after the last.
    floors: Option<(Duration, Duration)>,
    rises: u32,
}

/// The slow jobs that have ended in the current measurement interval.
#[derive(Debug)]
struct Interval {
    began: Instant,
    samples: u32,
    total_latency: Duration,
    fastest: Sample,
}

/// What an interval has shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measurement {
    /// Slow jobs a second.
    pub(super) throughput: f64,
    pub(super) mean_latency: Duration,
    /// If a queue grows, the latency at which that began.
    pub(super) rising_from: Option<Duration>,
}

impl Saturation {
    /// Records a job that has ended while `in_flight` others are still running. Returns a
    /// measurement if the job completes an interval.
    pub(super) fn on_finished(
        &mut self,
        now: Instant,
        sample: Sample,
        in_flight: usize,
    ) -> Option<Measurement> {
        if sample.latency < SLOW {
            return None;
        }
        // An interval must not span a quiet time, which would understate the throughput.
        self.interval.take_if(|it| now.since(it.began) > sample.latency * 2 * MIN_SAMPLES);
        let fresh =
            Interval { began: now, samples: 0, total_latency: Duration::ZERO, fastest: sample };
        let interval = self.interval.get_or_insert(fresh);
        interval.samples += 1;
        interval.total_latency += sample.latency;
        if sample.latency < interval.fastest.latency {
            interval.fastest = sample;
        }
        let length = now.since(interval.began);
        let interval =
            self.interval.take_if(|it| it.samples >= MIN_SAMPLES && length >= 2 * SLOW)?;
        Some(Measurement {
            // The first job only opens the interval.
            throughput: f64::from(interval.samples - 1) / length.as_secs_f64(),
            mean_latency: interval.total_latency / interval.samples,
            rising_from: self.compare(interval.fastest, in_flight),
        })
    }

    /// Tracks whether the minimum latency rises with concurrency. After [`RISES`] rises, returns
    /// the latency from before the first.
    fn compare(&mut self, fastest: Sample, in_flight: usize) -> Option<Duration> {
        let latency = fastest.latency;
        let is_piling_up = in_flight > fastest.in_flight + fastest.in_flight / 5;
        let (first, last) = self.floors.get_or_insert((latency, latency));
        if !is_piling_up || latency < *last - *last / 10 {
            *first = latency;
            *last = latency;
            self.rises = 0;
        } else if latency > *last + *last / 5 {
            // A steep rise counts twice, because a slow database gives few samples before callers time out.
            let is_steep = latency > *last + *last / 2 && in_flight >= 2 * fastest.in_flight;
            *last = latency;
            self.rises += 1 + u32::from(is_steep);
        }
        (self.rises >= RISES).then_some(*first)
    }
}
