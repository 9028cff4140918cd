//! Broadcast stores with typed keys and values. An adapter implements [`BroadcastHandler`] for them
//! by decoding each query.

use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::NodeId;
use partisan_proto::interface::{ExchangeResult, Fetched};
use partisan_proto::internals::types::read_exact;
use partisan_proto::types::{MessageId, NotRead, read_whole, write_checked, write_whole};
use partisan_proto::wire::BroadcastMessage;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BroadcastHandler, Exchange, HandlerError, Registration};
use crate::api::Node;
use crate::types::error::{NodeError, SendError};

/// An application's replicated store, which receives the writes of [`Node::broadcast_with_key`]
/// (`partisan_plumtree_broadcast_handler`). Register it with [`Node::keep_broadcasts_in`].
///
/// The node calls one method at a time, except that exchanges run concurrently with other calls.
/// Backpressure, retries and timeouts work as for a [`BroadcastHandler`]. A store does not receive
/// its own node's broadcasts, so write to it before you broadcast.
/// [The manual](crate::manual::replicated_store) builds and tests a complete store.
#[doc(alias("anti-entropy", "replica"))]
pub trait BroadcastStore: Send + Sync + 'static {
    /// Identifies one write, for example by a name and a version. At most 255 bytes serialized.
    type Key: DeserializeOwned + Send;
    /// The content of a write.
    type Value: Serialize + DeserializeOwned + Send;

    /// Applies a write from another node (`merge/2`), and returns whether it was new. It must be
    /// idempotent, because the node may call it again for the same write.
    ///
    /// # Errors
    /// Any store error. The node logs it and retries, as for a write that fails to decode.
    fn merge(
        &self,
        key: Self::Key,
        value: Self::Value,
    ) -> impl Future<Output = Result<bool, HandlerError>> + Send;

    /// Whether the store has this write, or one that supersedes it (`is_stale/1`).
    fn is_stale(&self, key: Self::Key) -> impl Future<Output = bool> + Send;

    /// Returns the content of this write for a neighbor that lacks it (`graft/1`), or `None` if the
    /// write is superseded or unknown.
    fn fetch(&self, key: Self::Key) -> impl Future<Output = Option<Self::Value>> + Send;

    /// Runs anti-entropy: pulls missing writes from a neighbor's store, using the application's own
    /// messages (`exchange/1`). The future is dropped if the exchange is canceled or times out.
    ///
    /// # Errors
    /// Any error. The exchange counts as failed, and a later one tries again.
    fn exchange(&self, peer: NodeId) -> impl Future<Output = Result<(), HandlerError>> + Send;
}

/// # Replicated stores
impl Node {
    /// Registers a typed store for the messages of a handler.
    ///
    /// For raw bytes, implement `BroadcastHandler` and call `Node::keep_broadcasts`. For a server,
    /// call `Node::keep_broadcasts_by`.
    ///
    /// # Errors
    /// As [`Node::keep_broadcasts`].
    pub fn keep_broadcasts_in(
        &self,
        handler: &str,
        store: Arc<impl BroadcastStore>,
    ) -> Result<Registration, NodeError> {
        self.keep_broadcasts(handler, Typed(store))
    }

    /// Sends a write to the [stores](BroadcastStore) of all other nodes. The key and the value are
    /// serialized with postcard. Backpressure applies as in [`Node::broadcast`].
    ///
    /// # Errors
    /// [`SendError`].
    pub async fn broadcast_with_key<K, V>(
        &self,
        handler: &str,
        key: &K,
        value: &V,
    ) -> Result<MessageId, SendError>
    where
        K: Serialize + ?Sized + Sync,
        V: Serialize + ?Sized + Sync,
    {
        let key = write_whole(key).map_err(SendError::Encode)?;
        let payload = write_checked(value).map_err(SendError::Encode)?;
        self.broadcast_bytes(handler, key, payload).await
    }
}

struct Typed<S>(Arc<S>);

impl<S: BroadcastStore> BroadcastHandler for Typed<S> {
    /// A write that fails to decode counts as a store failure, not as an invalid message, because
    /// upgraded nodes further down the broadcast tree may understand it.
    async fn merge(&mut self, message: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        let undecodable = |error| format!("the broadcast does not decode: {}", NotRead(&error));
        let key = read_exact(&message.key).map_err(undecodable)?;
        let value = read_whole(&message.payload).map_err(undecodable)?;
        self.0.merge(key, value).await
    }

    async fn is_stale(&mut self, _: MessageId, key: Bytes) -> bool {
        let Ok(key) = read_exact(&key) else { return false };
        self.0.is_stale(key).await
    }

    async fn fetch(&mut self, _: MessageId, key: Bytes) -> Fetched {
        let Ok(key) = read_exact(&key) else { return Fetched::Missing };
        let payload = self.0.fetch(key).await.and_then(|value| write_checked(&value).ok());
        payload.map_or(Fetched::Missing, Fetched::Found)
    }

    fn exchange(
        &mut self,
        exchange: Exchange,
    ) -> impl Future<Output = ExchangeResult> + Send + 'static {
        let store = Arc::clone(&self.0);
        async move {
            match store.exchange(exchange.peer.node).await {
                Ok(()) => ExchangeResult::Done,
                Err(error) => {
                    tracing::warn!(peer = %exchange.peer.node, %error, "an exchange of stores failed");
                    ExchangeResult::Failed
                }
            }
        }
    }
}
