//! Measures how deeply CBOR is nested, without decoding it.
//!
//! A message inside a message is a byte string for which serde starts a new reader. So only the
//! bytes show the whole depth.

use super::{MARK, MAX_DEPTH, SelfDescribingError, damaged};

/// The byte that ends an array or a map of unknown length.
const BREAK: u8 = 0xFF;

/// Checks that the first item of `bytes` has at most [`MAX_DEPTH`] levels of arrays and maps.
pub(super) fn check_nesting(mut bytes: &[u8]) -> Result<(), SelfDescribingError> {
    if bytes.len() <= MAX_DEPTH {
        return Ok(()); // Each level takes a byte.
    }
    skip(&mut bytes, MAX_DEPTH).map_err(|stop| match stop {
        Stop::Damaged => damaged(),
        Stop::TooDeep => SelfDescribingError::TooDeep,
    })
}

/// Removes the first item of `rest`. `None` at the end, and if the item is damaged.
pub(super) fn split_item<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut behind = *rest;
    skip(&mut behind, MAX_DEPTH).ok()?;
    rest.split_off(..rest.len() - behind.len())
}

#[derive(PartialEq)]
pub(super) enum Stop {
    Damaged,
    TooDeep,
}

/// Skips one item (RFC 8949, section 3), which may have `levels` levels.
fn skip(rest: &mut &[u8], levels: usize) -> Result<(), Stop> {
    loop {
        return match head(rest)? {
            (6, Some(_)) => continue, // A tag belongs to the next item.
            (0 | 1 | 7, Some(_)) => Ok(()),
            (2, Some(len)) => {
                let message = take(rest, len)?.strip_prefix(&MARK);
                // Other bytes can begin with the mark too, so damage is no error here.
                match message.map(|mut message| skip(&mut message, below(levels)?)) {
                    Some(Err(Stop::TooDeep)) => Err(Stop::TooDeep),
                    _ => Ok(()),
                }
            }
            (3, Some(len)) => take(rest, len).map(|_| ()),
            (4, count) => skip_items(rest, count, below(levels)?),
            (5, pairs) => skip_items(rest, pairs.map(|n| n.saturating_mul(2)), below(levels)?),
            // Strings in chunks could hide a mark, and no node writes them.
            _ => Err(Stop::Damaged),
        };
    }
}

fn skip_items(rest: &mut &[u8], count: Option<u64>, levels: usize) -> Result<(), Stop> {
    if let Some(count) = count {
        return (0..count).try_for_each(|_| skip(rest, levels));
    }
    while rest.first() != Some(&BREAK) {
        skip(rest, levels)?;
    }
    take(rest, 1).map(|_| ())
}

fn below(levels: usize) -> Result<usize, Stop> {
    levels.checked_sub(1).ok_or(Stop::TooDeep)
}

/// Reads the major type of an item and its argument. An unknown length is `None`.
pub(super) fn head(rest: &mut &[u8]) -> Result<(u8, Option<u64>), Stop> {
    let first = take(rest, 1)?[0];
    let argument = match first & 0x1F {
        small @ 0..24 => Some(u64::from(small)),
        size @ 24..28 => {
            let bytes = take(rest, 1 << (size - 24))?;
            Some(bytes.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
        }
        31 => None,
        _ => return Err(Stop::Damaged),
    };
    Ok((first >> 5, argument))
}

fn take<'a>(rest: &mut &'a [u8], len: u64) -> Result<&'a [u8], Stop> {
    usize::try_from(len).ok().and_then(|len| rest.split_off(..len)).ok_or(Stop::Damaged)
}
