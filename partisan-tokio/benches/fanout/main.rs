//! Compares the ways in which one sender reaches four nodes with a plain send to each of them. Run
//! it with `cargo bench -p partisan-tokio --bench fanout`, or with `-- --quick` for a short run.
//! Other options: `--only NAME` (`topic`, `group`, `broadcast`), `--size BYTES`, `--rounds N`,
//! `--millis N`. `--only growth` prints the table of `growth.rs` instead.
//!
//! Five nodes run in one process and form a full mesh over loopback TCP. The sender has a runtime
//! with one thread, and the receivers share another. The rows take turns in every round, and the
//! numbers are medians of the rounds. A message counts when a receiver has decoded it. CPU time
//! includes the kernel.
//!
//! `docs/performance.md` has the figures.

mod growth;
#[path = "../loopback/process.rs"]
mod process;
mod rows;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use partisan_tokio::{Contact, Node, NodeName, Settings};
use rows::{Row, Sender};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Runtime;

const PATIENCE: Duration = Duration::from_secs(10);
const RECEIVERS: usize = 4;
/// How many messages are sent between two looks at the clock.
const BETWEEN_LOOKS: u64 = 16;

/// The options of the command line.
#[derive(Clone, Debug)]
struct Plan {
    /// The duration of one measurement in one round.
    time: Duration,
    rounds: usize,
    only: Option<String>,
    size: usize,
    is_quick: bool,
}

impl Plan {
    fn from_arguments(arguments: &[String]) -> Self {
        let quick = arguments.iter().any(|argument| argument == "--quick");
        let value = |name: &str| {
            let place = arguments.iter().position(|argument| argument == name)?;
            arguments.get(place + 1)
        };
        let number = |name: &str| value(name)?.parse::<usize>().ok();
        let time = number("--millis").unwrap_or(if quick { 80 } else { 400 });
        Self {
            time: Duration::from_millis(time as u64),
            rounds: number("--rounds").unwrap_or(if quick { 1 } else { 5 }).max(1),
            only: value("--only").cloned(),
            size: number("--size").unwrap_or(64),
            is_quick: quick,
        }
    }

    fn wants(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| name.contains(only.as_str()))
    }
}

/// The nodes, and their runtimes.
struct Bench {
    here: Runtime,
    there: Runtime,
    sender: Node,
    receivers: Vec<Node>,
}

/// What became of the messages of one row, on all receivers together.
#[derive(Debug, Default)]
struct Arrivals {
    arrived: AtomicU64,
    /// The messages of whose loss a receiver was told.
    missed: AtomicU64,
}

/// One measurement of one row.
#[derive(Clone, Copy, Debug)]
struct Cell {
    /// Deliveries a second.
    rate: f64,
    /// The CPU time for each delivery in nanoseconds: of the sender, and of the receiver.
    cpu: [f64; 2],
    missed: u64,
}

fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    // `cargo test --benches` runs this program without the argument, only to check that it builds.
    if !arguments.iter().any(|argument| argument == "--bench") {
        return;
    }
    let plan = Plan::from_arguments(&arguments);
    match &arguments[..] {
        [_, option, kind, count] if option == growth::ONE_SIZE => {
            growth::one_size(kind, count.parse().expect("a number"));
        }
        _ if plan.only.as_deref() == Some("growth") => growth::growth(&plan),
        _ => table(&plan, &Bench::start(RECEIVERS)),
    }
}

fn table(plan: &Plan, bench: &Bench) {
    let rows = Row::ALL.into_iter().filter(|row| *row == Row::Plain || plan.wants(row.name()));
    let rows: Vec<_> = rows.map(|row| (row, bench.prepare(row))).collect();
    // The rows take turns, so that other load on the machine affects them equally.
    let round = |_| rows.iter().map(|(_, (sender, arrivals))| bench.run(plan, sender, arrivals));
    let rounds: Vec<Vec<Cell>> = (0..plan.rounds).map(round).map(Vec::from_iter).collect();
    let of = |what: &dyn Fn(&[Cell]) -> f64| median(rounds.iter().map(|it| what(it)).collect());
    let cpu = |cell: Cell| cell.cpu[0] + cell.cpu[1];

    println!("\nOne sender to {RECEIVERS} nodes, {} bytes; CPU in ns for each delivery", plan.size);
    println!("Ratios are to plain sends; higher is better in both");
    println!("          | deliveries/s  ratio | sender receiver  ratio |   missed");
    for (place, (row, _)) in rows.iter().enumerate() {
        println!(
            "{:<9} | {:>12.0} {:>6.2} | {:>6.0} {:>8.0} {:>6.2} | {:>8}",
            row.name(),
            of(&|round| round[place].rate),
            of(&|round| round[place].rate / round[0].rate),
            of(&|round| round[place].cpu[0]),
            of(&|round| round[place].cpu[1]),
            of(&|round| cpu(round[0]) / cpu(round[place])),
            rounds.iter().map(|round| round[place].missed).sum::<u64>(),
        );
    }
}

impl Bench {
    fn start(receivers: usize) -> Self {
        let (here, there) = (runtime(), runtime());
        let sender = here.block_on(node("sender"));
        let receivers = there.block_on(async {
            let mut nodes = Vec::new();
            for number in 1..=receivers {
                let node = node(&format!("receiver{number}")).await;
                let contact = Contact::from(&*sender.spec());
                node.sync_join(contact, PATIENCE).await.expect("the sender is there");
                nodes.push(node);
            }
            for node in nodes.iter().chain([&sender]) {
                let meshed =
                    node.wait_until(PATIENCE, |it| it.routes().peers().count() == receivers);
                meshed.await.expect("a full mesh forms");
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

    /// Sends for the time of the plan, and waits until each message has arrived or is told as missed.
    fn run(&self, plan: &Plan, sender: &Sender, arrivals: &Arrivals) -> Cell {
        let (sender, message) = (sender.clone(), "x".repeat(plan.size));
        let (cpu_before, began) = (self.cpu(), Instant::now());
        let until = began + plan.time;
        let sent = on(&self.here, async move {
            let mut sent = 0_u64;
            while !sent.is_multiple_of(BETWEEN_LOOKS) || Instant::now() < until {
                sender.send(&message).await;
                sent += 1;
            }
            sent
        });
        let (arrived, missed) = arrivals.take(sent * self.receivers.len() as u64);
        let (rate, cpu) = (arrived as f64 / began.elapsed().as_secs_f64(), self.cpu());
        let each = |side: usize| (cpu[side] - cpu_before[side]).as_nanos() as f64 / arrived as f64;
        Cell { rate, cpu: [each(0), each(1)], missed }
    }

    /// The CPU time of the sender's thread, and of the receivers' thread.
    fn cpu(&self) -> [Duration; 2] {
        [&self.here, &self.there].map(|runtime| {
            let time = on(runtime, async { clock_gettime(ClockId::ThreadCPUTime) });
            Duration::try_from(time).expect("a time after the start")
        })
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

    /// Waits until this many messages have arrived or were missed. Returns both numbers, and begins
    /// to count anew.
    fn take(&self, expected: u64) -> (u64, u64) {
        let known = || self.arrived.load(Ordering::Relaxed) + self.missed.load(Ordering::Relaxed);
        let until = Instant::now() + PATIENCE;
        while known() < expected && Instant::now() < until {
            std::thread::sleep(Duration::from_micros(200));
        }
        assert_eq!(known(), expected, "each message arrives once, or its loss is told");
        (self.arrived.swap(0, Ordering::Relaxed), self.missed.swap(0, Ordering::Relaxed))
    }
}

fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().build().expect("threads can be started")
}

/// Runs a future on the thread of a runtime, beside the tasks of its nodes.
fn on<T: Send + 'static>(runtime: &Runtime, work: impl Future<Output = T> + Send + 'static) -> T {
    runtime.block_on(runtime.spawn(work)).expect("the task does not panic")
}

async fn node(name: &str) -> Node {
    let name = NodeName::new(&format!("{name}@127.0.0.1")).expect("a legal name");
    Node::start(Settings::new(name)).await.expect("a free port")
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
