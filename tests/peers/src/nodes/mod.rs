//! Compares messages and calls between nodes with those of Zenoh and NATS, over loopback TCP.
//!
//! Each system has one sending node and four receiving nodes, without encryption. In one row, all five
//! send to each other. Each node is an OS process,
//! whose tokio runtime has one thread for each core. Zenoh and the server of NATS add the
//! threads that they have by default. Payloads have 64 bytes.
//!
//! A message counts when the application at a receiver has it, and a run fails if one is lost. The CPU
//! time is that of all these processes, including the kernel. It is read from
//! `/proc`, in steps of 10 ms.
//!
//! `nats-server` is an OS process too. By default, a round lasts 300 ms.
//!
//! In Partisan, consecutive broadcasts share a frame, a mailbox entry and a task wake-up, and so do consecutive
//! publications to one topic. With 1,000 topics in turn, a receiver can merge the publications of each topic only while
//! it has a backlog. Otherwise each publication wakes the task of its subscriber, whereas Zenoh's subscribers are
//! callbacks that need no wake-up.
//!
//! In the rows with patterns, each system uses its own wildcards. Zenoh's receivers also declare the published names in
//! advance, without which they compare each message with every subscription.

pub(crate) mod chart;
mod flow;
mod load;
mod nats;
mod partisan;
pub(crate) mod receivers;
mod zenoh;

use std::time::{Duration, Instant};

use chart::Bar;
use flow::Flow;
use load::Load;
pub(crate) use nats::NatsServer;
use receivers::Receivers;

use crate::{Plan, median};

const RECEIVERS: usize = 4;
/// The name of the server that replies to each call with its payload.
const ECHO: &str = "echo";
const WARM_UP: Duration = Duration::from_millis(5);
const CALLERS: usize = 64;
const PAYLOAD: &[u8; 64] = &[7; 64];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    /// One sender, one receiver.
    OneWay,
    /// Each caller makes its next call when the last one is answered with its own payload.
    Calls,
    /// One sender, and each message goes to all receivers.
    FanOut,
    /// All five nodes send, and each message goes to the other four.
    AllSend,
    /// One sender to all receivers, by many topics in turn.
    ManyTopics,
    /// The same by one topic with many subscribers on each receiver.
    ManySubscribers,
    /// The same by many topics in turn, which match one pattern.
    OnePattern,
    /// The same by one topic, which matches one of many patterns.
    ManyPatterns,
}

impl Work {
    const fn name(self) -> &'static str {
        match self {
            Self::OneWay => "one way",
            Self::Calls => "calls, 64 callers",
            Self::FanOut => "to four nodes",
            Self::AllSend => "all five send",
            Self::ManyTopics => "1,000 topics",
            Self::ManySubscribers => "100 subscribers",
            Self::OnePattern => "one pattern",
            Self::ManyPatterns => "1,000 patterns",
        }
    }
}

impl From<Flow> for Work {
    fn from(flow: Flow) -> Self {
        match flow {
            Flow::OneWay => Self::OneWay,
            Flow::Sends | Flow::Broadcasts | Flow::OneTopic => Self::FanOut,
            Flow::AllSend => Self::AllSend,
            Flow::ManyTopics => Self::ManyTopics,
            Flow::ManySubscribers => Self::ManySubscribers,
            Flow::OnePattern => Self::OnePattern,
            Flow::ManyPatterns => Self::ManyPatterns,
        }
    }
}

/// One way in which a system does one work.
struct Row {
    work: Work,
    name: &'static str,
    load: Load,
}

impl Row {
    fn title(&self) -> String {
        format!("{} {}", self.work.name(), self.name)
    }
}

/// One measurement of one row.
#[derive(Clone, Copy)]
struct Cell {
    /// Deliveries or calls a second.
    rate: f64,
    /// The CPU time for each, in nanoseconds.
    cpu: f64,
}

/// Measures all rows in turn, and prints them.
pub(crate) async fn compare(plan: &Plan, server: Option<&NatsServer>) -> Vec<Bar> {
    let mut systems = Vec::new();
    if plan.includes("partisan") {
        systems.push(partisan::start().await);
    }
    if plan.includes("zenoh") {
        systems.push(zenoh::start().await);
    }
    if let Some(server) = server {
        systems.push(nats::start(server).await);
    }
    let mut processes = vec![std::process::id()];
    processes.extend(server.map(NatsServer::id));
    processes.extend(systems.iter().flat_map(|(receivers, _)| receivers.process_ids()));
    let rows = systems.iter().flat_map(|(_, rows)| rows);
    let mut rows: Vec<&Row> = rows.filter(|row| plan.includes_row(&row.title())).collect();
    rows.sort_by_key(|row| row.work);
    let mut cells = vec![Vec::new(); rows.len()];
    for _ in 0..plan.rounds {
        for (row, cells) in rows.iter().zip(&mut cells) {
            cells.push(measure(&row.load, plan.time, &processes).await);
        }
    }
    let medians = cells.iter().map(|cells| Cell {
        rate: median(cells.iter().map(|cell| cell.rate).collect()),
        cpu: median(cells.iter().map(|cell| cell.cpu).collect()),
    });
    let table: Vec<_> = rows.into_iter().zip(medians).collect();
    if !table.is_empty() {
        print(&table);
    }
    table
        .iter()
        .map(|(row, cell)| Bar { work: row.work, name: row.name, rate: cell.rate })
        .collect()
}

async fn measure(load: &Load, time: Duration, processes: &[u32]) -> Cell {
    // An idle receiver reports late, which would stall a fast sender at the start of the round.
    load.run(Instant::now() + WARM_UP).await;
    let cpu = || processes.iter().map(|id| cpu_seconds(*id).unwrap_or(f64::NAN)).sum::<f64>();
    let before = cpu();
    let began = Instant::now();
    let count = load.run(began + time).await as f64;
    let rate = count / began.elapsed().as_secs_f64();
    Cell { rate, cpu: 1e9 * (cpu() - before) / count }
}

/// The CPU time of all threads of a process. `None` on systems without `/proc`.
fn cpu_seconds(process: u32) -> Option<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // Fields 14 and 15, `utime` and `stime`. Field 2 is a name in brackets, which may have spaces.
    let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    Some(ticks.map(|it| it.parse::<f64>().ok()).sum::<Option<f64>>()? / 100.0)
}

fn print(table: &[(&Row, Cell)]) {
    println!("\nBetween processes, {} bytes: deliveries or calls", PAYLOAD.len());
    println!("In brackets, the multiple of the better of Zenoh and NATS");
    println!("{:<40} {:>18} {:>18}", "", "thousands a second", "CPU in ns for each");
    for (row, cell) in table {
        let is_peer = |other: &Row| other.work == row.work && !other.name.starts_with("partisan");
        let peers = || table.iter().filter(|(other, _)| is_peer(other)).map(|(_, cell)| cell);
        let fastest = peers().map(|cell| cell.rate).reduce(f64::max);
        let cheapest = peers().map(|cell| cell.cpu).reduce(f64::min);
        let ratio = |own: f64, best: Option<f64>| {
            best.map(|best| format!("({:.2})", own / best)).unwrap_or_default()
        };
        println!(
            "{:<18} {:<21} {:>10.0} {:>7} {:>10.0} {:>7}",
            row.work.name(),
            row.name,
            cell.rate / 1e3,
            ratio(cell.rate, fastest),
            cell.cpu,
            ratio(cell.cpu, cheapest),
        );
    }
}

/// Keeps a value until the program ends, so that a send needs no clone of a handle.
fn keep<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}
