//! Service faults: pauses, graceful shutdowns, clock jumps, bulk data and stalled receivers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use partisan_sim::services::{ServiceFault, Simulation, Sweep};
use partisan_tokio::membership::{CloseReason, Notification};
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{
    Contact, Node, NodeEvent, NodeId, NodeName, ProcessName, SendOptions, Settings,
};

use crate::support::{MINUTE, Outcome, SECOND, cluster, pass, set_clock_back};

async fn count(ticks: Arc<AtomicU32>) {
    loop {
        pass(SECOND / 10).await;
        ticks.fetch_add(1, Relaxed);
    }
}

/// Starts four counters: in an application task, a named process, an unnamed process and a
/// function.
async fn counters(simulation: &Simulation, node: &Node) -> Outcome<[Arc<AtomicU32>; 4]> {
    let all: [Arc<AtomicU32>; 4] = Default::default();
    let [task, named, unnamed, function] = all.clone();
    tokio::spawn(simulation.network().pausable(node.id(), count(task)));
    let name = SpawnOptions::default().name(ProcessName::new("named")?);
    for (options, ticks) in [(name, named), (SpawnOptions::default(), unnamed)] {
        node.spawn_with(options, async |process| (count(ticks).await, drop(process)).0).await?;
    }
    node.register_function("count", move |()| {
        let counting = count(function.clone());
        async {
            counting.await;
            Ok::<_, ()>(())
        }
    })?;
    node.rpc_cast(node.id(), "count", &(), MINUTE).await?;
    Ok(all)
}

/// Returns which of the counters advance during the next second.
async fn running(counters: &[Arc<AtomicU32>; 4]) -> [bool; 4] {
    counters.iter().for_each(|ticks| ticks.store(0, Relaxed));
    pass(SECOND).await;
    counters.each_ref().map(|ticks| ticks.load(Relaxed) > 0)
}

#[test]
fn a_pause_freezes_a_whole_node_or_only_its_receivers() {
    Sweep::new(0..1).run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await?;
        let network = simulation.network();
        let (node, peer) = (cluster.node(0), cluster.node(1));
        let counters = counters(&simulation, node).await?;
        assert_eq!(running(&counters).await, [true; 4]);

        node.groups().await?;
        network.pause_receivers(node.id());
        assert_eq!(node.groups().await, Ok(Vec::new()), "the servers of the node go on");
        // Only the application task and the named process count as receivers.
        assert_eq!(running(&counters).await, [false, false, true, true]);
        network.resume_receivers(node.id());

        network.pause(node.id());
        assert_eq!(running(&counters).await, [false; 4]);
        peer.wait_until(MINUTE, |view| !view.is_connected(node.id())).await?;
        network.resume(node.id());
        assert_eq!(running(&counters).await, [true; 4]);
        peer.wait_until(MINUTE, |view| view.is_connected(node.id())).await?;

        // A paused node can still be killed.
        network.pause(node.id());
        network.kill(node.id());
        node.stopped().await;
        Outcome::Ok(())
    });
}

async fn member(settings: Settings) -> Outcome {
    let node = Node::start(Settings { state_dir: None, ..settings }).await?;
    node.discover(vec![Contact::at("one:9000".parse()?), Contact::at("two:9000".parse()?)])
        .detach();
    node.stopped().await;
    Ok(())
}

async fn machines(simulation: &Simulation) -> [NodeId; 2] {
    let names = ["a@one", "b@two"];
    names.iter().for_each(|name| simulation.start(name, member));
    pass(2 * SECOND).await;
    names.map(|name| NodeName::new(name).unwrap().id())
}

#[test]
fn a_graceful_shutdown_notifies_peers_and_a_rolling_restart_replaces_every_node() {
    Sweep::new(0..1).run(async |simulation: Simulation| {
        let [a, b] = machines(&simulation).await;
        let node = |id| simulation.network().node(id).ok_or("the node is down");
        let mut events = node(a)?.events();

        simulation.stop(b).await;
        assert!(!simulation.is_running(b) && node(b).is_err());
        while let Some(event) = events.next().await {
            if let NodeEvent::Notification(Notification::NodeDown { reason, .. }) = event {
                assert_eq!(reason, CloseReason::Stopped);
                break;
            }
        }

        simulation.restart(b);
        pass(2 * SECOND).await;
        let before = [node(a)?.instance(), node(b)?.instance()];
        simulation.restart_in_turn().await;
        for old in before {
            assert!(node(old.node)?.instance().incarnation > old.incarnation);
            assert_eq!(node(old.node)?.ready().await, Ok(()));
        }
        Ok::<_, &str>(())
    });
}

#[test]
fn a_node_without_state_takes_its_incarnation_from_the_wall_clock() {
    Sweep::new(0..1).run(async |simulation: Simulation| {
        let [a, b] = machines(&simulation).await;
        let network = simulation.network();
        let before = network.node(a).ok_or("down")?.instance().incarnation;

        set_clock_back(&simulation, a, MINUTE);
        simulation.stop(a).await;
        simulation.stop(b).await;
        simulation.restart(a);
        pass(SECOND).await;

        assert_eq!(network.wall_clock(a) + MINUTE, network.wall_clock(b));
        assert!(network.node(a).ok_or("down")?.instance().incarnation < before);
        Ok::<_, &str>(())
    });
}

#[test]
fn bulk_data_delays_the_default_channel_while_it_lasts() {
    Sweep::new(0..1).run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await?;
        let node = cluster.node(0);
        let to = [cluster.node(1).id()];
        let mut inbox = cluster.node(1).inbox()?;

        let mut delay = async |after| {
            pass(after).await;
            let sent = simulation.elapsed();
            node.send(to[0], &(), &SendOptions::default()).await?;
            inbox.recv().await;
            Outcome::Ok(simulation.elapsed() - sent)
        };

        let (during, ()) =
            tokio::join!(delay(SECOND), simulation.flood(node.id(), &to, 256_000, 5 * SECOND));
        assert!(during? > 2 * SECOND);
        assert!(delay(5 * SECOND).await? < SECOND / 10);
        Outcome::Ok(())
    });
}

#[test]
fn a_failure_is_shrunk_to_the_service_fault_that_causes_it() {
    let stays_up = async |simulation: Simulation| {
        let [a, _] = machines(&simulation).await;
        let node = simulation.network().node(a).ok_or("the node is down")?;
        let classes = [ServiceFault::Pause, ServiceFault::Stop, ServiceFault::ClockJump];
        simulation.trouble_with(10 * SECOND, &[], &classes).await;
        assert!(simulation.is_running(a), "every fault is healed");
        node.joins().await.map(drop).map_err(|_| "the node has stopped")
    };

    let found = Sweep::new(0..100).first_failure(stays_up).unwrap();
    assert_eq!(
        (&found.explanation[..], found.faults.len()),
        ("the node has stopped", 1),
        "{found}"
    );
    assert!(found.faults[0].contains("a@one stops in order"), "{found}");
}

/// Node 0 broadcasts once per second. No other fault class lasts long enough to lose a broadcast.
#[test]
#[ignore = "long tier"]
fn an_absence_outlasts_the_caches_of_broadcasts() {
    Sweep::new(0..3).run(async |simulation: Simulation| -> Outcome {
        let mut config = partisan_tokio::settings::Config::default();
        config.broadcast.cache.age = 25 * SECOND;
        let cluster = crate::support::cluster_with(&simulation, 2, config).await?;

        let write = async {
            while cluster.node(0).broadcast("default", &()).await.is_ok() {
                pass(SECOND).await;
            }
        };
        let test = async {
            pass(SECOND).await;
            simulation.trouble_with(10 * SECOND, &[], &[ServiceFault::Absence]).await;
            pass(2 * MINUTE).await;
        };
        tokio::select! { biased; () = write => {} () = test => {} }

        assert!(cluster.node(0).is_connected(cluster.node(1).id()), "the absence has ended");
        assert!(cluster.node(1).counters().protocol.broadcast.missed > 0);
        Ok(())
    });
}

#[test]
fn scaled_faults_grow_with_the_number_of_nodes() {
    let cuts = |sweep: Sweep, nodes: usize| {
        let cuts = Arc::new(AtomicU32::new(0));
        sweep.once().run(async |simulation: Simulation| -> Outcome {
            let config = partisan_tokio::settings::Config::default();
            let _cluster = crate::support::start_unjoined(&simulation, nodes, config).await?;
            let cuts = cuts.clone();
            simulation.network().observe_nodes(move |_, _, event| {
                let is_cut = matches!(event, partisan_tokio::testing::NodeActivity::Disturbed(_));
                cuts.fetch_add(u32::from(is_cut), Relaxed);
            });
            simulation.trouble(MINUTE, &[partisan_sim::run::fault::FaultClass::Clog]).await;
            Ok(())
        });
        cuts.load(Relaxed)
    };

    let usual = cuts(Sweep::new(0..8), 3);
    assert_eq!(cuts(Sweep::new(0..8).scale_faults(), 3), usual);
    assert_eq!(cuts(Sweep::new(0..8), 15), usual);
    assert!(cuts(Sweep::new(0..8).scale_faults(), 15) > 2 * usual);
}
