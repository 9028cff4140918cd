//! The state of a node's calls, and the limits on it.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::Hasher;
use core::mem;

use super::backlog::{Backlog, CallMessage, Outgoing, no_call};
use super::callers::{CopiedCall, EndedRequest};
use super::counters::AtomicCounters;
use super::go_away::ReplyLedger;
use super::open::{OpenCall, OpenCalls};
use super::parked::Parked;
use super::queue::{ServerQueue, Serving, Turn};
use super::wait::{Stage, Wait};
use super::{CallCounters, CallRoute, Deadline};
use crate::config::CallConfig;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::planted::Bug;
use crate::types::{CallError, Duration, Failure, Instant, NodeId, ReplyTo, Serial, TraceParent};

/// The table remembers between this many and twice this many abandoned requests from peers. The
/// reply to an older one is sent anyway, and the peer drops it.
const ABANDONED_PER_GENERATION: usize = 1 << 14;
/// The maximum delay before a local caller is told that its call was shed.
const MAX_REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// The calls that a node makes and serves, one entry for each. [`Calls`](super::Calls) changes it.
///
/// `C` is the driver's handle of a caller. The table returns it exactly once, when the call ends.
#[derive(Debug)]
#[doc(hidden)]
pub struct CallTable<C> {
    pub(super) limits: CallConfig,
    pub(super) open: OpenCalls<C>,
    pub(super) backlog: Backlog,
    pub(super) parked: Parked,
    pub(super) ledger: ReplyLedger,
    pub(super) counters: CallCounters,
    /// How many open calls this node has made.
    made: usize,
    /// How many of those calls have a local server.
    local: usize,
    /// How many open calls each peer has made.
    incoming: OrderedMap<NodeId, usize>,
    queues: Queues,
    atomic_counters: Arc<AtomicCounters>,
    /// The abandoned requests from peers, in two generations, the newer first. Replies to them are
    /// dropped. Other replies without an open call must be sent, because another node may have
    /// received the request.
    abandoned: [OrderedSet<ReplyTo>; 2],
    /// The library processes that are known to make calls.
    pub(super) of_library: OrderedSet<Serial>,
    /// The processes that send nothing but one stream.
    pub(super) stream_senders: OrderedSet<Serial>,
    /// Whether the node is shutting down with `refuse_queued_at_shutdown`.
    refuses_queued: bool,
    /// The requests that the shutdown has failed although their server may still dequeue them.
    pub(super) refused: OrderedSet<ReplyTo>,
    /// The trace contexts of the open calls that this node serves. Most calls have none.
    traces: OrderedMap<ReplyTo, TraceParent>,
}

/// Where the load shedding state of the servers' queues is kept.
#[derive(Debug)]
enum Queues {
    /// Nowhere, because the driver does not support expiry. Connections shed no load either.
    Off,
    /// Nowhere, because the driver of the `Node` runs the servers in its own way.
    Unknown,
    /// In this table. A server without an entry has nothing to skip or to refuse.
    Here(OrderedMap<Serial, ServerQueue>),
    /// In a `ProcessHost`. Contains the ended requests that the host has not collected yet.
    InHost(Vec<EndedRequest>),
}

/// Why a call is not passed to its server.
#[derive(Debug)]
pub(super) enum Refused<C> {
    /// Another call has this address.
    Duplicate,
    /// The call has failed with this error. Contains its caller.
    Failed(Option<C>, CallError),
    /// The call was shed, and its caller gets the error at this deadline.
    Later(Deadline),
}

/// A call that has left the table.
#[derive(Debug)]
pub(super) struct Ended<C> {
    /// `None` if a peer made the call.
    pub(super) caller: Option<C>,
    /// `None` if no other node knows of the call.
    pub(super) route: Option<CallRoute>,
    pub(super) wait: Wait,
}

impl<C> CallTable<C> {
    /// An empty table.
    #[must_use]
    pub fn new(limits: CallConfig) -> Self {
        Self {
            limits,
            open: OpenCalls::new(),
            backlog: Backlog::default(),
            parked: Parked::default(),
            ledger: ReplyLedger::default(),
            counters: CallCounters::default(),
            made: 0,
            local: 0,
            incoming: OrderedMap::new(),
            queues: Queues::Off,
            atomic_counters: Arc::default(),
            abandoned: [OrderedSet::new(), OrderedSet::new()],
            of_library: OrderedSet::new(),
            stream_senders: OrderedSet::new(),
            refuses_queued: false,
            refused: OrderedSet::new(),
            traces: OrderedMap::new(),
        }
    }

    /// An empty table that skips expired requests and sheds load. Its driver calls
    /// [`CallTable::take_request`] for each request, and [`Calls::flush`](super::Calls::flush)
    /// after each [`CallDriver::on_blocked`](super::CallDriver::on_blocked).
    #[must_use]
    pub fn with_expiry(limits: CallConfig) -> Self {
        Self { queues: Queues::Here(OrderedMap::new()), ..Self::new(limits) }
    }

    /// The table of a `Node`.
    pub(crate) fn of_node(limits: CallConfig) -> Self {
        Self { queues: Queues::Unknown, ..Self::new(limits) }
    }

    /// Decides what a server does with a request that it has dequeued. For functions, the server is
    /// [`Serial::NODE`].
    #[inline]
    pub fn take_request(
        &mut self,
        request: &ReplyTo,
        (server, serving): (Serial, Serving),
        now: impl FnOnce() -> Instant,
    ) -> Turn {
        // An ended process goes on until its thread yields.
        if self.is_refused_by_shutdown(request) {
            return Turn::Skip;
        }
        let Queues::Here(queues) = &mut self.queues else { return Turn::Begin(None) };
        let request = (request, self.open.get_mut(request).map(|call| &mut call.wait));
        with_queue(queues, server, |queue| queue.take(request, serving, &self.atomic_counters, now))
    }

    /// The caller's remaining time, for a request that this node has received. Zero if the call has
    /// ended; `None` if it has no timeout, or if the caller's node does not send timeouts.
    #[must_use]
    pub fn time_left(&self, request: &ReplyTo, now: Instant) -> Option<Duration> {
        self.open.get(request).map_or(Some(Duration::ZERO), |call| call.wait.left(now))
    }

    /// The trace context of a request that this node has received and not yet replied to.
    #[inline]
    #[must_use]
    pub fn trace_of(&self, request: &ReplyTo) -> Option<TraceParent> {
        if self.traces.is_empty() { None } else { self.traces.get(request).copied() }
    }

    /// Returns the number of open calls that this node has made, and the number that it serves.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.made, self.local + self.incoming.values().sum::<usize>())
    }

    /// Whether a call has no outcome yet, as far as this node knows.
    #[must_use]
    pub fn contains(&self, call: &ReplyTo) -> bool {
        self.open.contains(call)
    }

    /// Whether a call that this node has made was shed. Its caller gets the error after a short
    /// delay.
    #[must_use]
    pub fn is_refused(&self, call: &ReplyTo) -> bool {
        self.open.get(call).is_some_and(|call| call.wait.stage == Stage::Refused)
    }

    /// The call counters, without the counts for each kind of server.
    #[must_use]
    pub const fn counters(&self) -> CallCounters {
        self.counters
    }

    /// All call counters.
    #[must_use]
    pub fn all_counters(&self) -> CallCounters {
        self.atomic_counters.merged_with(self.counters)
    }

    /// The connections that have a backlog of requests, replies or withdrawals. Messages must not
    /// overtake that backlog.
    pub fn blocked_routes(&self) -> impl Iterator<Item = CallRoute> {
        self.backlog.routes()
    }

    /// The [blocked routes](Self::blocked_routes) to one peer.
    pub(crate) fn blocked_routes_to(&self, peer: NodeId) -> impl Iterator<Item = CallRoute> {
        self.backlog.routes_to(peer)
    }

    /// Whether a connection is one of the [blocked routes](Self::blocked_routes).
    #[doc(hidden)]
    #[must_use]
    pub fn is_blocked(&self, route: CallRoute) -> bool {
        self.backlog.has_queue(route)
    }

    /// Records that the backlog of a connection may be able to advance, for example because the
    /// connection has drained. The table does so itself for the causes that it knows.
    #[doc(hidden)]
    pub fn request_flush(&mut self, route: CallRoute) {
        self.backlog.flush_requests.insert(route);
    }

    /// Takes the connections for which the driver must call
    /// [`Calls::flush_route`](super::Calls::flush_route). `None` if there are none.
    #[doc(hidden)]
    #[inline]
    pub fn take_flush_requests(&mut self) -> Option<Vec<CallRoute>> {
        let requests = &mut self.backlog.flush_requests;
        (!requests.is_empty()).then(|| mem::take(requests).iter().copied().collect())
    }

    /// When the driver must call [`Calls::on_timer`](super::Calls::on_timer), and which call times
    /// out then. Each [`Deadline::After`](super::Deadline::After) counts from `now`.
    pub fn next_deadline(&mut self, now: Instant) -> Option<(Instant, ReplyTo)> {
        self.open.start_deadlines(now);
        let call = self.open.first_deadline();
        let Some((at, route)) = self.backlog.probe_deadline() else { return call };
        // The deadline of a probe competes with those of the calls.
        call.into_iter().chain([(at, no_call(route.peer))]).min()
    }

    /// Records that the node has begun to stop its processes: see
    /// [`CallConfig::refuse_queued_at_shutdown`].
    #[doc(hidden)]
    pub fn on_stopping(&mut self) {
        self.refuses_queued = self.limits.refuse_queued_at_shutdown;
    }

    /// Returns whether a shutdown refuses this request, which its server then never begins.
    /// `is_queued_in_host` says that a host knows that it has not been dequeued.
    pub(super) fn refuse_if_queued(&mut self, request: &ReplyTo, is_queued_in_host: bool) -> bool {
        let Some(call) = self.open.get(request).filter(|_| self.refuses_queued) else {
            return false;
        };
        let is_queued_here = matches!(self.queues, Queues::Here(_)) && call.wait.is_untouched();
        let is_refused = (is_queued_here || is_queued_in_host) && !call.wait.keeps_error;
        self.refused.extend(is_refused.then_some(*request));
        is_refused
    }

    #[inline]
    fn is_refused_by_shutdown(&self, request: &ReplyTo) -> bool {
        !self.refused.is_empty() && self.refused.contains(request)
    }

    /// Drops all open calls and their callers without an outcome, because the node has stopped.
    pub fn clear(&mut self) {
        for address in self.open.filter(|_| true) {
            self.end(&address);
        }
        self.backlog = Backlog::default();
        self.parked.clear();
    }

    pub(crate) fn fingerprint(&self, hasher: &mut impl Hasher) {
        self.open.fingerprint(hasher);
        self.backlog.fingerprint(hasher);
    }

    /// The state of an open request that a `ProcessHost` copies to its server.
    pub(crate) fn wait_of(&self, request: &ReplyTo) -> Option<(CopiedCall, &Arc<AtomicCounters>)> {
        Some(((self.open.get(request)?.wait, self.trace_of(request)), &self.atomic_counters))
    }

    pub(super) fn set_trace(&mut self, request: ReplyTo, trace: TraceParent) {
        // Race: another thread may have ended the call, and nothing would remove the context.
        if self.open.contains(&request) {
            self.traces.insert(request, trace);
        }
    }

    /// The requests to local processes that have ended since the host last emptied this list.
    #[inline]
    pub(crate) fn ended_requests(&mut self) -> Option<&mut Vec<EndedRequest>> {
        if !matches!(self.queues, Queues::InHost(_)) {
            self.queues = Queues::InHost(Vec::new());
        }
        let Queues::InHost(ended) = &mut self.queues else { return None };
        (!ended.is_empty()).then_some(ended)
    }

    /// Whether a server may be overloaded. A new request then needs the time of its arrival.
    #[inline]
    pub(super) const fn has_queues(&self) -> bool {
        matches!(&self.queues, Queues::Here(queues) if !queues.is_empty())
    }

    /// Adds and counts a call, unless it exceeds a limit or is shed. `fault` is an error that the
    /// caller of this method has already found. With `is_for_library`, an overloaded connection
    /// does not shed the call.
    #[inline]
    pub(super) fn begin(
        &mut self,
        address: ReplyTo,
        mut call: OpenCall<C>,
        fault: Option<CallError>,
        is_for_library: bool,
    ) -> Result<(), Refused<C>> {
        let has_local_caller = call.caller.is_some();
        let is_remote = call.route.is_some();
        if self.open.contains(&address) {
            return Err(Refused::Duplicate);
        }

        self.counters.asked += u64::from(has_local_caller);
        if let Some(error) =
            fault.or_else(|| self.limit_error(address.node, has_local_caller, is_remote))
        {
            self.counters.overloaded += u64::from(error == CallError::Failed(Failure::Overloaded));
            return Err(Refused::Failed(call.caller, error));
        }

        // The library's calls are exempt from shedding by the connection, but not by the server.
        let is_admitted = (is_for_library || call.wait.is_of_library || self.route_admits(&call))
            && self.admits(&mut call);
        if !is_admitted {
            return Err(self.refuse(address, call));
        }

        self.insert(address, call);
        self.counters.served += u64::from(!has_local_caller || !is_remote);
        Ok(())
    }

    /// Adds a call that has been admitted.
    #[inline]
    pub(super) fn insert(&mut self, address: ReplyTo, call: OpenCall<C>) {
        if call.caller.is_some() {
            self.made += 1;
            self.local += usize::from(call.route.is_none());
        } else {
            *self.incoming.entry(address.node).or_default() += 1;
        }
        self.open.insert(address, call);
    }

    /// Sheds a call. A local caller gets the error only after a delay, because a caller that
    /// retries immediately would starve the server's thread, and would keep a simulated clock from
    /// advancing.
    #[cold]
    fn refuse(&mut self, address: ReplyTo, call: OpenCall<C>) -> Refused<C> {
        self.counters.overloaded += 1;
        let (Some(now), true) = (call.wait.since, call.caller.is_some()) else {
            return Refused::Failed(call.caller, CallError::Failed(Failure::Overloaded));
        };
        let timeout = call.wait.left(now).unwrap_or(Duration::MAX);
        let deadline = Deadline::At(now + MAX_REFUSAL_DELAY.min(timeout / 16));
        let wait = Wait { stage: Stage::Refused, ..Wait::EXEMPT };
        let call = OpenCall { route: None, server: None, deadline: Some(deadline), wait, ..call };
        self.open.insert(address, call);
        self.made += 1;
        self.local += 1;
        Refused::Later(deadline)
    }

    /// Returns the error for a new call if it would exceed `max_asked` or `max_served`.
    #[inline]
    fn limit_error(
        &self,
        node: NodeId,
        has_local_caller: bool,
        is_remote: bool,
    ) -> Option<CallError> {
        let CallConfig { max_asked, max_served, .. } = self.limits;
        let served = match (has_local_caller, is_remote) {
            (true, _) if self.made >= max_asked => {
                return Some(CallError::TooManyCalls { limit: max_asked });
            }
            // An outgoing call counts toward `max_served` on the server's node, not here.
            (true, true) => return None,
            (true, false) => self.local,
            (false, _) => self.incoming.get(&node).copied().unwrap_or(0),
        };
        (served >= max_served).then_some(CallError::Failed(Failure::Overloaded))
    }

    /// Whether the backlog of a new call's connection can accept its request or its reply.
    #[inline]
    fn route_admits(&mut self, call: &OpenCall<C>) -> bool {
        let Some(route) = call.route.filter(|route| self.backlog.has(*route)) else { return true };
        let load = self.backlog.load(route);
        let bytes = match (&call.caller, call.wait.chunk_sender) {
            (None, _) => load.reply_bytes,
            // Streams retry a refused chunk, so they would keep all other calls out.
            (Some(_), None) => load.request_bytes,
            (Some(_), Some(_)) => load.request_bytes + load.chunk_bytes,
        };
        bytes < self.limits.max_waiting_bytes && self.backlog.admits(route, &call.wait)
    }

    /// Whether the queue of a new call's server admits it.
    #[inline]
    fn admits(&mut self, call: &mut OpenCall<C>) -> bool {
        match (&mut self.queues, call.queue()) {
            (Queues::Here(queues), Some(server)) if !queues.is_empty() => {
                with_queue(queues, server, |queue| {
                    queue.admits(&mut call.wait, &self.atomic_counters)
                })
            }
            _ => true,
        }
    }

    /// Removes a call, and its request if that is still in the backlog.
    #[inline]
    pub(super) fn end(&mut self, address: &ReplyTo) -> Option<Ended<C>> {
        self.remove(address, None)
    }

    /// Like [`CallTable::end`], for a caller that has stopped waiting. The server skips the
    /// request, and no reply is sent.
    pub(super) fn on_caller_gone(&mut self, now: Instant, address: &ReplyTo) -> Option<Ended<C>> {
        if matches!(self.queues, Queues::Off) {
            return self.end(address);
        }
        let was_waiting = self.backlog.on_caller_gone(now, address);
        let ended = self.remove(address, Some(now));
        match &ended {
            None => self.counters.unsent += u64::from(was_waiting),
            Some(Ended { caller: None, .. }) => self.drop_later_reply(*address),
            Some(_) => {}
        }
        // A message that was still in the backlog never reached the peer, so the route is cleared.
        ended.map(|call| Ended { route: call.route.filter(|_| !was_waiting), ..call })
    }

    /// Remembers that a remote caller no longer waits. Two generations of entries bound the memory.
    fn drop_later_reply(&mut self, address: ReplyTo) {
        if self.abandoned[0].len() == ABANDONED_PER_GENERATION {
            self.abandoned[1] = mem::take(&mut self.abandoned[0]);
        }
        self.abandoned[0].insert(address);
    }

    /// Whether a request that is no longer open is known to have been abandoned by its caller.
    pub(super) fn is_abandoned(&self, address: &ReplyTo) -> bool {
        self.abandoned.iter().any(|requests| requests.contains(address))
    }

    pub(super) fn forget_server(&mut self, server: Serial) {
        self.of_library.remove(&server);
        self.stream_senders.remove(&server);
        if let Queues::Here(queues) = &mut self.queues {
            queues.remove(&server);
        }
    }

    #[inline]
    fn remove(&mut self, address: &ReplyTo, abandoned_at: Option<Instant>) -> Option<Ended<C>> {
        let call = self.open.remove(address)?;
        if !self.traces.is_empty() {
            self.traces.remove(address);
        }

        // Tell the server's queue, if the call has one.
        match (&mut self.queues, call.queue()) {
            (Queues::Here(queues), Some(server))
                if abandoned_at.is_some() || !queues.is_empty() =>
            {
                with_queue(queues, server, |queue| {
                    queue.on_end(*address, &call.wait, abandoned_at)
                });
            }
            (Queues::InHost(ended), Some(server)) => {
                let is_refused = !self.refused.is_empty() && self.refused.contains(address);
                ended.push(EndedRequest { server, request: *address, abandoned_at, is_refused });
            }
            _ => {}
        }

        let OpenCall { caller, mut route, wait, .. } = call;
        if caller.is_some() {
            self.made -= 1;
            self.local -= usize::from(route.is_none());
            // A request that is still in the backlog needs no withdrawal at the peer.
            if route.is_some() && self.backlog.withdraw(address) {
                route = None;
            }
        } else if let Some(count) = self.incoming.get_mut(&address.node) {
            *count -= 1;
            if *count == 0 {
                self.incoming.remove(&address.node);
            }
        }
        Some(Ended { caller, route, wait })
    }

    /// Removes the call that a reply is for, or counts the reply as late if there is none.
    #[inline]
    pub(super) fn end_by_reply(&mut self, address: &mut ReplyTo) -> Option<Ended<C>> {
        if Bug::LateAnswerEndsNextCall.is_planted() && !self.open.contains(address) {
            *address = self.open.made_by(address.caller()).next().map_or(*address, |call| call.0);
        }
        let ended = self.end(address);
        self.counters.late += u64::from(ended.is_none());
        ended
    }

    /// Adds a message to the backlog. Returns `false` if it is dropped instead.
    pub(super) fn defer(&mut self, now: Instant, route: CallRoute, mut outgoing: Outgoing) -> bool {
        self.ledger.on_withheld(route, &outgoing);
        let load = self.backlog.load(route);
        // Replies may queue up to twice `max_waiting_bytes`.
        let is_full = load.reply_bytes / 2 >= self.limits.max_waiting_bytes;
        match &outgoing.message {
            // Race: another thread has ended the call since it entered the table.
            CallMessage::Request(..) if !self.open.contains(&outgoing.address) => return false,
            CallMessage::Reply(_) if load.replies >= self.limits.max_served => {
                self.counters.unsent += 1;
                return false;
            }
            // The request was already handled, so its caller must not get `Overloaded`, which would
            // mean that it was not.
            reply @ CallMessage::Reply(_) if is_full && reply.bytes() > 0 => {
                self.counters.unsent += 1;
                outgoing.message = CallMessage::Reply(Err(Failure::AnswerTooLarge));
            }
            _ => {}
        }

        // Load shedding is off, so the message must not expire in the backlog.
        if matches!(self.queues, Queues::Off) {
            outgoing.wait = Wait { is_traced: outgoing.wait.is_traced, ..Wait::EXEMPT };
        }
        self.backlog.push(now, route, outgoing);
        true
    }
}

/// Calls `change` with the queue of a server. Only queues that are not idle take memory.
#[inline]
fn with_queue<R>(
    queues: &mut OrderedMap<Serial, ServerQueue>,
    server: Serial,
    change: impl FnOnce(&mut ServerQueue) -> R,
) -> R {
    let Some(queue) = queues.get_mut(&server) else {
        let mut queue = ServerQueue::default();
        let result = change(&mut queue);
        if !queue.is_idle() {
            queues.insert(server, queue);
        }
        return result;
    };
    let result = change(queue);
    if queue.is_idle() {
        queues.remove(&server);
    }
    result
}
