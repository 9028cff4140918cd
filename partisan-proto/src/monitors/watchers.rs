//! The monitors on local processes: the targets' side.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use crate::interface::Lane;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{MonitorId, NodeId, Serial};

/// Identifies a monitor on its target's node: the watcher's node, and the monitor's number there.
pub(crate) type Watcher = (NodeId, MonitorId);

/// The monitors on this node's processes, set by local processes and by those of peers.
#[derive(Debug, Default, Hash)]
pub(crate) struct Watchers {
    /// The target, the lane of the notice, and whether the monitor counts toward the limit.
    monitors: OrderedMap<Watcher, (Serial, Lane, bool)>,
    by_target: OrderedSet<(Serial, Watcher)>,
    /// The number of each node's monitors that count toward the limit.
    counts: OrderedMap<NodeId, usize>,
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
            if self.count(node) >= limit {
                return false;
            }
            *self.counts.entry(node).or_default() += 1;
        }

        let is_counted = limit.is_some();
        self.monitors.insert(watcher, (target, lane, is_counted));
        self.by_target.insert((target, watcher));
        true
    }

    /// The monitors of a node that count toward its limit.
    pub(crate) fn count(&self, node: NodeId) -> usize {
        self.counts.get(&node).copied().unwrap_or(0)
    }

    fn uncount(&mut self, node: NodeId) {
        if let Some(count) = self.counts.get_mut(&node) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&node);
            }
        }
    }

    /// Removes a monitor that its watcher has canceled.
    pub(super) fn remove(&mut self, watcher: Watcher) {
        if let Some((target, _, is_counted)) = self.monitors.remove(&watcher) {
            self.by_target.remove(&(target, watcher));
            if is_counted {
                self.uncount(watcher.0);
            }
        }
    }

    /// Removes all monitors on a process that has exited. Returns the watchers to notify.
    pub(super) fn take_target(&mut self, target: Serial) -> Vec<(Watcher, Lane)> {
        let first = MonitorId { owner: Serial(0), number: 0 };
        let range = (target, (NodeId::from_u64(0), first))..;
        let of_target = self.by_target.range(range).take_while(|(serial, _)| *serial == target);
        let watchers: Vec<Watcher> = of_target.map(|(_, watcher)| *watcher).collect();
        let mut removed = Vec::with_capacity(watchers.len());
        for watcher in watchers {
            self.by_target.remove(&(target, watcher));
            if let Some((_, lane, is_counted)) = self.monitors.remove(&watcher) {
                if is_counted {
                    self.uncount(watcher.0);
                }
                removed.push((watcher, lane));
            }
        }
        removed
    }

    /// Removes all monitors of a node.
    pub(super) fn forget(&mut self, node: NodeId) {
        let monitors = self.monitors.range(watchers_of(node));
        let gone: Vec<Watcher> = monitors.map(|(watcher, _)| *watcher).collect();
        gone.into_iter().for_each(|watcher| self.remove(watcher));
    }

    /// Returns the number of monitors on a process.
    pub(crate) fn on(&self, target: Serial) -> usize {
        let first = MonitorId { owner: Serial(0), number: 0 };
        let range = (target, (NodeId::from_u64(0), first))..;
        self.by_target.range(range).take_while(|(serial, _)| *serial == target).count()
    }

    pub(crate) fn len(&self) -> usize {
        self.monitors.len()
    }
}

/// All watchers that a node can have.
pub(crate) fn watchers_of(node: NodeId) -> RangeInclusive<Watcher> {
    let first = MonitorId { owner: Serial(0), number: 0 };
    let last = MonitorId { owner: Serial(u64::MAX), number: u64::MAX };
    (node, first)..=(node, last)
}
