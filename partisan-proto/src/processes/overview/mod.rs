//! A snapshot of one node's mailboxes, groups, topics, leases and keyed servers, for operators.
//!
//! An [`Overview`] holds totals, and lists of at most [`MAX_ROWS`] entries, so its size does not
//! grow with the number of processes, topics or keys. The metrics, `ctl` and the live page of
//! `partisan-tokio` are built from it. A single-threaded driver gets it from
//! [`ProcessHost::overview`](crate::driver::process_host::ProcessHost::overview). Other nodes request it
//! with [`FULL_OVERVIEW`](crate::driver::built_in::FULL_OVERVIEW), so its encoding is part of the wire
//! format.
//!
//! **Servers are inspected, not called.** The driver reads the state of each library server between
//! two of its steps ([`Actor::inspect`]). A call would be stuck in the mailbox of an overloaded
//! server, just when an operator needs the overview. Inspection also never starts a server. In
//! return, a multi-threaded driver must keep these servers behind locks, and a server is blocked
//! for one pass over its groups or topics.
//!
//! **The lists are computed on demand**, in one pass over all mailboxes, because maintaining them
//! would add a cost to each message.
//!
//! Names and labels come from the application. Escape them before you display them.
//!
//! # Failing and slow keys
//!
//! | List | Recorded on | Contents |
//! |---|---|---|
//! | Failing keys | the caller's node | The keys with the most failed calls, each with its last error, until a minute after their last failure. Counts are lower bounds if more than 32 keys fail. |
//! | Slowest keys | the host | The keys whose finished handlers took longest in the last minute, if at least 10 ms. Above 1,000 calls a second, only a sample is timed. |
//!
//! # Reading an overview
//!
//! - **Processes appear with their name and label.** A keyed server's label is its kind and key, as
//!   in `rooms/lobby`, and a subscriber's label is its topic. Other processes show their type or
//!   function, unless you set `SpawnOptions::label` or `Actor::label`.
//! - **A receiver is *behind*** if its mailbox is full or has 100 unhandled messages. The count
//!   includes deferred requests, and may be up to 15 too high.
//! - **Lost publications are counted on the subscriber's node**, once per subscriber. A *gap* is a
//!   possible loss of unknown size.
//! - **A node holds a shard only while one of its keys is in use**, so it may hold fewer than
//!   placement has *proposed* for it.
//! - **A keyed call counts as *waiting*** only if its server had to be located. Later calls appear
//!   in the server's mailbox instead.
//! - **A connected voter might not be voting yet**, because of its startup wait. Check its own
//!   overview.
//! - **The size is bounded** to 10 entries per list and 32 kinds of keyed servers. The live page
//!   queries up to 100 nodes.
//! - **An overview is cached** for 2 ms per 1,024 mailboxes, groups and topics. Taking one neither
//!   starts a server nor waits for one.
//!
//! # A program without a control socket
//!
//! To inspect a program without a control socket, join its cluster with a temporary `partisan node`
//! that has the same cluster name, secret and manager. That node gets no shards and does not vote.
//! Query the program from there, and then run `ctl retire`.

mod calls;
mod concerns;
pub(crate) mod counts;
pub(crate) mod details;
mod mailboxes;
mod services;
#[cfg(test)]
mod tests;

pub use calls::{CallStats, FailingKey, KeyedCalls, SlowKey};
pub use details::{KeyedDetails, ShedCounts};
pub use mailboxes::{Mailbox, Mailboxes, Receiver, Total};
pub(crate) use services::Losses;
pub use services::{
    Detour, Group, Groups, Keyed, Leases, Loss, Role, Router, Topic, Topics, Voter,
};

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Actor;
use crate::types::{Instant, NodeId};

/// The maximum number of entries in a list of mailboxes, groups or topics.
pub const MAX_ROWS: usize = 10;
/// The maximum number of kinds of keyed servers in an overview.
pub const MAX_KINDS: usize = 32;

/// A snapshot of one node's processes and services. See the [module](self).
///
/// `N` stands for a node: its identifier, or its name after [`Overview::with_names`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview<N = NodeId> {
    /// The queue lengths of the mailboxes.
    pub mailboxes: Mailboxes,
    /// `None` if the node runs no group server.
    pub groups: Option<Groups>,
    /// `None` if the node runs no topic server.
    pub topics: Option<Topics>,
    /// `None` if the node runs no lease server.
    pub leases: Option<Leases<N>>,
    /// The first [`MAX_KINDS`] kinds of keyed servers, by name.
    pub keyed: Vec<Keyed<N>>,
    /// Human-readable reasons why the node cannot get leases or fencing tokens.
    #[serde(default, with = "details")]
    pub problems: Vec<String>,
    /// Human-readable descriptions of what an operator should correct, such as a missing secret or
    /// a lane that does not work.
    #[serde(default, with = "details")]
    pub warnings: Vec<String>,
}

impl Overview {
    /// Adds the state of a library server; for drivers.
    pub fn add_server(&mut self, now: Instant, server: &dyn Actor) {
        server.inspect(now, self);
        self.keyed.sort_by(|a, b| a.kind.cmp(&b.kind));
        self.keyed.truncate(MAX_KINDS);
    }

    /// Replaces the identifier of each node with its name.
    #[must_use]
    pub fn with_names<N>(self, name: impl Fn(NodeId) -> N) -> Overview<N> {
        let Self { mailboxes, groups, topics, leases, keyed, problems, warnings } = self;
        let leases = leases.map(|leases| leases.with_names(&name));
        let keyed = keyed.into_iter().map(|keyed| keyed.with_names(&name)).collect();
        Overview { mailboxes, groups, topics, leases, keyed, problems, warnings }
    }
}

impl Default for Overview {
    fn default() -> Self {
        let mailboxes = Mailboxes::default();
        let keyed = Vec::new();
        Self {
            mailboxes,
            groups: None,
            topics: None,
            leases: None,
            keyed,
            problems: Vec::new(),
            warnings: Vec::new(),
        }
    }
}

/// Inserts a row into a top-[`MAX_ROWS`] list that is sorted by descending rank. Ties go to the
/// earlier row. `of` gives the rank of a row, and `create` is called only if the new row enters the
/// list.
fn rank<T, R: Ord>(rows: &mut Vec<T>, of: impl Fn(&T) -> R, new: &R, create: impl FnOnce() -> T) {
    if rows.get(MAX_ROWS - 1).is_none_or(|last| of(last) < *new) {
        rows.truncate(MAX_ROWS - 1);
        rows.insert(rows.partition_point(|row| of(row) >= *new), create());
    }
}
