//! Runs many seeds on several threads.

use std::fmt;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{thread, time};

use super::Report;

/// The result of a [`sweep`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Swept {
    /// How many seeds were run.
    pub seeds: u64,
    /// The events that all runs together handled.
    pub events: u64,
    /// Real time, in seconds.
    pub wall_seconds: f64,
    /// The runs with a violation, by seed.
    pub failed: Vec<(u64, Report)>,
}

/// Calls `run` with each seed, on `jobs` threads. `run` usually builds a
/// [`Scenario`](super::Scenario) and runs it.
pub fn sweep(seeds: Range<u64>, jobs: usize, run: impl Fn(u64) -> Report + Sync) -> Swept {
    let (began, next) = (time::Instant::now(), AtomicU64::new(seeds.start));
    let work = || {
        let mut part = Swept::default();
        while let Some(seed) = Some(next.fetch_add(1, Relaxed)).filter(|seed| *seed < seeds.end) {
            let report = run(seed);
            part.seeds += 1;
            part.events += report.events;
            if !report.violations.is_empty() {
                part.failed.push((seed, report));
            }
        }
        part
    };
    let mut swept = Swept::default();
    thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        for thread in threads {
            let part = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            swept.seeds += part.seeds;
            swept.events += part.events;
            swept.failed.extend(part.failed);
        }
    });
    swept.failed.sort_by_key(|(seed, _)| *seed);
    swept.wall_seconds = began.elapsed().as_secs_f64();
    swept
}

/// One line with the totals, and one with the first violation of each seed that failed.
impl fmt::Display for Swept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, events, wall_seconds, failed } = self;
        let count = failed.len();
        write!(f, "{seeds} seeds, {count} failed; {events} events in {wall_seconds:.1} s")?;
        for (seed, report) in failed {
            if let Some(violation) = report.violations.first() {
                write!(f, "\nseed {seed}: {violation}")?;
            }
        }
        Ok(())
    }
}
