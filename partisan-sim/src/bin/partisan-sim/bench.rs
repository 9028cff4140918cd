//! The benchmark of the protocol simulator. It prints the targets next to the results.

use partisan_proto::Duration;
use partisan_sim::internals::run::sparse::Sparse;
use partisan_sim::run::workload::Load;
use partisan_sim::{Report, Scenario, Wire};
use serde_json::{Value, json};

use crate::arguments::{Manager, Shape};
use crate::output::outln;
use crate::{memory, to_json};

/// The performance targets for one cluster size with partial views, on one modern core.
struct Target {
    nodes: usize,
    /// The minimum number of events per second.
    events: f64,
    /// The maximum time until every node has a neighbor, in real seconds.
    formed: Option<f64>,
    /// The maximum time of a run of 60 simulated seconds, in real seconds.
    wall: Option<f64>,
    /// The maximum memory use in bytes.
    peak: Option<usize>,
}

const TARGETS: [Target; 3] = [
    Target { nodes: 1_000, events: 5e6, formed: None, wall: None, peak: None },
    Target { nodes: 10_000, events: 2e6, formed: None, wall: Some(5.0), peak: None },
    Target { nodes: 100_000, events: 1e6, formed: Some(20.0), wall: None, peak: Some(400_000_000) },
];

const MAX_BYTES_PER_NODE: usize = 2048;

/// Runs every size and prints a row for each.
pub(crate) fn bench(
    shape: Shape,
    sizes: &[usize],
    seed: u64,
    manager: Manager,
    span: Duration,
) -> (u8, Value) {
    outln!(
        "{:>8} {:>12} {:>12} {:>10} {:>10} {:>12} {:>10}",
        "nodes",
        "events",
        "events/s",
        "formed s",
        "wall s",
        "bytes/node",
        "peak MB"
    );

    let sizes = if sizes.is_empty() { shape.sizes() } else { sizes };
    let mut rows = Vec::new();
    for nodes in sizes {
        let scenario = Scenario {
            seed,
            nodes: *nodes,
            manager: manager.config(),
            span,
            load: Load::None,
            wire: Wire::Typed,
            checks: false,
            memory: Some(memory::PROBE),
            ..Scenario::default()
        };
        let report = match shape {
            Shape::Mesh | Shape::View => scenario.run(),
            Shape::Sparse => {
                Sparse { seed, nodes: *nodes, span, memory: Some(memory::PROBE) }.run()
            }
        };

        print_row(*nodes, &report);
        if shape != Shape::Mesh
            && let Some(target) = TARGETS.iter().find(|target| target.nodes == *nodes)
        {
            print_target(target);
        }
        rows.push(to_json(&scenario, &report));
    }

    let shape = format!("{shape:?}").to_lowercase();
    (0, json!({ "shape": shape, "sizes": rows }))
}

fn print_row(nodes: usize, report: &Report) {
    outln!(
        "{nodes:>8} {:>12} {:>12.0} {:>10} {:>10.3} {:>12} {:>10.1}",
        report.events,
        report.events_per_second(),
        report.formed_seconds.map_or_else(|| "-".into(), |seconds| format!("{seconds:.3}")),
        report.wall_seconds,
        report.bytes_per_node,
        report.peak_bytes as f64 / 1e6,
    );
}

/// Prints the target for the row above.
fn print_target(target: &Target) {
    let or_dash = |bound: Option<String>| bound.unwrap_or_else(|| "-".into());
    outln!(
        "{:>8} {:>12} {:>12} {:>10} {:>10} {:>12} {:>10}",
        "target",
        "",
        format!(">= {:.0}", target.events),
        or_dash(target.formed.map(|seconds| format!("<= {seconds:.0}"))),
        or_dash(target.wall.map(|seconds| format!("<= {seconds:.0}"))),
        format!("<= {MAX_BYTES_PER_NODE}"),
        or_dash(target.peak.map(|bytes| format!("<= {}", bytes / 1_000_000))),
    );
}
