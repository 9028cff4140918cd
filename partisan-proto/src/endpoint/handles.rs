//! The handles of requests and listeners, and what an endpoint keeps for them.
//!
//! The core has no lock, so a handle cannot own its outcome. The endpoint keeps it, and learns by an atomic
//! flag that the handle was dropped.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::any::Any;
use core::fmt;
use core::marker::PhantomData;
use core::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use core::sync::atomic::{AtomicBool, AtomicU8};

use bytes::Bytes;

use crate::services::client::{ServiceError, Source};
use crate::types::ordered::OrderedMap;
use crate::types::{ProcessId, Target, Ticket};

/// The states of a handle. The drop of a watched one needs work of the endpoint.
const HELD: u8 = 0;
const WATCHED: u8 = 1;
const DROPPED: u8 = 2;

/// A request that an endpoint has made: see [`Endpoint::take_outcome`](super::Endpoint::take_outcome).
///
/// If you drop it, the request goes on and its outcome is discarded. Only a request for a lease is taken back
/// then, also if it has got the lease.
pub struct RequestHandle<T> {
    pub(super) owner: Owner,
    outcome: PhantomData<fn() -> T>,
}

/// A process that gets the events of a [`Source`]: see [`Endpoint::listen`](super::Endpoint::listen). It
/// ends in the next turn after you drop this.
pub struct Listener<E> {
    pub(super) process: ProcessId,
    pub(super) source: Source<E>,
    /// The request that feeds the process.
    pub(super) feed: RequestHandle<()>,
    pub(super) has_ended: bool,
    /// Keeps the process running.
    pub(super) _owner: Owner,
}

/// The side of an [`Entry`] that the application has.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) ticket: Ticket,
    state: Arc<AtomicU8>,
    has_drops: Arc<AtomicBool>,
}

/// What an endpoint keeps for all handles. Their number bounds it, and so do the limits of calls.
#[derive(Debug, Default)]
pub(super) struct Handles {
    entries: OrderedMap<Ticket, Entry>,
    has_drops: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Entry {
    state: Arc<AtomicU8>,
    outcome: Option<Outcome>,
    cleanup: Option<Cleanup>,
}

/// The outcome of a request of any type.
pub(super) type Outcome = Result<Box<dyn Any + Send>, ServiceError>;

/// What the endpoint does when a handle is dropped.
#[derive(Debug)]
pub(super) enum Cleanup {
    /// Sends this withdrawal.
    Send(Target, Bytes),
    End(ProcessId),
}

impl<T> RequestHandle<T> {
    pub(super) const fn new(owner: Owner) -> Self {
        Self { owner, outcome: PhantomData }
    }

    /// The ticket by which [`EndpointEvent::Outcome`](super::EndpointEvent::Outcome) names the request.
    #[must_use]
    pub const fn ticket(&self) -> Ticket {
        self.owner.ticket
    }
}

impl<E> Listener<E> {
    /// The ticket of the request by which it subscribes or joins.
    #[must_use]
    pub const fn ticket(&self) -> Ticket {
        self.feed.ticket()
    }

    /// The process. It can join groups, carry a value there, and hold leases.
    #[must_use]
    pub const fn id(&self) -> ProcessId {
        self.process
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        if self.state.swap(DROPPED, AcqRel) == WATCHED {
            self.has_drops.store(true, Release);
        }
    }
}

impl Handles {
    pub(super) fn add(&mut self, ticket: Ticket, cleanup: Option<Cleanup>) -> Owner {
        let state = Arc::new(AtomicU8::new(if cleanup.is_some() { WATCHED } else { HELD }));
        self.entries.insert(ticket, Entry { state: Arc::clone(&state), outcome: None, cleanup });
        Owner { ticket, state, has_drops: Arc::clone(&self.has_drops) }
    }

    /// Keeps an outcome for its handle. Returns whether that exists, and the withdrawal of a request that
    /// has failed.
    pub(super) fn complete(&mut self, ticket: Ticket, outcome: Outcome) -> (bool, Option<Cleanup>) {
        let Some(entry) = self.entries.get_mut(&ticket) else { return (false, None) };
        if entry.state.fetch_max(WATCHED, AcqRel) == DROPPED {
            return (false, self.entries.remove(&ticket).and_then(|entry| entry.cleanup));
        }
        let withdrawal = entry.cleanup.take_if(|_| outcome.is_err());
        entry.outcome = Some(outcome);
        (true, withdrawal)
    }

    pub(super) fn outcome(&self, owner: &Owner) -> Option<&Outcome> {
        let entry = self.entries.get(&owner.ticket)?;
        // The handle may be one of another endpoint.
        entry.outcome.as_ref().filter(|_| Arc::ptr_eq(&entry.state, &owner.state))
    }

    pub(super) fn take_outcome(&mut self, owner: &Owner) -> Option<Outcome> {
        self.outcome(owner)?;
        owner.state.store(HELD, Release);
        self.entries.remove(&owner.ticket)?.outcome
    }

    pub(super) fn has_drops(&self) -> bool {
        self.has_drops.load(Acquire)
    }

    /// Forgets the handles that were dropped, and returns what is to do for them.
    pub(super) fn take_dropped(&mut self) -> Vec<Cleanup> {
        let mut cleanups = Vec::new();
        if self.has_drops() && self.has_drops.swap(false, AcqRel) {
            self.entries.retain(|_, entry| {
                let is_dropped = entry.state.load(Acquire) == DROPPED;
                cleanups.extend(entry.cleanup.take_if(|_| is_dropped));
                !is_dropped
            });
        }
        cleanups
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }
}

// Written by hand, because derives would require the same trait of `T` and `E`.

impl<T> fmt::Debug for RequestHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RequestHandle").field(&self.ticket()).finish()
    }
}

impl<E> fmt::Debug for Listener<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Listener").field(&self.process).field(&self.source).finish()
    }
}
