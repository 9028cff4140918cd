//! The subcommand that prints what groups, presence and topics cost.

use std::collections::BTreeMap;

use clap::Args;
use partisan_proto::Config;
use partisan_sim::internals::paper::costs::{Cost, Costs};
use serde_json::{Value, json};

use crate::arguments::Manager;
use crate::output::outln;
use crate::paper::EXIT_MISSED;

/// Kinds with fewer frames per node than this are not shown.
const MIN_SHOWN_FRAMES: f64 = 0.05;
/// The factor by which frames per node may grow from one size to the next, as paths get longer.
const MAX_GROWTH: f64 = 1.25;
/// The allowance in frames per node for a broadcast tree repair, which an event may trigger.
const TREE_REPAIR: f64 = 12.0;

#[derive(Debug, Args)]
pub(crate) struct CostArguments {
    /// The cluster sizes.
    #[arg(long, value_delimiter = ',', default_value = "30,100", value_parser = size)]
    sizes: Vec<usize>,
    /// The managers, with commas. As in `run`, their presets are made for finding bugs.
    #[arg(long, value_delimiter = ',', default_value = "hyparview,pluggable")]
    manager: Vec<Manager>,
    /// The seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Use only groups and presence.
    #[arg(long)]
    no_topics: bool,
    /// Let the nodes open sessions on demand.
    #[arg(long)]
    on_demand: bool,
}

impl CostArguments {
    /// Prints one table for each manager and size, and the events whose cost grows superlinearly.
    pub(crate) fn run(&self) -> (u8, Value) {
        let mut tables = Vec::new();
        let mut is_met = true;
        for manager in &self.manager {
            let mut by_size = BTreeMap::new();
            for nodes in &self.sizes {
                let mut config = Config { manager: manager.config(), ..Config::default() };
                config.on_demand.enabled = self.on_demand;
                let mut costs = Costs::new(*nodes, config);
                costs.seed = self.seed;
                costs.has_topics = !self.no_topics;

                let title = format!("{manager}, n = {nodes}");
                outln!("{title:44} {:>10} {:>5} {:>10}  kinds of frames", "frames", "aim", "bytes");
                let rows = costs.measure();
                rows.iter().for_each(print_row);
                is_met &= rows.iter().all(Cost::is_met);
                tables
                    .push(json!({ "manager": manager.to_string(), "nodes": nodes, "rows": rows }));
                by_size.insert(*nodes, rows);
            }

            is_met &= check_growth(&by_size);
        }
        (if is_met { 0 } else { EXIT_MISSED }, json!({ "tables": tables }))
    }
}

/// Compares each size with the next, and prints superlinear costs. Returns whether there are none.
fn check_growth(by_size: &BTreeMap<usize, Vec<Cost>>) -> bool {
    let mut is_all_linear = true;
    for ((few, smaller), (many, larger)) in by_size.iter().zip(by_size.iter().skip(1)) {
        for (Cost { event, unit, frames, .. }, large) in smaller.iter().zip(larger) {
            if !is_linear(*frames, large.frames) {
                is_all_linear = false;
                outln!(
                    "NOT LINEAR: {event}: {frames:.1} {unit} at {few} nodes, {:.1} {unit} at {many}",
                    large.frames
                );
            }
        }
    }
    is_all_linear
}

/// Whether the frames per node in a small and in a large cluster are about the same.
fn is_linear(small: f64, large: f64) -> bool {
    large <= MAX_GROWTH * small + TREE_REPAIR
}

fn print_row(cost: &Cost) {
    let Cost { event, unit, frames, bytes, .. } = cost;
    let aim = cost.aim.map(|aim| format!("{aim} {unit}")).unwrap_or_default();
    let shown = cost.kinds.iter().filter(|(_, frames)| frames.abs() >= MIN_SHOWN_FRAMES);
    let kinds: Vec<_> = shown.map(|(kind, frames)| format!("{kind} {frames:.1}")).collect();
    let verdict = match (cost.is_complete, cost.is_met()) {
        (false, _) => "INCOMPLETE: ",
        (true, false) => "MISSED: ",
        (true, true) => "",
    };
    let kinds = kinds.join("; ");
    outln!("{event:44} {frames:>8.1} {unit} {aim:>5} {bytes:>8.0} {unit}  {verdict}{kinds}");
}

fn size(text: &str) -> Result<usize, String> {
    let size = text.parse().ok().filter(|size| *size >= Costs::NODES_MIN);
    size.ok_or_else(|| format!("write a number of at least {}", Costs::NODES_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_repair_counts_as_linear_but_all_to_all_traffic_does_not() {
        // Frames per node in a small and in a large cluster.
        assert!(is_linear(2.5, 13.0));
        assert!(!is_linear(2.5 + 30.0, 2.5 + 60.0));
    }
}
