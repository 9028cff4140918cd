//! The payloads of keyed servers and of fencing tokens. Each line of `keyed.txt` has a name and the
//! bytes. The test talks to a router and to a voter as other nodes do, so it also pins the hashes
//! that place keys.

use std::fs;

use bytes::Bytes;
use partisan_proto::interface::{ProcessAct, Server};
use partisan_proto::internals::services::Locations;
use partisan_proto::internals::wire::LeaseMessage;
use partisan_proto::processes::behaviour::{Protocol, ServerProcess, ServerRef};
use partisan_proto::processes::keyed::{KeyRouter, KeyedError, KeyedOptions, KeyedProtocol};
use partisan_proto::processes::leases::{LeaseReply, LeaseServer};
use partisan_proto::processes::overview::Role;
use partisan_proto::processes::{Actor, ActorContext, Effect, Solo};
use partisan_proto::types::{
    Bounded, CallError, Failure, Instance, Serial, read_whole, write_checked, write_whole,
};
use partisan_proto::{Duration, ExitReason, Incarnation, NodeId, ProcessId, Signal};
use serde::Serialize;

const SECOND: Duration = Duration::from_secs(1);
/// The length of a number's trailer.
const TRAILER: usize = 6;

#[derive(Default)]
struct Lines(String);

impl Lines {
    fn add(&mut self, name: &str, bytes: &[u8]) {
        self.0 += &format!("{name} [{}]\n", super::hex(bytes).replace('\n', ""));
    }
}

struct Echo;

impl Protocol for Echo {
    type Call = u8;
    type Reply = u8;
    type Cast = ();
}

#[test]
fn keyed_server_and_fencing_token_payloads_keep_their_encoding() {
    let mut lines = Lines::default();
    let mut router = presence_exchange(&mut lines);
    routing(&mut lines, &mut router);
    outcomes(&mut lines);
    hosting(&mut lines);
    fencing(&mut lines);
    probation(&mut lines);

    let file = super::folder().with_file_name("keyed.txt");
    if std::env::var_os("UPDATE_VECTORS").is_some() {
        fs::write(&file, &lines.0).unwrap();
    }
    assert_eq!(lines.0, fs::read_to_string(file).unwrap());
}

/// Records the presence exchange. Returns a router on node 1 that knows hosts on nodes 2 to 6.
fn presence_exchange(lines: &mut Lines) -> Solo<KeyRouter> {
    let mut router = Solo::start(KeyRouter::client(options()));
    for node in 2..=6 {
        let instance = Instance { node: NodeId::from_u64(node), incarnation: Incarnation(1) };
        router.signal(Signal::NodeUp { instance, spec: super::spec() });
        let presence = [node as u8, 1, 1, 0x80, 0x80, 0x80, 0x80, 0x10, 0];
        let [probe, tell] = [(); 2].map(|()| answer_call(&mut router, &presence).1);
        if node == 2 {
            lines.add("the probe of a router", &probe);
            lines.add("its presence", &ask(&mut router, probe));
            lines.add("it tells its presence", &tell);
        }
    }

    lines.add("the roles", &write(&[Role::Host, Role::CutOff, Role::Client, Role::Leaving]));
    router
}

/// Records the requests with which a router finds the server of a key and calls it.
fn routing(lines: &mut Lines, router: &mut Solo<KeyRouter>) {
    let checked_call = |key| KeyedProtocol::<Echo>::write_call(key, SECOND, &9).unwrap();
    // As the last release sends it.
    let call = |key| checked_call(key).slice(..checked_call(key).len() - TRAILER);
    lines.add("a call to a router", &call("lobby"));

    for key in ["", "größe"] {
        router.request(call(key));
        let (node, find) = answer_call(router, &[1, 5]);
        lines.add(&format!("find the shard of {key:?}, at node {node}"), &find);
        router.advance(SECOND);
        router.take_effects();
    }

    let request = router.request(call("lobby"));
    let (node, find) = answer_call(router, &[0, 6, 1, 1]);
    lines.add(&format!("find the shard of \"lobby\", at node {node}"), &find);
    lines.add("locate a key", &answer_call(router, &[0, 6, 1, 7]).1);
    lines.add("the call to its server", &answer_call(router, &[9]).1);
    let reply = router.take_reply(request).unwrap().unwrap();
    assert_eq!(ServerRef::<KeyedProtocol<Echo>>::read_reply(&reply), Ok(Ok(9)));
    lines.add("the answer of the router", &reply);

    lines.add("a checked call to a router", &checked_call("lobby"));
    let request = router.request(checked_call("lobby"));
    let checked_reply = write_checked(&9_u8).unwrap();
    lines.add("the checked call to its server", &answer_call(router, &checked_reply).1);
    let reply = router.take_reply(request).unwrap().unwrap();
    assert_eq!(ServerRef::<KeyedProtocol<Echo>>::read_reply(&reply), Ok(Ok(9)));
    lines.add("the checked answer of the router", &reply);
}

/// Records the encoding of a successful lookup, and of these errors.
fn outcomes(lines: &mut Lines) {
    lines.add("a process was found", &write(&Ok::<_, KeyedError>(process(2, 7))));
    for error in [
        KeyedError::KeyTooLong,
        KeyedError::TooManyWaiting,
        KeyedError::TooManyServers,
        KeyedError::NoMajority,
        KeyedError::NoHost,
        KeyedError::NotRunning,
        KeyedError::OtherOptions(NodeId::from_u64(9)),
        KeyedError::Start(ExitReason::Normal),
    ] {
        let name = format!("{error:?}");
        lines.add(name.split('(').next().unwrap(), &write(&Err::<ProcessId, _>(error)));
    }
}

/// Records the presence of a host before and after it is put on probation.
fn probation(lines: &mut Lines) {
    let create = |_| -> ServerProcess<LeaseServer> { unreachable!("no key is located") };
    let mut router = Solo::start(KeyRouter::new(options(), create));
    answer_call(&mut router, &write(&LeaseReply::Free));
    lines.add("the presence of a ready host", &ask(&mut router, Bytes::new()));
    ask(&mut router, Bytes::from_static(&[5]));
    lines.add("its presence after the request 05, on probation", &ask(&mut router, Bytes::new()));
}

fn hosting(lines: &mut Lines) {
    let create = |_| -> ServerProcess<LeaseServer> { unreachable!("no key is located") };
    let mut router = Solo::start(KeyRouter::new(options(), create));
    answer_call(&mut router, &write(&LeaseReply::Free));
    ask(&mut router, Bytes::from_static(&[2, 1, 7]));
    let shard = router.take_effects().into_iter().find_map(|effect| match effect {
        Effect::Spawn { actor, .. } => Some(actor),
        _ => None,
    });
    let mut numbers = 0;
    let serials = &mut || Serial(3);
    let mut effects = Vec::new();
    let mut cx =
        ActorContext::new(router.now(), process(1, 2), &mut numbers, serials, &mut effects);
    shard.unwrap().start(&mut cx);
    // This call is node-local. Its second byte marks the lease name as internal to the library.
    let mut call = only_call(effects).2.to_vec();
    assert_eq!(call.remove(1), 0x41);
    lines.add("a shard asks for its lease", &call);

    let unserved = b"keyed\x02\x01\x07";
    let error = CallError::Failed(Failure::Exited(ExitReason::shutdown_with(unserved).unwrap()));
    assert_eq!(Locations::default().on_failure("a", process(2, 7), error), Ok(()));
    lines.add("the end of a server that has begun no open request", unserved);
}

/// Records the fencing token messages of the lease server on node 1. Node 2 is the other voter.
fn fencing(lines: &mut Lines) {
    let options = read_whole(&write(&(vec![1_u64, 2], 8 * SECOND))).unwrap();
    let mut voter = Voter(Solo::start(ServerProcess::new(LeaseServer::new(options))), 0);
    voter.sent(Duration::ZERO);
    voter.deliver(None);
    let recall = voter.sent(4 * SECOND).unwrap();
    lines.add("a voter asks for its highest number", &recall.content);

    let mut exchange = |name, (round, is_answer), content: &[u8], answer_name| {
        let content = Bounded::from_first(content.iter().copied());
        lines.add(name, &content);
        voter.deliver(Some(LeaseMessage { round, is_answer, content }));
        if let Some(answer) = voter.sent(Duration::ZERO) {
            lines.add(&format!("  {answer_name}"), &answer.content);
        }
    };

    let question = (u64::MAX, false);
    let answer = (recall.round, true);
    let raise = [4, 1, 107, 1, 1, b'w', 2, 100, 1];
    exchange("asked to recall", question, &[4, 0, 2, 100, 1], "it lacks its number too");
    exchange("asked to raise", question, &raise, "it cannot confirm");
    exchange("told that the other voter lacks its number", answer, &[1, 0, 2, 100, 1], "");
    exchange("asked to recall", question, &[4, 0, 2, 100, 1], "both have begun anew");
    exchange("asked by a later server", question, &[4, 0, 2, 101, 1], "it has its number");
    exchange("asked to raise", question, &raise, "it is raised, and the holder lacks the vote");
}

/// A lease server, and the number of the timer through which its node delivers messages to it.
struct Voter(Solo<ServerProcess<LeaseServer>>, u64);

impl Voter {
    /// Delivers a message from node 2, as the node would. `None` instead reports that node 2 is
    /// connected.
    fn deliver(&mut self, message: Option<LeaseMessage>) {
        let routes = message.is_none().then_some((2_u64, true));
        let messages = Vec::from_iter(message.map(|message| (2_u64, message)));
        let mail = (Vec::from_iter(routes), routes.map(|_| "n1@h"), messages);
        self.0.signal(Signal::Timer { number: self.1, payload: write(&mail) });
        self.0.run();
    }

    /// Advances the time, and returns the last message that the server asked its node to send.
    fn sent(&mut self, span: Duration) -> Option<LeaseMessage> {
        self.0.advance(span);
        let mut sent = None;
        for effect in self.0.take_effects() {
            if let Effect::Act(ProcessAct::SendAt { number, payload, .. }) = effect {
                match &payload[..] {
                    [0, ..] => self.1 = number,
                    [1, 2, message @ ..] => sent = read_whole(message).ok(),
                    [5, ..] => {}
                    order => panic!("{order:?}"),
                }
            }
        }
        sent
    }
}

fn options() -> KeyedOptions {
    KeyedOptions::new("echo").unwrap()
}

fn process(node: u64, serial: u64) -> ProcessId {
    ProcessId { node: NodeId::from_u64(node), birth: Incarnation(1), serial: Serial(serial) }
}

fn write(value: &impl Serialize) -> Bytes {
    write_whole(value).unwrap()
}

fn ask(solo: &mut Solo<impl Actor>, request: Bytes) -> Bytes {
    let request = solo.request(request);
    solo.run();
    solo.take_reply(request).unwrap().unwrap()
}

/// Replies to a router's only new call. Returns the node that was called, and the request.
fn answer_call(router: &mut Solo<KeyRouter>, answer: &[u8]) -> (u64, Bytes) {
    router.run();
    let (number, node, request) = only_call(router.take_effects());
    router.signal(Signal::Answer { number, result: Ok(Bytes::copy_from_slice(answer)) });
    router.run();
    (node.as_u64(), request)
}

/// The number, the node and the payload of the only call to a process among `effects`.
fn only_call(effects: Vec<Effect>) -> (u64, NodeId, Bytes) {
    let calls = effects.into_iter().filter_map(|effect| match effect {
        Effect::Act(ProcessAct::Call { number, server: Server::Process(to), payload, .. }) => {
            Some((number, to.node(), payload))
        }
        _ => None,
    });
    let [call] = <[_; 1]>::try_from(calls.collect::<Vec<_>>()).unwrap();
    call
}
