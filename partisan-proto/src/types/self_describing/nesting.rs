//! Measures how deeply CBOR is nested, without decoding it.
//!
//! A nested message is a byte string for which serde starts a new reader, so no single reader sees
//! the total depth. Only a scan of the raw bytes does.

use super::token::{self, BREAK, head};
use super::{MARK, MAX_DEPTH};

/// Checks that the first item of `bytes` has at most [`MAX_DEPTH`] levels of arrays and maps.
pub(super) fn check_nesting(mut bytes: &[u8]) -> Result<(), ScanError> {
    if bytes.len() <= MAX_DEPTH {
        return Ok(()); // Each level takes a byte.
    }
    skip(&mut bytes, MAX_DEPTH)
}

/// Skips the first item of `rest`. Returns `None` if there is none, or if it is malformed.
pub(super) fn skip_item(rest: &mut &[u8]) -> Option<()> {
    skip(rest, MAX_DEPTH).ok()
}

/// Whether these bytes look like a deeply nested message. As a byte string, they could then push
/// the enclosing message over the depth limit.
pub(super) fn is_deep_message(bytes: &[u8]) -> bool {
    bytes
        .strip_prefix(&MARK)
        .is_some_and(|mut it| skip(&mut it, MAX_DEPTH / 2) == Err(ScanError::TooDeep))
}

#[derive(PartialEq)]
pub(super) enum ScanError {
    Malformed,
    TooDeep,
}

/// Skips one item (RFC 8949, section 3), which may be nested up to `levels` deep.
fn skip(rest: &mut &[u8], levels: usize) -> Result<(), ScanError> {
    loop {
        return match head(rest).ok_or(ScanError::Malformed)? {
            (6, Some(_)) => continue, // A tag belongs to the next item.
            (0 | 1 | 7, Some(_)) => Ok(()),
            (2, Some(len)) => {
                let message = take(rest, len)?.strip_prefix(&MARK);
                // Arbitrary bytes can begin with the mark too, so malformed CBOR is not an error.
                match message.map(|mut message| skip(&mut message, descend(levels)?)) {
                    Some(Err(ScanError::TooDeep)) => Err(ScanError::TooDeep),
                    _ => Ok(()),
                }
            }
            (3, Some(len)) => take(rest, len).map(|_| ()),
            (4, count) => skip_items(rest, count, descend(levels)?),
            (5, pairs) => skip_items(rest, pairs.map(|n| n.saturating_mul(2)), descend(levels)?),
            // Reject indefinite-length strings: they could hide a mark, and no node writes them.
            _ => Err(ScanError::Malformed),
        };
    }
}

fn skip_items(rest: &mut &[u8], count: Option<u64>, levels: usize) -> Result<(), ScanError> {
    if let Some(count) = count {
        return (0..count).try_for_each(|_| skip(rest, levels));
    }
    while rest.first() != Some(&BREAK) {
        skip(rest, levels)?;
    }
    take(rest, 1).map(|_| ())
}

fn descend(levels: usize) -> Result<usize, ScanError> {
    levels.checked_sub(1).ok_or(ScanError::TooDeep)
}

fn take<'a>(rest: &mut &'a [u8], len: u64) -> Result<&'a [u8], ScanError> {
    token::take(rest, len).ok_or(ScanError::Malformed)
}
