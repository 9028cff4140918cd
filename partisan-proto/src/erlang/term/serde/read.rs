//! Deserializes Rust values from terms.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use ::serde::de::value::{MapDeserializer, SeqDeserializer};
use ::serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, IntoDeserializer, VariantAccess, Visitor,
};
use ::serde::forward_to_deserialize_any;

use super::super::Term;
use super::{ConvertError, TERM};

/// A type mismatch message, which shows the beginning of the offending term.
pub(super) struct Mismatch<'a> {
    pub(super) expected: &'static str,
    pub(super) found: &'a Term,
}

impl fmt::Display for Mismatch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = alloc::format!("{}", self.found);
        let start: String = found.chars().take(80).collect();
        let dots = if start.len() < found.len() { "..." } else { "" };
        write!(f, "expected {}, found {start}{dots}", self.expected)
    }
}

fn mismatch(expected: &'static str, found: &Term) -> ConvertError {
    ConvertError::custom(Mismatch { expected, found })
}

pub(super) struct FromTerm(Term, Place);

/// Where a term stands. As a key, `nil` and `undefined` are names like any other atom.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Key,
    Value,
}

impl IntoDeserializer<'_, ConvertError> for FromTerm {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl FromTerm {
    pub(super) const fn new(term: Term) -> Self {
        Self(term, Place::Value)
    }

    fn is_missing_value(&self) -> bool {
        self.1 == Place::Value && is_none(&self.0)
    }

    fn sequence<'de, V: Visitor<'de>>(terms: Vec<Term>, v: V) -> Result<V::Value, ConvertError> {
        let mut terms = SeqDeserializer::new(terms.into_iter().map(Self::new));
        let value = v.visit_seq(&mut terms)?;
        terms.end()?;
        Ok(value)
    }

    fn value<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        match self.0 {
            Term::Integer(value) => visitor.visit_i64(value),
            Term::BigInteger(value) => match (value.to_u128(), value.to_i128()) {
                (Some(value), _) => match u64::try_from(value) {
                    Ok(value) => visitor.visit_u64(value),
                    Err(_) => visitor.visit_u128(value),
                },
                (_, Some(value)) => visitor.visit_i128(value),
                _ => Err(ConvertError::custom(
                    "the integer has more than 128 bits; use a field of the type `Term`",
                )),
            },
            Term::Float(value) => visitor.visit_f64(value),
            Term::Atom(atom) => match atom.as_str() {
                "true" => visitor.visit_bool(true),
                "false" => visitor.visit_bool(false),
                text => visitor.visit_str(text),
            },
            Term::Binary(bytes) => match String::from_utf8(bytes) {
                Ok(text) => visitor.visit_string(text),
                Err(error) => visitor.visit_byte_buf(error.into_bytes()),
            },
            Term::List(terms) | Term::Tuple(terms) => {
                Self::sequence(terms.into_iter().collect(), visitor)
            }
            Term::Map(map) => {
                let entries = map.into_entries().into_iter();
                let entries = entries.map(|(key, value)| (Self(key, Place::Key), Self::new(value)));
                let mut entries = MapDeserializer::new(entries);
                let value = visitor.visit_map(&mut entries)?;
                entries.end()?;
                Ok(value)
            }
            other => Err(mismatch("a value; use a field of the type `Term`", &other)),
        }
    }

    fn encoded<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        let mut bytes = Vec::new();
        self.0.encode(&mut bytes).map_err(ConvertError::custom)?;
        visitor.visit_bytes(&bytes)
    }

    fn text<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        match self.0 {
            Term::Atom(atom) => visitor.visit_str(atom.as_str()),
            term => match term.as_text() {
                Some(text) => visitor.visit_string(text),
                None => Err(mismatch("a text", &term)),
            },
        }
    }
}

/// Whether a term is the atom with which Erlang or Elixir marks a missing value.
fn is_none(term: &Term) -> bool {
    matches!(term.as_atom(), Some("undefined" | "nil"))
}

/// Methods whose visitor checks the type of the value.
macro_rules! typed {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
            self.value(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for FromTerm {
    type Error = ConvertError;

    typed! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32
        deserialize_f64 deserialize_map
    }

    /// Under `flatten` and `untagged`, serde buffers each value before it knows whether a field wants
    /// it. So a term that is no value, such as a pid, passes in its encoding, which a [`Term`] reads.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        match &self.0 {
            _ if self.is_missing_value() => visitor.visit_unit(),
            Term::Opaque(_) | Term::ImproperList(_) | Term::BitString(..) => self.encoded(visitor),
            _ => self.value(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> Result<V::Value, ConvertError> {
        visitor.visit_unit()
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ConvertError> {
        self.value(visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        if self.is_missing_value() {
            return Err(mismatch("a text (use an `Option` if it may be missing)", &self.0));
        }
        self.text(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        self.text(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        match self.0 {
            Term::Binary(bytes) => visitor.visit_byte_buf(bytes),
            other => Self::new(other).value(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        if is_none(&self.0) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        match self.0.as_atom() {
            Some("ok") => visitor.visit_unit(),
            _ => Err(mismatch("the atom ok", &self.0)),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ConvertError> {
        match self.0.as_atom() {
            Some(atom) if atom == name => visitor.visit_unit(),
            _ => Err(mismatch(name, &self.0)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ConvertError> {
        if name != TERM {
            return visitor.visit_newtype_struct(self);
        }
        self.encoded(visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        match self.0 {
            Term::List(terms) => Self::sequence(terms.into_iter().collect(), visitor),
            Term::Binary(bytes) => {
                SeqDeserializer::new(bytes.into_iter().map(Byte)).deserialize_seq(visitor)
            }
            other => Err(mismatch("a list", &other)),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, ConvertError> {
        match self.0 {
            Term::Tuple(terms) => Self::sequence(terms.into_iter().collect(), visitor),
            other => Err(mismatch("a tuple", &other)),
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, ConvertError> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ConvertError> {
        match self.0 {
            Term::Atom(_) => visitor.visit_enum(Variant { tag: self.0, fields: None }),
            Term::Tuple(terms) if terms.first().is_some_and(|tag| tag.as_atom().is_some()) => {
                let mut fields: Vec<Term> = terms.into_iter().collect();
                let tag = fields.remove(0);
                visitor.visit_enum(Variant { tag, fields: Some(fields) })
            }
            other => Err(mismatch("an atom, or a tuple that begins with one", &other)),
        }
    }
}

/// One byte of a binary that is read as a list. Only a `u8` accepts it.
struct Byte(u8);

impl IntoDeserializer<'_, ConvertError> for Byte {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Byte {
    type Error = ConvertError;

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ConvertError> {
        visitor.visit_u8(self.0)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, ConvertError> {
        Err(ConvertError::custom("expected a list, found a binary"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// An enum variant: its tag atom, and the remaining tuple elements if it has any.
struct Variant {
    tag: Term,
    fields: Option<Vec<Term>>,
}

impl Variant {
    fn one_field(self) -> Result<Term, ConvertError> {
        match (self.fields, self.tag) {
            (Some(mut fields), _) if fields.len() == 1 => Ok(fields.remove(0)),
            (_, tag) => Err(mismatch("a tuple of the atom and one value", &tag)),
        }
    }
}

impl<'de> EnumAccess<'de> for Variant {
    type Error = ConvertError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Self), ConvertError> {
        let value = seed.deserialize(FromTerm::new(self.tag.clone()))?;
        Ok((value, self))
    }
}

impl<'de> VariantAccess<'de> for Variant {
    type Error = ConvertError;

    fn unit_variant(self) -> Result<(), ConvertError> {
        match self.fields {
            None => Ok(()),
            Some(_) => Err(mismatch("an atom alone, not in a tuple", &self.tag)),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(
        self,
        seed: T,
    ) -> Result<T::Value, ConvertError> {
        seed.deserialize(FromTerm::new(self.one_field()?))
    }

    fn tuple_variant<V: Visitor<'de>>(
        self,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, ConvertError> {
        FromTerm::sequence(self.fields.unwrap_or_default(), visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ConvertError> {
        FromTerm::new(self.one_field()?).value(visitor)
    }
}
