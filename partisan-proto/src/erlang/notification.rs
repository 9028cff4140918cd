//! Notifications and counters that a node exposes to the application.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::net::SocketAddr;

use super::authentication::AuthenticationError;
use super::channel::Channel;
use super::members::MembershipError;
use super::spec::NodeSpec;
use super::term::TermError;
use crate::types::{CloseReason, NodeName, OpenError};

/// A cluster event. For each node, `NodeUp` and `NodeDown` strictly alternate.
///
/// The `Display` output says what happened and, for a problem, what to do about it.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Notification {
    /// A node became a member, or a neighbor in a HyParView cluster.
    MemberJoined(Arc<NodeSpec>),
    /// A node is no longer a member, or no longer a neighbor in a HyParView cluster.
    MemberLeft(NodeName),
    /// Another node removed this one from the cluster. It continues alone.
    Removed,
    /// A member is now connected in both directions.
    NodeUp(NodeName),
    /// A member is no longer connected in both directions.
    NodeDown(NodeName),
    /// A connection failed during its handshake. The node retries the dial.
    DialFailed {
        /// The address.
        address: SocketAddr,
        /// The reason.
        reason: CloseReason,
    },
    /// The driver could not open a connection.
    Unreachable {
        /// The address.
        address: SocketAddr,
        /// The error.
        error: OpenError,
    },
    /// A peer sent a membership that this node does not accept. It is ignored.
    MembershipRefused {
        /// The peer, if its hello has arrived.
        node: Option<NodeName>,
        /// The reason.
        error: MembershipError,
    },
    /// A peer sent an oversized or undecodable frame. The frame is dropped, and the connection
    /// stays open.
    FrameRefused {
        /// The peer, if its hello has arrived.
        node: Option<NodeName>,
        /// The reason.
        error: TermError,
    },
    /// A peer's membership does not converge despite repeated corrections. The node sends it no
    /// more corrections until the next gossip interval.
    GossipStorm(NodeName),
    /// This node is being removed, and its channels differ from an Erlang node's. Before Partisan
    /// 6.3, peer discovery removes such nodes even if it lists them. [`Notification::Removed`]
    /// follows.
    OtherChannels {
        /// The Erlang node.
        node: NodeName,
        /// Its channels, which this node needs.
        channels: Vec<Channel>,
    },
    /// The node dropped a message of an unknown shape. Reported once per peer and shape.
    NotUnderstood {
        /// The peer, if its hello has arrived.
        node: Option<NodeName>,
        /// The component of this node to which it was addressed.
        to: String,
        /// The tag and the size of the term, as `{tag,_,_}`.
        form: String,
    },
    /// The node dropped a message for an unregistered name. Reported once per peer and name.
    Undeliverable {
        /// The peer, if its hello has arrived.
        node: Option<NodeName>,
        /// The name.
        to: String,
    },
    /// The limit [`max_monitors`](super::Config::max_monitors) is reached, and this peer has the
    /// most monitors. Each new monitor evicts one of its old ones. Reported once per peer.
    TooManyMonitors(NodeName),
    /// Authentication failed, and the connection was closed. Reported once per address and error.
    AuthenticationFailed {
        /// The address that this node dialed. `None` if the peer dialed.
        address: Option<SocketAddr>,
        /// The reason.
        error: AuthenticationError,
    },
    /// A mailbox stays full, and the node drops what does not fit. Reported when the count reaches
    /// a power of two, and with the total once the mailbox has drained.
    #[non_exhaustive]
    MailboxOverflow {
        /// The name of the mailbox.
        to: String,
        /// How many messages it has lost since it was last half empty.
        dropped: u64,
    },
}

impl Notification {
    /// Whether something was lost or rejected, and so deserves an operator's attention.
    #[must_use]
    pub const fn is_problem(&self) -> bool {
        !matches!(
            self,
            Self::MemberJoined(_)
                | Self::MemberLeft(_)
                | Self::NodeUp(_)
                | Self::NodeDown(_)
                | Self::DialFailed { .. }
                | Self::Unreachable { .. }
        )
    }
}

impl fmt::Display for Notification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MemberJoined(spec) => write!(f, "{} is a member", spec.name()),
            Self::MemberLeft(name) => write!(f, "{name} is not a member any longer"),
            Self::Removed => f.write_str(
                "another node removed this one from the cluster; join again if that was a mistake",
            ),

            Self::NodeUp(name) => write!(f, "{name} is up"),
            Self::NodeDown(name) => write!(f, "{name} is down"),
            Self::DialFailed { address, reason } => {
                write!(f, "{address} cannot be reached: {reason}")
            }
            Self::Unreachable { address, error } => {
                write!(f, "{address} cannot be reached: {error}")
            }

            Self::MembershipRefused { node, error } => {
                write!(f, "the membership of {} is ignored: {error}", called(node.as_ref()))
            }
            Self::FrameRefused { node, error } => {
                write!(f, "a message of {} is ignored: {error}", called(node.as_ref()))
            }
            Self::GossipStorm(name) => {
                write!(f, "{name} never agrees on the membership; gossip to it is now rate-limited")
            }
            Self::OtherChannels { node, channels } => write!(
                f,
                "{node} has other channels than this node, and peer discovery before Partisan 6.3 \
                 removes such nodes; if the cluster uses it, list this node there and start it with \
                 `--channels {}` (`Settings::channels`)",
                channels.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
            ),

            Self::NotUnderstood { node, to, form } => write!(
                f,
                "{} sends {form} to {to}, which this node does not understand; it drops all of them",
                called(node.as_ref())
            ),
            Self::Undeliverable { node, to } => write!(
                f,
                "{} sends to {to}, and nothing is registered under that name; register it, or \
                 decline it (`--decline`, `Config::declined`)",
                called(node.as_ref())
            ),
            Self::MailboxOverflow { to, dropped } => write!(
                f,
                "the mailbox {to} is full, and {dropped} messages for it were dropped; read it faster, \
                 or raise `Settings::mailbox` and `mailbox_bytes`"
            ),
            Self::TooManyMonitors(name) => write!(
                f,
                "{name} has too many monitors on this node, and old ones end with `system_limit`; \
                 end them there, or raise `Config::max_monitors`"
            ),

            Self::AuthenticationFailed { address: Some(address), error } => {
                write!(f, "the authentication with {address} failed: {error}")
            }
            Self::AuthenticationFailed { address: None, error } => {
                write!(f, "the authentication of a peer that dialed this node failed: {error}")
            }
        }
    }
}

fn called(node: Option<&NodeName>) -> &str {
    node.map_or("an unidentified peer", NodeName::as_str)
}

/// Event counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Membership messages sent.
    pub gossip_sent: u64,
    /// Membership messages received.
    pub gossip_received: u64,
    /// Messages for a name or process that does not exist, and replies for which a dial had no room.
    pub undeliverable: u64,
    /// Duplicates of acknowledged messages and broadcasts.
    pub duplicates: u64,
    /// Frames of an unknown kind, and replies that match no pending request.
    pub ignored: u64,
    /// Frames that were too long or did not decode.
    pub refused: u64,
    /// Messages for a name of [`Config::declined`](super::Config::declined).
    pub declined: u64,
    /// Remote monitors that were removed because their watchers had exited.
    pub monitors_abandoned: u64,
    /// Remote monitors that were evicted because the monitor table was full.
    pub monitors_evicted: u64,
    /// Connections whose authentication failed.
    pub unauthenticated: u64,
    /// Messages that were dropped at a full mailbox.
    pub overflowed: u64,
}
