//! Contacts that do not belong to the cluster: those of another one, those that have left, and
//! those with another manager.

use partisan_proto::Notification;
use partisan_proto::types::{CloseReason, Refusal};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{Node, NodeEvent};

use super::deployment::{Deployment, id, serve};
use super::plan::{Addressing, Manager, Plan, Source};
use crate::support::{MINUTE, Outcome, SECOND, contact, name, pass};

const MANAGERS: [Manager; 3] = [Manager::Mesh, Manager::HyParView, Manager::Scamp];

#[test]
fn two_meshes_stay_apart_when_an_address_passes_from_one_to_the_other() {
    Sweep::new(tier::seeds(0..20)).once().run(async |simulation| -> Outcome {
        let seed = simulation.seed() as usize;
        let addressing = [Addressing::Plain, Addressing::Nat][seed % 2];
        let plan = Plan { addressing, ..Plan::new(Manager::Mesh, 6, Source::Discovery) };
        let deployment = Deployment::new(&simulation, &plan);
        // Machines 0 to 2 form one mesh, and machines 3 to 5 the other.
        deployment.network().group = Some(3);
        (0..5).for_each(|number| deployment.start(number));
        pass(SECOND * (21 + seed as u32)).await;

        // Machine 5 starts at the address that machine 2 had.
        deployment.stop(2).await;
        pass(2 * SECOND).await;
        deployment.network().addresses.swap(2, 5);
        deployment.start(5);
        pass(MINUTE).await;

        assert_eq!([0, 3].map(|number| deployment.node(number).neighbors().len()), [1, 2]);
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_listed_node_that_has_left_is_joined_only_after_its_restart() {
    for manager in MANAGERS {
        Sweep::new(0..1).once().deadline(20 * MINUTE).run(async |simulation| -> Outcome {
            for number in 0..4 {
                start(&simulation, number, manager.table().into());
            }
            pass(SECOND).await;
            let [first, _, worker, _] = [0, 1, 2, 3].map(|number| node(&simulation, number));
            first.sync_join(contact(1), MINUTE).await?;
            worker.sync_join(contact(3), MINUTE).await?;
            worker.leave().await?;

            first.discover(vec![contact(2)]).detach();
            pass(6 * MINUTE).await;
            assert_eq!(worker.neighbors().len(), 0, "{manager:?}");

            simulation.restart_in_order(id(2)).await;
            pass(6 * MINUTE).await;
            assert!(first.is_connected(id(2)), "{manager:?}");
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_new_node_joins_a_seed_that_has_left_only_if_no_other_answers() {
    Sweep::new(0..6).once().run(async |simulation| -> Outcome {
        let seed = simulation.seed() as usize;
        let manager = [Manager::HyParView, Manager::Scamp][seed % 2];
        let plan = Plan { listed: 3, ..Plan::new(manager, 5, Source::Discovery) };
        let deployment = Deployment::new(&simulation, &plan);
        (0..3).for_each(|number| deployment.start(number));
        pass(5 * SECOND).await;
        let leaver = deployment.node(seed % 3);
        leaver.leave().await?;

        deployment.start(3);
        pass(10 * SECOND).await;
        assert_eq!(leaver.neighbors().len(), 0);
        assert_ne!(deployment.node(3).neighbors().len(), 0);

        deployment.network().listed = vec![seed % 3];
        deployment.start(4);
        pass(10 * SECOND).await;
        assert!(leaver.is_connected(id(4)));
        Ok(())
    });
}

#[test]
fn a_seed_that_is_still_being_retried_does_not_undo_a_removal() {
    Sweep::new(0..6).once().run(async |simulation| -> Outcome {
        let seed = simulation.seed() as usize;
        let plan = Plan::new(MANAGERS[seed % 3], 2, Source::JoinList);
        // With host names, a session does not show that a pending join has reached its contact.
        let deployment =
            Deployment::new(&simulation, &Plan { addressing: Addressing::HostNames, ..plan });
        deployment.start(0);
        pass(MINUTE).await;
        deployment.start(1);
        pass(SECOND / 10).await;

        let remover = deployment.node(seed % 2);
        assert_eq!(remover.neighbors().len(), 1);
        remover.remove(id(1 - seed % 2)).await?;
        pass(MINUTE).await;
        assert_eq!(remover.neighbors().len(), 0);
        Ok(())
    });
}

#[test]
fn a_seed_that_was_removed_while_it_was_down_is_joined_when_it_returns() {
    Sweep::new(tier::seeds(0..30)).once().run(async |simulation| -> Outcome {
        let manager = Manager::HyParView.table();
        start(&simulation, 0, manager.into());
        for number in 1..4 {
            start(&simulation, number, format!("join = ['h0:9000', 'h1:9000']\n{manager}"));
        }
        pass(10 * SECOND).await;

        simulation.stop(id(0)).await;
        node(&simulation, 1).remove(id(0)).await?;
        pass(5 * SECOND).await;
        simulation.restart_in_order(id(2)).await;
        pass(20 * SECOND).await;

        simulation.restart(id(0));
        pass(MINUTE).await;
        assert_ne!(node(&simulation, 0).neighbors().len(), 0);
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_node_whose_contact_runs_another_manager_warns_and_stays_unready() {
    let joiners = MANAGERS.into_iter().chain([Manager::ClientServer]);
    for (ours, theirs) in joiners.flat_map(|it| MANAGERS.map(|other| (it, other))) {
        Sweep::new(0..2).once().run(async |simulation| -> Outcome {
            let source =
                ["join = ['h0:9000']", "discovery.dns = 'h0:9000'"][simulation.seed() as usize % 2];
            start(&simulation, 0, theirs.table().into());
            start(&simulation, 1, format!("tags = ['client']\n{source}\n{}", ours.table()));
            pass(SECOND / 1000).await;
            let joiner = node(&simulation, 1);

            let mut was_ready = false;
            let mut has_warned = false;
            let mut events = joiner.events();
            let watch = async {
                while let Some(NodeEvent::Notification(notification)) = events.next().await {
                    has_warned |= is_warning_of_other_manager(&notification);
                    // Only the first session counts, until its first message.
                    let is_known = has_warned || ours == theirs;
                    was_ready |= is_known && joiner.ready().await.is_ok();
                }
            };
            _ = tokio::time::timeout(MINUTE, watch).await;

            let is_same = ours == theirs;
            assert_eq!((was_ready, has_warned), (is_same, !is_same), "{ours:?} joins {theirs:?}");
            assert_eq!(joiner.health().await.is_ok(), is_same);
            assert!(node(&simulation, 0).ready().await.is_ok(), "the contact expects no peer");
            Ok(())
        });
    }
}

fn is_warning_of_other_manager(notification: &Notification) -> bool {
    let Notification::ContactDialFailed { error, .. } = notification else { return false };
    let reasons = [CloseReason::OTHER_MANAGER, CloseReason::Refused(Refusal::NotWanted)];
    reasons.map(Into::into).contains(error) && !notification.is_repetition()
}

fn start(simulation: &Simulation, number: usize, toml: String) {
    simulation.start(name(number).as_str(), move |settings| serve(settings, toml.clone()));
}

fn node(simulation: &Simulation, number: usize) -> Node {
    simulation.network().node(id(number)).expect("the node runs")
}
