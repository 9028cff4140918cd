//! The rules by which a driver runs actors: their steps, what waits, what passes, which mailbox a
//! name means, and how a node stops.
//!
//! Each rule is a plain value without locks or a clock, so all drivers follow the same one. A driver
//! with one thread needs none of them: [`ProcessHost`](crate::process_host::ProcessHost) joins them all.
//! Those without a link are documented only in the source.
//!
//! | item | decides |
//! |---|---|
//! | `Runner` | when an actor takes an input, and what follows from its panics |
//! | `Dispatcher` | how the effects of a step are performed, and in which order waiting ones are tried again |
//! | `Output` | which effects of an actor wait for a slow receiver, and how many may |
//! | `urgent_signal` | which input an actor gets while it takes no new work |
//! | `Directory` | which mailbox a name, an alias or an identifier means |
//! | [`Service`] | which servers belong to the library, and how they start |
//! | [`Stop`] | in which order the processes of a node end |

mod deaths;
mod directory;
mod dispatch;
mod input;
mod line;
mod notice;
mod output;
mod panics;
mod report_limit;
mod retries;
mod runner;
mod stop;
#[cfg(test)]
mod tests;

pub(crate) use deaths::{is_death_report, report_death};
pub use directory::{Directory, NameRefused};
pub use dispatch::{Asked, Attempt, Dispatcher, EffectDriver, Obstacle, Scope};
pub use input::{Queued, urgent_signal};
pub use line::Place;
pub(crate) use notice::Notice;
pub use output::{
    CRASH_GRACE, Due, OUTPUT_BYTES_MAX, OUTPUT_BYTES_PAUSE, OUTPUT_MAX, OUTPUT_PAUSE, Output,
};
pub use panics::{Catch, catch_as_failure, catch_panic, caught, panic_text};
pub use report_limit::ReportLimit;
pub use runner::{Intake, Runner, Step};
pub(crate) use stop::UNSENT_TIME;
pub use stop::{PROCESS_GRACE, Stop, StopStep};

pub use crate::interface::declaration::is_service;
pub use crate::services::startup::Service;
