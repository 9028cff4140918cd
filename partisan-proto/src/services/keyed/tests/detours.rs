//! Tests of detours, at the caller's router and at the relay.

use super::router::{Outcome, call};
use super::*;
use crate::services::keyed::messages::{
    QUESTION_TIMEOUT, write_outcome, write_probe_of, write_restart,
};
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
    // The router first probes its new peer, and then tells it its own presence.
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
    let call = crate::types::write_checked(&9_u8).unwrap();
    assert_eq!(payload, [b"\x07\x01a\x00\x80\xBA\xA6\xD3\x03", &call[..]].concat());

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
    // Each row has the failure of the call to the relay, and the caller's error. `None` is a retry.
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
fn a_dead_host_that_no_request_needs_costs_three_probes() {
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

/// A [`Question::Locate`] for the key `a`.
const LOCATE: &[u8] = b"\x02\x02\x01a";

/// Checks that the router's only new call is this request to the router of `node`, and answers it.
#[track_caller]
fn exchange(
    solo: &mut Solo<KeyRouter>,
    node: u64,
    request: &[u8],
    result: Result<impl Serialize, CallError>,
) {
    let [(number, to, payload)] = <[_; 1]>::try_from(calls(solo)).unwrap();
    assert_eq!((to.node().as_u64(), &payload[..]), (node, request));
    solo.signal(Signal::Answer { number, result: result.map(|it| write_whole(&it).unwrap()) });
    solo.run();
}

#[test]
fn a_restart_takes_the_detour_until_a_relay_has_located_its_key() {
    let mut solo = with_detour();
    solo.request(write_restart(&["a".into()]));

    let unreachable = KeyedError::Unreachable(NodeId::from_u64(HOST));
    for result in [Err(CallError::NoConnection), Ok(Err(unreachable)), Ok(Ok(process(HOST, 7)))] {
        exchange(&mut solo, RELAYS[0], LOCATE, result);
        solo.advance(SECOND / 4);
    }
    assert_eq!(calls(&mut solo), []);
}

#[test]
fn a_relay_locates_a_key_anew_for_each_restart() {
    let mut solo = connected();
    // The first lookup asks the router and the shard for the shard, and then for the server.
    for serials in [&[5, 5, 7][..], &[8]] {
        let request = solo.request(Bytes::from_static(LOCATE));
        let mut found = None;
        for serial in serials {
            answer_call(&mut solo, Ok(found.insert(Found::Ok(process(HOST, *serial)))));
        }
        assert_eq!(reply(&mut solo, request), found);
        assert_eq!(calls(&mut solo), []);
    }
}

#[test]
fn a_relayed_restart_takes_no_second_detour() {
    let mut solo = with_detour();
    let request = solo.request(Bytes::from_static(LOCATE));
    solo.advance(4 * SECOND);
    let unreachable = KeyedError::Unreachable(NodeId::from_u64(HOST));
    assert_eq!(reply(&mut solo, request), Some(Found::Err(unreachable)));
    exchange(&mut solo, RELAYS[0], &write_probe_of(NodeId::from_u64(HOST)), Ok(Some(host(HOST))));
}

#[test]
fn a_drained_host_is_probed_again_but_a_node_that_only_calls_is_not() {
    // Both have the role `Client`, but the version of a drained host shows that it has changed.
    for (changes, probes) in [(2, 1), (0, 0)] {
        let mut solo = connected();
        disconnect(&mut solo, HOST);
        let version = Presence::FIRST_VERSION + changes;
        answer_call(&mut solo, Ok(Some(Presence { role: Role::Client, version, ..host(HOST) })));

        solo.advance(60 * SECOND);
        assert_eq!(calls(&mut solo).len(), probes);
    }
}

/// A router whose question to the connected host has timed out. Returns the number of its direct check.
fn with_silent_host() -> (Solo<KeyRouter>, u64) {
    let mut solo = connected();
    call(&mut solo, "a");
    answer_call(&mut solo, Err::<(), _>(CallError::Timeout));
    let sent = calls(&mut solo);
    assert!(sent.iter().all(|(_, to, _)| to.node().as_u64() == HOST));
    let (check, ..) = sent.iter().find(|(.., payload)| payload.is_empty()).unwrap();
    (solo, *check)
}

#[test]
fn a_slow_answer_causes_no_detour_if_the_router_of_the_host_answers() {
    let (mut solo, number) = with_silent_host();
    solo.advance(QUESTION_TIMEOUT - SECOND);
    solo.signal(Signal::Answer { number, result: Ok(write_whole(&host(HOST)).unwrap()) });
    solo.advance(10 * SECOND);
    assert_eq!(calls(&mut solo), []);
}

#[test]
fn a_silent_neighbor_is_reached_by_the_detour_until_it_answers() {
    let (mut solo, number) = with_silent_host();
    solo.advance(QUESTION_TIMEOUT);
    exchange(&mut solo, RELAYS[0], &write_probe_of(NodeId::from_u64(HOST)), Ok(Some(host(HOST))));
    call(&mut solo, "a");
    assert_eq!(answer_call(&mut solo, Ok(Outcome::Ok(7))), host(RELAYS[0]).router.into());

    solo.signal(Signal::Answer { number, result: Ok(write_whole(&host(HOST)).unwrap()) });
    solo.advance(SECOND);
    call(&mut solo, "a");
    assert_eq!(answer_call(&mut solo, Ok(Found::Ok(process(2, 5)))), host(HOST).router.into());
}

#[test]
fn the_relay_reports_the_role_of_a_silent_neighbor() {
    let (mut solo, _) = with_silent_host();
    solo.advance(QUESTION_TIMEOUT);
    answer_call(
        &mut solo,
        Ok(Some(Presence {
            role: Role::Client,
            version: Presence::FIRST_VERSION + 1,
            ..host(HOST)
        })),
    );
    let mut overview = Overview::default();
    solo.actor().inspect(solo.now(), &mut overview);
    assert_eq!(overview.keyed[0].hosts(), 0);
}

#[test]
fn only_the_detour_to_a_connected_host_sheds_calls_beyond_its_window() {
    let (mut stalled, _) = with_silent_host();
    stalled.advance(QUESTION_TIMEOUT);
    answer_call(&mut stalled, Ok(Some(host(HOST))));

    let shed = Outcome::Err(KeyedError::Unreachable(NodeId::from_u64(HOST)));
    for (mut solo, expected) in [(stalled, Some(shed)), (with_detour(), None)] {
        // The large call fills the window alone.
        let large = KeyedCall { key: "a".into(), timeout: SECOND, call: vec![0; 32 << 10].into() };
        solo.request(large.write());
        let request = call(&mut solo, "a");
        assert_eq!(reply(&mut solo, request), expected);

        let (number, ..) = calls(&mut solo)[0];
        solo.signal(Signal::Answer { number, result: Err(CallError::Timeout) });
        call(&mut solo, "a");
        assert_eq!(calls(&mut solo).len(), 1);
    }
}

#[test]
fn a_call_with_a_long_timeout_waits_for_the_window() {
    let (mut solo, _) = with_silent_host();
    solo.advance(QUESTION_TIMEOUT);
    answer_call(&mut solo, Ok(Some(host(HOST))));

    // One such call fills the window, so the second is sent only when the first has failed.
    let large = KeyedCall { key: "a".into(), timeout: 60 * SECOND, call: vec![0; 32 << 10].into() };
    solo.request(large.write());
    let second = solo.request(large.write());
    assert_eq!(reply(&mut solo, second), None::<Outcome>);

    answer_call(&mut solo, Err::<(), _>(CallError::Timeout));
    solo.advance(2 * SECOND);
    assert!(calls(&mut solo).iter().any(|(.., payload)| payload.len() > 32 << 10));
}

#[test]
fn a_former_client_is_probed_at_once_when_it_turns_out_to_host() {
    let mut solo = connected();
    connect(&mut solo, host(9));
    disconnect(&mut solo, HOST);
    let client = Presence { role: Role::Client, version: Presence::FIRST_VERSION, ..host(HOST) };
    answer_call(&mut solo, Ok(Some(client)));

    // Host 9 answers that the shard is on the supposed client, which is not connected.
    call(&mut solo, "a");
    answer_call(&mut solo, Ok(Found::Ok(process(HOST, 5))));
    answer_call(&mut solo, Err::<(), _>(CallError::NoConnection));
    let probe = write_probe_of(NodeId::from_u64(HOST));
    assert!(calls(&mut solo).iter().any(|(.., payload)| *payload == probe));
}
