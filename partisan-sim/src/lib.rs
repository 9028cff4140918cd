//! Two deterministic simulators of Partisan clusters: one process, virtual time, faults from a seed.
//!
//! - *The protocol simulator* ([`World`]) performs the actions of the same [`partisan_proto::Node`]
//!   that runs on real networks. It runs state machines: actors, behaviors and managers. Hours of
//!   cluster time pass in seconds, and a cluster may have very many nodes.
//! - *The service simulator* (`services`, with the feature of that name) runs real nodes of
//!   `partisan-tokio`, and ordinary async code on them.
//!
//! One seed gives one run, identical to the bit. A test in the protocol simulator:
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
//! | to find | look into |
//! |---|---|
//! | the event loop; what a test can do to a cluster | [`world`] |
//! | connections, latency, partitions; dropping or rewriting single frames | [`network`] |
//! | whole runs: faults, workloads, sweeps, shrinking, named scenarios | [`run`] |
//! | every run of a small cluster, and of your own protocol | [`explore`] |
//! | the rules that checkers enforce | [`check`] |
//! | the properties of an overlay in numbers | [`measure`] |
//! | pictures, and the report of a run | [`picture`] |
//! | your own overlay in all of these | [`CustomOverlay`] |
//! | the service simulator | `services` (feature `services`) |
//! | the experiments of the papers | [`paper`] |
//! | whole applications, whose code also runs on tokio | [`applications`] |
//!
//! The modules lie in layers, and each imports only from those below it. From the bottom: `world`
//! and `network`; `measure`; `check`; `run`; `picture`; `applications`, `explore`, `paper` and
//! `services`.

#![forbid(unsafe_code)]

pub mod applications;
pub mod check;
pub mod draw;
pub mod explore;
pub mod measure;
pub mod network;
mod old_paths;
pub mod paper;
pub mod picture;
pub mod run;
#[cfg(feature = "services")]
pub mod services;
#[doc(hidden)]
pub mod tier;
pub mod world;

#[doc(inline)]
pub use network::latency::Latency;
#[doc(inline)]
pub use network::rules::{InFlight, Verdict};
#[doc(inline)]
pub use network::{Cut, Death, NetworkOptions};
#[allow(deprecated)]
pub use old_paths::*;
#[doc(inline)]
pub use run::sparse::Sparse;
#[doc(inline)]
pub use run::story::Story;
#[doc(inline)]
pub use run::{CustomOverlay, Report, Scenario};
#[doc(inline)]
pub use world::{Restart, Wire, World, WorldOptions};

/// The protocol. Types in signatures of this crate that have no name here have one there.
pub use partisan_proto;
