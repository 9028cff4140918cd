//! Metadata that a message carries in addition to its plain CBOR.
//!
//! - **Two forms.** Types such as `IpAddr` and `Uuid` have a compact and a human-readable form.
//!   Under `tag`, `untagged` and `flatten`, serde expects the human-readable form in every format.
//!   The writer cannot see these attributes. So a
//!   message holds the compact form, plus the [`Replacement`]s that turn it into the other one.
//! - **`Some` around a null.** CBOR encodes `None`, `Some(None)` and `Some(())` as the same null.
//!   So a message lists a [`SomeMark`] for each such `Some`, separately for each form.
//!
//! The three lists are encoded with postcard and split over a series of CBOR tags, seven bytes per
//! tag, because tags are the only part of a message that other CBOR readers skip.
//! A message without such values has no tags.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::mem;

use serde::Serialize;

/// The start of a tag with an eight-byte number. The number's first byte avoids registered tags.
const TAG: [u8; 2] = [0xDB, b'P'];
/// The number of metadata bytes in one tag.
const TAG_DATA: usize = 7;

/// A byte range of the CBOR that holds a compact form, and the human-readable form to put there.
#[derive(Serialize)]
pub(super) struct Replacement {
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) form: Vec<u8>,
    /// The marks within `form`, with offsets relative to its start.
    #[serde(skip)]
    pub(super) somes: Vec<SomeMark>,
}

/// Marks a `Some` around a null. Nested `Some`s around the same null are listed innermost first.
///
/// On the wire it is one number: twice the distance from the previous offset, plus the flag. Each
/// mark takes at least a byte, so a short message cannot make the reader allocate much.
#[derive(Clone, Copy)]
pub(super) struct SomeMark {
    /// The offset of the null in the CBOR.
    pub(super) offset: usize,
    /// Whether the type of its content is an `Option`.
    pub(super) holds_option: bool,
}

/// The CBOR of a message in one of its forms.
pub(super) struct Form<'a> {
    pub(super) cbor: Cow<'a, [u8]>,
    pub(super) somes: Vec<SomeMark>,
    pub(super) is_readable: bool,
}

impl<'a> Form<'a> {
    /// Returns the compact form of a message, and the human-readable one if that differs. Corrupt
    /// metadata is ignored.
    #[inline]
    pub(super) fn split(message: &'a [u8]) -> (Self, Option<Self>) {
        let plain = || (Self { cbor: message.into(), somes: Vec::new(), is_readable: false }, None);
        if message.starts_with(&TAG) {
            Self::with_lists(message).unwrap_or_else(plain)
        } else {
            plain()
        }
    }

    /// Reads the lists in the leading tags. Returns the compact form, and the human-readable one if
    /// the tags have valid replacements.
    fn with_lists(mut cbor: &'a [u8]) -> Option<(Self, Option<Self>)> {
        let mut lists = Vec::new();
        while let Some(tag) = cbor.strip_prefix(&TAG) {
            let (data, rest) = tag.split_at_checked(TAG_DATA)?;
            lists.extend_from_slice(data);
            cbor = rest;
        }

        let (replacements, rest): (Vec<_>, _) = postcard::take_from_bytes(&lists).ok()?;
        let lists: [Vec<usize>; 2] = postcard::from_bytes(rest).unwrap_or_default();
        let [somes, readable_somes] = lists.map(decode);

        let readable = (!replacements.is_empty()).then(|| replace(cbor, &replacements)).flatten();
        Some((
            Self { cbor: cbor.into(), somes, is_readable: false },
            readable.map(|it| Self { cbor: it.into(), somes: readable_somes, is_readable: true }),
        ))
    }
}

/// Returns the marks of the null at `offset`.
pub(super) fn somes_at(somes: &[SomeMark], offset: usize) -> &[SomeMark] {
    let somes = &somes[somes.partition_point(|it| it.offset < offset)..];
    &somes[..somes.partition_point(|it| it.offset == offset)]
}

fn encode(somes: &[SomeMark]) -> Vec<usize> {
    let mut previous = 0;
    let number = |it: &SomeMark| {
        2 * (it.offset - mem::replace(&mut previous, it.offset)) + usize::from(it.holds_option)
    };
    somes.iter().map(number).collect()
}

fn decode(numbers: Vec<usize>) -> Vec<SomeMark> {
    let mut offset = 0_usize;
    let mark = |number: usize| {
        offset = offset.saturating_add(number / 2);
        SomeMark { offset, holds_option: number % 2 == 1 }
    };
    numbers.into_iter().map(mark).collect()
}

/// Encodes the metadata as CBOR tags. `somes` are the marks of the compact form.
pub(super) fn tags(replacements: &[Replacement], somes: &[SomeMark]) -> postcard::Result<Vec<u8>> {
    let readable =
        if replacements.is_empty() { Vec::new() } else { shift_marks(somes, replacements) };
    let mut lists = postcard::to_allocvec(replacements)?;
    if !somes.is_empty() || !readable.is_empty() {
        lists = postcard::to_extend(&[encode(somes), encode(&readable)], lists)?;
    }
    lists.resize(lists.len().next_multiple_of(TAG_DATA), 0);
    Ok(lists.chunks(TAG_DATA).flat_map(|data| TAG.iter().chain(data)).copied().collect())
}

/// Returns the marks of the human-readable form, given those of the compact one.
fn shift_marks(mut somes: &[SomeMark], replacements: &[Replacement]) -> Vec<SomeMark> {
    let mut shift_marks = Vec::new();
    // The end of the last replacement, in each form.
    let mut compact = 0;
    let mut readable = 0;
    let shift = |mark: &SomeMark, from, to| SomeMark { offset: mark.offset - from + to, ..*mark };
    for replacement in replacements {
        let before = somes.iter().take_while(|mark| mark.offset < replacement.start);
        shift_marks.extend(before.map(|mark| shift(mark, compact, readable)));
        readable += replacement.start - compact;
        shift_marks.extend(replacement.somes.iter().map(|mark| shift(mark, 0, readable)));
        readable += replacement.form.len();
        compact = replacement.end;
        somes = &somes[somes.partition_point(|mark| mark.offset < compact)..];
    }
    shift_marks.extend(somes.iter().map(|mark| shift(mark, compact, readable)));
    shift_marks
}

/// Returns the CBOR with the human-readable forms, if the replacements are valid.
fn replace(cbor: &[u8], replacements: &[(usize, usize, &[u8])]) -> Option<Vec<u8>> {
    let mut readable = Vec::with_capacity(cbor.len());
    let mut copied = 0;
    for &(start, end, form) in replacements {
        readable.extend_from_slice(cbor.get(copied..start).filter(|_| start <= end)?);
        readable.extend_from_slice(form);
        copied = end;
    }
    readable.extend_from_slice(cbor.get(copied..)?);
    Some(readable)
}
