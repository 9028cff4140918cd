//! Control messages, encoded with postcard. Every collection has a bound.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{
    Acknowledgement, Bounded, CustomMessage, DecodeError, FlowMessage, HyParViewMessage,
    LeaseMessage, OnDemandMessage, PartitionMessage, PlumtreeMessage, ProcessMessage, RelayMessage,
    RenewedCertificate, ScampMessage, StarMessage,
};
use crate::types::{Epoch, Incarnation, NodeId, NodeSpec};

/// The maximum length of a control frame, independent of the limit for application frames.
pub const MAX_CONTROL_FRAME: u32 = 64 << 10;
/// The maximum number of entries in one [`Summary`] or [`Request`].
pub const MAX_SUMMARY: usize = 1024;
/// The maximum number of entries in one [`Delta`].
pub const MAX_DELTA: usize = 256;

/// HMAC-SHA-256 of the role and both hellos under the shared secret.
pub type Proof = [u8; 32];

/// All messages between nodes besides application messages.
///
/// The variants and their fields never change. Later releases send their new messages in
/// [`Custom`](Self::Custom), under [reserved names](super::Custom::NAME).
///
/// The variants of the built-in protocols, such as HyParView, Plumtree and leases, are hidden. They
/// are not part of the API, so give a `match` on this enum a wildcard arm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ControlMessage {
    /// Third step of the handshake, sent by the connector.
    Confirm(Box<Confirm>),
    /// Last step of the handshake, sent by the acceptor: the connection is open.
    Accept(Box<Accept>),
    /// Asks the peer for a [`ControlMessage::Pong`], to check that it is alive.
    Ping {
        /// An identifier that the pong echoes.
        id: u64,
    },
    /// The reply to a [`ControlMessage::Ping`].
    Pong {
        /// The identifier of the ping.
        id: u64,
    },
    /// A graceful disconnect: the sender ends the session and closes the connection after this.
    Goodbye(GoodbyeReason),
    /// The gossip of the full-mesh strategy.
    Gossip(Gossip),
    /// A message of the HyParView manager.
    #[doc(hidden)]
    HyParView(HyParViewMessage),
    /// A message of the SCAMP strategies.
    #[doc(hidden)]
    Scamp(ScampMessage),
    /// A message of the client-server manager.
    #[doc(hidden)]
    Star(StarMessage),
    /// A Plumtree message that maintains the broadcast trees.
    #[doc(hidden)]
    Plumtree(PlumtreeMessage),
    /// A notice about a relayed message, on its way back to the message's origin.
    #[doc(hidden)]
    Relay(RelayMessage),
    /// A message that starts or ends an injected network partition (fault injection).
    #[doc(hidden)]
    Partition(PartitionMessage),
    /// A signal between processes.
    Process(Box<ProcessMessage>),
    /// Acknowledges reliable messages and messages of monotonic channels.
    Acknowledge(Box<Acknowledgement>),
    /// Flow control.
    Flow(FlowMessage),
    /// The sender suspects a node that does not respond, so the receiver probes its own connections
    /// to that node.
    #[doc(alias = "suspect")]
    Silent {
        /// The suspected node.
        node: NodeId,
    },
    /// A [`ControlMessage::Confirm`] during secret rotation, with proofs of two secrets because the
    /// peer may know only one of them. Sent only over TLS.
    ConfirmEither {
        /// The confirmation, with the proof of the current secret.
        confirm: Box<Confirm>,
        /// The proof of the previous secret.
        previous: Box<Proof>,
    },
    /// A message between lease servers.
    #[doc(hidden)]
    Lease(Box<LeaseMessage>),
    /// The sender's driver presents a renewed certificate. Sent only to peers that agreed on
    /// [`tls_protocol`](super::tls_protocol).
    Certificate(Box<RenewedCertificate>),
    /// A message of a custom manager or strategy.
    Custom(Box<CustomMessage>),
    /// A message about a session on demand. Sent only to peers with
    /// `FEATURE_ON_DEMAND`.
    #[doc(hidden)]
    OnDemand(Box<OnDemandMessage>),
}

/// See [`ControlMessage::Confirm`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Confirm {
    /// Proves that the connector knows the secret; `None` when no secret is configured.
    pub proof: Option<Proof>,
    /// The connector's spec; on the membership channel only.
    pub spec: Option<Arc<NodeSpec>>,
    /// The acceptor's incarnation, if the connector regards the acceptor as a member of its own
    /// cluster. `None` if the connector is dialing to join.
    pub known: Option<Incarnation>,
}

/// See [`ControlMessage::Accept`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Accept {
    /// Proves that the acceptor knows the secret; `None` when no secret is configured.
    pub proof: Option<Proof>,
    /// The acceptor's spec; on the membership channel only.
    pub spec: Option<Arc<NodeSpec>>,
    /// The epoch of the session.
    pub epoch: Epoch,
}

/// The reason for a graceful disconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum GoodbyeReason {
    /// The sender left the cluster.
    Left,
    /// The receiver was removed from the cluster.
    Removed,
    /// The sender is shutting down, and may restart.
    Stopping,
    /// The sender was asked to disconnect.
    Requested,
    /// The sender does not need the connection.
    NotWanted,
    /// The two nodes run different membership managers.
    OtherManager,
}

/// The messages of the full-mesh strategy. Two nodes first compare digests of their states, and
/// then send only the entries that differ.
///
/// ```text
/// A                                       B
/// | Digest (16 bytes) ------------------> |   equal: B does not answer
/// | <---------------- Summary, in chunks  |   differs: what B has, ids and incarnations
/// | Delta: entries newer at A ----------> |
/// | Request: entries newer at B --------> |
/// | <----------------------------- Delta  |
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Gossip {
    /// The digest of the sender's whole state, in 16 bytes.
    Digest(Digest),
    /// A summary of the sender's entries in a range of identifiers.
    Summary(Summary),
    /// Asks the receiver for its entries of these nodes.
    Request(Request),
    /// Entries that the receiver may lack.
    Delta(Delta),
}

/// See [`Gossip::Digest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Digest {
    /// The number of entries.
    pub entries: u32,
    /// The XOR of the hashes of all entries.
    pub hash: u64,
}

/// See [`Gossip::Summary`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Summary {
    /// The first identifier of the range.
    pub first: NodeId,
    /// The last identifier of the range, inclusive.
    pub last: NodeId,
    /// All entries that the sender has in the range, ascending.
    pub entries: Bounded<SummaryEntry, MAX_SUMMARY>,
}

/// One entry of a [`Summary`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct SummaryEntry {
    /// The node.
    pub node: NodeId,
    /// The hash of the sender's entry for the node. Equal hashes mean equal entries.
    pub hash: u64,
    /// Incarnations up to this one are removed.
    pub removed: Incarnation,
    /// The newest incarnation known to be present; 0 if none.
    pub present: Incarnation,
}

/// See [`Gossip::Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Request {
    /// The nodes whose entries are asked for.
    pub nodes: Bounded<NodeId, MAX_SUMMARY>,
}

/// See [`Gossip::Delta`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Delta {
    /// The entries.
    pub entries: Bounded<Entry, MAX_DELTA>,
}

/// The replicated membership state of one node. See `membership::pluggable::member_set`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Entry {
    /// The node.
    pub node: NodeId,
    /// A tombstone: the node is removed if it joined in this incarnation or an earlier one. 0 if
    /// the node was never removed.
    pub removed: Incarnation,
    /// The latest known record of the node's membership.
    pub presence: Option<Presence>,
}

/// States that a node is in the cluster, and since which incarnation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Presence {
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The incarnation in which the node joined the cluster. A restart does not change it.
    pub joined: Incarnation,
    /// Its spec in that incarnation.
    pub spec: Arc<NodeSpec>,
}

impl ControlMessage {
    /// Appends the body of the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let extended = postcard::to_extend(self, core::mem::take(out));
        // Serialization into a growing vector cannot fail.
        *out = extended.expect("control messages always serialize");
    }

    /// Decodes the body of a frame.
    ///
    /// # Errors
    /// [`DecodeError::BadControl`] when the body does not decode, or bytes are left over.
    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        crate::types::read_flat(body).map_err(|_| DecodeError::BadControl)
    }

    /// Whether this message is part of the handshake.
    #[must_use]
    pub const fn is_handshake(&self) -> bool {
        matches!(self, Self::Confirm(_) | Self::Accept(_) | Self::ConfirmEither { .. })
    }
}
