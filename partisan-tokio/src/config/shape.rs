//! Reflection for settings types: probes a `Deserialize` implementation to find out which keys it
//! has, and what kind of value each one holds.

use std::cell::Cell;

use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess,
    VariantAccess, Visitor,
};
use serde::forward_to_deserialize_any;

/// What a key can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A table with these keys.
    Table(&'static [&'static str]),
    /// A table whose keys are names that the user chooses.
    Named,
    /// One of these words, or a table with one of them as its only key.
    Choice(&'static [&'static str]),
    List,
    Text,
    /// A number or a boolean.
    Plain,
    /// The type does not reveal its shape, as for a tagged enum or a field under `flatten`.
    Opaque,
}

/// What the key at a path holds, or `None` if there is no such key.
pub(crate) fn shape<T: DeserializeOwned>(path: &[String]) -> Option<Shape> {
    let found = Cell::new(None);
    // This always fails, because the probe aborts deserialization once it reaches the key.
    let _ = T::deserialize(Probe { path, found: &found });
    found.get()
}

/// A deserializer that follows a key path, and records which type is requested at its end.
#[derive(Clone, Copy)]
struct Probe<'a> {
    path: &'a [String],
    found: &'a Cell<Option<Shape>>,
}

impl<'a> Probe<'a> {
    /// Records the shape if the path ends here. Otherwise returns the next key, and a probe for the
    /// rest of the path.
    fn step(self, shape: Shape) -> Result<(&'a str, Self), Error> {
        let Some((next, path)) = self.path.split_first() else {
            self.found.set(Some(shape));
            return Err(Error::custom("found"));
        };
        Ok((next.as_str(), Self { path, ..self }))
    }

    fn end<T>(self, shape: Shape) -> Result<T, Error> {
        self.step(shape)?;
        Err(Error::custom("there are no keys below"))
    }
}

macro_rules! plain {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            self.end(Shape::Plain)
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.end(Shape::Opaque)
    }

    fn deserialize_str<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.end(Shape::Text)
    }

    fn deserialize_string<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.end(Shape::Text)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.end(Shape::List)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Below(self.step(Shape::Named)?))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(Below(self.step(Shape::Table(fields))?))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(Below(self.step(Shape::Choice(variants))?))
    }

    plain! {
        deserialize_bool deserialize_f32 deserialize_f64 deserialize_i8 deserialize_i16 deserialize_i32
        deserialize_i64 deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct
        tuple tuple_struct identifier ignored_any
    }
}

/// The next key of the path, and a probe for the rest of it.
struct Below<'a>((&'a str, Probe<'a>));

impl<'de> MapAccess<'de> for Below<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        seed.deserialize(StrDeserializer::new(self.0.0)).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(self.0.1)
    }
}

impl<'de> EnumAccess<'de> for Below<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let (next, _) = self.0;
        Ok((seed.deserialize(StrDeserializer::<Error>::new(next))?, self))
    }
}

impl<'de> VariantAccess<'de> for Below<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Err(Error::custom("there are no keys below"))
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.0.1)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there are no keys below"))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.1.deserialize_struct("", fields, visitor)
    }
}
