//! The program that every machine runs.

use std::sync::Arc;
use std::time::Duration;

use partisan_sim::draw::{Label, Stream};
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::{Node, NodeId, ProcessId, Settings};

use super::plan::CONTACTS;
use super::run::{Phase, Run};
use super::{leases, load_spikes, messages, names, servers, streams};
use crate::support::{Outcome, contact, pass};

/// One incarnation of the program on a machine.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) node: Node,
    pub(super) run: Arc<Run>,
    /// The number of its machine.
    pub(super) number: usize,
    /// Identifies this incarnation uniquely within the run.
    pub(super) start: u32,
}

/// Checks the counters of a node when its program exits.
struct Audit(Member);

impl Drop for Audit {
    fn drop(&mut self) {
        audit(&self.0.run, &self.0.node);
    }
}

/// Checks that a node has counted no protocol violation, because all its peers are honest.
pub(super) fn audit(run: &Run, node: &Node) {
    let counters = node.counters().protocol;
    let name = node.name();
    run.check("cluster: nobody misbehaves", counters.misbehaved == 0, || {
        format!("{name} counts one")
    });
    let forged = counters.broadcast.forged;
    run.check("cluster: no broadcast is forged", forged == 0, || format!("{name} counts {forged}"));
}

pub(super) async fn program(run: Arc<Run>, number: usize, settings: Settings) -> Outcome {
    let node = Node::start(run.plan.apply(number, settings)).await?;
    let start = {
        let mut records = run.records();
        records.starts += 1;
        records.starts
    };
    let member = Member { node, run, number, start };
    let _audit = Audit(member.clone());
    match member.begin().await {
        Err(error) if member.is_running() => return Err(error),
        _ => member.node.stopped().await,
    }
    Ok(())
}

impl Member {
    async fn begin(&self) -> Outcome {
        leases::begin(self).await?;
        names::begin(self).await?;
        servers::begin(self).await?;
        streams::begin(self).await?;
        load_spikes::begin(self).await?;
        messages::begin(self).await?;
        self.node.discover((0..CONTACTS).map(contact).collect::<Vec<_>>()).detach();
        names::begin_singleton(self).await
    }

    /// Whether the machine is up, and its node is not stopping.
    pub(super) fn is_running(&self) -> bool {
        self.run.simulation.is_running(self.node.id())
    }

    /// Whether the operator has made the node leave the cluster.
    pub(super) fn is_absent(&self) -> bool {
        self.run.records().changes.absent == Some(self.node.id())
    }

    /// Whether the node is ready, and in its cluster.
    pub(super) async fn is_serving(&self) -> bool {
        self.node.ready().await.is_ok() && self.is_running() && !self.is_absent()
    }

    /// Runs `part` as a process, so that it is paused and killed together with its node.
    pub(super) async fn spawn<T: Future<Output = ()> + Send + 'static>(
        &self,
        part: impl FnOnce(Self) -> T + Send + 'static,
    ) -> Outcome<ProcessId> {
        let body = |member, process| async move {
            let _process = process;
            part(member).await;
        };
        self.spawn_with(SpawnOptions::default(), body).await
    }

    pub(super) async fn spawn_with<T: Future<Output = ()> + Send + 'static>(
        &self,
        options: SpawnOptions,
        part: impl FnOnce(Self, Process) -> T + Send + 'static,
    ) -> Outcome<ProcessId> {
        let member = self.clone();
        Ok(self.node.spawn_with(options, |process| part(member, process)).await?)
    }

    /// Returns an independent random stream for one part of this program.
    pub(super) fn random(&self, part: &str) -> Stream {
        let subject = part.bytes().fold(u64::from(self.start), |sum, byte| {
            sum.wrapping_mul(1_000_003).wrapping_add(byte.into())
        });
        Stream::new(self.run.simulation.seed(), Label::Application, subject)
    }

    /// Sleeps for a random time with a mean of `millis`. Returns `false` once the run is over.
    pub(super) async fn sleep_randomly(&self, random: &mut Stream, millis: u64) -> bool {
        pass(random.span(Duration::ZERO, Duration::from_millis(2 * millis))).await;
        self.run.phase() != Phase::Over
    }

    /// Picks another node at random.
    pub(super) fn other(&self, random: &mut Stream) -> NodeId {
        let names = &self.run.plan.names;
        names[(self.number + 1 + random.below(names.len() - 1)) % names.len()].id()
    }

    /// Picks a node that should be reachable: any other node, or a peer if there are no sessions on
    /// demand.
    pub(super) fn peer(&self, random: &mut Stream) -> NodeId {
        let peers = self.node.peers();
        match self.run.plan.reaches_all() || peers.is_empty() {
            true => self.other(random),
            false => peers[random.below(peers.len())],
        }
    }
}
