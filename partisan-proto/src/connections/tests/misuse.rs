//! Peers that break the protocol, and limits that are reached.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::net::{Net, TestManager, channels};
use crate::config::Config;
use crate::connections::proof::{AuthState, Prover};
use crate::types::{
    CloseReason, ClusterName, ConnectionId, Duration, Epoch, Incarnation, Misbehaviour, NodeName,
    Refusal,
};
use crate::wire::{
    Accept, BASELINE_FEATURES, Bounded, Confirm, ControlMessage, CustomMessage, Destination, Frame,
    Gossip, Hello, Role, VersionRange,
};
use crate::{Action, Event, Notification, Outbox};

/// A node, and a connection to it on which the test sends raw frames.
struct RawPeer {
    net: Net,
    sent: Vec<Frame>,
    closed: Vec<CloseReason>,
}

const CONNECTION: ConnectionId = ConnectionId::accepted(77);

impl RawPeer {
    fn new() -> Self {
        let net = Net::with(1, &Config { channels: channels(&[("bulk", 2)]), ..Config::default() });
        let mut raw = Self { net, sent: vec![], closed: vec![] };
        raw.event(Event::Accepted { connection: CONNECTION });
        raw
    }

    fn event(&mut self, event: Event) {
        let mut out = Outbox::default();
        let now = self.net.now;
        self.net.nodes[0].as_mut().unwrap().handle(now, event, &mut out);
        for action in out.actions {
            match action {
                Action::Send { frame, .. } => self.sent.push(frame),
                Action::Close { reason, .. } => self.closed.push(reason),
                Action::Notify(note) => self.net.notes.push((0, note)),
                Action::Deliver(delivery) => self.net.deliveries.push((0, delivery)),
                _ => {}
            }
        }
    }

    fn send_frame(&mut self, frame: Frame) -> &mut Self {
        self.event(Event::Received { connection: CONNECTION, frame });
        self
    }

    fn hello() -> Hello {
        let name = "raw@h".parse().unwrap();
        let channel = "membership".parse().unwrap();
        Hello::of_stranger(Config::default().cluster, name, channel, [1; 32])
    }

    fn hello_with(change: impl FnOnce(&mut Hello)) -> Frame {
        let mut hello = Self::hello();
        change(&mut hello);
        Frame::Hello(Box::new(hello))
    }

    fn confirm(name: &str) -> Frame {
        let spec = crate::NodeSpec::new(
            NodeName::new(name).unwrap(),
            vec![],
            &Config::default().channels,
            vec![],
        );
        let spec = Some(spec.unwrap().into());
        Frame::Control(ControlMessage::Confirm(Box::new(Confirm {
            proof: None,
            spec,
            known: None,
        })))
    }

    fn open() -> Self {
        let mut raw = Self::new();
        raw.send_frame(Self::hello_with(|_| {})).send_frame(Self::confirm("raw@h"));
        assert!(matches!(raw.sent.last(), Some(Frame::Control(ControlMessage::Accept(_)))));
        raw
    }
}

fn app() -> Frame {
    Frame::App { destination: Destination::Inbox, payload: Bytes::from_static(b"x") }
}

#[test]
fn a_peer_that_follows_the_handshake_is_admitted() {
    let raw = RawPeer::open();
    assert!(raw.closed.is_empty());
    assert_eq!(raw.net.node(0).counters().sessions, 1);
}

#[test]
fn a_session_is_refused_when_the_epoch_would_overflow() {
    let connect_with = |epoch| {
        let mut raw = RawPeer::new();
        raw.send_frame(RawPeer::hello_with(|h| h.epoch = epoch))
            .send_frame(RawPeer::confirm("raw@h"));
        raw
    };

    let last = connect_with(Epoch(Epoch::MAX.0 - 1));
    let Some(Frame::Control(ControlMessage::Accept(accept))) = last.sent.last() else {
        panic!("not accepted: {:?}", last.sent);
    };
    assert_eq!(accept.epoch, Epoch::MAX);

    let beyond = connect_with(Epoch::MAX);
    assert_eq!(beyond.closed, [CloseReason::Refused(Refusal::NoSession)]);
    assert_eq!(beyond.net.node(0).counters().sessions, 0);
}

#[test]
fn an_acceptor_cannot_begin_a_session_with_an_old_epoch() {
    let mut raw = RawPeer::new();
    let contact = crate::Contact::at(super::net::address(7));
    let command = crate::Command::Join(contact);
    raw.event(Event::Command { ticket: crate::types::Ticket(1), command });
    let connection = ConnectionId::dialled(0);
    raw.event(Event::Opened { connection });

    let frame = RawPeer::hello_with(|h| h.role = Role::Acceptor);
    raw.event(Event::Received { connection, frame });
    let Frame::Control(ControlMessage::Confirm(confirm)) = RawPeer::confirm("raw@h") else {
        panic!("no confirm");
    };
    let accept = Accept { proof: None, spec: confirm.spec, epoch: Epoch(0) };
    let frame = Frame::Control(ControlMessage::Accept(Box::new(accept)));
    raw.event(Event::Received { connection, frame });

    assert_eq!(raw.closed, [CloseReason::Refused(Refusal::NoSession)]);
    assert_eq!(raw.net.node(0).counters().sessions, 0);
}

#[test]
fn a_hello_is_refused_if_it_lacks_any_feature_of_the_baseline() {
    for bit in (0..u64::BITS).map(|place| 1 << place).filter(|bit| BASELINE_FEATURES & bit != 0) {
        let mut raw = RawPeer::new();
        raw.send_frame(RawPeer::hello_with(|h| h.features &= !bit));
        assert_eq!(raw.sent, [Frame::Refuse(Refusal::Version.into())], "{bit:#x}");
    }
    assert!(
        alloc::format!("{}", Refusal::Version)
            .ends_with("upgrade the whole cluster to 0.2.1 first")
    );
}

#[test]
fn each_wrong_hello_is_refused_with_its_reason() {
    let cluster = ClusterName::new("other").unwrap();
    let versions = VersionRange { least: 900, most: 901 };
    let cases = [
        (RawPeer::hello_with(|h| h.cluster = cluster), Refusal::Cluster),
        (RawPeer::hello_with(|h| h.versions = versions), Refusal::Version),
        (
            RawPeer::hello_with(|h| h.expected = Some(RawPeer::hello().name.id())),
            Refusal::UnexpectedPeer,
        ),
        (RawPeer::hello_with(|h| h.channel = "nope".parse().unwrap()), Refusal::UnknownChannel),
        (RawPeer::hello_with(|h| h.lane = 1), Refusal::UnknownChannel),
        (RawPeer::hello_with(|h| h.channel = "bulk".parse().unwrap()), Refusal::NoSession),
        (RawPeer::hello_with(|h| h.name = "node0@h".parse().unwrap()), Refusal::SelfConnection),
        (
            RawPeer::hello_with(|h| {
                h.name = "node0@h".parse().unwrap();
                h.incarnation = Incarnation(9);
            }),
            Refusal::DuplicateName,
        ),
    ];

    for (hello, refusal) in cases {
        let mut raw = RawPeer::new();
        raw.send_frame(hello);
        assert_eq!(raw.sent, [Frame::Refuse(refusal.into())]);
        assert_eq!(raw.closed, [CloseReason::Refused(refusal)]);
        assert_eq!(raw.net.node(0).counters().refused, 1);
    }
}

#[test]
fn an_unexpected_frame_aborts_the_handshake() {
    let ping = || Frame::Control(ControlMessage::Ping { id: 1 });
    let hello = || RawPeer::hello_with(|_| {});
    let acceptor = || RawPeer::hello_with(|h| h.role = Role::Acceptor);
    let scripts: Vec<Vec<Frame>> = vec![
        vec![app()],
        vec![ping()],
        vec![acceptor()],
        vec![RawPeer::confirm("raw@h")],
        vec![hello(), hello()],
        vec![hello(), app()],
        vec![hello(), ping()],
    ];

    for script in scripts {
        let mut raw = RawPeer::new();
        script.into_iter().for_each(|frame| {
            raw.send_frame(frame);
        });
        assert_eq!(raw.closed, [CloseReason::Misbehaved(Misbehaviour::OutOfTurn)]);
        assert!(raw.net.deliveries.is_empty());
    }
}

#[test]
fn sending_the_spec_of_another_node_is_a_protocol_violation() {
    let mut raw = RawPeer::new();
    raw.send_frame(RawPeer::hello_with(|_| {})).send_frame(RawPeer::confirm("else@h"));
    assert_eq!(raw.closed, [CloseReason::Misbehaved(Misbehaviour::WrongSpec)]);
}

#[test]
fn a_dialer_that_refuses_the_last_step_of_the_handshake_does_not_misbehave() {
    let mut raw = RawPeer::open();
    raw.send_frame(Frame::Refuse(Refusal::NoSession.into()));
    assert_eq!(raw.closed, [CloseReason::Refused(Refusal::NoSession)]);
    assert_eq!(raw.net.node(0).counters().misbehaved, 0);
    assert_eq!(raw.net.node(0).routes().peers().count(), 0);
}

#[test]
fn each_protocol_violation_closes_an_open_connection() {
    let gossip = || Frame::Control(ControlMessage::Gossip(Gossip::Digest(Default::default())));
    let broadcast = crate::messaging::broadcast::tests::net::message(1, 1);
    let cases = [
        (app(), Misbehaviour::WrongChannel),
        (Frame::Broadcast(broadcast.into()), Misbehaviour::WrongChannel),
        (RawPeer::hello_with(|_| {}), Misbehaviour::HandshakeTwice),
        (RawPeer::confirm("raw@h"), Misbehaviour::HandshakeTwice),
        (gossip(), Misbehaviour::OtherManager),
    ];

    for (frame, misbehaviour) in cases {
        let mut raw = RawPeer::open();
        raw.send_frame(frame);
        assert_eq!(raw.closed, [CloseReason::Misbehaved(misbehaviour)]);
        let notes = raw.net.take_notes(0);
        assert!(notes.iter().any(|note| matches!(note, Notification::PeerMisbehaved { .. })));
        assert_eq!(raw.net.node(0).routes().peers().count(), 0);
    }
}

#[test]
fn no_message_of_the_library_is_taken_for_that_of_another_manager() {
    let library = ["flow", "ages", "fetch", "discovery", "secrets", "of-a-later-release"];
    for name in library.map(|it| format!("partisan.{it}")).into_iter().chain(["ring".into()]) {
        let is_of_library = name != "ring";
        let name = Bounded::from_first(name.bytes());
        let message = CustomMessage { name, content: Bounded::default() };

        // This peer announces no optional feature, as if its session had just ended.
        let mut raw = RawPeer::open();
        raw.send_frame(Frame::Control(ControlMessage::Custom(message.into())));
        assert_eq!(raw.net.node(0).counters().misbehaved == 0, is_of_library);
    }
}

#[test]
fn a_ping_is_answered_and_an_unsolicited_pong_is_counted() {
    let mut raw = RawPeer::open();
    raw.send_frame(Frame::Control(ControlMessage::Ping { id: 5 }));
    assert_eq!(raw.sent.last(), Some(&Frame::Control(ControlMessage::Pong { id: 5 })));

    raw.send_frame(Frame::Control(ControlMessage::Pong { id: 99 }));
    assert_eq!(raw.net.node(0).counters().stray_pongs, 1);
    assert!(raw.closed.is_empty());
}

#[test]
fn a_slow_handshake_is_cut_off_at_its_deadline() {
    let mut raw = RawPeer::new();
    raw.net.now += Duration::from_secs(5);
    raw.event(Event::Wake);
    assert_eq!(raw.closed, [CloseReason::HandshakeTimeout]);
    assert_eq!(raw.net.node(0).counters().handshake_timeouts, 1);
}

#[test]
fn connections_beyond_the_limit_of_handshakes_are_closed_at_once() {
    let mut raw = RawPeer::new();
    let limit = Config::default().connections.max_pending as u64;

    for number in 0..limit + 5 {
        raw.event(Event::Accepted { connection: ConnectionId::accepted(1_000 + number) });
    }

    // `RawPeer::new` has opened one more connection.
    assert_eq!(raw.closed, [CloseReason::TooMany; 6]);
    assert_eq!(raw.net.node(0).counters().too_many, 6);
}

#[test]
fn idle_connections_do_not_lock_out_peers_and_are_reported_once() {
    let mut raw = RawPeer::new();
    raw.event(Event::Closed { connection: CONNECTION, reason: CloseReason::ClosedByPeer });
    let limit = Config::default().connections.max_pending as u64;
    let source = [10, 0, 0, 7].into();
    let idle = |raw: &mut RawPeer, numbers: core::ops::Range<u64>| {
        for connection in numbers.map(ConnectionId::accepted) {
            raw.event(Event::AcceptedFrom { connection, source });
        }
    };

    // A real peer connects in the middle of a flood from one address.
    idle(&mut raw, 1_000..1_000 + limit);
    raw.event(Event::AcceptedFrom { connection: CONNECTION, source: [10, 0, 0, 1].into() });
    idle(&mut raw, 2_000..3_000);
    raw.send_frame(RawPeer::hello_with(|_| {})).send_frame(RawPeer::confirm("raw@h"));

    // The peer and each of the 1,000 later connections have evicted an idle one.
    assert_eq!((raw.net.node(0).counters().sessions, raw.closed.len()), (1, 1_001));
    let mut notes = raw.net.take_notes(0);
    notes.retain(|note| matches!(note, Notification::TooManyPending { .. }));
    assert_eq!(notes, [Notification::TooManyPending { source: Some(source) }]);
}

#[test]
fn a_node_with_certificates_does_not_trust_an_unauthenticated_hello_with_its_own_name() {
    for is_certified in [false, true] {
        let mut raw = RawPeer::new();
        let node = raw.net.nodes[0].as_mut().unwrap();
        if is_certified {
            node.encrypt(crate::config::Encryption::new(true, vec![]));
        }

        let name = node.spec().name().clone();
        let later = node.instance().incarnation.next();
        raw.send_frame(RawPeer::hello_with(|hello| {
            (hello.name, hello.incarnation) = (name, later)
        }));

        let is_notified = raw.net.take_notes(0).contains(&Notification::DuplicateName { at: None });
        assert_eq!(is_notified, !is_certified);
    }
}

#[test]
fn a_dial_that_reaches_another_node_fails_without_a_session() {
    let config = Config::default();
    let mut net = Net::new();
    let name = NodeName::new("expected@h").unwrap();
    let addresses = vec![super::net::address(1)];
    let wrong = crate::NodeSpec::new(name, addresses, &config.channels, vec![]).unwrap();
    net.add(&config, 1, TestManager::keeping(wrong));
    net.add(&config, 1, TestManager::default());

    net.run_for(Duration::from_secs(20));

    for node in 0..2 {
        let notes = net.take_notes(node);
        assert!(!notes.iter().any(|note| matches!(
            note,
            Notification::NodeUp { .. } | Notification::NodeDown { .. }
        )));
    }
    assert!(net.node(1).counters().refused >= 2);
}

#[test]
fn a_stale_incarnation_is_refused_while_a_newer_one_is_known() {
    let config = Config::default();
    let mut net = Net::new();
    // Node 0 gets to know node 1 in incarnation 5.
    net.add(&config, 1, TestManager::keeping(super::net::spec(1, &config)));
    net.add(&config, 5, TestManager::default());
    net.run_for(Duration::from_secs(1));
    net.crash(1);
    net.settle();

    let mut raw = RawPeer { net, sent: vec![], closed: vec![] };
    raw.event(Event::Accepted { connection: CONNECTION });
    raw.send_frame(RawPeer::hello_with(|h| {
        h.name = "node1@h".parse().unwrap();
        h.incarnation = Incarnation(4);
    }));

    let stale = Refusal::StaleIncarnation(Incarnation(5));
    assert_eq!(raw.closed, [CloseReason::Refused(stale)]);
}

#[test]
fn a_dial_that_races_with_a_session_waits_for_the_result_of_a_ping() {
    let second = ConnectionId::accepted(78);
    for answers in [true, false] {
        let mut raw = RawPeer::open();
        raw.event(Event::Accepted { connection: second });
        raw.event(Event::Received { connection: second, frame: RawPeer::hello_with(|_| {}) });
        let ping = Frame::Control(ControlMessage::Ping { id: 1 });
        assert!(!raw.sent.contains(&ping), "no ping before the peer has sent its proof");

        raw.event(Event::Received { connection: second, frame: RawPeer::confirm("raw@h") });
        assert!(raw.sent.contains(&ping) && raw.closed.is_empty());

        if answers {
            raw.send_frame(Frame::Control(ControlMessage::Pong { id: 1 }));
        }
        for _ in 0..40 {
            raw.net.now += Duration::from_millis(50);
            raw.event(Event::Wake);
        }

        let end = match answers {
            true => CloseReason::Refused(Refusal::AlreadyConnected),
            false => CloseReason::PingTimeout,
        };
        assert_eq!(raw.closed, [end]);
    }
}

#[test]
fn a_redial_with_the_current_epoch_replaces_the_session() {
    let mut raw = RawPeer::open();
    let second = ConnectionId::accepted(78);
    raw.event(Event::Accepted { connection: second });
    let frame = RawPeer::hello_with(|h| h.epoch = Epoch(1));
    raw.event(Event::Received { connection: second, frame });
    assert!(raw.closed.is_empty(), "the session is not replaced before the proof");

    raw.event(Event::Received { connection: second, frame: RawPeer::confirm("raw@h") });
    assert_eq!(raw.closed, [CloseReason::Replaced]);
    let routes = raw.net.node(0).routes().peers().next().unwrap().clone();
    assert_eq!((routes.anchor, routes.epoch), (second, Epoch(2)));
}

#[test]
fn events_about_unknown_connections_are_ignored() {
    let mut raw = RawPeer::open();
    let other = ConnectionId::dialled(99);

    raw.event(Event::Opened { connection: other });
    raw.event(Event::Received { connection: other, frame: app() });
    raw.event(Event::Closed { connection: other, reason: CloseReason::Broken });
    raw.event(Event::OpenFailed {
        connection: CONNECTION,
        error: crate::types::OpenError::Refused,
    });
    raw.event(Event::Opened { connection: CONNECTION });

    assert!(raw.closed.is_empty());
    assert_eq!(raw.net.node(0).routes().peers().count(), 1);
}

/// A node with a secret dials, and the other side refuses it with a stale incarnation. Returns the
/// node's incarnation afterwards.
fn refused_with(proof: impl Fn(&Hello) -> Option<crate::wire::Proof>) -> u64 {
    let secret = Some(crate::config::Secret("a shared secret!".into()));
    let config = Config { secret, ..Config::default() };
    let mut net = Net::with(1, &config);
    let now = net.now;
    let node = net.nodes[0].as_mut().unwrap();

    let mut out = Outbox::default();
    let contact = crate::Contact::at(super::net::address(1));
    let command = crate::Command::Join(contact);
    let ticket = crate::types::Ticket(0);
    node.handle(now, Event::Command { ticket, command }, &mut out);
    let connection = ConnectionId::dialled(0);
    node.handle(now, Event::Opened { connection }, &mut out);
    let hello = out.actions.iter().find_map(|action| match action {
        Action::Send { frame: Frame::Hello(hello), .. } => Some(hello.clone()),
        _ => None,
    });

    let refusal = Refusal::StaleIncarnation(Incarnation(50));
    let proof = proof(&hello.unwrap());
    let frame = Frame::Refuse(crate::wire::Refuse { refusal, proof });
    node.handle(now, Event::Received { connection, frame }, &mut out);
    node.instance().incarnation.0
}

#[test]
fn a_stale_incarnation_refusal_is_trusted_only_with_a_proof_of_the_secret() {
    let proof_with = |secret: &str, hello: &Hello| {
        let secret = Some(crate::config::Secret(secret.into()));
        let config = Config { secret, ..Config::default() };
        let prover = Prover { config: &config, encryption: None, auth: AuthState::default() };
        prover.refusal_proof(Refusal::StaleIncarnation(Incarnation(50)), hello)
    };

    // The node starts in incarnation 1.
    assert_eq!(refused_with(|_| None), 1);
    assert_eq!(refused_with(|hello| proof_with("another secret!!", hello)), 1);
    let right = refused_with(|hello| proof_with("a shared secret!", hello));
    assert_eq!(right, 51, "the node took a later incarnation");
}
