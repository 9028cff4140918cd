//! Compares topics, groups and broadcasts from one sender to four nodes with a plain send to each.
//! In the row `all-send`, each of the five nodes broadcasts to the other four.
//! Run it with `cargo bench -p partisan-tokio --bench fanout`, or with `-- --quick` for a short
//! run. Other options: `--only NAME` (`topic`, `group`, `broadcast`, `all-send`), `--size BYTES`,
//! `--rounds N`, `--millis N`. `--only growth` prints the table of `growth.rs` instead.
//!
//! Five nodes run in one process and form a full mesh over loopback TCP. The sender has a runtime
//! with one thread, and the receivers share another. Each round measures every row, and the results
//! are medians over the rounds. A message counts when a receiver has decoded it. CPU time includes
//! the kernel. The benchmark fails if a message is lost.
//!
//! A broadcast moves work from the sender to the receivers, so their shared thread limits it here.
//!
//! `docs/performance.md` has the figures.

mod growth;
#[path = "../harness/mod.rs"]
mod harness;
mod rows;

use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use harness::{
    Plan, TIMEOUT, Table, await_peers, figure, join, repeat_until, run_on, runtime, start_node,
    text, usage,
};
use partisan_tokio::Node;
use partisan_tokio::partisan_proto::config::HandlerOptions;
use partisan_tokio::settings::Config;
use rows::{ALL_SEND, Row, Sender};
use tokio::runtime::Runtime;

const RECEIVERS: usize = 4;
/// How many messages are sent between two reads of the clock.
const BATCH: u64 = 16;

/// The nodes, and their runtimes.
struct Bench {
    here: Runtime,
    there: Runtime,
    sender: Node,
    receivers: Vec<Node>,
}

/// The senders and the receivers of one row.
struct Ends {
    /// The first runs on the sender's runtime, and any others on that of the receivers.
    senders: Vec<Sender>,
    arrivals: Arc<Arrivals>,
}

/// The delivery counts of one row, summed over all receivers.
#[derive(Debug, Default)]
struct Arrivals {
    arrived: AtomicU64,
    /// The messages that were reported to a receiver as missed.
    missed: AtomicU64,
}

/// One measurement of one row.
#[derive(Clone, Copy, Debug)]
struct Cell {
    /// Deliveries per second.
    rate: f64,
    /// The CPU time for each delivery in nanoseconds: of the sender, and of the receiver.
    cpu: [f64; 2],
    lost: u64,
}

fn main() {
    let plan = Plan::from_env(5);
    if !plan.arguments.is_bench() {
        return;
    }
    if let Some([kind, count]) = plan.arguments.after(growth::ONE_SIZE) {
        growth::one_size(kind, count.parse().expect("a number"));
    } else if plan.arguments.value("--only") == Some("growth") {
        growth::growth(&plan);
    } else {
        table(&plan, &Bench::start(RECEIVERS));
    }
}

fn table(plan: &Plan, bench: &Bench) {
    let rows = Row::ALL.into_iter().filter(|row| *row == Row::Plain || plan.wants(row.name()));
    let rows: Vec<_> = rows.map(|row| (row, bench.prepare(row))).collect();
    let size = plan.arguments.number("--size").unwrap_or(64);
    let run = |ends: &Ends| bench.run(ends, size, plan.time);
    let rounds = plan.measure(|| Vec::from_iter(rows.iter().map(|(_, ends)| run(ends))));
    let cpu = |cell: Cell| cell.cpu[0] + cell.cpu[1];

    let title = format!(
        "One sender to {RECEIVERS} nodes, {size} bytes; CPU in ns for each delivery\n\
         Ratios are to plain sends; higher is better in both"
    );
    let mut table = Table::start(&title);
    for (index, (row, _)) in rows.iter().enumerate() {
        table.row(&[
            text("", 9, row.name()),
            figure("deliveries/s", 0, rounds.median(|round| round[index].rate)),
            figure("ratio", 2, rounds.median(|round| round[index].rate / round[0].rate)),
            figure("sender", 0, rounds.median(|round| round[index].cpu[0])),
            figure("receiver", 0, rounds.median(|round| round[index].cpu[1])),
            figure("ratio", 2, rounds.median(|round| cpu(round[0]) / cpu(round[index]))),
            figure("lost", 0, rounds.0.iter().map(|round| round[index].lost).sum::<u64>()),
        ]);
    }
    assert!(rounds.0.iter().flatten().all(|cell| cell.lost == 0), "messages were lost");
}

impl Bench {
    fn start(receivers: usize) -> Self {
        let here = runtime(1);
        let there = runtime(1);
        let mut config = Config::default();
        let options = HandlerOptions { deliver_to_sender: false, ..HandlerOptions::default() };
        config.broadcast.handlers.insert(ALL_SEND.parse().expect("a valid name"), options);
        let sender = here.block_on(start_node("sender", config.clone()));
        let receivers = there.block_on(async {
            let mut nodes = Vec::new();
            for number in 1..=receivers {
                let node = start_node(&format!("receiver{number}"), config.clone()).await;
                join(&node, &sender).await;
                nodes.push(node);
            }
            for node in nodes.iter().chain([&sender]) {
                await_peers(node, receivers).await;
            }
            nodes
        });
        Self { here, there, sender, receivers }
    }

    fn prepare(&self, row: Row) -> Ends {
        let arrivals = Arc::default();
        let mut senders = Vec::new();
        for node in &self.receivers {
            self.there.block_on(row.receive(node, Arc::clone(&arrivals)));
        }
        senders.push(self.here.block_on(row.sender(&self.sender, &self.receivers)));
        if row == Row::AllSend {
            self.here.block_on(row.receive(&self.sender, Arc::clone(&arrivals)));
            let sender = |node| self.there.block_on(row.sender(node, &[]));
            senders.extend(self.receivers.iter().map(sender));
        }
        Ends { senders, arrivals }
    }

    /// Sends for `time`, and waits until each message has arrived or is lost.
    fn run(&self, Ends { senders, arrivals }: &Ends, size: usize, time: Duration) -> Cell {
        let cpu_before = self.cpu();
        let began = Instant::now();
        let runtimes = iter::once(&self.here).chain(iter::repeat(&self.there));
        let start = |(sender, runtime): (Sender, &Runtime)| {
            let message = "x".repeat(size);
            runtime.spawn(async move {
                repeat_until(began + time, BATCH, || sender.send(&message)).await
            })
        };
        let tasks: Vec<_> = senders.iter().cloned().zip(runtimes).map(start).collect();
        let join = |task| self.here.block_on(task);
        let sent: u64 = tasks.into_iter().map(join).map(|sent| sent.expect("no send fails")).sum();
        let due = sent * self.receivers.len() as u64;
        let (arrived, last_arrival) = arrivals.take(due);
        let rate = arrived as f64 / (last_arrival - began).as_secs_f64();
        let cpu = self.cpu();
        let each = |side: usize| (cpu[side] - cpu_before[side]).as_nanos() as f64 / arrived as f64;
        Cell { rate, cpu: [each(0), each(1)], lost: due - arrived }
    }

    /// The CPU time of the sender's thread, and of the receivers' thread.
    fn cpu(&self) -> [Duration; 2] {
        [&self.here, &self.there].map(|runtime| run_on(runtime, async { usage::thread_cpu() }))
    }
}

impl Arrivals {
    fn on_message(&self, message: &str) {
        std::hint::black_box(message);
        self.arrived.fetch_add(1, Ordering::Relaxed);
    }

    fn on_missed(&self, count: u64) {
        self.missed.fetch_add(count, Ordering::Relaxed);
    }

    /// Waits until `due` messages have arrived or were missed, or until none arrive anymore. Returns
    /// how many have arrived, and when the last one did. Resets the counts.
    fn take(&self, due: u64) -> (u64, Instant) {
        let mut arrived = self.arrived.load(Ordering::Relaxed);
        let mut last_arrival = Instant::now();
        while arrived + self.missed.load(Ordering::Relaxed) < due
            && last_arrival.elapsed() < TIMEOUT
        {
            std::thread::sleep(Duration::from_micros(200));
            let now_arrived = self.arrived.load(Ordering::Relaxed);
            if now_arrived > arrived {
                arrived = now_arrived;
                last_arrival = Instant::now();
            }
        }
        self.missed.store(0, Ordering::Relaxed);
        let arrived = self.arrived.swap(0, Ordering::Relaxed);
        assert!(arrived <= due, "{arrived} of {due} messages have arrived");
        (arrived, last_arrival)
    }
}
