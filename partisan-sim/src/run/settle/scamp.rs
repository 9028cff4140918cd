//! Recovery of SCAMP's partial views: the overlay is connected again, and the views follow changes
//! of the membership.

use partisan_proto::{Duration, Node};

use super::{
    IDLE_PERIOD, OPERATOR_INTERVAL, RECOVERY_TIMEOUT, has_half_open_connection, remove_dead_nodes,
};
use crate::check::{Violation, ViolationKind, mesh, scamp};
use crate::draw::Stream;
use crate::world::World;

/// How long a join may take if the contact can be reached.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Reconnects all nodes, removes some, and checks that the views converge.
///
/// Two nodes that leave at the same time may have been the only link between the others. SCAMP
/// keeps the overlay connected with high probability, not always. So the simulated operator joins
/// the components again after the removals too.
pub(super) fn settle(world: &mut World, stream: &mut Stream, broadcasts: impl Fn(&mut World)) {
    // Rejoin a second time after the pending joins have had time to complete.
    let departed = [];
    for delay in [JOIN_TIMEOUT, Duration::ZERO] {
        rejoin(world, &departed);
        world.run_for(delay);
    }

    let departed = remove_some(world, stream);
    rejoin(world, &departed);
    let outdated = outdated_nodes(world);
    broadcasts(world);

    // An idle cluster must stay converged, and send only background traffic.
    let before = world.frames();
    world.run_for(IDLE_PERIOD);
    let sent = world.frames() - before;
    rejoin_outdated(world, &outdated, &departed);
    report_violations(world, &departed);

    let heartbeats = scamp::mean_view(world) * world.live().count() as f64;
    let rounds = IDLE_PERIOD.as_secs() / 10 + 1;
    // A node that is in no view may subscribe again, and its subscription walks through the
    // overlay.
    let walks = 3_000;
    let max =
        mesh::frames_at_rest(world, IDLE_PERIOD.as_secs()) + heartbeats as u64 * rounds + walks;
    if sent > max {
        let text =
            format!("idle cluster sent {sent} frames in {IDLE_PERIOD:?}; the limit is {max}");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

/// The nodes that started from stored state with a smaller incarnation than an earlier run had.
/// Such a node obeys a removal of that run, and needs an operator to join it again. Under SCAMP only
/// a few nodes know of a removal, so it may meet one at any time.
fn outdated_nodes(world: &World) -> Vec<usize> {
    let is_outdated = |node: &usize| {
        let host = &world.hosts()[*node];
        let is_behind = |node: &Node| node.instance().incarnation < host.env.max_birth;
        host.env.has_stored_birth && host.node().is_some_and(is_behind)
    };
    world.live().filter(is_outdated).collect()
}

/// Rejoins the nodes that have obeyed an old removal. Such a node may have been the only link
/// between others, so this repairs the whole overlay.
fn rejoin_outdated(world: &mut World, outdated: &[usize], departed: &[usize]) {
    if outdated.iter().any(|node| has_obeyed_old_removal(world, *node)) {
        rejoin(world, departed);
    }
}

/// Whether a node that was outdated has learned of its earlier run, and has left the overlay.
fn has_obeyed_old_removal(world: &World, node: usize) -> bool {
    !outdated_nodes(world).contains(&node)
        && scamp::parts(world).iter().any(|component| component.iter().eq([&node]))
}

/// Acts as an operator: repeatedly joins the overlay's components to each other, and removes the
/// dead nodes from all views.
fn rejoin(world: &mut World, departed: &[usize]) {
    let end = world.now() + RECOVERY_TIMEOUT;
    let is_converged = |world: &World| {
        !has_half_open_connection(world) && scamp::problem(world, departed).is_none()
    };
    while world.now() < end && world.violations().is_empty() && !is_converged(world) {
        let parts = scamp::parts(world);
        // Take one remaining node from each component, and join the others to the first.
        let mut cluster_nodes = parts
            .iter()
            .filter_map(|component| component.iter().find(|node| !departed.contains(node)));
        let contact = cluster_nodes.next();
        for node in cluster_nodes {
            world.join(*node, *contact.unwrap_or(node));
        }
        remove_dead_nodes(world);
        world.run_for(OPERATOR_INTERVAL);
    }
    report_violations(world, departed);
}

/// Reports a violation only if it persists for some seconds, because a single check can race with
/// the redial of a lost peer.
fn report_violations(world: &mut World, departed: &[usize]) {
    for _ in 0..3 {
        if scamp::problem(world, departed).is_some() && world.violations().is_empty() {
            world.run_for(Duration::from_secs(3));
        }
    }
    if world.violations().is_empty()
        && let Some(problem) = scamp::problem(world, departed)
    {
        world.report(problem);
    }
}

/// At random, lets one node leave and has a node remove one of its members. Returns the nodes that
/// are isolated afterward.
fn remove_some(world: &mut World, stream: &mut Stream) -> Vec<usize> {
    let mut departed = Vec::new();
    let live: Vec<_> = world.live().collect();

    if live.len() > 3 && stream.one_in(2) {
        let node = live[stream.below(live.len())];
        world.leave(node);
        departed.push(node);
    }

    if live.len() > 3 && stream.one_in(2) {
        let by = live[stream.below(live.len())];
        let other = world.members(by).into_iter().find(|other| *other != by);
        if let Some(other) =
            other.filter(|other| !departed.contains(other) && !departed.contains(&by))
        {
            world.remove(by, other);
            departed.push(other);
        }
    }
    departed
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use partisan_proto::Config;

    use super::*;
    use crate::{Restart, WorldOptions};

    /// Nodes 0 and 1 form a cluster, and node 2 is alone. One node has started from stored state that
    /// is older than an earlier run. Returns whether the split is reported.
    fn is_split_reported(restarted: usize, has_caught_up: bool) -> bool {
        let manager = r#"{"pluggable": {"strategy": {"scamp-v2": {}}}}"#;
        let config =
            Config { manager: serde_json::from_str(manager).unwrap(), ..Config::default() };
        let mut world = World::new(WorldOptions { config: Arc::new(config), ..Default::default() });
        world.add_nodes(3);
        let restart = |world: &mut World, keep_state| {
            world.run_for(JOIN_TIMEOUT);
            world.crash(restarted);
            world.restart(restarted, Restart { keep_state, new_address: false });
        };

        let ahead = true;
        world.turn_clock(restarted, !ahead, 60 * JOIN_TIMEOUT);
        restart(&mut world, false);
        assert!(outdated_nodes(&world).is_empty(), "a start without state is not excused");
        restart(&mut world, true);
        let outdated = outdated_nodes(&world);
        assert_eq!(outdated, [restarted]);
        if has_caught_up {
            world.turn_clock(restarted, ahead, 60 * JOIN_TIMEOUT);
            restart(&mut world, false);
        }

        world.join(1, 0);
        world.run_for(JOIN_TIMEOUT);
        rejoin_outdated(&mut world, &outdated, &[]);
        report_violations(&mut world, &[]);
        !world.violations().is_empty()
    }

    #[test]
    fn only_an_outdated_node_that_has_caught_up_and_is_alone_excuses_a_split() {
        assert!(!is_split_reported(2, true));
        assert!(is_split_reported(2, false), "it has not learned of its earlier run");
        assert!(is_split_reported(1, true), "another node is alone");
    }
}
