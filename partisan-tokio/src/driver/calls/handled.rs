//! How many calls the handlers of each kind of server have begun, and how long they took.
//!
//! Each call is counted. Two looks at the clock would take a fifth of a call within a node, so a busy kind times
//! only a sample of its handlers, and each of those stands for the ones that were left out.

use std::array;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use partisan_proto::Instant;
use partisan_proto::processes::call::ServerKind;

/// The most kinds with values of their own.
const KINDS_MAX: usize = 100;
/// The most methods of one kind with values of their own.
const MAX_METHODS: usize = 64;
/// The name that stands for all further kinds. It has a space, so no keyed kind and no type has it.
const OTHERS: &str = "all others";
/// Servers on different threads seldom share one of so many counters.
const STRIPES: usize = 8;
/// A stripe times each of this many calls in a second.
const TIMED_EACH_SECOND: u64 = 1_000;
/// Of further calls it times one in so many. A prime, so that calls that take turns are all sampled.
const SAMPLE: u64 = 61;

/// The upper bounds of the buckets of durations. One more bucket takes the rest.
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

/// The counts of one node. A kind is never removed, so a handler finds its counts without a lock.
#[derive(Debug)]
pub(crate) struct Handled(Box<[OnceLock<Box<Kind>>]>);

/// The place of a kind in [`Handled`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KindId(u8);

/// A handler that is being timed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    kind: KindId,
    /// The place of the method within its kind.
    method: Option<KindId>,
    /// For how many handlers it stands.
    weight: u8,
    began: Instant,
}

/// The counts of one kind at one moment.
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
    methods: OnceLock<Handled>,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe {
    calls: AtomicU64,
    /// The count of calls, and the time in nanoseconds, at the beginning of the present second.
    first: AtomicU64,
    since: AtomicU64,
}

impl Timing {
    pub(crate) fn elapsed(self, now: Instant) -> Duration {
        now.since(self.began)
    }
}

impl Handled {
    pub(crate) fn new() -> Self {
        Self::with_places(KINDS_MAX + ServerKind::ALL.len())
    }

    fn with_places(places: usize) -> Self {
        Self((0..places).map(|_| OnceLock::new()).collect())
    }

    /// Finds or adds a kind.
    pub(crate) fn kind(&self, server: ServerKind, name: &str) -> KindId {
        self.find_or_add(server, name, KINDS_MAX)
    }

    fn find_or_add(&self, server: ServerKind, name: &str, max_named: usize) -> KindId {
        let find = |name: &str, mut places: Range<usize>| {
            let new = || Box::new(Kind { server, name: name.into(), ..Kind::default() });
            places.find(|place| {
                let kind = self.0[*place].get_or_init(new);
                kind.server == server && kind.name == name
            })
        };
        let own = find(name, 0..if name == OTHERS { 0 } else { max_named });
        KindId(own.or_else(|| find(OTHERS, max_named..self.0.len())).unwrap_or_default() as u8)
    }

    /// Counts a handler that begins. Equal `stripe`s share a counter.
    #[inline]
    pub(crate) fn begin(
        &self,
        kind: KindId,
        stripe: u64,
        now: impl FnOnce() -> Instant,
    ) -> Option<Timing> {
        let stripe = &self.get(kind)?.stripes[stripe as usize % STRIPES];
        let count = stripe.calls.fetch_add(1, Relaxed);
        let weight = match count.saturating_sub(stripe.first.load(Relaxed)) {
            ..TIMED_EACH_SECOND => 1,
            later if (later - TIMED_EACH_SECOND + 1).is_multiple_of(SAMPLE) => SAMPLE as u8,
            _ => return None,
        };
        let began = now();
        if began.since(Instant::from_nanos(stripe.since.load(Relaxed))) >= Duration::from_secs(1) {
            stripe.since.store(began.as_nanos(), Relaxed);
            stripe.first.store(count + 1, Relaxed);
        }
        Some(Timing { kind, method: None, weight, began })
    }

    /// Counts the handler that has just begun for its method, too. It is timed if it is for its kind.
    pub(crate) fn begin_method(
        &self,
        kind: KindId,
        stripe: u64,
        name: &str,
        timing: Option<&mut Timing>,
    ) {
        let Some(kind) = self.get(kind) else { return };
        let methods = kind.methods.get_or_init(|| Self::with_places(MAX_METHODS + 1));
        let method = methods.find_or_add(kind.server, name, MAX_METHODS);
        if let Some(counts) = methods.get(method) {
            counts.stripes[stripe as usize % STRIPES].calls.fetch_add(1, Relaxed);
        }
        if let Some(timing) = timing {
            timing.method = Some(method);
        }
    }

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

    /// The kinds in the order in which they were added, which stays.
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
    fn get(&self, KindId(place): KindId) -> Option<&Kind> {
        self.0[usize::from(place)].get().map(|kind| &**kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_kind_seldom_reads_the_clock_and_its_durations_still_add_up() {
        let handled = Handled::new();
        let took = Duration::from_micros(2);
        let kind = handled.kind(ServerKind::Keyed, "rooms");
        let mut timed = 0;
        for call in 0..1_000_000 {
            let now = Instant::ZERO + took * call;
            if let Some(timing) = handled.begin(kind, 7, || now) {
                handled.end(timing, now + took);
                timed += 1;
            }
        }
        let [counts] = &handled.read()[..] else { panic!("one kind") };
        assert_eq!(counts.calls, 1_000_000);
        assert!(timed < 20_000, "{timed}");
        assert!(counts.calls - counts.buckets[0] < SAMPLE, "{counts:?}");
        assert_eq!(counts.total, took * counts.buckets[0] as u32);
    }

    #[test]
    fn further_methods_share_one_name() {
        let handled = Handled::new();
        let kind = handled.kind(ServerKind::Keyed, "rooms");
        for name in 0..MAX_METHODS + 3 {
            handled.begin_method(kind, 0, &name.to_string(), None);
        }
        let methods = &handled.read()[0].methods;
        assert_eq!((&*methods[MAX_METHODS].name, methods[MAX_METHODS].calls), (OTHERS, 3));
    }

    #[test]
    fn further_kinds_share_one_name_for_each_sort_of_server() {
        let handled = Handled::new();
        for server in ServerKind::ALL {
            for name in 0..2 * KINDS_MAX {
                handled.begin(handled.kind(*server, &name.to_string()), 0, || Instant::ZERO);
            }
        }
        let all = handled.read();
        assert_eq!(all.len(), KINDS_MAX + ServerKind::ALL.len());
        assert!(all[KINDS_MAX..].iter().all(|kind| kind.name == OTHERS));
        for server in ServerKind::ALL {
            let calls = all.iter().filter(|kind| kind.server == *server).map(|kind| kind.calls);
            assert_eq!(calls.sum::<u64>(), 2 * KINDS_MAX as u64);
        }
    }
}
