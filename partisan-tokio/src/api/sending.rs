//! Sending plain messages: options, serialization and backpressure.
//!
//! A send first tries the fast path, which writes to the lane's send queue or to a local mailbox.
//! If that is blocked, it waits for the cause to clear and retries. Relayed messages and those on
//! monotonic channels go through the event loop.

use std::cell::RefCell;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::driver::host::Sender;
use partisan_proto::driver::queues::Share;
use partisan_proto::interface::Lane;
use partisan_proto::internals::driver::RecordFrame;
use partisan_proto::internals::driver::fast_path::Fence;
use partisan_proto::internals::types::{append, into_payload};
use partisan_proto::internals::wire::AppHeader;
use partisan_proto::types::{Target, write_checked};
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, Command, CommandError, NodeId, NodeName};
use serde::Serialize;
use tokio::sync::oneshot;

use crate::api::Node;
use crate::driver::connections::{Admit, Outgoing, Payload};
use crate::driver::on_demand::CastOutcome;
use crate::driver::processes::Operation;
use crate::driver::sending::{Awaited, Envelope, SendBlocked};
use crate::types::error::{NodeError, SendError};

/// The maximum capacity, in bytes, that a thread's serialization buffer retains between messages.
const MAX_RETAINED_BUFFER_BYTES: usize = 64 << 10;
/// The typical frame length of a signal.
const SIGNAL_BYTES: usize = 32;

/// The node that receives a message, given by its identifier or its name. Converting a name
/// computes its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipient(NodeId);

impl Recipient {
    pub(crate) const fn id(self) -> NodeId {
        self.0
    }
}

impl From<NodeId> for Recipient {
    fn from(id: NodeId) -> Self {
        Self(id)
    }
}

impl From<&NodeName> for Recipient {
    fn from(name: &NodeName) -> Self {
        Self(name.id())
    }
}

/// Options for sending a message. By default it goes to the receiver's inbox, on the default
/// channel and without an ordering key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendOptions {
    envelope: Envelope,
    deadline: Option<Duration>,
}

impl Default for SendOptions {
    fn default() -> Self {
        let relay = false;
        Self::from_parts(ChannelId::DEFAULT, None, relay)
    }
}

impl SendOptions {
    /// Sends on this channel. [`Node::channel`](crate::Node::channel) finds a channel by its name.
    #[must_use]
    pub const fn channel(mut self, channel: ChannelId) -> Self {
        self.envelope.channel = channel;
        self
    }

    /// Sets the ordering key. Messages with the same ordering key arrive in FIFO order, however
    /// many lanes the channel has.
    #[must_use]
    pub const fn key(mut self, key: u64) -> Self {
        self.envelope.key = Some(key);
        self
    }

    /// Relays the message hop by hop if the receiver is not directly connected (`transitive` in
    /// Erlang's Partisan): see [`relay`](partisan_proto::messaging::relay).
    ///
    /// The receiver sees this in [`Message::relayed`](crate::Message::relayed). A node that detects
    /// that it cannot forward the message reports
    /// [`Notification::RelayFailed`](partisan_proto::Notification::RelayFailed). Messages with the
    /// same ordering key stay in order only while the route does not change.
    #[must_use]
    pub const fn relay(mut self) -> Self {
        self.envelope.relay = true;
        self
    }

    /// Limits how long a send waits under backpressure. After that it fails with the error that
    /// [`Node::try_send`](crate::Node::try_send) would return. Without a deadline, two tasks
    /// deadlock if they send to each other while both their mailboxes are full.
    #[must_use]
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    pub(crate) const fn channel_id(&self) -> ChannelId {
        self.envelope.channel
    }

    pub(crate) const fn timeout(&self) -> Option<Duration> {
        self.deadline
    }

    pub(crate) fn from_parts(channel: ChannelId, key: Option<u64>, relay: bool) -> Self {
        Self {
            envelope: Envelope { channel, key, relay, header: AppHeader::default() },
            deadline: None,
        }
    }

    fn to_send(&self, to: NodeId, payload: Bytes) -> partisan_proto::Send {
        let Envelope { channel, key, relay, header } = self.envelope.clone();
        let destination = header.destination;
        partisan_proto::Send { to, channel, key, destination, relay, payload }
    }

    pub(crate) fn with_destination(mut self, destination: Destination) -> Self {
        self.envelope.header = AppHeader { destination };
        self
    }

    /// Sends to the mailbox or process that is registered under this name, instead of the inbox.
    ///
    /// # Errors
    /// [`NodeError::BadDestination`] unless the name has 1 to 255 bytes.
    pub fn destination(mut self, name: &str) -> Result<Self, NodeError> {
        let destination = Destination::name(name).ok_or(NodeError::BadDestination)?;
        self.envelope.header = AppHeader { destination };
        Ok(self)
    }
}

/// # Send
impl Node {
    /// Sends a message to a node of the cluster, or to this node itself. Delivery is best effort.
    ///
    /// This applies backpressure: it waits while the send queue or the receiver's mailbox is full,
    /// and while the lane reconnects. [`SendOptions::deadline`] limits the wait. When this returns,
    /// the message is queued; the sender does not learn whether it arrives. A graceful shutdown still sends it.
    ///
    /// The message is serialized with postcard. The receiver reads it with
    /// [`Message::decode`](crate::Message::decode).
    ///
    /// Postcard encodes and decodes a `Vec<u8>` byte by byte, which costs far more than a copy. For large data in a
    /// message, call or publication, use `bytes::Bytes` with that crate's feature `serde`, or mark the field with
    /// `#[serde(with = "serde_bytes")]`. Both are copied in one piece, and postcard gives them the same bytes as a
    /// `Vec<u8>`, so you can switch in a rolling upgrade.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, nothing is sent, and no queue slot
    /// stays reserved. The exceptions are relayed messages and those on monotonic channels, which
    /// may have been sent.
    ///
    /// # Errors
    /// [`SendError`]. `QueueFull` and `LaneDown` occur only when a deadline expires, because this
    /// otherwise waits for those conditions to clear.
    ///
    /// | Situation | Result |
    /// |---|---|
    /// | The send queue or the receiver's mailbox is full. | `send` waits, and `try_send` fails with `QueueFull`. |
    /// | The lane or a session on demand is being dialed. | `send` waits, and `try_send` fails with `LaneDown`. |
    /// | The receiver is disconnected or unknown. | Both fail at once with `NotYetConnected`, `Disconnected` or `UnknownNode`. With sessions on demand, a failed dial gives `Unreachable`. |
    /// | The peer lacks the channel. | The message uses `default`. If `channel_fallback` is off or `default` is missing too, both fail with `NoSuchChannel`. |
    /// | The message exceeds the peer's size limit. | Both fail with `PayloadTooLarge`. |
    /// | The destination name is not registered. | The receiver drops the message and counts it. |
    pub async fn send<T: Serialize + ?Sized + Sync>(
        &self,
        to: impl Into<Recipient>,
        message: &T,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let to = to.into().id();
        self.before_sending(options).await;
        // The closure copies the payload out of the thread's buffer only if the send must wait.
        let attempted =
            self.serialized(message, |payload| match self.attempt(to, payload, options) {
                Ok(()) => Ok(None),
                Err(blocked) if blocked.is_final(options) => Err(to_send_error(to, blocked)),
                Err(_) => Ok(Some(payload.to_bytes())),
            });
        match attempted?? {
            None => Ok(()),
            Some(payload) => self.send_when_possible(to, payload, options).await,
        }
    }

    /// Sends a message to a process, given by its identifier or its name, as [`Node::send`] does. A
    /// destination in `options` is replaced. If the process has exited, its node drops the
    /// message.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// # Errors
    /// As [`Node::send`].
    pub async fn send_to<T: Serialize + ?Sized + Sync>(
        &self,
        target: impl Into<Target>,
        message: &T,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let target = target.into();
        let options = options.clone().with_destination(Destination::of(&target));
        self.send(target.node(), message, &options).await
    }

    /// Like [`Node::send_to`], with raw bytes as the payload.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// # Errors
    /// As [`Node::send`].
    #[doc(hidden)]
    pub async fn send_bytes_to(
        &self,
        target: impl Into<Target>,
        payload: Bytes,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let target = target.into();
        let options = options.clone().with_destination(Destination::of(&target));
        self.send_bytes(target.node(), payload, &options).await
    }

    /// Sends a message as [`Node::send`] does, but does not wait. It cannot relay messages, because
    /// only the event loop knows the next hop.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// # Errors
    /// [`SendError`]; [`SendError::is_full`] is true under backpressure.
    pub fn try_send<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Recipient>,
        message: &T,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let to = to.into().id();
        self.serialized(message, |payload| {
            self.attempt(to, payload, options).map_err(|blocked| to_send_error(to, blocked))
        })?
    }

    /// Sends raw bytes, with backpressure as in [`Node::send`]. Large payloads are not copied.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// # Errors
    /// As [`Node::send`].
    pub async fn send_bytes(
        &self,
        to: impl Into<Recipient>,
        payload: Bytes,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let to = to.into().id();
        self.before_sending(options).await;
        match self.attempt(to, Payload::Shared(&payload), options) {
            Ok(()) => Ok(()),
            Err(blocked) if blocked.is_final(options) => Err(to_send_error(to, blocked)),
            Err(_) => self.send_when_possible(to, payload, options).await,
        }
    }

    /// Like [`Node::send_bytes`], but the core queues the cast for a member that is about to
    /// connect. It waits for a session only if that queue is full, or if too many sessions on demand
    /// are opening.
    pub(crate) async fn cast_bytes(
        &self,
        to: NodeId,
        payload: Bytes,
        is_for_group: bool,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        self.before_sending(options).await;
        match self.driver.try_send(to, &options.envelope, Payload::Shared(&payload)) {
            Ok(()) => return Ok(()),
            Err(SendBlocked::NotConnected(_)) => {
                return Box::pin(self.queue_or_send(Sender::Task, to, payload, options)).await;
            }
            Err(blocked) if blocked.is_final(options) => return Err(to_send_error(to, blocked)),
            Err(SendBlocked::NoSession) => {
                let send = options.to_send(to, payload.clone());
                if Box::pin(self.queue_for_session(send, is_for_group)).await {
                    return Ok(());
                }
            }
            Err(_) => {}
        }
        self.send_when_possible(to, payload, options).await
    }

    /// Like [`Node::send_to`], but the core may queue the message for a member that is about to
    /// connect.
    pub(crate) async fn send_from<T: Serialize + ?Sized + Sync>(
        &self,
        sender: Sender,
        target: Target,
        message: &T,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let options = options.clone().with_destination(Destination::of(&target));
        match self.send(target.node(), message, &options).await {
            Err(SendError::Command(error)) if error.lacks_session() && !options.envelope.relay => {
                let payload = write_checked(message).map_err(SendError::Encode)?;
                Box::pin(self.queue_or_send(sender, target.node(), payload, &options)).await
            }
            result => result,
        }
    }

    /// Handles a message that has just found no session. Unless the core queues it, this tries once
    /// more, because the session may have opened since.
    async fn queue_or_send(
        &self,
        sender: Sender,
        to: NodeId,
        payload: Bytes,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let send = options.to_send(to, payload.clone());
        if !sender.may_queue(&self.driver.published.load().routes, &send) {
            return self.send_when_possible(to, payload, options).await;
        }
        match self.offer_cast(sender, send).await {
            CastOutcome::Accepted => Ok(()),
            CastOutcome::Refused => self.send_when_possible(to, payload, options).await,
            CastOutcome::Blocked(blocked) => {
                self.send_after_connecting(to, payload, options).await.map(|()| blocked.on_sent())
            }
        }
    }

    /// Like [`Node::send_when_possible`], but first waits for a member that is about to connect.
    async fn send_after_connecting(
        &self,
        to: NodeId,
        payload: Bytes,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let sending = async {
            self.driver.after_connecting(to).await;
            self.send_with_retries(to, Payload::Shared(&payload), options).await
        };
        let Some(deadline) = options.deadline else { return sending.await };
        let result = tokio::time::timeout(deadline, sending).await;
        result.unwrap_or_else(|_| self.try_send_bytes(to, &payload, options))
    }

    /// Like [`Node::queue_cast`], for a cast that needs a session on demand.
    async fn queue_for_session(&self, send: partisan_proto::Send, is_for_group: bool) -> bool {
        // The casts to a group run at once, so they take turns to dial. A single cast waits for its own
        // session instead, because the turn may be taken by dials to dead nodes.
        let mut _turn = None;
        if is_for_group {
            _turn = self.driver.wait_for_dial_capacity(send.to).await;
        } else if self.driver.must_delay_cast(send.to) {
            return false;
        }
        matches!(self.offer_cast(Sender::Task, send).await, CastOutcome::Accepted)
    }

    /// Passes a message to the core. Waiting for the outcome keeps it ahead of what this task sends
    /// next, with any handle.
    pub(crate) async fn offer_cast(
        &self,
        sender: Sender,
        send: partisan_proto::Send,
    ) -> CastOutcome {
        let permit = self.driver.operations.room(send.payload.len()).await;
        let (reply, result) = oneshot::channel();
        let operation = Operation::Cast(Box::new((sender, send)), reply);
        match permit.in_order(self.order.sender(), operation) {
            Ok(()) => result.await.unwrap_or(CastOutcome::Refused),
            Err(_) => CastOutcome::Refused,
        }
    }

    /// Tries to send a payload without waiting. Returns `false` if the sender must wait.
    #[inline]
    pub(crate) fn send_now(
        &self,
        to: NodeId,
        payload: &Bytes,
        options: &SendOptions,
    ) -> Result<bool, SendError> {
        match self.attempt(to, Payload::Shared(payload), options) {
            Ok(()) => Ok(true),
            Err(blocked) if blocked.is_final(options) => Err(to_send_error(to, blocked)),
            Err(_) => Ok(false),
        }
    }

    /// Whether a message to this destination could overtake operations queued for the event loop.
    #[inline]
    pub(crate) fn could_overtake(&self, destination: &Destination) -> bool {
        Fence::stops(destination) && self.is_behind()
    }

    /// Yields to other tasks periodically. For a message to a process, also waits until the event
    /// loop has performed the operations that the message must not overtake.
    async fn before_sending(&self, options: &SendOptions) {
        self.budget.spend().await;
        if self.could_overtake(&options.envelope.header.destination) {
            // Boxed because this is rare: see `send_when_possible`.
            Box::pin(self.in_order()).await;
        }
    }

    /// Waits until the message can be sent, within the deadline if there is one.
    ///
    /// The future is boxed because few messages wait. Inlined, it would enlarge the futures of
    /// `send` and `send_bytes`, which are moved for every message.
    fn send_when_possible<'a>(
        &'a self,
        to: NodeId,
        payload: Bytes,
        options: &'a SendOptions,
    ) -> Pin<Box<impl Future<Output = Result<(), SendError>> + 'a>> {
        Box::pin(async move {
            // Ignore the deadline on a monotonic channel, which never applies backpressure. It
            // could only cut short the wait for the event loop, which sends the message anyway.
            let is_monotonic =
                to != self.id && self.config().channels.is_monotonic(options.envelope.channel);
            let Some(deadline) = options.deadline.filter(|_| !is_monotonic) else {
                return self.send_with_retries(to, Payload::Shared(&payload), options).await;
            };
            let sending = self.send_with_retries(to, Payload::Shared(&payload), options);
            match tokio::time::timeout(deadline, sending).await {
                Ok(result) => result,
                // The deadline has passed. A last attempt either succeeds or yields the error.
                Err(_) => self.try_send_bytes(to, &payload, options),
            }
        })
    }

    /// Like [`Node::send_bytes`] without a deadline, for any form of payload.
    pub(crate) async fn send_payload(
        &self,
        to: NodeId,
        payload: Payload<'_>,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        self.before_sending(options).await;
        self.send_with_retries(to, payload, options).await
    }

    async fn send_with_retries(
        &self,
        to: NodeId,
        payload: Payload<'_>,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let Envelope { channel, relay, header, .. } = &options.envelope;
        let [start, _] = payload.parts();
        let share = Share::of_message(&header.destination, start);
        let mut queue_position = None;

        loop {
            // Subscribe first, so that a change right after a failed attempt is not missed.
            let mut version = self.driver.version.subscribe();
            match self.attempt(to, payload, options) {
                Ok(()) => return Ok(()),
                Err(blocked) if blocked.is_final(options) => {
                    return Err(to_send_error(to, blocked));
                }
                Err(SendBlocked::Failed(error)) => return Err(error),
                Err(SendBlocked::Monotonic) => match self.relay(to, payload, options).await {
                    // A decoded reference has fallen back to `default`, which applies backpressure.
                    Err(SendError::Command(
                        CommandError::QueueFull(_) | CommandError::LaneDown(_),
                    )) => version.changed().await.map_err(|_| SendError::Stopped)?,
                    result => return result,
                },
                // Another node may be connected to the receiver.
                Err(blocked) if blocked.may_relay(start, options) => {
                    match self.relay(to, payload, options).await {
                        // Join the FIFO queue of senders blocked on this hop, and retry at its
                        // head.
                        Err(SendError::Command(CommandError::QueueFull(hop)))
                            if queue_position.is_none() =>
                        {
                            let queue = self.driver.line(Awaited::Relay(hop, *channel, share));
                            queue_position = Some(queue.lock_owned().await);
                        }
                        Err(SendError::Command(
                            CommandError::QueueFull(_) | CommandError::LaneDown(_),
                        )) => version.changed().await.map_err(|_| SendError::Stopped)?,
                        result => return result,
                    }
                }
                Err(blocked) => {
                    // This send is not relayed, so it gives up its place in the relay queue.
                    queue_position = None;
                    match blocked {
                        SendBlocked::Paused => self.driver.resumed(to, &header.destination).await,
                        SendBlocked::MailboxFull(mailbox) => mailbox.room().await,
                        SendBlocked::Full(lane) => {
                            let bytes = options.envelope.frame_bytes(payload.len());
                            let mut turn = lane.queue.wait_for_capacity(share, bytes);
                            (&mut turn).await;

                            let frame = Outgoing::App { header, payload, may_relay: *relay };
                            // This fails if the lane closed during the wait. The lane then soon
                            // leaves the routes, and the next attempt picks a route afresh.
                            if self.driver.enqueue_behind_calls(&lane, frame, Admit::Always).is_ok()
                            {
                                return Ok(());
                            }
                        }
                        _ => version.changed().await.map_err(|_| SendError::Stopped)?,
                    }
                }
            }
        }
    }

    /// Sends raw bytes without waiting.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// # Errors
    /// As [`Node::try_send`].
    #[doc(hidden)]
    pub fn try_send_bytes(
        &self,
        to: impl Into<Recipient>,
        payload: &Bytes,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        let to = to.into().id();
        self.attempt(to, Payload::Shared(payload), options)
            .map_err(|blocked| to_send_error(to, blocked))
    }

    /// Lets the event loop send the message, to relay it or because its channel is monotonic.
    async fn relay(
        &self,
        to: NodeId,
        payload: Payload<'_>,
        options: &SendOptions,
    ) -> Result<(), SendError> {
        match self.command(Command::Send(options.to_send(to, payload.to_bytes()))).await {
            Ok(_) => Ok(()),
            Err(NodeError::Command(error)) => Err(error.into()),
            Err(_) => Err(SendError::Stopped),
        }
    }

    /// Waits until the connections to `node` have capacity for process signals on a lane.
    pub(crate) async fn wait_for_signal_capacity(&self, node: NodeId, lane: Lane) {
        if node == self.id {
            return;
        }
        if self.config().on_demand.enabled {
            Box::pin(self.driver.after_parked_calls(node)).await;
        }
        let published = self.driver.published.load_full();
        let ordering_key = lane.key.or(Some(0));
        let routes = &published.routes;
        // A signal takes the membership connection while its lane is not open, so wait for both.
        if let Ok(lane) = published.lane(node, lane.channel, ordering_key, 0) {
            lane.queue.wait_for_capacity(Share::Signals, SIGNAL_BYTES).await;
        }
        let membership = routes.session(node).map(|peer| peer.anchor);
        if let Some(connection) = membership.and_then(|id| published.connections.get(id)) {
            connection.queue.wait_for_signal_capacity().await;
        }
    }

    #[inline]
    fn attempt(
        &self,
        to: NodeId,
        payload: Payload<'_>,
        options: &SendOptions,
    ) -> Result<(), SendBlocked> {
        let result = self.driver.try_send(to, &options.envelope, payload);
        // The message cannot be relayed, so request a session on demand for the retry.
        if let Err(blocked @ SendBlocked::NoSession) = &result
            && !blocked.may_relay(payload.parts()[0], options)
        {
            self.driver.want_session(to);
        }
        result
    }

    /// Serializes `message` into a buffer of this thread, and passes the bytes to `then`.
    fn serialized<T: Serialize + ?Sized, R>(
        &self,
        message: &T,
        then: impl FnOnce(Payload<'_>) -> R,
    ) -> Result<R, SendError> {
        thread_local! {
            static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
        }
        // Take the buffer instead of borrowing it, because a `Serialize` implementation may itself
        // send a message and reenter this function.
        let mut buffer = BUFFER.take();
        buffer.clear();
        let mut buffer = append(buffer, message).map_err(SendError::Encode)?;
        if buffer.len() > MAX_RETAINED_BUFFER_BYTES {
            // The buffer would not be retained, so the send queue can share it.
            return Ok(then(Payload::Shared(&into_payload(buffer))));
        }
        let result = then(Payload::Borrowed(&buffer));
        buffer.clear();
        buffer.shrink_to(MAX_RETAINED_BUFFER_BYTES);
        BUFFER.set(buffer);
        Ok(result)
    }
}

impl SendBlocked {
    /// Whether the core may be able to relay the message. It relays a topic publication even
    /// without the relay option, if `max_sessions` prevents a session on demand.
    fn may_relay(&self, payload: &[u8], options: &SendOptions) -> bool {
        let destination = &options.envelope.header.destination;
        match self {
            Self::NoSession => {
                options.envelope.relay || RecordFrame::courier(destination, payload).is_some()
            }
            Self::NotConnected(_) | Self::LaneDown => options.envelope.relay,
            _ => false,
        }
    }

    /// Whether the failure is permanent, so that waiting cannot help.
    const fn is_final(&self, options: &SendOptions) -> bool {
        match self {
            Self::Failed(_) => true,
            Self::NotConnected(_) => !options.envelope.relay,
            Self::Full(_)
            | Self::MailboxFull(_)
            | Self::LaneDown
            | Self::NoSession
            | Self::Paused
            | Self::Monotonic => false,
        }
    }
}

fn to_send_error(to: NodeId, blocked: SendBlocked) -> SendError {
    match blocked {
        SendBlocked::Full(_) | SendBlocked::MailboxFull(_) | SendBlocked::Paused => {
            CommandError::QueueFull(to).into()
        }
        SendBlocked::LaneDown | SendBlocked::NoSession => CommandError::LaneDown(to).into(),
        SendBlocked::NotConnected(error) => error.into(),
        SendBlocked::Monotonic => {
            CommandError::NotSupported("sending on monotonic channels without waiting").into()
        }
        SendBlocked::Failed(error) => error,
    }
}
