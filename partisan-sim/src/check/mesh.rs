//! The state that a full mesh must reach after all faults are healed.

use std::collections::BTreeSet;

use partisan_proto::{ConnectionId, Node, Timer};

use super::{Violation, ViolationKind, broadcast};
use crate::world::World;

/// The expected groups of live nodes. The nodes of a group know exactly each other.
pub type Groups = [Vec<usize>];

/// Returns the first problem of a mesh, if there is one.
#[must_use]
pub fn problem(world: &World, groups: &Groups) -> Option<Violation> {
    members(world, groups).or_else(|| connections(world, groups)).or_else(|| leaks(world, groups))
}

/// Checks that each node knows exactly its group.
#[must_use]
pub fn members(world: &World, groups: &Groups) -> Option<Violation> {
    for group in groups {
        let expected: BTreeSet<_> = group.iter().copied().collect();
        for node in group {
            let members = world.members(*node);
            if members != expected {
                let more: Vec<_> = members.difference(&expected).collect();
                let less: Vec<_> = expected.difference(&members).collect();
                let text = format!("has the wrong members {more:?} and lacks {less:?}");
                return Some(violation(world, ViolationKind::Membership, *node, text));
            }
        }
    }
    None
}

/// Checks that each two nodes of a group have one session, with the same identity at both ends and
/// every lane open, and that no node has other connections.
#[must_use]
pub fn connections(world: &World, groups: &Groups) -> Option<Violation> {
    for group in groups {
        for node in group {
            let found = group
                .iter()
                .filter(|peer| *peer != node)
                .find_map(|peer| session(world, *node, *peer).err())
                .or_else(|| surplus(world, *node));
            if let Some(text) = found {
                return Some(violation(world, ViolationKind::Connections, *node, text));
            }
        }
    }
    None
}

/// Checks that two nodes have the same session, with every lane open.
pub(super) fn session(world: &World, node: usize, peer: usize) -> Result<(), String> {
    let here = live(world, node)?;
    let there = live(world, peer)?;
    let mine = here.routes().peer(there.instance().node);
    let mine = mine.ok_or_else(|| format!("has no session with node {peer}"))?;
    let theirs = there.routes().peer(here.instance().node);
    let theirs = theirs.ok_or_else(|| format!("node {peer} has no session with it"))?;
    if mine.epoch != theirs.epoch || mine.instance != there.instance() {
        return Err(format!("its session with node {peer} is {mine:?}; there it is {theirs:?}"));
    }
    if !mine.is_full() {
        return Err(format!("lanes to node {peer} are missing: {:?}", mine.channels));
    }
    let theirs: BTreeSet<_> = theirs.connections().collect();
    for link in world.network().links(node).filter(|link| link.peer == peer) {
        let alike = link.peer_id.is_some_and(|id| theirs.contains(&id));
        if !alike {
            return Err(format!("{link:?} is not part of node {peer}'s session"));
        }
        if link.severed {
            return Err(format!("{link:?} is dead, and the nodes have not noticed"));
        }
    }
    Ok(())
}

/// Returns a connection that no session uses.
pub(super) fn surplus(world: &World, node: usize) -> Option<String> {
    let here = live(world, node).ok()?;
    let sessions = here.routes().peers().chain(here.routes().on_demand());
    let used: BTreeSet<ConnectionId> = sessions.flat_map(|routes| routes.connections()).collect();
    let known: BTreeSet<ConnectionId> = world.network().links(node).map(|link| link.id).collect();
    // From time to time, a node dials addresses at which nobody may listen: those of a join that
    // has not succeeded, and those of members that were down for too long.
    let mut surplus = world.network().links(node).filter(|link| !used.contains(&link.id));
    if let Some(link) = surplus.find(|link| !link.is_unanswered()) {
        return Some(format!("{link:?} belongs to no session"));
    }
    used.difference(&known)
        .next()
        .map(|id| format!("{id:?} is used for sending but does not exist"))
}

/// Checks that nothing is left at rest: no timers of dials, handshakes and joins, no sessions with
/// other nodes than the members.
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

/// Returns what is left on a node that may be connected to the nodes of `group` only.
pub(super) fn leak(world: &World, number: usize, group: &[usize]) -> Option<String> {
    let node = live(world, number).ok()?;
    overdue(world, number).or_else(|| {
        let stranger = node.routes().peers().find(|routes| {
            let peer = world.number(routes.instance.node);
            !peer.is_some_and(|peer| group.contains(&peer))
        });
        stranger.map(|routes| {
            format!("is connected to a node that is no member: {:?}", routes.instance)
        })
    })
}

/// Returns a timer of an operation that must be over at rest.
pub(super) fn overdue(world: &World, number: usize) -> Option<String> {
    let node = live(world, number).ok()?;
    let vain = world.has_vain_join(number);
    let timer = node.timers().find(|(_, timer)| match timer {
        Timer::EndHandshake(_) | Timer::Dial(..) | Timer::EndJoin(_) => true,
        Timer::DialContact(_) => !vain,
        Timer::KeepAlive(id) => !world.network().is_open(number, *id),
        _ => false,
    });
    timer.map(|(at, timer)| format!("{timer:?} is still set for {at}"))
}

/// The maximum number of frames that nodes at rest may send within `seconds`, for keep-alive and
/// gossip.
#[must_use]
pub fn frames_at_rest(world: &World, seconds: u64) -> u64 {
    let links: usize = world.live().map(|node| world.network().links(node).count()).sum();
    let nodes = world.live().count() as u64;
    // Keep-alive sends a ping and a pong every 20 s on each connection. Each link is counted at
    // both ends, which leaves room for twice as many. Each node also pings the few peers that it
    // watches closely every 3 s. Each round of gossip (10 s) is a digest to a few peers, and as
    // many answers.
    let close = nodes * nodes.saturating_sub(1).min(8);
    let pings = links as u64 * (seconds / 10 + 1) + close * (seconds / 3 + 1);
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
