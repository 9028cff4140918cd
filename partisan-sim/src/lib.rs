//! Deterministic simulation testing for Partisan: runs a whole cluster in one process, in virtual
//! time, with seeded fault injection. A seed always reproduces the same run, bit for bit. There are
//! two simulators.
//!
//! # Test your service
//!
//! *The service simulator* ([`services`], behind the cargo feature of that name) runs real
//! `partisan-tokio` nodes, and your ordinary async code on them. A sweep runs a test with many
//! seeds, and shrinks a failure to the faults that cause it.
//!
//! ```
//! # #[cfg(feature = "services")]
//! # fn main() {
//! use std::error::Error;
//! use std::time::Duration;
//! use partisan_sim::services::{Simulation, Sweep};
//! use partisan_tokio::TopicEvent;
//! use partisan_tokio::testing::LocalCluster;
//!
//! async fn news_arrive(simulation: Simulation) -> Result<(), Box<dyn Error>> {
//!     let cluster = LocalCluster::builder(2).driver(simulation.driver()).start().await?;
//!     cluster.join_all(Duration::from_secs(60)).await?;
//!     let prices = cluster.node(1).topic::<u32>("prices").await?;
//!     let mut subscriber = cluster.node(0).topic::<u32>("prices").await?.subscribe().await?;
//!     prices.publish(&42).await?;
//!     assert_eq!(subscriber.recv().await, Some(TopicEvent::Message(42)));
//!     Ok(())
//! }
//!
//! Sweep::new(0..5).run(news_arrive);
//! # }
//! # #[cfg(not(feature = "services"))]
//! # fn main() {}
//! ```
//!
//! # Test a protocol, or a large cluster
//!
//! *The protocol simulator* ([`World`]) drives the same [`partisan_proto::Node`] that runs on real
//! networks. It runs sans-IO state machines: actors, behaviors and managers. Hours of cluster time
//! pass in seconds, and a cluster may have thousands of nodes.
//!
//! ```
//! use partisan_proto::{ChannelId, Duration};
//! use partisan_sim::{World, WorldOptions, check};
//!
//! let mut world = World::new(WorldOptions { seed: 7, ..WorldOptions::default() });
//! check::watch(&mut world);
//! world.add_nodes(3);
//! world.join(1, 0);
//! world.join(2, 0);
//! assert!(world.run_until(|world| world.agree(&[0, 1, 2]), Duration::from_secs(10)));
//! assert!(world.run_until(|world| world.is_connected(1, 2), Duration::from_secs(10)));
//!
//! world.send(1, 2, ChannelId::DEFAULT, None, "hello");
//! world.run_for(Duration::from_secs(1));
//! assert_eq!(&world.deliveries(2)[0].1.payload[..], b"hello");
//!
//! world.partition(&[&[0, 1], &[2]]);
//! world.run_for(Duration::from_secs(100));
//! assert!(!world.is_connected(1, 2), "keep-alive has noticed");
//! world.heal();
//! assert!(world.run_until(|world| world.is_connected(1, 2), Duration::from_secs(60)));
//! assert_eq!(world.violations(), []);
//! ```
//!
//! | Task | Module |
//! |---|---|
//! | script a cluster | [`world`] |
//! | set latency, cut links, drop or rewrite single frames | [`network`] |
//! | sweep seeds with faults and workloads | [`run`]; for your own overlay, [`CustomOverlay`] |
//! | model-check a small cluster, or your own protocol | [`explore`] |
//! | check invariants, measure an overlay, draw a run | [`check`], [`measure`], [`picture`] |

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

pub mod check;
pub mod draw;
pub mod explore;
#[doc(hidden)]
pub mod internals;
pub mod measure;
pub mod network;
pub mod picture;
pub mod run;
#[cfg(feature = "services")]
pub mod services;
#[doc(hidden)]
pub mod tier;
pub mod world;

mod paper;

#[path = ""]
pub mod showcase {
    //! Sample applications in the protocol simulator.

    pub mod applications;
}

/// The service simulator. Build with the cargo feature `services` to get it.
#[cfg(all(doc, not(feature = "services")))]
pub mod services {}

#[doc(inline)]
pub use network::latency::Latency;
#[doc(inline)]
pub use network::rules::{InFlight, Verdict};
#[doc(inline)]
pub use network::{Cut, Death, NetworkOptions};
#[doc(inline)]
pub use run::story::Story;
#[doc(inline)]
pub use run::{CustomOverlay, Report, Scenario};
#[doc(inline)]
pub use world::{Restart, Wire, World, WorldOptions};

/// The protocol core. It defines the types in this crate's API that are not re-exported here.
pub use partisan_proto;
