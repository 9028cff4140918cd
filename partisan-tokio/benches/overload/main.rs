//! What a server in another process does under too much load, and how soon it recovers.
//!
//!     cargo bench -p partisan-tokio --bench overload
//!
//! Callers arrive evenly, at several times what the server or its link can do. `--seconds N` sets
//! the length of each rush. `--server PROGRAM` runs the server by another build of this benchmark.

#[path = "../harness/mod.rs"]
mod harness;
mod server;

use std::error::Error;
use std::time::Duration;

use partisan_tokio::{Contact, Node, ProcessName, ServerHandle, Settings};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use self::harness::{Arguments, Latency, Table, node_name, text};
use self::server::{Job, Server, Worker};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The offered loads, as multiples of the capacity.
const LOADS: [f64; 4] = [0.5, 1.0, 3.0, 50.0];
/// A server has recovered when it has answered all requests for this long.
const CALM: Duration = Duration::from_secs(2);
/// How long a server may take to recover.
const PATIENCE: Duration = Duration::from_secs(60);

/// What is too slow.
#[derive(Clone, Copy)]
struct Bottleneck {
    name: &'static str,
    job: Job,
    timeout: Duration,
    /// Of the link, in bytes a second.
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
    while recovered.elapsed() < bottleneck.timeout + CALM && end.elapsed() < PATIENCE {
        caller.offer(&mut probes, capacity / 2.0, CALM / 10).await;
        while let Some(probe) = probes.try_join_next() {
            if let (asked, None) = probe? {
                recovered = recovered.max(asked);
            }
        }
    }
    let answered =
        |(asked, took): (Instant, Option<Duration>)| took.filter(|it| asked + *it <= end);
    let waits: Vec<_> = calls.join_all().await.into_iter().filter_map(answered).collect();
    let share = waits.len() as f64 / ((end - began).as_secs_f64() * capacity);
    let p99_millis = (Latency::of(waits).p99 / 1e3).floor();
    let recovery = match recovered.elapsed() < bottleneck.timeout + CALM {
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

/// When a call began, and how long its answer took if one came.
type Call = (Instant, Option<Duration>);

#[derive(Clone)]
struct Caller {
    worker: ServerHandle<Worker>,
    bottleneck: Bottleneck,
}

impl Caller {
    /// The node has no address, so all its connections pass the link.
    async fn connect(server: &Server, bottleneck: Bottleneck) -> Outcome<Self> {
        let node = Node::start(Settings::new(node_name("caller")).listen([])).await?;
        node.sync_join(Contact::at(server.address.clone()), PATIENCE).await?;
        let worker = (node_name(server::NAME).id(), ProcessName::new("worker")?);
        Ok(Self { worker: node.server(worker), bottleneck })
    }

    async fn call(self) -> Call {
        let began = Instant::now();
        let answer = self.worker.call_with(&self.bottleneck.job, self.bottleneck.timeout).await;
        (began, answer.is_ok().then(|| began.elapsed()))
    }

    /// How many calls are answered in a second, if a few always wait.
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
        sleep(CALM / 10).await;
        Ok(capacity)
    }

    /// Begins so many calls in a second, for this time.
    async fn offer(&self, calls: &mut JoinSet<Call>, rate: f64, span: Duration) {
        let began = Instant::now();
        for number in 0..(rate * span.as_secs_f64()) as u32 {
            sleep_until(began + Duration::from_secs_f64(f64::from(number) / rate)).await;
            calls.spawn(self.clone().call());
        }
        sleep_until(began + span).await;
    }
}
