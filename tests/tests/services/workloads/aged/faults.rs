//! The faults that last from 30 s to 25 h, and what the rest of the cluster does meanwhile.

use std::time::Duration;

use partisan_sim::draw::Stream;
use partisan_sim::services::{ServiceFault, Simulation};

use super::cluster::Cluster;
use crate::support::{HOUR, MINUTE, Outcome, SECOND, id, pass};

/// The durations of the faults, in seconds. They lie on both sides of each lifetime in the directory.
const SPANS: [u64; 8] = [30, 100, 200, 300, 700, 900, 1_200, 4_200];
/// One fault in this many outlasts the day for which a mesh remembers a dead member.
const DAY_RATIO: usize = 16;

#[derive(Debug)]
pub(super) struct LongFault {
    kind: Kind,
    span: Duration,
}

#[derive(Debug)]
pub(super) enum Kind {
    /// All nodes stand still while their clocks run, as under `docker compose pause`.
    Stall,
    /// One machine is suspended, so its monotonic clock stops too.
    Sleep(usize),
    /// These machines are cut off from the others.
    Partition(Vec<usize>),
}

impl Kind {
    pub(super) const fn lasting(self, span: Duration) -> LongFault {
        LongFault { kind: self, span }
    }
}

impl LongFault {
    pub(super) fn draw(random: &mut Stream, size: usize) -> Self {
        let kind = match random.below(3) {
            0 => Kind::Stall,
            1 => Kind::Sleep(random.below(size)),
            _ => {
                let first = random.below(size);
                let count = 1 + random.below(size / 2);
                Kind::Partition((first..first + count).map(|it| it % size).collect())
            }
        };
        let span = Duration::from_secs(SPANS[random.below(SPANS.len())]);
        Self { kind, span: if random.one_in(DAY_RATIO) { 25 * HOUR } else { span } }
    }

    /// Injects the fault, and heals it.
    pub(super) async fn run(&self, cluster: &Cluster, random: &mut Stream) -> Outcome {
        let network = cluster.simulation.network();
        let all = Vec::from_iter(0..cluster.len());
        match &self.kind {
            Kind::Stall => {
                all.iter().for_each(|it| network.pause(id(*it)));
                pass(self.span).await;
                for number in all {
                    network.resume(id(number));
                    pass(random.span(Duration::ZERO, SECOND / 2)).await;
                }
            }
            Kind::Sleep(sleeper) => {
                network.suspend(id(*sleeper));
                let awake = Vec::from_iter(all.into_iter().filter(|it| it != sleeper));
                self.keep_working(cluster, &awake, random).await?;
                network.resume(id(*sleeper));
            }
            Kind::Partition(side) => {
                for other in all.iter().filter(|it| !side.contains(it)) {
                    side.iter().for_each(|one| network.cut(id(*one), id(*other)));
                }
                self.keep_working(cluster, &all, random).await?;
                network.heal();
            }
        }
        Ok(())
    }

    /// Replaces users early in the fault, and restarts some machines shortly before its end.
    async fn keep_working(
        &self,
        cluster: &Cluster,
        machines: &[usize],
        random: &mut Stream,
    ) -> Outcome {
        let margin = (self.span / 4).min(30 * SECOND);
        pass(margin).await;
        cluster.replace_users(machines, random).await?;
        pass(self.span - 2 * margin).await;

        for &number in machines.iter().filter(|_| random.one_in(2)) {
            cluster.simulation.stop(id(number)).await;
            cluster.simulation.restart(id(number));
            pass(SECOND).await;
        }
        pass(margin).await;
        Ok(())
    }
}

/// A minute of crashes, partitions, slow links, pauses and restarts.
pub(super) async fn inject_usual(simulation: &Simulation) {
    use ServiceFault::{ClockJump, Pause, RollingRestart, Stop, Suspend};
    let service_faults = [Pause, Stop, RollingRestart, ClockJump, Suspend];
    simulation.trouble_with(MINUTE, &Simulation::FAULTS, &service_faults).await;
    // The machines that have just restarted create their users.
    pass(10 * SECOND).await;
}
