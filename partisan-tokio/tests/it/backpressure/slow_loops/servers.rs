//! Busy servers and forwarders let other tasks run, hand over their replies, and still terminate.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use std::{fmt, mem};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol, ServerHandle, StartOptions};
use partisan_tokio::calls::RequestHandle;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{ExitReason, Keyed, KeyedOptions, Node, ProcessId};
use serde::{Deserialize, Serialize};
use tokio::task::coop::unconstrained;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::{ITEMS, Runs, compute_for};
use crate::support::{in_network, me, pass, settings, simulated_pair, soon, start_simulated};

const HOUR: Duration = Duration::from_secs(3_600);
const NAP: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Job {
    Nothing,
    /// Awaits a timer, so that the server holds the inputs behind it.
    Nap,
    Compute,
    ComputeForLong,
    /// Also sets a monitor, which needs the event loop.
    MonitorAndComputeForLong,
    SendMegabyte(ProcessId),
    ComputeThenCast,
    CastThenCompute,
    /// Takes the reply to the oldest open call, if that has arrived.
    CollectReply,
    SendAndYield(ProcessId),
    SendAndWakeItself(ProcessId),
}

#[derive(Debug, Default)]
struct Shared {
    runs: Arc<Runs>,
    open_calls: Mutex<OpenCalls>,
    prompt_replies: AtomicUsize,
    has_terminated: AtomicBool,
}

#[derive(Default)]
struct OpenCalls(VecDeque<BoxFuture<'static, ()>>);

impl fmt::Debug for OpenCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} calls", self.0.len())
    }
}

#[derive(Debug)]
struct Worker {
    shared: Arc<Shared>,
    audit: Option<ServerHandle<Self>>,
}

impl Protocol for Worker {
    type Call = Job;
    type Reply = ();
    type Cast = Job;
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, job: Job, cx: &AsyncContext) {
        self.handle_cast(job, cx).await;
    }

    async fn handle_cast(&mut self, job: Job, cx: &AsyncContext) {
        match job {
            Job::Nothing => {}
            Job::Nap => cx.sleep(NAP).await,
            Job::Compute => self.shared.runs.on_slow_item(),
            Job::ComputeForLong => compute_for(Duration::from_millis(20)),
            Job::MonitorAndComputeForLong => {
                cx.act(|cx| _ = cx.monitor(cx.me()));
                compute_for(Duration::from_millis(20));
            }
            Job::SendMegabyte(to) => cx.send(to, Bytes::from_static(&[0; 1 << 20])),
            Job::ComputeThenCast => {
                self.shared.runs.on_slow_item();
                self.audit().await;
            }
            Job::CastThenCompute => {
                self.audit().await;
                self.shared.runs.on_slow_item();
            }
            Job::CollectReply => {
                let call = self.shared.open_calls.lock().unwrap().0.pop_front().unwrap();
                let has_arrived = call.now_or_never().is_some();
                self.shared.prompt_replies.fetch_add(has_arrived.into(), Ordering::Relaxed);
            }
            Job::SendAndYield(to) | Job::SendAndWakeItself(to) => {
                for _ in 0..ITEMS {
                    cx.send(to, Bytes::new());
                    self.shared.runs.on_item();
                    match job {
                        Job::SendAndYield(_) => yield_now().await,
                        _ => wake_itself().await,
                    }
                }
            }
        }
    }

    async fn terminate(&mut self, _: &ExitReason, _: &AsyncContext) {
        self.shared.has_terminated.store(true, Ordering::Relaxed);
    }
}

impl Worker {
    async fn audit(&self) {
        self.audit.as_ref().unwrap().cast(&Job::Nothing).await;
    }
}

/// Yields as the libraries do that know no runtime.
async fn wake_itself() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

async fn start_with_default_grace() -> Node {
    let settings = settings("a@one").driver(DriverConfig::default());
    Node::start(in_network(&SimulatedNetwork::new(1), settings)).await.unwrap()
}

async fn start_worker(node: &Node) -> (ServerHandle<Worker>, Arc<Shared>) {
    let audit = Worker { shared: Arc::default(), audit: None };
    let audit = Some(node.start_async_server(audit).await.unwrap());
    let shared = Arc::<Shared>::default();
    let worker = Worker { shared: Arc::clone(&shared), audit };
    let worker = node.start_server_with(StartOptions::default().trap_exit(), worker).await.unwrap();
    (worker.with_timeout(HOUR), shared)
}

async fn start_keyed_workers(node: &Node) -> (Keyed<Worker>, Arc<Shared>) {
    let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
    let shared = Arc::<Shared>::default();
    let of_worker = Arc::clone(&shared);
    let create = move |_| Worker { shared: Arc::clone(&of_worker), audit: None };
    let workers = Keyed::start(&leases, KeyedOptions::new("workers").unwrap(), create).await;
    (workers.unwrap().with_timeout(HOUR), shared)
}

/// Queues calls behind one that awaits. Each of their handlers must find the reply of the one before.
async fn assert_prompt_replies<F>(shared: &Shared, call: impl Fn(Job) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    const CALLS: usize = 300;
    call(Job::Nothing).await;
    for job in [Job::Nap].into_iter().chain([Job::CollectReply; CALLS]) {
        let mut call = unconstrained(call(job)).boxed();
        assert!(call.as_mut().now_or_never().is_none());
        shared.open_calls.lock().unwrap().0.push_back(call);
    }
    call(Job::Nothing).await;
    assert_eq!(shared.prompt_replies.load(Ordering::Relaxed), CALLS);
}

#[tokio::test(start_paused = true)]
async fn a_reply_arrives_before_the_next_held_input_begins() {
    let node = start_simulated("a@one").await;
    let (worker, shared) = start_worker(&node).await;
    let call = |job| {
        let worker = worker.clone();
        async move { worker.call(&job).await.unwrap() }
    };
    assert_prompt_replies(&shared, call).await;
}

#[tokio::test(start_paused = true)]
async fn the_reply_of_a_keyed_server_arrives_before_its_next_held_input_begins() {
    let node = start_simulated("a@one").await;
    let (workers, shared) = start_keyed_workers(&node).await;
    let call = |job| {
        let workers = workers.clone();
        async move { workers.call("one", &job).await.unwrap() }
    };
    assert_prompt_replies(&shared, call).await;
}

#[tokio::test(start_paused = true)]
async fn a_keyed_server_with_slow_handlers_yields_among_its_held_inputs() {
    let node = start_simulated("a@one").await;
    let (workers, shared) = start_keyed_workers(&node).await;
    let jobs = [Job::Nap].iter().chain(&[Job::Compute; 20]);
    try_join_all(jobs.map(|job| workers.call("one", job))).await.unwrap();
    assert!(shared.runs.longest() <= 2, "{} handlers without a yield", shared.runs.longest());
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_sends_and_yields_lets_other_tasks_run() {
    let node = start_simulated("a@one").await;
    let mut receiver = me(&node).await;
    // The engine polls a handler that wakes itself up to 65 times in each of two steps.
    for (job, max_run) in
        [(Job::SendAndYield(receiver.id()), 2), (Job::SendAndWakeItself(receiver.id()), 130)]
    {
        let (worker, shared) = start_worker(&node).await;
        worker.call(&job).await.unwrap();
        assert!(shared.runs.longest() <= max_run, "{job:?}: {} yields", shared.runs.longest());
        assert_eq!(std::iter::from_fn(|| receiver.try_receive()).count(), ITEMS);
    }
}

/// Each backlog takes longer than a whole shutdown.
#[tokio::test(start_paused = true)]
async fn a_server_whose_handlers_yield_terminates_despite_a_long_backlog() {
    for (first, job) in [
        (Job::Nothing, Job::ComputeThenCast),
        (Job::Nap, Job::ComputeThenCast),
        (Job::Nap, Job::CastThenCompute),
    ] {
        let node = start_with_default_grace().await;
        let (worker, shared) = start_worker(&node).await;
        worker.cast(&first).await;
        for _ in 0..30_000 {
            worker.cast(&job).await;
        }
        pass(Duration::from_secs(2)).await;
        let began = Instant::now();
        node.shutdown().await;
        assert!(began.elapsed() < Duration::from_secs(18), "{:?}", began.elapsed());
        assert!(node.shutdown_report().unwrap().skipped_messages > 0);
        assert!(shared.has_terminated.load(Ordering::Relaxed), "{first:?}, then {job:?}");
    }
}

/// Queues these jobs as calls behind one that awaits, so that the server holds them.
async fn hold_calls(
    worker: &ServerHandle<Worker>,
    job: Job,
    count: usize,
) -> Vec<RequestHandle<()>> {
    worker.cast(&Job::Nap).await;
    let mut calls = Vec::new();
    for _ in 0..count {
        calls.push(worker.send_request(&job, HOUR).await.unwrap());
    }
    calls
}

#[tokio::test(start_paused = true)]
async fn a_server_terminates_after_held_inputs_that_outlast_the_grace_period() {
    const JOBS: usize = 400;
    // The shutdown is requested before or after the server has begun with the held inputs.
    for (delay, call) in [
        (NAP / 2, None),
        (2 * NAP, None),
        (NAP / 2, Some(Job::ComputeForLong)),
        (2 * NAP, Some(Job::ComputeForLong)),
        (2 * NAP, Some(Job::MonitorAndComputeForLong)),
    ] {
        let node = start_with_default_grace().await;
        let (worker, shared) = start_worker(&node).await;
        let began = Instant::now();
        let _calls = match call {
            Some(job) => hold_calls(&worker, job, JOBS).await,
            None => {
                for job in [Job::Nap].iter().chain(&[Job::ComputeForLong; JOBS]) {
                    worker.cast(job).await;
                }
                Vec::new()
            }
        };
        pass(delay).await;
        node.shutdown().await;
        assert!(began.elapsed() > DriverConfig::default().process_grace);
        assert!(shared.has_terminated.load(Ordering::Relaxed), "{call:?} after {delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn held_calls_whose_output_waits_for_a_slow_receiver_do_not_end_their_server() {
    const CALLS: usize = 400;
    let node = start_simulated("a@one").await;
    let (worker, _) = start_worker(&node).await;
    let mut receiver = me(&node).await;
    let calls = hold_calls(&worker, Job::SendMegabyte(receiver.id()), CALLS).await;
    pass(Duration::from_secs(1)).await;

    for _ in 0..CALLS {
        soon(receiver.receive()).await.unwrap();
    }
    try_join_all(calls.into_iter().map(RequestHandle::answer)).await.unwrap();
    worker.call(&Job::Nothing).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_resumed_server_handles_its_backlog_of_calls_in_batches_and_under_backpressure() {
    const CALLS: usize = 3_000;
    let node = start_simulated("a@one").await;
    let (worker, _) = start_worker(&node).await;
    let mut receiver = me(&node).await;

    worker.suspend().await.unwrap();
    let mut calls = vec![worker.send_request(&Job::MonitorAndComputeForLong, HOUR).await.unwrap()];
    for _ in 0..CALLS {
        calls.push(worker.send_request(&Job::SendMegabyte(receiver.id()), HOUR).await.unwrap());
    }
    worker.resume().await.unwrap();
    pass(Duration::from_secs(1)).await;

    let answered = calls.iter_mut().filter_map(RequestHandle::check).count();
    assert!((1..=300).contains(&answered), "{answered} calls before the receiver has read");
    for _ in 0..CALLS {
        soon(receiver.receive()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_forwarder_yields_during_a_burst_to_many_members() {
    const MEMBERS: usize = 1_024;
    const MESSAGES: usize = 200;
    let (a, b) = simulated_pair().await;
    let group = b.group("all").await.unwrap();
    let mut members = Vec::new();
    for _ in 0..MEMBERS {
        members.push(me(&b).await);
        group.join(members[members.len() - 1].id()).await.unwrap();
    }
    let group = a.group("all").await.unwrap();
    pass(Duration::from_secs(5)).await;

    // Without a yield of the sender, the messages arrive together.
    let burst = async {
        for _ in 0..MESSAGES {
            group.send(&()).await.unwrap();
        }
    };
    unconstrained(burst).await;

    let mut batches = Vec::new();
    while batches.iter().sum::<usize>() < MESSAGES {
        members[0].receive().await;
        batches.push(1 + std::iter::from_fn(|| members[0].try_receive()).count());
    }
    assert!(batches.iter().all(|batch| *batch <= 66), "{batches:?}");
}
