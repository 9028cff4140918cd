//! The lowest layer: sockets, TLS and files, and their simulated counterparts.
//!
//! Higher layers reach all of them through one value, the [`Machine`], and never check whether it
//! is simulated. A simulation therefore runs the same driver as production does, at the cost of one
//! branch per system call.
//!
//! This layer does not depend on the driver's events: it only returns values and invokes callbacks.

pub(crate) mod blocking;
pub(crate) mod files;
mod machine;
pub(crate) mod network;
pub(crate) mod priority;
mod progress;
mod runtime;
pub(crate) mod simulated;
mod steady_clock;
pub(crate) mod tls;

pub(crate) use machine::Machine;
pub(crate) use runtime::{CallbackTask, NodeRuntime, unless_moved};
pub(crate) use simulated::{NodeActivity, TaskKind};
pub(crate) use steady_clock::SteadyClock;
