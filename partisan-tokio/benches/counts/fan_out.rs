//! The operations of topics, patterns and groups.

use std::hint::black_box;

use partisan_proto::internals::services::Patterns;
use partisan_proto::processes::topics::TopicName;
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::{Node, Topic, TopicEvent, WhenFull};

use crate::operations::{MESSAGE, REPETITIONS, Round, cluster, leak, on_arrivals, on_message};

const TOPICS: usize = 1_000;

/// Publishes to the topics round-robin. Each has one subscriber, a task on the other node.
pub(crate) async fn publication() -> Round {
    let nodes = cluster(2).await;
    let mut topics = Vec::new();
    for number in 0..TOPICS {
        let name = format!("room {number}");
        subscribe(&nodes[1], &name).await;
        topics.push(topic(&nodes[0], &name).await);
    }
    publish_in_turn(topics)
}

/// Opens a handle for each publication, to a topic that has a subscriber on the other node or none.
pub(crate) async fn fresh_handle(has_subscriber: bool) -> Round {
    let nodes = cluster(2).await;
    subscribe(&nodes[1], if has_subscriber { "rooms/7/chat" } else { "other" }).await;
    Round::new(1, move || async move {
        let message = String::from(MESSAGE);
        for _ in 0..REPETITIONS {
            topic(&nodes[0], "rooms/7/chat").await.publish(&message).await.expect("sent");
            if !has_subscriber {
                on_arrivals(1);
            }
        }
    })
}

/// Publishes to the topics round-robin. One pattern on the other node matches them all.
pub(crate) async fn pattern() -> Round {
    let nodes = cluster(2).await;
    let pattern = nodes[1].pattern("rooms/+/chat").await.expect("the server starts");
    let subscriber = pattern.subscribe_with(WhenFull::Wait, SpawnOptions::default());
    let mut subscriber = subscriber.await.expect("confirmed");
    tokio::spawn(async move {
        while let Some(TopicEvent::Message(message)) = subscriber.recv().await {
            on_message(&message.decode::<String>().expect("a text"));
        }
    });
    let mut topics = Vec::new();
    for number in 0..TOPICS {
        topics.push(topic(&nodes[0], &format!("rooms/{number}/chat")).await);
    }
    publish_in_turn(topics)
}

/// Finds the one pattern among `count` that matches a name. There are three shapes of them.
pub(crate) async fn matching(count: usize) -> Round {
    let mut patterns = Patterns::default();
    let mut names = Vec::new();
    for number in 0..count {
        let (pattern, name) = match number % 3 {
            0 => (format!("homes/{number}/+/heat"), format!("homes/{number}/hall/heat")),
            1 => (format!("homes/{number}/#"), format!("homes/{number}/hall/light")),
            _ => (format!("homes/+/door-{number}/lock"), format!("homes/x/door-{number}/lock")),
        };
        patterns.insert(&TopicName::pattern(&pattern).expect("well-formed"));
        names.push(TopicName::new(&name).expect("short"));
    }

    let (patterns, names) = (leak(patterns), leak(names));
    Round::new(1, move || async move {
        for turn in 0..REPETITIONS {
            on_arrivals(black_box(patterns.matching(&names[turn * 7_919 % count])).len());
        }
    })
}

/// Sends to a group whose one member is a task on the other node.
pub(crate) async fn group_message() -> Round {
    let nodes = cluster(2).await;
    let mut member = nodes[1].attach(SpawnOptions::default()).await.expect("the node runs");
    let joined = nodes[1].group("workers").await.expect("the server starts");
    joined.join(member.id()).await.expect("there is room");
    tokio::spawn(async move {
        while let Some(Input::Message(message)) = member.receive().await {
            on_message(&message.decode::<String>().expect("a text"));
        }
    });

    let group = leak(nodes[0].group("workers").await.expect("the server starts"));
    group.changes().await.expect("the node runs").recv().await.expect("the member");
    Round::new(1, move || async move {
        for _ in 0..REPETITIONS {
            group.send(MESSAGE).await.expect("sent");
        }
    })
}

async fn topic(node: &Node, name: &str) -> Topic<String> {
    node.topic(name).await.expect("the server starts")
}

async fn subscribe(node: &Node, name: &str) {
    let topic = topic(node, name).await;
    let subscriber = topic.subscribe_with(WhenFull::Wait, SpawnOptions::default());
    let mut subscriber = subscriber.await.expect("confirmed");
    tokio::spawn(async move {
        while let Some(TopicEvent::Message(message)) = subscriber.recv().await {
            on_message(&message);
        }
    });
}

fn publish_in_turn(topics: Vec<Topic<String>>) -> Round {
    let topics = leak(topics);
    Round::new(1, move || async move {
        let message = String::from(MESSAGE);
        for topic in topics.iter().cycle().take(REPETITIONS) {
            topic.publish(&message).await.expect("sent");
        }
    })
}
