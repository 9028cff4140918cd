//! Numbers of variable length (LEB128), as postcard writes them, for headers that are written by
//! hand.

use alloc::vec::Vec;

use bytes::{Buf, Bytes};

use super::DecodeError;

pub(super) const fn varint_len(number: u64) -> usize {
    let bits = u64::BITS - (number | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

pub(super) fn put_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn read_varint(rest: &mut Bytes) -> Result<u64, DecodeError> {
    let mut number = 0;
    for place in 0..10 {
        let byte = *rest.first().ok_or(DecodeError::Truncated)?;
        rest.advance(1);
        let bits = u64::from(byte & 0x7f);
        // The tenth byte has room for one bit. A trailing zero byte is refused, so that each number
        // has only one encoding.
        if (place == 9 && bits > 1) || (place > 0 && byte == 0) {
            return Err(DecodeError::BadHeader);
        }
        number |= bits << (7 * place);
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(DecodeError::BadHeader)
}
