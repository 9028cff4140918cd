//! What the application does on one node: mailboxes, groups, topics, leases and keyed servers.
//!
//! An [`Overview`] is a snapshot for operators. It holds sums, and lists of at most [`MAX_ROWS`]
//! entries, so its size does not follow the number of processes, topics or keys. Metrics, `ctl` and
//! the live page of `partisan-tokio` are made from it. A driver with one thread gets it from
//! [`ProcessHost::overview`](crate::process_host::ProcessHost::overview). Other nodes ask for it with
//! [`FULL_OVERVIEW`](crate::built_in::FULL_OVERVIEW), so its encoding is a part of the wire format.
//!
//! **Servers are read, not called.** The driver reads each server of the library between two of its
//! steps ([`Actor::inspect`]). A call would wait in the mailbox of the server
//! that is behind, and that is when an operator asks. So an overview also starts no server. The price:
//! a driver with threads keeps these servers behind locks, and a server waits for one pass over its
//! groups or topics.
//!
//! **The lists are found when they are asked for**, by one pass over all mailboxes. Keeping them up to
//! date would cost time for each message.
//!
//! Names and labels are the application's text. Escape them for the place that shows them.

mod calls;
mod concerns;
pub(crate) mod counts;
mod details;
mod mailboxes;
mod services;
#[cfg(test)]
mod tests;

pub use calls::{CallStats, FailingKey, KeyedCalls, SlowKey};
pub use details::{KeyedDetails, ShedCounts};
pub use mailboxes::{Mailbox, Mailboxes, Receiver, Total};
pub(crate) use services::Losses;
pub use services::{Group, Groups, Keyed, Leases, Loss, Role, Router, Topic, Topics, Voter};

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Actor;
use crate::types::{Instant, NodeId};

/// The most entries in a list of mailboxes, groups or topics.
pub const MAX_ROWS: usize = 10;
/// The most kinds of keyed servers in an overview.
pub const MAX_KINDS: usize = 32;

/// What the application does on one node. See the [module](self).
///
/// `N` stands for a node: its identifier, or its name after [`Overview::with_names`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview<N = NodeId> {
    /// What waits in mailboxes.
    pub mailboxes: Mailboxes,
    /// `None` if the node runs no group server.
    pub groups: Option<Groups>,
    /// `None` if the node runs no topic server.
    pub topics: Option<Topics>,
    /// `None` if the node runs no lease server.
    pub leases: Option<Leases<N>>,
    /// The first [`MAX_KINDS`] kinds of keyed servers, by name.
    pub keyed: Vec<Keyed<N>>,
    /// Why the node can get no lease or no fencing number, in words. Nodes of 0.1.2 name none.
    #[serde(default, with = "details")]
    pub problems: Vec<String>,
    /// Mistakes in the settings that leave the node unprotected, in words.
    #[serde(default, with = "details")]
    pub warnings: Vec<String>,
}

impl Overview {
    /// Adds what a server of the library tells; for drivers.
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

/// Adds a row to a list that holds the [`MAX_ROWS`] of the highest rank, the highest first. Among
/// equals the earlier one wins. `create` is called only for a row that enters the list.
fn rank<T, R: Ord>(rows: &mut Vec<T>, of: impl Fn(&T) -> R, new: &R, create: impl FnOnce() -> T) {
    if rows.get(MAX_ROWS - 1).is_none_or(|last| of(last) < *new) {
        rows.truncate(MAX_ROWS - 1);
        rows.insert(rows.partition_point(|row| of(row) >= *new), create());
    }
}
