//! Tests of each process alone. Tests on whole nodes are in the simulators and in `partisan-tokio`.

mod activation;
mod router;
mod shard;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::locations::MAX_PER_SHARD;
use super::messages::{Found, Presence, Question, Request, Role, unserved};
use super::placement::owner;
use super::shared::Kind;
use super::*;
use crate::interface::{ProcessAct, Server, Signal};
use crate::processes::behaviour::{
    CallResult, Caller, GenServer, Init, Never, Next, ServerProcess,
};
use crate::processes::{Actor, ActorContext, Effect, Solo};
use crate::types::{
    CallError, CommandError, ExitReason, Failure, Incarnation, Instant, ProcessId, ReplyTo, Serial,
    Target, read_whole, write_whole,
};

const SECOND: Duration = Duration::from_secs(1);

/// Answers with its call. It never answers 0, stops after 1, and does not start for the key `bad`.
#[derive(Debug)]
struct Echo(Activation);

impl Protocol for Echo {
    type Call = u8;
    type Reply = u8;
    type Cast = Never;
}

impl GenServer for Echo {
    type Continue = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Init<Self> {
        if self.0.key == "bad" { Init::Ignore } else { Init::Run(Next::Wait) }
    }

    fn handle_call(
        &mut self,
        call: u8,
        _: Caller<u8>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        match call {
            0 => CallResult::later(),
            1 => CallResult::Reply(1, Next::stop()),
            call => CallResult::reply(call),
        }
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

fn options() -> KeyedOptions {
    KeyedOptions::new("echo").unwrap()
}

fn kind(options: KeyedOptions) -> Arc<Kind> {
    let create = Box::new(|activation| Box::new(ServerProcess::new(Echo(activation))) as _);
    Arc::new(Kind { options, counts: KeyedCounts::default(), create })
}

/// [`Solo`] runs on node 1.
fn process(node: u64, serial: u64) -> ProcessId {
    ProcessId { node: NodeId::from_u64(node), birth: Incarnation(1), serial: Serial(serial) }
}

/// Takes the effects of an actor, and returns its calls: their numbers, targets and payloads.
fn calls<A: Actor>(solo: &mut Solo<A>) -> Vec<(u64, Target, Bytes)> {
    solo.run();
    let calls = solo.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Act(ProcessAct::Call { number, server: Server::Process(to), payload, .. }) => {
            Some((number, to, payload))
        }
        _ => None,
    });
    calls.collect()
}

/// Answers the only new call of an actor. Returns its target.
#[track_caller]
fn answer_call<A: Actor>(solo: &mut Solo<A>, result: Result<impl Serialize, CallError>) -> Target {
    let [(number, target, _)] = <[_; 1]>::try_from(calls(solo)).unwrap();
    solo.signal(Signal::Answer { number, result: result.map(|it| write_whole(&it).unwrap()) });
    solo.run();
    target
}

fn reply<A: Actor, T: DeserializeOwned>(solo: &mut Solo<A>, request: ReplyTo) -> Option<T> {
    solo.run();
    Some(read_whole(&solo.take_reply(request)?.unwrap()).unwrap())
}

fn down<A: Actor>(solo: &mut Solo<A>, number: u64, process: ProcessId, reason: ExitReason) {
    solo.signal(Signal::Down { number, target: process.into(), reason, tag: 0 });
    solo.run();
}

fn host(node: u64) -> Presence {
    Presence { router: process(node, 1), version: 1, role: Role::Host }
}

#[test]
fn names_and_keys_have_limits() {
    assert!(KeyedOptions::new("").is_err() && KeyedOptions::new(&"k".repeat(240)).is_err());
    assert!(options().keep(&"k".repeat(MAX_KEY)).is_ok());
    assert_eq!(options().keep(&"k".repeat(MAX_KEY + 1)), Err(KeyedError::KeyTooLong));
}

#[test]
fn hosts_share_the_shards_and_only_those_of_one_that_goes_move() {
    let owners = |hosts: u64| (0..=ShardId::MAX).map(move |it| owner((1..=hosts).map(host), it));
    for node in 1..=5 {
        let share = owners(5).filter(|owner| *owner == Ok(process(node, 1))).count();
        assert!((35..70).contains(&share), "{share}");
    }
    assert!(owners(5).zip(owners(4)).all(|(old, new)| old == new || old == Ok(process(5, 1))));
    let alone = |role| owner([Presence { role, ..host(1) }].into_iter(), 0);
    assert_eq!(alone(Role::CutOff), Err(KeyedError::NoMajority));
    assert_eq!(alone(Role::Leaving), Err(KeyedError::NoHost));
}

#[test]
fn only_a_request_that_no_server_has_begun_is_repeated() {
    let (server, exited) = (process(2, 7), |reason| CallError::Failed(Failure::Exited(reason)));
    for (error, is_repeated) in [
        (CallError::Failed(Failure::NoProcess), true),
        (CallError::NotSent(CommandError::Disconnected(server.node)), true),
        (exited(unserved(server)), true),
        (exited(unserved(process(2, 8))), false),
        (exited(ExitReason::Shutdown), false),
        (CallError::NoConnection, false),
    ] {
        let mut locations = Locations::default();
        locations.insert("a", server);
        let verdict = locations.on_failure("a", server, error);
        assert_eq!(verdict.is_ok(), is_repeated);
        assert!(verdict.err().is_none_or(|error| error.may_have_run()));
        assert_eq!(locations.get("a").is_none(), is_repeated);
    }
}

#[test]
fn a_node_remembers_a_bounded_number_of_keys() {
    let keys = (0..).map(|number| format!("{number}")).filter(|key| shard_of(key) == 0);
    let (keys, mut locations) =
        (keys.take(MAX_PER_SHARD + 2).collect::<Vec<_>>(), Locations::default());
    for key in &keys {
        locations.insert(key, process(2, 7));
        assert!(locations.get(key).is_some());
    }
    assert_eq!(keys.iter().filter_map(|key| locations.get(key)).count(), MAX_PER_SHARD);
}

/// Other nodes read these bytes, and compute the same shards and owners.
#[test]
fn messages_and_hashes_keep_their_encoding() {
    assert_eq!(["", "lobby", "größe"].map(shard_of), [245, 156, 190]);
    let owners = [0, 1, 255].map(|shard| owner((1..=5).map(host), shard).unwrap().node.as_u64());
    assert_eq!(owners, [2, 2, 4]);
    assert_eq!(options().lease_name(7).unwrap().as_str(), "partisan-keyed-echo-007");
    assert_eq!(Question::Tell(host(2)).write()[..], [2, 0, 2, 1, 1, 1, 0]);
    assert_eq!(Question::Find(200).write()[..], [2, 1, 200]);
    assert_eq!(Question::Locate("a".into()).write()[..], [2, 2, 1, b'a']);
    let roles = [Role::Host, Role::CutOff, Role::Client, Role::Leaving];
    assert_eq!(write_whole(&roles).unwrap()[..], [0, 1, 2, 3]);
    assert_eq!(unserved(process(2, 7)), ExitReason::shutdown_with(b"keyed\x02\x01\x07").unwrap());
    let found: Vec<Found> = vec![
        Ok(process(2, 7)),
        Err(KeyedError::KeyTooLong),
        Err(KeyedError::TooManyServers),
        Err(KeyedError::NoMajority),
        Err(KeyedError::NoHost),
        Err(KeyedError::NotRunning),
        Err(KeyedError::OtherOptions(NodeId::from_u64(9))),
        Err(KeyedError::Start(ExitReason::Normal)),
    ];
    let golden = [8, 0, 2, 1, 7, 1, 0, 1, 2, 1, 3, 1, 4, 1, 5, 1, 6, 9, 1, 7, 0];
    assert_eq!(write_whole(&found).unwrap()[..], golden);
}

#[test]
fn a_router_passes_on_the_call_that_a_server_expects() {
    let call = KeyedCall { key: "a".into(), timeout: SECOND, call: 9 };
    let written = ServerRef::<KeyedProtocol<Echo>>::write_call(&call).unwrap();
    assert_eq!(written[..], [0, 1, b'a', 1, 0, 9]);
    assert_eq!(KeyedProtocol::<Echo>::write_call("a", SECOND, &9), Ok(written.clone()));
    let call = ServerRef::<Echo>::write_call(&9).unwrap();
    let expected = Request::Call(KeyedCall { key: "a".into(), timeout: SECOND, call });
    assert_eq!(Request::read(&written), Some(expected));
    assert_eq!([&[0, 5, b'a'][..], &[2, 9], &[3]].map(Request::read), [None, None, None]);
}
