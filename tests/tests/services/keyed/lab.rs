//! A test cluster whose keyed servers run the job in each call, and a record of what they did.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_proto::processes::keyed::{KeyedCall, shard_of};
use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{
    ActorContext, AsyncContext, AsyncServer, AsyncServerProcess, CallResult, Caller, GenServer,
    Next, Protocol, ServerProcess, ServerRef,
};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{
    Activation, ExitReason, Keyed, KeyedError, KeyedOptions, Node, NodeId, Settings, StopCause,
};
use serde::{Deserialize, Serialize};

use crate::support::{MINUTE, Outcome, contact, name, pass};

/// The server of this key never finishes its start.
pub(super) const NEVER_STARTS: &str = "never starts";

/// Machine 0 is the only voter, and only calls. All others are hosts.
#[derive(Clone)]
pub(super) struct Lab {
    pub(super) simulation: Simulation,
    plan: Plan,
    record: Arc<Mutex<Record>>,
}

#[derive(Clone, Copy)]
pub(super) struct Plan {
    pub(super) lease: Duration,
    /// How long the last write of a worker takes.
    pub(super) final_write: Duration,
    pub(super) options: fn(KeyedOptions) -> KeyedOptions,
}

#[derive(Default)]
pub(super) struct Record {
    /// The count that each worker saved when it terminated.
    database: BTreeMap<String, u64>,
    pub(super) causes: Vec<StopCause>,
    pub(super) starts: usize,
    machines: BTreeMap<NodeId, Machine>,
}

#[derive(Clone)]
pub(super) struct Machine {
    pub(super) node: Node,
    pub(super) workers: Keyed<Worker>,
    pub(super) clerks: Keyed<Clerk>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Job {
    Work(Duration),
    /// Works, and then calls another key through the `Keyed` handle of its node.
    Call(Duration, String),
    /// Works, and then calls another key through the router.
    Route(Duration, String),
    End,
    Crash,
    /// Returns a reply that fails to serialize.
    Garble,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Done {
    /// How many jobs the key has completed, and the host that ran this one.
    At(u64, NodeId),
    Failed(KeyedError),
    #[serde(skip)]
    Garbled,
}

/// Counts its jobs in memory, and saves the count when it terminates.
pub(super) struct Worker {
    activation: Activation,
    count: u64,
    lab: Lab,
}

/// Replies after the requested delay, either itself or through its node's helper process.
#[derive(Debug)]
pub(super) struct Clerk(pub(super) Option<ServerRef<Self>>);

impl Plan {
    pub(super) const DEFAULT: Self =
        Self { lease: Duration::from_secs(2), final_write: Duration::ZERO, options: |it| it };
}

impl Lab {
    /// Starts machine 0 and this many hosts, and waits until they can serve.
    pub(super) async fn start(simulation: &Simulation, hosts: usize, plan: Plan) -> Self {
        let lab = Self { simulation: simulation.clone(), plan, record: Arc::default() };
        (0..=hosts).for_each(|number| lab.add(number));
        pass(plan.lease * 3 / 2).await;
        lab
    }

    pub(super) fn add(&self, number: usize) {
        let lab = self.clone();
        self.simulation.start(name(number).as_str(), move |it| lab.clone().run(number, it));
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    pub(super) fn on(&self, number: usize) -> Machine {
        self.record().machines[&name(number).id()].clone()
    }

    /// Sends `job` to `key` from machine 0. Returns the key's job count and its host.
    pub(super) async fn call(
        &self,
        key: &str,
        job: Job,
        timeout: Duration,
    ) -> Result<(u64, NodeId), KeyedError> {
        match self.on(0).workers.call_with(key, &job, timeout).await? {
            Done::At(count, host) => Ok((count, host)),
            Done::Failed(error) => Err(error),
            Done::Garbled => unreachable!("it does not serialize"),
        }
    }

    /// Drops the handles, to break the reference cycle between the nodes and this record.
    pub(super) fn close(&self) {
        let machines = std::mem::take(&mut self.record().machines);
        drop(machines);
    }

    async fn run(self, number: usize, settings: Settings) -> Outcome {
        let node = Node::start(settings).await?;
        node.discover(vec![contact(0)]).detach();
        let leases = node.leases(LeaseOptions::new(&[name(0)]).length(self.plan.lease)).await?;
        let [workers, clerks] =
            ["workers", "clerks"].map(|kind| KeyedOptions::new(kind).map(self.plan.options));
        let (workers, clerks) = if number == 0 {
            (Keyed::client(&node, workers?).await?, Keyed::client(&node, clerks?).await?)
        } else {
            let lab = self.clone();
            let helper = node.start_server(Clerk(None)).await?.reference().clone();
            let worker = move |activation| {
                AsyncServerProcess::of_async(Worker { activation, count: 0, lab: lab.clone() })
            };
            let clerk = move |_| ServerProcess::new(Clerk(Some(helper.clone())));
            (
                Keyed::start(&leases, workers?, worker).await?,
                Keyed::start(&leases, clerks?, clerk).await?,
            )
        };
        self.record().machines.insert(node.id(), Machine { node: node.clone(), workers, clerks });
        node.stopped().await;
        Ok(())
    }
}

/// Returns other keys that hash to the same shard as `key`.
pub(super) fn keys_in_same_shard(key: &str) -> impl Iterator<Item = String> {
    let shard = shard_of(key);
    (0..).map(|number| format!("neighbor {number}")).filter(move |key| shard_of(key) == shard)
}

impl Protocol for Worker {
    type Call = Job;
    type Reply = Done;
    type Cast = ();
}

impl AsyncServer for Worker {
    async fn started(&mut self, _: &AsyncContext) {
        if self.activation.key == NEVER_STARTS {
            std::future::pending().await
        }
        let mut record = self.lab.record();
        record.starts += 1;
        self.count = record.database.get(&self.activation.key).copied().unwrap_or(0);
    }

    async fn handle_call(&mut self, job: Job, cx: &AsyncContext) -> Done {
        let quick = Job::Work(Duration::ZERO);
        let outcome = match job {
            Job::Work(span) => {
                pass(span).await;
                None
            }
            Job::Call(span, key) => {
                pass(span).await;
                let workers = self.lab.record().machines[&cx.me().node].workers.clone();
                workers.call_with(&key, &quick, MINUTE).await.err()
            }
            Job::Route(span, key) => {
                pass(span).await;
                let router = KeyedOptions::new("workers").unwrap().router::<Self>(cx.me().node);
                let call = KeyedCall { key, timeout: MINUTE, call: quick };
                cx.call(&router, &call, None).await.unwrap().err()
            }
            Job::End => {
                cx.end(ExitReason::Normal);
                None
            }
            Job::Crash => std::panic::resume_unwind(Box::new("as asked")),
            Job::Garble => return Done::Garbled,
        };
        self.count += 1;
        outcome.map_or_else(|| Done::At(self.count, cx.me().node), Done::Failed)
    }

    async fn terminate(&mut self, _: &ExitReason, _: &AsyncContext) {
        pass(self.lab.plan.final_write).await;
        let mut record = self.lab.record();
        record.database.insert(self.activation.key.clone(), self.count);
        record.causes.extend(self.activation.stop_cause());
    }
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.activation.fmt(f)
    }
}

impl Protocol for Clerk {
    /// The delay, and whether the helper replies.
    type Call = (Duration, bool);
    type Reply = NodeId;
    /// A caller to reply to now.
    type Cast = Caller<NodeId>;
}

impl GenServer for Clerk {
    type Continue = ();

    fn handle_call(
        &mut self,
        (span, by_helper): Self::Call,
        caller: Caller<NodeId>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let server = self.0.clone().filter(|_| by_helper).unwrap_or_else(|| cx.me().into());
        server.cast_after(cx, span, &caller).unwrap();
        CallResult::later()
    }

    fn handle_cast(&mut self, caller: Caller<NodeId>, cx: &mut ActorContext<'_>) -> Next<Self> {
        caller.reply(cx, &cx.me().node);
        Next::Wait
    }
}
