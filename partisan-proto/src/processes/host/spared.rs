//! The supervised parents that outlive their linked processes during the shutdown of a node.
//!
//! Such a *spared* parent may wait for the process that is gone, while it holds a lock that others need in order
//! to stop. The node cannot see that. So the time in which one runs extends the timeouts that have begun.

use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant, Serial};

/// How long spared parents have run, and the timeouts that this has extended.
#[derive(Debug)]
pub(super) struct SparedParents {
    /// A spared parent that runs, and when that was last observed.
    running: Option<(Serial, Instant)>,
    /// When the spared parents end if they may be blocking a handler. `None` after that check.
    check_at: Option<Instant>,
    end_at: Instant,
    /// For how long any of them has run before `end_at`.
    delay: Duration,
    /// What the limit of the whole shutdown has cut from the extensions of the processes' phase.
    forfeited: Duration,
    /// The deadline that the handlers share whose turns were delayed.
    handlers_end_at: Option<Instant>,
    /// For each child that is stopping, that delay when its supervisor asked it to.
    delay_before: OrderedMap<Serial, Duration>,
    /// The children whose shutdown timeouts were extended, by their new deadlines.
    extended: OrderedSet<(Instant, Serial)>,
}

impl SparedParents {
    pub(super) fn new(check_at: Instant, end_at: Instant) -> Self {
        Self {
            running: None,
            check_at: Some(check_at),
            end_at,
            delay: Duration::ZERO,
            forfeited: Duration::ZERO,
            handlers_end_at: None,
            delay_before: OrderedMap::new(),
            extended: OrderedSet::new(),
        }
    }

    /// Records one spared parent that still runs, if any does. Returns the delay since the last call.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        parent: Option<Serial>,
        awaits_handler: impl FnOnce() -> bool,
    ) -> Duration {
        let added = self.delay_at(now) - self.delay;
        self.delay += added;
        self.running = parent.map(|parent| (parent, now));
        if parent.is_some() && self.check_at.take_if(|at| *at <= now).is_some() && awaits_handler()
        {
            self.end_at = self.end_at.min(now);
        }
        added
    }

    /// Shortens later extensions, which would otherwise take the time of the children that stop last.
    pub(super) fn forfeit(&mut self, span: Duration) {
        self.forfeited += span;
    }

    /// Records that a child's shutdown timeout begins.
    pub(super) fn begin_timeout(&mut self, now: Instant, child: Serial) {
        self.delay_before.insert(child, self.delay_at(now));
    }

    /// Extends that timeout, which has just expired, and ends the spared parents instead. Returns `false` if
    /// none has run in that time.
    pub(super) fn extend_timeout(&mut self, now: Instant, child: Serial) -> bool {
        let delay = self.delay_at(now);
        let Some(before) = self.delay_before.remove(&child).filter(|it| *it < delay) else {
            return false;
        };

        // The child may be waiting for one that began earlier. So it gets the delay before its own turn too, as
        // far as the phase has got that.
        self.extended.insert((now + (delay - before.min(self.forfeited)), child));
        self.end_at = self.end_at.min(now);
        true
    }

    /// Lets a child finish its handler, if only the delay leaves it less than `span` before `deadline`. All such
    /// children share one `span`. Returns the time that this one adds to the shutdown.
    pub(super) fn allow_handler(
        &mut self,
        now: Instant,
        child: Serial,
        deadline: Instant,
        span: Duration,
    ) -> Option<Duration> {
        let is_delayed = (deadline..deadline + self.delay_at(now)).contains(&(now + span));
        let end_at = self.handlers_end_at.unwrap_or(now + span);
        if !is_delayed || end_at <= now {
            return None;
        }
        self.extended.insert((end_at, child));
        Some(self.handlers_end_at.replace(end_at).map_or(span, |_| Duration::ZERO))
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
        let parents = self.running.map(|_| self.check_at.unwrap_or(self.end_at));
        parents.into_iter().chain(self.extended.first().map(|(at, _)| *at)).min()
    }

    fn delay_at(&self, now: Instant) -> Duration {
        self.delay + self.running.map_or(Duration::ZERO, |(_, at)| now.min(self.end_at).since(at))
    }
}
