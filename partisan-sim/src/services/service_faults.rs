//! Service-level faults: pauses, graceful shutdowns, clock jumps and overload.

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::CacheConfig;
use partisan_tokio::{NodeId, NodeName, SendOptions};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::trouble::duration_suffix;
use super::{LastingFault, Simulation};
use crate::draw::{Label, Stream};
use crate::picture::sequence::Category;

/// Separates the random streams of these classes from those of `FaultClass`.
const FIRST_STREAM: u64 = 1 << 32;
/// The minimum time by which an absence exceeds the maximum age of cached broadcasts.
const MIN_ABSENCE_MARGIN: Duration = Duration::from_secs(30);
/// The maximum number of links that one bulk fault saturates.
const MAX_LINKS: usize = 4;
/// The size of one bulk message, in bytes.
const BULK_MESSAGE: usize = 16 << 10;
/// The mailbox that receives bulk data and discards it.
pub(super) const BULK_SINK: &str = "simulation.bulk";

/// A class of faults for [`Simulation::trouble_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[doc(alias("fault injection", "chaos"))]
pub enum ServiceFault {
    /// A node and its program do not run for a while, as after `SIGSTOP`. Time goes on, and
    /// their tasks resume in a random order.
    Pause,
    /// A machine shuts down gracefully and restarts later. See [`Simulation::stop`].
    Stop,
    /// All machines restart, one at a time. See [`Simulation::restart_in_turn`].
    RollingRestart,
    /// The wall clock of a machine jumps by up to a day, forward or back. Servers read it with
    /// `time_of_day`, and a node reads it when it starts. Leases treat a forward jump as a suspend.
    ClockJump,
    /// Bulk data saturates the default channel from one node to up to four others, over links
    /// that carry 64 to 256 kB a second. See [`Simulation::flood`].
    Bulk,
    /// A machine's program and its named processes pause, so their mailboxes fill up.
    Receiver,
    /// A load spike: callers send 2 to 16 times a service's capacity, and retry failed requests.
    /// It has no effect unless the test has called [`Simulation::add_rush`].
    #[doc(alias = "load spike")]
    Rush,
    /// A machine is suspended for a while. See
    /// [`suspend`](partisan_tokio::testing::SimulatedNetwork::suspend). It is not in
    /// [`ServiceFault::ALL`], so list it explicitly.
    Suspend,
    /// A node is partitioned from all others for 30 to 60 s longer than they cache broadcasts
    /// ([`CacheConfig::age`](partisan_proto::config::CacheConfig::age)). Only the application's own
    /// anti-entropy can recover what it misses. Unlike the other classes, it occurs in every run.
    /// It is not in [`ServiceFault::ALL`], so list it explicitly.
    Absence,
    /// One link or all links of a node have one of the [`LastingFault::TYPICAL`], from the first
    /// tenth of the span until its end. It occurs in every run. It is not in [`ServiceFault::ALL`],
    /// so list it explicitly.
    Lasting,
}

impl ServiceFault {
    /// All classes except [`Suspend`](Self::Suspend), [`Absence`](Self::Absence) and
    /// [`Lasting`](Self::Lasting). A later release may add classes, which changes the runs of tests that use this constant.
    pub const ALL: &'static [Self] = &[
        Self::Pause,
        Self::Stop,
        Self::RollingRestart,
        Self::ClockJump,
        Self::Bulk,
        Self::Receiver,
        Self::Rush,
    ];

    /// The number of nodes that a fault of this class needs.
    const fn min_nodes(self) -> usize {
        if matches!(self, Self::Bulk | Self::Absence | Self::Lasting) { 2 } else { 1 }
    }
}

/// A service fault that is scheduled for a run.
pub(super) struct Planned {
    class: ServiceFault,
    node: usize,
    span: Duration,
    /// The random stream for the fault's parameters.
    random: Stream,
}

/// Chooses faults and their times at random, like [`draw_faults`](crate::run::fault::draw_faults).
pub(super) fn plan_service_faults(
    seed: u64,
    nodes: usize,
    span: Duration,
    classes: &[ServiceFault],
) -> Vec<(Duration, Planned)> {
    let mut plan = Vec::new();
    for &class in classes {
        let mut stream = Stream::new(seed, Label::Faults, FIRST_STREAM + class as u64);
        // Each class occurs in half of the runs, except for these, which occur in all.
        let is_certain = matches!(class, ServiceFault::Absence | ServiceFault::Lasting);
        if nodes < class.min_nodes() || (!is_certain && stream.one_in(2)) {
            continue;
        }

        let count = match class {
            ServiceFault::RollingRestart | ServiceFault::Absence | ServiceFault::Lasting => 1,
            // At least one fault, and up to one more for every 15 seconds.
            _ => 1 + stream.below(1 + (span.as_secs() / 15) as usize),
        };
        for _ in 0..count {
            let at = stream.span(Duration::ZERO, span);
            let node = stream.below(nodes);
            let duration = stream.span(Duration::from_millis(10), Duration::from_secs(20));
            let random = Stream::new(stream.next_u64(), Label::Faults, 0);
            // A lasting fault begins in the first tenth of the span, and lasts until its end.
            let (at, duration) =
                if class == ServiceFault::Lasting { (at / 10, span) } else { (at, duration) };
            plan.push((at, Planned { class, node, span: duration.min(span - at), random }));
        }
    }
    plan
}

impl Planned {
    /// Injects the fault, and later heals it. `nodes` lists the machines first.
    pub(super) async fn run(mut self, simulation: Simulation, nodes: Vec<NodeName>) {
        let name = &nodes[self.node];
        let span = self.span;
        let network = simulation.network();
        let id = name.id();
        let class = self.class;
        let suffix = duration_suffix(span);
        let note = |what: &str| simulation.note_fault(class, &format!("{name} {what}{suffix}"));

        match class {
            ServiceFault::Pause => {
                note("pauses");
                network.pause(id);
                sleep(span).await;
                network.resume(id);
            }
            ServiceFault::Suspend => {
                note("is suspended");
                network.suspend(id);
                sleep(span).await;
                network.resume(id);
            }
            ServiceFault::Receiver => {
                note("does not read its mailboxes");
                network.pause_receivers(id);
                sleep(span).await;
                network.resume_receivers(id);
            }
            ServiceFault::Stop if simulation.is_running(id) => {
                note("stops in order");
                simulation.stop(id).await;
                sleep(span).await;
                simulation.restart(id);
            }
            ServiceFault::Stop => {}
            ServiceFault::Absence => {
                let margin = self.random.span(MIN_ABSENCE_MARGIN, 2 * MIN_ABSENCE_MARGIN);
                simulation.isolate_past_cache_expiry(name, &nodes, margin).await;
            }
            ServiceFault::Lasting => {
                let (fault, peers) = self.choose_lasting(&nodes);
                let names: Vec<_> = peers.iter().map(|peer| peer.as_str()).collect();
                note(&format!("has {fault:?} on its links to {}", names.join(", ")));
                let peers: Vec<_> = peers.iter().map(|peer| peer.id()).collect();
                simulation.degrade(fault, id, &peers, span).await;
            }
            ServiceFault::RollingRestart => {
                simulation.note_fault(class, "all machines restart in turn");
                simulation.restart_in_turn().await;
            }
            ServiceFault::ClockJump => self.jump_clock(&simulation, name),
            ServiceFault::Rush => {
                let rushes: Vec<_> = simulation.0.rushes.all().values().cloned().collect();
                let Some(rush) = rushes.get(self.random.below(rushes.len())) else { return };
                let times = 2 << self.random.below(4); // 2, 4, 8 or 16 times the capacity
                simulation.note_fault(class, &(rush.describe(times) + &duration_suffix(span)));
                rush.spawn_callers(times, Instant::now() + span).await.detach_all();
            }
            ServiceFault::Bulk => {
                let others = self.choose_targets(&nodes);
                let speed = 64_000 << self.random.below(3);
                let names: Vec<_> = others.iter().map(|other| other.as_str()).collect();
                note(&format!("fills links of {speed} bytes/s to {}", names.join(", ")));
                let others: Vec<_> = others.iter().map(|other| other.id()).collect();
                simulation.flood(id, &others, speed, span).await;
            }
        }
    }

    fn jump_clock(&mut self, simulation: &Simulation, name: &NodeName) {
        let network = simulation.network();
        let by = self.random.span(Duration::from_millis(1), Duration::from_secs(86_400));
        let now = network.wall_clock(name.id());
        let (time, how) = match self.random.one_in(3) {
            true => (now + by, "forward"),
            false => (now - by, "back"),
        };
        simulation.note_fault(self.class, &format!("the clock of {name} jumps {how} by {by:.1?}"));
        network.set_wall_clock(name.id(), time);
    }

    /// Chooses a lasting fault, and one or all of the faulty node's peers.
    fn choose_lasting<'a>(&mut self, nodes: &'a [NodeName]) -> (LastingFault, Vec<&'a NodeName>) {
        let fault = LastingFault::TYPICAL[self.random.below(LastingFault::TYPICAL.len())];
        let mut peers: Vec<_> = nodes.iter().filter(|peer| **peer != nodes[self.node]).collect();
        if !peers.is_empty() && self.random.one_in(2) {
            peers = vec![peers[self.random.below(peers.len())]];
        }
        (fault, peers)
    }

    /// Chooses the random nodes to which the faulty node sends bulk data.
    fn choose_targets<'a>(&mut self, nodes: &'a [NodeName]) -> Vec<&'a NodeName> {
        let mut others: Vec<_> = nodes.iter().filter(|other| **other != nodes[self.node]).collect();
        let count = 1 + self.random.below(MAX_LINKS);
        while others.len() > count {
            others.remove(self.random.below(others.len()));
        }
        others
    }
}

impl Simulation {
    /// Throttles the links from `from` to each node in `to`, and saturates their default channels
    /// with bulk data for `span`. The receivers discard the data.
    pub async fn flood(&self, from: NodeId, to: &[NodeId], bytes_per_second: u64, span: Duration) {
        let text = "fills links with bulk data, so other senders wait for room";
        self.0
            .recorder
            .with(|it| it.add_text(self.elapsed(), Some(from), Category::Fault, text.into()));
        let mut tasks = JoinSet::new();
        for &to in to {
            self.network().slow(from, to, Some(bytes_per_second));
            tasks.spawn(timeout(span, self.clone().send_bulk(from, to)));
        }
        tasks.join_all().await;
        to.iter().for_each(|to| self.network().slow(from, *to, None));
    }

    /// Partitions a node from the others for `margin` longer than any node caches broadcasts.
    async fn isolate_past_cache_expiry(
        &self,
        name: &NodeName,
        nodes: &[NodeName],
        margin: Duration,
    ) {
        let network = self.network();
        let running = nodes.iter().filter_map(|node| network.node(node.id()));
        let age = running.map(|node| node.config().broadcast.cache.age).max();
        let span = age.unwrap_or_else(|| CacheConfig::default().age).saturating_add(margin);

        self.note_fault(
            ServiceFault::Absence,
            &format!("{name} is cut off{}", duration_suffix(span)),
        );
        let others = nodes.iter().filter(|other| *other != name).map(NodeName::id);
        others.clone().for_each(|other| network.cut(name.id(), other));
        sleep(span).await;

        for other in others {
            network.heal_one_way(name.id(), other);
            network.heal_one_way(other, name.id());
        }
    }

    /// Sends bulk data until the task is canceled. It continues across restarts of either node.
    async fn send_bulk(self, from: NodeId, to: NodeId) {
        let Ok(options) = SendOptions::default().destination(BULK_SINK) else { return };
        let data = Bytes::from(vec![0; BULK_MESSAGE]);
        loop {
            // Registration fails harmlessly if the node already has the mailbox.
            if let Some(Ok(mut sink)) = self.network().node(to).map(|to| to.register(BULK_SINK)) {
                tokio::spawn(async move { while sink.recv().await.is_some() {} });
            }
            // Send twice the capacity of a connection's queue. The amount is bounded because
            // another fault may have removed the link's bandwidth limit.
            if let Some(node) = self.network().node(from) {
                for _ in 0..(2 << 20) / BULK_MESSAGE {
                    if node.send_bytes(to, data.clone(), &options).await.is_err() {
                        break;
                    }
                }
            }
            sleep(Duration::from_millis(500)).await;
        }
    }
}
