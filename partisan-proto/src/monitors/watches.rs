//! The monitors that local processes have set: the watchers' side.

use alloc::vec::Vec;

use crate::interface::Lane;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{MonitorId, NodeId, Serial, Target};

/// The target of one monitor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Watched {
    /// A process.
    Process {
        target: Target,
        /// The tag that the watcher gave to the monitor.
        tag: u64,
        /// The lane of the monitor.
        lane: Lane,
    },
    Node(NodeId),
}

impl Watched {
    /// The watched process, or `None` for a node.
    pub(super) const fn target(&self) -> Option<&Target> {
        match self {
            Self::Process { target, .. } => Some(target),
            Self::Node(_) => None,
        }
    }

    const fn node(&self) -> NodeId {
        match self {
            Self::Process { target, .. } => target.node(),
            Self::Node(node) => *node,
        }
    }
}

/// The monitors of this node's processes. Each ends exactly once: the code that removes a monitor
/// also notifies its owner.
#[derive(Debug, Default, Hash)]
pub(super) struct Watches {
    monitors: OrderedMap<MonitorId, Watched>,
    by_node: OrderedSet<(NodeId, MonitorId)>,
}

impl Watches {
    /// Adds a monitor. Returns `false` if its number is in use.
    pub(super) fn add(&mut self, monitor: MonitorId, watched: Watched) -> bool {
        if self.monitors.contains_key(&monitor) {
            return false;
        }
        self.by_node.insert((watched.node(), monitor));
        self.monitors.insert(monitor, watched);
        true
    }

    /// Removes a monitor.
    pub(super) fn take(&mut self, monitor: MonitorId) -> Option<Watched> {
        let watched = self.monitors.remove(&monitor)?;
        self.by_node.remove(&(watched.node(), monitor));
        Some(watched)
    }

    /// Removes a monitor if it watches a process of `node`.
    pub(super) fn take_at(&mut self, monitor: MonitorId, node: NodeId) -> Option<(Target, u64)> {
        match self.monitors.get(&monitor) {
            Some(Watched::Process { target, tag, .. }) if target.node() == node => {
                let taken = (target.clone(), *tag);
                self.take(monitor);
                Some(taken)
            }
            _ => None,
        }
    }

    pub(super) fn get(&self, monitor: MonitorId) -> Option<&Watched> {
        self.monitors.get(&monitor)
    }

    pub(super) fn contains(&self, monitor: MonitorId) -> bool {
        self.monitors.contains_key(&monitor)
    }

    /// Removes all monitors of a node and of its processes. Those of processes come first.
    pub(super) fn take_node(&mut self, node: NodeId) -> Vec<(MonitorId, Watched)> {
        let gone: Vec<MonitorId> = self.at(node).map(|(monitor, _)| monitor).collect();
        let taken = gone.into_iter().filter_map(|monitor| Some((monitor, self.take(monitor)?)));
        let mut taken: Vec<(MonitorId, Watched)> = taken.collect();
        taken.sort_by_key(|(_, watched)| matches!(watched, Watched::Node(_)));
        taken
    }

    /// Whether a node or one of its processes is watched.
    pub(super) fn has_node(&self, node: NodeId) -> bool {
        let first = MonitorId { owner: Serial(0), number: 0 };
        self.by_node.range((node, first)..).next().is_some_and(|(other, _)| *other == node)
    }

    /// Like [`Watches::has_node`], for the monitors of one process.
    pub(super) fn has_node_of(&self, owner: Serial, node: NodeId) -> bool {
        let key = |number| (node, MonitorId { owner, number });
        self.by_node.range(key(0)..=key(u64::MAX)).next().is_some()
    }

    /// The monitors of a node and of its processes.
    pub(super) fn at(&self, node: NodeId) -> impl Iterator<Item = (MonitorId, &Watched)> {
        let key = |number| (node, MonitorId { owner: Serial(number), number });
        let monitors = self.by_node.range(key(0)..=key(u64::MAX));
        monitors.filter_map(|(_, monitor)| Some((*monitor, self.monitors.get(monitor)?)))
    }

    /// The monitors of a process.
    pub(super) fn of(&self, owner: Serial) -> impl Iterator<Item = (MonitorId, &Watched)> {
        let first = 0;
        let last = u64::MAX;
        let range = MonitorId { owner, number: first }..=MonitorId { owner, number: last };
        self.monitors.range(range).map(|(monitor, watched)| (*monitor, watched))
    }

    pub(super) fn len(&self) -> usize {
        self.monitors.len()
    }
}
