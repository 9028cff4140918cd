//! What the steps of an actor know about its callers.
//!
//! On a driver with threads the actor asks the table of calls. A [`ProcessHost`](crate::process_host::ProcessHost)
//! runs steps without its node, so there each actor has a copy of the waits of its own callers.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;
use core::panic::RefUnwindSafe;

use super::ServerKind;
use super::counters::Tally;
use super::queue::{ServerQueue, Serving, Take, Turn};
use super::trace::Handlers;
use super::wait::Wait;
use crate::interface::declaration::is_service;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, ProcessName, ReplyTo, Serial, TraceParent};

/// The tables of calls of a driver with threads; for drivers. See
/// [`Runner::share_callers`](crate::processes::host::Runner::share_callers).
#[cfg_attr(not(api_check), doc(hidden))]
pub trait SharedCallers: Send + Sync + RefUnwindSafe {
    /// Calls [`CallTable::take_request`](super::CallTable::take_request) of the table of this request, and
    /// [`CallTable::trace_of`](super::CallTable::trace_of) under the same lock.
    fn take_request(
        &self,
        request: &ReplyTo,
        server: Serial,
        serving: Serving,
    ) -> (Turn, Option<TraceParent>);

    /// Calls [`CallTable::trace_of`](super::CallTable::trace_of) of the table of this request.
    fn trace_of(&self, request: &ReplyTo) -> Option<TraceParent>;

    /// Calls [`CallTable::time_left`](super::CallTable::time_left) of the table of this request.
    fn time_left(&self, request: &ReplyTo) -> Option<Duration>;
}

/// The callers of one actor.
pub(crate) struct Callers {
    pub(crate) serving: Serving,
    /// The actor puts requests aside, so it asks for their turn itself.
    pub(crate) is_deferring: bool,
    /// The node shuts down, and the actor ends as soon as its running handler has finished.
    pub(crate) is_finishing: bool,
    pub(crate) handlers: Handlers,
    source: Source,
}

enum Source {
    /// The driver tells nothing, so the actor begins every request.
    Unknown,
    Shared(Arc<dyn SharedCallers>),
    Copied(Box<Copied>),
}

/// What a host copies of an open call.
pub(super) type CopiedCall = (Wait, Option<TraceParent>);

struct Copied {
    waits: OrderedMap<ReplyTo, CopiedCall>,
    queue: ServerQueue,
    tally: Arc<Tally>,
}

/// The end of a call that a process of this node serves.
#[derive(Debug)]
pub(crate) struct EndedRequest {
    pub(crate) server: Serial,
    pub(super) request: ReplyTo,
    /// The time, if the call has ended without an answer.
    pub(super) gone: Option<Instant>,
}

impl Callers {
    /// For a process that starts under this name. The servers of the library begin every request,
    /// since a late `Release` or `Leave` must still take effect.
    pub(crate) fn new(name: Option<&ProcessName>) -> Self {
        let serving = Serving::new(ServerKind::Process, name.is_some_and(is_of_library));
        let handlers = Handlers::new(serving.begins_all);
        Self {
            serving,
            is_deferring: false,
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

    /// Copies the wait of a request that arrives. Returns `false` if the server refuses it.
    ///
    /// A request of the server's own node is refused only at its turn. A caller that repeats at once would
    /// otherwise never let the time pass.
    pub(crate) fn admits(
        &mut self,
        (request, is_local): (ReplyTo, bool),
        (mut wait, trace): CopiedCall,
        tally: &Arc<Tally>,
    ) -> bool {
        if !self.are_known() {
            let waits = OrderedMap::new();
            let queue = ServerQueue::default();
            let tally = Arc::clone(tally);
            self.source = Source::Copied(Box::new(Copied { waits, queue, tally }));
        }
        let Source::Copied(copied) = &mut self.source else { return true };
        let is_admitted = is_local || copied.queue.admits(&mut wait, tally);
        if is_admitted {
            copied.waits.insert(request, (wait, trace));
        }
        is_admitted
    }

    pub(crate) fn on_end(&mut self, &EndedRequest { request, gone, .. }: &EndedRequest) {
        if let Source::Copied(copied) = &mut self.source
            && let Some((wait, _)) = copied.waits.remove(&request)
        {
            copied.queue.on_end(request, &wait, gone);
        }
    }

    /// The process `me` takes a request. Returns its trace context too.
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
            Source::Copied(copied) => {
                let Copied { waits, queue, tally } = &mut **copied;
                let (wait, trace) =
                    waits.get_mut(request).map(|(wait, trace)| (wait, *trace)).unzip();
                (queue.take((request, wait), serving, tally, || now), trace.flatten())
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

    /// Ends a step. Only the handler of a behavior can outlast it.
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
