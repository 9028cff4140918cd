//! Faults of running services: pauses, orderly stops, clocks that jump, and load.

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::CacheConfig;
use partisan_tokio::{NodeId, NodeName, SendOptions};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Simulation;
use super::trouble::for_how_long;
use crate::draw::{Label, Stream};
use crate::picture::sequence::Tone;

/// Separates the random streams of these classes from those of `FaultClass`.
const FIRST_STREAM: u64 = 1 << 32;
/// An absence lasts at least this much longer than the caches of broadcasts.
const MIN_ABSENCE_MARGIN: Duration = Duration::from_secs(30);
/// The most links that one fault fills.
const MAX_LINKS: usize = 4;
/// The length of one message of bulk data.
const BULK_MESSAGE: usize = 16 << 10;
/// The mailbox that takes bulk data and drops it.
pub(super) const BULK_SINK: &str = "simulation.bulk";

/// A class of faults for [`Simulation::trouble_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[doc(alias("fault injection", "chaos"))]
pub enum ServiceFault {
    /// A node and its program do not run for a while, as after `SIGSTOP`.
    Pause,
    /// A machine stops in order, and starts again later: see [`Simulation::stop`].
    Stop,
    /// All machines stop and start in turn: see [`Simulation::restart_in_turn`].
    RollingRestart,
    /// The wall clock of a machine jumps by up to a day, forward or back.
    ClockJump,
    /// Bulk data fills the default channel from one node to some others: see [`Simulation::flood`].
    Bulk,
    /// The program of a machine and its named processes do not run, so their mailboxes fill.
    Receiver,
    /// Callers ask for 2 to 16 times what a service can do, and repeat the requests that fail. It
    /// strikes only after [`Simulation::add_rush`].
    Rush,
    /// A machine is suspended for a while: see [`suspend`](partisan_tokio::testing::SimulatedNetwork::suspend).
    /// It is not in [`ServiceFault::ALL`], so name it in addition.
    Suspend,
    /// A node is cut off from all others for 30 to 60 s longer than they cache broadcasts
    /// ([`CacheConfig::age`](partisan_proto::config::CacheConfig::age)). Only the application's own anti-entropy
    /// can repair what it misses. Unlike other classes, it strikes in every run. It is not in
    /// [`ServiceFault::ALL`], so name it in addition.
    Absence,
}

impl ServiceFault {
    /// All classes but [`Suspend`](Self::Suspend) and [`Absence`](Self::Absence). A later release may add some, which changes the runs of tests
    /// that use this.
    pub const ALL: &'static [Self] = &[
        Self::Pause,
        Self::Stop,
        Self::RollingRestart,
        Self::ClockJump,
        Self::Bulk,
        Self::Receiver,
        Self::Rush,
    ];
}

/// One fault of a run.
pub(super) struct Planned {
    class: ServiceFault,
    node: usize,
    lasts: Duration,
    /// Draws the details.
    random: Stream,
}

/// Draws faults and their times, as [`draw_faults`](crate::run::fault::draw_faults) does.
pub(super) fn draw_service_faults(
    seed: u64,
    nodes: usize,
    span: Duration,
    classes: &[ServiceFault],
) -> Vec<(Duration, Planned)> {
    let mut plan = Vec::new();
    for &class in classes {
        let mut stream = Stream::new(seed, Label::Faults, FIRST_STREAM + class as u64);
        if nodes == 0 || (class != ServiceFault::Absence && stream.one_in(2)) {
            continue;
        }
        let strikes = match class {
            ServiceFault::RollingRestart | ServiceFault::Absence => 1,
            _ => 1 + stream.below(1 + (span.as_secs() / 15) as usize),
        };
        for _ in 0..strikes {
            let at = stream.span(Duration::ZERO, span);
            let node = stream.below(nodes);
            let lasts = stream.span(Duration::from_millis(10), Duration::from_secs(20));
            let random = Stream::new(stream.next_u64(), Label::Faults, 0);
            plan.push((at, Planned { class, node, lasts: lasts.min(span - at), random }));
        }
    }
    plan
}

impl Planned {
    /// Lets the fault strike, and heals it. The machines are the first of `nodes`.
    pub(super) async fn run(mut self, simulation: Simulation, nodes: Vec<NodeName>) {
        let name = &nodes[self.node];
        let lasts = self.lasts;
        let network = simulation.network();
        let id = name.id();
        let class = self.class;
        let note = |what: &str| {
            simulation.note_fault(class, &format!("{name} {what}{}", for_how_long(lasts)))
        };
        match class {
            ServiceFault::Pause => {
                note("pauses");
                network.pause(id);
                sleep(lasts).await;
                network.resume(id);
            }
            ServiceFault::Suspend => {
                note("is suspended");
                network.suspend(id);
                sleep(lasts).await;
                network.resume(id);
            }
            ServiceFault::Receiver => {
                note("does not read its mailboxes");
                network.pause_receivers(id);
                sleep(lasts).await;
                network.resume_receivers(id);
            }
            ServiceFault::Stop if simulation.is_running(id) => {
                note("stops in order");
                simulation.stop(id).await;
                sleep(lasts).await;
                simulation.restart(id);
            }
            ServiceFault::Stop => {}
            ServiceFault::Absence => {
                let margin = self.random.span(MIN_ABSENCE_MARGIN, 2 * MIN_ABSENCE_MARGIN);
                simulation.outlast_caches(name, &nodes, margin).await;
            }
            ServiceFault::RollingRestart => {
                simulation.note_fault(class, "all machines restart in turn");
                simulation.restart_in_turn().await;
            }
            ServiceFault::ClockJump => {
                let by = self.random.span(Duration::from_millis(1), Duration::from_secs(86_400));
                let now = network.wall_clock(id);
                let (time, how) = match self.random.one_in(3) {
                    true => (now + by, "forward"),
                    false => (now - by, "back"),
                };
                simulation
                    .note_fault(class, &format!("the clock of {name} jumps {how} by {by:.1?}"));
                network.set_wall_clock(id, time);
            }
            ServiceFault::Rush => {
                let rushes: Vec<_> = simulation.0.rushes.all().values().cloned().collect();
                let Some(rush) = rushes.get(self.random.below(rushes.len())) else { return };
                let times = 2 << self.random.below(4);
                simulation.note_fault(class, &(rush.describe(times) + &for_how_long(lasts)));
                rush.arrive(times, Instant::now() + lasts).await.detach_all();
            }
            ServiceFault::Bulk => {
                let others = self.draw_links(&nodes);
                let speed = 64_000 << self.random.below(3);
                let names: Vec<_> = others.iter().map(|other| other.as_str()).collect();
                note(&format!("fills links of {speed} bytes/s to {}", names.join(", ")));
                let others: Vec<_> = others.iter().map(|other| other.id()).collect();
                simulation.flood(id, &others, speed, lasts).await;
            }
        }
    }

    /// Draws the nodes to which the node of this fault sends bulk data.
    fn draw_links<'a>(&mut self, nodes: &'a [NodeName]) -> Vec<&'a NodeName> {
        let mut others: Vec<_> = nodes.iter().filter(|other| **other != nodes[self.node]).collect();
        let count = 1 + self.random.below(MAX_LINKS);
        while others.len() > count {
            others.remove(self.random.below(others.len()));
        }
        others
    }
}

impl Simulation {
    /// Limits the links from a node to some others to this speed, and keeps the queues of their
    /// default channels full of bulk data for this time. The receivers drop the data.
    pub async fn flood(&self, from: NodeId, to: &[NodeId], bytes_per_second: u64, span: Duration) {
        let text = "fills links with bulk data, so other senders wait for room";
        self.0
            .recorder
            .with(|it| it.add_text(self.elapsed(), Some(from), Tone::Fault, text.into()));
        let mut tasks = JoinSet::new();
        for &to in to {
            self.network().slow(from, to, Some(bytes_per_second));
            tasks.spawn(timeout(span, self.clone().send_bulk(from, to)));
        }
        tasks.join_all().await;
        to.iter().for_each(|to| self.network().slow(from, *to, None));
    }

    /// Cuts a node off from the others for `margin` longer than any of them caches broadcasts.
    async fn outlast_caches(&self, name: &NodeName, nodes: &[NodeName], margin: Duration) {
        let network = self.network();
        let running = nodes.iter().filter_map(|node| network.node(node.id()));
        let age = running.map(|node| node.config().broadcast.cache.age).max();
        let lasts = age.unwrap_or_else(|| CacheConfig::default().age).saturating_add(margin);
        self.note_fault(
            ServiceFault::Absence,
            &format!("{name} is cut off{}", for_how_long(lasts)),
        );
        let others = nodes.iter().filter(|other| *other != name).map(NodeName::id);
        others.clone().for_each(|other| network.cut(name.id(), other));
        sleep(lasts).await;
        for other in others {
            network.heal_one_way(name.id(), other);
            network.heal_one_way(other, name.id());
        }
    }

    /// Sends bulk data until it is canceled. It goes on after restarts of both nodes.
    async fn send_bulk(self, from: NodeId, to: NodeId) {
        let Ok(options) = SendOptions::default().destination(BULK_SINK) else { return };
        let data = Bytes::from(vec![0; BULK_MESSAGE]);
        loop {
            // This fails if the node has the mailbox already.
            if let Some(Ok(mut sink)) = self.network().node(to).map(|to| to.register(BULK_SINK)) {
                tokio::spawn(async move { while sink.recv().await.is_some() {} });
            }
            // Twice the queue of a connection. Another fault may have ended the limit of the link.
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
