//! The requests about topics.

use core::fmt;
use core::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::request::{Call, Reply, done};
use super::source::Origin;
use super::{Request, Source};
use crate::services::topics::{
    REQUEST_PATIENCE, TopicCall, TopicEvent, TopicMessage, TopicName, TopicRefusal, TopicReply,
    WhenFull,
};
use crate::types::ChannelId;

/// A [topic](crate::processes::topics) whose messages have the type `T`.
#[doc(alias("pubsub", "pub/sub"))]
pub struct Topic<T> {
    name: TopicName,
    channel: ChannelId,
    message: PhantomData<fn(T) -> T>,
}

/// A [pattern](crate::processes::topics#patterns) of topic names, such as `homes/+/kitchen/#`.
#[derive(Clone, Debug)]
#[doc(alias("wildcard", "topic filter"))]
pub struct Pattern(TopicName);

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// [`TopicRefusal::BadPattern`].
    pub fn new(text: &str) -> Result<Self, TopicRefusal> {
        TopicName::pattern(text).map(Self)
    }

    /// The publications of all topics that match, and the losses among them. The process that listens
    /// to them is a subscriber.
    #[doc(alias = "subscribe")]
    pub fn events(&self, when_full: WhenFull) -> Source<TopicEvent<TopicMessage>> {
        let read = |payload: &[u8]| TopicMessage::read(payload).map(Ok);
        Source { origin: Origin::Topic(self.0.clone(), when_full), read }
    }
}

impl<T> Topic<T> {
    /// Names a topic by any text of at most 255 bytes.
    ///
    /// # Errors
    /// As [`TopicName::new`].
    pub fn new(name: &str) -> Result<Self, TopicRefusal> {
        Ok(Self { name: TopicName::new(name)?, channel: ChannelId::DEFAULT, message: PhantomData })
    }

    /// Returns the same topic, for publications on another channel. It must not be monotonic.
    #[must_use]
    pub const fn on(mut self, channel: ChannelId) -> Self {
        self.channel = channel;
        self
    }

    /// Publishes a message. The request completes when the message is sent, so awaiting it gives
    /// backpressure from subscribers with [`WhenFull::Wait`]. A message whose request times out may
    /// still be published.
    pub fn publish(&self, message: &T) -> Request<()>
    where
        T: Serialize,
    {
        let call = TopicCall::publish(&self.name, self.channel, message);
        let call = call.map(|call| Call::Topic(call, self.channel));
        Request::new(call.map_err(Into::into), REQUEST_PATIENCE, done)
    }

    /// Asks whether a publication [may have a subscriber](crate::processes::topics::TopicServer::has_subscribers),
    /// so that you can skip the work for one that has none.
    pub fn has_subscribers(&self) -> Request<bool> {
        let call = Call::Topic(TopicCall::HasSubscribers(self.name.clone()), ChannelId::DEFAULT);
        Request::new(Ok(call), REQUEST_PATIENCE, |_, reply| match reply {
            Reply::Topic(TopicReply::HasSubscribers(has_subscribers)) => Some(Ok(has_subscribers)),
            _ => None,
        })
    }

    /// The publications, and the losses among them. The process that listens to them is a
    /// subscriber.
    #[doc(alias = "subscribe")]
    pub fn events(&self, when_full: WhenFull) -> Source<TopicEvent<T>>
    where
        T: DeserializeOwned,
    {
        let read = |payload: &[u8]| TopicEvent::read_unnamed(payload).map(Ok);
        Source { origin: Origin::Topic(self.name.clone(), when_full), read }
    }
}

// Written by hand, because derives would require the same traits of `T`.

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), ..*self }
    }
}

impl<T> fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic({:?})", self.name)
    }
}
