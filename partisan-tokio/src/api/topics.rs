//! Topics: publish and subscribe across the cluster.

mod patterns;
mod publishing;
mod subscription;

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use partisan_proto::processes::topics::{
    REQUEST_PATIENCE, TOPIC_SERVER, TopicCall, TopicCounts, TopicEvent, TopicMessage, TopicName,
    TopicRefusal, TopicServer, WhenFull,
};
use partisan_proto::types::{CallError, Failure};
use partisan_proto::{ChannelId, ProcessId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::task::coop;

use self::publishing::Publishing;
use self::subscription::Subscription;
use super::pubsub::{Backend, PubSub};
use crate::behaviour::ServerStartError;
use crate::calls::RequestError;
use crate::driver::services::{PublishLock, Publishers, Services};
use crate::process::SpawnOptions;
use crate::types::boxed::Boxed;
use crate::types::refusals::Refusals;
use crate::{Node, NodeError, SendError};

pub use patterns::{Pattern, PatternSubscriber};

/// A cluster-wide pub/sub topic whose messages have the type `T`. Its guarantees are documented in
/// [`partisan_proto::processes::topics`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use partisan_tokio::{Node, NodeName, Settings, TopicEvent};
/// # let node = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
/// let prices = node.topic::<u32>("prices of tea").await?;
/// let mut subscriber = prices.subscribe().await?;
/// prices.publish(&42).await?;
/// assert_eq!(subscriber.recv().await, Some(TopicEvent::Message(42)));
/// # node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[doc(alias("pubsub", "pub/sub"))]
pub struct Topic<T> {
    pubsub: PubSub,
    shared: Arc<PublishLock>,
    channel: ChannelId,
    message: PhantomData<fn(T) -> T>,
}

/// A subscription to a topic, as a [`Stream`] of events. Dropping it unsubscribes.
#[doc(alias = "consumer")]
pub struct Subscriber<T> {
    subscription: Subscription,
    refusals: Refusals,
    message: PhantomData<fn() -> T>,
}

/// Why a request about a topic failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TopicError {
    /// A name, a message or a request is invalid or exceeds a limit.
    #[error(transparent)]
    Refused(#[from] TopicRefusal),
    /// The node could not start a server for topics.
    #[error("the topic server does not start: {0}")]
    Start(#[from] ServerStartError),
    /// The node could not create the process of a [`Subscriber`].
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The topic server did not reply, or a subscriber with [`WhenFull::Wait`] blocked a new
    /// subscription for 30 s.
    #[error("the topic server does not answer: {0}")]
    Request(#[from] RequestError),
    /// The channel cannot carry topics, the message is too large for a receiving node, or this node
    /// has stopped.
    #[error(transparent)]
    Send(#[from] SendError),
}

/// # Topics
impl Node {
    /// Returns a handle to a topic. The name is any text of at most 255 bytes, in which `+` and `#` are
    /// ordinary. The first use of topics on a node starts its topic server and its group server.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the servers may still start, and then
    /// work as usual.
    ///
    /// # Errors
    /// [`TopicError::Refused`] if the name is too long or [reserved](TopicRefusal::ReservedName); [`TopicError::Start`].
    pub async fn topic<T>(&self, name: &str) -> Result<Topic<T>, TopicError> {
        let name = TopicName::new(name)?;
        self.start_topics().await?;
        Ok(Topic::new(self.pubsub(), name))
    }

    async fn start_topics(&self) -> Result<(), ServerStartError> {
        self.start_groups().await?;
        if self.is_service_missing(TOPIC_SERVER).await {
            self.spawn_topic_server().await?;
        }
        Ok(())
    }

    fn spawn_topic_server(&self) -> Boxed<'_, Result<(), ServerStartError>> {
        Boxed::new(self.spawn_service(TopicServer::on(self.id()), &self.driver.services.topics))
    }

    /// The numbers of topics and subscribers, which are zero until the node uses topics. This
    /// blocks on the topic server's lock, which the server holds while it handles one input.
    #[must_use]
    #[doc(hidden)]
    pub fn topic_counts(&self) -> TopicCounts {
        self.driver.services.topics.get().map(|server| server.read().counts()).unwrap_or_default()
    }
}

impl<T> Topic<T> {
    pub(super) fn new(pubsub: PubSub, topic: TopicName) -> Self {
        let publishers = Publishers { topic, channel: None };
        let shared = match &pubsub.0 {
            Backend::Node(node) => node.driver.services.publish_lock(publishers),
            Backend::Fake(_) => Services::default().publish_lock(publishers),
        };
        Self { pubsub, shared, channel: ChannelId::DEFAULT, message: PhantomData }
    }

    /// The name of the topic.
    #[must_use]
    pub fn name(&self) -> &str {
        self.shared.of.topic.as_str()
    }

    /// Returns a handle to the same topic that publishes on `channel`. Subscribers receive the
    /// messages of all channels.
    ///
    /// # Errors
    /// [`TopicError::Send`] if the channel does not exist, is reserved, or is monotonic.
    pub fn on(self, channel: ChannelId) -> Result<Self, TopicError> {
        self.pubsub.check_fan_out(channel)?;
        Ok(Self { channel, ..self })
    }

    /// Subscribes to the topic. Returns once every node that uses topics has acknowledged the
    /// subscription, so everything that they publish afterwards arrives. A node that takes more
    /// than 0.7 s to acknowledge causes a [`TopicEvent::Gap`] instead.
    ///
    /// A subscriber whose mailbox is full misses messages, and is told how many.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no subscription is left behind.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn subscribe(&self) -> Result<Subscriber<T>, TopicError> {
        self.subscribe_with(WhenFull::Miss, SpawnOptions::default()).await
    }

    /// Like [`Topic::subscribe`], but `when_full` chooses between dropping messages and
    /// backpressure. A subscriber is a process, and `options` can set its mailbox's capacity.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn subscribe_with(
        &self,
        when_full: WhenFull,
        options: SpawnOptions,
    ) -> Result<Subscriber<T>, TopicError> {
        let topic = self.shared.of.topic.clone();
        let subscription =
            Subscription::begin(self.pubsub.node()?, topic, when_full, options).await?;
        Ok(Subscriber { subscription, refusals: Refusals::default(), message: PhantomData })
    }

    /// Subscribes an existing local process until it exits, as [`Topic::subscribe`] does. The
    /// process receives messages that [`TopicEvent::read`] decodes.
    ///
    /// # Errors
    /// [`TopicError`]. After a timeout or a cancellation, the process may still be subscribed.
    pub async fn feed(&self, process: ProcessId, when_full: WhenFull) -> Result<(), TopicError> {
        call_topic_server(
            self.pubsub.node()?,
            TopicCall::Subscribe(self.shared.of.topic.clone(), process, when_full),
        )
        .await
    }

    /// Unsubscribes a process. Messages that have already reached the node may still be delivered.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn unsubscribe(&self, process: ProcessId) -> Result<(), TopicError> {
        call_topic_server(
            self.pubsub.node()?,
            TopicCall::Unsubscribe(self.shared.of.topic.clone(), process),
        )
        .await
    }

    /// Whether a publication may have a subscriber, so that you can skip the work for one that has none.
    ///
    /// That counts [patterns](Pattern), and the nodes that cannot be reached until they are declared dead. It is
    /// also true while this node cannot know, for example just after its start. It is always true for a
    /// [fake](PubSub::fake), and if the application has started the topic server itself. A
    /// subscriber that this node learns of too late gets a [`TopicEvent::Gap`], as if you had published.
    ///
    /// This blocks on the topic server's lock, which the server holds while it handles one input.
    #[must_use]
    pub fn has_subscribers(&self) -> bool {
        let Backend::Node(node) = &self.pubsub.0 else { return true };
        let server = node.driver.services.topics.get();
        node.driver.first_join.must_wait()
            || server.is_none_or(|server| server.write().has_subscribers(&self.shared.of.topic))
    }

    /// Publishes a message, sending one copy to each node that has a subscriber. A node gets a further
    /// copy for each of its [patterns](Pattern) that match.
    ///
    /// This waits under backpressure from the connections, and from subscribers that chose
    /// [`WhenFull::Wait`]. A node without such a subscriber is skipped after 0.7 s without
    /// progress, or up to a second later if only relays can reach it. For such a node, a message
    /// may wait in a [buffer](partisan_proto::processes::topics#slow-and-dead-nodes) after this has
    /// returned.
    ///
    /// A node that has just started first [meets its cluster](crate::manual::membership#the-first-join).
    /// A node that has just started to use topics, or has been isolated, first fetches the
    /// subscriptions of the connected nodes. It waits at most 3 s for that, and 0.7 s for a node
    /// that does not reply. All these timeouts grow with the round-trip time.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. If the future is dropped, some nodes may already have the
    /// message, and the subscribers that miss it are notified. The first poll can return `Pending`
    /// although there is room, to let other tasks run, so `now_or_never` can drop the message.
    ///
    /// # Errors
    /// [`TopicError`]. It is not an error if a subscriber's node is down. If this node stops meanwhile, the
    /// message may have reached only some of the patterns that match.
    pub async fn publish(&self, message: &T) -> Result<(), TopicError>
    where
        T: Serialize + Sync,
    {
        let topic = &self.shared.of.topic;
        let node = match &self.pubsub.0 {
            Backend::Node(node) => node,
            Backend::Fake(fake) => {
                coop::consume_budget().await;
                return fake.publish(topic, message);
            }
        };

        node.budget.spend().await;
        if node.driver.first_join.must_wait() {
            node.driver.first_join.wait().await;
        }
        let mut state = self.shared.lock().await;
        state.draft.write(topic, message)?;

        let (server, dispatch) = loop {
            let Some(server) = node.driver.services.topics.get() else {
                // The application runs its own topic server, or the server has exited.
                let call = TopicCall::publish(topic, self.channel, message)?;
                return call_topic_server(node, call).await;
            };
            let dispatch = server.write().begin_publication(topic, self.channel, &mut state.draft);
            match dispatch {
                Some(dispatch) => break (server, dispatch),
                None => call_topic_server(node, TopicCall::AwaitReady).await?,
            }
        };

        let mut publishing = Publishing::begin(node, &server, topic, dispatch, &mut state);
        if !publishing.is_complete() {
            publishing.complete().await?;
        }

        let should_yield = publishing.should_yield;
        drop(publishing);
        drop(state);
        if should_yield {
            // Yield, because a task that publishes in a loop may never meet backpressure.
            coop::consume_budget().await;
        }
        Ok(())
    }
}

impl<T> Subscriber<T> {
    /// The subscriber's process. It exits when the subscription ends, so it can represent a user in
    /// a [`Group`](crate::Group).
    #[must_use]
    pub const fn id(&self) -> ProcessId {
        self.subscription.id
    }
}

impl<T: DeserializeOwned> Subscriber<T> {
    /// Receives the next event. Returns `None` once the subscription has ended because the node or
    /// its topic server stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no event is lost.
    pub async fn recv(&mut self) -> Option<TopicEvent<T>> {
        self.next().await
    }

    /// Receives the next event if one is queued, without waiting. `None` does not say whether the
    /// subscription has ended; [`Subscriber::recv`] does.
    pub fn try_recv(&mut self) -> Option<TopicEvent<T>> {
        self.subscription.try_next(|payload| read_event(payload, &self.refusals))
    }
}

impl<T: DeserializeOwned> Stream for Subscriber<T> {
    type Item = TopicEvent<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { subscription, refusals, .. } = &mut *self;
        subscription.poll_next(cx, |payload| read_event(payload, refusals))
    }
}

/// Decodes a message to a subscriber. [`TopicEvent::Unreadable`] has no error, so this logs its cause.
#[inline]
fn read_event<T: DeserializeOwned>(payload: &[u8], refusals: &Refusals) -> Option<TopicEvent<T>> {
    let event = TopicEvent::read_unnamed(payload);
    if matches!(event, Some(TopicEvent::Unreadable))
        && let Some(TopicEvent::Message(message)) = TopicMessage::read(payload)
        && let Err(error) = message.decode::<T>()
    {
        refusals.log("a publication does not decode", &error, std::any::type_name::<T>());
    }
    event
}

// Written by hand, because derives would require the same traits of `T`.

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        let pubsub = self.pubsub.clone();
        let shared = Arc::clone(&self.shared);
        Self { pubsub, shared, channel: self.channel, message: PhantomData }
    }
}

impl<T> fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic({:?})", self.name())
    }
}

impl<T> fmt::Debug for Subscriber<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscriber({:?})", self.id())
    }
}

/// Calls the topic server of a node.
fn call_topic_server(node: &Node, call: TopicCall) -> Boxed<'_, Result<(), TopicError>> {
    Boxed::new(async move {
        if !matches!(call, TopicCall::Unsubscribe(..)) {
            node.driver.first_join.wait().await;
        }
        let server = node.server::<TopicServer>(TopicServer::on(node.id()));
        let result = server.call_untraced(&call, REQUEST_PATIENCE.into()).await?.into_result();
        Ok(result
            .ok_or_else(|| RequestError::from(CallError::Failed(Failure::NotUnderstood)))??)
    })
}
