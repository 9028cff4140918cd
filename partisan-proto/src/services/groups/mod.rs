//! Process groups and names for the whole cluster (Erlang's `pg` and `global`).
//!
//! A process joins a group on its own node, and every node knows the processes of every group. A
//! cluster name is like a group that only one process can join. A [`GroupServer`] on each node keeps
//! both. It is a server like any other, and runs on tokio and in the simulator. Start it under the
//! name [`GROUP_SERVER`] on each node that uses groups.
//!
//! ```
//! use partisan_proto::processes::behaviour::ServerProcess;
//! use partisan_proto::processes::groups::GroupServer;
//!
//! let actor = ServerProcess::new(GroupServer::default());
//! # drop(actor);
//! ```
//!
//! **What is promised.** Nodes that can reach each other know the same processes soon after the last
//! change. A process leaves its groups when it ends. The processes of a node that dies leave them
//! within about four seconds after a neighbor has noticed its end. Where no neighbor can tell, for
//! example in another part of a divided cluster, they leave after three minutes. When two parts of a
//! cluster meet again, each learns the processes of the other.
//!
//! A cluster name can always be registered unless the node knows a process that has it. So two nodes
//! can register it at the same time, and so can two parts of a divided cluster. As soon as one node
//! learns of both, the process with the smaller identifier keeps the name. The other one gets an exit
//! signal with [`ExitReason::ShutdownWith`](crate::ExitReason) and the text [`NAME_LOST`]; if it traps
//! exits, it can hand over its state first. A supervisor ends its children and itself.
//!
//! A server that has just started, or whose node was alone, first compares with the servers of all
//! connected nodes. Requests about names that it does not know wait for that, so a newcomer does not take
//! the name of a running process. They wait for [`NAME_PATIENCE`] if a peer does not answer, or if the node
//! is connected to none of its members, and for a second if a peer runs no group server.
//!
//! **Names.** An application may use any name. The library's own group and cluster names are apart from
//! those of the application, also where they have the same text. [`ProcessName::escape`] gives the name
//! for a text that is not a valid name.
//!
//! **Presence.** A member can carry a [`Value`], and change it. Nodes that can reach each other know
//! the same values soon after the last change; they may skip values in between. A follower gets each
//! difference as a [`MemberChange`]. These, the cheap reads, and messages for all members are
//! [`MemberRequest`]s to [`GroupServer::members_on`].
//!
//! **Nodes of 0.1.1** share members and names with later ones. They know no values, and their members
//! get one copy each of a message for the group. Nodes before 0.1.3 do not keep the library's names apart.
//!
//! **How it works.** Each server numbers its own changes: a process joined or left. It broadcasts
//! them, and the others take them in their order. Every ten seconds a server compares what it knows
//! with one neighbor, so that whatever a broadcast missed arrives too. It works with every membership
//! manager, because broadcasts and relayed messages reach nodes that are not connected.
//!
//! A start, a join or a crash costs a few broadcasts, and a server asks its neighbors for what it lacks.
//! Servers before 0.1.3 broadcast for each session that begins or ends, and ask each owner.
//!
//! Only the server of a node changes its record, so nothing has to be merged. A node whose session
//! broke is given up unless it shows new life within seconds. The price: cluster names are always
//! available, so two processes can have one for a while.

mod catch_up;
mod declaration;
mod doubts;
mod exchange;
mod fanout;
mod followers;
mod gaps;
mod greetings;
mod members;
mod news;
mod reach;
mod reading;
mod records;
mod sending;
mod server;
#[cfg(test)]
mod tests;
mod values;

pub use catch_up::{MAX_WAITING, NAME_PATIENCE};
pub(super) use declaration::DECLARATION;
pub use members::{
    MAX_VALUE, MAX_VALUE_BYTES, MemberCall, MemberChange, MemberProtocol, MemberReply,
    MemberRequest, Value, ValueError,
};
pub use sending::{MAX_COURIERS, SendOutcome};
pub use server::GroupServer;

pub use crate::processes::overview::counts::GroupCounts;

#[deprecated(note = "it is in `driver`")]
#[doc(hidden)]
pub use {
    super::receiver_poll::RECHECK,
    fanout::{Fanout, OFFER_PATIENCE},
    sending::Recipient,
};

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::processes::names::Namespace;
use crate::types::{Incarnation, NodeId, ProcessId, ProcessName, Serial};

/// The name under which each node runs its [`GroupServer`].
pub const GROUP_SERVER: &str = "partisan-groups";

/// The broadcast handler of the group servers. Every node has it.
pub const GROUP_HANDLER: &str = "partisan-groups";

/// The broadcast handler for what servers before 0.1.3 must not get. Their nodes lack it, and only pass its
/// messages on.
pub(crate) const NEWS_HANDLER: &str = "partisan-news";

/// The group of the servers for topics. It is left out of the lists and the counts of groups.
pub(super) const TOPIC_GROUP: &str = "partisan.topics";

/// Keeps the application's groups apart from the library's.
const GROUP_NAMES: Namespace = Namespace::reserving(|name| name == TOPIC_GROUP);
/// Keeps the application's cluster names apart from the library's.
const CLUSTER_NAMES: Namespace = Namespace::reserving(news::is_announcement);

/// The greatest number of places in groups, and of cluster names, that the processes of one node may
/// have together. They may also watch as many groups.
pub const MAX_JOINED: usize = 1 << 20;

/// What a process is told that has to end because another one has the same cluster name.
pub const NAME_LOST: &str = "another process of the cluster has the same name";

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
    /// The call of an application, with its name as servers keep it.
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

/// What group servers tell each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupNews {
    /// Something about the record of one node.
    Record(RecordPart),
    /// The server of a node cannot be reached.
    Lost(RecordState),
    /// What the sender knows. The receiver answers with what the sender lacks.
    Compare {
        /// The node of the sender.
        from: NodeId,
        /// What the sender knows.
        known: Vec<RecordState>,
        /// Whether the sender wants to hear of all nodes, instead of those in `known`.
        all: bool,
        /// Whether the sender also wants to answer such a question.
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

/// How much is known of the record of one node: all changes that its server has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordState {
    /// The node.
    pub node: NodeId,
    /// The server that made the record. The greater one replaces the other.
    pub server: ServerRun,
    /// Grows while the server runs.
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
    /// The changes follow this one.
    pub after: u64,
    /// Whether everything known of the node before is void.
    pub anew: bool,
    /// The changes with their numbers. Those that a later one has made void are missing.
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
