//! What the process runtime reads from [`Monitors`].

use super::{Monitors, Watched};
use crate::interface::Lane;
use crate::types::{MonitorId, NodeId, ProcessId, Serial, Target};

impl Monitors {
    /// Whether a local process has set this monitor, and it has not ended yet.
    pub(crate) fn has_monitor(&self, monitor: MonitorId) -> bool {
        self.watches.contains(monitor)
    }

    /// Whether a local process monitors a node, or any process on it.
    pub(crate) fn has_monitor_at(&self, owner: Serial, node: NodeId) -> bool {
        self.watches.has_node_of(owner, node)
    }

    /// The monitors that a local process has set, each with its target. A node monitor has none.
    pub(crate) fn set_by(
        &self,
        owner: Serial,
    ) -> impl Iterator<Item = (MonitorId, Option<&Target>)> {
        self.watches.of(owner).map(|(monitor, watched)| (monitor, watched.target()))
    }

    /// Like [`Monitors::set_by`], for all monitors of a node and of its processes.
    pub(crate) fn set_at(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (MonitorId, Option<&Target>)> {
        self.watches.at(node).map(|(monitor, watched)| (monitor, watched.target()))
    }

    /// The monitors of a node's processes, each with its target, its lane and its tag.
    pub(crate) fn of_processes_at(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = (MonitorId, &Target, Lane, u64)> {
        self.watches.at(node).filter_map(|(monitor, watched)| match watched {
            Watched::Process { target, lane, tag } => Some((monitor, target, *lane, *tag)),
            Watched::Node(_) => None,
        })
    }

    /// The links of local processes to the processes of a node.
    pub(crate) fn links_at(&self, node: NodeId) -> impl Iterator<Item = (Serial, ProcessId)> {
        self.links.at(node)
    }

    /// Counts the monitors that local processes have set.
    pub(crate) fn count_monitors(&self) -> usize {
        self.watches.len()
    }

    /// Counts the monitors on all local processes.
    pub(crate) fn count_watchers(&self) -> usize {
        self.watchers.len()
    }

    /// The monitors on one local process, each with the node that has set it.
    pub(crate) fn watchers_on(&self, process: Serial) -> impl Iterator<Item = (NodeId, MonitorId)> {
        self.watchers.on(process)
    }

    /// Counts the monitors on one local process.
    pub(crate) fn count_watchers_of(&self, process: Serial) -> usize {
        self.watchers.on(process).count()
    }

    /// Counts the monitors on local processes that use up the `max_monitors` of a node.
    pub(crate) fn count_watchers_from(&self, node: NodeId) -> usize {
        self.watchers.counts.of(node)
    }

    pub(crate) fn is_linked(&self, process: Serial, other: ProcessId) -> bool {
        self.links.contains(process, other)
    }

    /// See [`Monitors::spare_link`].
    pub(crate) fn is_link_spared(&self, process: Serial, other: ProcessId) -> bool {
        self.links.spared.contains(&(process, other))
    }

    /// The tag of a local monitor, which is 0 for that of a node.
    pub(crate) fn tag_of(&self, monitor: MonitorId) -> u64 {
        match self.watches.get(monitor) {
            Some(Watched::Process { tag, .. }) => *tag,
            _ => 0,
        }
    }

    /// Whether one more link between local processes fits. Both of its ends count toward the limit.
    pub(crate) fn can_link_locally(&self, max_links: usize) -> bool {
        self.links.counts.of(self.node) + 2 <= max_links
    }

    /// Counts the local ends of links, and the unlinks that a peer has not acknowledged yet.
    pub(crate) fn count_links(&self) -> usize {
        self.links.len()
    }
}
