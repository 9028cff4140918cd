//! Load spikes: for a while, callers send requests at several times a service's capacity.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_proto::internals::types::ordered::OrderedMap;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::Simulation;
use crate::picture::sequence::Category;

/// The maximum number of attempts of each caller during the spike.
const MAX_ATTEMPTS: u32 = 3;
/// How long a caller waits before it retries.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A service counts as recovered after this many consecutive successful requests.
const RECOVERY_STREAK: usize = 10;
/// How long a service may take to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

type Request = dyn Fn() -> Pin<Box<dyn Future<Output = bool> + Send>> + Send + Sync;

/// A load spike with one kind of request, for [`Simulation::rush`] and
/// [`ServiceFault::Rush`](super::ServiceFault::Rush).
///
/// ```
/// use std::error::Error;
/// use std::time::Duration;
///
/// use partisan_sim::services::{Rush, Simulation, Sweep};
/// use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
/// use partisan_tokio::testing::LocalCluster;
///
/// #[derive(Debug)]
/// struct Clerk;
///
/// impl Protocol for Clerk {
///     type Call = ();
///     type Reply = ();
///     type Cast = ();
/// }
///
/// impl AsyncServer for Clerk {
///     async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
///         cx.sleep(Duration::from_millis(50)).await;
///     }
/// }
///
/// async fn the_clerk_keeps_working(simulation: Simulation) -> Result<(), Box<dyn Error>> {
///     const SECOND: Duration = Duration::from_secs(1);
///     let cluster = LocalCluster::builder(1).driver(simulation.driver()).start().await?;
///     let clerk = cluster.node(0).start_async_server(Clerk).await?;
///     let rush = Rush::new("the clerk", 20, move || {
///         let clerk = clerk.clone();
///         async move { clerk.call_with(&(), SECOND).await }
///     });
///     let report = simulation.rush(&rush, 3, 10 * SECOND).await;
///     assert!(report.useful > 0.8 && report.recovery.is_some_and(|it| it < SECOND), "{report}");
///     Ok(())
/// }
///
/// fn main() {
///     Sweep::new(0..2).run(the_clerk_keeps_working);
/// }
/// ```
#[derive(Clone)]
#[doc(alias("load spike", "load test"))]
pub struct Rush {
    name: Arc<str>,
    capacity: u32,
    request: Arc<Request>,
}

impl Rush {
    /// Defines a request that the service can serve `capacity` times per second. Each future that
    /// `request` returns must make one request and enforce its own timeout. Reports show `name`.
    pub fn new<R, F, T, E>(name: &str, capacity: u32, request: R) -> Self
    where
        R: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let request: Arc<Request> = Arc::new(move || {
            let answer = request();
            Box::pin(async { answer.await.is_ok() })
        });
        Self { name: name.into(), capacity: capacity.max(1), request }
    }

    /// Describes a spike of `times` the capacity, for reports.
    pub(super) fn describe(&self, times: u32) -> String {
        format!("callers of {} ask {times} times its capacity of {}/s", self.name, self.capacity)
    }

    /// Spawns callers at a constant rate until `end`. Returns their tasks, because some may still
    /// be waiting for a reply.
    pub(super) async fn spawn_callers(&self, times: u32, end: Instant) -> JoinSet<Caller> {
        let interval = Duration::from_secs(1) / self.capacity.saturating_mul(times.max(1));
        let mut callers = JoinSet::new();
        let mut next = Instant::now();
        while next < end {
            sleep_until(next).await;
            callers.spawn(self.clone().call(end));
            next += interval.max(Duration::from_nanos(1));
        }
        sleep_until(end).await;
        callers
    }

    async fn call(self, end: Instant) -> Caller {
        let mut caller = Caller::default();
        // The first attempt is always made. Retries stop when the spike ends.
        while caller.requests < MAX_ATTEMPTS && (caller.requests == 0 || Instant::now() < end) {
            caller.requests += 1;
            let began = Instant::now();
            if (self.request)().await {
                caller.answer = Some((began.elapsed(), Instant::now()));
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        caller
    }

    /// Probes the service at half its capacity. Returns how long it took until all probes
    /// succeeded again, or `None` if the service did not recover in time.
    async fn recover(&self, mut is_rush_over: impl FnMut() -> bool) -> Option<Duration> {
        let began = Instant::now();
        let interval = Duration::from_secs(2) / self.capacity;
        let interval = interval.max(Duration::from_millis(1));
        let mut probes = JoinSet::new();
        // The send times of the probes that have succeeded since `recovered`.
        let mut answered = Vec::new();
        // The time from which no probe has failed. Each failure moves it forward.
        let mut recovered = began;

        while began.elapsed() < RECOVERY_TIMEOUT {
            while let Some(probe) = probes.try_join_next() {
                match propagate_panic(probe) {
                    (sent_at, true) => answered.push(sent_at),
                    (sent_at, false) => recovered = recovered.max(sent_at + interval),
                }
            }
            answered.retain(|sent_at| *sent_at >= recovered);

            if !is_rush_over() || answered.len() < RECOVERY_STREAK {
                let sent_at = Instant::now();
                let answer = (self.request)();
                probes.spawn(async move { (sent_at, answer.await) });
            } else if probes.is_empty() {
                return Some(recovered - began);
            }
            sleep(interval).await;
        }
        None
    }
}

impl fmt::Debug for Rush {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, capacity, .. } = self;
        f.debug_struct("Rush").field("name", name).field("capacity", capacity).finish()
    }
}

/// The outcome of one caller.
#[derive(Debug, Default)]
pub(super) struct Caller {
    requests: u32,
    /// The latency of the successful request, and when it completed.
    answer: Option<(Duration, Instant)>,
}

/// Returns the result of a task, or propagates its panic to the test.
fn propagate_panic<T>(ended: Result<T, tokio::task::JoinError>) -> T {
    ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// How a service performed during a [load spike](Simulation::rush).
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct RushReport {
    /// The number of requests during the spike, including retries.
    pub requests: u64,
    /// The number of requests that succeeded before the spike ended.
    pub answered: u64,
    /// The goodput: `answered` as a fraction of the service's capacity over the spike.
    #[doc(alias = "goodput")]
    pub useful: f64,
    /// The maximum latency of a successful request.
    pub longest_wait: Duration,
    /// How long after the spike it took until all requests succeeded again, at half the capacity.
    /// `None` if that did not happen within two minutes.
    pub recovery: Option<Duration>,
    /// The number of frames that all nodes sent during the spike.
    pub frames: u64,
}

impl fmt::Display for RushReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { requests, answered, useful, longest_wait, recovery, frames } = self;
        write!(f, "{answered} of {requests} requests answered ({useful:.2} of the capacity), ")?;
        write!(f, "longest wait {longest_wait:.1?}, {frames} frames, ")?;
        match recovery {
            Some(span) => write!(f, "recovered after {span:.1?}"),
            None => write!(f, "not recovered after {RECOVERY_TIMEOUT:?}"),
        }
    }
}

/// The requests that the load spike fault can choose from, by name.
#[derive(Debug, Default)]
pub(super) struct Rushes(Mutex<OrderedMap<Arc<str>, Rush>>);

impl Rushes {
    pub(super) fn all(&self) -> MutexGuard<'_, OrderedMap<Arc<str>, Rush>> {
        self.0.lock().unwrap_or_else(|lock| lock.into_inner())
    }
}

impl Simulation {
    /// Registers a request for the spikes of [`ServiceFault::Rush`](super::ServiceFault::Rush).
    /// It replaces one with the same name, so a program can register it on every start.
    pub fn add_rush(&self, rush: Rush) {
        self.0.rushes.all().insert(rush.name.clone(), rush);
    }

    /// Runs a load spike: for `span`, callers arrive at `times` the service's capacity. A caller
    /// retries a failed request up to twice, but not after the spike has ended. Then waits up to
    /// two minutes for the service to recover.
    #[doc(alias = "load spike")]
    pub async fn rush(&self, rush: &Rush, times: u32, span: Duration) -> RushReport {
        let text = rush.describe(times);
        self.0.recorder.with(|it| it.add_text(self.elapsed(), None, Category::Fault, text));

        let end = Instant::now() + span;
        let frames = self.frames();
        let mut callers = rush.spawn_callers(times, end).await;
        let mut report = RushReport { frames: self.frames() - frames, ..RushReport::default() };

        let is_over = || {
            while let Some(caller) = callers.try_join_next() {
                report.add(&propagate_panic(caller), end);
            }
            callers.is_empty()
        };
        let recovery = rush.recover(is_over).await;

        let useful = report.answered as f64 / (span.as_secs_f64() * f64::from(rush.capacity));
        RushReport { useful, recovery, ..report }
    }
}

impl RushReport {
    fn add(&mut self, caller: &Caller, end: Instant) {
        self.requests += u64::from(caller.requests);
        if let Some((wait, at)) = caller.answer {
            self.answered += u64::from(at <= end);
            self.longest_wait = self.longest_wait.max(wait);
        }
    }
}
