//! Queries from a node to its driver, and their responses.
//!
//! Queries are asynchronous: the node keeps working while one is pending, and the component that
//! sent it sets a timeout. Each query documents what happens if no response arrives.

use alloc::sync::Arc;

use bytes::Bytes;

use crate::types::{HandlerId, Instance, MessageId, NodeId, NodeSpec};
use crate::wire::BroadcastMessage;

/// Identifies a query. Unique while the [`Node`](crate::Node) exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct QuestionId(pub u64);

/// Identifies an anti-entropy exchange. Unique while the [`Node`](crate::Node) exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ExchangeId(pub u64);

/// A query from a node to its driver ([`Action::Ask`](crate::Action::Ask)).
///
/// All questions except [`Question::Cost`] concern broadcast handlers that store their messages
/// themselves ([`StoreConfig::Application`](crate::config::StoreConfig::Application)). They
/// correspond to the callbacks of `partisan_plumtree_broadcast_handler`.
#[doc(alias = "query")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Question {
    /// What is the cost of a link to this node? X-BOT asks this if the application provides the
    /// costs. Respond with [`Response::Cost`]. Otherwise the cost is unknown, and X-BOT does
    /// not prefer the link.
    Cost {
        /// The node at the other end of the link.
        node: NodeId,
        /// The description of the node.
        spec: Arc<NodeSpec>,
    },
    /// Add this message to the store (`merge/2`). Respond with [`Response::Merge`]. The node
    /// forwards the message after the response, or after
    /// [`question_timeout`](crate::config::BroadcastConfig::question_timeout) without one.
    ///
    /// The node retries if the store fails or does not respond, so merging must be idempotent.
    /// While many messages wait for the store, the node applies backpressure to its neighbors.
    Merge(Arc<BroadcastMessage>),
    /// A neighbor has this message. Is it obsolete for this node (`is_stale/1`)? Respond with
    /// [`Response::IsStale`]. Without a response, the node fetches the message.
    IsStale {
        /// The handler.
        handler: HandlerId,
        /// The message.
        id: MessageId,
        /// The handler's name for the message.
        key: Bytes,
    },
    /// A neighbor needs this message, and the node has dropped it from its cache. What is its
    /// payload (`graft/1`)? Respond with [`Response::Fetch`]. Without a response, the neighbor asks
    /// another node.
    Fetch {
        /// The handler.
        handler: HandlerId,
        /// The message.
        id: MessageId,
        /// The handler's name for the message.
        key: Bytes,
    },
    /// Compare the store with that of a neighbor and update both (`exchange/1`). The application
    /// does that with its own messages. Respond with [`Response::ExchangeEnded`] when the exchange
    /// is complete.
    ///
    /// Without a response, the exchange ends at its deadline. It can also end earlier: see
    /// [`Notification::ExchangeEnded`](crate::Notification::ExchangeEnded).
    Exchange {
        /// The identifier of the exchange.
        exchange: ExchangeId,
        /// The handler whose store to compare.
        handler: HandlerId,
        /// The neighbor and its incarnation.
        peer: Instance,
    },
}

/// The response to a [`Question`] ([`Event::Answered`](crate::Event::Answered)). The node ignores a
/// response that is late or does not match its query.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Response {
    /// Answers [`Question::Cost`]. The application chooses the unit. A smaller cost is better, and
    /// `None` means that the cost is unknown.
    Cost(Option<u32>),
    /// Answers [`Question::Merge`].
    Merge(Merged),
    /// Answers [`Question::IsStale`].
    IsStale(bool),
    /// Answers [`Question::Fetch`].
    Fetch(Fetched),
    /// Answers [`Question::Exchange`].
    ExchangeEnded(ExchangeResult),
}

/// The result of adding a message to a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Merged {
    /// The message was new.
    New,
    /// The store already had the message or a newer one. The node still forwards the message,
    /// because other nodes may lack it.
    Stale,
    /// The message is not valid for this handler. The node does not forward it, and does not ask
    /// about it again.
    Invalid,
    /// The store failed. The node forwards the message without changing the broadcast trees, and
    /// retries with backoff. After about [`CacheConfig::age`](crate::config::CacheConfig::age), it
    /// reports [`Notification::BroadcastsMissed`](crate::Notification::BroadcastsMissed) and starts
    /// an exchange.
    Failed,
}

/// The result of looking up a message in a store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Fetched {
    /// The store has the message. Contains its payload.
    Found(#[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))] Bytes),
    /// The store has a newer message.
    Stale,
    /// The store does not have the message.
    Missing,
}

/// The result of an exchange, as the handler reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ExchangeResult {
    /// Both stores are up to date.
    Done,
    /// The exchange failed.
    Failed,
    /// The handler had nothing to exchange.
    Ignored,
}

/// Information about a running exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeInfo {
    /// The identifier of the exchange.
    pub exchange: ExchangeId,
    /// The handler whose messages are exchanged. `None` for messages that the node itself caches.
    pub handler: Option<HandlerId>,
    /// The neighbor.
    pub peer: NodeId,
}

#[cfg(feature = "arbitrary")]
fn arbitrary_payload(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Bytes> {
    let payload: alloc::vec::Vec<u8> = u.arbitrary()?;
    Ok(payload.into())
}
