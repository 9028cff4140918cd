//! The events that a node reports to the application.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::interface::{Contact, ExchangeId};
use crate::types::{
    Address, ChannelId, ChannelName, CloseReason, Duration, Epoch, HandlerId, Incarnation,
    Instance, JoinError, Misbehaviour, NodeId, NodeName, NodeSpec, OpenError, ProcessId,
    ProcessName, ReachError, Refusal, TlsError,
};
use crate::wire::{PartitionId, RelayFailure};

/// Something that happened in the cluster or on this node. For each node and for each of its
/// channels, up and down strictly alternate.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notification {
    /// A node became a member, or a member came back as a new incarnation.
    MemberJoined {
        /// The description of the member.
        spec: Arc<NodeSpec>,
        /// Its incarnation.
        incarnation: Incarnation,
    },
    /// A node is not a member any longer, because it left or was removed. With a
    /// [partial view](crate::config::ManagerConfig::has_partial_view), it may only have been
    /// evicted from the view.
    MemberLeft {
        /// The node.
        node: NodeId,
    },
    /// This node dropped a member that was down for too long
    /// ([`PluggableConfig::forget_after`](crate::config::PluggableConfig::forget_after)). The
    /// member can join again like a new node.
    MemberForgotten {
        /// The node.
        node: NodeId,
    },
    /// Another node removed this node from the cluster. It continues alone with a new incarnation.
    Removed {
        /// The new incarnation.
        incarnation: Incarnation,
    },
    /// A session with a node began: the first connection to it is open (`on_up`). Its other lanes
    /// open a few round trips later, and calls wait for them.
    NodeUp {
        /// The node and its incarnation.
        instance: Instance,
        /// The description of the node.
        spec: Arc<NodeSpec>,
        /// The epoch of the session.
        epoch: Epoch,
    },
    /// The failure detector suspects a connected node. If it stays silent, its session is closed.
    /// [`PeerTrusted`](Self::PeerTrusted) or [`NodeDown`](Self::NodeDown) follows.
    PeerSuspected {
        /// The node and its incarnation.
        instance: Instance,
        /// The time since the last sign of life.
        silence: Duration,
    },
    /// A suspected node answered.
    PeerTrusted {
        /// The node and its incarnation.
        instance: Instance,
    },
    /// The session with a node ended (`on_down`).
    NodeDown {
        /// The node and its incarnation.
        instance: Instance,
        /// The epoch of the session.
        epoch: Epoch,
        /// The reason.
        reason: CloseReason,
    },
    /// The first lane of a channel to a node is open.
    ChannelUp {
        /// The node.
        node: NodeId,
        /// The channel.
        channel: ChannelId,
    },
    /// The last lane of a channel to a node closed.
    ChannelDown {
        /// The node.
        node: NodeId,
        /// The channel.
        channel: ChannelId,
    },
    /// All negotiated lanes to a node are open.
    FullyConnected {
        /// The node.
        node: NodeId,
    },
    /// A connected node became a neighbor in the overlay.
    NeighborUp {
        /// The node and its incarnation.
        instance: Instance,
    },
    /// A node stopped being a neighbor in the overlay.
    NeighborDown {
        /// The node.
        node: NodeId,
    },
    /// A node on the path reported that a relayed message failed.
    RelayFailed {
        /// The target of the message.
        to: NodeId,
        /// The sequence number from [`Answer::Relayed`](crate::Answer::Relayed).
        sequence: u64,
        /// The reason.
        reason: RelayFailure,
    },
    /// An injected partition affects this node.
    PartitionInjected {
        /// The partition.
        id: PartitionId,
    },
    /// An injected partition ended on this node.
    PartitionResolved {
        /// The partition.
        id: PartitionId,
    },
    /// This node missed broadcasts that no neighbor can supply any more. It was skipped because it
    /// received too slowly ([`min_link_rate`](crate::config::BroadcastConfig::min_link_rate)), or it
    /// was disconnected for too long. The report comes within seconds of being connected again.
    ///
    /// The count may include messages that other nodes' stores rejected as invalid, or that still
    /// arrive, for example when a network partition heals. It includes none from before this node
    /// joined.
    ///
    /// This also reports messages that arrived but could not be stored, because the application's
    /// store kept failing or was skipped. With each report, the node starts an exchange for its
    /// stores.
    BroadcastsMissed {
        /// The sender and its incarnation.
        origin: Instance,
        /// The number of missed messages.
        count: u64,
    },
    /// The subscribers of a handler have missed broadcasts. It follows
    /// [`Notification::BroadcastsMissed`] for each handler that the sender has used since the start
    /// of the gap. The tokio driver and `Endpoint` pass it to the subscribers instead of reporting it.
    /// Another driver calls [`Subscription::add_missed`].
    ///
    /// [`Subscription::add_missed`]: crate::processes::mailbox::Subscription::add_missed
    #[non_exhaustive]
    SubscribersMissed {
        /// The handler.
        handler: HandlerId,
        /// At most this many messages were missed. Some may have been for other handlers.
        count: u64,
    },
    /// A broadcast that was refused with `QueueFull` can be retried. The tokio driver and `Endpoint`
    /// wake their senders instead of reporting it.
    BroadcastsWritable,
    /// This node's broadcasts have been under backpressure for a second. It is reported at most once a
    /// minute.
    #[non_exhaustive]
    BroadcastsHeldBack {
        /// The node whose link, subscriber or store is the bottleneck. It need not be a neighbor, and
        /// can be this node.
        node: NodeId,
    },
    /// Broadcasts no longer wait for a slow receiver, which may miss some until it has caught up.
    #[non_exhaustive]
    BroadcastReceiverSkipped {
        /// A neighbor that is stalled or receives too slowly, or this node if one of its subscribers
        /// or stores takes no messages.
        node: NodeId,
    },
    /// An anti-entropy exchange ended. Reported only for handlers that have their own store.
    ExchangeEnded {
        /// The identifier of the exchange.
        exchange: ExchangeId,
        /// The handler.
        handler: HandlerId,
        /// The peer.
        peer: NodeId,
        /// The result.
        outcome: ExchangeOutcome,
    },
    /// A join ended, because it succeeded or because the application ended it.
    JoinEnded {
        /// The contact through which the node joined, or the reason for the end.
        result: Result<NodeId, JoinError>,
    },
    /// A dial failed. The node retries as long as it needs the peer.
    DialFailed {
        /// The peer, if it is known.
        node: Option<NodeId>,
        /// The reason.
        error: DialError,
        /// The number of failures in a row.
        failures: u32,
    },
    /// This node refused a connection during the handshake.
    PeerRefused {
        /// The node that the peer claimed to be, if it said so.
        node: Option<NodeId>,
        /// The reason.
        refusal: Refusal,
    },
    /// A peer broke the protocol. This node closed the connection.
    PeerMisbehaved {
        /// The peer, if the handshake identified it.
        node: Option<NodeId>,
        /// How the peer broke the protocol.
        misbehaviour: Misbehaviour,
    },
    /// A connection was closed because it could not be encrypted, or was tampered with in transit.
    EncryptionFailed {
        /// The peer, if the handshake identified it.
        node: Option<NodeId>,
        /// What is wrong, and what to do.
        error: TlsError,
    },
    /// Another running node has the name of this node and is newer. Rename or stop this node. Until
    /// then, its peers refuse it, and it dials them at growing intervals.
    DuplicateName {
        /// The description of the other node, if it is known.
        at: Option<Box<NodeSpec>>,
    },
    /// The node has stopped. Every connection is closed or sends its last frames.
    Stopped,
    /// The node killed one of its processes, because the process lost a
    /// [lease](crate::processes::leases).
    LeaseLost {
        /// The name of the lease.
        name: ProcessName,
        /// The process that held it.
        holder: ProcessId,
        /// Why the lease was lost.
        reason: LeaseLoss,
    },
    /// Dialing a contact for a join failed. This follows the [`DialFailed`](Self::DialFailed) for
    /// the same attempt, and identifies the contact.
    ContactDialFailed {
        /// The contact, without the addresses of this node.
        contact: Box<Contact>,
        /// The reason.
        error: DialError,
        /// The number of failures in a row.
        failures: u32,
    },
    /// More accepted connections are in their handshake than `connections.max_pending` allows, so
    /// the node closes some of them. Reported again only after a minute without an overflow.
    TooManyPending {
        /// The address with the most of these connections, if the driver reports addresses.
        source: Option<core::net::IpAddr>,
    },
    /// The status of the [leases](crate::processes::leases) of this node has changed.
    Leases {
        /// The new status.
        status: LeaseStatus,
    },
    /// A [session on demand](crate::config::OnDemandConfig) failed to open. Reported again only
    /// after the node has shown that it is alive.
    Unreachable {
        /// The node.
        node: NodeId,
        /// The reason.
        reason: ReachError,
    },
    /// This node dropped queued messages, because their session on demand failed to open, or casts
    /// and actors' messages to a member that did not connect, or a timer's message for a peer whose
    /// lane is down or whose receiver is stuck.
    MessagesDropped {
        /// The target of the messages.
        node: NodeId,
        /// Their number.
        count: u64,
    },
    /// Sessions on demand are disabled, but this node uses leases or keyed servers with a partial
    /// view, or has a voter that is not a member. They work only while the voters and hosts are its
    /// neighbors.
    NeedsOnDemand,
    /// A process, monitor or link failed with
    /// [`SystemLimit`](crate::types::ExitReason::SystemLimit), because this node has reached a
    /// limit. Each limit is reported at most once a minute.
    LimitReached {
        /// The setting to raise, such as `processes.max_timers`.
        setting: &'static str,
        /// Its value.
        limit: usize,
    },
    /// With the static manager, a snapshot from before version 0.1.5 contains a peer that
    /// [`StaticConfig::peers`](crate::config::StaticConfig::peers) does not list. The node cannot
    /// tell whether the application joined it or it was deleted from that list, so it stays a
    /// member. This is reported at each start, until the peer is removed or listed.
    UnconfiguredPeer {
        /// The description of the peer.
        spec: Arc<NodeSpec>,
    },
    /// The [`Removed`](Self::Removed) that follows concerns an earlier run of this node, so
    /// discovery continues and joins the cluster again.
    RemovedWhileDown,
    /// A peer is connected, but a lane to it stays missing or times out. This is reported once,
    /// until the lanes have recovered or the session ends.
    LaneFailing(Box<LaneFault>),
    /// HyParView has an [`active_size`](crate::config::HyParViewConfig::active_size) of 2 or 3, with
    /// which the overlay can stay split for hours. This is reported at each start.
    SmallActiveView,
    /// A new peer runs no discovery, or such a peer has begun one. This node's discovery also joins the
    /// contact after a peer without one. Reported only under HyParView and SCAMP, and only on a node with
    /// discovery.
    #[non_exhaustive]
    PeerDiscovery {
        /// The peer.
        node: NodeId,
        /// Whether it runs a discovery now.
        has_discovery: bool,
    },
    /// A peer lacks a channel of this node, so that channel's traffic to it uses `default`. This is
    /// reported once for each channel.
    ChannelFallback {
        /// The first such peer.
        node: NodeId,
        /// The channel.
        channel: ChannelName,
    },
}

/// A lane that does not work, although its session does. `Display` adds the likely causes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LaneFault {
    /// The peer.
    pub peer: NodeName,
    /// The peer's addresses: the one that opened the session, and those that it advertises.
    pub addresses: Vec<Address>,
    /// The lane's channel.
    pub channel: ChannelName,
    /// Whether this node dials the session's lanes. Otherwise the peer does.
    pub is_dialer: bool,
    /// Why the last dial failed, if this node knows. [`CloseReason::PingTimeout`] means that the
    /// lane was open, and fell silent.
    pub error: Option<DialError>,
}

/// Whether a node can hold leases and get fencing tokens, which keyed servers require.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseStatus {
    /// Nothing is known to be wrong.
    #[default]
    #[error("the leases of this node work")]
    Working,
    /// The node has just started, and does not vote for this long.
    #[error(
        "this node votes on leases only {0:?} after its start, when its earlier votes have expired; \
         `LeaseOptions::single_node` needs no wait"
    )]
    Waiting(Duration),
    /// A peer has different lease options, which the text describes. This node keeps working.
    #[error("{0}; this node goes on, so correct the `LeaseOptions` of the other side")]
    Stray(String),
    /// Peers have different lease options, which the text describes. This node holds no lease, and
    /// is not ready.
    #[error(
        "{0}; this node holds no lease until that ends. Give all nodes the same `LeaseOptions`, and \
         change them only with `LeaseOptions::previous`"
    )]
    OtherOptions(String),
    /// There is no quorum: too few voters are connected and run a lease server.
    #[error(
        "no majority: more than half of the voters must be connected and run a lease server, and \
         during a change also of the previous voters; voters that are no neighbors need \
         `on_demand.enabled`"
    )]
    NoMajority,
    /// This voter cannot persist its highest fencing token, for this reason.
    #[error("this voter cannot store its fencing token: {0}{advice}", advice = advice_for_write(.0))]
    NotStored(String),
    /// This voter lacks its highest fencing token, and too few other voters can supply it.
    #[error(
        "this voter lacks its highest fencing token; start the voters that are missing, and give \
         each voter a `state_dir`"
    )]
    NoNumber,
    /// Too few voters confirm fencing tokens.
    #[error(
        "too few voters confirm fencing tokens, so no keyed server can start; the health of each \
         voter tells why"
    )]
    NoFences,
    /// The node has never connected to the listed voters, which may not exist. Either a voter
    /// change needs them, or a name looks like a typo. The node is not ready.
    #[error("this node waits for the voters {0}")]
    MissingVoters(String),
}

impl LeaseStatus {
    /// Whether an operator must act before the node can do its work. Such a node is not healthy.
    #[must_use]
    pub const fn is_failure(&self) -> bool {
        !matches!(self, Self::Working | Self::Waiting(_) | Self::Stray(_))
    }
}

/// The advice that follows the `cause` of a failed write to the state directory. It is empty if the
/// cause brings its own advice, after a semicolon.
#[must_use]
pub fn advice_for_write(cause: &str) -> &'static str {
    if cause.contains("; ") { "" } else { "; free space or fix the permissions" }
}

/// Why a process lost its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseLoss {
    /// The lease was not renewed in time.
    #[error(
        "too few voters renewed it in time; more than half of them must be connected, and have run \
         for the length of a lease"
    )]
    NotRenewed,
    /// The voters granted the lease to this other process while the holder's clock was stopped.
    #[error("{0} has it now; the machine of this node was probably suspended")]
    Taken(ProcessId),
    /// The node's lease server has exited.
    #[error("the lease server of this node has ended")]
    ServerEnded,
    /// Nodes with different options could elect a second holder. See [`LeaseStatus::OtherOptions`].
    #[error("nodes with other `LeaseOptions` are connected; give all nodes the same")]
    OtherOptions,
    /// The lease expired according to the wall clock, so another process may have held it since.
    #[error("it expired while this machine was suspended, or the time of day jumped forward")]
    Suspended,
}

/// The result of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ExchangeOutcome {
    /// The handler reported that both stores are up to date.
    Done,
    /// The handler reported a failure.
    Failed,
    /// The handler had nothing to exchange.
    Ignored,
    /// The handler did not report a result in time.
    TimedOut,
    /// A command canceled the exchange, or the node is stopping.
    Cancelled,
    /// The peer stopped being a neighbor.
    PeerDown,
}

/// Why a dial did not lead to an open connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum DialError {
    /// The driver could not open the connection.
    #[error("{0}")]
    Open(#[from] OpenError),
    /// The connection closed before the handshake was complete.
    #[error("{0}")]
    Closed(#[from] CloseReason),
}
