//! Properties of HyParView at each step, and the state that its overlay must reach after all faults
//! are healed.

use std::collections::BTreeSet;

use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_proto::{Node, NodeId, Timer};

use super::{Checker, Violation, ViolationKind, mesh};
use crate::measure::Overlay;
use crate::world::node_host::NodeHost;
use crate::world::{Step, World};

/// The active and the passive view are disjoint, within their limits, and do not contain the node
/// itself. The neighbors are exactly the active view, each with a session. Sessions with other
/// nodes have a deadline.
///
/// In clusters with more than `LARGE` nodes this is checked at every `STRIDE`th step, and for all
/// nodes at the end.
#[derive(Debug, Default)]
pub struct SoundViews {
    steps: u64,
}

/// Clusters with up to this number of nodes are checked at every step.
const LARGE: usize = 300;
/// Larger clusters are checked once in this number of steps.
const STRIDE: u64 = 16;

impl Checker for SoundViews {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        self.steps += 1;
        let due = world.hosts().len() <= LARGE || self.steps.is_multiple_of(STRIDE);
        if due && let Some(violation) = judge(world, step.node) {
            found.push(violation);
        }
    }

    fn at_end(&mut self, world: &World, found: &mut Vec<Violation>) {
        found.extend(world.live().filter_map(|node| judge(world, node)));
    }
}

/// Returns what is wrong with the views of a node, if anything is.
fn judge(world: &World, number: usize) -> Option<Violation> {
    let host = world.hosts().get(number)?;
    let (node, config) = host.node().zip(config_of(host))?;
    let text = unsound(node, config)?;
    Some(Violation::new(ViolationKind::Views, world.now(), Some(number), text))
}

/// The HyParView configuration of a node, if it has one.
fn config_of(host: &NodeHost) -> Option<&HyParViewConfig> {
    match &host.rest.config.manager {
        ManagerConfig::HyParView(config) => Some(config),
        _ => None,
    }
}

/// Describes what is wrong with the views of a node, if anything is.
fn unsound(node: &Node, config: &HyParViewConfig) -> Option<String> {
    let views = node.views();
    let me = node.instance().node;
    if views.active.contains(&me) || views.passive.contains(&me) {
        return Some("is in one of its own views".into());
    }
    if let Some(both) = views.active.iter().find(|node| views.passive.contains(node)) {
        return Some(format!("has {both} in both views"));
    }
    let sizes = (views.active.len(), views.passive.len());
    if sizes.0 > config.active_size || sizes.1 > config.passive_size {
        return Some(format!("has views of {sizes:?}"));
    }
    let neighbors: Vec<NodeId> = node.neighbors().iter().map(|neighbor| neighbor.node).collect();
    if neighbors != views.active {
        return Some(format!(
            "has the neighbors {neighbors:?} but the active view {:?}",
            views.active
        ));
    }
    // A peer that said goodbye gets no more messages, but its session lasts until the peer closes
    // it.
    let session = |peer: &NodeId| node.peer(*peer).is_some_and(|info| info.epoch.is_some());
    if let Some(peer) = views.active.iter().find(|peer| !session(peer)) {
        return Some(format!("has {peer} in its active view but no session with it"));
    }
    let stranger = endless(node, &views.active)?;
    Some(format!("is connected to {stranger}, which is not a neighbor, without a deadline"))
}

/// Returns a peer outside the active view whose session has no deadline. X-BOT's sessions with
/// candidates end with the round.
fn endless(node: &Node, active: &[NodeId]) -> Option<NodeId> {
    let mut strangers = node.routes().peers().map(|routes| routes.instance.node);
    let ends = |stranger: NodeId| {
        node.timers().any(|(_, timer)| timer == Timer::Peer(stranger) || timer == Timer::EndRound)
    };
    strangers.find(|stranger| !active.contains(stranger) && !ends(*stranger))
}

/// The connected parts of the live nodes, by node number. The part with the first live node comes
/// first.
#[must_use]
pub fn parts(world: &World) -> Vec<BTreeSet<usize>> {
    let overlay = Overlay::of(world);
    let mut parts: Vec<BTreeSet<usize>> = Vec::new();
    for (place, part) in overlay.component_of_each().into_iter().enumerate() {
        let part = part as usize;
        if parts.len() <= part {
            parts.resize(part + 1, BTreeSet::new());
        }
        parts[part].insert(overlay.node(place));
    }
    parts.retain(|part| !part.is_empty());
    parts.sort_by_key(|part| part.first().copied());
    parts
}

/// Returns the first problem, if there is one. The nodes must form the expected parts. Active views
/// must be symmetric, hold only live nodes, and be as full as possible. Connections must match the
/// views, and removed nodes must be forgotten.
#[must_use]
pub fn problem(world: &World, alone: &[usize]) -> Option<Violation> {
    let violation = |kind, node, text| Some(Violation::new(kind, world.now(), node, text));
    let together: BTreeSet<usize> = world.live().filter(|node| !alone.contains(node)).collect();
    let mut expected: Vec<BTreeSet<usize>> = alone.iter().map(|node| [*node].into()).collect();
    expected.push(together.clone());
    expected.retain(|part| !part.is_empty());
    expected.sort();
    let mut found = parts(world);
    found.sort();
    if found != expected {
        let text = match found.len() + expected.len() > 20 {
            true => format!("there are {} parts", found.len()),
            false => format!("the parts are {found:?} instead of {expected:?}"),
        };
        return violation(ViolationKind::Membership, None, text);
    }
    if let Some(problem) = world.live().find_map(|node| problem_of(world, node, alone)) {
        return Some(problem);
    }
    let short: Vec<_> = together.iter().filter_map(|node| lacking(world, *node)).collect();
    // Two nodes that lack neighbors must be neighbors of each other. In a large cluster some of
    // them may not have met yet.
    let apart = short.iter().enumerate().filter_map(|(place, (one, active))| {
        let other = short[place + 1..].iter().find(|(other, _)| !active.contains(other));
        other.map(|(other, _)| (*one, *other))
    });
    let apart: Vec<(usize, usize)> = apart.collect();
    let (one, other) = *apart.first().filter(|_| apart.len() > together.len() / 100)?;
    let text = format!("nodes {one} and {other} lack neighbors but are not neighbors");
    violation(ViolationKind::Membership, Some(one), text)
}

/// Returns the first problem of a single node after all faults are healed, if there is one.
#[must_use]
pub fn problem_of(world: &World, node: usize, alone: &[usize]) -> Option<Violation> {
    let violation = |kind, text| Violation::new(kind, world.now(), Some(node), text);
    let host = &world.hosts()[node];
    let (live, config) = host.node().zip(config_of(host))?;
    let views = live.views();
    let active = numbers(world, &views.active);
    let passive = numbers(world, &views.passive);
    if let Some(text) = astray(world, live, &active) {
        return Some(violation(ViolationKind::Membership, text));
    }
    if let Some(gone) = passive.iter().find(|peer| alone.contains(peer)) {
        let text = format!("remembers node {gone}, which was removed");
        return Some(violation(ViolationKind::Membership, text));
    }
    let session = active.iter().find_map(|peer| mesh::session(world, node, *peer).err());
    if let Some(text) = session.or_else(|| mesh::surplus(world, node)) {
        return Some(violation(ViolationKind::Connections, text));
    }
    // X-BOT is connected to candidates at any time. Each step checks that these sessions have a
    // deadline.
    let leak = match config.xbot {
        Some(_) => mesh::overdue(world, node),
        None => mesh::leak(world, node, &active),
    };
    leak.map(|text| violation(ViolationKind::Leak, text))
}

fn numbers(world: &World, nodes: &[NodeId]) -> Vec<usize> {
    nodes.iter().filter_map(|node| world.number(*node)).collect()
}

/// The node and its neighbors, if its active view is not full.
fn lacking(world: &World, node: usize) -> Option<(usize, Vec<usize>)> {
    let host = &world.hosts()[node];
    let (live, config) = host.node().zip(config_of(host))?;
    let active = numbers(world, &live.views().active);
    (active.len() < config.active_size).then_some((node, active))
}

/// Describes a neighbor that is dead, has another incarnation, or does not have this node as its
/// neighbor.
fn astray(world: &World, node: &Node, active: &[usize]) -> Option<String> {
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

/// The maximum number of frames that nodes at rest may send within `seconds`. They send for
/// keep-alive and shuffles, and nodes that lack neighbors search for some from time to time. X-BOT
/// also measures candidates and exchanges neighbors.
#[must_use]
pub fn frames_at_rest(world: &World, seconds: u64) -> u64 {
    let walks = world.live().count() as u64 * (seconds / 10 + 1) * 12;
    let short = world.live().filter(|node| {
        let host = &world.hosts()[*node];
        let size = config_of(host).map_or(0, |config| config.active_size);
        host.node().is_some_and(|node| node.neighbors().len() < size)
    });
    // A random walk, and requests to some nodes that decline.
    let searches = short.count() as u64 * (seconds / 20 + 1) * 60;
    let exchanges: u64 = world
        .live()
        .filter_map(|node| config_of(&world.hosts()[node])?.xbot.as_ref())
        // For each candidate a handshake, a round trip, a question and a goodbye, and sometimes a
        // new link.
        .map(|xbot| 20 * xbot.candidates as u64 * (seconds / xbot.interval.as_secs().max(1) + 1))
        .sum();
    mesh::frames_at_rest(world, seconds) + walks + searches + exchanges
}
