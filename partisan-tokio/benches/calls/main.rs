//! Compares calls with requests and replies over one bare stream, and reliable messages with plain
//! ones. Also measures monitors and servers. Run it with `cargo bench -p partisan-tokio --bench
//! calls`, or with `-- --quick` for a short run. Other options: `--only NAME` (`calls`, `monitors`,
//! `deliveries`, `servers`, `statem`, `keyed`, `keys`, `typed`), `--callers N`, `--size BYTES`,
//! `--lanes N`, `--rounds N`, `--millis N`.
//!
//! Two nodes run in one process, each on its own runtime with one thread, connected by loopback
//! TCP. The bare stream (`bare.rs`) connects the same two runtimes. *Process* is `Node::call_bytes`
//! to a process that echoes the request's payload. *Function* is `Node::rpc_bytes` to a function
//! that does the same. Each round measures all three, and the results are medians over the rounds.
//!
//! `docs/performance.md` has the figures.

mod bare;
mod callers;
mod deliveries;
mod devices;
#[path = "../harness/mod.rs"]
mod harness;
mod keyed;
mod servers;
mod typed;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use bare::Bare;
use bytes::Bytes;
use callers::{Sample, time_calls};
use harness::{Latency, Plan, Rounds, TIMEOUT, Table, figure, join, runtime, start_node};
use partisan_tokio::process::{Input, Process, Signal, SpawnOptions};
use partisan_tokio::{CallOptions, Node, ProcessId};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

const ECHO: &str = "echo";
/// The sizes of payloads in bytes.
const SIZES: [usize; 3] = [64, 1 << 10, 64 << 10];

/// Both nodes, the echo process, and the bare baseline.
struct Bench {
    here: Runtime,
    // Kept because its tasks run only as long as it exists.
    _there: Runtime,
    client: Node,
    server: Node,
    echo: ProcessId,
    bare: Bare,
    /// How many messages have arrived in the server's inbox.
    arrived: Arc<AtomicU64>,
}

/// What transports the calls.
#[derive(Clone, Copy, Debug)]
enum Carrier {
    Process,
    Function,
    Bare,
}

const CARRIERS: [Carrier; 3] = [Carrier::Process, Carrier::Function, Carrier::Bare];

fn main() {
    let plan = Plan::from_env(3);
    if !plan.arguments.is_bench() {
        return;
    }
    if plan.wants("statem") {
        servers::statem(&plan);
    }
    if plan.wants("keyed") {
        keyed::calls(&plan);
    }
    if plan.wants("keys") {
        keyed::growth();
    }
    let bench = Bench::start(plan.arguments.number("--lanes").unwrap_or(1));
    if plan.wants("servers") {
        servers::servers(&plan, &bench);
    }
    if plan.wants("typed") {
        typed::calls(&plan, &bench);
    }
    if plan.wants("calls") {
        calls(&plan, &bench);
    }
    if plan.wants("monitors") {
        monitors(&plan, &bench);
    }
    if plan.wants("deliveries") {
        deliveries::deliveries(&plan, &bench);
    }
}

/// Echoes the payload of each request.
async fn echo(mut process: Process) {
    while let Some(input) = process.receive().await {
        if let Input::Request(request) = input {
            let payload = request.payload.clone();
            let _ = request.reply_bytes(payload).await;
        }
    }
}

/// A process that exits on its first message.
async fn exit_on_message(mut process: Process) {
    process.receive().await;
}

impl Bench {
    fn start(lanes: u8) -> Self {
        let here = runtime(1);
        let there = runtime(1);
        let arrived = Arc::default();
        let (server, echo, address) = there.block_on(async {
            let server = start_node("server", deliveries::config(lanes)).await;
            let inbox = server.inbox().expect("nobody else took it");
            tokio::spawn(deliveries::count(inbox, Arc::clone(&arrived)));
            let echo = server.spawn(echo).await.expect("room for one");
            let repeat = |payload: Bytes| async move { Ok(payload) };
            server.register_function_bytes(ECHO, repeat).expect("registered once");
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let address = listener.local_addr().expect("bound");
            tokio::spawn(bare::serve(listener));
            (server, echo, address)
        });
        let (client, bare) = here.block_on(async {
            let client = start_node("client", deliveries::config(lanes)).await;
            join(&client, &server).await;
            (client, Bare::connect(address).await)
        });
        Self { here, _there: there, client, server, echo, bare, arrived }
    }

    fn run(&self, carrier: Carrier, callers: usize, size: usize, time: Duration) -> Sample {
        let echo = self.echo;
        let there = self.server.id();
        let options = CallOptions::from(TIMEOUT);
        callers::run(&self.here, callers, time, |deadline| {
            let client = self.client.clone();
            let bare = self.bare.clone();
            let payload = Bytes::from(vec![7; size]);
            async move {
                let call = || async {
                    let payload = payload.clone();
                    let answer = match carrier {
                        Carrier::Process => client.call_bytes(echo, payload, options).await,
                        Carrier::Function => client.rpc_bytes(there, ECHO, payload, options).await,
                        Carrier::Bare => Ok(bare.call(payload).await),
                    };
                    assert_eq!(answer.expect("an answer").len(), size);
                };
                time_calls(deadline, call).await
            }
        })
    }
}

fn calls(plan: &Plan, bench: &Bench) {
    let mut table =
        Table::start("Calls: a second, and what one takes in us; ratios are to the bare stream");
    for size in plan.arguments.series("--size", &SIZES) {
        for callers in plan.arguments.series("--callers", &[1, 16, 64]) {
            let run = |carrier| bench.run(carrier, callers, size, plan.time);
            let rounds = plan.measure(|| CARRIERS.map(run));
            table.row(&[
                figure("bytes", 0, size),
                figure("callers", 0, callers),
                figure("process/s", 0, rounds.median(|[process, _, _]| process.rate)),
                figure("p50", 0, rounds.median(|[process, _, _]| process.latency.p50)),
                figure("p99", 0, rounds.median(|[process, _, _]| process.latency.p99)),
                figure("function/s", 0, rounds.median(|[_, function, _]| function.rate)),
                figure("p50", 0, rounds.median(|[_, function, _]| function.latency.p50)),
                figure("p99", 0, rounds.median(|[_, function, _]| function.latency.p99)),
                figure("bare/s", 0, rounds.median(|[_, _, bare]| bare.rate)),
                figure("p50", 0, rounds.median(|[_, _, bare]| bare.latency.p50)),
                figure("p99", 0, rounds.median(|[_, _, bare]| bare.latency.p99)),
                figure(
                    "process ratio",
                    2,
                    rounds.median(|[process, _, bare]| process.rate / bare.rate),
                ),
                figure(
                    "function ratio",
                    2,
                    rounds.median(|[_, function, bare]| function.rate / bare.rate),
                ),
            ]);
        }
    }
}

fn monitors(plan: &Plan, bench: &Bench) {
    const COUNT: usize = 2_000;
    println!("\nMonitors of processes of the other node, in us");
    let mut set_up = Vec::new();
    let mut down = Vec::new();
    let mut bare = Vec::new();
    bench.here.block_on(async {
        let mut watcher = bench.client.attach(SpawnOptions::default()).await.expect("room for one");
        for _ in 0..plan.rounds {
            let mut spawned = Vec::new();
            for _ in 0..COUNT {
                spawned.push(bench.server.spawn(exit_on_message).await.expect("room for all"));
            }
            let began = Instant::now();
            for process in &spawned {
                watcher.monitor(*process).await;
            }
            await_monitor(&bench.server, spawned[COUNT - 1]).await;
            set_up.push(began.elapsed() / COUNT as u32);
            for process in spawned {
                let began = Instant::now();
                watcher.send(process, "end").await.expect("connected");
                let ended = watcher.receive().await;
                assert!(matches!(ended, Some(Input::Signal(Signal::Down { .. }))), "{ended:?}");
                down.push(began.elapsed());
            }
        }
        for _ in 0..COUNT {
            let began = Instant::now();
            bench.bare.call(Bytes::from_static(b"end")).await;
            bare.push(began.elapsed());
        }
    });
    let each = Rounds(set_up).median(|time| time.as_secs_f64() * 1e6);
    println!("  set up, one after the other, until the last has arrived: {each:.1} each");
    let Latency { p50, p99 } = Latency::of(down);
    let bare = Latency::of(bare);
    let ratio = p50 / bare.p50;
    println!("  from telling a process to end to DOWN: p50 {p50:.0}, p99 {p99:.0}");
    println!("  a bare round trip: p50 {:.0}, p99 {:.0}; ratio {ratio:.2}", bare.p50, bare.p99);
}

async fn await_monitor(server: &Node, process: ProcessId) {
    loop {
        let info = server.process_info(process).await.expect("the node runs");
        if info.is_some_and(|info| info.watched_by > 0) {
            return;
        }
    }
}
