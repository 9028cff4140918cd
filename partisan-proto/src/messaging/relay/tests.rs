//! Relayed messages on lines, rings, stars and cliques, up to the last hop.

mod lanes;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::config::Config;
use crate::interface::Environment;
use crate::interface::testing::{InFlight, Network, clique, id, line, ring};
use crate::types::{CloseReason, ConnectionId, Incarnation, Member, NodeSpec};
use crate::wire::Destination;

/// Nodes, the frames between them, and the results.
struct World {
    net: Network,
    relays: Vec<Relay>,
    /// The receiving node, the origin and the payload.
    delivered: Vec<(usize, NodeId, Vec<u8>)>,
    /// The notified origin, the message's sequence number and the reason.
    failed: Vec<(usize, u64, RelayFailure)>,
    /// The next hop that a node's manager names for every target.
    hops: BTreeMap<usize, usize>,
    /// The congested links, each as its sender and its receiver.
    full: BTreeSet<(usize, usize)>,
}

/// A mock transport for one node, with a fixed next hop and a set of congested links.
struct TestLanes<'a> {
    from: usize,
    count: usize,
    hop: Option<usize>,
    full: &'a BTreeSet<(usize, usize)>,
}

impl Transport for TestLanes<'_> {
    fn next_hop(&self, _to: NodeId) -> Option<NodeId> {
        self.hop.map(id)
    }

    fn transmit(
        &mut self,
        cx: &mut Context<'_>,
        to: NodeId,
        Lane { channel, key }: Lane,
        frame: Frame,
    ) -> Result<ConnectionId, CommandError> {
        let connection = cx.routes.lane(to, channel, key, frame.payload_frame_len(), |_| 0)?;
        let to = (0..self.count).find(|number| id(*number) == to).unwrap();
        if self.full.contains(&(self.from, to)) {
            return Err(CommandError::QueueFull(id(to)));
        }
        cx.actions.push(Action::Send { connection, frame });
        Ok(connection)
    }

    fn spec(&self, _node: NodeId) -> Option<Arc<NodeSpec>> {
        None
    }

    fn members(&self) -> Vec<Member> {
        Vec::new()
    }
}

impl World {
    fn new(count: usize, edges: &[(usize, usize)]) -> Self {
        Self::with(count, edges, &Config::default())
    }

    fn with(count: usize, edges: &[(usize, usize)], config: &Config) -> Self {
        let mut world = Self {
            net: Network::new(count, config),
            relays: (0..count).map(|_| Relay::default()).collect(),
            delivered: Vec::new(),
            failed: Vec::new(),
            hops: BTreeMap::new(),
            full: BTreeSet::new(),
        };
        for (a, b) in edges {
            world.net.link(*a, *b);
        }
        world
    }

    fn step<T>(
        &mut self,
        number: usize,
        step: impl FnOnce(&mut Relay, &mut Context<'_>, &mut TestLanes<'_>) -> T,
    ) -> T {
        let count = self.relays.len();
        let hop = self.hops.get(&number).copied();
        let mut lanes = TestLanes { from: number, count, hop, full: &self.full };
        let result = step(&mut self.relays[number], &mut self.net.context(number), &mut lanes);
        for action in self.net.flush(number) {
            match action {
                Action::Deliver(delivery) => {
                    assert!(delivery.relayed);
                    self.delivered.push((number, delivery.from, delivery.payload.to_vec()));
                }
                Action::Notify(Notification::RelayFailed { sequence, reason, .. }) => {
                    self.failed.push((number, sequence, reason));
                }
                Action::Notify(_) => {}
                other => panic!("{other:?}"),
            }
        }
        result
    }

    fn send(&mut self, from: usize, to: usize, text: &str) -> Result<u64, CommandError> {
        self.send_to(from, id(to), text)
    }

    fn send_to(&mut self, from: usize, to: NodeId, text: &str) -> Result<u64, CommandError> {
        let result =
            self.step(from, |relay, cx, transport| relay.send(cx, transport, parcel(to, text)));
        self.settle();
        result
    }

    fn settle(&mut self) {
        while let Some(InFlight { from, to, frame, .. }) = self.net.next_frame() {
            self.give(from, to, frame);
        }
    }

    fn give(&mut self, from: usize, to: usize, frame: Frame) {
        assert!(self.net.is_linked(from, to), "frame given without a session");
        let sender = self.net.instance(from);
        self.step(to, |relay, cx, transport| match frame {
            Frame::Relayed { header, payload } => {
                relay.on_frame(cx, transport, (sender.node, ChannelId::DEFAULT), *header, payload);
            }
            Frame::Control(ControlMessage::Relay(message)) => {
                relay.receive(cx, sender, message);
            }
            _ => panic!("not a relay message"),
        });
    }

    fn counters(&self, number: usize) -> RelayCounters {
        let ended = self.net.nodes[number].losses.count(LossCause::NotRelayed);
        RelayCounters { ended, ..self.relays[number].counters() }
    }

    /// The sender, the receiver and the message of each transmission.
    fn sent(&self) -> Vec<(usize, usize, RelayId)> {
        let relayed = |(from, to, frame): &(usize, usize, Frame)| match frame {
            Frame::Relayed { header, .. } => Some((*from, *to, header.id)),
            _ => None,
        };
        self.net.log.iter().filter_map(relayed).collect()
    }

    fn transmissions(&self) -> usize {
        self.sent().len()
    }

    fn texts(&self, at: usize) -> Vec<&str> {
        let here = self.delivered.iter().filter(|(number, ..)| *number == at);
        here.map(|(_, _, text)| core::str::from_utf8(text).unwrap()).collect()
    }

    /// Checks that no message crossed a connection twice in one direction.
    fn assert_no_duplicate_sends(&self) {
        let sent = self.sent();
        assert_eq!(BTreeSet::from_iter(&sent).len(), sent.len(), "{sent:?}");
    }
}

fn parcel(to: NodeId, text: &str) -> Parcel {
    Parcel {
        to,
        channel: ChannelId::DEFAULT,
        key: Some(1),
        destination: Destination::Inbox,
        cargo: RelayedFrame::Message,
        payload: text.as_bytes().to_vec().into(),
    }
}

#[test]
fn a_message_travels_one_hop_more_than_its_ttl() {
    for count in 3..=20 {
        let mut world = World::new(count, &line(count));
        world.send(0, count - 1, "hello").unwrap();

        let hops = count - 1;
        // The default ttl is 16.
        let arrives = hops <= 17;
        assert_eq!(world.delivered.len(), usize::from(arrives), "{hops} hops");
        assert_eq!(world.transmissions(), if arrives { hops } else { 16 }, "{hops} hops");
        if arrives {
            let (at, from, _) = &world.delivered[0];
            assert_eq!((*at, *from), (count - 1, id(0)), "the sender is the origin");
        }
        world.assert_no_duplicate_sends();
    }
}

#[test]
fn the_configured_ttl_is_exact() {
    for ttl in 1..=8 {
        let mut config = Config::default();
        config.relay.ttl = ttl;
        let reach = usize::from(ttl) + 1;
        for (count, arrives) in [(reach + 1, 1), (reach + 2, 0)] {
            let mut world = World::with(count, &line(count), &config);
            world.send(0, count - 1, "hello").unwrap();
            assert_eq!(world.delivered.len(), arrives, "ttl {ttl}, {count} nodes");
        }
    }
}

#[test]
fn the_highest_ttl_can_be_used_up_and_every_frame_is_valid() {
    let mut config = Config::default();
    config.relay.ttl = MAX_RELAY_TTL;
    let count = usize::from(MAX_RELAY_TTL) + 2;
    let mut world = World::with(count, &line(count), &config);

    world.send(0, count - 1, "hello").unwrap();
    assert_eq!(world.texts(count - 1), ["hello"]);

    let header = |ttl, hops| RelayHeader {
        id: RelayId { origin: id(9), incarnation: Incarnation(1), sequence: 1 },
        target: id(count - 1),
        ttl,
        hops,
        flooded: false,
        key: None,
        cargo: RelayedFrame::Message,
        destination: Destination::Inbox,
    };
    // The highest hop count that a target accepts. Any other node must not forward the message.
    let frame = Frame::Relayed { header: header(0, MAX_RELAY_TTL + 1).into(), payload: "x".into() };
    world.net.link(1, count - 2);
    world.give(1, count - 2, frame);
    assert!(world.net.in_flight.is_empty());
    assert_eq!(world.counters(count - 2).ended, 1);
}

#[test]
fn a_flood_in_a_clique_crosses_each_edge_once_each_way_and_delivers_once() {
    // The target is connected to one node of the clique only.
    let mut edges = clique(6);
    edges.push((5, 6));
    let manager = crate::config::HyParViewConfig::default().into();
    let mut world = World::with(7, &edges, &Config { manager, ..Config::default() });

    world.send(0, 6, "hello").unwrap();

    assert_eq!(world.texts(6), ["hello"]);
    world.assert_no_duplicate_sends();
    assert!(world.transmissions() <= 2 * edges.len());
    // A node forwards only the first copy.
    assert_eq!(
        world.counters(1).duplicates,
        3,
        "from each node of the clique except the origin and 5"
    );
}

#[test]
fn a_flood_in_a_full_mesh_costs_four_frames_for_each_node() {
    let mut world = World::new(41, &clique(40));
    world.send(0, 40, "nobody has it").unwrap();
    // The origin sends to its 39 neighbors, and each forwards to `FULL_MESH_FANOUT` others.
    assert_eq!(world.transmissions(), 4 * 39);

    // The origin has one neighbor, and so has the target.
    let mut world = World::new(32, &[clique(30), vec![(30, 7), (31, 22)]].concat());
    world.send(30, 31, "far").unwrap();
    assert_eq!(world.texts(31), ["far"]);
}

#[test]
fn a_message_that_loops_back_takes_the_updated_path() {
    let mut world = World::new(6, &[(0, 1), (1, 2), (2, 3), (3, 1), (1, 4), (4, 5)]);
    let bounds = Bounds { nodes: 9, window: 64 };
    // The learned paths to node 5 form the loop 1, 2, 3.
    for (node, via) in [(1, 2), (2, 3), (3, 1)] {
        world.relays[node].known.learn(id(5), id(via), bounds);
    }
    world.hops.insert(0, 1);

    world
        .step(0, |relay, cx, transport| relay.send(cx, transport, parcel(id(5), "on time")))
        .unwrap();
    let InFlight { from, to, frame, .. } = world.net.next_frame().unwrap();
    world.give(from, to, frame);
    // Node 1 learns the right path while the message is in the loop.
    world.relays[1].known.learn(id(5), id(4), bounds);
    world.settle();

    assert_eq!((world.texts(5), &world.failed[..]), (vec!["on time"], &[][..]));
    world.assert_no_duplicate_sends();
}

#[test]
fn no_copy_returns_to_its_sender_or_origin() {
    let mut world = World::new(6, &ring(5));
    world.send_to(0, id(5), "nobody has it").unwrap();

    let sent = world.sent();
    assert!(sent.iter().all(|(_, to, _)| *to != 0), "{sent:?}");
    for node in 1..5 {
        // A node forwards only its first copy. Later ones may cross with what it has sent.
        let (sender, _, id) = *sent.iter().find(|(_, to, _)| *to == node).unwrap();
        assert!(!sent.contains(&(node, sender, id)), "{sent:?}");
    }
    world.assert_no_duplicate_sends();
    assert!(world.delivered.is_empty());
}

#[test]
fn copies_on_both_sides_of_a_ring_cause_one_delivery() {
    for count in 4..=13 {
        let mut world = World::new(count, &ring(count));
        let target = count / 2;
        world.send(0, target, "hello").unwrap();

        assert_eq!(world.texts(target).len(), usize::from(target <= 6), "{count} nodes");
        world.assert_no_duplicate_sends();
        let at_target = world.counters(target);
        if count % 2 == 0 && target <= 6 {
            assert_eq!(at_target.duplicates, 1, "the copy on the other side");
        }
    }
}

#[test]
fn the_hub_of_a_star_hands_messages_to_their_targets() {
    let edges: Vec<_> = (1..8).map(|leaf| (0, leaf)).collect();
    let mut world = World::new(8, &edges);

    for target in 2..8 {
        world.send(1, target, "hello").unwrap();
        assert_eq!(world.texts(target), ["hello"]);
    }
    // Two hops for each of the six messages.
    assert_eq!(world.transmissions(), 12);
}

#[test]
fn messages_use_a_single_path_after_a_flood_has_found_the_target() {
    let mut edges = clique(5);
    edges.push((4, 5));
    let mut world = World::new(6, &edges);

    world.send(0, 5, "flooded").unwrap();
    let flood = world.transmissions();

    world.send(0, 5, "straight").unwrap();
    assert_eq!(world.transmissions() - flood, 2, "0 to 4 to 5");

    // The first message has shown the target the path back to the origin.
    world.send(5, 0, "back").unwrap();
    assert_eq!(world.transmissions() - flood, 4);
    assert_eq!(world.texts(5), ["flooded", "straight"]);
    assert_eq!(world.texts(0), ["back"]);
}

#[test]
fn a_flood_finds_a_new_path_after_the_old_one_is_lost() {
    let edges = [(0, 1), (1, 2), (0, 3), (3, 4), (4, 2)];
    let mut world = World::new(5, &edges);
    world.send(0, 2, "by 1").unwrap();

    world.net.cut(1, 2);
    world.send(0, 2, "stuck at 1").unwrap();
    assert_eq!(world.texts(2), ["by 1"]);
    assert_eq!(world.failed, [(0, 2, RelayFailure::NoWay)], "the sender is notified");

    world.send(0, 2, "by 3 and 4").unwrap();
    assert_eq!(world.texts(2), ["by 1", "by 3 and 4"]);
    world.assert_no_duplicate_sends();
}

#[test]
fn the_next_hop_of_the_manager_takes_precedence() {
    let mut world = World::new(4, &[(0, 1), (1, 3), (0, 2), (2, 3)]);
    world.hops.insert(0, 2);

    world.send(0, 3, "hello").unwrap();
    assert_eq!(world.texts(3), ["hello"]);
    assert_eq!(world.transmissions(), 2);
    assert!(world.sent().iter().all(|(_, to, _)| *to != 1));
}

#[test]
fn a_message_in_a_loop_stops_and_its_sender_is_notified() {
    // The managers of a ring always name the next node to the right, and after 3 comes 1 again.
    let mut world = World::new(5, &ring(4));
    world.net.link(3, 1);
    world.hops.extend([(0, 1), (1, 2), (2, 3), (3, 1)]);

    world.send_to(0, id(4), "nowhere").unwrap();
    assert_eq!(world.transmissions(), 4, "0 to 1 to 2 to 3 to 1");
    assert_eq!(world.failed, [(0, 1, RelayFailure::Circle)]);
    world.assert_no_duplicate_sends();
}

#[test]
fn a_message_does_not_return_to_its_sender_even_if_the_manager_names_it() {
    let mut world = World::new(5, &ring(4));
    world.hops.extend([(0, 1), (1, 2), (2, 3), (3, 0)]);

    world.send_to(0, id(4), "nowhere").unwrap();
    assert_eq!(world.transmissions(), 3, "3 does not send it to its origin");
    assert_eq!(world.failed, [(0, 1, RelayFailure::NoWay)]);
}

/// Nodes 0, 1 and 2 have a stale path to node 5 through node 3, because node 5 has moved to the
/// other side of node 0. Node 3 can only flood to node 6.
fn with_stale_path() -> World {
    let mut world = World::new(7, &[(0, 1), (1, 2), (2, 3), (0, 4), (3, 5), (3, 6)]);
    world.send(0, 5, "by 1").unwrap();
    world.net.cut(3, 5);
    world.net.link(4, 5);
    world
}

#[test]
fn a_stale_path_is_invalidated_after_one_lost_message() {
    let mut world = with_stale_path();

    world.send(0, 5, "astray").unwrap();
    world.send(0, 5, "by 4").unwrap();
    world.send(0, 5, "by 4 alone").unwrap();

    assert_eq!(world.texts(5), ["by 1", "by 4", "by 4 alone"]);
    world.assert_no_duplicate_sends();
}

#[test]
fn no_failure_is_reported_for_a_message_that_a_relay_floods() {
    // Node 2 knows no path, and its copies reach the target.
    let mut world = World::new(5, &[(0, 1), (1, 2), (2, 3), (3, 4)]);
    world.relays[0].known.learn(id(4), id(1), Bounds { nodes: 9, window: 64 });
    world.relays[1].known.learn(id(4), id(2), Bounds { nodes: 9, window: 64 });

    world.send(0, 4, "found").unwrap();
    assert_eq!(world.texts(4), ["found"]);
    assert!(world.failed.is_empty());
    assert_eq!(world.relays[0].known.next_hop(id(4)), Some(id(1)), "found again through 1");
}

#[test]
fn a_loop_of_learned_paths_is_removed() {
    let mut world = World::new(6, &[(0, 1), (1, 2), (2, 3), (3, 1), (1, 4), (0, 5)]);
    for (node, via) in [(0, 1), (1, 2), (2, 3), (3, 1)] {
        world.relays[node].known.learn(id(9), id(via), Bounds { nodes: 9, window: 64 });
    }

    let gone = id(9);
    world.send_to(0, gone, "round").unwrap();
    assert_eq!(world.failed, [(0, 1, RelayFailure::Circle)]);
    assert_eq!(world.relays[1].known.next_hop(gone), None);
    assert_eq!(world.relays[0].known.next_hop(gone), None, "removed by the notice");
}

#[test]
fn a_message_that_exceeds_its_ttl_on_a_single_path_is_reported() {
    let mut world = World::new(20, &line(20));
    for node in 0..18 {
        world.hops.insert(node, node + 1);
    }

    world.send(0, 19, "too far").unwrap();
    assert_eq!(world.failed, [(0, 1, RelayFailure::Expired)]);
    let notices = world.net.log.len() - world.transmissions();
    assert_eq!(notices, 16, "one for each hop back");
}

#[test]
fn immediate_errors_are_returned_to_the_caller() {
    let mut world = World::new(4, &line(3));
    assert_eq!(world.send(3, 0, "x"), Err(CommandError::NoRelay(id(0))), "no neighbor");

    let long = "x".repeat(1 << 20);
    let error = world.send(0, 2, &long);
    assert!(matches!(error, Err(CommandError::PayloadTooLarge { .. })), "{error:?}");

    world.full.insert((0, 1));
    assert_eq!(world.send(0, 2, "x"), Err(CommandError::QueueFull(id(1))));
    assert_eq!(world.transmissions(), 0);

    world.full.clear();
    world.net.nodes[0].routes.partition(vec![id(1)]);
    assert_eq!(world.send(0, 2, "x"), Err(CommandError::Partitioned(id(1))));
}

#[test]
fn a_full_queue_on_the_path_is_reported_and_the_path_is_kept() {
    let mut world = World::new(3, &line(3));
    world.send(0, 2, "1").unwrap();

    world.full.insert((1, 2));
    world.send(0, 2, "2").unwrap();
    assert_eq!(world.failed, [(0, 2, RelayFailure::Congested)]);

    world.full.clear();
    world.send(0, 2, "3").unwrap();
    assert_eq!(world.texts(2), ["1", "3"]);
}

/// A manager may keep a neighbor for a while after its session has closed.
#[test]
fn a_flood_waits_for_a_full_neighbor_although_another_is_disconnected() {
    for (disconnected, full) in [(1, 2), (2, 1)] {
        let mut world = World::new(4, &[(0, 1), (0, 2), (1, 3), (2, 3)]);
        world.net.nodes[0].routes.down(id(disconnected));
        world.full.insert((0, full));
        assert_eq!(world.send(0, 3, "1"), Err(CommandError::QueueFull(id(full))));
    }
}

#[test]
fn messages_do_not_cross_an_injected_partition() {
    let mut world = World::new(3, &line(3));
    world.send(0, 2, "1").unwrap();

    world.net.nodes[1].routes.partition(vec![id(2)]);
    world.send(0, 2, "2").unwrap();
    assert_eq!(world.texts(2), ["1"]);
    assert_eq!(world.failed, [(0, 2, RelayFailure::Partitioned)]);
}

#[test]
fn the_number_of_notices_per_second_is_limited() {
    let mut config = Config::default();
    config.relay.notices_per_second = 3;
    let mut world = World::with(4, &line(3), &config);
    world.hops.extend([(0, 1), (1, 2)]);

    for _ in 0..5 {
        world.send_to(0, id(3), "nowhere").unwrap();
    }
    assert_eq!(world.failed.len(), 3);
    // Node 2, where the path ends, has suppressed the other two notices.
    assert_eq!(world.counters(2).unsaid, 2);

    world.net.now = Instant::from_secs(2);
    world.send_to(0, id(3), "nowhere").unwrap();
    assert_eq!(world.failed.len(), 4);
}

#[test]
fn duplicates_are_recognized_while_their_origin_is_remembered() {
    let mut config = Config::default();
    config.relay.max_known = 2;
    let mut world = World::with(5, &[(0, 1), (2, 1), (3, 1), (1, 4)], &config);
    let target = id;
    let frame = |origin: usize, sequence| {
        let id = RelayId { origin: id(origin), incarnation: Incarnation(1), sequence };
        let destination = Destination::Inbox;
        let header = RelayHeader {
            id,
            target: target(1),
            ttl: 1,
            hops: 1,
            flooded: false,
            key: None,
            cargo: RelayedFrame::Message,
            destination,
        };
        Frame::Relayed { header: header.into(), payload: "x".into() }
    };

    for _ in 0..3 {
        world.give(0, 1, frame(0, 1));
        world.give(2, 1, frame(2, 1));
    }
    assert_eq!(world.delivered.len(), 2);

    world.give(3, 1, frame(3, 1));
    world.give(0, 1, frame(0, 1));
    assert_eq!(world.delivered.len(), 4, "origin 3 replaced origin 0 in the record");
    assert_eq!(world.relays[1].known.len(), 2);
}

/// Node 1 gets the messages of node 0 from 2 to 5,000 before the first. They are flooded or not,
/// and for node 1 or for node 2. Returns whether the first one reaches its target.
fn arrives_late(late: (bool, usize), overtaking: (bool, usize)) -> bool {
    let mut world = World::new(3, &line(3));
    let frame = |sequence, (flooded, target), text: &'static str| {
        let header = RelayHeader {
            id: RelayId { origin: id(0), incarnation: Incarnation(1), sequence },
            target: id(target),
            ttl: 1,
            hops: 1,
            flooded,
            key: None,
            cargo: RelayedFrame::Message,
            destination: Destination::Inbox,
        };
        Frame::Relayed { header: header.into(), payload: text.into() }
    };
    for sequence in (2..=5_000).step_by(50) {
        world.give(0, 1, frame(sequence, overtaking, "early"));
    }
    // These copies stay in flight, so that node 2 is not overtaken too.
    world.net.in_flight.clear();
    world.give(0, 1, frame(1, late, "late"));
    world.settle();
    let arrives = world.texts(late.1).contains(&"late");
    assert_eq!(world.counters(1).outdated, u64::from(!arrives));
    arrives
}

#[test]
fn an_overtaken_message_arrives_unless_it_cannot_be_told_from_a_duplicate() {
    // Whether a message is flooded, and its target.
    let kinds = [(false, 1), (false, 2), (true, 1), (true, 2)];
    for late @ (is_flooded, _) in kinds {
        for overtaking in kinds {
            let expected = !is_flooded || late != overtaking;
            assert_eq!(arrives_late(late, overtaking), expected, "{late:?} behind {overtaking:?}");
        }
    }
}

#[test]
fn a_new_incarnation_forgets_paths_and_remembers_messages() {
    let mut world = World::new(3, &line(3));
    world.send(0, 2, "1").unwrap();
    world.send(2, 0, "2").unwrap();
    assert_eq!(world.relays[0].known.next_hop(id(2)), Some(id(1)));

    let reborn = Change::Reborn { reason: CloseReason::Left };
    world.step(0, |relay, cx, transport| relay.on_change(cx, transport, &reborn));
    assert_eq!(world.relays[0].known.next_hop(id(2)), None);

    let header = RelayHeader {
        id: RelayId { origin: id(2), incarnation: Incarnation(1), sequence: 1 },
        target: id(0),
        ttl: 1,
        hops: 2,
        flooded: true,
        key: None,
        cargo: RelayedFrame::Message,
        destination: Destination::Inbox,
    };
    let frame = Frame::Relayed { header: header.into(), payload: "2".into() };
    world.give(1, 0, frame);
    assert_eq!(world.texts(0), ["2"], "a late copy is still a duplicate");
}

#[test]
fn a_restarted_target_can_be_reached_and_can_send() {
    let mut world = World::new(3, &line(3));
    for _ in 0..3 {
        world.send(0, 2, "to the first incarnation").unwrap();
        world.send(2, 0, "of the first incarnation").unwrap();
    }

    // Node 2 restarts.
    world.net.cut(1, 2);
    let mut config = Config::default();
    config.relay.ttl = 5;
    world.net.nodes[2] = Environment::numbered(2, &config);
    world.relays[2] = Relay::default();
    world.net.nodes[2].me.instance.incarnation = Incarnation(2);
    world.net.link(1, 2);

    world.send(0, 2, "to the second incarnation").unwrap();
    world.send(2, 0, "of the second incarnation").unwrap();

    assert_eq!(world.texts(2).last(), Some(&"to the second incarnation"));
    assert_eq!(
        world.texts(0).last(),
        Some(&"of the second incarnation"),
        "although its number is 1 again"
    );
    assert_eq!(world.failed, []);
}

#[test]
fn equal_states_have_equal_fingerprints() {
    let fingerprint = |world: &World| {
        let mut hasher = StableHasher::default();
        world.relays[1].fingerprint(&mut hasher);
        hasher.finish()
    };

    let mut one = World::new(3, &line(3));
    let mut other = World::new(3, &line(3));
    assert_eq!(fingerprint(&one), fingerprint(&other));

    one.send(0, 2, "1").unwrap();
    assert_ne!(fingerprint(&one), fingerprint(&other));

    other.send(0, 2, "1").unwrap();
    assert_eq!(fingerprint(&one), fingerprint(&other));
}

#[test]
fn only_an_answer_to_a_flooded_broadcast_prefers_its_path() {
    use crate::interface::declaration::services::topics::{REPORT, SERVER_MARK};

    for (variant, round, hop) in [(REPORT - 1, 1_u64, 1), (REPORT, 2, 1), (REPORT, 1, 3)] {
        let mut world = World::new(4, &ring(4));
        let origin = Instance { node: id(2), incarnation: Incarnation(1) };
        let broadcast = crate::types::MessageId { origin, sequence: 1 };
        let server = crate::ProcessId {
            node: id(2),
            birth: Incarnation(1),
            serial: crate::types::Serial(1),
        };
        let payload = SERVER_MARK.write(&(variant, server, round));
        let message = Parcel { payload, ..parcel(id(2), "") };

        world.step(0, |relay, cx, transport| {
            relay.known.learn(id(2), id(1), bounds(cx));
            relay.known.record_broadcast(broadcast, id(3), bounds(cx));
            relay.send(cx, transport, message).unwrap();
        });
        assert_eq!(world.net.next_frame().map(|frame| frame.to), Some(hop));
    }
}
