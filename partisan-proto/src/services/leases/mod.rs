//! Leases: distributed locks that expire, granted by a quorum, with fencing tokens.
//!
//! At most one process of the cluster holds a lease at a time. Use leases for leader election, and wherever two
//! processes at once would do harm, such as two writers of one file. Where a name must stay available during a
//! network partition, use the cluster names of [`groups`](super::groups).
//!
//! Each node that votes or holds leases runs a [`LeaseServer`] under the name [`LEASE_SERVER`]:
//!
//! ```
//! use partisan_proto::NodeName;
//! use partisan_proto::processes::behaviour::ServerProcess;
//! use partisan_proto::processes::leases::{LeaseOptions, LeaseServer};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let voters = ["a@10.0.0.1", "b@10.0.0.2", "c@10.0.0.3"].map(NodeName::new);
//! let voters = voters.into_iter().collect::<Result<Vec<_>, _>>()?;
//! let actor = ServerProcess::new(LeaseServer::new(LeaseOptions::new(&voters)));
//! # drop(actor);
//! # Ok(())
//! # }
//! ```
//!
//! # Protocol
//!
//! The *voters* are a fixed set of nodes, the same for all. A *quorum* is a majority of them. Each voter has one
//! vote for each lease name, which it gives to one process for the [length](LeaseOptions::length) of a lease.
//! The lease server of a node collects votes for that node's processes, which pass through three states:
//!
//! ```text
//!             a quorum votes           no renewal in time
//! candidate ------------------> holder -------------------> lost: the node kills the process
//!     |                           |
//!     +-- fails, ends or releases +--> its votes are released
//! ```
//!
//! A *round* is one request to all voters. It covers many leases, so their cost is linear in their number.
//!
//! | request | what a voter does |
//! |---|---|
//! | acquire, renew | It gives its vote unless another process has it. |
//! | release | It frees its vote, unless it gave the vote in a later round. |
//! | find | It names the process that has its vote. |
//! | raise | It reports or raises its highest fencing token, and says whether the holder has its vote. |
//! | recover | It reports its highest token to a voter that has restarted without one. |
//! | introduction | It compares the sender's options with its own. |
//!
//! After a split vote, the candidate with the smallest identifier keeps its votes and retries. The others release
//! theirs and back off.
//!
//! # Why it is safe
//!
//! - Any two quorums share a voter, and a voter votes for one process at a time.
//! - A holder measures its lease from the time it sent the request, and a voter from the later time at which it
//!   answered. The holder renews after 1/4 of the length and is killed after 3/4. A handler that is already running
//!   may finish until 7/8. The last eighth allows for clock drift.
//! - The node kills the holder, not the lease server, because a kill that waits in a mailbox comes too late.
//! - A renewal counts only if it succeeds before the holder's deadline, so the votes never have a gap. The
//!   monotonic clock may stop while a machine is suspended, so the deadline also applies by the time of day.
//! - Votes are kept in memory. A voter therefore gives none for one length after its start, until those that it
//!   has forgotten have expired. Only a [single node](LeaseOptions::single_node) does not wait.
//! - The leases of a single node never expire. It votes for no other node, and its lease server admits one local
//!   claim for each name, so no other process can have held a lease meanwhile, whatever the clocks did.
//!
//! # Guarantees
//!
//! These hold whatever happens to nodes and connections:
//!
//! 1. At any time at most one process holds a lease, provided that clock rates differ by less than an eighth. A
//!    holder that cannot renew its lease is killed before another process can get it.
//!    [`Notification::LeaseLost`](crate::Notification::LeaseLost) reports that.
//! 2. While a quorum is live and connected to a node, its processes can get every lease that is free. The lease of
//!    a process that ends is free at once; that of a node that dies, after [`LeaseOptions::length`].
//! 3. Of candidates that ask for a free lease at the same time, one gets it. [`LeaseReply::Taken`] names a
//!    process that a quorum has elected.
//! 4. Votes travel on the membership connection, so the messages of the application do not delay them.
//! 5. A holder can ask for a *fencing token*. It is greater than all tokens that earlier
//!    holders of that lease got, and than those that this holder got before it asked. A database that refuses
//!    lower tokens than it has seen is thus safe from a stale holder.
//!
//! # Limits
//!
//! - A lease can have two holders after a suspend that stops both clocks, with conflicting options during a
//!   network partition, or if two machines vote under one name.
//! - A kill cannot stop a process that does not yield, nor precede its first step after a suspend. So compare the
//!   time with that of [`LeaseReply::Held`] in each step that must not happen twice. A driver must also check
//!   for a suspend ([`Clocks`]).
//! - A forward jump of the time of day looks like a suspend, and kills the holders whose deadline it passes.
//!   A [single node](LeaseOptions::single_node) sets no deadline.
//! - A node loses its leases when it is cut off from the voters for some seconds.
//! - Votes are not relayed. Outside a full mesh, holders reach the voters by sessions on demand.
//! - A node runs one lease server. Of two, it keeps the one named [`LEASE_SERVER`] or else the first, and kills the other.
//! - A node also kills its holders if its lease server ends. It counts each lost lease in `leases_lost`.
//! - The processes of a node hold at most [`MAX_LEASES`] leases, and one more fails with [`LeaseReply::Full`]. A voter
//!   gives at most [`MAX_VOTES`] votes, and further requests fail with [`LeaseReply::Unavailable`].
//!
//! # Fencing tokens and restarts
//!
//! Each voter keeps one highest token for all leases. After a restart it confirms no token until it has recovered
//! that one:
//!
//! - from its store ([`LeaseServer::with_store`]); or
//! - from so many other voters that each quorum includes one of them: two of three, three of five.
//!
//! It then continues above its incarnation, which is the time of day in milliseconds. So tokens also grow when
//! the stored one is out of date. If a majority of the voters lack their token at one time, as at the first
//! start, they bootstrap: they begin above the tokens of the voters that answer, and above their own
//! incarnations. Only in these two cases does the growth depend on clocks. A voter without a store keeps tokens
//! from overtaking its clock.
//!
//! A voter that is connected to enough others recovers its token half a lease length after its
//! start, before it is ready. Voters without a store issue at most 1,000 tokens per second on
//! average, unless tokens are already ahead of their clock. Concurrent requests share one token.
//!
//! A voter that lacks its token still votes. That is safe because votes carry no token: a holder gets one
//! afterwards, from a quorum of voters that have theirs. If votes waited too, leases without tokens would need
//! more voters than a majority.
//!
//! # Changing the options
//!
//! A change from the options A to B takes two rolling restarts, and no agreement at run time. It follows the
//! joint consensus of Raft (Ongaro and Ousterhout, 2014, section 6).
//!
//! | rollout | options | the node votes for nodes with | it holds a lease with |
//! |---|---|---|---|
//! | before | A | A, or both | a majority of A |
//! | first | B, [previous](LeaseOptions::previous) A | A, B, or both | a majority of A and one of B |
//! | second | B | B, or both | a majority of B |
//!
//! - Every lease server votes when it is asked, even if its own options do not list it as a voter. So the voters
//!   of B can vote before their first restart, and those of A after their second.
//! - The vote of a voter that still has A counts only together with a majority of A. This covers a node that the
//!   first rollout has missed: its quorums overlap all others until most voters of B have dropped A. After that,
//!   the node is contradicted (see below), provided that it or the voters of A are connected to those of B.
//! - A node with both options uses the shorter length as a holder, and the longer one as a voter.
//! - A node with both options propagates the highest fencing token to all voters when it starts, and again
//!   whenever a node at another stage of the change disconnects.
//! - A new voter is ready without waiting for other voters. Any other node with both options is ready only after it has
//!   reached a quorum and every added voter, so a misspelled name stops the rollout.
//! - One lease length after the first rollout, the new voters have the highest fencing token, provided that every node
//!   has both options and is healthy.
//!
//! Connected lease servers compare their options. A node is *contradicted* if peers with incompatible options
//! have a quorum of their own, and so could elect a second holder. A single misconfigured node never contradicts a
//! cluster. A contradicted node kills its holders, and does not vote until those peers have been gone for one
//! lease length. [`LeaseStatus`] reports it. Nodes that are not connected cannot detect a conflict.
//!
//! # Rare cases
//!
//! A node that is not a voter is ready once it has heard from a voter, or after one lease length.
//! If it is asked to vote during a change of the voters, it waits like a voter.
//!
//! If a voter is unreachable while a lease is released, the holder's node repeats the release when
//! the voter returns. If that node has stopped by then, the vote expires.
//!
//! If a voter's name *looks mistyped*, the node warns, and is not ready until it has reached a
//! quorum. That applies to a name with a quote, comma, semicolon or `$`. On a node that is not a
//! voter, it also applies to a near match of its own name, such as `Ada` or `ada@host` for `ada`.
//!
//! # Conflicting options
//!
//! | In a conflict | What the node does |
//! |---|---|
//! | The disagreeing peers have a quorum of their own voters. | The node kills its holders, gives no votes, hosts no shard and is not ready. It resumes one lease length after these peers have changed or gone. |
//! | Neither side has a quorum. | The node gets no lease, hosts no shard and is not ready. |
//! | Only the node's own side has a quorum. | The node keeps working, and logs a warning. |
//!
//! If two nodes meet that each name themselves as the only voter, the one that started first keeps
//! working.
//!
//! # Clock jumps
//!
//! | The time of day jumps | Effect on a holder |
//! |---|---|
//! | forward, past the holder's deadline (5 to 7.5 s ahead by default) | The node kills the holder. |
//! | forward by less, or backward | `Lease::check` and keyed servers wait for the next renewal. |
//!
//! If a suspend stops both clocks, the node cannot detect it, and only fencing tokens protect your
//! data.
//!
//! **The leases of a `single_node` service never expire**, because no other node can hold them. Its
//! holders survive any suspend or clock step. If you move such a node to another machine, make sure
//! that the old one stays off. The only voter of `LeaseOptions::new` has no such exemption.
//!
//! To test a suspend, use `SimulatedNetwork::suspend` or `ServiceFault::Suspend` in the service
//! simulator.
//!
//! # When tokens depend on the clock
//!
//! Each voter stores its highest token in its `state_dir`, in the file `fence-<node id>`. A voter
//! without a `state_dir` recovers the token from the others, and issues at most 1,000 tokens per
//! second on average.
//!
//! In the following cases, tokens restart from the current time, which is safe only if the clock is
//! not behind those of the earlier voters:
//!
//! - A majority of the voters have lost their token.
//! - A `state_dir` was restored from a backup.
//! - A different set of voters has issued tokens for the same database meanwhile.
//!
//! # How a conflict is reported
//!
//! A node logs each change of its [`LeaseStatus`], and emits `Notification::Leases`. In a conflict, the log and
//! `Node::health` name both sides:
//!
//! ```text
//! n3@h3 has the length 60s, but n0@h0 and 2 more have the length 10s; this node holds no lease until that ends. Give all nodes the same `LeaseOptions`, and change them only with `LeaseOptions::previous`
//! ```

mod backoff;
mod bids;
pub(crate) mod clocks;
mod conflicts;
mod fences;
mod highest;
mod missing;
mod options;
mod peers;
mod quorum;
mod rounds;
mod server;
mod tally;
#[cfg(test)]
mod tests;
mod unconfirmed;
mod votes;

pub(crate) use bids::{Bid, HolderCall};
pub(crate) use clocks::Offset;
pub use fences::FenceRequest;
pub use options::LeaseOptions;
pub use server::LeaseServer;
pub use votes::MAX_VOTES;

pub use crate::interface::{LeaseLoss, LeaseStatus};

pub(crate) use clocks::Clocks;

use serde::{Deserialize, Serialize};

pub use crate::interface::declaration::services::leases::LEASE_SERVER;
use crate::types::{Instant, NodeId, ProcessId, ProcessName};

/// The reserved function with which a driver may offer the [store](LeaseServer::with_store) of a voter.
pub const FENCE_STORE: &str = "partisan.leases.store";

/// The greatest number of leases that the processes of one node may hold together.
pub const MAX_LEASES: usize = 1 << 16;

/// The greatest fencing token of a lease.
pub const MAX_FENCE: u64 = (1 << 43) - 1;

/// A request to the lease server of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseCall {
    /// Get a lease for a process of this node. The process holds it until it ends or releases it. A
    /// holder that asks again learns until when it may work.
    Acquire(ProcessName, ProcessId),
    /// Release the lease of a process of this node.
    Release(ProcessName, ProcessId),
    /// Get the process that holds a lease.
    Holder(ProcessName),
    /// Ask whether the server has these options.
    Compare(LeaseOptions),
}

/// The reply of a lease server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseReply {
    /// The process holds the lease, and may work until this time on its node's clock. It can ask again to
    /// learn of a renewal.
    Held(Instant),
    /// The request was carried out.
    Done,
    /// This process holds the lease.
    Taken(ProcessId),
    /// No process holds the lease.
    Free,
    /// Not enough voters can vote. A voter cannot while it has given [`MAX_VOTES`] votes.
    Unavailable,
    /// The process runs on another node: ask the server there.
    NotHere,
    /// The [`LeaseOptions`] of the requesting node conflict with those of the given node.
    OtherOptions(NodeId),
    /// The processes of this node hold [`MAX_LEASES`] leases, or as many requests wait.
    Full,
}
