//! The commands that an application can give to a node.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Serialize;

use crate::interface::{ExchangeId, SpawnOptions};
use crate::types::{
    Address, ChannelId, Duration, HandlerId, LabelId, NodeId, NodeName, NodeSpec, ProcessName,
    Serial, TimerId, write_checked,
};
use crate::wire::{Destination, PartitionId};

/// A command of the application. The driver passes it to the node with a [`Ticket`](crate::types::Ticket).
/// The node replies exactly once, with [`Action::Reply`](crate::Action::Reply).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Command {
    /// Join the cluster of the contact (`partisan_peer_service:join/1`).
    ///
    /// The reply is [`Answer::Done`](crate::Answer::Done), at once. The join continues until it
    /// succeeds or until the application ends it with [`Command::Leave`], [`Command::Remove`] or
    /// [`Command::Stop`]. Then a [`Notification::JoinEnded`](crate::Notification::JoinEnded)
    /// follows.
    ///
    /// A refusal does not end the join, since an operator may correct the settings and a contact
    /// may get another address. The node dials the contact again, with back-off.
    /// [`Node::joins`](crate::Node::joins) reports the state of each join. Joining a connected
    /// member has no effect.
    Join(Contact),
    /// Like [`Command::Join`], but the reply is [`Answer::Joined`](crate::Answer::Joined). It
    /// comes when all lanes to the contact are open and this node knows the contact's members
    /// (`partisan_peer_service:sync_join/1`).
    SyncJoin {
        /// The contact.
        contact: Contact,
        /// How long to wait for the join. After that, the reply is
        /// [`CommandError::JoinTimeout`](crate::CommandError::JoinTimeout) with the last failure,
        /// and the join continues in the background.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_span))]
        deadline: Duration,
    },
    /// Leave the cluster (`partisan_peer_service:leave/0`). The node tells its peers, sends what is
    /// in its queues, closes all connections and continues alone as a new incarnation.
    ///
    /// A node that has peers first hands off its work, and replies afterward. Its keyed servers
    /// stop as for [`Command::HandOver`], and then its lease holders as in a graceful shutdown, so
    /// other nodes can take over the shards and leases immediately. No other process is stopped. A
    /// [`Command::Join`] during the handoff runs after the leave, and all other joins are canceled.
    Leave,
    /// Remove another node from the cluster (`partisan_peer_service:leave/1`), whether it runs or
    /// not. The removed node is notified if this node can reach it. If the node is not a member,
    /// the command cancels the joins that would reach it. With the identifier of this node, the
    /// command means [`Command::Leave`].
    Remove(NodeId),
    /// Change the set of members to this list (`partisan_peer_service:update_members/1`). The node
    /// removes members that are not in the list, cancels the joins that name other nodes, and then
    /// joins nodes that are new.
    ///
    /// The node itself always stays a member. An empty list has no effect, since it usually means
    /// that service discovery failed. HyParView only joins new nodes and removes none, because its
    /// nodes know only a part of the cluster.
    UpdateMembers(Vec<NodeSpec>),
    /// Close all connections to a node. If the node is a member, this node dials it again.
    Disconnect(NodeId),
    /// Send a best-effort message. The reply is
    /// [`Answer::Done`](crate::Answer::Done) when the message is in a send queue, or
    /// [`Answer::Relayed`](crate::Answer::Relayed) when other nodes relay it. A message to this
    /// node itself is delivered.
    Send(Send),
    /// Send a message until its receiver acknowledges it. The reply is
    /// [`Answer::Acknowledged`](crate::Answer::Acknowledged) when the receiver has delivered it, or
    /// an error when that does not happen in time. See [`delivery`](crate::messaging::delivery).
    SendReliable(Box<SendReliable>),
    /// Get the causal past of a label: the messages that precede all later messages of this node
    /// with the label. The application stores it together with its own state. The reply is
    /// [`Answer::CausalPast`](crate::Answer::CausalPast). See
    /// [`delivery`](crate::messaging::delivery).
    CausalPast(LabelId),
    /// Restore the causal past after a restart, before sending the first message with the label.
    /// The messages that an earlier incarnation of this node knew then precede all messages that it
    /// sends from now on.
    ///
    /// If the stored causal past is older than the restored state of the application, it lacks the
    /// messages between the two.
    RecallCausalPast {
        /// The label.
        label: LabelId,
        /// The bytes from the reply to [`Command::CausalPast`].
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
        past: Bytes,
    },
    /// Make this node, and all nodes up to `ttl` hops away, stop sending messages to their
    /// neighbors. This simulates a partition for a test of the application (`inject_partition`).
    /// The reply is [`Answer::Partition`](crate::Answer::Partition).
    InjectPartition {
        /// How many hops the partition spreads. With 0 it affects only this node.
        ttl: u8,
    },
    /// End an injected partition on all nodes. Any node can do so (`resolve_partition`). An unknown
    /// partition, or one that has already ended, is not an error.
    ResolvePartition(PartitionId),
    /// Send a message to all nodes of the cluster (`partisan:broadcast/2`). The reply is
    /// [`Answer::Broadcast`](crate::Answer::Broadcast) when the node has accepted it. It then reaches
    /// every connected node that is not clearly slow: see [`broadcast`](crate::messaging::broadcast).
    ///
    /// Under backpressure the reply is `QueueFull`, and
    /// [`Notification::BroadcastsWritable`](crate::Notification::BroadcastsWritable) says when to retry.
    Broadcast(Broadcast),
    /// Cancel running exchanges (`partisan_plumtree_broadcast:cancel_exchanges/1`). The reply is
    /// [`Answer::Cancelled`](crate::Answer::Cancelled). For each exchange of an application's
    /// handler, a [`Notification::ExchangeEnded`](crate::Notification::ExchangeEnded) follows.
    CancelExchanges(ExchangeSelector),
    /// Register a new process (`spawn`). From now on it can act and receive signals. The driver
    /// must never have used its number for another process of this node.
    Spawn {
        /// The number of the process.
        process: Serial,
        /// Its initial state.
        options: SpawnOptions,
    },
    /// Register a name for a process (`register/2`). The registration ends with the process.
    Register {
        /// The name.
        name: ProcessName,
        /// The process.
        process: Serial,
    },
    /// Remove the registration of a name (`unregister/1`).
    Unregister(ProcessName),
    /// Cancel a timer of a process (`cancel_timer/1`). The reply is
    /// [`Answer::TimeLeft`](crate::Answer::TimeLeft). After that reply, the message of the timer
    /// does not arrive.
    CancelTimer(TimerId),
    /// Get the time until a timer of a process fires (`read_timer/1`). The reply is
    /// [`Answer::TimeLeft`](crate::Answer::TimeLeft).
    ReadTimer(TimerId),
    /// Like [`Command::SyncJoin`], but the join ends at the deadline, unless another command asked
    /// for it too. For contacts that may not exist any longer, such as those that service discovery
    /// has found.
    TryJoin {
        /// The contact.
        contact: Contact,
        /// How long to try.
        #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_span))]
        deadline: Duration,
    },
    /// Shut down without leaving the cluster. The node notifies its peers, flushes its queues and
    /// closes all connections. It stays a member for its peers. Later commands fail with
    /// [`CommandError::Stopping`](crate::CommandError::Stopping).
    Stop,
    /// Hand off all shards of [keyed servers](crate::processes::keyed), and accept no new ones.
    /// This is the first step of a [graceful shutdown](crate::driver::stop::Stop). The reply is
    /// [`Answer::Done`](crate::Answer::Done), immediately.
    /// [`Node::is_handing_over`](crate::Node::is_handing_over) is true until all keyed servers
    /// exit.
    HandOver,
}

/// A node to join.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Contact {
    /// The name of the node, if it is known. If another node answers at the address, the join
    /// refuses it.
    pub name: Option<NodeName>,
    /// The addresses of the node. The driver tries them in this order.
    pub addresses: Vec<Address>,
}

impl Contact {
    /// Any node that answers at this address.
    #[must_use]
    pub fn at(address: Address) -> Self {
        Self { name: None, addresses: alloc::vec![address] }
    }
}

impl From<&NodeSpec> for Contact {
    fn from(spec: &NodeSpec) -> Self {
        Self { name: Some(spec.name().clone()), addresses: spec.addresses().to_vec() }
    }
}

/// A best-effort message, which is neither acknowledged nor retransmitted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Send {
    /// The target node.
    pub to: NodeId,
    /// The channel.
    pub channel: ChannelId,
    /// The ordering key. Messages with the same key arrive in FIFO order. A message without a key
    /// takes the lane with the shortest queue, so such messages are FIFO only if the channel has
    /// one lane.
    pub key: Option<u64>,
    /// The receiver on the target node.
    pub destination: Destination,
    /// Whether other nodes may relay the message while its target is not connected. See
    /// [`relay`](crate::messaging::relay).
    pub relay: bool,
    /// The content.
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
    pub payload: Bytes,
}

/// A message to send until its receiver acknowledges it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct SendReliable {
    /// The target node.
    pub to: NodeId,
    /// The channel.
    pub channel: ChannelId,
    /// The ordering key, which selects the lane as in [`Send`]. A retransmitted message may still
    /// arrive after later ones. To prevent that, use a label or [`ordered`](Self::ordered). Such
    /// messages stay on one lane if they have no key.
    pub key: Option<u64>,
    /// The receiver on the target node.
    pub destination: Destination,
    /// The content.
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
    pub payload: Bytes,
    /// How long to retry. `delivery.expire_after` is both the default and the maximum.
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_expiry))]
    pub expires: Option<Duration>,
    /// Whether other nodes may relay the message and its acknowledgement while the target is not
    /// connected. Otherwise this node waits until the target is connected. Cannot be combined with
    /// a label, because the target of a labeled message must be connected.
    pub relay: bool,
    /// One of `delivery.labels`, for causal order. The message is delivered after all messages with
    /// the same label that causally precede it. The target must be connected, and only its current
    /// incarnation gets the message.
    pub label: Option<LabelId>,
    /// Whether to keep the order among ordered messages. The message is delivered after all earlier
    /// ordered messages of this node with the same target, channel and key (or with no key), except
    /// those that failed. Cannot be combined with a label, which has its own order.
    pub ordered: bool,
    /// An idempotency key that the application chooses, such as a UUID. The receiver delivers only
    /// the first message of this node with this key and destination, and acknowledges the others. This also
    /// works across restarts of this node. So the application can send a message again if it does
    /// not know whether it arrived.
    ///
    /// The receiving node remembers a key for twice its `delivery.expire_after`, but at most 131,072 of them.
    /// Beyond that, it remembers the last `delivery.max_ids` keys of each sender that it tracks
    /// (`delivery.max_senders`). It forgets all keys when it restarts.
    pub id: Option<u128>,
}

impl SendReliable {
    /// Serializes a value for a node's inbox, on the default channel and with all options off. The
    /// encoding is that of a plain message, so the receiver decodes both in the same way.
    ///
    /// # Errors
    /// If the value does not serialize.
    pub fn of(to: NodeId, value: &(impl Serialize + ?Sized)) -> Result<Self, postcard::Error> {
        Ok(Self::new(to, write_checked(value)?))
    }

    /// Like [`SendReliable::of`], but for raw bytes.
    pub fn new(to: NodeId, payload: impl Into<Bytes>) -> Self {
        Self {
            to,
            channel: ChannelId::DEFAULT,
            key: None,
            destination: Destination::Inbox,
            payload: payload.into(),
            expires: None,
            relay: false,
            label: None,
            ordered: false,
            id: None,
        }
    }
}

/// A message to all nodes of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Broadcast {
    /// The handler that gets the message on every node. This node must have it too.
    pub handler: HandlerId,
    /// The handler's name for the message, at most [`MAX_KEY`](crate::wire::MAX_KEY) bytes.
    /// Handlers that store their messages find them by this key. It may be empty if the handler
    /// does not need it.
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
    pub key: Bytes,
    /// The content.
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
    pub payload: Bytes,
}

/// Selects exchanges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ExchangeSelector {
    /// All exchanges.
    All,
    /// The exchanges with this peer.
    Peer(NodeId),
    /// The exchanges of this handler.
    Handler(HandlerId),
    /// The exchange with this identifier.
    Exchange(ExchangeId),
}

#[cfg(feature = "arbitrary")]
fn arbitrary_payload(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Bytes> {
    let payload: Vec<u8> = u.arbitrary()?;
    Ok(payload.into())
}

#[cfg(feature = "arbitrary")]
fn arbitrary_expiry(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Option<Duration>> {
    Ok(if u.arbitrary()? { Some(arbitrary_span(u)?) } else { None })
}

#[cfg(feature = "arbitrary")]
fn arbitrary_span(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Duration> {
    Ok(Duration::from_millis(u.int_in_range(0..=60_000)?))
}
