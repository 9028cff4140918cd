//! The directory: which nodes are alive, and which services they run.
//!
//! The records already say which nodes are alive, and the [failure detector](super::detector) decides
//! when one is dead. So a server of another service only *enlists* in its node's record. It then learns
//! when any server of the same service comes or goes, whether that server has ended or its node has died.
//!
//! Leases do not use the directory, because a quorum must not shrink when nodes seem dead.

use alloc::vec::Vec;
use core::mem;

use serde::{Deserialize, Serialize};

use super::messages::{is_router_name, router_name};
use super::records::Change;
use super::{GroupServer, Place, TOPIC_GROUP};
use crate::interface::marked::Mark;
use crate::processes::ActorContext;
use crate::types::ordered::OrderedSet;
use crate::types::{NodeId, ProcessId, ProcessName, Serial};

/// Marks a server's request to enlist. Its [`Service`] and its number follow.
const ENLIST: Mark = Mark::new(*b"de");
/// Marks an [`Update`]. Neither message leaves its node.
const UPDATE: Mark = Mark::new(*b"du");

/// A service whose servers are in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::services) enum Service {
    Topics,
    /// The routers of all kinds of keyed servers.
    Keyed,
}

/// One server's view of the live servers of its service.
#[derive(Debug, Default)]
pub(in crate::services) struct Directory {
    servers: OrderedSet<ProcessId>,
    /// The monitor on the group server, while this server is enlisted.
    monitor: Option<u64>,
}

/// The servers that have come and gone.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::services) struct Update {
    pub(in crate::services) joined: Vec<ProcessId>,
    pub(in crate::services) left: Vec<ProcessId>,
}

/// The group server's index of the enlisted servers.
#[derive(Debug, Default)]
pub(super) struct Enlisted {
    servers: OrderedSet<(Service, ProcessId)>,
    /// The servers that have joined or left since the last [`Enlisted::flush`].
    changed: OrderedSet<(Service, ProcessId)>,
}

impl Service {
    /// The group or cluster name that a server joins to enlist. Group servers
    /// replicate both, and hide them from the application.
    fn place_of(self, server: ProcessId) -> Place {
        match self {
            Self::Topics => {
                Place::Group(ProcessName::new(TOPIC_GROUP).expect("the constant name is valid"))
            }
            Self::Keyed => router_name(server),
        }
    }

    /// The service whose servers enlist under this group or name, if any.
    fn at(place: &Place) -> Option<Self> {
        match place {
            Place::Group(group) => (group.as_str() == TOPIC_GROUP).then_some(Self::Topics),
            Place::Name(name) => is_router_name(name).then_some(Self::Keyed),
        }
    }
}

impl Directory {
    /// Adds the calling process to the directory until it ends, unless it is already there.
    pub(in crate::services) fn enlist(&mut self, cx: &mut ActorContext<'_>, service: Service) {
        if !self.is_enlisted() {
            let groups = GroupServer::on(cx.me().node);
            self.monitor = Some(cx.monitor(groups.target().clone()));
            cx.send(groups.target(), ENLIST.write(&(service, cx.me().serial)));
        }
    }

    pub(in crate::services) const fn is_enlisted(&self) -> bool {
        self.monitor.is_some()
    }

    /// Whether the server `me` has asked to enlist, and has never had a list of servers.
    pub(in crate::services) fn is_loading(&self, me: ProcessId) -> bool {
        self.is_enlisted() && !self.contains(me)
    }

    pub(in crate::services) fn contains(&self, server: ProcessId) -> bool {
        self.servers.contains(&server)
    }

    pub(in crate::services) fn has_node(&self, node: NodeId) -> bool {
        self.servers.iter().any(|server| server.node == node)
    }

    /// Handles a monitor that has fired. Returns whether it says that no group server runs.
    pub(in crate::services) fn on_down(&mut self, monitor: u64) -> bool {
        self.monitor.take_if(|own| *own == monitor).is_some()
    }

    /// Applies a message of the node `from`, if it is an update for the server `me`.
    pub(in crate::services) fn on_message(
        &mut self,
        me: ProcessId,
        from: NodeId,
        payload: &[u8],
    ) -> Option<Update> {
        let mut update: Update = UPDATE.read(payload).filter(|_| from == me.node)?;
        // The first update after enlisting lists all servers, in ascending order. What it lacks has
        // gone while the group server restarted.
        if update.joined.contains(&me) {
            let is_missing = |server: &ProcessId| update.joined.binary_search(server).is_err();
            update.left = self.servers.iter().copied().filter(is_missing).collect();
        }

        for server in &update.left {
            self.servers.remove(server);
        }
        for server in &update.joined {
            self.servers.insert(*server);
        }
        Some(update)
    }
}

impl Enlisted {
    /// Updates the index if a join or leave is that of an enlisted server.
    pub(super) fn on_change(&mut self, change: &Change) {
        let Some(service) = Service::at(&change.place) else { return };
        let entry = (service, change.process);
        if change.joined {
            self.servers.insert(entry);
        } else {
            self.servers.remove(&entry);
        }
        // When a snapshot replaces a record, its servers leave and rejoin in one step. The two
        // changes cancel out, or shards would move for nothing.
        if !self.changed.remove(&entry) {
            self.changed.insert(entry);
        }
    }

    /// Sends the changes of the last input to the enlisted servers of this node.
    pub(super) fn flush(&mut self, cx: &mut ActorContext<'_>) {
        if self.changed.is_empty() {
            return;
        }

        let changed = mem::take(&mut self.changed);
        let me = cx.me().node;
        for &(service, receiver) in self.servers.iter().filter(|(_, server)| server.node == me) {
            // A server that has just enlisted gets the whole list, and the others only the changes.
            let is_first = changed.contains(&(service, receiver));
            let entries = if is_first { &self.servers } else { &changed };
            let servers =
                entries.iter().filter(|(of, _)| *of == service).map(|(_, server)| *server);
            let (joined, left): (Vec<_>, Vec<_>) =
                servers.partition(|server| self.servers.contains(&(service, *server)));
            if !joined.is_empty() || !left.is_empty() {
                cx.send(&receiver.into(), UPDATE.write(&Update { joined, left }));
            }
        }
    }
}

/// Decodes a request to enlist from the node of the group server `me`: the server, and its place.
pub(super) fn read_enlistment(me: ProcessId, payload: &[u8]) -> Option<(ProcessId, Place)> {
    let (service, serial): (Service, Serial) = ENLIST.read(payload)?;
    let server = ProcessId { serial, ..me };
    Some((server, service.place_of(server)))
}
