//! Tracks how long each member has been down, and which members are *unconfirmed*: known only from
//! a snapshot, or down for so long that they may have left without this node noticing.

use alloc::vec::Vec;

use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant, NodeId};

/// A member that was up only briefly is forgotten after this multiple of its uptime, so that
/// short-lived nodes with unique names do not accumulate.
const UPTIME_FACTOR: u32 = 24;
/// The minimum downtime before such a member is forgotten, unless `forget_after` is shorter.
const MIN_DOWNTIME: Duration = Duration::from_secs(3600);

/// The downtime of every member except this node.
#[derive(Clone, Debug, Default)]
pub(super) struct Downtime {
    members: OrderedMap<NodeId, Status>,
    /// The members that are down, ordered by when they went down.
    down: OrderedSet<(Instant, NodeId)>,
}

#[derive(Clone, Copy, Debug)]
struct Status {
    /// When the node became a member, or `None` if it was restored from a snapshot.
    joined: Option<Instant>,
    /// When the member went down; `None` while it is connected.
    down: Option<Instant>,
    /// Whether the member may have left so long ago that other nodes have dropped its tombstone.
    unconfirmed: bool,
}

impl Downtime {
    /// Adds a member from a snapshot. It is unconfirmed, because the snapshot may be stale.
    pub(super) fn add_restored(&mut self, node: NodeId, now: Instant) {
        let status = Status { joined: None, down: Some(now), unconfirmed: true };
        self.members.insert(node, status);
        self.down.insert((now, node));
    }

    /// Records a fresh update about a member, which confirms it and resets its downtime.
    pub(super) fn mark_seen(&mut self, node: NodeId, now: Instant) {
        let fresh = Status { joined: Some(now), down: Some(now), unconfirmed: false };
        let status = self.members.entry(node).or_insert(fresh);
        status.unconfirmed = false;
        if let Some(since) = &mut status.down {
            self.down.remove(&(*since, node));
            *since = now;
            self.down.insert((now, node));
        }
    }

    /// Marks a member as connected.
    pub(super) fn mark_up(&mut self, node: NodeId) {
        if let Some(status) = self.members.get_mut(&node) {
            status.unconfirmed = false;
            if let Some(since) = status.down.take() {
                self.down.remove(&(since, node));
            }
        }
    }

    /// Marks a member as down, because its session has closed.
    pub(super) fn mark_down(&mut self, node: NodeId, now: Instant) {
        if let Some(status) = self.members.get_mut(&node)
            && status.down.is_none()
        {
            status.down = Some(now);
            self.down.insert((now, node));
        }
    }

    /// Confirms a member, because a peer knows it too.
    pub(super) fn confirm(&mut self, node: NodeId) {
        if let Some(status) = self.members.get_mut(&node) {
            status.unconfirmed = false;
        }
    }

    /// Marks the members that have been down for at least `memory` as unconfirmed. They may have
    /// left, and other nodes keep tombstones only for that long.
    pub(super) fn unconfirm_after(&mut self, memory: Duration, now: Instant) {
        for (_, node) in self.down.iter().take_while(|(since, _)| now.since(*since) >= memory) {
            if let Some(status) = self.members.get_mut(node) {
                status.unconfirmed = true;
            }
        }
    }

    pub(super) fn unconfirm_all(&mut self) {
        self.members.values_mut().for_each(|status| status.unconfirmed = true);
    }

    /// Stops tracking a node that is no longer a member.
    pub(super) fn remove(&mut self, node: NodeId) {
        if let Some(since) = self.members.remove(&node).and_then(|status| status.down) {
            self.down.remove(&(since, node));
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Whether a member is unconfirmed, and so must not be gossiped to other nodes.
    pub(super) fn is_unconfirmed(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|status| status.unconfirmed)
    }

    /// Whether a member is known only from a snapshot.
    pub(super) fn is_restored(&self, node: NodeId) -> bool {
        let is_restored = |status: &Status| status.unconfirmed && status.joined.is_none();
        self.members.get(&node).is_some_and(is_restored)
    }

    /// The unconfirmed members that are down.
    pub(super) fn unconfirmed(&self) -> Vec<NodeId> {
        let down = self.down.iter().map(|(_, node)| *node);
        down.filter(|node| self.is_unconfirmed(*node)).collect()
    }

    /// Whether a member has been down for at least `span`.
    pub(super) fn is_down_for(&self, node: NodeId, span: Duration, now: Instant) -> bool {
        let down = self.members.get(&node).and_then(|status| status.down);
        down.is_some_and(|since| now.since(since) >= span)
    }

    /// The member that has been down for the longest time, if that is at least `span`.
    pub(super) fn longest_down(&self, span: Duration, now: Instant) -> Option<NodeId> {
        let (since, node) = self.down.first()?;
        (now.since(*since) >= span).then_some(*node)
    }

    /// The members that have been down long enough to be forgotten.
    pub(super) fn overdue(&self, forget_after: Duration, now: Instant) -> Vec<NodeId> {
        let overdue = |(since, node): &&(Instant, NodeId)| {
            let joined = self.members.get(node).and_then(|status| status.joined);
            let uptime = joined.map(|joined| since.since(joined));
            // A short-lived member is forgotten sooner than `forget_after`.
            let scaled_uptime =
                uptime.map(|span| span.saturating_mul(UPTIME_FACTOR).max(MIN_DOWNTIME));
            let timeout = scaled_uptime.map_or(forget_after, |scaled| scaled.min(forget_after));
            now.since(*since) >= timeout
        };
        self.down.iter().filter(overdue).map(|(_, node)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn node(number: u64) -> NodeId {
        NodeId::from_u64(number)
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_secs(seconds)
    }

    #[test]
    fn downtime_starts_when_the_session_closes() {
        let mut downtime = Downtime::default();
        downtime.mark_seen(node(1), at(0));
        downtime.mark_up(node(1));
        assert_eq!(downtime.overdue(DAY, at(1_000_000)), []);

        downtime.mark_down(node(1), at(1_000_000));
        downtime.mark_down(node(1), at(1_050_000));
        assert_eq!(downtime.overdue(DAY, at(1_086_399)), []);
        assert_eq!(downtime.overdue(DAY, at(1_086_400)), [node(1)]);

        downtime.remove(node(1));
        assert_eq!(downtime.overdue(DAY, at(2_000_000)), []);
    }

    #[test]
    fn a_short_lived_member_is_forgotten_sooner() {
        let mut downtime = Downtime::default();
        for (number, uptime) in [(1, 30), (2, 600), (3, 7_200)] {
            downtime.mark_seen(node(number), at(0));
            downtime.mark_up(node(number));
            downtime.mark_down(node(number), at(uptime));
        }

        // The limit is 24 times the uptime, but at least an hour and at most `DAY`.
        assert_eq!(downtime.overdue(DAY, at(30 + 3_599)), []);
        assert_eq!(downtime.overdue(DAY, at(30 + 3_600)), [node(1)]);
        assert_eq!(downtime.overdue(DAY, at(600 + 14_400)), [node(1), node(2)]);
        assert_eq!(downtime.overdue(DAY, at(7_200 + 86_400)).len(), 3);
        let minute = Duration::from_secs(60);
        assert_eq!(downtime.overdue(minute, at(90)), [node(1)], "never later than configured");
    }

    #[test]
    fn a_stored_member_is_unconfirmed_until_a_peer_knows_it() {
        let mut downtime = Downtime::default();
        (1..=4).for_each(|number| downtime.add_restored(node(number), at(0)));

        downtime.confirm(node(1));
        downtime.mark_up(node(2));
        downtime.mark_seen(node(3), at(5));
        assert_eq!(downtime.unconfirmed(), [node(4)]);
        assert!(downtime.is_restored(node(4)));

        downtime.unconfirm_after(DAY, at(86_400));
        assert_eq!(downtime.unconfirmed(), [node(1), node(4)]);
    }

    #[test]
    fn the_member_down_the_longest_is_evicted_first() {
        let mut downtime = Downtime::default();
        (1..=3).for_each(|number| downtime.mark_seen(node(number), at(number)));
        downtime.mark_up(node(1));

        let minute = Duration::from_secs(60);
        // Node 2 was last seen at 2 s.
        assert_eq!(downtime.longest_down(minute, at(61)), None);
        assert_eq!(downtime.longest_down(minute, at(62)), Some(node(2)));
    }
}
