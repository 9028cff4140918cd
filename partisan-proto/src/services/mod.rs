//! The cluster services. Each is a set of actors on top of the process runtime.
//!
//! ```text
//! client                typed requests to all of them
//! keyed   -> leases     the owner of a shard holds a lease on it
//! keyed   -> groups     the directory of groups says which routers are alive
//! topics  -> groups     and which topic servers are
//! ```
//!
//! The layers below know a service only through its entry in `interface::declaration`. The public paths of the
//! services are in [`processes`](crate::processes), which re-exports them.

pub mod client;
pub mod groups;
pub mod keyed;
pub mod leases;
mod library_call;
pub(crate) mod receiver_poll;
pub(crate) mod startup;
pub mod topics;

use crate::processes::description::Meaning;

/// Extracts the application's value from a message of a service, for simulator reports.
pub(crate) fn describe(message: &[u8]) -> Option<Meaning<'_>> {
    topics::meaning(message).or_else(|| groups::meaning(message))
}
