//! Bounds the calls in a router, so that those for a dead host do not crowd out the others.
//!
//! Any call may use the *common* pool, and wait out a failover there. When that is full, a *reserve* of the same
//! size takes the calls whose shards are not stalled. Such a call is refused after all if its shard stalls.

use crate::services::keyed::{MAX_WAITING, MAX_WAITING_BYTES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pool {
    Common,
    Reserve,
}

/// The load of each pool.
#[derive(Debug, Default)]
pub(super) struct Capacity([Load; 2]);

#[derive(Debug, Default)]
struct Load {
    calls: usize,
    bytes: usize,
}

impl Capacity {
    pub(super) const fn is_unused(&self) -> bool {
        let [common, reserve] = &self.0;
        common.calls + reserve.calls == 0
    }

    /// Whether the reserve is in use, or may soon be.
    pub(super) const fn is_scarce(&self) -> bool {
        let [common, reserve] = &self.0;
        reserve.calls > 0 || common.calls > MAX_WAITING / 2 || common.bytes > MAX_WAITING_BYTES / 2
    }

    /// Counts a call of this size, unless no pool takes it.
    pub(super) fn admit(
        &mut self,
        bytes: usize,
        is_stalled: impl FnOnce() -> bool,
    ) -> Option<Pool> {
        let fits =
            |load: &Load| load.calls < MAX_WAITING && load.bytes + bytes <= MAX_WAITING_BYTES;
        let pool = match &self.0 {
            [common, _] if common.calls == 0 || fits(common) => Pool::Common,
            [_, reserve] if fits(reserve) && !is_stalled() => Pool::Reserve,
            _ => return None,
        };
        self.0[pool as usize].calls += 1;
        self.0[pool as usize].bytes += bytes;
        Some(pool)
    }

    pub(super) const fn release(&mut self, pool: Pool, bytes: usize) {
        self.0[pool as usize].calls -= 1;
        self.0[pool as usize].bytes -= bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_as_large_as_the_common_pool_and_takes_no_stalled_call() {
        for (bytes, calls) in [(1, MAX_WAITING), (1 << 20, 16)] {
            let mut capacity = Capacity::default();
            for (is_stalled, pool) in [(true, Pool::Common), (false, Pool::Reserve)] {
                let admitted = core::iter::from_fn(|| capacity.admit(bytes, || is_stalled));
                assert!(admitted.eq(core::iter::repeat_n(pool, calls)));
            }
            capacity.release(Pool::Common, bytes);
            assert_eq!(capacity.admit(bytes, || true), Some(Pool::Common));
        }
    }
}
