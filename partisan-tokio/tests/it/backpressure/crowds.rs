//! Many topics that wait for one mailbox. No time passes while its process receives, so the tests
//! see a wake-up that is lost, although a retry timer would make up for it.

use std::time::Duration;

use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{Node, Topic, TopicEvent, WhenFull};
use tokio::time::Instant;

use crate::support::{me, pass, start_simulated};

const TOPICS: usize = 30;
const MAILBOX: usize = 4;

/// Topics that wait for the full mailbox of the returned process. Each publishes its number `count`
/// times, and has a second subscriber that never blocks it.
async fn blocked_topics(node: &Node, count: usize) -> (Process, Vec<Topic<usize>>, Process) {
    let process = node.attach(SpawnOptions::default().mailbox(MAILBOX, 1 << 20)).await.unwrap();
    let other = me(node).await;
    let mut topics = Vec::new();
    for number in 0..TOPICS {
        let topic = node.topic(&format!("topic {number}")).await.unwrap();
        topic.feed(process.id(), WhenFull::Wait).await.unwrap();
        topic.feed(other.id(), WhenFull::Miss).await.unwrap();
        for _ in 0..count {
            topic.publish(&number).await.unwrap();
        }
        topics.push(topic);
    }
    pass(Duration::from_millis(1)).await;
    (process, topics, other)
}

/// The topics of the next `count` publications.
async fn receive_at_once(process: &mut Process, count: usize) -> Vec<usize> {
    let began = Instant::now();
    let mut topics = Vec::new();
    while topics.len() < count {
        let Some(Input::Message(message)) = process.receive().await else { panic!() };
        let Some((_, TopicEvent::Message(topic))) = TopicEvent::read(&message.payload) else {
            panic!("{message:?}");
        };
        topics.push(topic);
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    topics
}

#[tokio::test(start_paused = true)]
async fn topics_with_a_backlog_take_turns_at_a_full_mailbox() {
    const COUNT: usize = 40;
    let node = start_simulated("a@host").await;
    let (mut process, _topics, _other) = blocked_topics(&node, COUNT).await;

    let received = receive_at_once(&mut process, TOPICS * COUNT).await;
    let first_rounds = &received[..2 * TOPICS * MAILBOX];
    assert!((0..TOPICS).all(|topic| first_rounds.contains(&topic)), "{first_rounds:?}");
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_no_longer_waits_passes_its_turn_on() {
    let node = start_simulated("a@host").await;
    let (mut process, topics, other) = blocked_topics(&node, 1).await;
    for (number, topic) in topics.iter().enumerate().take(TOPICS - 1).skip(MAILBOX) {
        topic.unsubscribe(process.id()).await.unwrap();
        // Half of the forwarders lose their last subscriber.
        if number % 2 == 0 {
            topic.unsubscribe(other.id()).await.unwrap();
        }
    }
    pass(Duration::from_secs(1)).await;

    assert_eq!(receive_at_once(&mut process, MAILBOX + 1).await, [0, 1, 2, 3, TOPICS - 1]);
}

#[tokio::test(start_paused = true)]
async fn all_topics_go_on_when_the_process_that_blocks_them_exits() {
    let node = start_simulated("a@host").await;
    let (process, _topics, mut other) = blocked_topics(&node, 10).await;

    drop(process);
    receive_at_once(&mut other, TOPICS * 10).await;
}
