//! Tests of the router of a client, which calls keys but hosts none.

use super::*;
use crate::processes::description::Payload;
use crate::services::keyed::messages::write_has_call;
use crate::types::{Channels, Instance, NodeName, NodeSpec};

pub(super) type Outcome = Result<u8, KeyedError>;

pub(super) fn call(solo: &mut Solo<KeyRouter>, key: &str) -> ReplyTo {
    let call = KeyedCall { key: key.into(), timeout: SECOND, call: 9 };
    solo.request(ServerRef::<KeyedProtocol<Echo>>::write_call(&call).unwrap())
}

/// A router that has just been told of node 2.
fn probing() -> Solo<KeyRouter> {
    probing_with(options())
}

fn probing_with(options: KeyedOptions) -> Solo<KeyRouter> {
    let mut solo = Solo::start(KeyRouter::client(options));
    let spec = NodeSpec::new(NodeName::new("b").unwrap(), vec![], &Channels::default(), vec![]);
    let instance = Instance { node: NodeId::from_u64(2), incarnation: Incarnation(1) };
    solo.signal(Signal::NodeUp { instance, spec: spec.unwrap().into() });
    solo
}

/// A router that has probed node 2 and received this reply.
fn probed(answer: Result<Presence, CallError>) -> Solo<KeyRouter> {
    let mut solo = probing();
    answer_call(&mut solo, answer);
    solo
}

/// The serial numbers of the processes on the remote host.
const ROUTER: u64 = 1;
const SHARD: u64 = 5;
const SERVER: u64 = 7;

/// A router that has found the [`SERVER`] for these calls of the key `a`.
fn located<const N: usize>() -> (Solo<KeyRouter>, [ReplyTo; N]) {
    let mut solo = probed(Ok(host(2)));
    answer_call(&mut solo, Ok(host(2)));
    let requests = [(); N].map(|()| call(&mut solo, "a"));
    for (asked, found) in [(ROUTER, SHARD), (SHARD, SHARD), (SHARD, SERVER)] {
        let target = answer_call(&mut solo, Ok(Found::Ok(process(2, found))));
        assert_eq!(target, process(2, asked).into());
    }
    (solo, requests)
}

#[test]
fn a_node_without_a_router_gets_one_empty_request() {
    let mut solo = probing();
    let [(number, _, payload)] = <[_; 1]>::try_from(calls(&mut solo)).unwrap();
    assert_eq!(payload, "");
    solo.signal(Signal::Answer { number, result: Err(CallError::Failed(Failure::NoProcess)) });
    solo.run();

    let request = call(&mut solo, "a");
    solo.advance(SECOND);
    assert_eq!(reply(&mut solo, request), Some(Outcome::Err(KeyedError::NoHost)));
    assert_eq!(calls(&mut solo), []);
}

#[test]
fn a_router_shows_its_failed_calls_and_its_peers() {
    let mut solo = probed(Ok(host(2)));
    let call = KeyedProtocol::<Echo>::write_call("a", SECOND, &9).unwrap();
    let request = solo.request(call.clone());
    solo.advance(SECOND);

    let reply = solo.take_reply(request).unwrap().unwrap();
    let shown = solo.actor().describe().meanings(Payload::Reply { request: &call, reply: &reply });
    let error = shown[0].decoder.and_then(|decoder| decoder.decode(shown[0].value));
    assert_eq!((shown[0].subject, error.as_deref()), (Some("a"), Some("Err(NotRunning)")));

    let mut overview = Overview::default();
    solo.actor().inspect(solo.now(), &mut overview);
    let [keyed] = &overview.keyed[..] else { panic!("{overview:?}") };
    assert_eq!((&*keyed.kind, keyed.role, keyed.failed), ("echo", Role::Client, 1));
    assert!(keyed.routers.iter().map(|router| router.proposed).eq([SHARDS, 0]));
}

#[test]
fn without_a_host_a_caller_learns_the_cause_from_a_node_that_is_cut_off() {
    let presence = Presence { role: Role::CutOff, ..host(2) };
    let cause = KeyedError::OtherOptions(NodeId::from_u64(9));
    let mut solo = probed(Ok(presence));
    answer_call(&mut solo, Ok(presence));

    let request = call(&mut solo, "a");
    answer_call(&mut solo, Ok(Found::Err(cause.clone())));
    solo.advance(SECOND);
    assert_eq!(reply(&mut solo, request), Some(Outcome::Err(cause)));
}

#[test]
fn concurrent_requests_share_a_lookup_and_later_ones_need_none() {
    let (mut solo, _) = located::<3>();
    call(&mut solo, "a");
    let targets: Vec<_> = calls(&mut solo).into_iter().map(|(_, target, _)| target).collect();
    assert_eq!(targets, vec![process(2, SERVER).into(); 4]);
}

#[test]
fn a_request_follows_its_server_only_if_it_has_not_run() {
    let (mut solo, [request]) = located();

    // Server 7 is gone, so the call has not run. The shard names its successor, 8.
    answer_call(&mut solo, Err::<(), _>(CallError::Failed(Failure::NoProcess)));
    answer_call(&mut solo, Ok(Found::Ok(process(2, 8))));
    assert_eq!(answer_call(&mut solo, Ok(9_u8)), process(2, 8).into());
    assert_eq!(reply(&mut solo, request), Some(Outcome::Ok(9)));

    // After a lost connection, the call may have run.
    let request = call(&mut solo, "a");
    answer_call(&mut solo, Err::<(), _>(CallError::NoConnection));
    assert_eq!(reply(&mut solo, request), Some(Outcome::Err(KeyedError::NoConnection)));
    assert_eq!((calls(&mut solo), solo.actor().counts().waiting()), (vec![], 0));
}

#[test]
fn a_router_tells_whether_its_call_to_a_server_is_open() {
    let has_call = |solo: &mut Solo<KeyRouter>, serial| {
        let request = solo.request(write_has_call(process(2, serial)));
        reply::<_, bool>(solo, request).unwrap()
    };

    let (mut solo, _) = located::<1>();
    assert_eq!([7, 8].map(|serial| has_call(&mut solo, serial)), [true, false]);

    answer_call(&mut solo, Ok(9_u8));
    assert!(!has_call(&mut solo, 7));

    // The tag, and the server's node, incarnation and serial.
    assert_eq!(write_has_call(process(2, SERVER))[..], [8, 2, 1, 7]);
}

#[test]
fn no_request_goes_to_a_node_that_leaves() {
    let (mut solo, _) = located::<1>();
    answer_call(&mut solo, Ok(9_u8));

    // The router asks the shard again, but does not call the server that it names.
    solo.request(
        Question::Tell(Presence {
            version: Presence::FIRST_VERSION + 1,
            role: Role::Leaving,
            ..host(2)
        })
        .write(),
    );
    call(&mut solo, "a");
    assert_eq!(answer_call(&mut solo, Ok(Found::Ok(process(2, SERVER)))), process(2, SHARD).into());
    assert_eq!(calls(&mut solo), []);
}

#[test]
fn a_router_exits_only_when_its_peers_know_that_it_leaves() {
    let (mut solo, _) = located::<1>();
    answer_call(&mut solo, Ok(9_u8));

    // The peer confirms after half a second, and the router then lingers for 100 ms.
    solo.signal(Signal::Exit { from: process(1, 0), reason: ExitReason::Shutdown });
    solo.advance(SECOND / 2);
    answer_call(&mut solo, Ok(host(2)));
    assert_eq!(solo.ended(), None);
    solo.advance(SECOND / 10);
    assert_eq!(solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn requests_beyond_a_limit_fail_at_once_and_the_others_wait() {
    let mut solo = Solo::start(KeyRouter::client(options()));
    let long = call(&mut solo, &"k".repeat(MAX_KEY + 1));
    assert_eq!(reply(&mut solo, long), Some(Outcome::Err(KeyedError::KeyTooLong)));

    let mut large = KeyedProtocol::<Echo>::write_call("a", SECOND, &9).unwrap().to_vec();
    large.resize(MAX_WAITING_BYTES + 8, 0);
    // This request alone exhausts the limit on bytes. The second half tests the limit on the count.
    solo.request(large);
    let behind = call(&mut solo, "a");
    assert_eq!(reply(&mut solo, behind), Some(Outcome::Err(KeyedError::TooManyWaiting)));

    solo.advance(SECOND);
    let requests: Vec<_> = (0..=MAX_WAITING).map(|_| call(&mut solo, "a")).collect();
    let outcomes = [1, 0].map(|back| reply(&mut solo, requests[MAX_WAITING - back]));
    assert_eq!(outcomes, [None, Some(Outcome::Err(KeyedError::TooManyWaiting))]);
    solo.advance(SECOND);
    assert_eq!(solo.actor().counts().waiting(), 0);
}

#[test]
fn calls_take_the_kinds_channel_and_stay_in_order_while_its_lane_is_down() {
    let bulk = ChannelId(2);
    let lane_down = CallError::NotSent(CommandError::LaneDown(NodeId::from_u64(2)));
    let mut solo = probing_with(options().channel(bulk));
    (0..2).for_each(|_| _ = answer_call(&mut solo, Ok(host(2))));

    // One call arrives in each of the first 30 ms. The lane opens after 100 ms.
    let mut delivered = Vec::new();
    let mut lookups = 0;
    for millis in 0..400 {
        if millis < 30 {
            solo.request(KeyedProtocol::<Echo>::write_call("a", SECOND, &(millis as u8)).unwrap());
        }
        solo.advance(Duration::from_millis(1));
        for effect in solo.take_effects() {
            let Effect::Act(ProcessAct::Call { number, payload, lane, .. }) = effect else {
                continue;
            };
            let found = |serial| Ok(write_whole(&Found::Ok(process(2, serial))).unwrap());
            let result = match Request::read(&payload) {
                _ if lane.channel == bulk && millis < 100 => Err(lane_down.clone()),
                _ if lane.channel == bulk => {
                    delivered.push(read_whole::<u8>(&payload[1..]).unwrap());
                    Ok(Bytes::new())
                }
                Some(Request::Question(Question::Find(_))) => found(SHARD),
                Some(Request::Question(Question::Locate(_))) => {
                    lookups += 1;
                    found(SERVER)
                }
                _ => continue,
            };
            solo.signal(Signal::Answer { number, result });
        }
    }
    assert_eq!(delivered, Vec::from_iter(0..30));
    assert!(lookups < 10, "{lookups} lookups do not back off");
}
