//! Keeps the names that an application chooses apart from those of the library.
//!
//! The library has groups, cluster names and leases of its own, and nodes of all releases must agree
//! on their names. So the server of each escapes an application's name that looks like one of them,
//! and removes the escape in what it tells the application. All other names travel unchanged.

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

    /// Returns the name under which servers keep and send a name of the application.
    pub(crate) fn to_wire(self, name: &ProcessName) -> ProcessName {
        if self.needs_escape(name.as_str()) { encode(name.as_str()) } else { name.clone() }
    }

    /// Reverses [`Namespace::to_wire`], unless the escape had to shorten the name.
    pub(crate) fn to_application(self, name: &ProcessName) -> ProcessName {
        let text = self.needs_escape(name.as_str()).then(|| decode(name)).flatten();
        text.and_then(|text| ProcessName::new(&text).ok()).unwrap_or_else(|| name.clone())
    }

    /// Whether this is a name of the library, or the escape of one, which must stay free for it.
    fn needs_escape(self, name: &str) -> bool {
        (self.is_reserved)(name.trim_start_matches(PREFIX))
    }
}
