//! The topics and groups of a node as one handle, which a unit test can fake.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::Solo;
use partisan_proto::processes::behaviour::ServerProcess;
use partisan_proto::processes::client::{Request, ServiceError, check_fan_out};
use partisan_proto::processes::groups::GroupServer;
use partisan_proto::processes::topics::{TopicCall, TopicName};
use partisan_proto::types::{CallError, read_whole, write_checked};
use partisan_proto::{ChannelId, CommandError, NodeId, ProcessName};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::types::sync::Mutex;
use crate::{Group, GroupError, Node, SendError, Topic, TopicError};

/// Opens topics and groups by name. Give a server this handle instead of its [`Node`], so that a
/// unit test can substitute a fake and check what the server publishes and joins.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let pubsub = partisan_tokio::PubSub::fake(); // In production: `node.pubsub()`.
/// pubsub.topic("prices").await?.publish(&42_u32).await?;
/// assert_eq!(pubsub.take_published::<u32>("prices"), [42]);
/// # Ok(())
/// # }
/// ```
///
/// It is cheap to clone, and keeps its node running.
#[derive(Clone, Debug)]
pub struct PubSub(pub(super) Backend);

#[derive(Clone, Debug)]
pub(super) enum Backend {
    Node(Node),
    Fake(Arc<Fake>),
}

pub(super) struct Fake {
    node: NodeId,
    /// Calls a real group server, so that the fake has the same rules and limits as a node.
    groups: Mutex<CallServer>,
    published: Mutex<OrderedMap<String, Vec<Bytes>>>,
    sent: Mutex<OrderedMap<ProcessName, Vec<Bytes>>>,
}

/// Erases the server's type. Otherwise every program that uses topics would compile its destructor.
type CallServer = Box<dyn FnMut(Bytes) -> Result<Bytes, CallError> + Send>;

/// # Topics and groups for a server
impl Node {
    /// Returns a handle that opens the topics and groups of this node.
    #[must_use]
    pub fn pubsub(&self) -> PubSub {
        PubSub(Backend::Node(self.clone()))
    }
}

impl PubSub {
    /// Creates a fake for unit tests, which needs no node. Its topics and groups record messages
    /// instead of delivering them. A server in a `TestServer` can join its groups, and stays a
    /// member until it leaves.
    ///
    /// Subscribing to a topic and following a group need a process, so they fail with
    /// [`CommandError::NotSupported`].
    #[must_use]
    pub fn fake() -> Self {
        let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
        let node = server.me().node;
        let call = move |payload: Bytes| {
            let request = server.request(payload);
            server.run();
            server.take_effects();
            server.take_reply(request).ok_or(CallError::Timeout)?.map_err(CallError::Failed)
        };
        Self(Backend::Fake(Arc::new(Fake {
            node,
            groups: Mutex::new(Box::new(call)),
            published: Mutex::default(),
            sent: Mutex::default(),
        })))
    }

    /// As [`Node::topic`].
    ///
    /// # Errors
    /// As [`Node::topic`].
    pub async fn topic<T>(&self, name: &str) -> Result<Topic<T>, TopicError> {
        match &self.0 {
            Backend::Node(node) => node.topic(name).await,
            Backend::Fake(_) => Ok(Topic::new(self.clone(), TopicName::new(name)?)),
        }
    }

    /// As [`Node::group`].
    ///
    /// # Errors
    /// As [`Node::group`].
    pub async fn group(&self, name: &str) -> Result<Group, GroupError> {
        match &self.0 {
            Backend::Node(node) => node.group(name).await,
            Backend::Fake(_) => Group::new(self.clone(), name),
        }
    }

    /// Removes and returns what was published to a topic of a [fake](PubSub::fake), oldest first.
    ///
    /// # Panics
    /// If this is not a fake, or a message does not decode as `T`.
    #[track_caller]
    pub fn take_published<T: DeserializeOwned>(&self, topic: &str) -> Vec<T> {
        let messages = self.expect_fake().published.lock().remove(topic);
        decode_all(messages)
    }

    /// Removes and returns what was sent or offered to a group of a [fake](PubSub::fake), oldest
    /// first.
    ///
    /// # Panics
    /// As [`PubSub::take_published`].
    #[track_caller]
    pub fn take_sent<T: DeserializeOwned>(&self, group: &str) -> Vec<T> {
        let sent = &self.expect_fake().sent;
        decode_all(ProcessName::escape(group).ok().and_then(|name| sent.lock().remove(&name)))
    }

    pub(super) fn node(&self) -> Result<&Node, SendError> {
        const WHAT: &str = "receiving from a fake `PubSub`; use the service simulator";
        match &self.0 {
            Backend::Node(node) => Ok(node),
            Backend::Fake(_) => Err(CommandError::NotSupported(WHAT).into()),
        }
    }

    /// Checks that a channel can carry fan-out messages. A fake accepts every channel.
    pub(super) fn check_fan_out(&self, channel: ChannelId) -> Result<(), SendError> {
        self.node().map_or(Ok(()), |node| Ok(check_fan_out(&node.config().channels, channel)?))
    }

    #[track_caller]
    fn expect_fake(&self) -> &Fake {
        match &self.0 {
            Backend::Node(_) => panic!("only `PubSub::fake()` records messages"),
            Backend::Fake(fake) => fake,
        }
    }
}

impl Fake {
    #[cold]
    pub(super) fn publish(
        &self,
        topic: &TopicName,
        message: &impl Serialize,
    ) -> Result<(), TopicError> {
        // Apply the same validation as a real topic.
        TopicCall::publish(topic, ChannelId::DEFAULT, message)?;
        let payload = write_checked(message).map_err(SendError::Encode)?;
        self.published.lock().entry(topic.as_str().into()).or_default().push(payload);
        Ok(())
    }

    pub(super) fn send(&self, group: &ProcessName, payload: Bytes) {
        self.sent.lock().entry(group.clone()).or_default().push(payload);
    }

    #[cold]
    pub(super) fn call_groups<T>(&self, mut request: Request<T>) -> Result<T, ServiceError> {
        loop {
            let (_, payload, _) = request.write(self.node)?;
            let answer = self.groups.lock()(payload);
            if let Some(outcome) = request.on_answer(answer, (self.node, &|_| false)) {
                return outcome;
            }
        }
    }
}

impl fmt::Debug for Fake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fake").finish_non_exhaustive()
    }
}

#[track_caller]
fn decode_all<T: DeserializeOwned>(messages: Option<Vec<Bytes>>) -> Vec<T> {
    let decoded = messages.iter().flatten().map(|message| read_whole(message));
    decoded.collect::<Result<_, _>>().expect("the recorded messages should decode as `T`")
}
