//! Measures the goodput and latency of an overloaded server in another process, and its recovery.
//!
//!     cargo bench -p partisan-tokio --bench overload
//!
//! Calls arrive at a constant rate, up to many times the capacity of the server or its link.
//! `--seconds N` sets the length of each load spike. `--server PROGRAM` runs the server from
//! another build of this benchmark.
//!
//! The slow server is an `AsyncServer` that sleeps for 10 ms per call, and its callers time out after 1 s. The slow
//! link carries 20 kB replies at 2 MB/s, and its callers time out after 5 s. Calls are not retried. The offered load
//! and the goodput are relative to the measured capacity. After the spike, the load drops to half the capacity, and
//! recovery is the time until all calls succeed again.

#[path = "../harness/mod.rs"]
mod harness;
mod server;

use std::error::Error;
use std::time::Duration;

use partisan_tokio::behaviour::ServerHandle;
use partisan_tokio::{Contact, Node, ProcessName, Settings};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use self::harness::{Arguments, Latency, Table, node_name, text};
use self::server::{Job, Server, Worker};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The offered loads, as multiples of the capacity.
const LOADS: [f64; 4] = [0.5, 1.0, 3.0, 50.0];
/// A server has recovered when it has answered all requests for this long.
const STABLE_PERIOD: Duration = Duration::from_secs(2);
/// How long a server may take to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The resource that limits the throughput.
#[derive(Clone, Copy)]
struct Bottleneck {
    name: &'static str,
    job: Job,
    timeout: Duration,
    /// The bandwidth of the link in bytes per second, if it is throttled.
    speed: Option<u64>,
}

const BOTTLENECKS: [Bottleneck; 2] = [
    Bottleneck {
        name: "server",
        job: Job { millis: 10, answer_bytes: 0 },
        timeout: Duration::from_secs(1),
        speed: None,
    },
    Bottleneck {
        name: "link",
        job: Job { millis: 0, answer_bytes: 20_000 },
        timeout: Duration::from_secs(5),
        speed: Some(2_000_000),
    },
];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments = Arguments::from_env();
    if let Some(speed) = arguments.value(server::ROLE) {
        return server::run(speed.parse().ok()).await;
    }
    let span = Duration::from_secs(arguments.number("--seconds").unwrap_or(20));
    let program =
        arguments.value("--server").map_or_else(std::env::current_exe, |path| Ok(path.into()))?;
    let mut table = Table::start("Overload: the offered load is a multiple of the capacity");
    for bottleneck in BOTTLENECKS {
        for load in LOADS {
            let server = Server::spawn(&program, bottleneck.speed)?;
            row(&mut table, &server, bottleneck, load, span).await?;
        }
    }
    Ok(())
}

async fn row(
    table: &mut Table,
    server: &Server,
    bottleneck: Bottleneck,
    load: f64,
    span: Duration,
) -> Outcome {
    let caller = Caller::connect(server, bottleneck).await?;
    let capacity = caller.capacity().await?;
    let began = Instant::now();
    let mut calls = JoinSet::<Call>::new();
    caller.offer(&mut calls, load * capacity, span).await;
    let end = Instant::now();
    let mut probes = JoinSet::new();
    let mut recovered = end;
    while recovered.elapsed() < bottleneck.timeout + STABLE_PERIOD
        && end.elapsed() < RECOVERY_TIMEOUT
    {
        caller.offer(&mut probes, capacity / 2.0, STABLE_PERIOD / 10).await;
        while let Some(probe) = probes.try_join_next() {
            if let (started, None) = probe? {
                recovered = recovered.max(started);
            }
        }
    }
    let answered =
        |(started, took): (Instant, Option<Duration>)| took.filter(|it| started + *it <= end);
    let latencies: Vec<_> = calls.join_all().await.into_iter().filter_map(answered).collect();
    let share = latencies.len() as f64 / ((end - began).as_secs_f64() * capacity);
    let p99_millis = (Latency::of(latencies).p99 / 1e3).floor();
    let recovery = match recovered.elapsed() < bottleneck.timeout + STABLE_PERIOD {
        true => format!("over {} s", (recovered - end).as_secs()),
        false => format!("{:.1} s", (recovered - end).as_secs_f64()),
    };
    table.row(&[
        text("too slow", 6, bottleneck.name),
        text("offered", 3, load.to_string()),
        text("answered in time", 16, format!("{share:.2} of {capacity:.0}/s")),
        text("99th percentile", 8, format!("{p99_millis} ms")),
        text("memory", 8, format!("{} MiB", server.peak_memory() >> 20)),
        text("recovery", 9, recovery),
    ]);
    Ok(())
}

/// A call's start time, and its latency if it succeeded.
type Call = (Instant, Option<Duration>);

#[derive(Clone)]
struct Caller {
    worker: ServerHandle<Worker>,
    bottleneck: Bottleneck,
}

impl Caller {
    /// The node does not listen, so it dials all its connections through the throttled link.
    async fn connect(server: &Server, bottleneck: Bottleneck) -> Outcome<Self> {
        let node = Node::start(Settings::new(node_name("caller")).listen([])).await?;
        node.sync_join(Contact::at(server.address.clone()), RECOVERY_TIMEOUT).await?;
        let worker = (node_name(server::NAME).id(), ProcessName::new("worker")?);
        Ok(Self { worker: node.server(worker), bottleneck })
    }

    async fn call(self) -> Call {
        let began = Instant::now();
        let answer = self.worker.call_with(&self.bottleneck.job, self.bottleneck.timeout).await;
        (began, answer.is_ok().then(|| began.elapsed()))
    }

    /// Measures the throughput in calls per second, with eight calls in flight.
    async fn capacity(&self) -> Outcome<f64> {
        const CALLS: u32 = 200;
        let began = Instant::now();
        let mut calls = JoinSet::<Call>::new();
        for _ in 0..CALLS {
            if calls.len() == 8 {
                calls.join_next().await.transpose()?.and_then(|it| it.1).ok_or("a call failed")?;
            }
            calls.spawn(self.clone().call());
        }
        calls.join_all().await;
        let capacity = f64::from(CALLS) / began.elapsed().as_secs_f64();
        sleep(STABLE_PERIOD / 10).await;
        Ok(capacity)
    }

    /// Offers open-loop load: starts `rate` calls per second for `span`.
    async fn offer(&self, calls: &mut JoinSet<Call>, rate: f64, span: Duration) {
        let began = Instant::now();
        for number in 0..(rate * span.as_secs_f64()) as u32 {
            sleep_until(began + Duration::from_secs_f64(f64::from(number) / rate)).await;
            calls.spawn(self.clone().call());
        }
        sleep_until(began + span).await;
    }
}
