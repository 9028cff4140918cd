//! Measures a whole service: keyed calls over 10,000 keys on three processes, each call with one
//! publication. Run it with `cargo bench -p partisan-tokio --bench service`, or with `-- --quick`
//! for a short run.
//!
//! Each process has two threads and hosts a third of the keys. The first one also votes, makes all
//! calls and subscribes to the topic. A round first measures the throughput of 64 callers, and then
//! the latency of calls that arrive at half that rate, whether or not earlier ones have finished.
//! The numbers are medians of the rounds. The run fails if a call fails or a publication is lost.
//!
//! `docs/performance.md` has the figures.

#[path = "../loopback/process.rs"]
mod process;

use std::error::Error;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::{
    CallOptions, Contact, Keyed, KeyedOptions, LeaseOptions, Node, NodeName, Settings,
    SpawnOptions, Topic, TopicEvent, WhenFull,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

const KEYS: usize = 10_000;
const CALLERS: usize = 64;
const HOSTS: usize = 3;
const LEASE: Duration = Duration::from_secs(4);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The argument that starts this program as another host. Its number and its contact follow.
const HOST: &str = "--host";

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Adds up the numbers that it receives, and publishes each sum.
#[derive(Debug)]
struct Counter {
    sum: u64,
    sums: Topic<u64>,
}

impl Protocol for Counter {
    type Call = u64;
    type Reply = u64;
    type Cast = Never;
}

impl AsyncServer for Counter {
    async fn handle_call(&mut self, amount: u64, _: &AsyncContext) -> u64 {
        self.sum += amount;
        self.sums.publish(&self.sum).await.expect("the node runs");
        self.sum
    }
}

/// Calls all keys in turn.
struct Load {
    counters: Keyed<Counter>,
    keys: Vec<String>,
    calls: AtomicUsize,
}

impl Load {
    fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }

    async fn call(&self) {
        let key = &self.keys[self.calls.fetch_add(1, Ordering::Relaxed) % KEYS];
        self.counters.call_with(key, &1, TIMEOUT).await.expect("an answer");
    }

    /// Keeps all callers busy until `is_done`.
    async fn saturate(self: &Arc<Self>, is_done: impl Fn(&Self) -> bool + Copy + Send + 'static) {
        let caller = |load: Arc<Self>| async move {
            while !is_done(&load) {
                load.call().await;
            }
        };
        JoinSet::from_iter((0..CALLERS).map(|_| caller(Arc::clone(self)))).join_all().await;
    }

    /// Begins `rate` calls a second, in one batch per millisecond. Returns their sorted latencies, which
    /// count from when each batch was due.
    async fn offer(self: &Arc<Self>, rate: f64, time: Duration) -> Vec<Duration> {
        let mut ticks = tokio::time::interval(Duration::from_millis(1));
        let mut calls = JoinSet::new();
        for millis in 1..=time.as_millis() {
            let due = ticks.tick().await;
            while (calls.len() as f64) < rate * millis as f64 / 1e3 {
                let load = Arc::clone(self);
                calls.spawn(async move {
                    load.call().await;
                    due.elapsed()
                });
            }
        }
        let mut latencies = calls.join_all().await;
        latencies.sort_unstable();
        latencies
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [role, number, contact] = &arguments[..]
        && role == HOST
    {
        let (node, _counters) = host(number.parse()?).await?;
        node.sync_join(Contact::at(contact.parse()?), TIMEOUT).await?;
        // The standard input closes when the first process ends.
        std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
        return Ok(());
    }
    let (node, counters) = host(0).await?;
    let contact = node.spec().addresses()[0].to_string();
    let mut children = Vec::new();
    for number in 1..HOSTS {
        let mut command = Command::new(std::env::current_exe()?);
        children.push(
            command.args([HOST, &number.to_string(), &contact]).stdin(Stdio::piped()).spawn()?,
        );
    }
    node.wait_until(TIMEOUT, |view| view.routes().peers().count() == HOSTS - 1).await?;
    let mut received = subscribe(&node).await?;
    let keys = (0..KEYS).map(|key| key.to_string()).collect();
    let load = Arc::new(Load { counters, keys, calls: AtomicUsize::new(0) });
    let rounds = if arguments.iter().any(|it| it == "--quick") { 1 } else { 7 };
    measure(&node, &load, rounds).await?;
    tokio::time::timeout(TIMEOUT, received.wait_for(|count| *count == load.calls())).await??;
    children.iter_mut().try_for_each(|child| child.wait().map(drop))?;
    Ok(())
}

async fn measure(node: &Node, load: &Arc<Load>, rounds: usize) -> Outcome {
    const TIME: Duration = Duration::from_secs(1);
    let (_, memory_before) = usage(node).await?;
    load.saturate(|load| load.calls() >= KEYS).await;
    let (_, memory) = usage(node).await?;
    let mut results = Vec::new();
    for _ in 0..rounds {
        let (cpu_before, _) = usage(node).await?;
        let calls_before = load.calls();
        let began = Instant::now();
        load.saturate(move |_| began.elapsed() >= TIME).await;
        let calls = (load.calls() - calls_before) as f64;
        let rate = calls / began.elapsed().as_secs_f64();
        let cpu = usage(node).await?.0 - cpu_before;
        let latencies = load.offer(rate / 2.0, TIME).await;
        let millis =
            |percent: usize| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3;
        results.push([rate, cpu.as_secs_f64() * 1e6 / calls, millis(50), millis(99)]);
    }
    let [rate, cpu, p50, p99] = std::array::from_fn(|column| {
        results.sort_by(|a, b| a[column].total_cmp(&b[column]));
        results[rounds / 2][column]
    });
    println!("{rate:.0} calls a second, with {cpu:.1} us of CPU time each");
    println!("At half that rate: p50 {p50:.1} ms, p99 {p99:.1} ms");
    println!("{} bytes for each key", memory.saturating_sub(memory_before) / KEYS as u64);
    Ok(())
}

fn name(number: usize) -> NodeName {
    NodeName::new(&format!("host{number}@127.0.0.1")).expect("a valid name")
}

async fn host(number: usize) -> Outcome<(Node, Keyed<Counter>)> {
    let node = Node::start(Settings::new(name(number))).await?;
    node.register_function("usage", async |(): ()| {
        Ok::<_, ()>((process::cpu(), process::memory()))
    })?;
    let leases = node.leases(LeaseOptions::new(&[name(0)]).length(LEASE)).await?;
    let sums = node.topic("sums").await?;
    let create = move |_| Counter { sum: 0, sums: sums.clone() };
    let counters = Keyed::start(&leases, KeyedOptions::new("counters")?, create).await?;
    Ok((node, counters))
}

/// Counts the publications that arrive.
async fn subscribe(node: &Node) -> Outcome<watch::Receiver<usize>> {
    let topic = node.topic::<u64>("sums").await?;
    let mut sums = topic.subscribe_with(WhenFull::Wait, SpawnOptions::default()).await?;
    let (count, received) = watch::channel(0);
    tokio::spawn(async move {
        while let Some(TopicEvent::Message(_)) = sums.recv().await {
            count.send_modify(|count| *count += 1);
        }
    });
    Ok(received)
}

/// The CPU time and the resident memory of all processes together.
async fn usage(node: &Node) -> Outcome<(Duration, u64)> {
    let ask = |number| node.rpc(name(number).id(), "usage", &(), CallOptions::default());
    let all: Vec<(Duration, u64)> = try_join_all((0..HOSTS).map(ask)).await?;
    Ok((all.iter().map(|(cpu, _)| cpu).sum(), all.iter().map(|(_, memory)| memory).sum()))
}
