//! Recovery of a client-server cluster: the servers form a full mesh, and every client finds
//! servers.

use partisan_proto::Duration;
use partisan_proto::config::ClientServerConfig;

use super::{
    IDLE_PERIOD, OPERATOR_INTERVAL, RECOVERY_TIMEOUT, REMOVAL_TIMEOUT, has_half_open_connection,
    remove_some, wait_for_joins, wait_until,
};
use crate::check::{Violation, ViolationKind, mesh, star};
use crate::draw::Stream;
use crate::world::{Restart, World};

/// Reconnects all nodes, removes some, and checks that membership converges.
pub(super) fn settle(
    world: &mut World,
    stream: &mut Stream,
    config: &ClientServerConfig,
    broadcasts: impl Fn(&mut World),
) {
    // A cluster needs a server, and the first node is one.
    world.restart(0, Restart { keep_state: true, new_address: false });
    rejoin(world, config);
    wait_for_joins(world);
    rejoin(world, config);
    if !world.violations().is_empty() {
        return;
    }

    remove_dead_nodes(world);
    let groups = remove_some(world, stream);
    let is_converged = |world: &World| {
        !has_half_open_connection(world) && star::problem(world, &groups, config).is_none()
    };
    wait_until(world, REMOVAL_TIMEOUT, is_converged);
    broadcasts(world);

    let before = world.frames();
    // Check once before the idle period and once after it.
    for span in [Duration::ZERO, IDLE_PERIOD] {
        world.run_for(span);
        if world.violations().is_empty()
            && let Some(problem) = star::problem(world, &groups, config)
        {
            return world.report(problem);
        }
    }

    let sent = world.frames() - before;
    let max = mesh::frames_at_rest(world, IDLE_PERIOD.as_secs());
    if sent > max {
        let text =
            format!("idle cluster sent {sent} frames in {IDLE_PERIOD:?}; the limit is {max}");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

/// Acts as an operator: repeatedly joins every node that is outside the cluster to a server. Then
/// each client with too few servers joins all of them, because their addresses may have changed.
fn rejoin(world: &mut World, config: &ClientServerConfig) {
    let end = world.now() + RECOVERY_TIMEOUT;
    while world.now() < end && world.violations().is_empty() && !has_agreed_members(world, config) {
        let contact = world.live().next().unwrap_or(0);
        for node in unjoined_nodes(world, config, contact) {
            world.join(node, contact);
        }
        world.run_for(OPERATOR_INTERVAL);
    }

    let (servers, clients): (Vec<_>, Vec<_>) =
        world.live().partition(|node| star::is_server(world, *node, config));
    for client in clients {
        if star::kept(world, client).len() < config.servers.min(servers.len()) {
            servers.iter().for_each(|server| _ = world.join(client, *server));
        }
    }

    if world.violations().is_empty() && !has_agreed_members(world, config) {
        let sets: Vec<_> = world.live().map(|node| (node, world.members(node))).collect();
        let text =
            format!("membership has not converged {RECOVERY_TIMEOUT:?} after healing: {sets:?}");
        let kind = ViolationKind::Membership;
        world.report(Violation::new(kind, world.now(), None, text));
    }
}

/// Each node removes the dead nodes that it knows. A client may know a newer incarnation of a dead
/// node than the servers do.
fn remove_dead_nodes(world: &mut World) {
    for node in world.live().collect::<Vec<_>>() {
        for peer in world.members(node) {
            if world.hosts()[peer].node().is_none() {
                world.remove(node, peer);
            }
        }
    }
}

/// The live nodes that are not fully joined: they and the contact do not list each other, or they
/// are servers not connected to the contact, or clients without a live server. This happens if two
/// nodes changed their addresses at once.
fn unjoined_nodes(world: &World, config: &ClientServerConfig, contact: usize) -> Vec<usize> {
    let known = world.members(contact);
    let is_joined = |node: usize| {
        let mutual = known.contains(&node) && world.members(node).contains(&contact);
        let connected = match star::is_server(world, node, config) {
            // A server may not have noticed yet that the contact was restarted.
            true => {
                node == contact
                    || world.is_connected(node, contact) && world.is_connected(contact, node)
            }
            false => {
                let mut servers = star::kept(world, node).into_iter();
                // The client may not have noticed yet that a server died.
                servers.any(|peer| {
                    world.hosts()[peer].node().is_some() && world.is_connected(node, peer)
                })
            }
        };
        mutual && connected
    };
    world.live().filter(|node| !is_joined(*node)).collect()
}

/// Whether all servers have the same member list, it includes all live nodes, and every node is
/// fully joined.
fn has_agreed_members(world: &World, config: &ClientServerConfig) -> bool {
    let contact = world.live().next().unwrap_or(0);
    let known = world.members(contact);
    let mut servers = world.live().filter(|node| star::is_server(world, *node, config));
    unjoined_nodes(world, config, contact).is_empty()
        && world.live().all(|node| known.contains(&node))
        && servers.all(|server| world.members(server) == known)
}
