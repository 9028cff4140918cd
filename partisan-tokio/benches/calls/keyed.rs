//! Measures keyed servers. A call by key is compared with a call to the same server by its
//! identifier, through a handle that the caller keeps. The table of growth starts, calls and moves
//! 10,000 and 100,000 servers.

#[path = "../loopback/process.rs"]
mod process;

use std::sync::Arc;
use std::time::{Duration, Instant};

use partisan_tokio::behaviour::{
    ActorContext, CallResult, Caller, GenServer, Never, Next, Protocol, ServerHandle, ServerProcess,
};
use partisan_tokio::{Contact, Keyed, KeyedOptions, LeaseOptions, Node, ProcessId};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::{PATIENCE, Plan, median, node, runtime};

const LEASE: Duration = Duration::from_secs(2);
/// How many calls a caller makes between two looks at the clock.
const BETWEEN_LOOKS: u32 = 32;
/// The callers in the table of growth.
const CALLERS: usize = 64;

/// Answers with its identifier.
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

/// Two nodes that both run servers. The first one votes, and makes all calls.
struct Pair {
    here: Runtime,
    there: Runtime,
    nodes: [Node; 2],
    rooms: [Keyed<Room>; 2],
}

/// How a caller names its server.
#[derive(Clone)]
enum Address {
    Key(Keyed<Room>, String),
    Identifier(ServerHandle<Room>),
}

impl Pair {
    fn start() -> Self {
        let (here, there) = (runtime(), runtime());
        let nodes =
            [here.block_on(node("here@127.0.0.1", 1)), there.block_on(node("there@127.0.0.1", 1))];
        let contact = Contact::from(&*nodes[1].spec());
        here.block_on(nodes[0].sync_join(contact, PATIENCE)).expect("the other node is there");
        let voters = LeaseOptions::new(&[nodes[0].name()]).length(LEASE);
        let host = async |node: &Node| {
            let leases = node.leases(voters.clone()).await.expect("the node runs");
            let options = KeyedOptions::new("rooms").expect("a legal name");
            Keyed::start(&leases, options, |_| ServerProcess::new(Room)).await.expect("a new kind")
        };
        let rooms = [here.block_on(host(&nodes[0])), there.block_on(host(&nodes[1]))];
        Self { here, there, nodes, rooms }
    }

    /// Waits until the voter votes. Returns a key whose server runs on this node, and that server.
    fn key_on(&self, node: &Node) -> (String, ProcessId) {
        let call = |key: String| {
            let server = self.here.block_on(self.rooms[0].call_with(&key, &(), PATIENCE));
            (key, server.expect("an answer"))
        };
        let mut servers = (0..).map(|number| call(format!("room of the user {number}")));
        servers.find(|(_, server)| server.node == node.id()).expect("both nodes have shards")
    }

    /// Runs this many callers. Returns the calls in a second, and the CPU time of one in ns.
    fn run(&self, address: &Address, callers: usize, time: Duration) -> [f64; 2] {
        let (began, cpu) = (Instant::now(), process::cpu());
        let call_all = |address: Address| async move {
            let mut calls = 0_u32;
            while !calls.is_multiple_of(BETWEEN_LOOKS) || began.elapsed() < time {
                match &address {
                    Address::Key(rooms, key) => rooms.call(key, &()).await.expect("an answer"),
                    Address::Identifier(server) => server.call(&()).await.expect("an answer"),
                };
                calls += 1;
            }
            f64::from(calls)
        };
        let calls: f64 = self.here.block_on(async {
            let running: JoinSet<_> = (0..callers).map(|_| call_all(address.clone())).collect();
            running.join_all().await.into_iter().sum()
        });
        [calls / began.elapsed().as_secs_f64(), (process::cpu() - cpu).as_nanos() as f64 / calls]
    }

    /// Calls each key once.
    fn call_each(&self, keys: &Arc<[String]>) {
        let call_share = |first: usize| {
            let (rooms, keys) = (self.rooms[0].clone(), Arc::clone(keys));
            async move {
                for key in keys.iter().skip(first).step_by(CALLERS) {
                    rooms.call_with(key, &(), PATIENCE).await.expect("an answer");
                }
            }
        };
        self.here.block_on(async {
            (0..CALLERS).map(call_share).collect::<JoinSet<_>>().join_all().await
        });
    }

    /// Stops the second node. Returns when it has no shards.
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
    println!("\nKeyed servers: calls a second, and CPU time for each in ns; ratios are of speeds");
    println!(
        "{:>6} {:>7} | {:>9} {:>7} | {:>9} {:>7} | {:>10} {:>9}",
        "server", "callers", "by key/s", "CPU", "by id/s", "CPU", "rate ratio", "CPU ratio",
    );
    for (place, node) in ["here", "there"].into_iter().zip(&pair.nodes) {
        let (key, server) = pair.key_on(node);
        let by_key = Address::Key(pair.rooms[0].clone(), key);
        let by_id = Address::Identifier(pair.nodes[0].server(server));
        for callers in plan.callers.map_or_else(|| vec![1, 64], |callers| vec![callers]) {
            // Both take turns, so that other load on the machine affects them equally.
            let round = |_| [&by_key, &by_id].map(|address| pair.run(address, callers, plan.time));
            let rounds: Vec<_> = (0..plan.rounds).map(round).collect();
            let of = |what: fn(&[[f64; 2]; 2]) -> f64| median(rounds.iter().map(what).collect());
            println!(
                "{place:>6} {callers:>7} | {:>9.0} {:>7.0} | {:>9.0} {:>7.0} | {:>10.2} {:>9.2}",
                of(|[key, _]| key[0]),
                of(|[key, _]| key[1]),
                of(|[_, id]| id[0]),
                of(|[_, id]| id[1]),
                of(|[key, id]| key[0] / id[0]),
                of(|[key, id]| id[1] / key[1]),
            );
        }
    }
}

pub(super) fn growth() {
    let keys = |count| (0..count).map(|number| format!("room {number}")).collect::<Arc<[_]>>();
    let sizes = [10_000, 100_000].map(|count| (Pair::start(), keys(count)));
    for (pair, _) in &sizes {
        // A thousand keys open nearly all shards, whose cost does not grow.
        pair.key_on(&pair.nodes[1]);
        pair.call_each(&(0..1_000).map(|number| format!("first {number}")).collect());
    }
    println!("\nKeys on two nodes: CPU time in ms (time on the clock), and memory in MB");
    println!("{:>34} {:>16} {:>16} {:>6}", "", "10,000 keys", "100,000 keys", "times");
    // Both sizes take each step in turn, so that neither gets memory that the other has freed.
    let step = |name: &str, step: fn(&Pair, &Arc<[String]>)| {
        let [small, large] = sizes.each_ref().map(|(pair, keys)| {
            let (began, cpu, memory) = (Instant::now(), process::cpu(), process::memory());
            step(pair, keys);
            let [cpu, clock] = [process::cpu() - cpu, began.elapsed()].map(|it| it.as_secs_f64());
            [cpu * 1e3, clock * 1e3, process::memory().saturating_sub(memory) as f64 / 1e6]
        });
        let [left, right] = [small, large].map(|[cpu, clock, _]| format!("{cpu:.0} ({clock:.0})"));
        println!("{name:>34} {left:>16} {right:>16} {:>6.1}", large[0] / small[0]);
        [small[2], large[2]]
    };
    let started = step("first call, which starts a server", Pair::call_each);
    let called = step("second call", Pair::call_each);
    step("third call", Pair::call_each);
    step("hand-over of the other node's half", |pair, _| pair.hand_over());
    step("next call", Pair::call_each);
    let [small, large] = [0, 1].map(|size| started[size] + called[size]);
    println!("{:>34} {small:>16.1} {large:>16.1} {:>6.1}", "memory", large / small);
}
