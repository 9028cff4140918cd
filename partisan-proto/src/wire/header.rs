//! Length-prefixed headers, used by calls and by reliable and monotonic messages.
//!
//! ```text
//! length:u16  postcard(header)  terms
//! ```

use alloc::boxed::Box;
use alloc::vec::Vec;

use postcard::ser_flavors::Size;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{DecodeError, Terms};
use crate::types::append_flat;

/// The size of the length prefix, in bytes.
const LENGTH_PREFIX: usize = size_of::<u16>();

/// A length-prefixed header. Only the header of a reliable message has [`Terms`].
pub(super) trait Header: Serialize + DeserializeOwned {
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
pub(super) fn encode_header(header: &impl Header, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_PREFIX]);
    append_flat(out, header);
    header.terms().encode(out);
    // The length fits, because exit reasons have at most 32 KiB, and names 255 bytes.
    let length = u16::try_from(out.len() - start - LENGTH_PREFIX).unwrap_or(u16::MAX);
    out[start..start + LENGTH_PREFIX].copy_from_slice(&length.to_be_bytes());
}

/// How many bytes [`encode_header`] appends.
pub(super) fn header_len(header: &impl Header) -> usize {
    let fields = postcard::serialize_with_flavor(header, Size::default());
    LENGTH_PREFIX + fields.unwrap_or(0) + header.terms().encoded_len()
}

/// Decodes the header at the front of `body`. Also returns the offset at which it ends.
pub(super) fn decode_header<T: Header>(body: &[u8]) -> Result<(Box<T>, usize), DecodeError> {
    let end = header_end(body).ok_or(DecodeError::Truncated)?;
    let (mut header, mut rest): (Box<T>, _) =
        postcard::take_from_bytes(&body[LENGTH_PREFIX..end]).map_err(|_| DecodeError::BadHeader)?;
    if !rest.is_empty() {
        header.read_terms(&mut rest)?;
    }
    if rest.is_empty() { Ok((header, end)) } else { Err(DecodeError::BadHeader) }
}

/// Where the header at the front of `body` ends. `None` if the body is too short for it.
pub(super) fn header_end(body: &[u8]) -> Option<usize> {
    let end = LENGTH_PREFIX + usize::from(u16::from_be_bytes(*body.first_chunk()?));
    (end <= body.len()).then_some(end)
}
