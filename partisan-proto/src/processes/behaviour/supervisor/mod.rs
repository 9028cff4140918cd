//! Supervisors start child processes, and restart them when they exit (OTP's `supervisor`).
//!
//! ```
//! # use partisan_proto::processes::behaviour::{CallResult, Caller, GenServer, Next, Protocol};
//! # use partisan_proto::processes::ActorContext;
//! # #[derive(Debug, Default)]
//! # struct Counter(u64);
//! # impl Protocol for Counter {
//! #     type Call = ();
//! #     type Reply = u64;
//! #     type Cast = u64;
//! # }
//! # impl GenServer for Counter {
//! #     type Continue = ();
//! #     fn handle_call(&mut self, _: (), _: Caller<u64>, _: &mut ActorContext<'_>) -> CallResult<Self> {
//! #         CallResult::reply(self.0)
//! #     }
//! #     fn handle_cast(&mut self, more: u64, _: &mut ActorContext<'_>) -> Next<Self> {
//! #         self.0 += more;
//! #         Next::Wait
//! #     }
//! # }
//! use core::time::Duration;
//! use partisan_proto::processes::behaviour::supervisor::{Restart, Strategy};
//! use partisan_proto::processes::behaviour::{ChildSpec, ServerProcess, Supervisor, SupervisorProcess};
//!
//! let counter = || ServerProcess::new(Counter::default());
//! let supervisor = Supervisor::new(Strategy::OneForOne)
//!     .intensity(3, Duration::from_secs(10))
//!     .child(ChildSpec::new("first", counter))
//!     .child(ChildSpec::new("second", counter).restart(Restart::Transient));
//! let process = SupervisorProcess::new(supervisor);
//! # drop(process);
//! ```
//!
//! **Rules.**
//!
//! - Children start in order, each after the previous one has started. They stop in reverse order.
//! - The [`Restart`] of a child decides whether it is restarted. The [`Strategy`] decides which
//!   other children are restarted with it.
//! - If more restarts happen within the period than the intensity allows, the supervisor stops all
//!   children and then itself, with [`ExitReason::Shutdown`]. If the application has no link to it and
//!   no monitor on it, its node is [unhealthy](FailedSupervisor) from then on.
//!   An `Endpoint` lists such a supervisor in `concerns`.
//! - If a restart fails, the supervisor tries again after it has handled its mailbox. Each attempt
//!   counts as a restart. With a [`Backoff`], every restart waits for a growing delay.
//! - A panic in the function that creates a child is a failed start of that child.
//! - A local child starts only after its predecessor has been dropped, together with any children
//!   of its own. After 5 s it starts anyway, with a warning. Stopping a child does not wait for that.
//! - No child is restarted once the node has begun to stop its processes.
//! - When a killed supervisor is restarted, its old children may still be shutting down. If a
//!   child's [name](ChildSpec::name) is still taken, the new supervisor waits for the holder to
//!   exit, which does not count as a restart. The start fails 30 s after the old supervisor exited,
//!   or after the child's [`Shutdown::After`] if that is longer.
//! - Requests are queued while children start or stop.
//!
//! A supervisor traps exits. Its children are linked to it, so they always exit with it.
//!
//! **Children on other nodes** ([`ChildSpec::remote`]) have a list of [`Place`]s, and start at the
//! first one that replies. A place is a supervisor on another node, called the *host*, a start
//! function on that node, or a remote spawn. A spawned child is linked, and the others are monitored.
//!
//! If the connection to a remote child is lost, the child is treated as having exited with
//! [`NoConnection`](crate::ExitReason::NoConnection), and its [`Lost`] setting decides what happens
//! next. The old child keeps running until its own node detects the loss, so two instances can run
//! for a while. If that is unacceptable, the application needs a quorum, such as a lease.
//!
//! A supervisor never blocks. Starting or stopping a child is a step that completes when a signal
//! arrives, and the engine queues any requests until then.
//!
//! **Predecessors.** A child waits for its predecessor to be dropped. For a server, the start waits
//! at most 5 s, and then proceeds with a warning. A new child under `SimpleOneForOne` has no
//! predecessor, and neither has a top supervisor that you start again. A panic in a child's
//! constructor is a failed start, and does not end the supervisor; in the core, that needs the
//! `std` feature.

mod backoff;
mod change;
mod children;
mod engine;
mod hosting;
mod intensity;
mod lifeline;
mod predecessor;
mod remote;
mod requests;
mod restart;
mod spec;
#[cfg(test)]
mod tests;

pub use crate::processes::process::FailedSupervisor;
pub use backoff::Backoff;
pub use engine::SupervisorEngine;
#[doc(hidden)]
pub use lifeline::Lifeline;
pub use remote::{Lost, Place};
pub use spec::{
    AutoShutdown, ChildKind, ChildSpec, Restart, Shutdown, SpecError, Strategy, Supervisor,
};

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Behaviour, Never, Protocol};
use crate::types::{ExitReason, Failure, ProcessId, ProcessName};

/// The [`Actor`](crate::processes::Actor) that runs a [`Supervisor`].
pub type SupervisorProcess = Behaviour<SupervisorEngine>;

impl SupervisorProcess {
    /// Creates a supervisor that starts as soon as its process does. If the specification is
    /// invalid, the process exits with the text of the [`SpecError`] as its reason.
    #[must_use]
    pub fn new(supervisor: Supervisor) -> Self {
        Self::of(SupervisorEngine::new(supervisor))
    }
}

/// A request to a supervisor.
#[doc(alias = "Request")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Start another child (`start_child/2`). The answer is [`Answer::Started`]. With
    /// [`Strategy::SimpleOneForOne`] all children have the same specification, and the name is
    /// ignored. Otherwise [`Supervisor::dynamic`] returns the specification for the name.
    StartChild {
        /// The name of the child.
        id: String,
        /// Its arguments.
        args: Vec<u8>,
    },
    /// Stop a child or cancel its pending restart, and keep its specification (`terminate_child/2`). A temporary
    /// child is removed, and so is any child under [`Strategy::SimpleOneForOne`]. The answer is [`Answer::Done`].
    TerminateChild(Child),
    /// Remove a stopped child (`delete_child/2`). The answer is [`Answer::Done`].
    DeleteChild(String),
    /// Start a stopped child (`restart_child/2`). The answer is [`Answer::Started`].
    RestartChild(String),
    /// List the children, in the order of their first start (`which_children/1`,
    /// `get_childspec/2`). The answer is [`Answer::Children`].
    WhichChildren,
    /// Count the children (`count_children/1`). The answer is [`Answer::Count`].
    CountChildren,
    /// Start a child for the caller, which supervises it from its own node. [`Place::host`] sends
    /// this request. The answer is [`Answer::Started`].
    HostChild {
        /// The caller's number for the child. If the caller already has a child with this number
        /// here, that one is stopped first.
        number: u64,
        /// The name of the specification, as in [`Ask::StartChild`].
        id: String,
        /// The arguments of the child.
        args: Vec<u8>,
    },
    /// Stop the child that this supervisor hosts for the caller under this number. The answer is
    /// [`Answer::Done`].
    ReleaseChild {
        /// The caller's number for the child.
        number: u64,
    },
}

/// Identifies a child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Child {
    /// The child with this name.
    Id(String),
    /// The child with this process. With [`Strategy::SimpleOneForOne`] children have no names, so
    /// this is the only way. A child that waits for its restart is identified by its last process.
    ///
    /// Each restart gives the child a new identifier, and the one from its first start is then out of date. So let the
    /// child send you its identifier whenever it starts.
    Process(ProcessId),
}

/// The reply of a supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The child's process, or `None` if its `init` returned `ignore`.
    Started(Result<Option<ProcessId>, ChildError>),
    /// The request is done, or failed.
    Done(Result<(), ChildError>),
    /// The children.
    Children(Vec<ChildInfo>),
    /// The number of children.
    Count(ChildCount),
}

/// Why a request about a child failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ChildError {
    /// The child is already running.
    #[error("the child already runs as {0:?}")]
    AlreadyStarted(ProcessId),
    /// The child exists, but is not running.
    #[error("the child exists but does not run; restart or delete it")]
    AlreadyPresent,
    /// The child does not exist.
    #[error("there is no such child")]
    NotFound,
    /// The child is running.
    #[error("the child runs; terminate it first")]
    Running,
    /// The child is about to be restarted.
    #[error("the child is about to be restarted")]
    Restarting,
    /// There is no specification for this name.
    #[error("no child specification has this name; see Supervisor::dynamic")]
    Unknown,
    /// The specification of the child is invalid. This is the text of the [`SpecError`].
    #[error("{0}")]
    BadSpec(String),
    /// Children have no names with this strategy.
    #[error("children have no names with this strategy; give the process")]
    Nameless,
    /// The child exited during startup.
    #[error("it exited during startup: {0}")]
    Failed(ExitReason),
    /// The request that starts the child failed.
    #[error("the request to start it failed: {0}")]
    NotStarted(Failure),
    /// Another process has the name of the child (`already_started` of a child's start function).
    #[error("the name `{name}` is taken by {holder:?}; end that process, or choose another name")]
    NameTaken {
        /// The name.
        name: ProcessName,
        /// The process that has it.
        holder: ProcessId,
    },
    /// The node refused to spawn the process of the child. This is the text of the
    /// [`CommandError`](crate::CommandError).
    #[error("its node refused to spawn it: {0}")]
    NotSpawned(String),
    /// No [`Place`] started the remote child. This is the error from the last one.
    #[error("no place started it: {0}")]
    NoPlace(String),
}

/// A description of a child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildInfo {
    /// The name of the child.
    pub id: String,
    /// The process, while it runs.
    pub process: Option<ProcessId>,
    /// Whether it is about to be restarted.
    pub restarting: bool,
    /// Whether it is a supervisor.
    pub kind: ChildKind,
    /// When it is restarted.
    pub restart: Restart,
    /// How it is stopped.
    pub shutdown: Shutdown,
    /// Whether its exit can shut down the supervisor: see [`Supervisor::auto_shutdown`].
    pub significant: bool,
}

/// The number of children.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildCount {
    /// All children, running or not; 1 with [`Strategy::SimpleOneForOne`].
    pub specs: usize,
    /// Running children.
    pub active: usize,
    /// Supervisors, running or not.
    pub supervisors: usize,
    /// Other children, running or not.
    pub workers: usize,
}

impl Protocol for Supervisor {
    type Call = Ask;
    type Reply = Answer;
    /// A supervisor accepts no casts.
    type Cast = Never;

    fn __is_of_library() -> bool {
        true
    }
}
