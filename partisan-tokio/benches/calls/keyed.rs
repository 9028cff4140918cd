//! Measures keyed servers. The first table compares a call by key with a call to the same server
//! through a handle to its process ID. The scaling table starts, calls and rebalances 10,000 and
//! 100,000 servers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use partisan_tokio::behaviour::{
    ActorContext, CallResult, Caller, GenServer, Never, Next, Protocol, ServerHandle, ServerProcess,
};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Keyed, KeyedOptions, Node, ProcessId};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::callers::BATCH;
use crate::deliveries::config;
use crate::harness::{
    Plan, TIMEOUT, Table, figure, join, repeat_until, runtime, start_node, text, usage,
};

const LEASE: Duration = Duration::from_secs(2);
/// The number of concurrent callers for the scaling table.
const CALLERS: usize = 64;

/// Replies with its process ID.
#[derive(Debug)]
struct Room;

impl Protocol for Room {
    type Call = ();
    type Reply = ProcessId;
    type Cast = Never;
}

impl GenServer for Room {
    type Continue = ();

    fn handle_call(
        &mut self,
        (): (),
        _: Caller<ProcessId>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(cx.me())
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

/// Two nodes that both host keyed servers. The first is the only voter, and makes all calls.
struct Pair {
    here: Runtime,
    there: Runtime,
    nodes: [Node; 2],
    rooms: [Keyed<Room>; 2],
}

/// How a caller addresses its server.
#[derive(Clone)]
enum Address {
    Key(Keyed<Room>, String),
    Identifier(ServerHandle<Room>),
}

/// One measurement of calls.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// Calls per second.
    rate: f64,
    /// The CPU time of one call in nanoseconds.
    cpu: f64,
}

impl Pair {
    fn start() -> Self {
        let here = runtime(1);
        let there = runtime(1);
        let nodes = [
            here.block_on(start_node("here", config(1))),
            there.block_on(start_node("there", config(1))),
        ];
        here.block_on(join(&nodes[0], &nodes[1]));
        let voters = LeaseOptions::new(&[nodes[0].name()]).length(LEASE);
        let host = async |node: &Node| {
            let leases = node.leases(voters.clone()).await.expect("the node runs");
            let options = KeyedOptions::new("rooms").expect("a legal name");
            Keyed::start(&leases, options, |_| ServerProcess::new(Room)).await.expect("a new kind")
        };
        let rooms = [here.block_on(host(&nodes[0])), there.block_on(host(&nodes[1]))];
        Self { here, there, nodes, rooms }
    }

    /// Finds a key whose server runs on `node`, and that server. Waits for the voter's startup.
    fn key_on(&self, node: &Node) -> (String, ProcessId) {
        let call = |key: String| {
            let server = self.here.block_on(self.rooms[0].call_with(&key, &(), TIMEOUT));
            (key, server.expect("an answer"))
        };
        let mut servers = (0..).map(|number| call(format!("room of the user {number}")));
        servers.find(|(_, server)| server.node == node.id()).expect("both nodes have shards")
    }

    fn run(&self, address: &Address, callers: usize, time: Duration) -> Sample {
        let began = Instant::now();
        let cpu_before = usage::cpu();
        let caller = |address: Address| async move {
            let call = || async {
                match &address {
                    Address::Key(rooms, key) => rooms.call(key, &()).await.expect("an answer"),
                    Address::Identifier(server) => server.call(&()).await.expect("an answer"),
                }
            };
            repeat_until(began + time, BATCH, call).await as f64
        };
        let calls: f64 = self.here.block_on(async {
            let running: JoinSet<_> = (0..callers).map(|_| caller(address.clone())).collect();
            running.join_all().await.into_iter().sum()
        });
        Sample {
            rate: calls / began.elapsed().as_secs_f64(),
            cpu: (usage::cpu() - cpu_before).as_nanos() as f64 / calls,
        }
    }

    /// Calls each key once.
    fn call_each(&self, keys: &Arc<[String]>) {
        let call_share = |first: usize| {
            let rooms = self.rooms[0].clone();
            let keys = Arc::clone(keys);
            async move {
                for key in keys.iter().skip(first).step_by(CALLERS) {
                    rooms.call_with(key, &(), TIMEOUT).await.expect("an answer");
                }
            }
        };
        self.here.block_on(async {
            (0..CALLERS).map(call_share).collect::<JoinSet<_>>().join_all().await
        });
    }

    /// Shuts the second node down, and waits until it has handed off all its shards.
    fn hand_over(&self) {
        let leaving = self.nodes[1].clone();
        self.there.spawn(async move { leaving.shutdown().await });
        while self.rooms[1].counts().shards() > 0 {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

pub(super) fn calls(plan: &Plan) {
    let pair = Pair::start();
    let mut table = Table::start(
        "Keyed servers: calls a second, and CPU time for each in ns; ratios are of speeds",
    );
    for (place, node) in ["here", "there"].into_iter().zip(&pair.nodes) {
        let (key, server) = pair.key_on(node);
        let by_key = Address::Key(pair.rooms[0].clone(), key);
        let by_id = Address::Identifier(pair.nodes[0].server(server));
        for callers in plan.arguments.series("--callers", &[1, 64]) {
            let run = |address| pair.run(address, callers, plan.time);
            let rounds = plan.measure(|| [&by_key, &by_id].map(run));
            table.row(&[
                text("server", 6, place),
                figure("callers", 0, callers),
                figure("by key/s", 0, rounds.median(|[key, _]| key.rate)),
                figure("CPU", 0, rounds.median(|[key, _]| key.cpu)),
                figure("by id/s", 0, rounds.median(|[_, id]| id.rate)),
                figure("CPU", 0, rounds.median(|[_, id]| id.cpu)),
                figure("rate ratio", 2, rounds.median(|[key, id]| key.rate / id.rate)),
                figure("CPU ratio", 2, rounds.median(|[key, id]| id.cpu / key.cpu)),
            ]);
        }
    }
}

pub(super) fn growth() {
    let keys = |count| (0..count).map(|number| format!("room {number}")).collect::<Arc<[_]>>();
    let sizes = [10_000, 100_000].map(|count| (Pair::start(), keys(count)));
    for (pair, _) in &sizes {
        // Warm-up: a thousand keys start nearly all shards, which are a fixed cost.
        pair.key_on(&pair.nodes[1]);
        pair.call_each(&(0..1_000).map(|number| format!("first {number}")).collect());
    }
    let mut table =
        Table::start("Keys on two nodes: CPU time in ms (time on the clock), and memory in MB");
    // The two sizes alternate, so that neither reuses memory that the other has freed.
    let mut step = |name: &str, step: fn(&Pair, &Arc<[String]>)| {
        let [small, large] = sizes.each_ref().map(|(pair, keys)| {
            let began = Instant::now();
            let cpu = usage::cpu();
            let memory = usage::memory();
            step(pair, keys);
            let [cpu, clock] = [usage::cpu() - cpu, began.elapsed()].map(|it| it.as_secs_f64());
            [cpu * 1e3, clock * 1e3, usage::memory().saturating_sub(memory) as f64 / 1e6]
        });
        let [left, right] = [small, large].map(|[cpu, clock, _]| format!("{cpu:.0} ({clock:.0})"));
        table.row(&[
            text("", 34, name),
            text("10,000 keys", 16, left),
            text("100,000 keys", 16, right),
            figure("times", 1, large[0] / small[0]),
        ]);
        [small[2], large[2]]
    };
    let started = step("first call, which starts a server", Pair::call_each);
    let called = step("second call", Pair::call_each);
    step("third call", Pair::call_each);
    step("hand-over of the other node's half", |pair, _| pair.hand_over());
    step("next call", Pair::call_each);
    let [small, large] = [0, 1].map(|size| started[size] + called[size]);
    table.row(&[
        text("", 34, "memory"),
        text("10,000 keys", 16, format!("{small:.1}")),
        text("100,000 keys", 16, format!("{large:.1}")),
        figure("times", 1, large / small),
    ]);
}
