//! The call counters that servers update from their own threads.

use core::sync::atomic::AtomicUsize;
use core::sync::atomic::Ordering::Relaxed;

use super::{CallCounters, ServerKind};
use crate::interface::call_counters::KINDS;

/// The counts of expired and refused requests, by kind of server. They are `usize` because some
/// targets have no atomic `u64`.
#[derive(Debug, Default)]
pub(crate) struct AtomicCounters {
    expired: [AtomicUsize; KINDS],
    refused: [AtomicUsize; KINDS],
}

impl AtomicCounters {
    pub(super) fn on_expired(&self, kind: ServerKind) {
        self.expired[kind as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn on_refused(&self, kind: ServerKind) {
        self.refused[kind as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn merged_with(&self, counters: CallCounters) -> CallCounters {
        let read = |all: &[AtomicUsize; KINDS]| all.each_ref().map(|one| one.load(Relaxed) as u64);
        CallCounters { expired: read(&self.expired), refused: read(&self.refused), ..counters }
    }
}
