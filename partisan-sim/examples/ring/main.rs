//! A custom overlay: a self-repairing ring with finger tables, as in Chord.
//!
//!     cargo run --release -p partisan-sim --features examples --example ring
//!
//! `ring.rs` is the manager, and needs only `partisan-proto` and `serde`. This program simulates it
//! on 200 seeds with all fault classes, explores every run of three nodes with one fault, writes
//! the report `ring.html`, and runs the ring over TCP. It exits with code 1 if a check fails.

mod ring;

use std::error::Error;
use std::num::NonZero;
use std::{fs, thread};

use partisan_proto::config::ManagerConfig;
use partisan_proto::{Config, Duration};
use partisan_sim::explore::{cluster, explore};
use partisan_sim::picture::report::Recording;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::Load;
use partisan_sim::run::{shrink, sweep};
use partisan_sim::{CustomOverlay, Scenario, Story};
use partisan_tokio::{Node, Settings};
use ring::Ring;

pub(crate) const RING: CustomOverlay =
    CustomOverlay::new("Ring", Ring::create, ring::check).with_messages::<ring::Message>();

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let jobs = thread::available_parallelism().map_or(1, NonZero::get);
    let swept = sweep(0..200, jobs, |seed| scenario(seed).run());
    println!("{swept}");
    if let Some((seed, _)) = swept.failed.first() {
        let (small, _) = shrink::shrink(&scenario(*seed), || {}).ok_or("the seed passes now")?;
        let traced = Scenario { trace: Some((40, None)), ..small.clone() };
        println!("{}", traced.run().trace.join("\n"));
        return Err(format!("these faults are enough: {:?}", small.faults_left()).into());
    }

    let three = cluster::Cluster::custom(3, RING, cluster::Load::Join);
    let explored = explore(&three, &three.scope(1));
    println!("{explored}");
    if let Some(run) = explored.counterexample {
        return Err(run.to_string().into());
    }

    let story = Some(Story::MassFailure(50));
    let recording = Recording::of(&Scenario { nodes: 64, story, ..RING.scenario() }, &mut |_| {});
    let command = "cargo run --release -p partisan-sim --features examples --example ring";
    fs::write("ring.html", recording.html(command))?;
    println!("ring.html shows how a ring of 64 nodes repairs itself when half of them die");

    over_tcp().await?;
    println!("a node that joined one of two others over TCP has found the other one");
    Ok(())
}

/// A run of 3 to 14 nodes with all faults, in which nodes send, broadcast, join and leave.
pub(crate) fn scenario(seed: u64) -> Scenario {
    let nodes = 3 + (seed % 12) as usize;
    let faults = FaultClass::every();
    Scenario { seed, nodes, faults, load: Load::Churn, bootstrap: None, ..RING.scenario() }
}

/// Starts a node of the ring on tokio.
pub(crate) async fn start(settings: Settings) -> Result<Node, partisan_tokio::StartError> {
    let cluster = settings.config.cluster.clone();
    let config = Config { cluster, manager: ManagerConfig::Custom, ..Config::default() };
    Node::start_with(settings.config(config), Ring::create).await
}

pub(crate) async fn over_tcp() -> Result<(), Box<dyn Error>> {
    const DEADLINE: Duration = Duration::from_secs(30);
    let mut nodes: Vec<Node> = Vec::new();
    for name in ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"] {
        let mut settings = Settings::new(name.parse()?).listen(["127.0.0.1:0".parse()?]);
        settings.config.cluster = format!("ring-{}", std::process::id()).parse()?;
        let node = start(settings).await?;
        if let Some(contact) = nodes.last() {
            node.sync_join(&*contact.spec(), DEADLINE).await?;
        }
        nodes.push(node);
    }
    let mut interval = tokio::time::interval(Duration::from_millis(10));
    let closed = async {
        while nodes.iter().any(|node| node.neighbors().len() < 2) {
            interval.tick().await;
        }
    };
    tokio::time::timeout(DEADLINE, closed).await?;
    for node in nodes {
        node.shutdown().await;
    }
    Ok(())
}
