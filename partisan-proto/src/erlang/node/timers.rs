//! The timers of a node, ordered by deadline.

use crate::types::ordered::OrderedSet;
use crate::types::{ConnectionId, Instant, NodeName};

/// A timer, named after its task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// Ping a silent connection, or close it.
    Connection(ConnectionId),
    /// Redial a member.
    Dial(NodeName),
    /// Dial the contact of a join.
    Join(u64),
    /// Time out a `SyncJoin` command.
    JoinDeadline(u64),
    /// Run the membership manager's periodic maintenance.
    Membership,
    /// Time out a pending request.
    Request(u64),
    /// Retransmit an unacknowledged message.
    Retransmit(u64),
}

#[derive(Debug, Default)]
pub(super) struct Timers(OrderedSet<(Instant, Timer)>);

impl Timers {
    pub(super) fn set(&mut self, at: Instant, timer: Timer) {
        self.0.insert((at, timer));
    }

    /// Removes a timer whose deadline the caller knows.
    pub(super) fn cancel(&mut self, at: Instant, timer: Timer) {
        self.0.remove(&(at, timer));
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.0.first().map(|(at, _)| *at)
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Option<Timer> {
        self.next().filter(|at| *at <= now)?;
        self.0.pop_first().map(|(_, timer)| timer)
    }
}
