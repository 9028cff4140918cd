//! The window of each origin: how much of its messages this node has pinned, and whether it is busy.

use alloc::boxed::Box;

use crate::config::{CacheConfig, Config};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::gauge::Gauge;
use crate::messaging::broadcast::log::{Arrival, Cache, Pins};
use crate::messaging::broadcast::run::Run;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instance, Instant, MessageId, NodeId};

/// The largest window of an origin that is not busy, and the credit of a neighbor that has given none.
pub(crate) const INITIAL_WINDOW: u64 = 1 << 20;
/// The smallest window. An origin that sends this much within [`BUSY_PERIOD`] is busy.
const MIN_WINDOW: u64 = 16 << 10;
const BUSY_PERIOD: Duration = Duration::from_secs(1);

/// The flows of all origins.
#[derive(Debug, Default, Hash)]
pub(crate) struct Windows {
    /// Boxed, because the map leaves a third of its slots empty.
    pub(super) all: OrderedMap<Instance, Box<Flow>>,
    /// The number of busy origins.
    pub(super) busy: u64,
    /// The origins whose progress the neighbors must be told.
    pub(super) changed: OrderedSet<Instance>,
    /// Whether a link waits for requested messages that nothing pins. The cache holds twice as much meanwhile.
    pub(super) is_serving_backlog: bool,
}

/// The state for an origin whose application has broadcast recently, or whose messages a neighbor has requested.
#[derive(Debug, Hash)]
pub(super) struct Flow {
    /// False while it only queues requested messages of the library.
    pub(super) has_application: bool,
    pub(super) pins: Pins,
    /// Follows the pinned weight.
    pub(super) gauge: Gauge,
    /// The longest frame, in bytes.
    pub(super) max_frame: u64,
    /// When the current [`BUSY_PERIOD`] began, and the offset at that time.
    period: (Instant, u64),
    /// When the origin last sent enough to count as busy, or got a supplier. `None` while it is not busy.
    pub(super) busy_at: Option<Instant>,

    /// The weight that was cached or released since the neighbors were last told.
    pub(super) unreported: u64,
    /// The credit that the local consumers give, while it has messages in a full one.
    pub(super) consumer_credit: Option<u64>,
    /// The neighbor that pushes the origin's messages in place of the tree.
    pub(super) supplier: Option<Box<Supplier>>,
    /// The highest cached number when this node began to shut down, if the origin was busy. Otherwise 0.
    pub(super) last_before_shutdown: u64,
}

/// The neighbor that pushes a busy origin's messages, because the tree was too slow.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Supplier {
    pub(crate) node: NodeId,
    pub(crate) since: Instant,
    /// How many suppliers this flow has had before.
    pub(crate) predecessors: u8,
}

/// The most that a node pins of another origin, even if its neighbors ignore their credit.
fn max_pinned(config: &CacheConfig) -> u64 {
    2 * (config.memory() + INITIAL_WINDOW)
}

impl Windows {
    /// The window of a busy origin.
    pub(super) fn share(&self, config: &Config) -> u64 {
        (config.broadcast.cache.memory() / self.busy.max(1)).max(MIN_WINDOW)
    }

    /// The window of each of several origins at a full consumer.
    pub(crate) fn consumer_window(&self, config: &Config, origins: usize) -> u64 {
        let share = config.broadcast.cache.memory() / origins.max(1) as u64;
        self.small_window(config).min(share.max(MIN_WINDOW))
    }

    /// The window of a quiet origin.
    fn small_window(&self, config: &Config) -> u64 {
        self.share(config).min(INITIAL_WINDOW)
    }

    pub(super) fn window(&self, config: &Config, origin: Instance) -> u64 {
        if self.is_busy(origin) { self.share(config) } else { self.small_window(config) }
    }

    /// The progress after which a node tells its neighbors. A quarter of the smallest credit keeps
    /// them sending.
    pub(super) fn report_interval(&self, config: &Config) -> u64 {
        self.small_window(config) / 4
    }

    /// The pinned weight from which a node polls for acknowledgments, because a report is overdue.
    pub(super) fn poll_threshold(&self, config: &Config) -> u64 {
        2 * self.report_interval(config)
    }

    /// The most that neighbors can have in flight to this node, by all the credit that it has given.
    pub(crate) fn max_in_flight(&self, config: &Config) -> u64 {
        2 * config.broadcast.cache.memory() + self.all.len() as u64 * INITIAL_WINDOW
    }

    pub(crate) fn is_busy(&self, origin: Instance) -> bool {
        self.all.get(&origin).is_some_and(|flow| flow.busy_at.is_some())
    }

    /// Whether a busy origin still sends much. It also stays busy while neighbors fetch its earlier messages.
    pub(crate) fn is_loaded(&self, origin: Instance, now: Instant) -> bool {
        self.all.get(&origin).is_some_and(|flow| flow.busy_at.is_some() && !flow.is_quiet(now))
    }

    /// Whether a full consumer on this node paces an origin.
    pub(crate) fn is_paced(&self, origin: Instance) -> bool {
        self.all.get(&origin).is_some_and(|flow| flow.consumer_credit.is_some())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn supplier(&self, origin: Instance) -> Option<Supplier> {
        self.all.get(&origin)?.supplier.as_deref().copied()
    }

    /// Makes the next update tell the neighbors about an origin.
    pub(crate) fn mark_changed(&mut self, origin: Instance) {
        self.changed.insert(origin);
    }

    /// The flow for the messages of an origin's application. It is created if necessary.
    pub(super) fn open(&mut self, cache: &Cache, origin: Instance, now: Instant) -> &mut Flow {
        let flow = self.get_or_insert(cache, origin, now);
        flow.has_application = true;
        flow
    }

    pub(super) fn get_or_insert(
        &mut self,
        cache: &Cache,
        origin: Instance,
        now: Instant,
    ) -> &mut Flow {
        self.all.entry(origin).or_insert_with(|| Flow::new(cache.pins_for(origin), now).into())
    }

    /// Caches a run that is about to be forwarded. Returns its offset and its weight, if it is under flow
    /// control.
    pub(crate) fn cache_run(
        &mut self,
        cx: &mut Env<'_>,
        cache: &mut Cache,
        run: &Run,
        via: Option<NodeId>,
    ) -> Option<(u64, u64)> {
        let origin = run[0].id.origin;
        let handler = run[0].target_handler();
        let config = &cx.config.broadcast.cache;
        let factor = if self.is_serving_backlog { 2 } else { 1 };
        let limits = CacheConfig {
            messages: config.messages.saturating_mul(factor),
            bytes: config.bytes.saturating_mul(factor),
            ..*config
        };
        let is_library = cx.handlers.is_library(handler);

        // The library's messages are pinned only among the application's, where the loss of one would
        // hold up the cumulative acknowledgment.
        if is_library && self.all.get(&origin).is_none_or(|flow| flow.pins.weight() == 0) {
            let arrival = Arrival { via, at: cx.now, is_pinned: false };
            let pins = &mut cache.pins_for(origin);
            cx.counters.crowded_out += cache.insert(run, arrival, pins, &limits);
            return None;
        }

        // A neighbor that ignores credit must not make this node hold more and more.
        let max_pinned = max_pinned(config);
        let window = self.share(cx.config);
        let flow = self.open(cache, origin, cx.now);
        let is_pinned = run[0].id.sequence > flow.pins.released()
            && (via.is_none() || flow.pins.weight() < max_pinned);
        let arrival = Arrival { via, at: cx.now, is_pinned };
        let offset = flow.pins.end();
        cx.counters.crowded_out += cache.insert(run, arrival, &mut flow.pins, &limits);

        let weight = flow.pins.end() - offset;
        if is_pinned {
            flow.gauge.add(weight, window);
        }
        flow.max_frame = run.iter().map(|it| it.frame_len() as u64).fold(flow.max_frame, u64::max);
        if flow.measure(cx.now, offset) {
            self.busy += 1;
        }
        self.add_unreported(cx, origin, weight);
        (!is_library).then_some((offset, weight))
    }

    /// Unpins an origin's messages up to `last`.
    pub(super) fn release(&mut self, cx: &Env<'_>, cache: &mut Cache, last: MessageId) {
        let Some(flow) = self.all.get_mut(&last.origin) else { return };
        let before = flow.pins.weight();
        cache.release(last, &mut flow.pins);
        let weight = before - flow.pins.weight();
        flow.gauge.remove(weight);
        self.add_unreported(cx, last.origin, weight);
    }

    fn add_unreported(&mut self, cx: &Env<'_>, origin: Instance, weight: u64) {
        let interval = self.report_interval(cx.config);
        let Some(flow) = self.all.get_mut(&origin) else { return };
        flow.unreported += weight;
        if flow.unreported >= interval && origin != cx.me.instance {
            self.changed.insert(origin);
        }
    }

    /// Limits the credit of an origin that sends to a full consumer, or lifts that limit.
    pub(crate) fn set_consumer_credit(
        &mut self,
        cx: &Env<'_>,
        origin: Instance,
        credit: Option<u64>,
    ) {
        let window = self.window(cx.config, origin);
        let Some(flow) = self.all.get_mut(&origin) else { return };
        let before = core::mem::replace(&mut flow.consumer_credit, credit).unwrap_or(window);
        self.add_unreported(cx, origin, before.abs_diff(credit.unwrap_or(window)));
    }

    /// Makes a neighbor the supplier of a busy origin. None of its messages need have arrived yet.
    pub(crate) fn set_supplier(
        &mut self,
        cache: &Cache,
        origin: Instance,
        node: NodeId,
        now: Instant,
    ) {
        let flow = self.open(cache, origin, now);
        if flow.supplier.as_ref().is_none_or(|supplier| supplier.node != node) {
            let predecessors =
                flow.supplier.take().map_or(0, |it| it.predecessors.saturating_add(1));
            flow.supplier = Some(Box::new(Supplier { node, since: now, predecessors }));
        }
        if flow.mark_busy(now) {
            self.busy += 1;
        }
        self.changed.insert(origin);
    }

    pub(super) fn remove_supplier(&mut self, node: NodeId) {
        for (origin, flow) in self.all.iter_mut() {
            if flow.supplier.take_if(|supplier| supplier.node == node).is_some() {
                self.changed.insert(*origin);
            }
        }
    }

    /// Takes back an origin's share, and returns it to the tree. Returns whether it has nothing pinned.
    pub(super) fn mark_quiet(&mut self, origin: Instance) -> bool {
        let Some(flow) = self.all.get_mut(&origin) else { return true };
        self.busy -= u64::from(flow.busy_at.take().is_some());
        if flow.supplier.take().is_some() {
            self.changed.insert(origin);
        }
        flow.pins.weight() == 0
    }

    pub(super) fn remove(&mut self, origin: Instance) -> Option<Pins> {
        let flow = self.all.remove(&origin)?;
        self.busy -= u64::from(flow.busy_at.is_some());
        Some(flow.pins)
    }
}

impl Flow {
    fn new(pins: Pins, now: Instant) -> Self {
        Self {
            has_application: false,
            period: (now, pins.end()),
            pins,
            max_frame: 0,
            busy_at: None,

            unreported: 0,
            consumer_credit: None,
            gauge: Gauge::default(),
            supplier: None,
            last_before_shutdown: 0,
        }
    }

    /// The most that this node accepts of the origin for now.
    pub(super) fn limit(&self, config: &Config, window: u64) -> u64 {
        self.gauge.limit(window).min(self.max_limit(config)).max(window)
    }

    /// Whatever gets credit must also be pinned, and so must the messages that may exceed it: one of any
    /// size, and those of light handlers.
    pub(super) fn max_limit(&self, config: &Config) -> u64 {
        let max_pinned = max_pinned(&config.broadcast.cache);
        max_pinned.saturating_sub(self.max_frame + max_pinned / 32)
    }

    /// Measures the origin's rate after a run was cached at `offset`. Returns whether it became busy.
    fn measure(&mut self, now: Instant, offset: u64) -> bool {
        if now.since(self.period.0) >= BUSY_PERIOD {
            self.period = (now, offset);
        }
        self.pins.end() - self.period.1 >= MIN_WINDOW && self.mark_busy(now)
    }

    /// Records that the origin is busy. Returns whether it was not before.
    const fn mark_busy(&mut self, now: Instant) -> bool {
        self.busy_at.replace(now).is_none()
    }

    /// Whether the origin has sent little for a while, although no local subscriber holds it back.
    pub(super) fn is_quiet(&self, now: Instant) -> bool {
        let since = self.busy_at.map_or(self.period.0, |at| at + BUSY_PERIOD);
        now.since(since) >= BUSY_PERIOD && self.consumer_credit.is_none()
    }
}
