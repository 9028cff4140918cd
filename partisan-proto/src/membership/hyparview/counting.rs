//! Statistics about changes of the active view.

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

impl ViewStats {
    /// Counts a lost neighbor. `view_size` still includes it.
    pub(super) fn count_loss(&mut self, now: Instant, view_size: usize) {
        self.counters.lost += 1;
        self.deficit_since.get_or_insert((now, view_size));
    }

    /// Counts a new neighbor. `view_size` already includes it.
    pub(super) fn count_gain(&mut self, now: Instant, view_size: usize) {
        self.counters.gained += 1;
        if let Some((since, _)) = self.deficit_since.take_if(|(_, before)| view_size >= *before) {
            self.counters.refills += 1;
            self.counters.refill_time += now.since(since);
        }
    }

    /// Counts a walk that ended at this node.
    pub(super) fn count_walk(&mut self, hops: u8) {
        self.counters.walks += 1;
        self.counters.walk_hops += u64::from(hops);
    }
}
