//! The subcommand that prints what groups, presence and topics cost.

use clap::Args;
use partisan_proto::Config;
use partisan_sim::paper::costs::{Cost, Costs};
use serde_json::{Value, json};

use crate::arguments::Manager;
use crate::paper::MISSED;

/// Kinds with fewer frames for each node are not shown.
const SHOWN_MIN: f64 = 0.05;

#[derive(Debug, Args)]
pub(crate) struct CostArguments {
    /// The cluster sizes.
    #[arg(long, value_delimiter = ',', default_value = "30,100", value_parser = size)]
    sizes: Vec<usize>,
    /// The managers, with commas.
    #[arg(long, value_delimiter = ',', default_value = "hyparview,pluggable")]
    manager: Vec<Manager>,
    /// The seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Use groups and presence alone.
    #[arg(long)]
    no_topics: bool,
    /// Let the nodes open sessions on demand.
    #[arg(long)]
    on_demand: bool,
}

impl CostArguments {
    /// Prints one table for each manager and size.
    pub(crate) fn run(&self) -> (u8, Value) {
        let (mut tables, mut is_met) = (Vec::new(), true);
        for manager in &self.manager {
            for nodes in &self.sizes {
                let mut config = Config { manager: manager.config(), ..Config::default() };
                config.on_demand.enabled = self.on_demand;
                let mut costs = Costs::new(*nodes, config);
                (costs.seed, costs.has_topics) = (self.seed, !self.no_topics);
                let title = format!("{manager}, n = {nodes}");
                println!(
                    "{title:44} {:>10} {:>5} {:>10}  kinds of frames",
                    "frames", "aim", "bytes"
                );
                let rows = costs.measure();
                rows.iter().for_each(print_row);
                is_met &= rows.iter().all(Cost::is_met);
                tables
                    .push(json!({ "manager": manager.to_string(), "nodes": nodes, "rows": rows }));
            }
        }
        (if is_met { 0 } else { MISSED }, json!({ "tables": tables }))
    }
}

fn print_row(cost: &Cost) {
    let Cost { event, unit, frames, bytes, .. } = cost;
    let aim = cost.aim.map(|aim| format!("{aim} {unit}")).unwrap_or_default();
    let shown = cost.kinds.iter().filter(|(_, frames)| frames.abs() >= SHOWN_MIN);
    let kinds: Vec<_> = shown.map(|(kind, frames)| format!("{kind} {frames:.1}")).collect();
    let verdict = match (cost.is_complete, cost.is_met()) {
        (false, _) => "INCOMPLETE: ",
        (true, false) => "MISSED: ",
        (true, true) => "",
    };
    let kinds = kinds.join("; ");
    println!("{event:44} {frames:>8.1} {unit} {aim:>5} {bytes:>8.0} {unit}  {verdict}{kinds}");
}

fn size(text: &str) -> Result<usize, String> {
    let size = text.parse().ok().filter(|size| *size >= Costs::NODES_MIN);
    size.ok_or_else(|| format!("write a number of at least {}", Costs::NODES_MIN))
}
