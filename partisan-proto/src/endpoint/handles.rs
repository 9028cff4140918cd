//! Handles for requests and listeners, and the state that the endpoint stores for them.
//!
//! A handle cannot own its outcome, because sharing it with the endpoint would need a lock. The
//! endpoint stores the outcome instead, and an atomic flag tells it when the handle is dropped.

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

/// The states of a handle. `WATCHED` means that the endpoint must clean up after its drop.
const HELD: u8 = 0;
const WATCHED: u8 = 1;
const DROPPED: u8 = 2;

/// A handle to a request: see [`Endpoint::take_outcome`](super::Endpoint::take_outcome).
///
/// If you drop it, the request continues and its outcome is discarded. The exception is a lease
/// request, which is withdrawn, even if the lease was already granted.
pub struct RequestHandle<T> {
    pub(super) owner: Owner,
    outcome: PhantomData<fn() -> T>,
}

/// A process that receives the events of a [`Source`]: see
/// [`Endpoint::listen`](super::Endpoint::listen). The process exits in the turn after you drop
/// this.
pub struct Listener<E> {
    pub(super) process: ProcessId,
    pub(super) source: Source<E>,
    /// The request that subscribes the process to its source.
    pub(super) feed: RequestHandle<()>,
    pub(super) has_ended: bool,
    /// Keeps the process running.
    pub(super) _owner: Owner,
}

/// The application's half of an [`Entry`]. Dropping it marks the entry as dropped.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) ticket: Ticket,
    state: Arc<AtomicU8>,
    has_drops: Arc<AtomicBool>,
}

/// The state of all handles. It is bounded by the number of live handles and by the call limits.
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

/// The type-erased outcome of a request.
pub(super) type Outcome = Result<Box<dyn Any + Send>, ServiceError>;

/// What the endpoint does when a handle is dropped.
#[derive(Debug)]
pub(super) enum Cleanup {
    /// Sends this message to withdraw the request.
    Send(Target, Bytes),
    End(ProcessId),
}

impl<T> RequestHandle<T> {
    pub(super) const fn new(owner: Owner) -> Self {
        Self { owner, outcome: PhantomData }
    }

    /// The ticket that identifies this request in [`EndpointEvent::Outcome`](super::EndpointEvent).
    #[must_use]
    pub const fn ticket(&self) -> Ticket {
        self.owner.ticket
    }
}

impl<E> Listener<E> {
    /// The ticket of the listener's subscribe or join request.
    #[must_use]
    pub const fn ticket(&self) -> Ticket {
        self.feed.ticket()
    }

    /// The listener's process. It can join groups, carry a presence value, and hold leases.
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

    /// Stores the outcome of a request. Returns whether its handle is still alive, and the cleanup
    /// to run if the request has failed or the handle was dropped.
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
        // The handle may belong to another endpoint, whose tickets overlap with ours.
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

    /// Removes the entries of dropped handles, and returns their cleanups.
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
