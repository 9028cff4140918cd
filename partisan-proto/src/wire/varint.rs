//! Variable-length integers (LEB128) for hand-written headers, in the same encoding as postcard's.

use alloc::vec::Vec;

use bytes::{Buf, Bytes};

use super::DecodeError;

/// The maximum length of an encoded `u64`, in bytes.
const MAX_VARINT_LEN: usize = 10;
const CONTINUATION_BITS: u64 = u64::from_le_bytes([0x80; 8]);

#[inline]
pub(super) const fn varint_len(number: u64) -> usize {
    // A byte for every seven bits, without a division.
    ((number | 1).ilog2() as usize * 9 + 73) / 64
}

#[inline]
pub(super) fn put_varint(number: u64, out: &mut Vec<u8>) {
    if number < 0x80 { out.push(number as u8) } else { put_multi_byte(number, out) }
}

/// Encodes a multi-byte varint with one eight-byte write, because incarnations and identifiers
/// take six to ten bytes.
fn put_multi_byte(number: u64, out: &mut Vec<u8>) {
    if number >> 56 == 0 {
        let unused = 8 - varint_len(number);
        let word = spread(number) | CONTINUATION_BITS >> (8 * unused + 8);
        let end = out.len() + 8 - unused;
        out.extend_from_slice(&word.to_le_bytes());
        out.truncate(end);
    } else {
        out.extend_from_slice(&(spread(number) | CONTINUATION_BITS).to_le_bytes());
        // Of the remaining eight bits, bit 63 doubles as the continuation bit for a tenth byte.
        out.push((number >> 56) as u8);
        if number >> 63 == 1 {
            out.push(1);
        }
    }
}

/// Spreads the lowest 56 bits of a number over eight bytes, seven bits each.
const fn spread(number: u64) -> u64 {
    let halves = (number & 0x0fff_ffff) | (number & 0x00ff_ffff_f000_0000) << 4;
    let quarters = (halves & 0x0000_3fff_0000_3fff) | (halves & 0x0fff_c000_0fff_c000) << 2;
    (quarters & 0x007f_007f_007f_007f) | (quarters & 0x3f80_3f80_3f80_3f80) << 1
}

/// Reverses [`spread`], and ignores the highest bit of each byte.
const fn gather(word: u64) -> u64 {
    let quarters = (word & 0x007f_007f_007f_007f) | (word & 0x7f00_7f00_7f00_7f00) >> 1;
    let halves = (quarters & 0x0000_3fff_0000_3fff) | (quarters & 0x3fff_0000_3fff_0000) >> 2;
    (halves & 0x0fff_ffff) | (halves & 0x0fff_ffff_0000_0000) >> 4
}

/// Takes a number from the front of `rest`. `None` if it is incomplete or malformed.
#[inline]
pub(super) fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    if let [byte @ ..0x80, after @ ..] = *rest {
        *rest = after;
        return Some(u64::from(*byte));
    }

    // Decode the first eight bytes at once, if there are that many.
    let Some(word) = rest.first_chunk().copied().map(u64::from_le_bytes) else {
        return take_from_byte(rest, 0, 0);
    };
    let last_bytes = !word & CONTINUATION_BITS;
    if last_bytes == 0 {
        return take_from_byte(rest, 8, gather(word));
    }
    let last = last_bytes.trailing_zeros() as usize / 8;
    if rest[last] == 0 {
        return None;
    }
    *rest = &rest[last + 1..];
    Some(gather(word & (last_bytes ^ (last_bytes - 1))))
}

/// Completes a number whose bytes before `first` are decoded.
#[inline]
fn take_from_byte(rest: &mut &[u8], first: usize, mut number: u64) -> Option<u64> {
    for index in first..MAX_VARINT_LEN {
        let byte = *rest.get(index)?;
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            // The tenth byte may hold only one bit. A trailing zero byte is rejected, so that the
            // encoding is canonical.
            if (index == MAX_VARINT_LEN - 1 && byte > 1) || (index > 0 && byte == 0) {
                break;
            }
            *rest = &rest[index + 1..];
            return Some(number);
        }
    }
    None
}

/// Like [`take_varint`], but distinguishes truncated from malformed input.
pub(super) fn read_varint(rest: &mut Bytes) -> Result<u64, DecodeError> {
    let Some(number) = take_varint(&mut &rest[..]) else {
        let is_truncated = rest.len() < MAX_VARINT_LEN && rest.iter().all(|byte| *byte >= 0x80);
        return Err(if is_truncated { DecodeError::Truncated } else { DecodeError::BadHeader });
    };
    rest.advance(varint_len(number));
    Ok(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_of_every_length_match_postcard() {
        for number in (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit, u64::MAX >> bit]) {
            let mut bytes = Vec::new();
            put_varint(number, &mut bytes);
            assert_eq!(bytes, postcard::to_allocvec(&number).unwrap());
            assert_eq!(varint_len(number), bytes.len());

            let padded = [&bytes[..], &[0xff; 8]].concat();
            let mut rest = &padded[..];
            assert_eq!((take_varint(&mut rest), rest.len()), (Some(number), 8));

            let mut rest = Bytes::from(bytes);
            assert_eq!(read_varint(&mut rest.slice(..rest.len() - 1)), Err(DecodeError::Truncated));
            assert_eq!((read_varint(&mut rest), rest.len()), (Ok(number), 0));
        }
    }

    #[test]
    fn non_canonical_and_overflowing_varints_are_rejected() {
        let ending = |last| [[0xff; MAX_VARINT_LEN - 1].as_slice(), &[last]].concat();
        for bytes in [
            [0x81, 0].to_vec(),
            [0x81, 0, 1, 1, 1, 1, 1, 1].to_vec(),
            ending(0),
            ending(2),
            ending(0x81),
        ] {
            assert_eq!(read_varint(&mut bytes.into()), Err(DecodeError::BadHeader));
        }
    }
}
