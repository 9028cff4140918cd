//! The roster lists all live nodes, under every manager.
//!
//! ```sh
//! PARTISAN_TESTS=long PARTISAN_SIM_SEEDS=0..1000 \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture roster::after
//! ```

mod deployment;
mod outages;
mod paths;

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use partisan_proto::Config;
use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::membership::RosterEvent;
use partisan_tokio::{GroupError, Tag};
use tokio::time::Instant;

use self::deployment::Deployment;
use crate::ledger::{self, Ledger};
use crate::memory::PROBE;
use crate::support::managers::{MANAGERS, Manager, SERVERS};
use crate::support::{
    MINUTE, Outcome, SECOND, cluster, contact, count_bytes, id, join_as_tree, ms, pass, range,
    start_unjoined,
};

/// An overlay can take minutes to merge after a network partition.
const MAX_SETTLE_TIME: Duration = MINUTE.saturating_mul(5);

#[test]
fn after_ordinary_operations_all_rosters_agree_and_nobody_has_failed() {
    let has_faults = false;
    sweep(seeds(), has_faults);
}

#[test]
#[ignore = "long tier"]
fn after_faults_all_rosters_agree() {
    let has_faults = true;
    sweep(seeds(), has_faults);
}

/// In these runs, a partition heals just before a verdict or another partition.
#[test]
#[ignore = "long tier"]
fn nightly_partitions_in_quick_succession_leave_the_rosters_right() {
    let has_faults = true;
    [
        1066, 2001, 2008, 2043, 2073, 2098, 3088, 13186, 13207, 13291, 15407, 16297, 16356, 17451,
        18011, 13211, 19051, 19211,
    ]
    .into_iter()
    .for_each(|seed| sweep(seed..seed + 1, has_faults));
}

#[test]
#[ignore = "long tier"]
fn a_node_without_the_roster_does_not_delay_its_side_of_a_partition() {
    let has_faults = true;
    [4081, 4106].into_iter().for_each(|seed| sweep(seed..seed + 1, has_faults));
}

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
fn a_first_node_gets_an_answer_at_once_or_when_its_contacts_stay_silent() {
    run(async |simulation| {
        let cluster = start_unjoined(&simulation, 2, with_roster()).await.unwrap();
        let began = Instant::now();
        assert_eq!(cluster.node(0).roster().await.unwrap().len(), 1);
        assert_eq!(began.elapsed(), Duration::ZERO);

        cluster.node(0).join(contact(99)).await.unwrap();
        for _ in 0..2 {
            assert_eq!(cluster.node(0).roster().await.unwrap().len(), 1);
            assert_eq!(began.elapsed().as_secs(), 3);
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

/// Prints the figures of docs/performance.md.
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

#[test]
#[ignore = "long tier"]
fn hyparview_merges_again_soon_after_an_earlier_partition() {
    let has_faults = true;
    [7066, 7136].into_iter().for_each(|seed| sweep(seed..seed + 1, has_faults));
}

#[test]
#[ignore = "long tier"]
fn a_node_that_wakes_from_a_pause_revives_no_dead_neighbor() {
    let has_faults = true;
    sweep(7001..7002, has_faults);
}

#[test]
#[ignore = "long tier"]
fn the_clients_of_a_star_soon_drop_the_nodes_behind_a_second_partition() {
    let has_faults = true;
    [10033, 10043, 11038].into_iter().for_each(|seed| sweep(seed..seed + 1, has_faults));
}

#[test]
#[ignore = "long tier"]
fn two_isolated_nodes_that_meet_soon_drop_all_others() {
    let has_faults = true;
    sweep(13779..13780, has_faults);
}

fn seeds() -> Range<u64> {
    range("PARTISAN_SIM_SEEDS", 0..tier::pick_with_nightly(2, 15, 300))
}

/// The seed decides the manager, the size, the latency, which nodes have the roster, and what happens.
fn sweep(seeds: Range<u64>, has_faults: bool) {
    ledger::sweep(
        Sweep::new(seeds).deadline(60 * MINUTE),
        async |simulation: Simulation, ledger| {
            let mut random = Stream::new(simulation.seed(), Label::Bootstrap, 0);
            let manager = MANAGERS[simulation.seed() as usize % MANAGERS.len()];
            let spread = if has_faults && random.one_in(5) { 56 } else { 10 };
            let size = 5 + random.below(tier::pick(2, spread));
            let latency = ms([1, 1, 40][random.below(3)]);
            let off = if random.one_in(3) { random.below(size) } else { usize::MAX };
            ledger.note(format!("{size} nodes, {manager:?}, {latency:?}, without a roster: {off}"));

            _ = simulation.network().clone().latency(latency, latency * 5 / 4);
            let nodes = Deployment::start(&simulation, manager, size, move |it| it != off).await;
            ledger.check_ok(
                "the rosters agree after the start",
                nodes.settle(MINUTE).await.map(drop),
            );
            // Clients rely on the directories of their servers.
            let is_timely = manager != Manager::Star || off >= SERVERS;
            tokio::select! {
                biased;
                () = nodes.watch(&ledger), if is_timely => {}
                () = act_and_settle(&simulation, &nodes, &ledger, &mut random, has_faults) => {}
            }
            let mut failed = nodes.take_departures();
            failed.retain(|(_, _, how)| *how == "failed" && !has_faults);
            ledger
                .check("nobody fails without a fault", failed.is_empty(), || format!("{failed:?}"));
            Ok(())
        },
    );
}

async fn act_and_settle(
    simulation: &Simulation,
    nodes: &Deployment,
    ledger: &Ledger,
    random: &mut Stream,
    has_faults: bool,
) {
    for _ in 0..tier::pick(4, 12) {
        act(simulation, nodes, ledger, random, has_faults).await;
        pass(ms([0, 300, 3_000, 12_000, 35_000][random.below(4 + usize::from(has_faults))])).await;
    }

    let settled = nodes.settle(if has_faults { MAX_SETTLE_TIME } else { MINUTE }).await;
    ledger.check_ok("each roster and its events lead to the live nodes", settled.map(drop));
    pass(15 * SECOND).await;
}

/// Performs one operation or fault. The servers always come back, because they are the contacts.
async fn act(
    simulation: &Simulation,
    nodes: &Deployment,
    ledger: &Ledger,
    random: &mut Stream,
    has_faults: bool,
) {
    let live = nodes.live();
    let number = live[random.below(live.len())];
    let may_go = number >= SERVERS && live.len() > SERVERS + 2;
    let note = |what| ledger.note(format!("{what}: {number}"));

    match random.below(if has_faults { 12 } else { 6 }) {
        0 => {
            note("a node is added");
            nodes.add().await;
            _ = nodes.node(nodes.len() - 1).wait_until(MINUTE, |view| view.members.len() > 1).await;
        }
        1 => {
            note("graceful restart");
            simulation.restart_in_order(id(number)).await;
        }
        2 if may_go => {
            note("graceful shutdown");
            simulation.stop(id(number)).await;
        }
        3 if may_go && nodes.manager().can_leave() => {
            note("leave");
            nodes.leave(number).await;
        }
        6 => {
            note("crash");
            [Simulation::crash, Simulation::kill][random.below(2)](simulation, id(number));
            if !may_go || random.one_in(2) {
                pass(SECOND * random.below(15) as u32).await;
                simulation.restart(id(number));
                pass(SECOND).await;
            }
        }
        7 => {
            note("pause");
            nodes.pause(number, SECOND * random.below(30) as u32).await;
        }
        8 | 9 => {
            let share = [2, 5][random.below(2)];
            let side = Vec::from_iter(live.into_iter().filter(|_| random.one_in(share)));
            ledger.note(format!("partition of {side:?}, and new tags: {number}"));
            nodes.change_tags(number);
            nodes.partition(&side, SECOND * random.below(50) as u32).await;
        }
        10 => {
            note("outage");
            nodes.partition(&[number], SECOND * (7 + random.below(8) as u32)).await;
        }
        11 if may_go => {
            let lost =
                Vec::from_iter(live.into_iter().skip(SERVERS + 2).filter(|_| random.one_in(2)));
            ledger.note(format!("mass loss: {lost:?}"));
            match random.below(3) {
                0 => lost.iter().for_each(|it| simulation.crash(id(*it))),
                1 => lost.iter().for_each(|it| simulation.kill(id(*it))),
                _ => _ = join_all(lost.iter().map(|it| simulation.stop(id(*it)))).await,
            }
        }
        _ => {
            note("new tags");
            nodes.change_tags(number);
        }
    }
}
