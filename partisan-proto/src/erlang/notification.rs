//! What a node of an Erlang cluster tells the application.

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

/// Something that happened in the cluster. For each node, up and down strictly alternate.
///
/// Its text says what happened, and what to do about a problem.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Notification {
    /// A node became a member, or a neighbor in a HyParView cluster.
    MemberJoined(Arc<NodeSpec>),
    /// A node is not a member any longer, or no neighbor.
    MemberLeft(NodeName),
    /// Another node removed this one from the cluster. It continues alone.
    Removed,
    /// Messages to a node and back can travel.
    NodeUp(NodeName),
    /// Messages to a node, or those from it, cannot travel any longer.
    NodeDown(NodeName),
    /// A dial failed. The node repeats it.
    DialFailed {
        /// The address.
        address: SocketAddr,
        /// The reason.
        reason: CloseReason,
    },
    /// A node could not be reached because its driver reported an error.
    Unreachable {
        /// The address.
        address: SocketAddr,
        /// The error.
        error: OpenError,
    },
    /// A peer sent a membership that this node does not accept. It is ignored.
    MembershipRefused {
        /// The peer, if it has said its name.
        node: Option<NodeName>,
        /// The reason.
        error: MembershipError,
    },
    /// A peer sent a frame that is too long or does not decode. The frame is dropped, and the
    /// connection goes on.
    FrameRefused {
        /// The peer, if it has said its name.
        node: Option<NodeName>,
        /// The reason.
        error: TermError,
    },
    /// A peer never agrees on the membership, however often it is told. The node answers it only at
    /// the next interval.
    GossipStorm(NodeName),
    /// This node is being removed, and an Erlang node has other channels. Peer discovery of Partisan
    /// before 6.3 removes all such nodes, even those that it lists. [`Notification::Removed`] follows.
    OtherChannels {
        /// The Erlang node.
        node: NodeName,
        /// Its channels, which this node needs.
        channels: Vec<Channel>,
    },
    /// A peer sent something of a form that this node does not know. It is dropped. The node tells
    /// this once for each peer and form.
    NotUnderstood {
        /// The peer, if it has said its name.
        node: Option<NodeName>,
        /// The part of this node for which it was meant.
        to: String,
        /// The tag and the size of the term, as `{tag,_,_}`.
        form: String,
    },
    /// A message for a name that is not registered is dropped. The node tells this once for each peer
    /// and name.
    Undeliverable {
        /// The peer, if it has said its name.
        node: Option<NodeName>,
        /// The name.
        to: String,
    },
    /// There are [`max_monitors`](super::Config::max_monitors), and this node has the most. It loses
    /// an old one for each new one. The node tells this once for each peer.
    TooManyMonitors(NodeName),
    /// An authentication failed, and its connection is closed. The node tells this once for each
    /// address and error.
    AuthenticationFailed {
        /// The address that this node dialed. `None` if the peer dialed.
        address: Option<SocketAddr>,
        /// The reason.
        error: AuthenticationError,
    },
}

impl Notification {
    /// Whether something is lost or refused, so that an operator should read it.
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
                write!(f, "{name} never agrees on the membership; it is told less often now")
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
    node.map_or("a stranger", NodeName::as_str)
}

/// How often each event has occurred since the start of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Memberships that were sent.
    pub gossip_sent: u64,
    /// Memberships that arrived.
    pub gossip_received: u64,
    /// Messages for a name or process that does not exist.
    pub undeliverable: u64,
    /// Acknowledged messages and broadcasts that came again.
    pub duplicates: u64,
    /// Frames of an unknown kind, and answers that nothing waits for.
    pub ignored: u64,
    /// Frames that were too long or did not decode.
    pub refused: u64,
    /// Messages for a name of [`Config::declined`](super::Config::declined).
    pub declined: u64,
    /// Monitors of other nodes that were removed because their watchers had ended.
    pub monitors_abandoned: u64,
    /// Monitors of other nodes that were ended to make room for new ones.
    pub monitors_evicted: u64,
    /// Connections whose authentication failed.
    pub unauthenticated: u64,
}
