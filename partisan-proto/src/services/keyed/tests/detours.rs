//! Tests of detours, at the caller's router and at the relay.

use super::router::{Outcome, call};
use super::*;
use crate::services::keyed::messages::{write_outcome, write_probe_of};
use crate::types::{Channels, CloseReason, Instance, NodeName, NodeSpec};

const HOST: u64 = 2;
/// The two nodes that may relay. They only call.
const RELAYS: [u64; 2] = [3, 4];

fn instance(node: u64) -> Instance {
    Instance { node: NodeId::from_u64(node), incarnation: Incarnation(1) }
}

fn connect(solo: &mut Solo<KeyRouter>, presence: Presence) {
    let spec = NodeSpec::new(NodeName::new("b").unwrap(), vec![], &Channels::default(), vec![]);
    let instance = instance(presence.router.node.as_u64());
    solo.signal(Signal::NodeUp { instance, spec: spec.unwrap().into() });
    answer_call(solo, Ok(presence));
    answer_call(solo, Ok(presence));
}

fn disconnect(solo: &mut Solo<KeyRouter>, node: u64) {
    solo.signal(Signal::NodeDown { instance: instance(node), reason: CloseReason::PingTimeout });
}

fn connected() -> Solo<KeyRouter> {
    let mut solo = Solo::start(KeyRouter::client(options()));
    connect(&mut solo, host(HOST));
    for node in RELAYS {
        connect(&mut solo, Presence { role: Role::Client, ..host(node) });
    }
    solo
}

/// A router that has lost the host, and reaches it through the first relay.
fn with_detour() -> Solo<KeyRouter> {
    let mut solo = connected();
    disconnect(&mut solo, HOST);
    assert_eq!(answer_call(&mut solo, Ok(Some(host(HOST)))), host(RELAYS[0]).router.into());
    solo
}

#[test]
fn a_call_takes_the_detour_with_a_mark_and_an_earlier_deadline() {
    let mut solo = with_detour();
    let request = call(&mut solo, "a");
    let [(number, to, payload)] = <[_; 1]>::try_from(calls(&mut solo)).unwrap();
    assert_eq!(to, host(RELAYS[0]).router.into());
    // The tag, the key, 0 s and 980,000,000 ns, and the call.
    assert_eq!(payload[..], *b"\x07\x01a\x00\x80\xBA\xA6\xD3\x03\x09");
    solo.signal(Signal::Answer { number, result: Ok(write_outcome(Ok(vec![7].into()))) });
    assert_eq!(reply(&mut solo, request), Some(Outcome::Ok(7)));
    assert_eq!(write_probe_of(NodeId::from_u64(HOST))[..], [6, 2]);
}

#[test]
fn a_relayed_call_takes_no_second_detour_and_is_not_counted() {
    let mut solo = with_detour();
    let relayed = KeyedCall { key: "a".into(), timeout: SECOND / 2, call: vec![0, 9].into() };
    let request = solo.request(relayed.write_relayed());
    solo.advance(SECOND / 2);
    let unreachable = KeyedError::Unreachable(NodeId::from_u64(HOST));
    assert_eq!(reply(&mut solo, request), Some(Outcome::Err(unreachable)));
    assert_eq!(calls(&mut solo), []);
    let mut overview = Overview::default();
    solo.actor().inspect(solo.now(), &mut overview);
    assert_eq!((overview.keyed[0].failed, overview.keyed[0].detours.len()), (0, 1));
}

#[test]
fn a_call_is_repeated_only_if_the_relay_has_not_taken_it() {
    for (error, expected) in [
        (CallError::Failed(Failure::NoProcess), None),
        (CallError::NotSent(CommandError::Disconnected(NodeId::from_u64(RELAYS[0]))), None),
        (CallError::Failed(Failure::Exited(ExitReason::Kill)), Some(KeyedError::NoConnection)),
        (CallError::NoConnection, Some(KeyedError::NoConnection)),
        (CallError::Timeout, Some(KeyedError::Timeout)),
    ] {
        let mut solo = with_detour();
        let request = call(&mut solo, "a");
        answer_call(&mut solo, Err::<(), _>(error));
        assert_eq!(reply(&mut solo, request), expected.clone().map(Outcome::Err));
        assert_eq!(calls(&mut solo).len(), usize::from(expected.is_none()));
    }
}

#[test]
fn another_relay_replaces_one_that_is_lost_and_a_direct_link_replaces_both() {
    let mut solo = with_detour();
    disconnect(&mut solo, RELAYS[0]);
    assert_eq!(answer_call(&mut solo, Ok(Some(host(HOST)))), host(RELAYS[1]).router.into());
    connect(&mut solo, host(HOST));
    solo.advance(10 * SECOND);
    call(&mut solo, "a");
    assert_eq!(answer_call(&mut solo, Ok(Found::Ok(process(2, 5)))), host(HOST).router.into());
}

#[test]
fn a_dead_host_costs_three_probes_unless_requests_need_it() {
    let mut solo = connected();
    disconnect(&mut solo, HOST);
    for relay in [RELAYS[0], RELAYS[1], RELAYS[0]] {
        assert_eq!(answer_call(&mut solo, Ok(None::<Presence>)), host(relay).router.into());
        solo.advance(SECOND);
    }
    solo.advance(10 * SECOND);
    assert_eq!(calls(&mut solo), []);
}

#[test]
fn a_relay_vouches_only_for_a_host_that_has_just_answered() {
    let mut solo = connected();
    for answer in [Ok(host(HOST)), Err(CallError::Timeout)] {
        let request = solo.request(write_probe_of(NodeId::from_u64(HOST)));
        answer_call(&mut solo, answer.clone());
        assert_eq!(reply(&mut solo, request), Some(answer.ok()));
    }
    let request = solo.request(write_probe_of(NodeId::from_u64(9)));
    assert_eq!(reply(&mut solo, request), Some(None::<Presence>));
}
