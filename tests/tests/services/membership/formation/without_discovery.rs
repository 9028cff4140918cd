//! Under HyParView and SCAMP, listed nodes that join nobody are joined.

use std::time::Duration;

use partisan_proto::Notification;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{Contact, NodeEvent};

use super::Run;
use super::deployment::{Deployment, address, id};
use super::plan::{Addressing, Manager, Plan, Seekers, Source};
use crate::ledger;
use crate::support::{MINUTE, Outcome, SECOND, pass, range};

const MANAGERS: [Manager; 2] = [Manager::HyParView, Manager::Scamp];
const SOURCES: [Source; 3] = [Source::Discovery, Source::JoinName, Source::JoinList];
/// A `join` list of this many nodes is not joined in full.
const LONG_LIST: usize = 9;
const LATENCY: Duration = Duration::from_millis(10);

#[test]
fn workers_join_all_seeds_that_wait() {
    for_each_plan(|plan| Plan { listed: 3, seekers: Seekers::Unlisted, ..plan });
}

#[test]
#[ignore = "long tier"]
fn workers_join_all_seeds_of_a_long_list_that_advertise_host_names() {
    let addressing = Addressing::HostNames;
    for_each_plan(|plan| Plan {
        nodes: 12,
        listed: LONG_LIST,
        seekers: Seekers::Unlisted,
        addressing,
        ..plan
    });
}

#[test]
#[ignore = "long tier"]
fn coordinators_join_all_workers_that_wait() {
    for step in [3, usize::MAX] {
        for_each_plan(|plan| Plan { nodes: 12, listed: 12, seekers: Seekers::Every(step), ..plan });
    }
}

/// The worker's session begins before the discovery, and no join reveals that it has none.
#[test]
fn a_late_discovery_goes_on_past_a_member_without_one() {
    for manager in MANAGERS {
        let plan = Plan { seekers: Seekers::Unlisted, ..Plan::new(manager, 3, Source::Discovery) };
        run(&plan, async |run| {
            let contacts = [0, 1, 2].map(|number| format!("{}:9000", address(1, number)));
            let contacts = contacts.map(|address| Contact::at(address.parse().unwrap()));
            pass(SECOND).await;
            run.deployment.node(1).sync_join(contacts[0].clone(), MINUTE).await.unwrap();

            run.deployment.node(0).discover(contacts.to_vec()).detach();
            run.check_cluster("all listed nodes are joined", &[0, 1, 2]).await;
        });
    }
}

#[test]
fn nodes_that_begin_one_discovery_in_turn_join_only_their_successors() {
    begin_in_turn(tier::pick(5, 24), SECOND / 2);
}

/// A node's hello says that it has no discovery, and the session opens when it has one.
#[test]
fn a_discovery_may_begin_during_a_handshake() {
    for half_steps in (1..12).step_by(2) {
        begin_in_turn(4, LATENCY / 2 * half_steps);
    }
}

/// Checks that each node joins at most one other, if all begin the same discovery `gap` apart.
fn begin_in_turn(count: usize, gap: Duration) {
    let plan = Plan::new(Manager::HyParView, count, Source::Discovery);
    run(&Plan { seekers: Seekers::Unlisted, ..plan }, async |run| {
        _ = run.deployment.simulation.network().clone().latency(LATENCY, LATENCY);
        pass(SECOND).await;
        let contact = |number| Contact::at(format!("{}:9000", address(1, number)).parse().unwrap());
        let mut streams = Vec::new();
        for number in 0..count {
            let node = run.deployment.node(number);
            streams.push(node.events());
            node.discover(Vec::from_iter((0..count).map(contact))).detach();
            pass(gap).await;
        }
        run.check_cluster("all listed nodes are joined", &Vec::from_iter(0..count)).await;
        pass(5 * SECOND).await;

        for mut events in streams {
            let mut joins = 0;
            while let Ok(Some(event)) = tokio::time::timeout(Duration::ZERO, events.recv()).await {
                let is_join =
                    matches!(event, NodeEvent::Notification(Notification::JoinEnded { .. }));
                joins += usize::from(is_join);
            }
            assert!(joins <= 1, "{joins} joins at a gap of {gap:?}");
        }
    });
}

/// A restarted node greets its stored members at once, before its discovery has begun.
#[test]
#[ignore = "long tier"]
fn no_node_seems_to_lack_discovery_if_all_share_one_source() {
    for (manager, source) in combinations() {
        run(&Plan::new(manager, LONG_LIST, source), async |run| {
            pass(SECOND).await;
            let mut events = run.deployment.node(0).events();
            for number in 1..LONG_LIST {
                run.deployment.simulation.restart_in_order(id(number)).await;
            }

            let mut sessions = 0;
            while let Ok(Some(event)) = tokio::time::timeout(SECOND, events.recv()).await {
                let NodeEvent::Notification(notification) = event else { continue };
                let is_report = matches!(notification, Notification::PeerDiscovery { .. });
                run.ledger.check("no node seems to lack discovery", !is_report, || {
                    format!("{notification:?}")
                });
                sessions += usize::from(matches!(notification, Notification::NodeUp { .. }));
            }
            assert!(sessions > 0);
        });
    }
}

fn combinations() -> impl Iterator<Item = (Manager, Source)> {
    MANAGERS.into_iter().flat_map(|manager| SOURCES.map(|source| (manager, source)))
}

/// Checks that the nodes form one cluster, under each partial view and with each source.
fn for_each_plan(change: impl Fn(Plan) -> Plan) {
    for (manager, source) in combinations().step_by(tier::pick(3, 1)) {
        let plan = Plan::new(manager, tier::pick(5, 12), source);
        let plan = change(Plan { spread: Duration::from_secs(2), lists_running: false, ..plan });
        run(&plan, async |run| {
            run.check_cluster("all listed nodes are joined", &Vec::from_iter(0..plan.nodes)).await;
        });
    }
}

/// Runs `test` once the nodes of the plan have started.
fn run(plan: &Plan, test: impl AsyncFn(&Run) + Sync) {
    let seeds = range("PARTISAN_SIM_SEEDS", 0..tier::pick_with_nightly(1, 2, 20));
    ledger::sweep(Sweep::new(seeds).once(), async |simulation: Simulation, ledger| -> Outcome {
        ledger.note(format!("{plan:?}"));
        let deployment = Deployment::new(&simulation, plan);
        let run = Run { deployment, plan: plan.clone(), ledger };
        run.start().await;
        test(&run).await;
        Ok(())
    });
}
