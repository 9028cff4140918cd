//! Compares nodes with bare streams on one machine: `cargo bench -p partisan-tokio --bench
//! loopback`, or with `-- --quick` for a short run. Other options: `--only NAME` (`stalled`,
//! `head-of-line`, `one-way`, `ping-pong`, `stream`, `limited`), `--size BYTES`, `--rounds N`,
//! `--millis N`, `--threads N`. With `--tls` the nodes share a secret, so that they encrypt, and
//! the bare streams are those of `tokio-rustls`.
//!
//! There are two processes of this program, each with a runtime of two threads, connected by
//! loopback TCP. *Nodes* send with `send_bytes` to the inbox, and its reader counts the messages.
//! The *bare* stream batches messages from a bounded channel of 1 MiB, like a lane, into writes of
//! 64 KiB. Its reader counts frames directly, without a mailbox. *Codec* is the same with
//! `LengthDelimitedCodec`, `feed` and `flush`. Each round measures all three. Rates and ratios are
//! medians over the rounds. CPU time is that of the whole process, including the kernel.
//!
//! `stream` compares `Node::open_stream` with a TCP stream that has no frames and no queue. Both
//! are written in blocks of 64 KiB. `head-of-line` and `limited` are described in their files.
//!
//! On a machine with two cores only the ratios are meaningful, and a single ratio can vary by a
//! third. `docs/performance.md` has the current results.

mod bare;
#[path = "../harness/mod.rs"]
mod harness;
mod head_of_line;
mod limited;
mod link;
mod measure;
mod node;
mod peer;
mod relay;
mod stream;
mod tls;

use std::time::Duration;

use bare::Framing;
use harness::{Plan, Table, figure, runtime, text};
use measure::{Bench, Carrier, Cell, Rate};
use stream::Pipe;

/// The sizes of payloads in bytes. The first one is the minimum.
const SIZES: [usize; 4] = [64, 1 << 10, 64 << 10, 1 << 20];
const CARRIERS: [Carrier; 3] =
    [Carrier::Nodes, Carrier::Bare(Framing::ByHand), Carrier::Bare(Framing::Codec)];
const MEBIBYTE: f64 = (1 << 20) as f64;

fn main() {
    let plan = Plan::from_env(3);
    let threads = plan.arguments.number("--threads").unwrap_or(2).max(1);
    let is_encrypted = plan.arguments.has("--tls");
    if plan.arguments.has(peer::ROLE) {
        return peer::run(&runtime(threads), is_encrypted);
    }
    if !plan.arguments.is_bench() {
        return;
    }
    if plan.wants("stalled") {
        stalled(Bench::start(threads, is_encrypted));
    }
    let mut bench = Bench::start(threads, is_encrypted);
    if plan.wants("head-of-line") {
        head_of_line::table(&plan, &mut bench);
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
    if plan.wants("limited") {
        limited::table(&plan, threads);
    }
}

/// Measures every combination of size, senders and lanes, with all carriers in turn.
fn table(plan: &Plan, title: &str, mut run: impl FnMut(Carrier, Cell) -> Rate) {
    let mut table = Table::start(&format!(
        "{title}; CPU in us for each, sender + receiver; ratios are to the bare stream"
    ));
    for size in plan.arguments.series("--size", &SIZES) {
        for senders in [1, 16] {
            for lanes in [1, 4] {
                let cell = Cell { size: size.max(SIZES[0]), senders, lanes, time: plan.time };
                row(plan, &mut table, cell, &mut run);
            }
        }
    }
}

fn row(plan: &Plan, table: &mut Table, cell: Cell, run: &mut impl FnMut(Carrier, Cell) -> Rate) {
    let rounds = plan.measure(|| CARRIERS.map(|carrier| run(carrier, cell)));
    let cpu = |carrier: usize| {
        let side = |side: usize| 1e6 * rounds.median(|round| round[carrier].cpu[side]);
        format!("{:.2}+{:.2}", side(0), side(1))
    };
    table.row(&[
        figure("bytes", 0, cell.size),
        figure("senders", 0, cell.senders),
        figure("lanes", 0, cell.lanes),
        figure("nodes/s", 0, rounds.median(|[nodes, _, _]| nodes.per_second)),
        figure(
            "MiB/s",
            0,
            rounds.median(|[nodes, _, _]| nodes.per_second * cell.size as f64 / MEBIBYTE),
        ),
        text("CPU", 13, cpu(0)),
        figure("bare/s", 0, rounds.median(|[_, bare, _]| bare.per_second)),
        text("CPU", 13, cpu(1)),
        figure(
            "nodes/bare",
            2,
            rounds.median(|[nodes, bare, _]| nodes.per_second / bare.per_second),
        ),
        figure(
            "codec/bare",
            2,
            rounds.median(|[_, bare, codec]| codec.per_second / bare.per_second),
        ),
        figure(
            "CPU ratio",
            2,
            rounds.median(|[nodes, bare, _]| nodes.total_cpu() / bare.total_cpu()),
        ),
    ]);
}

fn streams(plan: &Plan, bench: &mut Bench) {
    let mut table = Table::start(
        "A stream of bytes; CPU in us for each MiB, sender + receiver; ratios are to bare",
    );
    let rounds = plan.measure(|| Pipe::ALL.map(|(_, pipe)| bench.stream(pipe, plan.time)));
    for (row, (name, _)) in Pipe::ALL.iter().enumerate() {
        let cpu = |side: usize| 1e6 * MEBIBYTE * rounds.median(|round| round[row].cpu[side]);
        table.row(&[
            text("", 11, *name),
            figure("MiB/s", 0, rounds.median(|round| round[row].per_second / MEBIBYTE)),
            figure("ratio", 2, rounds.median(|round| round[row].per_second / round[0].per_second)),
            text("CPU", 9, format!("{:.0}+{:.0}", cpu(0), cpu(1))),
            figure(
                "CPU ratio",
                2,
                rounds.median(|round| round[row].total_cpu() / round[0].total_cpu()),
            ),
        ]);
    }
}

fn stalled(mut bench: Bench) {
    let mut table = Table::start("Stalled: the receiver never looks at its mailbox");
    for (mailbox, size) in node::STALLED.into_iter().zip([64, 64 << 10]) {
        let stall = bench.stall(mailbox, size, Duration::from_millis(300));
        let mebibytes = |bytes: u64| format!("{:.1} MiB", bytes as f64 / MEBIBYTE);
        table.row(&[
            figure("bytes", 0, size),
            text("accepted", 10, mebibytes(stall.accepted)),
            text("sender RSS", 10, mebibytes(stall.here)),
            text("receiver RSS", 10, mebibytes(stall.there)),
            text("try_send", 13, if stall.refused > 0 { "says full" } else { "never refused" }),
            text("send", 12, if stall.waits { "waits" } else { "did not wait" }),
            text("other channel", 5, if stall.other_works { "works" } else { "hangs" }),
        ]);
    }
}
