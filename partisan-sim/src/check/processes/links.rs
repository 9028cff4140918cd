//! Checks that process links are symmetric in a quiescent cluster.

use std::collections::BTreeSet;

use partisan_proto::types::Serial;
use partisan_proto::{Node, ProcessId};

use crate::check::{Violation, ViolationKind};
use crate::world::World;

/// Returns a link that exists at only one of its two processes, if there is one.
#[must_use]
pub fn one_sided(world: &World) -> Option<Violation> {
    let links = all(world);
    let (from, to) = links.iter().find(|(one, other)| !links.contains(&(*other, *one)))?;
    let text = format!("{from:?} is linked to {to:?}, but not vice versa");
    let node = world.number(from.node);
    Some(Violation::new(ViolationKind::Link, world.now(), node, text))
}

/// All links, as seen from both of their processes.
#[must_use]
pub fn all(world: &World) -> BTreeSet<(ProcessId, ProcessId)> {
    let nodes = world.live().filter_map(|number| world.hosts()[number].node());
    let ends = nodes.flat_map(|node| node.processes().map(move |process| (node, process)));
    let links = |(node, process): (&Node, ProcessId)| of(node, process.serial);
    ends.flat_map(links).collect()
}

fn of(node: &Node, serial: Serial) -> Vec<(ProcessId, ProcessId)> {
    let info = node.process(serial);
    let links = info.iter().flat_map(|info| info.links.iter().map(|other| (info.process, *other)));
    links.collect()
}
