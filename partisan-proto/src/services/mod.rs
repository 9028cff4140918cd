//! The cluster services. Each is a set of actors on top of the process runtime.
//!
//! Their public paths are in [`processes`](crate::processes), which re-exports them.

pub mod client;
pub mod groups;
pub mod keyed;
pub mod leases;
pub mod topics;
