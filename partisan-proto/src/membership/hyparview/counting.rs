//! Statistics about changes of the active view.

use super::HyParView;
use crate::membership::ViewCounters;
use crate::types::Instant;

/// The counters, and the state needed to measure the refill time.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct ViewStats {
    pub(super) counters: ViewCounters,
    /// While lost neighbors have not been replaced: the time of the first loss, and the size of the
    /// active view before it.
    deficit_since: Option<(Instant, usize)>,
}

impl HyParView {
    /// Counts a lost neighbor. Call this before removing it from the active view.
    pub(super) fn count_loss(&mut self, now: Instant) {
        self.stats.counters.lost += 1;
        let before = self.peers.active().count();
        self.stats.deficit_since.get_or_insert((now, before));
    }

    /// Counts a new neighbor.
    pub(super) fn count_gain(&mut self, now: Instant) {
        let ViewStats { counters, deficit_since } = &mut self.stats;
        counters.gained += 1;
        if let Some((since, before)) = *deficit_since
            && self.peers.active().count() >= before
        {
            counters.refills += 1;
            counters.refill_time += now.since(since);
            *deficit_since = None;
        }
    }

    /// Counts a walk that ended at this node with a remaining TTL of `left`.
    pub(super) fn count_walk(&mut self, left: u8) {
        let made = (2 * self.config.active_walk).saturating_sub(left) + 1;
        self.stats.counters.walks += 1;
        self.stats.counters.walk_hops += u64::from(made);
    }
}
