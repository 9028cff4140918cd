//! Messages that a node cannot decode, recognize or deliver.

use bytes::BytesMut;

use super::*;
use crate::erlang::FrameReader;
use crate::erlang::term::{MAX_DEPTH, TermError};

const LIMIT: usize = 20_000;

/// Builds five frames whose last element is undecodable. `around` wraps that element in a frame.
fn unreadable(around: impl Fn(Term) -> Term) -> [Vec<u8>; 5] {
    let body = |last| message::frame(&around(last), usize::MAX).unwrap()[4..].to_vec();
    let long = body(Term::Binary(vec![0; 2 * LIMIT]));
    let packed = miniz_oxide::deflate::compress_to_vec_zlib(&long[1..], 1);
    let compressed = [&[131, 80], &(long.len() as u32 - 1).to_be_bytes()[..], &packed].concat();
    let short = body(Term::list([]));
    let ending = |end: &[u8]| [&short[..short.len() - 1], end].concat();
    let deep = ending(&[[104, 1].repeat(MAX_DEPTH + 1), vec![106]].concat());
    // Erlang nodes write a tuple of 256 elements with the tag of a short one.
    let tuple = ending(&[vec![104, 0, 0, 1, 0], vec![106; 256]].concat());
    [long, compressed, deep, tuple, ending(&[1])]
}

impl Bob {
    fn small() -> Self {
        Self::connected_with(Config { max_frame: LIMIT, ..Config::default() })
    }

    /// Feeds a frame to the node through a [`FrameReader`], as a real driver does.
    fn read(&mut self, connection: ConnectionId, body: &[u8]) -> Vec<Action> {
        let mut bytes = BytesMut::from(&[&(body.len() as u32).to_be_bytes(), body].concat()[..]);
        let event = FrameReader::new(connection).take(&mut bytes, self.node.max_frame(connection));
        self.handle(event.unwrap())
    }
}

#[test]
fn undecodable_message_is_reported_and_acknowledged_only_to_erlang_nodes() {
    let sender = alice("").node;
    let sink = message::name("sink");
    let acknowledged =
        |last| message::forward_acknowledged(&sender, Term::Integer(7), &sink, last).unwrap();

    for body in unreadable(acknowledged) {
        let mut bob = Bob::small();
        let actions = bob.read(FROM_ALICE, &body);
        assert!(notified(&actions)[0].starts_with("a message of alice@127.0.0.1 is ignored"));
        assert!(sent(&actions)[0].ends_with("{ack,7}}"), "{actions:?}");
        assert_eq!((actions.len(), bob.node.counters().refused), (2, 1));

        bob.node.peers.get_mut(&sender).unwrap().is_rust_peer = true;
        assert!(
            sent(&bob.read(FROM_ALICE, &body)).is_empty(),
            "a Rust peer gets no acknowledgment"
        );
    }
}

#[test]
fn undecodable_reply_fails_its_call() {
    for kind in 0..5 {
        let mut bob = Bob::small();
        let request = Term::atom("get");
        let timeout = Duration::from_secs(5);
        let (pid, tag) = call(&mut bob, Command::Call { to: alice("calc"), request, timeout });

        let answer = |last| message::forward(&pid, Term::tuple([tag.clone(), last])).unwrap();
        let actions = bob.read(FROM_ALICE, &unreadable(answer)[kind]);
        let Err(CommandError::Unreadable(error)) = result(&actions[1..]) else {
            panic!("{actions:?}");
        };

        // Only the first two kinds, the long frame and its compressed form, exceed the limit.
        assert_eq!(*error == TermError::TooLong { limit: LIMIT }, kind < 2);
    }
}

#[test]
fn down_with_an_undecodable_reason_fires_the_monitor_in_both_versions() {
    for is_v6 in [false, true] {
        let mut bob = Bob::small();
        let timeout = Duration::from_secs(5);
        let (pid, tag) = call(&mut bob, Command::Monitor { target: alice("calc"), timeout });
        let monitor = Term::improper([Term::atom("alice@127.0.0.1")], Term::text("#Ref<0.1.2.3>"));
        let answer = Term::tuple([tag, Term::tuple([Term::atom("ok"), monitor.clone()])]);
        bob.receive_term(FROM_ALICE, &message::forward(&pid, answer).unwrap());

        let [long, ..] = unreadable(|reason| {
            let [kind, process, target] = ["DOWN", "process", "calc"].map(Term::atom);
            let down = Term::tuple([kind, monitor.clone(), process, target, reason]);
            match is_v6 {
                true => message::forward(&pid, down).unwrap(),
                false => {
                    message::forward(&message::name(message::MONITOR), gen_cast(down)).unwrap()
                }
            }
        });

        let actions = bob.read(FROM_ALICE, &long);
        assert!(
            matches!(&actions[1], Action::Down { reason, .. } if *reason == Term::atom("$unread"))
        );
    }
}

#[test]
fn foreign_protocol_closes_the_connection() {
    let mut bob = Bob::small();
    let connection = ConnectionId::accepted(9);
    bob.handle(Event::Accepted { connection });
    let mut bytes = BytesMut::from(&b"GET / HTTP/1.1"[..]);
    let event = FrameReader::new(connection).take(&mut bytes, LIMIT).unwrap();
    assert!(matches!(bob.handle(event)[..], [Action::Close { .. }]));
}

#[test]
fn unknown_messages_are_counted_and_reported_once() {
    let mut bob = Bob::connected();
    let new = |number: i64| Term::tuple([Term::atom("new"), number.into()]);
    let names = ["partisan_monitor", message::MANAGER, "partisan_rpc_backend", "partisan_bcast_h"];

    for number in 0..3 {
        let to = names.map(message::name).into_iter().chain([bob.node.pid(1).kind]);
        let inner = Term::tuple([Term::atom("new"), number.into(), number.into()]);
        let frames = to.map(|to| message::forward(&to, inner.clone()).unwrap());
        for frame in frames.chain([new(number)]).collect::<Vec<_>>() {
            let notifications = notified(&bob.receive_term(FROM_ALICE, &frame));
            assert_eq!(notifications.len(), usize::from(number == 0), "{frame}");
            assert!(
                notifications.iter().all(|it| it.starts_with("alice@127.0.0.1 sends {new,_")),
                "{notifications:?}"
            );
        }
    }

    // Three rounds of six frames: one for each name, one for the pid, and one without a receiver.
    assert_eq!(bob.node.counters().ignored, 3 * 6);
}

#[test]
fn undeliverable_notifications_are_capped_per_interval() {
    let mut bob = Bob::connected();
    let send = |bob: &mut Bob, number: u32| {
        let frame = message::forward(&RefKind::Name(number.to_string()), Term::Integer(1)).unwrap();
        notified(&bob.receive_term(FROM_ALICE, &frame)).len()
    };

    // Each message is for another unregistered name, and 256 is the cap.
    assert_eq!((0..1000).map(|number| send(&mut bob, number)).sum::<usize>(), 256);

    bob.advance(Duration::from_secs(10));
    assert_eq!([send(&mut bob, 999), send(&mut bob, 999)], [1, 0]);
    assert_eq!(bob.node.counters().undeliverable, 1002);
}
