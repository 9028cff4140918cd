//! The report of a failed seed shows why nodes did not meet.

use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::{Contact, Node, Settings};

use crate::support::{MINUTE, Outcome, SECOND, pass};

async fn join_at_a_wrong_port(simulation: Simulation) -> Outcome {
    let _hub = Node::start(Settings::new("boss@hub".parse()?).driver(simulation.driver())).await?;
    let node = Node::start(Settings::new("a@one".parse()?).driver(simulation.driver())).await?;
    node.join(Contact::at("hub:9000".parse()?)).await?;
    pass(MINUTE).await;
    node.cancel_join("hub:9000".parse()?).await?;
    pass(SECOND).await;
    Err("no worker".into())
}

#[test]
fn a_report_has_failed_dials_and_joins_but_not_every_retry() {
    let report = Sweep::new(0..1).once().first_failure(join_at_a_wrong_port).unwrap().conversation;
    let dials = report.lines().filter(|line| line.contains("hub:9000") && line.contains("refused"));
    assert!((1..=5).contains(&dials.count()), "{report}");
    assert!(report.contains("the join failed"), "{report}");
}
