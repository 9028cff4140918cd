//! Checkers for the safety and liveness properties of a run.
//!
//! A [`Checker`] checks safety at each step. Liveness is checked once all faults are healed and the
//! cluster has had time to converge, for example by [`mesh`].

mod alternation;
mod arrival;
pub mod broadcast;
mod commands;
mod dialing;
pub mod fixed;
mod honesty;
pub mod hyparview;
mod keys;
mod local;
pub mod mesh;
mod order;
mod partition;
pub(crate) mod payloads;
mod pings;
pub mod processes;
mod relay;
mod removal;
pub mod scamp;
mod send_queues;
pub mod star;

pub use alternation::Alternation;
pub use arrival::Arrivals;
pub use commands::Commands;
pub use dialing::Dialing;
pub use honesty::Honesty;
pub use keys::Keys;
pub use local::Local;
pub use order::Order;
pub use partition::Partitions;
pub use pings::Pings;
pub use relay::Relays;
pub use removal::NoResurrection;
pub use send_queues::SendQueues;

#[doc(inline)]
pub use crate::world::{Checker, Violation, ViolationKind};

use self::broadcast::Ledger;
use crate::world::World;

/// Adds all safety checkers.
pub fn watch(world: &mut World) {
    watch_with(world, &Ledger::default());
}

/// Like [`watch`], and records in `ledger` which node received which broadcast.
pub fn watch_with(world: &mut World, ledger: &Ledger) {
    world.check(NoResurrection::default());
    world.check(Alternation::default());
    world.check(Order::default());
    world.check(Keys::default());
    world.check(Relays::default());
    world.check(Partitions::default());
    world.check(Commands::default());
    world.check(Local::default());
    world.check(SendQueues::default());
    world.check(Dialing::default());
    world.check(Pings::default());
    world.check(broadcast::Watch::new(ledger.clone()));
}
