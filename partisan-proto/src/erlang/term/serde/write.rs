//! Serializes Rust values to terms.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use ::serde::Serialize;
use ::serde::ser::{
    Error, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::super::{Atom, Map, Term};
use super::{ConvertError, Dialect, TERM};

type Written = Result<Term, ConvertError>;

/// Converts a struct, field or variant name to an atom.
fn name(text: &'static str) -> Written {
    Atom::new(text).map(Term::Atom).map_err(ConvertError::custom)
}

pub(super) struct ToTerm(pub(super) Dialect);

impl Serializer for ToTerm {
    type Ok = Term;
    type Error = ConvertError;
    type SerializeSeq = Collect;
    type SerializeTuple = Collect;
    type SerializeTupleStruct = Collect;
    type SerializeTupleVariant = Collect;
    type SerializeMap = CollectMap;
    type SerializeStruct = CollectMap;
    type SerializeStructVariant = CollectMap;

    fn serialize_bool(self, value: bool) -> Written {
        Ok(value.into())
    }

    fn serialize_i8(self, value: i8) -> Written {
        self.serialize_i64(value.into())
    }

    fn serialize_i16(self, value: i16) -> Written {
        self.serialize_i64(value.into())
    }

    fn serialize_i32(self, value: i32) -> Written {
        self.serialize_i64(value.into())
    }

    fn serialize_i64(self, value: i64) -> Written {
        Ok(value.into())
    }

    fn serialize_i128(self, value: i128) -> Written {
        Ok(value.into())
    }

    fn serialize_u8(self, value: u8) -> Written {
        self.serialize_i64(value.into())
    }

    fn serialize_u16(self, value: u16) -> Written {
        self.serialize_i64(value.into())
    }

    fn serialize_u32(self, value: u32) -> Written {
        self.serialize_i64(value.into())
    }

    fn serialize_u64(self, value: u64) -> Written {
        Ok(value.into())
    }

    fn serialize_u128(self, value: u128) -> Written {
        Ok(value.into())
    }

    fn serialize_f32(self, value: f32) -> Written {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Written {
        Ok(value.into())
    }

    fn serialize_char(self, value: char) -> Written {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Written {
        Ok(Term::text(value))
    }

    fn serialize_bytes(self, value: &[u8]) -> Written {
        Ok(Term::Binary(value.to_vec()))
    }

    fn serialize_none(self) -> Written {
        name(match self.0 {
            Dialect::Erlang => "undefined",
            Dialect::Elixir => "nil",
        })
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        self.0.to_term(value)
    }

    fn serialize_unit(self) -> Written {
        name("ok")
    }

    fn serialize_unit_struct(self, struct_name: &'static str) -> Written {
        name(struct_name)
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Written {
        name(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        struct_name: &'static str,
        value: &T,
    ) -> Written {
        match self.0.to_term(value)? {
            Term::Binary(bytes) if struct_name == TERM => {
                Term::decode(&bytes, usize::MAX).map_err(ConvertError::custom)
            }
            term => Ok(term),
        }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Written {
        Ok(Term::tuple([name(variant)?, self.0.to_term(value)?]))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Collect, ConvertError> {
        Ok(Collect { dialect: self.0, terms: Vec::new() })
    }

    fn serialize_tuple(self, _: usize) -> Result<Collect, ConvertError> {
        Ok(Collect { dialect: self.0, terms: Vec::new() })
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Collect, ConvertError> {
        Ok(Collect { dialect: self.0, terms: Vec::new() })
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Collect, ConvertError> {
        Ok(Collect { dialect: self.0, terms: alloc::vec![name(variant)?] })
    }

    fn serialize_map(self, _: Option<usize>) -> Result<CollectMap, ConvertError> {
        Ok(CollectMap { dialect: self.0, ..CollectMap::default() })
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<CollectMap, ConvertError> {
        Ok(CollectMap { dialect: self.0, ..CollectMap::default() })
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<CollectMap, ConvertError> {
        Ok(CollectMap { dialect: self.0, variant: Some(name(variant)?), ..CollectMap::default() })
    }

    fn collect_str<T: core::fmt::Display + ?Sized>(self, value: &T) -> Written {
        let text: String = value.to_string();
        self.serialize_str(&text)
    }
}

/// The elements of a list or tuple.
pub(super) struct Collect {
    dialect: Dialect,
    terms: Vec<Term>,
}

impl Collect {
    fn push<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), ConvertError> {
        self.terms.push(self.dialect.to_term(value)?);
        Ok(())
    }
}

impl SerializeSeq for Collect {
    type Ok = Term;
    type Error = ConvertError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), ConvertError> {
        self.push(value)
    }

    fn end(self) -> Written {
        Ok(Term::list(self.terms))
    }
}

impl SerializeTuple for Collect {
    type Ok = Term;
    type Error = ConvertError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), ConvertError> {
        self.push(value)
    }

    fn end(self) -> Written {
        Ok(Term::tuple(self.terms))
    }
}

impl SerializeTupleStruct for Collect {
    type Ok = Term;
    type Error = ConvertError;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), ConvertError> {
        self.push(value)
    }

    fn end(self) -> Written {
        Ok(Term::tuple(self.terms))
    }
}

impl SerializeTupleVariant for Collect {
    type Ok = Term;
    type Error = ConvertError;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), ConvertError> {
        self.push(value)
    }

    fn end(self) -> Written {
        Ok(Term::tuple(self.terms))
    }
}

/// Collects the entries of a map or struct, and the tag atom of a struct variant.
#[derive(Default)]
pub(super) struct CollectMap {
    dialect: Dialect,
    entries: Vec<(Term, Term)>,
    key: Option<Term>,
    variant: Option<Term>,
}

impl CollectMap {
    fn finish(self) -> Term {
        let map = Term::Map(self.entries.into_iter().collect::<Map>());
        match self.variant {
            Some(variant) => Term::tuple([variant, map]),
            None => map,
        }
    }
}

impl SerializeMap for CollectMap {
    type Ok = Term;
    type Error = ConvertError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), ConvertError> {
        self.key = Some(self.dialect.to_term(key)?);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), ConvertError> {
        let key = self.key.take();
        let key =
            key.ok_or_else(|| ConvertError::custom("a value of a map came before its key"))?;
        self.entries.push((key, self.dialect.to_term(value)?));
        Ok(())
    }

    fn end(self) -> Written {
        Ok(self.finish())
    }
}

impl SerializeStruct for CollectMap {
    type Ok = Term;
    type Error = ConvertError;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        key: &'static str,
        value: &T,
    ) -> Result<(), ConvertError> {
        self.entries.push((name(key)?, self.dialect.to_term(value)?));
        Ok(())
    }

    fn end(self) -> Written {
        Ok(self.finish())
    }
}

impl SerializeStructVariant for CollectMap {
    type Ok = Term;
    type Error = ConvertError;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        key: &'static str,
        value: &T,
    ) -> Result<(), ConvertError> {
        SerializeStruct::serialize_field(self, key, value)
    }

    fn end(self) -> Written {
        Ok(self.finish())
    }
}
