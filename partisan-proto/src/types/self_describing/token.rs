//! A tokenizer for CBOR (RFC 8949, section 3).

use serde::de::Unexpected;

use super::mismatch::Mismatch;

/// Two of the major types.
pub(super) const UNSIGNED: u8 = 0;
pub(super) const MAP: u8 = 5;

pub(super) const NULL: u8 = 0xF6;
pub(super) const UNDEFINED: u8 = 0xF7;
/// Ends an array or a map of unknown length.
pub(super) const BREAK: u8 = 0xFF;
/// The first byte of an empty text. A text of up to 23 bytes adds its length to it.
const SHORT_TEXT: u8 = 0x60;
const SHORT_TEXT_END: u8 = SHORT_TEXT + 24;

const FALSE: u8 = 0xF4;
const TRUE: u8 = 0xF5;
/// The first bytes of floats of 16, 32 and 64 bits.
const FLOATS: core::ops::RangeInclusive<u8> = 0xF9..=0xFB;
/// The tags that mark a byte string as a bignum.
const BIG_UNSIGNED: u64 = 2;
const BIG_NEGATIVE: u64 = 3;

/// A scalar, or the header of an array, a map or a tagged value.
#[derive(Clone, Copy)]
pub(super) enum Token<'a> {
    Null,
    Bool(bool),
    Unsigned(u128),
    Negative(i128),
    Float(f64),
    Bytes(&'a [u8]),
    Text(&'a str),
    /// The number of items, unless a [`BREAK`] ends them.
    Array(Option<u64>),
    /// The same for the entries of a map.
    Map(Option<u64>),
    Tag(u64),
}

impl<'a> Token<'a> {
    pub(super) fn read(rest: &mut &'a [u8]) -> Result<Self, Mismatch> {
        Self::parse(rest).ok_or_else(Mismatch::malformed)
    }

    /// Reads the next token, skipping any tags.
    pub(super) fn untagged(rest: &mut &'a [u8]) -> Result<Self, Mismatch> {
        loop {
            match Self::parse(rest).ok_or_else(Mismatch::malformed)? {
                Self::Tag(_) => {}
                token => return Ok(token),
            }
        }
    }

    /// Reads a tag, if one comes next.
    pub(super) fn tag(rest: &mut &'a [u8]) -> Option<u64> {
        let mut lookahead = *rest;
        let (6, Some(tag)) = head(&mut lookahead)? else { return None };
        *rest = lookahead;
        Some(tag)
    }

    pub(super) fn unexpected(self) -> Unexpected<'a> {
        const LARGE: Unexpected<'_> = Unexpected::Other("a 128-bit integer");
        match self {
            Self::Null => Unexpected::Other("null"),
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(number) => number.try_into().map_or(LARGE, Unexpected::Unsigned),
            Self::Negative(number) => number.try_into().map_or(LARGE, Unexpected::Signed),
            Self::Float(value) => Unexpected::Float(value),
            Self::Bytes(_) => Unexpected::Other("bytes"),
            Self::Text(_) => Unexpected::Other("string"),
            Self::Array(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
            Self::Tag(_) => Unexpected::Other("tag"),
        }
    }

    #[inline(always)]
    fn parse(rest: &mut &'a [u8]) -> Option<Self> {
        let item = *rest;
        // The head is CBOR's major type and its argument.
        Some(match head(rest)? {
            (0, Some(number)) => Self::Unsigned(number.into()),
            (1, Some(number)) => Self::Negative(!i128::from(number)),
            (2, Some(length)) => Self::Bytes(take(rest, length)?),
            (3, Some(length)) => Self::Text(str::from_utf8(take(rest, length)?).ok()?),
            (4, length) => Self::Array(length),
            (5, length) => Self::Map(length),
            (6, Some(tag)) => Self::bignum(tag, rest).unwrap_or(Self::Tag(tag)),
            _ => match item[0] {
                NULL | UNDEFINED => Self::Null,
                FALSE | TRUE => Self::Bool(item[0] == TRUE),
                first if FLOATS.contains(&first) => Self::Float(float(item)?),
                _ => return None,
            },
        })
    }

    /// Reads the byte string behind a bignum tag. Consumes nothing unless the number fits 128 bits.
    #[cold]
    fn bignum(tag: u64, rest: &mut &'a [u8]) -> Option<Self> {
        let mut lookahead = *rest;
        let (2, Some(length @ ..=16)) = head(&mut lookahead)? else { return None };
        let bytes = take(&mut lookahead, length)?;
        let number = bytes.iter().fold(0, |number, byte| (number << 8) | u128::from(*byte));

        let token = match tag {
            BIG_UNSIGNED => Self::Unsigned(number),
            BIG_NEGATIVE => Self::Negative(!i128::try_from(number).ok()?),
            _ => return None,
        };
        *rest = lookahead;
        Some(token)
    }
}

/// Not inlined, so that the other tokens do not pay for its registers and its stack frame.
#[inline(never)]
fn float(item: &[u8]) -> Option<f64> {
    ciborium::de::from_reader_with_buffer(item, &mut []).ok()
}

/// Reads the major type of an item and its argument, which is `None` for an unknown length.
#[inline]
pub(super) fn head(rest: &mut &[u8]) -> Option<(u8, Option<u64>)> {
    let first = *rest.split_off_first()?;
    let argument = match first & 0x1F {
        small @ 0..24 => Some(u64::from(small)),
        size @ 24..28 => {
            let bytes = take(rest, 1 << (size - 24))?;
            Some(bytes.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
        }
        31 => None,
        _ => return None,
    };
    Some((first >> 5, argument))
}

/// Returns what follows a text of up to 23 bytes, if `item` is that text.
#[inline]
pub(super) fn strip_short_text<'a>(item: &'a [u8], text: &str) -> Option<&'a [u8]> {
    let [first @ SHORT_TEXT..SHORT_TEXT_END, rest @ ..] = item else { return None };
    let (found, rest) = rest.split_at_checked(usize::from(first - SHORT_TEXT))?;
    (found == text.as_bytes()).then_some(rest)
}

/// Reads a head only if it has this major type and an argument. That is much cheaper than a [`Token`].
#[inline]
pub(super) fn head_of(major: u8, rest: &mut &[u8]) -> Option<u64> {
    let mut lookahead = *rest;
    let argument = head(&mut lookahead).filter(|(found, _)| *found == major)?.1?;
    *rest = lookahead;
    Some(argument)
}

#[inline]
pub(super) fn take<'a>(rest: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    rest.split_off(..usize::try_from(length).ok()?)
}
