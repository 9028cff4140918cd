//! The active network faults: partitions, stalls, bandwidth limits, black holes and refusals.

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::{Duration, Instant};

use super::addresses::Bandwidth;

/// The active network faults. There are usually none, and then each check only tests `any`.
#[derive(Clone, Debug, Default)]
pub(super) struct ActiveFaults {
    any: bool,
    /// The `(from, to)` pairs of nodes between which all packets are dropped.
    blocked: OrderedSet<(u32, u32)>,
    /// A partition: the group of each node (`u8::MAX` for a node in no group), and whether it is
    /// symmetric. Otherwise only packets from group 0 to the others are lost.
    groups: Option<(Vec<u8>, bool)>,
    /// Ordered pairs of nodes whose open connections stall in this direction.
    clogged: OrderedSet<(u32, u32)>,
    /// Ordered pairs of nodes with a limit in bytes per second.
    slow: OrderedMap<(u32, u32), u64>,
    /// Ordered pairs of nodes with a bandwidth limit whose delay, unlike that of `slow`, is not
    /// capped. For each pair: the slots of the transmitting connections, and when each finishes.
    narrow: OrderedMap<(u32, u32), (Bandwidth, OrderedMap<u32, Instant>)>,
    /// Nodes that silently drop dials.
    black_holes: OrderedSet<u32>,
    /// Nodes that refuse every dial.
    refusing: OrderedSet<u32>,
    paused: OrderedSet<u32>,
}

impl ActiveFaults {
    /// Recomputes `any`. Every change of a fault must call this.
    fn update_any(&mut self) {
        self.any = !(self.blocked.is_empty()
            && self.groups.is_none()
            && self.clogged.is_empty()
            && self.slow.is_empty()
            && self.narrow.is_empty()
            && self.black_holes.is_empty()
            && self.refusing.is_empty()
            && self.paused.is_empty());
    }

    /// Whether packets from one node to the other are lost.
    pub(super) fn blocks(&self, from: u32, to: u32) -> bool {
        self.any && (self.blocked.contains(&(from, to)) || self.separates(from, to))
    }

    fn separates(&self, from: u32, to: u32) -> bool {
        let Some((groups, symmetric)) = &self.groups else {
            return false;
        };
        let group = |node: u32| groups.get(node as usize).copied().unwrap_or(u8::MAX);
        let from = group(from);
        let to = group(to);
        // `u8::MAX` marks a node in no group, which reaches all others. An asymmetric partition
        // blocks only the packets from group 0.
        from != to && from != u8::MAX && to != u8::MAX && (*symmetric || from == 0)
    }

    /// Whether frames from `from` to `to` are stalled. Stalled frames are not lost.
    pub(super) fn stalls(&self, from: u32, to: u32) -> bool {
        self.any && (self.paused.contains(&to) || self.clogged.contains(&(from, to)))
    }

    /// Whether nothing from one node reaches the other now.
    pub(super) fn is_obstructed(&self, from: u32, to: u32) -> bool {
        self.blocks(from, to) || self.stalls(from, to)
    }

    pub(super) fn speed(&self, from: u32, to: u32) -> Option<u64> {
        if self.any { self.slow.get(&(from, to)).copied() } else { None }
    }

    pub(super) fn is_narrow(&self, from: u32, to: u32) -> bool {
        self.any && self.narrow.contains_key(&(from, to))
    }

    /// Returns when `size` bytes have been transmitted over a bandwidth-limited link, on the
    /// connection in `slot`, which is busy until `busy_until`. Returns `None` without a limit.
    pub(super) fn transmit_limited(
        &mut self,
        (from, to): (u32, u32),
        slot: u32,
        size: u32,
        (now, busy_until): (Instant, Instant),
    ) -> Option<Instant> {
        let (bandwidth, sending) = self.narrow.get_mut(&(from, to))?;
        // Count the other connections that are still transmitting, which may share the bandwidth.
        sending.retain(|_, until| *until > now);
        let others = sending.keys().filter(|other| **other != slot).count() as u64;
        let span: Duration = bandwidth.span(size, others + 1);
        let end = busy_until.max(now) + span;
        sending.insert(slot, end);
        Some(end)
    }

    pub(super) fn is_black_hole(&self, node: u32) -> bool {
        self.any && self.black_holes.contains(&node)
    }

    pub(super) fn refuses(&self, node: u32) -> bool {
        self.any && self.refusing.contains(&node)
    }

    pub(super) fn set_partition(&mut self, groups: &[Vec<usize>], symmetric: bool) {
        // `u8::MAX` marks a node that is in no group.
        let mut group_of = Vec::new();
        for (number, group) in groups.iter().enumerate() {
            for node in group {
                group_of.resize(group_of.len().max(node + 1), u8::MAX);
                group_of[*node] = number as u8;
            }
        }

        self.groups = Some((group_of, symmetric));
        self.update_any();
    }

    pub(super) fn block(&mut self, from: u32, to: u32) {
        self.blocked.insert((from, to));
        self.update_any();
    }

    pub(super) fn clog(&mut self, from: u32, to: u32, on: bool) {
        if on {
            self.clogged.insert((from, to));
        } else {
            self.clogged.remove(&(from, to));
        }
        self.update_any();
    }

    pub(super) fn slow(&mut self, from: u32, to: u32, bytes_per_second: Option<u64>) {
        match bytes_per_second {
            Some(speed) => self.slow.insert((from, to), speed.max(1)),
            None => self.slow.remove(&(from, to)),
        };
        self.update_any();
    }

    pub(super) fn narrow(&mut self, from: u32, to: u32, bandwidth: Option<Bandwidth>) {
        match bandwidth {
            Some(bandwidth) => _ = self.narrow.insert((from, to), (bandwidth, OrderedMap::new())),
            None => _ = self.narrow.remove(&(from, to)),
        }
        self.update_any();
    }

    pub(super) fn black_hole(&mut self, node: u32, on: bool) {
        toggle(&mut self.black_holes, node, on);
        self.update_any();
    }

    pub(super) fn refuse(&mut self, node: u32, on: bool) {
        toggle(&mut self.refusing, node, on);
        self.update_any();
    }

    pub(super) fn pause(&mut self, node: u32, on: bool) {
        toggle(&mut self.paused, node, on);
        self.update_any();
    }

    /// Heals partitions and blocked pairs.
    pub(super) fn heal(&mut self) {
        self.blocked.clear();
        self.groups = None;
        self.update_any();
    }

    /// Heals every fault except pauses.
    pub(super) fn clear(&mut self) {
        let paused = std::mem::take(&mut self.paused);
        *self = Self { paused, ..Self::default() };
        self.update_any();
    }
}

fn toggle(set: &mut OrderedSet<u32>, node: u32, on: bool) {
    if on {
        set.insert(node);
    } else {
        set.remove(&node);
    }
}
