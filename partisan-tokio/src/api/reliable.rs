//! Messages that are sent until they are acknowledged.

use bytes::Bytes;
use partisan_proto::{Answer, Command, CommandError, LabelId, SendReliable};

use crate::api::Node;
use crate::driver::reliable::DeliveryHandle;
use crate::types::error::{NodeError, SendError};

/// # Acknowledged messages
impl Node {
    /// Sends a message until it is acknowledged. Returns when it is in its receiver's mailbox. With
    /// a label, messages are delivered in causal order: see
    /// [`delivery`](partisan_proto::messaging::delivery).
    ///
    /// Canceling the wait does not take the message back. A receiver that is not a known member is
    /// treated like one that is not connected: the message waits for it until it expires. When this
    /// node leaves the cluster, or is removed from it, waiting messages fail with that error. A
    /// message for a name waits until the name is registered. One for a process that has ended fails
    /// with [`CommandError::NoReceiver`].
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// ```
    /// # async fn doc(node: &partisan_tokio::Node, to: partisan_tokio::NodeId)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// use partisan_tokio::messaging::SendReliable;
    ///
    /// let message = SendReliable::of(to, "it is your turn")?;
    /// node.send_reliable(message.clone()).await?;
    /// // One of the labels in `Config::delivery.labels`, which all nodes share.
    /// let label = Some(node.label("room")?);
    /// node.send_reliable(SendReliable { label, ..message }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`SendError::Command`], with the reason why the message is not known to have arrived.
    #[doc(alias("at least once", "ack"))]
    pub async fn send_reliable(&self, send: SendReliable) -> Result<(), SendError> {
        self.begin_reliable(send).await?.await
    }

    /// Sends a message as [`Node::send_reliable`] does, but returns as soon as this node has it. So one
    /// task can have many messages on their way. They are sent in the order of these calls.
    /// Cancel safe: when this future is dropped, nothing is sent.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// ```
    /// # async fn doc(node: &partisan_tokio::Node, to: partisan_tokio::NodeId)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// use partisan_tokio::messaging::SendReliable;
    ///
    /// let mut on_their_way = Vec::new();
    /// for part in ["one", "two", "three"] {
    ///     on_their_way.push(node.begin_reliable(SendReliable::of(to, part)?).await?);
    /// }
    /// for delivery in on_their_way {
    ///     delivery.await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`SendError::Stopped`]. The handle tells all other errors, also that too many messages are on their
    /// way (`delivery.max_outstanding`, 65,536 by default).
    pub async fn begin_reliable(&self, send: SendReliable) -> Result<DeliveryHandle, SendError> {
        Ok(self.driver.intake.reserve().await?.add(send))
    }

    /// The causal past of everything that this node sends with this label from now on. The
    /// application stores it together with its own state, in one step, and passes it to
    /// [`Node::recall_causal_past`] after a restart. See
    /// [`delivery`](partisan_proto::messaging::delivery).
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::UnknownLabel`].
    pub async fn causal_past(&self, label: LabelId) -> Result<Bytes, NodeError> {
        match self.command(Command::CausalPast(label)).await? {
            Answer::CausalPast(past) => Ok(past),
            _ => Err(CommandError::NotSupported("causal_past").into()),
        }
    }

    /// Restores a causal past that an earlier incarnation of this node stored. Call this before the
    /// node sends anything with the label.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError`] `UnknownLabel` or `BadCausalPast`.
    pub async fn recall_causal_past(&self, label: LabelId, past: Bytes) -> Result<(), NodeError> {
        self.command(Command::RecallCausalPast { label, past }).await.map(|_| ())
    }
}
