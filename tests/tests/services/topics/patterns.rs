//! Patterns on tokio and in an `Endpoint`.

use std::iter::from_fn;

use bytes::Bytes;
use futures_util::future::try_join_all;
use partisan_proto::endpoint::Network;
use partisan_proto::processes::client::{Pattern, Topic};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{Contact, Node, PatternSubscriber, TopicEvent, WhenFull};
use tokio::time::timeout;

use super::start_nodes;
use crate::support::managers::MANAGERS;
use crate::support::{MINUTE, Outcome, SECOND, cluster, id, ms, pass};

const NODES: usize = 7;
const PUBLISHERS: [usize; 2] = [2, 6];
const COUNT: u32 = 150;

/// Publishes each number to a topic that matches `+/x/#`, and to one that does not.
async fn publish(node: &Node, publisher: usize) -> Outcome {
    for number in 0..COUNT {
        for name in [format!("{publisher}/x/{}", number % 11), format!("{publisher}/y")] {
            node.topic(&name).await?.publish(&(publisher, number)).await?;
        }
        pass(ms(20)).await;
    }
    Ok(())
}

/// Checks the order, and that each loss is reported. Returns whether there was a report.
fn check(subscriber: &mut PatternSubscriber) -> bool {
    let mut next = [0; NODES];
    let (mut received, mut missed, mut has_gap) = (0, 0, false);
    while let Some(event) = subscriber.try_recv() {
        match event {
            TopicEvent::Message(message) => {
                let (publisher, number): (usize, u32) = message.decode().unwrap();
                assert_eq!(message.topic(), format!("{publisher}/x/{}", number % 11));
                assert!(number >= next[publisher], "{number} of n{publisher} is out of order");
                next[publisher] = number + 1;
                received += 1;
            }
            TopicEvent::Missed(count) => missed += count,
            TopicEvent::Gap => has_gap = true,
            other => panic!("{other:?}"),
        }
    }

    let all = u64::from(COUNT) * PUBLISHERS.len() as u64;
    assert!(
        received + missed == all || (has_gap && received + missed < all),
        "{received} and {missed}"
    );
    missed > 0 || has_gap
}

#[test]
#[ignore = "long tier"]
fn under_every_overlay_a_pattern_keeps_the_order_across_topics_and_reports_each_loss() {
    for (manager, has_faults) in MANAGERS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let seeds = 0..tier::pick(1, 8);
        Sweep::new(seeds).once().run(async |simulation: Simulation| -> Outcome {
            let nodes = start_nodes(&simulation, manager, NODES).await?;
            let patterns = try_join_all(nodes.iter().map(|node| node.pattern("+/x/#"))).await?;
            pass(5 * SECOND).await;
            let subscribe = |(node, when_full)| {
                let pattern: &partisan_tokio::Pattern = &patterns[node];
                pattern.subscribe_with(when_full, SpawnOptions::default())
            };
            let places = [(2, WhenFull::Miss), (3, WhenFull::Miss), (4, WhenFull::Wait)];
            let mut subscribers = try_join_all(places.map(subscribe)).await?;

            let network = simulation.network();
            let disturb = async {
                pass(SECOND + ms(simulation.seed())).await;
                for (one, other) in (0..NODES).flat_map(|it| [(3, it), (6, it)]) {
                    if has_faults && one != other {
                        network.cut(id(one), id(other));
                        network.reset(id(one), id(other));
                    }
                }
                pass(SECOND * (1 + simulation.seed() as u32)).await;
                network.heal();
                Ok(())
            };
            let publishers = try_join_all(PUBLISHERS.map(|it| publish(&nodes[it], it)));
            tokio::try_join!(biased; publishers, disturb)?;
            pass(MINUTE).await;

            let reports = subscribers.iter_mut().map(check).filter(|it| *it).count();
            assert!(has_faults || reports == 0, "{manager:?} reports a loss without a fault");

            nodes[6].topic("6/x").await?.publish(&()).await?;
            pass(5 * SECOND).await;
            for event in subscribers.iter_mut().map(PatternSubscriber::try_recv) {
                assert!(
                    matches!(event, Some(TopicEvent::Message(_))),
                    "{manager:?} gives {event:?}"
                );
            }
            Ok(())
        });
    }
}

#[test]
fn an_endpoint_listens_to_a_pattern_and_asks_for_subscribers() -> Outcome {
    let mut network = Network::default();
    let [here, there] = [network.start(|_| {})?, network.start(|_| {})?];
    let now = network.now();
    network[there].join(now, Contact::at(Network::address(here)))?;
    let mut listener =
        network[here].listen(now, Pattern::new("prices/+")?.events(WhenFull::Wait))?;
    let topics = ["prices/tea", "news", "prices/coffee"].map(|it| Topic::<u32>::new(it).unwrap());
    let early = network[there].request(now, topics[1].has_subscribers());
    network.run_for(5 * SECOND);
    assert!(network[here].is_listening(&listener));
    assert_eq!(network[there].take_outcome(&early), Some(Ok(true)));

    let now = network.now();
    let questions = topics.each_ref().map(|it| network[there].request(now, it.has_subscribers()));
    let _publications = topics.each_ref().map(|it| network[there].request(now, it.publish(&7)));
    network.run_for(SECOND);
    let answers = questions.each_ref().map(|it| network[there].take_outcome(it));
    assert_eq!(answers, [true, false, true].map(|it| Some(Ok(it))));
    for name in ["prices/tea", "prices/coffee"] {
        let event = network[here].take_event(&mut listener);
        let Some(Ok(TopicEvent::Message(message))) = event else { panic!("{event:?}") };
        assert_eq!((message.topic(), message.decode::<u32>()?), (name, 7));
    }
    assert_eq!(network[here].take_event(&mut listener), None);
    Ok(())
}

/// The topic or pattern whose subscriber never reads.
const BLOCKED: [&str; 2] = ["prices/eu", "prices/+"];
/// Patterns that match before and after that one.
const HEALTHY: [&str; 4] = ["prices/eu", "#", "prices/#", "+/eu"];
const LARGE: usize = 256 << 10;

#[test]
fn a_blocked_subscriber_keeps_nothing_from_the_topics_and_patterns_of_other_nodes() {
    Sweep::new(0..2).run(async |simulation| -> Outcome {
        let cluster = cluster(&simulation, 3).await?;
        let topic = cluster.node(0).topic::<Bytes>("prices/eu").await?;
        let options = SpawnOptions::default().mailbox(4, LARGE);
        let blocker = cluster.node(1);
        let _subscriber: Box<dyn Send> = match BLOCKED[simulation.seed() as usize] {
            "prices/eu" => Box::new(
                blocker
                    .topic::<Bytes>("prices/eu")
                    .await?
                    .subscribe_with(WhenFull::Wait, options)
                    .await?,
            ),
            text => Box::new(
                blocker.pattern(text).await?.subscribe_with(WhenFull::Wait, options).await?,
            ),
        };
        pass(2 * SECOND).await;
        while timeout(SECOND, topic.publish(&vec![0; LARGE].into())).await.is_ok() {}

        let mut exact = cluster.node(2).topic::<Bytes>("prices/eu").await?.subscribe().await?;
        let mut patterns = Vec::new();
        for text in HEALTHY {
            patterns.push(cluster.node(2).pattern(text).await?.subscribe().await?);
        }
        pass(MINUTE).await;
        for _ in 0..5 {
            timeout(SECOND, topic.publish(&Bytes::new())).await.unwrap_err();
        }

        assert_eq!(from_fn(|| exact.try_recv()).filter(is_message).count(), 5);
        for mut pattern in patterns {
            assert_eq!(from_fn(|| pattern.try_recv()).filter(is_message).count(), 5);
        }
        Ok(())
    });
}

#[test]
fn in_an_endpoint_a_blocked_subscriber_delays_only_itself_and_misses_nothing() -> Outcome {
    let mut network = Network::default();
    let now = network.now();
    for node in 0..3 {
        network.start(|options| options.host.mailbox.bytes = LARGE)?;
        if node > 0 {
            network[node].join(now, Contact::at(Network::address(0)))?;
        }
    }
    let topic = Topic::<(u32, Bytes)>::new("prices/eu")?;
    let mut blocker = network[1].listen(now, topic.events(WhenFull::Wait))?;
    let mut exact = network[2].listen(now, topic.events(WhenFull::Wait))?;
    let mut pattern = network[2].listen(now, Pattern::new("prices/#")?.events(WhenFull::Wait))?;
    network.run_for(5 * SECOND);

    let mut requests = Vec::new();
    for number in 0..24 {
        let now = network.now();
        requests.push(network[0].request(now, topic.publish(&(number, vec![0; LARGE].into()))));
        network.run_for(ms(100));
        let event = network[2].take_event(&mut exact);
        assert!(
            matches!(event, Some(Ok(TopicEvent::Message((got, _)))) if got == number),
            "{number}"
        );
        assert!(network[2].take_event(&mut pattern).is_some_and(|it| is_message(&it.unwrap())));
    }
    assert!(network[0].take_outcome(&requests[23]).is_none(), "the publisher must wait");

    for number in 0..24 {
        let event = network[1].take_event(&mut blocker);
        assert!(
            matches!(event, Some(Ok(TopicEvent::Message((got, _)))) if got == number),
            "{number}"
        );
        network.run_for(ms(50));
    }
    assert!(requests.iter().all(|request| network[0].take_outcome(request) == Some(Ok(()))));
    assert!(network[2].take_event(&mut exact).is_none());
    Ok(())
}

const fn is_message<T>(event: &TopicEvent<T>) -> bool {
    matches!(event, TopicEvent::Message(_))
}
