//! What the processes of one kind of keyed servers share within a node.
//!
//! The end of a lease and the counts are atomic numbers. With messages instead, each renewal would wake every
//! server, and a server would learn too late that its shard has ended.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;
use core::sync::atomic::{AtomicUsize, Ordering};

use super::{Activation, KeyedOptions};
use crate::processes::Actor;
use crate::processes::behaviour::{Behaviour, Engine};
use crate::types::Instant;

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
}

/// A behavior of any type.
pub(super) trait Hosted: Actor {
    /// Whether a handler waits.
    fn is_busy(&self) -> bool;
}

/// The time until which the servers of a shard may work.
#[derive(Debug)]
pub(super) struct Tenure {
    began: Instant,
    /// In milliseconds. Some targets have no atomic `u64`.
    length: AtomicUsize,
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
        let elapsed = now.as_nanos().saturating_sub(self.began.as_nanos()) / 1_000_000;
        elapsed < self.length.load(Ordering::Acquire) as u64
    }
}
