//! The dead holder of a cluster name neither ends nor blocks a living one.

use std::error::Error;

use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::client::GlobalName;
use partisan_proto::{Duration, ExitReason, ProcessId};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::process::Process;
use partisan_tokio::{GroupError, Node};

use super::overlays::Overlay;
use super::pass;

const OVERLAYS: [Overlay; 3] = [Overlay::Mesh, Overlay::HyParView, Overlay::ClientServer];
const SECOND: Duration = Duration::from_secs(1);
const NAME: &str = "leader";

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// Runs a test on all nodes, and on two of them. The overlay stays connected without the first.
fn sweep(test: impl AsyncFn(&Simulation, &[Node], &Node, &Node) -> Outcome + Sync) {
    for overlay in OVERLAYS {
        Sweep::new(tier::seeds(0..3)).once().run(async |simulation: Simulation| -> Outcome {
            let (all, nodes) = overlay.nodes(&simulation.driver()).await?;
            for node in &all {
                node.groups().await?;
            }
            pass(5 * SECOND).await;
            test(&simulation, &all, &nodes[1], &nodes[0]).await
        });
    }
}

async fn idle(node: &Node) -> Outcome<ProcessId> {
    Ok(node.spawn(|mut process: Process| async move { _ = process.receive().await }).await?)
}

#[test]
fn on_tokio_a_late_record_evicts_a_holder_only_if_its_own_process_still_has_the_name() {
    for has_exited in [true, false] {
        sweep(async |simulation, all, one, other| {
            let [winner, loser] = if one.id() < other.id() { [one, other] } else { [other, one] };
            for node in all.iter().filter(|node| node.id() != winner.id()) {
                simulation.network().cut_one_way(winner.id(), node.id());
            }
            let first = idle(winner).await?;
            winner.register_in_cluster(NAME, first).await?;
            pass(SECOND / 20).await;
            if has_exited {
                winner.exit(first, ExitReason::Kill).await?;
            }
            pass(SECOND / 20).await;
            let second = idle(loser).await?;
            loser.register_in_cluster(NAME, second).await?;
            simulation.network().heal();

            pass(3 * SECOND).await;
            assert_eq!(loser.processes().contains(&second), has_exited);
            for node in all {
                let holder = if has_exited { second } else { first };
                assert_eq!(node.whereis_in_cluster(NAME).await?, Some(holder));
            }
            Ok(())
        });
    }
}

#[test]
fn on_tokio_a_standby_gets_the_name_at_its_first_retry() {
    for is_crash in [true, false] {
        sweep(async |simulation, _, home, spare| {
            let holder = idle(home).await?;
            let standby = idle(spare).await?;
            home.register_in_cluster(NAME, holder).await?;
            pass(SECOND).await;

            assert_eq!(
                spare.register_in_cluster(NAME, standby).await,
                Err(GroupError::Taken(holder))
            );
            let mut monitor = spare.monitor(holder).await?;
            pass(SECOND).await;
            match is_crash {
                true => simulation.network().kill(home.id()),
                false => home.exit(holder, ExitReason::Kill).await?,
            }

            monitor.down().await;
            Ok(spare.register_in_cluster(NAME, standby).await?)
        });
    }
}

#[test]
fn on_tokio_a_holder_that_was_only_unreachable_keeps_its_name() {
    sweep(async |simulation, _, home, spare| {
        let holder = idle(home).await?;
        home.register_in_cluster(NAME, holder).await?;
        let mut monitor = spare.monitor(holder).await?;
        pass(SECOND).await;
        simulation.network().reset(home.id(), spare.id());
        monitor.down().await;

        let registered = spare.register_in_cluster(NAME, idle(spare).await?);
        let registered = tokio::time::timeout(3 * SECOND, registered).await?;
        assert_eq!(registered, Err(GroupError::Taken(holder)));
        Ok(())
    });
}

#[test]
fn on_endpoints_a_standby_gets_the_name_at_its_first_retry() {
    for overlay in OVERLAYS {
        let (mut network, [spare, home, _]) = overlay.endpoints();
        let name = GlobalName::new(NAME).unwrap();
        let now = network.now();
        let holder = network[home].attach(now, SpawnOptions::default()).unwrap();
        let standby = network[spare].attach(now, SpawnOptions::default()).unwrap();
        network[home].request(now, name.register(holder));
        network[spare].request(now, name.whereis());
        network[spare].act(now, standby, |cx| cx.monitor(holder)).unwrap();
        network.run_for(10 * SECOND);

        let now = network.now();
        network[home].end(now, holder, ExitReason::Killed);
        while network[spare].receive(standby).is_none() {
            network.run_for(Duration::from_millis(1));
        }
        let now = network.now();
        let retry = network[spare].request(now, name.register(standby));
        network.run_for(SECOND);
        assert_eq!(network[spare].take_outcome(&retry), Some(Ok(())), "{overlay:?}");
    }
}
