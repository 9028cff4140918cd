//! An application's store that is slow, late or failing receives every broadcast, or the node
//! reports the broadcast as missed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::Broadcast;
use partisan_proto::config::{HandlerOptions, ManagerConfig, StaticConfig, StoreConfig};
use partisan_proto::endpoint::{EndpointEvent, Network};
use partisan_proto::interface::{Fetched, Merged, Question, QuestionId, Response};
use partisan_proto::types::{HandlerId, MessageId};
use partisan_proto::wire::BroadcastMessage;
use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::messaging::{BroadcastHandler, HandlerError};
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Contact, Node};
use tokio::time::Instant;

use crate::support::{
    MILLISECOND, MINUTE, Outcome, SECOND, cluster_with, join_as_tree, partial_view, pass, range,
    start_unjoined,
};

const HANDLER: &str = "store";

#[derive(Clone, Default)]
struct Store {
    /// How long each merge takes.
    latency: Duration,
    hangs_until: Option<Instant>,
    /// How many merges of each key fail.
    failures: usize,
    /// How often each key was merged.
    merges: Arc<Mutex<BTreeMap<Bytes, usize>>>,
}

impl Store {
    fn slow(latency: Duration) -> Self {
        Self { latency, ..Self::default() }
    }

    /// The number of keys that were merged successfully.
    fn len(&self) -> usize {
        self.merges.lock().unwrap().values().filter(|merges| **merges > self.failures).count()
    }

    fn has(&self, key: &Bytes) -> bool {
        self.merges.lock().unwrap().get(key).is_some_and(|merges| *merges > self.failures)
    }

    fn merges(&self) -> usize {
        self.merges.lock().unwrap().values().sum()
    }
}

impl BroadcastHandler for Store {
    async fn merge(&mut self, message: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        if let Some(end) = self.hangs_until {
            tokio::time::sleep_until(end).await;
        }
        if !self.latency.is_zero() {
            pass(self.latency).await;
        }
        *self.merges.lock().unwrap().entry(message.key.clone()).or_default() += 1;
        if self.has(&message.key) { Ok(true) } else { Err("the disk is busy".into()) }
    }

    async fn is_stale(&mut self, _: MessageId, key: Bytes) -> bool {
        self.has(&key)
    }

    async fn fetch(&mut self, _: MessageId, key: Bytes) -> Fetched {
        if self.has(&key) { Fetched::Found(key) } else { Fetched::Missing }
    }
}

fn config(max_questions: usize) -> Config {
    let mut config = Config::default();
    let options = HandlerOptions { store: StoreConfig::Application, ..HandlerOptions::default() };
    config.broadcast.handlers.insert(HANDLER.parse().unwrap(), options);
    config.broadcast.max_questions = max_questions;
    config
}

/// A sender may run ahead of a store by its cache and one MiB. Here that is 20 of the returned payload.
fn small_window() -> (Config, Bytes) {
    let payload = Bytes::from(vec![7; 64 << 10]);
    let mut config = config(16);
    config.broadcast.cache.messages = 4;
    config.broadcast.cache.bytes = 4 * payload.len();
    (config, payload)
}

/// Starts three nodes in a line, so that the first reaches the third only through the second.
async fn line(simulation: &Simulation, mut config: Config) -> Outcome<LocalCluster> {
    config.manager = ManagerConfig::Static(StaticConfig::default());
    let cluster = start_unjoined(simulation, 3, config).await?;
    for end in [0, 2] {
        cluster.node(end).join(cluster.contact(1)).await?;
    }
    pass(5 * SECOND).await;
    Ok(cluster)
}

/// Broadcasts `count` keys, one in each `interval`.
async fn write(node: &Node, count: usize, interval: Duration) -> Outcome {
    for number in 0..count {
        let key = Bytes::from(number.to_string());
        node.broadcast_bytes(HANDLER, key.clone(), key).await?;
        if !interval.is_zero() {
            pass(interval).await;
        }
    }
    Ok(())
}

fn missed(node: &Node) -> usize {
    node.counters().protocol.broadcast.missed as usize
}

fn sweep() -> Sweep {
    Sweep::new(0..tier::pick(1, 3)).once()
}

/// The seed determines the overlay, the burst, and whether each store is fast, slow, late or
/// failing.
#[test]
#[ignore = "long tier"]
fn heterogeneous_stores_get_each_broadcast_or_report_it_as_missed() {
    let seeds = range("PARTISAN_SIM_SEEDS", tier::pick_with_nightly(0..2, 0..4, 0..10));
    Sweep::new(seeds).once().deadline(120 * MINUTE).run(
        async |simulation: Simulation| -> Outcome {
            let mut stream = Stream::new(simulation.seed(), Label::Faults, 0);
            let mut pick = |choices: &[u32]| choices[stream.below(choices.len())];
            let mut config = config(pick(&[16, 256, 1_024]) as usize);
            config.broadcast.cache.age = pick(&[10, 120]) * SECOND;
            let is_mesh = pick(&[0, 1]) == 0;
            if !is_mesh {
                config.manager = partial_view(MINUTE).manager;
            }

            let cluster = start_unjoined(&simulation, pick(&[3, 5, 12]) as usize, config).await?;
            join_as_tree(&cluster, cluster.nodes().len(), SECOND).await?;
            pass(10 * SECOND).await;

            let (writer, readers) = cluster.nodes().split_first().unwrap();
            let mut stores = Vec::new();
            for node in readers {
                let store = Store {
                    hangs_until: Some(Instant::now() + pick(&[0, 0, 0, 3, 100]) * SECOND),
                    failures: pick(&[0, 0, 0, 2]) as usize,
                    ..Store::slow(pick(&[0, 1, 20, 100]) * MILLISECOND)
                };
                let node = node.clone();
                let kept = store.clone();
                let delay = pick(&[0, 0, 0, 2, 200]) * SECOND;
                tokio::spawn(async move {
                    pass(delay).await;
                    let _kept = node.keep_broadcasts(HANDLER, kept);
                    node.stopped().await;
                });
                stores.push(store);
            }

            let count = pick(&[100, tier::pick(200, 1_000), tier::pick(300, 4_000)]) as usize;
            write(writer, count, pick(&[0, 1, 20]) * MILLISECOND).await?;
            pass(30 * MINUTE).await;
            if !is_mesh {
                // If all its neighbors missed a broadcast, a node learns of it only from a later
                // one.
                write(writer, 1, 7 * MINUTE).await?;
            }

            for (node, store) in readers.iter().zip(&stores) {
                let merged = store.len();
                let missed = missed(node);
                assert!(
                    merged + missed >= count,
                    "{}: {merged} + {missed} of {count}",
                    node.name()
                );
            }
            Ok(())
        },
    );
}

/// With the longer latency, the queue of the store is much longer than `question_timeout`.
#[test]
#[ignore = "long tier"]
fn a_slow_store_gets_each_broadcast_of_a_burst_once() {
    for (burst, latency) in [(tier::pick(1_500, 20_000), MILLISECOND), (200, SECOND)] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let cluster = cluster_with(&simulation, 3, config(1_024)).await?;
            let stores = [(); 2].map(|()| Store::slow(latency));
            let _first = cluster.node(1).keep_broadcasts(HANDLER, stores[0].clone())?;
            let _second = cluster.node(2).keep_broadcasts(HANDLER, stores[1].clone())?;

            write(cluster.node(0), burst, Duration::ZERO).await?;
            pass(latency * 2 * burst as u32 + 30 * SECOND).await;

            for store in &stores {
                assert_eq!((store.len(), store.merges()), (burst, burst));
            }
            assert_eq!(cluster.node(1).counters().protocol.broadcast.failed_questions, 0);
            Ok(())
        });
    }
}

/// The fast store keeps the sender running, so the burst may be evicted from the caches before the
/// slow store has merged it.
#[test]
#[ignore = "long tier"]
fn a_slow_store_next_to_a_fast_one_merges_or_reports_all_of_a_burst() {
    const COUNT: usize = 600;
    for max_missing in [40, 8_192] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let mut config = config(16);
            config.broadcast.cache.age = 10 * SECOND;
            config.broadcast.max_missing = max_missing;
            let cluster = cluster_with(&simulation, 3, config).await?;
            let slow = Store::slow(100 * MILLISECOND);
            let _fast = cluster.node(1).keep_broadcasts(HANDLER, Store::default())?;
            let _slow = cluster.node(2).keep_broadcasts(HANDLER, slow.clone())?;

            write(cluster.node(0), COUNT, MILLISECOND).await?;
            pass(2 * MINUTE).await;

            let missed = missed(cluster.node(2));
            assert!(slow.len() + missed >= COUNT, "{} merged, {missed} reported", slow.len());
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_store_that_recovers_from_a_long_hang_applies_backpressure_again() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let mut config = config(256);
        config.broadcast.cache.age = 10 * SECOND;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let hangs_until = Some(Instant::now() + MINUTE);
        let store = Store { hangs_until, ..Store::slow(100 * MILLISECOND) };
        let _kept = cluster.node(1).keep_broadcasts(HANDLER, store.clone())?;

        // The writer is twice as fast as the store. Broadcasts are missed at first, but none in the
        // fifth minute.
        let recovery = async {
            pass(4 * MINUTE).await;
            let before = missed(cluster.node(1));
            pass(MINUTE).await;
            assert!(before > 0 && missed(cluster.node(1)) == before);
        };
        tokio::select! {
            biased;
            result = write(cluster.node(0), usize::MAX, 50 * MILLISECOND) => result,
            () = recovery => Ok(()),
        }
    });
}

#[test]
fn a_merge_that_succeeds_after_its_timeout_is_not_reported_as_missed() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let mut config = config(1_024);
        config.broadcast.question_timeout = SECOND;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let store = Store::slow(1_500 * MILLISECOND);
        let _kept = cluster.node(1).keep_broadcasts(HANDLER, store.clone())?;

        write(cluster.node(0), 50, Duration::ZERO).await?;
        pass(8 * MINUTE).await;

        assert_eq!((store.len(), missed(cluster.node(1))), (50, 0));
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_slow_store_applies_backpressure_to_the_sender() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let (config, payload) = small_window();
        let cluster = cluster_with(&simulation, 2, config).await?;
        let store = Store::slow(20 * MILLISECOND);
        let _kept = cluster.node(1).keep_broadcasts(HANDLER, store.clone())?;

        for number in 0..400 {
            let key = Bytes::from(number.to_string());
            cluster.node(0).broadcast_bytes(HANDLER, key, payload.clone()).await?;
        }
        assert!(store.len() > 300, "the store has {} when the sender is done", store.len());

        pass(5 * SECOND).await;
        assert_eq!(store.len(), 400);
        Ok(())
    });
}

#[test]
fn a_store_that_registers_late_gets_what_arrived_before() {
    for delay in [2 * SECOND, MINUTE] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let cluster = cluster_with(&simulation, 2, config(1_024)).await?;
            write(cluster.node(0), 100, Duration::ZERO).await?;
            pass(delay).await;

            let store = Store::default();
            let _kept = cluster.node(1).keep_broadcasts(HANDLER, store.clone())?;
            pass(6 * SECOND).await;
            assert_eq!((store.len(), store.merges()), (100, 100));
            Ok(())
        });
    }
}

#[test]
fn a_replacement_store_gets_the_backlog_of_its_predecessor() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster_with(&simulation, 2, config(64)).await?;
        let store = Store::slow(100 * MILLISECOND);
        let first = cluster.node(1).keep_broadcasts(HANDLER, store.clone())?;
        write(cluster.node(0), 50, Duration::ZERO).await?;
        pass(SECOND).await;

        drop(first);
        let _second = cluster.node(1).keep_broadcasts(HANDLER, store.clone())?;
        pass(20 * SECOND).await;
        assert_eq!(store.len(), 50);
        Ok(())
    });
}

#[test]
fn a_failed_merge_is_retried() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster_with(&simulation, 2, config(1_024)).await?;
        let store = Store { failures: 3, ..Store::default() };
        let _kept = cluster.node(1).keep_broadcasts(HANDLER, store.clone())?;

        write(cluster.node(0), 100, Duration::ZERO).await?;
        pass(10 * SECOND).await;

        // Each key takes three failed merges and a successful one.
        assert_eq!((store.len(), store.merges()), (100, 400));
        Ok(())
    });
}

/// The store in the middle fails at once, fails slowly, or hangs.
#[test]
#[ignore = "long tier"]
fn a_failing_store_reports_missed_broadcasts_and_does_not_stall_forwarding() {
    const COUNT: usize = 100;
    for latency in [Duration::ZERO, SECOND, 60 * MINUTE] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let cluster = line(&simulation, config(16)).await?;
            let failing = Store { failures: usize::MAX, ..Store::slow(latency) };
            let healthy = Store::default();
            let _failing = cluster.node(1).keep_broadcasts(HANDLER, failing.clone())?;
            let _healthy = cluster.node(2).keep_broadcasts(HANDLER, healthy.clone())?;

            let began = Instant::now();
            write(cluster.node(0), COUNT, 10 * MILLISECOND).await?;
            assert!(began.elapsed() < 7 * SECOND, "the sender took {:?}", began.elapsed());
            pass(6 * SECOND).await;
            assert_eq!(healthy.len(), COUNT);

            pass(3 * MINUTE).await;
            assert_eq!(missed(cluster.node(1)), COUNT);
            assert!(failing.merges() <= 40 * COUNT, "{} merges", failing.merges());
            Ok(())
        });
    }
}

#[test]
fn broadcasts_evicted_from_all_caches_during_a_partition_are_reported_as_missed() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let mut config = config(1_024);
        config.broadcast.cache.age = 10 * SECOND;
        let cluster = cluster_with(&simulation, 2, config).await?;
        let [writer, reader] = cluster.nodes() else { unreachable!() };
        let _kept = reader.keep_broadcasts(HANDLER, Store::default())?;
        write(writer, 1, SECOND).await?;

        // These seven broadcasts expire from the cache before the cut heals.
        simulation.network().cut(writer.id(), reader.id());
        pass(MINUTE).await;
        write(writer, 7, Duration::ZERO).await?;
        pass(MINUTE).await;

        simulation.network().heal();
        pass(MINUTE).await;
        write(writer, 1, MINUTE).await?;
        assert_eq!(missed(reader), 7);
        Ok(())
    });
}

#[test]
fn a_slow_store_behind_an_endpoint_applies_backpressure_and_gets_everything() {
    const COUNT: usize = 400;
    let mut network = Network::default();
    let (config, payload) = small_window();
    (0..2).for_each(|_| _ = network.start(|options| options.config = config.clone()).unwrap());
    let now = network.now();
    network[0].join(now, Contact::at(Network::address(1))).unwrap();
    network.run_for(SECOND);

    let handler = HandlerId::of(&HANDLER.parse().unwrap());
    let mut questions = std::collections::VecDeque::<(QuestionId, MessageId)>::new();
    let mut merged = BTreeSet::new();
    let mut sent = 0;

    // In each round the sender tries to send five messages, and the store merges one.
    for _ in 0..2 * COUNT {
        let now = network.now();
        for _ in 0..5.min(COUNT - sent) {
            let broadcast = Broadcast { handler, key: "key".into(), payload: payload.clone() };
            sent += usize::from(network[0].broadcast(now, broadcast).is_ok());
        }
        for event in network.events(1) {
            if let EndpointEvent::Question { id, question: Question::Merge(message) } = event {
                questions.push_back((id, message.id));
            }
        }
        if let Some((id, message)) = questions.pop_front() {
            assert!(merged.insert(message));
            network[1].answer(now, id, Response::Merge(Merged::New));
        }
        assert!(sent - merged.len() < 50, "{sent} are sent, and {} merged", merged.len());
        network.run_for(10 * MILLISECOND);
    }

    assert_eq!(merged.len(), COUNT);
}

/// A typed store of names by number, whose exchanges fail.
#[derive(Default)]
struct Names(Mutex<BTreeMap<u32, String>>);

impl partisan_tokio::messaging::BroadcastStore for Names {
    type Key = u32;
    type Value = String;

    async fn merge(&self, key: u32, name: String) -> Result<bool, HandlerError> {
        Ok(self.0.lock().unwrap().insert(key, name).is_none())
    }

    async fn is_stale(&self, key: u32) -> bool {
        self.0.lock().unwrap().contains_key(&key)
    }

    async fn fetch(&self, key: u32) -> Option<String> {
        self.0.lock().unwrap().get(&key).cloned()
    }

    async fn exchange(&self, _: partisan_tokio::NodeId) -> Result<(), HandlerError> {
        Err("not today".into())
    }
}

#[test]
fn a_typed_store_gets_what_decodes_and_the_rest_is_forwarded_and_reported() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = line(&simulation, config(1_024)).await?;
        let typed = Arc::new(Names::default());
        let untyped = Store::default();
        let _typed = cluster.node(1).keep_broadcasts_in(HANDLER, typed.clone())?;
        let _untyped = cluster.node(2).keep_broadcasts(HANDLER, untyped.clone())?;

        cluster.node(0).broadcast_with_key(HANDLER, &7_u32, "seven").await?;
        // This value does not decode as a `String`.
        cluster.node(0).broadcast_with_key(HANDLER, &8_u32, &200_u8).await?;
        pass(3 * MINUTE).await;

        assert_eq!(*typed.0.lock().unwrap(), [(7, "seven".to_owned())].into());
        assert_eq!((untyped.len(), missed(cluster.node(1))), (2, 1));
        assert!(cluster.node(1).counters().protocol.broadcast.exchanges_failed > 0);
        Ok(())
    });
}
