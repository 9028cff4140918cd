//! Checks that a SCAMP overlay has converged after all faults are healed.

use std::collections::{BTreeMap, BTreeSet};

use super::{Violation, ViolationKind, mesh};
use crate::world::World;
use crate::world::node_host::NodeHost;

/// The view and the in-view of a live node.
fn views(world: &World, node: usize) -> (BTreeSet<usize>, BTreeSet<usize>) {
    let node = world.hosts().get(node).and_then(NodeHost::node);
    let views = node.map(|node| node.views()).unwrap_or_default();
    let numbers = |nodes: Vec<_>| nodes.into_iter().filter_map(|node| world.number(node)).collect();
    (numbers(views.active), numbers(views.passive))
}

/// The weakly connected components of the overlay, ordered by their lowest node.
#[doc(alias = "connected components")]
#[must_use]
pub fn parts(world: &World) -> Vec<BTreeSet<usize>> {
    // Treat each view entry between live nodes as an undirected link.
    let mut links: BTreeMap<usize, BTreeSet<usize>> =
        world.live().map(|node| (node, BTreeSet::new())).collect();
    for node in world.live() {
        let (view, _) = views(world, node);
        for peer in view {
            if links.contains_key(&peer) {
                links.entry(node).or_default().insert(peer);
                links.entry(peer).or_default().insert(node);
            }
        }
    }

    // Find each component by a depth-first search.
    let mut unvisited: BTreeSet<usize> = world.live().collect();
    let mut parts = Vec::new();
    while let Some(first) = unvisited.pop_first() {
        let mut component = BTreeSet::from([first]);
        let mut frontier = vec![first];
        while let Some(node) = frontier.pop() {
            for peer in links.get(&node).into_iter().flatten() {
                if component.insert(*peer) {
                    unvisited.remove(peer);
                    frontier.push(*peer);
                }
            }
        }
        parts.push(component);
    }
    parts
}

/// The mean size of the views of live nodes.
#[must_use]
pub fn mean_view(world: &World) -> f64 {
    let sizes = world.live().map(|node| views(world, node).0.len());
    sizes.sum::<usize>() as f64 / world.live().count().max(1) as f64
}

/// Checks that the overlay has converged, and returns the first violation.
///
/// Each node in `departed` must be isolated, and the others must form one connected component. No
/// view may hold a dead node. Views and in-views must agree, and the connections must match them.
#[must_use]
pub fn problem(world: &World, departed: &[usize]) -> Option<Violation> {
    let violation = |kind, node, text| Some(Violation::new(kind, world.now(), node, text));

    // Each departed node must be alone, and all others in one component.
    let together = world.live().filter(|node| !departed.contains(node)).collect();
    let mut expected: Vec<BTreeSet<usize>> = departed.iter().map(|node| [*node].into()).collect();
    expected.push(together);
    expected.sort();
    let mut found = parts(world);
    found.sort();
    if found != expected {
        let text = format!("the connected components are {found:?} instead of {expected:?}");
        return violation(ViolationKind::Membership, None, text);
    }

    for node in world.live() {
        let (view, in_view) = views(world, node);
        if let Some(dead) = view.iter().find(|peer| world.hosts()[**peer].node().is_none()) {
            let text = format!("has the dead node {dead} in its view");
            return violation(ViolationKind::Membership, Some(node), text);
        }

        let listed_by = world.live().filter(|other| views(world, *other).0.contains(&node));
        let listed_by: BTreeSet<usize> = listed_by.collect();
        if listed_by != in_view {
            let text = format!("is in the views of {listed_by:?}; its in-view is {in_view:?}");
            return violation(ViolationKind::Membership, Some(node), text);
        }

        let peers: Vec<usize> = view.union(&in_view).copied().collect();
        let session_error = peers.iter().find_map(|peer| mesh::session(world, node, *peer).err());
        if let Some(text) = session_error.or_else(|| mesh::unused_connection(world, node)) {
            return violation(ViolationKind::Connections, Some(node), text);
        }
        if let Some(text) = mesh::leak(world, node, &peers) {
            return violation(ViolationKind::Leak, Some(node), text);
        }
    }
    None
}
