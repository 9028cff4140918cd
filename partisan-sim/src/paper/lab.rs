//! A cluster for experiments.

use std::sync::Arc;

use partisan_proto::wire::{ControlMessage, Frame};
use partisan_proto::{Config, Duration, Instant};

use super::experiment::ProgressReporter;
use super::findings::Findings;
use crate::draw::{Label, Stream};
use crate::measure::broadcast::Tally;
use crate::measure::{Flood, Overlay, Shape};
use crate::network::latency::Latency;
use crate::network::rules::Verdict;
use crate::network::{Death, NetworkOptions};
use crate::run::sparse::Sparse;
use crate::run::workload::Bootstrap;
use crate::world::{Wire, World, WorldOptions};

/// A cluster for experiments, without checkers, encoding or recording.
#[derive(Debug)]
pub(super) struct Lab {
    /// The cluster.
    pub(super) world: World,
    pub(super) seed: u64,
    /// The length of one cycle in the sense of the papers.
    pub(super) cycle: Duration,
    stream: Stream,
    watch: ProgressReporter,
    /// The planned duration of the whole experiment, for reporting progress.
    planned: Duration,
}

impl Lab {
    pub(super) fn new(
        seed: u64,
        nodes: usize,
        config: Config,
        latency: Latency,
        cycle: Duration,
    ) -> Self {
        let mut world = World::new(WorldOptions {
            seed,
            network: NetworkOptions { latency, ..NetworkOptions::default() },
            wire: Wire::Typed,
            config: Arc::new(config),
            record: false,
        });
        world.add_nodes(nodes);
        Self::of(seed, world, cycle)
    }

    /// A cluster whose nodes have fixed random peers and do not replace a dead one.
    pub(super) fn fixed(seed: u64, nodes: usize, cycle: Duration) -> Self {
        let sparse = Sparse { seed, nodes, span: Duration::ZERO, memory: None };
        Self::of(seed, sparse.world(), cycle)
    }

    fn of(seed: u64, world: World, cycle: Duration) -> Self {
        let stream = Stream::new(seed, Label::Story, 1);
        Self {
            world,
            seed,
            cycle,
            stream,
            watch: ProgressReporter::default(),
            planned: Duration::ZERO,
        }
    }

    /// Enables progress reports, for an experiment that lasts `planned` in virtual time.
    pub(super) fn with_progress(mut self, findings: &Findings, planned: Duration) -> Self {
        self.watch = findings.watch.clone();
        self.planned = planned;
        self
    }

    /// Advances the time by `span`.
    pub(super) fn run_for(&mut self, span: Duration) {
        let end = self.world.now() + span;
        while self.world.now() < end {
            let left = end.since(self.world.now());
            self.world.run_for(left.min(Duration::from_secs(1)));
            let passed = self.world.now().as_secs_f64();
            self.watch.report_progress(passed / self.planned.as_secs_f64().max(passed));
        }
    }

    /// Forms the cluster, with `interval` between the joins.
    pub(super) fn join(&mut self, bootstrap: Bootstrap, interval: Duration) {
        let nodes = self.world.hosts().len();
        let plan = bootstrap.plan(self.seed, nodes, interval);
        let last = plan.last().map_or(Instant::ZERO, |(at, _)| *at);
        self.world.plan_work(plan);
        self.run_for(last.since(self.world.now()));
    }

    /// Advances the time by `count` cycles.
    pub(super) fn cycles(&mut self, count: u32) {
        self.run_for(self.cycle * count);
    }

    /// Kills `percent` % of the live nodes at once, chosen at random. Their peers see the
    /// connections close, because only the processes die and the machines stay up.
    pub(super) fn kill(&mut self, percent: usize) {
        let live: Vec<_> = self.world.live().collect();
        let mut order = live.clone();
        let count = live.len() * percent / 100;
        // A partial Fisher-Yates shuffle moves `count` random nodes to the front.
        for i in 0..count {
            let other = i + self.stream.below(order.len() - i);
            order.swap(i, other);
        }
        for node in &order[..count] {
            self.world.crash_as(*node, Death::Process);
        }
    }

    /// Drops all future control messages that match `kind`, for example to disable shuffles.
    pub(super) fn drop_messages(&mut self, kind: fn(&ControlMessage) -> bool) {
        self.world.rule(move |sent| match sent.frame {
            Frame::Control(message) if kind(message) => Verdict::Drop,
            _ => Verdict::Pass,
        });
    }

    /// Simulates a flood over the current overlay from a random live node.
    pub(super) fn flood(&mut self) -> Flood {
        let overlay = Overlay::of(&self.world);
        let from = self.stream.below(overlay.len());
        overlay.flood(from)
    }

    /// Simulates `count` floods. Returns the mean share of live nodes that they reach, and the mean
    /// of their last hops.
    pub(super) fn floods(&mut self, count: usize) -> (f64, f64) {
        let overlay = Overlay::of(&self.world);
        let mut reached = 0.0;
        let mut hops = 0.0;
        for _ in 0..count {
            let flood = overlay.flood(self.stream.below(overlay.len()));
            reached += flood.reliability();
            hops += f64::from(flood.last_hop);
        }
        (reached / count as f64, hops / count as f64)
    }

    /// Broadcasts `count` messages, one per second, each from a random live node. Returns the mean
    /// share of live nodes that got a message, the sender included, ten seconds after the last one.
    pub(super) fn broadcasts(&mut self, count: u32) -> f64 {
        let tally = Tally::default();
        self.world.check(tally.clone());
        let live: Vec<_> = self.world.live().collect();
        for _ in 0..count {
            let from = live[self.stream.below(live.len())];
            self.world.broadcast(from, "a message to all");
            self.run_for(Duration::from_secs(1));
        }
        self.run_for(Duration::from_secs(10));
        let reached: u64 = tally.take().values().map(|spread| spread.deliveries).sum();
        reached as f64 / (f64::from(count) * live.len() as f64)
    }

    /// A random live node.
    pub(super) fn random_live_node(&mut self) -> usize {
        let live: Vec<_> = self.world.live().collect();
        live[self.stream.below(live.len())]
    }

    /// The random numbers of the experiment.
    pub(super) const fn stream(&mut self) -> &mut Stream {
        &mut self.stream
    }

    /// The share of dead entries in the passive views of live nodes.
    pub(super) fn dead_passive_share(&self) -> f64 {
        let hosts = self.world.hosts();
        let nodes = hosts.iter().filter_map(|host| host.node());
        let entries = nodes.flat_map(|node| node.views().passive);
        let is_alive = entries.map(|entry| {
            let number = self.world.number(entry);
            number.is_some_and(|number| hosts[number].node().is_some())
        });

        let mut dead = 0;
        let mut all = 0;
        is_alive.for_each(|is_alive| {
            all += 1;
            dead += usize::from(!is_alive);
        });
        dead as f64 / f64::from(all.max(1))
    }

    /// Computes all metrics of the overlay.
    pub(super) fn shape(&self) -> Shape {
        Shape::of(&Overlay::of(&self.world), self.seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lab(nodes: usize) -> Lab {
        Lab::new(1, nodes, Config::default(), Latency::LAN, Duration::from_secs(10))
    }

    #[test]
    fn the_exact_percentage_of_live_nodes_is_killed() {
        let mut lab = lab(30);
        lab.join(Bootstrap::Contact, Duration::from_millis(10));
        lab.cycles(2);
        assert_eq!(lab.shape().components, 1);

        lab.kill(50);
        assert_eq!(lab.world.live().count(), 15);
        let (reached, hops) = lab.floods(3);
        assert!(reached >= 1.0 && hops <= 1.0, "a full mesh stays connected");

        lab.kill(100);
        assert_eq!(lab.world.live().count(), 0);
    }
}
