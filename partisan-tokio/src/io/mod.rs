//! The lowest floor: sockets, TLS and files, and their simulated twins.
//!
//! The floors above reach all of them through one value, the [`Machine`], and never ask whether it is
//! simulated. A simulation therefore runs the same driver as production does. The price is one
//! branch for each system call.
//!
//! This floor returns values and calls functions that it is given. It names no event of the driver.

pub(crate) mod blocking;
pub(crate) mod files;
mod machine;
pub(crate) mod network;
pub(crate) mod priority;
mod progress;
pub(crate) mod simulated;
mod steady_clock;
pub(crate) mod tls;

pub(crate) use machine::Machine;
pub(crate) use simulated::{NodeActivity, TaskKind};
pub(crate) use steady_clock::SteadyClock;
