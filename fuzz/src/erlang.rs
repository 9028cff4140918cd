//! Fuzzes Erlang interoperability: the term codec, and a node with hostile peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use partisan_proto::erlang::term::Term;
use partisan_proto::erlang::{
    Action, Answer, Authentication, Command, Config, Event, Manager, Message, Node, NodeSpec,
    Notification, Outbox, RemoteRef, ReplyTo,
};
use partisan_proto::types::{CloseReason, ConnectionId, Instant, NodeName, OpenError, Ticket};

/// Decoding never panics. A decoded term round-trips, can be displayed, and equals itself.
pub fn erlang_term(data: &[u8]) {
    let Ok(term) = Term::decode(data, 1 << 20) else {
        return;
    };
    let mut bytes = Vec::new();
    term.encode(&mut bytes).expect("what was decoded can be encoded");
    let again = Term::decode(&bytes, usize::MAX);
    assert_eq!(again.as_ref(), Ok(&term));
    assert!(again.is_ok_and(|again| again.cmp(&term).is_eq()));
    assert!(!term.to_string().is_empty());
}

/// One node, and everything that its peers, its driver and its application can do. Runs the input
/// twice, and both runs must have the same actions.
pub fn erlang_machine(data: &[u8]) {
    assert_eq!(run(data), run(data), "two runs of one script differ");
}

/// The state of a connection, as the driver sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionState {
    Opening,
    Open,
}

struct Driver {
    node: Node,
    now: Instant,
    outbox: Outbox,
    connections: BTreeMap<ConnectionId, ConnectionState>,
    /// The commands that have no reply yet.
    pending: BTreeSet<Ticket>,
    up: BTreeSet<NodeName>,
    accepted: u64,
    tickets: u64,
    reply_to: Option<ReplyTo>,
    log: String,
}

fn run(mut data: &[u8]) -> String {
    let mut outbox = Outbox::default();
    let address = "127.0.0.1:7102".parse().expect("a constant address");
    let spec = NodeSpec::new("bob@127.0.0.1", vec![address]).expect("a constant description");
    // The top bit of the first byte selects the manager.
    let manager = match data.first() {
        Some(128..) => Manager::HyParView,
        _ => Manager::Pluggable,
    };
    // The next bit gives the node a secret. Authentication is optional for its peers.
    let key = Authentication::secret([7; 16]).ok().map(Authentication::or_anonymous);
    let authentication = key.filter(|_| data.first().is_some_and(|first| first & 64 != 0));
    let config = Config { manager, authentication, ..Config::default() };
    let node = Node::start(Instant::ZERO, spec, &[7; 32], config, &mut outbox);
    let mut driver = Driver {
        node,
        now: Instant::ZERO,
        outbox,
        connections: BTreeMap::new(),
        pending: BTreeSet::new(),
        up: BTreeSet::new(),
        accepted: 0,
        tickets: 0,
        reply_to: None,
        log: String::new(),
    };
    while let [step, argument, rest @ ..] = data {
        data = driver.step(*step, *argument, rest);
    }
    driver.command(Command::Stop);
    assert!(driver.pending.is_empty(), "without an answer: {:?}", driver.pending);
    driver.log
}

impl Driver {
    /// Performs one step, and returns the remaining input.
    fn step<'a>(&mut self, step: u8, argument: u8, rest: &'a [u8]) -> &'a [u8] {
        let index = usize::from(argument) % self.connections.len().max(1);
        let chosen = self.connections.iter().nth(index).map(|(id, state)| (*id, *state));

        match (step % 8, chosen) {
            (0, _) => {
                self.accepted += 1;
                let connection = ConnectionId::accepted(self.accepted);
                self.connections.insert(connection, ConnectionState::Open);
                self.handle(Event::Accepted { connection });
            }
            (1 | 2, Some((connection, ConnectionState::Open))) => {
                // The input continues with the frame's length in two bytes, and then the frame.
                let [low, high, rest @ ..] = rest else {
                    return &[];
                };
                let length = usize::from(u16::from_le_bytes([*low, *high])).min(rest.len());
                let (frame, rest) = rest.split_at(length);

                let frame = frame.to_vec().into();
                self.handle(match step {
                    ..240 => Event::Received { connection, frame },
                    _ => Event::Skipped { connection, length: u32::MAX, front: frame },
                });
                return rest;
            }
            (3, Some((connection, ConnectionState::Opening))) if argument < 192 => {
                self.connections.insert(connection, ConnectionState::Open);
                self.handle(Event::Opened { connection });
            }
            (3, Some((connection, ConnectionState::Opening))) => {
                self.connections.remove(&connection);
                self.handle(Event::OpenFailed { connection, error: OpenError::Refused });
            }
            (4, Some((connection, _))) => {
                self.connections.remove(&connection);
                self.handle(Event::Closed { connection, reason: CloseReason::Broken });
            }
            (5, _) => {
                self.now += Duration::from_millis(u64::from(argument).pow(2));
                self.handle(Event::Wake);
            }
            (6, _) => self.command(command(argument, self.reply_to.clone())),
            (7, Some((connection, _))) if argument < 128 => {
                self.handle(Event::Congested { connection });
            }
            (7, Some((connection, _))) => self.handle(Event::Drained { connection }),
            _ => {}
        }

        rest
    }

    fn command(&mut self, command: Command) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.pending.insert(ticket);
        self.handle(Event::Command { ticket, command });
    }

    fn handle(&mut self, event: Event) {
        self.node.handle(self.now, event, &mut self.outbox);
        for action in std::mem::take(&mut self.outbox.actions) {
            self.log.push_str(&format!("{action:?}\n"));
            self.check(action);
        }
        assert!(self.outbox.wake_at.is_none_or(|at| at > self.now), "a timer was missed");
    }

    fn check(&mut self, action: Action) {
        match action {
            Action::Open { connection, .. } => {
                assert_eq!(self.connections.insert(connection, ConnectionState::Opening), None);
            }
            Action::Send { connection, frame } => {
                assert_eq!(self.connections.get(&connection), Some(&ConnectionState::Open));
                let term = Term::decode(&frame[4..], usize::MAX);
                assert!(term.is_ok() || frame[4..].starts_with(b"PAUTH1"), "{term:?}");
            }
            Action::Close { connection, .. } => {
                assert!(self.connections.remove(&connection).is_some());
            }
            Action::Reply { ticket, result } => {
                assert!(self.pending.remove(&ticket), "answered twice");
                if let Ok(Answer::Monitoring(monitor)) = result {
                    self.command(Command::Demonitor(monitor));
                }
            }
            Action::Notify(Notification::NodeUp(name)) => assert!(self.up.insert(name)),
            Action::Notify(Notification::NodeDown(name)) => assert!(self.up.remove(&name)),
            Action::Deliver(delivery) => {
                if let Message::Call { reply_to, .. } = delivery.message {
                    self.reply_to = Some(reply_to);
                }
            }
            _ => {}
        }
    }
}

fn command(argument: u8, reply_to: Option<ReplyTo>) -> Command {
    let node = if argument & 16 == 0 { "alice@127.0.0.1" } else { "bob@127.0.0.1" };
    let node = NodeName::new(node).expect("a constant name");
    let to = RemoteRef::name(node.clone(), "sink");
    let address = "127.0.0.1:7101".parse().expect("a constant address");
    let message = Term::from(i64::from(argument));
    let timeout = Duration::from_secs(5);
    match argument % 16 {
        0 | 1 => Command::Join(address),
        2 => Command::SyncJoin { address, deadline: timeout },
        3 => Command::Leave,
        4 => Command::Remove(node),
        5 | 6 => Command::Register("sink".into()),
        7 => Command::Unregister { name: "sink".into(), reason: message },
        8 => Command::Send { to, message },
        9 => Command::SendAcknowledged { to, message, timeout },
        10 | 11 => Command::Call { to, request: message, timeout },
        12 => Command::Monitor { target: to, timeout },
        13 => {
            let (module, function) = ("erlang".into(), "abs".into());
            Command::Rpc { node, module, function, arguments: vec![message], timeout }
        }
        14 => match reply_to {
            Some(to) => Command::Respond { to, reply: message },
            None => Command::Cast { to, message },
        },
        _ => match reply_to {
            Some(to) => Command::Reject { to, reason: message },
            None => {
                Command::Broadcast { handler: "h".into(), id: message.clone(), payload: message }
            }
        },
    }
}
