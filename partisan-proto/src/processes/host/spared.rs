//! The supervised parents that outlive their linked processes during the shutdown of a node.
//!
//! Such a *spared* parent may wait for the process that is gone, while it holds a lock that others need in order
//! to stop. The node cannot see that. So the time in which one runs does not count toward a child's timeout.
//!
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

    pub(super) fn is_check_due(&self, now: Instant) -> bool {
        self.running.is_some() && now >= self.check_at
    }

    /// Ends the spared parents if one of the `running` handlers is slow.
    pub(super) fn check_handlers(&mut self, now: Instant, running: OrderedSet<(Serial, u64)>) {
        self.check_at = now + CHECK_INTERVAL;
        let before = core::mem::replace(&mut self.handlers, running);
        if before.iter().any(|handler| self.handlers.contains(handler)) {
            self.end_at = self.end_at.min(now);
        }
    }

    /// Records that a child's shutdown timeout begins.
    pub(super) fn begin_timeout(&mut self, now: Instant, child: Serial) {
        self.delay_before.insert(child, self.delay_at(now));
    }

    /// Extends a timeout that has just expired, and ends the spared parents instead. Returns `false` if it has
    /// overlapped with none of those.
    pub(super) fn extend_timeout(&mut self, now: Instant, child: Serial) -> bool {
        let delay = self.delay_at(now);
        let before = self.delay_before.remove(&child).filter(|before| *before < delay);
        let Some(before) = before else { return false };
        self.end_at = self.end_at.min(now);
        self.extended.insert((now + (delay - before), child))
    }

    pub(super) fn has_timeout(&self, child: Serial) -> bool {
        self.delay_before.contains_key(&child)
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
