//! A bounded model checker: explores every run of a small cluster, whereas a [sweep](crate::run)
//! samples runs at random.
//!
//! [`explore`] takes a protocol, as a [`Machine`], and a [`Scope`]. Within the scope it searches
//! breadth first through every delivery order and every combination of a few faults. If a run
//! violates a property, the result is a shortest counterexample, as a [`Conversation`].
//!
//! These techniques keep the search small:
//!
//! - **Equal states are visited once.** A global state consists of all node states, the messages in
//!   flight and the timers.
//! - **Messages from one sender are FIFO.** Only the oldest can arrive next. If a message on
//!   another connection overtakes it, that counts as a fault.
//! - **Time advances only when no message is in flight.** A late message counts as a fault.
//! - **Node steps are memoized,** because many global states differ only in the other nodes.
//!
//! The explorer drives nodes itself, without a [`World`](crate::World). A node cannot be cloned, so
//! the explorer stores each node's input history, and represents a global state as a list of small
//! indexes. A cluster has about a hundred times as many global states as node states. The drawback
//! is that the checkers in [`check`](crate::check) need a `World`, so the explorer has its own.
//!
//! # Bounds of the command `explore`
//!
//! - It supports 2 to 4 nodes and up to 15 faults, and stops at about 1,000 MB of memory
//!   (`--memory`).
//! - By default, the faults are lost messages, crashes and restarts (`--kinds`).
//! - With two nodes, it tries every interleaving of the senders. With more, messages arrive in the
//!   order in which they were sent (`--order`), unless you add the fault `overtaking` to `--kinds`.
//! - Faults occur in the first second after the cluster has formed, or from the start with
//!   `--load join`. The cluster then has 19 fault-free seconds to recover.
//! - The nodes' own random choices come from a single seed.
//!
//! # Tools for your own protocol
//!
//! | Task | Tool |
//! |---|---|
//! | Start from a similar protocol | `explore::protocols` has two- and three-phase commit, cooperative termination, Alsberg-Day replication, epidemic protocols and a replicated log. |
//! | See which faults break those protocols | `partisan-sim explore --examples` |
//! | Check a client history for linearizability, as a single register | `explore::linearizable` |
//! | Print or draw a run | `Conversation`, `Conversation::picture` |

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

/// A kind of fault that the explorer injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub enum Fault {
    /// A message is lost.
    Loss,
    /// A message arrives, and arrives once more later.
    Duplicate,
    /// A message overtakes an earlier one on another connection, in violation of the [`Order`].
    Overtaking,
    /// The next timer fires although messages are still in flight.
    Delay,
    /// A node crashes. It does not restart by itself.
    Crash,
    /// A crashed node restarts.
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
    /// Any order, as with datagrams.
    Any,
    /// FIFO per sender, as with TCP. Messages of different senders interleave in any order.
    #[default]
    Connection,
    /// One global FIFO order. Any other order counts as a [`Fault::Overtaking`]. A node crashes or
    /// restarts only when it is next to receive a message, or when no message is in flight. This
    /// keeps the number of runs small, even if a cluster sends many messages.
    Sending,
}

/// Which runs to explore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    /// The maximum number of faults in one run. Default 0.
    pub faults: usize,
    /// The kinds of faults. Default: all.
    pub kinds: Vec<Fault>,
    /// The orders in which messages can arrive without a fault.
    pub order: Order,
    /// Whether to visit every interleaving of independent steps, which disables partial-order
    /// reduction. [`Machine::check`] needs this if it compares nodes. Without it there are far
    /// fewer states, but a counterexample may contain unnecessary steps. Default true.
    #[doc(alias = "partial-order reduction")]
    pub every_moment: bool,
    /// Before this time there are no faults, and only one delivery order. Default zero.
    pub begin: Duration,
    /// From this time on there are no faults, and only one delivery order. Default never.
    pub calm: Duration,
    /// No timer fires after this time. Default one hour.
    pub end: Duration,
    /// The search stops after this many states. Default 50 million.
    pub max_states: usize,
    /// The search stops when it has used about this many bytes of memory. Default 1 GiB.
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

/// How much of the scope a search covered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Covered {
    /// Every run within the scope.
    #[default]
    Everything,
    /// Every run up to the length of the counterexample.
    UpToCounterexample,
    /// Only some runs, because the search reached the scope's state or memory limit.
    UpToLimit,
}

/// The result of [`explore`].
#[derive(Clone, Debug, Default)]
pub struct Explored {
    /// The number of distinct states.
    pub states: u64,
    /// The number of transitions that were explored.
    pub transitions: u64,
    /// The number of distinct steps of single nodes.
    pub node_steps: u64,
    /// The number of steps in the longest run.
    pub depth: u32,
    /// The approximate peak memory use of the search, in bytes.
    pub bytes: usize,
    /// How long the search took.
    pub seconds: f64,
    /// How much of the scope the search covered.
    pub covered: Covered,
    /// A shortest run that violates a property, if there is one.
    pub counterexample: Option<Conversation>,
}

impl Explored {
    /// Whether every run within the scope was explored without finding a violation.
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
