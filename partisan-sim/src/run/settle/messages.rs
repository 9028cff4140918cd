//! Checks after recovery that injected partitions can be resolved and relayed messages arrive.

use std::collections::BTreeSet;

use partisan_proto::config::ManagerConfig;
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, Command, Duration};

use crate::check::{Violation, ViolationKind};
use crate::draw::Stream;
use crate::world::World;

/// How long a partition's resolution or a relayed message may take to propagate.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
/// For how many pairs of nodes relayed messages are tested.
const PAIRS: usize = 4;

/// Resolves all injected partitions, then checks that relayed messages arrive.
pub(super) fn settle(world: &mut World, stream: &mut Stream) {
    end_partitions(world);
    if !world.violations().is_empty() {
        return;
    }
    world.record(true);
    for _ in 0..PAIRS {
        relay(world, stream);
    }
    world.record(false);
}

/// Resolves all injected partitions, and checks that none remains.
///
/// The first round resolves them from the first node. That misses nodes that are unreachable from
/// there, or reachable only through restarted nodes, which no longer know the partitions and do not
/// forward the resolution. So in a second round each node resolves its own remaining partitions.
pub(super) fn end_partitions(world: &mut World) {
    let live: Vec<usize> = world.live().collect();
    let Some(first) = live.first().copied() else {
        return;
    };
    for node in &live {
        resolve(world, first, *node);
    }
    world.run_for(PROPAGATION_TIMEOUT);
    let has_restarts = world.hosts().iter().any(|host| host.starts() > 1);
    let reached = reached(world, first);
    // Check after the first round only where the resolution must have arrived.
    for node in &live {
        if !has_restarts && reached.contains(node) {
            check_no_partitions(world, *node);
        }
        resolve(world, *node, *node);
    }
    world.run_for(PROPAGATION_TIMEOUT);
    live.iter().for_each(|node| check_no_partitions(world, *node));
}

/// Makes `resolver` resolve the injected partitions that `node` is in.
fn resolve(world: &mut World, resolver: usize, node: usize) {
    for id in world.partitions(node) {
        world.command(resolver, Command::ResolvePartition(id));
    }
}

fn check_no_partitions(world: &mut World, node: usize) {
    let left = world.partitions(node);
    if !left.is_empty() {
        let text = format!("is still in the injected partitions {left:?} after they were resolved");
        world.report(Violation::new(ViolationKind::Parted, world.now(), Some(node), text));
    }
}

/// Relays three messages between two random nodes. The first may be lost, because the cached route
/// may be stale and only a loss reveals that. With X-BOT, any one of the three may be lost.
fn relay(world: &mut World, stream: &mut Stream) {
    let live: Vec<usize> = world.live().collect();
    let from = live[stream.below(live.len())];
    let reached = reached(world, from);
    let others: Vec<usize> = reached.iter().copied().filter(|node| *node != from).collect();
    let Some(to) = (!others.is_empty()).then(|| others[stream.below(others.len())]) else {
        return;
    };
    // In a larger component the first copy may exhaust its TTL, so a loss is not a violation.
    let max_hops = usize::from(world.hosts()[from].env.config.relay.ttl) + 1;
    let problem = send_three(world, from, to).filter(|_| reached.len() <= max_hops + 1);
    if let Some(text) = problem {
        world.report(Violation::new(ViolationKind::Undelivered, world.now(), Some(to), text));
    }
}

/// Sends the three messages, and describes any loss that is not allowed.
fn send_three(world: &mut World, from: usize, to: usize) -> Option<String> {
    let before = world.deliveries(to).len();
    let texts: [&[u8]; 3] = [b"first", b"second", b"third"];
    let mut answers = Vec::new();
    let ordering_key = None;
    for text in texts {
        let ticket = world.relay(from, to, ChannelId::DEFAULT, ordering_key, text);
        answers.extend(world.reply(from, ticket).cloned());
        world.run_for(PROPAGATION_TIMEOUT);
    }

    // Messages for processes that arrive meanwhile are ignored.
    let arrived = world.deliveries(to)[before..].iter();
    let arrived = arrived.filter(|(_, delivery)| delivery.destination == Destination::Inbox);
    let arrived: Vec<&[u8]> = arrived.map(|(_, delivery)| &delivery.payload[..]).collect();

    // The first message may be lost on a stale route.
    if arrived == texts || arrived == texts[1..] {
        return None;
    }
    // The message after a lost one searches for a new route, so no two in a row are lost.
    let allowed_with_xbot: [&[&[u8]]; 3] = [&[texts[0], texts[2]], &texts[..2], &texts[1..2]];
    if exchanges(world, from) && allowed_with_xbot.contains(&&arrived[..]) {
        return None;
    }

    let arrived: Vec<_> = arrived.iter().map(|text| String::from_utf8_lossy(text)).collect();
    Some(format!("from {from} only {arrived:?} of three arrived; replies: {answers:?}"))
}

/// Whether nodes keep swapping neighbors for better ones in an idle cluster (X-BOT).
pub(super) fn exchanges(world: &World, node: usize) -> bool {
    match &world.hosts()[node].env.config.manager {
        ManagerConfig::HyParView(hyparview) => hyparview.xbot.is_some(),
        _ => false,
    }
}

/// All nodes that can be reached from one node through neighbors, itself included.
fn reached(world: &World, from: usize) -> BTreeSet<usize> {
    let mut reached = BTreeSet::from([from]);
    let mut next = vec![from];
    while let Some(node) = next.pop() {
        let Some(node) = world.hosts()[node].node() else {
            continue;
        };
        let neighbors = node.neighbors().iter().filter_map(|peer| world.number(peer.node));
        let new: Vec<usize> = neighbors.filter(|peer| reached.insert(*peer)).collect();
        next.extend(new);
    }
    reached
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use partisan_proto::Config;
    use partisan_proto::config::StaticConfig;
    use partisan_proto::internals::wire::{PartitionMessage, RelayMessage};
    use partisan_proto::wire::{ControlMessage, Frame};

    use super::*;
    use crate::network::rules::Verdict;
    use crate::world::WorldOptions;

    fn link(world: &mut World, one: usize, other: usize) {
        world.join(one, other);
        world.join(other, one);
        let up = |world: &World| world.is_connected(one, other) && world.is_connected(other, one);
        assert!(world.run_until(up, Duration::from_secs(30)));
    }

    /// Nodes with static lists, linked by these edges.
    fn linked(count: usize, edges: &[(usize, usize)]) -> World {
        let manager = ManagerConfig::Static(StaticConfig::default());
        let config = Arc::new(Config { manager, ..Config::default() });
        let mut world = World::new(WorldOptions { config, ..WorldOptions::default() });
        world.add_nodes(count);
        edges.iter().for_each(|(one, other)| link(&mut world, *one, *other));
        world.run_for(Duration::from_secs(5));
        world
    }

    /// Moves node 5 from behind node 3 to behind node 4, and returns the resulting relay problem.
    /// If `silenced`, the messages that invalidate the stale route are dropped.
    fn after_a_move(silenced: bool) -> Option<String> {
        let mut world = linked(7, &[(0, 1), (1, 2), (2, 3), (0, 4), (3, 5), (3, 6)]);
        if silenced {
            world.rule(|frame| match frame.frame {
                Frame::Control(ControlMessage::Relay(RelayMessage::Astray(_))) => Verdict::Drop,
                _ => Verdict::Pass,
            });
        }
        assert_eq!(send_three(&mut world, 0, 5), None);
        world.remove(3, 5);
        world.remove(5, 3);
        link(&mut world, 4, 5);
        world.run_for(Duration::from_secs(5));
        send_three(&mut world, 0, 5)
    }

    #[test]
    fn a_stale_route_that_is_never_invalidated_is_reported() {
        assert_eq!(after_a_move(false), None);
        assert!(after_a_move(true).is_some());
    }

    #[test]
    fn a_partition_whose_resolution_does_not_propagate_is_reported() {
        let left = |silenced: bool| {
            let mut world = linked(3, &[(0, 1), (1, 2)]);
            if silenced {
                world.rule(|frame| match frame.frame {
                    Frame::Control(ControlMessage::Partition(PartitionMessage::Resolve {
                        ..
                    })) => Verdict::Drop,
                    _ => Verdict::Pass,
                });
            }

            world.command(2, Command::InjectPartition { ttl: 2 });
            world.run_for(PROPAGATION_TIMEOUT);
            end_partitions(&mut world);
            world.violations().iter().map(|violation| violation.kind).collect::<Vec<_>>()
        };

        assert_eq!(left(false), []);
        assert_eq!(left(true), [ViolationKind::Parted; 2], "nodes 1 and 2");
    }
}
