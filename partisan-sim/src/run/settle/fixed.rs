//! Recovery with static lists: every listed link comes up, and no other.

use super::{PARTING, REST, REUNION, ROUND, reach, severed};
use crate::check::{Violation, ViolationKind, fixed, mesh};
use crate::draw::Stream;
use crate::world::World;

/// Brings the links up, changes some lists, and checks that the links follow.
pub(super) fn settle(world: &mut World, stream: &mut Stream, broadcasts: impl Fn(&mut World)) {
    let good = |world: &World| !severed(world) && fixed::problem(world).is_none();
    forget_the_dead(world);
    let end = world.now() + REUNION;
    while world.now() < end && world.violations().is_empty() && !good(world) {
        update_addresses(world);
        world.run_for(ROUND);
    }
    judge(world);
    change_lists(world, stream);
    reach(world, PARTING, good);
    judge(world);
    broadcasts(world);
    let before = world.frames();
    world.run_for(REST);
    judge(world);
    let sent = world.frames() - before;
    let most = mesh::frames_at_rest(world, REST.as_secs());
    if sent > most {
        let text = format!("{sent} frames in {REST:?} at rest, at most {most} are needed");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

fn judge(world: &mut World) {
    if world.violations().is_empty()
        && let Some(problem) = fixed::problem(world)
    {
        world.report(problem);
    }
}

/// Removes the dead nodes from all lists, so that no node keeps dialing them.
fn forget_the_dead(world: &mut World) {
    let live: Vec<_> = world.live().collect();
    for node in &live {
        for peer in world.members(*node) {
            if !live.contains(&peer) {
                world.remove(*node, peer);
            }
        }
    }
}

/// Tells nodes the current addresses of peers that they are not connected to, as an operator would
/// do it.
fn update_addresses(world: &mut World) {
    let live: Vec<_> = world.live().collect();
    for node in live {
        for peer in world.members(node) {
            if peer != node && !world.is_connected(node, peer) {
                world.join(node, peer);
            }
        }
    }
}

/// Perhaps lets a node leave, and perhaps removes a peer from the list of another node. A node that
/// advertises no address takes no part in this, since only it can dial.
fn change_lists(world: &mut World, stream: &mut Stream) {
    let live: Vec<_> = world.live().filter(|node| world.tells_address(*node)).collect();
    if live.is_empty() {
        return;
    }
    if stream.one_in(3) {
        world.leave(live[stream.below(live.len())]);
    }
    if stream.one_in(2) {
        let node = live[stream.below(live.len())];
        if let Some(peer) = world.members(node).into_iter().find(|peer| *peer != node) {
            world.remove(node, peer);
        }
    }
}
