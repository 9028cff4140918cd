//! Broadcasts: sending and receiving them, and the stores and cost oracles that an application
//! provides.

pub use self::typed_store::BroadcastStore;
pub use crate::driver::broadcasts::handler::{
    BroadcastHandler, CostOracle, Exchange, HandlerError, Registration,
};
pub use crate::driver::broadcasts::subscription::{
    Broadcast, Broadcasts, Overflow, ReceivedBroadcast,
};

use bytes::Bytes;
use partisan_proto::config::StoreConfig;
use partisan_proto::interface::{ExchangeInfo, ExchangeSelector};
use partisan_proto::messaging::broadcast::BroadcastTree;
use partisan_proto::types::{HandlerId, MessageId, write_checked};
use partisan_proto::{Answer, Command, CommandError};
use serde::Serialize;

use crate::api::Node;
use crate::api::sending::Recipient;
use crate::driver::event_loop::LoopRequest;
use crate::driver::sending::Awaited;
use crate::types::error::{NodeError, SendError};

/// # Broadcasts
impl Node {
    fn configured_handler(&self, name: &str) -> Result<HandlerId, NodeError> {
        self.broadcast_handler(name).ok_or_else(|| NodeError::UnknownHandler(name.into()))
    }

    /// Whether the application provides the store for this handler's broadcasts.
    fn has_application_store(&self, name: &str) -> bool {
        let handlers = &self.config().broadcast.handlers;
        let options = handlers.iter().find(|(other, _)| other.as_str() == name);
        options.is_some_and(|(_, options)| options.store == StoreConfig::Application)
    }

    /// The handler with this name, if processes can subscribe to it.
    pub(crate) fn subscribable_handler(&self, name: &str) -> Result<HandlerId, NodeError> {
        match self.configured_handler(name)? {
            _ if self.has_application_store(name) => Err(NodeError::Stored(name.to_owned())),
            handler => Ok(handler),
        }
    }

    /// Sends a message to all nodes of the cluster: see [`Command::Broadcast`]. It is serialized with
    /// postcard; receivers read it with [`ReceivedBroadcast::decode`].
    ///
    /// This waits while the cluster cannot keep up, so a plain loop loses nothing. Only a clearly slow
    /// link, subscriber or store is skipped. Use [`tokio::time::timeout`] to limit the wait. During a
    /// burst of broadcasts, it may return before local subscribers have received the message.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// # Cancel safety
    /// If the future is dropped, the broadcast may still have been sent.
    ///
    /// # Errors
    /// [`SendError`].
    pub async fn broadcast<T: Serialize + ?Sized + Sync>(
        &self,
        handler: &str,
        message: &T,
    ) -> Result<MessageId, SendError> {
        let payload = write_checked(message).map_err(SendError::Encode)?;
        self.broadcast_bytes(handler, Bytes::new(), payload).await
    }

    /// Broadcasts raw bytes to all nodes of the cluster. Handlers with a store look messages up by
    /// `key`; for other handlers it may be empty. Backpressure applies as in [`Node::broadcast`].
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// # Errors
    /// [`SendError`].
    pub async fn broadcast_bytes(
        &self,
        handler: &str,
        key: Bytes,
        payload: Bytes,
    ) -> Result<MessageId, SendError> {
        self.budget.spend().await;
        let unknown = || SendError::UnknownHandler(handler.into());
        let handler = self.broadcast_handler(handler).ok_or_else(unknown)?;
        if self.driver.first_join.must_wait() {
            self.driver.first_join.wait().await;
        }
        match self.driver.add_to_burst(partisan_proto::Broadcast { handler, key, payload }).await {
            Ok(id) => Ok(id),
            Err(broadcast) => self.broadcast_when_possible(broadcast).await,
        }
    }

    /// Broadcasts a message as soon as the node accepts it.
    pub(crate) async fn broadcast_when_possible(
        &self,
        broadcast: partisan_proto::Broadcast,
    ) -> Result<MessageId, SendError> {
        let mut queue_position = None;
        loop {
            // Subscribe first, so that capacity freed right after a failed attempt is not missed.
            let mut version = self.driver.version.subscribe();
            match self.command(Command::Broadcast(broadcast.clone())).await {
                Ok(Answer::Broadcast(id)) => return Ok(id),
                Ok(_) => return Err(CommandError::NotSupported("broadcasts").into()),
                // Join the FIFO queue of blocked senders, and retry once at its head.
                Err(NodeError::Command(CommandError::QueueFull(_))) if queue_position.is_none() => {
                    let queue = self.driver.line(Awaited::Broadcast(broadcast.handler));
                    queue_position = Some(queue.lock_owned().await);
                }
                // Already at the head: wait for the node's state to change.
                Err(NodeError::Command(CommandError::QueueFull(_))) => {
                    version.changed().await.map_err(|_| SendError::Stopped)?;
                }
                Err(NodeError::Command(error)) => return Err(error.into()),
                Err(_) => return Err(SendError::Stopped),
            }
        }
    }

    /// Subscribes to a handler's future broadcasts. The subscriber receives each one once. A
    /// handler can have several subscribers. On a starting `Service`, the first one also gets the broadcasts that have
    /// arrived before it.
    ///
    /// # Errors
    /// [`NodeError::UnknownHandler`]; [`NodeError::Stopped`].
    pub fn broadcasts(&self, handler: &str, overflow: Overflow) -> Result<Broadcasts, NodeError> {
        let handler = self.configured_handler(handler)?;
        let flow = self.driver.mailboxes.flow();
        let subscribed = self.driver.subscriptions.subscribe(handler, overflow, flow);
        self.driver.on_subscribed(handler);
        subscribed.ok_or(NodeError::Stopped)
    }

    /// Registers an application store for a handler's broadcasts. The node calls it from a
    /// dedicated task until the returned registration is dropped. That task runs on the caller's
    /// runtime, and moves to the node's runtime if that one ends.
    ///
    /// # Errors
    /// [`NodeError::UnknownHandler`]; [`NodeError::NotAStore`] unless the handler is configured
    /// with `store = "application"`; [`NodeError::Registered`] while another store is registered.
    #[doc(alias = "register_store")]
    pub fn keep_broadcasts(
        &self,
        handler: &str,
        store: impl BroadcastHandler,
    ) -> Result<Registration, NodeError> {
        let id = self.configured_handler(handler)?;
        if !self.has_application_store(handler) {
            return Err(NodeError::NotAStore(handler.to_owned()));
        }
        let events = self.driver.events.clone();
        let registered = self.driver.query_handlers.add_store(id, handler, store, events);
        registered.ok_or_else(|| NodeError::Registered(handler.to_owned()))
    }

    /// The broadcast handler with this name, if it is configured. `default` always exists.
    #[must_use]
    pub fn broadcast_handler(&self, name: &str) -> Option<HandlerId> {
        self.driver.subscriptions.handler(name)
    }

    /// Registers the application's cost oracle. Overlays that optimize their links query it for
    /// the cost of each link. It runs where [a store](Node::keep_broadcasts) does.
    ///
    /// # Errors
    /// [`NodeError::Registered`] while another oracle is registered.
    #[doc(alias = "register_cost_oracle")]
    pub fn tell_costs(&self, oracle: impl CostOracle) -> Result<Registration, NodeError> {
        let registered = self.driver.query_handlers.add_oracle(oracle, self.driver.events.clone());
        registered.ok_or_else(|| NodeError::Registered("the cost oracle".to_owned()))
    }

    /// This node's links in the spanning tree for broadcasts that originate at `root`.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn broadcast_tree(
        &self,
        root: impl Into<Recipient>,
    ) -> Result<BroadcastTree, NodeError> {
        self.query_loop(|reply| LoopRequest::Tree(root.into().id(), reply)).await
    }

    /// The anti-entropy exchanges between broadcast stores that are in progress.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn exchanges(&self) -> Result<Vec<ExchangeInfo>, NodeError> {
        self.query_loop(LoopRequest::Exchanges).await
    }

    /// Cancels exchanges that are in progress. Returns how many.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn cancel_exchanges(&self, which: ExchangeSelector) -> Result<usize, NodeError> {
        match self.command(Command::CancelExchanges(which)).await? {
            Answer::Cancelled(count) => Ok(count),
            _ => Err(CommandError::NotSupported("exchanges").into()),
        }
    }
}

// Declared last, because rustdoc lists the methods of `Node` in source order.
mod typed_store;
