//! Numbers of variable length (LEB128), as postcard writes them, for headers that are written by
//! hand.

use alloc::vec::Vec;

use bytes::{Buf, Bytes};

use super::DecodeError;

/// The most bytes of one number.
const LONGEST: usize = 10;

pub(super) const fn varint_len(number: u64) -> usize {
    // A byte for every seven bits, without a division.
    ((number | 1).ilog2() as usize * 9 + 73) / 64
}

#[inline]
pub(super) fn put_varint(number: u64, out: &mut Vec<u8>) {
    if number < 0x80 { out.push(number as u8) } else { put_long(number, out) }
}

/// Writes eight bytes at a time. Incarnations and identifiers have six to ten.
fn put_long(number: u64, out: &mut Vec<u8>) {
    const MORE: u64 = u64::from_le_bytes([0x80; 8]);
    if number >> 56 == 0 {
        let unused = 8 - varint_len(number);
        let word = spread(number) | MORE >> (8 * unused + 8);
        let end = out.len() + 8 - unused;
        out.extend_from_slice(&word.to_le_bytes());
        out.truncate(end);
    } else {
        out.extend_from_slice(&(spread(number) | MORE).to_le_bytes());
        // The highest of the other eight bits is also the mark for one more byte.
        out.push((number >> 56) as u8);
        out.extend((number >> 63 == 1).then_some(1));
    }
}

/// The lowest 56 bits of a number, seven in each byte.
const fn spread(number: u64) -> u64 {
    let halves = (number & 0x0fff_ffff) | (number & 0x00ff_ffff_f000_0000) << 4;
    let quarters = (halves & 0x0000_3fff_0000_3fff) | (halves & 0x0fff_c000_0fff_c000) << 2;
    (quarters & 0x007f_007f_007f_007f) | (quarters & 0x3f80_3f80_3f80_3f80) << 1
}

/// Takes a number from the front of `rest`. `None` if it is incomplete or malformed.
pub(super) fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for place in 0..LONGEST {
        let byte = *rest.get(place)?;
        number |= u64::from(byte & 0x7f) << (7 * place);
        if byte < 0x80 {
            // The last byte has room for one bit. A trailing zero byte is refused, so that each
            // number has only one encoding.
            if (place == LONGEST - 1 && byte > 1) || (place > 0 && byte == 0) {
                break;
            }
            *rest = &rest[place + 1..];
            return Some(number);
        }
    }
    None
}

/// As [`take_varint`], with the reason for a failure.
pub(super) fn read_varint(rest: &mut Bytes) -> Result<u64, DecodeError> {
    let Some(number) = take_varint(&mut &rest[..]) else {
        let is_cut = rest.len() < LONGEST && rest.iter().all(|byte| *byte >= 0x80);
        return Err(if is_cut { DecodeError::Truncated } else { DecodeError::BadHeader });
    };
    rest.advance(varint_len(number));
    Ok(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_every_length_are_those_of_postcard() {
        for number in (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit, u64::MAX >> bit]) {
            let mut bytes = Vec::new();
            put_varint(number, &mut bytes);
            assert_eq!(bytes, postcard::to_allocvec(&number).unwrap());
            assert_eq!(varint_len(number), bytes.len());
            let mut rest = Bytes::from(bytes);
            assert_eq!(read_varint(&mut rest.slice(..rest.len() - 1)), Err(DecodeError::Truncated));
            assert_eq!((read_varint(&mut rest), rest.len()), (Ok(number), 0));
        }
    }

    #[test]
    fn a_number_has_one_encoding_and_at_most_64_bits() {
        let ending = |last| [[0xff; LONGEST - 1].as_slice(), &[last]].concat();
        for bytes in [[0x81, 0].to_vec(), ending(0), ending(2), ending(0x81)] {
            assert_eq!(read_varint(&mut bytes.into()), Err(DecodeError::BadHeader));
        }
    }
}
