//! Names the seed of a run whose virtual time stands still.
//!
//! A task that is always ready, or never yields, keeps the paused clock from advancing. The run then
//! never reaches its deadline. The watchdog reads each run's clock from another thread, so it does
//! not affect the run.

use std::io::{self, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use crate::tier;

/// For how much real time virtual time may stand still without a message.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The runs of a sweep that are in progress.
#[derive(Debug, Default)]
pub(super) struct Watchdog(Mutex<Vec<Watched>>);

#[derive(Debug)]
struct Watched {
    seed: u64,
    runtime: Handle,
    began: tokio::time::Instant,
    /// How long the run had lasted at the last poll, in virtual time.
    elapsed: Duration,
    /// The real time at which that value was first seen. `None` once the stall is reported.
    since: Option<Instant>,
}

impl Watchdog {
    /// Calls `sweep`, and meanwhile prints a message about each run that stalls.
    pub(super) fn guard<T>(&self, sweep: impl FnOnce() -> T) -> T {
        let test = thread::current().name().unwrap_or_default().to_owned();
        thread::scope(|scope| {
            // The sender is dropped when the sweep returns or panics.
            let (_is_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    for (seed, at) in self.poll(Instant::now()) {
                        // The test harness would hide `eprintln!` until the test ends.
                        _ = writeln!(io::stderr(), "{}", describe_stall(&test, seed, at));
                    }
                }
            });
            sweep()
        })
    }

    /// Calls `run`, which runs a seed on this runtime.
    pub(super) fn watch<T>(&self, seed: u64, runtime: Handle, run: impl FnOnce() -> T) -> T {
        let id = runtime.id();
        let began = virtual_now(&runtime);
        let since = Some(Instant::now());
        self.runs().push(Watched { seed, runtime, began, elapsed: Duration::ZERO, since });
        let result = run();
        self.runs().retain(|run| run.runtime.id() != id);
        result
    }

    /// The seed and the virtual time of each run that has stalled since the last call.
    fn poll(&self, now: Instant) -> Vec<(u64, Duration)> {
        let mut stalled = Vec::new();
        for run in self.runs().iter_mut() {
            let elapsed = virtual_now(&run.runtime) - run.began;
            if elapsed != run.elapsed {
                run.elapsed = elapsed;
                run.since = Some(now);
            } else if run.since.take_if(|since| now - *since >= STALL_TIMEOUT).is_some() {
                stalled.push((run.seed, elapsed));
            }
        }
        stalled
    }

    fn runs(&self) -> MutexGuard<'_, Vec<Watched>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn virtual_now(runtime: &Handle) -> tokio::time::Instant {
    let _context = runtime.enter();
    tokio::time::Instant::now()
}

fn describe_stall(test: &str, seed: u64, at: Duration) -> String {
    format!(
        "warning: seed {seed} has stood still at {at:?} of virtual time for {STALL_TIMEOUT:?} of \
         real time. Look for a loop that awaits only what is ready, such as a closed mailbox in a \
         task that has outlived its machine.\nagain: {}",
        tier::command_to_repeat_test(test, seed)
    )
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn a_stall_is_reported_once_and_progress_is_not() {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.unwrap();
        let watchdog = Watchdog::default();
        let second = Duration::from_secs(1);

        watchdog.watch(7, runtime.handle().clone(), || {
            let began = Instant::now();
            let poll = |seconds| watchdog.poll(began + second * seconds);
            assert_eq!(poll(0), []);
            runtime.block_on(tokio::time::advance(second));
            assert_eq!([poll(20), poll(29)], [[], []]);
            assert_eq!(poll(30), [(7, second)]);
            assert_eq!(poll(60), []);
        });
        assert!(watchdog.runs().is_empty());
        assert!(describe_stall("a::b", 7, second).contains("PARTISAN_SIM_SEED=7 cargo test a::b"));
    }
}
