//! Changes to the children of a supervisor that take several steps.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::children::Key;
use super::{ChildError, Place};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, ExitReason, ProcessId, ReplyTo};

/// A change in progress. The supervisor runs only one change at a time.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) purpose: Purpose,
    pub(super) steps: VecDeque<Step>,
    pub(super) awaited: Awaited,
}

/// The reason for a change. It determines what happens if a child fails to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The supervisor is starting. If a child fails to start, so does the supervisor.
    Beginning,
    /// A request to add a child. On failure, the caller gets the error and the child is removed.
    Add(ReplyTo),
    /// A request to restart a stopped child. On failure, the caller gets the error.
    Again(ReplyTo),
    /// A request to stop a child.
    Terminate(ReplyTo),
    /// The owner of hosted children is gone, so they are stopped.
    Orphans,
    /// A child exited on its own. If it fails to restart, the supervisor retries.
    Restart,
    /// The supervisor is shutting down.
    Ending,
}

/// A step of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Stop these children concurrently.
    Stop(Vec<Key>),
    /// Start this child.
    Start(Key),
    /// Start these children after this delay. The change does not wait for that.
    Delay(Vec<Key>, Duration),
    /// Exit the supervisor with this reason.
    End(ExitReason),
}

/// What the current step waits for.
#[derive(Debug)]
pub(super) enum Awaited {
    Nothing,
    /// The reply to a child's `Start` request.
    Start {
        key: Key,
        process: ProcessId,
        call: u64,
    },
    /// The reply of a place that was asked to start a remote child. If the call fails, the places
    /// in `left` are tried next.
    Place {
        key: Key,
        call: u64,
        /// Ends the wait for a spawn, whose call goes on.
        timer: Option<u64>,
        place: Place,
        left: VecDeque<Place>,
    },
    /// The exit of a child whose `init` returned `ignore`. Its name is not free until then.
    Idle {
        key: Key,
        process: ProcessId,
    },
    /// The exit of a child whose start has failed.
    Failure {
        key: Key,
        process: ProcessId,
        monitor: u64,
        error: ChildError,
    },
    /// The drop of a child's predecessor, which is checked again when the timer fires.
    Drop {
        key: Key,
        timer: u64,
    },
    /// The exit of the process that holds a child's registered name, or the timeout of that wait.
    Name {
        key: Key,
        monitor: u64,
        timer: u64,
    },
    /// The exits of these processes. A process is killed when its shutdown timer fires.
    Stops {
        /// Each process with its timer.
        left: OrderedMap<ProcessId, Option<u64>>,
        timers: OrderedMap<u64, ProcessId>,
    },
}

impl Change {
    pub(super) fn new(purpose: Purpose, steps: impl IntoIterator<Item = Step>) -> Self {
        Self { purpose, steps: steps.into_iter().collect(), awaited: Awaited::Nothing }
    }
}
