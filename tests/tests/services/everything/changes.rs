//! What an operator does: nodes leave and are drained, and the options of leases change.

use std::collections::BTreeMap;

use partisan_sim::draw::Stream;
use partisan_tokio::{CallOptions, KeyedOptions, LeaseOptions, NodeId};
use tokio::time::Instant;

use super::leases::CANDIDATES;
use super::plan::CONTACTS;
use super::run::{Phase, Run};
use super::{keys, settle};
use crate::support::{MINUTE, Outcome, SECOND, contact, pass};

#[derive(Debug, Default)]
pub(super) struct Record {
    /// The options with which a machine starts next, unless they are those of the plan.
    pub(super) options: BTreeMap<usize, LeaseOptions>,
    /// The node that has left, and not joined again.
    pub(super) absent: Option<NodeId>,
}

/// How the options of leases change in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Unchanged,
    /// As the manual says, while nothing fails.
    Calm,
    /// As the manual says, with the first rollout under faults.
    FirstUnderFaults,
    SecondUnderFaults,
    /// All nodes in one rollout. That is safe only while they are connected.
    InOneRollout,
    /// One node has other options while faults strike.
    Stray,
}

/// The operator of one run.
pub(super) struct Operator<'a> {
    run: &'a Run,
    random: Stream,
    way: Way,
    /// The machines that use leases, in the order of a rollout.
    machines: Vec<usize>,
    new: LeaseOptions,
}

impl<'a> Operator<'a> {
    pub(super) fn draw(run: &'a Run, mut random: Stream) -> Self {
        const WAYS: [Way; 5] = [
            Way::Calm,
            Way::FirstUnderFaults,
            Way::SecondUnderFaults,
            Way::InOneRollout,
            Way::Stray,
        ];
        let way = WAYS.get(random.below(8)).filter(|_| run.plan.reaches_all());
        let mut shuffled = |count| {
            let mut left: Vec<usize> = (0..count).collect();
            Vec::from_iter((0..count).map(|_| left.remove(random.below(left.len()))))
        };
        let count = run.plan.names.len().min(CANDIDATES);
        let machines = shuffled(count);
        let mut voters = shuffled(count);
        voters.truncate(3 + random.below(count - 2));
        let voters: Vec<_> = voters.iter().map(|it| run.plan.names[*it].clone()).collect();
        let new = LeaseOptions::new(&voters).length(SECOND * (2 + 2 * random.below(2) as u32));
        Self { run, random, way: way.copied().unwrap_or(Way::Unchanged), machines, new }
    }

    /// Whether all nodes restart for a change anyway.
    pub(super) fn restarts_all(&self) -> bool {
        !matches!(self.way, Way::Unchanged | Way::Stray)
    }

    pub(super) async fn before_faults(&mut self) -> Outcome {
        if !self.run.plan.reaches_all() {
            return Ok(());
        }
        self.run.enter(Phase::Change);
        self.move_work().await;
        match self.way {
            Way::Calm => {
                self.roll(&self.both()).await;
                self.await_health().await?;
                self.roll(&self.new).await;
            }
            Way::SecondUnderFaults => {
                self.roll(&self.both()).await;
                self.await_health().await?;
            }
            Way::InOneRollout => {
                self.run.enter(Phase::Unsettled);
                // Such nodes do not get ready, so this operator does not wait for that.
                for &number in &self.machines {
                    self.begin_restart(number, &self.new).await;
                    pass(6 * SECOND).await;
                }
                settle(self.run, SECOND).await?;
                self.await_health().await?;
            }
            Way::Unchanged | Way::FirstUnderFaults | Way::Stray => {}
        }
        pass(3 * SECOND).await;
        Ok(())
    }

    pub(super) async fn during_faults(&mut self) {
        match self.way {
            _ if !self.run.plan.reaches_all() => {}
            Way::FirstUnderFaults => self.roll(&self.both()).await,
            Way::SecondUnderFaults => self.roll(&self.new).await,
            Way::Stray => {
                let number = self.machines[0];
                let right = self.run.plan.lease_options();
                self.begin_restart(number, &self.new).await;
                pass(20 * SECOND).await;
                self.begin_restart(number, &right).await;
            }
            Way::Unchanged | Way::Calm | Way::InOneRollout => {
                pass(self.random.span(SECOND, 20 * SECOND)).await;
                self.move_work().await;
            }
        }
    }

    pub(super) async fn after_faults(&self) -> Outcome {
        if self.way == Way::FirstUnderFaults {
            settle(self.run, SECOND).await?;
            self.await_health().await?;
            self.roll(&self.new).await;
        }
        Ok(())
    }

    fn both(&self) -> LeaseOptions {
        self.new.clone().previous(self.run.plan.lease_options())
    }

    fn id(&self, number: usize) -> NodeId {
        self.run.plan.names[number].id()
    }

    /// Restarts a machine, and does not wait until it is ready.
    async fn begin_restart(&self, number: usize, options: &LeaseOptions) {
        self.run.records().changes.options.insert(number, options.clone());
        self.run.simulation.stop(self.id(number)).await;
        self.run.simulation.restart(self.id(number));
    }

    async fn roll(&self, options: &LeaseOptions) {
        for &number in &self.machines {
            self.run.records().changes.options.insert(number, options.clone());
            self.run.simulation.restart_in_order(self.id(number)).await;
        }
    }

    /// Waits for the length of a lease, and then until all nodes are healthy.
    async fn await_health(&self) -> Outcome {
        pass(self.run.plan.lease_length.max(4 * SECOND)).await;
        let deadline = Instant::now() + MINUTE;
        for node in self.run.nodes() {
            while let Err(error) = node.health().await {
                if Instant::now() > deadline {
                    return Err(format!("{} is not healthy: {error}", node.name()).into());
                }
                pass(SECOND).await;
            }
        }
        Ok(())
    }

    /// Drains a host for a while, or lets it leave and join again, or does nothing.
    async fn move_work(&mut self) {
        let run = self.run;
        let number = self.machines[self.random.below(self.machines.len())];
        let Some(node) = run.simulation.network().node(self.id(number)) else { return };
        let began = Instant::now();
        let outcome = match self.random.below(3) {
            0 => {
                let kind = KeyedOptions::new(keys::KINDS[self.random.below(2)]).unwrap();
                let patience = || CallOptions::from(10 * SECOND);
                let drained = node.drain(node.id(), &kind, patience()).await;
                pass(2 * SECOND).await;
                let undrained = node.undrain(node.id(), &kind, patience()).await;
                (drained == Ok(true) && undrained.is_ok(), format!("{drained:?}, {undrained:?}"))
            }
            1 => {
                run.records().changes.absent = Some(node.id());
                let left = node.leave().await;
                if run.phase() == Phase::Unsettled {
                    run.records().messages.on_left(node.id());
                }
                pass(2 * SECOND).await;
                let other = contact((number + 1) % CONTACTS);
                let joined = node.sync_join(other, MINUTE).await;
                pass(SECOND).await;
                run.records().changes.absent = None;
                (left.is_ok() && joined.is_ok(), format!("{left:?}, {joined:?}"))
            }
            _ => return,
        };
        if run.has_lasted(&[Phase::Change], began) {
            run.check("changes: a host is drained, or leaves and returns", outcome.0, || outcome.1);
        }
    }
}
