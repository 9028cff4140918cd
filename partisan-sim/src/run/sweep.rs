//! Runs many seeds on several threads.

use std::fmt;
use std::io::{self, Write};
use std::ops::Range;
use std::panic::resume_unwind;
use std::str::FromStr;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{env, thread, time};

use super::Report;
use crate::tier::SEED;

/// The result of a [`sweep`].
#[doc(alias = "sweep result")]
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
    /// The passing runs in which the simulated operator had to [intervene](Report::help), by seed.
    pub helped: Vec<(u64, Report)>,
}

/// Calls `run` with each seed, on `jobs` threads. `run` usually builds a
/// [`Scenario`](super::Scenario) and runs it.
///
/// As soon as the first run fails, its seed and its violation go to standard error.
///
/// If the environment variable `PARTISAN_SIM_SEED` is set, only that seed is run.
///
/// # Panics
/// If that variable is not a number.
pub fn sweep(seeds: Range<u64>, jobs: usize, run: impl Fn(u64) -> Report + Sync) -> Swept {
    let first_failure = Once::new();
    sweep_quietly(seeds, jobs, |seed| {
        let report = run(seed);
        if let Some(violation) = report.violations.first() {
            // The test harness would hide `eprintln!` until the test ends.
            first_failure
                .call_once(|| _ = writeln!(io::stderr(), "seed {seed} fails: {violation}"));
        }
        report
    })
}

/// Like [`sweep`], but prints nothing.
///
/// # Panics
/// As [`sweep`].
pub fn sweep_quietly(seeds: Range<u64>, jobs: usize, run: impl Fn(u64) -> Report + Sync) -> Swept {
    let seeds = selected(seeds);
    let began = time::Instant::now();
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let mut partial_result = Swept::default();
        while let seed = next.fetch_add(1, Relaxed)
            && seed < seeds.end
        {
            let report = run(seed);
            partial_result.seeds += 1;
            partial_result.events += report.events;
            if !report.violations.is_empty() {
                partial_result.failed.push((seed, report));
            } else if report.help().next().is_some() {
                partial_result.helped.push((seed, report));
            }
        }
        partial_result
    };

    let mut swept = Swept::default();
    thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        for thread in threads {
            let partial_result = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            swept.seeds += partial_result.seeds;
            swept.events += partial_result.events;
            swept.failed.extend(partial_result.failed);
            swept.helped.extend(partial_result.helped);
        }
    });

    swept.failed.sort_by_key(|(seed, _)| *seed);
    swept.helped.sort_by_key(|(seed, _)| *seed);
    swept.wall_seconds = began.elapsed().as_secs_f64();
    swept
}

/// The single seed that the environment selects, or else `seeds`.
#[track_caller]
pub(crate) fn selected(seeds: Range<u64>) -> Range<u64> {
    number_in::<u64>(SEED).map_or(seeds, |seed| seed..seed.saturating_add(1))
}

/// The number in an environment variable, if that is set.
#[track_caller]
pub(crate) fn number_in<T: FromStr>(variable: &str) -> Option<T> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}

/// A shell command that reruns this program with its sweeps restricted to one seed.
pub(super) fn command(seed: u64) -> String {
    let words = env::args_os().map(|word| quoted(&word.to_string_lossy()));
    format!("{SEED}={seed} {}", words.collect::<Vec<_>>().join(" "))
}

/// Quotes a word for a shell, unless it needs no quotes.
#[must_use]
pub fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-:,".contains(letter);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// One line with the totals, one with the first violation of each seed that failed, and the command
/// that repeats the first. One more line says how often the operator helped.
impl fmt::Display for Swept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, events, wall_seconds, failed, helped } = self;
        let count = failed.len();
        write!(f, "{seeds} seeds, {count} failed; {events} events in {wall_seconds:.1} s")?;

        for (seed, report) in failed {
            if let Some(violation) = report.violations.first() {
                write!(f, "\nseed {seed}: {violation}")?;
            }
        }
        if let Some((seed, _)) = failed.first() {
            write!(f, "\nagain: {}", command(*seed))?;
        }

        if let Some((seed, report)) = helped.first() {
            let intervention = report.help().next().unwrap_or_default().split_whitespace();
            let count = helped.len();
            let intervention = intervention.collect::<Vec<_>>().join(" ");
            write!(f, "\n{count} passed only with help, such as seed {seed}: {intervention}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_preserves_each_shell_word() {
        let words = ["target/debug/it-1", "a b", "", "it's $HOME"].map(quoted);
        assert_eq!(words, ["target/debug/it-1", "'a b'", "''", r"'it'\''s $HOME'"]);
    }
}
