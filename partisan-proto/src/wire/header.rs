//! Headers that have their length before them: those of calls, and of reliable and monotonic messages.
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

/// The bytes of the length before a header.
const LENGTH: usize = size_of::<u16>();

/// A header. Only that of a reliable message has terms.
pub(super) trait Header: Serialize + DeserializeOwned {
    fn terms(&self) -> Terms {
        Terms::default()
    }

    /// Takes the terms from the front of `rest`.
    fn read_terms(&mut self, _rest: &mut &[u8]) -> Result<(), DecodeError> {
        Err(DecodeError::BadHeader)
    }
}

/// Appends the length of a header and the header.
pub(super) fn encode_header(header: &impl Header, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH]);
    append_flat(out, header);
    header.terms().encode(out);
    // Fits: exit reasons have at most 32 KiB, and names 255 bytes.
    let length = u16::try_from(out.len() - start - LENGTH).unwrap_or(u16::MAX);
    out[start..start + LENGTH].copy_from_slice(&length.to_be_bytes());
}

/// How many bytes [`encode_header`] appends.
pub(super) fn header_len(header: &impl Header) -> usize {
    let fields = postcard::serialize_with_flavor(header, Size::default());
    LENGTH + fields.unwrap_or(0) + header.terms().encoded_len()
}

/// The header at the front of `body`, and where the rest of the body begins.
pub(super) fn decode_header<T: Header>(body: &[u8]) -> Result<(Box<T>, usize), DecodeError> {
    let end = header_end(body).ok_or(DecodeError::Truncated)?;
    let (mut header, mut rest): (Box<T>, _) =
        postcard::take_from_bytes(&body[LENGTH..end]).map_err(|_| DecodeError::BadHeader)?;
    if !rest.is_empty() {
        header.read_terms(&mut rest)?;
    }
    if rest.is_empty() { Ok((header, end)) } else { Err(DecodeError::BadHeader) }
}

/// Where the header at the front of `body` ends. `None` if the body is too short for it.
pub(super) fn header_end(body: &[u8]) -> Option<usize> {
    let end = LENGTH + usize::from(u16::from_be_bytes(*body.first_chunk()?));
    (end <= body.len()).then_some(end)
}
