//! Erlang terms: values that every Erlang process can send and receive.
//!
//! [`Term::decode`] and [`Term::encode`] read and write the External Term Format.
//! [`from_term`] and [`to_term`] convert from and to types with serde.

mod atom;
mod decode;
mod display;
mod encode;
mod integer;
mod map;
mod opaque;
mod order;
mod serde;
mod tags;
#[cfg(test)]
mod tests;

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Deref;

pub use atom::{Atom, MAX_ATOM};
pub use decode::MAX_TERMS;
pub(super) use decode::{FORMAT, MAX_PREFIX, UNREAD};
pub use integer::{BigInteger, MAX_INTEGER};
pub use map::Map;
pub use opaque::{Opaque, OpaqueKind};
pub use serde::{ConvertError, Dialect, from_term, to_term};

/// The maximum nesting depth of a term. Deeper terms are neither decoded nor encoded.
pub const MAX_DEPTH: usize = 256;

/// An Erlang term.
///
/// Equality is Erlang's `=:=`, and the order is Erlang's order of terms. `Display` writes a term as
/// Erlang's shell does. There is no type for strings: Erlang has binaries and lists of character
/// codes, and [`Term::as_text`] reads both.
#[derive(Clone)]
pub enum Term {
    /// An integer of 64 bits.
    Integer(i64),
    /// An integer that needs more bits. Create it with [`Term::from_magnitude`] or `Term::from`.
    BigInteger(BigInteger),
    /// A float. Erlang has no infinite ones, and no NaN.
    Float(f64),
    /// An atom.
    Atom(Atom),
    /// A pid, port, reference, function or native record of the runtime system of a node.
    Opaque(Opaque),
    /// A tuple.
    Tuple(Terms),
    /// A map.
    Map(Map),
    /// A list that ends with the empty list, as usual.
    List(Terms),
    /// An improper list, with its tail stored as the last element. It has at least two elements,
    /// and the last is not a list. [`Term::improper`] maintains this invariant.
    ImproperList(Terms),
    /// A binary.
    Binary(Vec<u8>),
    /// A bit string: its bytes, and how many leading bits (1 to 7) of the last byte are used.
    BitString(Vec<u8>, u8),
}

impl Term {
    /// Creates an atom from a string literal.
    ///
    /// # Panics
    /// If the text is longer than [`MAX_ATOM`] characters. For other texts use [`Atom::new`].
    #[must_use]
    pub fn atom(text: &'static str) -> Self {
        assert!(text.len() <= MAX_ATOM, "an atom has at most {MAX_ATOM} characters");
        Self::Atom(Atom::of(text))
    }

    /// A tuple.
    #[must_use]
    pub fn tuple(elements: impl Into<Vec<Self>>) -> Self {
        Self::Tuple(Terms(elements.into()))
    }

    /// A list.
    #[must_use]
    pub fn list(elements: impl Into<Vec<Self>>) -> Self {
        Self::List(Terms(elements.into()))
    }

    /// The list `[elements | tail]`. If the tail is a list, the result is one flat list.
    #[must_use]
    pub fn improper(elements: impl Into<Vec<Self>>, tail: Self) -> Self {
        let mut elements = elements.into();
        match tail {
            tail if elements.is_empty() => tail,
            Self::List(rest) => {
                elements.extend(rest);
                Self::list(elements)
            }
            Self::ImproperList(rest) => {
                elements.extend(rest);
                Self::ImproperList(Terms(elements))
            }
            tail => {
                elements.push(tail);
                Self::ImproperList(Terms(elements))
            }
        }
    }

    /// The list of the character codes of a text, as Erlang writes `"text"`.
    #[must_use]
    pub fn charlist(text: &str) -> Self {
        Self::List(text.chars().map(|c| Self::Integer(i64::from(u32::from(c)))).collect())
    }

    /// A binary with this text.
    #[must_use]
    pub fn text(text: &str) -> Self {
        Self::Binary(text.as_bytes().to_vec())
    }

    /// The text of an atom.
    #[must_use]
    pub fn as_atom(&self) -> Option<&str> {
        match self {
            Self::Atom(atom) => Some(atom.as_str()),
            _ => None,
        }
    }

    /// The elements of a tuple.
    #[must_use]
    pub fn as_tuple(&self) -> Option<&[Self]> {
        match self {
            Self::Tuple(elements) => Some(elements),
            _ => None,
        }
    }

    /// The elements of a proper list.
    #[must_use]
    pub fn as_list(&self) -> Option<&[Self]> {
        match self {
            Self::List(elements) => Some(elements),
            _ => None,
        }
    }

    /// The text of a binary in UTF-8, or of a list of character codes.
    #[must_use]
    pub fn as_text(&self) -> Option<String> {
        let char = |term: &Self| match term {
            Self::Integer(code) => char::from_u32(u32::try_from(*code).ok()?),
            _ => None,
        };
        match self {
            Self::Binary(bytes) => core::str::from_utf8(bytes).ok().map(Into::into),
            Self::List(codes) => codes.iter().map(char).collect(),
            _ => None,
        }
    }

    /// Whether the term contains other terms.
    fn is_nested(&self) -> bool {
        match self {
            Self::Tuple(terms) | Self::List(terms) | Self::ImproperList(terms) => !terms.is_empty(),
            Self::Map(map) => !map.is_empty(),
            _ => false,
        }
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<i64> for Term {
    fn from(value: i64) -> Self {
        Self::Integer(value)
    }
}

impl From<f64> for Term {
    fn from(value: f64) -> Self {
        Self::Float(value)
    }
}

impl From<bool> for Term {
    fn from(value: bool) -> Self {
        Self::atom(if value { "true" } else { "false" })
    }
}

impl From<Atom> for Term {
    fn from(atom: Atom) -> Self {
        Self::Atom(atom)
    }
}

impl From<Map> for Term {
    fn from(map: Map) -> Self {
        Self::Map(map)
    }
}

/// The elements of a tuple or list. Dereferences to a slice. Dropping it does not recurse, so deep
/// nesting cannot overflow the stack.
#[derive(Clone, Default)]
pub struct Terms(Vec<Term>);

impl Deref for Terms {
    type Target = [Term];

    fn deref(&self) -> &[Term] {
        &self.0
    }
}

impl From<Vec<Term>> for Terms {
    fn from(terms: Vec<Term>) -> Self {
        Self(terms)
    }
}

impl FromIterator<Term> for Terms {
    fn from_iter<I: IntoIterator<Item = Term>>(terms: I) -> Self {
        Self(terms.into_iter().collect())
    }
}

impl IntoIterator for Terms {
    type Item = Term;
    type IntoIter = alloc::vec::IntoIter<Term>;

    fn into_iter(mut self) -> Self::IntoIter {
        core::mem::take(&mut self.0).into_iter()
    }
}

impl fmt::Debug for Terms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.0).finish()
    }
}

impl Drop for Terms {
    fn drop(&mut self) {
        if self.0.iter().any(Term::is_nested) {
            drop_iteratively(core::mem::take(&mut self.0));
        }
    }
}

/// Drops nested terms with a work list instead of recursion, to avoid a stack overflow.
fn drop_iteratively(mut waiting: Vec<Term>) {
    while let Some(mut term) = waiting.pop() {
        match &mut term {
            Term::Tuple(terms) | Term::List(terms) | Term::ImproperList(terms) => {
                waiting.append(&mut terms.0);
            }
            Term::Map(map) => map.take_terms(&mut waiting),
            _ => {}
        }
    }
}

/// Why a term could not be decoded or encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TermError {
    /// The bytes end within the term.
    #[error("the bytes end within the term")]
    Truncated,
    /// Bytes follow the term.
    #[error("{0} bytes follow the term")]
    Trailing(usize),
    /// The input does not begin with the version byte 131.
    #[error("the bytes are not an Erlang term: the first one is not 131")]
    NoTerm,
    /// The tag is obsolete or not part of the External Term Format.
    #[error("there is no type with the tag {0}")]
    UnknownTag(u8),
    /// The term is nested too deep.
    #[error("the term is nested deeper than {MAX_DEPTH} levels; send a flatter one")]
    TooDeep,
    /// The term has too many parts.
    #[error("the term has more than {MAX_TERMS} parts; send several smaller ones")]
    TooManyTerms,
    /// The term has too many bytes.
    #[error("the term has more than {limit} bytes; send several smaller ones")]
    TooLong {
        /// The maximum size, in bytes.
        limit: usize,
    },
    /// An atom is too long.
    #[error("an atom has more than {MAX_ATOM} characters; use a binary")]
    LongAtom,
    /// An integer is too long.
    #[error("an integer has more than {MAX_INTEGER} bytes; use a binary")]
    LongInteger,
    /// An atom is not valid UTF-8, or another part has an impossible value.
    #[error("a part of the term has an impossible value")]
    BadValue,
    /// A float is infinite or not a number.
    #[error("Erlang has no infinite floats and no NaN")]
    NotFinite,
    /// The compressed bytes do not decompress to the announced size.
    #[error("the compressed bytes are damaged")]
    BadCompression,
}
