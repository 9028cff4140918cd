//! Assigns shards to hosts by rendezvous hashing with bounded loads.
//!
//! Each pair of a host and a shard has a score. The pairs are taken in descending order, and a shard goes to
//! the first host that has room. So each node finds the same owners from the same hosts, without a coordinator.
//!
//! A host's capacity is its fair share plus one. Each host rounds its share up or down at its own threshold, which
//! is a hash of its identifier. If all hosts rounded alike, one join would lower all capacities at once: the 86th
//! host would cause seven times the necessary moves.

use alloc::collections::BinaryHeap;
use alloc::vec;
use alloc::vec::Vec;
use core::cell::OnceCell;

use super::messages::Presence;
use super::{SHARDS, ShardId, mix};
use crate::processes::overview::Role;
use crate::types::ProcessId;

/// The owners of all shards, for one set of hosts.
#[derive(Debug, Default)]
pub(super) struct Shares {
    /// The routers of the hosts, ascending.
    hosts: Vec<ProcessId>,
    /// The index into `hosts` for each shard. Computed lazily, because hosts often join in bursts.
    owners: OnceCell<Vec<usize>>,
}

impl Shares {
    /// Replaces the hosts with those of `routers` that have the host role. Returns whether they have changed.
    pub(super) fn update(&mut self, routers: impl Iterator<Item = Presence>) -> bool {
        let hosts = routers.filter(|router| router.role == Role::Host).map(|host| host.router);
        let mut hosts = Vec::from_iter(hosts);
        hosts.sort_unstable();
        let has_changed = hosts != self.hosts;
        if has_changed {
            *self = Self { hosts, owners: OnceCell::new() };
        }
        has_changed
    }

    pub(super) const fn has_hosts(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// Returns the router that is proposed for a shard. `None` without hosts.
    pub(super) fn owner(&self, shard: ShardId) -> Option<ProcessId> {
        let index = self.owners.get_or_init(|| self.assign()).get(usize::from(shard))?;
        Some(self.hosts[*index])
    }

    /// Computes the owner of each shard, as an index into `hosts`.
    fn assign(&self) -> Vec<usize> {
        let mut free: Vec<usize> = self.hosts.iter().map(|host| self.capacity(*host)).collect();

        // The score comes first in a pair, so the heap assigns the highest scores first.
        let best_pair = |shard, free: &[usize]| {
            let with_room = self.hosts.iter().enumerate().filter(|(index, _)| free[*index] > 0);
            with_room.map(|(index, host)| (score(*host, shard), index, shard)).max()
        };

        let mut pairs: BinaryHeap<_> =
            (0..=ShardId::MAX).filter_map(|shard| best_pair(shard, &free)).collect();
        let mut owners = vec![0; pairs.len()];
        while let Some((_, index, shard)) = pairs.pop() {
            if free[index] > 0 {
                free[index] -= 1;
                owners[usize::from(shard)] = index;
            } else {
                // The host has filled up since this pair was queued. Try the shard's next choice.
                pairs.extend(best_pair(shard, &free));
            }
        }
        owners
    }

    /// Returns the maximum number of shards for a host. It exceeds the fair share, so every shard finds a host.
    fn capacity(&self, host: ProcessId) -> usize {
        let hosts = self.hosts.len() as u64;
        // A 16-bit fixed-point fraction in [0, 1), which is added to the share before rounding down.
        let fraction = mix(host.node.as_u64()) >> 48;
        let share = (SHARDS as u64 + ((fraction * hosts) >> 16)) / hosts;
        share as usize + 1
    }
}

/// Returns how well a host fits a shard. All nodes of all versions must agree on it.
pub(super) fn score(host: ProcessId, shard: ShardId) -> u64 {
    mix(host.node.as_u64() ^ mix(shard.into()))
}
