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
use partisan_proto::types::write_whole;
use partisan_proto::{
    Answer, BroadcastTree, Command, CommandError, ExchangeInfo, ExchangeSelector, HandlerId,
    MessageId,
};
use serde::Serialize;

use crate::api::Node;
use crate::api::sending::Recipient;
use crate::driver::event_loop::LoopRequest;
use crate::driver::sending::Awaited;
use crate::types::error::{NodeError, SendError};

/// # Broadcasts
impl Node {
    fn configured(&self, name: &str) -> Result<HandlerId, NodeError> {
        self.broadcast_handler(name).ok_or_else(|| NodeError::UnknownHandler(name.into()))
    }

    /// Whether the application stores the broadcasts of a handler.
    fn stores(&self, name: &str) -> bool {
        let handlers = &self.config().broadcast.handlers;
        let options = handlers.iter().find(|(other, _)| other.as_str() == name);
        options.is_some_and(|(_, options)| options.store == StoreConfig::Application)
    }

    /// The handler with this name, if processes can subscribe to it.
    pub(crate) fn delivered(&self, name: &str) -> Result<HandlerId, NodeError> {
        match self.configured(name)? {
            _ if self.stores(name) => Err(NodeError::Stored(name.to_owned())),
            handler => Ok(handler),
        }
    }

    /// Sends a message to all nodes of the cluster, best effort: see [`Command::Broadcast`]. It is
    /// serialized with postcard; receivers read it with [`ReceivedBroadcast::decode`].
    ///
    /// This waits while no neighbor has room for the message. Use [`tokio::time::timeout`] to limit
    /// the wait; a canceled broadcast may have been sent. Above 100,000 broadcasts a second it also waits
    /// for neighbors that fall behind. In a quick series of broadcasts it may return before the
    /// subscribers of this node have the message.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// # Errors
    /// [`SendError`].
    pub async fn broadcast<T: Serialize + ?Sized + Sync>(
        &self,
        handler: &str,
        message: &T,
    ) -> Result<MessageId, SendError> {
        let payload = write_whole(message).map_err(SendError::Encode)?;
        self.broadcast_bytes(handler, Bytes::new(), payload).await
    }

    /// Sends a payload unchanged to all nodes of the cluster. Handlers that store their messages
    /// find them by `key`; it may be empty for others. This waits as [`Node::broadcast`] does.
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
        match self.driver.add_to_burst(partisan_proto::Broadcast { handler, key, payload }).await {
            Ok(id) => Ok(id),
            Err(broadcast) => self.broadcast_when_possible(broadcast).await,
        }
    }

    /// Broadcasts a message as soon as a neighbor has room for it.
    pub(crate) async fn broadcast_when_possible(
        &self,
        broadcast: partisan_proto::Broadcast,
    ) -> Result<MessageId, SendError> {
        let mut place = None;
        loop {
            // Subscribed before the attempt, so that a change after the attempt is noticed.
            let mut version = self.driver.version.subscribe();
            match self.command(Command::Broadcast(broadcast.clone())).await {
                Ok(Answer::Broadcast(id)) => return Ok(id),
                Ok(_) => return Err(CommandError::NotSupported("broadcasts").into()),
                Err(NodeError::Command(CommandError::QueueFull(_))) if place.is_none() => {
                    let line = self.driver.line(Awaited::Broadcast(broadcast.handler));
                    place = Some(line.lock_owned().await);
                }
                Err(NodeError::Command(CommandError::QueueFull(_))) => {
                    version.changed().await.map_err(|_| SendError::Stopped)?;
                }
                Err(NodeError::Command(error)) => return Err(error.into()),
                Err(_) => return Err(SendError::Stopped),
            }
        }
    }

    /// Subscribes to the broadcasts for a handler. Each one is received once, beginning with the
    /// next. There may be several subscribers.
    ///
    /// # Errors
    /// [`NodeError::UnknownHandler`]; [`NodeError::Stopped`].
    pub fn broadcasts(&self, handler: &str, overflow: Overflow) -> Result<Broadcasts, NodeError> {
        let handler = self.configured(handler)?;
        let flow = self.driver.mailboxes.flow();
        let subscribed = self.driver.subscriptions.subscribe(handler, overflow, flow);
        subscribed.ok_or(NodeError::Stopped)
    }

    /// Registers a store of the application for the messages of a handler. The node calls it in a
    /// task of its own until the returned registration is dropped. Must be called within a tokio
    /// runtime.
    ///
    /// # Errors
    /// [`NodeError::UnknownHandler`]; [`NodeError::NotAStore`] unless the handler is configured
    /// with `store = "application"`; [`NodeError::Registered`] while another store is registered.
    pub fn keep_broadcasts(
        &self,
        handler: &str,
        store: impl BroadcastHandler,
    ) -> Result<Registration, NodeError> {
        let id = self.configured(handler)?;
        if !self.stores(handler) {
            return Err(NodeError::NotAStore(handler.to_owned()));
        }
        let events = self.driver.events.clone();
        let registered = self.driver.answerers.add_store(id, handler, store, events);
        registered.ok_or_else(|| NodeError::Registered(handler.to_owned()))
    }

    /// The broadcast handler with this name, if it is configured. `default` always exists.
    #[must_use]
    pub fn broadcast_handler(&self, name: &str) -> Option<HandlerId> {
        self.driver.subscriptions.handler(name)
    }

    /// Registers a cost oracle of the application. Overlays that optimize their links ask it for
    /// the cost of each link. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`NodeError::Registered`] while another oracle is registered.
    pub fn tell_costs(&self, oracle: impl CostOracle) -> Result<Registration, NodeError> {
        let registered = self.driver.answerers.add_oracle(oracle, self.driver.events.clone());
        registered.ok_or_else(|| NodeError::Registered("the cost oracle".to_owned()))
    }

    /// This node's part of the tree by which broadcasts of `root` travel.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn broadcast_tree(
        &self,
        root: impl Into<Recipient>,
    ) -> Result<BroadcastTree, NodeError> {
        self.ask_loop(|reply| LoopRequest::Tree(root.into().id(), reply)).await
    }

    /// The exchanges between broadcast stores that are in progress.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn exchanges(&self) -> Result<Vec<ExchangeInfo>, NodeError> {
        self.ask_loop(LoopRequest::Exchanges).await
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

// Last, for the order on the page of `Node`.
mod typed_store;
