//! Keyed servers that save their state only when they stop, and keyed servers that defer replies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use partisan_sim::services::Rush;
use partisan_tokio::behaviour::{
    ActorContext, AsyncContext, AsyncServer, AsyncServerProcess, CallResult, Caller, GenServer,
    Info, Next, Protocol, ServerProcess,
};
use partisan_tokio::leases::Leases;
use partisan_tokio::process::Signal;
use partisan_tokio::{Activation, ExitReason, Keyed, KeyedError, KeyedOptions, NodeId};
use tokio::time::Instant;

use super::member::Member;
use super::run::{Phase, Run};
use crate::support::{Outcome, SECOND};

pub(super) const KINDS: [&str; 2] = ["accounts", "tickets"];
const KEYS: usize = 4;
const HOT_KEY: &str = "hot";
/// How many calls per second the hot key can handle.
const HOT_CAPACITY: u32 = 5;
/// The duration of a final write, and the maximum delay of a deferred reply.
const SLOW: Duration = Duration::from_millis(300);
/// The phases in which no call may fail, and no server may be killed.
const FAULT_FREE: [Phase; 4] = [Phase::Upgrade, Phase::Change, Phase::Rush, Phase::Healed];

#[derive(Debug, Default)]
pub(super) struct Record {
    /// The newest server of each kind and key.
    servers: BTreeMap<(&'static str, String), Server>,
    starts: u64,
    requests: u64,
    executed: BTreeSet<u64>,
    /// The requests whose errors claim that they were not executed.
    refused: BTreeSet<u64>,
    /// For each node, its load generator for the hot key.
    pub(super) rushes: BTreeMap<NodeId, Rush>,
}

#[derive(Clone, Copy, Debug)]
struct Server {
    number: u64,
    fence: u64,
    /// When the server last acknowledged an update that it has not saved yet.
    unsaved: Option<Instant>,
}

/// Checks the invariants of one activation. Both kinds of server use it.
#[derive(Debug)]
struct Checker {
    run: Arc<Run>,
    key: (&'static str, String),
    fence: u64,
    number: u64,
}

impl Checker {
    fn new(member: &Member, kind: &'static str, Activation { key, fence, .. }: Activation) -> Self {
        Self { run: member.run.clone(), key: (kind, key), fence, number: 0 }
    }

    /// Records this activation as the newest of its key, and checks the handover from the last.
    fn start(&mut self) {
        let Self { run, key, fence, .. } = self;
        let record = &mut run.records().keys;
        record.starts += 1;
        self.number = record.starts;
        let server = Server { number: self.number, fence: *fence, unsaved: None };
        let Some(before) = record.servers.insert(key.clone(), server) else { return };

        if run.must_tokens_increase() {
            run.check("keys: fencing tokens increase", before.fence < *fence, || {
                format!("{key:?} starts with {fence} after {}", before.fence)
            });
        }
        let is_lost = before.unsaved.is_some_and(|at| run.has_lasted(&FAULT_FREE, at));
        run.check("keys: moving a shard loses no update", !is_lost, || format!("{key:?}"));
    }

    /// Checks that this activation is still the newest, and records its unsaved update, if any.
    fn step(&self, unsaved: Option<Instant>) {
        let record = &mut self.run.records().keys;
        let server =
            record.servers.get_mut(&self.key).filter(|server| server.number == self.number);
        let is_newest = server.map(|server| server.unsaved = unsaved).is_some();
        self.run.check("keys: one server", is_newest, || format!("{:?}", self.key));
    }

    /// Checks that a request has neither run before nor been reported as not run.
    fn execute(&self, request: u64) {
        let record = &mut self.run.records().keys;
        let is_first = record.executed.insert(request);
        let is_refused = record.refused.contains(&request);
        self.run.check("keys: a request runs at most once", is_first, || request.to_string());
        self.run.check("keys: `may_have_run` is right", !is_refused, || request.to_string());
    }
}

/// Acknowledges updates from memory, and saves them when it terminates.
#[derive(Debug)]
struct Account(Checker);

impl Protocol for Account {
    type Call = u64;
    type Reply = u64;
    type Cast = ();
}

impl AsyncServer for Account {
    async fn started(&mut self, _: &AsyncContext) {
        self.0.start();
    }

    async fn handle_call(&mut self, request: u64, cx: &AsyncContext) -> u64 {
        self.0.execute(request);
        if self.0.key.1 == HOT_KEY {
            cx.sleep(SECOND / HOT_CAPACITY).await;
        } else if request.is_multiple_of(4) {
            cx.sleep(SLOW).await;
        }
        self.0.step(Some(Instant::now()));
        request
    }

    async fn terminate(&mut self, _: &ExitReason, cx: &AsyncContext) {
        cx.sleep(SLOW).await;
        self.0.step(None);
    }
}

/// Replies to its oldest request whenever a timer fires.
#[derive(Debug)]
struct Ticket(Checker, Vec<(u64, Caller<u64>)>);

impl Protocol for Ticket {
    type Call = u64;
    type Reply = u64;
    type Cast = ();
}

impl GenServer for Ticket {
    type Continue = ();

    fn handle_call(
        &mut self,
        request: u64,
        caller: Caller<u64>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        if self.0.number == 0 {
            self.0.start();
        }
        self.0.execute(request);
        self.1.push((request, caller));
        cx.send_after(SLOW / (1 + request % 3) as u32, cx.me(), "".into());
        CallResult::later()
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        if matches!(info, Info::Signal(Signal::Timer { .. })) {
            self.0.step(None);
            let (request, caller) = self.1.remove(0);
            caller.reply(cx, &request);
        }
        Next::Wait
    }
}

pub(super) async fn begin(member: &Member, leases: &Leases) -> Outcome {
    let options = |kind| KeyedOptions::new(kind).map(|options| options.idle(3 * SECOND));
    let first = member.clone();
    let second = member.clone();
    let account =
        move |it| AsyncServerProcess::of_async(Account(Checker::new(&first, KINDS[0], it)));
    let ticket = move |it| ServerProcess::new(Ticket(Checker::new(&second, KINDS[1], it), vec![]));
    let accounts = Keyed::<Account>::start(leases, options(KINDS[0])?, account).await?;
    let tickets = Keyed::<Ticket>::start(leases, options(KINDS[1])?, ticket).await?;

    let run = member.run.clone();
    let hot = accounts.clone();
    let rush =
        Rush::new(&format!("the hot key from {}", member.node.name()), HOT_CAPACITY, move || {
            let run = run.clone();
            let hot = hot.clone();
            async move { request(&run, &hot, HOT_KEY).await }
        });
    member.run.simulation.add_rush(rush.clone());
    member.run.records().keys.rushes.insert(member.node.id(), rush);

    member.spawn(|member| call(member, accounts, KINDS[0])).await?;
    member.spawn(|member| call(member, tickets, KINDS[1])).await?;
    Ok(())
}

/// Calls random keys until the run is over.
async fn call<P: Protocol<Call = u64, Reply = u64>>(member: Member, keyed: Keyed<P>, kind: &str) {
    let run = &member.run;
    let mut random = member.random(kind);
    while member.sleep_randomly(&mut random, 700).await {
        // Only calls from a serving node must succeed, because a load balancer would use no other.
        let began = Instant::now();
        let was_served = member.is_serving().await;
        let key = format!("key {}", random.below(KEYS));
        let outcome = request(run, &keyed, &key).await;
        if was_served && member.is_serving().await && run.has_lasted(&FAULT_FREE, began) {
            run.check("keys: no call fails while nothing fails", outcome.is_ok(), || {
                format!("{kind}/{key} from {}: {outcome:?}", member.node.name())
            });
        }
    }
}

/// Makes one call with a unique request ID.
async fn request<P: Protocol<Call = u64, Reply = u64>>(
    run: &Run,
    keyed: &Keyed<P>,
    key: &str,
) -> Result<(), KeyedError> {
    let request = {
        let record = &mut run.records().keys;
        record.requests += 1;
        record.requests
    };

    let outcome = keyed.call(key, &request).await;
    if outcome.as_ref().is_err_and(|error| !error.may_have_run()) {
        let record = &mut run.records().keys;
        record.refused.insert(request);
        let has_run = record.executed.contains(&request);
        run.check("keys: `may_have_run` is right", !has_run, || format!("{outcome:?}"));
    }

    let answer = outcome?;
    run.check("keys: the reply matches the request", answer == request, || format!("{answer}"));
    Ok(())
}
