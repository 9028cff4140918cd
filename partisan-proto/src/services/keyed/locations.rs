//! A node's cache of the server for each key.
//!
//! A driver reads the cache on every call, from any thread. So the cache is split into parts that can be locked
//! separately, and each entry also caches the driver's handle of its server. As a result, the handle of a stopped
//! server stays in memory until its key is called again or its part is cleared.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::any::Any;
use core::fmt;
use core::hash::BuildHasher;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::KeyedError;
use super::error::is_permanent;
use super::messages::unserved;
use crate::types::ordered::OrderedMap;
use crate::types::sync::Mutex;
use crate::types::{CallError, Duration, Failure, Instant, NodeId, ProcessId};

/// The maximum number of keys in one part. This also bounds the harm of keys whose hashes collide.
pub(super) const MAX_PER_PART: usize = 1_024;
/// After a server has refused a call as overloaded, this many timeouts are attributed to that
/// overload, and do not evict it from the cache.
const TIMEOUTS_PER_REFUSAL: u8 = 8;

/// One of the [`Locations::PARTS`] parts of a node's cache from keys to servers. A part is cleared when it would
/// exceed 1,024 keys.
///
/// An entry may be stale. A call to a stale server does not run, and [`Locations::on_call_failed`] detects that.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Locations {
    servers: HashMap<Box<str>, Location, FixedState>,
    /// The servers that shed load, each with the number of further timeouts to attribute to overload. Kept
    /// separately from `servers`, because refusals also arrive while a location is being looked up.
    overloaded: OrderedMap<ProcessId, u8>,
}

#[derive(Debug)]
struct Location {
    server: ProcessId,
    handle: Option<Arc<dyn Any + Send + Sync>>,
}

/// A call that goes straight to the cached server of its key, past the router: see [`Locations::begin_call`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
#[doc(hidden)]
pub struct DirectCall {
    /// The process to call, with the whole timeout.
    pub server: ProcessId,
    /// Whether to wrap the request in `nested_request`.
    pub is_nested: bool,
    began: Instant,
    timeout: Duration,
}

/// All parts of the [`Locations`] of a router, which a driver may keep behind its own locks.
#[doc(hidden)]
pub trait SharedLocations: fmt::Debug + Send {
    /// Calls `change` once with the part that has this number.
    fn with(&mut self, part: usize, change: &mut dyn FnMut(&mut Locations));
}

/// The parts of a router whose driver has no locks of its own.
#[derive(Clone, Debug)]
pub(super) struct OwnLocations(Arc<Mutex<Vec<Locations>>>);

impl Locations {
    /// The number of parts.
    pub const PARTS: usize = 256;

    /// Returns the number of the part for a key.
    #[inline]
    #[must_use]
    pub fn part_of(key: &str) -> usize {
        // Use middle bits, because the hash table within a part uses the lowest and the highest ones.
        usize::from((FixedState::default().hash_one(key) >> 16) as u8)
    }

    /// Begins a call to the cached server of a key. Returns `None` if the call must go to the router.
    ///
    /// `is_in_server` says that the handler of a keyed server calls. `create` makes the driver's handle of the
    /// server, once for each location. If the call fails, pass its error to [`Locations::on_call_failed`].
    #[inline]
    pub fn begin_call<H: Any + Send + Sync>(
        &mut self,
        now: Instant,
        key: &str,
        timeout: Duration,
        is_in_server: bool,
        create: impl FnOnce(ProcessId) -> H,
    ) -> Option<(DirectCall, Arc<H>)> {
        let (server, handle) = self.handle(key, create)?;
        Some((DirectCall { server, is_nested: is_in_server, began: now, timeout }, handle))
    }

    /// Handles the failure of a direct call. `Ok` means that it has not run, and holds the timeout with which
    /// the driver must repeat it through the router.
    ///
    /// # Errors
    /// The outcome for the caller, if the call must not be repeated.
    pub fn on_call_failed(
        &mut self,
        now: Instant,
        key: &str,
        call: DirectCall,
        error: CallError,
    ) -> Result<Duration, KeyedError> {
        self.on_failure(key, call.server, error)?;
        Ok(call.timeout.saturating_sub(now.since(call.began)))
    }

    /// Returns the process to call for a key, and the driver's handle of it. `create` makes the handle, once
    /// for each location. Without a location, the call goes to the router.
    #[inline]
    pub fn handle<H: Any + Send + Sync>(
        &mut self,
        key: &str,
        create: impl FnOnce(ProcessId) -> H,
    ) -> Option<(ProcessId, Arc<H>)> {
        let Location { server, handle, .. } = self.servers.get_mut(key)?;
        let handle = handle.get_or_insert_with(|| Arc::new(create(*server)));
        Some((*server, Arc::clone(handle).downcast().ok()?))
    }

    /// Handles a failed call to a cached server. `Ok` means that the request did not run, so the driver should
    /// retry it through the router.
    ///
    /// # Errors
    /// The outcome for the caller, if the request must not be repeated.
    pub fn on_failure(
        &mut self,
        key: &str,
        server: ProcessId,
        error: CallError,
    ) -> Result<(), KeyedError> {
        let is_unserved = match &error {
            CallError::NotSent(error) => !is_permanent(error),
            CallError::Failed(Failure::NoProcess) => true,
            CallError::Failed(Failure::Exited(reason)) => *reason == unserved(server),
            _ => false,
        };
        if is_unserved || self.suspects(server, &error) {
            self.forget(key, server);
        }
        if is_unserved { Ok(()) } else { Err(KeyedError::of_server(error)) }
    }

    /// Decides whether a failure suggests that a server is gone. One that sheds load is alive, and looking it up
    /// again would cost the next calls a round trip that makes them time out too.
    fn suspects(&mut self, server: ProcessId, error: &CallError) -> bool {
        match error {
            CallError::Failed(Failure::Overloaded) => {
                if self.overloaded.len() >= MAX_PER_PART {
                    self.overloaded = OrderedMap::new();
                }
                self.overloaded.insert(server, TIMEOUTS_PER_REFUSAL);
            }
            CallError::Timeout => match self.overloaded.get_mut(&server) {
                Some(left @ 1..) => *left -= 1,
                _ => return true,
            },
            _ => {}
        }
        false
    }

    pub(super) fn get(&self, key: &str) -> Option<ProcessId> {
        self.servers.get(key).map(|location| location.server)
    }

    pub(super) fn insert(&mut self, key: &str, server: ProcessId) {
        // Callers are not told when an idle server stops, so this is what evicts its stale entry.
        if self.servers.len() >= MAX_PER_PART {
            self.servers.clear();
        }
        self.servers.insert(key.into(), Location { server, handle: None });
    }

    pub(super) fn forget(&mut self, key: &str, server: ProcessId) {
        // A concurrent call may already have cached the server's successor.
        if self.get(key) == Some(server) {
            self.servers.remove(key);
        }
    }

    pub(super) fn forget_keys(&mut self, is_stale: impl Fn(&str) -> bool) {
        self.servers.retain(|key, _| !is_stale(key));
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.servers.retain(|_, location| location.server.node != node);
    }
}

impl dyn SharedLocations {
    /// Calls `change` with the part for a key.
    pub(super) fn at(&mut self, key: &str, mut change: impl FnMut(&mut Locations)) {
        self.with(Locations::part_of(key), &mut change);
    }
}

impl OwnLocations {
    /// Calls `visit` with the part for a key.
    pub(super) fn visit<R>(&self, key: &str, visit: impl FnOnce(&mut Locations) -> R) -> R {
        visit(&mut self.0.lock()[Locations::part_of(key)])
    }
}

impl Default for OwnLocations {
    fn default() -> Self {
        Self(Arc::new(Mutex::new((0..Locations::PARTS).map(|_| Locations::default()).collect())))
    }
}

impl SharedLocations for OwnLocations {
    fn with(&mut self, part: usize, change: &mut dyn FnMut(&mut Locations)) {
        change(&mut self.0.lock()[part]);
    }
}
