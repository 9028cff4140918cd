//! What it costs to join under HyParView and SCAMP, when `join` or discovery lists all nodes.

use futures_util::future::join_all;
use partisan_proto::Notification;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{Node, NodeEvent};

use super::Run;
use super::deployment::Deployment;
use super::plan::{Addressing, Manager, Plan, Source};
use crate::ledger;
use crate::support::{MINUTE, Outcome, SECOND, pass};

const SOURCES: [Source; 3] = [Source::JoinName, Source::JoinList, Source::Discovery];

#[test]
#[ignore = "long tier"]
fn hyparview_comes_to_rest_soon_after_the_last_start() {
    for source in SOURCES {
        after_start(&Plan::new(Manager::HyParView, tier::pick(12, 40), source), async |run| {
            let nodes = (0..run.plan.nodes).map(|number| run.deployment.node(number));
            let lost: usize = join_all(nodes.map(neighbors_lost_in_a_minute)).await.iter().sum();
            assert!(lost <= 3 * run.plan.nodes, "{source:?}: {lost} neighbors were lost");
        });
    }
}

#[test]
#[ignore = "long tier"]
fn scamp_keeps_the_views_of_its_paper() {
    for source in SOURCES {
        after_start(&Plan::new(Manager::Scamp, 40, source), async |run| {
            pass(MINUTE).await;
            // (c + 1) ln n is 22.
            let view = run.total(|node| node.members().len() - 1) / run.plan.nodes;
            assert!((8..=25).contains(&view), "{source:?}: views of {view}");
        });
    }
}

/// Each node's successor has just started, and so has nobody to pass a subscription to.
#[test]
#[ignore = "long tier"]
fn scamp_is_more_than_a_ring_if_listed_nodes_start_in_their_order() {
    Sweep::new(0..2).once().run(async |simulation| -> Outcome {
        let plan = Plan::new(Manager::Scamp, 40, Source::JoinList);
        let deployment = Deployment::new(&simulation, &plan);
        for number in 0..plan.nodes {
            deployment.start(number);
            pass(SECOND / 2).await;
        }
        pass(MINUTE).await;

        let views = (0..plan.nodes).map(|number| deployment.node(number).members().len() - 1);
        let view = views.sum::<usize>() / plan.nodes;
        assert!((6..=25).contains(&view), "views of {view}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn scamp_views_do_not_grow_in_three_idle_hours() {
    for addressing in [Addressing::Plain, Addressing::HostNames] {
        let plan = Plan { addressing, ..Plan::new(Manager::Scamp, 10, Source::Discovery) };
        after_start(&plan, async |run| {
            pass(5 * MINUTE).await;
            let before = run.total(|node| node.members().len());
            assert!(before < plan.nodes * plan.nodes, "the views could grow");
            pass(180 * MINUTE).await;
            assert_eq!(run.total(|node| node.members().len()), before);
        });
    }
}

#[test]
#[ignore = "long tier"]
fn scamp_with_discovery_heals_after_a_scale_in() {
    for lists_running in [true, false] {
        let nodes = tier::pick_with_nightly(20, 50, 100);
        let plan = Plan { lists_running, ..Plan::new(Manager::Scamp, nodes, Source::Discovery) };
        after_start(&plan, async |run| run.scale_in().await);
    }
}

impl Run {
    fn total(&self, count: impl Fn(&Node) -> usize) -> usize {
        (0..self.plan.nodes).map(|number| count(&self.deployment.node(number))).sum()
    }
}

/// Runs `test` once the nodes of the plan have formed one cluster.
fn after_start(plan: &Plan, test: impl AsyncFn(&Run) + Sync) {
    let seeds = 0..tier::pick_with_nightly(1, 1, 10);
    let sweep = Sweep::new(seeds).once().deadline(240 * MINUTE);
    ledger::sweep(sweep, async |simulation: Simulation, ledger| -> Outcome {
        let run =
            Run { deployment: Deployment::new(&simulation, plan), plan: plan.clone(), ledger };
        run.start().await;
        run.check_cluster("the nodes form one cluster", &Vec::from_iter(0..plan.nodes)).await;
        test(&run).await;
        Ok(())
    });
}

async fn neighbors_lost_in_a_minute(node: Node) -> usize {
    let mut events = node.events();
    let mut lost = 0;
    let count = async {
        while let Some(event) = events.next().await {
            let is_loss =
                matches!(event, NodeEvent::Notification(Notification::NeighborDown { .. }));
            lost += usize::from(is_loss);
        }
    };
    _ = tokio::time::timeout(MINUTE, count).await;
    lost
}
