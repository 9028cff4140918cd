//! Publishers and subscriptions while a node is frozen, slow or dead.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_proto::processes::topics::{
    MAX_WAITING, NODE_PATIENCE, TopicCall, TopicName, TopicReply, TopicServer,
};
use partisan_tokio::TopicEvent::{Gap, Message, Missed};
use partisan_tokio::messaging::ChannelId;
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::{Node, Subscriber, TopicEvent, WhenFull};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::support::small_queues::{growth_of_traffic, run, run_with};
use crate::support::{MILLISECOND, MINUTE, SECOND, partial_view, pass};

/// A sequence number and padding.
type Publication = (u64, String);

/// Who sends the copies of a publication.
#[derive(Clone, Copy, Debug)]
enum Sender {
    Task,
    /// The topic server, which publishes for actors and on an endpoint.
    Server,
}

/// What a subscriber has seen.
#[derive(Clone, Debug, Default)]
struct Seen {
    messages: u64,
    missed: u64,
    gaps: u64,
    longest_pause: Duration,
}

async fn subscribe(node: &Node, name: &str, when_full: WhenFull) -> Subscriber<Publication> {
    let options = SpawnOptions::default().mailbox(1 << 16, 1 << 30);
    node.topic(name).await.unwrap().subscribe_with(when_full, options).await.unwrap()
}

/// Reads the topic "t", and checks that the publications come in order and at most once.
async fn read(node: &Node, when_full: WhenFull) -> impl Fn() -> Seen + use<> {
    let mut subscriber = subscribe(node, "t", when_full).await;
    let seen = Arc::<Mutex<Seen>>::default();
    let noted = Arc::clone(&seen);
    tokio::spawn(async move {
        let mut last = None::<(u64, Instant)>;
        while let Some(event) = subscriber.recv().await {
            let mut seen = noted.lock().unwrap();
            match event {
                Message((number, _)) => {
                    if let Some((before, at)) = last.replace((number, Instant::now())) {
                        assert!(before < number);
                        seen.longest_pause = seen.longest_pause.max(at.elapsed());
                    }
                    seen.messages += 1;
                }
                Missed(count) => seen.missed += count,
                _ => seen.gaps += 1,
            }
        }
    });
    move || seen.lock().unwrap().clone()
}

/// Publishes to the topic "t" every 10 ms.
fn publish(node: &Node, sender: Sender, count: u64, bytes: usize) -> JoinHandle<()> {
    let node = node.clone();
    tokio::spawn(async move {
        let topic = node.topic("t").await.unwrap();
        let name = TopicName::new("t").unwrap();
        let server = node.server(TopicServer::on(node.id()));
        for number in 0..count {
            let publication = (number, "x".repeat(bytes));
            match sender {
                Sender::Task => topic.publish(&publication).await.unwrap(),
                Sender::Server => {
                    let call = TopicCall::publish(&name, ChannelId::DEFAULT, &publication).unwrap();
                    assert_eq!(server.call_with(&call, MINUTE).await, Ok(TopicReply::Done));
                }
            }
            pass(10 * MILLISECOND).await;
        }
    })
}

#[test]
#[ignore = "long tier"]
fn frozen_nodes_are_skipped_and_their_subscribers_learn_how_many_messages_they_missed() {
    for sender in [Sender::Task, Sender::Server] {
        run(4, async |network, cluster| {
            let healthy = read(cluster.node(1), WhenFull::Miss).await;
            let frozen = read(cluster.node(2), WhenFull::Miss).await;
            let _other = read(cluster.node(3), WhenFull::Miss).await;
            // A dropped `WhenFull::Wait` subscriber must not cause backpressure.
            drop(subscribe(cluster.node(2), "t", WhenFull::Wait).await);

            let publisher = publish(cluster.node(0), sender, 400, 20_000);
            pass(SECOND / 2).await;
            [2, 3].into_iter().for_each(|node| network.pause(cluster.node(node).id()));
            pass(3 * SECOND).await;
            [2, 3].into_iter().for_each(|node| network.resume(cluster.node(node).id()));
            publisher.await?;
            pass(5 * SECOND).await;

            let healthy = healthy();
            let frozen = frozen();
            assert!(healthy.messages == 400 && healthy.longest_pause < SECOND, "{healthy:?}");
            assert!(frozen.missed > 0 && frozen.gaps == 0, "{sender:?}: {frozen:?}");
            assert_eq!(frozen.messages + frozen.missed, 400);
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn publishers_wait_for_a_frozen_node_that_has_a_when_full_wait_subscriber() {
    for sender in [Sender::Task, Sender::Server] {
        run(2, async |network, cluster| {
            let publisher = publish(cluster.node(0), sender, 1, 0);
            publisher.await?;
            let _first = read(cluster.node(1), WhenFull::Miss).await;
            let patient = read(cluster.node(1), WhenFull::Wait).await;

            network.pause(cluster.node(1).id());
            let publisher = publish(cluster.node(0), sender, 200, 20_000);
            pass(3 * SECOND).await;
            assert!(!publisher.is_finished());

            network.resume(cluster.node(1).id());
            publisher.await?;
            pass(5 * SECOND).await;
            let seen = patient();
            assert_eq!((seen.messages, seen.missed, seen.gaps), (200, 0, 0), "{sender:?}");
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn publishers_wait_for_a_subscriber_on_a_non_neighbor() {
    for sender in [Sender::Task, Sender::Server] {
        run_with(partial_view(100 * MILLISECOND), 10, async |_, cluster| {
            for node in cluster.nodes() {
                node.topic::<Publication>("t").await?;
            }
            pass(20 * SECOND).await;
            let (from, others) = cluster.nodes().split_first().ok_or("no nodes")?;
            let to = others.iter().find(|it| !from.is_connected(it.id())).ok_or("a mesh")?;
            let small = SpawnOptions::default().mailbox(1, 1 << 10);
            let topic = to.topic::<Publication>("t").await?;
            let mut subscriber = topic.subscribe_with(WhenFull::Wait, small).await?;

            let publisher = publish(from, sender, 600, 20_000);
            pass(20 * SECOND).await;
            assert!(!publisher.is_finished(), "{sender:?}");

            for number in 0..600 {
                let event = subscriber.recv().await;
                assert!(
                    matches!(event, Some(Message((it, _))) if it == number),
                    "{sender:?} {number}"
                );
            }
            Ok(publisher.await?)
        });
    }
}

#[test]
#[ignore = "long tier"]
fn publishers_wait_for_a_lane_that_drains_slowly() {
    for (sender, count, bytes) in [
        (Sender::Task, 300, 10_000),
        (Sender::Task, 10, 300_000),
        (Sender::Server, 300, 10_000),
        (Sender::Server, 10, 300_000),
    ] {
        run(2, async |network, cluster| {
            let seen = read(cluster.node(1), WhenFull::Miss).await;
            network.slow(cluster.node(0).id(), cluster.node(1).id(), Some(250_000));
            publish(cluster.node(0), sender, count, bytes).await?;
            pass(15 * SECOND).await;
            assert_eq!(seen().messages, count, "{sender:?} {bytes}: {:?}", seen());
            Ok(())
        });
    }
}

#[test]
fn subscribing_does_not_wait_for_a_frozen_node_and_its_late_confirmation_causes_a_gap() {
    run(3, async |network, cluster| {
        let (here, frozen) = (cluster.node(0), cluster.node(2));
        let mut old = subscribe(here, "old", WhenFull::Miss).await;
        // Only a node that has published to the topic can have caused a loss.
        frozen.topic::<Publication>("new").await?.publish(&(0, String::new())).await?;
        pass(SECOND).await;

        network.pause(frozen.id());
        let timed = async |node, name| {
            let began = Instant::now();
            (subscribe(node, name, WhenFull::Miss).await, began.elapsed())
        };

        assert_eq!(timed(here, "old").await.1, Duration::ZERO);
        let (mut new, took) = timed(here, "new").await;
        assert!((NODE_PATIENCE..SECOND).contains(&took), "{took:?}");
        assert!(timed(here, "next").await.1 < SECOND / 10, "the node is known to be late");
        assert!(timed(cluster.node(1), "first").await.1 < SECOND, "the node was never heard");

        network.resume(frozen.id());
        assert_eq!(timeout(5 * SECOND, new.recv()).await?, Some(Gap));
        assert!(timeout(5 * SECOND, old.recv()).await.is_err());
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_dead_subscriber_causes_no_flood_of_relays() {
    for sender in [Sender::Task, Sender::Server] {
        for when_full in [WhenFull::Miss, WhenFull::Wait] {
            run(7, async |network, cluster| {
                let _dead = read(cluster.node(1), when_full).await;
                let healthy = read(cluster.node(2), WhenFull::Miss).await;

                let publisher = publish(cluster.node(0), sender, 400, 1_000);
                let kill = || network.kill(cluster.node(1).id());
                assert!(growth_of_traffic(&network, kill).await < 2, "{sender:?}");
                publisher.await?;
                pass(SECOND).await;

                let seen = healthy();
                assert_eq!(seen.messages, 400);
                assert!(when_full == WhenFull::Wait || seen.longest_pause < SECOND / 2, "{seen:?}");
                Ok(())
            });
        }
    }
}

#[test]
#[ignore = "long tier"]
fn publications_are_relayed_when_only_the_direct_link_is_lost() {
    for sender in [Sender::Task, Sender::Server] {
        run(3, async |network, cluster| {
            let (from, to) = (cluster.node(0), cluster.node(1));
            let seen = read(to, WhenFull::Miss).await;
            // Start the publisher's topic server without publishing.
            publish(from, sender, 0, 0).await?;
            pass(SECOND).await;

            network.cut(from.id(), to.id());
            network.reset(from.id(), to.id());
            pass(SECOND).await;
            assert!(!from.is_connected(to.id()));

            publish(from, sender, 300, 100).await?;
            pass(SECOND).await;
            assert_eq!(seen().messages, 300, "{sender:?}: {:?}", seen());
            Ok(())
        });
    }
}

#[test]
fn canceled_subscriptions_to_a_blocked_topic_leak_nothing_and_the_blocker_can_unsubscribe() {
    run(1, async |_, cluster| {
        let node = cluster.node(0);
        let topic = node.topic::<Publication>("t").await?;
        let small = SpawnOptions::default().mailbox(1, 1 << 10);
        let blocker = topic.subscribe_with(WhenFull::Wait, small).await?;
        let seen = read(node, WhenFull::Miss).await;
        publish(node, Sender::Task, 5, 0).await?;

        for _ in 0..partisan_sim::tier::pick(500, MAX_WAITING + 1) {
            assert!(timeout(MILLISECOND, topic.subscribe()).await.is_err());
        }
        pass(SECOND).await;
        let overview = node.overview().await.topics.ok_or("no topics")?;
        // The two subscribers are the blocker and the reader.
        assert_eq!((overview.waiting, node.topic_counts().subscribers), (0, 2));

        timeout(MILLISECOND, subscribe(node, "other", WhenFull::Miss)).await?;
        topic.unsubscribe(blocker.id()).await?;
        timeout(SECOND / 2, topic.subscribe()).await??;
        assert_eq!(seen().messages, 5);
        Ok(())
    });
}

#[test]
fn batched_publications_are_counted_and_delivered_individually() {
    const BOUND: u64 = 50;
    run(2, async |_, cluster| {
        let topic = cluster.node(0).topic::<u64>("t").await?;
        let there = cluster.node(1).topic::<u64>("t").await?;
        let bounded = SpawnOptions::default().mailbox(BOUND as usize, 1 << 20);
        let mut small = there.subscribe_with(WhenFull::Miss, bounded).await?;
        let mut large = there.subscribe().await?;
        let mut process = cluster.node(1).attach(SpawnOptions::default()).await?;
        there.feed(process.id(), WhenFull::Wait).await?;

        for burst in 0..10 {
            for number in 8 * burst..8 * (burst + 1) {
                topic.publish(&number).await?;
            }
            pass(SECOND).await;
        }

        for number in 0..80 {
            assert_eq!(large.recv().await, Some(Message(number)));
            let Some(Input::Message(message)) = process.receive().await else { panic!("{number}") };
            assert_eq!(message.from, cluster.node(0).id());
            assert_eq!(TopicEvent::read(&message.payload), Some(("t", Message(number))));
        }

        for number in 0..BOUND {
            assert_eq!(small.recv().await, Some(Message(number)));
        }
        assert_eq!(small.recv().await, Some(Missed(80 - BOUND)));
        Ok(())
    });
}
