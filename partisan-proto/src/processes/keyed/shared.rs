//! What the processes of one kind of keyed servers share within a node.
//!
//! The end of a lease, the last use of a server and the counts are atomic numbers. With messages instead, each
//! renewal would wake every server, each server would need a timer, and a server would learn too late that
//! its shard has ended.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::{Activation, KeyedOptions};
use crate::processes::Actor;
use crate::processes::behaviour::{Behaviour, Engine};
use crate::processes::description::Description;
use crate::types::{Duration, Instant, ReplyTo};

/// The live counts of one kind of keyed servers on one node. Reading them takes no lock and no call.
#[derive(Clone, Debug, Default)]
pub struct KeyedCounts {
    pub(super) shards: Gauge,
    pub(super) servers: Gauge,
    pub(super) waiting: Gauge,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Gauge(Arc<AtomicUsize>);

/// Counts as one in a [`Gauge`] until it is dropped.
#[derive(Debug)]
pub(super) struct Permit(Gauge);

/// What a host needs to start servers.
pub(super) struct Kind {
    pub(super) options: KeyedOptions,
    pub(super) counts: KeyedCounts,
    pub(super) create: Box<dyn Fn(Activation) -> Box<dyn Hosted> + Send + Sync>,
    pub(super) describe: fn() -> Description,
}

/// A behavior of any type.
pub(super) trait Hosted: Actor {
    /// Whether a handler waits.
    fn is_busy(&self) -> bool;

    /// Removes the requests that the behavior has put aside and not begun.
    fn take_held_requests(&mut self) -> Vec<ReplyTo>;
}

/// The time until which the servers of a shard may work.
#[derive(Debug)]
pub(super) struct Tenure {
    began: Instant,
    /// In milliseconds. Some targets have no atomic `u64`.
    length: AtomicUsize,
}

/// What a server and its shard know of each other.
#[derive(Debug)]
pub(super) struct Activity {
    pub(super) tenure: Arc<Tenure>,
    /// In milliseconds of the tenure. `usize::MAX` while a handler waits.
    idle_since: AtomicUsize,
    is_stopping: AtomicBool,
}

impl KeyedCounts {
    /// Returns how many shards this node holds.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.shards.get()
    }

    /// Returns how many keys have their server on this node.
    #[must_use]
    pub fn servers(&self) -> usize {
        self.servers.get()
    }

    /// Returns how many requests the router of this node has taken and not answered.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.get()
    }
}

impl Gauge {
    fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts one more, unless there are `max` already.
    pub(super) fn take(&self, max: usize) -> Option<Permit> {
        let (before, permit) = (self.0.fetch_add(1, Ordering::Relaxed), Permit(self.clone()));
        (before < max).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.fmt(f)
    }
}

impl<E: Engine> Hosted for Behaviour<E> {
    fn is_busy(&self) -> bool {
        self.engine().is_busy()
    }

    fn take_held_requests(&mut self) -> Vec<ReplyTo> {
        Self::take_held_requests(self)
    }
}

impl Tenure {
    pub(super) const fn new(now: Instant) -> Self {
        Self { began: now, length: AtomicUsize::new(0) }
    }

    /// Returns `false` if the time does not fit, which takes 49 days on a machine with 32 bits.
    pub(super) fn extend(&self, until: Instant) -> bool {
        let length = usize::try_from(until.since(self.began).as_millis());
        length.map(|length| self.length.store(length, Ordering::Release)).is_ok()
    }

    pub(super) fn end(&self) {
        self.length.store(0, Ordering::Release);
    }

    pub(super) fn is_valid(&self, now: Instant) -> bool {
        self.millis(now) < self.length.load(Ordering::Acquire)
    }

    fn millis(&self, time: Instant) -> usize {
        let millis = time.as_nanos().saturating_sub(self.began.as_nanos()) / 1_000_000;
        usize::try_from(millis).unwrap_or(usize::MAX)
    }
}

impl Activity {
    pub(super) const fn new(tenure: Arc<Tenure>) -> Self {
        Self {
            tenure,
            idle_since: AtomicUsize::new(usize::MAX),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// Returns when the server was last used, to a millisecond. `None` while a handler waits.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        let millis = self.idle_since.load(Ordering::Relaxed);
        (millis < usize::MAX).then(|| self.tenure.began + Duration::from_millis(millis as u64))
    }

    pub(super) fn set_idle_since(&self, time: Option<Instant>) {
        let millis = time.map_or(usize::MAX, |time| self.tenure.millis(time));
        self.idle_since.store(millis, Ordering::Relaxed);
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Makes the server refuse requests from its next step on, also those ahead of the message that stops it.
    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}
