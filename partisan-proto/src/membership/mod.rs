//! Membership managers, which decide which nodes are members.
//!
//! A manager implements the [`Manager`] trait. It decides which nodes are members and which of them
//! to stay connected to. The connection layer opens the connections and reports which peers are up
//! or down. To run a manager on your own transport, without a full node, use an
//! [`Overlay`](crate::overlay::Overlay).
//!
//! An application can supply its own manager, with its own messages and persistent state (see
//! [`custom`]). The `ring` example of `partisan-sim` is a complete one. To change only how
//! membership updates are disseminated, write a [`pluggable::strategy`] instead.
//!
//! A manager is a boxed trait object, so that custom and built-in managers start in the same way.
//! This costs a virtual call, and states have to be compared by fingerprint, not `derive(Hash)`.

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

// This private wrapper makes rustdoc show `discovery` only under `crate::driver`.
#[path = ""]
mod for_drivers {
    pub mod discovery;
}
#[deprecated(note = "moved to `driver`")]
#[doc(hidden)]
pub use for_drivers::discovery;

#[doc(no_inline)]
pub use crate::types::Member;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use crate::interface::{Change, Command, Contact, Context, QuestionId, Response, Timer};
use crate::types::{Address, Duration, Instance, Instant, JoinError, NodeId, Ticket};
use crate::wire::ControlMessage;

/// The partial views of a manager that knows only part of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Views {
    /// Nodes it stays connected to: HyParView's active view, SCAMP's partial view.
    pub active: Vec<NodeId>,
    /// Other nodes it knows: HyParView's passive view, SCAMP's in-view.
    pub passive: Vec<NodeId>,
}

/// The status of a pending join.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinInfo {
    /// The contact that the application passed to the join.
    pub contact: Contact,
    /// When the application asked for the join.
    pub began: Instant,
    /// The number of attempts, including the current one.
    pub attempts: u32,
    /// Why the last attempt failed, if one did.
    pub last_failure: Option<JoinError>,
    /// Whether only discovery has asked for the join.
    pub is_discovered: bool,
    /// Whether only the settings or discovery have asked for it.
    pub(crate) is_seed: bool,
}

/// Counts what a manager has rejected or dropped since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct MembershipCounters {
    /// Membership updates that were internally inconsistent.
    pub malformed: u64,
    /// Membership updates for a node that has the ID of a known node but a different name.
    pub collisions: u64,
    /// Members or sessions refused because a limit was reached.
    pub refused: u64,
    /// Tombstones of removed nodes that were evicted early to make room for newer ones.
    #[doc(alias = "evicted tombstones")]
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
    /// Neighbors that this node disconnected, by eviction or in an X-BOT exchange.
    #[doc(alias = "evicted")]
    pub parted: u64,
    /// Neighbors that disconnected this node.
    #[doc(alias = "evicted by peer")]
    pub parted_by_peer: u64,
    /// How often the active view recovered to the size that it had before losing a neighbor.
    pub refills: u64,
    /// The total time that these refills took.
    pub refill_time: Duration,
    /// Neighbor requests of other nodes that this node declined.
    pub declined: u64,
    /// Neighbor requests of this node that other nodes declined.
    pub declined_by_peer: u64,
    /// Join requests that this node received as a contact.
    pub joins: u64,
    /// Random walks that ended at this node, for joining nodes or nodes that lack neighbors.
    pub walks: u64,
    /// The total number of hops of these walks.
    pub walk_hops: u64,
    /// Shuffles that this node initiated. Each sends a sample of its views on a random walk.
    pub shuffles: u64,
}

/// A sans-IO membership manager, the equivalent of a peer service manager in Erlang's Partisan.
///
/// Every method runs to completion and writes its outputs to the [`Context`]. No method may panic,
/// whatever a peer has sent.
#[doc(alias("peer service", "topology", "overlay"))]
pub trait Manager: fmt::Debug + Send {
    /// Called when the node starts. The manager sets its timers and requests connections to the
    /// members that it already knows.
    fn start(&mut self, cx: &mut Context<'_>);

    /// Handles one of the application's membership commands: [`Command::Join`],
    /// [`Command::SyncJoin`], [`Command::TryJoin`], [`Command::Leave`], [`Command::Remove`] or
    /// [`Command::UpdateMembers`]. The manager must reply to the ticket exactly once, now or later.
    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command);

    /// Handles a join command for a *seed*: a contact that the settings or discovery have listed,
    /// and that the application has not chosen. By default, it is an ordinary command.
    fn join_seed(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        self.command(cx, ticket, command);
    }

    /// Stops trying to join contacts with this address, and returns whether there were any. By default
    /// it does nothing.
    fn cancel_join(&mut self, _cx: &mut Context<'_>, _address: &Address) -> bool {
        false
    }

    /// Handles an event from another component of the node. The manager must respond to each
    /// [`Change::Knock`], an inbound handshake, by admitting or rejecting the peer.
    fn change(&mut self, cx: &mut Context<'_>, change: &Change);

    /// Handles a message from a connected peer. A message meant for another kind of manager must be
    /// returned as an error, which closes the session.
    ///
    /// # Errors
    /// The message, if this manager does not understand it.
    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>>;

    /// Handles the application's response to a query from this manager. Does nothing by default.
    fn answered(&mut self, _cx: &mut Context<'_>, _id: QuestionId, _response: &Response) {}

    /// Handles the expiry of one of this manager's timers.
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

    /// The connected peer through which to relay to `to`, a node that is not directly connected, if
    /// the manager knows a route. `None` by default.
    fn next_hop(&self, _to: NodeId) -> Option<NodeId> {
        None
    }

    /// The pending joins. Empty by default.
    fn joins(&self) -> Vec<JoinInfo> {
        Vec::new()
    }

    /// What the manager has refused or dropped. All zero by default.
    fn counters(&self) -> MembershipCounters {
        MembershipCounters::default()
    }

    /// A hash of the manager's state, which the simulator uses to compare runs.
    fn fingerprint(&self) -> u64;
}
