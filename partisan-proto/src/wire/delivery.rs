//! Reliable messages, messages of monotonic channels, and their acknowledgements. The sender of a
//! reliable message repeats it until the receiver acknowledges it.

use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use super::header::Header;
use super::{Bounded, DecodeError, Destination, read_whole};
use crate::types::{Instance, LabelId};

/// The most dependencies that a causal message may carry.
pub const MAX_DEPENDENCIES: usize = 1_024;
/// The most ranges in one [`Acknowledgement`].
pub const MAX_RANGES: usize = 256;

/// The header before the payload of a reliable message.
///
/// ```text
/// length:u16 postcard(ReliableHeader)    as in a request; the length includes the terms, if any
/// terms                                  see Terms
/// application header                     as in an application message, then the payload
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReliableHeader {
    /// The message's number among the reliable messages from this incarnation of the sender to the
    /// receiver, from 1.
    pub sequence: u64,
    /// The lowest number for which the sender still waits for an acknowledgement. The sender has
    /// given up missing messages with lower numbers.
    pub floor: u64,
    /// The causal dependencies of the message.
    pub causal: Option<CausalHeader>,
    /// Other constraints on its delivery.
    #[serde(skip)]
    pub terms: Terms,
    /// The receiver at the node; encoded after the other fields, as in an application message.
    #[serde(skip)]
    pub destination: Destination,
}

/// Further constraints on the delivery of a reliable message.
///
/// ```text
/// flags:u8           1 = order, 2 = after, 4 = id; other bits must be zero, and one must be set
/// order:u64          with flag 1
/// after:u64          with flag 2, which needs flag 1
/// id:u128            with flag 4
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Terms {
    /// The message's place in an order.
    pub order: Option<InOrder>,
    /// The identifier that the sender's application gave the message. The receiver delivers only
    /// one of several messages with the same identifier.
    pub id: Option<u128>,
}

/// The place of a message among ordered messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct InOrder {
    /// The order: a hash of channel and key. Messages of one order are delivered by ascending
    /// number.
    pub order: u64,
    /// The number of the message that must be delivered before this one. It is lower than this
    /// message's own number. `None` if the message may be delivered at once.
    pub after: Option<u64>,
}

const ORDER: u8 = 1;
const AFTER: u8 = 2;
const ID: u8 = 4;

impl Terms {
    /// The most bytes that the terms take.
    pub const LONGEST: usize = 1 + 8 + 8 + 16;

    /// Whether there are no terms. They take no bytes then.
    #[must_use]
    pub fn are_none(&self) -> bool {
        *self == Self::default()
    }

    pub(super) const fn encoded_len(&self) -> usize {
        let order = match self.order {
            None => 0,
            Some(InOrder { after: None, .. }) => 8,
            Some(InOrder { after: Some(_), .. }) => 16,
        };
        match (order, self.id) {
            (0, None) => 0,
            (order, None) => 1 + order,
            (order, Some(_)) => 1 + order + 16,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        if self.are_none() {
            return;
        }
        let after = self.order.and_then(|order| order.after);
        let flag = |is_some: bool, flag: u8| if is_some { flag } else { 0 };
        let order = flag(self.order.is_some(), ORDER) | flag(after.is_some(), AFTER);
        out.push(order | flag(self.id.is_some(), ID));
        self.order.into_iter().for_each(|order| out.extend_from_slice(&order.order.to_be_bytes()));
        after.into_iter().for_each(|after| out.extend_from_slice(&after.to_be_bytes()));
        self.id.into_iter().for_each(|id| out.extend_from_slice(&id.to_be_bytes()));
    }

    /// Reads the terms of message `sequence` from the front of `rest`.
    pub(super) fn decode(rest: &mut impl Buf, sequence: u64) -> Result<Self, DecodeError> {
        let short = |_| DecodeError::Truncated;
        let flags = rest.try_get_u8().map_err(short)?;
        let bad =
            flags == 0 || flags & !(ORDER | AFTER | ID) != 0 || flags & (ORDER | AFTER) == AFTER;
        if bad {
            return Err(DecodeError::BadHeader);
        }
        let mut number = |flag| (flags & flag != 0).then(|| rest.try_get_u64()).transpose();
        let order = number(ORDER).map_err(short)?;
        let after = number(AFTER).map_err(short)?;
        let id = (flags & ID != 0).then(|| rest.try_get_u128()).transpose().map_err(short)?;
        if after.is_some_and(|after| after == 0 || after >= sequence) {
            return Err(DecodeError::BadHeader);
        }
        Ok(Self { order: order.map(|order| InOrder { order, after }), id })
    }

    /// Drops an `after` that is not valid for message `sequence`.
    #[cfg(any(test, feature = "arbitrary"))]
    pub(super) fn of(self, sequence: u64) -> Self {
        let below = |after: &u64| *after > 0 && *after < sequence;
        let order = self
            .order
            .map(|InOrder { order, after }| InOrder { order, after: after.filter(below) });
        Self { order, ..self }
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for Terms {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        // `ReliableHeader` and `RelayedFrame` drop an `after` that is not below the message's number.
        let order = InOrder { order: u.int_in_range(0..=2)?, after: u.arbitrary()? };
        let order = if u.arbitrary()? { Some(order) } else { None };
        let id = if u.arbitrary()? { Some(u.int_in_range(0..=3)?) } else { None };
        Ok(Self { order, id })
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for ReliableHeader {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        let (sequence, floor, causal) = u.arbitrary()?;
        let (terms, destination): (Terms, _) = u.arbitrary()?;
        Ok(Self { sequence, floor, causal, terms: terms.of(sequence), destination })
    }
}

impl Header for ReliableHeader {
    fn terms(&self) -> Terms {
        self.terms
    }

    fn read_terms(&mut self, rest: &mut &[u8]) -> Result<(), DecodeError> {
        self.terms = Terms::decode(rest, self.sequence)?;
        Ok(())
    }
}

/// The causal dependencies of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct CausalHeader {
    /// The label of the message. Only messages with the same label depend on each other.
    pub label: LabelId,
    /// The message's number among all messages with this label from this incarnation of the sender,
    /// from 1.
    pub number: u64,
    /// The messages that the receiver must have delivered before this one.
    pub after: Bounded<Dependency, MAX_DEPENDENCIES>,
    /// Earlier messages to other nodes. Those nodes must deliver them before any later message that
    /// depends on this one.
    pub elsewhere: Bounded<Elsewhere, MAX_DEPENDENCIES>,
}

/// A causal message that must be delivered before another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Dependency {
    /// The sender of the message.
    pub origin: Instance,
    /// The message's number among the sender's messages with the label.
    pub number: u64,
}

/// A causal message to another node than the receiver of the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Elsewhere {
    /// The node that the message was sent to.
    pub to: Instance,
    /// The message.
    pub message: Dependency,
    /// How long ago the message was sent, in milliseconds.
    pub age: u32,
}

/// The header before the payload of a message of a monotonic channel, encoded as that of a reliable
/// message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct NewestHeader {
    /// Identifies the group of messages of which only the newest matters: a hash of channel, key
    /// and destination.
    pub place: u64,
    /// The message's number. It is greater than that of every earlier message from this incarnation
    /// of the sender to the receiver on monotonic channels.
    pub number: u64,
    /// The receiver at the node; encoded after the other fields, as in an application message.
    #[serde(skip)]
    pub destination: Destination,
}

impl Header for NewestHeader {}

/// States which messages of the receiver the sender has delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Acknowledgement {
    /// All messages up to this number were delivered, or given up by their sender.
    pub upto: u64,
    /// Ranges of further messages that were delivered, each with its first and last number,
    /// ascending.
    pub also: Bounded<(u64, u64), MAX_RANGES>,
    /// For monotonic channels: the `place` of each group and the number of its newest message.
    ///
    /// The place `u64::MAX` is no group. It stands before the number of a reliable message whose
    /// process has ended. Nodes before 0.1.2 ignore it, as they do every place that they do not know.
    pub newest: Bounded<(u64, u64), MAX_RANGES>,
}

impl Acknowledgement {
    /// Encodes the acknowledgement as the payload of a relayed frame.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        // Serialization into a growing vector cannot fail.
        postcard::to_allocvec(self).unwrap_or_default().into()
    }

    /// Reads what [`Acknowledgement::encode`] wrote; `None` for any other bytes.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        read_whole(payload).ok()
    }
}
