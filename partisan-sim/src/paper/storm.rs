//! Message storms: ten times as many messages as the nodes can cache, with and without a slow node
//! that cannot keep up.
//!
//! This is not from a paper. It repeats a scenario in which another implementation (iroh-gossip)
//! stopped responding and delivered only 41,000 of 100,000 small messages to twenty nodes. Here
//! every node caches a bounded number of messages ([`CacheConfig`]), and a clearly slow node is
//! skipped. It is notified of how many messages it missed. If its handler stores
//! messages, it recovers them by anti-entropy instead.

use partisan_proto::config::{BroadcastConfig, CacheConfig};
use partisan_proto::messaging::broadcast::BroadcastCounters;
use partisan_proto::{Config, Duration};

use super::experiment::Experiment;
use super::findings::{Findings, Gate};
use super::hyparview::JOIN_PAUSE;
use super::lab::Lab;
use super::{Options, config};
use crate::measure::broadcast::{payloads, redundancy};
use crate::run::fault::Fault;
use crate::run::workload::Bootstrap;
use crate::world::store;

/// The number of nodes. In the scenarios with a slow node, it is the last one.
const NODES: usize = 20;
const SLOW: usize = NODES - 1;
/// The sender, the number of messages that it sends at a time, their length in bytes, and the pause
/// after them. This gives 10,000 messages per second.
const SENDER: usize = 0;
const BATCH: usize = 100;
const PAYLOAD: usize = 64;
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// The bytes per second that the slow node receives from each neighbor. Five neighbors together
/// deliver half of what is sent.
const SLOW_BYTES_PER_SECOND: u64 = 100_000;
/// The times after the storm at which the fast nodes should have nearly all messages, and at which
/// every missing message counts as lost.
const SOON: Duration = Duration::from_secs(1);
const LATE: Duration = Duration::from_secs(400);

/// The kind of messages, and whether a node is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storm {
    /// Messages that the nodes cache for each other. All nodes are fast.
    Even,
    /// The same with one slow node.
    OneSlow,
    /// Writes to stores that keep their messages, with one slow node.
    Stores,
}

impl Storm {
    /// All kinds of storms.
    pub const ALL: [Self; 3] = [Self::Even, Self::OneSlow, Self::Stores];

    const fn name(self) -> &'static str {
        match self {
            Self::Even => "messages",
            Self::OneSlow => "messages, one slow node",
            Self::Stores => "writes to stores, one slow node",
        }
    }
}

/// All experiments of this module.
pub(super) fn experiments(seed: u64, options: &Options) -> impl Iterator<Item = Experiment> {
    let messages = options.scale(100_000, 20_000);
    Storm::ALL.into_iter().map(move |kind| {
        let name = format!("seed {seed}: {NODES} nodes, {messages} {}", kind.name());
        Experiment::new(name, move |findings| storm(seed, kind, messages, findings))
    })
}

/// One node sends `messages` messages faster than the slow node can receive them.
pub fn storm(seed: u64, kind: Storm, messages: usize, findings: &mut Findings) {
    let mut config = config::hyparview();
    config.broadcast.handlers.insert(store::handler_name(), store::options());
    // A window is as large as a cache, and the default one would hold the whole storm in flight.
    config.broadcast.cache.bytes = config.broadcast.cache.messages * PAYLOAD;
    let mut bed = TestBed::new(seed, config, messages, findings);
    if kind != Storm::Even {
        bed.slow_down();
    }

    let fast_nodes = bed.fast_nodes(kind);
    let before = payloads(&bed.lab.world);
    bed.send(kind, messages);
    bed.lab.run_for(SOON);

    let name = &format!("{NODES} nodes, {messages} {}", kind.name());
    let zero = Some(Gate::AtMost(0.0));
    let missed = |bed: &TestBed, node: usize| messages as f64 - bed.delivered(node) as f64;
    if kind != Storm::Stores {
        let late = fast_nodes.clone().map(|node| missed(&bed, node)).sum();
        findings.add(name, "missing at quick nodes a second later", "–", None, late);
    }

    bed.lab.run_for(LATE);
    if kind != Storm::Stores {
        let lost = fast_nodes.map(|node| missed(&bed, node)).sum();
        findings.add(name, "missed by quick nodes", "59 % by some", zero, lost);
    }

    let copies = payloads(&bed.lab.world) - before;
    let cost = redundancy(copies, (messages * (NODES - 1)) as u64);
    let gate = (kind == Storm::Even).then_some(Gate::AtMost(0.02));
    findings.add(name, "redundancy", "–", gate, cost);

    match kind {
        Storm::Even => {}
        Storm::OneSlow => {
            let share = 1.0 - missed(&bed, SLOW) / messages as f64;
            findings.add(name, "delivered to the slow node, share", "–", None, share);
            // The node must report exactly as many missed messages as it failed to deliver.
            let unreported = missed(&bed, SLOW) - bed.counters(SLOW).missed as f64;
            findings.add(name, "missed there and not told of", "–", zero, unreported.abs());
        }
        Storm::Stores => {
            let world = &bed.lab.world;
            let differ = |node: &usize| world.store(*node) != world.store(SENDER);
            let differing = (0..NODES).filter(differ).count() as f64;
            findings.add(name, "stores that differ in the end", "–", zero, differing);
        }
    }

    let pending_queries =
        if kind == Storm::Stores { BroadcastConfig::default().max_questions } else { 0 };
    let max = Some(Gate::AtMost((CacheConfig::default().messages + pending_queries) as f64));
    findings.add(name, "messages kept or judged by a node, most", "–", max, bed.max_cached as f64);
    findings.add(name, "violations", "–", zero, bed.lab.world.violations().len() as f64);
}

/// A formed cluster with a formed broadcast tree.
struct TestBed {
    lab: Lab,
    /// The number of messages that each node had delivered before the storm.
    before: Vec<u64>,
    /// The maximum number of messages that a node cached.
    max_cached: u64,
}

impl TestBed {
    fn new(seed: u64, config: Config, messages: usize, findings: &Findings) -> Self {
        let latency = config::latency();
        let mut lab = Lab::new(seed, NODES, config, latency, config::CYCLE);
        let span = BATCH_INTERVAL * (messages / BATCH) as u32;
        lab = lab.with_progress(findings, config::CYCLE * 4 + span + SOON + LATE);

        lab.world.calm_applications();
        lab.join(Bootstrap::Contact, JOIN_PAUSE);
        lab.cycles(2);
        for _ in 0..2 {
            lab.world.broadcast(SENDER, "a message to all");
            lab.cycles(1);
        }

        let mut bed = Self { lab, before: Vec::new(), max_cached: 0 };
        bed.before = (0..NODES).map(|node| bed.counters(node).delivered).collect();
        bed
    }

    /// Throttles all links to the slow node.
    fn slow_down(&mut self) {
        let now = self.lab.world.now();
        let span = LATE * 2;
        for from in (0..NODES).filter(|node| *node != SLOW) {
            let to = SLOW;
            let bytes_per_second = SLOW_BYTES_PER_SECOND;
            self.lab.world.plan_fault(now, Fault::Slow { from, to, bytes_per_second, span });
        }
    }

    fn fast_nodes(&self, kind: Storm) -> impl Iterator<Item = usize> + Clone + use<> {
        (0..NODES).filter(move |node| kind == Storm::Even || *node != SLOW)
    }

    fn send(&mut self, kind: Storm, messages: usize) {
        for number in 0..messages {
            match kind {
                Storm::Even | Storm::OneSlow => {
                    self.lab.world.broadcast(SENDER, vec![7; PAYLOAD]);
                }
                Storm::Stores => {
                    let key = (number % usize::from(store::KEYS)) as u8;
                    self.lab.world.write(SENDER, key);
                }
            }
            if (number + 1) % BATCH == 0 {
                self.lab.run_for(BATCH_INTERVAL);
                self.sample_cache_sizes();
            }
        }
    }

    /// Updates `max_cached`. During the storm no message is old enough to expire, so only messages
    /// that were evicted for capacity have left the caches.
    fn sample_cache_sizes(&mut self) {
        let cached =
            |counters: BroadcastCounters| counters.sent + counters.received - counters.crowded_out;
        let max = (0..NODES).map(|node| cached(self.counters(node))).max();
        self.max_cached = self.max_cached.max(max.unwrap_or_default());
    }

    fn counters(&self, node: usize) -> BroadcastCounters {
        let node = self.lab.world.hosts()[node].node();
        node.map(|node| node.counters().broadcast).unwrap_or_default()
    }

    /// How many messages a node has delivered since the storm began.
    fn delivered(&self, node: usize) -> u64 {
        self.counters(node).delivered - self.before[node]
    }
}
