//! Topics: cluster-wide pub/sub.
//!
//! A topic is any short text. It exists while it has a subscriber. A [`TopicServer`] on each node
//! knows which nodes have subscribers of each topic. Start it under the name [`TOPIC_SERVER`],
//! beside a [group server](super::groups), on each node that publishes or subscribes.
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
//! # Protocol
//!
//! **Roles.** The *server* of each node manages subscriptions. For each topic with a local
//! subscriber it spawns a *forwarder*, a process that fans publications out to the subscribers on
//! its node. Publishers send directly to the forwarders. A publication is therefore a plain
//! message, and a full forwarder applies backpressure only to its own topic or [pattern](#patterns). The cost is one process
//! per topic and node.
//!
//! Some public names call a forwarder a *courier*.
//!
//! ```text
//! subscriber's node                       publisher's node
//! server     --- interests ------------>  server
//!            <-- confirmation ----------               the subscription returns
//! forwarder  <-- publication 0, 1, 2 ---  publisher
//!            <-- watermark 3 -----------  server       when the publisher goes idle
//!            --- confirmation --------->
//! ```
//!
//! **State.** A server's *interests* are a versioned log of its topics and their forwarders. Each
//! pair of servers has a *link*, which tracks how much of each log the other side has confirmed. A
//! link is reset with a higher *epoch* whenever one side has lost its state. The publications from
//! one node to one forwarder on one path form a *feed*, and carry consecutive sequence numbers.
//!
//! **Messages.**
//!
//! | Message | Purpose |
//! |---|---|
//! | sync | Carries new interests on one link, and confirms those of the other side. |
//! | round, report | Replace many syncs with one broadcast, whose answers are aggregated. |
//! | watermark | Tells a forwarder how many publications a feed has sent. |
//! | goodbye | Carries the final watermarks in a graceful shutdown. |
//!
//! **Invariant: no loss is silent**, once the two servers have been in contact. Publications are
//! never retransmitted, but each kind of loss is detected:
//!
//! - A loss within a feed shows as a jump in the sequence numbers, and a loss at its tail shows in
//!   the watermark. The forwarder waits briefly for the missing publications, and drops those that
//!   arrive later, which preserves order.
//! - A node that learns of a subscription late says whether it may have published to that topic. If
//!   so, the subscribers get a gap.
//! - A node that disappears without a goodbye causes a gap in every topic, even those that it never
//!   published to. A subscriber cannot tell a crash from a partition, and a partitioned node can
//!   publish to any topic. Announcing each topic first would block publishers for the whole
//!   partition.
//!
//! **Cost.** A new topic costs about three frames per node under every overlay, and up to ten more
//! if the overlay has changed since the last broadcast. A publication costs about as much as a
//! plain message: a driver can bypass the server's mailbox with a `Draft` and batch the
//! publications for one connection, and a forwarder delivers a batch without copying it.
//!
//! Under HyParView, the figure that `partisan-sim costs` prints for a publication consists of 3 frames per open
//! session, and the rest are handshakes.
//!
//! # Guarantees and limits
//!
//! - A publication is sent once to each node that has a subscriber, and once more for each of that node's
//!   patterns that match. Other nodes relay it only if the two have no session and cannot open one
//!   [on demand](crate::config::OnDemandConfig), and
//!   only while the receiver's server responds.
//! - The times below hold on a fast network, and grow with the measured round trip.
//! - Delivery is at most once, and FIFO for one publisher, topic and channel.
//! - A subscription returns when every node with a topic server has confirmed it or is gone, so
//!   later publications of those nodes arrive. It returns at once if the local node already has the
//!   topic. It waits at most [`NODE_PATIENCE`] for a node. A node that has published and confirms
//!   later causes a gap.
//! - A subscription ends when its process exits, its node stops or the topic server is killed. A subscribed process
//!   that is still alive then gets [`TopicEvent::Ended`].
//! - Outside a full mesh a new server first searches for the others, which delays its first
//!   requests by 0.2 s. Requests also wait up to [`NODE_PATIENCE`] for the local group server to list the
//!   topic servers. Publications wait as long for a listed server that is silent. Both timeouts
//!   usually start with the search, and a busy server first reads its mailbox.
//! - Publishers wait for a node that makes progress, however slowly. After [`NODE_PATIENCE`]
//!   without progress they skip it, unless a subscriber there chose [`WhenFull::Wait`].
//! - A subscriber with a full mailbox misses publications and blocks no other process, unless it
//!   chose [`WhenFull::Wait`].
//! - A subscriber gets [`TopicEvent::Missed`] if the number of lost publications is known, and
//!   [`TopicEvent::Gap`] if not. A partitioned node causes one gap when it is declared dead. It may
//!   keep publishing, so it causes another when it returns or leaves the membership.
//! - A node that shut down gracefully causes a gap when it returns, unless its stored state proves
//!   that it did not run in between. Under a partial view, so does a node that is first met after a restart
//!   with stored state.
//!
//! **Ordering.** A forwarder buffers up to 2 MiB per topic for 300 ms to restore the order, and
//! keeps this state even for the last 128 publishing nodes that have gone. [`TopicEvent::Missed`]
//! arrives with the next message, after those 300 ms, or about two seconds after the last message.
//! It takes a few seconds longer if 100,000 topics go quiet together.
//!
//! **Subscribing.** A node's first subscriber with [`WhenFull::Wait`] waits for confirmations even
//! if the node already has the topic. In a full mesh, a node's first use of topics waits up to 0.7
//! s for the members that it is still dialing.
//!
//! **Announcements.** A node announces its subscriptions in batches of up to 32 KiB. If a batch is not confirmed in
//! time, the node repeats only its first 512 bytes, and sends the rest again only if the answer shows that the batch
//! was lost. A slow link therefore delays subscriptions, but does not multiply their traffic.
//!
//! If several nodes miss a batch, the subscriber's node floods it once, which gets around a relay that hangs. A relay
//! that is slower than the others, or pauses, looks the same, so that one batch can cost about twice the bytes. If the
//! missed batch exceeds 2 KiB, the node does not flood it while its batches are slow to be confirmed, or while more
//! than one batch waits. It also floods the rest of such a batch only after an answer, which the hung relay can drop.
//! In these cases, its subscriptions may have to wait until a hung relay is declared dead.
//!
//! **Full mailboxes.** A full subscriber with [`WhenFull::Wait`] applies backpressure until it reads, unsubscribes or
//! exits. Meanwhile even new subscribers of the topic on that node get no messages. If several topics wait for one
//! mailbox, they are woken in the order in which they began to wait. Their messages can arrive in another order,
//! because a topic that retries on its timer or has not waited can take the room first.
//!
//! **Progress.** A subscribing node makes progress whenever bytes are written to the connection to
//! it, or it acknowledges another 16 KiB of a topic. Actors and endpoints publish through the topic
//! server, which keeps up to 2 MiB in flight and counts only the acknowledgments. Messages that it
//! sends during a failed dial count as missed. While a forwarder has no backlog and at most 16
//! subscribers, the connection may deliver to them without waking it.
//!
//! **Relays.** When a relay shuts down, the previous hop sends the publications in flight around
//! it, up to 1,024 messages or 1 MiB. A driver's publisher relays to a subscriber with
//! [`WhenFull::Wait`] only if it cannot evict another session. The topic server has its own flow
//! control, so it relays to such subscribers too.
//!
//! **Gaps after a restart.** Every topic gets a gap in these cases:
//! - A member of a full mesh restarts before this node has ever reached it.
//! - Under a partial view, a node restarts with stored state before this node has ever reached it,
//!   and by their clocks that restart is later than the start of this node.
//! - A member that did not use topics restarts and begins to use them.
//! - A node restarts after a graceful shutdown, and its state was not stored in every run. This gap
//!   arrives within 5 s.
//!
//! There is no gap, and so a loss can go unreported, if a node that was never reached under a
//! partial view restarts without stored state, or stops again before it can say whether it ran before.
//! The same holds if the publisher's node goes away before the first contact, and never comes back.
//!
//! **Gaps after a graceful shutdown.** Subscribers get a gap, as after a crash, if the goodbye is
//! lost or more than one second late, or if more than 16,384 topics have unacknowledged messages
//! for one node.
//!
//! **Timeouts.** Each node measures the round trip in its handshakes and pings. Above 25 ms, the
//! timeouts grow with it:
//!
//! | Wait | At least | In round trips | At most |
//! |---|---|---|---|
//! | A subscription waits for a silent node. | 0.7 s | 28 | 12 s |
//! | A first publication waits for a silent connected node. | As a subscription | At least 4 of that node's own | 12 s |
//! | A new server searches for the others. | 0.2 s | 8 | 4 s |
//! | A publisher waits for a dial or a relayed reply. | 0.3 s | 12 | 6 s |
//! | A forwarder waits for an overtaken message. | 0.3 s | 12 | 6 s |
//! | A publisher waits for a node that makes no progress. | 0.7 s | 12 | 6 s |
//! | Subscribers wait for the goodbye of a graceful shutdown. | 1 s | 12 | 6 s |
//!
//! # Slow and dead nodes
//!
//! | State of the subscribing node | By default | If it has a subscriber with `WhenFull::Wait` |
//! |---|---|---|
//! | It makes progress, however slowly. | Publishers wait. | Publishers wait. |
//! | It makes no progress for 0.7 s. | Publishers skip it until it makes progress. | Publishers wait until its session ends. |
//! | It is disconnected, or cannot be dialed. | Publishers wait up to 300 ms for a relayed reply, then skip it. If the overlay has dropped the session, they relay after that wait, and skip it after 0.7 s of silence. | Publishers wait up to 5 s. |
//! | It is reached by relay, and is silent for 0.7 s. | Publishers skip it until it replies. | Publishers wait up to 5 s. |
//! | It is reached by relay, and copies begin to flow after a pause. | Publishers relay four to eight copies, and then wait for its reply. After 0.3 s they buffer further copies. If the buffer is full they wait again, and skip the node after 0.7 to 1.7 s. | Publishers wait up to 6 s. |
//!
//! The buffer for a node holds 256 copies or 256 KiB. A copy counts as missed once it has been there
//! for 5 s and publishers skip that node. A leave or a graceful shutdown waits for the buffer until
//! publishers skip the node, and while its copies are being sent, within the process
//! grace period. With a grace period under 1.7 s, nothing is buffered.
//! Copies for a subscriber with `WhenFull::Wait` are never buffered.
//!
//! Publishers are this careful with a relayed node because each copy for a dead node would flood the overlay. A pause
//! means that they have been idle for a second, or that the overlay has dropped their session with that node.
//!
//! Later copies for a node wait until its forwarders have confirmed the buffered ones, or have ended.
//! The wait also ends when no node has confirmed anything for 0.7 s, plus 0.1 to 0.8 s for each buffer
//! that was sent: 0.1 s per 32 KiB, rounded up. So if a crash or a reset loses a confirmation, a
//! publication after 20 full buffers waits about 17 s.
//!
//! Probes and relayed copies share the publisher's uplink. If a backlog there delays them by more
//! than 0.7 s, publishers can skip a healthy node that they reach by relay.
//!
//! Actors and endpoints publish through their node's topic server, which judges progress only by
//! acknowledgments. It may therefore skip a healthy node whose lane is congested with other
//! traffic.
//!
//! A node has one estimate of the round-trip time for all its peers, so its timeouts can be too
//! short for a single peer that is much farther away than the rest. Only the first publication of a
//! server also follows the round trip of each connected node. That node has four round trips to
//! identify its server, and four for each batch of its subscriptions, but only during the first 12 s
//! after the server has started or its node has found a peer. A node that is not connected has the usual timeouts.
//!
//! # More subscribers than sessions
//!
//! A publisher opens a session only while both nodes have less than three quarters of their
//! `on_demand.max_sessions`, which leaves room for calls. It relays to the remaining nodes, and
//! subscribers can then get `Missed` for three more reasons:
//!
//! - A burst overflows a relay, because relays apply no backpressure. This can also cause a `Gap`.
//! - A relay shuts down, and the previous hop has no other way forward, as in a ring.
//! - A session opens, and more than 2 MiB of direct messages overtake the relayed ones.
//!
//! For a subscriber with `WhenFull::Wait`, `Topic::publish` evicts another session, and relays only
//! if that fails. Evicting is slow if there are more such nodes than `max_sessions`.
//!
//! # Patterns
//!
//! A subscription to a [pattern](TopicName::pattern) gets the publications of every topic that matches it. The syntax
//! is that of MQTT's topic filters, except that `$` is ordinary, and that the empty pattern matches the empty name:
//!
//! | Level | Matches |
//! |---|---|
//! | `+` | Any one level, even an empty one |
//! | `#`, which must be last | The remaining levels, even none. So `a/#` matches `a`. |
//! | Any other text between slashes | The same text |
//!
//! To the protocol, a pattern is a topic of its own, with a forwarder and feeds. A publisher matches the name against
//! a trie of all patterns in the cluster, and publishes to the topic and to each match. None waits for another. So a pattern has the
//! guarantees of one topic, a node gets one copy for each of its patterns that match, and a name without a
//! subscriber takes no memory. If a publisher is canceled while a pattern is blocked, that pattern gets
//! [`TopicEvent::Missed`] or [`TopicEvent::Gap`]. If its node shuts down in between, the publication fails, and
//! a blocked pattern is not told of it.
//!
//! A publisher's node cannot tell whether its earlier publications match a new pattern. So if it has published at all,
//! and confirms a subscription of that pattern's node late, that subscription gets a gap.
//!
//! A match does one binary search for each prefix of a pattern that fits the name. That is usually one or two for
//! each level. Patterns that differ only in the places of their `+` can make it visit every level of every pattern,
//! under the server's lock. A driver's handle keeps the matches of its publications until a pattern comes or
//! goes. [`TopicServer::has_subscribers`] searches each time, and stops at the first match.
//!
//! With tens of thousands of such patterns, a match delays all publishers of its node for tens of milliseconds.
//!
//! On one node, the publishers whose topics match the same pattern take turns on each channel. So a slow link to one of
//! its subscribers delays them all.
//!
//! # Batching
//!
//! Small messages that are queued together are batched, so counters and interposers see fewer
//! messages than you publish.
//!
//! # Gaps for a node that returns
//!
//! The gap for a node that comes back or is removed follows everything that it published in the
//! meantime.
//!
//! # Sizes
//!
//! | Limit | Error (`TopicRefusal`) |
//! |---|---|
//! | A topic name is any text of up to 255 bytes. | `NameTooLong` |
//! | A name does not begin with U+FDD0 U+FFFF. | `ReservedName` |
//! | A pattern has up to 249 bytes and 32 levels. It counts as one topic. | `BadPattern` |
//! | A message has up to 1 MiB. | `MessageTooLong` |
//! | A node subscribes to up to 100,000 topics. The cluster has as many, or up to a million with `processes.max_topics`. | `TooManyTopics` |
//! | A node has up to 1,048,576 subscriptions. | `TooManySubscriptions` |
//! | A node queues up to 65,536 requests or 64 MiB of messages. The same amount again is reserved for topics with short queues. | `Busy` |
//! | Each forwarder and each `Subscriber` counts toward `processes.max_processes`. | `NoCourier`, or `TopicError::Node` |
//!
//! # Joins
//!
//! A node that joins normally causes no gap.
//!
//! # From actors and endpoints
//!
//! An actor sends a [`TopicCall`] to the server that [`TopicServer::on`] returns. To subscribe to a pattern, it passes
//! a [`TopicName::pattern`], and decodes the events with [`TopicMessage::read`]. [`TopicCall::HasSubscribers`] asks for
//! subscribers. The topic server must already run, so first open any topic on tokio, or make any request about one in
//! an `Endpoint`. An `Endpoint` has [typed requests](crate::processes::client).

mod absent;
mod aggregation;
mod audiences;
mod buffers;
mod dialing;
mod discovery;
mod distant;
pub(crate) mod draft;
mod forwarder;
mod interests;
mod messages;
mod name;
pub(crate) mod patterns;
mod peer;
mod progress;
pub(crate) mod record;
mod reorder;
mod restarts;
mod rounds;
mod search;
mod server;
mod subscriptions;
mod table;
#[cfg(test)]
mod tests;
mod topic_message;

pub use name::{MAX_PATTERN, MAX_PATTERN_LEVELS, MAX_TOPIC_NAME, PatternError, TopicName};
pub use progress::NODE_PATIENCE;
pub use server::TopicServer;
pub use topic_message::TopicMessage;

pub use crate::processes::overview::counts::TopicCounts;

pub(crate) use draft::{CopyWay, Dispatch, Draft, WaitingCopy};

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::interface::declaration::services::topics::EVENT_MARK;
pub use crate::interface::declaration::services::topics::TOPIC_SERVER;
use crate::processes::description::{Meaning, MessageKind};
use crate::types::{ChannelId, Duration, NotWritten, ProcessId, read_whole};

/// The maximum number of topics with subscribers on one node. It is also the default limit of the cluster,
/// which [`max_topics`](crate::config::ProcessConfig::max_topics) raises.
pub const MAX_TOPICS: usize = 100_000;

/// The maximum number of subscriptions on one node.
pub const MAX_SUBSCRIPTIONS: usize = 1 << 20;

/// The maximum length of a serialized message, in bytes.
pub const MAX_PUBLICATION: usize = 1 << 20;

/// The soft limit on pending requests in one server. Beyond it, the server accepts requests only
/// for topics with a short backlog, up to twice this number.
pub const MAX_WAITING: usize = 1 << 16;

/// The soft limit on the bytes of queued publications in one server. Beyond it, the server accepts
/// a publication only for a topic with an empty queue, up to twice this size.
pub const MAX_WAITING_BYTES: usize = 64 << 20;

/// The timeout of the library's own [`TopicCall`]s. A subscription waits while a subscriber with
/// [`WhenFull::Wait`] blocks its topic on the same node.
#[doc(alias = "request timeout")]
pub const REQUEST_PATIENCE: Duration = Duration::from_secs(30);

/// The first byte of a [`TopicEvent::Message`].
const MESSAGE: u8 = 0;

/// What a subscriber gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(alias("lagged", "message loss"))]
pub enum TopicEvent<T> {
    /// A publication.
    Message(T),
    /// The subscriber has missed this many publications: its mailbox was full, or they were lost on
    /// their way.
    Missed(u64),
    /// The subscriber may have missed an unknown number of publications. A node that uses topics
    /// has crashed, is unreachable, or has returned and may have published meanwhile.
    Gap,
    /// A publication that does not decode as `T`, or was written as another type. [`TopicMessage::decode`]
    /// returns the cause, and the tokio driver logs it.
    Unreadable,
    /// The subscription has ended, because the topic server or the topic's forwarder has stopped.
    Ended,
    /// The server ends the subscription for this reason, and [`TopicEvent::Ended`] follows. The server of this
    /// release has no such reason.
    // Unboxed, its one-byte tag would become that of every event, and each move of a message would be slow.
    Refused(Box<TopicRefusal>),
}

impl<T> TopicEvent<T> {
    /// Decodes an event that has no message.
    #[cold]
    fn read_notice(event: &[u8]) -> Self {
        match read_whole(event) {
            Ok(TopicEvent::<()>::Missed(count)) => Self::Missed(count),
            Ok(TopicEvent::Gap) => Self::Gap,
            Ok(TopicEvent::Ended) => Self::Ended,
            Ok(TopicEvent::Refused(refusal)) => Self::Refused(refusal),
            Ok(TopicEvent::Message(()) | TopicEvent::Unreadable) | Err(_) => Self::Unreadable,
        }
    }
}

impl<T: DeserializeOwned> TopicEvent<T> {
    /// Decodes a message to a subscriber, with the name of its topic. `None` for any other message.
    /// For the subscriber of a pattern, the events without a publication have the text of the pattern.
    #[must_use]
    pub fn read(payload: &[u8]) -> Option<(&str, Self)> {
        let (topic, event) = EVENT_MARK.split(payload)?;
        Some((topic, Self::decode(event)))
    }

    /// Like [`TopicEvent::read`], without the name. That is faster.
    #[inline]
    #[must_use]
    pub fn read_unnamed(payload: &[u8]) -> Option<Self> {
        EVENT_MARK.split::<&[u8]>(payload).map(|(_, event)| Self::decode(event))
    }

    #[inline]
    fn decode(event: &[u8]) -> Self {
        match event {
            // Decode `T` on its own, so that the enum around it does not count toward the nesting
            // limit.
            [MESSAGE, message @ ..] => read_whole(message).map_or(Self::Unreadable, Self::Message),
            _ => Self::read_notice(event),
        }
    }
}

/// The publication in a message to a subscriber.
pub(super) fn meaning(payload: &[u8]) -> Option<Meaning<'_>> {
    let (topic, [MESSAGE, message @ ..]) = EVENT_MARK.split(payload)? else { return None };
    Some(Meaning::new(MessageKind::Publication, message).about(topic))
}

/// What happens to a publication while the mailbox of a subscriber is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("backpressure", "overflow policy", "slow consumer"))]
pub enum WhenFull {
    /// The subscriber misses it, and gets [`TopicEvent::Missed`] later.
    #[default]
    Miss,
    /// Backpressure: the publication waits, which also delays the topic's other subscribers on this
    /// node. Once the forwarder's mailbox is full too, the publishers wait. They never skip this
    /// node for being stalled.
    Wait,
}

/// A request to the topic server of the same node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TopicCall {
    /// Get the identifier of the server. Servers ask each other this.
    Identify,
    /// Send a process of this node the [`TopicEvent`]s of a topic or a [pattern](TopicName::pattern),
    /// until it ends or unsubscribes. Subscribing again changes only [`WhenFull`].
    Subscribe(TopicName, ProcessId, WhenFull),
    /// End a subscription. Publications that have reached the node may still arrive.
    Unsubscribe(TopicName, ProcessId),
    /// Publish a message: see [`TopicCall::publish`].
    Publish(Publication),
    /// Answer when `TopicServer::begin_publication` would succeed.
    AwaitReady,
    /// Get the numbers of topics and subscribers.
    Counts,
    /// Ask whether a publication to this topic may [have subscribers](TopicServer::has_subscribers).
    HasSubscribers(TopicName),
}

impl TopicCall {
    /// The request that publishes a message. The answer comes when the message is sent, so a
    /// publisher that awaits it keeps pace with the subscribers that chose [`WhenFull::Wait`]. The
    /// channel must exist, and must not be monotonic. A publication that waits in the server is
    /// sent even if its call times out.
    ///
    /// # Errors
    /// [`TopicRefusal::Encode`]; [`TopicRefusal::MessageTooLong`]; [`TopicRefusal::IsPattern`].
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
    /// The numbers of topics and subscribers.
    Counts(TopicCounts),
    /// Whether the topic may have subscribers.
    HasSubscribers(bool),
}

impl TopicReply {
    /// The outcome of a request that changes something. `None` for the reply to any other.
    #[must_use]
    pub fn into_result(self) -> Option<Result<(), TopicRefusal>> {
        match self {
            Self::Done => Some(Ok(())),
            Self::Refused(refusal) => Some(Err(refusal)),
            Self::Server(_) | Self::Counts(_) | Self::HasSubscribers(_) => None,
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
    /// This node has [`MAX_TOPICS`] topics, or the cluster has `processes.max_topics`.
    #[error(
        "this node has {MAX_TOPICS} topics, or the cluster has `config.processes.max_topics`; end some \
         subscriptions, or raise that setting on all nodes"
    )]
    TooManyTopics,
    /// The node has [`MAX_SUBSCRIPTIONS`] subscriptions.
    #[error("this node has {MAX_SUBSCRIPTIONS} subscriptions; end some first")]
    TooManySubscriptions,
    /// The server's backlog has reached [`MAX_WAITING`] or [`MAX_WAITING_BYTES`].
    #[error("too many requests about topics wait; await their answers, and try again")]
    Busy,
    /// The node has no room for the forwarder of the topic, or has ended it.
    #[error("the node is stopping or has too many processes; raise processes.max_processes")]
    NoCourier,
    /// The name begins with the noncharacters U+FDD0 U+FFFF, which mark a pattern on the wire.
    #[error("the name of a topic must not begin with U+FDD0 U+FFFF; put other text before them")]
    ReservedName,
    /// The pattern is malformed.
    #[error("the pattern is malformed at byte {offset}: {error}")]
    BadPattern {
        /// The first byte that is wrong, counted from zero.
        offset: usize,
        /// What is wrong there.
        error: PatternError,
    },
    /// The request needs the name of a topic, and has a pattern.
    #[error("only a subscription takes a pattern; use a name from `TopicName::new`")]
    IsPattern,
}
