//! Nodes of the last release and present nodes form one cluster. The tests replay what a released
//! node sent when it met another one, and the present node answers.
//!
//! A recording has a line for each connection, which names the node that dialed it. Below it are
//! the frames that the released node sent on this connection. The last one is a message.
//!
//! With `RECORD_CONVERSATIONS=FOLDER`, these tests write the present code's recordings to that folder.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::{env, fs};

use bytes::BytesMut;
use hmac::{Hmac, KeyInit, Mac};
use partisan_proto::config::{HyParViewConfig, ManagerConfig, Secret};
use partisan_proto::types::{ConnectionId, Ticket};
use partisan_proto::wire::{Confirm, ControlMessage, Decoded, Frame, Hello, decode};
use partisan_proto::{
    Action, Command, Config, Contact, Event, Incarnation, Instant, Node, NodeOptions, NodeSpec,
    Notification, Outbox,
};
use sha2::Sha256;

use super::recorder::record;
use super::{LAST_RELEASE, release};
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

/// The recording of the last release that has this file name.
fn released(name: &str) -> String {
    fs::read_to_string(release(LAST_RELEASE).join("conversations").join(name)).unwrap()
}

/// Reads the connections of a recording.
fn parse(text: &str) -> Vec<Line> {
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

fn start(name: &str, port: u8, config: Config) -> Node {
    let config = Arc::new(config);
    let address = format!("127.0.0.1:{port}").parse().unwrap();
    let name = format!("{name}@127.0.0.1").parse().unwrap();
    let options = NodeOptions {
        spec: NodeSpec::new(name, vec![address], &config.channels, vec![]).unwrap(),
        incarnation: Incarnation(7),
        seed: [port; 32],
        snapshot: None,
        manager: None,
    };
    Node::start(Instant::ZERO, options, config, &mut Outbox::default()).unwrap()
}

impl Present {
    fn start(config: Config) -> Self {
        Self { node: start("present", 2, config), outbox: Outbox::default(), told: Vec::new() }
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
fn replay(recording: &str, config: Config, present_joins: bool) {
    let mut lines = parse(recording);
    let mut present = Present::start(config);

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
}

/// The file name of each conversation, the settings of its nodes, and whether the present one joins.
fn conversations() -> impl Iterator<Item = (String, Config, bool)> {
    let managers =
        [("pluggable", ManagerConfig::default()), ("hyparview", HyParViewConfig::default().into())];
    managers.into_iter().flat_map(|(kind, manager)| {
        ["present", "released"].map(|joiner| {
            let config = Config { manager: manager.clone(), ..Config::default() };
            (format!("{kind}_{joiner}_joins.txt"), config, joiner == "present")
        })
    })
}

#[test]
fn a_released_node_and_a_present_one_join_each_other() {
    for (name, config, present_joins) in conversations() {
        replay(&released(&name), config, present_joins);
    }
}

#[test]
fn the_conversations_of_the_present_code_can_be_recorded_and_replayed() {
    for (name, config, present_joins) in conversations() {
        let nodes = [start("released", 1, config.clone()), start("present", 2, config.clone())];
        let recording = record(nodes, usize::from(present_joins));

        replay(&recording, config, present_joins);
        if let Some(folder) = env::var_os("RECORD_CONVERSATIONS") {
            fs::create_dir_all(&folder).unwrap();
            fs::write(Path::new(&folder).join(name), recording).unwrap();
        }
    }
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
/// recorded. This test computes them as the last release does.
#[test]
fn the_secret_is_proved_as_in_the_last_release() {
    let secret = "the secret of both nodes";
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
    let frames = parse(&released("pluggable_released_joins.txt")).remove(0).frames;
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
