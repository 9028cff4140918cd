//! Which origins a new link is told about. A node that has just joined learns where to start, and one that
//! was cut off learns what it has missed.
//!
//! *Former* origins, of which the cache has no message, accumulate for as long as a cluster runs. Most
//! neighbors already know them. So a node sends only digests, and the neighbor recalls what differs.
//!
//! Even a new node needs them once: an origin may send again, and a node that returns from a long partition
//! may find only new neighbors. But servers do not rely on their clients for that, so a client leaves out the
//! origins that stopped before it joined.

use alloc::vec::Vec;
use core::hash::Hasher;

use super::Log;
use crate::config::ManagerConfig;
use crate::messaging::broadcast::env::Env;
use crate::types::{Duration, Instance, Instant};
use crate::wire::{SUMMARY_BUCKETS, StableHasher, StatusKind};

/// A new link is told about this many origins, the most recently active ones.
const MAX_ORIGINS: usize = 2_048;
/// Allows for the time that a request is in flight.
const AGE_MARGIN: Duration = Duration::from_secs(30);

impl Log {
    /// The origins whose progress a new link gets at once, and a summary of the others, if that is worth a
    /// round trip.
    pub(crate) fn introduce(&self) -> (Vec<Instance>, Option<StatusKind>) {
        let all = self.origins();
        let (former, cached): (Vec<_>, _) = all.iter().partition(|origin| self.is_former(**origin));
        if former.len() > SUMMARY_BUCKETS {
            return (cached, Some(StatusKind::Summary(self.digests(&former))));
        }
        (all, None)
    }

    /// The reply to a neighbor's summary, if it differs from this node's.
    pub(crate) fn on_summary(
        &self,
        cx: &Env<'_>,
        theirs: &[u32; SUMMARY_BUCKETS],
    ) -> Option<StatusKind> {
        let mut former = self.origins();
        former.retain(|origin| self.is_former(*origin));
        let ours = self.digests(&former);
        let differing = (0..SUMMARY_BUCKETS).filter(|index| ours[*index] != theirs[*index]);
        let buckets = differing.map(|index| 1 << index).sum();

        let is_client = matches!(&cx.config.manager, ManagerConfig::ClientServer(roles) if !cx.me.spec.tags().contains(&roles.server_tag));
        let age = cx.now.since(self.seen.joined_at()) + AGE_MARGIN;
        let max_age = u64::try_from(age.as_millis()).ok().filter(|_| is_client);
        (buckets != 0).then_some(StatusKind::Recall { buckets, max_age })
    }

    /// The origins that a neighbor has recalled. They include cached ones, which may have been former ones
    /// at the time of the summary.
    pub(crate) fn recall(&self, now: Instant, buckets: u16, max_age: Option<u64>) -> Vec<Instance> {
        let max_age = max_age.map_or(Duration::MAX, Duration::from_millis);
        let mut origins = self.origins();
        origins.retain(|origin| {
            buckets & (1 << bucket(*origin)) != 0
                && self.seen.stopped_at(*origin).is_none_or(|at| now.since(at) <= max_age)
        });
        origins
    }

    fn origins(&self) -> Vec<Instance> {
        let mut origins = self.seen.application_origins();
        origins.truncate(MAX_ORIGINS);
        origins
    }

    fn is_former(&self, origin: Instance) -> bool {
        self.cache.last_of(origin) == 0
    }

    fn digests(&self, origins: &[Instance]) -> [u32; SUMMARY_BUCKETS] {
        let mut digests = [0; SUMMARY_BUCKETS];
        for origin in origins {
            digests[bucket(*origin)] ^= hash(*origin, self.received(*origin));
        }
        digests
    }
}

fn bucket(origin: Instance) -> usize {
    hash(origin, 0) as usize % SUMMARY_BUCKETS
}

fn hash(origin: Instance, received: u64) -> u32 {
    let mut hasher = StableHasher::default();
    hasher.write_u64(origin.node.as_u64());
    hasher.write_u64(origin.incarnation.0);
    hasher.write_u64(received);
    (hasher.finish() >> 32) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messaging::broadcast::tests::net::message;

    /// Nodes of different releases compare these.
    #[test]
    fn a_digest_has_its_golden_value() {
        let origin = message(7, 1).id.origin;
        assert_eq!((bucket(origin), hash(origin, 5)), (6, 89617928));
    }
}
