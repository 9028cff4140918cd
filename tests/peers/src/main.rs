//! Compares Partisan with other libraries: within one node ([`local`]), and between nodes
//! ([`nodes`]). The second needs the program `nats-server`.
//!
//! ```sh
//! cargo run --release --manifest-path tests/peers/Cargo.toml
//! ```
//!
//! The subjects take turns in every round, so that other load on the machine affects them equally. The
//! numbers are medians of the rounds, and only their ratios are meaningful.
//!
//! | option | sets |
//! |---|---|
//! | `--measure WHAT` | measurements, separated by commas: `calls`, `casts` or `idle` within a node, or `nodes` between nodes |
//! | `--only NAME` | one subject: `partisan`, `partisan-async`, `ractor`, `kameo`, `bare`, `zenoh` or `nats` |
//! | `--rows TEXT` | only the rows between nodes that contain this text |
//! | `--chart FILE` | where to draw the measurements between nodes, as SVG |
//! | `--rounds N`, `--millis N` | the number and the length of the rounds |
//! | `--senders N`, `--processes N` | the number of senders within a node, and of idle processes |

mod local;
mod nodes;

use std::process::ExitCode;
use std::time::Duration;

use nodes::{NatsServer, chart, receivers};

/// The options of the command line.
struct Plan {
    rounds: usize,
    /// The duration of one measurement in one round.
    time: Duration,
    senders: Vec<usize>,
    processes: usize,
    measure: Option<String>,
    only: Option<String>,
    rows: String,
    chart: Option<String>,
}

impl Plan {
    fn from_arguments(arguments: &[String]) -> Self {
        let value = |name: &str| {
            let place = arguments.iter().position(|argument| argument == name)?;
            arguments.get(place + 1)
        };
        let number = |name| value(name).map(|it| it.parse::<usize>().expect("a number"));
        Self {
            rounds: number("--rounds").unwrap_or(5).max(1),
            time: Duration::from_millis(number("--millis").unwrap_or(300) as u64),
            senders: number("--senders").map_or_else(|| vec![1, 16, 64], |senders| vec![senders]),
            processes: number("--processes").unwrap_or(100_000),
            measure: value("--measure").cloned(),
            rows: value("--rows").cloned().unwrap_or_default(),
            chart: value("--chart").cloned(),
            only: value("--only").cloned(),
        }
    }

    fn measures(&self, what: &str) -> bool {
        self.measure.as_ref().is_none_or(|list| list.split(',').any(|it| it == what))
    }

    fn includes_row(&self, title: &str) -> bool {
        title.contains(&self.rows)
    }

    fn includes(&self, subject: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only == subject)
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if let [option, system, address, number] = &arguments[..]
        && option == receivers::RECEIVE
    {
        receivers::receive(system, address, number).await;
    }
    let plan = Plan::from_arguments(&arguments);
    // The server starts first, so that a run without it fails at once.
    let has_nodes = plan.measures("nodes");
    let server = (has_nodes && plan.includes("nats")).then(NatsServer::start);
    let Ok(server) = server.transpose().inspect_err(|error| eprintln!("error: {error}")) else {
        return ExitCode::FAILURE;
    };
    local::compare(&plan).await;
    let bars = if has_nodes { nodes::compare(&plan, server.as_ref()).await } else { Vec::new() };
    if let Some(path) = &plan.chart
        && let Err(error) = std::fs::write(path, chart::draw(&bars))
    {
        eprintln!("error: cannot write {path}: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}
