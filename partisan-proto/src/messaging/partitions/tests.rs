//! Injected partitions: how far they spread, and that they end everywhere.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::*;
use crate::config::Config;
use crate::interface::Action;
use crate::interface::testing::{InFlight, Network, id, instance, line, spec};
use crate::types::{ChannelId, CloseReason, Epoch, Incarnation};
use crate::wire::Frame;

struct World {
    net: Network,
    components: Vec<Partitions>,
    /// The notifications about partitions, each with its node.
    notifications: Vec<(usize, Notification)>,
}

impl World {
    fn linked(count: usize, edges: &[(usize, usize)]) -> Self {
        let net = Network::new(count, &Config::default());
        let components = (0..count).map(|_| Partitions::default()).collect();
        let mut world = Self { net, components, notifications: Vec::new() };
        edges.iter().for_each(|(a, b)| world.link(*a, *b));
        world
    }

    fn link(&mut self, a: usize, b: usize) {
        self.net.link(a, b);
        for (one, other) in [(a, b), (b, a)] {
            let change = Change::NeighborUp { instance: instance(other) };
            self.step(one, |partitions, cx| partitions.on_change(cx, &change));
        }
        self.settle();
    }

    fn step<T>(
        &mut self,
        number: usize,
        step: impl FnOnce(&mut Partitions, &mut Context<'_>) -> T,
    ) -> T {
        use Notification::{NeighborDown, NeighborUp};
        let result = step(&mut self.components[number], &mut self.net.context(number));
        for action in self.net.flush(number) {
            match action {
                Action::Notify(NeighborUp { .. } | NeighborDown { .. }) => {}
                Action::Notify(note) => self.notifications.push((number, note)),
                other => panic!("{other:?}"),
            }
        }
        result
    }

    fn settle(&mut self) {
        for _ in 0..10_000 {
            let Some(InFlight { from, to, frame, .. }) = self.net.next_frame() else {
                return;
            };
            let Frame::Control(ControlMessage::Partition(message)) = frame else { panic!() };
            self.step(to, |partitions, cx| partitions.receive(cx, instance(from), message));
        }
        panic!("the messages never stop");
    }

    fn inject(&mut self, at: usize, ttl: u8) -> PartitionId {
        let id = self.step(at, |partitions, cx| partitions.inject(cx, ttl)).unwrap();
        self.settle();
        id
    }

    fn resolve(&mut self, at: usize, id: PartitionId) {
        self.step(at, |partitions, cx| partitions.resolve(cx, id));
        self.settle();
    }

    /// The nodes that are in a partition.
    fn reached(&self) -> Vec<usize> {
        let all = 0..self.components.len();
        all.filter(|number| !self.components[*number].list().is_empty()).collect()
    }

    fn check(&self, from: usize, to: usize) -> Result<(), CommandError> {
        let routes = &self.net.nodes[from].routes;
        routes.lane(id(to), ChannelId::DEFAULT, None, 10, |_| 0).map(|_| ())
    }
}

#[test]
fn a_partition_reaches_nodes_up_to_ttl_hops_away() {
    for ttl in 0..5 {
        let mut world = World::linked(7, &line(7));
        let partition = world.inject(0, ttl);

        let reached: Vec<_> = (0..=usize::from(ttl)).collect();
        assert_eq!(world.reached(), reached, "ttl {ttl}");
        for number in reached {
            let node = &world.net.nodes[number];
            let partitions = &world.components[number];
            let marked: BTreeSet<_> = partitions.list().into_iter().map(|(_, node)| node).collect();
            let neighbors = node.neighbors.iter().map(|neighbor| neighbor.node).collect();
            assert_eq!(marked, neighbors);
            assert!(partitions.list().iter().all(|(id, _)| *id == partition));
        }

        assert_eq!(world.check(0, 1), Err(CommandError::Partitioned(id(1))));
        let beyond = usize::from(ttl) + 1;
        assert_eq!(world.check(beyond, beyond - 1), Ok(()), "not reached, so it still sends");
    }
}

#[test]
fn a_faster_longer_path_does_not_shorten_the_reach() {
    // Node 0 reaches node 3 directly and through 1 and 2. Nodes 4 and 5 are beyond 3.
    let edges = [(0, 1), (1, 2), (2, 3), (0, 3), (3, 4), (4, 5)];
    let mut world = World::linked(6, &edges);
    world.step(0, |partitions, cx| partitions.inject(cx, 3)).unwrap();

    // The direct message to node 3 arrives last.
    let slow = world.net.in_flight.iter().position(|frame| frame.to == 3).unwrap();
    let slow = world.net.in_flight.remove(slow).unwrap();
    world.settle();
    assert_eq!(world.reached(), [0, 1, 2, 3]);

    world.net.in_flight.push_back(slow);
    world.settle();
    assert_eq!(world.reached(), [0, 1, 2, 3, 4, 5]);
    let injected =
        |(_, note): &&(usize, Notification)| matches!(note, Notification::PartitionInjected { .. });
    assert_eq!(world.notifications.iter().filter(injected).count(), 6, "once each");
}

#[test]
fn a_partition_can_be_resolved_at_any_node() {
    for at in 0..7 {
        let mut world = World::linked(7, &line(7));
        let partition = world.inject(1, 2);

        world.resolve(at, partition);

        assert!(world.reached().is_empty(), "resolved at {at}");
        assert_eq!(world.check(0, 1), Ok(()));
        let over = |(_, note): &&(usize, Notification)| {
            matches!(note, Notification::PartitionResolved { .. })
        };
        assert_eq!(world.notifications.iter().filter(over).count(), 4, "0 to 3, once each");
    }
}

#[test]
fn one_partition_ends_and_the_others_stay() {
    let mut world = World::linked(3, &line(3));
    let one = world.inject(0, 0);
    let other = world.inject(0, 0);
    assert_ne!(one, other);

    world.resolve(0, one);
    assert_eq!(world.check(0, 1), Err(CommandError::Partitioned(id(1))));

    world.resolve(0, other);
    assert_eq!(world.check(0, 1), Ok(()));
}

#[test]
fn a_disconnected_node_learns_of_the_resolution_from_a_new_neighbor() {
    let mut world = World::linked(4, &line(4));
    let partition = world.inject(0, 3);
    world.net.cut(2, 3);

    world.resolve(0, partition);
    assert_eq!(world.reached(), [3]);

    world.link(1, 3);
    assert!(world.reached().is_empty());
}

#[test]
fn a_late_message_does_not_restart_an_ended_partition() {
    let mut world = World::linked(3, &line(3));
    let partition = world.step(0, |partitions, cx| partitions.inject(cx, 2)).unwrap();
    let late = world.net.in_flight.pop_front().unwrap();

    world.resolve(2, partition);
    assert!(world.reached().is_empty());

    world.net.in_flight.push_back(late);
    world.settle();
    assert!(world.reached().is_empty());
}

#[test]
fn the_number_of_partitions_is_limited_and_refusals_are_counted() {
    let mut world = World::linked(2, &line(2));
    world.net.nodes[1].config.partitions.max_active = 1;
    world.net.nodes[0].config.partitions.max_active = 2;

    world.inject(0, 1);
    world.inject(0, 1);
    let error = world.step(0, |partitions, cx| partitions.inject(cx, 1));

    assert_eq!(error, Err(CommandError::TooManyPartitions { limit: 2 }));
    assert_eq!(world.components[1].list().len(), 1);
    assert_eq!(world.components[1].refused(), 1);
}

#[test]
fn the_cache_of_resolved_partitions_is_bounded_and_floods_terminate() {
    let ring = [(0, 1), (1, 2), (2, 0)];
    let mut world = World::linked(3, &ring);
    for node in &mut world.net.nodes {
        node.config.partitions.max_resolved = 16;
    }
    let unknown =
        |origin, number| PartitionId { origin: id(origin), incarnation: Incarnation(1), number };

    for number in 0..200 {
        world.step(0, |partitions, cx| partitions.resolve(cx, unknown(2, number)));
    }
    let others = world.net.in_flight.len();
    world.settle();
    assert_eq!(others, 400, "once along each connection of 0");

    for origin in 3..40 {
        world.resolve(0, unknown(origin, 1));
    }
    assert!(world.components.iter().all(|partitions| partitions.resolved.len() == 16));
}

#[test]
fn a_new_incarnation_is_in_no_partition() {
    let mut world = World::linked(2, &line(2));
    let partition = world.inject(0, 0);

    let reborn = Change::Reborn { reason: CloseReason::Left };
    world.step(0, |partitions, cx| partitions.on_change(cx, &reborn));

    assert!(world.reached().is_empty());
    assert_eq!(world.check(0, 1), Ok(()));
    assert_eq!(
        world.notifications.last(),
        Some(&(0, Notification::PartitionResolved { id: partition }))
    );
}

#[test]
fn resolving_again_reaches_nodes_that_missed_the_first_time() {
    let mut world = World::linked(4, &line(4));
    let partition = world.inject(0, 3);
    world.step(0, |partitions, cx| partitions.resolve(cx, partition));
    world.net.in_flight.clear();
    assert_eq!(world.reached(), [1, 2, 3], "the messages are lost");

    world.resolve(0, partition);
    assert!(world.reached().is_empty());
}

#[test]
fn resolve_reaches_peers_that_are_not_neighbors() {
    let mut world = World::linked(2, &[]);
    world.net.meet(0, 1);
    world.net.open_lane(1, 0);
    let partition = world.inject(0, 0);

    world.resolve(1, partition);
    assert!(world.reached().is_empty());
}

#[test]
fn a_reconnected_neighbor_is_asked_whether_the_partition_has_ended() {
    let mut world = World::linked(2, &line(2));
    let partition = world.inject(0, 1);
    world.step(1, |partitions, cx| partitions.resolve(cx, partition));
    world.net.in_flight.clear();
    assert_eq!(world.reached(), [0], "it missed the resolution");

    let instance = instance(1);
    let spec = spec(1);
    let epoch = Epoch(2);
    let up = Change::PeerUp { instance, spec, epoch, contact: None };
    world.step(0, |partitions, cx| partitions.on_change(cx, &up));
    world.settle();

    assert!(world.reached().is_empty());
}

#[test]
fn a_partition_of_an_earlier_incarnation_can_end_after_a_later_one() {
    let mut world = World::linked(3, &line(3));
    let old = world.inject(0, 2);
    world.net.nodes[0].me.instance.incarnation = Incarnation(2);
    let new = world.inject(0, 2);

    world.resolve(2, new);
    world.resolve(2, old);
    assert!(world.reached().is_empty());
}
