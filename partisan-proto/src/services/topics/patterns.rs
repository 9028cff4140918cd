//! A trie of patterns, with one edge for each level.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::TopicName;
use crate::types::ordered::OrderedMap;

/// A set of patterns, which finds those that match a name. For the fuzzer.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Patterns {
    root: Branch,
    /// The number of changes, so that a publisher can keep its matches.
    version: u64,
}

/// The patterns that begin with the same levels.
#[derive(Debug, Default)]
struct Branch {
    /// The pattern that has no further level.
    whole: Option<TopicName>,
    /// The pattern whose next level is `#`.
    rest: Option<TopicName>,
    /// Those whose next level is `+`.
    any: Option<Box<Self>>,
    literals: OrderedMap<Box<[u8]>, Self>,
}

impl Patterns {
    /// Whether there is no pattern.
    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.root.is_empty()
    }

    pub(super) const fn version(&self) -> u64 {
        self.version
    }

    /// Adds a pattern. Ignores a name, and a malformed pattern.
    pub fn insert(&mut self, pattern: &TopicName) {
        self.set(pattern, Some(pattern));
    }

    /// Removes a pattern, if it is in the set.
    pub fn remove(&mut self, pattern: &TopicName) {
        self.set(pattern, None);
    }

    /// The patterns that match a name, in an order that does not depend on when they were added.
    #[must_use]
    pub fn matching(&self, topic: &TopicName) -> Vec<TopicName> {
        let mut found = Vec::new();
        self.for_each_match(topic, |pattern| found.push(pattern.clone()));
        found
    }

    #[inline]
    pub(super) fn for_each_match(&self, topic: &TopicName, mut each: impl FnMut(&TopicName)) {
        self.any_match(topic, &mut |pattern| {
            each(pattern);
            false
        });
    }

    /// Whether any pattern matches a name. This stops at the first.
    #[must_use]
    pub fn has_match(&self, topic: &TopicName) -> bool {
        self.any_match(topic, &mut |_| true)
    }

    #[inline]
    fn any_match(&self, topic: &TopicName, is_enough: &mut dyn FnMut(&TopicName) -> bool) -> bool {
        !self.is_empty() && self.root.find(Some(topic.as_wire().as_bytes()), is_enough)
    }

    fn set(&mut self, pattern: &TopicName, entry: Option<&TopicName>) {
        // The check also bounds the depth of the recursions.
        if pattern.is_pattern() && pattern.check().is_ok() {
            self.version += 1;
            self.root.set(Some(pattern.as_str().as_bytes()), entry);
        }
    }
}

impl Branch {
    #[inline]
    const fn is_empty(&self) -> bool {
        self.whole.is_none()
            && self.rest.is_none()
            && self.any.is_none()
            && self.literals.is_empty()
    }

    /// Sets or clears the entry at the end of these levels, and drops the branches that become empty.
    fn set(&mut self, levels: Option<&[u8]>, entry: Option<&TopicName>) {
        match levels.map(split_level) {
            None => self.whole = entry.cloned(),
            Some((b"#", _)) => self.rest = entry.cloned(),
            Some((b"+", others)) => {
                self.any.get_or_insert_default().set(others, entry);
                self.any.take_if(|branch| branch.is_empty());
            }
            Some((level, others)) => {
                let branch = self.literals.entry(level.into()).or_default();
                branch.set(others, entry);
                if branch.is_empty() {
                    self.literals.remove(level);
                }
            }
        }
    }

    /// Visits the patterns that match the remaining levels of a name, until `is_enough` returns true. Returns
    /// whether it has.
    fn find(&self, levels: Option<&[u8]>, is_enough: &mut dyn FnMut(&TopicName) -> bool) -> bool {
        if self.rest.as_ref().is_some_and(&mut *is_enough) {
            return true;
        }
        let Some((level, others)) = levels.map(split_level) else {
            return self.whole.as_ref().is_some_and(is_enough);
        };
        self.literals.get(level).is_some_and(|branch| branch.find(others, is_enough))
            || self.any.as_ref().is_some_and(|branch| branch.find(others, is_enough))
    }
}

/// Returns the first level, and the others if there are any. An empty text is one level.
#[inline]
fn split_level(levels: &[u8]) -> (&[u8], Option<&[u8]>) {
    match levels.iter().position(|byte| *byte == b'/') {
        Some(at) => (&levels[..at], Some(&levels[at + 1..])),
        None => (levels, None),
    }
}
