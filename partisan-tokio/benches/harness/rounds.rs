//! Repeated measurements, and their statistics.

use std::time::{Duration, Instant};

use super::Arguments;

/// The measurement options: `--only NAME`, `--millis N`, `--rounds N` and `--quick`.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) arguments: Arguments,
    /// The duration of one measurement in one round.
    pub(crate) time: Duration,
    pub(crate) rounds: usize,
    pub(crate) is_quick: bool,
}

impl Plan {
    pub(crate) fn from_env(default_rounds: usize) -> Self {
        let arguments = Arguments::from_env();
        let is_quick = arguments.has("--quick");
        let millis = arguments.number("--millis").unwrap_or(if is_quick { 80 } else { 400 });
        let rounds = arguments.number("--rounds");
        let rounds = rounds.unwrap_or(if is_quick { 1 } else { default_rounds }).max(1);
        Self { arguments, time: Duration::from_millis(millis), rounds, is_quick }
    }

    /// Whether `name` contains the text after `--only`, or that flag is absent.
    pub(crate) fn wants(&self, name: &str) -> bool {
        self.arguments.value("--only").is_none_or(|only| name.contains(only))
    }

    /// Runs all rounds. A round should measure every variant of a comparison, so that they are
    /// interleaved and other load on the machine affects them equally.
    pub(crate) fn measure<T>(&self, round: impl FnMut() -> T) -> Rounds<T> {
        Rounds(std::iter::repeat_with(round).take(self.rounds).collect())
    }
}

/// The result of each round. There is at least one.
#[derive(Debug)]
pub(crate) struct Rounds<T>(pub(crate) Vec<T>);

impl<T> Rounds<T> {
    /// The median of a figure that is computed from each round.
    pub(crate) fn median(&self, figure: impl Fn(&T) -> f64) -> f64 {
        self.quartiles(figure)[1]
    }

    /// The lower quartile, the median and the upper quartile of such a figure.
    pub(crate) fn quartiles(&self, figure: impl Fn(&T) -> f64) -> [f64; 3] {
        let mut figures: Vec<f64> = self.0.iter().map(figure).collect();
        figures.sort_by(f64::total_cmp);
        [1, 2, 3].map(|quarters| figures[figures.len() * quarters / 4])
    }
}

/// Percentiles in microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Latency {
    pub(crate) p50: f64,
    pub(crate) p99: f64,
}

impl Latency {
    /// Both percentiles are 0 if there are no samples.
    pub(crate) fn of(mut samples: Vec<Duration>) -> Self {
        samples.sort_unstable();
        let percentile = |percent: usize| {
            let sample = samples.get(samples.len() * percent / 100);
            sample.map_or(0.0, |sample| sample.as_secs_f64() * 1e6)
        };
        Self { p50: percentile(50), p99: percentile(99) }
    }
}

/// Repeats an operation until the deadline, and returns how often it ran. Reads the clock only once
/// per `batch` operations, so that clock reads do not affect the result.
pub(crate) async fn repeat_until<F: Future>(
    deadline: Instant,
    batch: u64,
    mut operation: impl FnMut() -> F,
) -> u64 {
    let mut count = 0;
    while Instant::now() < deadline {
        for _ in 0..batch {
            operation().await;
        }
        count += batch;
    }
    count
}
