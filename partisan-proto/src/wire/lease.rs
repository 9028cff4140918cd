//! The messages between lease servers that travel on the membership connection.

use serde::{Deserialize, Serialize};

use super::Bounded;

/// The [`Hello::features`](super::Hello::features) bit for accepting a [`LeaseMessage`].
pub const FEATURE_LEASES: u64 = 1 << 4;

/// The [`Hello::features`](super::Hello::features) bit for lease servers that handle requests for
/// fencing tokens.
#[doc(alias = "fencing token")]
pub const FEATURE_FENCES: u64 = 1 << 7;

/// The [`Hello::features`](super::Hello::features) bit for lease servers that exchange their
/// options, and that support options with previous voters (a change of the voter set).
pub const FEATURE_LEASE_OPTIONS: u64 = 1 << 8;

/// The maximum length of a [`LeaseMessage`]'s content, in bytes.
pub const MAX_LEASE_CONTENT: usize = 32 << 10;

/// A request or reply between lease servers. Each covers many leases at once, and is never queued
/// behind application messages. See [`leases`](crate::processes::leases).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct LeaseMessage {
    /// The requester's number for this request, which the reply echoes.
    pub round: u64,
    /// Whether this is a reply.
    pub is_answer: bool,
    /// The request or reply, which only lease servers decode. An empty reply means that no lease
    /// server handled the request.
    pub content: Bounded<u8, MAX_LEASE_CONTENT>,
}
