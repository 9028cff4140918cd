//! Recovery of a custom overlay: it is connected again, and passes its own check.

use partisan_proto::Duration;

use super::{REST, REUNION, ROUND, end_joins, reach, remove_the_dead, severed};
use crate::check::{Violation, ViolationKind, broadcast};
use crate::draw::Stream;
use crate::run::CustomOverlay;
use crate::world::World;

/// How long the nodes have to recover by themselves. After that the simulated operator helps, since
/// parts may be clusters that never met.
const BY_THEMSELVES: Duration = Duration::from_secs(120);

/// Waits for one sound overlay, perhaps lets a node leave, and checks that the overlay stays sound.
pub(super) fn settle(
    world: &mut World,
    stream: &mut Stream,
    overlay: CustomOverlay,
    broadcasts: impl Fn(&mut World),
) {
    recover(world, overlay, None);
    let live: Vec<usize> = world.live().collect();
    // A join that is still under way could bring the node back.
    let may_leave = end_joins(world) && live.len() > 3;
    let alone = (may_leave && stream.one_in(2)).then(|| live[stream.below(live.len())]);
    if let Some(node) = alone {
        world.leave(node);
    }
    recover(world, overlay, alone);
    broadcasts(world);
    world.run_for(REST);
    // A single check may fail because a node is just dialing another.
    reach(world, ROUND, |world| problem(world, overlay, alone).is_none());
    judge(world, overlay, alone);
}

fn recover(world: &mut World, overlay: CustomOverlay, alone: Option<usize>) {
    let good = |world: &World| !severed(world) && problem(world, overlay, alone).is_none();
    reach(world, BY_THEMSELVES, good);
    let end = world.now() + REUNION;
    while world.now() < end && world.violations().is_empty() && !good(world) {
        if let [first, others @ ..] = &parts(world, alone)[..] {
            others.iter().for_each(|part| _ = world.join(part[0], first[0]));
        }
        remove_the_dead(world);
        reach(world, ROUND, good);
    }
    judge(world, overlay, alone);
}

fn judge(world: &mut World, overlay: CustomOverlay, alone: Option<usize>) {
    if let Some(problem) = problem(world, overlay, alone).filter(|_| world.violations().is_empty())
    {
        world.report(problem);
    }
}

/// The connected parts of the overlay, but for the one of the node that has left.
fn parts(world: &World, alone: Option<usize>) -> Vec<Vec<usize>> {
    let mut parts = broadcast::components(world);
    parts.retain(|part| part != alone.as_slice());
    parts
}

fn problem(world: &World, overlay: CustomOverlay, alone: Option<usize>) -> Option<Violation> {
    let violation = |kind, text| Violation::new(kind, world.now(), None, text);
    let together: Vec<usize> = world.live().filter(|node| Some(*node) != alone).collect();
    let parts = parts(world, alone);
    if parts != std::slice::from_ref(&together) {
        let text = format!("the parts are {parts:?} instead of {together:?}");
        return Some(violation(ViolationKind::Membership, text));
    }
    let check = |cluster: &[usize]| {
        let nodes = cluster.iter().filter_map(|node| world.hosts()[*node].node());
        (overlay.check)(&nodes.collect::<Vec<_>>()).err()
    };
    let text = check(&together).or_else(|| check(&[alone?]))?;
    Some(violation(ViolationKind::Views, text))
}
