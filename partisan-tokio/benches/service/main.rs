//! Measures a whole service: keyed calls over 10,000 keys on three processes, each call with one
//! publication. Run it with `cargo bench -p partisan-tokio --bench service`, or with `-- --quick`
//! for a short run.
//!
//! Each process has two threads and hosts a third of the keys. The first one also votes, makes all
//! calls and subscribes to the topic. A round first measures the throughput of 64 callers, and then
//! the latency of calls that arrive at half that rate, whether or not earlier ones have finished.
//! The numbers are medians of the rounds. The run fails if a call fails or a publication is lost.
//!
//! The caller calls all keys in turn. There are seven rounds of 1 s. Latency counts from when a call was due, so it
//! includes up to a millisecond of timer delay in the load generator.
//!
//! `docs/performance.md` has the figures.

#[path = "../harness/mod.rs"]
mod harness;

use std::error::Error;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use harness::{Latency, Plan, Rounds, TIMEOUT, await_peers, node_name, start_node, usage};
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::{
    CallOptions, Contact, Keyed, KeyedOptions, Node, NodeName, Topic, TopicEvent, WhenFull,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

const KEYS: usize = 10_000;
const CALLERS: usize = 64;
const HOSTS: usize = 3;
const LEASE: Duration = Duration::from_secs(4);
/// The flag that starts this program as another host. The host's index and contact follow it.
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

/// A load generator that calls all keys round-robin.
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

    /// Starts `rate` calls per second, in one batch per millisecond. Latency is measured from when
    /// the batch was due, which avoids coordinated omission.
    async fn offer(self: &Arc<Self>, rate: f64, time: Duration) -> Latency {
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
        Latency::of(calls.join_all().await)
    }
}

/// The result of one round.
struct Sample {
    /// Calls per second at saturation.
    rate: f64,
    /// The CPU time of one of those calls, in microseconds.
    cpu: f64,
    /// The latency at half the saturation rate.
    latency: Latency,
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Outcome {
    let plan = Plan::from_env(7);
    if let Some([number, contact]) = plan.arguments.after(HOST) {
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
    await_peers(&node, HOSTS - 1).await;
    let mut received = subscribe(&node).await?;
    let keys = (0..KEYS).map(|key| key.to_string()).collect();
    let load = Arc::new(Load { counters, keys, calls: AtomicUsize::new(0) });
    measure(&node, &load, plan.rounds).await?;
    tokio::time::timeout(TIMEOUT, received.wait_for(|count| *count == load.calls())).await??;
    children.iter_mut().try_for_each(|child| child.wait().map(drop))?;
    Ok(())
}

async fn measure(node: &Node, load: &Arc<Load>, rounds: usize) -> Outcome {
    const TIME: Duration = Duration::from_secs(1);
    let (_, memory_before) = total_usage(node).await?;
    load.saturate(|load| load.calls() >= KEYS).await;
    let (_, memory) = total_usage(node).await?;
    let mut samples = Vec::new();
    for _ in 0..rounds {
        let (cpu_before, _) = total_usage(node).await?;
        let calls_before = load.calls();
        let began = Instant::now();
        load.saturate(move |_| began.elapsed() >= TIME).await;
        let calls = (load.calls() - calls_before) as f64;
        let rate = calls / began.elapsed().as_secs_f64();
        let cpu = total_usage(node).await?.0 - cpu_before;
        let latency = load.offer(rate / 2.0, TIME).await;
        samples.push(Sample { rate, cpu: cpu.as_secs_f64() * 1e6 / calls, latency });
    }
    let rounds = Rounds(samples);
    let rate = rounds.median(|sample| sample.rate);
    let cpu = rounds.median(|sample| sample.cpu);
    let p50 = rounds.median(|sample| sample.latency.p50 / 1e3);
    let p99 = rounds.median(|sample| sample.latency.p99 / 1e3);
    println!("{rate:.0} calls a second, with {cpu:.1} us of CPU time each");
    println!("At half that rate: p50 {p50:.1} ms, p99 {p99:.1} ms");
    println!("{} bytes for each key", memory.saturating_sub(memory_before) / KEYS as u64);
    Ok(())
}

fn name(number: usize) -> NodeName {
    node_name(&format!("host{number}"))
}

async fn host(number: usize) -> Outcome<(Node, Keyed<Counter>)> {
    let node = start_node(&format!("host{number}"), Config::default()).await;
    node.register_function("usage", async |(): ()| Ok::<_, ()>((usage::cpu(), usage::memory())))?;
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
async fn total_usage(node: &Node) -> Outcome<(Duration, u64)> {
    let ask = |number| node.rpc(name(number).id(), "usage", &(), CallOptions::default());
    let all: Vec<(Duration, u64)> = try_join_all((0..HOSTS).map(ask)).await?;
    Ok((all.iter().map(|(cpu, _)| cpu).sum(), all.iter().map(|(_, memory)| memory).sum()))
}
