//! Finds the name under which serde knows a struct or an enum.
//!
//! serde passes the name to serializers and deserializers, and to nobody else. The ones here take
//! the name from the first call, and end it with an error.

use core::fmt;

use serde::de::{self, Deserialize, Deserializer, Visitor};
use serde::ser::{self, Impossible, Serialize, Serializer};

use crate::types::limited::DECLARED;

/// The name of the struct or enum as which this value is written, if it is one.
pub(super) fn name_of_value(value: &(impl Serialize + ?Sized)) -> Option<&'static str> {
    value.serialize(NameProbe::default()).err().and_then(|Name(name)| name)
}

/// The name of the struct or enum as which this type is read, if it is one.
pub(super) fn name_of_type<'de, T: Deserialize<'de>>() -> Option<&'static str> {
    T::deserialize(NameProbe::default()).err().and_then(|Name(name)| name)
}

#[derive(Default)]
struct NameProbe {
    /// Makes a type of `self_describing!` write its derived form, which has the name.
    is_declared: bool,
}

/// The answer, which serde carries as an error.
#[derive(Debug)]
struct Name(Option<&'static str>);

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.unwrap_or("no name"))
    }
}

impl core::error::Error for Name {}

impl ser::Error for Name {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(None)
    }
}

impl de::Error for Name {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(None)
    }
}

macro_rules! without_name {
    ($($method:ident($($argument:ty),*) -> $ok:ty),* $(,)?) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$ok, Name> {
            Err(Name(None))
        })*
    };
}

type No = Impossible<(), Name>;

impl Serializer for NameProbe {
    type Ok = ();
    type Error = Name;
    type SerializeSeq = No;
    type SerializeTuple = No;
    type SerializeTupleStruct = No;
    type SerializeTupleVariant = No;
    type SerializeMap = No;
    type SerializeStruct = No;
    type SerializeStructVariant = No;

    without_name! {
        serialize_bool(bool) -> (),
        serialize_i8(i8) -> (),
        serialize_i16(i16) -> (),
        serialize_i32(i32) -> (),
        serialize_i64(i64) -> (),
        serialize_i128(i128) -> (),
        serialize_u8(u8) -> (),
        serialize_u16(u16) -> (),
        serialize_u32(u32) -> (),
        serialize_u64(u64) -> (),
        serialize_u128(u128) -> (),
        serialize_f32(f32) -> (),
        serialize_f64(f64) -> (),
        serialize_char(char) -> (),
        serialize_str(&str) -> (),
        serialize_bytes(&[u8]) -> (),
        serialize_none() -> (),
        serialize_unit() -> (),
        serialize_seq(Option<usize>) -> No,
        serialize_tuple(usize) -> No,
        serialize_map(Option<usize>) -> No,
    }

    fn serialize_some<T: Serialize + ?Sized>(self, _: &T) -> Result<(), Name> {
        Err(Name(None))
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<(), Name> {
        Err(Name(Some(name)))
    }

    fn serialize_unit_variant(
        self,
        name: &'static str,
        _: u32,
        _: &'static str,
    ) -> Result<(), Name> {
        Err(Name(Some(name)))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Name> {
        if name == DECLARED {
            value.serialize(Self { is_declared: true })
        } else {
            Err(Name(Some(name)))
        }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _: u32,
        _: &'static str,
        _: &T,
    ) -> Result<(), Name> {
        Err(Name(Some(name)))
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<No, Name> {
        Err(Name(Some(name)))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<No, Name> {
        Err(Name(Some(name)))
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<No, Name> {
        Err(Name(Some(name)))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<No, Name> {
        Err(Name(Some(name)))
    }

    fn is_human_readable(&self) -> bool {
        self.is_declared
    }
}

impl<'de> Deserializer<'de> for NameProbe {
    type Error = Name;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Name> {
        Err(Name(None))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: V,
    ) -> Result<V::Value, Name> {
        Err(Name(Some(name)))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Name> {
        if name == DECLARED { visitor.visit_some(self) } else { Err(Name(Some(name))) }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: usize,
        _: V,
    ) -> Result<V::Value, Name> {
        Err(Name(Some(name)))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Name> {
        Err(Name(Some(name)))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Name> {
        Err(Name(Some(name)))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit seq tuple map identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}
