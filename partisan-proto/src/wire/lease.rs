//! The messages between lease servers that travel on the membership connection.

use serde::{Deserialize, Serialize};

use super::Bounded;

/// The bit of [`Hello::features`](super::Hello::features) of nodes that accept a [`LeaseMessage`].
pub const FEATURE_LEASES: u64 = 1 << 4;

/// The bit of [`Hello::features`](super::Hello::features) of nodes whose lease servers take questions about
/// fencing numbers.
pub const FEATURE_FENCES: u64 = 1 << 7;

/// The bit of [`Hello::features`](super::Hello::features) of nodes whose lease servers tell each other their
/// options, and know options with previous voters.
pub const FEATURE_LEASE_OPTIONS: u64 = 1 << 8;

/// The longest content of a [`LeaseMessage`], in bytes.
pub const MAX_LEASE_CONTENT: usize = 32 << 10;

/// A question of one lease server to another, or its answer. Both concern many leases at once, and
/// never wait behind the messages of the application. See [`leases`](crate::processes::leases).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct LeaseMessage {
    /// The number that the asking server gave to its question. The answer repeats it.
    pub round: u64,
    /// Whether this is the answer.
    pub is_answer: bool,
    /// The question or the answer, which only lease servers read. An empty answer says that no lease
    /// server took the question.
    pub content: Bounded<u8, MAX_LEASE_CONTENT>,
}
