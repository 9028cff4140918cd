//! The news that each node has for all others, and the check that it has arrived.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use partisan_proto::types::MessageId;
use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::{Node, Subscriber, TopicEvent};
use tokio::time::timeout;

use super::scene::{Event, Scene, Subject};
use crate::support::{MINUTE, Outcome, ms, pass};

const GROUP: &str = "users";
/// How many members, topics or broadcasts each node adds.
const ITEMS: usize = 60;
/// The length of a member's value and of a broadcast.
const VALUE_LEN: usize = 1_000;
const TOPIC_LEN: usize = 250;

pub(super) struct News {
    subject: Subject,
    nodes: Vec<Member>,
}

/// A running node, with what it has added and received.
struct Member {
    node: Node,
    users: Vec<Process>,
    subscribers: Vec<Subscriber<usize>>,
    broadcasts_sent: usize,
    received: Arc<Mutex<Vec<MessageId>>>,
}

impl News {
    pub(super) const fn new(subject: Subject) -> Self {
        Self { subject, nodes: Vec::new() }
    }

    pub(super) async fn add_node(&mut self, node: Node) -> Outcome {
        let received = Arc::<Mutex<Vec<MessageId>>>::default();
        match self.subject {
            Subject::Presence => _ = node.group(GROUP).await?,
            Subject::Topics => _ = node.topic::<usize>(&topic(0, 0)).await?,
            Subject::Broadcasts => {
                let mut broadcasts = node.broadcasts("default", Overflow::Wait)?;
                let received = received.clone();
                tokio::spawn(async move {
                    while let Some(broadcast) = broadcasts.recv().await {
                        if let Broadcast::Message(message) = broadcast {
                            received.lock().unwrap().push(message.id());
                        }
                    }
                });
            }
        }
        let users = Vec::new();
        let subscribers = Vec::new();
        self.nodes.push(Member { node, users, subscribers, broadcasts_sent: 0, received });
        Ok(())
    }

    /// All nodes add their items at the same time, one after the other.
    pub(super) async fn create(&mut self) -> Outcome {
        let subject = self.subject;
        let nodes = self.nodes.iter_mut().enumerate();
        let create = nodes.map(|(number, member)| member.create(subject, number));
        futures_util::future::try_join_all(create).await?;
        Ok(())
    }

    /// Forgets all other nodes, because they are lost.
    pub(super) fn keep_first(&mut self, count: usize) {
        self.nodes.truncate(count);
    }

    /// Describes what a node still lacks, or has too much.
    pub(super) async fn find_lag(&self) -> Outcome<Option<String>> {
        let all = |count: fn(&Member) -> usize| self.nodes.iter().map(count).sum::<usize>();
        for Member { node, received, .. } in self.nodes.iter().rev() {
            let (count, expected) = match self.subject {
                Subject::Presence => {
                    let values = node.group(GROUP).await?.values::<String>().await?;
                    (values.len(), all(|it| it.users.len()))
                }
                Subject::Topics => (node.topic_counts().topics, all(|it| it.subscribers.len())),
                Subject::Broadcasts => {
                    let expected = self.count_broadcasts();
                    (received.lock().unwrap().len(), expected)
                }
            };
            let roster = node.roster().await?.len();
            if count != expected || roster != self.nodes.len() {
                let name = node.name();
                return Ok(Some(format!("{name} has {count} of {expected}, and {roster} nodes")));
            }
        }
        Ok(None)
    }

    pub(super) async fn verify(mut self) -> Outcome {
        if let Some(lag) = self.find_lag().await? {
            return Err(lag.into());
        }

        // Each node publishes to a topic of every node.
        let nodes = Vec::from_iter(self.nodes.iter().map(|member| member.node.clone()));
        for (number, member) in self.nodes.iter_mut().enumerate() {
            for (item, (node, subscriber)) in nodes.iter().zip(&mut member.subscribers).enumerate()
            {
                node.topic(&topic(number, item)).await?.publish(&item).await?;
                loop {
                    match timeout(MINUTE, subscriber.recv()).await {
                        Ok(Some(TopicEvent::Gap)) => {}
                        Ok(Some(TopicEvent::Message(it))) if it == item => break,
                        other => return Err(format!("node {number} gets {other:?}").into()),
                    }
                }
            }
        }
        Ok(())
    }

    /// The broadcasts of the running nodes, and those of lost nodes that have reached one of them.
    fn count_broadcasts(&self) -> usize {
        let is_lost = |id: &MessageId| self.nodes.iter().all(|it| it.node.id() != id.origin.node);
        let mut of_lost_nodes = BTreeSet::<MessageId>::new();
        for member in &self.nodes {
            of_lost_nodes.extend(member.received.lock().unwrap().iter().copied().filter(is_lost));
        }
        of_lost_nodes.len() + self.nodes.iter().map(|it| it.broadcasts_sent).sum::<usize>()
    }
}

impl Member {
    async fn create(&mut self, subject: Subject, number: usize) -> Outcome {
        let node = &self.node;
        let value = "v".repeat(VALUE_LEN);
        for item in 0..ITEMS {
            match subject {
                Subject::Presence => {
                    let user = node.attach(SpawnOptions::default()).await?;
                    node.group(GROUP).await?.join_with(user.id(), &value).await?;
                    self.users.push(user);
                }
                Subject::Topics => {
                    let topic = node.topic(&topic(number, item)).await?;
                    self.subscribers.push(topic.subscribe().await?);
                }
                Subject::Broadcasts => {
                    node.broadcast("default", &value).await?;
                    self.broadcasts_sent += 1;
                }
            }
            pass(ms(5)).await;
        }
        Ok(())
    }
}

/// The bytes of one copy of the news for each node that can get it only across the link.
pub(super) const fn missing_bytes(scene: &Scene) -> usize {
    let item_len = match scene.subject {
        Subject::Presence | Subject::Broadcasts => VALUE_LEN,
        Subject::Topics => TOPIC_LEN,
    };
    let pairs = match scene.event {
        // The joiner's contacts are in the other region.
        Event::Join => 2 * scene.size - 1,
        Event::Heal | Event::Loss => 2 * scene.size * scene.size,
    };
    pairs * ITEMS * item_len
}

fn topic(node: usize, item: usize) -> String {
    format!("{:.<TOPIC_LEN$}", format!("{node}/{item}"))
}
