//! The nodes of one run, on a network of their own, and the fault of the last one.

use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, Settings};

use super::link::BULK_CHANNEL;
use super::plan::{Exchange, Fault, Plan};
use crate::support::{Outcome, SECOND, contact, id, name, pass};

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) network: SimulatedNetwork,
    pub(super) nodes: Vec<Node>,
    plan: Plan,
}

impl Cluster {
    /// Starts all nodes. They join, except the last one if its join is the fault.
    pub(super) async fn start(plan: &Plan) -> Outcome<Self> {
        let network = SimulatedNetwork::new(plan.seed).latency(plan.latency, plan.latency * 5 / 4);
        let mut cluster = Self { network, nodes: Vec::new(), plan: *plan };
        for number in 0..plan.nodes {
            cluster.nodes.push(Node::start(cluster.settings(number)?).await?);
        }
        if matches!(plan.exchange, Exchange::Relayed { .. }) {
            cluster.network.cut(id(plan.source), id(plan.sink));
        }

        for number in 0..plan.nodes - usize::from(plan.fault == Fault::Join) {
            cluster.join(number).await?;
            pass(SECOND).await;
        }
        pass(30 * SECOND).await;
        Ok(cluster)
    }

    pub(super) async fn begin_fault(&self) {
        let last = id(self.plan.nodes - 1);
        match self.plan.fault {
            Fault::Join => {}
            Fault::Cut(span) => {
                (0..self.plan.nodes - 1).for_each(|other| self.network.cut(last, id(other)));
                pass(span).await;
            }
            Fault::Sleep(span) => {
                self.network.suspend(last);
                pass(span).await;
            }
        }
    }

    pub(super) async fn end_fault(&self) -> Outcome {
        let last = self.plan.nodes - 1;
        match self.plan.fault {
            Fault::Join => self.join(last).await?,
            // Healing the whole network would also remove its limits.
            Fault::Cut(_) => (0..last).for_each(|other| {
                self.network.heal_one_way(id(last), id(other));
                self.network.heal_one_way(id(other), id(last));
            }),
            Fault::Sleep(_) => self.network.resume(id(last)),
        }
        Ok(())
    }

    pub(super) fn kill(&self) {
        self.nodes.iter().for_each(|node| self.network.kill(node.id()));
    }

    /// Messages do not expire, so that only the sweep's own bound judges their time.
    fn settings(&self, number: usize) -> Outcome<Settings> {
        let roster = false;
        let mut settings = Settings::from_toml(&format!(
            "name = '{}'\nlisten = ['0.0.0.0:9000']\n\
             config.channels.{BULK_CHANNEL}.parallelism = 1\n\
             config.delivery = {{ expire_after = '1h', causal_patience = '2h' }}\n{}",
            name(number).as_str(),
            self.plan.manager.node_settings(number, roster),
        ))?;
        settings.driver.network = Some(self.network.clone());
        Ok(settings)
    }

    async fn join(&self, number: usize) -> Outcome {
        for other in self.plan.manager.contacts(number).filter(|other| *other != number) {
            self.nodes[number].join(contact(other)).await?;
        }
        Ok(())
    }
}
