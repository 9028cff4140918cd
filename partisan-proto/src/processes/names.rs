//! Prevents collisions between application names and library names.
//!
//! The library has its own groups, cluster names and leases, and all nodes must agree
//! on their names. So each service escapes an application name that looks like one of them, and
//! unescapes it in everything that it returns to the application. All other names are sent
//! unchanged.

use crate::interface::declaration::is_reserved_lease;
use crate::types::ProcessName;
use crate::types::escape::{PREFIX, decode, encode};

/// A set of names that the application shares with the library.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Namespace {
    is_reserved: fn(&str) -> bool,
}

impl Namespace {
    /// The names of leases. The runtime needs them because it kills the holder of an expired lease.
    pub(crate) const LEASES: Self = Self::reserving(is_reserved_lease);

    /// A namespace in which the library owns the names that satisfy a predicate.
    pub(crate) const fn reserving(is_reserved: fn(&str) -> bool) -> Self {
        Self { is_reserved }
    }

    /// Returns the form in which servers store and send an application name.
    pub(crate) fn to_wire(self, name: &ProcessName) -> ProcessName {
        if self.needs_escape(name.as_str()) { encode(name.as_str()) } else { name.clone() }
    }

    /// Reverses [`Namespace::to_wire`], unless the escape had to shorten the name.
    pub(crate) fn to_application(self, name: &ProcessName) -> ProcessName {
        let text = self.needs_escape(name.as_str()).then(|| decode(name)).flatten();
        text.and_then(|text| ProcessName::new(&text).ok()).unwrap_or_else(|| name.clone())
    }

    /// Whether this is a library name, or the escaped form of one. The latter must be escaped
    /// again, so that it cannot collide with an escaped name.
    fn needs_escape(self, mut name: &str) -> bool {
        // `trim_start_matches` would set up a search, which takes a tenth of a message to a group.
        while let Some(rest) = name.strip_prefix(PREFIX) {
            name = rest;
        }
        (self.is_reserved)(name)
    }
}
