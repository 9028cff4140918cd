//! The service simulator: deterministic tests of async services that use
//! [`partisan_tokio::Node`], in virtual time and reproducible from a seed.
//!
//! A [`Sweep`] runs a test with many seeds. The test is an async function that takes a
//! [`Simulation`] and starts its nodes on the simulation's network:
//!
//! ```
//! use std::error::Error;
//! use std::time::Duration;
//! use partisan_sim::services::{Simulation, Sweep};
//! use partisan_tokio::SendOptions;
//! use partisan_tokio::testing::LocalCluster;
//!
//! async fn a_greeting_arrives(simulation: Simulation) -> Result<(), Box<dyn Error>> {
//!     let cluster = LocalCluster::builder(2).driver(simulation.driver()).start().await?;
//!     cluster.join_all(Duration::from_secs(60)).await?;
//!     let (alice, bob) = (cluster.node(0), cluster.node(1));
//!     let mut inbox = alice.inbox()?;
//!     bob.send(&alice.name(), "hello", &SendOptions::default()).await?;
//!     assert_eq!(inbox.recv().await.ok_or("stopped")?.decode::<String>()?, "hello");
//!     Ok(())
//! }
//!
//! # fn main() {
//! Sweep::new(0..20).run(a_greeting_arrives);
//! # }
//! ```
//!
//! [`TestServer`] runs a single server in a unit test, without a node.
//!
//! All machines share one tokio runtime, whose paused clock jumps from timer to timer. Separate
//! runtimes would have to step through every millisecond in lockstep, because a runtime does not
//! expose when its next timer is due. The drawback is that tasks spawned by a program outlive its
//! crash, which can hide lost data: see [`Simulation::crash`].
//!
//! # Faults
//!
//! [`Simulation::trouble`] injects these classes at random:
//!
//! | Class | Effect |
//! |---|---|
//! | `Crash` | A machine from [`Simulation::start`] loses power, or its program is killed. It restarts later. |
//! | `Partition` | Nothing passes between two groups of nodes, in both directions or in one. |
//! | `BlackHole` | All traffic to a node is blocked. |
//! | `Clog` | The traffic from one node to another is blocked. |
//! | `Cut` | The connections of two nodes break. |
//! | `Slow` | A link carries a few KB a second. |
//!
//! To inject a specific fault into a machine, call [`Simulation::crash`], [`Simulation::kill`] or
//! [`Simulation::restart`]. For a link, call `SimulatedNetwork::cut`, `cut_one_way`, `reset` or `slow` on
//! [`Simulation::network`]. Its `heal` undoes the cuts, and its `node` returns the node that currently runs on a
//! machine.
//!
//! [`Simulation::trouble_with`] adds the classes of [`ServiceFault`]:
//!
//! | Class | To inject it yourself |
//! |---|---|
//! | `Pause` | `SimulatedNetwork::pause`, `resume` |
//! | `Stop` | [`Simulation::stop`], [`Simulation::restart`] |
//! | `RollingRestart` | [`Simulation::restart_in_turn`], [`Simulation::restart_in_order`] |
//! | `ClockJump` | `SimulatedNetwork::set_wall_clock` |
//! | `Bulk` | [`Simulation::flood`] |
//! | `Receiver` | `SimulatedNetwork::pause_receivers`, `resume_receivers` |
//! | `Rush` | [`Simulation::rush`] |
//! | `Suspend` | `SimulatedNetwork::suspend`, `resume` |
//! | `Absence` | `SimulatedNetwork::cut`, `heal` |
//! | `Lasting` | [`Simulation::degrade`], with a [`LastingFault`] |
//!
//! # Deployments
//!
//! `SimulatedNetwork::set_resolver` answers the lookups of `join` and `[discovery] dns`. `set_router` decides which
//! machine an address leads to, as a load balancer or NAT does.
//!
//! `set_region_latency` and `limit_region_bandwidth` describe the link between two regions. A later call also changes
//! open connections, so a test can slow the link down in the middle of a run. Regions are not faults: `heal` and
//! `trouble` leave them in place, and a sweep keeps them while it shrinks a failure. To partition two regions, `cut`
//! each pair of their nodes. To limit all that one machine sends, call `limit_uplink`.
//!
//! # Differences from production
//!
//! - Connections are not encrypted, but nodes with a secret still prove it to each other.
//! - The limit of 256 KiB in flight on a connection applies whatever a stream's window is.
//! - Only a `Suspend` stops a node's monotonic clock.
//! - The work of `behaviour::spawn_blocking` takes no virtual time, and must not wait for a task.
//! - `Node::disk` is a simulated disk, on which the node stores its own state too.

mod frames;
mod lasting;
mod machines;
mod notes;
mod panics;
mod progress;
mod recording;
mod report;
mod rush;
mod service_faults;
mod sweep;
mod tally;
mod test_server;
mod trouble;
mod watchdog;

pub use lasting::LastingFault;
pub use report::{Failure, FailureKind};
pub use rush::{Rush, RushReport};
pub use service_faults::ServiceFault;
pub use sweep::Sweep;
pub use test_server::TestServer;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::SimulatedNetwork;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::Span;

use self::machines::Machines;
use self::recording::Recorder;
use self::rush::Rushes;
use self::trouble::Faults;

/// The `tracing` target of the spans that name a run and a machine. The driver knows it, so that it
/// does not take these spans for the application's traces.
const SPANS: &str = "partisan::simulation";

/// One run of a test: its seed, and the simulated network that the seed determines.
#[derive(Clone, Debug)]
#[doc(alias("dst", "deterministic simulation"))]
pub struct Simulation(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    seed: u64,
    began: Instant,
    network: SimulatedNetwork,
    machines: Machines,
    faults: Faults,
    rushes: Rushes,
    frames: Arc<AtomicU64>,
    recorder: Recorder,
    /// The span of the run. It never changes, so a panic cannot leave it inconsistent.
    span: AssertUnwindSafe<Span>,
}

impl Simulation {
    /// Starts a run. Must be called inside the run's runtime and span. Errors and panics of
    /// programs are sent to `failed`.
    fn new(
        seed: u64,
        faults: Faults,
        failed: mpsc::UnboundedSender<(FailureKind, String)>,
    ) -> Self {
        let network = SimulatedNetwork::new(seed);
        Self(Arc::new(Inner {
            seed,
            began: Instant::now(),
            frames: frames::count_frames(&network),
            network,
            machines: Machines::new(failed),
            faults,
            rushes: Rushes::default(),
            recorder: Recorder::default(),
            span: AssertUnwindSafe(Span::current()),
        }))
    }

    /// The seed of the run. Derive all randomness of the test from it, for example with
    /// [`Stream`](crate::draw::Stream).
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.0.seed
    }

    /// How long the run has lasted, in virtual time.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.0.began.elapsed()
    }

    /// How many frames all nodes have sent so far.
    #[must_use]
    pub fn frames(&self) -> u64 {
        self.0.frames.load(Relaxed)
    }

    /// The simulated network of the run. A test can partition and heal it.
    #[must_use]
    pub fn network(&self) -> &SimulatedNetwork {
        &self.0.network
    }

    /// Returns the default driver configuration, set up to use the simulated network.
    ///
    /// Unlike [`Simulation::start`], this does not choose port 9000. Join such a node through its
    /// `Node::spec`, or set `Settings::listen` to `0.0.0.0:9000`.
    #[must_use]
    pub fn driver(&self) -> DriverConfig {
        DriverConfig { network: Some(self.0.network.clone()), ..DriverConfig::default() }
    }
}
