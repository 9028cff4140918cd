//! Operator actions: nodes leave or are drained, and the lease options change.

use std::collections::BTreeMap;

use partisan_sim::draw::Stream;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{CallOptions, KeyedOptions, NodeId};
use tokio::time::Instant;

use super::leases::CANDIDATES;
use super::plan::CONTACTS;
use super::run::{Phase, Run};
use super::{keys, settle};
use crate::support::{MINUTE, Outcome, SECOND, contact, pass};

#[derive(Debug, Default)]
pub(super) struct Record {
    /// Per machine, the options for its next start, if they differ from those of the plan.
    pub(super) options: BTreeMap<usize, LeaseOptions>,
    /// The node that has left and not yet rejoined.
    pub(super) absent: Option<NodeId>,
}

/// How the lease options change during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OptionsChange {
    Unchanged,
    /// In two rolling restarts, as the manual prescribes, without faults.
    WithoutFaults,
    /// In two rolling restarts, with faults during the first.
    FirstUnderFaults,
    /// In two rolling restarts, with faults during the second.
    SecondUnderFaults,
    /// In a single rolling restart, which is safe only while all nodes are connected.
    InOneRollout,
    /// One node runs with different options while faults are injected.
    Misconfigured,
}

/// The operator of one run.
pub(super) struct Operator<'a> {
    run: &'a Run,
    random: Stream,
    change: OptionsChange,
    /// The machines that use leases, in the order of a rollout.
    machines: Vec<usize>,
    new: LeaseOptions,
}

impl<'a> Operator<'a> {
    pub(super) fn draw(run: &'a Run, mut random: Stream) -> Self {
        const CHANGES: [OptionsChange; 5] = [
            OptionsChange::WithoutFaults,
            OptionsChange::FirstUnderFaults,
            OptionsChange::SecondUnderFaults,
            OptionsChange::InOneRollout,
            OptionsChange::Misconfigured,
        ];
        // Three of the eight draws select no change.
        let change = CHANGES.get(random.below(8)).filter(|_| run.plan.reaches_all());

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

        Self {
            run,
            random,
            change: change.copied().unwrap_or(OptionsChange::Unchanged),
            machines,
            new,
        }
    }

    /// Whether this change restarts all nodes.
    pub(super) fn restarts_all(&self) -> bool {
        !matches!(self.change, OptionsChange::Unchanged | OptionsChange::Misconfigured)
    }

    pub(super) async fn before_faults(&mut self) -> Outcome {
        if !self.run.plan.reaches_all() {
            return Ok(());
        }
        self.run.enter(Phase::Change);
        self.move_work().await;
        match self.change {
            OptionsChange::WithoutFaults => {
                self.rolling_restart(&self.transitional_options()).await;
                self.await_health().await?;
                self.rolling_restart(&self.new).await;
            }
            OptionsChange::SecondUnderFaults => {
                self.rolling_restart(&self.transitional_options()).await;
                self.await_health().await?;
            }
            OptionsChange::InOneRollout => {
                self.run.enter(Phase::Unsettled);
                // Nodes with conflicting options never become ready, so do not wait for readiness.
                for &number in &self.machines {
                    self.begin_restart(number, &self.new).await;
                    pass(6 * SECOND).await;
                }
                settle(self.run, SECOND).await?;
                self.await_health().await?;
            }
            OptionsChange::Unchanged
            | OptionsChange::FirstUnderFaults
            | OptionsChange::Misconfigured => {}
        }
        pass(3 * SECOND).await;
        Ok(())
    }

    pub(super) async fn during_faults(&mut self) {
        match self.change {
            _ if !self.run.plan.reaches_all() => {}
            OptionsChange::FirstUnderFaults => {
                self.rolling_restart(&self.transitional_options()).await
            }
            OptionsChange::SecondUnderFaults => self.rolling_restart(&self.new).await,
            OptionsChange::Misconfigured => {
                let number = self.machines[0];
                let right = self.run.plan.lease_options();
                self.begin_restart(number, &self.new).await;
                pass(20 * SECOND).await;
                self.begin_restart(number, &right).await;
            }
            OptionsChange::Unchanged
            | OptionsChange::WithoutFaults
            | OptionsChange::InOneRollout => {
                pass(self.random.span(SECOND, 20 * SECOND)).await;
                self.move_work().await;
            }
        }
    }

    pub(super) async fn after_faults(&self) -> Outcome {
        if self.change == OptionsChange::FirstUnderFaults {
            settle(self.run, SECOND).await?;
            self.await_health().await?;
            self.rolling_restart(&self.new).await;
        }
        Ok(())
    }

    /// The transitional options, which contain both the new and the previous voters.
    fn transitional_options(&self) -> LeaseOptions {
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

    async fn rolling_restart(&self, options: &LeaseOptions) {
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

    /// Chooses at random: drain a host for a while, make it leave and rejoin, or do nothing.
    async fn move_work(&mut self) {
        let run = self.run;
        let number = self.machines[self.random.below(self.machines.len())];
        let Some(node) = run.simulation.network().node(self.id(number)) else { return };
        let began = Instant::now();
        let outcome = match self.random.below(3) {
            0 => {
                let kind = KeyedOptions::new(keys::KINDS[self.random.below(2)]).unwrap();
                let call_options = || CallOptions::from(10 * SECOND);
                let drained = node.drain(node.id(), &kind, call_options()).await;
                pass(2 * SECOND).await;
                let undrained = node.undrain(node.id(), &kind, call_options()).await;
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
