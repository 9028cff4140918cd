//! Checks HyParView: view invariants at each step, and convergence after all faults are healed.

use std::collections::BTreeSet;

use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_proto::interface::Timer;
use partisan_proto::{Node, NodeId};

use super::{Checker, Violation, ViolationKind, mesh};
use crate::measure::Overlay;
use crate::world::node_host::NodeHost;
use crate::world::{Step, World};

/// The active and the passive view are disjoint, within their limits, and do not contain the node
/// itself. The neighbors are exactly the active view, each with a session. Sessions with other
/// nodes have a deadline.
///
/// Clusters of more than 300 nodes are checked only at every 16th step. At the end of the run, all
/// nodes are checked.
#[derive(Debug, Default)]
pub struct SoundViews {
    steps: u64,
}

/// Clusters with up to this number of nodes are checked at every step.
const MAX_FULLY_CHECKED_NODES: usize = 300;
/// Larger clusters are checked once in this number of steps.
const STRIDE: u64 = 16;

impl Checker for SoundViews {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        self.steps += 1;
        let due =
            world.hosts().len() <= MAX_FULLY_CHECKED_NODES || self.steps.is_multiple_of(STRIDE);
        if due && let Some(violation) = check_views(world, step.node) {
            found.push(violation);
        }
    }

    fn at_end(&mut self, world: &World, found: &mut Vec<Violation>) {
        found.extend(world.live().filter_map(|node| check_views(world, node)));
    }
}

/// Checks the view invariants of one node.
fn check_views(world: &World, number: usize) -> Option<Violation> {
    let host = world.hosts().get(number)?;
    let (node, config) = host.node().zip(config_of(host))?;
    let text = view_error(node, config)?;
    Some(Violation::new(ViolationKind::Views, world.now(), Some(number), text))
}

/// The HyParView configuration of a node, if it has one.
fn config_of(host: &NodeHost) -> Option<&HyParViewConfig> {
    match &host.env.config.manager {
        ManagerConfig::HyParView(config) => Some(config),
        _ => None,
    }
}

/// Describes the first view invariant that a node violates, if any.
fn view_error(node: &Node, config: &HyParViewConfig) -> Option<String> {
    let views = node.views();
    let me = node.instance().node;
    if views.active.contains(&me) || views.passive.contains(&me) {
        return Some("is in one of its own views".into());
    }
    if let Some(both) = views.active.iter().find(|node| views.passive.contains(node)) {
        return Some(format!("has {both} in both views"));
    }

    let active_size = views.active.len();
    let passive_size = views.passive.len();
    if active_size > config.active_size || passive_size > config.passive_size {
        return Some(format!("has views of ({active_size}, {passive_size})"));
    }

    let neighbors: Vec<NodeId> = node.neighbors().iter().map(|neighbor| neighbor.node).collect();
    if neighbors != views.active {
        return Some(format!(
            "has the neighbors {neighbors:?} but the active view {:?}",
            views.active
        ));
    }

    // Check for a session rather than a route: a peer that is disconnecting gracefully gets no more
    // messages, but its session lasts until the peer closes it.
    let has_session = |peer: &NodeId| node.peer(*peer).is_some_and(|info| info.epoch.is_some());
    if let Some(peer) = views.active.iter().find(|peer| !has_session(peer)) {
        return Some(format!("has {peer} in its active view but no session with it"));
    }
    let non_neighbor = session_without_deadline(node, &views.active)?;
    Some(format!("is connected to {non_neighbor}, which is not a neighbor, without a deadline"))
}

/// Returns a peer outside the active view whose session has no deadline. For X-BOT's sessions with
/// candidates, the end of the optimization round counts as the deadline.
fn session_without_deadline(node: &Node, active: &[NodeId]) -> Option<NodeId> {
    let mut peers = node.routes().peers().map(|routes| routes.instance.node);
    let ends = |non_neighbor: NodeId| {
        node.timers()
            .any(|(_, timer)| timer == Timer::Peer(non_neighbor) || timer == Timer::EndRound)
    };
    peers.find(|non_neighbor| !active.contains(non_neighbor) && !ends(*non_neighbor))
}

/// The connected components of the overlay, as node numbers, ordered by their lowest node.
#[doc(alias = "connected components")]
#[must_use]
pub fn parts(world: &World) -> Vec<BTreeSet<usize>> {
    let overlay = Overlay::of(world);
    let mut parts: Vec<BTreeSet<usize>> = Vec::new();
    for (place, component) in overlay.component_of_each().into_iter().enumerate() {
        let component = component as usize;
        if parts.len() <= component {
            parts.resize(component + 1, BTreeSet::new());
        }
        parts[component].insert(overlay.node(place));
    }
    parts.retain(|component| !component.is_empty());
    parts.sort_by_key(|component| component.first().copied());
    parts
}

/// Checks that the overlay has converged, and returns the first violation.
///
/// Each node in `departed` must be isolated, and the others must form one connected component.
/// Active views must be symmetric, hold only live nodes, and be as full as possible. Connections
/// must match the views, and no passive view may still hold a removed node.
#[must_use]
pub fn problem(world: &World, departed: &[usize]) -> Option<Violation> {
    let violation = |kind, node, text| Some(Violation::new(kind, world.now(), node, text));

    // Each departed node must be alone, and all others in one component.
    let cluster: BTreeSet<usize> = world.live().filter(|node| !departed.contains(node)).collect();
    let mut expected: Vec<BTreeSet<usize>> = departed.iter().map(|node| [*node].into()).collect();
    expected.push(cluster.clone());
    expected.retain(|component| !component.is_empty());
    expected.sort();
    let mut found = parts(world);
    found.sort();
    if found != expected {
        let text = match found.len() + expected.len() > 20 {
            true => format!("the overlay has {} connected components", found.len()),
            false => format!("the connected components are {found:?} instead of {expected:?}"),
        };
        return violation(ViolationKind::Membership, None, text);
    }

    if let Some(problem) = world.live().find_map(|node| problem_of(world, node, departed)) {
        return Some(problem);
    }

    let underfull: Vec<_> =
        cluster.iter().filter_map(|node| underfull_view(world, *node)).collect();
    // Any two nodes with free slots in their active views should be neighbors. A large cluster may
    // have up to 1 % exceptions, because some nodes may not have discovered each other yet.
    let unconnected = underfull.iter().enumerate().filter_map(|(place, (one, active))| {
        let other = underfull[place + 1..].iter().find(|(other, _)| !active.contains(other));
        other.map(|(other, _)| (*one, *other))
    });
    let unconnected: Vec<(usize, usize)> = unconnected.collect();
    if unconnected.len() <= cluster.len() / 100 {
        return None;
    }
    let (one, other) = unconnected[0];
    let text = format!("nodes {one} and {other} lack neighbors but are not neighbors");
    violation(ViolationKind::Membership, Some(one), text)
}

/// Checks the views and connections of one node after all faults are healed.
#[must_use]
pub fn problem_of(world: &World, node: usize, departed: &[usize]) -> Option<Violation> {
    let violation = |kind, text| Violation::new(kind, world.now(), Some(node), text);
    let host = &world.hosts()[node];
    let (live, config) = host.node().zip(config_of(host))?;
    let views = live.views();
    let active = numbers(world, &views.active);
    let passive = numbers(world, &views.passive);

    if let Some(text) = invalid_neighbor(world, live, &active) {
        return Some(violation(ViolationKind::Membership, text));
    }
    if let Some(gone) = passive.iter().find(|peer| departed.contains(peer)) {
        let text = format!("remembers node {gone} in its passive view after its removal");
        return Some(violation(ViolationKind::Membership, text));
    }

    let session_error = active.iter().find_map(|peer| mesh::session(world, node, *peer).err());
    if let Some(text) = session_error.or_else(|| mesh::unused_connection(world, node)) {
        return Some(violation(ViolationKind::Connections, text));
    }

    // X-BOT may be connected to candidates at any time, so these sessions are not leaks.
    // `SoundViews` checks that each has a deadline.
    let leak = match config.xbot {
        Some(_) => mesh::leaked_timer(world, node),
        None => mesh::leak(world, node, &active),
    };
    leak.map(|text| violation(ViolationKind::Leak, text))
}

fn numbers(world: &World, nodes: &[NodeId]) -> Vec<usize> {
    nodes.iter().filter_map(|node| world.number(*node)).collect()
}

/// The node and its neighbors, if its active view is not full.
fn underfull_view(world: &World, node: usize) -> Option<(usize, Vec<usize>)> {
    let host = &world.hosts()[node];
    let (live, config) = host.node().zip(config_of(host))?;
    let active = numbers(world, &live.views().active);
    (active.len() < config.active_size).then_some((node, active))
}

/// Describes a neighbor that is dead, has another incarnation, or does not have this node as its
/// neighbor.
fn invalid_neighbor(world: &World, node: &Node, active: &[usize]) -> Option<String> {
    for neighbor in node.neighbors().iter() {
        let number = world.number(neighbor.node)?;
        let Some(other) = world.hosts()[number].node() else {
            return Some(format!("has the dead node {number} as a neighbor"));
        };
        if other.instance() != neighbor {
            return Some(format!("has another incarnation of node {number} as a neighbor"));
        }
        if !other.neighbors().iter().any(|back| back == node.instance()) {
            return Some(format!("has node {number} as a neighbor, but not vice versa"));
        }
    }
    let count = node.neighbors().len();
    (count != active.len()).then(|| format!("has {count} neighbors but the active view {active:?}"))
}

/// An upper bound on the frames that idle nodes send within `seconds`.
///
/// It covers keep-alive, shuffles, and the periodic neighbor search of nodes whose active view is
/// not full. With X-BOT it also covers probing candidates and swapping neighbors.
#[must_use]
pub fn frames_at_rest(world: &World, seconds: u64) -> u64 {
    // Allow 12 frames for each node's shuffle, once every 10 s.
    let walks = world.live().count() as u64 * (seconds / 10 + 1) * 12;
    let underfull = world.live().filter(|node| {
        let host = &world.hosts()[*node];
        let size = config_of(host).map_or(0, |config| config.active_size);
        host.node().is_some_and(|node| node.neighbors().len() < size)
    });
    // Each search is a random walk, plus neighbor requests that are declined.
    let searches = underfull.count() as u64 * (seconds / 20 + 1) * 60;
    let exchanges: u64 = world
        .live()
        .filter_map(|node| config_of(&world.hosts()[node])?.xbot.as_ref())
        // Each candidate costs a handshake, a latency probe, a request and a disconnect, and
        // sometimes a new link.
        .map(|xbot| 20 * xbot.candidates as u64 * (seconds / xbot.interval.as_secs().max(1) + 1))
        .sum();
    mesh::frames_at_rest(world, seconds) + walks + searches + exchanges
}
