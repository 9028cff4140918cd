//! Checkers for the safety and liveness properties of a run.
//!
//! A [`Checker`] checks safety at each step. Liveness is checked once all faults are healed and the
//! cluster has had time to converge, for example by [`mesh`].

mod alternation;
pub(crate) mod arrival;
pub(crate) mod broadcast;
mod commands;
mod dialing;
pub(crate) mod fixed;
mod honesty;
pub(crate) mod hyparview;
mod keys;
mod local;
pub mod mesh;
mod order;
mod overdrafts;
pub(crate) mod partition;
pub(crate) mod payloads;
mod pings;
pub(crate) mod processes;
mod relay;
mod removal;
pub(crate) mod safety;
pub(crate) mod scamp;
mod send_queues;
pub(crate) mod star;

pub(crate) use alternation::Alternation;
pub(crate) use arrival::Arrivals;
pub(crate) use commands::Commands;
pub(crate) use dialing::Dialing;
pub(crate) use honesty::Honesty;
pub(crate) use keys::Keys;
pub(crate) use local::Local;
pub(crate) use order::Order;
pub(crate) use partition::Partitions;
pub(crate) use pings::Pings;
pub(crate) use relay::Relays;
pub(crate) use removal::NoResurrection;
pub use safety::watch;
pub(crate) use safety::watch_with;
pub(crate) use send_queues::SendQueues;

#[doc(inline)]
pub use crate::world::{Checker, Violation, ViolationKind};
