//! Relayed messages, which travel over other nodes because sender and target are not connected: the
//! header of the frame that carries one, and the notices about it that go back to its origin.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::{AppHeader, DecodeError, Destination, MAX_APP_HEADER, Terms, encode_app_header};
use crate::types::{Incarnation, NodeId};

/// The most hops that a relayed message may make before the last hop to its target. Decoders refuse
/// more.
pub const MAX_RELAY_TTL: u8 = 32;
/// The longest header of a relayed message. Senders subtract it from the frame limit to get the
/// longest payload.
pub const MAX_RELAY_HEADER: usize = FIXED + 8 + 16 + Terms::LONGEST + MAX_APP_HEADER;

/// The fixed part of every header: four numbers, then ttl, hops and flags.
const FIXED: usize = 4 * 8 + 3;
const KEYED: u8 = 1;
const FLOODED: u8 = 2;
const RELIABLE: u8 = 4;
const ACKNOWLEDGEMENT: u8 = 8;
const TERMS: u8 = 16;

/// Identifies a relayed message; never used twice in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct RelayId {
    /// The node that sent the message.
    pub origin: NodeId,
    /// The incarnation of the origin.
    pub incarnation: Incarnation,
    /// The message's number among the origin's relayed messages, from 1.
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
    /// The key of the message. It selects the lane on every hop.
    pub key: Option<u64>,
    /// What the frame carries: a message or an acknowledgement.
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
    /// A reliable message. Its numbers are those of a [`ReliableHeader`](super::ReliableHeader).
    Reliable {
        /// The message's number among the reliable messages from this incarnation of the origin to
        /// the target, from 1.
        sequence: u64,
        /// The lowest number for which the origin still waits for an acknowledgement, at most
        /// `sequence`.
        floor: u64,
        /// Further constraints on the delivery.
        terms: Terms,
    },
    /// An [`Acknowledgement`](super::Acknowledgement) of messages from one incarnation of the
    /// target.
    Acknowledgement {
        /// The incarnation of the target that sent the acknowledged messages.
        life: Incarnation,
    },
}

impl RelayedFrame {
    /// Whether this is an acknowledgement.
    #[must_use]
    pub const fn acknowledges(self) -> bool {
        matches!(self, Self::Acknowledgement { .. })
    }

    /// Whether this is a reliable message.
    #[must_use]
    pub const fn must_arrive(self) -> bool {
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
                let on_terms = reliable & TERMS != 0;
                let terms = on_terms.then(|| Terms::decode(rest, sequence)).transpose()?;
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
    pub fn encoded_len(&self) -> usize {
        let key = if self.key.is_some() { 8 } else { 0 };
        FIXED + key + self.cargo.encoded_len() + self.destination.header_len()
    }

    fn app(&self) -> AppHeader {
        AppHeader { destination: self.destination.clone() }
    }

    /// Appends the header to `out`. The payload must follow it.
    pub fn encode(&self, out: &mut Vec<u8>) {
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
    pub fn decode(body: &Bytes) -> Result<(Self, Bytes), DecodeError> {
        let mut rest = body.clone();
        if rest.len() < FIXED {
            return Err(DecodeError::Truncated);
        }
        let origin = NodeId::from_u64(rest.get_u64());
        let incarnation = Incarnation(rest.get_u64());
        let sequence = rest.get_u64();
        let target = NodeId::from_u64(rest.get_u64());
        let ttl = rest.get_u8();
        let hops = rest.get_u8();
        let flags = rest.get_u8();
        let impossible = incarnation == Incarnation::NONE
            || incarnation > Incarnation::MAX
            || sequence == 0
            || hops == 0
            || u16::from(ttl) + u16::from(hops) > u16::from(MAX_RELAY_TTL) + 1
            || flags & !(KEYED | FLOODED | RELIABLE | ACKNOWLEDGEMENT | TERMS) != 0;
        if impossible {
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
    /// The message took a single route and could not be delivered on it.
    Failed {
        /// The message and its target.
        notice: Box<RelayNotice>,
        /// The reason.
        reason: RelayFailure,
    },
    /// A flooded message arrived. The sender of this notice is a next hop towards the target.
    Found(Box<RelayNotice>),
    /// The message took a single route, and the route was wrong. The origin must forget the route.
    /// The message may still arrive: nodes on the way have flooded copies of it, or its origin
    /// sends it again.
    Astray(Box<RelayNotice>),
    /// A reliable message is longer than its target accepts, or a node on its single route. Sending
    /// it again is of no use.
    TooLarge {
        /// The message and its target.
        notice: Box<RelayNotice>,
        /// The message's number among the reliable messages from the origin to the target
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

/// Why a relayed message did not arrive, as far as the nodes on its way can tell.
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
    /// A node on the way had no neighbor to pass the message on to.
    #[error("a node on the way had no neighbor to pass it on to")]
    NoWay,
    /// The message had made as many hops as it may.
    #[error("it reached the hop limit; raise relay.ttl or connect the nodes more closely")]
    Expired,
    /// The message came to a node for the second time.
    #[error("its route was a circle; the next message takes another route")]
    Circle,
    /// A queue on the way was full.
    #[error("a queue on the way was full; send more slowly")]
    Congested,
    /// A connection on the way does not accept a frame of this length.
    #[error("it is longer than a node on the way accepts")]
    TooLarge,
    /// An injected partition blocked the way.
    #[error("an injected partition blocked its way")]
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
