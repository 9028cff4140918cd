//! Recovery with static lists: every listed link comes up, and no other.

use super::{
    IDLE_PERIOD, OPERATOR_INTERVAL, RECOVERY_TIMEOUT, REMOVAL_TIMEOUT, has_half_open_connection,
    wait_until,
};
use crate::check::{Violation, ViolationKind, fixed, mesh};
use crate::draw::Stream;
use crate::world::World;

/// Brings the links up, changes some lists, and checks that the links follow.
pub(super) fn settle(world: &mut World, stream: &mut Stream, broadcasts: impl Fn(&mut World)) {
    let is_converged =
        |world: &World| !has_half_open_connection(world) && fixed::problem(world).is_none();
    remove_dead_nodes(world);
    let end = world.now() + RECOVERY_TIMEOUT;
    while world.now() < end && world.violations().is_empty() && !is_converged(world) {
        update_addresses(world);
        world.run_for(OPERATOR_INTERVAL);
    }
    report_violations(world);

    change_lists(world, stream);
    wait_until(world, REMOVAL_TIMEOUT, is_converged);
    report_violations(world);
    broadcasts(world);

    // An idle cluster must stay converged, and send only background traffic.
    let before = world.frames();
    world.run_for(IDLE_PERIOD);
    report_violations(world);
    let sent = world.frames() - before;
    let max = mesh::frames_at_rest(world, IDLE_PERIOD.as_secs());
    if sent > max {
        let text =
            format!("idle cluster sent {sent} frames in {IDLE_PERIOD:?}; the limit is {max}");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

fn report_violations(world: &mut World) {
    if world.violations().is_empty()
        && let Some(problem) = fixed::problem(world)
    {
        world.report(problem);
    }
}

/// Removes the dead nodes from all lists, so that no node keeps dialing them.
fn remove_dead_nodes(world: &mut World) {
    let live: Vec<_> = world.live().collect();
    for node in &live {
        for peer in world.members(*node) {
            if !live.contains(&peer) {
                world.remove(*node, peer);
            }
        }
    }
}

/// Acts as an operator: gives each node the current addresses of its disconnected peers.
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

/// At random, lets a node leave and removes a peer from a node's list. A node that advertises no
/// address is never the one that acts, because its peers cannot dial it.
fn change_lists(world: &mut World, stream: &mut Stream) {
    let live: Vec<_> = world.live().filter(|node| world.advertises_address(*node)).collect();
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
