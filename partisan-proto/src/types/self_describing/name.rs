//! Finds the name under which serde knows a struct or an enum.
//!
//! serde reveals a value's type name only to a serializer. The probe here takes the name from the
//! first call, and aborts the serialization with an error that carries it.

use core::fmt;

use serde::ser::{self, Impossible, Serialize, Serializer};

use super::DECLARED;

/// Returns the name of the struct or enum that the value serializes as, if any.
pub(super) fn name_of_value(value: &(impl Serialize + ?Sized)) -> Option<&'static str> {
    value.serialize(NameProbe::default()).err().and_then(|Name(name)| name)
}

#[derive(Default)]
struct NameProbe {
    /// Makes a type of `self_describing!` write its derived form, which has the name.
    is_declared: bool,
}

/// The result of the probe, which serde propagates as an error.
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

macro_rules! without_name {
    ($($method:ident($($argument:ty),*) -> $ok:ty),* $(,)?) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$ok, Name> {
            Err(Name(None))
        })*
    };
}

type Unsupported = Impossible<(), Name>;

impl Serializer for NameProbe {
    type Ok = ();
    type Error = Name;
    type SerializeSeq = Unsupported;
    type SerializeTuple = Unsupported;
    type SerializeTupleStruct = Unsupported;
    type SerializeTupleVariant = Unsupported;
    type SerializeMap = Unsupported;
    type SerializeStruct = Unsupported;
    type SerializeStructVariant = Unsupported;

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
        serialize_seq(Option<usize>) -> Unsupported,
        serialize_tuple(usize) -> Unsupported,
        serialize_map(Option<usize>) -> Unsupported,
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

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Unsupported, Name> {
        Err(Name(Some(name)))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Unsupported, Name> {
        Err(Name(Some(name)))
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Unsupported, Name> {
        Err(Name(Some(name)))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Unsupported, Name> {
        Err(Name(Some(name)))
    }

    fn is_human_readable(&self) -> bool {
        self.is_declared
    }
}
