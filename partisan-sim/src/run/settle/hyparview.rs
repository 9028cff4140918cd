//! Recovery of HyParView: the overlay is connected again, every node has neighbors, and removed
//! nodes are forgotten.

use std::cell::Cell;

use partisan_proto::Duration;

use super::{LARGE, PARTING, REST, REUNION, ROUND, severed};
use crate::check::{Violation, ViolationKind, hyparview};
use crate::draw::Stream;
use crate::world::World;

/// How long parts with several nodes have to find each other by themselves. After that the
/// simulated operator joins them, since they may be clusters that never met.
const BY_THEMSELVES: Duration = Duration::from_secs(120);
/// How many checks, one second apart, may fail before a problem is reported.
const MOMENTS: u32 = 35;

/// Joins all nodes, removes some, and checks that the others notice.
pub(super) fn settle(world: &mut World, stream: &mut Stream, broadcasts: impl Fn(&mut World)) {
    reunite(world);
    super::end_joins(world);
    let alone = remove_some(world, stream);
    let large = world.live().count() > LARGE;
    // The node with the last problem is checked first. In a large cluster, checking all nodes for
    // each simulated second would take too long.
    let witness = Cell::new(None);
    let good = |world: &World| {
        let still = |node| hyparview::problem_of(world, node, &alone).is_some();
        if !large && severed(world) || witness.get().is_some_and(still) {
            return false;
        }
        let problem = hyparview::problem(world, &alone);
        witness.set(problem.as_ref().and_then(|problem| problem.node));
        problem.is_none()
    };
    super::reach(world, PARTING + REUNION, good);
    judge(world, &alone);
    broadcasts(world);
    let before = world.frames();
    world.run_for(REST);
    let sent = world.frames() - before;
    judge(world, &alone);
    let most = hyparview::frames_at_rest(world, REST.as_secs());
    if sent > most && world.violations().is_empty() {
        let text = format!("{sent} frames in {REST:?} at rest, at most {most} are needed");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

/// Joins single nodes to the largest part, as an operator would do it, and later also parts that
/// have not found each other.
fn reunite(world: &mut World) {
    let begin = world.now();
    let end = world.now() + REUNION;
    let good = |world: &World| !severed(world) && hyparview::problem(world, &[]).is_none();
    while world.now() < end && world.violations().is_empty() && !good(world) {
        let parts = hyparview::parts(world);
        let late = world.now() >= begin + BY_THEMSELVES;
        let largest = parts.iter().max_by_key(|part| part.len()).cloned().unwrap_or_default();
        let contact = largest.first().copied().unwrap_or(0);
        for part in parts.iter().filter(|part| !part.contains(&contact)) {
            if let Some(node) = part.first().filter(|_| late || part.len() == 1) {
                world.join(*node, contact);
            }
        }
        world.run_for(ROUND);
    }
    judge(world, &[]);
}

/// Reports a problem that lasts. A single check may fail because a node is just being asked to
/// become a neighbor.
fn judge(world: &mut World, alone: &[usize]) {
    for _ in 0..MOMENTS {
        if !world.violations().is_empty() || hyparview::problem(world, alone).is_none() {
            return;
        }
        world.run_for(Duration::from_secs(1));
    }
    if world.violations().is_empty()
        && let Some(problem) = hyparview::problem(world, alone)
    {
        world.report(problem);
    }
}

/// Perhaps lets a node leave, and perhaps removes one from another node, which need not know it.
/// Returns the nodes that are alone after that.
fn remove_some(world: &mut World, stream: &mut Stream) -> Vec<usize> {
    let mut together: Vec<usize> = world.live().collect();
    let mut alone = Vec::new();
    for leaves in [true, false] {
        if together.len() > 3 && stream.one_in(2) {
            let gone = together.remove(stream.below(together.len()));
            // After an unsuccessful join a removed node would try the contacts of its earlier joins
            // again.
            let joins = world.hosts()[gone].node().is_some_and(|node| !node.joins().is_empty());
            match leaves || joins {
                true => world.leave(gone),
                false => world.remove(together[stream.below(together.len())], gone),
            };
            alone.push(gone);
        }
    }
    alone
}
