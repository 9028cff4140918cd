//! Topics: publish and subscribe across the cluster.
//!
//! A topic is any short text. It exists while it has a subscriber. A [`TopicServer`] on each node
//! knows which nodes have subscribers of each topic. Start it under the name [`TOPIC_SERVER`], beside
//! a [group server](super::groups), on each node that publishes or subscribes.
//!
//! ```
//! use partisan_proto::ChannelId;
//! use partisan_proto::processes::ActorContext;
//! use partisan_proto::processes::topics::{TopicCall, TopicRefusal, TopicName, TopicServer};
//!
//! fn greet(cx: &mut ActorContext<'_>) -> Result<(), TopicRefusal> {
//!     let call = TopicCall::publish(&TopicName::new("room 1")?, ChannelId::DEFAULT, "hello")?;
//!     TopicServer::on(cx.me().node).call(cx, &call, None).map_err(TopicRefusal::Encode)?;
//!     Ok(())
//! }
//! ```
//!
//! # What is promised
//!
//! - A publication goes once to each node that has a subscriber. Other nodes carry it only where
//!   the two have no session, and cannot open one [on demand](crate::config::OnDemandConfig).
//! - The publications of one publisher to one topic on one channel arrive in their order, and at most once.
//! - A subscription is answered when every node with topics has confirmed it or is gone, and at once
//!   if its node has the topic already. Later publications of these nodes arrive. The answer waits
//!   at most [`NODE_PATIENCE`] for a node. One that has published and confirms later causes a gap.
//! - Outside a full mesh a new server searches for the others, so its first requests wait 0.2 s.
//! - Publishers wait for a node that makes progress, however slowly. After [`NODE_PATIENCE`] without
//!   progress they pass it over, unless a subscriber there chose [`WhenFull::Wait`].
//! - Other nodes relay publications to a node only while its server answers.
//! - A subscriber misses nothing untold. It gets [`TopicEvent::Missed`] where the number is known,
//!   and [`TopicEvent::Gap`] where it is not. A node that is cut off leaves a gap when it is given up,
//!   and another one when it is back or is no member any more. Until then it may publish unnoticed.
//!   A node that has stopped in order leaves a gap when it is back, unless its stored state shows that
//!   it did not run in between.
//! - A subscriber with a full mailbox misses publications and holds up no other process, unless it
//!   chose [`WhenFull::Wait`].
//!
//! Nodes before 0.1.2 have no topics. Each gets one call at the start of a session, and relays publications
//! like any message. A node of 0.1.2 does not tell what its subscribers chose, so publishers wait for it
//! while it is connected.
//!
//! # How it works
//!
//! Each topic has a *courier* on each node with a subscriber: a process that passes publications on
//! to the subscribers there. Servers tell each other their couriers, and a publisher sends straight
//! to them. So a publication is a plain message, and the flow control of a courier's mailbox holds
//! up the publishers of one topic and no others. The price is one process for each topic and node.
//!
//! A driver can publish without the server's mailbox, by a [`Draft`], and can join the publications that
//! wait for one connection into one message. A courier takes all messages that wait for it in one step,
//! and passes each publication on without copying it. Those of one message can enter a mailbox together.
//! So a publication costs about as much as a plain message.
//!
//! A node that is lost leaves a gap in every topic, also in those to which it has never published. A
//! subscriber cannot tell a crash from a cut, and a node that is cut off can publish to any topic. To
//! announce each new topic first would not help: its publisher would have to wait for the cut to end.
//!
//! Each pair of servers keeps its own numbers, since a confirmation concerns a pair. Connected servers
//! send each other their changes. To many others a server broadcasts them, and the confirmations come
//! back together. So a new topic costs about three frames for each node, under every overlay. If the
//! overlay has changed since the last broadcast, a second round and a heartbeat may add ten.

mod absent;
mod audiences;
mod courier;
mod declaration;
mod dialing;
mod directory;
mod draft;
mod gathering;
mod interests;
mod news;
mod peer;
mod progress;
pub(crate) mod record;
mod restarts;
mod rounds;
mod search;
mod server;
mod subscriptions;
mod table;
#[cfg(test)]
mod tests;

pub(super) use declaration::DECLARATION;
pub use progress::NODE_PATIENCE;
pub(crate) use restarts::PREVIOUS_RUN;
pub use server::TopicServer;

pub use crate::processes::overview::counts::TopicCounts;

#[deprecated(note = "it is in `driver`")]
#[doc(hidden)]
pub use draft::{CopyWay, Draft, WaitingCopy};

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::processes::description::{Meaning, MessageKind};
use crate::processes::marked::Mark;
use crate::types::{ChannelId, Duration, NotWritten, ProcessId, append, read_whole};

/// The name under which each node runs its [`TopicServer`].
pub const TOPIC_SERVER: &str = "partisan-topics";

/// The greatest length of the name of a topic, in bytes of UTF-8.
pub const MAX_TOPIC_NAME: usize = 255;

/// The greatest number of topics in a cluster. A node that knows as many refuses a new one.
pub const MAX_TOPICS: usize = 100_000;

/// The greatest number of subscriptions on one node.
pub const MAX_SUBSCRIPTIONS: usize = 1 << 20;

/// The greatest length of a serialized message, in bytes.
pub const MAX_PUBLICATION: usize = 1 << 20;

/// When this many requests wait in one server, it takes further ones only for topics that have few, and
/// at most as many again.
pub const MAX_WAITING: usize = 1 << 16;

/// When the publications that wait in one server have this many bytes, it takes only the first one of
/// each further topic, and at most as many bytes again.
pub const MAX_WAITING_BYTES: usize = 64 << 20;

/// The timeout of the library's own [`TopicCall`]s. A subscription waits while a subscriber with
/// [`WhenFull::Wait`] holds up its topic on the same node.
pub const REQUEST_PATIENCE: Duration = Duration::from_secs(30);

const EVENT_MARK: Mark = Mark::new(*b"te");
/// The first byte of a [`TopicEvent::Message`].
const MESSAGE: u8 = 0;

/// The name of a topic: any text of at most [`MAX_TOPIC_NAME`] bytes. Cloning it is cheap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct TopicName(Arc<str>);

impl TopicName {
    /// Creates a name.
    ///
    /// # Errors
    /// [`TopicRefusal::NameTooLong`].
    pub fn new(text: &str) -> Result<Self, TopicRefusal> {
        match text.len() {
            0..=MAX_TOPIC_NAME => Ok(Self(text.into())),
            bytes => Err(TopicRefusal::NameTooLong(bytes)),
        }
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Encodes a message in the form that subscribers get, at the end of a buffer.
    fn append(
        &self,
        buffer: Vec<u8>,
        message: &(impl Serialize + ?Sized),
    ) -> Result<Vec<u8>, TopicRefusal> {
        let buffer = EVENT_MARK.append(buffer, &(self, TopicEvent::Message(())));
        let head = buffer.len();
        let buffer = append(buffer, message).map_err(TopicRefusal::Encode)?;
        match buffer.len() - head {
            0..=MAX_PUBLICATION => Ok(buffer),
            bytes => Err(TopicRefusal::MessageTooLong(bytes)),
        }
    }

    fn notice(&self, event: &TopicEvent<()>) -> Bytes {
        EVENT_MARK.write(&(self, event))
    }
}

impl TryFrom<String> for TopicName {
    type Error = TopicRefusal;

    fn try_from(text: String) -> Result<Self, TopicRefusal> {
        Self::new(&text)
    }
}

impl fmt::Debug for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What a subscriber gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TopicEvent<T> {
    /// A publication.
    Message(T),
    /// The subscriber has missed this many publications: its mailbox was full, or they were lost on
    /// their way.
    Missed(u64),
    /// The subscriber may have missed publications, and their number is not known: a node with topics
    /// has crashed, is out of touch, or is back and may have run unnoticed.
    Gap,
    /// A publication that does not decode as `T`.
    Unreadable,
    /// The subscription has ended, because the server or the courier of its topic has.
    Ended,
}

impl<T: DeserializeOwned> TopicEvent<T> {
    /// Decodes a message to a subscriber, with the name of its topic. `None` for any other message.
    #[must_use]
    pub fn read(payload: &[u8]) -> Option<(&str, Self)> {
        let (topic, event) = EVENT_MARK.split(payload)?;
        Some((topic, Self::decode(event)))
    }

    /// As [`TopicEvent::read`], without the name. That is faster.
    #[inline]
    #[must_use]
    pub fn read_unnamed(payload: &[u8]) -> Option<Self> {
        EVENT_MARK.split::<&[u8]>(payload).map(|(_, event)| Self::decode(event))
    }

    #[inline]
    fn decode(event: &[u8]) -> Self {
        match event {
            // Without the level of the variant, since `T` may need all that a value can have.
            [MESSAGE, message @ ..] => read_whole(message).map_or(Self::Unreadable, Self::Message),
            _ => read_whole(event).unwrap_or(Self::Unreadable),
        }
    }
}

/// The publication in a message to a subscriber.
fn meaning(payload: &[u8]) -> Option<Meaning<'_>> {
    let (topic, [MESSAGE, message @ ..]) = EVENT_MARK.split(payload)? else { return None };
    Some(Meaning::new(MessageKind::Publication, message).about(topic))
}

/// What happens to a publication while the mailbox of a subscriber is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WhenFull {
    /// The subscriber misses it, and gets [`TopicEvent::Missed`] later.
    #[default]
    Miss,
    /// It waits, and so do the other subscribers of the topic on this node. When the mailbox of the
    /// courier is full too, the publishers of the topic wait. They also wait while this node makes no
    /// progress.
    Wait,
}

/// A request to the topic server of the same node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TopicCall {
    /// Get the identifier of the server. Servers ask each other this.
    Identify,
    /// Send a process of this node the [`TopicEvent`]s of a topic, until it ends or unsubscribes.
    /// Subscribing again changes only [`WhenFull`].
    Subscribe(TopicName, ProcessId, WhenFull),
    /// End a subscription. Publications that have reached the node may still arrive.
    Unsubscribe(TopicName, ProcessId),
    /// Publish a message: see [`TopicCall::publish`].
    Publish(Publication),
    /// Answer when [`TopicServer::begin_publication`] would succeed.
    AwaitReady,
    /// Get the sizes of what the server keeps.
    Counts,
}

impl TopicCall {
    /// The request that publishes a message. The answer comes when the message is sent, so a
    /// publisher that awaits it keeps pace with the subscribers that chose [`WhenFull::Wait`]. The
    /// channel must exist, and must not be monotonic. A publication that waits in the server is sent
    /// also if its caller gives up.
    ///
    /// # Errors
    /// [`TopicRefusal::Encode`]; [`TopicRefusal::MessageTooLong`].
    pub fn publish(
        topic: &TopicName,
        channel: ChannelId,
        message: &(impl Serialize + ?Sized),
    ) -> Result<Self, TopicRefusal> {
        let event = topic.append(Vec::new(), message)?;
        Ok(Self::Publish(Publication { topic: topic.clone(), channel, event }))
    }
}

/// A serialized message with its topic and its channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    topic: TopicName,
    channel: ChannelId,
    event: Vec<u8>,
}

/// The reply to a [`TopicCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TopicReply {
    /// The identifier of the server.
    Server(ProcessId),
    /// The request was carried out.
    Done,
    /// The request was refused, and has changed nothing.
    Refused(TopicRefusal),
    /// The sizes of what the server keeps.
    Counts(TopicCounts),
}

impl TopicReply {
    /// The outcome of a request that changes something. `None` for the reply to any other.
    #[must_use]
    pub fn into_result(self) -> Option<Result<(), TopicRefusal>> {
        match self {
            Self::Done => Some(Ok(())),
            Self::Refused(refusal) => Some(Err(refusal)),
            Self::Server(_) | Self::Counts(_) => None,
        }
    }
}

/// Why a name, a message or a request is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum TopicRefusal {
    /// The name has this many bytes, more than [`MAX_TOPIC_NAME`].
    #[error("the name of the topic has {0} bytes; the limit is {MAX_TOPIC_NAME}")]
    NameTooLong(usize),
    /// The message has this many bytes, more than [`MAX_PUBLICATION`].
    #[error("the message has {0} bytes; the limit is {MAX_PUBLICATION}: publish a key to it")]
    MessageTooLong(usize),
    /// The message does not serialize.
    #[error("the message is not written: {}", NotWritten(.0))]
    Encode(postcard::Error),
    /// The process runs on another node.
    #[error("{0:?} runs on another node; subscribe there")]
    NotHere(ProcessId),
    /// The cluster has [`MAX_TOPICS`] topics.
    #[error("the cluster has {MAX_TOPICS} topics; end the subscriptions of some first")]
    TooManyTopics,
    /// The node has [`MAX_SUBSCRIPTIONS`] subscriptions.
    #[error("this node has {MAX_SUBSCRIPTIONS} subscriptions; end some first")]
    TooManySubscriptions,
    /// [`MAX_WAITING`] requests, or publications of [`MAX_WAITING_BYTES`], wait.
    #[error("too many requests about topics wait; await their answers, and try again")]
    Busy,
    /// The node has no room for the courier of the topic, or has ended it.
    #[error("the node is stopping or has too many processes; raise processes.max_processes")]
    NoCourier,
}
