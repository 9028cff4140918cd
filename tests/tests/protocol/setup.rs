//! Shared test helpers: worlds with checkers, meshes, and rules that drop or count frames.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use partisan_proto::{Config, Duration, ProcessName};
use partisan_sim::check::{self, mesh};
use partisan_sim::{InFlight, Verdict, World, WorldOptions};

/// A world with all checkers and no nodes.
pub(crate) fn watched(seed: u64, config: Config) -> World {
    let config = Arc::new(config);
    let mut world = World::new(WorldOptions { seed, config, ..WorldOptions::default() });
    check::watch(&mut world);
    world
}

/// Joins all nodes to the first one. Returns whether they form a full mesh within 30 seconds.
#[must_use]
pub(crate) fn form_mesh(world: &mut World) -> bool {
    (1..world.hosts().len()).for_each(|node| _ = world.join(node, 0));
    world.run_until(is_mesh, Duration::from_secs(30))
}

/// Whether all nodes are members of one cluster and all connected.
pub(crate) fn is_mesh(world: &World) -> bool {
    mesh::problem(world, &[(0..world.hosts().len()).collect()]).is_none()
}

/// From now on, drops the frames that match `is_lost`.
pub(crate) fn drop_frames(world: &mut World, is_lost: impl Fn(&InFlight<'_>) -> bool + 'static) {
    world.rule(move |sent: &InFlight<'_>| match is_lost(sent) {
        true => Verdict::Drop,
        false => Verdict::Pass,
    });
}

/// From now on, counts the frames that match `is_counted`.
pub(crate) fn count_frames(
    world: &mut World,
    is_counted: impl Fn(&InFlight<'_>) -> bool + 'static,
) -> Rc<Cell<usize>> {
    let count = Rc::new(Cell::new(0));
    let counted = count.clone();
    world.rule(move |sent: &InFlight<'_>| {
        counted.set(counted.get() + usize::from(is_counted(sent)));
        Verdict::Pass
    });
    count
}

/// Runs the world for a minute, and returns how many pings all nodes sent in it.
pub(crate) fn pings_in_a_minute(world: &mut World) -> u64 {
    let pings = |world: &World| -> u64 {
        let nodes = world.hosts().iter().filter_map(|host| host.node());
        nodes.map(|node| node.counters().pings).sum()
    };
    let before = pings(world);
    world.run_for(Duration::from_secs(60));
    pings(world) - before
}

pub(crate) fn name(text: &str) -> ProcessName {
    ProcessName::new(text).unwrap()
}
