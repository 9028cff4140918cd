//! How an actor finds out, during a step, whether its callers are still waiting.
//!
//! On a multi-threaded driver the actor queries the shared call table. A
//! [`ProcessHost`](crate::driver::process_host::ProcessHost) runs steps without access to its node, so
//! there each actor keeps a copy of the timeout state of its own callers.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::panic::RefUnwindSafe;

use super::ServerKind;
use super::counters::AtomicCounters;
use super::queue::{ServerQueue, Serving, Take, Turn};
use super::trace::Handlers;
use super::wait::Wait;
use crate::interface::declaration::is_service;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant, ProcessName, ReplyTo, Serial, TraceParent};

/// An actor's access to the call tables of a multi-threaded driver; for drivers. See
/// [`Runner::share_callers`](crate::processes::host::Runner::share_callers).
#[doc(hidden)]
pub trait SharedCallers: Send + Sync + RefUnwindSafe {
    /// Calls [`CallTable::take_request`](super::CallTable::take_request) and
    /// [`CallTable::trace_of`](super::CallTable::trace_of) under one lock, on the table that holds
    /// this request.
    fn take_request(
        &self,
        request: &ReplyTo,
        server: Serial,
        serving: Serving,
    ) -> (Turn, Option<TraceParent>);

    /// Calls [`CallTable::trace_of`](super::CallTable::trace_of) on the table of this request.
    fn trace_of(&self, request: &ReplyTo) -> Option<TraceParent>;

    /// Calls [`CallTable::time_left`](super::CallTable::time_left) on the table of this request.
    fn time_left(&self, request: &ReplyTo) -> Option<Duration>;
}

/// The callers of one actor.
pub(crate) struct Callers {
    pub(crate) serving: Serving,
    /// The actor buffers requests internally, so it checks each for expiry itself when it dequeues
    /// it.
    pub(crate) is_deferring: bool,
    /// See [`Actor::dequeues_requests`](crate::processes::Actor::dequeues_requests).
    pub(crate) dequeues_all: bool,
    /// The node is shutting down, and the actor exits as soon as its running handler has finished.
    pub(crate) is_finishing: bool,
    pub(crate) handlers: Handlers,
    source: Source,
}

enum Source {
    /// The driver provides no information about callers, so the actor handles every request.
    Unknown,
    Shared(Arc<dyn SharedCallers>),
    Copied(Box<Copied>),
}

/// The part of an open call that a `ProcessHost` copies to the actor that serves it.
pub(super) type CopiedCall = (Wait, Option<TraceParent>);

struct Copied {
    waits: OrderedMap<ReplyTo, CopiedCall>,
    queue: ServerQueue,
    /// The requests that the actor has dequeued, until its host collects them.
    taken: Option<Vec<ReplyTo>>,
    /// The queued requests that a shutdown has refused.
    refused: OrderedSet<ReplyTo>,
    atomic_counters: Arc<AtomicCounters>,
}

/// Tells a local server that one of the calls to it has completed or was abandoned.
#[derive(Debug)]
pub(crate) struct EndedRequest {
    pub(crate) server: Serial,
    pub(crate) request: ReplyTo,
    /// When the caller stopped waiting. `None` if the call got a reply.
    pub(super) abandoned_at: Option<Instant>,
    /// Whether a shutdown has refused the request, so that the server must skip it.
    pub(super) is_refused: bool,
}

impl Callers {
    /// Creates the state for a process that starts under this name. Library servers handle even
    /// expired requests, because a late `Release` or `Leave` must still take effect.
    pub(crate) fn new(name: Option<&ProcessName>) -> Self {
        let serving = Serving::new(ServerKind::Process, name.is_some_and(is_of_library));
        let handlers = Handlers::new(serving.begins_all);
        Self {
            serving,
            is_deferring: false,
            dequeues_all: false,
            is_finishing: false,
            handlers,
            source: Source::Unknown,
        }
    }

    pub(crate) fn share(&mut self, callers: Arc<dyn SharedCallers>) {
        self.source = Source::Shared(callers);
    }

    pub(crate) const fn are_known(&self) -> bool {
        !matches!(self.source, Source::Unknown)
    }

    /// Records the timeout state of an incoming request. Returns `false` if the server sheds it.
    ///
    /// A request from the local node is shed only when the server dequeues it. Otherwise a caller
    /// that retries immediately would spin, and time would never advance.
    pub(crate) fn admits(
        &mut self,
        (request, is_local): (ReplyTo, bool),
        (mut wait, trace): CopiedCall,
        atomic_counters: &Arc<AtomicCounters>,
    ) -> bool {
        // The first request creates the local copy of the callers' state.
        if !self.are_known() {
            let waits = OrderedMap::new();
            let queue = ServerQueue::default();
            let atomic_counters = Arc::clone(atomic_counters);
            let copied =
                Copied { waits, queue, taken: None, refused: OrderedSet::new(), atomic_counters };
            self.source = Source::Copied(Box::new(copied));
        }
        let Source::Copied(copied) = &mut self.source else { return true };
        let is_admitted = is_local || copied.queue.admits(&mut wait, atomic_counters);
        if is_admitted {
            copied.waits.insert(request, (wait, trace));
        }
        is_admitted
    }

    /// Returns the requests that the actor has not begun, and begins the record of [`Callers::collect_taken`].
    pub(crate) fn track_queued(&mut self) -> Vec<ReplyTo> {
        let Source::Copied(copied) = &mut self.source else { return Vec::new() };
        copied.taken = Some(Vec::new());
        let queued = copied.waits.iter().filter(|(_, (wait, _))| wait.is_untouched());
        queued.map(|(request, _)| *request).collect()
    }

    /// Returns the requests that the actor has dequeued since the last call. The first call begins
    /// that record.
    pub(crate) fn collect_taken(&mut self) -> Vec<ReplyTo> {
        let Source::Copied(copied) = &mut self.source else { return Vec::new() };
        copied.taken.replace(Vec::new()).unwrap_or_default()
    }

    pub(crate) fn on_end(&mut self, ended: &EndedRequest) {
        let &EndedRequest { request, abandoned_at, is_refused, .. } = ended;
        if let Source::Copied(copied) = &mut self.source
            && let Some((wait, _)) = copied.waits.remove(&request)
        {
            copied.queue.on_end(request, &wait, abandoned_at);
            copied.refused.extend(is_refused.then_some(request));
        }
    }

    /// Decides what the process `me` does with a request that it has dequeued. Also returns the
    /// trace context of the request.
    #[inline]
    pub(crate) fn take(
        &mut self,
        now: Instant,
        me: Serial,
        request: &ReplyTo,
        take: Take,
    ) -> (Turn, Option<TraceParent>) {
        let serving = Serving { take, ..self.serving };
        match &mut self.source {
            Source::Unknown => (Turn::Begin(None), None),
            Source::Shared(callers) => callers.take_request(request, me, serving),
            Source::Copied(copied) if copied.refused.contains(request) => (Turn::Skip, None),
            Source::Copied(copied) => {
                let Copied { waits, queue, taken, atomic_counters, .. } = &mut **copied;
                taken.iter_mut().for_each(|taken| taken.push(*request));
                let (wait, trace) =
                    waits.get_mut(request).map(|(wait, trace)| (wait, *trace)).unzip();
                (queue.take((request, wait), serving, atomic_counters, || now), trace.flatten())
            }
        }
    }

    pub(super) fn trace_of(&self, request: &ReplyTo) -> Option<TraceParent> {
        match &self.source {
            Source::Unknown => None,
            Source::Shared(callers) => callers.trace_of(request),
            Source::Copied(copied) => copied.waits.get(request)?.1,
        }
    }

    /// Ends a step. Only the handler of a behavior can span several steps, so any other handler
    /// ends here.
    #[inline]
    pub(crate) fn end_step(&mut self) {
        if self.is_deferring { self.handlers.pause() } else { self.handlers.end() }
    }

    pub(crate) fn time_left(&self, now: Instant, request: &ReplyTo) -> Option<Duration> {
        match &self.source {
            Source::Unknown => None,
            Source::Shared(callers) => callers.time_left(request),
            Source::Copied(copied) => {
                copied.waits.get(request).map_or(Some(Duration::ZERO), |(wait, _)| wait.left(now))
            }
        }
    }
}

/// Whether a process or a function with this name belongs to the library.
pub(super) fn is_of_library(name: &ProcessName) -> bool {
    name.is_reserved() || is_service(name.as_str())
}

impl fmt::Debug for Callers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callers").field("serving", &self.serving).finish_non_exhaustive()
    }
}
