//! Atoms.

use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use super::TermError;

/// The maximum length of an atom, in characters. Erlang has the same limit.
pub const MAX_ATOM: usize = 255;

/// An Erlang atom: a name of up to [`MAX_ATOM`] characters. Cloning it is cheap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Atom(Arc<str>);

impl Atom {
    /// Creates an atom.
    ///
    /// # Errors
    /// [`TermError::LongAtom`] if the text is longer than [`MAX_ATOM`] characters.
    pub fn new(text: &str) -> Result<Self, TermError> {
        if text.len() > MAX_ATOM && text.chars().count() > MAX_ATOM {
            return Err(TermError::LongAtom);
        }
        Ok(Self(text.into()))
    }

    /// Creates an atom from a string literal that is known to be short enough.
    pub(crate) fn of(text: &'static str) -> Self {
        debug_assert!(text.len() <= MAX_ATOM);
        Self(text.into())
    }

    /// The text, without quotes.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Atom {
    type Error = TermError;

    fn try_from(text: String) -> Result<Self, TermError> {
        Self::new(&text)
    }
}

impl PartialEq<str> for Atom {
    fn eq(&self, text: &str) -> bool {
        self.as_str() == text
    }
}

impl PartialEq<&str> for Atom {
    fn eq(&self, text: &&str) -> bool {
        self.as_str() == *text
    }
}

impl fmt::Debug for Atom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
