//! How the calls to a pool are shared among its members.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use partisan_proto::Contact;
use partisan_proto::endpoint::Network;
use partisan_proto::processes::behaviour::AsyncServerProcess;
use partisan_proto::processes::client;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::calls::RequestError;
use partisan_tokio::prelude::*;
use partisan_tokio::{AnyMember, ProcessId};
use tokio::time::{Instant, timeout};

use crate::support::managers::{MANAGERS, Manager};
use crate::support::{HOUR, MINUTE, Outcome, SECOND, cluster, count_bytes, id, ms, name, pass};

const GROUP: &str = "workers";

/// Takes this long for each job, and replies with its identifier.
#[derive(Debug)]
struct Worker(Duration);

impl Protocol for Worker {
    type Call = String;
    type Reply = ProcessId;
    type Cast = Never;
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, _: String, cx: &AsyncContext) -> ProcessId {
        cx.sleep(self.0).await;
        cx.me()
    }
}

async fn add_workers(node: &Node, count: usize, work: Duration) -> Outcome<Vec<ProcessId>> {
    let mut workers = Vec::new();
    for _ in 0..count {
        let worker = node.start_async_server(Worker(work)).await?.process();
        workers.push(worker.ok_or("a started server has an identifier")?);
        node.group(GROUP).await?.join(workers[workers.len() - 1]).await?;
    }
    Ok(workers)
}

/// Opens the pool, and waits until the node knows all members.
async fn open(node: &Node) -> Outcome<AnyMember<Worker>> {
    let pool = node.group(GROUP).await?.any();
    pass(3 * SECOND).await;
    Ok(pool)
}

async fn call(pool: &AnyMember<Worker>) -> Result<ProcessId, RequestError> {
    pool.call(&String::new()).await
}

/// Begins one call per `interval`, whether or not the earlier ones have ended.
async fn call_steadily(
    pool: &AnyMember<Worker>,
    count: u32,
    interval: Duration,
) -> Vec<Result<ProcessId, RequestError>> {
    join_all((0..count).map(async |number| {
        pass(interval * number).await;
        call(pool).await
    }))
    .await
}

fn count_failures<T, E>(outcomes: &[Result<T, E>]) -> usize {
    outcomes.iter().filter(|outcome| outcome.is_err()).count()
}

fn sweep() -> Sweep {
    Sweep::new(0..tier::pick(1, 10))
}

/// Starts five services. All but the first two have one worker, and any can be restarted.
async fn start_services(simulation: &Simulation, manager: Manager, is_hidden: bool) {
    for number in 0..5 {
        simulation.start(name(number).as_str(), move |settings| async move {
            let toml = manager.settings(number, false);
            let lines = toml.lines().filter(|line| is_hidden || !line.starts_with("advertise"));
            let toml = Vec::from_iter(lines).join("\n");
            let toml = format!("config.calls.refuse_queued_at_shutdown = true\n{toml}");
            let service = Service::start(ServiceOptions::from(settings).toml(toml)).await?;
            service.node().group(GROUP).await?;
            add_workers(service.node(), usize::from(number >= 2), ms(10)).await?;
            service.run().await;
            Outcome::Ok(())
        });
    }
    pass(10 * SECOND).await;
}

#[test]
fn balanced_calls_avoid_a_worker_that_hangs() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        add_workers(cluster.node(1), 4, ms(3)).await?;
        add_workers(cluster.node(1), 1, HOUR).await?;
        let pool = open(cluster.node(0)).await?.balanced();

        // One call fails for each timeout of 5 s, and the 30 s after it.
        let failures = count_failures(&call_steadily(&pool, 500, ms(200)).await);
        assert_eq!(failures, 3);
        Ok(())
    });
}

#[test]
fn a_slow_worker_does_not_set_the_pace_of_a_balanced_batch() {
    sweep().once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        add_workers(cluster.node(1), 6, ms(40)).await?;
        add_workers(cluster.node(1), 1, ms(240)).await?;
        open(cluster.node(0)).await?;

        // Taking turns needs 48 s. Each caller has a handle of its own.
        let began = Instant::now();
        try_join_all((0..14).map(async |_| {
            let pool = cluster.node(0).group(GROUP).await?.any().balanced();
            for _ in 0..100 {
                call(&pool).await?;
            }
            Outcome::Ok(())
        }))
        .await?;
        assert!(began.elapsed() < 18 * SECOND, "{:?}", began.elapsed());
        Ok(())
    });
}

#[test]
fn a_balanced_burst_lands_on_several_nodes() {
    sweep().once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 4).await?;
        for node in &cluster.nodes()[1..] {
            add_workers(node, 12, ms(1)).await?;
        }
        let pool = open(cluster.node(0)).await?.balanced();

        let mut on_one_node = 0;
        for _ in 0..40 {
            let workers = try_join_all((0..9).map(|_| call(&pool))).await?;
            on_one_node += usize::from(workers.iter().all(|it| it.node == workers[0].node));
        }
        assert!(on_one_node <= 2, "{on_one_node}");
        Ok(())
    });
}

#[test]
fn an_overloaded_pool_does_not_multiply_balanced_requests() {
    const CALLS: u32 = 800;
    sweep().once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 3).await?;
        for node in &cluster.nodes()[1..] {
            add_workers(node, 20, 2 * SECOND).await?;
        }
        let pool = open(cluster.node(0)).await?.balanced();

        // The calls arrive at 2.5 times the pool's capacity.
        let bytes = count_bytes(simulation.network());
        let request = "a".repeat(4_000);
        let outcomes = join_all((0..CALLS).map(async |number| {
            pass(ms(20) * number).await;
            pool.call(&request).await
        }))
        .await;
        let refusals = outcomes.iter().filter(|it| it.as_ref().is_err_and(|it| !it.may_have_run()));
        assert!(refusals.count() > 100);
        assert!(bytes.load(Relaxed) < 3 * CALLS as usize * request.len(), "{bytes:?}");
        Ok(())
    });
}

#[test]
fn a_member_that_fails_at_once_gets_at_most_about_twice_its_share() {
    sweep().once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        add_workers(cluster.node(1), 9, ms(100)).await?;
        // The caller cannot tell a quick error in a reply from a quick success.
        let broken = add_workers(cluster.node(1), 1, Duration::ZERO).await?[0];
        let pool = open(cluster.node(0)).await?.balanced();

        let outcomes = call_steadily(&pool, 600, ms(10)).await;
        let share = outcomes.iter().filter(|it| **it == Ok(broken)).count();
        assert!(share <= 150, "{share} of 600, and a tenth is its own");
        Ok(())
    });
}

#[test]
fn a_balanced_call_counts_until_it_is_dropped() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 1).await?;
        let workers = add_workers(cluster.node(0), 2, SECOND).await?;
        let pool = open(cluster.node(0)).await?.balanced().with_timeout(MINUTE);

        let mut winners = BTreeSet::new();
        for _ in 0..20 {
            assert!(timeout(ms(1), call(&pool)).await.is_err());
            let (first, second) = tokio::try_join!(call(&pool), call(&pool))?;
            assert_ne!(first, second);
            winners.insert(first);
        }
        assert!(winners.iter().eq(&workers), "a tie may go to either");
        Ok(())
    });
}

#[test]
fn balanced_calls_of_an_endpoint_avoid_a_worker_that_hangs() -> Outcome {
    let mut network = Network::default();
    let group = client::Group::new(GROUP)?;
    let [caller, host] = [network.start(|_| {})?, network.start(|_| {})?];
    let now = network.now();
    network[host].join(now, Contact::at(Network::address(caller)))?;
    for work in [ms(3), ms(3), HOUR] {
        let server = AsyncServerProcess::of_async(Worker(work));
        let worker = network[host].spawn(now, server, Default::default())?;
        network[host].request(now, group.join(worker));
    }

    let requests = Vec::from_iter((0..60).map(|_| {
        network.run_for(SECOND);
        let now = network.now();
        network[caller].request(now, group.any::<Worker>().balanced().call(&String::new()))
    }));
    network.run_for(5 * SECOND);
    let outcomes = requests.iter().map(|request| network[caller].take_outcome(request).unwrap());
    assert_eq!(count_failures(&Vec::from_iter(outcomes)), 2);
    Ok(())
}

#[test]
fn restarting_one_node_at_a_time_fails_no_balanced_call() {
    Sweep::new(0..tier::pick(1, 20)).once().run(async |simulation: Simulation| -> Outcome {
        _ = simulation.network().clone().latency(ms(20), ms(25));
        let manager = MANAGERS[simulation.seed() as usize % MANAGERS.len()];
        start_services(&simulation, manager, true).await;
        let caller = simulation.network().node(id(0)).ok_or("the caller runs")?;
        let pool = open(&caller).await?.balanced().with_timeout(10 * SECOND);

        let (outcomes, ()) = tokio::join!(call_steadily(&pool, 400, ms(20)), async {
            for number in 2..5 {
                pass(SECOND).await;
                simulation.restart_in_order(id(number)).await;
            }
        });
        let failures = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
        assert_eq!(failures, [], "{manager:?}");
        Ok(())
    });
}

#[test]
fn callers_on_different_nodes_begin_with_different_workers() {
    sweep().once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 7).await?;
        add_workers(cluster.node(0), 40, ms(1)).await?;
        let pools = try_join_all(cluster.nodes()[1..].iter().map(open)).await?;

        let workers = BTreeSet::from_iter(try_join_all(pools.iter().map(call)).await?);
        assert!(workers.len() >= 5, "{workers:?}");
        Ok(())
    });
}

#[test]
fn callers_that_have_one_worker_each_never_choose_the_same_one() {
    sweep().once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 5).await?;
        try_join_all(cluster.nodes().iter().map(|node| add_workers(node, 1, ms(1)))).await?;
        let pools = try_join_all(cluster.nodes().iter().map(open)).await?;
        let pools = Vec::from_iter(pools.iter().map(AnyMember::spread));

        for _ in 0..6 {
            let workers = BTreeSet::from_iter(try_join_all(pools.iter().map(call)).await?);
            assert_eq!(workers.len(), 5);
        }
        Ok(())
    });
}

#[test]
fn calls_turn_to_idle_nodes_while_the_local_workers_are_overloaded() {
    sweep().once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        for node in cluster.nodes() {
            add_workers(node, 48, ms(600)).await?;
        }
        let pool = open(cluster.node(0)).await?.with_timeout(3 * SECOND);

        // The calls arrive at 1.5 times the capacity of the local workers.
        let outcomes = call_steadily(&pool, 2_000, Duration::from_micros(8_333)).await;
        let failures = count_failures(&outcomes[1_200..]);
        assert!(failures <= 40, "{failures} of 800");
        Ok(())
    });
}

#[test]
fn a_client_of_a_star_avoids_another_client_whose_session_has_ended() {
    sweep().once().run(async |simulation: Simulation| -> Outcome {
        start_services(&simulation, Manager::Star, false).await;
        let caller = simulation.network().node(id(2)).ok_or("the caller runs")?;
        let pool = open(&caller).await?.spread().with_timeout(12 * SECOND);
        assert_eq!(count_failures(&call_steadily(&pool, 3, SECOND).await), 0);

        simulation.kill(id(4));
        pass(ms(200)).await;
        let began = Instant::now();
        for pool in [pool.clone(), pool.balanced()] {
            assert_eq!(count_failures(&call_steadily(&pool, 12, ms(20)).await), 0);
        }
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        assert_eq!(caller.group(GROUP).await?.count().await?, 3, "the victim is still listed");
        Ok(())
    });
}

#[test]
fn a_client_of_a_star_gets_its_share_again_after_a_reset() {
    sweep().once().run(async |simulation: Simulation| -> Outcome {
        start_services(&simulation, Manager::Star, false).await;
        let caller = simulation.network().node(id(2)).ok_or("the caller runs")?;
        let pool = open(&caller).await?.spread().with_timeout(12 * SECOND);
        assert_eq!(count_failures(&call_steadily(&pool, 3, SECOND).await), 0);

        simulation.network().reset(id(2), id(4));
        pass(7 * SECOND).await;
        let workers = try_join_all((0..3).map(|_| call(&pool))).await?;
        assert!(workers.iter().any(|worker| worker.node == id(4)), "{workers:?}");
        Ok(())
    });
}

#[test]
fn the_first_picks_of_new_handles_take_turns() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let workers = add_workers(cluster.node(1), 4, ms(1)).await?;
        let pool = open(cluster.node(0)).await?;

        let mut handles = Vec::new();
        for worker in &workers {
            let handle = cluster.node(0).group(GROUP).await?;
            assert_eq!(handle.pick().await?, Some(*worker));
            handles.push(handle);
            call(&pool).await?;
        }
        for (handle, next) in handles.iter().zip(workers.iter().cycle().skip(1)) {
            assert_eq!(handle.pick().await?, Some(*next));
        }
        Ok(())
    });
}
