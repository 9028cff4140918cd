//! Unit tests of each process. Tests on whole nodes are in the simulators and in `partisan-tokio`.

mod activation;
mod detours;
mod moving;
mod placement;
mod router;
mod shard;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::locations::MAX_PER_PART;
use super::messages::{Found, Presence, Question, Request, unserved};
use super::shared::Kind;
use super::*;
use crate::interface::{ProcessAct, Server, Signal};
use crate::processes::behaviour::{
    CallResult, Caller, GenServer, Init, Never, Next, Report, ServerProcess,
};
use crate::processes::description::Description;
use crate::processes::overview::{Overview, Role};
use crate::processes::testing::{process, reports};
use crate::processes::{Actor, ActorContext, Effect, Solo};
use crate::types::{
    CallError, CommandError, ExitReason, Failure, Incarnation, Instant, ProcessId, ReplyTo, Serial,
    Target, read_whole, write_whole,
};

const SECOND: Duration = Duration::from_secs(1);

/// The call to which a test server does not reply in time.
const NO_REPLY: u8 = 0;
/// The call after which [`Echo`] stops.
const REPLY_AND_STOP: u8 = 1;

/// Replies with the value of the call, except as [`NO_REPLY`] and [`REPLY_AND_STOP`] say. It
/// refuses to start for the key `bad`.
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
            NO_REPLY => CallResult::later(),
            REPLY_AND_STOP => CallResult::Reply(call, Next::stop()),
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
    Arc::new(Kind {
        admission: admission::Admission::new(&options, &SharedLimits::default()),
        options,
        counts: KeyedCounts::default(),
        create,
        describe: Description::default,
    })
}

/// Returns options with clocks, and a function that suspends their machine for a second.
fn suspendable() -> (KeyedOptions, impl Fn()) {
    let suspends = Arc::new(AtomicU32::new(0));
    let read = Arc::clone(&suspends);
    let options = options().clocks(move || (Duration::ZERO, SECOND * read.load(Ordering::Relaxed)));
    (options, move || _ = suspends.fetch_add(1, Ordering::Relaxed))
}

/// Takes the effects of an actor, and returns its calls: their numbers, targets and payloads.
fn calls<A: Actor>(solo: &mut Solo<A>) -> Vec<(u64, Target, Bytes)> {
    solo.run();
    let calls = solo.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Act(ProcessAct::Call { number, server: Server::Process(to), payload, .. }) => {
            Some((number, to, payload))
        }
        Effect::Act(ProcessAct::Call {
            number,
            server: Server::Function(node, name),
            payload,
            ..
        }) => Some((number, (node, name).into(), payload)),
        _ => None,
    });
    calls.collect()
}

/// Replies to the actor's only new call. Returns the target of that call.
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

/// Signals to the actor's monitor `number` that `process` has exited.
fn down<A: Actor>(solo: &mut Solo<A>, number: u64, process: ProcessId, reason: ExitReason) {
    solo.signal(Signal::Down { number, target: process.into(), reason, tag: 0 });
    solo.run();
}

fn host(node: u64) -> Presence {
    Presence { router: process(node, 1), version: Presence::FIRST_VERSION, role: Role::Host }
}

#[test]
fn names_and_keys_have_limits() {
    assert!(KeyedOptions::new("").is_err() && KeyedOptions::new(&"k".repeat(240)).is_err());
    assert!(options().keep(&"k".repeat(MAX_KEY)).is_ok());
    assert_eq!(options().keep(&"k".repeat(MAX_KEY + 1)), Err(KeyedError::KeyTooLong));
}

#[test]
fn only_a_request_that_no_server_has_started_is_retried() {
    let server = process(2, 7);
    let exited = |reason| CallError::Failed(Failure::Exited(reason));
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
fn errors_and_the_refusal_of_a_server_keep_their_encoding() {
    let unreachable = KeyedError::Unreachable(NodeId::from_u64(9));
    let errors =
        [unreachable, KeyedError::Starting, KeyedError::Stopping, KeyedError::Serialization];
    assert_eq!(write_whole(&errors).unwrap()[..], [14, 9, 15, 16, 17]);
    let refusal = write_whole(&error::undecodable()).unwrap();
    assert_eq!(refusal[..], *b"\x03\x2Athe keyed server cannot decode the request");
}

#[test]
fn only_the_refusal_of_a_request_proves_that_it_did_not_decode() {
    let error = |failure| KeyedError::of_server(CallError::Failed(failure));
    assert_eq!(error(error::undecodable()), KeyedError::Failed(Failure::NotUnderstood));
    assert!(!error(error::undecodable()).may_have_run());
    assert!(error(Failure::NotUnderstood).may_have_run(), "the reply may not serialize");
}

#[test]
fn a_node_caches_a_bounded_number_of_keys() {
    let mut locations = Locations::default();
    for number in 0..=MAX_PER_PART {
        locations.insert(&format!("{number}"), process(2, 7));
        assert!(locations.get(&format!("{number}")).is_some());
        assert_eq!(locations.get("0").is_some(), number < MAX_PER_PART);
    }
}

#[test]
fn a_handle_is_made_once_for_each_location() {
    let mut locations = Locations::default();
    assert_eq!(locations.handle("a", |_| 0_u64), None);
    for server in [process(2, 7), process(2, 8)] {
        locations.insert("a", server);
        let expected = Some((server, Arc::new(server.serial.0)));
        assert_eq!(locations.handle("a", |server| server.serial.0), expected);
        // The cached handle is returned, not the 0 of this closure.
        assert_eq!(locations.handle("a", |_| 0_u64), expected);
    }
}

#[test]
fn a_router_forwards_the_call_that_a_server_expects() {
    let call = KeyedCall { key: "a".into(), timeout: SECOND, call: 9 };
    let written = ServerRef::<KeyedProtocol<Echo>>::write_call(&call).unwrap();
    assert_eq!(KeyedProtocol::<Echo>::write_call("a", SECOND, &9), Ok(written.clone()));
    let call = ServerRef::<Echo>::write_call(&9).unwrap();
    let expected = Request::Call(KeyedCall { key: "a".into(), timeout: SECOND, call });
    assert_eq!(Request::read(&written), Some(expected));

    // Malformed requests are rejected.
    assert_eq!([&[0, 5, b'a'][..], &[2, 9], &[3]].map(Request::read), [None, None, None]);
}

#[test]
fn a_request_to_restart_keys_keeps_its_encoding_and_is_bounded() {
    let request = messages::write_restart(&["a".into(), "bc".into()]);
    assert_eq!(request[..], *b"\x04\x02\x01a\x02bc");
    assert!(matches!(Request::read(&request), Some(Request::Restart(keys)) if keys.len() == 2));
    let too_many = vec![String::new(); messages::MAX_RESTART_BATCH + 1];
    assert_eq!(Request::read(&messages::write_restart(&too_many)), None);
}

#[test]
fn hedged_lookups_keep_their_encoding() {
    use super::requests::hedge::{HEDGE, Hedge};
    let from = ProcessId { birth: Incarnation(1), ..process(2, 7) };
    let find = HEDGE.write(&Hedge::Find { from, shard: 9 });
    assert_eq!(find[..], *b"\xFFkf\x01\x9D\xC4\xE7\xB1\x00\x02\x01\x07\x09");
    let found = HEDGE.write(&Hedge::Found { from, shard: 9, found: Ok(from) });
    assert_eq!(found[8..], [1, 2, 1, 7, 9, 0, 2, 1, 7]);
}

#[test]
fn a_direct_call_that_has_not_run_falls_back_to_the_router_with_its_remaining_time() {
    let at = Instant::from_secs;
    let timeout = Duration::from_secs(5);
    for is_in_server in [true, false] {
        let mut locations = Locations::default();
        assert!(locations.begin_call(at(1), "a", timeout, is_in_server, drop).is_none());
        locations.insert("a", process(2, 7));
        let (call, _) = locations.begin_call(at(1), "a", timeout, is_in_server, drop).unwrap();
        assert_eq!((call.server, call.is_nested), (process(2, 7), is_in_server));

        // The call began at second 1 with a timeout of 5 s, so 3 s remain at second 3.
        let missed = CallError::Failed(Failure::NoProcess);
        assert_eq!(locations.on_call_failed(at(3), "a", call, missed), Ok(Duration::from_secs(3)));
        let late = locations.on_call_failed(at(6), "a", call, CallError::Timeout);
        assert_eq!(late, Err(KeyedError::Timeout));
    }
}
