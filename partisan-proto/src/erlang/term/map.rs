//! Maps.

use alloc::vec::Vec;
use core::fmt;

use super::Term;
use super::order::cmp_exact;

/// An Erlang map. Its keys are unique and sorted in Erlang's order.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Map(Vec<(Term, Term)>);

impl Map {
    /// An empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// The number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the map has no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn find(&self, key: &Term) -> Result<usize, usize> {
        self.0.binary_search_by(|(present, _)| cmp_exact(present, key))
    }

    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: &Term) -> Option<&Term> {
        self.find(key).ok().map(|index| &self.0[index].1)
    }

    /// The value of a key that is an atom.
    #[must_use]
    pub fn get_atom(&self, key: &str) -> Option<&Term> {
        let named = |(present, _): &&(Term, Term)| present.as_atom() == Some(key);
        self.0.iter().find(named).map(|(_, value)| value)
    }

    /// Sets the value of a key. Returns the previous value.
    pub fn insert(&mut self, key: Term, value: Term) -> Option<Term> {
        match self.find(&key) {
            Ok(index) => Some(core::mem::replace(&mut self.0[index].1, value)),
            Err(index) => {
                self.0.insert(index, (key, value));
                None
            }
        }
    }

    /// The entries, in the order of their keys.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Term, &Term)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    /// The entries, in the order of their keys.
    #[must_use]
    pub fn into_entries(mut self) -> Vec<(Term, Term)> {
        core::mem::take(&mut self.0)
    }

    pub(super) fn take_terms(&mut self, into: &mut Vec<Term>) {
        into.extend(self.0.drain(..).flat_map(|(key, value)| [key, value]));
    }
}

impl fmt::Debug for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl FromIterator<(Term, Term)> for Map {
    /// If several entries have the same key, the last one wins.
    fn from_iter<I: IntoIterator<Item = (Term, Term)>>(entries: I) -> Self {
        let mut entries: Vec<_> = entries.into_iter().collect();
        // The sort is stable and `dedup_by` keeps the first duplicate, so reverse to keep the last.
        entries.sort_by(|a, b| cmp_exact(&a.0, &b.0));
        entries.reverse();
        entries.dedup_by(|a, b| cmp_exact(&a.0, &b.0).is_eq());
        entries.reverse();
        Self(entries)
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        if self.0.iter().any(|(key, value)| key.is_nested() || value.is_nested()) {
            let mut terms = Vec::new();
            self.take_terms(&mut terms);
            super::drop_iteratively(terms);
        }
    }
}
