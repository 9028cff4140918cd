//! Leases: names that never belong to two processes of the cluster.
//!
//! A process holds a lease as long as more than half of the *voters* agree. The voters are a set
//! of nodes, the same for all. Use leases where two processes at once would do harm, such as two
//! writers of one file. Where a name must always be available, use the cluster names of
//! [`groups`](super::groups).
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
//! **Promised**, whatever happens to nodes and connections:
//! 1. At any time at most one process holds a lease. A holder that cannot renew its lease is killed
//!    before another process can get it. This needs clocks that run at the same speed, within an eighth.
//!    The node itself keeps the time of the kill, and tells of it with
//!    [`Notification::LeaseLost`](crate::Notification::LeaseLost).
//! 2. While more than half of the voters are live and connected to a node, its processes can get every
//!    lease that is free. The lease of a process that ends is free at once; that of a node that dies,
//!    after [`LeaseOptions::length`].
//! 3. Of candidates that ask for a free lease at the same time, one gets it. [`LeaseReply::Taken`] names a
//!    process that more than half of the voters have elected.
//! 4. Votes travel on the membership connection, so the messages of the application do not delay them.
//!
//! 5. A holder can ask for a *fencing number* ([`FenceRequest`]). It is greater than all numbers that
//!    earlier holders of that lease got, and than those that this holder got before it asked. A database
//!    that refuses lower numbers than it has seen is thus safe from a holder that goes on too long.
//!
//! **Not promised.**
//! - A process that does not return to its driver, or a machine that stops for a while, can go on
//!   with what it was doing after its lease has ended. So compare the time with that of
//!   [`LeaseReply::Held`] in each step that must not happen twice. The clock of a node may stand
//!   still while its machine is suspended, so a driver must also compare it with the time of day ([`Clocks`]).
//! - Voters keep their votes in memory, so they give none for the length of a lease after their
//!   start. Only a [single node](LeaseOptions::single_node) does not wait.
//! - Votes are not relayed. Outside a full mesh, holders reach the voters by sessions on demand.
//! - A node without [`FEATURE_LEASES`](crate::wire::FEATURE_LEASES) votes on the default channel,
//!   and these promises do not cover its holders.
//!
//! **How it works.** A server asks all voters about many leases in one message, so the cost of keeping
//! leases is linear in their number. If candidates split the votes, the one with the smallest identifier
//! keeps its votes and asks again. The others give back theirs and ask again later.
//!
//! The node, and not this server, kills a holder: a holder that must look at a clock forgets to, and a kill
//! that waits in a queue comes too late. The price is that a node loses its leases when it is cut off from
//! the voters for some seconds.
//!
//! **Fencing numbers and restarts.** Each voter keeps one highest number for all leases. It confirms no
//! number until it has that one back:
//! - from its store ([`LeaseServer::with_store`]); or
//! - from so many other voters that each majority includes one of them: two of three, three of five.
//!
//! In both cases it goes on above its incarnation, which is the time of day in milliseconds. So numbers also grow
//! when the stored one is out of date. If more than half of the voters lack their number at one time, as at the
//! first start, they begin anew: above the numbers of the voters that answer, and above their own incarnations.
//! Only in these two cases does the growth depend on clocks. Voters without
//! [`FEATURE_FENCES`](crate::wire::FEATURE_FENCES) are not asked, and count as unreachable here.
//!
//! A voter without its number still votes. Votes carry no number: a holder gets one afterwards, from a majority
//! of voters that have theirs. Each such majority includes a voter that knows the last number. If votes waited
//! too, the first upgraded voter among older ones would never vote, and leases without fencing numbers would
//! need more voters than a majority.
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
//! - Every lease server votes when it is asked, also if its own options do not name it. So the voters of B count
//!   before their first restart, and those of A after their second.
//! - The voters decide when A ends: a voter that still has A counts only together with a majority of A. So a node
//!   that the first rollout has missed is no second holder until most voters of B have dropped A. From then on
//!   it is contradicted, if it or the voters of A are connected to them.
//! - A node with both counts with the shorter length as a holder, and with the longer one as a voter.
//! - A node with both carries the highest fencing number to all voters when it starts, and again whenever a
//!   node of another rollout goes.
//!
//! Connected lease servers compare their options. A node is *contradicted* if nodes that it does not vote
//! for include a majority of their own voters. One node alone contradicts no cluster. A contradicted node
//! kills its holders, and gives no votes until the others have been gone for the length of a lease.
//! [`LeaseStatus`] tells of it. Nodes that are not connected cannot notice each other.

mod backoff;
mod bids;
mod clocks;
mod declaration;
mod dissent;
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
pub(super) use declaration::DECLARATION;
pub use fences::FenceRequest;
pub use options::LeaseOptions;
pub use server::LeaseServer;
pub use votes::MAX_VOTES;

pub use crate::interface::{LeaseLoss, LeaseStatus};

#[deprecated(note = "it is in `driver`")]
#[doc(hidden)]
pub use clocks::Clocks;

use serde::{Deserialize, Serialize};

use crate::types::{Instant, NodeId, ProcessId, ProcessName};

/// The name under which each node runs its [`LeaseServer`].
pub const LEASE_SERVER: &str = "partisan-leases";

/// The reserved function with which a driver may offer the [store](LeaseServer::with_store) of a voter.
pub const FENCE_STORE: &str = "partisan.leases.store";

/// The greatest number of leases that the processes of one node may hold together.
pub const MAX_LEASES: usize = 1 << 16;

/// The greatest fencing number of a lease.
pub const MAX_FENCE: u64 = (1 << 43) - 1;

/// A request to the lease server of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseCall {
    /// Get a lease for a process of this node. The process holds it until it ends or gives it back. A
    /// holder that asks again learns until when it may work.
    Acquire(ProcessName, ProcessId),
    /// Give back the lease of a process of this node.
    Release(ProcessName, ProcessId),
    /// Get the process that holds a lease.
    Holder(ProcessName),
    /// Ask whether the server has these options.
    Compare(LeaseOptions),
    /// Ask another server for its vote.
    Vote(VoteRequest),
    /// Ask another server for the process that has its vote.
    Voted(ProcessName),
}

/// Asks for the vote of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The name.
    pub name: ProcessName,
    /// The process that wants the lease.
    pub holder: ProcessId,
    /// The number of the attempt, which grows.
    pub attempt: u64,
    /// The options of the asking server.
    pub options: LeaseOptions,
}

/// The reply of a lease server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseReply {
    /// The process holds the lease. Without another reply, it may work until this time of its node's
    /// clock.
    Held(Instant),
    /// The request was carried out.
    Done,
    /// This process holds the lease, or has the vote.
    Taken(ProcessId),
    /// No process holds the lease, or the vote is free.
    Free,
    /// Not enough voters can vote. A voter cannot while it has given [`MAX_VOTES`] votes.
    Unavailable,
    /// The process runs on another node: ask the server there.
    NotHere,
    /// The node that asks and this node have different [`LeaseOptions`], and one of them must not go on.
    OtherOptions(NodeId),
    /// The processes of this node hold [`MAX_LEASES`] leases, or as many requests wait.
    Full,
}

/// What lease servers tell each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseCast {
    /// A process does not need the votes of this attempt and of earlier ones.
    GiveBack(ProcessName, ProcessId, u64),
}
