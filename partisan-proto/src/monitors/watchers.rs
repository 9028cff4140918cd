//! The monitors on local processes: the targets' side.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::Counts;
use crate::interface::Lane;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{MonitorId, NodeId, Serial};

/// Identifies a monitor on its target's node: the watcher's node, and the monitor's number there.
pub(crate) type Watcher = (NodeId, MonitorId);

/// The monitors on this node's processes, set by local processes and by those of peers.
#[derive(Debug, Default, Hash)]
pub(super) struct Watchers {
    /// The target, the lane of the notice, and whether the monitor counts toward the limit.
    monitors: OrderedMap<Watcher, (Serial, Lane, bool)>,
    by_target: OrderedSet<(Serial, Watcher)>,
    /// The number of each node's monitors that count toward the limit.
    pub(super) counts: Counts,
}

impl Watchers {
    /// Adds a monitor. Returns `false` if the watcher's node already has `limit` monitors. An
    /// existing monitor is left unchanged, and counts as added. With `limit` of `None`, the monitor
    /// does not count toward the limit.
    pub(super) fn add(
        &mut self,
        watcher: Watcher,
        target: Serial,
        lane: Lane,
        limit: Option<usize>,
    ) -> bool {
        if self.monitors.contains_key(&watcher) {
            return true;
        }

        if let Some(limit) = limit {
            let (node, _) = watcher;
            if self.counts.of(node) >= limit {
                return false;
            }
            self.counts.increment(node);
        }

        let is_counted = limit.is_some();
        self.monitors.insert(watcher, (target, lane, is_counted));
        self.by_target.insert((target, watcher));
        true
    }

    /// Removes a monitor, and returns its lane.
    pub(super) fn remove(&mut self, watcher @ (node, _): Watcher) -> Option<Lane> {
        let (target, lane, is_counted) = self.monitors.remove(&watcher)?;
        self.by_target.remove(&(target, watcher));
        if is_counted {
            self.counts.decrement(node);
        }
        Some(lane)
    }

    /// Removes all monitors on a process that has exited. Returns the watchers to notify.
    pub(super) fn take_target(&mut self, target: Serial) -> Vec<(Watcher, Lane)> {
        let watchers: Vec<Watcher> = self.on(target).collect();
        watchers.into_iter().filter_map(|watcher| Some((watcher, self.remove(watcher)?))).collect()
    }

    /// Removes all monitors of a node.
    pub(super) fn forget(&mut self, node: NodeId) {
        let monitors = self.monitors.range(watchers_of(node));
        let gone: Vec<Watcher> = monitors.map(|(watcher, _)| *watcher).collect();
        gone.into_iter().for_each(|watcher| _ = self.remove(watcher));
    }

    /// The monitors on a process.
    pub(super) fn on(&self, target: Serial) -> impl Iterator<Item = Watcher> {
        let first = (NodeId::from_u64(0), MonitorId { owner: Serial(0), number: 0 });
        let from_target = self.by_target.range((target, first)..);
        from_target.map_while(move |(serial, watcher)| (*serial == target).then_some(*watcher))
    }

    pub(super) fn len(&self) -> usize {
        self.monitors.len()
    }
}

/// All watchers that a node can have.
pub(crate) fn watchers_of(node: NodeId) -> RangeInclusive<Watcher> {
    let first = MonitorId { owner: Serial(0), number: 0 };
    let last = MonitorId { owner: Serial(u64::MAX), number: u64::MAX };
    (node, first)..=(node, last)
}
