//! Explores every run of a small cluster, where a [sweep](crate::run) draws some.
//!
//! [`explore`] takes a protocol, as a [`Machine`], and a [`Scope`]. Within the scope it tries every
//! order in which messages can arrive, and every choice of a few faults. If a run breaks a promise,
//! the result is a shortest one that does, as a [`Conversation`].
//!
//! | what keeps the number of states small | |
//! |---|---|
//! | Equal states are visited once. | A state is that of all nodes, messages on their way and timers. |
//! | Messages of one sender stay in order. | Only the first of each can arrive next; that one on another connection overtakes it is a fault. |
//! | Timers wait. | Time passes only when no message is on its way. That a message is late is a fault. |
//! | A step of one node is computed once. | Most states of the whole differ in other nodes. |
//!
//! The explorer drives nodes by itself, without a [`World`](crate::World). A node cannot be copied,
//! so it keeps what each node experienced, and a state of the whole is a list of small numbers. A
//! cluster has a hundred times more states than its nodes have. The price: the checkers of
//! [`check`](crate::check) watch a world, so the explorer has promises of its own.

mod choices;
pub mod cluster;
mod conversation;
mod independence;
pub mod linearizable;
mod machine;
pub mod protocols;
mod search;
mod state;
mod steps;

pub use conversation::{Conversation, Moment};
pub use machine::{Machine, Nodes, Output};
pub use search::explore;

use std::fmt;

use clap::ValueEnum;
use partisan_proto::Duration;

/// Something that goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub enum Fault {
    /// A message is lost.
    Loss,
    /// A message arrives, and arrives once more later.
    Duplicate,
    /// A message arrives before an earlier one on another connection, although the [`Order`] has that
    /// first.
    Overtaking,
    /// The next timer fires although messages are on their way.
    Delay,
    /// A node stops. It does not return by itself.
    Crash,
    /// A crashed node starts again.
    Restart,
}

impl Fault {
    /// All faults.
    pub const ALL: [Self; 6] =
        [Self::Loss, Self::Duplicate, Self::Overtaking, Self::Delay, Self::Crash, Self::Restart];
}

/// The orders in which messages can arrive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub enum Order {
    /// Any, as with datagrams.
    Any,
    /// Those of one sender arrive in the order of sending, as with TCP. Any sender may be the next.
    #[default]
    Connection,
    /// All arrive in the order of sending. Every other order counts as a fault, as
    /// [`Fault::Overtaking`]. A node crashes or returns when it is its turn to get a message, or when
    /// no message is on its way. So there are few runs, even of clusters with many messages.
    Sending,
}

/// Which runs to explore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    /// The greatest number of faults in one run. Default 0.
    pub faults: usize,
    /// The kinds of faults. Default: all.
    pub kinds: Vec<Fault>,
    /// The orders in which messages can arrive without a fault.
    pub order: Order,
    /// Whether to visit also states that differ only in how far independent nodes have got.
    /// [`Machine::check`] needs that if it compares nodes. Without it there are far fewer states, but
    /// a counterexample may contain steps that it does not need. Default true.
    pub every_moment: bool,
    /// Until this time there are no faults, and messages arrive in one order only. Default zero.
    pub begin: Duration,
    /// From this time on there are no faults, and messages arrive in one order only. Default never.
    pub calm: Duration,
    /// No timer fires after this time. Default one hour.
    pub end: Duration,
    /// The search ends after so many states. Default 50 million.
    pub max_states: usize,
    /// The search ends when it has used about so many bytes of memory. Default 1 GiB.
    pub max_bytes: usize,
}

impl Default for Scope {
    fn default() -> Self {
        Self {
            faults: 0,
            kinds: Fault::ALL.to_vec(),
            order: Order::default(),
            every_moment: true,
            begin: Duration::ZERO,
            calm: Duration::MAX,
            end: Duration::from_secs(3_600),
            max_states: 50_000_000,
            max_bytes: 1 << 30,
        }
    }
}

/// How far a search went.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Covered {
    /// Every run within the scope.
    #[default]
    Everything,
    /// Every run up to the length of the counterexample.
    UpToCounterexample,
    /// A part of the runs: the search reached a limit of the scope.
    UpToLimit,
}

/// The result of [`explore`].
#[derive(Clone, Debug, Default)]
pub struct Explored {
    /// How many different states were found.
    pub states: u64,
    /// How many choices were tried.
    pub transitions: u64,
    /// How many different steps of single nodes there were.
    pub node_steps: u64,
    /// The number of steps in the longest run.
    pub depth: u32,
    /// About how much memory the search used at most, in bytes.
    pub bytes: usize,
    /// How long the search took.
    pub seconds: f64,
    /// How far the search went.
    pub covered: Covered,
    /// A shortest run that breaks a promise, if there is one.
    pub counterexample: Option<Conversation>,
}

impl Explored {
    /// Whether every run within the scope was tried, and none breaks a promise.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.covered == Covered::Everything
    }
}

impl fmt::Display for Explored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, transitions, depth, seconds, .. } = self;
        let megabytes = self.bytes as f64 / 1e6;
        write!(f, "{states} states, {transitions} choices, {depth} steps deep, ")?;
        write!(f, "{seconds:.1} s, {megabytes:.0} MB: ")?;
        f.write_str(match self.covered {
            Covered::Everything => "every run keeps its promises",
            Covered::UpToCounterexample => "a run breaks a promise",
            Covered::UpToLimit => "no run so far breaks a promise, but a limit was reached",
        })
    }
}
