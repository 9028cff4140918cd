//! Broadcast frames: a hand-written header, followed by the raw payload.

use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};

use super::DecodeError;
use super::batch::contents_of;
use crate::types::{HandlerId, Incarnation, Instance, MessageId, NodeId};

/// The maximum length of a broadcast message's key, in bytes.
pub const MAX_KEY: usize = 255;
/// The maximum header length. Senders subtract it from the frame limit to get the payload limit.
pub const MAX_BROADCAST_HEADER: usize = FIXED_LEN + MAX_KEY;

/// The size of the header without the key.
const FIXED_LEN: usize = 1 + 1 + 8 + 8 + 8 + 8 + 1;
const OWN: u8 = 1;
const STORED: u8 = 2;

/// A broadcast message, as one node sends it to the next.
///
/// ```text
/// flags:u8                1 = origin's own tree, 2 = application store; other bits must be zero
/// hops:u8                 including this hop; 255 means 255 or more
/// origin:u64 incarnation:u64 sequence:u64     big-endian
/// handler:u64
/// key:(u8 length, bytes)
/// payload
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct BroadcastMessage {
    /// The identifier of the message.
    pub id: MessageId,
    /// How many hops the message has made when it arrives; 0 at its origin. 255 means 255 or more.
    pub hops: u8,
    /// Whether the message travels along its origin's per-sender tree instead of the shared tree.
    pub own: bool,
    /// Whether the application keeps the handler's messages in a store of its own.
    pub stored: bool,
    /// The handler that the message is for.
    /// A batch has a reserved one: see [`BroadcastMessage::target_handler`].
    pub handler: HandlerId,
    /// The handler's key for the message; at most [`MAX_KEY`] bytes.
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_key))]
    pub key: Bytes,
    /// The payload of the application.
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_payload))]
    pub payload: Bytes,
}

impl BroadcastMessage {
    /// How many bytes the header takes.
    #[must_use]
    pub fn header_len(&self) -> usize {
        FIXED_LEN + self.key.len()
    }

    /// How many bytes the frame takes without the four bytes of its length field.
    #[must_use]
    pub fn frame_len(&self) -> usize {
        1 + self.header_len() + self.payload.len()
    }

    pub(super) fn decode(mut body: Bytes) -> Result<Self, DecodeError> {
        if body.len() < FIXED_LEN {
            return Err(DecodeError::Truncated);
        }

        let flags = body.get_u8();
        let hops = body.get_u8();
        let node = NodeId::from_u64(body.get_u64());
        let incarnation = Incarnation::try_from(body.get_u64());
        let incarnation = incarnation.map_err(|_| DecodeError::BadHeader)?;
        let sequence = body.get_u64();
        let handler = HandlerId::from_u64(body.get_u64());
        let key_length = usize::from(body.get_u8());

        if flags & !(OWN | STORED) != 0 {
            return Err(DecodeError::BadHeader);
        }
        if body.len() < key_length {
            return Err(DecodeError::Truncated);
        }

        let key = body.split_to(key_length);
        Ok(Self {
            id: MessageId { origin: Instance { node, incarnation }, sequence },
            hops,
            own: flags & OWN != 0,
            stored: flags & STORED != 0,
            handler,
            key,
            payload: body,
        })
    }

    /// Appends the header to `out`. The payload must follow it.
    pub(super) fn encode_header(&self, out: &mut Vec<u8>) {
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        out.put_u8(flag(self.own, OWN) | flag(self.stored, STORED));
        out.put_u8(self.hops);
        out.put_u64(self.id.origin.node.as_u64());
        out.put_u64(self.id.origin.incarnation.0);
        out.put_u64(self.id.sequence);
        out.put_u64(self.handler.as_u64());
        // The node has checked the key's length before it made the message.
        let key = &self.key[..self.key.len().min(MAX_KEY)];
        out.put_u8(key.len() as u8);
        out.put_slice(key);
    }
}

/// Reads the target handler and the message count from a frame's body, if the body is long enough.
#[inline]
pub(super) fn peek_contents(body: &[u8]) -> Option<(HandlerId, usize)> {
    // The handler ID is the last fixed field before the one-byte key length.
    let ([fields @ .., key_len], rest) = body.split_first_chunk::<FIXED_LEN>()?;
    let handler = HandlerId::from_u64(u64::from_be_bytes(*fields.last_chunk()?));
    Some(contents_of(handler, rest.get(..usize::from(*key_len)).unwrap_or_default()))
}

#[cfg(feature = "arbitrary")]
fn arbitrary_key(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Bytes> {
    let mut key: Vec<u8> = u.arbitrary()?;
    key.truncate(MAX_KEY);
    Ok(key.into())
}

#[cfg(feature = "arbitrary")]
fn arbitrary_payload(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Bytes> {
    let payload: Vec<u8> = u.arbitrary()?;
    Ok(payload.into())
}
