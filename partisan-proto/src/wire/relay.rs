//! Relayed messages, which other nodes forward because origin and target are not directly
//! connected. This module has their frame header, and the notices that travel back to the origin.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::{AppHeader, DecodeError, Destination, MAX_APP_HEADER, Terms, encode_app_header};
use crate::types::{Incarnation, NodeId};

/// The maximum TTL of a relayed message, in hops, not counting the last hop to the target. Decoders
/// reject higher values.
pub const MAX_RELAY_TTL: u8 = 32;
/// The maximum header length of a relayed message. Senders subtract it from the frame limit to get
/// the payload limit.
pub const MAX_RELAY_HEADER: usize = FIXED_LEN + 8 + 16 + Terms::LONGEST + MAX_APP_HEADER;

/// The size of the fixed part of a header: four `u64`s, then ttl, hops and flags.
const FIXED_LEN: usize = 4 * 8 + 3;
const KEYED: u8 = 1;
const FLOODED: u8 = 2;
const RELIABLE: u8 = 4;
const ACKNOWLEDGEMENT: u8 = 8;
const TERMS: u8 = 16;

/// Identifies a relayed message uniquely within a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct RelayId {
    /// The node that sent the message.
    pub origin: NodeId,
    /// The incarnation of the origin.
    pub incarnation: Incarnation,
    /// The sequence number among the origin's relayed messages, starting at 1.
    pub sequence: u64,
}

/// The header before the payload of a relayed message.
///
/// ```text
/// origin:u64 incarnation:u64 sequence:u64 target:u64
/// ttl:u8 hops:u8                    hops at least 1; ttl + hops at most 33
/// flags:u8                          1 = a key follows, 2 = flooded, 4 = reliable,
///                                   8 = acknowledgement, 16 = terms follow; others must be zero
/// key:u64                           with flag 1
/// sequence:u64 floor:u64            with flag 4, as in a ReliableHeader
/// terms                             with flags 4 and 16, as in a ReliableHeader
/// life:u64                          with flag 8; the payload is then postcard(Acknowledgement)
/// application header                as in an application message, then the payload
/// ```
///
/// The header does not name the channel. Each hop uses the channel of the lane on which the frame
/// arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayHeader {
    /// The identifier of the message.
    pub id: RelayId,
    /// The node that the message is for.
    pub target: NodeId,
    /// How many hops the receiver of this frame may still add before the last hop to the target.
    pub ttl: u8,
    /// How many hops the message has made, including the one to the receiver of this frame.
    pub hops: u8,
    /// Whether copies of the message travel on several routes.
    pub flooded: bool,
    /// The ordering key, which selects the lane on every hop.
    pub key: Option<u64>,
    /// What the frame carries: a message or an acknowledgement.
    #[doc(alias = "kind")]
    pub cargo: RelayedFrame,
    /// The receiver at the target node. An acknowledgement has no receiver and keeps the default.
    pub destination: Destination,
}

/// What a relayed message carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RelayedFrame {
    /// A best-effort message.
    #[default]
    Message,
    /// A reliable message, with the same fields as in a [`ReliableHeader`](super::ReliableHeader).
    Reliable {
        /// The sequence number, starting at 1, among the reliable messages from this incarnation of
        /// the origin to the target.
        sequence: u64,
        /// The lowest sequence number that the origin still retransmits. At most `sequence`.
        floor: u64,
        /// The ordering and deduplication options.
        terms: Terms,
    },
    /// An [`Acknowledgement`](super::Acknowledgement) of messages from one incarnation of the
    /// target.
    Acknowledgement {
        /// The incarnation of the target that sent the acknowledged messages.
        #[doc(alias = "incarnation")]
        life: Incarnation,
    },
}

impl RelayedFrame {
    /// Whether this is an acknowledgement.
    #[must_use]
    pub(crate) const fn acknowledges(self) -> bool {
        matches!(self, Self::Acknowledgement { .. })
    }

    /// Whether this is a reliable message.
    #[doc(alias = "is_reliable")]
    #[must_use]
    pub(crate) const fn must_arrive(self) -> bool {
        matches!(self, Self::Reliable { .. })
    }

    const fn encoded_len(self) -> usize {
        match self {
            Self::Message => 0,
            Self::Reliable { terms, .. } => 16 + terms.encoded_len(),
            Self::Acknowledgement { .. } => 8,
        }
    }

    fn flags(self) -> u8 {
        match self {
            Self::Message => 0,
            Self::Reliable { terms, .. } if terms.are_none() => RELIABLE,
            Self::Reliable { .. } => RELIABLE | TERMS,
            Self::Acknowledgement { .. } => ACKNOWLEDGEMENT,
        }
    }

    fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Message => {}
            Self::Reliable { sequence, floor, terms } => {
                out.put_u64(sequence);
                out.put_u64(floor);
                terms.encode(out);
            }
            Self::Acknowledgement { life } => out.put_u64(life.0),
        }
    }

    fn decode(flags: u8, rest: &mut Bytes) -> Result<Self, DecodeError> {
        let mut number = || rest.try_get_u64().map_err(|_| DecodeError::Truncated);
        match flags & (RELIABLE | ACKNOWLEDGEMENT | TERMS) {
            0 => Ok(Self::Message),
            reliable if reliable & !TERMS == RELIABLE => {
                let sequence = number()?;
                let floor = number()?;
                if floor == 0 || floor > sequence {
                    return Err(DecodeError::BadHeader);
                }
                let has_terms = reliable & TERMS != 0;
                let terms = has_terms.then(|| Terms::decode(rest, sequence)).transpose()?;
                Ok(Self::Reliable { sequence, floor, terms: terms.unwrap_or_default() })
            }
            ACKNOWLEDGEMENT => {
                let life = Incarnation::try_from(number()?);
                Ok(Self::Acknowledgement { life: life.map_err(|_| DecodeError::BadHeader)? })
            }
            _ => Err(DecodeError::BadHeader),
        }
    }
}

impl RelayHeader {
    /// How many bytes the header takes.
    #[must_use]
    pub(crate) fn encoded_len(&self) -> usize {
        let key = if self.key.is_some() { 8 } else { 0 };
        FIXED_LEN + key + self.cargo.encoded_len() + self.destination.header_len()
    }

    fn app(&self) -> AppHeader {
        AppHeader { destination: self.destination.clone() }
    }

    /// Appends the header to `out`. The payload must follow it.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.id.origin.as_u64());
        out.put_u64(self.id.incarnation.0);
        out.put_u64(self.id.sequence);
        out.put_u64(self.target.as_u64());
        out.put_u8(self.ttl);
        out.put_u8(self.hops);
        let keyed = if self.key.is_some() { KEYED } else { 0 };
        out.put_u8(keyed | if self.flooded { FLOODED } else { 0 } | self.cargo.flags());
        if let Some(key) = self.key {
            out.put_u64(key);
        }
        self.cargo.encode(out);
        encode_app_header(&self.app(), out);
    }

    /// Reads a header from the front of `body`; the rest is the payload.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] or [`DecodeError::BadHeader`].
    pub(crate) fn decode(body: &Bytes) -> Result<(Self, Bytes), DecodeError> {
        let mut rest = body.clone();
        if rest.len() < FIXED_LEN {
            return Err(DecodeError::Truncated);
        }

        let origin = NodeId::from_u64(rest.get_u64());
        let incarnation = Incarnation(rest.get_u64());
        let sequence = rest.get_u64();
        let target = NodeId::from_u64(rest.get_u64());
        let ttl = rest.get_u8();
        let hops = rest.get_u8();
        let flags = rest.get_u8();

        let is_invalid = incarnation == Incarnation::NONE
            || incarnation > Incarnation::MAX
            || sequence == 0
            || hops == 0
            || u16::from(ttl) + u16::from(hops) > u16::from(MAX_RELAY_TTL) + 1
            || flags & !(KEYED | FLOODED | RELIABLE | ACKNOWLEDGEMENT | TERMS) != 0;
        if is_invalid {
            return Err(DecodeError::BadHeader);
        }

        let key = match flags & KEYED {
            0 => None,
            _ if rest.len() < 8 => return Err(DecodeError::Truncated),
            _ => Some(rest.get_u64()),
        };
        let cargo = RelayedFrame::decode(flags, &mut rest)?;
        let (AppHeader { destination }, payload) = AppHeader::decode(&rest)?;
        let id = RelayId { origin, incarnation, sequence };
        let flooded = flags & FLOODED != 0;
        Ok((Self { id, target, ttl, hops, flooded, key, cargo, destination }, payload))
    }
}

/// Notices about relayed messages. They travel on the membership channel, hop by hop, towards the
/// origin of the message: see `messaging::relay`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum RelayMessage {
    /// The message was sent along a single route, not flooded, and could not be delivered.
    Failed {
        /// The message and its target.
        notice: Box<RelayNotice>,
        /// The reason.
        reason: RelayFailure,
    },
    /// A flooded message arrived. The sender of this notice is a next hop towards the target.
    Found(Box<RelayNotice>),
    /// The message was sent along a stale route, which the origin must evict. The message may still
    /// arrive, because intermediate nodes have flooded it or the origin retransmits it.
    #[doc(alias = "stale route")]
    Astray(Box<RelayNotice>),
    /// A reliable message exceeds the frame limit of its target, or of a node on its route, so
    /// retransmitting it cannot succeed.
    TooLarge {
        /// The message and its target.
        notice: Box<RelayNotice>,
        /// The sequence number among the reliable messages from the origin to the target
        /// ([`RelayedFrame::Reliable`]).
        sequence: u64,
    },
}

impl RelayMessage {
    /// The relayed message that the notice is about.
    #[must_use]
    pub const fn notice(&self) -> &RelayNotice {
        match self {
            Self::Failed { notice, .. }
            | Self::Found(notice)
            | Self::Astray(notice)
            | Self::TooLarge { notice, .. } => notice,
        }
    }
}

/// Identifies the relayed message that a notice is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct RelayNotice {
    /// The identifier of the message.
    pub id: RelayId,
    /// The node that the message was for.
    pub target: NodeId,
    /// How many more hops the notice may make.
    pub hops: u8,
}

/// Why a relayed message did not arrive, as far as the nodes on its route can tell.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    thiserror::Error,
)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum RelayFailure {
    /// No route: an intermediate node had no neighbor to forward the message to.
    #[doc(alias = "no route")]
    #[error("a node on its route had no neighbor to forward it to")]
    NoWay,
    /// The message's TTL expired.
    #[error("it reached the hop limit; raise relay.ttl or connect the nodes more closely")]
    Expired,
    /// A routing loop: the message reached a node for the second time.
    #[doc(alias = "routing loop")]
    #[error("its route had a loop; the next message takes another route")]
    Circle,
    /// A send queue on the route was full.
    #[error("a send queue on its route was full; send more slowly")]
    Congested,
    /// The message exceeds the frame limit of a connection on the route.
    #[error("it exceeds the frame limit of a node on its route; send a smaller message")]
    TooLarge,
    /// An injected partition blocked the route.
    #[error("an injected partition blocked its route")]
    Partitioned,
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for RelayHeader {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        let incarnation = Incarnation(u.int_in_range(1..=3)?);
        let ttl = u.int_in_range(0..=MAX_RELAY_TTL)?;
        let sequence = if u.ratio(1, 8)? { u64::MAX } else { u.int_in_range(1..=5)? };
        Ok(Self {
            id: RelayId { origin: u.arbitrary()?, incarnation, sequence },
            target: u.arbitrary()?,
            ttl,
            hops: u.int_in_range(1..=MAX_RELAY_TTL + 1 - ttl)?,
            flooded: u.arbitrary()?,
            key: u.arbitrary()?,
            cargo: u.arbitrary()?,
            destination: u.arbitrary()?,
        })
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for RelayedFrame {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        Ok(match u.int_in_range(0..=3)? {
            0 | 1 => Self::Message,
            2 => {
                let sequence = if u.ratio(1, 8)? { u64::MAX } else { u.int_in_range(1..=5)? };
                let floor = u.int_in_range(1..=sequence.min(5))?;
                let terms: Terms = u.arbitrary()?;
                Self::Reliable { sequence, floor, terms: terms.of(sequence) }
            }
            _ => Self::Acknowledgement { life: Incarnation(u.int_in_range(1..=3)?) },
        })
    }
}
