//! Changes to the children of a supervisor that take several steps.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Place;
use super::children::Key;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ExitReason, ProcessId, ReplyTo};

/// A change under way. The supervisor starts no other change until it is done.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) purpose: Purpose,
    pub(super) steps: VecDeque<Step>,
    pub(super) awaited: Awaited,
}

/// The reason for a change. It decides what happens if a child does not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The supervisor starts. If a child does not start, neither does the supervisor.
    Beginning,
    /// A request for another child. If it does not start, the caller is told and the child is
    /// removed.
    Add(ReplyTo),
    /// A request to start a child that does not run. If it does not start, the caller is told.
    Again(ReplyTo),
    /// A request to end a child.
    Terminate(ReplyTo),
    /// The owner of hosted children has ended, so they end, too.
    Orphans,
    /// A child ended by itself. If it does not start, the supervisor tries again.
    Restart,
    /// The supervisor ends.
    Ending,
}

/// A step of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// End these children, all at the same time.
    Stop(Vec<Key>),
    /// Start this child.
    Start(Key),
    /// End the supervisor.
    End(ExitReason),
}

/// What the current step waits for.
#[derive(Debug)]
pub(super) enum Awaited {
    Nothing,
    /// The answer to the `Start` request of a child.
    Start {
        key: Key,
        process: ProcessId,
        call: u64,
    },
    /// The answer of a place that was asked to start a child. If it fails, the places in `left` are
    /// next.
    Place {
        key: Key,
        call: u64,
        place: Place,
        left: VecDeque<Place>,
    },
    /// The end of a child that has nothing to do. Only then is its name free.
    Idle {
        key: Key,
        process: ProcessId,
    },
    /// The end of the process that holds the name of a child, or the timer that ends the wait.
    Name {
        key: Key,
        monitor: u64,
        timer: u64,
    },
    /// The ends of these processes. A process whose timer fires is killed.
    Stops {
        left: OrderedSet<ProcessId>,
        timers: OrderedMap<u64, ProcessId>,
    },
}

impl Change {
    pub(super) fn new(purpose: Purpose, steps: impl IntoIterator<Item = Step>) -> Self {
        Self { purpose, steps: steps.into_iter().collect(), awaited: Awaited::Nothing }
    }
}
