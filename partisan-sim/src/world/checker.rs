//! The trait by which a world shows each step to its checkers, and the violations that they find.

use std::fmt;

use partisan_proto::processes::Input;
use partisan_proto::processes::behaviour::Report;
use partisan_proto::{Instant, ProcessId};
use serde::Serialize;

use super::{Step, World};

/// Watches a run.
#[doc(alias = "invariant")]
pub trait Checker: fmt::Debug {
    /// A node has handled an event. The actions that it requests are not performed yet.
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>);

    /// A process is about to handle an input.
    fn on_input(
        &mut self,
        _world: &World,
        _node: usize,
        _input: (ProcessId, &Input),
        _found: &mut Vec<Violation>,
    ) {
    }

    /// A process reports something.
    fn on_report(
        &mut self,
        _world: &World,
        _node: usize,
        _report: (ProcessId, &Report),
        _found: &mut Vec<Violation>,
    ) {
    }

    /// A node has died, and everything that it still had to do is canceled.
    fn on_crash(&mut self, _world: &World, _node: usize) {}

    /// All faults are healed and no message is in flight.
    fn at_rest(&mut self, _world: &World, _found: &mut Vec<Violation>) {}

    /// The run is over.
    fn at_end(&mut self, _world: &World, _found: &mut Vec<Violation>) {}
}

/// The property that is violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum ViolationKind {
    /// Notifications of up and down do not alternate.
    Alternation,
    /// A removed incarnation is a member again.
    Resurrection,
    /// Messages with the same key arrived in a different order than they were sent, or took
    /// different lanes.
    Order,
    /// A message arrived twice.
    Duplicate,
    /// A message was damaged, reached the wrong node, or was attributed to the wrong sender.
    Misdelivered,
    /// A monitor fired twice, with a wrong reason, or after its owner had ended it.
    Monitor,
    /// An exit signal without a cause.
    Exit,
    /// A link exists at only one of its two processes.
    Link,
    /// A call had two outcomes, or the outcome of another call.
    Call,
    /// A message was acknowledged but not delivered.
    Acknowledgement,
    /// A message was delivered before one that causally precedes it.
    Causality,
    /// A relayed message went back, went in a circle, or took too many hops.
    Loop,
    /// A sender was told about a failure that did not happen, or twice about the same one.
    FalseFailure,
    /// A message crossed an injected partition, or the partition began again after its end.
    Partition,
    /// A command was replied to twice, or a reply belongs to no command.
    AnsweredTwice,
    /// A broadcast was changed on its way or delivered to the wrong handler.
    Altered,
    /// The links of a broadcast tree do not match the neighbors, or do not form a tree at rest.
    Tree,
    /// A node is not among its own members.
    NotSelf,
    /// A node sent on a connection that is not open.
    SendOnClosed,
    /// A node asked to be woken at a time that has passed.
    WakeInThePast,
    /// Encoding and decoding changed a frame.
    Codec,
    /// Events keep happening while no time passes.
    Livelock,
    /// A command got no reply.
    Unanswered,
    /// The members are wrong although all faults are healed.
    Membership,
    /// The views of a node contradict each other or are too large.
    Views,
    /// The connections do not match the members, or a dead one stays open.
    Connections,
    /// Timers, connections or queue entries are left at rest.
    Leak,
    /// A process did not get a signal that it must get.
    Untold,
    /// An injected partition did not end.
    Parted,
    /// Although all faults are healed, a relayed message did not arrive, a broadcast did not reach
    /// every node, or stores differ.
    Undelivered,
    /// An application broke one of its promises.
    Promise,
    /// The nodes send too many messages at rest.
    Restless,
    /// The node panicked.
    Panic,
    /// Two runs with the same seed differ.
    Nondeterminism,
    /// A mailbox holds more messages than its limit.
    Overrun,
    /// A node sent messages of applications on a connection whose send queue is full.
    Flooded,
    /// A node dialed a peer too often.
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
