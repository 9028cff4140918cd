//! Recovery of a client-server cluster: the servers form a full mesh, and every client finds
//! servers.

use partisan_proto::config::ClientServerConfig;

use super::{PARTING, REST, REUNION, ROUND, end_joins, reach, remove_some, severed};
use crate::check::{Violation, ViolationKind, mesh, star};
use crate::draw::Stream;
use crate::world::{Restart, World};

/// Joins all nodes, removes some, and checks that the others notice.
pub(super) fn settle(
    world: &mut World,
    stream: &mut Stream,
    config: &ClientServerConfig,
    broadcasts: impl Fn(&mut World),
) {
    // A cluster needs a server, and the first node is one.
    world.restart(0, Restart { keep_state: true, new_address: false });
    reunite(world, config);
    end_joins(world);
    reunite(world, config);
    if !world.violations().is_empty() {
        return;
    }
    remove_the_dead(world);
    let groups = remove_some(world, stream);
    let good = |world: &World| !severed(world) && star::problem(world, &groups, config).is_none();
    reach(world, PARTING, good);
    broadcasts(world);
    let before = world.frames();
    for span in [None, Some(REST)] {
        world.run_for(span.unwrap_or_default());
        if world.violations().is_empty()
            && let Some(problem) = star::problem(world, &groups, config)
        {
            return world.report(problem);
        }
    }
    let sent = world.frames() - before;
    let most = mesh::frames_at_rest(world, REST.as_secs());
    if sent > most {
        let text = format!("{sent} frames in {REST:?} at rest, at most {most} are needed");
        world.report(Violation::new(ViolationKind::Restless, world.now(), None, text));
    }
}

/// Joins every node that is not in the cluster to a server. This is repeated, as an operator would
/// do it. Then every client that has too few servers joins all servers, since they may have moved
/// since the client last heard of them.
fn reunite(world: &mut World, config: &ClientServerConfig) {
    let end = world.now() + REUNION;
    while world.now() < end && world.violations().is_empty() && !agreed(world, config) {
        let contact = world.live().next().unwrap_or(0);
        for node in strangers(world, config, contact) {
            world.join(node, contact);
        }
        world.run_for(ROUND);
    }
    let (servers, clients): (Vec<_>, Vec<_>) =
        world.live().partition(|node| star::is_server(world, *node, config));
    for client in clients {
        if star::kept(world, client).len() < config.servers.min(servers.len()) {
            servers.iter().for_each(|server| _ = world.join(client, *server));
        }
    }
    if world.violations().is_empty() && !agreed(world, config) {
        let sets: Vec<_> = world.live().map(|node| (node, world.members(node))).collect();
        let text = format!("not reunited {REUNION:?} after healing: {sets:?}");
        let kind = ViolationKind::Membership;
        world.report(Violation::new(kind, world.now(), None, text));
    }
}

/// Each node removes the dead nodes that it knows. A client may know a newer incarnation of a dead
/// node than the servers do.
fn remove_the_dead(world: &mut World) {
    for node in world.live().collect::<Vec<_>>() {
        for peer in world.members(node) {
            if world.hosts()[peer].node().is_none() {
                world.remove(node, peer);
            }
        }
    }
}

/// The live nodes that the contact does not know or that do not know the contact, the servers that
/// are not connected to it, and the clients without a live server. If two nodes moved at the same
/// time, neither can find the other.
fn strangers(world: &World, config: &ClientServerConfig, contact: usize) -> Vec<usize> {
    let known = world.members(contact);
    let is_in = |node: usize| {
        let mutual = known.contains(&node) && world.members(node).contains(&contact);
        let connected = match star::is_server(world, node, config) {
            // A server may not have noticed yet that the contact was restarted.
            true => {
                node == contact
                    || world.is_connected(node, contact) && world.is_connected(contact, node)
            }
            false => {
                let mut kept = star::kept(world, node).into_iter();
                // The client may not have noticed yet that a server died.
                kept.any(|peer| {
                    world.hosts()[peer].node().is_some() && world.is_connected(node, peer)
                })
            }
        };
        mutual && connected
    };
    world.live().filter(|node| !is_in(*node)).collect()
}

/// Whether all servers know the same members, with all live nodes among them, and no node is a
/// stranger.
fn agreed(world: &World, config: &ClientServerConfig) -> bool {
    let contact = world.live().next().unwrap_or(0);
    let known = world.members(contact);
    let mut servers = world.live().filter(|node| star::is_server(world, *node, config));
    strangers(world, config, contact).is_empty()
        && world.live().all(|node| known.contains(&node))
        && servers.all(|server| world.members(server) == known)
}
