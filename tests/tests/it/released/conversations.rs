//! Nodes of the releases and present nodes form one cluster. The tests replay what a released
//! node sent when it met another one, and the present node answers.
//!
//! A recording has a line for each connection, which names the node that dialed it. Below it are
//! the frames that the released node sent on this connection. The last one is a message.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use hmac::{Hmac, KeyInit, Mac};
use partisan_proto::config::{HyParViewConfig, ManagerConfig, Secret};
use partisan_proto::driver::host::Service;
use partisan_proto::driver::process_host::{HostEvent, HostOptions, ProcessHost};
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::behaviour::ServerProcess;
use partisan_proto::processes::keyed::{KeyRouter, KeyedOptions};
use partisan_proto::processes::leases::{LEASE_SERVER, LeaseOptions, LeaseServer};
use partisan_proto::types::{ConnectionId, Ticket};
use partisan_proto::wire::{Confirm, ControlMessage, Decoded, Frame, Hello, ServerAt, decode};
use partisan_proto::{
    Action, Command, Config, Contact, Duration, Event, Incarnation, Instant, Node, NodeOptions,
    NodeSpec, Notification, Outbox,
};
use sha2::Sha256;

use super::release;
use crate::vectors::unhex;

/// One connection of the recording.
struct Line {
    /// Whether the released node dialed it.
    dialed: bool,
    /// The frames that the released node sent.
    frames: Vec<Frame>,
    /// How many of them have been sent.
    sent: usize,
    /// The present node's identifier of the connection, once it is open.
    connection: Option<ConnectionId>,
    /// How many frames the present node has sent on it.
    answers: usize,
}

impl Line {
    /// The next frames of the released node: the handshake takes turns with the answers, and the
    /// rest follows at once.
    fn next(&mut self) -> Vec<Event> {
        let due = match self.answers {
            answers if answers < 2 => answers + usize::from(self.dialed),
            _ => self.frames.len(),
        };
        let frames = self.frames[self.sent..due].to_vec();
        self.sent = due;
        let connection = self.connection.unwrap();
        frames.into_iter().map(|frame| Event::Received { connection, frame }).collect()
    }
}

/// Reads the connections of a release's recorded conversation.
fn recording(release: &Path, name: &str) -> Vec<Line> {
    let text = fs::read_to_string(release.join("conversations").join(name)).unwrap();
    let mut lines: Vec<Line> = Vec::new();
    for line in text.lines() {
        if let Some(dialer) = line.strip_prefix("dialed by ") {
            let dialed = dialer == "released";
            lines.push(Line { dialed, frames: Vec::new(), sent: 0, connection: None, answers: 0 });
            continue;
        }

        let mut bytes = BytesMut::from(&unhex(line)[..]);
        let Ok(Decoded::Frame(frame)) = decode(&mut bytes, u32::MAX) else { panic!("{line}") };
        lines.last_mut().unwrap().frames.push(frame);
    }
    lines
}

/// The present node and its actions.
struct Present {
    node: Node,
    outbox: Outbox,
    told: Vec<Action>,
}

impl Present {
    fn start(config: Config) -> Self {
        let config = Arc::new(config);
        let address = "127.0.0.1:2".parse().unwrap();
        let name = "present@127.0.0.1".parse().unwrap();
        let options = NodeOptions {
            spec: NodeSpec::new(name, vec![address], &config.channels, vec![]).unwrap(),
            incarnation: Incarnation(7),
            seed: [2; 32],
            snapshot: None,
            manager: None,
        };

        let mut outbox = Outbox::default();
        let node = Node::start(Instant::ZERO, options, config, &mut outbox).unwrap();
        outbox.actions.clear();
        Self { node, outbox, told: Vec::new() }
    }

    /// Handles an event, and the frames with which the released node reacts.
    fn handle(&mut self, event: Event, lines: &mut [Line]) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            self.node.handle(Instant::from_secs(1), event, &mut self.outbox);
            for action in self.outbox.actions.drain(..) {
                match action {
                    Action::Open { connection, .. } => {
                        let free = |line: &&mut Line| !line.dialed && line.connection.is_none();
                        let line = lines
                            .iter_mut()
                            .find(free)
                            .expect("one recorded connection for each lane");
                        line.connection = Some(connection);
                        events.push_back(Event::Opened { connection });
                    }
                    Action::Send { connection, .. } => {
                        let here = |line: &&mut Line| line.connection == Some(connection);
                        let line = lines.iter_mut().find(here).unwrap();
                        line.answers += 1;
                        events.extend(line.next());
                    }
                    Action::Close { .. } => {
                        panic!("the present node closes a connection: {action:?}")
                    }
                    other => self.told.push(other),
                }
            }
        }
    }
}

/// Replays a recording. The two nodes must become members of one cluster, and the message must
/// arrive.
fn replay(release: &Path, kind: &str, manager: ManagerConfig, present_joins: bool) -> Present {
    let joiner = if present_joins { "present" } else { "released" };
    let mut lines = recording(release, &format!("{kind}_{joiner}_joins.txt"));
    let mut present = Present::start(Config { manager, ..Config::default() });

    if present_joins {
        let command = Command::Join(Contact::at("127.0.0.1:1".parse().unwrap()));
        present.handle(Event::Command { ticket: Ticket(1), command }, &mut lines);
    }
    for number in 0..lines.len() {
        if lines[number].dialed {
            let connection = ConnectionId::accepted(number as u64);
            lines[number].connection = Some(connection);
            present.handle(Event::Accepted { connection }, &mut lines);
            for event in lines[number].next() {
                present.handle(event, &mut lines);
            }
        }
        assert_eq!(lines[number].sent, lines[number].frames.len(), "connection {number} is open");
    }

    assert_eq!(present.node.members().len(), 2);
    let is_up = |action: &Action| matches!(action, Action::Notify(Notification::NodeUp { .. }));
    assert!(present.told.iter().any(is_up));
    let hello =
        |action: &Action| matches!(action, Action::Deliver(message) if message.payload == "hello");
    assert!(present.told.iter().any(hello));
    present
}

#[test]
fn a_released_node_joins_a_present_one() {
    for release in super::all() {
        replay(&release, "pluggable", ManagerConfig::default(), false);
        replay(&release, "hyparview", HyParViewConfig::default().into(), false);
    }
}

#[test]
fn a_present_node_joins_a_released_one() {
    for release in super::all() {
        replay(&release, "pluggable", ManagerConfig::default(), true);
        replay(&release, "hyparview", HyParViewConfig::default().into(), true);
    }
}

/// Both nodes vote, and the present one runs keyed servers, which these releases lack.
#[test]
fn a_released_node_gets_one_empty_request_for_keyed_servers_and_no_question_about_numbers() {
    for release in [release("0.1.0"), release("0.1.1")] {
        let Present { mut node, told, .. } =
            replay(&release, "pluggable", ManagerConfig::default(), false);
        let mut voters = vec![node.spec().name().clone()];
        voters.extend(told.iter().filter_map(|action| match action {
            Action::Notify(Notification::NodeUp { spec, .. }) => Some(spec.name().clone()),
            _ => None,
        }));
        let mut host = ProcessHost::new(Instant::from_secs(1), &node, HostOptions::default());
        let voters = LeaseOptions::new(&voters).length(Duration::from_secs(1));
        let (leases, spawn) = Service::Leases(voters).program();
        host.spawn(leases, spawn);
        let options = KeyedOptions::new("rooms").unwrap().keep("lobby").unwrap();
        let name = options.router_name().clone();
        let create = |_| -> ServerProcess<LeaseServer> { unreachable!("there is no majority") };
        let spawn = SpawnOptions { name: Some(name.clone()), ..SpawnOptions::default() };
        host.spawn(Box::new(KeyRouter::new(options, create)), spawn);

        let (mut probes, mut about_votes) = (Vec::new(), 0);
        for frame in frames_in_two_seconds(&mut node, &mut host) {
            match frame {
                Frame::Request { header, payload } => match header.to {
                    ServerAt::Name(to) if to == name => probes.push(payload),
                    ServerAt::Name(to) if to.as_str() == LEASE_SERVER => about_votes += 1,
                    to => panic!("{to:?}"),
                },
                Frame::Control(ControlMessage::Lease(message)) => {
                    assert!(message.round < 1 << 63, "a question about numbers");
                    about_votes += 1;
                }
                _ => {}
            }
        }
        assert_eq!(probes, [""]);
        assert!(about_votes > 0);
    }
}

/// Runs the processes of a node whose peer is silent. Returns what the node sends.
fn frames_in_two_seconds(node: &mut Node, host: &mut ProcessHost) -> Vec<Frame> {
    let (mut out, mut frames) = (Outbox::default(), Vec::new());
    for now in (0..20).map(|tenths| Instant::from_secs(1) + Duration::from_millis(100 * tenths)) {
        let mut next = Some(HostEvent::Node(Event::Wake));
        while let Some(event) = next {
            match event {
                HostEvent::Node(event) => host.handle(node, now, event, &mut out),
                HostEvent::Ready(process) => host.run(now, process),
                _ => {}
            }
            for action in out.actions.drain(..) {
                if let Some(Action::Send { frame, .. }) = host.on_action(node, action) {
                    frames.push(frame);
                }
            }
            next = host.poll(now, node);
        }
    }
    frames
}

/// The HMAC-SHA-256 of the transcript under the secret.
fn proof(secret: &str, role: u8, hellos: [&Hello; 2]) -> Option<[u8; 32]> {
    let mut transcript = vec![role];
    for hello in hellos {
        hello.encode(&mut transcript);
    }

    let mut mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).unwrap();
    mac.update(&transcript);
    Some(mac.finalize().into_bytes().into())
}

/// The proofs depend on both hellos, and the present node's hello may change. So the proofs are not
/// recorded. This test computes them as 0.1.0 does.
#[test]
fn all_releases_prove_the_secret_in_the_same_way() {
    let secret = "correct horse battery staple";
    let secret_config = Some(Secret(secret.to_owned()));
    let mut present = Present::start(Config { secret: secret_config, ..Config::default() });
    let connection = ConnectionId::accepted(0);
    let mut answer = |event| {
        present.node.handle(Instant::from_secs(1), event, &mut present.outbox);
        let sent = present.outbox.actions.drain(..).filter_map(|action| match action {
            Action::Send { frame, .. } => Some(frame),
            _ => None,
        });
        sent.collect::<Vec<Frame>>()
    };
    let frames = recording(&release("0.1.0"), "pluggable_released_joins.txt").remove(0).frames;
    let [Frame::Hello(theirs), Frame::Control(ControlMessage::Confirm(confirm)), ..] = &frames[..]
    else {
        panic!("the recording has no handshake")
    };

    assert_eq!(answer(Event::Accepted { connection }), []);
    let hello = answer(Event::Received { connection, frame: frames[0].clone() });
    let [Frame::Hello(ours)] = &hello[..] else { panic!("{hello:?}") };
    let confirm = Confirm { proof: proof(secret, 0, [theirs, ours]), ..(**confirm).clone() };
    let frame = Frame::Control(ControlMessage::Confirm(confirm.into()));
    let accept = answer(Event::Received { connection, frame });
    let Some(Frame::Control(ControlMessage::Accept(accept))) = accept.first() else {
        panic!("{accept:?}")
    };
    assert_eq!(accept.proof, proof(secret, 1, [theirs, ours]));
}
