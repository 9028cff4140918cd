//! Closed-loop callers: each makes its next call when the previous one returns.

use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::harness::Latency;

/// How many calls a caller makes between two reads of the clock, where latency is not measured.
pub(crate) const BATCH: u64 = 32;

/// One measurement of throughput and latency.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// Calls per second.
    pub(crate) rate: f64,
    pub(crate) latency: Latency,
}

/// Runs `callers` tasks concurrently. `caller` creates the future of one task, which should run
/// [`time_calls`] until the given deadline.
pub(crate) fn run<F>(
    runtime: &Runtime,
    callers: usize,
    time: Duration,
    caller: impl Fn(Instant) -> F,
) -> Sample
where
    F: Future<Output = Vec<Duration>> + Send + 'static,
{
    let deadline = Instant::now() + time;
    let latencies = runtime.block_on(async {
        let running: JoinSet<_> = (0..callers).map(|_| caller(deadline)).collect();
        running.join_all().await.concat()
    });
    Sample { rate: latencies.len() as f64 / time.as_secs_f64(), latency: Latency::of(latencies) }
}

/// Calls until the deadline. Returns the latency of each call.
pub(crate) async fn time_calls<F: Future>(
    deadline: Instant,
    call: impl Fn() -> F,
) -> Vec<Duration> {
    let mut latencies = Vec::new();
    while Instant::now() < deadline {
        let began = Instant::now();
        call().await;
        latencies.push(began.elapsed());
    }
    latencies
}
