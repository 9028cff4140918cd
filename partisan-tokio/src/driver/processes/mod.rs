//! The tasks of processes, and what the event loop does for them.

pub(crate) mod canceled_spawns;
pub(crate) mod flush;
pub(crate) mod operations;
pub(crate) mod order;
pub(crate) mod registry;
mod reports;
pub(crate) mod spawn;
pub(crate) mod state;
pub(crate) mod stopping;

pub(crate) use operations::{Operation, OperationSender, QueuedOperation, Reservation, Stopped};
pub(crate) use order::{Order, Sender};
pub(crate) use registry::{Processes, end_tasks};
pub(crate) use spawn::{KillOnDrop, Spawn, Start, catch_panic};
pub(crate) use state::{Gone, ProcessState};
