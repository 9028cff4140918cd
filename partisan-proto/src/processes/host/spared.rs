//! The supervised parents that outlive their linked processes during the shutdown of a node.
//!
//! Such a *spared* parent may wait for the process that is gone, while it holds a lock that others need in order
//! to stop. The node cannot see that. So the time in which one runs extends the timeouts that have begun.
//! A slow handler may need all the time that a shutdown has to spare, so it ends the spared parents.

use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant, Serial};

/// A handler is slow if two successive checks find it running.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long spared parents have run, and the timeouts that this has extended.
#[derive(Debug)]
pub(super) struct SparedParents {
    /// A spared parent that runs, and when that was last observed.
    running: Option<(Serial, Instant)>,
    end_at: Instant,
    check_at: Instant,
    /// The handlers that the last check found, each with its process.
    handlers: OrderedSet<(Serial, u64)>,
    /// For how long any of them has run before `end_at`.
    delay: Duration,
    /// For each child that is stopping, that delay when its supervisor asked it to.
    delay_before: OrderedMap<Serial, Duration>,
    /// The stopping children that the delay may keep alive for longer, with any locks that they hold.
    lingering: OrderedSet<Serial>,
    /// The children whose shutdown timeouts were extended, by their new deadlines.
    extended: OrderedSet<(Instant, Serial)>,
}

impl SparedParents {
    pub(super) fn new(end_at: Instant) -> Self {
        Self {
            running: None,
            end_at,
            check_at: Instant::ZERO,
            handlers: OrderedSet::new(),
            delay: Duration::ZERO,
            delay_before: OrderedMap::new(),
            lingering: OrderedSet::new(),
            extended: OrderedSet::new(),
        }
    }

    /// Records one spared parent that still runs, if any does. Returns the delay since the last call.
    pub(super) fn observe(&mut self, now: Instant, parent: Option<Serial>) -> Duration {
        let added = self.delay_at(now) - self.delay;
        self.delay += added;
        self.running = parent.map(|parent| (parent, now));
        added
    }

    /// Ends the spared parents if one of the `running` handlers is slow.
    pub(super) fn check_handlers(
        &mut self,
        now: Instant,
        running: impl FnOnce() -> OrderedSet<(Serial, u64)>,
    ) {
        if self.running.is_none() || now < self.check_at {
            return;
        }
        self.check_at = now + CHECK_INTERVAL;
        let before = core::mem::replace(&mut self.handlers, running());
        if before.iter().any(|handler| self.handlers.contains(handler)) {
            self.end_at = self.end_at.min(now);
        }
    }

    /// Records that a child's shutdown timeout begins. Beside a lingering child, the whole delay counts for it.
    pub(super) fn begin_timeout(&mut self, now: Instant, child: Serial) {
        let before = if self.lingering.is_empty() { self.delay_at(now) } else { Duration::ZERO };
        self.delay_before.insert(child, before);
    }

    /// Records that a child without children begins to stop. `is_finishing` says that it does not trap exits.
    pub(super) fn begin_turn(&mut self, child: Serial, is_finishing: bool) {
        if self.running.is_some() || is_finishing {
            self.lingering.insert(child);
        }
    }

    pub(super) fn on_ended(&mut self, process: Serial) {
        self.lingering.remove(&process);
    }

    /// Extends that timeout, which has just expired, and ends the spared parents instead. Returns `false` if
    /// none has run in that time.
    pub(super) fn extend_timeout(&mut self, now: Instant, child: Serial) -> bool {
        let delay = self.delay_at(now);
        if self.delay_before.remove(&child).is_none_or(|before| before == delay) {
            return false;
        }

        // The child may be waiting for one that began earlier, so it gets the delay before its own turn too.
        self.extended.insert((now + delay, child));
        self.end_at = self.end_at.min(now);
        true
    }

    pub(super) fn is_running(&self, process: Serial) -> bool {
        self.running.is_some_and(|(parent, _)| parent == process)
    }

    /// A spared parent that has to be killed.
    pub(super) fn overdue_parent(&self, now: Instant) -> Option<Serial> {
        self.running.filter(|_| now >= self.end_at).map(|(parent, _)| parent)
    }

    /// A child whose extended timeout has expired. It may have exited.
    pub(super) fn pop_overdue_child(&mut self, now: Instant) -> Option<Serial> {
        self.extended.first().filter(|(at, _)| *at <= now)?;
        self.extended.pop_first().map(|(_, child)| child)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let parents = self.running.map(|_| self.check_at.min(self.end_at));
        parents.into_iter().chain(self.extended.first().map(|(at, _)| *at)).min()
    }

    pub(super) fn delay_at(&self, now: Instant) -> Duration {
        self.delay + self.running.map_or(Duration::ZERO, |(_, at)| now.min(self.end_at).since(at))
    }
}
