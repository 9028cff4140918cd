//! A rush: for a while, callers ask a service for several times what it can do.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_proto::types::ordered::OrderedMap;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::Simulation;
use crate::picture::sequence::Tone;

/// How often a caller tries, while the rush lasts.
const ATTEMPTS: u32 = 3;
/// How long a caller waits before it repeats its request.
const BEFORE_REPEAT: Duration = Duration::from_millis(100);
/// A service has recovered when it has answered this many requests in a row.
const STREAK: usize = 10;
/// How long a service may take to recover.
const PATIENCE: Duration = Duration::from_secs(120);

type Request = dyn Fn() -> Pin<Box<dyn Future<Output = bool> + Send>> + Send + Sync;

/// One kind of request to a service, for [`Simulation::rush`] and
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
    /// Describes a request, of which the service can answer `capacity` in a second. The future of
    /// `request` makes one, and must end by a timeout of its own. Reports show the name.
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

    /// Says what a rush of this size does.
    pub(super) fn describe(&self, times: u32) -> String {
        format!("callers of {} ask {times} times its capacity of {}/s", self.name, self.capacity)
    }

    /// Lets new callers arrive evenly until `end`. Returns them, since some still wait.
    pub(super) async fn arrive(&self, times: u32, end: Instant) -> JoinSet<Caller> {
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
        while caller.requests < ATTEMPTS && (caller.requests == 0 || Instant::now() < end) {
            caller.requests += 1;
            let began = Instant::now();
            if (self.request)().await {
                caller.answer = Some((began.elapsed(), Instant::now()));
                break;
            }
            sleep(BEFORE_REPEAT).await;
        }
        caller
    }

    /// Asks for half of the capacity. Returns after which time all requests were answered again.
    async fn recover(&self, mut is_rush_over: impl FnMut() -> bool) -> Option<Duration> {
        let began = Instant::now();
        let interval = Duration::from_secs(2) / self.capacity;
        let interval = interval.max(Duration::from_millis(1));
        let mut probes = JoinSet::new();
        let mut answered = Vec::new();
        let mut recovered = began;
        while began.elapsed() < PATIENCE {
            while let Some(probe) = probes.try_join_next() {
                match resumed(probe) {
                    (asked, true) => answered.push(asked),
                    (asked, false) => recovered = recovered.max(asked + interval),
                }
            }
            answered.retain(|asked| *asked >= recovered);
            if !is_rush_over() || answered.len() < STREAK {
                let asked = Instant::now();
                let answer = (self.request)();
                probes.spawn(async move { (asked, answer.await) });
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

/// What one caller has done.
#[derive(Debug, Default)]
pub(super) struct Caller {
    requests: u32,
    /// How long the answered request took, and when it ended.
    answer: Option<(Duration, Instant)>,
}

/// The result of a task. Its panic becomes one of the test.
fn resumed<T>(ended: Result<T, tokio::task::JoinError>) -> T {
    ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// How a service fared in a [rush](Simulation::rush).
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct RushReport {
    /// The requests of the rush, repeated ones included.
    pub requests: u64,
    /// The requests that were answered while the rush lasted.
    pub answered: u64,
    /// These answers as a share of what the service can do in that time.
    pub useful: f64,
    /// The longest wait for an answer.
    pub longest_wait: Duration,
    /// How long after the rush all requests were answered again, at half of the capacity. `None`:
    /// not within two minutes.
    pub recovery: Option<Duration>,
    /// The frames that all nodes sent while the rush lasted.
    pub frames: u64,
}

impl fmt::Display for RushReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { requests, answered, useful, longest_wait, recovery, frames } = self;
        write!(f, "{answered} of {requests} requests answered ({useful:.2} of the capacity), ")?;
        write!(f, "longest wait {longest_wait:.1?}, {frames} frames, ")?;
        match recovery {
            Some(span) => write!(f, "recovered after {span:.1?}"),
            None => write!(f, "not recovered after {PATIENCE:?}"),
        }
    }
}

/// The requests of which the fault makes a rush, by their names.
#[derive(Debug, Default)]
pub(super) struct Rushes(Mutex<OrderedMap<Arc<str>, Rush>>);

impl Rushes {
    pub(super) fn all(&self) -> MutexGuard<'_, OrderedMap<Arc<str>, Rush>> {
        self.0.lock().unwrap_or_else(|lock| lock.into_inner())
    }
}

impl Simulation {
    /// Lets [`ServiceFault::Rush`](super::ServiceFault::Rush) choose this request. It replaces one
    /// with the same name, so a program can add it at each of its starts.
    pub fn add_rush(&self, rush: Rush) {
        self.0.rushes.all().insert(rush.name.clone(), rush);
    }

    /// Lets callers arrive for this time, `times` as many as the service can answer. A caller whose
    /// request fails repeats it twice, unless the rush is over. Then waits until the service has
    /// recovered, for at most two minutes.
    pub async fn rush(&self, rush: &Rush, times: u32, span: Duration) -> RushReport {
        let text = rush.describe(times);
        self.0.recorder.with(|it| it.add_text(self.elapsed(), None, Tone::Fault, text));
        let end = Instant::now() + span;
        let frames = self.frames();
        let mut callers = rush.arrive(times, end).await;
        let mut report = RushReport { frames: self.frames() - frames, ..RushReport::default() };
        let is_over = || {
            while let Some(caller) = callers.try_join_next() {
                report.add(&resumed(caller), end);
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
