//! Reliable messages, messages of monotonic channels, and their acknowledgments. The sender of a
//! reliable message retransmits it until the receiver acknowledges it.

use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use super::header::Header;
use super::{Bounded, DecodeError, Destination, read_whole};
use crate::types::{Instance, LabelId};

/// The maximum number of dependencies of a causal message.
pub const MAX_DEPENDENCIES: usize = 1_024;
/// The maximum number of ranges in one [`Acknowledgement`].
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
    /// The sequence number, starting at 1, among the reliable messages from this incarnation of the
    /// sender to the receiver.
    pub sequence: u64,
    /// The lowest sequence number that the sender still retransmits. The receiver should not wait
    /// for missing messages below it, because the sender has abandoned them.
    pub floor: u64,
    /// The causal dependencies of the message.
    pub causal: Option<CausalHeader>,
    /// The ordering and deduplication options.
    #[serde(skip)]
    pub terms: Terms,
    /// The receiver at the node; encoded after the other fields, as in an application message.
    #[serde(skip)]
    pub destination: Destination,
}

/// The ordering and deduplication options of a reliable message.
///
/// ```text
/// flags:u8           1 = order, 2 = after, 4 = id; other bits must be zero, and one must be set
/// order:u64          with flag 1
/// after:u64          with flag 2, which needs flag 1
/// id:u128            with flag 4
/// ```
#[doc(alias = "delivery options")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Terms {
    /// The message's position in a FIFO stream, if it is ordered.
    pub order: Option<InOrder>,
    /// An idempotency key from the sender's application. The receiver delivers only one of several
    /// messages with the same key.
    pub id: Option<u128>,
}

/// The position of a message in a FIFO stream.
#[doc(alias = "FIFO")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct InOrder {
    /// Identifies the stream, as a hash of channel and ordering key. The messages of a stream are
    /// delivered in order of their sequence numbers.
    pub order: u64,
    /// The sequence number of the predecessor, which must be delivered first. It is lower than this
    /// message's sequence number. `None` if the message may be delivered at once.
    pub after: Option<u64>,
}

const ORDER: u8 = 1;
const AFTER: u8 = 2;
const ID: u8 = 4;

impl Terms {
    /// The maximum encoded length, in bytes.
    pub(crate) const LONGEST: usize = 1 + 8 + 8 + 16;

    /// Whether no option is set, in which case the encoding is empty.
    #[must_use]
    pub(crate) fn are_none(&self) -> bool {
        *self == Self::default()
    }

    pub(super) const fn encoded_len(&self) -> usize {
        let order = match self.order {
            None => 0,
            Some(InOrder { after: None, .. }) => 8,
            Some(InOrder { after: Some(_), .. }) => 16,
        };

        // One byte of flags precedes the fields, if there are any. The ID has 16 bytes.
        match (order, self.id) {
            (0, None) => 0,
            (order, None) => 1 + order,
            (order, Some(_)) => 1 + order + 16,
        }
    }

    #[inline]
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

    /// Decodes the options of the message with this sequence number from the front of `rest`.
    pub(super) fn decode(rest: &mut impl Buf, sequence: u64) -> Result<Self, DecodeError> {
        let truncated = |_| DecodeError::Truncated;
        let flags = rest.try_get_u8().map_err(truncated)?;
        // The flags must be known and not empty, and `AFTER` requires `ORDER`.
        let bad =
            flags == 0 || flags & !(ORDER | AFTER | ID) != 0 || flags & (ORDER | AFTER) == AFTER;
        if bad {
            return Err(DecodeError::BadHeader);
        }

        let mut number = |flag| (flags & flag != 0).then(|| rest.try_get_u64()).transpose();
        let order = number(ORDER).map_err(truncated)?;
        let after = number(AFTER).map_err(truncated)?;
        let id = (flags & ID != 0).then(|| rest.try_get_u128()).transpose().map_err(truncated)?;
        if after.is_some_and(|after| after == 0 || after >= sequence) {
            return Err(DecodeError::BadHeader);
        }
        Ok(Self { order: order.map(|order| InOrder { order, after }), id })
    }

    /// Clears `after` unless it is a valid predecessor of the sequence number `sequence`.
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
        // `ReliableHeader` and `RelayedFrame` drop an `after` that is not below the message's
        // number.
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
    /// The sequence number, starting at 1, among all messages with this label from this incarnation
    /// of the sender.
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
    /// The sequence number among the sender's messages with the same label.
    pub number: u64,
}

/// A causal dependency on a message that was sent to a third node.
#[doc(alias = "transitive dependency")]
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

/// The header before the payload of a message on a monotonic channel, where newer messages
/// supersede older ones. It is length-prefixed like a [`ReliableHeader`].
#[doc(alias = "monotonic")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct NewestHeader {
    /// Identifies the stream in which only the newest message matters, as a hash of channel,
    /// ordering key and destination.
    #[doc(alias = "stream")]
    pub place: u64,
    /// The sequence number, which increases across all monotonic messages from this incarnation of
    /// the sender to the receiver.
    pub number: u64,
    /// The receiver at the node; encoded after the other fields, as in an application message.
    #[serde(skip)]
    pub destination: Destination,
}

impl Header for NewestHeader {}

/// A cumulative and selective acknowledgment of the messages that a node has delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Acknowledgement {
    /// Cumulative: all messages up to this sequence number were delivered, or abandoned by their
    /// sender.
    pub upto: u64,
    /// Selective: further delivered messages, as ascending inclusive ranges of sequence numbers.
    #[doc(alias = "SACK")]
    pub also: Bounded<(u64, u64), MAX_RANGES>,
    /// For monotonic channels: each stream's [`place`](NewestHeader::place), and the sequence
    /// number of its newest message.
    ///
    /// The `place` `u64::MAX` is a sentinel. Its sequence number is that of a reliable message
    /// whose destination process has exited.
    pub newest: Bounded<(u64, u64), MAX_RANGES>,
}

impl Acknowledgement {
    /// Encodes the acknowledgment as the payload of a relayed frame.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        // Serialization into a growing vector cannot fail.
        postcard::to_allocvec(self).unwrap_or_default().into()
    }

    /// Decodes the output of [`Acknowledgement::encode`]. Returns `None` for malformed bytes.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        read_whole(payload).ok()
    }
}
