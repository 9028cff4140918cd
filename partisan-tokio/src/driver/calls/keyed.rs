//! Thread-safe statistics of calls to keyed servers.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use partisan_proto::Instant;
use partisan_proto::internals::services::Locations;
use partisan_proto::processes::keyed::KeyedError;
use partisan_proto::processes::overview::{CallStats, Keyed};

use crate::types::sync::Mutex;

/// The success counter is striped by server key this many ways, to reduce contention.
const STRIPES: usize = 32;

/// The statistics of one kind of keyed server. A successful call takes no lock and does not read
/// the clock.
#[derive(Debug)]
pub(crate) struct KeyedStats {
    stats: Mutex<CallStats<KeyedError>>,
    /// Successes that have not been merged into `stats` yet.
    successes: [Stripe; STRIPES],
    created: tokio::time::Instant,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe(AtomicU64);

/// A call in flight. It counts as canceled if it is dropped.
pub(crate) struct CountedCall<'a>(&'a KeyedStats);

impl KeyedStats {
    pub(crate) const fn begin(&self) -> CountedCall<'_> {
        CountedCall(self)
    }

    pub(crate) fn on_handled(&self, key: &str, duration: Duration) {
        self.stats.lock().on_handled(self.now(), key, duration);
    }

    pub(crate) fn add_to(&self, keyed: &mut Keyed) {
        let mut stats = self.stats.lock();
        stats.on_successes(self.successes.iter().map(|stripe| stripe.0.swap(0, Relaxed)).sum());
        stats.add_to(self.now(), keyed);
    }

    fn now(&self) -> Instant {
        Instant::ZERO + self.created.elapsed()
    }
}

impl Default for KeyedStats {
    fn default() -> Self {
        let created = tokio::time::Instant::now();
        Self { stats: Mutex::default(), successes: Default::default(), created }
    }
}

impl CountedCall<'_> {
    #[inline]
    pub(crate) fn end(self, key: &str, error: Option<&KeyedError>) {
        match error {
            None => _ = self.0.successes[Locations::part_of(key) % STRIPES].0.fetch_add(1, Relaxed),
            Some(error) => self.0.stats.lock().on_failure(self.0.now(), key, error.clone()),
        }
        std::mem::forget(self);
    }
}

impl Drop for CountedCall<'_> {
    fn drop(&mut self) {
        self.0.stats.lock().on_cancel();
    }
}
