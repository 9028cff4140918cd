//! Magic prefixes that distinguish library messages from application messages in a shared mailbox.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::{append_flat, read_flat};

/// The first bytes of a cast. No UTF-8 text begins with them.
pub(crate) const CAST: [u8; 8] = [0xFF, b'g', b'c', 1, 0x6B, 0xD2, 0xF0, 0x9E];
/// The first byte of a call to any behavior.
pub(crate) const CALL: u8 = 0;
/// The first bytes of a request that opens a stream. No call to a server begins with them.
pub(crate) const STREAM_OPENING: &[u8] = &[0xFF, b's', b't', 1];

/// The magic prefix of one kind of library message. No UTF-8 text begins with it, and another
/// payload does so by chance only once in 2^64.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark([u8; 8]);

impl Mark {
    pub(crate) const fn new([first, second]: [u8; 2]) -> Self {
        Self([0xFF, first, second, 1, 0x9D, 0xC4, 0xE7, 0xB1])
    }

    /// Whether a payload begins with any mark.
    pub(crate) fn is_on(payload: &[u8]) -> bool {
        matches!(*payload, [_, first, second, ..] if payload.starts_with(&Self::new([first, second]).0))
    }

    /// Whether a payload begins with this mark.
    #[inline]
    pub(crate) fn is_prefix_of(self, payload: &[u8]) -> bool {
        payload.starts_with(&self.0)
    }

    /// Encodes a library message behind this prefix. Library types never fail to serialize.
    pub(crate) fn write(self, message: &impl Serialize) -> Bytes {
        self.append(Vec::new(), message).into()
    }

    /// Like [`Mark::write`], at the end of a buffer.
    pub(crate) fn append(self, mut buffer: Vec<u8>, message: &impl Serialize) -> Vec<u8> {
        buffer.extend_from_slice(&self.0);
        append_flat(&mut buffer, message);
        buffer
    }

    /// Decodes a message. `None` if the payload is of another kind.
    pub(crate) fn read<'a, T: Deserialize<'a>>(self, payload: &'a [u8]) -> Option<T> {
        read_flat(payload.strip_prefix(&self.0)?).ok()
    }

    /// Decodes the beginning of a message, and returns the rest too.
    pub(crate) fn split<'a, T: Deserialize<'a>>(self, payload: &'a [u8]) -> Option<(T, &'a [u8])> {
        postcard::take_from_bytes(payload.strip_prefix(&self.0)?).ok()
    }
}
