//! The test case for keyed servers.

use bytes::Bytes;
use partisan_proto::driver::host::Service;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Never, Next, Pending, Protocol, ServerProcess,
};
use partisan_proto::processes::keyed::{
    Activation, KeyRouter, KeyedCall, KeyedError, KeyedOptions,
};
use partisan_proto::processes::leases::LeaseOptions;
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::types::{Target, read_whole, write_whole};
use partisan_proto::{Duration, NodeId, Signal};

use super::scripted::{Log, Scripted, name};
use super::{Case, DEADLINE};

/// A new voter waits this long, and a holder survives a stall of half as long. The clock of a
/// runtime with two threads cannot be moved, so over TCP both are real time.
pub(super) const LEASE: Duration = Duration::from_secs(4);
/// The delay between two calls.
const INTERVAL: Duration = Duration::from_millis(2);

/// A server that replies with its fencing token and its node.
#[derive(Debug)]
struct TokenServer(Activation);

impl Protocol for TokenServer {
    type Call = ();
    type Reply = (u64, NodeId);
    type Cast = Never;
}

impl GenServer for TokenServer {
    type Continue = ();

    fn handle_call(
        &mut self,
        (): (),
        _: Caller<Self::Reply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply((self.0.fence, cx.me().node))
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

/// A key is active on host `b`, while node `c` runs no keyed servers. Then `c` becomes a host and
/// `b` shuts down. The key must move to `c` with a higher fencing token, and no call may fail.
pub(super) fn keyed([a, b, c]: [NodeId; 3], log: &Log) -> Case {
    // `LeaseOptions::new` takes names, and a case knows only identifiers.
    let voters: LeaseOptions = read_whole(&write_whole(&(vec![a], LEASE)).unwrap()).unwrap();
    let for_b = voters.clone();
    let for_c = voters.clone();
    let first_host = Scripted::new(move |cx, input| {
        if input.is_none() {
            start(cx, &for_b, host());
        }
    });
    let later_host = Scripted::on_input(move |cx, _| start(cx, &for_c, host()));

    let log = log.clone();
    let mut first_fence = None;
    let mut pending: Option<Pending<Result<(u64, NodeId), KeyedError>>> = None;
    let client = Scripted::new(move |cx, input| {
        match input {
            None => start(cx, &voters, KeyRouter::client(options())),
            Some(Input::Signal(Signal::Timer { .. })) => {
                let call = KeyedCall { key: "a".into(), timeout: DEADLINE, call: () };
                return pending = options().router::<TokenServer>(a).call(cx, &call, None).ok();
            }
            Some(Input::Signal(signal)) => match (pending.unwrap().answer(&signal), first_fence) {
                (Some(Ok(Ok((fence, node)))), None) if node == b => {
                    log.push("runs");
                    first_fence = Some(fence);
                    cx.send(&Target::Name(c, name("later")), Bytes::new());
                }
                (Some(Ok(Ok(answer))), Some(first)) if answer == (first, b) => {}
                (Some(Ok(Ok((fence, node)))), Some(first)) if node == c && fence > first => {
                    return log.push("has moved");
                }
                (outcome, _) => return log.push(format!("{outcome:?}")),
            },
            Some(input) => panic!("{input:?}"),
        }
        cx.send_after(INTERVAL, cx.me(), Bytes::new());
    });

    let processes = vec![(2, "later", later_host), (1, "first", first_host), (0, "client", client)];
    Case { processes, expected: vec!["runs", "has moved"], stops: Some(1) }
}

fn options() -> KeyedOptions {
    KeyedOptions::new("witnesses").unwrap()
}

fn host() -> KeyRouter {
    KeyRouter::new(options(), |activation| ServerProcess::new(TokenServer(activation)))
}

/// Spawns a lease server and a router.
fn start(cx: &mut ActorContext<'_>, voters: &LeaseOptions, router: KeyRouter) {
    let (leases, spawn) = Service::Leases(voters.clone()).program();
    cx.spawn_with(leases, spawn);
    let name = Some(options().router_name().clone());
    cx.spawn_with(Box::new(router), SpawnOptions { name, ..SpawnOptions::default() });
}
