//! The specification of a supervisor and its children.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{Backoff, ChildError, Lifeline, Lost, Place};
use crate::processes::Actor;
use crate::processes::behaviour::{Behaviour, DEFAULT_HELD, Engine};
use crate::processes::host::catch_panic;
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, ExitReason, Instant, ProcessName};

/// Which children are restarted when one exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// Only the one that exited.
    #[default]
    OneForOne,
    /// All children.
    OneForAll,
    /// The one that exited, and those that were started after it.
    RestForOne,
    /// Only the one that exited. All children have the same specification, and are started on
    /// request.
    SimpleOneForOne,
}

/// When a child is restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    /// Always.
    #[default]
    Permanent,
    /// Only after an abnormal exit: see [`ExitReason::is_orderly`](crate::ExitReason::is_orderly).
    Transient,
    /// Never. The child is removed when it exits.
    Temporary,
}

/// How a supervisor stops a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shutdown {
    /// Kill the child immediately (`brutal_kill`).
    Kill,
    /// Send the child a shutdown signal, and kill it after this timeout. At the
    /// [shutdown of its node](crate::driver::stop::Stop), neither the default timeout nor that of a supervisor kills.
    After(Duration),
    /// Send the child a shutdown signal, and wait indefinitely.
    Infinity,
}

/// The kind of a child.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChildKind {
    /// Any process that is not a supervisor.
    #[default]
    Worker,
    /// A supervisor.
    Supervisor,
}

/// When a supervisor shuts down because significant children have exited on their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AutoShutdown {
    /// Never.
    #[default]
    Never,
    /// When any significant child exits.
    AnySignificant,
    /// When the last significant child exits.
    AllSignificant,
}

/// Why the specification of a supervisor is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SpecError {
    /// Two children have the same name.
    #[error("two children are named `{0}`; give each its own name")]
    DuplicateId(String),
    /// A child has no name.
    #[error("a child has an empty name; give it one")]
    EmptyId,
    /// A child is both significant and permanent. A permanent child is always restarted, so its
    /// exit could never shut down the supervisor.
    #[error("`{0}` is significant and permanent; make it transient or temporary")]
    SignificantPermanent(String),
    /// A child is significant, but `auto_shutdown` is [`AutoShutdown::Never`].
    #[error("`{0}` is significant, but auto_shutdown is `Never`")]
    SignificantForNothing(String),
    /// [`Strategy::SimpleOneForOne`] needs exactly one child specification.
    #[error("a supervisor of `SimpleOneForOne` needs one child specification; it has {0}")]
    NotOneKind(usize),
}

/// How to start a child, given its arguments: with an actor on this node, or at one of several
/// places on other nodes.
#[derive(Clone)]
pub(super) enum Make {
    Local(MakeActor),
    Remote(FromArgs<Vec<Place>>),
}

type FromArgs<T> = Arc<dyn Fn(&[u8]) -> T + Send + Sync>;

/// Creates a child's actor from its arguments, the time at which its predecessor exited, and the
/// lifeline that it must hold.
type MakeActor =
    Arc<dyn Fn(&[u8], Option<Instant>, Option<Lifeline>) -> Box<dyn Actor> + Send + Sync>;

/// Runs a function of a specification. Its panic is a failure of the child, not of the supervisor.
pub(super) fn contain_panic<T>(function: impl Fn() -> T) -> Result<T, ChildError> {
    let mut result = Err(ChildError::Unknown);
    catch_panic(&mut || result = Ok(function()))
        .map_err(|text| ChildError::Failed(ExitReason::panicked(&text)))?;
    result
}

/// Returns the child specification for a name.
type Dynamic = Arc<dyn Fn(&str) -> Option<ChildSpec> + Send + Sync>;

/// A child specification: how to start a child, and what to do when it exits.
#[derive(Clone)]
pub struct ChildSpec {
    pub(super) id: String,
    pub(super) make: Make,
    pub(super) name: Option<ProcessName>,
    pub(super) trap_exit: bool,
    pub(super) restart: Restart,
    pub(super) shutdown: Shutdown,
    /// Whether the application has set `shutdown`.
    pub(super) has_explicit_shutdown: bool,
    pub(super) kind: ChildKind,
    pub(super) significant: bool,
    pub(super) lost: Lost,
    pub(super) start_within: Option<Duration>,
}

impl ChildSpec {
    /// A permanent worker that gets five seconds to shut down.
    pub fn new<E: Engine + 'static>(
        id: impl Into<String>,
        make: impl Fn() -> Behaviour<E> + Send + Sync + 'static,
    ) -> Self {
        Self::with_args(id, move |_| make())
    }

    /// Like [`ChildSpec::new`], with the arguments of [`Ask::StartChild`](super::Ask). `make` gets
    /// the same arguments at each restart.
    pub fn with_args<E: Engine + 'static>(
        id: impl Into<String>,
        make: impl Fn(&[u8]) -> Behaviour<E> + Send + Sync + 'static,
    ) -> Self {
        let here = move |args: &[u8], ended_at: Option<Instant>, lifeline| -> Box<dyn Actor> {
            let mut behaviour = make(args).awaiting_start().holding(lifeline);
            if let Some(ended_at) = ended_at {
                behaviour.engine_mut().replaces(ended_at);
            }
            Box::new(behaviour)
        };
        Self::made_by(id.into(), Make::Local(Arc::new(here)))
    }

    /// Like [`ChildSpec::with_args`], for a process that replies to the start request itself, and
    /// drops the lifeline after its state. For drivers.
    #[doc(hidden)]
    pub fn of_actor(
        id: String,
        make: impl Fn(&[u8], Option<Lifeline>) -> Box<dyn Actor> + Send + Sync + 'static,
    ) -> Self {
        Self::made_by(id, Make::Local(Arc::new(move |args, _, lifeline| make(args, lifeline))))
    }

    /// A permanent worker on another node. Each start uses the first of these places that replies.
    /// The place determines the process's name and whether it traps exits.
    pub fn remote(
        id: impl Into<String>,
        places: impl Fn(&[u8]) -> Vec<Place> + Send + Sync + 'static,
    ) -> Self {
        let start_within = Some(Duration::from_secs(5));
        Self { start_within, ..Self::made_by(id.into(), Make::Remote(Arc::new(places))) }
    }

    fn made_by(id: String, make: Make) -> Self {
        Self {
            id,
            make,
            name: None,
            trap_exit: false,
            restart: Restart::default(),
            shutdown: Shutdown::After(Duration::from_secs(5)),
            has_explicit_shutdown: false,
            kind: ChildKind::default(),
            significant: false,
            lost: Lost::default(),
            start_within: None,
        }
    }

    /// Sets what happens when the connection to a remote child is lost.
    #[must_use]
    pub const fn lost(mut self, lost: Lost) -> Self {
        self.lost = lost;
        self
    }

    /// Sets how long a place may take to start a remote child before the next place is asked;
    /// `None` waits forever. The default is five seconds.
    #[must_use]
    pub const fn start_within(mut self, within: Option<Duration>) -> Self {
        self.start_within = within;
        self
    }

    /// Registers the child's process under this name.
    #[must_use]
    pub fn name(mut self, name: ProcessName) -> Self {
        self.name = Some(name);
        self
    }

    /// Makes the child trap exits, so that its `terminate` runs when the supervisor stops it.
    #[must_use]
    pub const fn trap_exit(mut self) -> Self {
        self.trap_exit = true;
        self
    }

    /// Sets when the child is restarted.
    #[must_use]
    pub const fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Sets how the supervisor stops the child.
    #[must_use]
    pub const fn shutdown(mut self, shutdown: Shutdown) -> Self {
        self.shutdown = shutdown;
        self.has_explicit_shutdown = true;
        self
    }

    /// The timeout that holds when the node shuts down: the one that the application has set for a worker.
    pub(super) const fn explicit_timeout(&self) -> Option<Duration> {
        match self.shutdown {
            _ if !self.has_explicit_shutdown || matches!(self.kind, ChildKind::Supervisor) => None,
            Shutdown::Kill => None,
            Shutdown::After(timeout) => Some(timeout),
            Shutdown::Infinity => Some(Duration::MAX),
        }
    }

    /// Marks the child as a supervisor. It traps exits and gets unlimited time to shut down.
    #[must_use]
    pub const fn supervisor(mut self) -> Self {
        (self.kind, self.shutdown, self.trap_exit) =
            (ChildKind::Supervisor, Shutdown::Infinity, true);
        self
    }

    /// Lets this child's exit shut down the supervisor: see [`Supervisor::auto_shutdown`].
    #[must_use]
    pub const fn significant(mut self) -> Self {
        self.significant = true;
        self
    }
}

/// The specification of a supervisor. By default it allows one restart within five seconds.
#[derive(Clone)]
#[doc(alias = "supervision tree")]
pub struct Supervisor {
    pub(super) strategy: Strategy,
    pub(super) intensity: usize,
    pub(super) period: Duration,
    pub(super) backoff: Option<Backoff>,
    pub(super) auto_shutdown: AutoShutdown,
    pub(super) children: Vec<ChildSpec>,
    pub(super) dynamic: Option<Dynamic>,
    pub(super) max_waiting: usize,
}

impl Supervisor {
    /// A supervisor without children. It shuts down on the second restart within five seconds.
    #[must_use]
    pub const fn new(strategy: Strategy) -> Self {
        Self {
            strategy,
            intensity: 1,
            period: Duration::from_secs(5),
            backoff: None,
            auto_shutdown: AutoShutdown::Never,
            children: Vec::new(),
            dynamic: None,
            max_waiting: DEFAULT_HELD,
        }
    }

    /// Sets how many requests may be queued while children start or stop. Further ones get
    /// [`Failure::Overloaded`](crate::types::Failure::Overloaded). The default is [`DEFAULT_HELD`].
    #[must_use]
    pub const fn max_waiting(mut self, requests: usize) -> Self {
        self.max_waiting = requests;
        self
    }

    /// Sets how many restarts are allowed within the period. One more shuts the supervisor down.
    #[must_use]
    pub const fn intensity(mut self, restarts: usize, period: Duration) -> Self {
        self.intensity = restarts;
        self.period = period;
        self
    }

    /// Delays each restart, so that a short outage of a dependency does not use up the
    /// [intensity](Self::intensity). By default a restart is immediate, as in OTP.
    ///
    /// Each child has its own delay. Siblings that restart with it stop at once, and start after
    /// the delay. Meanwhile the supervisor answers requests, lists these children as restarting,
    /// and can be stopped. Every restart still counts toward the intensity, so raise that too, and
    /// use [`Backoff::count_per_child`] if several children can fail together. A
    /// child's first start is never delayed or retried.
    #[must_use]
    pub const fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = Some(backoff);
        self
    }

    /// Sets when the supervisor shuts down because significant children have exited on their own.
    #[must_use]
    pub const fn auto_shutdown(mut self, auto_shutdown: AutoShutdown) -> Self {
        self.auto_shutdown = auto_shutdown;
        self
    }

    /// Adds a child. Children start in the order in which they are added.
    #[must_use]
    pub fn child(mut self, child: ChildSpec) -> Self {
        self.children.push(child);
        self
    }

    /// Sets the function that returns the child specification for the name in an
    /// [`Ask::StartChild`](super::Ask). Only names and arguments travel between nodes, not code.
    /// The child gets the name of the request, not that of the specification.
    #[must_use]
    pub fn dynamic(
        mut self,
        dynamic: impl Fn(&str) -> Option<ChildSpec> + Send + Sync + 'static,
    ) -> Self {
        self.dynamic = Some(Arc::new(dynamic));
        self
    }

    /// Checks the specification (`check_childspecs/1`).
    ///
    /// # Errors
    /// [`SpecError`].
    pub fn check(&self) -> Result<(), SpecError> {
        if self.strategy == Strategy::SimpleOneForOne && self.children.len() != 1 {
            return Err(SpecError::NotOneKind(self.children.len()));
        }
        let mut ids = OrderedSet::new();
        for child in &self.children {
            if !ids.insert(&child.id) {
                return Err(SpecError::DuplicateId(child.id.clone()));
            }
            self.check_child(child)?;
        }
        Ok(())
    }

    pub(super) fn check_child(&self, child: &ChildSpec) -> Result<(), SpecError> {
        if child.id.is_empty() {
            return Err(SpecError::EmptyId);
        }
        if child.significant && child.restart == Restart::Permanent {
            return Err(SpecError::SignificantPermanent(child.id.clone()));
        }
        if child.significant && self.auto_shutdown == AutoShutdown::Never {
            return Err(SpecError::SignificantForNothing(child.id.clone()));
        }
        Ok(())
    }
}

impl fmt::Debug for ChildSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, restart, shutdown, kind, .. } = self;
        write!(f, "{id} ({restart:?}, {shutdown:?}, {kind:?})")
    }
}

impl fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { strategy, intensity, period, auto_shutdown, children, .. } = self;
        let mut debug = f.debug_struct("Supervisor");
        debug.field("strategy", strategy).field("intensity", intensity).field("period", period);
        debug.field("auto_shutdown", auto_shutdown).field("children", children).finish()
    }
}
