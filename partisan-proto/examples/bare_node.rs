//! A driver for three bare `Node`s, in memory and in virtual time. One node sends on a named channel,
//! monitors a process on another, and learns by a timeout that this one has crashed.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::sync::Arc;

use partisan_proto::interface::{Lane, ProcessAct};
use partisan_proto::types::{CloseReason, ConnectionId, OpenError, Serial, Ticket};
use partisan_proto::{
    Action, Address, ChannelOptions, Channels, Command, Config, Contact, Duration, Event,
    ExitReason, Incarnation, Instant, Node, NodeOptions, NodeSpec, Outbox, ProcessId, Signal,
};

#[derive(Default)]
struct Driver {
    now: Instant,
    /// The running nodes, by their ports.
    nodes: BTreeMap<u16, (Node, Outbox)>,
    /// For each end of a connection, the other end.
    sockets: BTreeMap<(u16, ConnectionId), (u16, ConnectionId)>,
    events: VecDeque<(u16, Event)>,
    /// The source of unique tickets and connection numbers.
    last_number: u64,
    /// The messages and signals for the application.
    received: Vec<Action>,
}

impl Driver {
    fn command(&mut self, port: u16, command: Command) {
        self.last_number += 1;
        self.events.push_back((port, Event::Command { ticket: Ticket(self.last_number), command }));
    }

    fn run_for(&mut self, span: Duration) {
        let until = self.now + span;
        while let Some((port, event)) = self.events.pop_front().or_else(|| self.next_wake(until)) {
            if let Some((node, outbox)) = self.nodes.get_mut(&port) {
                node.handle(self.now, event, outbox);
                std::mem::take(&mut outbox.actions)
                    .into_iter()
                    .for_each(|it| self.perform(port, it));
            }
        }
        self.now = until;
    }

    /// Advances the clock to the earliest timer. Without these events, nothing is retried or times out.
    fn next_wake(&mut self, until: Instant) -> Option<(u16, Event)> {
        let timers = self.nodes.iter().filter_map(|(port, (_, out))| Some((out.wake_at?.0, *port)));
        let (at, port) = timers.min().filter(|(at, _)| *at <= until)?;
        self.now = self.now.max(at);
        Some((port, Event::Wake))
    }

    fn perform(&mut self, port: u16, action: Action) {
        match action {
            Action::Open { connection, addresses, .. } => {
                let Some(&peer) = self.nodes.keys().find(|it| addresses.contains(&address(**it)))
                else {
                    let error = OpenError::Refused;
                    return self.events.push_back((port, Event::OpenFailed { connection, error }));
                };
                // A node numbers the connections that it dials, and its driver those that it accepts.
                self.last_number += 1;
                let accepted = ConnectionId::accepted(self.last_number);
                self.sockets.insert((port, connection), (peer, accepted));
                self.sockets.insert((peer, accepted), (port, connection));
                self.events.push_back((peer, Event::Accepted { connection: accepted }));
                self.events.push_back((port, Event::Opened { connection }));
            }
            Action::Send { connection, frame } => {
                if let Some(&(peer, connection)) = self.sockets.get(&(port, connection)) {
                    self.events.push_back((peer, Event::Received { connection, frame }));
                }
            }
            Action::Close { connection, .. } => {
                if let Some((peer, connection)) = self.sockets.remove(&(port, connection)) {
                    self.sockets.remove(&(peer, connection));
                    let reason = CloseReason::ClosedByPeer;
                    self.events.push_back((peer, Event::Closed { connection, reason }));
                }
            }
            Action::Reply { result, .. } => _ = result.expect("each command here succeeds"),
            Action::Notify(notification) => println!("{:?} {port}: {notification}", self.now),
            Action::Deliver(_) | Action::DeliverBroadcast(_) | Action::Signal { .. } => {
                self.received.push(action)
            }
            // These nodes never restart, have no broadcast store, and get no calls or exit signals.
            Action::Persist(_) | Action::Ask { .. } | Action::Serve(_) | Action::End { .. } => {}
        }
    }
}

fn address(port: u16) -> Address {
    std::net::SocketAddr::from(([127, 0, 0, 1], port)).into()
}

fn main() -> Result<(), Box<dyn Error>> {
    let channels = Channels::new([("bulk".parse()?, ChannelOptions::lanes(2))])?;
    let config = Arc::new(Config { channels, ..Config::default() });
    let process = Serial(1);
    let mut driver = Driver::default();
    for (port, name) in [(1, "alice@host"), (2, "bob@host"), (3, "carol@host")] {
        let spec = NodeSpec::new(name.parse()?, vec![address(port)], &config.channels, vec![])?;
        let incarnation = Incarnation(1); // must increase with each restart
        let seed = [port as u8; 32]; // in production: random bytes
        let options = NodeOptions { spec, incarnation, seed, snapshot: None, manager: None };
        let mut outbox = Outbox::default();
        let node = Node::start(driver.now, options, config.clone(), &mut outbox)?;
        outbox.actions.drain(..).for_each(|action| driver.perform(port, action));
        driver.nodes.insert(port, (node, outbox));
        // A process can monitor, or be monitored, only once its node knows it.
        driver.command(port, Command::Spawn { process, options: Default::default() });
    }
    for port in [1, 3] {
        driver.command(port, Command::Join(Contact::at(address(2))));
    }
    driver.run_for(Duration::from_secs(5));

    // Alice has met Carol through Bob.
    let carol = ProcessId { serial: process, ..driver.nodes[&3].0.own_process() };
    let channel = config.channels.id("bulk").ok_or("the channel is not configured")?;
    let hello = partisan_proto::Send {
        to: carol.node,
        channel,
        key: None,
        destination: Default::default(),
        relay: false,
        payload: "hello".into(),
    };
    driver.command(1, Command::Send(hello));
    let act = ProcessAct::Monitor {
        number: 1,
        target: carol.into(),
        lane: Lane::default(),
        tag: 0,
        alias: None,
    };
    driver.events.push_back((1, Event::Process { process, act: act.into() }));
    driver.run_for(Duration::from_secs(1));

    // Carol's machine loses power, so nothing closes her connections.
    driver.nodes.remove(&3);
    driver.run_for(Duration::from_secs(10));

    let [Action::Deliver(message), Action::Signal { signal, .. }] = &driver.received[..] else {
        return Err(format!("unexpected: {:?}", driver.received).into());
    };
    assert_eq!((message.channel, &message.payload[..]), (channel, &b"hello"[..]));
    assert!(matches!(signal, Signal::Down { reason: ExitReason::NoConnection, .. }));
    Ok(())
}
