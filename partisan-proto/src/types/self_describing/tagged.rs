//! Passes a CBOR tag to the types of ciborium that keep one, such as `ciborium::Value`.
//!
//! serde's data model has no tags, so these types deserialize an enum with the variants
//! `Untagged(value)` and `Tagged(tag, value)`.

use serde::de::value::{StrDeserializer, U64Deserializer};
use serde::de::{DeserializeSeed, EnumAccess, SeqAccess, VariantAccess, Visitor};

use super::mismatch::Mismatch;
use super::reader::Reader;

/// The name of that enum.
pub(super) const TAG_ENUM: &str = "@@TAG@@";

type Result<T> = core::result::Result<T, Mismatch>;

/// The parts of a tagged value that are still to be read.
pub(super) struct Tagged<'a, 'de> {
    tag: Option<u64>,
    value: Option<Reader<'a, 'de>>,
}

impl<'a, 'de> Tagged<'a, 'de> {
    pub(super) const fn new(tag: Option<u64>, value: Reader<'a, 'de>) -> Self {
        Self { tag, value: Some(value) }
    }
}

impl<'de> EnumAccess<'de> for Tagged<'_, 'de> {
    type Error = Mismatch;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let name = if self.tag.is_some() { "@@TAGGED@@" } else { "@@UNTAGGED@@" };
        Ok((seed.deserialize(StrDeserializer::<Mismatch>::new(name))?, self))
    }
}

impl<'de> VariantAccess<'de> for Tagged<'_, 'de> {
    type Error = Mismatch;

    fn unit_variant(self) -> Result<()> {
        Err(Mismatch::malformed())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.value.ok_or_else(Mismatch::malformed)?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], _: V) -> Result<V::Value> {
        Err(Mismatch::malformed())
    }
}

impl<'de> SeqAccess<'de> for Tagged<'_, 'de> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        match self.tag.take() {
            Some(tag) => seed.deserialize(U64Deserializer::new(tag)).map(Some),
            None => self.value.take().map(|value| seed.deserialize(value)).transpose(),
        }
    }
}
