//! A virtual machine is rolled back to a snapshot, and its process continues with stale memory.
//!
//! `World` cannot roll a node back. But nodes are deterministic, so a second run of the same script
//! recreates the earlier state. This needs a simple network that the test controls.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::types::{CloseReason, ConnectionId, HandlerId, HandlerName, OpenError, Ticket};
use partisan_proto::wire::Destination;
use partisan_proto::{
    Action, Address, Answer, Broadcast, ChannelId, Command, Config, Contact, Duration, Event,
    Incarnation, Instant, Node, NodeName, NodeOptions, NodeSpec, Outbox, SendReliable,
};

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 3;

type End = (usize, ConnectionId);

/// Real node state machines, connected by a network without latency.
struct TestNetwork {
    now: Instant,
    nodes: Vec<Node>,
    wakes: Vec<Option<Instant>>,
    links: Vec<(End, End)>,
    queue: VecDeque<(usize, Event)>,
    connections: u64,
    acknowledged: BTreeSet<u64>,
    /// The messages and the broadcasts that arrived, with their receivers.
    delivered: Vec<(usize, u64)>,
    broadcast: Vec<(usize, u64)>,
}

fn address(node: usize) -> Address {
    format!("10.0.0.{}:9000", node + 1).parse().unwrap()
}

fn number(payload: &Bytes) -> u64 {
    u64::from_be_bytes(payload[..].try_into().unwrap())
}

impl TestNetwork {
    /// The state at the snapshot: three nodes that have formed a cluster and exchanged messages.
    fn at_snapshot() -> Self {
        let mut net = Self {
            now: Instant::from_secs(1),
            nodes: Vec::new(),
            wakes: vec![None; NODES],
            links: Vec::new(),
            queue: VecDeque::new(),
            connections: 0,
            acknowledged: BTreeSet::new(),
            delivered: Vec::new(),
            broadcast: Vec::new(),
        };
        for node in 0..NODES {
            let config = Config::default();
            let name = NodeName::new(&format!("n{node}")).unwrap();
            let spec = NodeSpec::new(name, vec![address(node)], &config.channels, vec![]);
            let options = NodeOptions {
                spec: spec.unwrap(),
                incarnation: Incarnation(1_000),
                seed: [node as u8; 32],
                snapshot: None,
                manager: None,
            };
            let mut out = Outbox::default();
            net.nodes.push(Node::start(net.now, options, Arc::new(config), &mut out).unwrap());
            net.perform(node, out);
        }
        for node in 1..NODES {
            net.command(node, 0, Command::Join(Contact::at(address(0))));
        }
        net.run_for(20 * SECOND);
        (1..=5).for_each(|number| net.send(number));
        net.run_for(SECOND);
        net
    }

    /// The first node sends a reliable message to the second one, and a broadcast to all.
    fn send(&mut self, number: u64) {
        let payload = Bytes::copy_from_slice(&number.to_be_bytes());
        let send = SendReliable {
            to: self.nodes[1].instance().node,
            channel: ChannelId::DEFAULT,
            key: None,
            destination: Destination::Inbox,
            payload: payload.clone(),
            relay: false,
            expires: None,
            label: None,
            ordered: number.is_multiple_of(2),
            id: None,
        };
        self.command(0, number, Command::SendReliable(Box::new(send)));
        let handler = HandlerId::of(&HandlerName::new("default").unwrap());
        let broadcast = Broadcast { handler, key: Bytes::new(), payload };
        self.command(0, 0, Command::Broadcast(broadcast));
    }

    fn command(&mut self, node: usize, ticket: u64, command: Command) {
        self.handle(node, Event::Command { ticket: Ticket(ticket), command });
    }

    fn handle(&mut self, node: usize, event: Event) {
        let mut out = Outbox::default();
        self.nodes[node].handle(self.now, event, &mut out);
        self.perform(node, out);
    }

    fn perform(&mut self, node: usize, out: Outbox) {
        self.wakes[node] = out.wake_at.map(|(at, _)| at);
        for action in out.actions {
            match action {
                Action::Open { connection, addresses, .. } => {
                    self.open(node, connection, &addresses);
                }
                Action::Send { connection, frame } => {
                    if let Some((other, connection)) = self.other_end((node, connection)) {
                        self.queue.push_back((other, Event::Received { connection, frame }));
                    }
                }
                Action::Close { connection, .. } => self.close((node, connection)),
                Action::Deliver(delivery) => {
                    self.delivered.push((node, number(&delivery.payload)));
                }
                Action::DeliverBroadcast(message) => {
                    self.broadcast.push((node, number(&message.payload)));
                }
                Action::Reply { ticket, result: Ok(Answer::Acknowledged) } => {
                    self.acknowledged.insert(ticket.0);
                }
                _ => {}
            }
        }
    }

    /// Opens a connection. Both nodes get a new random seed for it, as they do from real drivers.
    fn open(&mut self, node: usize, connection: ConnectionId, addresses: &[Address]) {
        self.connections += 1;
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&self.connections.to_be_bytes());
        let other = (0..NODES).find(|other| addresses.contains(&address(*other)));
        let Some(other) = other else {
            let error = OpenError::Refused;
            return self.queue.push_back((node, Event::OpenFailed { connection, error }));
        };
        let there = ConnectionId::accepted(self.connections);
        self.links.push(((node, connection), (other, there)));
        self.queue.push_back((other, Event::Reseeded { seed }));
        self.queue.push_back((other, Event::Accepted { connection: there }));
        self.queue.push_back((node, Event::Reseeded { seed }));
        self.queue.push_back((node, Event::Opened { connection }));
    }

    fn other_end(&self, end: End) -> Option<End> {
        self.links.iter().find_map(|(one, other)| match end {
            end if end == *one => Some(*other),
            end if end == *other => Some(*one),
            _ => None,
        })
    }

    fn close(&mut self, end: End) {
        if let Some((other, connection)) = self.other_end(end) {
            self.links.retain(|(one, other)| *one != end && *other != end);
            let reason = CloseReason::ClosedByPeer;
            self.queue.push_back((other, Event::Closed { connection, reason }));
        }
    }

    fn settle(&mut self) {
        while let Some((node, event)) = self.queue.pop_front() {
            self.handle(node, event);
        }
    }

    fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        self.settle();
        while let Some(at) = self.wakes.iter().flatten().copied().min().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            for node in 0..NODES {
                if self.wakes[node].is_some_and(|wake| wake <= self.now) {
                    self.handle(node, Event::Wake);
                }
            }
            self.settle();
        }
        self.now = end;
    }

    /// The connections of the first node.
    fn first_nodes_connections(&self) -> Vec<ConnectionId> {
        let ends = self.links.iter().flat_map(|(one, other)| [*one, *other]);
        ends.filter(|(node, _)| *node == 0).map(|(_, connection)| connection).collect()
    }

    /// Rolls the first node back to the snapshot, which breaks its connections. Its peers notice at
    /// once. Returns the connections that the node had at the snapshot: it believes them to be open
    /// until the caller reports them closed.
    fn roll_back(&mut self) -> Vec<ConnectionId> {
        let mut at_snapshot = Self::at_snapshot();
        self.first_nodes_connections()
            .into_iter()
            .for_each(|connection| self.close((0, connection)));
        self.nodes[0] = at_snapshot.nodes.swap_remove(0);
        self.wakes[0] = at_snapshot.wakes[0];
        self.settle();
        (self.acknowledged, self.delivered, self.broadcast) = Default::default();
        at_snapshot.first_nodes_connections()
    }
}

/// `undone` messages are sent between the snapshot and the rollback, and `unnoticed` ones after the
/// rollback but before the sender notices its broken connections.
#[test]
#[ignore = "long tier"]
fn no_acknowledged_message_is_lost_after_the_sender_is_rolled_back() {
    for undone in [0, 1, 10, 60] {
        for unnoticed in [0, 1, 10, 30] {
            // With `reconnects`, new sessions begin in the period that is rolled back.
            for reconnects in [false, true] {
                let mut net = TestNetwork::at_snapshot();
                for number in 100..100 + undone {
                    if reconnects && number == 105 {
                        for connection in net.first_nodes_connections() {
                            let reason = CloseReason::Broken;
                            net.close((0, connection));
                            net.handle(0, Event::Closed { connection, reason });
                        }
                        net.run_for(20 * SECOND);
                    }
                    net.send(number);
                    net.run_for(SECOND / 10);
                }
                net.run_for(SECOND);

                // The node sends before and after it notices that its connections are dead.
                let dead = net.roll_back();
                (200..200 + unnoticed).for_each(|number| net.send(number));
                for connection in dead {
                    net.handle(0, Event::Closed { connection, reason: CloseReason::Broken });
                }
                net.run_for(40 * SECOND);
                (300..320).for_each(|number| net.send(number));
                net.run_for(90 * SECOND);

                let case =
                    format!("{undone} undone, {unnoticed} unnoticed, reconnects: {reconnects}");
                let reached: BTreeSet<u64> =
                    net.delivered.iter().map(|(_, number)| *number).collect();
                let expected: BTreeSet<u64> = (200..200 + unnoticed).chain(300..320).collect();
                assert_eq!(net.acknowledged, expected, "{case}");
                assert_eq!(reached, expected, "{case}");
                for number in 300..320 {
                    for node in 1..NODES {
                        assert!(net.broadcast.contains(&(node, number)), "{case}: {node} {number}");
                    }
                }
            }
        }
    }
}
