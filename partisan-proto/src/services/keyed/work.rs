//! What one server has taken on and not finished.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Instant, ReplyTo};

/// The requests that a behavior has got and whose callers wait, and its handler that waits.
///
/// The limits of calls and of held inputs bound these requests. One that another process has answered stays until
/// the server asks its node about it, which it does once a second.
#[derive(Debug)]
pub(super) struct Work {
    /// The requests that the behavior has not begun, in their order.
    queued: VecDeque<Queued>,
    begun: OrderedMap<ReplyTo, Instant>,
    by_age: OrderedSet<(Instant, ReplyTo)>,
    pub(super) handler: Option<Handler>,
}

/// A request that the behavior has got.
#[derive(Clone, Copy, Debug)]
struct Queued {
    request: ReplyTo,
    arrived: Instant,
    is_nested: bool,
}

/// A handler that waits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handler {
    /// Tells it from the other handlers of its server.
    pub(super) number: u64,
    pub(super) began: Instant,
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

    /// Notes a request that the behavior gets next.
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
        } else if let Some(place) = self.queued.iter().position(|other| other.request == request) {
            self.queued.remove(place);
        }
    }

    /// Notes the state after a step: how many requests the behavior holds back, and the number of its handler
    /// that waits. Returns the request that the step has begun and not answered, and whether that is nested.
    #[inline]
    pub(super) fn on_step(
        &mut self,
        now: Instant,
        held: usize,
        handler: Option<u64>,
    ) -> Option<(ReplyTo, bool)> {
        let mut last = None;
        while self.queued.len() > held
            && let Some(Queued { request, is_nested, .. }) = self.queued.pop_front()
        {
            last = Some((request, is_nested));
            self.begun.insert(request, now);
            self.by_age.insert((now, request));
        }
        if self.handler.map(|handler| handler.number) != handler {
            self.handler =
                handler.map(|number| Handler { number, began: now, was_reported: false });
        }
        last
    }

    /// Returns when the oldest unfinished work began.
    #[inline]
    pub(super) fn oldest(&self) -> Option<Instant> {
        let request = self.by_age.first().map(|(began, _)| *began);
        request.into_iter().chain(self.handler.map(|handler| handler.began)).min()
    }

    /// Whether the caller of a begun request waits.
    #[inline]
    pub(super) const fn is_awaited(&self) -> bool {
        !self.begun.is_empty()
    }

    pub(super) fn has_requests(&self) -> bool {
        self.is_awaited() || !self.queued.is_empty()
    }

    /// Whether a nested request is among those that the behavior has not begun.
    pub(super) fn has_nested(&self) -> bool {
        self.queued.iter().any(|queued| queued.is_nested)
    }

    /// Returns when the next request to begin has arrived.
    pub(super) fn queued_since(&self) -> Option<Instant> {
        self.queued.front().map(|queued| queued.arrived)
    }

    pub(super) fn begun(&self) -> Vec<ReplyTo> {
        self.begun.keys().copied().collect()
    }

    /// Returns the requests that the behavior has not begun, if `wanted` accepts whether they are nested.
    pub(super) fn queued(&self, wanted: impl Fn(bool) -> bool) -> Vec<ReplyTo> {
        let queued = self.queued.iter().filter(|queued| wanted(queued.is_nested));
        queued.map(|queued| queued.request).collect()
    }
}
