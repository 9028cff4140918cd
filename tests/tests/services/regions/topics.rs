//! Topics with distant nodes: first publications, what near nodes wait for, and republishers.

use std::iter::from_fn;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use partisan_sim::services::Simulation;
use partisan_tokio::TopicEvent::{Gap, Message};
use partisan_tokio::{Node, Subscriber, Topic, TopicError, TopicEvent};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until};

use super::{LATENCY, Regions, sweep, timed};
use crate::support::{Outcome, SECOND, id, ms, pass};

/// The one-way latency of a node whose round trip exceeds the timeout for a near node.
const DISTANT: Duration = ms(380);
/// How many near nodes keep the common estimate of the round trip low.
const NEAR: usize = 14;

type Price = Option<String>;

/// The recipe of the manual.
async fn republish<T>(from: Topic<Option<T>>, to: Topic<Option<T>>) -> Result<(), TopicError>
where
    T: Serialize + DeserializeOwned + Sync,
{
    let mut events = from.subscribe().await?;
    to.publish(&None).await?;
    while let Some(event) = events.recv().await {
        let message = if let Message(message) = event { message } else { None };
        to.publish(&message).await?;
    }
    Ok(())
}

async fn spawn_republisher(node: &Node, from: &str, to: &str) -> Outcome {
    tokio::spawn(republish::<String>(node.topic(from).await?, node.topic(to).await?));
    pass(5 * SECOND).await;
    Ok(())
}

async fn subscribe(node: &Node, topic: &str) -> Outcome<Subscriber<Price>> {
    Ok(node.topic(topic).await?.subscribe().await?)
}

/// Publishes, and returns how long that took.
async fn publish(node: &Node, topic: &str, price: &str) -> Outcome<Duration> {
    let (result, took) = timed(node.topic(topic).await?.publish(&Some(price))).await;
    Ok(result.map(|()| took)?)
}

fn take_events(subscriber: &mut Subscriber<Price>) -> Vec<TopicEvent<Price>> {
    from_fn(|| subscriber.try_recv()).collect()
}

fn price(text: &str) -> TopicEvent<Price> {
    Message(Some(text.into()))
}

#[test]
fn each_first_publication_reaches_the_one_distant_subscriber() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let regions = Regions::start(&simulation, &[1, NEAR], DISTANT, |_| String::new()).await?;
        let mut subscriber = subscribe(&regions.nodes[0], "prices").await?;
        for node in &regions.nodes[1..] {
            assert!(publish(node, "prices", "first").await? < 8 * DISTANT);
        }
        pass(SECOND).await;
        assert_eq!(take_events(&mut subscriber), vec![price("first"); NEAR]);
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_first_publication_reaches_a_distant_subscriber_whose_session_has_just_begun() {
    // With TLS, the lanes take longest to open.
    let settings = "config.secret = 'a secret of simulated nodes'";
    // The publisher joins node 0, and learns of node 1 from it.
    for (distant, latency) in [(0, DISTANT), (1, DISTANT), (1, 2 * DISTANT)] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let mut regions = Regions::plan(&simulation, &[1, 1, 8], latency);
            let near = [&regions.ids[1 - distant][..], &regions.ids[2]].concat();
            regions.network.set_region_latency(&near, &near, ms(1), ms(1));
            for _ in 0..9 {
                regions.add(&simulation, settings).await?;
            }
            let mut subscriber = subscribe(&regions.nodes[distant], "prices").await?;
            regions.add(&simulation, settings).await?;

            let publisher = &regions.nodes[9];
            while !publisher.neighbors().iter().any(|peer| peer.node == id(distant)) {
                pass(ms(10)).await;
            }
            publish(publisher, "prices", "first").await?;
            pass(2 * SECOND).await;
            assert_eq!(take_events(&mut subscriber), [price("first")]);
            Ok(())
        });
    }
}

#[test]
fn a_first_publication_skips_a_distant_node_that_hangs() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let regions = Regions::start(&simulation, &[1, NEAR], DISTANT, |_| String::new()).await?;
        regions.network.pause(id(0));
        let first = publish(&regions.nodes[1], "prices", "first").await?;
        assert!((8 * DISTANT..6 * SECOND).contains(&first), "{first:?}");
        assert_eq!(publish(&regions.nodes[1], "prices", "second").await?, Duration::ZERO);
        Ok(())
    });
}

#[test]
fn a_distant_region_lengthens_the_waits_of_near_nodes() {
    for latency in [ms(2), LATENCY] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let regions = Regions::start(&simulation, &[3, 3], latency, |_| String::new()).await?;
            for node in &regions.nodes {
                publish(node, "other", "").await?;
            }
            let (_, healthy) = timed(subscribe(&regions.nodes[0], "new")).await;
            regions.network.pause(id(1));
            let (_, hung) = timed(subscribe(&regions.nodes[0], "newer")).await;

            println!(
                "{latency:?}: a new topic takes {healthy:?}, and {hung:?} if a near node hangs"
            );
            assert!(healthy >= 2 * latency && healthy < 2 * latency + ms(5));
            assert_eq!(hung > SECOND, latency == LATENCY);
            Ok(())
        });
    }
}

#[test]
fn with_a_republisher_a_publication_crosses_once() {
    for (topic, expected) in [("prices", 4), ("prices.east", 1)] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let regions = Regions::mesh(&simulation, &[1, 4]).await?;
            spawn_republisher(&regions.nodes[1], "prices", "prices.east").await?;
            let mut subscribers = Vec::new();
            for node in &regions.nodes[1..] {
                subscribers.push(subscribe(node, topic).await?);
            }

            let text = "x".repeat(20_000);
            let bytes = regions.count_crossing_bytes();
            publish(&regions.nodes[0], "prices", &text).await?;
            pass(SECOND).await;
            assert!(subscribers.iter_mut().all(|it| take_events(it) == [price(&text)]));
            assert_eq!(bytes.load(Relaxed) / text.len(), expected);
            Ok(())
        });
    }
}

#[test]
fn subscribers_learn_that_messages_were_lost_while_no_republisher_ran() {
    for is_graceful in [false, true] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let regions = Regions::mesh(&simulation, &[1, 3]).await?;
            let [publisher, first, second, reader] = [0, 1, 2, 3].map(|it| &regions.nodes[it]);
            spawn_republisher(first, "prices", "prices.east").await?;
            let mut subscriber = subscribe(reader, "prices.east").await?;

            if is_graceful {
                first.shutdown().await
            } else {
                regions.network.kill(first.id())
            }
            publish(publisher, "prices", "lost").await?;
            pass(20 * SECOND).await;
            assert_eq!(take_events(&mut subscriber), Vec::from_iter((!is_graceful).then_some(Gap)));

            spawn_republisher(second, "prices", "prices.east").await?;
            publish(publisher, "prices", "next").await?;
            pass(SECOND).await;
            assert_eq!(take_events(&mut subscriber), [Message(None), price("next")]);
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_republisher_before_a_thin_link_keeps_near_subscribers_on_time() {
    const COUNT: u32 = 1_000;
    const INTERVAL: Duration = ms(10);
    for topic in ["prices", "prices.export"] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let regions = Regions::mesh(&simulation, &[3, 1]).await?;
            regions.network.limit_region_bandwidth(&regions.ids[0], &regions.ids[1], Some(1_250_000));
            spawn_republisher(&regions.nodes[1], "prices", "prices.export").await?;
            let mut distant = subscribe(&regions.nodes[3], topic).await?;
            let losses = tokio::spawn(async move {
                let mut losses = 0;
                while let Some(event) = distant.recv().await {
                    losses += usize::from(!matches!(event, Message(Some(_))));
                }
                losses
            });
            let mut near = subscribe(&regions.nodes[2], "prices").await?;
            publish(&regions.nodes[0], "other", "").await?;

            // The publisher sends four times what the link carries.
            let text = "x".repeat(50_000);
            let began = Instant::now();
            let mut delay = Duration::ZERO;
            for due in (0..COUNT).map(|number| began + INTERVAL * number) {
                sleep_until(due).await;
                publish(&regions.nodes[0], "prices", &text).await?;
                assert_eq!(near.recv().await, Some(price(&text)));
                delay = delay.max(due.elapsed());
            }
            pass(60 * SECOND).await;
            regions.nodes[3].shutdown().await;
            let losses = losses.await?;
            println!("{topic}: the near subscriber lags by {delay:?}, the distant one has {losses} losses");
            assert_eq!((delay < INTERVAL, losses > 0), (topic != "prices", topic != "prices"));
            Ok(())
        });
    }
}
