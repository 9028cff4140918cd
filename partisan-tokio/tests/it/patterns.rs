//! Patterns of topics, over loopback, and in virtual time where a test must wait.

use std::time::Duration;

use partisan_proto::ExitReason;
use partisan_proto::processes::topics::TOPIC_SERVER;
use partisan_tokio::messaging::{PatternError, TopicRefusal};
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::settings::{ChannelName, ChannelOptions, Channels, Config};
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use partisan_tokio::{Node, PatternSubscriber, TopicError, TopicEvent, TopicMessage, WhenFull};
use tokio::time::{Instant, timeout};

use crate::support::{DEADLINE, eventually, me, pair, pass, simulated_driver, soon};

const SECOND: Duration = Duration::from_secs(1);

/// A number, and padding.
type Item = (u32, String);

async fn subscribe(node: &Node, text: &str, when_full: WhenFull) -> PatternSubscriber {
    let pattern = node.pattern(text).await.unwrap();
    pattern.subscribe_with(when_full, SpawnOptions::default()).await.unwrap()
}

async fn publish(node: &Node, name: &str, number: u32, padding: usize) {
    let topic = node.topic::<Item>(name).await.unwrap();
    topic.publish(&(number, "x".repeat(padding))).await.unwrap();
}

async fn next(subscriber: &mut PatternSubscriber) -> (String, u32) {
    match soon(subscriber.recv()).await {
        Some(TopicEvent::Message(it)) => (it.topic().into(), it.decode::<Item>().unwrap().0),
        other => panic!("{other:?}"),
    }
}

/// Two simulated nodes that both use topics, and have a channel `bulk`.
async fn simulated_pair() -> (LocalCluster, SimulatedNetwork) {
    let network = SimulatedNetwork::new(1);
    let channels = Channels::new([(ChannelName::new("bulk").unwrap(), ChannelOptions::lanes(1))]);
    let config = Config { channels: channels.unwrap(), ..Config::default() };
    let builder = LocalCluster::builder(2).config(config).driver(simulated_driver(&network));
    let cluster = builder.start().await.unwrap();
    cluster.join_all(DEADLINE).await.unwrap();
    for node in cluster.nodes() {
        node.topic::<()>("start").await.unwrap();
    }
    (cluster, network)
}

#[tokio::test]
async fn each_subscription_that_matches_gets_its_own_copy_of_short_and_long_messages() {
    let (a, b) = pair().await;
    a.topic::<Item>("start").await.unwrap();
    let mut exact = b.topic::<Item>("a/b").await.unwrap().subscribe().await.unwrap();
    let mut literal = b.topic::<Item>("a/+").await.unwrap().subscribe().await.unwrap();
    let mut local = subscribe(&a, "+/b", WhenFull::Miss).await;
    let mut remote = subscribe(&b, "a/#", WhenFull::Miss).await;
    let mut process = me(&b).await;
    b.pattern("a/+").await.unwrap().feed(process.id(), WhenFull::Wait).await.unwrap();

    for (number, padding) in [(0, 1), (1, 5_000), (2, 100_000)] {
        publish(&a, "b/a", number, padding).await;
        publish(&a, "a/b", number, padding).await;
        let item = (number, "x".repeat(padding));
        assert_eq!(next(&mut local).await, ("a/b".into(), number));
        assert_eq!(next(&mut remote).await, ("a/b".into(), number));
        let Some(Input::Message(input)) = soon(process.receive()).await else {
            panic!("no message")
        };
        let Some(TopicEvent::Message(fed)) = TopicMessage::read(&input.payload) else {
            panic!("no event")
        };
        assert_eq!(fed.decode().as_ref(), Ok(&item));
        assert_eq!(soon(exact.recv()).await, Some(TopicEvent::Message(item)));
    }
    assert_eq!((literal.try_recv(), local.try_recv()), (None, None));
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn threads_that_share_a_pattern_keep_their_order_across_topics() {
    const COUNT: u32 = 2_000;
    let (a, b) = pair().await;
    a.topic::<Item>("start").await.unwrap();
    let mut subscriber = subscribe(&b, "+/+", WhenFull::Wait).await;
    for publisher in 0..4 {
        let a = a.clone();
        tokio::spawn(async move {
            for number in 0..COUNT {
                publish(&a, &format!("{publisher}/{}", number % 7), number, 100).await;
            }
        });
    }

    let mut expected = [0; 4];
    for _ in 0..4 * COUNT {
        let (name, number) = next(&mut subscriber).await;
        let publisher: usize = name[..1].parse().unwrap();
        assert_eq!(number, expected[publisher]);
        expected[publisher] += 1;
    }
    tokio::join!(a.shutdown(), b.shutdown());
}

#[tokio::test(start_paused = true)]
async fn a_full_subscriber_blocks_the_topics_that_match_and_a_canceled_publication_is_missed() {
    let (cluster, _) = simulated_pair().await;
    let (a, b) = (cluster.node(0), cluster.node(1));
    let mut full = subscribe(b, "a/#", WhenFull::Wait).await;
    let mut later = subscribe(a, "a/last", WhenFull::Miss).await;
    let mut other = subscribe(b, "b/#", WhenFull::Miss).await;

    let mut count = 0;
    while timeout(30 * SECOND, publish(a, &format!("a/{count}"), count, 100_000)).await.is_ok() {
        count += 1;
    }
    assert!(timeout(30 * SECOND, publish(a, "a/last", 0, 100_000)).await.is_err());
    assert_eq!(next(&mut later).await, ("a/last".into(), 0));
    publish(a, "b/0", 0, 1).await;
    assert_eq!(next(&mut other).await, ("b/0".into(), 0));

    for number in 0..count {
        assert_eq!(next(&mut full).await, (format!("a/{number}"), number));
    }
    assert_eq!(soon(full.recv()).await, Some(TopicEvent::Missed(2)));
}

#[tokio::test(start_paused = true)]
async fn a_blocked_topic_does_not_hold_up_the_other_publishers_of_its_pattern() {
    let (cluster, _) = simulated_pair().await;
    let (a, b) = (cluster.node(0).clone(), cluster.node(1));
    let topic = b.topic::<Item>("blocked").await.unwrap();
    let _full = topic.subscribe_with(WhenFull::Wait, SpawnOptions::default()).await.unwrap();
    let mut all = subscribe(b, "#", WhenFull::Miss).await;
    tokio::spawn(async move {
        for number in 0.. {
            publish(&a, "blocked", number, 100_000).await;
        }
    });
    while timeout(10 * SECOND, all.recv()).await.is_ok() {}

    soon(publish(cluster.node(0), "free", 7, 1)).await;
    assert_eq!(next(&mut all).await, ("free".into(), 7));
}

#[tokio::test(start_paused = true)]
async fn on_a_full_link_the_publishers_of_a_pattern_take_turns_on_each_channel() {
    let (cluster, network) = simulated_pair().await;
    let (a, b) = (cluster.node(0), cluster.node(1));
    let mut all = subscribe(b, "#", WhenFull::Miss).await;
    network.slow(a.id(), b.id(), Some(500_000));
    // A short copy would find room while a long one waits.
    for (name, padding) in [("long", 900_000), ("other", 900_000), ("short", 1)] {
        let topic = a.topic::<Item>(name).await.unwrap().on(a.channel("bulk").unwrap()).unwrap();
        tokio::spawn(async move {
            for number in 0..5 {
                topic.publish(&(number, "x".repeat(padding))).await.unwrap();
                pass(SECOND / 4).await;
            }
        });
    }
    pass(SECOND).await;

    let began = Instant::now();
    publish(a, "alarm", 0, 1).await;
    assert_eq!(began.elapsed(), Duration::ZERO);
    for _ in 0..3 * 5 + 1 {
        next(&mut all).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_fails_a_publication_that_has_reached_only_its_pattern_and_causes_no_gap() {
    let (cluster, _) = simulated_pair().await;
    let (a, b) = (cluster.node(0).clone(), cluster.node(1));
    let topic = b.topic::<Item>("blocked").await.unwrap();
    let _full = topic.subscribe_with(WhenFull::Wait, SpawnOptions::default()).await.unwrap();
    let mut all = subscribe(b, "#", WhenFull::Miss).await;
    let topic = a.topic::<Item>("blocked").await.unwrap();
    let publisher = tokio::spawn(async move {
        let mut published = 0;
        while topic.publish(&(0, "x".repeat(100_000))).await.is_ok() {
            published += 1;
        }
        published
    });
    let mut received = 0;
    while let Ok(Some(TopicEvent::Message(_))) = timeout(10 * SECOND, all.recv()).await {
        received += 1;
    }

    a.shutdown().await;
    assert_eq!(publisher.await.unwrap() + 1, received);
    pass(30 * SECOND).await;
    assert_eq!(all.try_recv(), None);
}

#[tokio::test(start_paused = true)]
async fn has_subscribers_counts_patterns_and_a_node_that_is_cut_off() {
    let (cluster, network) = simulated_pair().await;
    let (a, b) = (cluster.node(0), cluster.node(1));
    let topic = a.topic::<Item>("a/b").await.unwrap();
    eventually(|| !topic.has_subscribers()).await;

    let subscriber = subscribe(b, "+/b", WhenFull::Miss).await;
    assert!(topic.has_subscribers());
    assert!(!a.topic::<Item>("a/c").await.unwrap().has_subscribers());
    network.cut(a.id(), b.id());
    network.reset(a.id(), b.id());
    pass(SECOND).await;
    assert!(topic.has_subscribers());

    network.heal();
    drop(subscriber);
    eventually(|| !topic.has_subscribers()).await;
    a.exit(a.whereis(TOPIC_SERVER).unwrap(), ExitReason::Kill).await.unwrap();
    eventually(|| topic.has_subscribers()).await;
}

#[tokio::test(start_paused = true)]
async fn a_malformed_pattern_gets_an_error_that_says_where() {
    let (cluster, _) = simulated_pair().await;
    let error = cluster.node(0).pattern("homes/#/kitchen").await.unwrap_err();
    let refusal = TopicRefusal::BadPattern { offset: 6, error: PatternError::RestNotLast };
    assert_eq!(error, TopicError::Refused(refusal));
}
