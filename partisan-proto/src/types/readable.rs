//! A serializer that rejects values that the receiver could not deserialize.
//!
//! Postcard encodes neither field names nor types. A skipped field, or a type that needs
//! `deserialize_any`, would therefore fail at the receiver, where the mistake cannot be fixed. The
//! sender can detect most of these cases from the calls that serde makes.

use core::any::type_name;
use core::fmt::Display;

use postcard::Error;
use postcard::ser_flavors::Flavor;
use serde::{Serialize, Serializer, ser};

use super::depth::Depth;
use super::fingerprint::{Kind, Record};

/// Where the bytes of a value go, and what observes its serde calls.
pub(super) trait Output: Flavor {
    fn record(&self) -> &impl Record;
}

/// The `type_name`s of dynamically typed values, which need a self-describing format.
const UNTYPED: [&str; 4] = [
    "serde_json::value::Value",
    "serde_json::number::Number",
    "toml::value::Value",
    "ciborium::value::Value",
];

/// Writes in the postcard format, as [`postcard::Serializer`] does. It returns
/// [`Error::WontImplement`] for these values:
///
/// - structs with a field that is left out (`#[serde(skip_serializing_if)]`)
/// - values that begin with a field for the name of their type or variant (`#[serde(tag)]`)
/// - dynamically typed values such as those of JSON
///
/// It returns [`Error::SerdeSerCustom`] for values that exceed the [`Depth`] limit.
pub(super) struct Readable<'a, F: Output>(&'a mut postcard::Serializer<F>, Depth);

/// The elements or fields of a value.
pub(super) struct Elements<'a, F: Output> {
    to: &'a mut postcard::Serializer<F>,
    depth: Depth,
    /// Whether the next element is the first field of a struct.
    is_first_field: bool,
    /// How many named fields are written.
    position: u32,
    /// Whether this is a struct or a tuple of one element, which equals that element.
    is_single: bool,
}

/// Writes a value, if it can be read back.
#[inline]
pub(super) fn write<T: Serialize + ?Sized, F: Output>(
    to: &mut postcard::Serializer<F>,
    depth: Depth,
    value: &T,
) -> Result<(), Error> {
    if UNTYPED.contains(&type_name::<T>()) {
        return Err(Error::WontImplement);
    }
    value.serialize(Readable(to, depth))
}

#[inline]
fn descend(depth: Depth) -> Result<Depth, Error> {
    depth.descend().ok_or(Error::SerdeSerCustom)
}

impl<'a, F: Output> Elements<'a, F> {
    #[inline]
    fn new(to: &'a mut postcard::Serializer<F>, above: Depth) -> Result<Self, Error> {
        Ok(Self {
            to,
            depth: descend(above)?,
            is_first_field: false,
            position: 0,
            is_single: false,
        })
    }

    #[inline]
    fn tuple(to: &'a mut postcard::Serializer<F>, above: Depth, len: usize) -> Result<Self, Error> {
        Ok(Self { is_single: len == 1, ..Self::new(to, above)? })
    }

    #[inline]
    fn fields(
        to: &'a mut postcard::Serializer<F>,
        above: Depth,
        len: usize,
    ) -> Result<Self, Error> {
        Ok(Self { is_first_field: true, ..Self::tuple(to, above, len)? })
    }

    #[inline]
    fn write<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        write(self.to, self.depth, value)
    }

    /// Writes an element of a tuple, or a map's key or value.
    #[inline]
    fn write_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.write(value)?;
        if !self.is_single {
            self.to.output.record().on_kind(Kind::Element);
        }
        Ok(())
    }

    /// Writes a field of a struct.
    ///
    /// For `#[serde(tag)]`, the derived code passes the tag as a bare `str` or as a private serde
    /// type. Ordinary string fields are passed as `String` or `&str`, so the two can be told apart.
    #[inline]
    fn write_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        let is_tag = |name: &str| name == "str" || name.ends_with("::AdjacentlyTaggedEnumVariant");
        if core::mem::take(&mut self.is_first_field) && is_tag(type_name::<T>()) {
            return Err(Error::WontImplement);
        }
        if !self.is_single {
            self.to.output.record().on_field(self.position, name);
        }
        self.position += 1;
        self.write_element(value)
    }
}

impl<F: Output> Readable<'_, F> {
    #[inline]
    fn record(&self) -> &impl Record {
        self.0.output.record()
    }
}

macro_rules! primitives {
    ($($name:ident: $type:ty $(=> $kind:ident)?),* $(,)?) => {
        $(#[inline]
        fn $name(self, value: $type) -> Result<(), Error> {
            $(self.record().on_kind(Kind::$kind);)?
            self.0.$name(value)
        })*
    };
}

impl<'a, F: Output> Serializer for Readable<'a, F> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Elements<'a, F>;
    type SerializeTuple = Elements<'a, F>;
    type SerializeTupleStruct = Elements<'a, F>;
    type SerializeTupleVariant = Elements<'a, F>;
    type SerializeMap = Elements<'a, F>;
    type SerializeStruct = Elements<'a, F>;
    type SerializeStructVariant = Elements<'a, F>;

    primitives! {
        serialize_bool: bool => Bool,
        serialize_i8: i8 => I8,
        serialize_i16: i16 => Signed,
        serialize_i32: i32 => Signed,
        serialize_i64: i64 => Signed,
        serialize_i128: i128 => Signed,
        serialize_u8: u8,
        serialize_u16: u16 => Unsigned,
        serialize_u32: u32 => Unsigned,
        serialize_u64: u64 => Unsigned,
        serialize_u128: u128 => Unsigned,
        serialize_f32: f32 => F32,
        serialize_f64: f64 => F64,
        serialize_char: char => Sequence,
        serialize_str: &str => Sequence,
        serialize_unit_struct: &'static str,
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        self.record().on_bytes(value);
        self.0.serialize_bytes(value)
    }

    #[inline]
    fn serialize_none(self) -> Result<(), Error> {
        self.record().on_kind(Kind::Option);
        self.0.serialize_none()
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.record().on_kind(Kind::Option);
        // Postcard writes this byte, and then the value.
        self.0.serialize_u8(1)?;
        write(self.0, descend(self.1)?, value)
    }

    #[inline]
    fn serialize_unit(self) -> Result<(), Error> {
        self.0.serialize_unit()
    }

    #[inline]
    fn serialize_unit_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<(), Error> {
        self.record().on_variant(index, variant);
        self.0.serialize_unit_variant(name, index, variant)
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        write(self.0, descend(self.1)?, value)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.record().on_variant(index, variant);
        self.0.serialize_unit_variant(name, index, variant)?;
        write(self.0, descend(self.1)?, value)
    }

    #[inline]
    fn serialize_seq(self, len: Option<usize>) -> Result<Elements<'a, F>, Error> {
        self.record().on_kind(Kind::Sequence);
        Elements::new(self.0.serialize_seq(len)?, self.1)
    }

    #[inline]
    fn serialize_tuple(self, len: usize) -> Result<Elements<'a, F>, Error> {
        Elements::tuple(self.0.serialize_tuple(len)?, self.1, len)
    }

    #[inline]
    fn serialize_tuple_struct(
        self,
        name: &'static str,
        len: usize,
    ) -> Result<Elements<'a, F>, Error> {
        Elements::tuple(self.0.serialize_tuple_struct(name, len)?, self.1, len)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Elements<'a, F>, Error> {
        self.record().on_variant(index, variant);
        Elements::tuple(self.0.serialize_tuple_variant(name, index, variant, len)?, self.1, len)
    }

    #[inline]
    fn serialize_map(self, len: Option<usize>) -> Result<Elements<'a, F>, Error> {
        self.record().on_kind(Kind::Sequence);
        Elements::new(self.0.serialize_map(len)?, self.1)
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, len: usize) -> Result<Elements<'a, F>, Error> {
        Elements::fields(self.0.serialize_struct(name, len)?, self.1, len)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Elements<'a, F>, Error> {
        self.record().on_variant(index, variant);
        Elements::tuple(self.0.serialize_struct_variant(name, index, variant, len)?, self.1, len)
    }

    #[inline]
    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.record().on_kind(Kind::Sequence);
        self.0.collect_str(value)
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! elements {
    ($($trait:ident::$method:ident => $write:ident),* $(,)?) => {
        $(impl<F: Output> ser::$trait for Elements<'_, F> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.$write(value)
            }

            #[inline]
            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        })*
    };
}

elements! {
    SerializeSeq::serialize_element => write,
    SerializeTuple::serialize_element => write_element,
    SerializeTupleStruct::serialize_field => write_element,
    SerializeTupleVariant::serialize_field => write_element,
}

impl<F: Output> ser::SerializeMap for Elements<'_, F> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.write_element(key)
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.write_element(value)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        Ok(())
    }
}

macro_rules! fields {
    ($($trait:ident),*) => {
        $(impl<F: Output> ser::$trait for Elements<'_, F> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), Error> {
                self.write_field(name, value)
            }

            #[inline]
            fn skip_field(&mut self, _: &'static str) -> Result<(), Error> {
                Err(Error::WontImplement)
            }

            #[inline]
            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        })*
    };
}

fields!(SerializeStruct, SerializeStructVariant);

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec;
    use alloc::vec::Vec;

    use serde::{Deserialize, Serialize};

    use crate::types::{NotWritten, read_whole, write_whole};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct LeftOut {
        #[serde(skip_serializing_if = "Option::is_none")]
        first: Option<u8>,
        second: u8,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Named {
        name: String,
    }

    #[derive(Serialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Unit,
        Struct { number: u8 },
        Inner(Named),
    }

    #[derive(Serialize)]
    #[serde(tag = "type", content = "with")]
    enum Adjacent {
        Unit,
        Struct { name: String },
    }

    #[derive(Serialize)]
    #[serde(tag = "type")]
    struct TaggedStruct {
        name: String,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Usual {
        Struct { name: String, left_out: LeftOut },
        Tuple(String, Option<Named>),
    }

    fn assert_rejected(value: &impl Serialize) {
        let error = write_whole(value).unwrap_err();
        let message = alloc::format!("{}", NotWritten(&error));
        assert!(message.starts_with("the receiver could not read it"), "{message}");
    }

    #[test]
    fn values_that_the_receiver_could_not_deserialize_are_rejected() {
        assert_rejected(&LeftOut { first: None, second: 2 });
        assert_rejected(&Some(vec![LeftOut { first: None, second: 2 }]));
        assert_rejected(&Usual::Struct {
            name: "n".into(),
            left_out: LeftOut { first: None, second: 2 },
        });
        assert_rejected(&Tagged::Unit);
        assert_rejected(&Tagged::Struct { number: 1 });
        assert_rejected(&Tagged::Inner(Named { name: "n".into() }));
        assert_rejected(&(1, Tagged::Unit));
        assert_rejected(&Adjacent::Unit);
        assert_rejected(&Adjacent::Struct { name: "n".into() });
        assert_rejected(&TaggedStruct { name: "n".into() });
    }

    #[test]
    fn values_that_the_receiver_can_deserialize_round_trip() {
        let named = || Named { name: "n".into() };
        let left_out = LeftOut { first: Some(1), second: 2 };
        let all = vec![
            Usual::Struct { name: "n".into(), left_out },
            Usual::Tuple("t".into(), Some(named())),
            Usual::Tuple("t".into(), None),
        ];
        let bytes = write_whole(&all).unwrap();
        assert_eq!(bytes, postcard::to_allocvec(&all).unwrap());
        assert_eq!(read_whole::<Vec<Usual>>(&bytes), Ok(all));

        #[derive(Serialize)]
        struct Borrowed<'a> {
            name: &'a str,
        }
        let bytes = write_whole(&Borrowed { name: "n" }).unwrap();
        assert_eq!(read_whole::<Named>(&bytes), Ok(named()));
    }
}
