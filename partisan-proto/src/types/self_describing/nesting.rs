//! Measures how deeply CBOR is nested, without decoding it.
//!
//! A message inside a message is a byte string for which serde starts a new reader. So only the
//! bytes show the whole depth.

use super::token::{self, BREAK, head};
use super::{MARK, MAX_DEPTH};

/// Checks that the first item of `bytes` has at most [`MAX_DEPTH`] levels of arrays and maps.
pub(super) fn check_nesting(mut bytes: &[u8]) -> Result<(), Stop> {
    if bytes.len() <= MAX_DEPTH {
        return Ok(()); // Each level takes a byte.
    }
    skip(&mut bytes, MAX_DEPTH)
}

/// Removes the first item of `rest`. `None` at the end, and if the item is damaged.
pub(super) fn skip_item(rest: &mut &[u8]) -> Option<()> {
    skip(rest, MAX_DEPTH).ok()
}

/// Whether these bytes, as a byte string, may count as a message that makes the one around it too deep.
pub(super) fn is_deep_message(bytes: &[u8]) -> bool {
    bytes
        .strip_prefix(&MARK)
        .is_some_and(|mut it| skip(&mut it, MAX_DEPTH / 2) == Err(Stop::TooDeep))
}

#[derive(PartialEq)]
pub(super) enum Stop {
    Damaged,
    TooDeep,
}

/// Skips one item (RFC 8949, section 3), which may have `levels` levels.
fn skip(rest: &mut &[u8], levels: usize) -> Result<(), Stop> {
    loop {
        return match head(rest).ok_or(Stop::Damaged)? {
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

fn take<'a>(rest: &mut &'a [u8], len: u64) -> Result<&'a [u8], Stop> {
    token::take(rest, len).ok_or(Stop::Damaged)
}
