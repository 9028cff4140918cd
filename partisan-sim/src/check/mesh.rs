//! Checks that a full mesh has converged after all faults are healed.

use std::collections::BTreeSet;

use partisan_proto::Node;
use partisan_proto::interface::Timer;
use partisan_proto::types::ConnectionId;

use super::{Violation, ViolationKind, broadcast};
use crate::world::World;

/// The expected clusters of live nodes. Each node's member list must be exactly its group.
pub type Groups = [Vec<usize>];

/// Checks members, connections and leaks, and returns the first violation.
#[must_use]
pub fn problem(world: &World, groups: &Groups) -> Option<Violation> {
    members(world, groups).or_else(|| connections(world, groups)).or_else(|| leaks(world, groups))
}

/// Checks that each node's member list is exactly its group.
#[must_use]
pub fn members(world: &World, groups: &Groups) -> Option<Violation> {
    for group in groups {
        let expected: BTreeSet<_> = group.iter().copied().collect();
        for node in group {
            let members = world.members(*node);
            if members != expected {
                let unexpected: Vec<_> = members.difference(&expected).collect();
                let missing: Vec<_> = expected.difference(&members).collect();
                let text =
                    format!("has the unexpected members {unexpected:?} and lacks {missing:?}");
                return Some(violation(world, ViolationKind::Membership, *node, text));
            }
        }
    }
    None
}

/// Checks that every pair of nodes in a group has one session, with the same epoch at both ends and
/// every lane open, and that no node has other connections.
#[must_use]
pub fn connections(world: &World, groups: &Groups) -> Option<Violation> {
    for group in groups {
        for node in group {
            let found = group
                .iter()
                .filter(|peer| *peer != node)
                .find_map(|peer| session(world, *node, *peer).err())
                .or_else(|| unused_connection(world, *node));
            if let Some(text) = found {
                return Some(violation(world, ViolationKind::Connections, *node, text));
            }
        }
    }
    None
}

/// Checks that two nodes have the same session, with every lane open.
pub(super) fn session(world: &World, node: usize, peer: usize) -> Result<(), String> {
    let local_node = live(world, node)?;
    let remote_node = live(world, peer)?;
    let local_session = local_node.routes().peer(remote_node.instance().node);
    let local_session = local_session.ok_or_else(|| format!("has no session with node {peer}"))?;
    let remote_session = remote_node.routes().peer(local_node.instance().node);
    let remote_session =
        remote_session.ok_or_else(|| format!("node {peer} has no session with it"))?;

    if local_session.epoch != remote_session.epoch
        || local_session.instance != remote_node.instance()
    {
        return Err(format!(
            "its session with node {peer} is {local_session:?}; there it is {remote_session:?}"
        ));
    }
    if !local_session.is_full() {
        return Err(format!("lanes to node {peer} are missing: {:?}", local_session.channels));
    }

    let remote_connections: BTreeSet<_> = remote_session.connections().collect();
    for link in world.network().links(node).filter(|link| link.peer == peer) {
        let is_in_session = link.peer_id.is_some_and(|id| remote_connections.contains(&id));
        if !is_in_session {
            return Err(format!("{link:?} is not part of node {peer}'s session"));
        }
        if link.severed {
            return Err(format!("{link:?} is dead, and the nodes have not noticed"));
        }
    }
    Ok(())
}

/// Describes a connection that no session uses, or a route whose connection does not exist.
pub(super) fn unused_connection(world: &World, node: usize) -> Option<String> {
    let local_node = live(world, node).ok()?;
    let sessions = local_node.routes().peers().chain(local_node.routes().on_demand());
    let used: BTreeSet<ConnectionId> = sessions.flat_map(|routes| routes.connections()).collect();
    let known: BTreeSet<ConnectionId> = world.network().links(node).map(|link| link.id).collect();
    // Pending dials are allowed, because a node periodically retries addresses that may be dead:
    // those of an unfinished join, and those of members that were down for too long.
    let mut unused_connection = world.network().links(node).filter(|link| !used.contains(&link.id));
    if let Some(link) = unused_connection.find(|link| !link.is_unanswered()) {
        return Some(format!("{link:?} belongs to no session"));
    }
    used.difference(&known)
        .next()
        .map(|id| format!("{id:?} is used for sending but does not exist"))
}

/// Checks that a quiescent cluster has leaked nothing: no dial, handshake or join timers, and no
/// sessions with non-members.
#[must_use]
pub fn leaks(world: &World, groups: &Groups) -> Option<Violation> {
    for group in groups {
        for node in group {
            let found = leak(world, *node, group);
            if let Some(text) = found {
                return Some(violation(world, ViolationKind::Leak, *node, text));
            }
        }
    }
    None
}

/// Describes a leaked timer, or a session with a node outside `group`.
pub(super) fn leak(world: &World, number: usize, group: &[usize]) -> Option<String> {
    let node = live(world, number).ok()?;
    leaked_timer(world, number).or_else(|| {
        let non_member = node.routes().peers().find(|routes| {
            let peer = world.number(routes.instance.node);
            !peer.is_some_and(|peer| group.contains(&peer))
        });
        non_member.map(|routes| {
            format!("is connected to a node that is not a member: {:?}", routes.instance)
        })
    })
}

/// Describes a timer whose operation should have completed in a quiescent cluster.
pub(super) fn leaked_timer(world: &World, number: usize) -> Option<String> {
    let node = live(world, number).ok()?;
    let has_unreachable_contact = world.has_vain_join(number);
    let timer = node.timers().find(|(_, timer)| match timer {
        Timer::EndHandshake(_) | Timer::Dial(..) | Timer::EndJoin(_) => true,
        Timer::DialContact(_) => !has_unreachable_contact,
        Timer::KeepAlive(id) => !world.network().is_open(number, *id),
        _ => false,
    });
    timer.map(|(at, timer)| format!("{timer:?} is still set for {at}"))
}

/// An upper bound on the frames that idle nodes send within `seconds`, mostly for keep-alive and
/// gossip.
#[must_use]
pub fn frames_at_rest(world: &World, seconds: u64) -> u64 {
    let links: usize = world.live().map(|node| world.network().links(node).count()).sum();
    let nodes = world.live().count() as u64;
    // Keep-alive sends a ping and a pong every 20 s on each connection. Each link is counted at
    // both ends, which leaves a margin of 2x. Each node also pings the few peers that it monitors
    // closely every 3 s. Each gossip round (10 s) sends a digest to a few peers, and gets as many
    // replies.
    let monitored_peers = nodes * nodes.saturating_sub(1).min(8);
    let pings = links as u64 * (seconds / 10 + 1) + monitored_peers * (seconds / 3 + 1);
    let gossip = nodes * (seconds / 10 + 1) * 8;
    let application = world.on_trial().map_or(0, |it| it.frames_at_rest(nodes, seconds));
    pings + gossip + broadcast::frames_at_rest(world, seconds) + application
}

fn live(world: &World, number: usize) -> Result<&Node, String> {
    let node = world.hosts()[number].node();
    node.ok_or_else(|| format!("node {number} is dead"))
}

const fn violation(world: &World, kind: ViolationKind, node: usize, text: String) -> Violation {
    Violation::new(kind, world.now(), Some(node), text)
}
