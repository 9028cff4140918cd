//! The header of application messages. Its hand-written encoding takes only a few bytes.

use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};

use super::varint::read_varint;
use super::{DecodeError, ProcessAt};
use crate::types::{Incarnation, Serial};

/// The maximum header length. Senders subtract it from the frame limit to get the payload limit.
pub const MAX_APP_HEADER: usize = 2 + 255;

/// The receiver of an application message at the target node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Destination {
    /// The node's own inbox.
    #[default]
    Inbox,
    /// The receiver that is registered at the node under this name. Create it with
    /// [`Destination::name`].
    Name(DestinationName),
    /// A specific process on the node. The node drops the message if the process has exited.
    Process(ProcessAt),
}

/// The name in a [`Destination`]: 1 to 255 bytes of UTF-8. It shares the memory of the frame in
/// which it arrived.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DestinationName(Bytes);

impl DestinationName {
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn checked(bytes: Bytes) -> Option<Self> {
        let fits = (1..=255).contains(&bytes.len()) && core::str::from_utf8(&bytes).is_ok();
        fits.then_some(Self(bytes))
    }
}

impl Destination {
    /// Decodes a destination from the front of `body`, and advances past it.
    #[inline]
    pub(super) fn take(body: &mut Bytes) -> Result<Self, DecodeError> {
        let truncated = |_| DecodeError::Truncated;
        match body.try_get_u8().map_err(truncated)? {
            INBOX => Ok(Self::Inbox),
            NAMED => {
                let length = usize::from(body.try_get_u8().map_err(truncated)?);
                if body.len() < length {
                    return Err(DecodeError::Truncated);
                }
                let name = DestinationName::checked(body.split_to(length));
                name.map(Self::Name).ok_or(DecodeError::BadHeader)
            }
            PROCESS => {
                let birth = Incarnation::try_from(read_varint(body)?);
                let birth = birth.map_err(|_| DecodeError::BadHeader)?;
                Ok(Self::Process(ProcessAt { birth, serial: Serial(read_varint(body)?) }))
            }
            _ => Err(DecodeError::BadHeader),
        }
    }

    /// A destination with this name; `None` when the name is empty or longer than 255 bytes.
    #[must_use]
    pub fn name(name: &str) -> Option<Self> {
        let fits = (1..=255).contains(&name.len());
        fits.then(|| Self::Name(DestinationName(Bytes::copy_from_slice(name.as_bytes()))))
    }

    /// How many bytes a header with this destination takes.
    #[inline]
    pub(super) const fn header_len(&self) -> usize {
        match self {
            Self::Inbox => 1,
            Self::Name(DestinationName(bytes)) => 2 + bytes.len(),
            Self::Process(at) => 1 + at.encoded_len(),
        }
    }

    /// The name, if the destination has one.
    #[must_use]
    pub fn as_name(&self) -> Option<&str> {
        match self {
            Self::Inbox | Self::Process(_) => None,
            Self::Name(name) => core::str::from_utf8(&name.0).ok(),
        }
    }
}

/// The header before the payload of an application message.
///
/// ```text
/// flags:u8                          0 = inbox, 1 = name, 2 = process
/// name:(u8 length, UTF-8)           with 1
/// birth:varint serial:varint        with 2; LEB128 varints of at most ten bytes
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppHeader {
    /// The receiver at the node.
    pub destination: Destination,
}

/// The flags byte of a message for the inbox. Such a header has no other bytes.
pub(super) const INBOX: u8 = 0;
const NAMED: u8 = 1;
pub(super) const PROCESS: u8 = 2;

impl AppHeader {
    /// How many bytes the header takes.
    #[inline]
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.destination.header_len()
    }

    /// Reads a header from the front of `body`; the rest is the payload.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] or [`DecodeError::BadHeader`].
    pub fn decode(body: &Bytes) -> Result<(Self, Bytes), DecodeError> {
        let mut body = body.clone();
        let destination = Destination::take(&mut body)?;
        Ok((Self { destination }, payload(body)))
    }
}

/// The encoded destination at the front of `body`, unvalidated. The encoding is prefix-free.
pub(super) fn encoded_destination(body: &[u8]) -> Option<&[u8]> {
    let length = match *body {
        [NAMED, name, ..] => 2 + usize::from(name),
        // Two varints, each of which ends with a byte below 128.
        [PROCESS, ..] => 1 + (1..body.len()).filter(|at| body[*at] < 0x80).nth(1)?,
        _ => 1,
    };
    body.get(..length)
}

/// Turns the rest of a body into a payload. An empty payload does not keep the read buffer alive.
pub(super) fn payload(rest: Bytes) -> Bytes {
    if rest.is_empty() { Bytes::new() } else { rest }
}

/// Appends a header to `out`. The payload must follow it.
#[inline]
pub(crate) fn encode_app_header(header: &AppHeader, out: &mut Vec<u8>) {
    put_destination(&header.destination, out);
}

#[inline]
pub(super) fn put_destination(destination: &Destination, out: &mut Vec<u8>) {
    match destination {
        Destination::Inbox => out.push(INBOX),
        Destination::Name(name) => {
            out.put_u8(NAMED);
            // A destination name has at most 255 bytes.
            out.put_u8(name.0.len() as u8);
            out.put_slice(&name.0);
        }
        Destination::Process(at) => {
            out.put_u8(PROCESS);
            at.put(out);
        }
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for Destination {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        if u.ratio(1, 4)? {
            return u.arbitrary().map(Self::Process);
        }
        let pool = ["", "a", "store", "ünï"];
        Ok(Self::name(u.choose(&pool)?).unwrap_or_default())
    }
}
