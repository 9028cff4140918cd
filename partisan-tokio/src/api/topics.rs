//! Topics: publish and subscribe across the cluster.

use std::fmt;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{FutureExt, Stream, StreamExt};
use partisan_proto::interface::Lane;
use partisan_proto::processes::topics::{
    CopyWay, REQUEST_PATIENCE, TopicCall, TopicCounts, TopicEvent, TopicName, TopicRefusal,
    TopicServer, WaitingCopy, WhenFull,
};
use partisan_proto::types::{CallError, Failure};
use partisan_proto::wire::{AppHeader, Destination};
use partisan_proto::{ChannelId, NodeId, ProcessId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::task::coop;
use tokio::time::{sleep, timeout};

use super::pubsub::{Backend, PubSub};
use crate::driver::connections::Payload;
use crate::driver::sending::Envelope;
use crate::driver::services::{Services, Turn};
use crate::types::boxed::Boxed;
use crate::types::sync::RwLock;
use crate::{
    Node, NodeError, Process, RequestError, SendError, SendOptions, ServerStartError, SpawnOptions,
};

/// A topic whose messages have the type `T`. What it promises is documented in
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
    turn: Arc<Turn>,
    channel: ChannelId,
    message: PhantomData<fn(T) -> T>,
}

/// The events of a topic, as a [`Stream`]. Dropping it ends the subscription.
#[doc(alias = "consumer")]
pub struct Subscriber<T> {
    id: ProcessId,
    /// `None` once the subscription has ended.
    process: Option<Process>,
    message: PhantomData<fn() -> T>,
}

/// Why a request about a topic failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TopicError {
    /// A name, a message or a request is beyond a limit, or not valid.
    #[error(transparent)]
    Refused(#[from] TopicRefusal),
    /// The node could not start a server for topics.
    #[error("the topic server does not start: {0}")]
    Start(#[from] ServerStartError),
    /// The node could not create the process of a [`Subscriber`].
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The topic server did not answer, or a subscriber with [`WhenFull::Wait`] held up a new one for 30 s.
    #[error("the topic server does not answer: {0}")]
    Request(#[from] RequestError),
    /// The channel cannot carry topics, a node takes no message of this length, or this node has
    /// stopped.
    #[error(transparent)]
    Send(#[from] SendError),
}

/// # Topics
impl Node {
    /// Returns a topic. Its name is any text of at most 255 bytes. The first use of topics on a node
    /// starts its servers for topics and groups.
    ///
    /// # Errors
    /// [`TopicError::Refused`] if the name is too long; [`TopicError::Start`].
    pub async fn topic<T>(&self, name: &str) -> Result<Topic<T>, TopicError> {
        let name = TopicName::new(name)?;
        self.start_groups().await?;
        if self.lacks_service(TopicServer::on(self.id()).target()).await {
            self.spawn_topic_server().await?;
        }
        Ok(Topic::new(self.pubsub(), &name))
    }

    fn spawn_topic_server(&self) -> Boxed<'_, Result<(), ServerStartError>> {
        Boxed::new(self.spawn_service(TopicServer::on(self.id()), &self.driver.services.topics))
    }

    /// The numbers of topics and subscribers; zero until the node uses topics. This waits for
    /// the lock of the topic server, which that server holds for one input at a time.
    #[must_use]
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn topic_counts(&self) -> TopicCounts {
        self.driver.services.topics.get().map(|server| server.read().counts()).unwrap_or_default()
    }
}

impl<T> Topic<T> {
    pub(super) fn new(pubsub: PubSub, name: &TopicName) -> Self {
        let turn = match &pubsub.0 {
            Backend::Node(node) => node.driver.services.turn(name),
            Backend::Fake(_) => Services::default().turn(name),
        };
        Self { pubsub, turn, channel: ChannelId::DEFAULT, message: PhantomData }
    }

    /// The name of the topic.
    #[must_use]
    pub fn name(&self) -> &str {
        self.turn.topic.as_str()
    }

    /// Returns the same topic, for publications on another channel. Subscribers get those of all
    /// channels.
    ///
    /// # Errors
    /// [`TopicError::Send`] if the channel does not exist, is reserved, or is monotonic.
    pub fn on(self, channel: ChannelId) -> Result<Self, TopicError> {
        self.pubsub.check_fan_out(channel)?;
        Ok(Self { channel, ..self })
    }

    /// Subscribes. Returns when every node with topics has confirmed it, so their later publications
    /// arrive. A node that takes more than 0.7 s causes a [`TopicEvent::Gap`] instead. A subscriber that
    /// lets its mailbox fill up misses publications, and is told how many. Cancel safe: nothing stays.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn subscribe(&self) -> Result<Subscriber<T>, TopicError> {
        self.subscribe_with(WhenFull::Miss, SpawnOptions::default()).await
    }

    /// As [`Topic::subscribe`]. A subscriber is a process, and `options` can bound its mailbox.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn subscribe_with(
        &self,
        when_full: WhenFull,
        mut options: SpawnOptions,
    ) -> Result<Subscriber<T>, TopicError> {
        options.label.get_or_insert_with(|| format!("subscriber of {}", self.name()).into());
        let process =
            subscribe(self.pubsub.node()?, self.turn.topic.clone(), when_full, options).await?;
        Ok(Subscriber { id: process.id(), process: Some(process), message: PhantomData })
    }

    /// Subscribes a process of this node, as [`Topic::subscribe`] does, until it ends. It gets
    /// messages that [`TopicEvent::read`] decodes.
    ///
    /// # Errors
    /// [`TopicError`]. After a timeout, or if this is canceled, the process may still become a subscriber.
    pub async fn feed(&self, process: ProcessId, when_full: WhenFull) -> Result<(), TopicError> {
        ask(self.pubsub.node()?, TopicCall::Subscribe(self.turn.topic.clone(), process, when_full))
            .await
    }

    /// Ends the subscription of a process. Publications that have reached the node may still arrive.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn unsubscribe(&self, process: ProcessId) -> Result<(), TopicError> {
        ask(self.pubsub.node()?, TopicCall::Unsubscribe(self.turn.topic.clone(), process)).await
    }

    /// Sends one copy to each node that has a subscriber.
    ///
    /// This waits for room on the connections, and for subscribers that chose [`WhenFull::Wait`]. A node
    /// without such a subscriber is passed over after 0.7 s without progress. If this is canceled, some
    /// nodes may have got the message. The subscribers that do not get it are told.
    ///
    /// A node that has just begun to use topics, or has been alone, first learns the subscriptions of the
    /// connected nodes: for at most 3 s, and for 0.7 s if one does not answer. All these timeouts grow with
    /// the round-trip time.
    ///
    /// # Errors
    /// [`TopicError`]. A node that has gone is no error.
    pub async fn publish(&self, message: &T) -> Result<(), TopicError>
    where
        T: Serialize + Sync,
    {
        let topic = &self.turn.topic;
        let node = match &self.pubsub.0 {
            Backend::Node(node) => node,
            Backend::Fake(fake) => {
                coop::consume_budget().await;
                return fake.publish(topic, message);
            }
        };
        node.budget.spend().await;
        // To await a free lock would yield to other tasks so often that connections write short batches.
        let mut draft = match self.turn.draft.try_lock() {
            Ok(draft) => draft,
            Err(_) => self.turn.draft.lock().await,
        };
        draft.write(topic, message)?;
        let (lane, sending) = loop {
            let Some(server) = node.driver.services.topics.get() else {
                // The application runs the server itself, or it has ended.
                let call = TopicCall::publish(topic, self.channel, message)?;
                return ask(node, call).await;
            };
            let lane = server.write().begin_publication(topic, self.channel, &mut draft);
            match lane {
                Some(lane) => break (lane, Sending { server, topic }),
                None => ask(node, TopicCall::AwaitReady).await?,
            }
        };
        let mut may_spin = draft.is_for_nobody();
        let unsent = draft.send(|forwarder, copy| {
            let header = AppHeader { destination: Destination::of(&forwarder.into()) };
            let envelope = Envelope { channel: lane.channel, key: lane.key, header };
            node.driver.try_send(forwarder.node, &envelope, Payload::Record(copy)).is_ok()
        });
        if !unsent.is_empty() {
            sending.all_when_possible(node, lane, unsent).await?;
            may_spin = true;
        }
        drop((sending, draft));
        if may_spin {
            // There may be no queue that makes a task wait that publishes in a loop.
            coop::consume_budget().await;
        }
        Ok(())
    }
}

/// Tells the server when a publication is sent or given up.
struct Sending<'a> {
    server: Arc<RwLock<TopicServer>>,
    topic: &'a TopicName,
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.server.write().end_publication(self.topic);
    }
}

impl Sending<'_> {
    /// All copies wait at the same time, so that a slow node delays no other. On the heap because it is rare,
    /// and would be copied with each publication.
    fn all_when_possible<'a>(
        &'a self,
        node: &'a Node,
        lane: Lane,
        copies: Vec<(ProcessId, Bytes)>,
    ) -> Boxed<'a, Result<(), SendError>> {
        let sends = join_all(copies.into_iter().map(|copy| self.when_possible(node, lane, copy)));
        Boxed::new(sends.map(Result::from_iter))
    }

    /// Asks for the session with a node, and returns `true`, if a copy has to wait for it.
    fn request_session(&self, node: &Node, copy: &WaitingCopy<'_>, to: NodeId) -> bool {
        let published = node.driver.published.load();
        let routes = &published.routes;
        if to == node.id() || !routes.awaits_session(to) {
            return false;
        }
        match self.server.read().prefers_session(copy, routes) {
            true => node.driver.prefer_session(to),
            false => node.driver.want_session(to),
        }
        true
    }

    /// Sends a copy on the way that the server names.
    async fn when_possible(
        &self,
        node: &Node,
        lane: Lane,
        (forwarder, payload): (ProcessId, Bytes),
    ) -> Result<(), SendError> {
        let driver = &node.driver;
        let copy = WaitingCopy::new(driver.clock(), self.topic, forwarder, lane);
        let look = || {
            let idle_since = driver.idle_since(forwarder.node, lane.channel, lane.key);
            let published = driver.published.load();
            self.server.write().way_of(driver.clock(), &copy, &published.routes, idle_since)
        };
        let mut way = look();
        while way != CopyWay::PassedOver {
            if way == CopyWay::Later {
                sleep(way.pause()).await;
                way = look();
                continue;
            }
            let mut version = driver.version.subscribe();
            if way == CopyWay::Direct && self.request_session(node, &copy, forwarder.node) {
                _ = timeout(way.pause(), version.changed()).await;
                way = look();
                continue;
            }
            let options = SendOptions::from_parts(lane.channel, lane.key, way == CopyWay::Relayed);
            let mut send = pin!(node.send_bytes_to(forwarder, payload.clone(), &options));
            let taken = way;
            while way == taken {
                way = match timeout(way.pause(), &mut send).await {
                    Ok(Err(SendError::Command(error))) => way.after(error)?,
                    Ok(result) => return result,
                    Err(_) => look(),
                };
            }
        }
        Ok(())
    }
}

impl<T> Subscriber<T> {
    /// The process of the subscriber. It ends with the subscription, so it can stand for a user in a
    /// [`Group`](crate::Group).
    #[must_use]
    pub const fn id(&self) -> ProcessId {
        self.id
    }
}

impl<T: DeserializeOwned> Subscriber<T> {
    /// The next event. `None` once the subscription has ended with its node or its server. Cancel
    /// safe: no event is lost.
    pub async fn recv(&mut self) -> Option<TopicEvent<T>> {
        self.next().await
    }
}

impl<T: DeserializeOwned> Stream for Subscriber<T> {
    type Item = TopicEvent<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some(process) = &mut self.process {
            let event = ready!(process.poll_entry(cx)).then(|| {
                process.read_event(TopicEvent::read_unnamed).or_else(|| {
                    process.try_receive().map(|input| TopicEvent::read_unnamed(input.payload()?))
                })
            });
            match event.flatten() {
                None | Some(Some(TopicEvent::Ended)) => self.process = None,
                Some(Some(event)) => return Poll::Ready(Some(event)),
                Some(None) => {}
            }
        }
        ready!(coop::poll_proceed(cx)).made_progress();
        Poll::Ready(None)
    }
}

// Written by hand, because derives would require the same traits of `T`.

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        let pubsub = self.pubsub.clone();
        let turn = Arc::clone(&self.turn);
        Self { pubsub, turn, channel: self.channel, message: PhantomData }
    }
}

impl<T> fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic({:?})", self.name())
    }
}

impl<T> fmt::Debug for Subscriber<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscriber({:?})", self.id)
    }
}

/// Attaches a process, and subscribes it.
fn subscribe(
    node: &Node,
    topic: TopicName,
    when_full: WhenFull,
    options: SpawnOptions,
) -> Boxed<'_, Result<Process, TopicError>> {
    Boxed::new(async move {
        let mut process = node.attach(options).await?;
        // `poll_next` needs an input for each entry, and ignores requests.
        process.carry_out_late_requests();
        ask(node, TopicCall::Subscribe(topic, process.id(), when_full)).await?;
        Ok(process)
    })
}

/// Calls the topic server of a node.
fn ask(node: &Node, call: TopicCall) -> Boxed<'_, Result<(), TopicError>> {
    Boxed::new(async move {
        let server = node.server::<TopicServer>(TopicServer::on(node.id()));
        let result = server.call_untraced(&call, REQUEST_PATIENCE.into()).await?.into_result();
        Ok(result
            .ok_or_else(|| RequestError::from(CallError::Failed(Failure::NotUnderstood)))??)
    })
}
