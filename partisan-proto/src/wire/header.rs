//! Headers that have their length before them: those of calls, and of reliable and monotonic messages.
//!
//! ```text
//! length:u16  postcard(header)
//! ```
//!
//! Each header writes and reads its fields by hand, since postcard copies each number through a
//! buffer, even to count its bytes. A property test compares the two. Unlike postcard, the reader
//! refuses a number that is longer than necessary. No release writes one.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::DecodeError;
use super::varint::{put_varint, take_varint, varint_len};
use crate::types::{Bounded, Incarnation};

/// The bytes of the length before a header.
const LENGTH: usize = size_of::<u16>();

/// A header, or a part of one.
pub(super) trait Header: Sized {
    fn write(&self, out: &mut impl Output);

    /// Takes it from the front of `rest`.
    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError>;
}

/// Where the fields of a header go: into a buffer, or into a count of their bytes.
pub(super) trait Output {
    /// Also the tag of an option or a variant, and the length of a list or a text.
    fn number(&mut self, number: u64);

    fn bytes(&mut self, bytes: &[u8]);
}

impl Output for Vec<u8> {
    #[inline]
    fn number(&mut self, number: u64) {
        put_varint(number, self);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

struct Count(usize);

impl Output for Count {
    fn number(&mut self, number: u64) {
        self.0 += varint_len(number);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }
}

impl Header for u64 {
    fn write(&self, out: &mut impl Output) {
        out.number(*self);
    }

    #[inline]
    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        take_varint(rest).ok_or(DecodeError::BadHeader)
    }
}

impl Header for Incarnation {
    fn write(&self, out: &mut impl Output) {
        out.number(self.0);
    }

    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        read_narrow(rest)
    }
}

impl<T: Header> Header for Option<T> {
    fn write(&self, out: &mut impl Output) {
        out.bytes(&[self.is_some().into()]);
        if let Some(value) = self {
            value.write(out);
        }
    }

    #[inline]
    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        match rest.split_off_first() {
            Some(0) => Ok(None),
            Some(1) => T::read(rest).map(Some),
            _ => Err(DecodeError::BadHeader),
        }
    }
}

impl<T: Header, const N: usize> Header for Bounded<T, N> {
    fn write(&self, out: &mut impl Output) {
        out.number(self.len() as u64);
        self.iter().for_each(|item| item.write(out));
    }

    /// The list grows only as its items arrive.
    #[inline]
    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        let mut list = Self::new();
        for _ in 0..u64::read(rest)? {
            list.push(T::read(rest)?).map_err(|_| DecodeError::BadHeader)?;
        }
        Ok(list)
    }
}

/// Reads a number of a type that does not have all 64 bits.
pub(super) fn read_narrow<T: TryFrom<u64>>(rest: &mut &[u8]) -> Result<T, DecodeError> {
    T::try_from(u64::read(rest)?).map_err(|_| DecodeError::BadHeader)
}

/// Appends the length of a header and the header.
pub(super) fn encode_header(header: &impl Header, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH]);
    header.write(out);
    // Fits: exit reasons have at most 32 KiB, and names 255 bytes.
    let length = u16::try_from(out.len() - start - LENGTH).unwrap_or(u16::MAX);
    out[start..start + LENGTH].copy_from_slice(&length.to_be_bytes());
}

/// How many bytes [`encode_header`] appends.
pub(super) fn header_len(header: &impl Header) -> usize {
    let mut count = Count(LENGTH);
    header.write(&mut count);
    count.0
}

/// The header at the front of `body`, and where the rest of the body begins.
pub(super) fn decode_header<T: Header>(body: &[u8]) -> Result<(Box<T>, usize), DecodeError> {
    let end = header_end(body).ok_or(DecodeError::Truncated)?;
    let mut fields = &body[LENGTH..end];
    // Allocated first, so that the fields are written to their place and not copied there.
    let header = Box::write(Box::new_uninit(), T::read(&mut fields)?);
    if fields.is_empty() { Ok((header, end)) } else { Err(DecodeError::BadHeader) }
}

/// Where the header at the front of `body` ends. `None` if the body is too short for it.
pub(super) fn header_end(body: &[u8]) -> Option<usize> {
    let end = LENGTH + usize::from(u16::from_be_bytes(*body.first_chunk()?));
    (end <= body.len()).then_some(end)
}

#[cfg(test)]
mod tests {
    use core::fmt::Debug;

    use proptest::prelude::*;
    use proptest::sample::Index;
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::wire::strategies::frame;
    use crate::wire::{Destination, Frame, NewestHeader, ReliableHeader, Terms, read_whole};

    /// The header has the bytes that postcard gives it. With one of them changed, it is refused or
    /// read as postcard reads it.
    fn agrees<T>(header: &T, (place, byte): (Index, u8))
    where
        T: Header + Serialize + DeserializeOwned + PartialEq + Debug,
    {
        let mut bytes = Vec::new();
        encode_header(header, &mut bytes);
        assert_eq!(bytes[LENGTH..], postcard::to_allocvec(header).unwrap());
        assert_eq!(header_len(header), bytes.len());
        assert_eq!(*decode_header::<T>(&bytes).unwrap().0, *header);
        *place.get_mut(&mut bytes[LENGTH..]) = byte;
        // A rest would be the terms of a reliable message, which postcard does not know.
        match (decode_header::<T>(&bytes), postcard::take_from_bytes::<T>(&bytes[LENGTH..])) {
            (Ok((ours, _)), Ok((theirs, []))) => assert_eq!(*ours, theirs),
            (Ok((ours, _)), Err(_)) => panic!("only postcard refuses {ours:?}"),
            (Ok(_), Ok(_)) => {}
            (Err(_), _) => {
                let written = read_whole(&bytes[LENGTH..]).map(|it: T| postcard::to_allocvec(&it));
                assert_ne!(written, Ok(Ok(bytes[LENGTH..].to_vec())), "postcard could write it");
            }
        }
    }

    proptest! {
        #[test]
        fn headers_are_written_and_read_as_postcard_does(frame in frame(), damage: (Index, u8)) {
            let destination = Destination::Inbox;
            match frame {
                Frame::Request { header, .. } => agrees(&*header, damage),
                Frame::Reply { header, .. } => agrees(&*header, damage),
                Frame::Newest { header, .. } => {
                    agrees(&NewestHeader { destination, ..*header }, damage);
                }
                Frame::Reliable { header, .. } => {
                    let terms = Terms::default();
                    agrees(&ReliableHeader { terms, destination, ..*header }, damage);
                }
                _ => {}
            }
        }
    }

    #[test]
    fn a_list_is_refused_beyond_its_limit_and_beyond_its_bytes() {
        let read = |mut bytes: &[u8]| Bounded::<u64, 2>::read(&mut bytes).map(|list| list.len());
        assert_eq!(read(&[2, 7, 7]), Ok(2));
        assert_eq!(read(&[3, 7, 7, 7]), Err(DecodeError::BadHeader));
        assert_eq!(read(&[0xff, 0xff, 0xff, 0xff, 0x7f, 7]), Err(DecodeError::BadHeader));
    }
}
