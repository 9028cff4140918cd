//! What a shutdown knows about a process, and how it asks a server to stop.

use super::actor::Input;
use crate::interface::Signal;
use crate::interface::marked::Mark;
use crate::types::{Duration, ExitReason, NodeId, Serial};

/// The default of [`StopLimits::process_grace`](crate::driver::stop::StopLimits::process_grace).
#[doc(alias = "shutdown timeout")]
pub const PROCESS_GRACE: Duration = Duration::from_secs(5);
/// The default grace period of keyed servers, which is also their share of a shutdown.
pub(crate) const HANDOVER_GRACE: Duration = Duration::from_secs(3);
/// The message that asks a server to stop. Unlike a signal, it never overtakes the mailbox.
pub(crate) const QUEUED_STOP: Mark = Mark::new(*b"qs");

/// The times of keyed servers without a grace period of the application, from the start of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct HandoverLimits {
    /// For how long the node's other processes keep running at most.
    pub(crate) wait: Duration,
    /// When the remaining servers are killed.
    pub(crate) kill: Duration,
}

impl HandoverLimits {
    /// Those of a leave, and of a shutdown with the default settings.
    pub(crate) const DEFAULT: Self =
        Self { wait: Duration::from_secs(12), kill: Duration::from_secs(17) };
}

/// Determines when, and by whom, a process is asked to exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Role {
    /// A process without a local supervisor.
    Unsupervised,
    /// A child of this running supervisor.
    ChildOf(Serial),
    /// A library server (`is_service`).
    Service,
}

/// Determines how a process is asked to exit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub enum ProcessKind {
    /// Code that the node can only signal or cancel.
    #[default]
    Task,
    /// An actor that is no server. It may finish its running handler.
    Actor,
    /// A behavior. It handles its mailbox, and runs `terminate`.
    Server,
    /// A keyed server, which its shard stops.
    Keyed,
}

/// What a process is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Activity {
    /// What kind of process it is.
    pub kind: ProcessKind,
    /// See [`Actor::running_handler`](crate::processes::Actor::running_handler).
    pub handler: Option<u64>,
    /// The work of a server, including its mailbox.
    pub workload: Workload,
    /// Whether senders wait for room in the mailbox of a server.
    pub has_waiting_senders: bool,
}

/// The work of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Workload {
    /// How many handlers have returned. It wraps around.
    pub handled: u32,
    /// The casts and messages that are queued or being handled. Calls count here while they are in the mailbox.
    pub casts: u32,
    /// The other calls that are queued or being handled.
    pub calls: u32,
    /// Whether it runs `terminate`.
    pub is_terminating: bool,
}

impl Workload {
    pub(crate) const fn backlog(self) -> u32 {
        self.casts.saturating_add(self.calls)
    }
}

/// Whether an input asks a server to stop, because its node `me` shuts down.
#[inline]
pub(crate) fn is_queued_stop(input: &Input, me: NodeId) -> bool {
    matches!(input, Input::Message { from, payload, .. } if QUEUED_STOP.is_prefix_of(payload) && *from == me)
}

/// Whether an input tells a server to skip to `terminate`, because the deadline of its node `me` is near.
pub(crate) fn is_immediate_stop(input: &Input, me: NodeId) -> bool {
    matches!(input, Input::Signal(Signal::Exit { from, reason: ExitReason::Killed })
        if from.serial == Serial::NODE && from.node == me)
}
