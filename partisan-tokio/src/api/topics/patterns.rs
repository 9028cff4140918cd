//! Subscriptions to all topics whose names match a pattern.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use partisan_proto::ProcessId;
use partisan_proto::processes::topics::{TopicCall, TopicEvent, TopicMessage, TopicName, WhenFull};

use super::subscription::Subscription;
use super::{TopicError, call_topic_server};
use crate::Node;
use crate::process::SpawnOptions;

/// A [pattern](crate::manual::topics#patterns) of topic names, such as `homes/+/kitchen/#`. Its
/// subscribers get the publications of every [`Topic`](crate::Topic) that matches.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use partisan_tokio::{Node, NodeName, Settings, TopicEvent};
/// # let node = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
/// let mut prices = node.pattern("prices/+").await?.subscribe().await?;
/// node.topic("prices/tea").await?.publish(&42_u32).await?;
///
/// let Some(TopicEvent::Message(message)) = prices.recv().await else { panic!("a loss") };
/// assert_eq!((message.topic(), message.decode::<u32>()?), ("prices/tea", 42));
/// # node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[doc(alias("wildcard", "topic filter"))]
pub struct Pattern {
    node: Node,
    name: TopicName,
}

/// A subscription to a [`Pattern`], as a [`Stream`] of events. Dropping it unsubscribes.
pub struct PatternSubscriber(Subscription);

/// # Patterns of topics
impl Node {
    /// Returns a handle to a pattern. `/` separates its levels, `+` matches one level, and a final `#`
    /// matches the rest. It starts the same servers as [`Node::topic`], and is cancel safe too.
    ///
    /// # Errors
    /// [`TopicError::Refused`] if the pattern is malformed; [`TopicError::Start`].
    pub async fn pattern(&self, text: &str) -> Result<Pattern, TopicError> {
        let name = TopicName::pattern(text)?;
        self.start_topics().await?;
        Ok(Pattern { node: self.clone(), name })
    }
}

impl Pattern {
    /// The text of the pattern.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.name.as_str()
    }

    /// Subscribes to all topics that match, as [`Topic::subscribe`](crate::Topic::subscribe) does to one.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no subscription is left behind.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn subscribe(&self) -> Result<PatternSubscriber, TopicError> {
        self.subscribe_with(WhenFull::Miss, SpawnOptions::default()).await
    }

    /// Like [`Topic::subscribe_with`](crate::Topic::subscribe_with). A full subscriber with [`WhenFull::Wait`]
    /// blocks the publishers of all topics that match.
    ///
    /// # Errors
    /// As [`Pattern::subscribe`].
    pub async fn subscribe_with(
        &self,
        when_full: WhenFull,
        options: SpawnOptions,
    ) -> Result<PatternSubscriber, TopicError> {
        Subscription::begin(&self.node, self.name.clone(), when_full, options)
            .await
            .map(PatternSubscriber)
    }

    /// Subscribes an existing local process until it exits. The process receives messages that
    /// [`TopicMessage::read`] decodes.
    ///
    /// # Errors
    /// As [`Pattern::subscribe`]. After a timeout or a cancellation, the process may still be subscribed.
    pub async fn feed(&self, process: ProcessId, when_full: WhenFull) -> Result<(), TopicError> {
        let call = TopicCall::Subscribe(self.name.clone(), process, when_full);
        call_topic_server(&self.node, call).await
    }

    /// Unsubscribes a process. Messages that have already reached the node may still be delivered.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn unsubscribe(&self, process: ProcessId) -> Result<(), TopicError> {
        call_topic_server(&self.node, TopicCall::Unsubscribe(self.name.clone(), process)).await
    }
}

impl PatternSubscriber {
    /// The subscriber's process. It exits when the subscription ends.
    #[must_use]
    pub const fn id(&self) -> ProcessId {
        self.0.id
    }

    /// Receives the next event. Returns `None` once the subscription has ended because the node or
    /// its topic server stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no event is lost.
    pub async fn recv(&mut self) -> Option<TopicEvent<TopicMessage>> {
        self.next().await
    }

    /// Receives the next event if one is queued, without waiting. `None` does not say whether the
    /// subscription has ended; [`PatternSubscriber::recv`] does.
    pub fn try_recv(&mut self) -> Option<TopicEvent<TopicMessage>> {
        self.0.try_next(TopicMessage::read)
    }
}

impl Stream for PatternSubscriber {
    type Item = TopicEvent<TopicMessage>;

    #[inline]
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx, TopicMessage::read)
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.name, f)
    }
}

impl fmt::Debug for PatternSubscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PatternSubscriber({:?})", self.id())
    }
}
