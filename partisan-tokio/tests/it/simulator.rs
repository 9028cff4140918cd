//! Real nodes in a simulated network, in virtual time.

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_tokio::process::{Input, Process};
use partisan_tokio::settings::{Config, DriverConfig};
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{CallOptions, Node, NodeEvent, SendOptions};
use tokio::time::Instant;

use crate::support::pass;

const MINUTE: Duration = Duration::from_secs(60);

async fn cluster(network: &SimulatedNetwork, nodes: usize, config: Config) -> LocalCluster {
    let driver = DriverConfig { network: Some(network.clone()), ..DriverConfig::default() };
    LocalCluster::builder(nodes).config(config).driver(driver).start().await.unwrap()
}

/// Records a node's notifications with timestamps.
fn follow(node: &Node, began: Instant) -> tokio::task::JoinHandle<Vec<String>> {
    let name = node.name();
    let mut events = node.events();
    tokio::spawn(async move {
        let mut seen = Vec::new();
        while let Some(event) = events.next().await {
            if let NodeEvent::Notification(what) = event {
                seen.push(format!("{:?} {name}: {what}", began.elapsed()));
            }
        }
        seen
    })
}

/// Runs eight nodes through partitions and restarts. Returns the network's fingerprint and a trace.
async fn run_scenario(seed: u64) -> (u64, Vec<String>) {
    let network = SimulatedNetwork::new(seed);
    let manager = ManagerConfig::from(HyParViewConfig::default());
    let mut cluster = cluster(&network, 8, Config { manager, ..Config::default() }).await;
    let began = Instant::now();
    let mut watched: Vec<_> = cluster.nodes().iter().map(|node| follow(node, began)).collect();
    for number in 1..8 {
        cluster.node(number).join(cluster.contact(0)).await.unwrap();
    }

    for round in 0..8 {
        let one = cluster.node(round % 8);
        let other = cluster.node((round * 3 + 1) % 8);
        network.cut(one.id(), other.id());
        pass(Duration::from_secs(12)).await;
        let _ = one.broadcast("default", &round).await;
        let _ = one.send(&other.name(), &round, &SendOptions::default().relay()).await;
        network.heal();
        if round % 4 == 3 {
            cluster.kill(round % 8).await;
            cluster.restart(round % 8).await.unwrap();
            let again = cluster.node(round % 8);
            watched.push(follow(again, began));
            again.join(cluster.contact((round + 1) % 8)).await.unwrap();
        }
        pass(Duration::from_secs(8)).await;
    }

    cluster.shutdown().await;
    let mut all = Vec::new();
    for seen in watched {
        all.extend(seen.await.unwrap());
    }
    (network.fingerprint(), all)
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn a_simulated_cluster_run_is_deterministic() {
    let (first, events) = run_scenario(1).await;
    let (again, same) = run_scenario(1).await;

    assert!(events.len() > 50);
    let differ = events.iter().zip(&same).find(|(one, other)| one != other);
    assert_eq!(differ, None);
    assert_eq!((first, events.len()), (again, same.len()));
    assert_ne!(run_scenario(2).await.0, first);
}

#[tokio::test(start_paused = true)]
async fn what_a_node_sends_does_not_depend_on_earlier_runs() {
    /// Delegates a call to another node, which replies. Returns the network's fingerprint.
    async fn passed_on(seed: u64) -> u64 {
        let network = SimulatedNetwork::new(seed);
        let cluster = cluster(&network, 2, Config::default()).await;
        cluster.join_all(MINUTE).await.unwrap();
        let (here, there) = (cluster.node(0), cluster.node(1));
        let answering = there.clone();
        let back = there.spawn(async move |mut process: Process| {
            while let Some(Input::Message(message)) = process.receive().await {
                let answer = Ok(Bytes::from_static(b"\x07"));
                answering.reply(message.decode().unwrap(), answer).await.unwrap();
            }
        });
        let back = back.await.unwrap();
        let front = here.spawn(async move |mut process: Process| {
            while let Some(Input::Request(request)) = process.receive().await {
                process.send(back, &request.reply_to).await.unwrap();
            }
        });
        let front = front.await.unwrap();

        assert_eq!(here.call::<_, u8>(front, &(), MINUTE).await, Ok(7));
        network.fingerprint()
    }

    assert_eq!(passed_on(1).await, passed_on(1).await);
}

#[tokio::test(start_paused = true)]
async fn a_short_partition_loses_no_messages_and_a_long_one_is_detected() {
    let network = SimulatedNetwork::new(3);
    let cluster = cluster(&network, 2, Config::default()).await;
    cluster.join_all(MINUTE).await.unwrap();
    let (here, there) = (cluster.node(0), cluster.node(1));
    let mut inbox = there.inbox().unwrap();

    for number in 0..1_000 {
        if number == 500 {
            network.cut(here.id(), there.id());
        }
        here.send(&there.name(), &number, &SendOptions::default()).await.unwrap();
    }
    pass(Duration::from_secs(2)).await;
    network.heal();

    for number in 0..1_000 {
        assert_eq!(inbox.recv().await.unwrap().decode::<i32>().unwrap(), number);
    }

    // This partition lasts until failure detection ends the session.
    network.cut(here.id(), there.id());
    here.wait_until(MINUTE, |view| !view.is_connected(there.id())).await.unwrap();
    network.heal();
    here.wait_until(MINUTE, |view| view.is_connected(there.id())).await.unwrap();

    network.reset(here.id(), there.id());
    here.wait_until(MINUTE, |view| !view.is_connected(there.id())).await.unwrap();
    here.wait_until(MINUTE, |view| view.is_connected(there.id())).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn a_race_between_two_callers_depends_on_the_seed_alone() {
    /// Two nodes read a counter and write it back. Returns whether they raced and lost an update.
    async fn lost(seed: u64) -> bool {
        let network = SimulatedNetwork::new(seed);
        let cluster = cluster(&network, 3, Config::default()).await;
        cluster.join_all(MINUTE).await.unwrap();
        let value = std::sync::Arc::new(std::sync::Mutex::new(0_u32));
        let read = value.clone();
        let write = value.clone();
        let bank = cluster.node(0);
        bank.register_function("read", move |()| {
            let value = *read.lock().unwrap();
            async move { Ok::<_, ()>(value) }
        })
        .unwrap();
        bank.register_function("write", move |new: u32| {
            *write.lock().unwrap() = new;
            async { Ok::<_, ()>(()) }
        })
        .unwrap();

        let add = async |node: &Node, after: u64| {
            pass(Duration::from_millis(after)).await;
            let options = CallOptions::default();
            let value: u32 = node.rpc(bank.id(), "read", &(), options).await.unwrap();
            let _: () = node.rpc(bank.id(), "write", &(value + 1), options).await.unwrap();
        };
        tokio::join!(add(cluster.node(1), 0), add(cluster.node(2), 9));
        let value = *value.lock().unwrap();
        value == 1
    }

    let mut outcomes = Vec::new();
    for seed in 0..20 {
        outcomes.push(lost(seed).await);
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false), "{outcomes:?}");

    for (seed, outcome) in outcomes.iter().enumerate() {
        assert_eq!(lost(seed as u64).await, *outcome, "seed {seed}");
    }
}
