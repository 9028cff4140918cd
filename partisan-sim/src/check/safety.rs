//! The safety checkers that apply to every run.

use super::broadcast::{self, Ledger};
use super::{
    Alternation, Commands, Dialing, Keys, Local, NoResurrection, Order, Partitions, Pings, Relays,
    SendQueues,
};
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
