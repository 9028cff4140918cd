//! Membership managers, which decide which nodes are members.
//!
//! A manager implements the [`Manager`] trait. It decides which nodes are members and which of them
//! to stay connected to. `connections` opens the connections and reports which peers are up and
//! down. To run a manager without a node, on a transport of your own, use an
//! [`Overlay`](crate::overlay::Overlay).
//!
//! An application may bring its own manager, with its own messages and stored state ([`custom`]).
//! The example `ring` of `partisan-sim` is a complete one. To change only how news of members
//! spreads, write a strategy for the pluggable manager: [`pluggable::strategy`].
//!
//! A manager is a boxed trait object, so that custom and built-in ones start in the same way. The
//! price is a virtual call, and that states are compared by fingerprints instead of `derive(Hash)`.

pub mod client_server;
mod commands;
pub mod custom;
pub mod fixed;
mod former;
pub mod hyparview;
pub mod joining;
mod outdated;
pub mod pluggable;
pub(crate) mod start;
#[cfg(test)]
pub(crate) mod testing;

// The documentation shows what is for drivers in `crate::driver` alone.
#[path = ""]
mod for_drivers {
    pub mod discovery;
}
#[deprecated(note = "it is in `driver`")]
#[doc(hidden)]
pub use for_drivers::discovery;

#[doc(no_inline)]
pub use crate::types::Member;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use crate::interface::{Change, Command, Contact, Context, QuestionId, Response, Timer};
use crate::types::{Duration, Instance, Instant, JoinError, NodeId, Ticket};
use crate::wire::ControlMessage;

/// The views of a manager that knows a part of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Views {
    /// Nodes it stays connected to: HyParView's active view, SCAMP's partial view.
    pub active: Vec<NodeId>,
    /// Other nodes it knows: HyParView's passive view, SCAMP's in-view.
    pub passive: Vec<NodeId>,
}

/// A join that is under way.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinInfo {
    /// The contact, as the application named it.
    pub contact: Contact,
    /// When the application asked for the join.
    pub began: Instant,
    /// The number of attempts, with the current one.
    pub attempts: u32,
    /// Why the last attempt failed, if one did.
    pub last_failure: Option<JoinError>,
}

/// What a manager has refused or dropped since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct MembershipCounters {
    /// News of members that contradicted itself.
    pub malformed: u64,
    /// News of a node that has the identifier of a known node and another name.
    pub collisions: u64,
    /// Members or sessions refused because a limit was reached.
    pub refused: u64,
    /// Removals forgotten early, to make room for newer ones.
    pub crowded_out: u64,
    /// The changes of the active view, under HyParView.
    pub views: ViewCounters,
}

/// How the active view of a HyParView node has changed since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ViewCounters {
    /// Nodes that became a neighbor.
    pub gained: u64,
    /// Neighbors whose session ended while they were still neighbors.
    pub lost: u64,
    /// Neighbors that this node dropped, to make room or in an exchange.
    pub parted: u64,
    /// Neighbors that dropped this node.
    pub parted_by_peer: u64,
    /// How often the node had as many neighbors again as before a loss.
    pub refills: u64,
    /// The total time that these refills took.
    pub refill_time: Duration,
    /// Neighbor requests of other nodes that this node declined.
    pub declined: u64,
    /// Neighbor requests of this node that other nodes declined.
    pub declined_by_peer: u64,
    /// Newcomers that asked to join the cluster through this node.
    pub joins: u64,
    /// Walks that ended at this node: walks of newcomers, and of nodes that lack neighbors.
    pub walks: u64,
    /// The total number of hops of these walks.
    pub walk_hops: u64,
    /// Shuffles that this node began: samples of its views, sent on a walk.
    pub shuffles: u64,
}

/// A membership manager, like the peer service managers of Partisan, without I/O.
///
/// Every method runs to completion and leaves its results in the context. It must not panic,
/// whatever a peer has sent.
#[doc(alias("peer service", "topology", "overlay"))]
pub trait Manager: fmt::Debug + Send {
    /// The node starts. The manager sets its timers and asks to stay connected to the members it
    /// knows from before.
    fn start(&mut self, cx: &mut Context<'_>);

    /// The application gives a membership command: [`Command::Join`], [`Command::SyncJoin`],
    /// [`Command::TryJoin`], [`Command::Leave`], [`Command::Remove`] or [`Command::UpdateMembers`].
    /// The manager answers the ticket exactly once, now or later.
    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command);

    /// Another part of the node reports a change. The manager must answer [`Change::Knock`].
    fn change(&mut self, cx: &mut Context<'_>, change: &Change);

    /// A peer with a session sent a message. If it belongs to another kind of manager, the method
    /// returns it as an error, and the session ends.
    ///
    /// # Errors
    /// The message, if this manager does not understand it.
    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>>;

    /// The application answered a question of this manager. Does nothing by default.
    fn answered(&mut self, _cx: &mut Context<'_>, _id: QuestionId, _response: &Response) {}

    /// A timer of this manager is due.
    fn fire(&mut self, cx: &mut Context<'_>, timer: Timer);

    /// All members, this node included, sorted by name.
    fn members(&self) -> Vec<Member>;

    /// The member with this identifier, if there is one.
    fn member(&self, node: NodeId) -> Option<Member>;

    /// The nodes it stays connected to and the other nodes it knows, if the manager keeps such
    /// views. Empty by default.
    fn views(&self) -> Views {
        Views::default()
    }

    /// The connected peer that leads to `to`, a node that is not connected itself, if the manager
    /// knows one. `None` by default.
    fn next_hop(&self, _to: NodeId) -> Option<NodeId> {
        None
    }

    /// The joins that are under way. Empty by default.
    fn joins(&self) -> Vec<JoinInfo> {
        Vec::new()
    }

    /// What the manager has refused or dropped. All zero by default.
    fn counters(&self) -> MembershipCounters {
        MembershipCounters::default()
    }

    /// A number that is equal for equal states. The simulator compares runs with it.
    fn fingerprint(&self) -> u64;
}
