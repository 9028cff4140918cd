//! The table of remote monitors on this node's processes.
//!
//! The remote process that owns a monitor is its *watcher*. This node monitors watchers in return,
//! because an exiting Erlang process sends no demonitor. Monitors are grouped by node and by the
//! state of that liveness check. A full table evicts the oldest monitor of the largest group.

use alloc::string::String;
use alloc::vec::Vec;

use crate::erlang::reference::{RefKind, RemoteRef};
use crate::erlang::term::Term;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Instant, NodeName};

/// A remote monitor on a local process.
#[derive(Debug)]
pub(super) struct Watcher {
    /// The remote process that requested the monitor.
    pub(super) caller: RemoteRef,
    pub(super) process: RefKind,
    /// The monitored process as the peer encoded it, to be echoed in the `DOWN`.
    pub(super) target: Term,
    /// The monitor is removed when this channel loses a connection.
    pub(super) channel: String,
    pub(super) since: Instant,
    pub(super) check: Check,
}

/// The state of the liveness check on a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// The watcher has not been checked yet.
    Due,
    /// A monitor request for the watcher is in flight.
    Asked,
    /// This node monitors the watcher under this reference.
    Alive(RemoteRef),
}

/// Identifies the monitors that share a node and a [`Check`] state.
type Group = (NodeName, u8);

impl Check {
    fn group(&self, node: &NodeName) -> Group {
        let progress = match self {
            Self::Due => 0,
            Self::Asked => 1,
            Self::Alive(_) => 2,
        };
        (node.clone(), progress)
    }
}

/// All remote monitors, keyed by the local ID in their reference. Older ones have smaller IDs.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    by_number: OrderedMap<u64, Watcher>,
    by_process: OrderedSet<(RefKind, u64)>,
    by_caller: OrderedSet<(RemoteRef, u64)>,
    groups: OrderedMap<Group, OrderedSet<u64>>,
}

impl Watchers {
    pub(super) fn len(&self) -> usize {
        self.by_number.len()
    }

    pub(super) fn insert(&mut self, number: u64, watcher: Watcher) {
        self.by_process.insert((watcher.process.clone(), number));
        self.by_caller.insert((watcher.caller.clone(), number));
        self.groups.entry(watcher.check.group(&watcher.caller.node)).or_default().insert(number);
        self.by_number.insert(number, watcher);
    }

    pub(super) fn take(&mut self, number: u64) -> Option<Watcher> {
        let watcher = self.by_number.remove(&number)?;
        self.by_process.remove(&(watcher.process.clone(), number));
        self.by_caller.remove(&(watcher.caller.clone(), number));
        let group = watcher.check.group(&watcher.caller.node);
        if let Some(numbers) = self.groups.get_mut(&group) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.groups.remove(&group);
            }
        }
        Some(watcher)
    }

    /// Returns whether the monitor still exists.
    pub(super) fn set_check(&mut self, number: u64, check: Check) -> bool {
        let watcher = self.take(number);
        watcher.map(|watcher| self.insert(number, Watcher { check, ..watcher })).is_some()
    }

    pub(super) fn is_from(&self, number: u64, node: &NodeName) -> bool {
        self.by_number.get(&number).is_some_and(|watcher| watcher.caller.node == *node)
    }

    /// The newest monitor that this process asked for.
    pub(super) fn newest(&self, caller: &RemoteRef) -> Option<u64> {
        let range = (caller.clone(), 0)..=(caller.clone(), u64::MAX);
        self.by_caller.range(range).next_back().map(|(_, number)| *number)
    }

    /// The monitors on a process.
    pub(super) fn on_process(&self, process: &RefKind) -> Vec<u64> {
        let range = (process.clone(), 0)..=(process.clone(), u64::MAX);
        self.by_process.range(range).map(|(_, number)| *number).collect()
    }

    /// The monitors of a node.
    pub(super) fn of_node(&self, node: &NodeName) -> impl Iterator<Item = (u64, &Watcher)> {
        let groups = self.groups.range((node.clone(), 0)..=(node.clone(), u8::MAX));
        let numbers = groups.flat_map(|(_, numbers)| numbers.iter());
        numbers.filter_map(|number| Some((*number, self.by_number.get(number)?)))
    }

    /// Counts a node's monitors that are in the given check state.
    pub(super) fn count(&self, node: &NodeName, check: &Check) -> usize {
        self.groups.get(&check.group(node)).map_or(0, OrderedSet::len)
    }

    /// The oldest monitor of a node that has not been checked.
    pub(super) fn first_due(&self, node: &NodeName) -> Option<(u64, &Watcher)> {
        let number = *self.groups.get(&Check::Due.group(node))?.first()?;
        Some((number, self.by_number.get(&number)?))
    }

    /// Returns the monitor to evict: the oldest of the largest group. A node that fills the table
    /// therefore loses only its own monitors. A flood of unchecked monitors evicts neither those
    /// with live watchers nor the recent ones of calls in flight.
    pub(super) fn eviction_candidate(&self) -> Option<(NodeName, u64)> {
        let ((node, _), numbers) = self.groups.iter().max_by_key(|(_, numbers)| numbers.len())?;
        Some((node.clone(), *numbers.first()?))
    }
}
