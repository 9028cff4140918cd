//! A discrete-event simulation of a mixed cluster of Rust nodes and models of Erlang nodes.

use std::collections::{BTreeMap, BTreeSet};

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

use super::super::Node;
use super::model::ErlangNode;
use super::neighbor_model::HyParViewNode;
use crate::erlang::config::{Config, Manager};
use crate::erlang::frames::FrameReader;
use crate::erlang::interface::{Action, Command, Delivery, Event, Message, Outbox};
use crate::erlang::spec::NodeSpec;
use crate::erlang::term::Term;
use crate::types::{CloseReason, ConnectionId, Instant, OpenError, Random, Ticket};

const MILLISECOND: Duration = Duration::from_millis(1);

pub(super) enum Machine {
    Rust(alloc::boxed::Box<Node>),
    Erlang(alloc::boxed::Box<ErlangNode>),
    Neighbor(HyParViewNode),
}

/// A node and the port at which it listens.
pub(super) struct Host {
    pub(super) machine: Machine,
    pub(super) port: u16,
    pub(super) wake_at: Option<Instant>,
}

type End = (usize, ConnectionId);

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) hosts: Vec<Host>,
    /// The scheduled events, ordered by time.
    queue: BTreeMap<(Instant, u64), (usize, Event)>,
    /// The other end of each open connection.
    links: BTreeMap<End, End>,
    count: u64,
    gossip: usize,
    /// The number of frames sent.
    pub(super) frames: usize,
    /// The source of random latency. If `None`, the latency is always one millisecond.
    pub(super) delays: Option<Random>,
    /// The latest scheduled arrival at each connection end, which keeps delivery FIFO.
    arrivals: BTreeMap<End, Instant>,
    /// The pairs of nodes of which the first cannot dial the second.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    /// What the Rust nodes emitted to their applications. These applications echo every request.
    pub(super) outputs: Vec<Action>,
}

pub(super) fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

impl World {
    fn start(rust: usize, erlang: usize) -> Self {
        Self::with(Manager::Pluggable, rust, erlang)
    }

    pub(super) fn with(manager: Manager, rust: usize, erlang: usize) -> Self {
        let mut world = Self {
            now: Instant::from_secs(1),
            hosts: Vec::new(),
            queue: BTreeMap::new(),
            links: BTreeMap::new(),
            count: 0,
            gossip: 0,
            frames: 0,
            delays: None,
            arrivals: BTreeMap::new(),
            cuts: BTreeSet::new(),
            outputs: Vec::new(),
        };
        for number in 0..rust + erlang {
            let name = format!("n{number}@127.0.0.1");
            let port = 7000 + number as u16;
            let machine = match manager {
                _ if number < rust => {
                    Machine::Rust(rust_node(world.now, &name, port, manager).into())
                }
                Manager::Pluggable => {
                    Machine::Erlang(ErlangNode::start(world.now, &name, port).into())
                }
                Manager::HyParView => {
                    Machine::Neighbor(HyParViewNode::start(world.now, &name, port))
                }
            };
            world.hosts.push(Host { machine, port, wake_at: Some(world.now) });
        }
        world
    }

    /// Schedules an event for one end of a connection, after the network latency.
    fn schedule(&mut self, end: End, event: Event) {
        let delay = self.delays.as_mut().map(|random| match random.chance(0.05) {
            true => random.up_to(Duration::from_millis(150)),
            false => random.up_to(Duration::from_millis(20)),
        });
        let at = self.arrivals.entry(end).or_insert(self.now);
        *at = (*at).max(self.now + MILLISECOND + delay.unwrap_or_default());
        self.count += 1;
        self.queue.insert((*at, self.count), (end.0, event));
    }

    pub(super) fn command(&mut self, node: usize, command: Command) {
        self.count += 1;
        let event = Event::Command { ticket: Ticket(0), command };
        self.queue.insert((self.now + MILLISECOND, self.count), (node, event));
    }

    /// The other end of a connection, while both are open.
    fn other_end(&self, end: End) -> Option<End> {
        self.links.get(&end).copied().filter(|other| self.links.get(other) == Some(&end))
    }

    /// Every other node joins the first one.
    pub(super) fn join_all(&mut self) {
        for node in 1..self.hosts.len() {
            self.command(node, Command::Join(address(self.hosts[0].port)));
        }
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let wakes = self.hosts.iter().enumerate();
            let wake = wakes.filter_map(|(node, host)| Some((host.wake_at?, node))).min();
            let next = self.queue.first_key_value().map(|((at, _), _)| *at);
            let at = match (wake, next) {
                (Some((wake, _)), Some(next)) => wake.min(next),
                (wake, next) => next.or_else(|| wake.map(|wake| wake.0)).unwrap_or(end),
            };
            if at >= end {
                self.now = end;
                return;
            }
            self.now = self.now.max(at);
            if next == Some(at) {
                let (_, (node, event)) = self.queue.pop_first().unwrap();
                self.handle(node, event);
            } else if let Some((_, node)) = wake {
                self.handle(node, Event::Wake);
            }
        }
    }

    fn handle(&mut self, node: usize, event: Event) {
        if let Event::Closed { connection, .. } = &event {
            self.links.remove(&(node, *connection));
        }
        let mut outbox = Outbox::default();
        match &mut self.hosts[node].machine {
            Machine::Rust(machine) => machine.handle(self.now, read(machine, event), &mut outbox),
            Machine::Erlang(machine) => machine.handle(self.now, event, &mut outbox),
            Machine::Neighbor(machine) => machine.handle(self.now, event, &mut outbox),
        }
        self.hosts[node].wake_at = outbox.wake_at;
        for action in outbox.actions {
            self.perform(node, action);
        }
    }

    fn perform(&mut self, node: usize, action: Action) {
        match action {
            Action::Open { connection, address, .. } => {
                let port = address.port();
                let other = self.hosts.iter().position(|host| host.port == port);
                let Some(other) = other.filter(|other| !self.cuts.contains(&(node, *other))) else {
                    let error = OpenError::Refused;
                    return self
                        .schedule((node, connection), Event::OpenFailed { connection, error });
                };
                self.count += 1;
                let accepted = ConnectionId::accepted(self.count);
                self.links.insert((node, connection), (other, accepted));
                self.links.insert((other, accepted), (node, connection));
                self.schedule((node, connection), Event::Opened { connection });
                self.schedule((other, accepted), Event::Accepted { connection: accepted });
            }
            Action::Send { connection, frame } => {
                self.frames += 1;
                let name = b"membership_strategy";
                self.gossip += usize::from(frame.windows(name.len()).any(|part| part == name));
                if let Some((other, connection)) = self.other_end((node, connection)) {
                    let frame = frame.slice(4..);
                    self.schedule((other, connection), Event::Received { connection, frame });
                }
            }
            Action::Close { connection, .. } => {
                self.close((node, connection), CloseReason::ClosedByPeer)
            }
            output => {
                let answer = match &output {
                    Action::Deliver(Delivery { message, .. }) => echo(message),
                    _ => None,
                };
                answer.into_iter().for_each(|answer| self.command(node, answer));
                self.outputs.push(output);
            }
        }
    }

    /// Closes one end of a connection. The other end sees the close after all frames in flight.
    fn close(&mut self, end: End, reason: CloseReason) {
        if let Some(other) = self.other_end(end) {
            self.schedule(other, Event::Closed { connection: other.1, reason });
        }
        self.links.remove(&end);
    }

    /// Crashes a node and starts `machine` in its place.
    pub(super) fn restart(&mut self, node: usize, machine: Machine, port: u16) {
        let ends = self.links.keys().filter(|(end, _)| *end == node).copied();
        for end in Vec::from_iter(ends) {
            self.close(end, CloseReason::Broken);
        }
        self.queue.retain(|_, (receiver, _)| *receiver != node);
        self.hosts[node] = Host { machine, port, wake_at: Some(self.now) };
    }

    /// Breaks a random connection.
    pub(super) fn break_link(&mut self, random: &mut Random) {
        let index = random.below(self.links.len());
        if let Some(end) = self.links.keys().nth(index).copied() {
            self.break_at(end);
        }
    }

    fn break_at(&mut self, end: End) {
        self.close(end, CloseReason::Broken);
        self.schedule(end, Event::Closed { connection: end.1, reason: CloseReason::Broken });
    }

    /// Breaks the connections that one node dialed to another, and refuses new ones.
    pub(super) fn cut(&mut self, one: usize, other: usize) {
        self.cuts.insert((one, other));
        let between =
            self.links.iter().filter(|(a, b)| (a.0, b.0) == (one, other) && a.1.is_dialled());
        for end in Vec::from_iter(between.map(|(end, _)| *end)) {
            self.break_at(end);
        }
    }

    fn members(&self, node: usize) -> Vec<String> {
        let port = |spec: &alloc::sync::Arc<NodeSpec>| spec.addresses()[0].port().to_string();
        let mut members: Vec<String> = match &self.hosts[node].machine {
            Machine::Rust(node) => node.members().map(port).collect(),
            Machine::Erlang(node) => node.members().map(port).collect(),
            Machine::Neighbor(node) => node.active.iter().map(port).collect(),
        };
        members.sort_unstable();
        members
    }

    pub(super) fn assert_members(&self, nodes: &[usize]) {
        let expected: Vec<_> =
            nodes.iter().map(|node| self.hosts[*node].port.to_string()).collect();
        for node in nodes {
            assert_eq!(self.members(*node), expected, "as node {node} sees it");
            if let Machine::Rust(machine) = &self.hosts[*node].machine {
                assert_eq!(machine.connected().count(), nodes.len() - 1, "of node {node}");
            }
        }
    }

    /// Measures the number of gossip messages per interval in the whole cluster.
    fn gossip_per_interval(&mut self) -> usize {
        self.gossip = 0;
        self.run(Duration::from_secs(100));
        self.gossip / 10
    }
}

/// Passes a received frame through a [`FrameReader`], as a real driver does.
fn read(node: &Node, event: Event) -> Event {
    let Event::Received { connection, frame } = event else {
        return event;
    };
    let bytes = [&(frame.len() as u32).to_be_bytes(), &frame[..]].concat();
    FrameReader::new(connection).take(&mut bytes[..].into(), node.max_frame(connection)).unwrap()
}

fn echo(message: &Message) -> Option<Command> {
    let (to, reply) = match message.clone() {
        Message::Call { request, reply_to } => (reply_to, request),
        Message::Rpc { arguments, reply_to, .. } => (reply_to, Term::list(arguments)),
        _ => return None,
    };
    Some(Command::Respond { to, reply })
}

pub(super) fn rust_node(now: Instant, name: &str, port: u16, manager: Manager) -> Node {
    let spec = NodeSpec::new(name, vec![address(port)]).unwrap();
    let seed = [port as u8; 32];
    let config = Config { manager, ..Config::default() };
    Node::start(now, spec, &seed, config, &mut Outbox::default())
}

#[test]
#[ignore = "long tier"]
fn membership_converges_after_connection_losses_and_gossip_settles() {
    for (seed, rust, erlang) in [(1, 3, 2), (2, 1, 3), (3, 4, 0), (4, 2, 2)] {
        let random = &mut Random::fork(&[seed; 32], "losses");
        let mut world = World::start(rust, erlang);
        let count = rust + erlang;
        world.join_all();

        for _ in 0..40 {
            world.run(random.up_to(Duration::from_secs(2)));
            world.break_link(random);
        }
        world.run(Duration::from_secs(60));

        world.assert_members(&Vec::from_iter(0..count));
        let gossip = world.gossip_per_interval();
        assert_eq!(gossip, count * (count - 1), "the same rate as in an Erlang-only cluster");
    }
}

#[test]
fn erlang_only_cluster_has_the_same_gossip_rate() {
    let mut world = World::start(0, 4);
    world.join_all();
    world.run(Duration::from_secs(30));
    world.assert_members(&[0, 1, 2, 3]);

    // Each of the 4 nodes gossips to the 3 others.
    assert_eq!(world.gossip_per_interval(), 4 * 3);
}

#[test]
fn a_node_that_left_stays_away_and_can_join_again() {
    // Nodes 0 to 2 are Rust nodes, and 3 and 4 Erlang nodes. Node `n` has the port 7000 + `n`.
    let mut world = World::start(3, 2);
    world.join_all();
    world.run(Duration::from_secs(30));

    world.command(1, Command::Leave);
    world.run(Duration::from_secs(60));
    world.assert_members(&[0, 2, 3, 4]);
    assert_eq!(world.members(1), ["7001"]);

    world.command(1, Command::Join(address(7003)));
    world.run(Duration::from_secs(20));
    world.assert_members(&[0, 1, 2, 3, 4]);
}

#[test]
fn an_erlang_node_joins_one_that_has_just_left() {
    // Node 0, at port 7000, is the only Rust node.
    let mut world = World::start(1, 3);
    world.join_all();
    world.run(Duration::from_secs(30));

    world.command(0, Command::Leave);
    world.run(Duration::from_secs(5));
    world.assert_members(&[1, 2, 3]);
    assert_eq!(world.members(0), ["7000"]);

    world.command(2, Command::Join(address(7000)));
    world.run(Duration::from_secs(5));
    world.assert_members(&[0, 1, 2, 3]);
}

#[test]
fn a_removed_node_learns_of_it() {
    // Nodes 0 to 2 are Rust nodes. Members are listed by port, and node 1 has 7001.
    let mut world = World::start(3, 1);
    world.join_all();
    world.run(Duration::from_secs(30));

    world.command(0, Command::Remove(crate::types::NodeName::new("n1@127.0.0.1").unwrap()));
    world.run(Duration::from_secs(60));
    world.assert_members(&[0, 2, 3]);
    assert_eq!(world.members(1), ["7001"]);
}

#[test]
fn restarted_node_rejoins_even_at_a_new_address() {
    let mut world = World::start(2, 2);
    world.join_all();
    world.run(Duration::from_secs(30));

    // Node 1 restarts at its old port, where the others redial it, and then at a new one.
    for port in [7001, 7009] {
        let node = rust_node(world.now, "n1@127.0.0.1", port, Manager::Pluggable);
        world.restart(1, Machine::Rust(node.into()), port);
        if port == 7009 {
            world.command(1, Command::Join(address(7000)));
        }
        world.run(Duration::from_secs(60));

        for node in 0..4 {
            let mut expected = vec!["7000", "7002", "7003"];
            expected.push(if port == 7001 { "7001" } else { "7009" });
            expected.sort_unstable();
            assert_eq!(world.members(node), expected, "as node {node} sees it");
        }
    }
}
