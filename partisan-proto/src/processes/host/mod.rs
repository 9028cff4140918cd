//! The building blocks with which a driver runs actors: steps, output queues, urgent signals and name
//! resolution.
//!
//! Each is a value without locks or a clock, so all drivers behave alike. A single-threaded
//! driver does not need them directly, because [`ProcessHost`](crate::driver::process_host::ProcessHost)
//! combines them all. Items without a link below are documented only in the source.
//!
//! | item | decides |
//! |---|---|
//! | `Runner` | when an actor receives an input, and what happens when it panics |
//! | `Dispatcher` | how the effects of a step are performed, and the order of retries |
//! | `Output` | which effects of an actor are queued for a slow receiver, and how many may be |
//! | `urgent_signal`, `SignalIndex` | which input an actor gets while it is under backpressure |
//! | `Directory` | which mailbox a name, an alias or a process ID resolves to |
//! | [`Service`] | which servers belong to the library, and how they start |
//!
//! # Output for slow receivers
//!
//! An actor's output is queued in order for each destination. While that queue pauses the actor, an
//! exit or `Down` signal does not overtake messages from the same node.
//!
//! - An actor that has crashed waits at most 1 s for its receivers. Any exit reason counts as a
//!   crash except `Normal`, `Shutdown` and `ShutdownWith`. Its remaining messages then pass
//!   backpressure ([`Sender::Detached`]), up to 32 MiB for each receiver. So the actor is restarted promptly, and
//!   its messages stay ahead of its `Down` signals. On a slow link, they delay the other traffic of their lane.
//! - The exit signal `shutdown`, with which a supervisor stops a child, sends the output in the same way, at once. So does
//!   a `kill` after it. A link, a lost lease and any other `kill` drop the output.
//! - The node logs a warning with the amount of output that is lost beyond the bounds of that, or in
//!   a kill.
//! - A `Resume` request overtakes the queued messages, which may be waiting for it.
//! - Messages of an actor to itself never wait. They may exceed the limit of its mailbox, up to
//!   262,144 messages or 256 MiB.
//! - The sender cannot tell whether a name and a process identifier on the same peer refer to the
//!   same process. To preserve order, output for one may therefore wait behind output for the
//!   other. Two different names count as two destinations.
//! - Messages that wait for one lane with one ordering key leave in order, whatever their
//!   destinations. A queued payload below 64 KiB is copied, so it does not pin a read buffer.
//! - The servers of groups, topics and leases apply no backpressure. They drop their output for a
//!   peer when 16 MiB are queued for that peer, or 256 MiB for all peers together. They then log a
//!   warning, and repair the loss later.
//!
//! # Limits of buffered output
//!
//! | Buffered output | Effect on the actor |
//! |---|---|
//! | 1,024 messages, or 4 MiB | The actor stops taking messages and requests, which applies backpressure to its own senders. It still gets timers, answers and signals. |
//! | 262,144 messages, or 256 MiB | The actor ends with `SystemLimit` when a later step adds more. The node logs an error. |
//!
//! # Messages that are dropped
//!
//! [`LossCause`](crate::messaging::LossCause) says when output is dropped, and who learns of it.

mod deaths;
pub(crate) mod directory;
pub(crate) mod dispatch;
pub(crate) mod input;
mod notice;
pub(crate) mod output;
pub(crate) mod queue;
pub(crate) mod report_limit;
mod retries;
pub(crate) mod runner;
mod sender;
pub(crate) mod signal_index;
#[cfg(test)]
mod tests;

pub use crate::types::panics::Catch;
pub(crate) use crate::types::panics::{catch_as_failure, catch_panic, caught};
pub(crate) use deaths::{is_death_report, report_death};
pub(crate) use directory::Directory;
pub use directory::NameRefused;
#[cfg(test)]
pub(crate) use dispatch::Scope;
pub(crate) use dispatch::{Asked, Attempt, Dispatcher, EffectDriver, Obstacle};
pub(crate) use input::{Queued, urgent_signal};
pub(crate) use notice::{Handover, Notice};
pub use output::OUTPUT_MAX;
#[cfg(test)]
pub(crate) use output::{CRASH_GRACE, OUTPUT_PAUSE};
pub(crate) use output::{Due, OUTPUT_BYTES_MAX, Output};
pub(crate) use queue::Place;
pub(crate) use report_limit::ReportLimit;
#[cfg(test)]
pub(crate) use runner::MAX_RUN_COPIES;
pub(crate) use runner::{Intake, Runner, Step};
pub use sender::Sender;
pub(crate) use signal_index::SignalIndex;

pub(crate) use crate::interface::declaration::is_service;
pub use crate::processes::process::SESSION_TAG;
pub(crate) use crate::processes::process::host_status::HostStatus;
pub(crate) use crate::processes::process::schedule::Pacing;
pub use crate::processes::process::stopping::PROCESS_GRACE;
pub(crate) use crate::processes::process::stopping::{
    Activity, HANDOVER_GRACE, HandoverLimits, ProcessKind, QUEUED_STOP, Role, Workload,
};
pub use crate::processes::shutdown_report::ShutdownReport;
pub use crate::services::startup::Service;
