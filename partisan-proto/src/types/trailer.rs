//! Finds the trailer of a payload: the bytes after a typed value that describe its type.
//!
//! ```text
//! payload = value  contents  mark
//! mark    = code:6 bits  check:34 bits  0xFF      the first five bytes are one little-endian number
//! ```
//!
//! The codes up to 15 have no contents, and a higher one has `code - 15` bytes. Releases may give them other
//! meanings, but this layout is frozen, so that each release can skip the trailers of the next.
//!
//! The check is a one-to-one function of the value's length. So a value that ends in another's payload does not
//! seem to have that payload's trailer. No text and no varint ends in `0xFF`. A value that ends in other bytes, and
//! has no trailer, ends in its own mark by chance once in 2^42.

const MARK_LEN: usize = 6;
const CODE_BITS: u32 = 6;
const CHECK_BITS: u32 = 34;
/// The highest code of a trailer without contents.
pub(super) const MAX_SHORT_CODE: u8 = 15;

/// A trailer, without its check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Trailer<'a> {
    pub(super) code: u8,
    pub(super) contents: &'a [u8],
}

/// The value in a payload, without any trailer.
#[inline]
#[must_use]
pub fn without_trailer(payload: &[u8]) -> &[u8] {
    split(payload).map_or(payload, |(value, _)| value)
}

/// Splits a payload into its value and its trailer. `None` if it has no trailer.
#[inline]
pub(super) fn split(payload: &[u8]) -> Option<(&[u8], Trailer<'_>)> {
    let (rest, found) = payload.split_last_chunk::<MARK_LEN>()?;
    let [first, .., 0xFF] = *found else { return None };
    let code = first % (1 << CODE_BITS);
    let value_len = rest.len().checked_sub(code.saturating_sub(MAX_SHORT_CODE).into())?;
    let (value, contents) = rest.split_at(value_len);
    (*found == mark(value_len, code)).then_some((value, Trailer { code, contents }))
}

/// The last bytes of a trailer with this code, after a value of this length.
#[inline]
pub(super) const fn mark(value_len: usize, code: u8) -> [u8; MARK_LEN] {
    // The factor is odd, so no two lengths have the same check.
    let check = (value_len as u64 + 1).wrapping_mul(0x2_78DD_E6E5) % (1 << CHECK_BITS);
    let [a, b, c, d, e, ..] = (check << CODE_BITS | code as u64).to_le_bytes();
    [a, b, c, d, e, 0xFF]
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    fn payload(value: &[u8], code: u8) -> Vec<u8> {
        let contents = alloc::vec![7; code.saturating_sub(MAX_SHORT_CODE).into()];
        [value, &contents, &mark(value.len(), code)].concat()
    }

    #[test]
    fn the_layout_is_frozen() {
        assert_eq!(payload(&[21], 4), [21, 0x84, 0x72, 0xF3, 0x6E, 0x3C, 0xFF]);
        assert_eq!(payload(b"ab", 17), [b'a', b'b', 7, 7, 0xD1, 0x2B, 0x6D, 0xA6, 0xDA, 0xFF]);
    }

    proptest! {
        #[test]
        fn a_trailer_with_any_code_is_found(value: Vec<u8>, code in 0..64_u8) {
            let payload = payload(&value, code);
            let (found, trailer) = split(&payload).unwrap();
            prop_assert_eq!((found, trailer.code), (&value[..], code));
            prop_assert_eq!(value.len() + trailer.contents.len() + MARK_LEN, payload.len());
        }

        #[test]
        fn the_trailer_of_an_enclosed_payload_is_not_taken_for_the_outer_one(
            head in proptest::collection::vec(any::<u8>(), 1..300),
            value: Vec<u8>,
            [inner, outer] in [0..64_u8, 0..64_u8],
        ) {
            let enclosing = [head, payload(&value, inner)].concat();
            prop_assert_eq!(without_trailer(&enclosing), &enclosing[..]);
            let payload = payload(&enclosing, outer);
            prop_assert_eq!(without_trailer(&payload), &enclosing[..]);
        }
    }
}
