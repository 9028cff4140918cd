//! The subcommand that compares the overlays in one table.

use std::ops::Range;
use std::sync::Arc;

use clap::Args;
use partisan_sim::Latency;
use partisan_sim::internals::paper::Watcher;
use partisan_sim::internals::paper::compare::{
    BROADCASTS, Column, Comparison, IDLE_TIME, MAX_MESH_NODES, PAYLOAD_LEN, SERVERS, SETTLE_TIME,
};
use partisan_sim::internals::picture::number;
use serde_json::{Value, json};

use crate::arguments::{draw_size, latency, sizes};
use crate::output::outln;
use crate::paper::Bars;
use crate::processors;

/// The default `max_members` of a star.
const MAX_NODES: usize = 10_000;

type Figure = fn(&Column) -> Option<f64>;

/// The label of each row, and its figure.
const ROWS: [(&str, Figure); 8] = [
    ("Connections of a node, mean", |it| Some(it.connections?.mean)),
    ("Connections of a node, maximum", |it| Some(it.connections?.max)),
    ("Idle bytes/s of a node, mean", |it| Some(it.idle_bytes_per_second?.mean)),
    ("Idle bytes/s of a node, maximum", |it| Some(it.idle_bytes_per_second?.max)),
    ("Broadcast to the last node, ms", |it| it.broadcast_ms),
    ("Broadcast, bytes of all nodes", |it| it.broadcast_bytes),
    ("First message between two nodes, ms", |it| it.first_message_ms),
    ("Later message between them, ms", |it| it.later_message_ms),
];

#[derive(Debug, Args)]
pub(crate) struct CompareArguments {
    /// The number of nodes, from 4 to 10,000: a number, or an inclusive range such as `20..50` to
    /// choose from. The full mesh is left out above 500 nodes.
    #[arg(long, default_value = "30", value_parser = comparable_sizes)]
    nodes: Range<usize>,
    /// The one-way latency: `lan`, `wan`, `regions`, `zones`, `plane`, a duration such as `5ms`, or
    /// a range such as `10..50ms` from which each link gets a random latency.
    #[arg(long, default_value = "lan", value_parser = latency)]
    latency: Latency,
    /// The seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
}

impl CompareArguments {
    /// Measures the overlays, and prints the table and its assumptions.
    pub(crate) fn run(self) -> (u8, Value) {
        let Self { nodes, latency, seed } = self;
        let nodes = draw_size(seed, &nodes);
        let comparison = Comparison { seed, nodes, latency };

        let bars = Arc::new(Bars::default());
        let watcher: Arc<dyn Watcher> = bars.clone();
        let columns = comparison.run(processors(), &watcher);
        bars.clear();

        let latency = comparison.latency.to_string();
        outln!("{nodes} nodes, one-way latency {latency}, seed {seed}\n");
        print_row("", columns.iter().map(|column| column.overlay.into()));
        for (label, figure) in ROWS {
            print_row(label, columns.iter().map(|column| cell(column, figure(column))));
        }
        let assumptions = assumptions(&columns);
        outln!("\nAssumptions:");
        assumptions.iter().for_each(|assumption| outln!("- {assumption}"));

        let object = json!({
            "seed": seed,
            "nodes": nodes,
            "latency": latency,
            "overlays": columns,
            "assumptions": assumptions,
        });
        (0, object)
    }
}

fn print_row(label: &str, cells: impl Iterator<Item = String>) {
    let cells: String = cells.map(|cell| format!("{cell:>11}")).collect();
    outln!("{label:36}{cells}");
}

fn cell(column: &Column, figure: Option<f64>) -> String {
    match figure {
        Some(figure) => number(figure),
        None if column.simulated => "lost".into(),
        None => "-".into(),
    }
}

fn assumptions(columns: &[Column]) -> Vec<String> {
    let mut lines = vec![
        "Each overlay has a service's defaults, so all but the mesh open sessions on demand."
            .into(),
        format!("The star has {SERVERS} servers. No node uses TLS, the roster, groups or topics."),
        "Nothing fails, bandwidth is unlimited, and processing takes no time.".into(),
        "Bytes are those of sent frames, with pings and without TCP/IP headers.".into(),
        format!(
            "The idle rows cover {} s, starting {} s after the last join.",
            IDLE_TIME.as_secs(),
            SETTLE_TIME.as_secs()
        ),
        format!(
            "Payloads have {PAYLOAD_LEN} bytes. After a warm-up, {BROADCASTS} random nodes broadcast, at most one per second."
        ),
        "Latencies are one-way medians. Messages go between random pairs of nodes.".into(),
    ];

    let is_lost = |it: &Column| it.simulated && ROWS.iter().any(|(_, figure)| figure(it).is_none());
    if columns.iter().any(is_lost) {
        lines.push("\"lost\" means that a message did not arrive at this size and latency.".into());
        lines.push("An overlay with 0 connections has not formed.".into());
    }
    if columns.iter().any(|column| !column.simulated) {
        lines.push(format!("A full mesh of more than {MAX_MESH_NODES} nodes is not simulated."));
    }
    lines
}

fn comparable_sizes(text: &str) -> Result<Range<usize>, String> {
    let sizes = sizes(text)?;
    if sizes.start <= SERVERS {
        Err(format!("there must be more than {SERVERS} nodes, so that the star has a client"))
    } else if sizes.end > MAX_NODES + 1 {
        Err(format!("there may be at most {MAX_NODES} nodes, which is the limit of a star"))
    } else {
        Ok(sizes)
    }
}
