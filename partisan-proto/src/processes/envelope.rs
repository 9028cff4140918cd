//! The encoding that distinguishes casts, calls and system requests from other payloads.
//!
//! ```text
//! message = FF 'g' 'c' 01 6B D2 F0 9E  cast
//!           FF 'g' 'c' 02              a timer that the behaviour set for itself
//!           FF 'g' 'c' 03              the same, to drain its held inputs
//!           anything else is an info
//! request = 00  call  |  01  system request
//! ```
//!
//! A message can travel in many ways: in its own frame, relayed, acknowledged, broadcast, or
//! through a timer. A tag outside the payload would need a field in each of them, so the tag of a
//! cast is a prefix of the payload. Another payload begins with it by chance only once in 2^64, and
//! even then the whole rest must decode as a cast.

use bytes::Bytes;
use serde::Serialize;

use crate::interface::marked::{CALL, CAST};
use crate::types::serialized::copy;
use crate::types::{TypeOwner, write_behind, write_payload};

/// The payload of a timer that a behavior sets for itself. Without this tag, a timer that is stale
/// when it fires would look like an application timer.
const TIMER: &[u8] = &[0xFF, b'g', b'c', 2];
/// The payload of the timer after which a behavior drains more of its held inputs.
pub(super) const DRAIN_TIMER: &[u8] = &[0xFF, b'g', b'c', 3];
const SYSTEM: u8 = 1;
/// The number of variants of `SystemRequest`.
const SYSTEM_VARIANTS: u8 = 9;
/// The index of `SystemRequest::Resume`.
const RESUME: u8 = 3;

/// The kind of a request, with its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind<'a> {
    Call(&'a [u8]),
    System(&'a [u8]),
    /// A request that no function of this module wrote.
    Unknown,
}

pub(super) fn cast(
    message: &impl Serialize,
    owner: TypeOwner,
    store: fn(&[u8]) -> Bytes,
) -> Result<Bytes, postcard::Error> {
    write_payload(&CAST, message, owner, store)
}

/// Returns the content of a cast, if the payload is one.
pub(crate) fn as_cast(payload: &[u8]) -> Option<&[u8]> {
    payload.strip_prefix(&CAST)
}

pub(super) const fn timer() -> Bytes {
    Bytes::from_static(TIMER)
}

pub(super) fn is_timer(payload: &[u8]) -> bool {
    payload == TIMER
}

#[inline]
pub(super) fn call(request: &impl Serialize, owner: TypeOwner) -> Result<Bytes, postcard::Error> {
    write_payload(&[CALL], request, owner, copy)
}

#[inline]
pub(super) fn reply(reply: &impl Serialize, owner: TypeOwner) -> Result<Bytes, postcard::Error> {
    write_payload(&[], reply, owner, copy)
}

pub(super) fn system(request: &impl Serialize) -> Result<Bytes, postcard::Error> {
    write_behind(&[SYSTEM], request)
}

/// Whether a request begins like a system request. The tag alone would also match many requests to
/// plain processes, such as every string of one byte.
pub(super) const fn is_system(payload: &[u8]) -> bool {
    matches!(payload, [SYSTEM, 0..SYSTEM_VARIANTS, ..])
}

/// Whether a request is `SystemRequest::Resume`.
pub(super) const fn is_resume(payload: &[u8]) -> bool {
    matches!(payload, [SYSTEM, RESUME])
}

pub(super) const fn request_kind(payload: &[u8]) -> RequestKind<'_> {
    match payload {
        [CALL, rest @ ..] => RequestKind::Call(rest),
        [SYSTEM, rest @ ..] => RequestKind::System(rest),
        _ => RequestKind::Unknown,
    }
}

pub(super) use crate::types::{read_whole as read, write_whole as write};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn casts_calls_and_system_requests_are_recognized() {
        let cast = cast(&7_u8, TypeOwner::Library, Bytes::copy_from_slice).unwrap();
        assert_eq!(&cast[..], [0xFF, b'g', b'c', 1, 0x6B, 0xD2, 0xF0, 0x9E, 7]);
        assert_eq!(as_cast(&cast), Some(&[7][..]));
        assert_eq!(as_cast(b"gc"), None);
        assert_eq!(as_cast(&cast[..7]), None);
        assert_eq!(as_cast(b"\xFFgc\x01\x07"), None, "a part of the mark is not enough");

        assert_eq!(
            request_kind(&call(&7_u8, TypeOwner::Library).unwrap()),
            RequestKind::Call(&[7])
        );
        assert_eq!(request_kind(&system(&7_u8).unwrap()), RequestKind::System(&[7]));
        assert_eq!(request_kind(b""), RequestKind::Unknown);
        assert_eq!(request_kind(b"\x02"), RequestKind::Unknown);
    }

    #[test]
    fn trailing_bytes_are_an_error() {
        assert_eq!(read::<u8>(&[7]), Ok(7));
        assert!(read::<u8>(&[7, 0]).is_err());
        assert!(read::<u8>(&[]).is_err());
    }
}
