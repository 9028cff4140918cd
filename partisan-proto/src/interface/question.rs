//! Questions that a node asks its driver, and the answers.
//!
//! A node continues its work while a question is open. The part that asked sets a deadline. The
//! documentation of each question says what happens without an answer.

use alloc::sync::Arc;

use bytes::Bytes;

use crate::types::{HandlerId, Instance, MessageId, NodeId, NodeSpec};
use crate::wire::BroadcastMessage;

/// Identifies a question. Unique while the [`Node`](crate::Node) exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct QuestionId(pub u64);

/// Identifies an exchange. Unique while the [`Node`](crate::Node) exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ExchangeId(pub u64);

/// A question that a node asks its driver ([`Action::Ask`](crate::Action::Ask)).
///
/// All questions except [`Question::Cost`] concern broadcast handlers that store their messages
/// themselves ([`StoreConfig::Application`](crate::config::StoreConfig::Application)). They
/// correspond to the callbacks of `partisan_plumtree_broadcast_handler`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Question {
    /// What is the cost of a link to this node? X-BOT asks this if the application provides the
    /// costs. Answer with [`Response::Cost`]. Without an answer the cost is unknown, and X-BOT does
    /// not prefer the link.
    Cost {
        /// The node at the other end of the link.
        node: NodeId,
        /// The description of the node.
        spec: Arc<NodeSpec>,
    },
    /// Add this message to the store (`merge/2`). Answer with [`Response::Merge`]. The node passes
    /// the message on after the answer, or after
    /// [`question_timeout`](crate::config::BroadcastConfig::question_timeout) without one.
    ///
    /// The node asks again if the store fails or does not answer, so merging a message twice must do no
    /// harm. While many messages wait for the store, the node asks its neighbors to pause.
    Merge(Arc<BroadcastMessage>),
    /// A neighbor has this message. Is it obsolete for this node (`is_stale/1`)? Answer with
    /// [`Response::IsStale`]. Without an answer, the node fetches the message.
    IsStale {
        /// The handler.
        handler: HandlerId,
        /// The message.
        id: MessageId,
        /// The handler's name for the message.
        key: Bytes,
    },
    /// A neighbor needs this message, and the node has dropped it from its cache. What is its
    /// payload (`graft/1`)? Answer with [`Response::Fetch`]. Without an answer, the neighbor asks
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
    /// does that with its own messages. Answer with [`Response::ExchangeEnded`] when the exchange
    /// is complete.
    ///
    /// Without an answer, the exchange ends at its deadline. It can also end earlier: see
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

/// The answer to a [`Question`] ([`Event::Answered`](crate::Event::Answered)). The node ignores an
/// answer that comes too late or does not match its question.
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
    /// The store already had the message or a newer one. The node still passes the message on,
    /// because other nodes may lack it.
    Stale,
    /// The message is not valid for this handler. The node does not pass it on, and does not ask
    /// about it again.
    Invalid,
    /// The store failed. The node passes the message on without changing the broadcast trees, and
    /// asks again with a backoff. After about [`CacheConfig::age`](crate::config::CacheConfig::age) it
    /// reports [`Notification::BroadcastsMissed`](crate::Notification::BroadcastsMissed) and starts an
    /// exchange.
    Failed,
}

/// What a store has for a message.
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
