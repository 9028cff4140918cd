//! Requests and their answers.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{DecodeError, ProcessAt};
use crate::types::{Failure, Incarnation, ProcessName, RequestId};

/// The longest header of a request: three numbers, a kind, and a name with its length. Senders
/// subtract it from the frame limit to get the longest payload.
pub const MAX_REQUEST_HEADER: usize = 3 * 10 + 1 + 2 + 255;

/// The header before the payload of a request.
///
/// ```text
/// length:u16  postcard(RequestHeader)      then the payload as it is
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct RequestHeader {
    /// The incarnation of the caller's node.
    pub birth: Incarnation,
    /// The caller's identifier of the request.
    pub request: RequestId,
    /// The server that answers.
    pub to: ServerAt,
}

/// The server that answers a request, at the receiver.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ServerAt {
    /// The process with this identifier.
    Process(ProcessAt),
    /// The process that is registered under this name.
    Name(ProcessName),
    /// The function that is registered under this name.
    Function(ProcessName),
}

/// The header before the payload of an answer, encoded as that of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ReplyHeader {
    /// The incarnation of the caller's node.
    pub birth: Incarnation,
    /// The identifier of the request.
    pub request: RequestId,
    /// Why there is no answer. The payload is empty if this is set.
    pub failure: Option<Failure>,
}

/// Appends the length of a header and the header.
pub(super) fn encode_header(header: &impl Serialize, out: &mut Vec<u8>) {
    with_length(out, |out| {
        // Serialization into a growing vector cannot fail.
        *out = postcard::to_extend(header, core::mem::take(out)).expect("headers always serialize");
    });
}

/// Appends the length of a header, and the header that `write` appends.
pub(super) fn with_length(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; 2]);
    write(out);
    // Fits: exit reasons have at most 32 KiB, and names 255 bytes.
    let length = u16::try_from(out.len() - start - 2).unwrap_or(u16::MAX);
    out[start..start + 2].copy_from_slice(&length.to_be_bytes());
}

/// How many bytes [`encode_header`] appends.
pub(super) fn header_len(header: &impl Serialize) -> usize {
    2 + postcard::experimental::serialized_size(header).unwrap_or_else(|_| usize::from(u16::MAX))
}

/// Reads a header from the front of `body`; the rest is the payload.
pub(super) fn decode_header<T: for<'de> Deserialize<'de>>(
    body: &Bytes,
) -> Result<(T, Bytes), DecodeError> {
    match decode_header_and(body)? {
        (header, [], end) => Ok((header, body.slice(end..))),
        (_, _, _) => Err(DecodeError::BadHeader),
    }
}

/// As [`decode_header`], but more bytes may follow the header within its length. They are the
/// second value. The third is where the rest of the body begins.
pub(super) fn decode_header_and<T: for<'de> Deserialize<'de>>(
    body: &[u8],
) -> Result<(T, &[u8], usize), DecodeError> {
    let [high, low] = *body.first_chunk::<2>().ok_or(DecodeError::Truncated)?;
    let end = 2 + usize::from(u16::from_be_bytes([high, low]));
    let header = body.get(2..end).ok_or(DecodeError::Truncated)?;
    let (header, more) = postcard::take_from_bytes(header).map_err(|_| DecodeError::BadHeader)?;
    Ok((header, more, end))
}
