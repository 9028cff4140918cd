//! The roster during and after outages.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use partisan_proto::Config;
use partisan_proto::config::{HyParViewConfig, ManagerConfig, StaticConfig};
use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::membership::RosterEvent;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{Node, Settings};
use tokio::time::{Instant, timeout};

use super::deployment::{Deployment, MAX_DELAY};
use super::{run, with_roster};
use crate::ledger;
use crate::support::managers::{MANAGERS, Manager, SERVERS};
use crate::support::{
    MINUTE, Outcome, SECOND, count_bytes, id, join_as_tree, ms, name, pass, range, set_clock_back,
    start_unjoined,
};

#[test]
#[ignore = "long tier"]
fn a_node_whose_link_flaps_fails_nobody_else() {
    run(async |simulation| {
        let nodes = Deployment::start(&simulation, Manager::HyParView, 30, |_| true).await;
        pass(20 * SECOND).await;
        for seconds in [12, 9, 12, 10, 12, 30, 12, 8, 12, 12] {
            nodes.partition(&[29], seconds * SECOND).await;
            pass(15 * SECOND).await;
        }
        let mut departures = nodes.take_departures();
        departures.retain(|(observer, subject, _)| *observer != 29 && *subject != 29);
        assert_eq!(departures, []);
    });
}

#[test]
#[ignore = "long tier"]
fn the_rosters_are_soon_right_after_most_nodes_stop_at_once() {
    for latency in [ms(1), ms(150)] {
        run(async |simulation| {
            _ = simulation.network().clone().latency(latency, latency);
            let nodes = Deployment::start(&simulation, Manager::HyParView, 30, |_| true).await;
            pass(20 * SECOND).await;
            join_all((6..30).map(|it| simulation.stop(id(it)))).await;
            nodes.settle(MAX_DELAY).await.unwrap();
        });
    }
}

/// A join makes nodes drop neighbors that cannot hear of it. A new node can also reach both sides, and then
/// links fail while the overlay stays connected.
#[test]
#[ignore = "long tier"]
fn short_partitions_during_joins_fail_no_healthy_node() {
    let seeds = range("PARTISAN_SIM_SEEDS", 22..tier::pick_with_nightly(23, 26, 122));
    ledger::sweep(Sweep::new(seeds), async |simulation: Simulation, ledger| {
        let mut random = Stream::new(simulation.seed(), Label::Bootstrap, 0);
        let manager = if random.one_in(4) { Manager::Scamp } else { Manager::HyParView };
        let latency = ms([1, 1, 40][random.below(3)]);
        _ = simulation.network().clone().latency(latency, latency * 5 / 4);
        let nodes = Deployment::start(&simulation, manager, 16 + random.below(12), |_| true).await;

        let faults = async {
            pass(MAX_DELAY).await;
            for _ in 0..4 {
                let share = [2, 5, 15][random.below(3)];
                let side = Vec::from_iter((0..nodes.len()).filter(|_| random.one_in(share)));
                let span = ms(7_000 + random.below(8_000) as u64);
                let restarted = random.one_in(2).then(|| random.below(nodes.len()));
                ledger
                    .note(format!("{manager:?}: {side:?} for {span:?}, restart of {restarted:?}"));

                tokio::join!(nodes.partition(&side, span), async {
                    pass(ms(100)).await;
                    match restarted {
                        Some(number) => _ = simulation.restart_in_order(id(number)).await,
                        None => nodes.add().await,
                    }
                });
                pass(12 * SECOND).await;
            }
        };
        tokio::select! {
            biased;
            () = nodes.watch(&ledger) => {}
            () = faults => {}
        }
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_crash_just_after_a_partition_heals_is_soon_noticed() {
    for manager in [Manager::HyParView, Manager::Scamp] {
        run(async |simulation| {
            let nodes = Deployment::start(&simulation, manager, 20, |_| true).await;
            pass(20 * SECOND).await;
            nodes.partition(&Vec::from_iter((0..20).step_by(2)), MAX_DELAY).await;
            nodes.settle(5 * MINUTE).await.unwrap();

            simulation.kill(id(7));
            nodes.settle(4 * SECOND).await.unwrap();
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_roll_call_fails_no_live_node_on_slow_or_full_links() {
    for (latency, is_loaded) in [(150, false), (1, true)] {
        run(async |simulation| {
            _ = simulation.network().clone().latency(ms(latency), ms(latency));
            let nodes = Deployment::start(&simulation, Manager::HyParView, 16, |_| true).await;
            pass(20 * SECOND).await;
            nodes.take_departures();

            let load = (0..14).filter(|_| is_loaded).map(async |it| {
                simulation.flood(id(it), &nodes.node(it).peers(), 50_000, MAX_DELAY).await;
            });
            tokio::join!(join_all(load), async {
                pass(5 * SECOND).await;
                (14..16).for_each(|it| simulation.kill(id(it)));
                pass(MAX_DELAY).await;
            });
            let mut departures = nodes.take_departures();
            departures.retain(|(_, subject, _)| *subject < 14);
            assert_eq!(departures, [], "{latency} ms");
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_server_fails_no_client_that_it_reaches_only_through_a_full_link() {
    run(async |simulation| {
        simulation.network().cut(id(0), id(3));
        let nodes = Deployment::start(&simulation, Manager::Star, 4, |_| true).await;
        nodes.settle(MINUTE).await.unwrap();
        pass(20 * SECOND).await;

        // The only path that remains is 0, 2, 1, 3.
        simulation.network().cut(id(0), id(1));
        simulation.flood(id(2), &[id(1)], 50_000, MINUTE).await;
        assert!(!nodes.take_departures_at(0).contains(&(3, "failed")));
    });
}

#[test]
#[ignore = "long tier"]
fn departures_cost_a_client_little_if_its_servers_run_no_directory() {
    run(async |simulation| {
        let bytes = count_bytes(simulation.network());
        let _nodes = Deployment::start(&simulation, Manager::Star, 60, |it| it >= SERVERS).await;
        pass(MINUTE).await;

        let cost_of = async |clients: Range<usize>| {
            bytes.store(0, Relaxed);
            tokio::join!(join_all(clients.map(|it| simulation.stop(id(it)))), pass(MAX_DELAY));
            bytes.load(Relaxed) / 60
        };
        let (one, two) = (cost_of(59..60).await, cost_of(57..59).await);
        assert!(two < one + 1_000, "{one} bytes for one departure, {two} for two");
    });
}

#[test]
fn an_isolated_node_lists_only_itself_but_keeps_its_directory() {
    run(async |simulation| {
        let nodes = Deployment::start(&simulation, Manager::Star, 4, |_| true).await;
        let member = nodes.node(2).attach(SpawnOptions::default()).await.unwrap();
        nodes.node(2).group("room").await.unwrap().join(member.id()).await.unwrap();
        pass(5 * SECOND).await;

        nodes.partition(&[3], MAX_DELAY).await;
        assert_eq!(nodes.node(3).roster().await.unwrap().len(), 1);
        let room = nodes.node(3).group("room").await.unwrap();
        assert_eq!(room.processes().await.unwrap(), [member.id()]);
        nodes.settle(MINUTE).await.unwrap();
        assert_eq!(nodes.take_departures_at(2), [(3, "failed")]);
    });
}

#[test]
fn a_new_node_hears_nothing_of_those_that_have_departed() {
    for manager in MANAGERS.into_iter().take(tier::pick(1, MANAGERS.len())) {
        run(async |simulation| {
            let nodes = Deployment::start(&simulation, manager, 6, |_| true).await;
            pass(5 * SECOND).await;
            simulation.stop(id(3)).await;
            (4..6).for_each(|it| simulation.kill(id(it)));
            pass(15 * SECOND).await;

            nodes.add().await;
            pass(5 * SECOND).await;
            nodes.settle(MINUTE).await.unwrap();
            assert_eq!(nodes.take_departures_at(6), [], "{manager:?}");
        });
    }
}

#[test]
fn a_node_that_restarts_with_a_corrected_clock_sees_nobody_leave() {
    run(async |simulation| {
        let config = Config { manager: HyParViewConfig::default().into(), ..with_roster() };
        let cluster = start_unjoined(&simulation, 2, config.clone()).await.unwrap();
        let start = async |contact| {
            let settings =
                Settings::new(name(9)).config(config.clone()).driver(simulation.driver());
            let node = Node::start(settings).await.unwrap();
            node.join(cluster.contact(contact)).await.unwrap();
            pass(2 * SECOND).await;
            node
        };
        let _first_run = start(0).await;
        simulation.network().crash(id(9));
        set_clock_back(&simulation, id(9), 60 * MINUTE);

        // Only node 0 knows the earlier incarnation, and refuses the new one.
        let node = start(1).await;
        let outdated = node.instance();
        let mut events = node.roster_events().await.unwrap();
        node.join(cluster.contact(0)).await.unwrap();
        while let Ok(Some(event)) = timeout(MINUTE, events.recv()).await {
            assert!(matches!(event, RosterEvent::Joined(_)), "{event:?}");
        }
        assert!(node.instance() > outdated);
        assert_eq!(node.roster().await.unwrap().len(), 3);
    });
}

/// Prints the figures of docs/performance.md.
#[test]
#[ignore = "long tier"]
fn nightly_three_hundred_nodes_lose_one_and_then_half() {
    Sweep::new(0..1).once().deadline(60 * MINUTE).run(async |simulation| -> Outcome {
        let bytes = count_bytes(simulation.network());
        let config = Config { manager: HyParViewConfig::default().into(), ..with_roster() };
        let cluster = start_unjoined(&simulation, 300, config).await?;
        join_as_tree(&cluster, 300, ms(20)).await?;
        pass(3 * MINUTE).await;

        for count in [300, 299, 150] {
            let (kept, lost) = cluster.nodes().split_at(count);
            let began = Instant::now();
            bytes.store(0, Relaxed);
            lost.iter().for_each(|node| simulation.network().kill(node.id()));
            for node in kept {
                while node.roster().await?.len() != count && began.elapsed() < MINUTE {
                    pass(ms(100)).await;
                }
            }
            let took = began.elapsed();
            pass(MINUTE.saturating_sub(took)).await;
            let sent = bytes.load(Relaxed) / count;
            println!("{count} nodes: right after {took:?}; each sent {sent} bytes in a minute");
            assert!(took < MAX_DELAY);
        }
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn the_clients_of_a_star_keep_their_names_when_its_servers_restart_or_die() {
    run(async |simulation| {
        let nodes = Deployment::start(&simulation, Manager::Star, 8, |_| true).await;
        let holder = nodes.node(2).attach(SpawnOptions::default()).await.unwrap();
        nodes.node(2).register_in_cluster("leader", holder.id()).await.unwrap();
        pass(20 * SECOND).await;

        [1, 6, 7].into_iter().for_each(|it| simulation.kill(id(it)));
        pass(5 * SECOND).await;
        simulation.kill(id(0));
        pass(3 * SECOND).await;
        simulation.restart(id(0));
        for _ in 0..120 {
            pass(ms(500)).await;
            assert_eq!(nodes.node(3).whereis_in_cluster("leader").await, Ok(Some(holder.id())));
        }
        let mut departures = nodes.take_departures();
        departures.retain(|(_, subject, _)| (2..6).contains(subject));
        assert_eq!(departures, []);
    });
}

#[test]
#[ignore = "long tier"]
fn a_second_restart_of_a_server_fails_no_client_that_is_still_in_backoff() {
    run(async |simulation| {
        let nodes = Deployment::start(&simulation, Manager::Star, 24, |_| true).await;
        pass(30 * SECOND).await;
        join_all([0, 1].map(|server| simulation.stop(id(server)))).await;
        pass(90 * SECOND).await;

        [0, 1].into_iter().for_each(|server| simulation.restart(id(server)));
        pass(2 * SECOND).await;
        simulation.stop(id(1)).await;
        simulation.restart(id(1));
        nodes.take_departures();
        pass(MINUTE).await;

        let mut departures = nodes.take_departures();
        departures.retain(|(_, subject, _)| *subject >= SERVERS);
        assert_eq!(departures, []);
    });
}

/// The roll call that follows the departures must fail nobody. The test ends after that, because a chain of this
/// length later fails healthy nodes anyway: see "Keep a static or custom overlay within ten hops" in
/// docs/membership.md.
#[test]
#[ignore = "long tier"]
fn two_departures_from_a_long_chain_fail_no_other_node_within_a_minute() {
    const LEN: usize = 36;
    Sweep::new(0..3).once().run(async |simulation: Simulation| -> Outcome {
        let latency = ms([150, 240, 350][simulation.seed() as usize]);
        _ = simulation.network().clone().latency(latency, latency + ms(4));
        let config =
            Config { manager: ManagerConfig::Static(StaticConfig::default()), ..with_roster() };
        let cluster = start_unjoined(&simulation, LEN, config).await?;
        for number in 1..LEN {
            cluster.node(number).join(cluster.contact(number - 1)).await?;
        }
        pass(MINUTE).await;

        let (staying, leaving) = cluster.nodes().split_at(LEN - 2);
        for node in leaving.iter().rev() {
            node.shutdown().await;
            pass(2 * SECOND).await;
        }
        for _ in 0..120 {
            pass(ms(500)).await;
            for node in staying {
                assert!(node.roster().await?.len() >= staying.len());
            }
        }
        Ok(())
    });
}
