//! Hosts that leave, retire or are drained, and how shards are balanced over the remaining hosts.

mod endpoints;
mod service;

use std::sync::atomic::Ordering;
use std::time::Duration;

use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_proto::processes::keyed::SHARDS;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::KeyedError;
use partisan_tokio::leases::LeaseError;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::Config;
use tokio::time::Instant;

use self::service::{KEYS, Service, kind};
use crate::support::{MINUTE, Outcome, SECOND, cluster, cluster_with, idle, pass};

fn sweep() -> Sweep {
    Sweep::new(0..tier::pick(1, 5)).once().deadline(MINUTE)
}

#[test]
#[ignore = "long tier"]
fn a_host_that_leaves_fails_no_call_and_hosts_again_after_it_rejoins() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let service = Service::start(&simulation, 4).await;
        let node = service.cluster.node(3);
        let bystander = node.spawn(idle).await?;

        for is_removal in [false, true] {
            assert!(service.keys_per_host(3, KEYS).await?.contains_key(&node.id()));
            match is_removal {
                false => service.under_load(SECOND / 2, node.leave()).await?,
                true => service.under_load(SECOND / 2, node.remove(node.id())).await?,
            }
            assert_eq!((node.members().len(), service.rooms[3].counts().servers()), (1, 0));
            service
                .under_load(SECOND / 2, node.sync_join(service.cluster.contact(0), MINUTE))
                .await?;
            pass(SECOND).await;
        }

        assert!(node.processes().contains(&bystander));
        Ok(())
    });
}

#[test]
fn a_node_that_leaves_stops_its_holders_and_releases_their_leases_immediately() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let service = Service::start(&simulation, 3).await;
        let node = service.cluster.node(2);
        let other = service.cluster.node(1);
        let plain = node.spawn(idle).await?;
        // This holder traps and ignores the exit signal.
        let stubborn = node.spawn_with(SpawnOptions::default().trap_exit(), idle).await?;
        service.leases[2].hold("plain", plain).await?;
        service.leases[2].hold("stubborn", stubborn).await?;

        let began = Instant::now();
        let heir = other.spawn(idle).await?;
        // While the node leaves, `plain` is free already, `stubborn` is still held, and the node
        // can acquire no new lease.
        let early = async {
            pass(SECOND / 10).await;
            service.leases[1].hold("plain", heir).await?;
            let late = service.leases[2].hold("late", node.spawn(idle).await?).await;
            assert_eq!(late.err(), Some(LeaseError::Unavailable));
            assert_eq!(service.leases[1].holder("stubborn").await?, Some(stubborn));
            Outcome::Ok(())
        };
        let (left, early) = tokio::join!(node.leave(), early);
        left?;
        early?;

        assert!(
            (5 * SECOND..6 * SECOND).contains(&began.elapsed()),
            "the grace period of processes"
        );
        service.leases[1].hold("stubborn", heir).await?;
        assert!(!node.processes().contains(&plain) && !node.processes().contains(&stubborn));
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_host_that_retires_fails_no_call_and_is_removed_from_the_membership() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let service = Service::start(&simulation, 5).await;
        let [_, _, both, one, other] = service.cluster.nodes() else { unreachable!() };

        let retire = async { tokio::try_join!(one.retire(), other.retire()) };
        service.under_load(SECOND / 2, retire).await?;

        // This node shuts down without waiting for its `leave` to complete.
        let (left, ()) = service
            .under_load(SECOND / 2, async { tokio::join!(both.leave(), both.shutdown()) })
            .await;
        left?;

        assert!(one.retire().await.is_err());
        Ok(service.cluster.await_members(&[0, 1], SECOND).await?)
    });
}

#[test]
fn no_manager_keeps_a_node_that_has_retired() {
    for manager in [ManagerConfig::default(), HyParViewConfig::default().into()] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let config = Config { manager: manager.clone(), ..Config::default() };
            let cluster = cluster_with(&simulation, 3, config).await?;
            cluster.node(2).retire().await?;
            Ok(cluster.await_members(&[0, 1], SECOND).await?)
        });
    }
}

#[test]
fn no_process_of_the_application_can_take_the_name_of_a_router() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let options = SpawnOptions::default().name(kind().router_name().clone());
        let error = cluster.node(1).spawn_with(options, idle).await.unwrap_err();
        assert!(error.to_string().contains("reserved"), "{error}");

        cluster.node(1).retire().await?;
        Ok(cluster.await_members(&[0], SECOND).await?)
    });
}

#[test]
#[ignore = "long tier"]
fn leaving_and_retiring_fail_no_call_at_450_ms_of_latency() {
    let delay = Duration::from_millis(450);
    sweep().deadline(3 * MINUTE).run(async |simulation: Simulation| -> Outcome {
        _ = simulation.network().clone().latency(delay, delay);
        let service = Service::start(&simulation, 4).await;
        service.under_load(15 * SECOND, service.cluster.node(3).leave()).await?;
        Ok(service.under_load(15 * SECOND, service.cluster.node(2).retire()).await?)
    });
}

#[test]
fn a_drained_host_runs_no_servers_until_undrained_but_can_still_call() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let service = Service::start(&simulation, 3).await;
        let kind = kind();
        let [operator, other, host] = service.cluster.nodes() else { unreachable!() };
        let before = service.keys_per_host(0, KEYS).await?;

        assert!(service.under_load(SECOND / 2, operator.drain(host.id(), &kind, MINUTE)).await?);
        assert_eq!(service.keys_per_host(2, KEYS).await?, [(other.id(), KEYS)].into());
        let overview = operator.overview_on(host.id(), SECOND).await?;
        let details = overview.keyed[0].details.unwrap();
        assert!(details.is_drained && details.moves > 0 && overview.keyed[0].shards.is_empty());

        // With both hosts drained, no key has a host.
        assert!(other.drain(other.id(), &kind, MINUTE).await?);
        assert_eq!(service.keys_per_host(0, 1).await, Err(KeyedError::NoHost));
        other.undrain(other.id(), &kind, SECOND).await?;
        service.under_load(SECOND / 2, operator.undrain(host.id(), &kind, SECOND)).await?;
        assert_eq!(service.keys_per_host(0, KEYS).await?, before);
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn no_host_has_more_than_one_shard_above_its_fair_share() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let service = Service::start(&simulation, 8).await;
        service.keys_per_host(0, 2_000).await?;
        let shards = service.rooms.iter().map(|rooms| rooms.counts().shards());
        // The keys start nearly all shards. Node 0 only calls, so there are seven hosts.
        assert!(shards.clone().sum::<usize>() > SHARDS - 3);
        assert!(shards.max() <= Some(SHARDS.div_ceil(7) + 1));
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn nodes_that_see_different_hosts_serve_all_keys_and_move_no_shard_back_and_forth() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let service = Service::start(&simulation, 7).await;
        let id = |number| service.cluster.node(number).id();

        for (one, other) in [(1, 2), (1, 3), (4, 5)] {
            simulation.network().cut(id(one), id(other));
        }
        pass(15 * SECOND).await;

        let first = service.keys_per_host(0, 300).await?;
        let starts = service.starts.load(Ordering::Relaxed);
        for from in [6, 0, 6] {
            pass(2 * SECOND).await;
            assert_eq!(service.keys_per_host(from, 300).await?, first);
        }
        // Each of the 300 servers has started exactly once.
        assert_eq!((starts, service.starts.load(Ordering::Relaxed)), (300, 300));
        Ok(())
    });
}
