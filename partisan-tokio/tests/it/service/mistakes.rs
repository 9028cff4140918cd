//! How misconfigured voters and an overloaded key appear to an operator.

use futures_util::FutureExt;
use futures_util::future::join_all;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
use partisan_tokio::{Keyed, KeyedOptions, Node};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Starts a service, and waits out the startup period in which its node cannot vote.
async fn run(network: &SimulatedNetwork, host: &str, leases: &str) -> Node {
    let join = if host == "a" { "" } else { "join = ['a:9000']" };
    let settings = format!("{join}\n[leases]\nlength = '1s'\n{leases}");
    let options = simulated(network, &format!("n@{host}")).toml(settings);
    let service = Service::start(options).await.unwrap();
    let node = service.node().clone();
    tokio::spawn(service.run());
    wait(&node, SECOND * 3).await;
    node
}

async fn wait(node: &Node, duration: Duration) {
    _ = node.wait_until(duration, |_| false).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_are_not_ready_during_a_voter_change_until_all_added_voters_exist() {
    let network = SimulatedNetwork::new(1);
    let change = "voters = ['n@a', 'n@b', 'n@c']\nprevious_voters = ['n@a']";
    let old = run(&network, "a", change).await;
    let added = run(&network, "b", change).await;
    assert_eq!(added.ready().await, Ok(()), "added voters can start one at a time");

    let misspelled = run(&network, "cc", change).await;
    for node in [&old, &misspelled] {
        let error = node.ready().await.unwrap_err().to_string();
        assert!(error.contains("waits for the voters [n@c]"), "{error}");
    }

    let last = run(&network, "c", change).await;
    assert_eq!(old.ready().await, Ok(()));

    last.abort().await;
    wait(&old, SECOND * 20).await;
    assert_eq!(old.ready().await, Ok(()), "an outage is not a misconfiguration");
}

#[tokio::test(start_paused = true)]
async fn the_first_node_of_a_cluster_is_ready_unless_its_voters_look_mistyped() {
    let first = run(&SimulatedNetwork::new(1), "a", "voters = ['n@a', 'n@b', 'n@c']").await;
    assert_eq!(first.ready().await, Ok(()));
    let unmet: partisan_tokio::NodeName = "n@c".parse().unwrap();
    assert_eq!(first.name_of(unmet.id()), Some(unmet));

    for voter in ["n@a,n@b,n@c", "\"n@a\"", "n", "n@a.example"] {
        let node = run(&SimulatedNetwork::new(1), "a", &format!("voters = ['{voter}']")).await;
        assert!(node.ready().await.unwrap_err().to_string().contains(&format!("`{voter}`")));
    }
}

#[derive(Debug)]
struct Worker;

impl Protocol for Worker {
    type Call = Duration;
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, work: Duration, cx: &AsyncContext) {
        cx.sleep(work).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_call_to_an_overloaded_key_is_counted_once_and_fails_no_probe() {
    let service = Service::start(alone().toml("leases.single_node = true")).await.unwrap();
    let options = KeyedOptions::new("jobs").unwrap();
    let jobs = Keyed::start(service.leases().unwrap(), options, |_| Worker).await.unwrap();
    let node = service.node().clone();
    tokio::spawn(service.run());

    let load = join_all((0..100).map(async |number| {
        wait(&node, SECOND * number / 10).await;
        jobs.call("slow", &SECOND).await
    }));
    let (outcomes, ()) = tokio::join!(load, async {
        wait(&node, SECOND * 3).await;
        let concerns = node.overview().await.concerns().concat();
        assert!(concerns.contains("jobs: slow keys: slow ("), "{concerns}");
        wait(&node, SECOND * 5).await;
        assert_eq!(
            [node.live().await, node.ready().await, node.health().await],
            [Ok(()), Ok(()), Ok(())]
        );
    });
    jobs.call(&"x".repeat(100_000), &SECOND).await.unwrap_err();
    assert_eq!(jobs.call("dropped", &Duration::ZERO).now_or_never(), None);

    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count() as u64;
    let overview = node.overview().await;
    let calls = overview.keyed[0].calls.as_ref().unwrap();
    assert!(failed > 50);
    // The extra failure is the overlong key, and the canceled call is the one to "dropped".
    assert_eq!(
        [calls.succeeded, overview.keyed[0].failed, calls.canceled],
        [100 - failed, failed + 1, 1]
    );
    assert_eq!((&*calls.slowest[0].key, calls.slowest[0].duration.as_secs()), ("slow", 1));
    let concerns = overview.concerns().concat();
    assert!(concerns.contains(&format!("slow ({failed})")) && concerns.len() < 1_000, "{concerns}");
    wait(&node, SECOND * 61).await;
    assert_eq!(node.overview().await.concerns(), [""; 0]);
}
