//! Benchmarks for the core: `Node::handle` for sending and receiving a plain message, and the
//! timers.

use std::collections::VecDeque;
use std::hint::black_box;
use std::sync::Arc;

use bytes::Bytes;
use divan::Bencher;
use divan::counter::ItemsCount;
use partisan_proto::interface::{Timer, Timers};
use partisan_proto::types::{ConnectionId, Ticket};
use partisan_proto::wire::{Destination, Frame};
use partisan_proto::{
    Action, ChannelId, Command, Config, Contact, Duration, Event, Incarnation, Instant, Node,
    NodeName, NodeOptions, NodeSpec, Outbox, Send,
};

/// Two nodes and the events in flight between them.
struct Pair {
    nodes: [Node; 2],
    outbox: Outbox,
    /// For each node, the local and the remote identifier of each of its connections.
    links: [Vec<(ConnectionId, ConnectionId)>; 2],
    events: VecDeque<(usize, Event)>,
}

impl Pair {
    /// Starts both nodes and joins the first to the second.
    fn connected() -> Self {
        let mut outbox = Outbox::default();
        let nodes = [1, 2].map(|port| start(port, &mut outbox));
        outbox.actions.clear();
        let mut pair =
            Self { nodes, outbox, links: [Vec::new(), Vec::new()], events: VecDeque::new() };
        let address = pair.nodes[1].spec().addresses()[0].clone();
        let join =
            Event::Command { ticket: Ticket(1), command: Command::Join(Contact::at(address)) };
        pair.events.push_back((0, join));
        pair.settle();
        let other = pair.nodes[1].instance().node;
        let routes = pair.nodes[0].routes().peer(other).expect("the join connects the nodes");
        assert!(routes.is_full(), "all lanes are open");
        pair
    }

    fn settle(&mut self) {
        while let Some((node, event)) = self.events.pop_front() {
            self.nodes[node].handle(Instant::ZERO, event, &mut self.outbox);
            for action in std::mem::take(&mut self.outbox.actions) {
                self.perform(node, action);
            }
        }
    }

    fn perform(&mut self, node: usize, action: Action) {
        let other = 1 - node;
        match action {
            Action::Open { connection, .. } => {
                let accepted = ConnectionId::accepted(self.links[other].len() as u64);
                self.links[node].push((connection, accepted));
                self.links[other].push((accepted, connection));
                let accept = Event::Accepted { connection: accepted };
                self.events.push_back((other, accept));
                self.events.push_back((node, Event::Opened { connection }));
            }
            Action::Send { connection, frame } => {
                let link = self.links[node].iter().find(|(local, _)| *local == connection);
                let connection = link.expect("a known connection").1;
                self.events.push_back((other, Event::Received { connection, frame }));
            }
            _ => {}
        }
    }
}

fn start(port: u16, outbox: &mut Outbox) -> Node {
    let config = Arc::new(Config::default());
    let name = NodeName::new(&format!("{port}@bench")).expect("the name is valid");
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], port)).into();
    let spec = NodeSpec::new(name, vec![address], &config.channels, Vec::new());
    let options = NodeOptions {
        spec: spec.expect("the spec is valid"),
        incarnation: Incarnation(1),
        seed: [port as u8; 32],
        snapshot: None,
        manager: None,
    };
    Node::start(Instant::ZERO, options, config, outbox).expect("the configuration is valid")
}

fn main() {
    divan::main();
}

const PAYLOAD: Bytes = Bytes::from_static(&[0xa5; 64]);

#[divan::bench(args = [None, Some(7)])]
fn send_with_key(bencher: Bencher<'_, '_>, key: &Option<u64>) {
    let mut pair = Pair::connected();
    let to = pair.nodes[1].instance().node;
    let message = Send {
        relay: false,
        to,
        channel: ChannelId::DEFAULT,
        key: *key,
        destination: Destination::Inbox,
        payload: PAYLOAD,
    };
    bencher.counter(ItemsCount::new(1_usize)).bench_local(|| {
        let command = Command::Send(message.clone());
        let event = Event::Command { ticket: Ticket(1), command };
        pair.nodes[0].handle(Instant::ZERO, event, &mut pair.outbox);
        black_box(&pair.outbox.actions);
        pair.outbox.actions.clear();
    });
}

#[divan::bench]
fn receive(bencher: Bencher<'_, '_>) {
    let mut pair = Pair::connected();
    let lane = pair.nodes[1].connections();
    let lane = lane.iter().find(|info| info.channel == ChannelId::DEFAULT);
    let connection = lane.expect("the default channel has a lane").connection;
    bencher.counter(ItemsCount::new(1_usize)).bench_local(|| {
        let frame = Frame::App { destination: Destination::Inbox, payload: PAYLOAD };
        let event = Event::Received { connection, frame };
        pair.nodes[1].handle(Instant::ZERO, event, &mut pair.outbox);
        black_box(&pair.outbox.actions);
        pair.outbox.actions.clear();
    });
}

#[divan::bench(args = [4, 64, 1_024])]
fn pop_and_set_a_timer(bencher: Bencher<'_, '_>, count: u64) {
    let mut timers = Timers::default();
    let mut now = Instant::ZERO;
    for number in 0..count {
        timers.set(Timer::Custom(number), now + Duration::from_millis(number));
    }
    bencher.bench_local(|| {
        let (at, _) = timers.next().expect("a timer is set");
        now = at;
        let timer = timers.pop_due(now).expect("the timer is due");
        timers.set(black_box(timer), now + Duration::from_millis(count));
    });
}
