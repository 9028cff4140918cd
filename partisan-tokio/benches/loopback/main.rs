//! Compares nodes with bare streams on one machine: `cargo bench -p partisan-tokio --bench
//! loopback`, or with `-- --quick` for a short run. Other options: `--only NAME` (`stalled`,
//! `head-of-line`, `one-way`, `ping-pong`, `stream`), `--size BYTES`, `--rounds N`, `--millis N`,
//! `--threads N`. With `--tls` the nodes share a secret, so that they encrypt, and the bare streams
//! are those of `tokio-rustls`.
//!
//! There are two processes of this program, each with a runtime of two threads, connected by
//! loopback TCP. *Nodes* send with `send_bytes` to the inbox, and its reader counts the messages.
//! The *bare* stream gathers messages from a bounded channel of 1 MiB, like a lane, into writes of
//! 64 KiB. Its reader counts frames directly, without a mailbox. *Codec* is the same with
//! `LengthDelimitedCodec`, `feed` and `flush`. The three take turns in every round. Rates and
//! ratios are medians of the rounds. CPU time is that of the whole process, including the kernel.
//!
//! `stream` compares `Node::open_stream` with a TCP stream that has no frames and no queue. Both are
//! written in blocks of 64 KiB.
//!
//! On a machine with two cores only the ratios are meaningful, and single ones vary by a third.
//! `docs/performance.md` has the present ones.

mod bare;
mod link;
mod measure;
mod node;
mod peer;
mod process;
mod stream;
mod tls;

use std::time::Duration;

use bare::Framing;
use measure::{Bench, Beside, Carrier, Cell, Rate};
use stream::Pipe;
use tokio::runtime::Runtime;

/// The options of the command line.
#[derive(Clone, Debug)]
struct Plan {
    /// The duration of one measurement in one round.
    time: Duration,
    rounds: usize,
    /// The worker threads of the runtime of each process.
    threads: usize,
    sizes: Vec<usize>,
    /// Encrypt everything.
    tls: bool,
    /// Run only the measurements whose name contains this text.
    only: Option<String>,
}

impl Plan {
    fn from_arguments(arguments: &[String]) -> Self {
        let given = |name: &str| arguments.iter().any(|argument| argument == name);
        let value = |name: &str| {
            let place = arguments.iter().position(|argument| argument == name)?;
            arguments.get(place + 1)
        };
        let number = |name: &str| value(name)?.parse::<usize>().ok();
        let quick = given("--quick");
        let time = number("--millis").unwrap_or(if quick { 80 } else { 400 });
        let sizes = vec![64, 1 << 10, 64 << 10, 1 << 20];
        Self {
            time: Duration::from_millis(time as u64),
            rounds: number("--rounds").unwrap_or(if quick { 1 } else { 3 }).max(1),
            threads: number("--threads").unwrap_or(2).max(1),
            sizes: number("--size").map_or(sizes, |size| vec![size.max(64)]),
            tls: given("--tls"),
            only: value("--only").cloned(),
        }
    }

    fn wants(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| name.contains(only.as_str()))
    }
}

fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let has = |name: &str| arguments.iter().any(|argument| argument == name);
    // `cargo test --benches` runs this program without the argument, only to check that it builds.
    if !has("--bench") && !has(peer::ROLE) {
        return;
    }
    let plan = Plan::from_arguments(&arguments);
    if has(peer::ROLE) {
        return peer::run(&runtime(&plan), plan.tls);
    }
    if plan.wants("stalled") {
        stalled(&plan);
    }
    let mut bench = Bench::start(runtime(&plan), plan.threads, plan.tls);
    if plan.wants("head-of-line") {
        head_of_line(&plan, &mut bench);
    }
    if plan.wants("one-way") {
        table(&plan, "One-way: messages a second", |carrier, cell| bench.one_way(carrier, cell));
    }
    if plan.wants("ping-pong") {
        table(&plan, "Ping-pong: rounds a second", |carrier, cell| bench.ping_pong(carrier, cell));
    }
    if plan.wants("stream") {
        streams(&plan, &mut bench);
    }
}

fn runtime(plan: &Plan) -> Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(plan.threads).enable_all().build().expect("threads can be started")
}

/// Measures every combination of size, senders and lanes, with all carriers in turn.
fn table(plan: &Plan, title: &str, mut run: impl FnMut(Carrier, Cell) -> Rate) {
    println!("\n{title}; CPU in us for each, sender + receiver; ratios are to the bare stream");
    println!(
        "{:>8} {:>7} {:>5} | {:>9} {:>7} {:>13} | {:>9} {:>13} | {:>11} {:>11} {:>9}",
        "bytes",
        "senders",
        "lanes",
        "nodes/s",
        "MiB/s",
        "CPU",
        "bare/s",
        "CPU",
        "nodes/bare",
        "codec/bare",
        "CPU ratio",
    );
    for &size in &plan.sizes {
        for senders in [1, 16] {
            for lanes in [1, 4] {
                let cell = Cell { size, senders, lanes, time: plan.time };
                row(plan, cell, &mut run);
            }
        }
    }
}

const CARRIERS: [Carrier; 3] =
    [Carrier::Nodes, Carrier::Bare(Framing::ByHand), Carrier::Bare(Framing::Codec)];

fn row(plan: &Plan, cell: Cell, run: &mut impl FnMut(Carrier, Cell) -> Rate) {
    // Carriers take turns, so that other load on the machine affects them equally.
    let rounds: Vec<[Rate; 3]> =
        (0..plan.rounds).map(|_| CARRIERS.map(|carrier| run(carrier, cell))).collect();
    let of = |what: &dyn Fn(&[Rate; 3]) -> f64| median(rounds.iter().map(what).collect());
    let rate = |carrier: usize| of(&|round| round[carrier].per_second);
    let ratio = |carrier: usize| of(&|round| round[carrier].per_second / round[1].per_second);
    let cpu = |carrier: usize| {
        let side = |side: usize| 1e6 * of(&|round| round[carrier].cpu[side]);
        format!("{:.2}+{:.2}", side(0), side(1))
    };
    let total = |rate: &Rate| rate.cpu[0] + rate.cpu[1];
    let mebibytes = rate(0) * cell.size as f64 / f64::from(1 << 20);
    println!(
        "{:>8} {:>7} {:>5} | {:>9.0} {mebibytes:>7.0} {:>13} | {:>9.0} {:>13} | {:>11.2} {:>11.2} {:>9.2}",
        cell.size,
        cell.senders,
        cell.lanes,
        rate(0),
        cpu(0),
        rate(1),
        cpu(1),
        ratio(0),
        ratio(2),
        of(&|round| total(&round[0]) / total(&round[1])),
    );
}

fn streams(plan: &Plan, bench: &mut Bench) {
    println!("\nA stream of bytes; CPU in us for each MiB, sender + receiver; ratios are to bare");
    println!("{:>11} | {:>7} {:>5} | {:>9} {:>9}", "", "MiB/s", "ratio", "CPU", "CPU ratio");
    let rounds: Vec<[Rate; 3]> =
        (0..plan.rounds).map(|_| Pipe::ALL.map(|(_, it)| bench.stream(it, plan.time))).collect();
    let of = |what: &dyn Fn(&[Rate; 3]) -> f64| median(rounds.iter().map(what).collect());
    let (mebibyte, total) = (f64::from(1 << 20), |rate: Rate| rate.cpu[0] + rate.cpu[1]);
    for (row, (name, _)) in Pipe::ALL.iter().enumerate() {
        let cpu = |side: usize| 1e6 * mebibyte * of(&|round| round[row].cpu[side]);
        println!(
            "{name:>11} | {:>7.0} {:>5.2} | {:>9} {:>9.2}",
            of(&|round| round[row].per_second) / mebibyte,
            of(&|round| round[row].per_second / round[0].per_second),
            format!("{:.0}+{:.0}", cpu(0), cpu(1)),
            of(&|round| total(round[row]) / total(round[0])),
        );
    }
}

fn head_of_line(plan: &Plan, bench: &mut Bench) {
    println!("\nHead of line: a 64-byte ping beside a saturating stream of 64 KiB messages, us");
    println!("{:>14} | {:>8} {:>8} | {:>8} {:>8}", "", "p50", "p99", "bare p50", "bare p99");
    for (name, beside) in [
        ("idle", Beside::Idle),
        ("same channel", Beside::SameChannel),
        ("other channel", Beside::OtherChannel),
    ] {
        let (mut nodes, mut bare) = (Vec::new(), Vec::new());
        for _ in 0..plan.rounds {
            nodes.extend(bench.pings_beside(beside, plan.time));
            bare.extend(bench.bare_pings_beside(beside, plan.time));
        }
        let [p50, p99] = percentiles(nodes);
        let [bare50, bare99] = percentiles(bare);
        println!("{name:>14} | {p50:>8.0} {p99:>8.0} | {bare50:>8.0} {bare99:>8.0}");
    }
}

fn stalled(plan: &Plan) {
    println!("\nStalled: the receiver never looks at its mailbox");
    println!(
        "{:>8} | {:>12} {:>12} {:>12} | {:>13} {:>11} {:>13}",
        "bytes", "accepted", "sender RSS", "receiver RSS", "try_send", "send", "other channel",
    );
    let mut bench = Bench::start(runtime(plan), plan.threads, plan.tls);
    for (mailbox, size) in node::STALLED.into_iter().zip([64, 64 << 10]) {
        let stall = bench.stall(mailbox, size, Duration::from_millis(300));
        let mebibytes = |bytes: u64| format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20));
        println!(
            "{size:>8} | {:>12} {:>12} {:>12} | {:>13} {:>11} {:>13}",
            mebibytes(stall.accepted),
            mebibytes(stall.here),
            mebibytes(stall.there),
            if stall.refused > 0 { "says full" } else { "never refused" },
            if stall.waits { "waits" } else { "did not wait" },
            if stall.other_works { "works" } else { "hangs" },
        );
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The 50th and the 99th percentile in microseconds.
fn percentiles(mut times: Vec<Duration>) -> [f64; 2] {
    times.sort_unstable();
    [50, 99].map(|percent| {
        let place = (times.len() * percent / 100).min(times.len().saturating_sub(1));
        times.get(place).map_or(0.0, |time| time.as_secs_f64() * 1e6)
    })
}
