//! Recovery of SCAMP's partial views: the overlay is connected again, and the views follow changes
//! of the membership.

use partisan_proto::Duration;

use super::{REST, REUNION, ROUND, remove_the_dead, severed};
use crate::check::{Violation, ViolationKind, mesh, scamp};
use crate::draw::Stream;
use crate::world::World;

/// How long a join may take if the contact can be reached.
const JOINS: Duration = Duration::from_secs(60);

/// Joins all nodes, removes some, and checks that the others notice.
///
/// Two nodes that leave at the same time may have been the only link between the others. SCAMP
/// keeps the overlay connected with high probability, not always. So the simulated operator joins
/// the parts again after the removals too.
pub(super) fn settle(world: &mut World, stream: &mut Stream, broadcasts: impl Fn(&mut World)) {
    for pause in [JOINS, Duration::ZERO] {
        reunite(world, &[]);
        world.run_for(pause);
    }
    let alone = remove_some(world, stream);
    reunite(world, &alone);
    broadcasts(world);
    let before = world.frames();
    world.run_for(REST);
    let sent = world.frames() - before;
    judge(world, &alone);
    let heartbeats = scamp::mean_view(world) * world.live().count() as f64;
    let rounds = REST.as_secs() / 10 + 1;
    // A node that is in no view may subscribe again, and its subscription walks through the
    // overlay.
    let walks = 3_000;
    let most = mesh::frames_at_rest(world, REST.as_secs()) + heartbeats as u64 * rounds + walks;
    if sent > most {
        let text = format!("{sent} frames in {REST:?} at rest, at most {most} are needed");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

/// Joins the parts of the overlay to each other, and removes the dead nodes from all views. This is
/// repeated, as an operator would do it.
fn reunite(world: &mut World, alone: &[usize]) {
    let end = world.now() + REUNION;
    let good = |world: &World| !severed(world) && scamp::problem(world, alone).is_none();
    while world.now() < end && world.violations().is_empty() && !good(world) {
        let parts = scamp::parts(world);
        let mut together =
            parts.iter().filter_map(|part| part.iter().find(|node| !alone.contains(node)));
        let contact = together.next();
        for node in together {
            world.join(*node, *contact.unwrap_or(node));
        }
        remove_the_dead(world);
        world.run_for(ROUND);
    }
    judge(world, alone);
}

/// Reports a problem that lasts for some seconds. A single check may fail because a node is just
/// dialing a lost peer.
fn judge(world: &mut World, alone: &[usize]) {
    for _ in 0..3 {
        if scamp::problem(world, alone).is_some() && world.violations().is_empty() {
            world.run_for(Duration::from_secs(3));
        }
    }
    if world.violations().is_empty()
        && let Some(problem) = scamp::problem(world, alone)
    {
        world.report(problem);
    }
}

/// Perhaps lets a node leave, and perhaps lets a node remove another that it knows. Returns the
/// nodes that are alone after that.
fn remove_some(world: &mut World, stream: &mut Stream) -> Vec<usize> {
    let mut alone = Vec::new();
    let live: Vec<_> = world.live().collect();
    if live.len() > 3 && stream.one_in(2) {
        let node = live[stream.below(live.len())];
        world.leave(node);
        alone.push(node);
    }
    if live.len() > 3 && stream.one_in(2) {
        let by = live[stream.below(live.len())];
        let other = world.members(by).into_iter().find(|other| *other != by);
        if let Some(other) = other.filter(|other| !alone.contains(other) && !alone.contains(&by)) {
            world.remove(by, other);
            alone.push(other);
        }
    }
    alone
}
