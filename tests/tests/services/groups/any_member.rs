//! Calls to any member of a group, on tokio and in an endpoint.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use partisan_proto::endpoint::Network;
use partisan_proto::internals::types::planted::Bug;
use partisan_proto::processes::behaviour::AsyncServerProcess;
use partisan_proto::processes::client::{self, ServiceError};
use partisan_proto::types::{CallError, Failure};
use partisan_proto::{CommandError, Contact, ExitReason, ProcessId, ProcessName};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::behaviour::{AsyncContext, interface};
use partisan_tokio::calls::RequestError;
use partisan_tokio::{AnyMember, Node, Settings};
use tokio::time::Instant;

use crate::support::managers::{MANAGERS, Manager, SERVERS};
use crate::support::{Outcome, SECOND, cluster, contact, ms, name, pass};

const GROUP: &str = "workers";

#[interface]
trait Worker {
    /// Returns the worker's number.
    async fn run(&self, job: u64, cx: &AsyncContext) -> usize;
}

/// How often each job has begun.
type Runs = Arc<Mutex<BTreeMap<u64, u32>>>;

#[derive(Debug, Default)]
struct Recorder {
    number: usize,
    runs: Runs,
}

#[interface]
impl Worker for Recorder {
    async fn run(&self, job: u64, cx: &AsyncContext) -> usize {
        *self.runs.lock().unwrap().entry(job).or_default() += 1;
        cx.sleep(ms(20)).await;
        self.number
    }
}

/// An earlier version of the interface.
#[interface(name = "Worker")]
trait OldWorker {
    async fn rest(&self);
}

#[derive(Debug)]
struct Veteran;

#[interface]
impl OldWorker for Veteran {
    async fn rest(&self) {}
}

async fn add_worker(node: &Node, number: usize, runs: &Runs) -> Outcome<ProcessId> {
    let server = node.start_async_server(Recorder { number, runs: runs.clone() }).await?;
    let worker = server.process().ok_or("a started server has an identifier")?;
    node.group(GROUP).await?.join(worker).await?;
    Ok(worker)
}

async fn pool(node: &Node) -> Outcome<AnyMember<WorkerProtocol>> {
    Ok(node.group(GROUP).await?.any())
}

fn no_member() -> CallError {
    CallError::NotSent(CommandError::NoMember(ProcessName::new(GROUP).unwrap()))
}

/// Starts five plain nodes at a latency of 50 ms. The last one only calls, and the others have a worker.
async fn start(simulation: &Simulation, manager: Manager, runs: &Runs) -> Outcome<Vec<Node>> {
    _ = simulation.network().clone().latency(ms(50), ms(50));
    let table = match manager {
        Manager::Mesh => "pluggable",
        Manager::HyParView => "hyparview",
        Manager::Scamp => "pluggable.strategy.scamp-v2",
        Manager::Star => "client-server",
        Manager::Static => "static",
    };
    let mut nodes = Vec::new();
    for number in 0..5 {
        let tag = if number < SERVERS { "server" } else { "client" };
        let toml = format!(
            "name = '{}'\nlisten = ['0.0.0.0:9000']\ntags = ['{tag}']
            config.on_demand.enabled = true\n[config.manager.{table}]",
            name(number)
        );
        let node = Node::start(Settings::from_toml(&toml)?.driver(simulation.driver())).await?;
        for server in 0..number.min(SERVERS) {
            node.join(contact(server)).await?;
        }
        if number < 4 {
            add_worker(&node, number, runs).await?;
        }
        nodes.push(node);
    }
    Ok(nodes)
}

/// Calls from the first moment on, while a worker stops, a link is reset and a node is killed.
async fn calls_under_faults(simulation: Simulation, is_balanced: bool) -> Outcome {
    let seed = simulation.seed() as usize;
    let manager = MANAGERS[seed % MANAGERS.len()];
    let runs = Runs::default();
    let nodes = start(&simulation, manager, &runs).await?;
    let pool = pool(&nodes[4]).await?.with_timeout(20 * SECOND);
    let pool = if is_balanced { pool.balanced() } else { pool.spread() };

    let calls = join_all((0..120).map(async |job| {
        pass(ms(job * 50)).await;
        (job, pool.client().run(job).await)
    }));
    let faults = async {
        pass(2 * SECOND + ms(seed as u64 * 7 % 100)).await;
        let workers = nodes[2].group(GROUP).await?.processes().await?;
        nodes[2].server::<WorkerProtocol>(workers[0]).stop(ExitReason::Normal, None).await?;
        pass(SECOND).await;
        (0..SERVERS).for_each(|it| simulation.network().reset(nodes[4].id(), nodes[it].id()));
        pass(2 * SECOND).await;
        simulation.network().kill(nodes[3].id());
        Outcome::Ok(())
    };
    let (outcomes, faults) = tokio::join!(calls, faults);
    faults?;
    pass(SECOND).await;

    let runs = runs.lock().unwrap();
    for (job, outcome) in &outcomes {
        let allowed = match outcome {
            Ok(_) => 1..=1,
            Err(error) if error.may_have_run() => 0..=1,
            Err(_) => 0..=0,
        };
        let count = runs.get(job).copied().unwrap_or(0);
        if !allowed.contains(&count) {
            return Err(format!("{manager:?}: job {job} ran {count} times: {outcome:?}").into());
        }
    }

    // Only the calls that a fault has met in flight may fail.
    let failed = Vec::from_iter(outcomes.iter().filter(|(_, outcome)| outcome.is_err()));
    let is_near_fault = |job: &u64| [40, 60, 100].iter().any(|at| job.abs_diff(*at) <= 5);
    assert!(failed.iter().all(|(job, _)| is_near_fault(job)), "{manager:?}: {failed:?}");
    Ok(())
}

#[test]
fn no_call_runs_twice_or_denies_that_it_has_run_under_any_overlay() {
    for is_balanced in [false, true] {
        let test = async |simulation| calls_under_faults(simulation, is_balanced).await;
        Sweep::new(0..tier::pick(2, 60)).once().run(test);
    }
}

#[test]
fn the_sweep_finds_a_planted_bug_where_a_call_moves_on_after_a_lost_connection() {
    let with_bug = async |simulation| {
        let _planted = Bug::RetriesAfterLostConnection.plant_until_dropped();
        calls_under_faults(simulation, false).await
    };
    let found = Sweep::new(0..10).once().first_failure(with_bug).expect("a seed shows the bug");
    assert!(found.explanation.contains("ran 2 times"), "{found}");
}

#[test]
fn new_handles_take_turns_and_calls_and_picks_avoid_a_lost_node() {
    Sweep::new(0..tier::pick(1, 10)).run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 4).await?;
        let runs = Runs::default();
        for number in 0..3 {
            add_worker(cluster.node(number), number, &runs).await?;
        }
        pass(SECOND).await;

        let load = async |node: usize, is_spread: bool| -> Outcome<[u32; 3]> {
            let mut load = [0; 3];
            for job in 0..6 {
                let pool = pool(cluster.node(node)).await?;
                let pool = if is_spread { pool.spread() } else { pool };
                load[pool.client().with_timeout(ms(200)).run(job).await?] += 1;
            }
            Ok(load)
        };
        assert_eq!(load(0, false).await?, [6, 0, 0]);
        assert_eq!(load(0, true).await?, [2, 2, 2]);
        assert_eq!(load(3, false).await?, [2, 2, 2]);

        let victim = cluster.node(1).id();
        simulation.network().kill(victim);
        cluster.node(3).wait_until(SECOND, |view| !view.is_connected(victim)).await?;
        let group = cluster.node(3).group(GROUP).await?;
        for _ in 0..6 {
            assert_ne!(group.pick().await?.ok_or("the group has members")?.node, victim);
        }
        assert_eq!(load(3, false).await?, [3, 0, 3]);
        assert_eq!(group.count().await?, 3, "the victim is still listed");
        Ok(())
    });
}

#[test]
fn a_call_to_an_empty_group_waits_for_a_member_its_timeout_or_a_shutdown() {
    Sweep::new(0..1).run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let pool = pool(cluster.node(0)).await?;
        let began = Instant::now();
        for outcome in join_all((0..50).map(|job| pool.client().run(job))).await {
            assert_eq!(outcome, Err(no_member().into()));
        }
        assert!((5 * SECOND..5 * SECOND + ms(200)).contains(&began.elapsed()));

        let runs = Runs::default();
        let (outcome, worker) = tokio::join!(pool.client().run(50), async {
            pass(2 * SECOND).await;
            add_worker(cluster.node(1), 1, &runs).await
        });
        assert_eq!((outcome, worker?.node), (Ok(1), cluster.node(1).id()));
        assert_eq!(*runs.lock().unwrap(), [(50, 1)].into(), "the calls that have failed never run");

        let nobody = cluster.node(0).group("nobody").await?.any::<WorkerProtocol>();
        let began = Instant::now();
        let (outcome, ()) = tokio::join!(nobody.client().run(51), async {
            pass(ms(10)).await;
            cluster.node(0).shutdown().await;
        });
        assert!(!outcome.clone().unwrap_err().may_have_run(), "{outcome:?}");
        assert!(began.elapsed() < SECOND);
        Ok(())
    });
}

#[test]
fn a_member_with_another_version_of_the_interface_is_skipped() {
    Sweep::new(0..1).run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let node = cluster.node(0);
        let veteran = node.start_async_server(Veteran).await?.process().ok_or("no identifier")?;
        node.group(GROUP).await?.join(veteran).await?;
        let pool = pool(node).await?;
        let reason = "`Worker` has no method `run`";
        assert_eq!(pool.client().run(0).await, Err(RequestError::Incompatible(reason.into())));

        add_worker(cluster.node(1), 1, &Runs::default()).await?;
        pass(SECOND).await;
        assert_eq!(pool.client().run(1).await, Ok(1));
        Ok(())
    });
}

#[test]
fn an_endpoint_waits_takes_turns_and_fails_over_within_one_timeout() -> Outcome {
    let mut network = Network::default();
    let group = client::Group::new(GROUP)?;
    for number in 0..3 {
        network.start(|_| {})?;
        let now = network.now();
        if number > 0 {
            network[number].join(now, Contact::at(Network::address(0)))?;
        }
    }
    let pool = group.any::<WorkerProtocol>().with_timeout(2 * SECOND);
    let call = |network: &mut Network, span: Duration| {
        let now = network.now();
        let request = network[0].request(now, pool.client().run(0));
        network.run_for(span);
        request
    };
    let too_early = call(&mut network, 2 * SECOND);
    assert_eq!(network[0].take_outcome(&too_early), Some(Err(no_member().into())));

    let early = call(&mut network, SECOND);
    let now = network.now();
    let [first, second] = [1, 2].map(|number| {
        let server = AsyncServerProcess::of_async(Recorder { number, ..Recorder::default() });
        let worker = network[number].spawn(now, server, Default::default()).unwrap();
        network[number].request(now, group.join(worker));
        worker
    });
    network.run_for(SECOND);
    assert!(matches!(network[0].take_outcome(&early), Some(Ok(1 | 2))));

    let two_calls = |network: &mut Network| {
        let requests = [Duration::ZERO, ms(100)].map(|span| call(network, span));
        requests.map(|request| network[0].take_outcome(&request).unwrap())
    };
    let outcomes = two_calls(&mut network);
    assert!(outcomes.contains(&Ok(1)) && outcomes.contains(&Ok(2)), "{outcomes:?}");

    // The caller's node has not learned of these exits yet.
    let now = network.now();
    network[1].end(now, first, ExitReason::Normal);
    assert_eq!(two_calls(&mut network), [Ok(2), Ok(2)]);
    network.run_for(SECOND);
    let now = network.now();
    network[2].end(now, second, ExitReason::Normal);
    let last = call(&mut network, Duration::ZERO);
    let error = ServiceError::Call(CallError::Failed(Failure::NoProcess));
    assert_eq!(network[0].take_outcome(&last), Some(Err(error)));
    Ok(())
}

#[test]
fn the_group_server_forgets_calls_that_have_timed_out_in_empty_groups() -> Outcome {
    let mut network = Network::default();
    network.start(|_| {})?;
    for job in 0..100 {
        let now = network.now();
        let pool = client::Group::new(&job.to_string())?.any::<WorkerProtocol>();
        network[0].request(now, pool.client().with_timeout(ms(50)).run(job));
        network.run_for(ms(10));
    }

    // Five calls wait at a time, and a cleanup is due when their number has doubled.
    let state = String::from_iter(network[0].host().actors().map(|(_, it)| format!("{it:?}")));
    assert!((4..=10).contains(&state.matches("Choice {").count()), "{state}");
    Ok(())
}
