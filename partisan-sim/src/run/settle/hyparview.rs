//! Recovery of HyParView: the overlay reconnects, every node has neighbors, and removed nodes
//! disappear from all views.

use std::cell::Cell;

use partisan_proto::Duration;

use super::{
    IDLE_PERIOD, LARGE, OPERATOR_INTERVAL, RECOVERY_TIMEOUT, REMOVAL_TIMEOUT,
    has_half_open_connection,
};
use crate::check::{Violation, ViolationKind, hyparview};
use crate::draw::Stream;
use crate::world::World;

/// How long components with several nodes have to reconnect unaided. After that the simulated
/// operator joins them, because they may be clusters that were never in contact.
const UNAIDED_TIMEOUT: Duration = Duration::from_secs(120);
/// How many checks, one second apart, may fail before a problem is reported.
const MAX_ATTEMPTS: u32 = 35;

/// Checks that a HyParView overlay recovers after all faults are healed:
///
/// 1. A simulated operator joins the disconnected components.
/// 2. Up to two nodes leave or are removed, and all views must converge without them.
/// 3. `broadcasts` runs the broadcast checks.
/// 4. The idle cluster must stay converged and send only background traffic.
pub(super) fn settle(world: &mut World, stream: &mut Stream, broadcasts: impl Fn(&mut World)) {
    rejoin(world);
    super::wait_for_joins(world);
    let departed = remove_some(world, stream);

    let is_large = world.live().count() > LARGE;
    // The node with the last problem is checked first. In a large cluster, checking all nodes for
    // each simulated second would take too long.
    let last_failed = Cell::new(None);
    let is_converged = |world: &World| {
        let has_problem = |node| hyparview::problem_of(world, node, &departed).is_some();
        if (!is_large && has_half_open_connection(world))
            || last_failed.get().is_some_and(has_problem)
        {
            return false;
        }
        let problem = hyparview::problem(world, &departed);
        last_failed.set(problem.as_ref().and_then(|problem| problem.node));
        problem.is_none()
    };
    super::wait_until(world, REMOVAL_TIMEOUT + RECOVERY_TIMEOUT, is_converged);
    report_violations(world, &departed);

    broadcasts(world);

    let before = world.frames();
    world.run_for(IDLE_PERIOD);
    let sent = world.frames() - before;
    report_violations(world, &departed);
    let max = hyparview::frames_at_rest(world, IDLE_PERIOD.as_secs());
    if sent > max && world.violations().is_empty() {
        let text =
            format!("idle cluster sent {sent} frames in {IDLE_PERIOD:?}; the limit is {max}");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

/// Acts as an operator: joins isolated nodes to the largest component, and after
/// [`UNAIDED_TIMEOUT`] also the larger components that are still disconnected.
fn rejoin(world: &mut World) {
    let begin = world.now();
    let end = world.now() + RECOVERY_TIMEOUT;
    let departed = [];
    let is_converged = |world: &World| {
        !has_half_open_connection(world) && hyparview::problem(world, &departed).is_none()
    };

    while world.now() < end && world.violations().is_empty() && !is_converged(world) {
        let components = hyparview::parts(world);
        let is_overdue = world.now() >= begin + UNAIDED_TIMEOUT;
        let largest =
            components.iter().max_by_key(|component| component.len()).cloned().unwrap_or_default();
        let contact = largest.first().copied().unwrap_or(0);
        for component in components.iter().filter(|component| !component.contains(&contact)) {
            if let Some(node) = component.first().filter(|_| is_overdue || component.len() == 1) {
                world.join(*node, contact);
            }
        }
        world.run_for(OPERATOR_INTERVAL);
    }

    report_violations(world, &departed);
}

/// Reports a violation only if it persists, because a single check can race with a neighbor request
/// in flight.
fn report_violations(world: &mut World, departed: &[usize]) {
    for _ in 0..MAX_ATTEMPTS {
        if !world.violations().is_empty() || hyparview::problem(world, departed).is_none() {
            return;
        }
        world.run_for(Duration::from_secs(1));
    }
    if world.violations().is_empty()
        && let Some(problem) = hyparview::problem(world, departed)
    {
        world.report(problem);
    }
}

/// At random, lets one node leave and has another removed by a node that need not be its neighbor.
/// Returns the nodes that are isolated afterward.
fn remove_some(world: &mut World, stream: &mut Stream) -> Vec<usize> {
    let mut cluster_nodes: Vec<usize> = world.live().collect();
    let mut departed = Vec::new();
    for leaves in [true, false] {
        if cluster_nodes.len() > 3 && stream.one_in(2) {
            let gone = cluster_nodes.remove(stream.below(cluster_nodes.len()));
            // A node with an unfinished join leaves instead, because after a removal it would retry
            // the contacts of its earlier joins.
            let is_joining =
                world.hosts()[gone].node().is_some_and(|node| !node.joins().is_empty());
            match leaves || is_joining {
                true => world.leave(gone),
                false => world.remove(cluster_nodes[stream.below(cluster_nodes.len())], gone),
            };
            departed.push(gone);
        }
    }
    departed
}
