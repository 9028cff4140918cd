//! Tests that replay frames recorded from real Erlang nodes.

mod authentication;
mod broadcasts;
mod calls;
mod cluster;
mod dropped;
mod faults;
mod hyparview;
mod mailboxes;
mod model;
mod neighbor_model;
mod process_model;
mod relay;
mod users;

use alloc::string::ToString;
use alloc::vec;

use super::*;
use crate::erlang::interface::{Delivery, Message};
use crate::erlang::message;
use crate::erlang::testing::{self, frame};
use crate::types::{CloseReason, Duration};

/// The ID is 2 because joins and outbound connections share a counter, and the join takes 1.
const TO_ALICE: ConnectionId = ConnectionId::dialled(2);
const FROM_ALICE: ConnectionId = ConnectionId::accepted(1);

/// The node `bob@127.0.0.1`, to which the recorded frames were sent.
struct Bob {
    node: Node,
    now: Instant,
    outbox: Outbox,
}

impl Bob {
    fn start() -> Self {
        Self::with(Config::default())
    }

    fn with(config: Config) -> Self {
        let now = Instant::from_secs(1);
        let mut outbox = Outbox::default();
        let spec = NodeSpec::new("bob@127.0.0.1", vec!["127.0.0.1:7102".parse().unwrap()]);
        let node = Node::start(now, spec.unwrap(), &[7; 32], config, &mut outbox);
        Self { node, now, outbox }
    }

    fn handle(&mut self, event: Event) -> Vec<Action> {
        self.node.handle(self.now, event, &mut self.outbox);
        self.outbox.actions.drain(..).collect()
    }

    fn advance(&mut self, time: Duration) -> Vec<Action> {
        self.now += time;
        self.handle(Event::Wake)
    }

    fn command(&mut self, command: Command) -> Vec<Action> {
        self.handle(Event::Command { ticket: Ticket(1), command })
    }

    /// Feeds the recorded frame with this name to the node.
    fn receive(&mut self, connection: ConnectionId, name: &str) -> Vec<Action> {
        self.receive_bytes(connection, &frame(name).bytes)
    }

    fn receive_bytes(&mut self, connection: ConnectionId, bytes: &[u8]) -> Vec<Action> {
        self.handle(Event::Received { connection, frame: bytes[4..].to_vec().into() })
    }

    fn receive_term(&mut self, connection: ConnectionId, term: &Term) -> Vec<Action> {
        self.receive_bytes(connection, &message::frame(term, 1 << 20).unwrap())
    }

    fn connected() -> Self {
        Self::connected_with(Config::default())
    }

    fn connected_with(config: Config) -> Self {
        let mut bob = Self::with(config);
        bob.connect();
        bob
    }

    /// Joins the cluster of alice, which also dials this node.
    fn connect(&mut self) {
        let opened = self.command(Command::Join("127.0.0.1:7101".parse().unwrap()));
        let connection = TO_ALICE;
        let is_open = matches!(opened[0], Action::Open { connection: TO_ALICE, .. });
        assert!(is_open, "{opened:?}");
        assert!(self.handle(Event::Opened { connection }).is_empty());
        let hello = sent(&self.receive(connection, "hello_acceptor"));
        assert_eq!(hello, [frame("hello_default").text]);
        let joined = self.receive(connection, "state_one");
        let gossip = sent(&joined);
        assert!(gossip.iter().all(|text| text.contains("membership_strategy")), "{gossip:?}");
        let greeting = sent(&self.handle(Event::Accepted { connection: FROM_ALICE }));
        assert_eq!(greeting, ["{hello,'bob@127.0.0.1'}"]);
        let hello = Term::tuple([
            Term::atom("hello"),
            Term::atom("alice@127.0.0.1"),
            Term::atom("undefined"),
        ]);
        let up = self.receive_term(FROM_ALICE, &hello);
        let is_up = |action: &Action| matches!(action, Action::Notify(Notification::NodeUp(_)));
        assert!(up.iter().any(is_up), "{up:?}");
        assert_eq!(self.node.members().count(), 2);
    }
}

/// The terms that are sent, as text.
fn sent(actions: &[Action]) -> Vec<String> {
    let text = |action: &Action| match action {
        Action::Send { frame, .. } => Some(Term::decode(&frame[4..], 1 << 20).unwrap().to_string()),
        _ => None,
    };
    actions.iter().filter_map(text).collect()
}

/// The texts of the notifications.
fn notified(actions: &[Action]) -> Vec<String> {
    let text = |action: &Action| match action {
        Action::Notify(notification) => Some(notification.to_string()),
        _ => None,
    };
    actions.iter().filter_map(text).collect()
}

fn delivered(actions: &[Action]) -> Delivery {
    match actions {
        [Action::Deliver(delivery)] => delivery.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn recorded_join_adds_a_member() {
    let mut bob = Bob::connected();
    // Bob gossips the membership to alice at every interval.
    let gossip = sent(&bob.advance(Duration::from_secs(10)));
    assert_eq!(gossip.len(), 1);
    assert!(gossip[0].contains("alice") && gossip[0].contains("bob"));
}

#[test]
fn pong_uses_the_format_of_the_ping() {
    let mut bob = Bob::connected();
    for connection in [FROM_ALICE, TO_ALICE] {
        assert_eq!(sent(&bob.receive(connection, "ping")), [frame("pong").text]);
        let old = sent(&bob.receive(connection, "ping_old"));
        assert_eq!(old, [frame("pong_old").text], "the old format echoes the name");
    }
}

#[test]
fn recorded_messages_are_delivered() {
    let mut bob = Bob::connected();
    assert!(notified(&bob.receive(FROM_ALICE, "to_name"))[0].contains("nothing is registered"));

    bob.command(Command::Register("sink".into()));
    for (name, expected) in
        [("to_name", "{hello_from,alice,42}"), ("causal", "{c,2}"), ("padded", "{p,1}")]
    {
        let delivery = delivered(&bob.receive(FROM_ALICE, name));
        assert_eq!(delivery.to, "sink");
        assert_eq!(delivery.from.unwrap().as_str(), "alice@127.0.0.1");
        match delivery.message {
            Message::Info(message) => assert_eq!(message.to_string(), expected),
            other => panic!("{other:?}"),
        }
    }

    // A message that asks for an acknowledgment causes two actions: that, and the delivery.
    let first = bob.receive(FROM_ALICE, "acked");
    assert_eq!(sent(&first), [frame("ack").text]);
    assert_eq!(first.len(), 2);
    let again = bob.receive(FROM_ALICE, "acked");
    assert_eq!(sent(&again), [frame("ack").text], "it is acknowledged, but not delivered twice");
    assert_eq!(again.len(), 1);
}

#[test]
fn a_recorded_call_is_served() {
    let mut bob = Bob::connected();
    bob.command(Command::Register("calc".into()));

    for name in ["gen_call", "call_uri"] {
        let Message::Call { request, reply_to } = delivered(&bob.receive(FROM_ALICE, name)).message
        else {
            panic!("no call");
        };
        assert!(request.to_string().starts_with("{add,"));
        let answer = bob.command(Command::Respond { to: reply_to, reply: Term::Integer(5) });
        if name == "gen_call" {
            assert_eq!(sent(&answer), [frame("gen_reply").text]);
        }
    }

    let cast = delivered(&bob.receive(FROM_ALICE, "gen_cast")).message;
    assert_eq!(cast, Message::Cast(Term::atom("note")));

    let answer = sent(&bob.receive(FROM_ALICE, "rpc_call"));
    assert_eq!(answer, [frame("rpc_error").text.replace("badarg", "undef")]);
}

#[test]
fn recorded_monitor_receives_down() {
    let mut bob = Bob::connected();
    bob.command(Command::Register("sink".into()));
    let answer = sent(&bob.receive(FROM_ALICE, "monitor"));
    let text = &answer[0];
    let monitor = &text[text.find("{ok,").unwrap() + 4..text.len() - 3];
    let recorded = frame("monitor_ok").text;
    assert!(text.starts_with(&recorded[..recorded.find("{ok,").unwrap()]), "{text}");

    let down = bob.command(Command::Unregister { name: "sink".into(), reason: Term::atom("boom") });

    // The recorded `DOWN` has the reference of the recorded run.
    let old = "['bob@127.0.0.1'|<<\"#Ref<0.2171967245.3180593153.89008>\">>]";
    assert_eq!(sent(&down), [frame("down").text.replace(old, monitor)]);

    let unknown = sent(&bob.receive(FROM_ALICE, "monitor"));
    assert!(unknown[1].contains("noproc"), "{unknown:?}");
    assert_eq!(sent(&bob.receive(FROM_ALICE, "demonitor")), [frame("demonitor_ok").text]);
}

/// Returns the caller pid and the reply tag of each sent request.
fn requests(actions: &[Action]) -> Vec<(RefKind, Term)> {
    let request = |action: &Action| {
        let Action::Send { frame, .. } = action else {
            return None;
        };
        let term = Term::decode(&frame[4..], 1 << 20).unwrap();
        let content = &term.as_tuple().unwrap()[2];
        let from = content.as_tuple().unwrap()[1].as_tuple().unwrap();
        Some((RemoteRef::from_term(&from[0]).unwrap().kind, from[1].clone()))
    };
    actions.iter().filter_map(request).collect()
}

/// Calls a server on alice. Returns the pid and the tag of the caller.
fn call(bob: &mut Bob, command: Command) -> (RefKind, Term) {
    requests(&bob.command(command)).pop().unwrap()
}

fn alice(process: &str) -> RemoteRef {
    RemoteRef::name(NodeName::new("alice@127.0.0.1").unwrap(), process)
}

fn result(actions: &[Action]) -> &Result<Answer, CommandError> {
    match actions {
        [Action::Reply { result, .. }, ..] => result,
        other => panic!("{other:?}"),
    }
}

#[test]
fn call_accepts_only_the_reply_with_its_tag() {
    let mut bob = Bob::connected();
    let timeout = Duration::from_secs(5);
    let request = Term::atom("get");
    let command = Command::Call { to: alice("calc"), request, timeout };
    let (pid, tag) = call(&mut bob, command.clone());

    let answer = |tag: Term| message::forward(&pid, Term::tuple([tag, Term::Integer(7)])).unwrap();
    assert!(bob.receive_term(FROM_ALICE, &answer(Term::atom("other"))).is_empty());
    let answered = bob.receive_term(FROM_ALICE, &answer(tag.clone()));
    assert_eq!(result(&answered), &Ok(Answer::Value(Term::Integer(7))));
    assert!(bob.receive_term(FROM_ALICE, &answer(tag)).is_empty(), "late answers are dropped");

    // A call without a reply ends at its timeout, or when the connection closes.
    call(&mut bob, command.clone());
    assert_eq!(result(&bob.advance(timeout)), &Err(CommandError::Timeout));
    call(&mut bob, command);
    let reason = CloseReason::ClosedByPeer;
    let lost = bob.handle(Event::Closed { connection: FROM_ALICE, reason });
    let lost = lost.iter().find(|action| matches!(action, Action::Reply { .. })).unwrap().clone();
    assert!(matches!(result(&[lost]), Err(CommandError::ConnectionLost(_))));
}

#[test]
fn down_that_overtakes_the_monitor_reply_is_delivered() {
    let mut bob = Bob::connected();
    let timeout = Duration::from_secs(5);
    let (pid, tag) = call(&mut bob, Command::Monitor { target: alice("calc"), timeout });
    let monitor = Term::improper([Term::atom("alice@127.0.0.1")], Term::text("#Ref<0.1.2.3>"));
    let down = [
        Term::atom("DOWN"),
        monitor.clone(),
        Term::atom("process"),
        alice("calc").to_term(),
        Term::atom("boom"),
    ];
    let down = message::forward(&message::name("partisan_monitor"), gen_cast(Term::tuple(down)));
    let down = down.unwrap();

    assert!(bob.receive_term(FROM_ALICE, &down).is_empty());

    let answer = Term::tuple([tag, Term::tuple([Term::atom("ok"), monitor])]);
    let actions = bob.receive_term(FROM_ALICE, &message::forward(&pid, answer).unwrap());
    assert!(matches!(result(&actions), Ok(Answer::Monitoring(_))));
    assert!(matches!(&actions[1], Action::Down { reason, .. } if *reason == Term::atom("boom")));

    assert!(bob.receive_term(FROM_ALICE, &down).is_empty());
}

#[test]
fn monitor_on_an_unknown_name_fires_immediately() {
    let mut bob = Bob::connected();
    let timeout = Duration::from_secs(5);
    let (pid, tag) = call(&mut bob, Command::Monitor { target: alice("nobody"), timeout });

    let refusal = Term::tuple([Term::atom("error"), Term::atom("badarg")]);
    let answer = message::forward(&pid, Term::tuple([tag, refusal])).unwrap();
    let actions = bob.receive_term(FROM_ALICE, &answer);
    assert!(matches!(result(&actions), Ok(Answer::Monitoring(_))));
    assert!(matches!(&actions[1], Action::Down { reason, .. } if *reason == Term::atom("noproc")));
}

#[test]
fn leave_is_gossiped_and_closes_every_connection() {
    let mut bob = Bob::connected();
    let left = bob.command(Command::Leave);

    // In the gossiped member set, `false` marks bob's token as removed.
    let farewell = &sent(&left)[0];
    let own = farewell.rsplit("bob@127.0.0.1'},").next().unwrap();
    let token = &own[..own.find(']').unwrap()];
    assert!(token.ends_with("false}"), "{farewell}");

    let closed = left.iter().filter(|action| matches!(action, Action::Close { .. })).count();
    assert_eq!(closed, 2);
    assert_eq!(bob.node.members().count(), 1);

    // Alice has missed the leave and dials again.
    bob.handle(Event::Accepted { connection: FROM_ALICE });
    let state = sent(&bob.receive(FROM_ALICE, "hello_bulk"));
    assert!(state[0].contains("false"), "{state:?}");
    assert!(bob.receive(FROM_ALICE, "gossip_two").is_empty());
    assert_eq!(bob.node.members().count(), 1);
}

#[test]
fn a_peer_whose_join_was_lost_can_try_again() {
    // Alice completes the handshake, but her gossip never arrives.
    let mut bob = Bob::start();
    bob.handle(Event::Accepted { connection: FROM_ALICE });
    bob.receive(FROM_ALICE, "hello_bulk");

    let is_closed = |action: &Action| matches!(action, Action::Close { .. });
    assert!(!bob.advance(Duration::from_secs(9)).iter().any(is_closed));
    assert!(bob.advance(Duration::from_secs(11)).iter().any(is_closed));
}

#[test]
fn peer_that_never_converges_causes_no_gossip_storm() {
    let mut bob = Bob::connected();
    let state = Term::decode(&frame("state_one").bytes[4..], 1 << 20).unwrap();
    let content = [Term::atom("alice"), state.as_tuple().unwrap()[2].clone()];
    let gossip = [Term::atom("membership_strategy"), Term::tuple(content)];
    let gossip = message::forward(&message::name(message::MANAGER), Term::tuple(gossip)).unwrap();

    // Alice keeps gossiping a state without bob, who answers only three times per interval.
    for _ in 0..2 {
        let answers = (0..100).flat_map(|_| bob.receive_term(FROM_ALICE, &gossip));
        let answers = Vec::from_iter(answers);
        assert_eq!(sent(&answers).len(), 3);
        let noticed =
            |action: &&Action| matches!(action, Action::Notify(Notification::GossipStorm(_)));
        assert_eq!(answers.iter().filter(noticed).count(), 1);
        bob.advance(Duration::from_secs(10));
    }
}

#[test]
fn unexpected_and_truncated_frames_cause_no_panic() {
    let frames = testing::frames();
    let mut bob = Bob::connected();

    for frame in &frames {
        for connection in [FROM_ALICE, TO_ALICE] {
            bob.receive_bytes(connection, &frame.bytes);
            let half = frame.bytes.len() / 2;
            bob.receive_bytes(connection, &frame.bytes[..half.max(4)]);
        }
    }

    // The same frames, on connections without a handshake.
    let mut stranger = Bob::start();
    for (number, frame) in frames.iter().enumerate() {
        let connection = ConnectionId::accepted(number as u64);
        stranger.handle(Event::Accepted { connection });
        stranger.receive_bytes(connection, &frame.bytes);
        stranger.receive_bytes(connection, b"....GET / HTTP/1.1");
    }
}
