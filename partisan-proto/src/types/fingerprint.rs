//! A short fingerprint of the serde calls that wrote a plain value.
//!
//! Postcard writes neither types nor names, so an `i32` also decodes as a `u32`, with another value. The
//! fingerprint travels beside the payload. The reader records its own calls while it decodes, and compares.
//!
//! | Part | What it holds | The reader refuses the value |
//! |---|---|---|
//! | kinds | A hash of each number's [`Kind`], and of the layout | if its own hash differs |
//! | fields | Two hashes of all field names: without and with their positions | if only the second differs |
//! | variants | The hashed names of up to four variants | if it has such a name at another index |
//!
//! So a rename passes, and a reordering does not. [`NotRead`] lists what stays unchecked.

use core::cell::Cell;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::num::NonZeroU16;

use bytes::Bytes;
use serde::de::{DeserializeSeed, Deserializer, Error, IntoDeserializer};
use serde::{Deserialize, Serialize};

use super::limited::{Check, Limited, Shape};
use super::serialized::write_recorded;
use super::trailer::without_trailer;

/// The error of a value that was written as another type. Postcard has no variant of its own for that.
pub(crate) const MISMATCH: postcard::Error = postcard::Error::DeserializeBadCrc;
const VARIANTS: usize = 4;
/// Says that a fingerprint describes only the value that its payload encloses.
const ENCLOSED: u16 = 1 << 15;

/// Describes the type of one encoded value: see the [module](self). For drivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[doc(hidden)]
pub struct Fingerprint {
    /// The hash, and the bit [`ENCLOSED`].
    kinds: NonZeroU16,
    /// The widest part, because its collisions refuse a good value. Those of the others miss a mistake.
    field_names: u32,
    field_order: u16,
    variants: [u16; VARIANTS],
}

/// An encoded value, with its fingerprint if it has one. For drivers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Encoded {
    pub bytes: Bytes,
    pub fingerprint: Option<Fingerprint>,
}

/// What the fingerprint tells apart. A `u8`, a unit and a newtype leave no trace, so `Vec<u8>` equals `Bytes`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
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
    /// A writer fills these, and a reader starts with those of the writer.
    variants: [Cell<u16>; VARIANTS],
    variant_count: Cell<usize>,
    /// A bit for each index, modulo 64, of the variants so far.
    indexes: Cell<u64>,
    has_moved_variant: Cell<bool>,
}

impl Fingerprint {
    /// The length on the wire, in bytes.
    pub const LENGTH: usize = 16;

    /// The bytes on the wire: the field names, the kinds, the field order and the variants, each little-endian.
    #[inline]
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::LENGTH] {
        let parts = [self.kinds.get(), self.field_order].into_iter().chain(self.variants);
        let rest = parts.rev().fold(0, |all, part| all << 16 | u128::from(part));
        (rest << 32 | u128::from(self.field_names)).to_le_bytes()
    }

    /// The inverse of [`Fingerprint::to_bytes`]. `None` for bytes that no value has.
    #[inline]
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let all = u128::from_le_bytes(bytes.try_into().ok()?);
        let part = |index: usize| (all >> (32 + 16 * index)) as u16;
        Some(Self {
            kinds: NonZeroU16::new(part(0))?,
            field_names: all as u32,
            field_order: part(1),
            variants: [2, 3, 4, 5].map(part),
        })
    }

    /// Decodes a value that must fill `bytes`, and checks it if there is a fingerprint.
    ///
    /// # Errors
    /// As [`read_whole`](super::read_whole), or the value was written as another type. [`NotRead`] says which.
    pub fn read<'a, T: Deserialize<'a>>(
        written: Option<Self>,
        bytes: &'a [u8],
    ) -> Result<T, postcard::Error> {
        let variants = written.map_or([0; VARIANTS], |it| it.variants).map(Cell::new);
        // Without a fingerprint, no variant is left to check.
        let variant_count = Cell::new(if written.is_some() { 0 } else { VARIANTS });
        let recorder = Recorder { variants, variant_count, ..Recorder::default() };

        let mut from = postcard::Deserializer::from_bytes(without_trailer(bytes));
        let check = Checker { recorder: &recorder, shape: Shape::Sequence, position: 0 };
        let value = T::deserialize(Limited::checking(&mut from, check));
        if recorder.has_moved_variant.get() {
            return Err(MISMATCH);
        }

        let value = value?;
        match written {
            Some(written) if !written.admits(recorder.finish()) => Err(MISMATCH),
            _ if !from.finalize()?.is_empty() => Err(postcard::Error::DeserializeBadEncoding),
            _ => Ok(value),
        }
    }

    /// Marks this as the fingerprint of a call inside a request to a router.
    pub(crate) fn enclose(self) -> Self {
        Self { kinds: self.kinds | ENCLOSED, ..self }
    }

    /// The inverse of [`Fingerprint::enclose`]. `None` if this describes the whole request.
    pub(crate) fn enclosed(self) -> Option<Self> {
        let kinds = NonZeroU16::new(self.kinds.get() ^ ENCLOSED).filter(|it| *it < self.kinds)?;
        Some(Self { kinds, ..self })
    }

    #[inline]
    const fn admits(self, read: Self) -> bool {
        let has_moved_fields =
            self.field_names == read.field_names && self.field_order != read.field_order;
        self.kinds.get() & !ENCLOSED == read.kinds.get() && !has_moved_fields
    }
}

impl Encoded {
    /// Serializes a value, with its fingerprint.
    ///
    /// # Errors
    /// As [`write_whole`](super::write_whole).
    #[inline]
    pub fn write(value: &(impl Serialize + ?Sized)) -> Result<Self, postcard::Error> {
        Self::write_behind(&[], value)
    }

    /// Like [`Encoded::write`], after a prefix that the fingerprint does not cover.
    #[inline]
    pub(crate) fn write_behind(
        prefix: &[u8],
        value: &(impl Serialize + ?Sized),
    ) -> Result<Self, postcard::Error> {
        let (bytes, recorder) = write_recorded::<Recorder>(prefix, value)?;
        Ok(Self { bytes, fingerprint: Some(recorder.finish()) })
    }

    /// Decodes the value.
    ///
    /// # Errors
    /// As [`Fingerprint::read`].
    #[inline]
    pub fn read<'a, T: Deserialize<'a>>(&'a self) -> Result<T, postcard::Error> {
        Fingerprint::read(self.fingerprint, &self.bytes)
    }
}

impl From<Bytes> for Encoded {
    #[inline]
    fn from(bytes: Bytes) -> Self {
        Self { bytes, fingerprint: None }
    }
}

impl Recorder {
    #[inline]
    fn finish(&self) -> Fingerprint {
        Fingerprint {
            kinds: NonZeroU16::new((self.kinds.get() >> 17) as u16).unwrap_or(NonZeroU16::MIN),
            field_names: self.field_names.get(),
            field_order: fold(self.field_order.get()),
            variants: self.variants.each_ref().map(Cell::get),
        }
    }

    /// The place for the name of the next variant, if it gets one. That depends only on the indexes, so
    /// both sides agree. Skipping repeats leaves places for the other variants of a long list.
    #[inline]
    fn place_of_variant(&self, index: u32) -> Option<&Cell<u16>> {
        let count = self.variant_count.get();
        let place = self.variants.get(count)?;
        let seen = self.indexes.replace(self.indexes.get() | 1 << (index % 64));
        if count >= 2 && seen == self.indexes.get() {
            return None;
        }
        self.variant_count.set(count + 1);
        Some(place)
    }
}

impl Record for Recorder {
    #[inline]
    fn on_kind(&self, kind: Kind) {
        self.kinds.set((self.kinds.get().rotate_left(5) ^ kind as u32).wrapping_mul(0x9E37_79B1));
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
        self.on_kind(Kind::Variant);
        if let Some(place) = self.place_of_variant(index) {
            place.set(fold(hash_name(name)));
        }
    }
}

/// A reader's view of the value that it is decoding.
#[derive(Clone, Copy)]
struct Checker<'a> {
    recorder: &'a Recorder,
    shape: Shape,
    position: u32,
}

impl Check for Checker<'_> {
    #[inline]
    fn on_kind(&self, kind: Kind) {
        self.recorder.on_kind(kind);
    }

    #[inline]
    fn within(self, shape: Shape) -> Self {
        Self { shape, position: 0, ..self }
    }

    #[inline]
    fn on_element(&mut self) {
        if let Shape::Fields(names) = self.shape {
            let name = names.get(self.position as usize).copied().unwrap_or_default();
            self.recorder.on_field(self.position, name);
            self.position += 1;
        }
        if !matches!(self.shape, Shape::Sequence) {
            self.recorder.on_kind(Kind::Element);
        }
    }

    #[inline]
    fn variant<'de, S: DeserializeSeed<'de>, D: Deserializer<'de>>(
        self,
        seed: S,
        from: D,
    ) -> Result<S::Value, D::Error> {
        let index = u32::deserialize(from)?;
        self.recorder.on_kind(Kind::Variant);
        let Some(name) = self.name_elsewhere(index) else {
            return seed.deserialize(index.into_deserializer());
        };

        // Serde lists aliases among the names, so only the decoded identifier shows the true index.
        let variant: Result<_, D::Error> = seed.deserialize(name.into_deserializer());
        variant.ok().filter(|it| index_of(it) == Some(index)).ok_or_else(|| {
            self.recorder.has_moved_variant.set(true);
            D::Error::custom("the variant has another index")
        })
    }
}

impl Checker<'_> {
    /// The writer's name for the variant with this index, if the reader lists it at another position.
    #[inline]
    fn name_elsewhere(&self, index: u32) -> Option<&'static str> {
        let written = self.recorder.place_of_variant(index)?.get();
        let Shape::Variants(names) = self.shape else { return None };
        let is_written = |name: &&str| fold(hash_name(name)) == written;
        // An index beyond the list fails to decode, or is read as `#[serde(other)]`.
        let is_in_place = is_written(names.get(index as usize)?);
        if is_in_place { None } else { names.iter().copied().find(is_written) }
    }
}

/// The index of a derived variant identifier, which is an enum without fields.
fn index_of<T>(identifier: &T) -> Option<u32> {
    struct Index(Option<u32>);

    impl Hasher for Index {
        fn write(&mut self, _: &[u8]) {}

        fn write_isize(&mut self, index: isize) {
            self.0 = index.try_into().ok();
        }

        fn finish(&self) -> u64 {
            0
        }
    }

    let mut index = Index(None);
    core::mem::discriminant(identifier).hash(&mut index);
    index.0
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

/// Displays why a value could not be decoded, and what to do about it.
///
/// The reader of a call or a reply also refuses a value that was written as another type. It misses these mistakes:
///
/// - Fields that have moved, in a value in which any field is renamed or has an alias.
/// - A variant whose name the reader does not know, and whose index it has for another variant of the same layout.
/// - Variants that have moved, after the fourth in one value. After the second, one with the index of an earlier one
///   is skipped too.
/// - About one mistake in 30,000, whose hash collides.
///
/// Nothing is checked in a call that:
///
/// - reaches its server through a wrapping actor
/// - `GenServer::handle_other_call` or the predicate of a selective receive decodes
/// - a keyed router passes to another one, or gets as a `KeyedCall`
/// - an `Endpoint` passes on as bytes, to a function or an attached process
/// - `TestServer::call` or `World::ask` makes
/// - has a timeout of more than four hours, or would exceed the frame limit with 16 more bytes
#[derive(Clone, Copy, Debug)]
pub struct NotRead<'a>(pub &'a postcard::Error);

impl NotRead<'_> {
    /// Whether the value decodes, but was written as another type.
    #[must_use]
    pub fn is_mismatch(self) -> bool {
        *self.0 == MISMATCH
    }
}

impl fmt::Display for NotRead<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_mismatch() {
            return self.0.fmt(f);
        }
        f.write_str(
            "it was written as another type; give an integer literal its type, as in `21_u32`, keep \
             fields and variants in the same order, and put `#[serde(skip)]` variants last",
        )
    }
}
