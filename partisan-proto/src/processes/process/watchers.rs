//! The monitors on local processes: the targets' side.
//!
//! When a target exits, each remote watcher gets a `Down` notice on the lane that it chose, in
//! order with the messages there. A lane can close while the session stays open, so this node keeps
//! the notice until the watcher acknowledges it, and retransmits it on the membership channel if
//! the lane closes first. While a lane is congested, its notices are queued.

use alloc::vec::Vec;

use crate::interface::Lane;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ConnectionId, ExitReason, MonitorId, NodeId, Serial};

/// Identifies a monitor on its target's node: the watcher's node, and the monitor's number there.
pub(super) type Watcher = (NodeId, MonitorId);

/// The monitors on this node's processes, set by local processes and by those of peers.
#[derive(Debug, Default, Hash)]
pub(super) struct Watchers {
    /// The target, the lane of the notice, and whether the monitor counts toward the limit.
    monitors: OrderedMap<Watcher, (Serial, Lane, bool)>,
    by_target: OrderedSet<(Serial, Watcher)>,
    /// The notices that the watcher has not acknowledged, whether sent or still queued.
    unacked: OrderedMap<Watcher, DownNotice>,
    /// The number of monitors and unconfirmed notices of each node.
    counts: OrderedMap<NodeId, usize>,
}

/// A notice that a monitored process has exited.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct DownNotice {
    pub(super) reason: ExitReason,
    pub(super) lane: Lane,
    /// The connection that it was sent on; `None` while the lane is congested.
    pub(super) sent: Option<ConnectionId>,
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
        if self.monitors.contains_key(&watcher) || self.unacked.contains_key(&watcher) {
            return true;
        }

        if let Some(limit) = limit {
            let (node, _) = watcher;
            let count = self.counts.entry(node).or_default();
            if *count >= limit {
                return false;
            }
            *count += 1;
        }

        let is_counted = limit.is_some();
        self.monitors.insert(watcher, (target, lane, is_counted));
        self.by_target.insert((target, watcher));
        true
    }

    /// Whether a peer monitors a local process, or has yet to acknowledge a `Down` notice.
    pub(super) fn has_node(&self, node: NodeId) -> bool {
        self.counts.contains_key(&node)
    }

    /// The monitors and unacknowledged notices of a node that count toward its limit.
    pub(super) fn count(&self, node: NodeId) -> usize {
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

    /// Removes a monitor that its watcher has canceled, or a notice that it has acknowledged.
    pub(super) fn remove(&mut self, watcher: Watcher) {
        if let Some((target, _, is_counted)) = self.monitors.remove(&watcher) {
            self.by_target.remove(&(target, watcher));
            if is_counted {
                self.uncount(watcher.0);
            }
        }
        if self.unacked.remove(&watcher).is_some() {
            self.uncount(watcher.0);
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

    /// Stores a notice until the watcher acknowledges it.
    pub(super) fn keep(&mut self, watcher: Watcher, notice: DownNotice) {
        if self.unacked.insert(watcher, notice).is_none() {
            *self.counts.entry(watcher.0).or_default() += 1;
        }
    }

    /// Removes the notices that were sent on a connection that closed.
    pub(super) fn take_sent(
        &mut self,
        node: NodeId,
        by: ConnectionId,
    ) -> Vec<(Watcher, DownNotice)> {
        self.take_notices(node, |notice| notice.sent == Some(by))
    }

    /// Removes the notices to a node that were not sent because their lane was congested.
    pub(super) fn take_waiting(&mut self, node: NodeId) -> Vec<(Watcher, DownNotice)> {
        self.take_notices(node, |notice| notice.sent.is_none())
    }

    fn take_notices(
        &mut self,
        node: NodeId,
        which: impl Fn(&DownNotice) -> bool,
    ) -> Vec<(Watcher, DownNotice)> {
        let of_node = self.unacked.range(of(node));
        let found = of_node.filter(|(_, notice)| which(notice)).map(|(watcher, _)| *watcher);
        let found: Vec<Watcher> = found.collect();
        let mut removed = Vec::with_capacity(found.len());
        for watcher in found {
            if let Some(notice) = self.unacked.remove(&watcher) {
                self.uncount(node);
                removed.push((watcher, notice));
            }
        }
        removed
    }

    /// Removes all monitors and notices of a node.
    pub(super) fn forget(&mut self, node: NodeId) {
        let monitors = self.monitors.range(of(node)).map(|(watcher, _)| *watcher);
        let notices = self.unacked.range(of(node)).map(|(watcher, _)| *watcher);
        let gone: Vec<Watcher> = monitors.chain(notices).collect();
        gone.into_iter().for_each(|watcher| self.remove(watcher));
    }

    /// Returns the number of monitors on a process.
    pub(super) fn on(&self, target: Serial) -> usize {
        let first = MonitorId { owner: Serial(0), number: 0 };
        let range = (target, (NodeId::from_u64(0), first))..;
        self.by_target.range(range).take_while(|(serial, _)| *serial == target).count()
    }

    pub(super) fn len(&self) -> usize {
        self.monitors.len() + self.unacked.len()
    }
}

fn of(node: NodeId) -> core::ops::RangeInclusive<Watcher> {
    let first = MonitorId { owner: Serial(0), number: 0 };
    let last = MonitorId { owner: Serial(u64::MAX), number: u64::MAX };
    (node, first)..=(node, last)
}
