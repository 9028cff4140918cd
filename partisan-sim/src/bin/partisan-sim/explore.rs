//! The subcommand that model-checks a small cluster.

use std::fs;
use std::panic;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use partisan_sim::explore::cluster::{Cluster, Load};
use partisan_sim::explore::protocols::examples;
use partisan_sim::explore::{Conversation, Covered, Explored, Fault, Order, Scope, explore};
use serde_json::{Value, json};

use crate::arguments::{Managers, managers};
use crate::output::{errln, outln};

#[derive(Debug, Args)]
pub(crate) struct Explore {
    /// Explore the example protocols instead of a cluster, and print a table. The other flags do
    /// not apply.
    #[arg(long)]
    examples: bool,
    /// The membership manager, or `all`.
    #[arg(long, default_value = "all", value_parser = managers)]
    manager: Managers,
    /// The number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=4))]
    nodes: u8,
    /// The maximum number of faults in one run.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=15))]
    faults: u8,
    /// The kinds of faults. A lost message breaks its connection. TCP never duplicates a message.
    #[arg(long, value_delimiter = ',', default_value = "loss,crash,restart")]
    kinds: Vec<Fault>,
    /// The workloads; by default all of them, one after the other.
    #[arg(long, value_delimiter = ',')]
    load: Vec<Load>,
    /// The orders in which messages can arrive without a fault; by default `connection` for 2 nodes
    /// and `sending` for more.
    #[arg(long)]
    order: Option<Order>,
    /// About how much memory a search may use, in MB.
    #[arg(long, default_value_t = 1_000)]
    memory: usize,
    /// Where to write a picture of the counterexample, as SVG.
    #[arg(long)]
    picture: Option<PathBuf>,
}

impl Explore {
    /// Explores each manager and workload, and stops at the first counterexample.
    pub(crate) fn run(&self) -> (u8, Value) {
        // Panics are reported as violations, so their own messages are suppressed.
        panic::set_hook(Box::new(|_| {}));
        if self.examples {
            return show_examples();
        }
        let loads = if self.load.is_empty() { Load::value_variants() } else { &self.load };
        let mut objects = Vec::new();
        for manager in &self.manager.0 {
            for load in loads {
                let cluster = Cluster::new(self.nodes.into(), &manager.config(), *load);
                let explored = explore(&cluster, &self.scope(&cluster));
                let name = load.to_possible_value();
                let name = format!("{manager}, {}", name.as_ref().map_or("?", |n| n.get_name()));
                outln!("{name}: {explored}");
                objects.push(to_json(&name, &explored));
                if explored.counterexample.is_some() {
                    return (self.show(&explored), json!({ "explored": objects }));
                }
            }
        }
        (0, json!({ "explored": objects }))
    }

    fn scope(&self, cluster: &Cluster) -> Scope {
        let scope = cluster.scope(self.faults.into());
        Scope {
            kinds: self.kinds.clone(),
            order: self.order.unwrap_or(scope.order),
            max_bytes: self.memory.saturating_mul(1_000_000),
            ..scope
        }
    }

    /// Prints the counterexample. Returns the exit code.
    fn show(&self, explored: &Explored) -> u8 {
        let Some(conversation) = &explored.counterexample else {
            return 0;
        };
        outln!("{conversation}");
        if let Some(path) = &self.picture {
            match fs::write(path, conversation.picture().standalone()) {
                Ok(()) => outln!("the picture is in {}", path.display()),
                Err(error) => {
                    errln!("cannot write the picture to {}: {error}", path.display());
                    return 1;
                }
            }
        }
        10
    }
}

/// Prints the size of the shortest counterexample of each example protocol.
fn show_examples() -> (u8, Value) {
    outln!(
        "{:<44} {:>6} {:>6} {:>9} {:>7} {:>16}",
        "protocol",
        "faults",
        "steps",
        "states",
        "s",
        "Filibuster runs"
    );

    let mut objects = Vec::new();
    let mut code = 0;
    for example in examples() {
        let explored = example.explore(example.faults.unwrap_or(3));
        let run = explored.counterexample.as_ref();
        let text = |number: Option<usize>| number.map_or_else(|| "-".to_owned(), |n| n.to_string());
        let faults = run.map(Conversation::faults);
        outln!(
            "{:<44} {:>6} {:>6} {:>9} {:>7.2} {:>16}",
            example.name,
            text(faults),
            text(run.map(|run| run.moments.len())),
            explored.states,
            explored.seconds,
            text(example.filibuster_runs.map(|runs| runs as usize)),
        );

        objects.push(to_json(example.name, &explored));
        if faults != example.faults {
            outln!("  expected {} faults", text(example.faults));
            code = 10;
        }
    }
    (code, json!({ "explored": objects }))
}

fn to_json(name: &str, explored: &Explored) -> Value {
    json!({
        "name": name,
        "states": explored.states,
        "choices": explored.transitions,
        "depth": explored.depth,
        "bytes": explored.bytes,
        "seconds": explored.seconds,
        "exhausted": explored.covered == Covered::Everything,
        "counterexample": explored.counterexample.as_ref().map(|one| &one.wrong),
    })
}
