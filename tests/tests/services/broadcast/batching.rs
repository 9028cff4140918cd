//! Fast senders, whose broadcasts travel in batches: each message still arrives once on every node.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use partisan_proto::config::{Compression, HyParViewConfig};
use partisan_proto::messaging::interposition::{Kind, Passing, Side, Verdict};
use partisan_proto::types::read_whole;
use partisan_proto::{ChannelOptions, Channels};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::Node;
use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use crate::support::{
    MINUTE, Outcome, SECOND, count_bytes, join_as_tree, ms, pass, start_unjoined,
};

const SENDERS: u32 = 3;
const MESSAGES_EACH: u32 = 1_500;
const TOTAL: u32 = SENDERS * MESSAGES_EACH;

async fn start(simulation: &Simulation, nodes: usize, config: Config) -> Outcome<LocalCluster> {
    let cluster = start_unjoined(simulation, nodes, config).await?;
    join_as_tree(&cluster, nodes, SECOND).await?;
    pass(10 * SECOND).await;
    Ok(cluster)
}

/// Broadcasts the numbers below [`TOTAL`] from the first nodes, as fast as they can.
fn send_all(cluster: &LocalCluster) -> JoinSet<()> {
    let send = |sender: u32| {
        let node = cluster.node(sender as usize).clone();
        async move {
            for number in (sender..TOTAL).step_by(SENDERS as usize) {
                node.broadcast("default", &number).await.unwrap();
            }
        }
    };
    (0..SENDERS).map(send).collect()
}

/// Receives [`TOTAL`] numbers, and panics unless each arrives exactly once. A slow subscriber sleeps
/// after every hundredth.
fn receive_all(node: &Node, is_slow: bool) -> JoinHandle<()> {
    let mut broadcasts = node.broadcasts("default", Overflow::Wait).unwrap();
    tokio::spawn(async move {
        let mut numbers = Vec::new();
        while numbers.len() < TOTAL as usize {
            let Ok(Some(Broadcast::Message(message))) = timeout(MINUTE, broadcasts.recv()).await
            else {
                panic!("only {} of {TOTAL} broadcasts arrived", numbers.len());
            };
            numbers.push(message.decode::<u32>().unwrap());
            if is_slow && numbers.len() % 100 == 0 {
                pass(ms(20)).await;
            }
        }
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..TOTAL));
        assert!(timeout(10 * SECOND, broadcasts.recv()).await.is_err(), "a duplicate arrived");
    })
}

/// Counts the application's broadcasts that a node's interposer sees arriving. Panics unless it sees
/// single messages in both directions.
fn count_intercepted(node: &Node) -> Arc<AtomicU64> {
    let arrived = Arc::<AtomicU64>::default();
    let counter = Arc::clone(&arrived);
    node.interpose("singles", move |passing: &Passing<'_>| {
        if passing.kind == Kind::Broadcast {
            assert!(read_whole::<u32>(passing.payload).is_ok(), "the payload is one number");
            counter.fetch_add((passing.side == Side::Receiving).into(), Relaxed);
        }
        Verdict::Pass
    });
    arrived
}

async fn burst_under_faults(simulation: Simulation, nodes: usize, config: Config) -> Outcome {
    let cluster = start(&simulation, nodes, config).await?;
    let network = simulation.network().clone().latency(ms(1), ms(50));
    let intercepted = count_intercepted(cluster.node(3));
    let (crashing, survivors) = cluster.nodes().split_last().unwrap();
    let receivers = survivors.iter().enumerate().map(|(index, node)| receive_all(node, index == 4));
    let receivers: Vec<_> = receivers.collect();

    let senders = send_all(&cluster);
    // The first batches are in flight by now.
    pass(ms(15)).await;
    network.kill(crashing.id());
    network.reset(survivors[0].id(), survivors[1].id());
    senders.join_all().await;

    for receiver in receivers {
        receiver.await?;
    }
    assert!(intercepted.load(Relaxed) >= TOTAL.into());
    assert_eq!(cluster.node(3).counters().uninterposed, 0, "the interposer panicked");
    Ok(())
}

fn configs() -> [Config; 3] {
    let lz4 = ChannelOptions { compression: Compression::Lz4, ..ChannelOptions::default() };
    let channels = Channels::new([("default".parse().unwrap(), lz4)]).unwrap();
    [
        Config::default(),
        Config { channels, ..Config::default() },
        Config { manager: HyParViewConfig::default().into(), ..Config::default() },
    ]
}

#[test]
#[ignore = "long tier"]
fn bursts_arrive_once_despite_a_crash_a_reset_an_interposer_and_a_slow_subscriber() {
    let nodes = tier::pick(6, 40);
    for config in configs() {
        let sweep = Sweep::new(tier::pick_with_nightly(0..1, 0..1, 0..20)).once();
        sweep.run(|simulation| burst_under_faults(simulation, nodes, config.clone()));
    }
}

#[test]
fn the_messages_of_a_burst_share_a_header() {
    const NODES: usize = 3;
    const SINGLE_HEADER: usize = 40;
    const TRAILER: usize = 6;
    Sweep::new(0..1).run(|simulation| async move {
        let cluster = start(&simulation, NODES, Config::default()).await?;
        let receivers = Vec::from_iter(cluster.nodes().iter().map(|node| receive_all(node, false)));
        let bytes = count_bytes(simulation.network());

        send_all(&cluster).join_all().await;
        for receiver in receivers {
            receiver.await?;
        }

        let per_copy = bytes.load(Relaxed) / (TOTAL as usize * (NODES - 1));
        assert!(per_copy - TRAILER < SINGLE_HEADER / 2, "{per_copy} bytes for each copy");
        Outcome::Ok(())
    });
}
