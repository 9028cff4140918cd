//! The rows for calls to processes, functions and keyed servers.
//!
//! A request runs at most once, and its caller gets its own reply or an error. A call fails only
//! if it times out behind a backlog, or if it is refused because of one. A refused call never runs.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::calls::{Failure, RequestError};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{CallError, Keyed, KeyedError, KeyedOptions, ProcessName, SendOptions};
use tokio::task::JoinSet;

use super::run::Run;
use super::tally::{LABEL, Message};
use crate::support::{MINUTE, Outcome, SECOND, name, pass};

const SERVER: &str = "server";
/// The default timeout of a call, and one that no backlog of a plan outlasts.
const TIMEOUTS: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(36_000)];
/// Every this many calls to a process follow a plain message, which they must not overtake.
const MESSAGE_EVERY: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Callee {
    Process,
    Function,
}

/// Why a call has failed.
#[derive(Debug)]
enum Reason {
    /// It was refused by load shedding or a limit, or timed out before it was sent.
    Refused(String),
    Timeout,
    Other(String),
}

/// The calls of a run.
struct Calls {
    run: Arc<Run>,
    timeout: Duration,
    /// The refused requests, with their receivers.
    refused: Mutex<Vec<(Message, usize)>>,
}

/// A keyed server. Its requests count as arrivals at one node, wherever it runs.
struct Key {
    run: Arc<Run>,
    receiver: usize,
    work: Duration,
}

pub(super) async fn direct(run: Arc<Run>) -> Outcome {
    let callee = run.plan.variant(&[Callee::Process, Callee::Process, Callee::Function]);
    let calls = Calls::new(&run);
    for (number, node) in run.nodes.iter().enumerate() {
        let process = node.attach(SpawnOptions::default().name(ProcessName::new(SERVER)?)).await?;
        tokio::spawn(serve(run.clone(), number, process));
        let run = run.clone();
        node.register_function(SERVER, move |payload: String| {
            let mut sink = run.sink(number);
            async move {
                sink.take(payload.as_bytes()).await;
                Ok::<_, ()>(payload[..LABEL].to_owned())
            }
        })?;
    }

    let send = |_, sender| call_nodes(calls.clone(), sender, callee);
    run.play((callee, calls.timeout), send).await;
    calls.check();
    Ok(())
}

pub(super) async fn keyed(run: Arc<Run>) -> Outcome {
    let keys = run.plan.variant(&[1, 50, 2_000]);
    let calls = Calls::new(&run);
    // A sender that shuts down is only a client, so that no shard moves.
    let hosts = Vec::from_iter(run.receivers());
    let voters = Vec::from_iter(hosts.iter().take(3).copied().map(name));
    let receiver = hosts[0];
    let mut handles = Vec::new();
    for (number, node) in run.nodes.iter().enumerate() {
        let options = KeyedOptions::new(SERVER)?;
        handles.push(if hosts.contains(&number) {
            let leases = node.leases(LeaseOptions::new(&voters)).await?;
            let work = run.plan.work_at(number);
            let run = run.clone();
            Keyed::start(&leases, options, move |_| Key { run: run.clone(), receiver, work })
                .await?
        } else {
            Keyed::client(node, options).await?
        });
    }
    // The voters come into service, and the shards settle.
    pass(MINUTE / 2).await;
    let send = |_, sender: usize| {
        call_keys(calls.clone(), sender, handles[sender].clone(), keys, receiver)
    };
    run.play((format!("{keys} keys"), calls.timeout), send).await;
    calls.check();
    Ok(())
}

impl Calls {
    fn new(run: &Arc<Run>) -> Arc<Self> {
        let timeout = run.plan.variant(&TIMEOUTS);
        Arc::new(Self { run: run.clone(), timeout, refused: Mutex::default() })
    }

    /// Records the outcome of a call. Only the backlog that the plan allows may excuse a failure.
    fn on_outcome(&self, message: Message, receiver: usize, outcome: Result<String, Reason>) {
        let Self { run, timeout, refused } = self;
        let reason = match outcome {
            Ok(reply) => {
                let is_own = reply == message.payload(LABEL);
                run.ledger.check("a caller gets its own reply", is_own, || reply);
                return run.on_accepted(message, receiver);
            }
            Err(reason) => reason,
        };

        run.tally().progress += 1;
        let plan = &run.plan;
        let in_flight = plan.window.min(plan.count) * plan.senders.len();
        // A call that must open a session takes up to twelve round trips.
        let time_needed = plan.time_to_drain(in_flight) + 24 * plan.latency;
        let is_late = time_needed > *timeout - 2 * SECOND;
        let is_excused = match reason {
            Reason::Refused(_) => {
                refused.lock().unwrap().push((message, receiver));
                is_late || !run.fits_mailbox(in_flight) || in_flight > 4_096
            }
            Reason::Timeout => is_late,
            Reason::Other(_) => false,
        };

        run.ledger.check("a call fails only behind a backlog", is_excused, || match reason {
            Reason::Timeout => format!("{message:?} times out behind {time_needed:?}"),
            Reason::Refused(error) | Reason::Other(error) => format!("{message:?}: {error}"),
        });
    }

    fn check(&self) {
        self.run.check_deliveries(|_, _| true);

        let tally = self.run.tally();
        let mut executed = BTreeSet::new();
        for (receiver, flows) in tally.flows.iter().enumerate() {
            for (sender, flow) in flows.iter().enumerate() {
                executed.extend(flow.arrived.iter().map(|number| (receiver, sender, *number)));
            }
        }
        for (message, receiver) in self.refused.lock().unwrap().iter() {
            let has_run = executed.contains(&(*receiver, message.sender, message.number));
            self.run.ledger.check("a refused call never runs", !has_run, || format!("{message:?}"));
        }
    }
}

impl From<RequestError> for Reason {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Call(CallError::Timeout) => Self::Timeout,
            RequestError::Call(CallError::Failed(Failure::Overloaded)) => {
                Self::Refused(error.to_string())
            }
            _ => Self::Other(error.to_string()),
        }
    }
}

impl From<KeyedError> for Reason {
    fn from(error: KeyedError) -> Self {
        match error {
            KeyedError::Timeout => Self::Timeout,
            // The last four say where the request waited when it timed out.
            KeyedError::Failed(Failure::Overloaded)
            | KeyedError::TooManyWaiting
            | KeyedError::NoMajority
            | KeyedError::NotRunning
            | KeyedError::Starting
            | KeyedError::Unreachable(_) => Self::Refused(error.to_string()),
            _ => Self::Other(error.to_string()),
        }
    }
}

impl Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

impl Protocol for Key {
    type Call = String;
    type Reply = String;
    type Cast = Never;
}

impl AsyncServer for Key {
    async fn handle_call(&mut self, payload: String, cx: &AsyncContext) -> String {
        self.run.on_arrived(self.receiver, payload.as_bytes());
        if !self.work.is_zero() {
            cx.sleep(self.work).await;
        }
        payload[..LABEL].to_owned()
    }
}

async fn serve(run: Arc<Run>, number: usize, mut process: Process) {
    let mut sink = run.sink(number);
    // For each sender, the number of the call that its last plain message precedes.
    let mut announced = vec![None; run.plan.nodes];
    while let Some(input) = process.receive().await {
        match input {
            Input::Message(message) => {
                let message = Message::of(&message.payload);
                announced[message.sender] = Some(message.number);
            }
            Input::Request(request) => {
                let payload: String = request.decode().unwrap();
                let message = Message::of(payload.as_bytes());
                if message.number.is_multiple_of(MESSAGE_EVERY) {
                    let follows = announced[message.sender] >= Some(message.number);
                    let guarantee = "a call follows the earlier messages";
                    run.ledger.check(guarantee, follows, || format!("{message:?}"));
                }
                sink.take(payload.as_bytes()).await;
                _ = request.reply(&payload[..LABEL]).await;
            }
            _ => {}
        }
    }
}

async fn call_nodes(calls: Arc<Calls>, sender: usize, callee: Callee) -> Outcome {
    let run = &calls.run;
    let targets = run.plan.targets(sender);
    let to_server = SendOptions::default().destination(SERVER)?;
    let mut source = run.source(sender);
    let mut in_flight = JoinSet::new();
    while let Some(message) = source.next().await {
        let receiver = targets[message.number % targets.len()];
        let to = run.nodes[receiver].id();
        let node = run.nodes[sender].clone();
        if callee == Callee::Process && message.number.is_multiple_of(MESSAGE_EVERY) {
            node.send_bytes(to, message.payload(LABEL).into(), &to_server).await?;
        }
        let server = (to, ProcessName::new(SERVER)?);
        let calls = calls.clone();

        in_flight.spawn(async move {
            let payload = message.payload(calls.run.plan.size);
            let reply = match callee {
                Callee::Process => node.call(server, &payload, calls.timeout).await,
                Callee::Function => node.rpc(to, SERVER, &payload, calls.timeout).await,
            };
            calls.on_outcome(message, receiver, reply.map_err(Reason::from));
        });
        await_capacity(&mut in_flight, run.plan.window).await?;
    }
    await_capacity(&mut in_flight, 1).await
}

async fn call_keys(
    calls: Arc<Calls>,
    sender: usize,
    handle: Keyed<Key>,
    keys: usize,
    receiver: usize,
) -> Outcome {
    let mut source = calls.run.source(sender);
    let mut in_flight = JoinSet::new();
    while let Some(message) = source.next().await {
        let window = calls.run.plan.window;
        let calls = calls.clone();
        let handle = handle.clone();
        in_flight.spawn(async move {
            let key = (message.number % keys).to_string();
            let payload = message.payload(calls.run.plan.size);
            let reply = handle.call_with(&key, &payload, calls.timeout).await;
            calls.on_outcome(message, receiver, reply.map_err(Reason::from));
        });
        await_capacity(&mut in_flight, window).await?;
    }
    await_capacity(&mut in_flight, 1).await
}

/// Waits until fewer than `window` calls are in flight.
async fn await_capacity(in_flight: &mut JoinSet<()>, window: usize) -> Outcome {
    while in_flight.len() >= window {
        in_flight.join_next().await.transpose()?;
    }
    Ok(())
}
