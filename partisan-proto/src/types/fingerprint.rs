//! A short fingerprint of the serde calls that wrote a plain value.
//!
//! Postcard writes neither types nor names, so an `i32` also decodes as a `u32`, with another value. The
//! fingerprint is the [trailer](super::trailer) of the value's payload. The reader records its own calls while it
//! decodes, and [compares](super::whole).
//!
//! | Part | What it holds | The reader refuses the value |
//! |---|---|---|
//! | kinds | A hash of each number's [`Kind`], and of the layout | if its own hash differs |
//! | fields | Two hashes of all field names: without and with their positions | if only the second differs |
//! | variants | The hashed names of up to eight variants | unless it has each name at the same index |
//!
//! A number, a string or bytes need only their kind, which is the trailer's code. Other values have these contents,
//! in little-endian:
//!
//! ```text
//! kinds:22 bits  has_fields:1 bit  is_in_ok:1 bit  [field_names:u32  field_order:u16]  variant:u16 ...
//! ```

use alloc::vec::Vec;
use core::cell::Cell;

use super::serialized::CBOR_MARK;
use super::trailer::{self, MAX_SHORT_CODE, Trailer};

const MAX_VARIANTS: usize = 8;
/// How many variants are recorded even if they repeat an index.
const FIRST_VARIANTS: usize = 4;
const KIND_BITS: u32 = 22;
const HAS_FIELDS: u32 = 1 << KIND_BITS;
const IS_IN_OK: u32 = 2 << KIND_BITS;
/// Postcard's first byte of a `Result::Ok`.
const OK: u8 = 0;

/// Describes the type of one encoded value: see the [module](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fingerprint<'a> {
    kinds: u32,
    /// The widest part, because its collisions refuse a good value. Those of the others miss a mistake.
    field_names: u32,
    field_order: u16,
    /// Two bytes for each variant.
    variants: &'a [u8],
    /// Whether this describes only what follows the value's first variant: see [`wrap_in_ok`].
    pub(super) is_in_ok: bool,
}

/// What the fingerprint tells apart. A `u8`, a unit, a newtype and a struct of one field leave no trace, so
/// `Vec<u8>` equals `Bytes`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Bool = 1,
    I8,
    /// Any wider integer. Postcard's varints do not depend on the width.
    Signed,
    Unsigned,
    F32,
    F64,
    /// A sequence, a map, a string, a character or bytes.
    Sequence,
    Option,
    Variant,
    /// The end of a field, of an element of a tuple, or of a map's key or value.
    Element,
}

/// Observes the serde calls for one value. `()` ignores them.
pub(super) trait Record {
    #[inline]
    fn on_kind(&self, _: Kind) {}

    #[inline]
    fn on_bytes(&self, _: &[u8]) {}

    #[inline]
    fn on_field(&self, _position: u32, _name: &'static str) {}

    #[inline]
    fn on_variant(&self, _index: u32, _name: &'static str) {}
}

impl Record for () {}

/// Computes a fingerprint.
#[derive(Debug, Default)]
pub(super) struct Recorder {
    kinds: Cell<u32>,
    field_names: Cell<u32>,
    field_order: Cell<u32>,
    /// Only a writer fills these.
    variants: Cell<[[u8; 2]; MAX_VARIANTS]>,
    variant_count: Cell<usize>,
    /// Whether the last bytes that were written begin like a self-describing value.
    has_cbor: Cell<bool>,
    /// A bit for each index, modulo 64, of the variants so far.
    indexes: Cell<u64>,
}

impl<'a> Fingerprint<'a> {
    /// `None` for contents that no value has.
    #[inline]
    pub(super) fn parse(Trailer { code, contents }: Trailer<'a>) -> Option<Self> {
        if contents.is_empty() {
            return Some(Self { kinds: code.into(), ..Self::default() });
        }
        let (&[a, b, c], rest) = contents.split_first_chunk()?;
        let head = u32::from_le_bytes([a, b, c, 0]);
        let (&[a, b, c, d, e, f], variants) =
            if head & HAS_FIELDS == 0 { (&[0; 6], rest) } else { rest.split_first_chunk()? };
        Some(Self {
            kinds: head % HAS_FIELDS,
            field_names: u32::from_le_bytes([a, b, c, d]),
            field_order: u16::from_le_bytes([e, f]),
            variants,
            is_in_ok: head & IS_IN_OK != 0,
        })
    }

    /// Passes the parts of the trailer for a value of this length to `put`.
    #[inline]
    fn put_trailer(self, value_len: usize, mut put: impl FnMut(&[u8])) {
        let has_fields = self.field_names != 0;
        let head = self.kinds
            | (u32::from(has_fields) * HAS_FIELDS)
            | (u32::from(self.is_in_ok) * IS_IN_OK);
        if head <= MAX_SHORT_CODE.into() && self.variants.is_empty() {
            return put(&trailer::mark(value_len, head as u8));
        }

        let [a, b, c, _] = head.to_le_bytes();
        let [d, e, f, g] = self.field_names.to_le_bytes();
        let [h, i] = self.field_order.to_le_bytes();
        let start = [a, b, c, d, e, f, g, h, i];
        let start_len = if has_fields { start.len() } else { 3 };
        put(&start[..start_len]);
        put(self.variants);
        put(&trailer::mark(value_len, MAX_SHORT_CODE + (start_len + self.variants.len()) as u8));
    }

    /// The hashed name of the variant in this place.
    #[inline]
    pub(super) fn variant(self, place: usize) -> Option<[u8; 2]> {
        self.variants.get(2 * place..)?.first_chunk().copied()
    }

    /// Whether a reader that has made these calls may take the value, apart from its variants.
    #[inline]
    pub(super) fn admits(&self, reader: &Recorder) -> bool {
        let has_moved_fields = self.field_names != 0
            && self.field_names == reader.field_names.get()
            && self.field_order != fold(reader.field_order.get());
        self.kinds == reader.kinds() && !has_moved_fields
    }
}

impl Recorder {
    /// Passes the parts of the trailer for the value that was recorded to `put`.
    #[inline]
    pub(super) fn put_trailer(&self, value_len: usize, put: impl FnMut(&[u8])) {
        let variants = self.variants.get();
        let fingerprint = Fingerprint {
            kinds: self.kinds(),
            field_names: self.field_names.get(),
            field_order: fold(self.field_order.get()),
            variants: variants[..self.variant_count.get()].as_flattened(),
            is_in_ok: false,
        };
        fingerprint.put_trailer(value_len, put);
    }

    /// Whether the whole value was one run of bytes that describe themselves.
    #[inline]
    pub(super) const fn is_self_describing(&self) -> bool {
        self.has_cbor.get() && self.kinds.get() == Kind::Sequence as u32
    }

    /// Records a variant, and returns the place for its name if it gets one. That depends only on the indexes,
    /// so both sides agree. Skipping repeats leaves places for the other variants of a long list.
    #[inline]
    pub(super) fn place_variant(&self, index: u32) -> Option<usize> {
        self.on_kind(Kind::Variant);
        let place = self.variant_count.get();
        let seen = self.indexes.replace(self.indexes.get() | 1 << (index % 64));
        let is_repeat = seen == self.indexes.get();
        if place >= MAX_VARIANTS || (place >= FIRST_VARIANTS && is_repeat) {
            return None;
        }
        self.variant_count.set(place + 1);
        Some(place)
    }

    #[inline]
    const fn kinds(&self) -> u32 {
        let hash = self.kinds.get();
        (hash ^ hash >> KIND_BITS) % (1 << KIND_BITS)
    }
}

impl Record for Recorder {
    /// The hash of a single kind is that kind, which fits the code of a trailer.
    #[inline]
    fn on_kind(&self, kind: Kind) {
        self.kinds.set(self.kinds.get().wrapping_mul(0x9E37_79B1).rotate_left(13) ^ kind as u32);
    }

    #[inline]
    fn on_bytes(&self, bytes: &[u8]) {
        self.on_kind(Kind::Sequence);
        self.has_cbor.set(bytes.starts_with(&CBOR_MARK));
    }

    #[inline]
    fn on_field(&self, position: u32, name: &'static str) {
        let hash = hash_name(name);
        let at_position = hash.rotate_left(position).wrapping_mul(2 * position + 1);
        self.field_names.set(self.field_names.get().wrapping_add(hash));
        self.field_order.set(self.field_order.get().wrapping_add(at_position));
    }

    #[inline]
    fn on_variant(&self, index: u32, name: &'static str) {
        if let Some(place) = self.place_variant(index) {
            let variants: &Cell<[[u8; 2]]> = &self.variants;
            variants.as_slice_of_cells()[place].set(hash_variant(name));
        }
    }
}

/// Turns the payload of a value into that of `Ok(value)`, without knowing its type.
pub(crate) fn wrap_in_ok(payload: &[u8]) -> Vec<u8> {
    let mut wrapped = Vec::with_capacity(payload.len() + 4);
    wrapped.push(OK);
    append_with_flag(wrapped, payload, 0, true)
}

/// The inverse of [`wrap_in_ok`]. `None` if the value is no `Ok`.
pub(crate) fn unwrap_ok(payload: &[u8]) -> Option<Vec<u8>> {
    let is_ok = trailer::without_trailer(payload).first() == Some(&OK);
    is_ok.then(|| append_with_flag(Vec::with_capacity(payload.len()), payload, 1, false))
}

/// Appends the value of a payload from `start` on, and its fingerprint with this flag. A fingerprint that has the
/// flag already is dropped.
fn append_with_flag(mut out: Vec<u8>, payload: &[u8], start: usize, is_in_ok: bool) -> Vec<u8> {
    out.extend_from_slice(&trailer::without_trailer(payload)[start..]);
    let fingerprint = trailer::split(payload).and_then(|(_, it)| Fingerprint::parse(it));
    if let Some(fingerprint) = fingerprint.filter(|it| it.is_in_ok != is_in_ok) {
        Fingerprint { is_in_ok, ..fingerprint }.put_trailer(out.len(), |part| out.extend(part));
    }
    out
}

#[inline]
pub(super) fn hash_variant(name: &str) -> [u8; 2] {
    fold(hash_name(name)).to_le_bytes()
}

/// Hashes a name by its length and its bytes. It reads whole words, because it runs for each field.
#[inline]
fn hash_name(name: &str) -> u32 {
    let mix = |hash: u64, word: u32| {
        (hash.rotate_left(29) ^ u64::from(word)).wrapping_mul(0x9E37_79B9_7F4A_7C15)
    };
    let bytes = name.as_bytes();
    let last = match (bytes.last_chunk(), bytes) {
        (Some(word), _) => u32::from_le_bytes(*word),
        (None, [first, .., last]) => u32::from_le_bytes([*first, bytes[1], *last, 0]),
        (None, short) => short.first().copied().unwrap_or(0).into(),
    };
    let words = bytes.chunks_exact(4).map(|it| u32::from_le_bytes([it[0], it[1], it[2], it[3]]));
    (mix(words.fold(bytes.len() as u64, mix), last) >> 32) as u32
}

#[inline]
const fn fold(hash: u32) -> u16 {
    (hash ^ hash >> 16) as u16
}
