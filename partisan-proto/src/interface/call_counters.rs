//! Call statistics of a node.

use core::ops::AddAssign;

pub(crate) const KINDS: usize = ServerKind::ALL.len();

/// Counts the events of calls on a node since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct CallCounters {
    /// Calls that processes of this node made.
    pub asked: u64,
    /// Requests that this node received and passed to a process or a function.
    pub served: u64,
    /// Requests that this node rejected with
    /// [`Failure::Overloaded`](crate::types::Failure::Overloaded).
    pub overloaded: u64,
    /// Calls that timed out.
    pub timeouts: u64,
    /// Replies that arrived after the call had completed.
    pub late: u64,
    /// Replies that were not sent, because the caller was gone or the lane stayed congested.
    pub unsent: u64,
    pub(crate) expired: [u64; KINDS],
    pub(crate) refused: [u64; KINDS],
}

/// A kind of server, for [`CallCounters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ServerKind {
    /// A process that is none of the others.
    #[default]
    Process,
    /// A `GenServer` or an `AsyncServer`.
    GenServer,
    /// A state machine.
    GenStatem,
    /// An event manager.
    GenEvent,
    /// A keyed server, or the router in front of it.
    Keyed,
    /// A function.
    Function,
}

impl CallCounters {
    /// Requests that servers of this kind skipped, because their callers had stopped waiting.
    #[must_use]
    pub const fn expired(&self, kind: ServerKind) -> u64 {
        self.expired[kind as usize]
    }

    /// Requests that servers of this kind shed, because they could not reply before the deadline.
    /// They are included in [`CallCounters::overloaded`].
    #[must_use]
    pub const fn refused(&self, kind: ServerKind) -> u64 {
        self.refused[kind as usize]
    }
}

impl AddAssign for CallCounters {
    fn add_assign(&mut self, other: Self) {
        self.asked += other.asked;
        self.served += other.served;
        self.overloaded += other.overloaded;
        self.timeouts += other.timeouts;
        self.late += other.late;
        self.unsent += other.unsent;
        for kind in 0..KINDS {
            self.expired[kind] += other.expired[kind];
            self.refused[kind] += other.refused[kind];
        }
    }
}

impl ServerKind {
    /// All kinds.
    pub const ALL: &[Self] = &[
        Self::Process,
        Self::GenServer,
        Self::GenStatem,
        Self::GenEvent,
        Self::Keyed,
        Self::Function,
    ];

    /// The name used in metrics. Behaviors have their OTP names.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::GenServer => "gen_server",
            Self::GenStatem => "gen_statem",
            Self::GenEvent => "gen_event",
            Self::Keyed => "keyed",
            Self::Function => "function",
        }
    }

    pub(crate) fn named(name: &str) -> Self {
        Self::ALL.iter().copied().find(|kind| kind.name() == name).unwrap_or_default()
    }
}
