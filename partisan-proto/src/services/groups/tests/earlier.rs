//! Tests of compatibility with servers of release 0.1.2, which know only that release's messages.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{Server, at, change, connect, instance, name, process, records};
use crate::Signal;
use crate::processes::behaviour::{ServerProcess, ServerRef};
use crate::processes::{Effect, Solo};
use crate::services::groups::messages::{MemberMessage, ValuesRequest, values_name};
use crate::services::groups::records::Records;
use crate::services::groups::*;
use crate::types::HandlerId;
use crate::types::{CloseReason, Duration};

/// The node that runs 0.1.2.
const OLD: NodeId = NodeId::from_u64(OLD_PEER);
const OLD_PEER: u64 = 5;
const NEW_PEER: u64 = 9;
const WITH_VALUES: bool = true;
const WITHOUT_VALUES: bool = false;
const SECOND: Duration = Duration::from_secs(1);

/// Returns a server that is connected to `peer` and has finished its catch-up, and the records of
/// the old server, whose record it has received. With `has_values`, that record announces values.
fn greeted(peer: u64, has_values: bool) -> (Server, Records) {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    let mut old = records(OLD_PEER);
    connect(&mut server, peer);
    server.advance(5 * SECOND);
    server.take_effects();
    old.change(at(0), &change("a", process(OLD_PEER, 7), true));
    if has_values {
        old.renew(at(0), values_name(OLD), process(OLD_PEER, 1));
    }
    greet(&mut server, &mut old);
    (server, old)
}

/// Delivers the old server's record, with a new heartbeat.
fn greet(server: &mut Server, old: &mut Records) {
    old.raise_heartbeat(at(0), OLD);
    server.message(GroupNews::Record(old.since(OLD, 0).unwrap()).write());
    server.run();
}

/// Advances time by `span`. Returns the messages to the old server, and the broadcasts.
fn sent(server: &mut Server, span: Duration) -> (Vec<Bytes>, Vec<Bytes>) {
    server.advance(span);
    let mut messages = Vec::new();
    let mut broadcasts = Vec::new();
    for effect in server.take_effects() {
        match effect {
            Effect::Send(send) if send.to == OLD => messages.push(send.payload),
            Effect::Broadcast(it) if it.handler == HandlerId::of_library(GROUP_HANDLER) => {
                broadcasts.push(it.payload);
            }
            _ => {}
        }
    }
    (messages, broadcasts)
}

/// The state of the server's own record after its first announcement and `beats` more heartbeats.
fn own_state(server: &Server, beats: u64) -> RecordState {
    let ProcessId { node, birth, serial } = server.me();
    RecordState { node, server: ServerRun { term: 0, birth, serial }, beat: 2 + beats, version: 1 }
}

#[test]
fn a_joining_non_neighbor_gets_a_short_offer_and_then_full_comparisons() {
    let (mut server, old) = greeted(NEW_PEER, WITHOUT_VALUES);
    let from = server.me().node;
    let offer =
        GroupNews::Compare { from, known: vec![own_state(&server, 1)], all: false, mutual: true };
    assert_eq!(sent(&mut server, SECOND), (vec![offer.write()], vec![]));

    let mut known = vec![own_state(&server, 2), old.state(OLD).unwrap()];
    known.sort_unstable();
    let comparison = GroupNews::Compare { from, known, all: true, mutual: true };
    assert_eq!(sent(&mut server, 10 * SECOND).0, [comparison.write()]);
}

#[test]
fn the_owner_is_asked_for_its_values_at_once_and_again() {
    let (mut server, old) = greeted(NEW_PEER, WITH_VALUES);
    let asked = ValuesRequest { server: old.state(OLD).unwrap().server, known: 2, after: 0 };
    let request = MemberMessage::AskValues(asked).write();
    assert_eq!(sent(&mut server, Duration::ZERO).0, core::slice::from_ref(&request));

    let later = sent(&mut server, 4 * SECOND).0;
    assert_eq!(later.iter().filter(|it| **it == request).count(), 2);
}

#[test]
fn a_request_for_values_gets_a_reply_in_the_released_format() {
    let (mut server, _) = greeted(NEW_PEER, WITHOUT_VALUES);
    let join = MemberRequest::Join(name("a"), server.other(), Value::new("ann").unwrap());
    server.request(ServerRef::<MemberProtocol>::write_call(&join.into()).unwrap());

    let asked = ValuesRequest { server: own_state(&server, 0).server, known: 4, after: 0 };
    server.message(MemberMessage::AskValues(asked).write());
    server.run();

    let answer = server.take_effects().into_iter().find_map(|effect| match effect {
        Effect::Send(send) => MemberMessage::read(&send.payload),
        _ => None,
    });
    assert!(
        matches!(answer, Some(MemberMessage::Values { last: 4, values, .. }) if values.len() == 1)
    );
}

#[test]
fn a_former_peer_gets_a_heartbeat_even_after_a_graceful_disconnect() {
    let (mut server, mut old) = greeted(OLD_PEER, WITHOUT_VALUES);
    connect(&mut server, NEW_PEER);
    sent(&mut server, SECOND);

    // The old node disconnects, and then proves that it is alive. The new peer remains a neighbor.
    server
        .signal(Signal::NodeDown { instance: instance(OLD_PEER), reason: CloseReason::NotWanted });
    server.advance(SECOND / 4);
    greet(&mut server, &mut old);

    let heartbeat = GroupNews::Record(RecordPart::empty(own_state(&server, 2))).write();
    assert_eq!(sent(&mut server, SECOND / 10).1, [heartbeat]);
    assert_eq!(sent(&mut server, 4 * SECOND).1, Vec::<Bytes>::new(), "it is not declared dead");
}

/// The old server's clients may be connected to no hub, so a hub must get heartbeats from it
/// directly.
#[test]
fn a_hub_compares_with_an_old_server_in_every_round() {
    let (mut server, _) = greeted(OLD_PEER, WITHOUT_VALUES);
    for node in [server.me().node, OLD] {
        server.signal(Signal::Reach(crate::interface::ReachNews::StarServer(node)));
    }
    for client in 10..30 {
        connect(&mut server, client);
        let record = records(client).since(NodeId::from_u64(client), 0).unwrap();
        server.message(GroupNews::Record(record).write());
    }
    sent(&mut server, 10 * SECOND);

    for _ in 0..3 {
        assert_eq!(sent(&mut server, 10 * SECOND).0.len(), 1);
    }
}
