//! Acknowledged messages, which are retransmitted until the receiver acknowledges them.

use bytes::Bytes;
use partisan_proto::internals::driver::{Account, Budget};
use partisan_proto::types::LabelId;
use partisan_proto::{Answer, Command, CommandError, SendReliable};
use tokio::time::{Instant, timeout_at};

use crate::api::Node;
use crate::driver::reliable::DeliveryHandle;
use crate::driver::reliable::{Awaited, Place, Reserved};
use crate::types::error::{NodeError, SendError};

/// # Acknowledged messages
impl Node {
    /// Sends a message and retransmits it until it is acknowledged. Returns once it is in the
    /// receiver's mailbox. With a label, messages are delivered in causal order: see
    /// [`delivery`](partisan_proto::messaging::delivery).
    ///
    /// If the receiving node is not connected, or is not a known member, the message stays pending
    /// until it expires. If this node leaves the cluster or is removed from it, pending messages
    /// fail with that error. A message to a name stays pending until the name is registered. A
    /// message to a process that has exited fails with [`CommandError::NoReceiver`].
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
    /// # Cancel safety
    /// If the future is dropped, the message may or may not be sent, because the future first waits
    /// for capacity. To send a message without waiting for its outcome,
    /// await [`Node::begin_reliable`], and drop the handle that it returns.
    ///
    /// # Errors
    /// [`SendError::Command`], with the reason why the message is not known to have arrived.
    #[doc(alias("at least once", "ack"))]
    pub async fn send_reliable(&self, send: SendReliable) -> Result<(), SendError> {
        self.begin_reliable(send).await?.await
    }

    /// Like [`Node::send_reliable`], but returns as soon as this node has queued the message, so
    /// one task can have many messages in flight. They are sent in the order of these calls.
    /// It waits while the receiver's share of `delivery.max_outstanding` or `max_outstanding_bytes` is used up.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// ```
    /// # async fn doc(node: &partisan_tokio::Node, to: partisan_tokio::NodeId)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// use partisan_tokio::messaging::SendReliable;
    ///
    /// let mut in_flight = Vec::new();
    /// for part in ["one", "two", "three"] {
    ///     in_flight.push(node.begin_reliable(SendReliable::of(to, part)?).await?);
    /// }
    /// for delivery in in_flight {
    ///     delivery.await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, nothing is sent.
    ///
    /// # Errors
    /// [`SendError::Stopped`]. [`CommandError::TooManyOutstanding`] or `TooManyOutstandingBytes` if the share is used
    /// up and the receiver is down, or if no room appears before the message would expire. The handle reports all
    /// other errors.
    pub async fn begin_reliable(&self, send: SendReliable) -> Result<DeliveryHandle, SendError> {
        {
            let slot = self.driver.intake.reserve().await?;
            let to = Account::new(send.to, &send.destination);
            let fits = slot.admits(&self.config().delivery, to, send.payload.len());
            // A local message without a label is delivered at once, so no limit applies to it.
            if fits || send.to == self.id && send.label.is_none() {
                return Ok(slot.add(send));
            }
        }
        Box::pin(self.begin_with_room(send)).await
    }

    /// Waits for room in the receiver's share or in its reserve, behind earlier senders.
    async fn begin_with_room(&self, mut send: SendReliable) -> Result<DeliveryHandle, SendError> {
        let (intake, config) = (&self.driver.intake, &self.config().delivery);
        let began = Instant::now();
        let deadline = began + send.expires.unwrap_or(config.expire_after).min(config.expire_after);
        let to = Account::new(send.to, &send.destination);
        let size = send.payload.len();

        let place = intake.line_up(Awaited::Mailbox(to));
        let Ok(_first) = timeout_at(deadline, place.first()).await else {
            return Err(self.refusal_in_line(to, size).await);
        };
        let node_place = intake.line_up(Awaited::Node(send.to));
        let slot = tokio::select! {
            biased;
            slot = self.room_in_reserve(&place, to, size) => slot,
            slot = self.room_in_share(&node_place, to, size, deadline) => slot,
        };
        send.expires = send.expires.map(|it| it.saturating_sub(began.elapsed()));
        Ok(slot?.add(send))
    }

    async fn room_in_reserve(
        &self,
        place: &Place<'_>,
        to: Account,
        size: usize,
    ) -> Result<Reserved<'_>, SendError> {
        loop {
            {
                let slot = self.driver.intake.reserve().await?;
                if slot.budget().fits_reserve(&self.config().delivery, to, size) {
                    return Ok(slot);
                }
            }
            place.progress().await;
        }
    }

    async fn room_in_share(
        &self,
        place: &Place<'_>,
        to: Account,
        size: usize,
        deadline: Instant,
    ) -> Result<Reserved<'_>, SendError> {
        let (intake, config) = (&self.driver.intake, &self.config().delivery);
        let Ok(_first) = timeout_at(deadline, place.first()).await else {
            return Err(self.refusal_in_line(to, size).await);
        };

        loop {
            // Subscribe first, so that no change after the check is missed.
            let (room, mut routes) = (intake.room.notified(), self.driver.version.subscribe());
            let refusal = {
                let slot = intake.reserve().await?;
                let Err(refusal) = slot.budget().check(config, to, size) else { return Ok(slot) };
                refusal
            };

            let changed = async {
                tokio::select! { biased; () = room => {}, _ = routes.changed() => {} }
            };
            let should_wait =
                Budget::should_wait(config, &self.driver.published.load().routes, to.node(), size);
            if !should_wait || timeout_at(deadline, changed).await.is_err() {
                return Err(refusal.into());
            }
        }
    }

    /// The error of a message whose time has run out behind other senders.
    async fn refusal_in_line(&self, to: Account, size: usize) -> SendError {
        let config = &self.config().delivery;
        let verdict = match self.driver.intake.reserve().await {
            Ok(slot) => slot.budget().check(config, to, size),
            Err(stopped) => return stopped,
        };
        // If this message fits, a larger one ahead of it still waits.
        let limit = config.max_outstanding_bytes;
        let full = CommandError::TooManyOutstandingBytes { node: to.node(), limit };
        verdict.err().unwrap_or(full).into()
    }

    /// Returns the causal history that this node's future messages with this label depend on. The
    /// application persists it atomically with its own state, and passes it to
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
