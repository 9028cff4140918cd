//! Compares topics, groups and broadcasts from one sender to four nodes with a plain send to each.
//! Run it with `cargo bench -p partisan-tokio --bench fanout`, or with `-- --quick` for a short
//! run. Other options: `--only NAME` (`topic`, `group`, `broadcast`), `--size BYTES`, `--rounds N`,
//! `--millis N`. `--only growth` prints the table of `growth.rs` instead.
//!
//! Five nodes run in one process and form a full mesh over loopback TCP. The sender has a runtime
//! with one thread, and the receivers share another. Each round measures every row, and the results
//! are medians over the rounds. A message counts when a receiver has decoded it. CPU time includes
//! the kernel.
//!
//! `docs/performance.md` has the figures.

mod growth;
#[path = "../harness/mod.rs"]
mod harness;
mod rows;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use harness::{
    Plan, TIMEOUT, Table, await_peers, figure, join, repeat_until, run_on, runtime, start_node,
    text, usage,
};
use partisan_tokio::{Config, Node};
use rows::{Row, Sender};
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
    missed: u64,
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
    let run =
        |(sender, arrivals): &(Sender, Arc<Arrivals>)| bench.run(sender, arrivals, size, plan.time);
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
            figure("missed", 0, rounds.0.iter().map(|round| round[index].missed).sum::<u64>()),
        ]);
    }
}

impl Bench {
    fn start(receivers: usize) -> Self {
        let here = runtime(1);
        let there = runtime(1);
        let sender = here.block_on(start_node("sender", Config::default()));
        let receivers = there.block_on(async {
            let mut nodes = Vec::new();
            for number in 1..=receivers {
                let node = start_node(&format!("receiver{number}"), Config::default()).await;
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

    fn prepare(&self, row: Row) -> (Sender, Arc<Arrivals>) {
        let arrivals = Arc::default();
        for node in &self.receivers {
            self.there.block_on(row.receive(node, Arc::clone(&arrivals)));
        }
        (self.here.block_on(row.sender(&self.sender, &self.receivers)), arrivals)
    }

    /// Sends for `time`, and waits until each message has arrived or was reported as missed.
    fn run(&self, sender: &Sender, arrivals: &Arrivals, size: usize, time: Duration) -> Cell {
        let sender = sender.clone();
        let message = "x".repeat(size);
        let cpu_before = self.cpu();
        let began = Instant::now();
        let sent = run_on(&self.here, async move {
            repeat_until(began + time, BATCH, || sender.send(&message)).await
        });
        let (arrived, missed) = arrivals.take(sent * self.receivers.len() as u64);
        let rate = arrived as f64 / began.elapsed().as_secs_f64();
        let cpu = self.cpu();
        let each = |side: usize| (cpu[side] - cpu_before[side]).as_nanos() as f64 / arrived as f64;
        Cell { rate, cpu: [each(0), each(1)], missed }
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

    /// Waits until `expected` messages have arrived or were missed. Returns both counts, and resets
    /// them.
    fn take(&self, expected: u64) -> (u64, u64) {
        let known = || self.arrived.load(Ordering::Relaxed) + self.missed.load(Ordering::Relaxed);
        let until = Instant::now() + TIMEOUT;
        while known() < expected && Instant::now() < until {
            std::thread::sleep(Duration::from_micros(200));
        }
        assert_eq!(known(), expected, "each message arrives once, or its loss is told");
        (self.arrived.swap(0, Ordering::Relaxed), self.missed.swap(0, Ordering::Relaxed))
    }
}
