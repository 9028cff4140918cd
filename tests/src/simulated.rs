//! Clusters in the simulator.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use partisan_proto::connections::{ConnectionInfo, Counters};
use partisan_proto::interface::{Delivery, Routes, SpawnOptions};
use partisan_proto::messaging::broadcast::BroadcastTree;
use partisan_proto::messaging::interposition::Interposer;
use partisan_proto::processes::Actor;
use partisan_proto::types::{Tag, Ticket};
use partisan_proto::wire::PartitionId;
use partisan_proto::{
    Command, Config, Duration, Instant, Member, Node, NodeId, NodeSpec, Notification, ProcessId,
};
use partisan_sim::internals;
use partisan_sim::internals::run::draw_faults;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::{Latency, NetworkOptions, Restart, Wire, World, WorldOptions, check, tier};

use crate::{Answered, Asked, Cluster, Notice, Told};

/// How long a condition may take to hold after the last fault. Dead connections are detected after
/// 75 s and redialed after 30 s, and gossip needs a few rounds.
const DEADLINE: Duration = Duration::from_secs(300);
/// How long the faults of a run last.
const FAULT_PERIOD: Duration = Duration::from_secs(60);
/// Faults after which all guarantees must hold again. Scenarios cause crashes themselves.
const FAULTS: [FaultClass; 7] = [
    FaultClass::Pause,
    FaultClass::Partition,
    FaultClass::Cut,
    FaultClass::Refuse,
    FaultClass::BlackHole,
    FaultClass::Clog,
    FaultClass::Slow,
];

/// A cluster in the simulator, observed by all safety checkers.
#[derive(Debug)]
pub struct Simulated {
    /// The simulated world, for operations that only the simulator has.
    pub world: World,
    seed: u64,
    records: Vec<NodeRecord>,
}

/// The specification of a node, and how many observations belong to its earlier incarnations.
#[derive(Debug)]
struct NodeRecord {
    spec: Arc<NodeSpec>,
    deliveries: usize,
    notifications: usize,
    broadcasts: usize,
}

impl NodeRecord {
    const fn first(spec: Arc<NodeSpec>) -> Self {
        Self { spec, deliveries: 0, notifications: 0, broadcasts: 0 }
    }
}

/// Runs a scenario once for each seed, with latencies from a local network to worldwide
/// connections. The quick tier takes only the first seeds ([`tier::seeds`]).
///
/// # Panics
/// If the scenario fails or a checker reports a violation. The seed is printed.
pub fn simulated(seeds: Range<u64>, scenario: impl Fn(&mut Simulated)) {
    for seed in tier::seeds(seeds) {
        run(seed, &scenario, &mut Simulated::new(seed));
    }
}

/// As [`simulated`], with faults in the first minute: connections break, stall and are refused,
/// networks are partitioned, and nodes pause.
///
/// # Panics
/// As [`simulated`].
pub fn simulated_with_faults(seeds: Range<u64>, nodes: usize, scenario: impl Fn(&mut Simulated)) {
    for seed in tier::seeds(seeds) {
        let mut cluster = Simulated::new(seed);
        for (at, fault) in draw_faults(seed, nodes, FAULT_PERIOD, &FAULTS) {
            cluster.world.plan_fault(at, fault);
        }
        run(seed, &scenario, &mut cluster);
    }
}

fn run(seed: u64, scenario: impl Fn(&mut Simulated), cluster: &mut Simulated) {
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        scenario(cluster);
        cluster.world.check_end();
        assert_eq!(cluster.world.violations(), []);
    }));
    if let Err(panic) = outcome {
        eprintln!("failed with seed {seed}");
        resume_unwind(panic);
    }
}

impl Simulated {
    /// A cluster without nodes. The seed determines the latencies.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let half_a_second = Duration::from_millis(500).as_nanos() as u64;
        let latency = match seed % 4 {
            0 => Latency::LAN,
            1 => Latency::WAN,
            2 => Latency::regions(),
            _ => Latency::Uniform(0, half_a_second),
        };
        Self::with_latency(seed, latency)
    }

    /// A cluster without nodes, with these latencies.
    #[must_use]
    pub fn with_latency(seed: u64, latency: Latency) -> Self {
        // Encoding and decoding takes half of the time of a run and does not change it.
        let wire = if seed.is_multiple_of(3) { Wire::Encoded } else { Wire::Typed };
        let mut world = World::new(WorldOptions {
            seed,
            network: NetworkOptions { latency, ..NetworkOptions::default() },
            wire,
            ..WorldOptions::default()
        });
        check::watch(&mut world);
        world.check(internals::check::hyparview::SoundViews::default());
        Self { world, seed, records: Vec::new() }
    }

    /// The seed of the run.
    #[must_use]
    pub const fn seed(&self) -> u64 {
        self.seed
    }

    fn node(&self, node: usize) -> Option<&Node> {
        self.world.hosts()[node].node()
    }

    fn live_spec(&self, node: usize) -> Arc<NodeSpec> {
        Arc::clone(self.node(node).expect("the node is alive").spec())
    }
}

impl Cluster for Simulated {
    fn add(&mut self, config: Config) -> usize {
        let node = self.world.add_node_with(Arc::new(config), None);
        self.records.push(NodeRecord::first(self.live_spec(node)));
        node
    }

    fn add_tagged(&mut self, config: Config, tags: Vec<Tag>) -> usize {
        let node = self.world.add_tagged(Arc::new(config), tags);
        self.records.push(NodeRecord::first(self.live_spec(node)));
        node
    }

    fn size(&self) -> usize {
        self.records.len()
    }

    fn ask(&mut self, node: usize, command: Command) -> Asked {
        let Ticket(number) = self.world.command(node, command);
        Asked { node, number }
    }

    fn answer(&self, asked: Asked) -> Option<Answered> {
        self.world.reply(asked.node, Ticket(asked.number)).cloned()
    }

    fn spec(&self, node: usize) -> Arc<NodeSpec> {
        Arc::clone(&self.records[node].spec)
    }

    fn members(&self, node: usize) -> Vec<Member> {
        self.node(node).map(Node::members).unwrap_or_default()
    }

    fn connections(&self, node: usize) -> Vec<ConnectionInfo> {
        self.node(node).map(Node::connections).unwrap_or_default()
    }

    fn routes(&self, node: usize) -> Routes {
        self.node(node).map(|node| node.routes().clone()).unwrap_or_default()
    }

    fn partitions(&self, node: usize) -> Vec<(PartitionId, NodeId)> {
        self.node(node).map(Node::partitions).unwrap_or_default()
    }

    fn counters(&self, node: usize) -> Counters {
        self.node(node).map(Node::counters).unwrap_or_default()
    }

    fn deliveries(&self, node: usize) -> Vec<Delivery> {
        let seen = self.world.deliveries(node).iter();
        let seen = seen.skip(self.records[node].deliveries);
        seen.map(|(_, delivery)| delivery.clone()).collect()
    }

    fn broadcasts(&self, node: usize) -> Vec<Told> {
        let seen = self.world.hosts()[node].observed().broadcasts.iter();
        let seen = seen.skip(self.records[node].broadcasts);
        seen.map(|(_, one)| Told { id: one.id, payload: one.payload.clone() }).collect()
    }

    fn tree(&self, node: usize, root: usize) -> BroadcastTree {
        let root = self.id(root);
        self.node(node).map(|node| node.broadcast_tree(root)).unwrap_or_default()
    }

    fn notifications(&self, node: usize) -> Vec<Notification> {
        let seen = self.world.notifications(node).iter();
        let seen = seen.skip(self.records[node].notifications);
        seen.map(|(_, note)| note.clone()).collect()
    }

    fn crash(&mut self, node: usize) {
        self.world.crash(node);
    }

    fn restart(&mut self, node: usize, how: Restart) {
        let seen = self.world.hosts()[node].observed();
        let deliveries = seen.deliveries.len();
        let notifications = seen.notifications.len();
        let broadcasts = seen.broadcasts.len();
        self.world.restart(node, how);
        let spec = self.live_spec(node);
        self.records[node] = NodeRecord { spec, deliveries, notifications, broadcasts };
    }

    fn reconfigure(&mut self, node: usize, config: Config) {
        self.world.reconfigure(node, Arc::new(config));
    }

    fn spawn(&mut self, node: usize, actor: impl Actor + 'static, trap_exit: bool) -> ProcessId {
        let options = SpawnOptions { trap_exit, ..SpawnOptions::default() };
        self.world.spawn_with(node, Box::new(actor), options).expect("the node is alive")
    }

    fn notice(&self) -> Notice {
        // Conditions are checked whenever virtual time advances.
        Arc::new(|| {})
    }

    fn interpose(&mut self, node: usize, name: &str, interposer: impl Interposer + 'static) {
        self.world.interpose(node, name, interposer);
    }

    fn remove_interposer(&mut self, node: usize, name: &str) -> bool {
        self.world.remove_interposer(node, name)
    }

    /// Polls the condition every millisecond at first, then at growing intervals, because
    /// evaluating it can cost more than the simulation itself.
    fn wait(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let began = self.world.now();
        let mut next = self.world.now();
        let until = began.max(Instant::ZERO + FAULT_PERIOD) + DEADLINE;
        loop {
            let now = self.world.now();
            if now >= next {
                if done(self) {
                    return;
                }
                next = now + (now.since(began) / 64).max(Duration::from_millis(1));
            }
            assert_eq!(self.world.violations(), []);
            if !self.world.advance(until) {
                assert!(done(self), "timed out waiting for {what}:{}", self.summary());
                return;
            }
        }
    }

    fn rest(&mut self) {
        self.world.run_for(Duration::from_secs(120));
    }

    fn skip(&mut self, span: Duration) {
        self.world.run_for(span);
    }
}
