//! The recovery phase of a run, which checks liveness.
//!
//! It heals all faults and restarts most crashed nodes. A simulated operator then rejoins the nodes
//! and removes some. The cluster must converge within a timeout, and then stay quiescent: no more
//! changes, and only background traffic. Each manager has its own module, except the full mesh,
//! which is handled here. Further modules check broadcasts, relaying, backpressure and processes.

mod broadcasts;
mod custom;
mod fixed;
mod hyparview;
mod messages;
mod processes;
mod receivers;
mod scamp;
mod star;
mod unaided;

use std::collections::BTreeSet;

use partisan_proto::config::ManagerConfig;
use partisan_proto::{Command, Duration, Instant};

use super::{LARGE, Scenario};
use crate::check::broadcast::Ledger;
use crate::check::processes::Truth;
use crate::check::{Violation, ViolationKind, mesh};
use crate::draw::{Label, Stream};
use crate::run::fault::FaultClass;
use crate::run::workload::Load;
use crate::world::{Restart, World};

/// How long membership may take to converge after healing. Dead connections are detected within
/// 75 s and redialed after 30 s, and gossip takes a few rounds.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// How long removals and leaves may take to reach all nodes.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a node is partitioned away: its sessions close, but no tombstone expires.
const PARTITION_DURATION: Duration = Duration::from_secs(15);
/// How long a join to a live node may take. A failed dial is repeated after at most 30 s.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the quiescent cluster is observed.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// How often the simulated operator checks the cluster.
const OPERATOR_INTERVAL: Duration = Duration::from_secs(10);

/// Heals all faults and reports whatever does not recover.
pub(super) fn settle(scenario: &Scenario, world: &mut World, (ledger, truth): (&Ledger, &Truth)) {
    let mut stream = Stream::new(scenario.seed, Label::Faults, 1_000);
    world.heal_all();
    world.forget_plans();
    world.calm_applications();
    wait_for_leaves(world);
    unaided::rejoin(scenario, world);
    restart_most(world, &mut stream);
    if scenario.overlay.is_none() && scenario.manager.is_full_mesh() && scenario.nodes > LARGE {
        return settle_large(world);
    }

    let broadcasts = |world: &mut World| {
        // A broadcast does not cross an injected partition.
        messages::end_partitions(world);
        broadcasts::settle(scenario, world, ledger);
        if world.violations().is_empty() {
            world.settle_application();
        }
    };
    match (scenario.overlay, &scenario.manager) {
        (Some(overlay), _) => custom::settle(world, &mut stream, overlay, broadcasts),
        (_, ManagerConfig::Static(_)) => fixed::settle(world, &mut stream, broadcasts),
        (_, ManagerConfig::HyParView(_)) => hyparview::settle(world, &mut stream, broadcasts),
        (_, ManagerConfig::ClientServer(star)) => {
            star::settle(world, &mut stream, star, broadcasts);
        }
        (_, manager) if manager.is_full_mesh() => settle_mesh(world, &mut stream, broadcasts),
        _ => scamp::settle(world, &mut stream, broadcasts),
    }

    if world.violations().is_empty() && scenario.nodes <= LARGE {
        messages::settle(world, &mut stream);
    }
    if world.violations().is_empty() && scenario.faults.contains(&FaultClass::Receiver) {
        receivers::settle(world);
    }
    if world.violations().is_empty() && scenario.load == Load::Processes {
        processes::settle(world, &mut stream, truth);
    }
}

/// Checks a cluster with the full-mesh strategy.
fn settle_mesh(world: &mut World, stream: &mut Stream, broadcasts: impl Fn(&mut World)) {
    rejoin(world);
    if !world.violations().is_empty() {
        return;
    }
    let groups = remove_some(world, stream);
    // Also wait for keep-alive to close the half-open connections.
    let is_converged =
        |world: &World| !has_half_open_connection(world) && mesh::problem(world, &groups).is_none();
    wait_until(world, REMOVAL_TIMEOUT, is_converged);
    if let Some(problem) = mesh::problem(world, &groups) {
        return world.report(problem);
    }
    broadcasts(world);
    check_idle(world, &groups);
}

/// Whether a live node has a dead connection that it has not noticed yet.
fn has_half_open_connection(world: &World) -> bool {
    let mut links = world.live().flat_map(|node| world.network().links(node));
    links.any(|link| link.severed)
}

/// Advances the time until `is_converged` holds, `within` has passed, or there is a violation.
fn wait_until(world: &mut World, within: Duration, is_converged: impl Fn(&World) -> bool) {
    let end = world.now() + within;
    while world.now() < end && world.violations().is_empty() && !is_converged(world) {
        world.run_for(Duration::from_secs(1));
    }
}

/// Restarts most dead nodes. The others will be removed.
fn restart_most(world: &mut World, stream: &mut Stream) {
    for node in 0..world.hosts().len() {
        let should_restart = !stream.one_in(3);
        let keep_state = stream.one_in(2);
        let new_address = stream.one_in(4);
        let is_dead = world.hosts()[node].node().is_none();
        // At least one node must be alive.
        if is_dead && (should_restart || world.live().next().is_none()) {
            world.restart(node, Restart { keep_state, new_address });
        }
    }
}

/// Acts as an operator: joins all live nodes to the first one. It retries, because a node that
/// learns late of its own removal cancels its joins.
fn rejoin(world: &mut World) {
    let end = world.now() + RECOVERY_TIMEOUT;
    let mut is_converged = false;
    while world.now() < end && world.violations().is_empty() {
        is_converged = unjoined_nodes(world).is_empty() && has_agreed_members(world);
        if is_converged {
            break;
        }
        let contact = world.live().next().unwrap_or(0);
        for node in unjoined_nodes(world) {
            world.join(node, contact);
        }
        world.run_for(OPERATOR_INTERVAL);
    }

    if !is_converged && world.violations().is_empty() {
        let sets: Vec<_> = world.live().map(|node| (node, world.members(node))).collect();
        let text =
            format!("membership has not converged {RECOVERY_TIMEOUT:?} after healing: {sets:?}");
        let kind = ViolationKind::Membership;
        world.report(Violation::new(kind, world.now(), None, text));
    }
}

/// The live nodes that are not fully joined to the first one: either is missing from the other's
/// member list, or they are not connected. This happens if both changed their addresses at once.
fn unjoined_nodes(world: &World) -> Vec<usize> {
    let contact = world.live().next().unwrap_or(0);
    let members = world.members(contact);
    let is_joined = |node: &usize| {
        let mutual = members.contains(node) && world.members(*node).contains(&contact);
        mutual && (*node == contact || world.is_connected(contact, *node))
    };
    world.live().filter(|node| !is_joined(node)).collect()
}

/// Whether all live nodes have the same member list, and it includes all of them.
fn has_agreed_members(world: &World) -> bool {
    let live: BTreeSet<_> = world.live().collect();
    let mut sets = world.live().map(|node| world.members(node));
    let first = sets.next().unwrap_or_default();
    live.is_subset(&first) && sets.all(|set| set == first)
}

/// Whether all live nodes list the same incarnations of the dead members.
fn has_agreed_dead_members(world: &World) -> bool {
    let live: BTreeSet<_> = world.live().map(|node| world.hosts()[node].name().id()).collect();
    let mut known = world.hosts().iter().filter_map(|host| host.node()).map(|node| {
        let members = node.members().into_iter().map(|it| (it.spec.id(), it.incarnation));
        members.filter(|(node, _)| !live.contains(node)).collect::<Vec<_>>()
    });
    let first = known.next();
    known.all(|dead| Some(dead) == first)
}

/// Waits for the joins in progress, because they survive a removal and would bring removed nodes
/// back. Returns whether all completed. Any that remain after [`JOIN_TIMEOUT`] target addresses at
/// which no node listens.
fn wait_for_joins(world: &mut World) -> bool {
    let has_no_joins = |world: &World| {
        let mut live = world.hosts().iter().filter_map(|host| host.node());
        live.all(|node| node.joins().is_empty())
    };
    wait_until(world, JOIN_TIMEOUT, has_no_joins);
    has_no_joins(world)
}

/// Waits for the workload's leaves in progress. During its handover, a leaving node looks like a
/// member, so the operator would not rejoin it.
fn wait_for_leaves(world: &mut World) {
    let leaving =
        |world: &World| world.hosts().iter().position(|host| !host.env.pending_leaves.is_empty());
    wait_until(world, REMOVAL_TIMEOUT, |world| leaving(world).is_none());
    if let Some(node) = leaving(world).filter(|_| world.violations().is_empty()) {
        let text = format!("a leave has no reply {REMOVAL_TIMEOUT:?} after healing");
        world.report(Violation::new(ViolationKind::Unanswered, world.now(), Some(node), text));
    }
}

/// Makes every live node remove every dead one.
fn remove_dead_nodes(world: &mut World) {
    let live: Vec<_> = world.live().collect();
    let dead = (0..world.hosts().len()).filter(|node| !live.contains(node));
    for dead in dead.collect::<Vec<_>>() {
        let id = world.hosts()[dead].name().id();
        for node in &live {
            world.command(*node, Command::Remove(id));
        }
    }
}

/// Removes the dead nodes and, at random, lets one node leave and removes another. A third may be
/// partitioned away meanwhile, and must catch up later. Returns the expected clusters.
fn remove_some(world: &mut World, stream: &mut Stream) -> Vec<Vec<usize>> {
    wait_for_joins(world);
    // A removal covers only the incarnation that the remover knows of. Other nodes may list a later
    // incarnation of a dead node, and then each must remove it.
    if !has_agreed_dead_members(world) {
        remove_dead_nodes(world);
    }

    // In a client-server cluster the first live node is a server.
    let mut cluster_nodes: Vec<_> = world.live().collect();
    let contact = cluster_nodes[0];
    let has_partition = cluster_nodes.len() > 3 && stream.one_in(2);
    let cut_off = if has_partition { cluster_nodes.pop() } else { None };
    if let Some(node) = cut_off {
        world.partition(&[&[node], &cluster_nodes]);
    }

    // The contact removes its dead members.
    for node in world.members(contact) {
        if !cluster_nodes.contains(&node) && cut_off != Some(node) {
            world.remove(contact, node);
        }
    }

    // A live node that leaves or is removed becomes a cluster of its own.
    let mut groups = Vec::new();
    for leaves in [true, false] {
        if cluster_nodes.len() > 2 && stream.one_in(3) {
            // Index 0 is skipped, because the contact must stay in the cluster.
            let gone = cluster_nodes.remove(1 + stream.below(cluster_nodes.len() - 1));
            match leaves {
                true => world.leave(gone),
                false => world.remove(contact, gone),
            };
            groups.push(vec![gone]);
        }
    }

    if let Some(node) = cut_off {
        world.run_for(PARTITION_DURATION);
        world.heal();
        cluster_nodes.push(node);
    }
    groups.push(cluster_nodes);
    groups
}

/// Checks that a quiescent cluster stays converged and sends only background traffic.
fn check_idle(world: &mut World, groups: &[Vec<usize>]) {
    let before = world.frames();
    world.run_for(IDLE_PERIOD);
    let sent = world.frames() - before;
    let max = mesh::frames_at_rest(world, IDLE_PERIOD.as_secs());
    if let Some(problem) = mesh::problem(world, groups) {
        world.report(problem);
    } else if sent > max {
        let text =
            format!("idle cluster sent {sent} frames in {IDLE_PERIOD:?}; the limit is {max}");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

/// Checks a large cluster cheaply: it removes nothing, and samples the member lists.
fn settle_large(world: &mut World) {
    let live: Vec<_> = world.live().collect();
    let size = live.len();
    let sample: Vec<_> = live.iter().step_by(1 + size / 10).copied().collect();
    let is_converged = |world: &World| {
        sample.iter().all(|node| {
            world.hosts()[*node].node().is_some_and(|node| node.members().len() >= size)
        })
    };

    wait_until(world, RECOVERY_TIMEOUT, is_converged);
    if !is_converged(world) && world.now() > Instant::ZERO {
        let text = format!("{size} live nodes have not converged on one member list");
        world.report(Violation::new(ViolationKind::Membership, world.now(), None, text));
    }
}
