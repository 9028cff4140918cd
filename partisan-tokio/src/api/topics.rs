//! Topics: publish and subscribe across the cluster.

use std::fmt;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{FutureExt, Stream, StreamExt};
use partisan_proto::driver::services::{CopyWay, Draft, WaitingCopy};
use partisan_proto::interface::Lane;
use partisan_proto::processes::topics::{
    REQUEST_PATIENCE, TOPIC_SERVER, TopicCall, TopicCounts, TopicEvent, TopicName, TopicRefusal,
    TopicServer, WhenFull,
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
use crate::behaviour::ServerStartError;
use crate::calls::RequestError;
use crate::driver::connections::{MIN_SHARED_PAYLOAD, Payload};
use crate::driver::sending::Envelope;
use crate::driver::services::{PublishLock, Services};
use crate::process::{Process, SpawnOptions};
use crate::types::boxed::Boxed;
use crate::types::scheduling::poll_unit;
use crate::types::sync::RwLock;
use crate::{Node, NodeError, SendError, SendOptions};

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
    turn: Arc<PublishLock>,
    channel: ChannelId,
    message: PhantomData<fn(T) -> T>,
}

/// A subscription to a topic, as a [`Stream`] of events. Dropping it unsubscribes.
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
    /// Returns a handle to a topic. The name is any text of at most 255 bytes. The first use of
    /// topics on a node starts its topic server and its group server.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the servers may still start, and then
    /// work as usual.
    ///
    /// # Errors
    /// [`TopicError::Refused`] if the name is too long; [`TopicError::Start`].
    pub async fn topic<T>(&self, name: &str) -> Result<Topic<T>, TopicError> {
        let name = TopicName::new(name)?;
        self.start_groups().await?;
        if self.is_service_missing(TopicServer::on(self.id()).target()).await {
            self.spawn_topic_server().await?;
        }
        Ok(Topic::new(self.pubsub(), &name))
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
    pub(super) fn new(pubsub: PubSub, name: &TopicName) -> Self {
        let turn = match &pubsub.0 {
            Backend::Node(node) => node.driver.services.publish_lock(name),
            Backend::Fake(_) => Services::default().publish_lock(name),
        };
        Self { pubsub, turn, channel: ChannelId::DEFAULT, message: PhantomData }
    }

    /// The name of the topic.
    #[must_use]
    pub fn name(&self) -> &str {
        self.turn.topic.as_str()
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
        mut options: SpawnOptions,
    ) -> Result<Subscriber<T>, TopicError> {
        options.label.get_or_insert_with(|| format!("subscriber of {}", self.name()).into());
        let process =
            subscribe(self.pubsub.node()?, self.turn.topic.clone(), when_full, options).await?;
        Ok(Subscriber { id: process.id(), process: Some(process), message: PhantomData })
    }

    /// Subscribes an existing local process until it exits, as [`Topic::subscribe`] does. The
    /// process receives messages that [`TopicEvent::read`] decodes.
    ///
    /// # Errors
    /// [`TopicError`]. After a timeout or a cancellation, the process may still be subscribed.
    pub async fn feed(&self, process: ProcessId, when_full: WhenFull) -> Result<(), TopicError> {
        call_topic_server(
            self.pubsub.node()?,
            TopicCall::Subscribe(self.turn.topic.clone(), process, when_full),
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
            TopicCall::Unsubscribe(self.turn.topic.clone(), process),
        )
        .await
    }

    /// Publishes a message, sending one copy to each node that has a subscriber.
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
    /// [`TopicError`]. It is not an error if a subscriber's node is down.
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
        if node.driver.first_join.must_wait() {
            node.driver.first_join.wait().await;
        }
        // Try the lock first. Always awaiting it would yield to other tasks so often that
        // connections would write only small batches.
        let mut draft = match self.turn.draft.try_lock() {
            Ok(draft) => draft,
            Err(_) => self.turn.draft.lock().await,
        };
        draft.write(topic, message)?;

        let (lane, sending) = loop {
            let Some(server) = node.driver.services.topics.get() else {
                // The application runs its own topic server, or the server has exited.
                let call = TopicCall::publish(topic, self.channel, message)?;
                return call_topic_server(node, call).await;
            };
            let lane = server.write().begin_publication(topic, self.channel, &mut draft);
            match lane {
                Some(lane) => break (lane, PublicationGuard { server, topic }),
                None => call_topic_server(node, TopicCall::AwaitReady).await?,
            }
        };

        // Send each copy that needs no waiting, and then wait for the rest.
        let mut should_yield = draft.is_for_nobody();
        let unsent = send_copies(node, lane, &mut draft);
        if !unsent.is_empty() {
            sending.send_all_when_possible(node, lane, unsent).await?;
            should_yield = true;
        }

        drop((sending, draft));
        if should_yield {
            // Yield, because a task that publishes in a loop may never meet backpressure.
            coop::consume_budget().await;
        }
        Ok(())
    }
}

/// Sends each copy that needs no waiting. Returns the others, each in two parts.
fn send_copies(node: &Node, lane: Lane, draft: &mut Draft) -> Vec<(ProcessId, [Bytes; 2])> {
    let try_send = |forwarder: ProcessId, copy: Payload<'_>| {
        let header = AppHeader { destination: Destination::of(&forwarder.into()) };
        let envelope = Envelope { channel: lane.channel, key: lane.key, relay: false, header };
        node.driver.try_send(forwarder.node, &envelope, copy).is_ok()
    };

    if draft.copy_len() >= MIN_SHARED_PAYLOAD {
        return draft.send_shared(|forwarder, copy| try_send(forwarder, Payload::Parts(copy)));
    }
    let unsent = draft.send(|forwarder, copy| try_send(forwarder, Payload::Record(copy)));
    unsent.into_iter().map(|(forwarder, copy)| (forwarder, [copy, Bytes::new()])).collect()
}

/// A guard that notifies the topic server when a publication has been sent or abandoned.
struct PublicationGuard<'a> {
    server: Arc<RwLock<TopicServer>>,
    topic: &'a TopicName,
}

impl Drop for PublicationGuard<'_> {
    fn drop(&mut self) {
        self.server.write().end_publication(self.topic);
    }
}

impl PublicationGuard<'_> {
    /// Sends the blocked copies concurrently, so that a slow node does not delay the others. The
    /// future is boxed because this path is rare, and would enlarge the future of every `publish`.
    fn send_all_when_possible<'a>(
        &'a self,
        node: &'a Node,
        lane: Lane,
        copies: Vec<(ProcessId, [Bytes; 2])>,
    ) -> Boxed<'a, Result<(), SendError>> {
        let sends =
            join_all(copies.into_iter().map(|copy| self.send_when_possible(node, lane, copy)));
        Boxed::new(sends.map(Result::from_iter))
    }

    /// If a copy has to wait for a session on demand, requests that session and returns `true`.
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

    /// Sends a blocked copy directly or by relay, or delays, buffers or skips it, as the server
    /// decides.
    async fn send_when_possible(
        &self,
        node: &Node,
        lane: Lane,
        (forwarder, mut parts): (ProcessId, [Bytes; 2]),
    ) -> Result<(), SendError> {
        let driver = &node.driver;
        let copy = WaitingCopy::new(driver.clock(), self.topic, forwarder, lane);
        let choose_way = || {
            let idle_since = driver.idle_since(forwarder.node, lane.channel, lane.key);
            let published = driver.published.load();
            self.server.write().way_of(driver.clock(), &copy, &published.routes, idle_since)
        };

        let mut way = choose_way();
        let mut has_woken_server = false;
        loop {
            if matches!(way, CopyWay::Later | CopyWay::PassedOver) {
                let is_buffered = self.server.write().try_buffer(driver.clock(), &copy, &parts);
                if way == CopyWay::Later && !std::mem::replace(&mut has_woken_server, true) {
                    wake_topic_server(node);
                }
                if is_buffered || way == CopyWay::PassedOver {
                    return Ok(());
                }
                sleep(way.pause()).await;
                way = choose_way();
                continue;
            }

            let mut version = driver.version.subscribe();
            if way == CopyWay::Direct && self.request_session(node, &copy, forwarder.node) {
                _ = timeout(way.pause(), version.changed()).await;
                way = choose_way();
                continue;
            }

            // A relay and a local mailbox need one buffer, which each retry would otherwise join again.
            if way == CopyWay::Relayed || forwarder.node == node.id() {
                parts = [Payload::of_parts(&parts).to_bytes(), Bytes::new()];
            }
            let options = SendOptions::from_parts(lane.channel, lane.key, way == CopyWay::Relayed)
                .with_destination(Destination::of(&forwarder.into()));
            let mut send =
                pin!(node.send_payload(forwarder.node, Payload::of_parts(&parts), &options));
            // Keep waiting on this send until the server chooses a different way.
            let attempted_way = way;
            while way == attempted_way {
                way = match timeout(way.pause(), &mut send).await {
                    Ok(Err(SendError::Command(error))) => way.after(error)?,
                    Ok(result) => return result,
                    Err(_) => choose_way(),
                };
            }
        }
    }
}

/// Makes the topic server set its timers. This fails only if the server has other input, or has exited.
fn wake_topic_server(node: &Node) {
    if let Ok(options) = SendOptions::default().destination(TOPIC_SERVER) {
        _ = node.try_send_bytes(node.id(), &Bytes::new(), &options);
    }
}

impl<T> Subscriber<T> {
    /// The subscriber's process. It exits when the subscription ends, so it can represent a user in
    /// a [`Group`](crate::Group).
    #[must_use]
    pub const fn id(&self) -> ProcessId {
        self.id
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
        while self.process.as_mut()?.prefetch() {
            if let Some(event) = self.take_prefetched() {
                return Some(event);
            }
        }
        None
    }

    /// Takes the next entry. Returns `None` if it is no event, or if it ends the subscription.
    #[inline]
    fn take_prefetched(&mut self) -> Option<TopicEvent<T>> {
        let process = self.process.as_mut()?;
        let event = process.read_event(TopicEvent::read_unnamed).or_else(|| {
            process.try_receive().map(|input| TopicEvent::read_unnamed(input.payload()?))
        });
        // The outer `None` is a process that has exited, and the inner one an input that is no event.
        match event {
            None | Some(Some(TopicEvent::Ended)) => {
                self.process = None;
                None
            }
            Some(event) => event,
        }
    }
}

impl<T: DeserializeOwned> Stream for Subscriber<T> {
    type Item = TopicEvent<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some(process) = &mut self.process {
            if !ready!(process.poll_entry(cx)) {
                self.process = None;
            } else if let Some(event) = self.take_prefetched() {
                return Poll::Ready(Some(event));
            }
        }
        // The subscription has ended. Spend coop budget, so that a polling loop still yields.
        ready!(poll_unit(cx)).pay();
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
        // Disable load shedding, because `poll_next` expects every entry to yield an input.
        process.carry_out_late_requests();
        call_topic_server(node, TopicCall::Subscribe(topic, process.id(), when_full)).await?;
        Ok(process)
    })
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
