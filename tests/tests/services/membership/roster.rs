//! The roster lists all live nodes, under every manager.

mod deployment;
mod outages;
mod paths;
mod sweep;

use std::time::Duration;

use futures_util::future::join_all;
use partisan_proto::Config;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::GroupError;
use partisan_tokio::membership::{RosterEvent, Tag};
use tokio::time::Instant;

use self::deployment::Deployment;
use crate::memory::PROBE;
use crate::support::managers::{MANAGERS, Manager};
use crate::support::{
    MINUTE, Outcome, SECOND, cluster, contact, count_bytes, id, join_as_tree, ms, pass, range,
    start_unjoined,
};

#[test]
fn each_kind_of_departure_has_its_event() {
    for manager in MANAGERS.into_iter().filter(|it| it.can_leave()).take(tier::pick(1, 4)) {
        run(async |simulation| {
            let nodes = Deployment::start(&simulation, manager, 8, |_| true).await;
            nodes.settle(10 * SECOND).await.unwrap();
            nodes.take_departures();

            simulation.stop(id(3)).await;
            nodes.leave(4).await;
            nodes.forget(5);
            nodes.node(0).remove(&nodes.node(5).name()).await.unwrap();
            nodes.settle(5 * SECOND).await.unwrap();
            assert_eq!(nodes.take_departures_at(0), [(3, "left"), (4, "left"), (5, "left")]);
            for outsider in [4, 5] {
                assert_eq!(nodes.node(outsider).roster().await.unwrap().len(), 1, "{manager:?}");
            }

            simulation.kill(id(6));
            simulation.kill(id(7));
            simulation.restart(id(7));
            nodes.settle(10 * SECOND).await.unwrap();
            assert_eq!(nodes.take_departures_at(0), [(6, "failed"), (7, "failed")], "{manager:?}");
        });
    }
}

#[test]
fn a_first_read_waits_for_the_cluster() {
    for manager in MANAGERS.into_iter().take(tier::pick(2, MANAGERS.len())) {
        run(async |simulation| {
            _ = simulation.network().clone().latency(ms(40), ms(50));
            let nodes = Deployment::start(&simulation, manager, 7, |_| true).await;
            nodes.settle(20 * SECOND).await.unwrap();

            nodes.add().await;
            assert_eq!(nodes.node(7).roster().await.unwrap().len(), 8, "{manager:?}");
        });
    }
}

#[test]
fn a_first_node_gets_an_answer_at_once_or_when_its_contacts_have_failed() {
    run(async |simulation| {
        let cluster = start_unjoined(&simulation, 2, with_roster()).await.unwrap();
        let began = Instant::now();
        assert_eq!(cluster.node(0).roster().await.unwrap().len(), 1);
        assert_eq!(began.elapsed(), Duration::ZERO);

        cluster.node(0).join(contact(99)).await.unwrap();
        for _ in 0..2 {
            assert_eq!(cluster.node(0).roster().await.unwrap().len(), 1);
            assert_eq!(began.elapsed(), ms(20));
        }
    });
}

#[test]
fn a_roster_that_is_off_names_its_setting_and_starts_no_server() {
    run(async |simulation| {
        let cluster = cluster(&simulation, 2).await.unwrap();
        let node = cluster.node(0);
        assert_eq!(node.roster().await, Err(GroupError::RosterOff));
        let error = node.roster_events().await.unwrap_err();
        assert!(error.to_string().contains("config.roster"), "{error}");
        assert!(node.overview().await.groups.is_none());
    });
}

#[test]
fn the_roster_is_no_group_of_the_application() {
    run(async |simulation| {
        let nodes = Deployment::start(&simulation, Manager::Mesh, 3, |number| number > 0).await;
        nodes.settle(10 * SECOND).await.unwrap();

        for node in [0, 1].map(|number| nodes.node(number)) {
            assert_eq!(node.groups().await.unwrap(), []);
            let namesake = node.group("partisan.roster.9dc4e7b1").await.unwrap();
            assert_eq!(namesake.processes().await.unwrap(), []);
        }
    });
}

#[test]
fn a_slow_reader_gets_the_net_difference() {
    run(async |simulation| {
        let cluster = start_unjoined(&simulation, 1, with_roster()).await.unwrap();
        let node = cluster.node(0);
        let mut events = node.roster_events().await.unwrap();
        for version in 1..=100 {
            node.set_tags([Tag::new(&format!("v={version}")).unwrap()]).unwrap();
            pass(ms(1)).await;
        }

        let mut seen = Vec::new();
        while let Ok(Some(event)) = tokio::time::timeout(SECOND, events.recv()).await {
            seen.push(event);
        }
        assert!(matches!(seen[0], RosterEvent::Joined(_)) && seen.len() <= 17, "{}", seen.len());
        assert_eq!(seen.last().unwrap().entry().tags(), node.tags());
    });
}

#[test]
#[ignore = "long tier"]
fn a_mesh_that_starts_at_once_knows_all_its_nodes_within_three_seconds() {
    run(async |simulation| {
        _ = simulation.network().clone().latency(ms(1), ms(40));
        let nodes =
            Deployment::start(&simulation, Manager::Mesh, tier::pick(10, 50), |_| true).await;
        nodes.settle(3 * SECOND).await.unwrap();
    });
}

/// Prints the figures of docs/performance.md. It takes under four minutes.
#[test]
#[ignore = "long tier"]
fn nightly_a_thousand_nodes_agree_and_soon_learn_of_tags_and_a_crash() {
    let count = range("PARTISAN_SIM_NODES", 0..1_000).end as usize;
    Sweep::new(0..1).once().deadline(60 * MINUTE).run(async |simulation| -> Outcome {
        let bytes = count_bytes(simulation.network());
        let sent = || bytes.load(std::sync::atomic::Ordering::Relaxed) / count;
        let heap_before = (PROBE.in_use)();
        let manager = partisan_proto::config::HyParViewConfig::default().into();
        let cluster =
            start_unjoined(&simulation, count, Config { manager, ..with_roster() }).await?;
        let mut streams = Vec::new();

        join_as_tree(&cluster, count, ms(20)).await?;
        pass(20 * SECOND).await;
        let all = cluster.node(0).roster().await?;
        for node in cluster.nodes() {
            assert!(all.len() == count && node.roster().await? == all);
        }
        let to_form = sent();
        pass(30 * SECOND).await;
        let heap = ((PROBE.in_use)() - heap_before) / count;
        println!(
            "each node: {to_form} bytes to form, {} a second, {heap} of heap",
            (sent() - to_form) / 30
        );

        for node in &cluster.nodes()[1..] {
            let mut events = node.roster_events().await?;
            for _ in 0..count {
                events.recv().await;
            }
            streams.push(events);
        }
        let mut until_all_know = async || {
            let began = Instant::now();
            let events = join_all(streams.iter_mut().map(|events| events.recv())).await;
            (events.into_iter().flatten(), began.elapsed())
        };

        // The first broadcast after the joins repairs the tree, which takes up to two graft timeouts.
        for (tag, limit) in [("first", ms(1_500)), ("second", SECOND)] {
            cluster.node(0).set_tags([Tag::new(tag)?])?;
            let (mut events, took) = until_all_know().await;
            println!("the last node knows the {tag} tag after {took:?}");
            assert!(events.all(|event| matches!(event, RosterEvent::Updated(_))) && took < limit);
        }

        simulation.network().kill(cluster.node(0).id());
        let (mut events, took) = until_all_know().await;
        println!("the last node knows a crash after {took:?}");
        assert!(events.all(|event| matches!(event, RosterEvent::Failed(_))) && took < 5 * SECOND);
        Ok(())
    });
}

fn with_roster() -> Config {
    Config { roster: true, ..Config::default() }
}

fn run(test: impl AsyncFn(Simulation) + Sync) {
    Sweep::new(0..tier::pick(1, 3)).once().run(async |simulation| -> Outcome {
        test(simulation).await;
        Ok(())
    });
}
