//! Decodes a value that must fill a payload completely, and checks its type against the payload's trailer.

use core::cell::Cell;
use core::hash::{Hash, Hasher};

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IntoDeserializer};

use super::fingerprint::{Fingerprint, Kind, Record, Recorder, hash_variant};
use super::limited::{Check, ContainerCheck, Limited, Shape};
use super::read_error::MISMATCH;
use super::trailer;

/// A name that no variant has. Only a `#[serde(other)]` variant takes it.
const UNKNOWN_VARIANT: &str = "\0";

/// Deserializes a postcard value, which must consume all of the bytes before any trailer.
///
/// The payload of a typed send, or of [`write_checked`](super::write_checked), has a trailer, and is refused if it
/// was written as another type. The bytes of [`write_whole`](super::write_whole) have none, so they decode as any
/// type of the same shape.
///
/// A trailer is recognized by the last six bytes. A value without one that ends in bytes or a float ends like
/// that by chance once in 2^42, and is then refused. If others choose those bytes, and you store them, use
/// `write_checked`, or read them with `postcard::from_bytes`.
///
/// # Errors
/// The bytes have another shape or type, or bytes remain after the value: [`NotRead`](super::NotRead) displays the
/// likely cause. A value with more than 512 levels, or one that would take more than 1 MiB of stack, is
/// [`postcard::Error::SerdeDeCustom`].
#[doc(alias = "deserialize")]
pub fn read_whole<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, postcard::Error> {
    let mut reading = Reading::default();
    let value = reading.take_trailer(bytes);
    reading.read(value)
}

/// Like [`read_whole`], for bytes that never have a trailer, such as stored state and the keys of a store. They
/// decode even if they end like one.
///
/// # Errors
/// As [`read_whole`].
pub fn read_exact<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, postcard::Error> {
    Reading::default().read(bytes)
}

/// Like [`read_whole`], for the protocol's own types, which have no trailer. None of them is recursive, so they
/// need no depth limit, and they compile faster without it.
pub(crate) fn read_flat<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, postcard::Error> {
    match postcard::take_from_bytes(bytes)? {
        (value, []) => Ok(value),
        (_, _) => Err(postcard::Error::DeserializeBadEncoding),
    }
}

/// The state of a reader.
#[derive(Default)]
struct Reading<'a> {
    written: Option<Fingerprint<'a>>,
    recorder: Recorder,
    /// Whether the next variant is an `Ok` that the fingerprint does not cover.
    is_before_ok: Cell<bool>,
    has_wrong_variant: Cell<bool>,
}

/// A reader's view of the container that it is decoding.
struct Checker<'a> {
    reading: &'a Reading<'a>,
    shape: Shape,
    position: Cell<u32>,
}

impl<'a> Reading<'a> {
    /// Keeps the fingerprint of a payload, and returns its value.
    #[inline]
    fn take_trailer(&mut self, payload: &'a [u8]) -> &'a [u8] {
        let Some((value, trailer)) = trailer::split(payload) else { return payload };
        self.written = Fingerprint::parse(trailer);
        self.is_before_ok.set(self.written.is_some_and(|it| it.is_in_ok));
        value
    }

    #[inline]
    fn read<T: Deserialize<'a>>(&self, value: &'a [u8]) -> Result<T, postcard::Error> {
        let mut from = postcard::Deserializer::from_bytes(value);
        let value = T::deserialize(Limited::checking(&mut from, self));
        let is_refused = || self.written.as_ref().is_some_and(|it| !it.admits(&self.recorder));
        if self.has_wrong_variant.get() || (value.is_ok() && is_refused()) {
            return Err(MISMATCH);
        }
        if value.is_ok() && !from.finalize()?.is_empty() {
            return Err(postcard::Error::DeserializeBadEncoding);
        }
        value
    }

    /// Records a variant. Returns the writer's hash of its name, if the fingerprint has it.
    #[inline]
    fn on_variant(&self, index: u32) -> Option<[u8; 2]> {
        if self.is_before_ok.take() {
            return None;
        }
        self.written?.variant(self.recorder.place_variant(index)?)
    }

    #[inline]
    fn on_field(&self, names: &[&'static str], position: u32) {
        self.recorder.on_field(position, names.get(position as usize).copied().unwrap_or_default());
        self.recorder.on_kind(Kind::Element);
    }
}

impl<'a> Check for &'a Reading<'a> {
    type Container = Checker<'a>;

    #[inline]
    fn on_kind(self, kind: Kind) {
        self.recorder.on_kind(kind);
    }

    #[inline]
    fn within(self, shape: Shape) -> Checker<'a> {
        Checker { reading: self, shape, position: Cell::new(0) }
    }
}

impl<'a> ContainerCheck for Checker<'a> {
    type Element = &'a Reading<'a>;

    #[inline]
    fn element(&self) -> Self::Element {
        self.reading
    }

    /// A struct of one field leaves no trace. Serde lists aliases among the fields, so only the request for a
    /// second field shows that the first one counts.
    #[inline]
    fn before_element(&self) {
        if let (Shape::Fields(names @ [_, _, ..]), 1) = (self.shape, self.position.get()) {
            self.reading.on_field(names, 0);
        }
    }

    #[inline]
    fn on_element(&self) {
        let position = self.position.replace(self.position.get().wrapping_add(1));
        match self.shape {
            Shape::Fields(names) if position > 0 => self.reading.on_field(names, position),
            Shape::Tuple => self.reading.on_kind(Kind::Element),
            _ => {}
        }
    }

    #[inline]
    fn variant<'de, S: DeserializeSeed<'de>, D: Deserializer<'de>>(
        &self,
        seed: S,
        from: D,
    ) -> Result<S::Value, D::Error> {
        let index = u32::deserialize(from)?;
        let identified = match (self.reading.on_variant(index), self.shape) {
            (Some(written), Shape::Variants(names)) => {
                Identified::find(names, index, written, is_derived::<S::Value>())
            }
            _ => Identified::ByIndex,
        };

        let by_name = |seed: S, name: &str| {
            let variant: Result<_, D::Error> = seed.deserialize(name.into_deserializer());
            variant.ok()
        };
        let variant = match identified {
            Identified::ByIndex => return seed.deserialize(index.into_deserializer()),
            Identified::ByName(name) => {
                by_name(seed, name).filter(|it| index_of(it).is_none_or(|own| own == index))
            }
            // The catch-all variant comes last, so a lower index is that of a known variant.
            Identified::Unknown => by_name(seed, UNKNOWN_VARIANT)
                .filter(|it| index_of(it).is_none_or(|own| own <= index)),
            Identified::Moved => None,
        };
        variant.ok_or_else(|| {
            self.reading.has_wrong_variant.set(true);
            D::Error::custom("the variant has another name")
        })
    }
}

/// What the reader's list of variants says about the one that was written. Serde lists aliases among the names,
/// so a name's position may exceed the index of its variant.
enum Identified {
    ByIndex,
    /// Only the decoded identifier shows whether aliases have shifted this name, or its variant has moved.
    ByName(&'static str),
    Moved,
    Unknown,
}

impl Identified {
    #[inline]
    fn find(names: &[&'static str], index: u32, written: [u8; 2], takes_names: bool) -> Self {
        match names.get(index as usize) {
            Some(name) if hash_variant(name) == written => {
                if takes_names && index > 0 {
                    Self::ByName(name)
                } else {
                    Self::ByIndex
                }
            }
            _ => Self::find_elsewhere(names, index as usize, written),
        }
    }

    fn find_elsewhere(names: &[&'static str], index: usize, written: [u8; 2]) -> Self {
        match names.iter().rposition(|name| hash_variant(name) == written) {
            Some(position) if position > index => Self::ByName(names[position]),
            Some(_) => Self::Moved,
            // An index beyond the list fails to decode, or is read as `#[serde(other)]`.
            None if index >= names.len() => Self::ByIndex,
            None => Self::Unknown,
        }
    }
}

/// Whether serde has derived this identifier of variants, so that it also takes names. Another may take only an index.
#[inline]
fn is_derived<T>() -> bool {
    core::any::type_name::<T>().ends_with("::__Field")
}

/// The index of a derived variant identifier, which is an enum without fields. `None` for another identifier,
/// such as that of erased-serde.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_never_have_a_trailer_may_end_like_one() {
        let lookalike = crate::types::write_checked(&6_u8).unwrap();
        assert_eq!(read_exact(&lookalike), Ok(&lookalike[1..]));
    }

    #[test]
    fn bytes_after_the_value_are_an_error() {
        let text = postcard::to_allocvec("hello").unwrap();
        assert_eq!(read_whole::<alloc::string::String>(&text).unwrap(), "hello");
        assert!(read_whole::<u32>(&text).is_err());
        assert!(read_whole::<()>(&text).is_err());
        assert!(read_whole::<u8>(&[]).is_err());
    }
}
