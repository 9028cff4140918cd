//! How each row sends and receives. All send a `String`, and all receivers decode it.

use std::sync::Arc;
use std::time::Duration;

use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::{Group, Node, NodeId, SendOptions, Topic, TopicEvent, WhenFull};

use crate::Arrivals;

/// The name of the topic and of the group.
const NAME: &str = "room";
const HANDLER: &str = "default";
/// The handler for which all nodes send. It does not deliver to the sender.
pub(crate) const ALL_SEND: &str = "all-send";

/// A way to reach all receivers. Each applies backpressure from slow receivers to the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Row {
    /// The baseline: one send to the inbox of each node.
    Plain,
    /// One subscriber on each node.
    Topic,
    /// One member on each node.
    Group,
    Broadcast,
    /// Every node broadcasts to the other four.
    AllSend,
}

/// The sending side of a row.
#[derive(Clone, Debug)]
pub(crate) enum Sender {
    Plain(Node, Vec<NodeId>),
    Topic(Topic<String>),
    Group(Group),
    Broadcast(Node, &'static str),
}

impl Row {
    pub(crate) const ALL: [Self; 5] =
        [Self::Plain, Self::Topic, Self::Group, Self::Broadcast, Self::AllSend];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Topic => "topic",
            Self::Group => "group",
            Self::Broadcast => "broadcast",
            Self::AllSend => "all-send",
        }
    }

    const fn handler(self) -> &'static str {
        if matches!(self, Self::AllSend) { ALL_SEND } else { HANDLER }
    }

    /// Starts the task that counts what arrives at a node.
    pub(crate) async fn receive(self, node: &Node, arrivals: Arc<Arrivals>) {
        match self {
            Self::Plain => {
                let mut inbox = node.inbox().expect("no other task took it");
                tokio::spawn(async move {
                    while let Some(message) = inbox.recv().await {
                        arrivals.on_message(&message.decode::<String>().expect("a text"));
                    }
                })
            }
            Self::Topic => {
                let topic = node.topic::<String>(NAME).await.expect("the server starts");
                let subscriber = topic.subscribe_with(WhenFull::Wait, SpawnOptions::default());
                let mut subscriber = subscriber.await.expect("confirmed");
                tokio::spawn(async move {
                    while let Some(event) = subscriber.recv().await {
                        match event {
                            TopicEvent::Message(message) => arrivals.on_message(&message),
                            TopicEvent::Missed(count) => arrivals.on_missed(count),
                            _ => {}
                        }
                    }
                })
            }
            Self::Group => {
                let mut member = node.attach(SpawnOptions::default()).await.expect("room for one");
                let group = node.group(NAME).await.expect("the server starts");
                group.join(member.id()).await.expect("room for one");
                tokio::spawn(async move {
                    while let Some(Input::Message(message)) = member.receive().await {
                        arrivals.on_message(&message.decode::<String>().expect("a text"));
                    }
                })
            }
            Self::Broadcast | Self::AllSend => {
                let mut broadcasts =
                    node.broadcasts(self.handler(), Overflow::Wait).expect("configured");
                tokio::spawn(async move {
                    while let Some(broadcast) = broadcasts.recv().await {
                        match broadcast {
                            Broadcast::Message(message) => {
                                arrivals.on_message(&message.decode::<String>().expect("a text"));
                            }
                            Broadcast::Missed(count) => arrivals.on_missed(count),
                        }
                    }
                })
            }
        };
    }

    pub(crate) async fn sender(self, node: &Node, receivers: &[Node]) -> Sender {
        match self {
            Self::Plain => Sender::Plain(node.clone(), receivers.iter().map(Node::id).collect()),
            Self::Topic => Sender::Topic(node.topic(NAME).await.expect("the server starts")),
            Self::Group => {
                let group = node.group(NAME).await.expect("the server starts");
                while group.count().await.expect("the server runs") < receivers.len() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                Sender::Group(group)
            }
            Self::Broadcast | Self::AllSend => Sender::Broadcast(node.clone(), self.handler()),
        }
    }
}

impl Sender {
    pub(crate) async fn send(&self, message: &String) {
        let options = SendOptions::default();
        match self {
            Self::Plain(node, receivers) => {
                for to in receivers {
                    node.send(*to, message, &options).await.expect("connected");
                }
            }
            Self::Topic(topic) => topic.publish(message).await.expect("sent"),
            Self::Group(group) => _ = group.send(message).await.expect("sent"),
            Self::Broadcast(node, handler) => {
                _ = node.broadcast(handler, message).await.expect("sent")
            }
        }
    }
}
