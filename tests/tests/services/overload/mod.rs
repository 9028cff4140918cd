//! Load shedding for overloaded servers, functions and links.

mod callers;
mod exempt;
mod expired_requests;
mod hosted;
mod links;
mod servers;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::services::Sweep;
use partisan_sim::tier;
use partisan_tokio::calls::{Failure, RequestError};
use partisan_tokio::{CallError, KeyedError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const TIMEOUT: Duration = Duration::from_secs(1);

/// Counts calls by outcome.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    answered: u32,
    refused: u32,
    timed_out: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Answered,
    Refused,
    TimedOut,
}

/// An open-loop load: calls start at a fixed rate, regardless of earlier outcomes.
#[derive(Clone, Copy, Debug)]
struct Load {
    per_second: u32,
    lasts: Duration,
    /// The maximum attempts per call. A failed call is retried immediately while the load lasts.
    tries: u32,
}

impl Load {
    /// Generates the load, and returns when it ends. Its last calls may still be in flight.
    async fn offer<F>(self, call: impl Fn() -> F + Clone + Send + 'static) -> Calls
    where
        F: Future<Output = Outcome> + Send,
    {
        let began = Instant::now();
        let tally = Arc::<Mutex<Tally>>::default();
        let mut tasks = JoinSet::new();
        let end = began + self.lasts;
        let times = (0..).map(|number| began + Duration::from_secs(number) / self.per_second);
        for time in times.take_while(|time| *time < end) {
            if time > Instant::now() {
                sleep_until(time).await;
            }
            let call = call.clone();
            let tally = Arc::clone(&tally);
            tasks.spawn(async move {
                for _ in 0..self.tries {
                    let outcome = call().await;
                    tally.lock().unwrap().add(outcome);
                    if outcome == Outcome::Answered || Instant::now() >= end {
                        break;
                    }
                }
            });
        }
        sleep_until(end).await;
        Calls { tally, tasks }
    }
}

struct Calls {
    tally: Arc<Mutex<Tally>>,
    tasks: JoinSet<()>,
}

impl Calls {
    fn so_far(&self) -> Tally {
        *self.tally.lock().unwrap()
    }

    async fn ended(self) -> Tally {
        self.tasks.join_all().await;
        *self.tally.lock().unwrap()
    }
}

impl Tally {
    const fn add(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Answered => self.answered += 1,
            Outcome::Refused => self.refused += 1,
            Outcome::TimedOut => self.timed_out += 1,
        }
    }

    const fn failed(&self) -> u32 {
        self.refused + self.timed_out
    }
}

impl<T> From<Result<T, RequestError>> for Outcome {
    fn from(result: Result<T, RequestError>) -> Self {
        match result {
            Ok(_) => Self::Answered,
            Err(RequestError::Call(CallError::Failed(Failure::Overloaded))) => Self::Refused,
            Err(RequestError::Call(CallError::Timeout)) => Self::TimedOut,
            Err(error) => panic!("{error}"),
        }
    }
}

impl From<Result<(), KeyedError>> for Outcome {
    fn from(result: Result<(), KeyedError>) -> Self {
        match result {
            Ok(()) => Self::Answered,
            Err(KeyedError::Failed(Failure::Overloaded)) => Self::Refused,
            Err(KeyedError::Timeout) => Self::TimedOut,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Drops a call after some time, as a web server does at its own timeout.
async fn dropped_after(timeout: Duration, call: impl Future<Output = Outcome>) -> Outcome {
    tokio::time::timeout(timeout, call).await.unwrap_or(Outcome::TimedOut)
}

fn sweep() -> Sweep {
    Sweep::new(0..tier::pick(1, 3)).once()
}
