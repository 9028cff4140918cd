//! Checks that a client-server cluster has converged after all faults are healed.

use std::collections::BTreeSet;

use partisan_proto::config::ClientServerConfig;
use partisan_proto::membership::client_server::Role;

use super::mesh::{self, Groups};
use super::{Violation, ViolationKind};
use crate::world::World;

/// Whether a live node is a server.
#[must_use]
pub fn is_server(world: &World, node: usize, config: &ClientServerConfig) -> bool {
    let node = world.hosts()[node].node();
    node.is_some_and(|node| Role::of(node.spec(), config) == Role::Server)
}

/// The servers that a client keeps connections to.
#[doc(alias = "connected servers")]
#[must_use]
pub fn kept(world: &World, client: usize) -> BTreeSet<usize> {
    let views = world.hosts()[client].node().map(|node| node.views()).unwrap_or_default();
    views.active.into_iter().filter_map(|node| world.number(node)).collect()
}

/// Checks that each group has converged, and returns the first violation.
///
/// Servers must list all nodes as members and be connected to each other. A client must list itself
/// and the servers. It must be connected only to servers: to the configured number of them, or to
/// all if there are fewer.
#[must_use]
pub fn problem(world: &World, groups: &Groups, config: &ClientServerConfig) -> Option<Violation> {
    let found = |group: &Vec<usize>| {
        let servers = group.iter().copied().filter(|node| is_server(world, *node, config));
        let servers: BTreeSet<usize> = servers.collect();
        let all = group.iter().copied();
        all.clone().find_map(|node| {
            let (kind, text) = of_node(world, node, group, &servers, config)?;
            Some(Violation::new(kind, world.now(), Some(node), text))
        })
    };
    groups.iter().find_map(found)
}

fn of_node(
    world: &World,
    node: usize,
    group: &[usize],
    servers: &BTreeSet<usize>,
    config: &ClientServerConfig,
) -> Option<(ViolationKind, String)> {
    // A server knows all nodes, and a client only the servers and itself.
    let is_server = servers.contains(&node);
    let expected_members: BTreeSet<usize> = match is_server {
        true => group.iter().copied().collect(),
        false => servers.iter().copied().chain([node]).collect(),
    };
    let members = world.members(node);
    if members != expected_members {
        let text = format!("has the members {members:?} instead of {expected_members:?}");
        return Some((ViolationKind::Membership, text));
    }

    let wanted = config.servers.min(servers.len());
    // A server's peers are all servers, and the clients that have chosen it.
    let peers: BTreeSet<usize> = match is_server {
        true => {
            let clients = group
                .iter()
                .copied()
                .filter(|other| !servers.contains(other) && kept(world, *other).contains(&node));
            servers.iter().copied().chain(clients).collect()
        }
        false => kept(world, node),
    };
    if !is_server && (peers.len() < wanted || !peers.is_subset(servers)) {
        let text = format!("is connected to {peers:?}, but needs {wanted} of {servers:?}");
        return Some((ViolationKind::Connections, text));
    }

    let others = peers.iter().filter(|peer| **peer != node);
    let session_error = others.map(|peer| mesh::session(world, node, *peer)).find_map(Result::err);
    if let Some(text) = session_error.or_else(|| mesh::unused_connection(world, node)) {
        return Some((ViolationKind::Connections, text));
    }

    let peers: Vec<_> = peers.into_iter().collect();
    mesh::leak(world, node, &peers).map(|text| (ViolationKind::Leak, text))
}
