//! Length-prefixed headers, used by calls and by reliable and monotonic messages.
//!
//! ```text
//! length:u16  postcard(header)  terms
//! ```

use alloc::vec::Vec;

use postcard::ser_flavors::Size;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{DecodeError, Terms};
use crate::types::append_flat;

/// The size of the length prefix, in bytes.
const LENGTH_PREFIX: usize = size_of::<u16>();

/// A length-prefixed header. Only the header of a reliable message has [`Terms`].
///
/// The fields are encoded with postcard. The headers of calls produce the same bytes by hand,
/// because serde would take a seventh of a remote call's instructions for them.
pub(super) trait Header: Serialize + DeserializeOwned {
    fn put_fields(&self, out: &mut Vec<u8>) {
        append_flat(out, self);
    }

    /// How many bytes [`Header::put_fields`] appends.
    fn fields_len(&self) -> usize {
        postcard_len(self)
    }

    /// Decodes the usual forms of a whole header. Postcard decides about all others.
    fn try_read_fast(_fields: &[u8]) -> Option<Self> {
        None
    }

    fn terms(&self) -> Terms {
        Terms::default()
    }

    /// Decodes the [`Terms`] from the front of `rest`. By default, such trailing bytes are an
    /// error.
    fn read_terms(&mut self, _rest: &mut &[u8]) -> Result<(), DecodeError> {
        Err(DecodeError::BadHeader)
    }
}

/// Appends the length of a header and the header.
#[inline]
pub(super) fn encode_header(header: &impl Header, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_PREFIX]);
    header.put_fields(out);
    header.terms().encode(out);
    // The length fits, because exit reasons have at most 32 KiB, and names 255 bytes.
    let length = u16::try_from(out.len() - start - LENGTH_PREFIX).unwrap_or(u16::MAX);
    out[start..start + LENGTH_PREFIX].copy_from_slice(&length.to_be_bytes());
}

/// How many bytes [`encode_header`] appends.
#[inline]
pub(super) fn header_len(header: &impl Header) -> usize {
    LENGTH_PREFIX + header.fields_len() + header.terms().encoded_len()
}

pub(super) fn postcard_len(value: &impl Serialize) -> usize {
    postcard::serialize_with_flavor(value, Size::default()).unwrap_or(0)
}

/// Decodes the header at the front of `body`. Also returns the offset at which it ends.
#[inline]
pub(super) fn decode_header<T: Header>(body: &[u8]) -> Result<(T, usize), DecodeError> {
    let end = header_end(body).ok_or(DecodeError::Truncated)?;
    let fields = &body[LENGTH_PREFIX..end];
    Ok((T::try_read_fast(fields).map_or_else(|| decode_fields(fields), Ok)?, end))
}

fn decode_fields<T: Header>(fields: &[u8]) -> Result<T, DecodeError> {
    let (mut header, mut rest): (T, _) =
        postcard::take_from_bytes(fields).map_err(|_| DecodeError::BadHeader)?;
    if !rest.is_empty() {
        header.read_terms(&mut rest)?;
    }
    if rest.is_empty() { Ok(header) } else { Err(DecodeError::BadHeader) }
}

/// Where the header at the front of `body` ends. `None` if the body is too short for it.
#[inline]
pub(super) fn header_end(body: &[u8]) -> Option<usize> {
    let end = LENGTH_PREFIX + usize::from(u16::from_be_bytes(*body.first_chunk()?));
    (end <= body.len()).then_some(end)
}
