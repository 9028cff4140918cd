//! Servers that store the messages of a broadcast handler.
//!
//! The application can store a handler's messages itself
//! ([`StoreConfig::Application`](crate::config::StoreConfig::Application)). The node then sends it
//! queries ([`Question`]s) about them. This module converts those queries to server calls, so that
//! a store can be a pure state machine like any other server. The driver calls the server and
//! passes its reply back to the node.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Protocol;
use crate::interface::{ExchangeResult, Fetched, Merged, Question, Response};
use crate::types::{HandlerId, Instance};

/// A query ([`Question`]) about a broadcast handler's messages, as a call to the server that stores
/// them (`partisan_plumtree_broadcast_handler`).
#[doc(alias = "StoreQuery")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreQuestion {
    /// Add this message to the store (`merge/2`). The answer is [`StoreAnswer::New`],
    /// [`StoreAnswer::Stale`], [`StoreAnswer::Invalid`] or [`StoreAnswer::Failed`].
    Merge {
        /// The key of the message.
        key: Vec<u8>,
        /// The content of the message.
        payload: Vec<u8>,
    },
    /// Is the message with this key obsolete (`is_stale/1`)? [`StoreAnswer::Stale`] means yes, and
    /// any other answer means no.
    IsStale {
        /// The key of the message.
        key: Vec<u8>,
    },
    /// Return the message with this key (`graft/1`). The answer is [`StoreAnswer::Found`],
    /// [`StoreAnswer::Stale`] or [`StoreAnswer::Missing`].
    Fetch {
        /// The key of the message.
        key: Vec<u8>,
    },
    /// Run anti-entropy with a neighbor's store (`exchange/1`). The reply is sent when the
    /// exchange completes: [`StoreAnswer::Done`], [`StoreAnswer::Failed`] or
    /// [`StoreAnswer::Ignored`].
    Exchange {
        /// The neighbor.
        peer: Instance,
    },
}

/// A server's response to a [`StoreQuestion`].
#[doc(alias = "StoreResponse")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreAnswer {
    /// The message was new.
    New,
    /// The store has this message or a newer one.
    Stale,
    /// The handler cannot accept the message.
    Invalid,
    /// The store failed, or an exchange was interrupted.
    Failed,
    /// The content of the message.
    Found(Vec<u8>),
    /// The store does not have the message.
    Missing,
    /// Both stores are up to date.
    Done,
    /// There is nothing to exchange.
    Ignored,
}

/// A protocol whose calls include [`StoreQuestion`]s.
pub trait StoreProtocol: Protocol<Call: From<StoreQuestion>, Reply: TryInto<StoreAnswer>> {}

impl<P: Protocol<Call: From<StoreQuestion>, Reply: TryInto<StoreAnswer>>> StoreProtocol for P {}

impl StoreQuestion {
    /// Converts a node's query to a call, and returns it with its handler. Returns `None` if the
    /// query does not concern a broadcast handler.
    #[must_use]
    pub fn of(question: &Question) -> Option<(HandlerId, Self)> {
        Some(match question {
            Question::Merge(message) => {
                let key = message.key.to_vec();
                let payload = message.payload.to_vec();
                (message.handler, Self::Merge { key, payload })
            }
            Question::IsStale { handler, key, .. } => {
                (*handler, Self::IsStale { key: key.to_vec() })
            }
            Question::Fetch { handler, key, .. } => (*handler, Self::Fetch { key: key.to_vec() }),
            Question::Exchange { handler, peer, .. } => (*handler, Self::Exchange { peer: *peer }),
            Question::Cost { .. } => return None,
        })
    }
}

impl StoreAnswer {
    /// Converts this to the response to a node's query. A mismatched variant counts as a failure.
    /// Returns `None` if the query does not concern a broadcast handler.
    #[must_use]
    pub fn response(self, question: &Question) -> Option<Response> {
        Some(match question {
            Question::Merge(_) => Response::Merge(self.merged()),
            Question::IsStale { .. } => Response::IsStale(self == Self::Stale),
            Question::Fetch { .. } => Response::Fetch(self.fetched()),
            Question::Exchange { .. } => Response::ExchangeEnded(self.ended()),
            Question::Cost { .. } => return None,
        })
    }

    /// Converts this to the response to [`StoreQuestion::Merge`].
    #[must_use]
    pub const fn merged(&self) -> Merged {
        match self {
            Self::New => Merged::New,
            Self::Stale => Merged::Stale,
            Self::Invalid => Merged::Invalid,
            _ => Merged::Failed,
        }
    }

    /// Converts this to the response to [`StoreQuestion::Fetch`].
    #[must_use]
    pub fn fetched(self) -> Fetched {
        match self {
            Self::Found(payload) => Fetched::Found(payload.into()),
            Self::Stale => Fetched::Stale,
            _ => Fetched::Missing,
        }
    }

    /// Converts this to the response to [`StoreQuestion::Exchange`].
    #[must_use]
    pub const fn ended(&self) -> ExchangeResult {
        match self {
            Self::Done => ExchangeResult::Done,
            Self::Ignored => ExchangeResult::Ignored,
            _ => ExchangeResult::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::ExchangeId;
    use crate::types::{Incarnation, MessageId, NodeId};
    use bytes::Bytes;

    fn instance() -> Instance {
        Instance { node: NodeId::from_u64(1), incarnation: Incarnation(2) }
    }

    fn fetch() -> Question {
        let handler = HandlerId::from_u64(3);
        let id = MessageId { origin: instance(), sequence: 1 };
        Question::Fetch { handler, id, key: Bytes::from_static(b"k") }
    }

    #[test]
    fn a_query_converts_to_a_call_and_its_reply_to_a_response() {
        let (handler, asked) = StoreQuestion::of(&fetch()).unwrap();
        let expected = StoreQuestion::Fetch { key: b"k".to_vec() };
        assert_eq!((handler, asked), (HandlerId::from_u64(3), expected));
        let found = StoreAnswer::Found(b"v".to_vec()).response(&fetch());
        assert_eq!(found, Some(Response::Fetch(Fetched::Found(Bytes::from_static(b"v")))));
    }

    #[test]
    fn a_mismatched_reply_counts_as_a_failure() {
        let exchange = Question::Exchange {
            exchange: ExchangeId(1),
            handler: HandlerId::from_u64(3),
            peer: instance(),
        };
        let failed = Response::ExchangeEnded(ExchangeResult::Failed);
        assert_eq!(StoreAnswer::New.response(&exchange), Some(failed));
        assert_eq!(StoreAnswer::Done.response(&fetch()), Some(Response::Fetch(Fetched::Missing)));
        assert_eq!(StoreAnswer::Done.merged(), Merged::Failed);
    }
}
