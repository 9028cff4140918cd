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
//!
//! # Joins
//!
//! A node joins each address of a host name in its `join` setting, until that address first
//! succeeds or belongs to a member. A node that is removed also gives up the entries of `join` that
//! it has not reached. A failed join is retried with a backoff of up to 30 s, by default.
//!
//! The [first join](crate::Node::is_joining) begins at the node's first contact, discovery or stored member. It delays
//! publications, subscriptions, broadcasts, messages to groups, reads of groups and cluster names, and registrations
//! of names.
//!
//! A node whose contacts all have another cluster name, secret or manager warns, and is not ready.
//! Another manager shows only after the handshake, so the node is ready for one round trip, once.
//! Two mistakes can go unnoticed, because no message shows them: a `static` node that joins
//! HyParView, and a mesh mixed with client-server if its nodes have role tags.
//!
//! # Discovery after a leave or removal
//!
//! Discovery stops when its node leaves, or is removed while it runs. The node then warns, and
//! needs attention until it has a peer. A node that was removed while it was down joins again when
//! it starts. To resume discovery, restart the node or call `discover` again.
//!
//! A node that left or was removed is not added again, even by the discovery of a member that
//! starts later. It can rejoin on its own initiative. `node.join` brings it back, and so does an
//! entry of `join` that reaches it at the first attempt. So does a new node that finds it first, or
//! under a partial view finds no other. Therefore stop it or take it off the list. Once it has
//! restarted, the discovery of a member that did not see it go joins it within about five minutes.
//! Under a partial view, that member must have it as its successor.
//!
//! **A load balancer cannot tell who has left.** Once a member has left or was removed, the nodes
//! that saw it go stop rechecking unadvertised addresses until it returns. Prefer a name that lists
//! each node.
//!
//! # Addresses that lead to another node
//!
//! In a full mesh, a node joins a member's address again when a different node answers there. Every
//! 10 s, it also rechecks one of the addresses that no member advertises, such as that of a load
//! balancer. Partial clusters therefore merge within about two minutes. Other overlays recheck such
//! an address once an hour. A cluster that is listed by its members' own addresses makes no extra
//! dials; with host names, it may first recheck each of them twelve times. A node that is alone
//! keeps rechecking. Each recheck follows a fresh lookup, so take a stopped node off the list
//! before another cluster gets its address. Under a partial view, the manager itself may still
//! connect to the newcomer.
//!
//! # Joins under a partial view
//!
//! Under HyParView and SCAMP, each join changes the views of several nodes, so a node does not join every contact. It
//! sorts its contacts into a ring. Its *successor* is the first reachable contact after its own address. As each node
//! joins the next one, all end up in one cluster.
//!
//! | Source of contacts | A node joins | Does a split overlay merge? |
//! |---|---|---|
//! | Discovery | Its successor, and again when that changes or fails | Yes, while lookups succeed: within two minutes after a scale-in, and otherwise in an hour |
//! | More than 8 entries in `join` | Its successor, and the next entry if that fails, but each entry only once | After a scale-in, and otherwise by the manager's own repair |
//! | A name in `join` | Whichever node answers, and its successor at the start | Only by the manager's own repair |
//! | Up to 8 entries in `join` | Each of them, once | Only by the manager's own repair |
//!
//! **With a name or a few entries in `join`, SCAMP can stay split after a large scale-in**, such as
//! from 100 nodes to 20. It repairs its views only through nodes that it knows, and all of those
//! may be gone. Each part stays healthy. Use discovery, or connect the parts with `partisan ctl
//! join`.
//!
//! Nodes that do not advertise a listed address have no place in the ring, so they all join the
//! same contact. In a ring of more than 64 contacts, discovery first joins a random one, which
//! keeps paths short. Behind a load balancer, each hourly recheck can add one node to a SCAMP view.
//!
//! # Restarts
//!
//! | A node restarts | Same address | New address |
//! |---|---|---|
//! | With `state_dir` | The node reconnects. | The node reconnects if a member is at one of the stored addresses, or at the node's own former address. |
//! | Without `state_dir` | Join again, because members redial the node only while they remember it. | Join again. |
//!
//! - **Swapped addresses.** Nodes may come back at each other's addresses. Under HyParView and
//!   SCAMP, a node then connects even to unknown nodes, so give clusters that share an address
//!   range different names or secrets.
//! - **Static lists.** A peer that you delete from `peers` is no longer a member after a restart,
//!   unless the application joined it. State stored before 0.1.5 keeps all its peers. The node
//!   warns about each unlisted one (`Notification::UnconfiguredPeer`) until you list it, or remove
//!   it with `partisan ctl remove` or `node.remove`.
//! - **State files.** The node renames a corrupt file to `<file>.bad-<n>`, and another manager's
//!   file to `<file>.<manager>-<n>`. It then starts without state. A second node with the same name
//!   and `state_dir` fails with `StartError::StateInUse`.
//! - **Duplicate names.** A peer rejects a second node with the same name, as long as the first one
//!   answers a ping. Otherwise the newcomer takes over, typically after 0.5 s.
//! - **A clock that was set back.** Without stored state, a node derives its incarnation from the
//!   clock. If peers remember a higher one, the node raises its own. A node with stored state can
//!   be evicted by an old removal, and must then join again.
//!
//! # Suspected nodes
//!
//! Among the nodes that use groups, topics or keyed servers, one that loses a session suspects its
//! peer, and challenges it by broadcast. A live peer answers over its other links, so one broken
//! link moves no shard. A silent peer is declared dead. Leases are not affected, because a quorum
//! must not shrink when voters seem dead.
//!
//! Under a partial view, a suspected node has two seconds to answer, or five at a one-way latency of 150 ms.
//!
//! # Running your own manager
//!
//! To run and test your manager, write two functions: `create` builds the manager from
//! `&NodeOptions`, and `check` verifies a converged overlay, given as `&[&Node]`. Set
//! `Config::manager` to `ManagerConfig::Custom`, unless your overlay is a full mesh.
//!
//! | Where to run it | Entry point |
//! |---|---|
//! | On tokio, or in the service simulator | `Node::start_with(settings, create)` |
//! | In your own event loop | `Endpoint::start_with(now, options, create)`, or `NodeOptions::manager` |
//! | Alone, on your own transport | `Overlay::with_manager(now, options, create)` |
//! | Under a fuzzer | `Harness::manager(create)` |
//! | In the protocol simulator | `World::add_custom(config, create)` |
//! | In sweeps, with shrinking and reports | `CustomOverlay::new(name, create, check).scenario()`, with `run::sweep`, `run::shrink::shrink` and `picture::report::Recording` |
//! | In the model checker | `explore::cluster::Cluster::custom(nodes, overlay, load)` |
//!
//! A *sweep* simulates your overlay with many seeds and random faults. The overlay must then pass
//! your check, and heal by itself from a cut link and a crash. If it is not designed to, use
//! `CustomOverlay::with_operator`, which removes dead nodes and helps after every fault. A failed
//! sweep prints a command that replays the seed in your own program.
//!
//! # Replacing the members
//!
//! `update_members` joins the listed nodes and removes all others. An empty list is ignored.
//! HyParView only adds nodes, and SCAMP ignores the call once it knows another member.
//!
//! # Memory under churn
//!
//! Under churn, a node's memory grows until these tables are full or their entries expire. A peer
//! that restarts under the same name adds an entry only to the last one.
//!
//! | Table | Default limit | An entry is dropped |
//! |---|---|---|
//! | members that are down | `max_members`: 10,000 | after `forget_after`: an hour to a day |
//! | forgotten members, and removals | `max_removals`: 10,000 each; 1,000 removals under HyParView | after `removal_memory`: a day; an hour under HyParView |
//! | node names, kept to describe events | 20,000 | when the table is full |
//! | senders of broadcasts, one entry per incarnation | `broadcast.max_origins`: 65,536 | when the table is full |
//!
//! # Redialing
//!
//! With the defaults of a full mesh, repaired links are back within 5 s and one dial, or within 30
//! s if their connections were being reset. A member that stays dead costs each peer about 13 dials
//! a minute, until it is removed or forgotten. A node keeps dialing at least the last 16 members that
//! it has forgotten, after two days only once an hour. It also keeps the last 16 to which its own
//! contacts have led, and dials those once a minute. If such a member is gone for good, end those frequent dials by
//! calling `remove` on each node that has joined through it.
//!
//! # Clients of a star
//!
//! A restarted client does not know which servers are up, so give it a `join` list, which may name
//! them all, or remove servers that are gone.
//!
//! The idle traffic of a client that uses groups or topics does not grow with the cluster, provided
//! that its servers use groups or topics too. So call `Node::group` once on
//! a server that only relays.
//!
//! # Failed lookups
//!
//! **A failed lookup is retried**, and reported as `NodeEvent::DiscoveryFailed`. It does not make a
//! node ready. An empty contact list counts as a success, so that the first node of a cluster can
//! become ready.
//!
//! # Listed nodes without discovery
//!
//! Under a partial view, a successor must walk the ring too. A node therefore joins each listed
//! node on the way that has no source of contacts, such as a seed that waits to be joined, or a
//! worker that only a coordinator lists. A new discovery first gives such nodes 2 s to begin one of
//! their own.
//!
//! **Listed nodes that have a source of contacts need the same one,** because their predecessors
//! rely on them for the rest of the ring. An empty list counts as a source. If some listed nodes
//! have none, the others must advertise the addresses under which they are listed.
//!
//! # Restarts after a removal
//!
//! Peers order the runs of a node by its stored incarnation, or without state by its wall clock. So
//! after a removal, do not both delete a node's state and set its clock back. If it then restarts
//! once more, it can take the old removal for a new one, and you must join it again.
//!
//! # Messages and state of your own manager
//!
//! A custom manager uses your own serde types for its messages (`wire::Custom`, up to 60 KiB) and
//! its stored state (`Context::store_custom`, up to 1 MiB). A message that fails to decode closes
//! the session, so send a new variant only to peers that know it.
//!
//! # Sessions of voters
//!
//! Each node that uses leases or hosts keyed servers keeps a session with each voter, regardless of
//! `on_demand.max_sessions`. Every voter also processes every acquisition and renewal, for up to
//! 256 leases per kind of keyed server, so adding voters does not spread the load. Size the voters
//! and their open file limit accordingly.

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
pub(crate) mod for_drivers {
    pub mod discovery;
}
pub(crate) use for_drivers::discovery;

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
