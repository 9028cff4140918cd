//! The second part of a run. It heals all faults, brings the cluster to a known state, and checks
//! that the cluster gets there in time and then stays as it is.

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

/// How long the live nodes may take to know each other again. Dead connections are noticed after at
/// most 75 s and dialed again after 30 s, and the gossip takes a few rounds.
const REUNION: Duration = Duration::from_secs(300);
/// How long it may take until all nodes know of removals and leaves.
const PARTING: Duration = Duration::from_secs(180);
/// How long a node is cut off while others leave. Its sessions end, but no removal is forgotten.
const CUT_OFF: Duration = Duration::from_secs(15);
/// How long a join to a live node may take. A failed dial is repeated after at most 30 s.
const JOINING: Duration = Duration::from_secs(60);
/// How long the cluster is watched at rest.
const REST: Duration = Duration::from_secs(60);
/// How often the simulated operator checks the cluster.
const ROUND: Duration = Duration::from_secs(10);

/// Heals the world and reports what does not recover.
pub(super) fn settle(scenario: &Scenario, world: &mut World, (ledger, truth): (&Ledger, &Truth)) {
    let mut stream = Stream::new(scenario.seed, Label::Faults, 1_000);
    world.heal_all();
    world.forget_plans();
    world.calm_applications();
    unaided::reunite(scenario, world);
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
    reunite(world);
    if !world.violations().is_empty() {
        return;
    }
    let groups = remove_some(world, stream);
    // The wait includes connections that died without notice, until keep-alive closes them.
    let good = |world: &World| !severed(world) && mesh::problem(world, &groups).is_none();
    reach(world, PARTING, good);
    if let Some(problem) = mesh::problem(world, &groups) {
        return world.report(problem);
    }
    broadcasts(world);
    rest(world, &groups);
}

/// Whether a live node has a dead connection that it has not noticed yet.
fn severed(world: &World) -> bool {
    let mut links = world.live().flat_map(|node| world.network().links(node));
    links.any(|link| link.severed)
}

/// Advances the time until `good` returns `true`, the time is over, or there is a violation.
fn reach(world: &mut World, within: Duration, good: impl Fn(&World) -> bool) {
    let end = world.now() + within;
    while world.now() < end && world.violations().is_empty() && !good(world) {
        world.run_for(Duration::from_secs(1));
    }
}

/// Restarts most dead nodes. The others will be removed.
fn restart_most(world: &mut World, stream: &mut Stream) {
    for node in 0..world.hosts().len() {
        let returns = !stream.one_in(3);
        let (keep_state, new_address) = (stream.one_in(2), stream.one_in(4));
        let dead = world.hosts()[node].node().is_none();
        if dead && (returns || world.live().next().is_none()) {
            world.restart(node, Restart { keep_state, new_address });
        }
    }
}

/// Joins all live nodes to the first one. This is repeated, as an operator would do it: a node that
/// learns late that it was removed drops its joins.
fn reunite(world: &mut World) {
    let end = world.now() + REUNION;
    let mut good = false;
    while world.now() < end && world.violations().is_empty() {
        good = strangers(world).is_empty() && agreed(world);
        if good {
            break;
        }
        let contact = world.live().next().unwrap_or(0);
        for node in strangers(world) {
            world.join(node, contact);
        }
        world.run_for(ROUND);
    }
    if !good && world.violations().is_empty() {
        let sets: Vec<_> = world.live().map(|node| (node, world.members(node))).collect();
        let text = format!("not reunited {REUNION:?} after healing: {sets:?}");
        let kind = ViolationKind::Membership;
        world.report(Violation::new(kind, world.now(), None, text));
    }
}

/// The live nodes that the first one does not know, that do not know the first one, or that are not
/// connected to it. If two nodes moved at the same time, neither can find the other.
fn strangers(world: &World) -> Vec<usize> {
    let contact = world.live().next().unwrap_or(0);
    let known = world.members(contact);
    let knows = |node: &usize| {
        let mutual = known.contains(node) && world.members(*node).contains(&contact);
        mutual && (*node == contact || world.is_connected(contact, *node))
    };
    world.live().filter(|node| !knows(node)).collect()
}

/// Whether all live nodes know the same members, and all live nodes are among them.
fn agreed(world: &World) -> bool {
    let live: BTreeSet<_> = world.live().collect();
    let mut sets = world.live().map(|node| world.members(node));
    let first = sets.next().unwrap_or_default();
    live.is_subset(&first) && sets.all(|set| set == first)
}

/// Whether all live nodes know the same incarnations of the dead members.
fn agreed_on_the_dead(world: &World) -> bool {
    let live: BTreeSet<_> = world.live().map(|node| world.hosts()[node].name().id()).collect();
    let mut known = world.hosts().iter().filter_map(|host| host.node()).map(|node| {
        let members = node.members().into_iter().map(|it| (it.spec.id(), it.incarnation));
        members.filter(|(node, _)| !live.contains(node)).collect::<Vec<_>>()
    });
    let first = known.next();
    known.all(|dead| Some(dead) == first)
}

/// Waits for the joins in progress. They survive a removal, and would bring removed nodes back.
/// Joins that are left after [`JOINING`] go to addresses at which no node listens. Returns whether
/// none is left.
fn end_joins(world: &mut World) -> bool {
    let ended = |world: &World| {
        let mut live = world.hosts().iter().filter_map(|host| host.node());
        live.all(|node| node.joins().is_empty())
    };
    reach(world, JOINING, ended);
    ended(world)
}

/// Tells each live node to remove each dead one.
fn remove_the_dead(world: &mut World) {
    let live: Vec<_> = world.live().collect();
    let dead = (0..world.hosts().len()).filter(|node| !live.contains(node));
    for dead in dead.collect::<Vec<_>>() {
        let id = world.hosts()[dead].name().id();
        for node in &live {
            world.command(*node, Command::Remove(id));
        }
    }
}

/// Removes the dead nodes, and perhaps lets a node leave and removes another. One of the others may
/// be cut off meanwhile, and must learn of it later. Returns the groups whose nodes must know
/// exactly each other after that.
fn remove_some(world: &mut World, stream: &mut Stream) -> Vec<Vec<usize>> {
    end_joins(world);
    // A removal ends only the stay that the remover knows. A dead node may have begun a later one.
    if !agreed_on_the_dead(world) {
        remove_the_dead(world);
    }
    // In a client-server cluster the first live node is a server.
    let mut together: Vec<_> = world.live().collect();
    let contact = together[0];
    let cut_off = (together.len() > 3 && stream.one_in(2)).then(|| together.pop()).flatten();
    if let Some(node) = cut_off {
        world.partition(&[&[node], &together]);
    }
    for node in world.members(contact) {
        if !together.contains(&node) && cut_off != Some(node) {
            world.remove(contact, node);
        }
    }
    let mut groups = Vec::new();
    for how in 0..2 {
        if together.len() > 2 && stream.one_in(3) {
            let gone = together.remove(1 + stream.below(together.len() - 1));
            match how {
                0 => world.leave(gone),
                _ => world.remove(contact, gone),
            };
            groups.push(vec![gone]);
        }
    }
    if let Some(node) = cut_off {
        world.run_for(CUT_OFF);
        world.heal();
        together.push(node);
    }
    groups.push(together);
    groups
}

/// Checks that a cluster at rest does not change and sends only a few frames.
fn rest(world: &mut World, groups: &[Vec<usize>]) {
    let before = world.frames();
    world.run_for(REST);
    let sent = world.frames() - before;
    let most = mesh::frames_at_rest(world, REST.as_secs());
    if let Some(problem) = mesh::problem(world, groups) {
        world.report(problem);
    } else if sent > most {
        let text = format!("{sent} frames in {REST:?} at rest, at most {most} are needed");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

/// Checks a large cluster: nothing is removed, and only some nodes are asked for their members.
fn settle_large(world: &mut World) {
    let live: Vec<_> = world.live().collect();
    let size = live.len();
    let sample: Vec<_> = live.iter().step_by(1 + size / 10).copied().collect();
    let good = |world: &World| {
        sample.iter().all(|node| {
            world.hosts()[*node].node().is_some_and(|node| node.members().len() >= size)
        })
    };
    reach(world, REUNION, good);
    if !good(world) && world.now() > Instant::ZERO {
        let text = format!("{size} live nodes do not all know each other");
        world.report(Violation::new(ViolationKind::Membership, world.now(), None, text));
    }
}
