//! Call metrics for each kind of server: the number of calls handled, and a latency histogram.
//!
//! Every call is counted. Reading the clock twice would cost a fifth of a local call, so a busy
//! kind times only a sample of its calls, and weights each sample by the calls that it represents.

use std::array;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use partisan_proto::Instant;
use partisan_proto::driver::call::ServerKind;

/// The maximum number of kinds that get their own metrics.
const MAX_KINDS: usize = 100;
/// The maximum number of methods per kind that get their own metrics.
const MAX_METHODS: usize = 64;
/// The name shared by kinds over the limit. No keyed kind or type can match it: it has a space.
const OTHERS: &str = "all others";
/// Counters are split into this many stripes, to reduce contention between threads.
const STRIPES: usize = 8;
/// Each stripe times all of its first this many calls in a second.
const MAX_TIMED_PER_SECOND: u64 = 1_000;
/// Further calls are sampled at one in this many. A prime avoids aliasing with periodic traffic.
const SAMPLE_INTERVAL: u64 = 61;

/// The upper bounds of the latency histogram's buckets. An extra bucket counts longer calls.
pub(crate) const BOUNDS: [Duration; 10] = {
    const fn micros(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }
    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }
    [
        micros(100),
        micros(500),
        millis(1),
        millis(5),
        millis(10),
        millis(50),
        millis(100),
        millis(500),
        millis(1_000),
        millis(5_000),
    ]
};

/// The call metrics of one node. Kinds are never removed, so lookups need no lock.
#[derive(Debug)]
pub(crate) struct CallMetrics(Box<[OnceLock<Box<Kind>>]>);

/// The index of a kind in [`CallMetrics`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KindId(u8);

/// A handler that is being timed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    kind: KindId,
    /// The index of the method within its kind.
    method: Option<KindId>,
    /// How many calls this sample represents.
    weight: u8,
    began: Instant,
}

/// A snapshot of one kind's metrics.
#[derive(Clone, Debug)]
pub(crate) struct KindCounts {
    pub(crate) server: ServerKind,
    pub(crate) name: String,
    pub(crate) calls: u64,
    pub(crate) buckets: [u64; BOUNDS.len() + 1],
    pub(crate) total: Duration,
    /// The same counts for each method of a typed interface.
    pub(crate) methods: Vec<Self>,
}

#[derive(Debug, Default)]
struct Kind {
    server: ServerKind,
    name: String,
    stripes: [Stripe; STRIPES],
    buckets: [AtomicU64; BOUNDS.len() + 1],
    total_nanos: AtomicU64,
    methods: OnceLock<CallMetrics>,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe {
    calls: AtomicU64,
    /// The call count, and the time in nanoseconds, at the start of the current one-second window.
    window_start_count: AtomicU64,
    window_start_nanos: AtomicU64,
}

impl Timing {
    pub(crate) fn elapsed(self, now: Instant) -> Duration {
        now.since(self.began)
    }
}

impl CallMetrics {
    pub(crate) fn new() -> Self {
        Self::with_slots(MAX_KINDS + ServerKind::ALL.len())
    }

    fn with_slots(slots: usize) -> Self {
        Self((0..slots).map(|_| OnceLock::new()).collect())
    }

    /// Finds or adds a kind.
    pub(crate) fn kind(&self, server: ServerKind, name: &str) -> KindId {
        self.find_or_add(server, name, MAX_KINDS)
    }

    /// Finds or claims a slot for `name` among the first `max_named`. If those are taken, the name
    /// shares the `OTHERS` slot of its server kind.
    fn find_or_add(&self, server: ServerKind, name: &str, max_named: usize) -> KindId {
        let find = |name: &str, mut slots: Range<usize>| {
            let new = || Box::new(Kind { server, name: name.into(), ..Kind::default() });
            slots.find(|slot| {
                let kind = self.0[*slot].get_or_init(new);
                kind.server == server && kind.name == name
            })
        };

        let named = find(name, 0..if name == OTHERS { 0 } else { max_named });
        KindId(named.or_else(|| find(OTHERS, max_named..self.0.len())).unwrap_or_default() as u8)
    }

    /// Counts a call whose handler is starting, and returns a [`Timing`] if the call is sampled.
    /// `stripe` selects the counter.
    #[inline]
    pub(crate) fn begin(
        &self,
        kind: KindId,
        stripe: u64,
        now: impl FnOnce() -> Instant,
    ) -> Option<Timing> {
        let stripe = &self.get(kind)?.stripes[stripe as usize % STRIPES];
        let count = stripe.calls.fetch_add(1, Relaxed);

        // Time the first calls of each second. After that, time one call per `SAMPLE_INTERVAL`, and
        // weight it accordingly.
        let weight = match count.saturating_sub(stripe.window_start_count.load(Relaxed)) {
            ..MAX_TIMED_PER_SECOND => 1,
            later if (later - MAX_TIMED_PER_SECOND + 1).is_multiple_of(SAMPLE_INTERVAL) => {
                SAMPLE_INTERVAL as u8
            }
            _ => return None,
        };

        // Start a new sampling window every second.
        let began = now();
        let window_start = Instant::from_nanos(stripe.window_start_nanos.load(Relaxed));
        if began.since(window_start) >= Duration::from_secs(1) {
            stripe.window_start_nanos.store(began.as_nanos(), Relaxed);
            stripe.window_start_count.store(count + 1, Relaxed);
        }

        Some(Timing { kind, method: None, weight, began })
    }

    /// Also counts the call that has just started under its method. If the call is sampled for its
    /// kind, the same sample counts for the method.
    pub(crate) fn begin_method(
        &self,
        kind: KindId,
        stripe: u64,
        name: &str,
        timing: Option<&mut Timing>,
    ) {
        let Some(kind) = self.get(kind) else { return };
        let methods = kind.methods.get_or_init(|| Self::with_slots(MAX_METHODS + 1));
        let method = methods.find_or_add(kind.server, name, MAX_METHODS);
        if let Some(counts) = methods.get(method) {
            counts.stripes[stripe as usize % STRIPES].calls.fetch_add(1, Relaxed);
        }
        if let Some(timing) = timing {
            timing.method = Some(method);
        }
    }

    /// Records the duration of a timed call, for its kind and its method.
    pub(crate) fn end(&self, Timing { kind, method, weight, began }: Timing, now: Instant) {
        let Some(kind) = self.get(kind) else { return };
        if let Some((method, methods)) = method.zip(kind.methods.get()) {
            methods.end(Timing { kind: method, method: None, weight, began }, now);
        }

        let took = now.since(began);
        let bucket = BOUNDS.partition_point(|bound| *bound < took);
        kind.buckets[bucket].fetch_add(weight.into(), Relaxed);
        kind.total_nanos.fetch_add((took.as_nanos() as u64).saturating_mul(weight.into()), Relaxed);
    }

    /// Returns a snapshot of each kind, in insertion order, which is stable.
    pub(crate) fn read(&self) -> Vec<KindCounts> {
        let kinds = self.0.iter().filter_map(OnceLock::get);
        let read = kinds.map(|kind| KindCounts {
            server: kind.server,
            name: kind.name.clone(),
            calls: kind.stripes.iter().map(|stripe| stripe.calls.load(Relaxed)).sum(),
            buckets: array::from_fn(|bucket| kind.buckets[bucket].load(Relaxed)),
            total: Duration::from_nanos(kind.total_nanos.load(Relaxed)),
            methods: kind.methods.get().map(Self::read).unwrap_or_default(),
        });
        read.collect()
    }

    #[inline]
    fn get(&self, KindId(slot): KindId) -> Option<&Kind> {
        self.0[usize::from(slot)].get().map(|kind| &**kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_kind_samples_latency_and_the_weighted_totals_add_up() {
        let metrics = CallMetrics::new();
        let took = Duration::from_micros(2);
        let kind = metrics.kind(ServerKind::Keyed, "rooms");

        let mut timed = 0;
        for call in 0..1_000_000 {
            let now = Instant::ZERO + took * call;
            if let Some(timing) = metrics.begin(kind, 7, || now) {
                metrics.end(timing, now + took);
                timed += 1;
            }
        }

        let [counts] = &metrics.read()[..] else { panic!("one kind") };
        assert_eq!(counts.calls, 1_000_000);
        assert!(timed < 20_000, "{timed}");
        assert!(counts.calls - counts.buckets[0] < SAMPLE_INTERVAL, "{counts:?}");
        assert_eq!(counts.total, took * counts.buckets[0] as u32);
    }

    #[test]
    fn methods_over_the_limit_share_one_name() {
        let metrics = CallMetrics::new();
        let kind = metrics.kind(ServerKind::Keyed, "rooms");
        for name in 0..MAX_METHODS + 3 {
            metrics.begin_method(kind, 0, &name.to_string(), None);
        }

        let methods = &metrics.read()[0].methods;
        assert_eq!((&*methods[MAX_METHODS].name, methods[MAX_METHODS].calls), (OTHERS, 3));
    }

    #[test]
    fn kinds_over_the_limit_share_one_name_per_server_kind() {
        let metrics = CallMetrics::new();
        for server in ServerKind::ALL {
            for name in 0..2 * MAX_KINDS {
                metrics.begin(metrics.kind(*server, &name.to_string()), 0, || Instant::ZERO);
            }
        }

        let all = metrics.read();
        assert_eq!(all.len(), MAX_KINDS + ServerKind::ALL.len());
        assert!(all[MAX_KINDS..].iter().all(|kind| kind.name == OTHERS));
        for server in ServerKind::ALL {
            let calls = all.iter().filter(|kind| kind.server == *server).map(|kind| kind.calls);
            assert_eq!(calls.sum::<u64>(), 2 * MAX_KINDS as u64);
        }
    }
}
