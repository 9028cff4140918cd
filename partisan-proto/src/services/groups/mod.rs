//! Cluster-wide process groups, presence and names, like Erlang's `pg` and `global`.
//!
//! A process joins a group on its own node, and every node keeps an eventually consistent replica
//! of every group. A *cluster name* is like a group that only one process can join. Start a
//! [`GroupServer`] under the name [`GROUP_SERVER`] on each node that uses either.
//!
//! ```
//! use partisan_proto::processes::behaviour::ServerProcess;
//! use partisan_proto::processes::groups::GroupServer;
//!
//! let actor = ServerProcess::new(GroupServer::default());
//! # drop(actor);
//! ```
//!
//! # Protocol
//!
//! **Roles.** The *server* of each node owns one *record*: the numbered log of the joins and leaves
//! of its local processes. It also replicates the records of all other nodes. A *forwarder* is a
//! helper process that fans a group's messages out to the members on its node. Some public names
//! call it a *courier*.
//!
//! **States.** A [`RecordState`] summarizes a record: which run of the server wrote it, its
//! version, and a heartbeat counter. A server tracks each other node as SWIM does:
//!
//! ```text
//!          session ends              no higher heartbeat in time
//! alive  --------------->  suspected  --------------------------->  dead
//!   ^                          |                                      |
//!   +--------------------------+--------------------------------------+
//!                 higher heartbeat, or a newer server
//! ```
//!
//! **Messages.**
//!
//! | Message | Sent | Purpose |
//! |---|---|---|
//! | [`GroupNews::Record`] | by broadcast | Carries the owner's new changes and its heartbeat. |
//! | [`GroupNews::Compare`] | to one server | Lists the sender's versions, to ask for what it lacks. |
//! | [`GroupNews::Answer`] | in reply | Carries the missing changes. |
//! | [`GroupNews::Lost`] | by broadcast | Declares a node dead, up to a given heartbeat. |
//!
//! Every ten seconds a server compares its replicas with one neighbor. This anti-entropy repairs
//! whatever a broadcast has missed. The clients of a star compare only a hash, so their traffic at rest
//! does not grow with the cluster. Broadcasts and relays reach nodes without a direct connection,
//! so the protocol works with every membership manager. A start, a join or a crash costs a few
//! broadcasts.
//!
//! A leave is kept as a tombstone for ten minutes. A replica that may have missed an expired one gets a
//! *snapshot*: the whole record, in pages of 1,024 changes. It keeps its members meanwhile, and drops those
//! that the pages omit. A server asks for the next page only after progress, and otherwise backs off.
//!
//! On a slow link, a page may be queued for seconds. So a server whose request is unanswered sends a small
//! *barrier* behind it, and repeats the request only if the barrier's answer arrives without the page. It fetches a
//! long record from one peer at a time, and turns to another one when a page is overdue.
//! So a slow link delays the groups, and does not multiply their traffic. A server also repeats a request after a
//! minute without an answer, and on a new session. A page is overdue after three times as long as that peer's last
//! answer took, but at least 1 s and at most 30 s. A peer that is cut off in the middle of a transfer therefore delays
//! the node by that time. If the data's owner has not sent its first page yet, a peer that is answering can be asked
//! sooner.
//!
//! A server does not look for the fastest peer. It stays with a peer whose pages arrive in time, even if its other
//! links are faster, and it prefers the data's owner. For example, 6,000 presences of 100 bytes take about 8 s from an
//! owner behind a link of 1 Mbit/s. So give the nodes that own large groups fast links to the nodes that join.
//!
//! A node catches up after any absence, including a suspend of its machine and a pause of the whole cluster. If it is
//! missing a peer's changes and makes no progress for a minute, it logs the warning `directory_behind` once. Its
//! overview shows the problem until it has caught up. The node stays healthy and ready meanwhile.
//!
//! **Invariants, and why replicas converge.**
//!
//! - Each record has a single writer, and replicas apply its changes in order. So there are no
//!   conflicts to merge, and duplicated or reordered messages do no harm.
//! - Only the owner raises its heartbeat. So a live node can always refute its death, and gossip
//!   with an older heartbeat cannot revive a dead one.
//! - A restarted server raises its [term](ServerRun::term) above any record that would hide its
//!   own, even if its clock went back.
//! - A server keeps inviting a connected peer that it has declared dead, as long as that peer runs a
//!   server. So nodes that have stood still together find each other again.
//!
//! # Guarantees and limits
//!
//! **Groups.** Nodes that can reach each other agree soon after the last change. A process leaves
//! its groups when it ends. The processes of a crashed node leave within about four seconds after a
//! neighbor has detected the crash. If no neighbor can report it, for example across a network
//! partition, they leave within 30 s, because several departures prompt a roll call of the remaining
//! nodes. A second fault within that time can add a few seconds, because a node that changes sides brings newer
//! heartbeats. When a partition heals, each side learns the processes of the other.
//!
//! Changes are not confirmed. A join, a leave or a registration returns before other nodes know of it, so a later
//! message or reply can overtake it.
//!
//! A roll call takes four seconds, and sends four bytes for each node on each link, or eight in a
//! static or custom overlay. Restarts count as departures, so it recurs during a fast rolling restart.
//!
//! A node that returns from a partition can revive a dead one for some seconds, or keep it listed, if it
//! alone has that node's last heartbeat, or if its first peer has just started.
//! In a star, that can last until the next departure, or up to four minutes.
//!
//! A death without a witness still takes three to four minutes to notice in these cases:
//!
//! - Only one departure shows, as when a chain of static peers breaks.
//! - Bulk data delays a link of the overlay by more than a second for all that time.
//! - The observer has no neighbor.
//! - In a static or custom overlay, the observer is more than about ten hops from the farthest node.
//! - Two servers of a star were connected only through their clients.
//! - The participants of the [roll call](#the-roll-call) are connected only through other nodes.
//! - A node that is not a participant has no participant as a neighbor, or fails to list its links within 3 s,
//!   three times in a row.
//! - Under a static or custom manager, only one participant remains.
//! - The dead node was a client that died while no server of its star ran.
//! - The dead node had been absent from a roll call in the minute before, and had then proved alive.
//!
//! **Cluster names favor availability over consistency.** A registration succeeds unless the local
//! node knows another holder. So two nodes can register a name concurrently, and so can both sides
//! of a partition. Use a [lease](super::leases) if that must never happen. Once the conflict is
//! known, the process with the smaller identifier keeps the name. When its node has confirmed that it
//! still holds the name, the other one gets an exit signal
//! with [`ExitReason::ShutdownWith`](crate::ExitReason) and the text [`NAME_LOST`]. If it traps
//! exits, it can hand over its state first. A supervisor stops its children and then itself.
//!
//! A server that has just started, or whose node was isolated, first catches up with all connected
//! nodes. Requests about unknown names wait meanwhile, so that a new node does not take the name of
//! a running process. They wait for [`NAME_PATIENCE`] if a peer does not answer or no member is
//! connected, and for one second if a peer runs no group server. Each page with new changes restarts
//! that timeout, and a slow page lengthens it, so the requests wait as long as the link needs. A
//! repeated page does neither. For up to a minute, the requests also wait for a further page that may be
//! queued behind broadcasts. A peer whose first page takes longer than the timeout counts as silent.
//!
//! A server's first catch-up is stricter, because it knows no names at all. It lasts through the node's
//! [first join](crate::Node::is_joining), and skips no connected peer that may run a group server. If one
//! stays silent for a minute, the requests fail.
//!
//! Once a local process has seen the `Down` of a name's holder, a registration or a lookup waits until that holder is
//! removed, or until its node confirms it. If neither happens, the request returns that holder after about 20 s.
//!
//! **No name is reserved.** The library's own groups and cluster names never collide with the
//! application's, even if they have the same text. [`ProcessName::escape`] turns any text into a
//! valid name.
//!
//! **Presence.** A member can carry a [`Value`] and update it. Nodes converge on the latest value,
//! but may skip intermediate ones. A *follower* of a group receives each update as a
//! [`MemberChange`]. Presence, cheap reads and group messages use a [`MemberRequest`] to
//! [`GroupServer::members_on`].
//! The first reads of a new server wait for the node's first join, and then up to 3 s for the groups of its peers, or
//! 4.5 s on slow links.
//!
//! **The roster.** With [`Config::roster`](crate::Config::roster), the server also lists all live nodes
//! that have it on: see [`RosterEntry`] and [`Endpoint::roster`](crate::Endpoint::roster).
//!
//! # Names, and limits on each node
//!
//! - **A new or reconnected node catches up first**, before it answers about names. A request about a name
//!   times out after an hour, even if pages keep arriving.
//! - **A group's name** is any text of at most 255 bytes. `Group::name` and `Node::groups` may show
//!   it escaped, which `ProcessName::unescape` reverses.
//! - **Limits.** A node has at most 1,048,576 group memberships and names, as many watches, and
//!   65,536 waiting requests about names. Beyond that the error is `GroupError::Full`.
//!
//! A process that registers `partisan-groups`, `partisan-topics`, `partisan-leases` or
//! `partisan-keyed-<kind>` replaces that built-in server on its node.
//!
//! In the protocol simulator or on a bare `ProcessHost`, spawn the group server yourself, with
//! `Service::Groups.program()` from `partisan_proto::driver::host`.
//!
//! # Routing of group messages
//!
//! A group message travels once to each node that has members, and a later direct message may
//! overtake it. It waits for a session on demand, for at most half of its deadline. It is relayed
//! if the dial fails, if an earlier one has failed, or at `max_sessions`. A disconnected node that
//! does not reply by relay within 300 ms is skipped, and reported as unconfirmed. A canceled send
//! may have reached only some nodes.
//!
//! # The roll call
//!
//! After two departures within 15 s, the nodes hold a *roll call*: they tell each other to whom
//! they are connected, and suspect each node that nobody names. They also hold one after a dead node
//! revives, and at the first departure within a minute of that. In a star only the servers hold one,
//! after a session between them has ended, or at the first departure after a revival. A roll call
//! waits while bulk data delays the `default` channel between two participants by more than a second.
//!
//! After an outage of all servers of a star, healthy clients may wait for up to their manager's `retry_most`
//! before they dial again. So for that long after its own start, a server suspects no absent node that
//! has not connected to it yet. It assumes that the clients have the same setting.
//!
//! A *participant* runs a group server, and is no client of a star. It asks each
//! neighbor that is not one for its [links](crate::driver::built_in::BROADCAST_TREE),
//! to rule out live nodes behind it.
//!
//! # A busy directory in a star
//!
//! If the directory changes several times a second, a client's hash of it seldom matches its
//! server's. The client then compares the whole directory with both servers every 10 s.

mod change_log;
mod choosing;
mod comparison;
mod detection;
mod detector;
mod digests;
pub(super) mod directory;
mod discovery;
mod draws;
mod exchange;
pub(crate) mod fanout;
mod first_reads;
mod followers;
mod holders;
mod lost_peers;
mod members;
mod messages;
mod notice;
mod probes;
mod reading;
mod records;
mod replicating;
mod replication;
mod roll_call;
mod roster;
pub(crate) mod sending;
mod server;
#[cfg(test)]
mod tests;
mod topology;
mod unreachable;
mod values;
mod watchers;

pub(super) use choosing::{Choice, Policy};
pub(super) use holders::HolderCheck;
pub use members::{
    MAX_VALUE, MAX_VALUE_BYTES, MemberCall, MemberChange, MemberProtocol, MemberReply,
    MemberRequest, Value, ValueError,
};
pub(super) use messages::meaning;
pub(super) use replicating::names_overdue;
pub use replication::NAME_PATIENCE;
pub(super) use roster::RosterCall;
pub use roster::{RosterEntry, RosterEvent};
pub use sending::{MAX_COURIERS, SendOutcome};
pub use server::GroupServer;

pub use crate::processes::overview::counts::GroupCounts;

pub(crate) use {
    super::receiver_poll::RECHECK,
    fanout::{Fanout, OFFER_PATIENCE},
    sending::Recipient,
};

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

pub(crate) use crate::interface::declaration::services::groups::{GROUP_HANDLER, NEWS_HANDLER};
pub use crate::interface::declaration::services::groups::{GROUP_SERVER, NAME_LOST};
use crate::processes::names::Namespace;
use crate::types::{Incarnation, NodeId, ProcessId, ProcessName, Serial};

/// The group that all topic servers join. It is hidden from the lists and counts of groups.
const TOPIC_GROUP: &str = "partisan.topics";

/// Keeps the application's groups apart from the library's.
const GROUP_NAMES: Namespace =
    Namespace::reserving(|name| name == TOPIC_GROUP || name == roster::ROSTER_GROUP);
/// Keeps the application's cluster names apart from the library's.
const CLUSTER_NAMES: Namespace = Namespace::reserving(messages::is_announcement);

/// The maximum number of group memberships and cluster names on one node, in total. The same limit
/// applies separately to watches.
pub const MAX_JOINED: usize = 1 << 20;
/// The maximum number of requests that wait. Further ones get [`GroupReply::Full`].
pub const MAX_WAITING: usize = 1 << 16;

/// A request to the group server of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupCall {
    /// Add a process of this node to a group (`pg:join/2`). It stays until it ends or leaves.
    /// Joining twice has no further effect.
    Join(ProcessName, ProcessId),
    /// Remove a process of this node from a group (`pg:leave/2`).
    Leave(ProcessName, ProcessId),
    /// Get the processes of a group (`pg:get_members/1`).
    Processes(ProcessName),
    /// Get the names of all groups that have a process (`pg:which_groups/0`).
    Groups,
    /// Get the processes of a group, and send each later change of it to a process of this node, as
    /// a [`GroupChange`] in the postcard format (`pg:monitor/1`). This ends with the process.
    Watch(ProcessName, ProcessId),
    /// Send no more changes of a group to a process (`pg:demonitor/1`).
    Unwatch(ProcessName, ProcessId),
    /// Register a process of this node under a name in the whole cluster
    /// (`global:register_name/2`).
    Register(ProcessName, ProcessId),
    /// Free the cluster name of a process of this node (`global:unregister_name/1`).
    Unregister(ProcessName, ProcessId),
    /// Get the process with a cluster name (`global:whereis_name/1`).
    Whereis(ProcessName),
}

impl GroupCall {
    /// Escapes the name in an application's call, so that it cannot collide with a reserved name.
    fn into_wire(mut self) -> Self {
        match &mut self {
            Self::Join(group, _)
            | Self::Leave(group, _)
            | Self::Processes(group)
            | Self::Watch(group, _)
            | Self::Unwatch(group, _) => *group = GROUP_NAMES.to_wire(group),
            Self::Register(name, _) | Self::Unregister(name, _) | Self::Whereis(name) => {
                *name = CLUSTER_NAMES.to_wire(name);
            }
            Self::Groups => {}
        }
        self
    }
}

/// The reply of a group server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupReply {
    /// The request was carried out.
    Done,
    /// The process runs on another node: ask the server there.
    NotHere,
    /// The node has [`MAX_JOINED`] entries in groups or watches, or [`MAX_WAITING`] requests wait.
    Full,
    /// Processes. Those of this node come first.
    Processes(Vec<ProcessId>),
    /// Names of groups, sorted.
    Groups(Vec<ProcessName>),
    /// This process has the name.
    Taken(ProcessId),
    /// No process has the name.
    Free,
}

/// A change of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupChange {
    /// The group.
    pub group: ProcessName,
    /// The process that joined or left.
    pub process: ProcessId,
    /// Whether it joined.
    pub joined: bool,
}

/// The replication messages between group servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupNews {
    /// New changes of one node's record, or only its heartbeat.
    Record(RecordPart),
    /// Declares a node dead, unless its heartbeat is higher than this one.
    Lost(RecordState),
    /// An anti-entropy request. The receiver answers with the changes that the sender lacks.
    Compare {
        /// The node of the sender.
        from: NodeId,
        /// The state of the sender's replicas, sorted by node.
        known: Vec<RecordState>,
        /// If true, the answer should cover all nodes. If false, only those in `known`.
        all: bool,
        /// Whether the receiver should send a request back if it is behind.
        mutual: bool,
    },
    /// The answer to a comparison.
    Answer {
        /// The node of the sender.
        from: NodeId,
        /// What the receiver lacked.
        parts: Vec<RecordPart>,
        /// Whether there is more than fits into one message.
        more: bool,
    },
}

/// How up to date a replica of one node's record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[doc(alias = "heartbeat")]
pub struct RecordState {
    /// The node.
    pub node: NodeId,
    /// The server that wrote the record. A record of a greater run replaces that of a lesser one.
    pub server: ServerRun,
    /// The heartbeat counter. Only the record's own server raises it.
    pub beat: u64,
    /// The number of the last known change.
    pub version: u64,
}

/// One run of the group server of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServerRun {
    /// Greater than that of every earlier run that the server hears of. Without this, a node whose
    /// clock went back could not replace its earlier record.
    pub term: u64,
    /// The incarnation in which the node was started.
    pub birth: Incarnation,
    /// The number of the process.
    pub serial: Serial,
}

/// Consecutive changes in the record of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPart {
    /// The record up to the last of these changes.
    pub state: RecordState,
    /// The version that a replica must have reached to apply these changes.
    pub after: u64,
    /// Whether this part starts a full snapshot, which replaces a replica that is behind it.
    pub anew: bool,
    /// The changes with their versions. Superseded changes are omitted. An entry with the
    /// version zero is no change: its `process` is the version of the newest expired tombstone.
    pub changes: Vec<(u64, RecordChange)>,
}

/// What a process can join.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Place {
    /// A group.
    Group(ProcessName),
    /// A cluster name.
    Name(ProcessName),
}

/// A change in the record of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordChange {
    /// What the process joined or left.
    pub place: Place,
    /// The process of the node.
    pub process: Serial,
    /// Whether it joined or left.
    pub joined: bool,
}
