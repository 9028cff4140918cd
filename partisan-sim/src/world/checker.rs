//! The [`Checker`] trait, which observes each step of a run, and the violations that it reports.

use std::fmt;

use partisan_proto::processes::Input;
use partisan_proto::processes::behaviour::Report;
use partisan_proto::{Instant, ProcessId};
use serde::Serialize;

use super::{Step, World};

/// Observes a run and reports invariant violations by pushing them to `found`.
#[doc(alias = "invariant")]
pub trait Checker: fmt::Debug {
    /// Called after a node has handled an event, before its actions are performed.
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>);

    /// Called before a process handles an input.
    fn on_input(
        &mut self,
        _world: &World,
        _node: usize,
        _input: (ProcessId, &Input),
        _found: &mut Vec<Violation>,
    ) {
    }

    /// Called when a process emits a [`Report`].
    fn on_report(
        &mut self,
        _world: &World,
        _node: usize,
        _report: (ProcessId, &Report),
        _found: &mut Vec<Violation>,
    ) {
    }

    /// Called after a node has crashed. All its pending work has been canceled.
    fn on_crash(&mut self, _world: &World, _node: usize) {}

    /// Called when the cluster is quiescent: all faults are healed and no message is in flight.
    fn at_rest(&mut self, _world: &World, _found: &mut Vec<Violation>) {}

    /// Called at the end of the run.
    fn at_end(&mut self, _world: &World, _found: &mut Vec<Violation>) {}
}

/// The safety or liveness property that a run violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum ViolationKind {
    /// Up and down notifications for a node or channel did not strictly alternate.
    Alternation,
    /// An incarnation that had left or been removed became a member again.
    Resurrection,
    /// FIFO violation: messages with the same ordering key were reordered, or used different lanes.
    Order,
    /// A message was delivered twice.
    Duplicate,
    /// A message was corrupted, reached the wrong node, or was attributed to the wrong sender.
    Misdelivered,
    /// A monitor fired twice, with a wrong reason, or after its owner had removed it.
    Monitor,
    /// A process received a spurious exit signal.
    Exit,
    /// A link exists at only one of its two processes.
    Link,
    /// A call completed twice, with another call's reply, or with an unjustified error.
    Call,
    /// A message was acknowledged but not delivered.
    Acknowledgement,
    /// A message was delivered before one that causally precedes it.
    Causality,
    /// Routing loop: a relayed message was sent back, went in a cycle, or exceeded its hop limit.
    Loop,
    /// A sender was notified of a relay failure that did not happen, or twice of the same one.
    FalseFailure,
    /// A message crossed an injected partition, or a resolved partition took effect again.
    Partition,
    /// Duplicate reply: a command got two replies, or a reply matches no command.
    #[doc(alias = "duplicate reply")]
    AnsweredTwice,
    /// Corrupted broadcast: it was modified in transit or delivered to the wrong handler.
    #[doc(alias = "corrupted broadcast")]
    Altered,
    /// The links of a broadcast tree do not match the neighbors, or do not form a spanning tree in
    /// a quiescent cluster.
    Tree,
    /// A node is missing from its own member list.
    #[doc(alias = "missing from own member list")]
    NotSelf,
    /// A node sent on a connection that is not open.
    SendOnClosed,
    /// A node requested a wake-up at a time that has already passed.
    WakeInThePast,
    /// A frame did not survive an encode and decode round trip.
    Codec,
    /// Events keep firing while virtual time does not advance.
    Livelock,
    /// Missing reply: a command never completed.
    #[doc(alias = "missing reply")]
    Unanswered,
    /// Membership did not converge after all faults were healed.
    Membership,
    /// The views of a node contradict each other or are too large.
    Views,
    /// The connections do not match the members, or a dead one stays open.
    Connections,
    /// Timers, connections or queue entries are left over in a quiescent cluster.
    Leak,
    /// Missing signal: a process never received a monitor, exit or node signal, or a call result.
    #[doc(alias = "missing signal")]
    Untold,
    /// Unresolved partition: an injected partition is still in effect after it was resolved.
    #[doc(alias = "unresolved partition")]
    Parted,
    /// Although all faults are healed, a relayed message did not arrive, a broadcast did not reach
    /// every node, or stores differ.
    Undelivered,
    /// The application under test violated one of its own invariants.
    #[doc(alias = "application invariant")]
    Promise,
    /// Excessive idle traffic: a quiescent cluster sends more frames than its protocols need.
    #[doc(alias("excessive idle traffic", "not quiescent"))]
    Restless,
    /// The node panicked.
    Panic,
    /// Two runs with the same seed differ.
    Nondeterminism,
    /// Mailbox overflow: a mailbox holds more messages than its limit.
    #[doc(alias = "mailbox overflow")]
    Overrun,
    /// Ignored backpressure: a node sent application messages on a congested connection.
    #[doc(alias = "ignored backpressure")]
    Flooded,
    /// Missing backoff: a node redialed an unreachable peer too often.
    #[doc(alias("missing backoff", "reconnect storm"))]
    Impatient,
}

impl ViolationKind {
    /// The exit code of a program that found this violation.
    #[must_use]
    pub const fn exit_code(self) -> u8 {
        match self {
            Self::Unanswered
            | Self::Membership
            | Self::Undelivered
            | Self::Untold
            | Self::Link
            | Self::Connections
            | Self::Leak
            | Self::Parted
            | Self::Restless => 11,
            Self::Panic => 12,
            Self::Nondeterminism => 13,
            _ => 10,
        }
    }
}

/// A violated property, with the details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The property.
    pub kind: ViolationKind,
    /// The time at which the violation was found.
    pub at: Instant,
    /// The node, if the violation belongs to one.
    pub node: Option<usize>,
    /// A description of what was found.
    pub explanation: String,
}

impl Violation {
    /// Creates a violation.
    #[must_use]
    pub const fn new(
        kind: ViolationKind,
        at: Instant,
        node: Option<usize>,
        explanation: String,
    ) -> Self {
        Self { kind, at, node, explanation }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.kind, self.at)?;
        if let Some(node) = self.node {
            write!(f, " on node {node}")?;
        }
        write!(f, ": {}", self.explanation)
    }
}
