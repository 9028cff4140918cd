//! Broadcasts over TCP: receiving them, slow subscribers, and stores that fail.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{
    DEADLINE, config, contact, driver, eventually, in_network, joined, pair, pair_of, settings,
    simulated_driver, soon,
};
use bytes::Bytes;
use partisan_proto::config::{HandlerOptions, ManagerConfig, StaticConfig, StoreConfig};
use partisan_proto::interface::Fetched;
use partisan_proto::types::{HandlerName, MessageId};
use partisan_proto::wire::BroadcastMessage;
use partisan_tokio::membership::CommandError;
use partisan_tokio::messaging::{
    Broadcast, BroadcastHandler, Broadcasts, HandlerError, Overflow, ReceivedBroadcast,
};
use partisan_tokio::process::Input;
use partisan_tokio::settings::{Config, DriverConfig};
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{Node, NodeError, SendError, SendOptions};
use tokio::sync::mpsc;

async fn next(broadcasts: &mut Broadcasts) -> ReceivedBroadcast {
    match soon(broadcasts.recv()).await.expect("the node has stopped") {
        Broadcast::Message(message) => message,
        Broadcast::Missed(count) => panic!("{count} missed"),
    }
}

fn subscribe(node: &Node) -> Broadcasts {
    node.broadcasts("default", Overflow::Wait).unwrap()
}

/// Starts nodes that are connected in a line. In a simulated network, their stores time out quickly.
async fn line(count: usize, config: &Config, network: Option<&SimulatedNetwork>) -> Vec<Node> {
    let manager = ManagerConfig::Static(StaticConfig::default());
    let config = Config { manager, ..config.clone() };
    let mut nodes: Vec<Node> = Vec::new();
    for number in 0..count {
        let mut settings = settings(&format!("n{number}@127.0.0.1")).config(config.clone());
        if let Some(network) = network {
            settings = in_network(network, settings);
            settings.driver.answer_deadline = Duration::from_millis(100);
        }
        let node = Node::start(settings).await.unwrap();
        if let Some(before) = nodes.last() {
            node.sync_join(contact(before), DEADLINE).await.unwrap();
            before.sync_join(contact(&node), DEADLINE).await.unwrap();
        }
        nodes.push(node);
    }

    for (number, node) in nodes.iter().enumerate() {
        let expected = usize::from(number > 0) + usize::from(number + 1 < count);
        node.wait_until(DEADLINE, |view| view.neighbors.len() == expected).await.unwrap();
    }
    nodes
}

#[tokio::test]
async fn typed_and_raw_broadcasts_reach_every_node_once() {
    let nodes = line(3, &config(), None).await;
    let mut all: Vec<Broadcasts> = nodes.iter().map(subscribe).collect();

    let typed = nodes[0].broadcast("default", &("hi", 7_u32)).await.unwrap();
    let key = Bytes::from_static(b"key");
    let payload = Bytes::from_static(b"\xff\0");
    let raw = nodes[2].broadcast_bytes("default", key.clone(), payload.clone()).await.unwrap();

    for (number, received) in all.iter_mut().enumerate() {
        let mut both = [next(received).await, next(received).await];
        // They may arrive in either order, so put the typed one first.
        both.sort_by_key(|message| message.id() == raw);
        let [first, second] = both;
        assert_eq!((first.id(), first.from()), (typed, nodes[0].id()));
        assert_eq!(usize::from(first.hops()), number, "one hop each");
        assert_eq!(first.decode::<(String, u32)>().unwrap(), ("hi".into(), 7));
        assert_eq!((second.id(), second.from()), (raw, nodes[2].id()));
        assert_eq!((second.key(), second.payload()), (&key, &payload));
        assert!(second.decode::<String>().is_err());
        assert_eq!(received.try_recv(), None);
    }
}

#[tokio::test]
async fn invalid_broadcasts_are_refused_with_the_reason() {
    let (a, _b) = pair().await;
    let unknown = a.broadcast("nobody", "x").await;
    assert_eq!(unknown, Err(SendError::UnknownHandler("nobody".into())));
    let unknown = a.broadcasts("nobody", Overflow::Wait).unwrap_err();
    assert_eq!(unknown, NodeError::UnknownHandler("nobody".into()));

    let long = Bytes::from(vec![0; (1 << 20) + 1]);
    let long = a.broadcast_bytes("default", Bytes::new(), long).await;
    assert!(matches!(long, Err(SendError::Command(CommandError::BroadcastTooLarge { .. }))));

    let store = a.keep_broadcasts("default", FailingStore::new().0).unwrap_err();
    assert!(matches!(store, NodeError::NotAStore(_)), "{store}");
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_with_overflow_wait_misses_nothing_and_applies_backpressure() {
    let driver = simulated_driver(&SimulatedNetwork::new(1));
    let small = DriverConfig { mailbox_messages: 4, loop_bytes: 64 << 10, ..driver };
    let cluster = joined(2, small).await;
    let a = cluster.node(0).clone();
    let b = cluster.node(1);
    let mut slow = subscribe(b);
    let payload = |number: u32| {
        let mut payload = number.to_be_bytes().to_vec();
        payload.resize(100_000, 0);
        Bytes::from(payload)
    };

    // The subscriber does not read, so backpressure must eventually block the sender.
    let mut number = 0;
    let send = |number| a.broadcast_bytes("default", Bytes::new(), payload(number));
    while let Ok(sent) = tokio::time::timeout(Duration::from_secs(1), send(number)).await {
        sent.unwrap();
        number += 1;
        assert!(number < 1_000, "100 MB for a queue of four messages");
    }

    // Every broadcast that the node reads goes to the queue, so this bound holds at any time: 4
    // fill the queue, 11 fill the sender's lane, and 8 are in flight until the sender is paused.
    let received = b.counters().protocol.broadcast.received;
    assert!(received <= 4 + 11 + 8, "{received} were read, though four fill the queue");
    assert!(b.is_connected(a.id()), "the control traffic goes on");

    // Once the subscriber reads, the sender resumes.
    let count = number + 50;
    let sender = tokio::spawn(async move {
        for number in number..count {
            a.broadcast_bytes("default", Bytes::new(), payload(number)).await.unwrap();
        }
    });
    let mut numbers: Vec<u32> = Vec::new();
    while numbers.len() < count as usize {
        let message = next(&mut slow).await;
        let (number, rest) = message.payload().split_first_chunk().unwrap();
        assert_eq!(rest.len(), 100_000 - 4);
        numbers.push(u32::from_be_bytes(*number));
    }
    sender.await.unwrap();

    assert_eq!(slow.try_recv(), None);
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..count), "each once");
}

#[tokio::test]
async fn a_subscriber_with_overflow_drop_oldest_learns_how_many_it_missed() {
    let small = DriverConfig { mailbox_messages: 3, ..driver() };
    let (a, b) = pair_of(settings("a@127.0.0.1"), settings("b@127.0.0.1").driver(small)).await;
    let mut slow = b.broadcasts("default", Overflow::DropOldest).unwrap();

    for number in 0..50_u32 {
        a.broadcast("default", &number).await.unwrap();
    }
    eventually(|| b.counters().protocol.broadcast.delivered == 50).await;

    let mut inbox = b.inbox().unwrap();
    a.send(b.id(), "after all", &SendOptions::default()).await.unwrap();
    soon(inbox.recv()).await.unwrap();

    // The queue holds 3 of the 50 broadcasts.
    assert_eq!(slow.try_recv(), Some(Broadcast::Missed(47)));
    for _ in 47..50 {
        next(&mut slow).await;
    }
    assert_eq!(slow.try_recv(), None);
}

/// Broadcasts `each` numbers from each of two tasks on the first node. Checks that every node
/// receives each number once, with the message ID that its sender got.
async fn broadcast_fast(cluster: &LocalCluster, nodes: usize, each: u32) {
    let subscribers: Vec<_> = (0..nodes).map(|node| subscribe(cluster.node(node))).collect();
    let tasks = [0..each, each..2 * each].map(|numbers| {
        let node = cluster.node(0).clone();
        tokio::spawn(async move {
            let mut sent = Vec::new();
            for number in numbers {
                sent.push((number, node.broadcast("default", &number).await.unwrap()));
            }
            sent
        })
    });

    let mut sent = Vec::new();
    for task in tasks {
        sent.extend(soon(task).await.unwrap());
    }

    for mut subscriber in subscribers {
        let mut arrived = Vec::new();
        while arrived.len() < sent.len() {
            let Some(Broadcast::Message(message)) = subscriber.recv().await else {
                panic!("a gap")
            };
            arrived.push((message.decode::<u32>().unwrap(), message.id()));
        }
        arrived.sort_unstable();
        assert!(arrived == sent);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcasts_of_fast_senders_arrive_once_with_their_identifiers() {
    let cluster = joined(3, driver()).await;
    soon(broadcast_fast(&cluster, 3, 1_500)).await;
}

#[tokio::test(start_paused = true)]
async fn fast_senders_do_not_overflow_the_caches_of_their_neighbors() {
    let cluster = joined(3, simulated_driver(&SimulatedNetwork::new(1))).await;
    soon(broadcast_fast(&cluster, 3, 3_000)).await;
    assert_eq!(cluster.node(0).counters().protocol.broadcast.held_back, 0);
}

#[tokio::test]
async fn a_burst_is_sent_before_the_node_stops_and_later_broadcasts_fail() {
    let (a, b) = pair().await;
    let mut heard = subscribe(&b);

    for number in 0..100_u32 {
        a.broadcast("default", &number).await.unwrap();
    }
    a.shutdown().await;

    assert!(matches!(a.broadcast("default", "x").await, Err(SendError::Stopped)));
    for _ in 0..100 {
        next(&mut heard).await;
    }
}

/// The messages that were merged into a store, in order.
type Merged = Arc<Mutex<Vec<String>>>;

/// Stores messages. It panics on "panic", and never answers on "stall".
struct FailingStore(Merged);

impl FailingStore {
    fn new() -> (Self, Merged) {
        let given = Merged::default();
        (Self(Arc::clone(&given)), given)
    }
}

impl BroadcastHandler for FailingStore {
    async fn merge(&mut self, message: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        let text = String::from_utf8(message.payload.to_vec())?;
        self.0.lock().unwrap().push(text.clone());
        match &text[..] {
            "panic" => panic!("on purpose"),
            "stall" => std::future::pending().await,
            _ => Ok(true),
        }
    }

    async fn is_stale(&mut self, _: MessageId, _: Bytes) -> bool {
        false
    }

    async fn fetch(&mut self, _: MessageId, _: Bytes) -> Fetched {
        Fetched::Missing
    }
}

/// A store that works correctly.
struct WorkingStore(Merged);

impl BroadcastHandler for WorkingStore {
    async fn merge(&mut self, message: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        let text = String::from_utf8(message.payload.to_vec())?;
        let mut given = self.0.lock().unwrap();
        let is_new = !given.contains(&text);
        if is_new {
            given.push(text);
        }
        Ok(is_new)
    }

    async fn is_stale(&mut self, _: MessageId, key: Bytes) -> bool {
        self.0.lock().unwrap().iter().any(|text| text.as_bytes() == key)
    }

    async fn fetch(&mut self, _: MessageId, key: Bytes) -> Fetched {
        let given = self.0.lock().unwrap();
        let found = given.iter().find(|text| text.as_bytes() == key);
        found.map_or(Fetched::Missing, |text| Fetched::Found(text.clone().into()))
    }
}

fn with_store() -> Config {
    let mut config = config();
    let options = HandlerOptions { store: StoreConfig::Application, ..HandlerOptions::default() };
    config.broadcast.handlers.insert(HandlerName::new("kv").unwrap(), options);
    config
}

async fn put(node: &Node, text: &'static str) {
    let bytes = Bytes::from_static(text.as_bytes());
    node.broadcast_bytes("kv", bytes.clone(), bytes).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_store_that_panics_or_stalls_does_not_affect_other_nodes() {
    // Node 0 sends. Its broadcasts reach node 2 only through node 1, whose store fails.
    let nodes = line(3, &with_store(), Some(&SimulatedNetwork::new(1))).await;
    let (failing, asked) = FailingStore::new();
    let kept = Merged::default();
    let _failing = nodes[1].keep_broadcasts("kv", failing).unwrap();
    let _working = nodes[2].keep_broadcasts("kv", WorkingStore(Arc::clone(&kept))).unwrap();
    let again = nodes[2].keep_broadcasts("kv", WorkingStore(Merged::default()));
    assert!(matches!(again, Err(NodeError::Registered(_))), "one at a time");

    let mut plain = subscribe(&nodes[2]);
    for text in ["before", "panic", "between", "stall", "after"] {
        put(&nodes[0], text).await;
    }
    // Broadcasts of other handlers pass through the same node without waiting for the store.
    nodes[0].broadcast("default", "plain").await.unwrap();
    assert_eq!(next(&mut plain).await.decode::<String>().unwrap(), "plain");

    eventually(|| {
        let kept = kept.lock().unwrap();
        ["before", "between", "after"].iter().all(|text| kept.iter().any(|found| found == text))
    })
    .await;
    let asked = asked.lock().unwrap().clone();
    for text in ["before", "panic", "between", "stall", "after"] {
        assert!(asked.iter().any(|found| found == text), "never asked about {text}: {asked:?}");
    }
    // At least one failure each for "panic" and "stall".
    assert!(nodes[1].counters().protocol.broadcast.failed_questions >= 2);

    let mut inbox = nodes[1].inbox().unwrap();
    nodes[0].send(nodes[1].id(), "as ever", &SendOptions::default()).await.unwrap();
    soon(inbox.recv()).await.unwrap();
}

#[tokio::test]
async fn a_store_gets_broadcasts_until_its_registration_is_dropped() {
    let nodes = line(2, &with_store(), None).await;
    let kept = Merged::default();
    let registration = nodes[1].keep_broadcasts("kv", WorkingStore(Arc::clone(&kept))).unwrap();
    put(&nodes[0], "one").await;
    eventually(|| *kept.lock().unwrap() == ["one"]).await;

    drop(registration);
    put(&nodes[0], "two").await;
    eventually(|| nodes[1].counters().protocol.broadcast.failed_questions > 0).await;

    let again = nodes[1].keep_broadcasts("kv", WorkingStore(Arc::clone(&kept)));
    let _again = again.expect("its place is free");
    put(&nodes[0], "three").await;
    eventually(|| kept.lock().unwrap().iter().any(|text| text == "three")).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn broadcasts_survive_backpressure_from_a_slow_link_and_a_paused_subscriber() {
    const TASKS: usize = 16;
    const EACH: usize = 40;
    for pauses in [false, true] {
        let network = SimulatedNetwork::new(1);
        let cluster = joined(2, simulated_driver(&network)).await;
        let (sender, receiver) = (cluster.node(0), cluster.node(1));
        network.slow(sender.id(), receiver.id(), Some(10 << 20));
        let mut heard = subscribe(receiver);

        let payload = Bytes::from(vec![0; 24 << 10]);
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..TASKS {
            let sender = sender.clone();
            let payload = payload.clone();
            tasks.spawn(async move {
                for _ in 0..EACH {
                    sender.broadcast_bytes("default", Bytes::new(), payload.clone()).await.unwrap();
                }
            });
        }

        if pauses {
            crate::support::pass(Duration::from_secs(3)).await;
        }
        for _ in 0..TASKS * EACH {
            next(&mut heard).await;
        }
        tasks.join_all().await;
    }
}

#[tokio::test]
async fn a_process_receives_the_broadcasts_that_it_subscribed_to() {
    let (a, b) = pair().await;
    let (sender, mut heard) = mpsc::unbounded_channel();
    let process = b.spawn(|mut process| async move {
        let unknown = process.subscribe("orders").await;
        assert_eq!(unknown, Err(NodeError::UnknownHandler("orders".into())));
        process.subscribe("default").await.unwrap();
        // Tells the test that the subscription exists.
        sender.send((process.node().id(), String::new())).unwrap();
        while let Some(Input::Message(message)) = process.receive().await {
            sender.send((message.from, message.decode().unwrap())).unwrap();
        }
    });
    process.await.unwrap();
    soon(heard.recv()).await.unwrap();

    a.broadcast("default", "news").await.unwrap();
    assert_eq!(soon(heard.recv()).await.unwrap(), (a.id(), "news".to_owned()));
    assert_eq!(b.counters().unreceived, 0);

    a.shutdown().await;
    b.shutdown().await;
}
