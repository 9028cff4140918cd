//! Which host is proposed for a shard: a rendezvous hash with bounded loads.
//!
//! Each pair of a host and a shard has a score. The pairs are taken in descending order, and a shard goes to
//! the first host that has room. So each node finds the same owners from the same hosts, without a coordinator.
//!
//! A host has room for its share and one more. The share is rounded up or down by a fraction that follows
//! from the identifier of the host. If all hosts rounded alike, they would all lose a place at the same join:
//! the 86th host would move seven times its share.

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
    /// False beside a host of 0.1.2, which takes exactly the shards for which it has the best score.
    is_bounded: bool,
    /// For each shard its place in `hosts`. Found at the first use, since hosts often come in a burst.
    owners: OnceCell<Vec<usize>>,
}

impl Shares {
    /// Takes the hosts among these routers. Returns whether they have changed.
    pub(super) fn update(&mut self, routers: impl Iterator<Item = Presence>) -> bool {
        let mut hosts = Vec::new();
        let mut is_bounded = true;
        for host in routers.filter(|router| router.role == Role::Host) {
            hosts.push(host.router);
            is_bounded &= host.is_since_0_1_3();
        }
        hosts.sort_unstable();
        let has_changed = (&hosts, is_bounded) != (&self.hosts, self.is_bounded);
        if has_changed {
            *self = Self { hosts, is_bounded, owners: OnceCell::new() };
        }
        has_changed
    }

    pub(super) const fn has_hosts(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// Returns the router that is proposed for a shard. `None` without hosts.
    pub(super) fn owner(&self, shard: ShardId) -> Option<ProcessId> {
        let place = self.owners.get_or_init(|| self.assign()).get(usize::from(shard))?;
        Some(self.hosts[*place])
    }

    fn assign(&self) -> Vec<usize> {
        let mut rooms: Vec<usize> = self.hosts.iter().map(|host| self.room(*host)).collect();
        let best = |shard, rooms: &[usize]| {
            let open = self.hosts.iter().enumerate().filter(|(place, _)| rooms[*place] > 0);
            open.map(|(place, host)| (score(*host, shard), place, shard)).max()
        };
        let mut pairs: BinaryHeap<_> =
            (0..=ShardId::MAX).filter_map(|it| best(it, &rooms)).collect();
        let mut owners = vec![0; pairs.len()];
        while let Some((_, place, shard)) = pairs.pop() {
            if rooms[place] > 0 {
                rooms[place] -= 1;
                owners[usize::from(shard)] = place;
            } else {
                pairs.extend(best(shard, &rooms));
            }
        }
        owners
    }

    /// Returns the most shards of a host. That is more than its share, so each shard finds room.
    fn room(&self, host: ProcessId) -> usize {
        if !self.is_bounded {
            return SHARDS;
        }
        let hosts = self.hosts.len() as u64;
        let fraction = mix(host.node.as_u64()) >> 48;
        ((SHARDS as u64 + ((fraction * hosts) >> 16)) / hosts) as usize + 1
    }
}

/// Returns how well a host fits a shard. All nodes of all versions must agree on it.
pub(super) fn score(host: ProcessId, shard: ShardId) -> u64 {
    mix(host.node.as_u64() ^ mix(shard.into()))
}
