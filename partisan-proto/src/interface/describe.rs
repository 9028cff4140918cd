//! Human-readable descriptions of notifications, for logs and terminals.

use core::fmt;

use crate::config::ManagerConfig;
use crate::interface::{DialError, ExchangeOutcome, LaneFault, Notification};
use crate::types::{CloseReason, NodeId, NodeName, OpenError, Refusal};

impl Notification {
    /// Describes the notification in words. `name_of` finds the names of nodes. A node for which it
    /// returns `None` appears with its identifier, as it does in the `Display` form.
    ///
    /// ```
    /// use partisan_proto::{NodeName, Notification};
    ///
    /// let bob = NodeName::new("bob@127.0.0.1")?;
    /// let left = Notification::MemberLeft { node: bob.id() };
    /// assert_eq!(left.describe(|_| Some(bob.clone())).to_string(), "bob@127.0.0.1 left");
    /// assert_eq!(left.to_string(), format!("node {} left", bob.id()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn describe<F>(&self, name_of: F) -> impl fmt::Display
    where
        F: Fn(NodeId) -> Option<NodeName>,
    {
        Description { notification: self, name_of, is_partial: false }
    }

    /// Like [`Notification::describe`], but worded for this manager. With a partial view, a member
    /// that drops out of the view may still be in the cluster, so it is not described as having
    /// left.
    pub fn describe_under<F>(&self, manager: &ManagerConfig, name_of: F) -> impl fmt::Display
    where
        F: Fn(NodeId) -> Option<NodeName>,
    {
        Description { notification: self, name_of, is_partial: manager.has_partial_view() }
    }

    /// Whether a log can omit this notification as redundant. Repeated dial failures are reported
    /// only when their count is a power of two, and those of a contact only as `ContactDialFailed`.
    /// What is normal when nodes start together is reported only if it persists.
    #[must_use]
    pub const fn is_repetition(&self) -> bool {
        const SELF_CONNECTION: DialError =
            DialError::Closed(CloseReason::Refused(Refusal::SelfConnection));
        match self {
            Self::DialFailed { node: None, .. } => true,
            // A seed list that all nodes share includes this node, so dialing itself is normal. It
            // matters only if the node keeps finding no other.
            Self::PeerRefused { refusal: Refusal::SelfConnection, .. }
            | Self::DialFailed { error: SELF_CONNECTION, .. }
            | Self::ContactDialFailed { error: SELF_CONNECTION, failures: ..8, .. } => true,
            Self::PeerRefused {
                refusal: Refusal::SimultaneousDial | Refusal::AlreadyConnected,
                ..
            } => true,
            Self::DialFailed { error, failures, .. }
            | Self::ContactDialFailed { error, failures, .. } => {
                let first_reported = match error {
                    // Both nodes have dialed, and they keep the other connection.
                    DialError::Closed(CloseReason::Refused(
                        Refusal::SimultaneousDial | Refusal::AlreadyConnected,
                    )) => 8,
                    // The peer's process may be about to listen.
                    DialError::Open(OpenError::Refused) => 2,
                    _ => 1,
                };
                *failures < first_reported || !failures.is_power_of_two()
            }
            _ => false,
        }
    }
}

impl fmt::Display for Notification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.describe(|_| None).fmt(f)
    }
}

impl fmt::Display for LaneFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { peer, addresses, channel, is_dialer, error } = self;
        write!(f, "{peer}")?;
        for (index, address) in addresses.iter().enumerate() {
            write!(f, "{} {address}", if index == 0 { " at" } else { " or" })?;
        }
        write!(f, " is connected, but a lane of the channel `{channel}` ")?;

        match error {
            Some(DialError::Closed(CloseReason::PingTimeout)) => {
                return f.write_str(
                    "has timed out, so messages may be lost; check for a path that drops large \
                     packets (MTU), and for a firewall or NAT that drops idle connections",
                );
            }
            Some(error) => write!(f, "does not open ({error})")?,
            None => f.write_str("does not open")?,
        }

        f.write_str(match is_dialer {
            true => ", so messages cannot be sent; check the peer's `advertise`",
            false => {
                ", so messages cannot be sent; the peer dials it, so check this node's `advertise`"
            }
        })?;
        f.write_str(", firewalls and load balancers on the path, and the limits on connections")
    }
}

struct Description<'a, F> {
    notification: &'a Notification,
    name_of: F,
    /// Whether the node has a partial view.
    is_partial: bool,
}

/// How a description refers to a node: by name if it is known, otherwise by identifier.
enum NodeRef {
    Name(NodeName),
    Identifier(NodeId),
    Unknown,
}

impl fmt::Display for NodeRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => name.fmt(f),
            Self::Identifier(id) => write!(f, "node {id}"),
            Self::Unknown => f.write_str("an unknown node"),
        }
    }
}

impl<F: Fn(NodeId) -> Option<NodeName>> fmt::Display for Description<'_, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |id: &NodeId| self.name(*id);
        match self.notification {
            Notification::MemberJoined { spec, incarnation } => {
                write!(f, "{spec} is a member, incarnation {incarnation}")
            }
            Notification::MemberLeft { node } if self.is_partial => {
                write!(f, "{} is out of this node's partial view", name(node))
            }
            Notification::MemberLeft { node } => write!(f, "{} left", name(node)),
            Notification::MemberForgotten { node } => {
                write!(f, "{} was down for too long and is forgotten", name(node))
            }
            Notification::Removed { incarnation } => write!(
                f,
                "another node removed this one from the cluster; it continues alone as incarnation \
                 {incarnation}; join again if that was a mistake"
            ),
            Notification::PeerDiscovery { node, has_discovery } => {
                write!(f, "{} runs {} discovery", name(node), if *has_discovery { "a" } else { "no" })
            }
            Notification::RemovedWhileDown => f.write_str(
                "this node was removed while it was down; it joins again if it has `join` or discovery",
            ),

            Notification::NeighborUp { instance } => {
                write!(f, "{} is a neighbor", name(&instance.node))
            }
            Notification::NeighborDown { node } => {
                write!(f, "{} stopped being a neighbor", name(node))
            }

            Notification::JoinEnded { result: Ok(node) } => {
                write!(f, "joined through {}", name(node))
            }
            Notification::JoinEnded { result: Err(error) } => write!(f, "the join failed: {error}"),
            Notification::DuplicateName { at } => {
                f.write_str("a newer node with this name is running")?;
                if let Some(address) = at.as_ref().and_then(|spec| spec.addresses().first()) {
                    write!(f, " at {address}")?;
                }
                f.write_str("; stop or rename this one")
            }

            Notification::LeaseLost { name, holder, reason } => {
                write!(f, "{holder} was killed because it lost the lease `{name}`: {reason}")
            }
            Notification::Leases { status } => write!(f, "{status}"),

            Notification::Unreachable { node, reason } => {
                write!(f, "{} cannot be reached: {reason}", name(node))
            }
            Notification::MessagesDropped { node, count } => {
                write!(f, "{count} messages for {} were dropped without a connection", name(node))
            }

            Notification::NeedsOnDemand => f.write_str(
                "leases and keyed servers need sessions with nodes that are no neighbors; set \
                 `on_demand.enabled` on all nodes, or join the voters and hosts",
            ),
            Notification::LimitReached { setting, limit } => {
                write!(f, "processes get `SystemLimit` at the limit of {limit}; raise `{setting}`")
            }
            Notification::UnconfiguredPeer { spec } => write!(
                f,
                "{0} is not in `manager.static.peers`, but stays a member because an earlier version \
                 stored it; list it, or remove it with `partisan ctl remove {0}` or `Node::remove`",
                spec.name()
            ),
            Notification::SmallActiveView => f.write_str(
                "with fewer than 4 neighbors, the overlay can split and stay split for hours; set \
                 `manager.hyparview.active_size` to 4 or more",
            ),

            Notification::Stopped => f.write_str("the node has stopped"),
            _ => self.session(f),
        }
    }
}

impl<F: Fn(NodeId) -> Option<NodeName>> Description<'_, F> {
    fn name(&self, id: NodeId) -> NodeRef {
        (self.name_of)(id).map_or(NodeRef::Identifier(id), NodeRef::Name)
    }

    /// Describes what happens to sessions, and to attempts to begin one.
    fn session(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |id: &NodeId| self.name(*id);
        let name_if_known = |id: &Option<NodeId>| id.map_or(NodeRef::Unknown, |id| self.name(id));
        match self.notification {
            Notification::NodeUp { spec, .. } => write!(f, "{} is up", spec.name()),
            Notification::PeerSuspected { instance, silence } => {
                write!(f, "{} has not answered for {silence:.1?}", name(&instance.node))
            }
            Notification::PeerTrusted { instance } => {
                write!(f, "{} answers again", name(&instance.node))
            }
            Notification::NodeDown { instance, reason: CloseReason::NotWanted, .. }
                if self.is_partial =>
            {
                write!(f, "the session with {} is not needed any longer", name(&instance.node))
            }
            Notification::NodeDown { instance, reason, .. } => {
                write!(f, "{} is down: {reason}", name(&instance.node))
            }

            Notification::ChannelUp { node, channel } => {
                write!(f, "channel {} to {} is open", channel.0, name(node))
            }
            Notification::ChannelDown { node, channel } => {
                write!(f, "channel {} to {} is closed", channel.0, name(node))
            }
            Notification::ChannelFallback { node, channel } => write!(
                f,
                "{} has no channel `{channel}`, so that traffic uses `default`; if this is not \
                 intended, compare `config.channels` on both nodes",
                name(node)
            ),
            Notification::LaneFailing(fault) => write!(f, "{fault}"),
            Notification::FullyConnected { node } => {
                write!(f, "all connections to {} are open", name(node))
            }

            Notification::DialFailed { node, error, failures } => {
                let node = name_if_known(node);
                write!(f, "{node} cannot be reached: {error} ({failures} times so far)")
            }
            Notification::ContactDialFailed { contact, error, failures } => {
                f.write_str("the contact")?;
                for (index, address) in contact.addresses.iter().enumerate() {
                    write!(f, "{} {address}", if index == 0 { " at" } else { "," })?;
                }
                write!(f, " cannot be reached: {error} ({failures} times so far)")
            }

            Notification::PeerRefused { node, refusal } => {
                write!(f, "refused {}: {refusal}", name_if_known(node))
            }
            Notification::PeerMisbehaved { node, misbehaviour } => {
                write!(f, "{} {misbehaviour}", name_if_known(node))
            }
            Notification::EncryptionFailed { node, error } => {
                write!(f, "closed a connection with {}: {error}", name_if_known(node))
            }
            Notification::TooManyPending { source } => {
                f.write_str(
                    "more than `connections.max_pending` connections wait in their handshake",
                )?;
                if let Some(source) = source {
                    write!(f, ", the most from {source}")?;
                }
                f.write_str("; idle ones are closed to make room")
            }
            _ => self.messages(f),
        }
    }

    /// Describes what happens to messages.
    fn messages(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.notification {
            Notification::RelayFailed { to, sequence, reason } => {
                write!(f, "relayed message {sequence} did not reach {}: {reason}", self.name(*to))
            }

            Notification::BroadcastsMissed { origin, count } => {
                write!(f, "missed {count} broadcasts of {}", self.name(origin.node))
            }
            Notification::SubscribersMissed { handler, count } => {
                write!(f, "the subscribers of handler {handler} missed up to {count} broadcasts")
            }
            Notification::BroadcastsWritable => f.write_str("broadcasts are accepted again"),
            Notification::BroadcastsHeldBack { node } => write!(
                f,
                "broadcasts wait for {}, whose link, subscriber or store is slower than the sender",
                self.name(*node)
            ),
            Notification::BroadcastReceiverSkipped { node } => write!(
                f,
                "broadcasts no longer wait for {}, which may miss some: its link is below \
                 `broadcast.min_link_rate`, or it took nothing for `broadcast.stall_timeout`",
                self.name(*node)
            ),

            Notification::PartitionInjected { id } => {
                write!(f, "partition {id}: nothing is sent to the neighbors until it is resolved")
            }
            Notification::PartitionResolved { id } => write!(f, "partition {id} is over"),

            Notification::ExchangeEnded { exchange, peer, outcome, .. } => {
                let outcome = match outcome {
                    ExchangeOutcome::Done => "is complete",
                    ExchangeOutcome::Failed => "failed",
                    ExchangeOutcome::Ignored => "had nothing to exchange",
                    ExchangeOutcome::TimedOut => "took too long",
                    ExchangeOutcome::Cancelled => "was canceled",
                    ExchangeOutcome::PeerDown => "ended, because that node is not a neighbor",
                };
                write!(f, "exchange {} with {} {outcome}", exchange.0, self.name(*peer))
            }
            other => write!(f, "{other:?}"),
        }
    }
}
