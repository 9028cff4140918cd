//! Finds the trailer of a payload: the bytes after a typed value that describe its type. This release
//! writes none, and skips those of the next.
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
const MAX_SHORT_CODE: u8 = 15;

/// The [`Hello::features`](crate::wire::Hello::features) bit for skipping trailers. Only the handshake of the next
/// release reads it, so it need not be among the 32 bits that `Routes` keeps.
pub(crate) const FEATURE_TRAILERS: u64 = 1 << 32;

/// The value in a payload, without any trailer.
#[inline]
pub(crate) fn without_trailer(payload: &[u8]) -> &[u8] {
    let Some((rest, found @ [first, .., 0xFF])) = payload.split_last_chunk::<MARK_LEN>() else {
        return payload;
    };
    let code = first % (1 << CODE_BITS);
    match rest.len().checked_sub(code.saturating_sub(MAX_SHORT_CODE).into()) {
        Some(value_len) if *found == mark(value_len, code) => &rest[..value_len],
        _ => payload,
    }
}

/// The last bytes of a trailer with this code, after a value of this length.
#[inline]
const fn mark(value_len: usize, code: u8) -> [u8; MARK_LEN] {
    // The factor is odd, so no two lengths have the same check.
    let check = (value_len as u64 + 1).wrapping_mul(0x2_78DD_E6E5) % (1 << CHECK_BITS);
    let [a, b, c, d, e, ..] = (check << CODE_BITS | code as u64).to_le_bytes();
    [a, b, c, d, e, 0xFF]
}

/// Appends a trailer with this code to a value, as a later release does.
#[cfg(test)]
pub(crate) fn with_trailer(value: &[u8], code: u8) -> alloc::vec::Vec<u8> {
    let contents = alloc::vec![7; code.saturating_sub(MAX_SHORT_CODE).into()];
    [value, &contents, &mark(value.len(), code)].concat()
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;
    use crate::types::{Fingerprint, read_exact, read_whole};

    #[test]
    fn the_layout_is_frozen() {
        assert_eq!(with_trailer(&[21], 4), [21, 0x84, 0x72, 0xF3, 0x6E, 0x3C, 0xFF]);
        assert_eq!(with_trailer(b"ab", 17), [b'a', b'b', 7, 7, 0xD1, 0x2B, 0x6D, 0xA6, 0xDA, 0xFF]);
    }

    #[test]
    fn readers_skip_a_trailer_and_never_take_it_for_data() {
        for code in 0..64 {
            assert_eq!(read_whole(&with_trailer(&[21], code)), Ok(21_u32));
            assert_eq!(Fingerprint::read(None, &with_trailer(&[21], code)), Ok(21_u32));

            // This number is also the length of the trailer.
            let number = with_trailer(&[with_trailer(&[], code).len() as u8], code);
            assert!(read_whole::<Vec<u8>>(&number).is_err());
            assert!(Fingerprint::read::<Vec<u8>>(None, &number).is_err());
        }
    }

    #[test]
    fn bytes_that_never_have_a_trailer_may_end_like_one() {
        let lookalike = with_trailer(&[6], 0);
        assert_eq!(read_exact(&lookalike), Ok(&lookalike[1..]));
    }

    proptest! {
        #[test]
        fn a_trailer_with_any_code_is_found(value: Vec<u8>, code in 0..64_u8) {
            let payload = with_trailer(&value, code);
            prop_assert_eq!(without_trailer(&payload), &value[..]);
        }

        #[test]
        fn the_trailer_of_an_enclosed_payload_is_not_taken_for_the_outer_one(
            head in proptest::collection::vec(any::<u8>(), 1..300),
            value: Vec<u8>,
            [inner, outer] in [0..64_u8, 0..64_u8],
        ) {
            let enclosing = [head, with_trailer(&value, inner)].concat();
            prop_assert_eq!(without_trailer(&enclosing), &enclosing[..]);
            let payload = with_trailer(&enclosing, outer);
            prop_assert_eq!(without_trailer(&payload), &enclosing[..]);
        }
    }
}
