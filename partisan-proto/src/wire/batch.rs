//! Batches: consecutive broadcasts of one origin in a single frame.
//!
//! [`Frame`](super::Frame) and [`BroadcastMessage`] are frozen, so a batch is a `BroadcastMessage`
//! for a reserved handler. Its identifier is that of its first message, and its hop count and flags
//! apply to all of them.
//!
//! ```text
//! handler   00 00 00 "batch"
//! key       handler:u64 count:u16                          big-endian; 1 to 512 messages
//! payload   count times: key length:u8, payload length:u16, key, payload; at most 64 KiB
//! ```
//!
//! A node sends batches only to peers that announce [`FEATURE_BROADCAST_BATCHES`], and announces that
//! only if its driver has set [`has_broadcast_batches`](crate::driver::DriverOptions::has_broadcast_batches).

use alloc::vec::Vec;
use core::iter;

use bytes::{BufMut, Bytes};

use super::BroadcastMessage;
use crate::types::{HandlerId, MessageId};

/// The bit of [`Hello::features`](super::Hello::features) for nodes that accept
/// [batches](BroadcastMessage::is_batch) of broadcasts.
pub(crate) const FEATURE_BROADCAST_BATCHES: u64 = 1 << 13;

/// The maximum number of messages in a batch.
pub(crate) const MAX_BATCH_MESSAGES: usize = 512;

/// The maximum length of a batch's payload, which any of its messages may keep alive.
pub(crate) const MAX_BATCH_BYTES: usize = 64 << 10;

const BATCH_HANDLER: HandlerId = HandlerId::from_u64(u64::from_be_bytes(*b"\0\0\0batch"));
const BATCH_KEY_LEN: usize = 8 + 2;
const RECORD_HEADER_LEN: usize = 1 + 2;

/// The position of the next message in a batch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchCursor {
    /// The number of messages that have been read.
    pub(crate) index: usize,
    /// The number of payload bytes that they took.
    pub(crate) offset: usize,
}

/// Collects the keys and payloads of a batch.
#[derive(Debug, Default)]
pub(crate) struct BatchBuilder {
    records: Vec<u8>,
    count: usize,
}

impl BatchBuilder {
    pub(crate) const fn len(&self) -> usize {
        self.count
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.records.len()
    }

    /// Appends a message. The caller has checked that both lengths fit into their fields.
    pub(crate) fn push(&mut self, key: &[u8], payload: &[u8]) {
        let [high, low] = (payload.len() as u16).to_be_bytes();
        self.records.extend_from_slice(&[key.len() as u8, high, low]);
        self.records.extend_from_slice(key);
        self.records.extend_from_slice(payload);
        self.count += 1;
    }

    /// The batch as its origin has it. `own` is [`BroadcastMessage::own`].
    pub(crate) fn finish(
        self,
        first: MessageId,
        handler: HandlerId,
        own: bool,
    ) -> BroadcastMessage {
        let mut key = Vec::with_capacity(BATCH_KEY_LEN);
        key.put_u64(handler.as_u64());
        key.put_u16(self.count as u16);
        BroadcastMessage {
            id: first,
            hops: 0,
            own,
            stored: false,
            handler: BATCH_HANDLER,
            key: key.into(),
            payload: self.records.into(),
        }
    }
}

impl BroadcastMessage {
    /// Whether this is a batch: consecutive messages of one origin in a single frame. Only a driver
    /// that has [enabled batches](crate::driver::DriverOptions::has_broadcast_batches) meets them.
    #[inline]
    #[must_use]
    pub fn is_batch(&self) -> bool {
        self.handler == BATCH_HANDLER
    }

    /// The handler of this message, or of the messages in this batch.
    #[inline]
    #[must_use]
    pub fn target_handler(&self) -> HandlerId {
        contents_of(self.handler, &self.key).0
    }

    /// The number of messages in this batch, at most 512. It is 1 for a single message.
    #[inline]
    #[must_use]
    pub fn message_count(&self) -> usize {
        contents_of(self.handler, &self.key).1
    }

    /// The messages in this batch, which share its memory. A single message yields itself, and so does
    /// a malformed batch.
    pub fn unbatch(&self) -> impl Iterator<Item = Self> {
        let is_batch = self.is_valid_batch();
        let mut cursor = BatchCursor::default();
        let mut itself = (!is_batch).then(|| self.clone());
        iter::from_fn(move || if is_batch { self.read_next(&mut cursor) } else { itself.take() })
    }

    /// Like [`BroadcastMessage::unbatch`], but copies the messages out of a batch. This is for callers
    /// that may keep only a few of them, which would otherwise keep the whole batch alive.
    pub fn unbatch_detached(&self) -> impl Iterator<Item = Self> {
        self.unbatch().map(|message| match self.is_batch() {
            true => Self {
                key: Bytes::copy_from_slice(&message.key),
                payload: Bytes::copy_from_slice(&message.payload),
                ..message
            },
            false => message,
        })
    }

    /// Whether this is a batch whose payload has exactly the announced messages.
    pub(crate) fn is_valid_batch(&self) -> bool {
        let (handler, count) = contents_of(self.handler, &self.key);
        let mut records = &self.payload[..];
        self.is_batch()
            && handler != BATCH_HANDLER
            && !self.stored
            && self.payload.len() <= MAX_BATCH_BYTES
            && self.id.sequence.checked_add(count as u64).is_some()
            && (0..count).all(|_| take_record(&mut records).is_some())
            && records.is_empty()
    }

    /// The key and the payload of each message in a valid batch, from `cursor` on.
    pub(crate) fn records(
        &self,
        cursor: BatchCursor,
    ) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
        let mut records = &self.payload[cursor.offset..];
        iter::from_fn(move || take_record(&mut records))
    }

    /// The cursor `count` messages after `cursor` in a valid batch.
    pub(crate) fn skip(&self, cursor: BatchCursor, count: usize) -> BatchCursor {
        let records = self.records(cursor).take(count);
        let bytes: usize =
            records.map(|(key, payload)| RECORD_HEADER_LEN + key.len() + payload.len()).sum();
        BatchCursor { index: cursor.index + count, offset: cursor.offset + bytes }
    }

    /// Reads the message at `cursor` in a valid batch, and advances the cursor.
    #[inline]
    pub(crate) fn read_next(&self, cursor: &mut BatchCursor) -> Option<Self> {
        let mut rest = self.payload.get(cursor.offset..)?;
        let (key, payload) = take_record(&mut rest)?;
        let sequence = self.id.sequence.checked_add(cursor.index as u64)?;
        *cursor = BatchCursor { index: cursor.index + 1, offset: self.payload.len() - rest.len() };
        Some(Self {
            id: MessageId { sequence, ..self.id },
            handler: self.target_handler(),
            key: if key.is_empty() { Bytes::new() } else { self.payload.slice_ref(key) },
            payload: self.payload.slice_ref(payload),
            ..*self
        })
    }
}

/// The target handler and the message count of a broadcast frame with this handler and key. A batch
/// with a malformed key counts as one message for the reserved handler.
#[inline]
pub(super) fn contents_of(handler: HandlerId, key: &[u8]) -> (HandlerId, usize) {
    if handler == BATCH_HANDLER
        && let Ok([target @ .., high, low]) = <[u8; BATCH_KEY_LEN]>::try_from(key)
        && let count @ 1..=MAX_BATCH_MESSAGES = usize::from(u16::from_be_bytes([high, low]))
    {
        return (HandlerId::from_u64(u64::from_be_bytes(target)), count);
    }
    (handler, 1)
}

/// Takes the key and the payload of one message from the front of `records`.
#[inline]
fn take_record<'a>(records: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (&[key_len, high, low], rest) = records.split_first_chunk::<RECORD_HEADER_LEN>()?;
    let (key, rest) = rest.split_at_checked(key_len.into())?;
    let (payload, rest) = rest.split_at_checked(u16::from_be_bytes([high, low]).into())?;
    *records = rest;
    Some((key, payload))
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::types::{Incarnation, Instance, NodeId};
    use crate::wire::{Frame, encode};

    const HANDLER: HandlerId = HandlerId::from_u64(0xAB);
    const FIRST: MessageId = MessageId {
        origin: Instance { node: NodeId::from_u64(1), incarnation: Incarnation(2) },
        sequence: 3,
    };

    fn batch<T: AsRef<[u8]>>(contents: &[(T, T)]) -> BroadcastMessage {
        let mut builder = BatchBuilder::default();
        contents.iter().for_each(|(key, payload)| builder.push(key.as_ref(), payload.as_ref()));
        builder.finish(FIRST, HANDLER, true)
    }

    #[test]
    fn a_batch_has_these_golden_bytes() {
        let mut bytes = Vec::new();
        encode(&Frame::Broadcast(batch(&[("k", "ab"), ("", "c")]).into()), &mut bytes);

        // By row: prefix, flags and hops; the origin; its incarnation; the sequence number; the
        // batch handler; key length and target handler; the count; the two records.
        let expected: [&[u8]; 9] = [
            b"\0\0\0\x38\x04\x01\0",
            b"\0\0\0\0\0\0\0\x01",
            b"\0\0\0\0\0\0\0\x02",
            b"\0\0\0\0\0\0\0\x03",
            b"\0\0\0batch",
            b"\x0a\0\0\0\0\0\0\0\xab",
            b"\0\x02",
            b"\x01\0\x02kab",
            b"\0\0\x01c",
        ];
        assert_eq!(bytes, expected.concat());
    }

    #[test]
    fn a_malformed_batch_is_not_unpacked() {
        let valid = batch(&[("k", "ab"), ("", "c")]);
        let with_key = |handler: HandlerId, count: u16| BroadcastMessage {
            key: [&handler.as_u64().to_be_bytes()[..], &count.to_be_bytes()].concat().into(),
            ..valid.clone()
        };
        assert_eq!(with_key(HANDLER, 2), valid);

        let malformed = [
            with_key(HANDLER, 0),
            with_key(HANDLER, 1),
            with_key(HANDLER, 3),
            with_key(BATCH_HANDLER, 2),
            batch(&[("", ""); MAX_BATCH_MESSAGES + 1]),
            batch(&vec![(vec![], vec![0; MAX_BATCH_BYTES / 2]); 2]),
            BroadcastMessage { key: valid.key.slice(1..), ..valid.clone() },
            BroadcastMessage { payload: valid.payload.slice(..9), ..valid.clone() },
            BroadcastMessage { stored: true, ..valid.clone() },
            BroadcastMessage { id: MessageId { sequence: u64::MAX, ..FIRST }, ..valid.clone() },
        ];

        for message in malformed {
            assert!(!message.is_valid_batch(), "{message:?}");
            assert_eq!(Vec::from_iter(message.unbatch()), [message]);
        }
    }

    proptest! {
        #[test]
        fn a_batch_yields_its_messages_with_consecutive_sequence_numbers(
            contents in vec((vec(any::<u8>(), 0..4), vec(any::<u8>(), 0..300)), 1..20),
        ) {
            let batch = batch(&contents);
            prop_assert_eq!((batch.target_handler(), batch.message_count()), (HANDLER, contents.len()));
            let expected = contents.into_iter().zip(FIRST.sequence..).map(|((key, payload), sequence)| {
                let id = MessageId { sequence, ..FIRST };
                BroadcastMessage { id, handler: HANDLER, key: key.into(), payload: payload.into(), ..batch }
            });
            prop_assert_eq!(Vec::from_iter(batch.unbatch()), Vec::from_iter(expected));
        }
    }
}
