//! Measures how deeply CBOR is nested, without decoding it.
//!
//! A nested message is a byte string for which serde starts a new reader, so no single reader sees
//! the total depth. Only a scan of the raw bytes does.

use super::token::{self, BREAK, head};
use super::{MARK, MAX_DEPTH};

/// For each first byte, the length of the whole item if that byte tells it, and otherwise 0. It does
/// for numbers, simple values and short texts, such as field names.
static LENGTHS: [u8; 256] = {
    let mut lengths = [0; 256];
    let mut first = 0;
    while first < lengths.len() {
        lengths[first] = match (first >> 5, first as u8 & 0x1F) {
            (0 | 1 | 7, 0..24) => 1,
            (0 | 1 | 7, size @ 24..28) => 1 + (1 << (size - 24)),
            (3, length @ 0..24) => 1 + length,
            _ => 0,
        };
        first += 1;
    }
    lengths
};

/// Checks that the first item of `bytes` has at most [`MAX_DEPTH`] levels of arrays and maps.
pub(super) fn check_nesting(mut bytes: &[u8]) -> Result<(), ScanError> {
    // Each level takes a byte.
    if bytes.len() <= MAX_DEPTH || skip_shallow(bytes).is_some() {
        return Ok(());
    }
    skip(&mut bytes, MAX_DEPTH)
}

/// A shortcut for [`skip`] that tracks no levels. It accepts a well-formed item that has too few
/// arrays and maps to be too deep, no unknown length and no nested message.
fn skip_shallow(mut rest: &[u8]) -> Option<()> {
    let mut items: u64 = 1;
    let mut containers = 0;
    while items > 0 {
        items -= 1;
        if let length @ 1.. = LENGTHS[usize::from(*rest.first()?)] {
            rest = rest.get(usize::from(length)..)?;
            continue;
        }

        let (major, Some(argument)) = head(&mut rest)? else { return None };
        match major {
            2 | 3 => _ = token::take(&mut rest, argument).filter(|it| !it.starts_with(&MARK))?,
            4 | 5 if containers == MAX_DEPTH => return None,
            4 | 5 => {
                containers += 1;
                items =
                    items.checked_add(argument.checked_mul(if major == 5 { 2 } else { 1 })?)?;
            }
            // Only a tag remains, which belongs to the next item.
            _ => items += 1,
        }
    }
    Some(())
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

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_shortcut_leaves_deep_and_nested_messages_to_the_scan() {
        let arrays = |depth| [vec![0x81; depth], vec![0]].concat();
        assert!(skip_shallow(&arrays(MAX_DEPTH)).is_some());
        assert!(skip_shallow(&arrays(MAX_DEPTH + 1)).is_none());
        assert!(skip_shallow(&[&[0x44], &MARK[..], &[0]].concat()).is_none());
    }

    proptest! {
        #[test]
        fn the_shortcut_accepts_only_what_the_scan_accepts(
            // Small arguments of every major type, and unknown lengths.
            heads in proptest::collection::vec((0..8_u8, prop_oneof![0..4_u8, 23..32_u8]), 0..24),
        ) {
            let bytes = vec::Vec::from_iter(heads.iter().map(|(major, low)| major << 5 | low));
            prop_assert!(skip_shallow(&bytes).is_none() || skip_item(&mut &bytes[..]).is_some());
        }
    }
}
