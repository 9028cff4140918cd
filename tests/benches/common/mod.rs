//! What the scorecard and the comparison share: the names and overlays of their machines, the
//! network between them, and two operations.

use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

use partisan_sim::services::Simulation;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::testing::NetworkEvent;
use partisan_tokio::{ExitReason, Node, NodeId, NodeName, ProcessName};
use tokio::time::{Instant, sleep_until};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Overlay {
    Mesh,
    HyParView,
    Scamp,
    Star,
    Static,
}

impl Overlay {
    /// The name of its table below `config.manager`.
    pub(crate) const fn table(self) -> &'static str {
        match self {
            Self::Mesh => "pluggable",
            Self::HyParView => "hyparview",
            Self::Scamp => "pluggable.strategy.scamp-v2",
            Self::Star => "client-server",
            Self::Static => "static",
        }
    }
}

pub(crate) fn id(machine: usize) -> NodeId {
    NodeName::new(&name(machine)).expect("a legal name").id()
}

pub(crate) fn name(machine: usize) -> String {
    format!("n{machine}@h{machine}")
}

pub(crate) fn address(machine: usize) -> String {
    format!("{}:9000", ip(machine))
}

/// Machines get their addresses in the order in which the network first sees them.
pub(crate) fn ip(machine: usize) -> IpAddr {
    [10, 0, 0, machine as u8 + 1].into()
}

pub(crate) fn process_name(text: &str) -> ProcessName {
    ProcessName::new(text).expect("a legal name")
}

/// Sets the one-way latency, with a tenth of jitter.
pub(crate) fn set_latency(simulation: &Simulation, latency: Duration) {
    // Clones share one network.
    _ = simulation.network().clone().latency(latency, latency + latency / 10);
}

/// Calls `count` with the length of each write to a connection.
pub(crate) fn count_bytes(simulation: &Simulation, mut count: impl FnMut(u64) + Send + 'static) {
    simulation.network().observe(move |_, event| {
        if let NetworkEvent::Sent { data, .. } = event {
            count(data.len() as u64);
        }
    });
}

/// Monitors a process of `peer` that exits soon after. Fails if the monitor blames the connection,
/// or fires while its process still lives.
pub(crate) async fn monitor_exit(node: &Node, peer: &Node) -> Outcome {
    let process = peer.attach(SpawnOptions::default()).await?;
    let mut monitor = node.monitor(process.id()).await?;
    tokio::select! {
        biased;
        _ = monitor.down() => return Err("the process lives".into()),
        () = pass(SECOND / 50) => drop(process),
    }
    match monitor.down().await.reason {
        ExitReason::NoConnection => Err("the exit was missed".into()),
        _ => Ok(()),
    }
}

/// Lets virtual time pass.
pub(crate) async fn pass(span: Duration) {
    sleep_until(Instant::now() + span).await;
}
