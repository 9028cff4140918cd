//! Identifiers of processes, monitors, requests and timers.

use core::fmt;

use serde::{Deserialize, Serialize};

use super::{Incarnation, NodeId, ProcessName};

/// The serial number of a process. It is unique on its node until the node restarts.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Serial(pub u64);

impl Serial {
    /// The serial number of the node itself. The driver uses it when code outside of any process
    /// makes a call or sets a monitor. The driver spawns it like a process, but exit signals do not
    /// reach it.
    pub const NODE: Self = Self(0);
}

/// Identifies a process in the cluster (Erlang's pid).
///
/// `birth` is the incarnation with which the program started the node. It stays the same when the
/// node leaves its cluster and continues with a later incarnation, so its processes keep their
/// identifiers. After a restart of the node, new processes get new identifiers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[doc(alias = "pid")]
pub struct ProcessId {
    /// The node on which the process runs.
    pub node: NodeId,
    /// The incarnation with which that node was started.
    #[doc(alias = "incarnation")]
    pub birth: Incarnation,
    /// The serial number of the process on that node.
    pub serial: Serial,
}

impl fmt::Debug for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{:?}.{}.{}>", self.node, self.birth, self.serial.0)
    }
}

/// Identifies a monitor. No two monitors of a node have the same identifier.
///
/// The watching process creates the identifier, so it knows the identifier before any signal from
/// the monitor arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct MonitorId {
    /// The process that watches.
    pub owner: Serial,
    /// A number that the process uses only once.
    pub number: u64,
}

/// Identifies a request. No two requests of a node have the same identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct RequestId {
    /// The process that makes the request.
    pub owner: Serial,
    /// A number that the process uses only once.
    pub number: u64,
}

/// Identifies a timer, which sends a message after a delay. It is unique on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct TimerId {
    /// The process that set the timer.
    pub owner: Serial,
    /// A number that the process uses only once.
    pub number: u64,
}

/// The reply address of a request (the `From` of a `gen_server` call).
///
/// A server may store it, or send it to another process or node that replies instead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ReplyTo {
    /// The node of the caller.
    pub node: NodeId,
    /// The incarnation with which that node was started.
    pub birth: Incarnation,
    /// The request to reply to.
    pub request: RequestId,
}

impl RequestId {
    /// The numbers of casts have this bit, and no higher one. This is part of the wire format. A node
    /// that does not know it serves the request as a call without a timeout.
    const CAST: u64 = 1 << 47;

    /// The identifier of a cast to a function. `number` is below 2^47.
    #[doc(hidden)]
    #[must_use]
    pub const fn of_cast(owner: Serial, number: u64) -> Self {
        Self { owner, number: number | Self::CAST }
    }

    /// Whether this is the identifier of a cast to a function.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub const fn is_cast(&self) -> bool {
        self.number / Self::CAST == 1
    }
}

impl ReplyTo {
    /// The process that made the request.
    #[must_use]
    pub const fn caller(&self) -> ProcessId {
        ProcessId { node: self.node, birth: self.birth, serial: self.request.owner }
    }
}

impl fmt::Debug for ReplyTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}?{}", self.caller(), self.request.number)
    }
}

/// A process to watch, to signal or to call, by identifier or by name (Erlang's server references).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Target {
    /// The process with this identifier.
    Process(ProcessId),
    /// The process that has this name on that node. The node looks the name up once.
    Name(NodeId, ProcessName),
}

impl Target {
    /// The node of the process.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        match self {
            Self::Process(process) => process.node,
            Self::Name(node, _) => *node,
        }
    }
}

impl From<ProcessId> for Target {
    fn from(process: ProcessId) -> Self {
        Self::Process(process)
    }
}

impl From<(NodeId, ProcessName)> for Target {
    fn from((node, name): (NodeId, ProcessName)) -> Self {
        Self::Name(node, name)
    }
}
