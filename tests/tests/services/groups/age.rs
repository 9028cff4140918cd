//! The directory after stalls and suspends that outlast its heartbeats and tombstones.

use futures_util::FutureExt;
use partisan_proto::processes::groups::MemberChange;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::{Node, Service, ServiceOptions, Settings};

use crate::support::managers::{MANAGERS, Manager};
use crate::support::{HOUR, MINUTE, Outcome, SECOND, id, ms, name, pass};

async fn start(simulation: &Simulation, manager: Manager, size: usize) -> Vec<Node> {
    for number in 0..size {
        let roster = true;
        let text = manager.settings(number, roster);
        let program = move |settings: Settings| {
            let options = ServiceOptions::from(settings).toml(text.clone());
            async { Service::start(options).await?.run().map(Outcome::Ok).await }
        };
        simulation.start(name(number).as_str(), program);
        pass(ms(2)).await;
    }
    pass(10 * SECOND).await;
    (0..size).filter_map(|number| simulation.network().node(id(number))).collect()
}

async fn add_members(node: &Node, count: usize) -> Outcome<Vec<Process>> {
    let group = node.group("lobby").await?;
    let mut members = Vec::new();
    for value in 0..count {
        let member = node.attach(SpawnOptions::default()).await?;
        group.join_with(member.id(), &value).await?;
        members.push(member);
    }
    Ok(members)
}

fn run(test: impl AsyncFn(Simulation) -> Outcome + Sync) {
    Sweep::new(0..tier::pick(1, 3))
        .once()
        .deadline(HOUR)
        .run(async |simulation| test(simulation).await);
}

#[test]
fn nodes_that_stall_together_find_each_other_at_once_and_keep_their_names() {
    for manager in MANAGERS.into_iter().take(tier::pick(1, MANAGERS.len())) {
        run(async |simulation| {
            let nodes = start(&simulation, manager, 4).await;
            let holder = add_members(&nodes[2], 1).await?.remove(0);
            nodes[2].register_in_cluster("leader", holder.id()).await?;
            pass(20 * SECOND).await;

            nodes.iter().for_each(|node| simulation.network().pause(node.id()));
            pass(4 * MINUTE).await;
            nodes.iter().for_each(|node| simulation.network().resume(node.id()));
            pass(2 * SECOND).await;

            for node in &nodes {
                assert_eq!(node.roster().await?.len(), 4, "{manager:?}");
                assert_eq!(node.whereis_in_cluster("leader").await?, Some(holder.id()));
            }
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_new_node_finds_a_name_at_the_end_of_an_old_large_record_taken() {
    for manager in MANAGERS {
        run(async |simulation| {
            _ = simulation.network().clone().latency(ms(40), ms(50));
            let nodes = start(&simulation, manager, 4).await;
            let mut members = add_members(&nodes[2], 5_000).await?;
            nodes[2].register_in_cluster("leader", members[0].id()).await?;
            members.pop();
            pass(11 * MINUTE).await;

            simulation.restart_in_order(id(3)).await;
            let new = simulation.network().node(id(3)).unwrap();
            assert_eq!(new.whereis_in_cluster("leader").await?, Some(members[0].id()));
            assert_eq!(new.group("lobby").await?.count().await?, members.len(), "{manager:?}");
            Ok(())
        });
    }
}

/// The servers restart meanwhile, so they have never seen the tombstones.
#[test]
#[ignore = "long tier"]
fn the_follower_on_a_machine_that_wakes_hears_only_of_the_members_that_have_left() {
    for count in [3, 2_500] {
        run(async |simulation| {
            let nodes = start(&simulation, Manager::Star, 4).await;
            let mut members = add_members(&nodes[2], count).await?;
            nodes[2].register_in_cluster("first", members[0].id()).await?;
            pass(10 * SECOND).await;
            let group = nodes[3].group("lobby").await?;
            let mut changes = group.changes().await?;
            for _ in 0..count {
                changes.recv().await;
            }

            simulation.network().suspend(id(3));
            pass(MINUTE).await;
            let gone = [members.remove(0).id(), members.pop().unwrap().id()];
            pass(11 * MINUTE).await;
            for server in [0, 1] {
                simulation.restart_in_order(id(server)).await;
                pass(MINUTE).await;
            }
            simulation.network().resume(id(3));
            pass(MINUTE).await;

            let heard = Vec::from_iter(std::iter::from_fn(|| changes.recv().now_or_never()?));
            assert_eq!(heard, gone.map(MemberChange::Left));
            assert_eq!(group.values::<usize>().await?.len(), members.len());
            assert_eq!(nodes[3].whereis_in_cluster("first").await?, None);
            Ok(())
        });
    }
}
