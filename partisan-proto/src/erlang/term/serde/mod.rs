//! Conversion between terms and types with serde. [`to_term`] documents the mapping.

mod read;
mod write;

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use ::serde::de::{self, DeserializeOwned, Deserializer, Visitor};
use ::serde::ser::{self, Serializer};
use ::serde::{Deserialize, Serialize};

use super::{Atom, Term};
use crate::types::limited::Limited;

/// The newtype name by which this module's serializer and deserializer recognize a raw [`Term`].
const TERM: &str = "$partisan::Term";

/// Converts a value to a term. [`from_term`] uses the same mapping.
///
/// | Rust | Erlang |
/// |---|---|
/// | integers of up to 128 bits, floats | the same |
/// | `bool` | `true`, `false` |
/// | `String`, `char` | a binary in UTF-8; lists of character codes are read, too, and so are all atoms but `undefined` and `nil` |
/// | `Option` | `undefined`, or the value; `nil` is read, too, and written by [`Dialect::Elixir`] |
/// | `()` | `ok` |
/// | tuples, tuple structs | a tuple |
/// | `Vec` | a list; `serde_bytes` makes it a binary, and a `Vec<u8>` reads one, too |
/// | maps | a map |
/// | structs | a map whose keys are atoms; further keys are ignored |
/// | unit variants, unit structs | an atom |
/// | other variants | a tuple that begins with the atom: `{add, 2, 3}` |
/// | [`Term`], [`Atom`] | what they are |
///
/// Erlang's atoms are in lower case, so most enums need `#[serde(rename_all = "snake_case")]`.
///
/// Under `tag`, `untagged` and `flatten`, serde buffers a field before it knows its type. There
/// `undefined` and `nil` always mean `None`, so read an enum with such a variant as an `Option`.
///
/// # Errors
/// [`ConvertError`] if `Serialize` fails, or the value has no Erlang representation.
pub fn to_term<T: Serialize + ?Sized>(value: &T) -> Result<Term, ConvertError> {
    Dialect::Erlang.to_term(value)
}

/// The language of the programs that receive the terms. Terms of both are always read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Dialect {
    /// `None` is `undefined`.
    #[default]
    Erlang,
    /// `None` is `nil`, because `:undefined` counts as true in Elixir.
    Elixir,
}

impl Dialect {
    /// Like [`to_term`], for this language.
    ///
    /// # Errors
    /// As [`to_term`].
    pub fn to_term<T: Serialize + ?Sized>(self, value: &T) -> Result<Term, ConvertError> {
        value.serialize(write::ToTerm(self))
    }
}

/// Converts a term to a value.
///
/// # Errors
/// [`ConvertError`] if the term is of another type, or the value would have more than 512 levels.
pub fn from_term<T: DeserializeOwned>(term: Term) -> Result<T, ConvertError> {
    T::deserialize(Limited::new(read::FromTerm::new(term)))
}

/// Why a conversion between a term and a Rust type failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConvertError(String);

impl ser::Error for ConvertError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

impl de::Error for ConvertError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

/// An encoded term. Other serde formats store a [`Term`] as these bytes.
struct Encoded(Vec<u8>);

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl Serialize for Term {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes).map_err(ser::Error::custom)?;
        serializer.serialize_newtype_struct(TERM, &Encoded(bytes))
    }
}

struct TermVisitor;

impl<'de> Visitor<'de> for TermVisitor {
    type Value = Term;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an Erlang term")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Term, D::Error> {
        inner.deserialize_byte_buf(self)
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Term, E> {
        Term::decode(bytes, usize::MAX).map_err(E::custom)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut bytes: A) -> Result<Term, A::Error> {
        let mut all = Vec::new();
        while let Some(byte) = bytes.next_element()? {
            all.push(byte);
        }
        self.visit_bytes(&all)
    }
}

impl<'de> Deserialize<'de> for Term {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(TERM, TermVisitor)
    }
}

impl Serialize for Atom {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Term::Atom(self.clone()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Atom {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Term::deserialize(deserializer)? {
            Term::Atom(atom) => Ok(atom),
            other => Err(de::Error::custom(read::Mismatch { expected: "an atom", found: &other })),
        }
    }
}
