//! Broadcasts beside one slow party: who waits for it, what it loses, and how it and the operator are
//! told. `healthy` covers the loads under which nobody may lose anything.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::Fetched;
use partisan_proto::types::MessageId;
use partisan_proto::wire::BroadcastMessage;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::messaging::{Broadcast, BroadcastHandler, HandlerError, Overflow};
use partisan_tokio::process::{Input, Signal};
use partisan_tokio::settings::{Config, DriverConfig};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Node, Settings};
use tokio::time::Instant;

use crate::support::{MINUTE, Outcome, SECOND, cluster, ms, name, pass};

const PAYLOAD: usize = 50_000;
/// The number of payloads that a cache or a mailbox holds.
const CAPACITY: u64 = 20;
/// The node that each test slows down. Node 0 sends.
const SLOW: usize = 2;

/// What a subscriber has received, and how many losses it was told of.
#[derive(Debug, Default)]
struct Tally {
    received: AtomicU64,
    missed: AtomicU64,
}

impl Tally {
    /// The numbers of received and of missed broadcasts.
    fn read(&self) -> (u64, u64) {
        (self.received.load(Relaxed), self.missed.load(Relaxed))
    }
}

fn sweep(play: impl AsyncFn(Simulation) -> Outcome + Sync) {
    Sweep::new(tier::pick_with_nightly(0..1, 0..2, 0..20)).once().run(|it| play(it));
}

async fn start(simulation: &Simulation, change: impl FnOnce(&mut Config)) -> Outcome<LocalCluster> {
    let mut config = Config::default();
    config.broadcast.cache.bytes = CAPACITY as usize * PAYLOAD;
    config.broadcast.cache.messages = 2 * CAPACITY as usize;
    config.broadcast.handlers.insert("quiet".parse()?, Default::default());
    change(&mut config);
    let driver = DriverConfig { mailbox_bytes: CAPACITY as usize * PAYLOAD, ..simulation.driver() };
    let cluster = LocalCluster::builder(3).config(config).driver(driver).start().await?;
    cluster.join_all(MINUTE).await?;
    cluster.node(0).broadcast("quiet", "builds the tree").await?;
    pass(3 * SECOND).await;
    Ok(cluster)
}

/// Subscribes to a handler. The subscriber starts after `nap`, and needs `work` for each message.
fn subscribe(node: &Node, handler: &str, nap: Duration, work: Duration) -> Arc<Tally> {
    let mut broadcasts = node.broadcasts(handler, Overflow::Wait).unwrap();
    let tally = Arc::<Tally>::default();
    let counts = Arc::clone(&tally);
    tokio::spawn(async move {
        pass(nap).await;
        while let Some(broadcast) = broadcasts.recv().await {
            match broadcast {
                Broadcast::Message(_) => counts.received.fetch_add(1, Relaxed),
                Broadcast::Missed(count) => counts.missed.fetch_add(count, Relaxed),
            };
            pass(work).await;
        }
    });
    tally
}

fn subscribe_eagerly(node: &Node, handler: &str) -> Arc<Tally> {
    subscribe(node, handler, Duration::ZERO, Duration::ZERO)
}

/// Broadcasts in a plain loop, and returns how long that took.
async fn send(node: Node, count: u64) -> Duration {
    let began = Instant::now();
    let payload = Bytes::from(vec![7; PAYLOAD]);
    for _ in 0..count {
        node.broadcast_bytes("default", Bytes::new(), payload.clone()).await.unwrap();
    }
    began.elapsed()
}

fn throttle(simulation: &Simulation, cluster: &LocalCluster, bytes_per_second: u64) {
    for from in 0..SLOW {
        let slow = cluster.node(SLOW).id();
        simulation.network().slow(cluster.node(from).id(), slow, Some(bytes_per_second));
    }
}

async fn assert_metric_names(node: &Node, metric: &str, named: &Node) {
    let series = format!("{metric}{{node=\"{}\",peer=\"{}\"}} 1", node.name(), named.name());
    let text = node.metrics_text().await;
    assert!(text.contains(&series), "no {series} in {text}");
}

#[test]
#[ignore = "long tier"]
fn a_slow_subscriber_paces_the_sender_and_is_named() {
    sweep(async |simulation| {
        let cluster = start(&simulation, |_| {}).await?;
        let slow = subscribe(cluster.node(SLOW), "default", Duration::ZERO, SECOND);

        let sender = tokio::spawn(send(cluster.node(0).clone(), 150));
        pass(10 * SECOND).await;
        assert_metric_names(cluster.node(0), "broadcasts_held_back_by", cluster.node(SLOW)).await;

        assert!(sender.await? > 40 * SECOND);
        pass(2 * MINUTE).await;
        assert_eq!(slow.read(), (150, 0));
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_stalled_subscriber_is_skipped_keeps_what_caches_hold_and_is_told_the_rest() {
    for (stall_timeout, count) in [(5 * SECOND, 300), (Duration::ZERO, 300), (SECOND, 2 * CAPACITY)]
    {
        sweep(async |simulation| {
            let cluster =
                start(&simulation, |it| it.broadcast.stall_timeout = stall_timeout).await?;
            let fast = subscribe_eagerly(cluster.node(1), "default");
            let stalled = subscribe(cluster.node(SLOW), "default", MINUTE, Duration::ZERO);

            let took = send(cluster.node(0).clone(), count).await;
            assert!(took < stall_timeout + 2 * SECOND, "{took:?}");

            pass(MINUTE).await;
            let (received, missed) = stalled.read();
            assert!(received >= 2 * CAPACITY && received + missed == count, "{received} {missed}");
            assert_eq!(fast.read(), (count, 0));
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_link_is_waited_for_only_above_the_minimum_rate() {
    const COUNT: u64 = 300;
    let default = Config::default().broadcast.min_link_rate;
    let cases = [(default, 300_000, true), (default, 100_000, false), (0, 100_000, true)];
    for (min_link_rate, rate, is_waited_for) in cases.into_iter().chain([(1 << 40, 300_000, false)])
    {
        sweep(async |simulation| {
            let cluster =
                start(&simulation, |it| it.broadcast.min_link_rate = min_link_rate).await?;
            let [fast, slow] =
                [1, SLOW].map(|node| subscribe_eagerly(cluster.node(node), "default"));
            throttle(&simulation, &cluster, rate);

            let took = send(cluster.node(0).clone(), COUNT).await;
            assert_eq!(took > 10 * SECOND, is_waited_for, "{took:?} at {rate}");
            if !is_waited_for {
                let metric = "broadcast_receiver_skipped";
                assert_metric_names(cluster.node(0), metric, cluster.node(SLOW)).await;
            }

            pass(2 * MINUTE).await;
            let (received, missed) = slow.read();
            assert_eq!(missed == 0, is_waited_for, "at {rate}");
            // `Missed` is an upper bound: a message that was in flight may arrive after its report.
            assert!(
                (COUNT..COUNT + CAPACITY).contains(&(received + missed)),
                "{received} {missed}"
            );
            assert_eq!(fast.read(), (COUNT, 0));
            Ok(())
        });
    }
}

#[test]
fn a_suspended_node_is_told_of_its_loss_within_ten_seconds() {
    // The second pause outlasts the sessions.
    for pause in [4 * SECOND, 30 * SECOND] {
        sweep(async |simulation| {
            let cluster = start(&simulation, |_| {}).await?;
            let [loud, quiet] =
                ["default", "quiet"].map(|it| subscribe_eagerly(cluster.node(SLOW), it));
            let process = cluster.node(SLOW).attach(Default::default()).await?;
            process.subscribe("default").await?;
            let of_process = count_inputs(process, Duration::ZERO);

            simulation.network().pause(cluster.node(SLOW).id());
            let took = send(cluster.node(0).clone(), 200).await;
            pass(pause - took).await;
            simulation.network().resume(cluster.node(SLOW).id());
            // It first has to notice that its sessions have ended.
            pass(ms(500)).await;
            while cluster.node(SLOW).neighbors().is_empty() {
                pass(ms(100)).await;
            }
            pass(10 * SECOND).await;

            for (received, missed) in [loud.read(), of_process.read()] {
                assert!(missed > 0 && received + missed == 200, "{received} {missed}");
            }
            assert_eq!(quiet.read(), (0, 0));
            Ok(())
        });
    }
}

/// The node has learned long timeouts, and its neighbors have evicted much of what it has requested.
#[test]
#[ignore = "long tier"]
fn a_node_whose_slow_links_recover_is_told_of_its_loss_within_ten_seconds() {
    const COUNT: u64 = 200_000;
    Sweep::new(tier::pick_with_nightly(0..1, 19..22, 0..40)).once().run(async |simulation| {
        let cluster = cluster(&simulation, 4).await?;
        let network = simulation.network().clone().latency(ms(54), ms(60));
        for (from, to) in (0..4).flat_map(|from| (0..4).map(move |to| (from, to))) {
            let rate = if to == SLOW { 50_000 } else { 1_000_000 };
            network.slow(cluster.node(from).id(), cluster.node(to).id(), Some(rate));
        }
        let slow = subscribe_eagerly(cluster.node(SLOW), "default");

        for _ in 0..COUNT {
            cluster.node(0).broadcast_bytes("default", Bytes::new(), vec![7; 100].into()).await?;
        }
        pass(10 * SECOND).await;

        network.heal();
        pass(10 * SECOND).await;
        let (received, missed) = slow.read();
        assert!(missed > 0 && received + missed >= COUNT, "{received} {missed}");
        Outcome::Ok(())
    });
}

/// Its neighbors deny far more than `max_gaps` messages of one request.
#[test]
#[ignore = "long tier"]
fn a_node_with_a_small_frame_limit_and_a_backlog_loses_only_the_large_messages() {
    const COUNT: u64 = 300_000;
    const LARGE_EVERY: u64 = 50;
    sweep(async |simulation| {
        let cluster = cluster(&simulation, 2).await?;
        let mut settings = Settings::new(name(9)).driver(simulation.driver());
        settings.config.connections.max_frame = 1_024;
        let small = Node::start(settings).await?;
        small.sync_join(&*cluster.node(0).spec(), MINUTE).await?;
        pass(10 * SECOND).await;

        let network = simulation.network().clone().latency(ms(54), ms(60));
        network.slow(cluster.node(0).id(), cluster.node(1).id(), Some(10_000_000));
        for node in cluster.nodes() {
            network.slow(node.id(), small.id(), Some(500_000));
        }
        let tally = subscribe_eagerly(&small, "default");

        for number in 0..COUNT {
            let payload = vec![7; if number % LARGE_EVERY == 0 { 1_100 } else { 8 }];
            cluster.node(0).broadcast_bytes("default", Bytes::new(), payload.into()).await?;
        }
        pass(2 * MINUTE).await;

        assert_eq!(tally.read(), (COUNT - COUNT / LARGE_EVERY, COUNT / LARGE_EVERY));
        Ok(())
    });
}

/// Counts the inputs of a process, which starts to read after `nap`.
fn count_inputs(mut process: partisan_tokio::process::Process, nap: Duration) -> Arc<Tally> {
    let tally = Arc::<Tally>::default();
    let counts = Arc::clone(&tally);
    tokio::spawn(async move {
        pass(nap).await;
        while let Some(input) = process.receive().await {
            match input {
                Input::Signal(Signal::BroadcastsMissed { count, .. }) => {
                    counts.missed.fetch_add(count, Relaxed)
                }
                _ => counts.received.fetch_add(1, Relaxed),
            };
        }
    });
    tally
}

#[test]
fn a_process_with_a_full_mailbox_is_told_what_it_has_missed() {
    sweep(async |simulation| {
        let cluster = start(&simulation, |_| {}).await?;
        let process = cluster.node(SLOW).attach(Default::default()).await?;
        process.subscribe("default").await?;
        let tally = count_inputs(process, 10 * SECOND);

        send(cluster.node(0).clone(), 100).await;
        pass(11 * SECOND).await;

        assert_eq!(tally.read(), (CAPACITY, 100 - CAPACITY));
        Ok(())
    });
}

/// A store whose merges never end.
struct HungStore;

impl BroadcastHandler for HungStore {
    async fn merge(&mut self, _: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        std::future::pending().await
    }

    async fn is_stale(&mut self, _: MessageId, _: Bytes) -> bool {
        false
    }

    async fn fetch(&mut self, _: MessageId, _: Bytes) -> Fetched {
        Fetched::Missing
    }
}

#[test]
fn a_hung_store_is_skipped_and_holds_about_one_cache() {
    const COUNT: u64 = 400;
    sweep(async |simulation| {
        let cluster = start(&simulation, |config| {
            let options = config.broadcast.handlers.entry("default".parse().unwrap()).or_default();
            options.store = partisan_proto::config::StoreConfig::Application;
        });
        let cluster = cluster.await?;
        let keep = |node: &Node| node.keep_broadcasts("default", HungStore).unwrap();
        let _stores = Vec::from_iter(cluster.nodes().iter().map(keep));

        assert!(send(cluster.node(0).clone(), COUNT).await < 8 * SECOND);
        pass(2 * SECOND).await;

        let held = COUNT - cluster.node(SLOW).counters().protocol.broadcast.missed;
        assert!((CAPACITY..2 * CAPACITY).contains(&held), "{held}");
        Ok(())
    });
}
