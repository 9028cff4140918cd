//! The messages between lease servers that travel on the membership connection.

use serde::{Deserialize, Serialize};

use super::Bounded;

/// The maximum length of a [`LeaseMessage`]'s content, in bytes.
pub(crate) const MAX_LEASE_CONTENT: usize = 32 << 10;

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
