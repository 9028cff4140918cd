//! Tracks the unfinished work of one keyed server, which decides when it can stop or move.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Instant, ReplyTo};

/// The unanswered requests of a server, and its suspended async handler, if any.
///
/// The node's limits on calls and on deferred inputs bound the requests. If another process answers on the
/// server's behalf, the entry stays until the server next polls its node, which it does once a second.
#[derive(Debug)]
pub(super) struct Work {
    /// The requests whose handlers have not begun, in arrival order.
    queued: VecDeque<Queued>,
    /// The requests whose handlers have begun, with their start times.
    begun: OrderedMap<ReplyTo, Instant>,
    /// The entries of `begun`, oldest first.
    by_age: OrderedSet<(Instant, ReplyTo)>,
    pub(super) handler: Option<Handler>,
}

/// A request that waits for its handler.
#[derive(Clone, Copy, Debug)]
pub(super) struct Queued {
    pub(super) request: ReplyTo,
    pub(super) arrived: Instant,
    pub(super) is_nested: bool,
}

/// An async handler that is suspended at an `await`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handler {
    /// Identifies the handler within its server.
    pub(super) number: u64,
    pub(super) began: Instant,
    /// Whether it has been reported as hanging, which happens only once.
    pub(super) was_reported: bool,
}

impl Work {
    pub(super) const fn new() -> Self {
        Self {
            queued: VecDeque::new(),
            begun: OrderedMap::new(),
            by_age: OrderedSet::new(),
            handler: None,
        }
    }

    /// Records a request just before it is passed to the server's behavior.
    #[inline]
    pub(super) fn on_request(&mut self, now: Instant, request: ReplyTo, is_nested: bool) {
        self.queued.push_back(Queued { request, arrived: now, is_nested });
    }

    /// Forgets a request that is answered, or whose caller has gone.
    #[inline]
    pub(super) fn close(&mut self, request: ReplyTo) {
        if self.queued.front().is_some_and(|first| first.request == request) {
            self.queued.pop_front();
        } else if let Some(began) = self.begun.remove(&request) {
            self.by_age.remove(&(began, request));
        } else if let Some(index) = self.queued.iter().position(|other| other.request == request) {
            self.queued.remove(index);
        }
    }

    /// Updates the state after the server has handled an input. `deferred` is the number of requests that it
    /// still has queued, so all older ones have begun. `handler` identifies its suspended handler.
    ///
    /// Returns the last request that has just begun and is still unanswered.
    #[inline]
    pub(super) fn on_step(
        &mut self,
        now: Instant,
        deferred: usize,
        handler: Option<u64>,
    ) -> Option<Queued> {
        let mut last_begun = None;
        while self.queued.len() > deferred
            && let Some(queued) = self.queued.pop_front()
        {
            last_begun = Some(queued);
            self.begun.insert(queued.request, now);
            self.by_age.insert((now, queued.request));
        }
        if self.handler.map(|handler| handler.number) != handler {
            self.handler =
                handler.map(|number| Handler { number, began: now, was_reported: false });
        }
        last_begun
    }

    /// Returns when the oldest unfinished work began.
    #[inline]
    pub(super) fn oldest(&self) -> Option<Instant> {
        let request = self.by_age.first().map(|(began, _)| *began);
        request.into_iter().chain(self.handler.map(|handler| handler.began)).min()
    }

    /// Whether a caller waits for a request whose handler has begun.
    #[inline]
    pub(super) const fn is_awaited(&self) -> bool {
        !self.begun.is_empty()
    }

    pub(super) fn has_requests(&self) -> bool {
        self.is_awaited() || !self.queued.is_empty()
    }

    /// Whether any queued request comes from the handler of a keyed server.
    pub(super) fn has_nested(&self) -> bool {
        self.queued.iter().any(|queued| queued.is_nested)
    }

    /// Returns the arrival time of the oldest queued request.
    pub(super) fn queued_since(&self) -> Option<Instant> {
        self.queued.front().map(|queued| queued.arrived)
    }

    pub(super) fn begun(&self) -> Vec<ReplyTo> {
        self.begun.keys().copied().collect()
    }

    /// Returns the queued requests for which `wanted(is_nested)` is true.
    pub(super) fn queued(&self, wanted: impl Fn(bool) -> bool) -> Vec<ReplyTo> {
        let queued = self.queued.iter().filter(|queued| wanted(queued.is_nested));
        queued.map(|queued| queued.request).collect()
    }
}
