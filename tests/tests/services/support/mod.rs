//! The clusters, servers and units of time that many tests share.

pub(crate) mod managers;
pub(crate) mod small_queues;

use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use partisan_proto::config::{HyParViewConfig, OnDemandConfig};
use partisan_proto::processes::behaviour::Term;
use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::process::Process;
use partisan_tokio::settings::Config;
use partisan_tokio::testing::{LocalCluster, NetworkEvent, SimulatedNetwork};
use partisan_tokio::{Contact, NodeId, NodeName};
use tokio::time::{Instant, sleep_until};

pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// A server that immediately replies with its value, such as its host or its fencing token.
#[derive(Debug)]
pub(crate) struct Constant<T>(pub(crate) T);

impl<T: Term> Protocol for Constant<T> {
    type Call = ();
    type Reply = T;
    type Cast = Never;
}

impl<T: Term + Clone> AsyncServer for Constant<T> {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> T {
        self.0.clone()
    }
}

/// A server that takes this long to handle each call.
#[derive(Debug)]
pub(crate) struct Clerk(pub(crate) Duration);

impl Protocol for Clerk {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Clerk {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
        cx.sleep(self.0).await;
    }
}

/// A process that does nothing until it is terminated.
pub(crate) async fn idle(mut process: Process) {
    while process.receive().await.is_some() {}
}

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Sleeps in virtual time.
pub(crate) async fn pass(span: Duration) {
    sleep_until(Instant::now() + span).await;
}

/// Parses a range such as `0..100` from an environment variable, or returns `default`.
pub(crate) fn range(variable: &str, default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var(variable) else { return default };
    let parse = |(start, end): (&str, &str)| Some(start.parse().ok()?..end.parse().ok()?);
    let range = text.split_once("..").and_then(parse).filter(|range| !range.is_empty());
    range.unwrap_or_else(|| panic!("{variable} is `{text}`: set it to a range such as `3..9`"))
}

/// The name of the machine with this number.
pub(crate) fn name(number: usize) -> NodeName {
    NodeName::new(&format!("n{number}@h{number}")).unwrap()
}

/// The node of the machine with this number.
pub(crate) fn id(number: usize) -> NodeId {
    name(number).id()
}

/// The address of the machine with this number.
pub(crate) fn contact(number: usize) -> Contact {
    Contact::at(format!("h{number}:9000").parse().unwrap())
}

/// HyParView with three neighbors for each node, and sessions on demand that close after `idle`.
pub(crate) fn partial_view(idle: Duration) -> Config {
    let manager = HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into();
    let on_demand = OnDemandConfig { idle, ..OnDemandConfig::enabled() };
    Config { manager, on_demand, ..Config::default() }
}

/// Starts a full mesh.
pub(crate) async fn cluster(simulation: &Simulation, nodes: usize) -> Outcome<LocalCluster> {
    cluster_with(simulation, nodes, Config::default()).await
}

/// Starts nodes, and joins all of them.
pub(crate) async fn cluster_with(
    simulation: &Simulation,
    nodes: usize,
    config: Config,
) -> Outcome<LocalCluster> {
    let cluster = start_unjoined(simulation, nodes, config).await?;
    cluster.join_all(MINUTE).await?;
    Ok(cluster)
}

pub(crate) async fn start_unjoined(
    simulation: &Simulation,
    nodes: usize,
    config: Config,
) -> Outcome<LocalCluster> {
    Ok(LocalCluster::builder(nodes).config(config).driver(simulation.driver()).start().await?)
}

/// Joins the first `nodes` nodes, one per `interval`. Their contacts form a binary tree.
pub(crate) async fn join_as_tree(
    cluster: &LocalCluster,
    nodes: usize,
    interval: Duration,
) -> Outcome {
    for node in 1..nodes {
        cluster.node(node).join(cluster.contact(node / 2)).await?;
        pass(interval).await;
    }
    Ok(())
}

pub(crate) fn set_clock_back(simulation: &Simulation, node: NodeId, span: Duration) {
    let network = simulation.network();
    network.set_wall_clock(node, network.wall_clock(node) - span);
}

/// Counts the bytes that all nodes send from now on.
pub(crate) fn count_bytes(network: &SimulatedNetwork) -> Arc<AtomicUsize> {
    let bytes = Arc::<AtomicUsize>::default();
    let counted = bytes.clone();
    network.observe(move |_, event| {
        if let NetworkEvent::Sent { data, .. } = event {
            counted.fetch_add(data.len(), Relaxed);
        }
    });
    bytes
}
