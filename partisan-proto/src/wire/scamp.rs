//! The messages of the SCAMP strategies.

use alloc::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::{Incarnation, Instance, NodeId, NodeSpec};

/// The messages of the SCAMP strategies: see `membership::pluggable::scamp`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ScampMessage {
    /// Whether the receiver is in the sender's view. Sent first in every session, and again when it
    /// changes.
    Holds(bool),
    /// A node's subscription, addressed to the contact that processes it. With indirection, random
    /// members forward it to another contact.
    Subscribe {
        /// The subscribing node.
        node: Introduction,
        /// How many more random members forward the subscription before one processes it.
        hops: u16,
        /// Whether this renews a subscription whose lease is expiring. A renewal creates no extra
        /// copies, because views would otherwise grow with every lease period.
        renewed: bool,
    },
    /// The contact's acknowledgment that it has processed a subscription.
    Subscribed,
    /// A forwarded subscription, which travels until a node adds the subscriber to its view.
    Forward {
        /// The subscribed node.
        node: Introduction,
        /// How many hops the copy has made.
        hops: u16,
    },
    /// A node was removed from the cluster. Every node forwards this once.
    Remove {
        /// The removed node.
        node: NodeId,
        /// The last incarnation that is removed.
        upto: Incarnation,
    },
    /// The sender leaves the cluster. The receiver puts another node into its view instead.
    Replace {
        /// The node that takes the sender's place.
        by: Introduction,
    },
    /// The sender leaves the cluster, and no node takes its place in the receiver's view.
    Gone,
    /// The sender is alive and has the receiver in its view.
    Heartbeat,
}

/// A node descriptor: the incarnation of a node, and the spec needed to connect to it.
#[doc(alias = "node descriptor")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Introduction {
    /// The incarnation.
    pub incarnation: Incarnation,
    /// The node's spec.
    pub spec: Arc<NodeSpec>,
}

impl Introduction {
    /// The node's identifier and its incarnation.
    #[must_use]
    pub fn instance(&self) -> Instance {
        Instance { node: self.spec.id(), incarnation: self.incarnation }
    }
}
