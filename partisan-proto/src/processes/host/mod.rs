//! The rules by which a driver runs actors: what waits, what passes, and how a node stops.
//!
//! Each rule is a plain value without locks or a clock, so all drivers follow the same one.
//!
//! | item | decides |
//! |---|---|
//! | [`Output`] | which effects of an actor wait for a slow receiver, and how many may |
//! | [`urgent_signal`] | which input an actor gets while it takes no new work |
//! | [`Stop`] | in which order the processes of a node end |

mod input;
mod line;
mod output;
mod stop;
#[cfg(test)]
mod tests;

pub use input::{Queued, urgent_signal};
pub use line::Place;
pub use output::{Due, OUTPUT_BYTES_MAX, OUTPUT_BYTES_PAUSE, OUTPUT_MAX, OUTPUT_PAUSE, Output};
pub use stop::{Role, Stop, StopStep};

use super::groups::GROUP_SERVER;
use super::leases::LEASE_SERVER;
use crate::types::ProcessName;

/// Whether this is the name of a server of the library. Such a server works for the whole cluster,
/// so it never pauses for one peer, and it ends after all other processes.
#[must_use]
pub fn is_service(name: &ProcessName) -> bool {
    [GROUP_SERVER, LEASE_SERVER].contains(&name.as_str())
}
