//! The supervised parents that outlive their linked processes during the shutdown of a node.
//!
//! Such a *spared* parent may wait for the process that is gone, while it holds a lock that others need in order
//! to stop. The node cannot see that. So when a timeout that has overlapped with such a parent first expires, all
//! timeouts *pause* for as long as the parent has run. They pause together, because children may wait for each other.
//!
//! A slow handler may need all the time that a shutdown has to spare, so it ends the spared parents.

use core::ops::Range;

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
    /// For each child that is stopping, when its supervisor asked it to, and the delay until then.
    timeouts: OrderedMap<Serial, (Instant, Duration)>,
    /// Empty until the one pause begins.
    pause: Range<Instant>,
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
            timeouts: OrderedMap::new(),
            pause: Range::default(),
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

    /// Records that a child's shutdown timeout begins.
    pub(super) fn begin_timeout(&mut self, now: Instant, child: Serial) {
        self.timeouts.insert(child, (now, self.delay_at(now)));
    }

    /// Pauses all timeouts during `span`, unless they have had their pause.
    pub(super) fn pause(&mut self, span: Range<Instant>) {
        if self.pause.is_empty() {
            self.pause = span;
        }
    }

    /// Extends a timeout that has just expired, and ends the spared parents instead. Returns `false` if it has
    /// overlapped with neither one of those nor the pause.
    pub(super) fn extend_timeout(&mut self, now: Instant, child: Serial) -> bool {
        let Some((began_at, before)) = self.timeouts.remove(&child) else { return false };
        let delay = self.delay_at(now);
        if before < delay {
            // The child may be waiting for one that began earlier, so the delay before its turn counts too.
            self.pause(now..now + delay);
            self.end_at = self.end_at.min(now);
        }

        let extension = self.pause.end.since(self.pause.start.max(began_at)).max(delay - before);
        !extension.is_zero() && self.extended.insert((now + extension, child))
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
