//! Runs the application's typed [requests](crate::processes::client) and its listeners.
//!
//! A single attached process makes all calls, so that they reach each server in FIFO order.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::{fmt, mem};

use bytes::Bytes;

use super::handles::{Cleanup, Handles, Listener, Outcome, RequestHandle};
use super::{Endpoint, EndpointEvent};
use crate::interface::{Lane, Server, Signal, SpawnOptions};
use crate::node::built_in;
use crate::processes::{ActorContext, Input};
use crate::services::client::open_calls::OpenCalls;
use crate::services::client::running_timeout::RunningTimeout;
use crate::services::client::{Downs, Request, ServiceError, Source, check_fan_out};
use crate::services::keyed::{Attempt, DirectCalls, Verdict};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    CallError, CommandError, Duration, ExitReason, Failure, Instant, NodeId, ProcessId, Target,
    Ticket, TraceParent,
};

/// The requests of an endpoint.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The process that makes the calls. The first request spawns it.
    pub(super) caller: Option<ProcessId>,
    /// Whether that process has received inputs or exited.
    pub(super) has_activity: bool,
    /// The requests that are awaiting a reply, by call number.
    open: OrderedMap<u64, OpenRequest>,
    /// The calls with a running timeout, each with the end of its current step.
    timeouts: OrderedMap<u64, (Instant, RunningTimeout)>,
    /// The same calls, in the order of those ends.
    steps: OrderedSet<(Instant, u64)>,
    /// Keyed calls that are paused so that they do not overtake earlier ones, in FIFO order.
    paused: Vec<OpenRequest>,
    /// The calls to keyed servers, by the router of their kind.
    pub(super) keyed: OrderedMap<ProcessId, DirectCalls>,
    pub(super) handles: Handles,
    pub(super) downs: Downs,
    open_calls: OpenCalls,
}

#[derive(Debug)]
struct OpenRequest {
    ticket: Ticket,
    request: Box<dyn AnyRequest>,
    /// For a keyed call: its router, and the state of the current attempt.
    keyed: Option<(ProcessId, Attempt)>,
}

/// One call of a request.
struct NextCall {
    server: Target,
    payload: Bytes,
    timeout: Duration,
    lane: Lane,
}

impl Requests {
    /// The earliest deadline among the paused calls and the steps of running timeouts.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        let paused = self.paused.iter().filter_map(|open| open.keyed.as_ref()?.1.held_until());
        paused.chain(self.steps.first().map(|(at, _)| *at)).min()
    }

    /// Begins the next step of a call's running timeout. Returns `false` if there is none left.
    fn begin_step(
        &mut self,
        now: Instant,
        late: Duration,
        number: u64,
        mut timeout: RunningTimeout,
    ) -> bool {
        let Some(step) = timeout.next_step(late) else { return false };
        self.timeouts.insert(number, (now + step, timeout));
        self.steps.insert((now + step, number));
        true
    }

    fn end_step(&mut self, number: u64) -> Option<RunningTimeout> {
        let (at, timeout) = self.timeouts.remove(&number)?;
        self.steps.remove(&(at, number));
        Some(timeout)
    }

    /// Abandons a request, so that its reply is ignored.
    pub(super) fn forget(&mut self, ticket: Ticket) {
        self.open.retain(|_, open| open.ticket != ticket);
    }
}

/// A type-erased [`Request`].
trait AnyRequest: fmt::Debug + Send {
    fn write(&mut self, now: Instant, me: NodeId) -> Result<NextCall, ServiceError>;

    fn running_timeout(&self) -> Option<RunningTimeout>;

    fn trace(&self) -> Option<TraceParent>;

    fn on_answer(&mut self, answer: Result<Bytes, CallError>, at: &Endpoint) -> Option<Outcome>;
}

impl<T: Send + 'static> AnyRequest for Request<T> {
    fn write(&mut self, now: Instant, me: NodeId) -> Result<NextCall, ServiceError> {
        self.set_time(now);
        let (server, payload, timeout) = Self::write(self, me)?;
        Ok(NextCall { server, payload, timeout, lane: self.lane() })
    }

    fn running_timeout(&self) -> Option<RunningTimeout> {
        Self::running_timeout(self)
    }

    fn trace(&self) -> Option<TraceParent> {
        self.trace
    }

    fn on_answer(&mut self, answer: Result<Bytes, CallError>, at: &Endpoint) -> Option<Outcome> {
        let outcome = Self::on_answer(self, answer, (at.id(), &|process| at.is_down(process)))?;
        Some(outcome.map(|value| Box::new(value) as _))
    }
}

/// Typed requests and events.
impl Endpoint {
    /// Makes a request about a group, a topic, a lease or a keyed server. Each request has exactly
    /// one outcome, which [`EndpointEvent::Outcome`] announces.
    ///
    /// Each server receives requests in FIFO order. But calls to a keyed server may be reordered
    /// while it stops or moves to another node, and calls to any member of a group have no order.
    ///
    /// ```
    /// use partisan_proto::endpoint::Network;
    /// use partisan_proto::processes::client::Group;
    /// use partisan_proto::Duration;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut network = Network::default();
    /// let (first, now) = (network.start(|_| {})?, network.now());
    /// let (players, me) = (Group::new("players")?, network[first].attach(now, Default::default())?);
    /// network[first].request(now, players.join(me));
    /// let count = network[first].request(now, players.count());
    /// network.run_for(Duration::ZERO);
    /// assert_eq!(network[first].take_outcome(&count), Some(Ok(1)));
    /// # Ok(())
    /// # }
    /// ```
    pub fn request<T: Send + 'static>(
        &mut self,
        now: Instant,
        request: Request<T>,
    ) -> RequestHandle<T> {
        self.set_time(now);
        let withdrawal = request.withdrawal(self.id());
        if withdrawal.is_some() {
            // Detect any earlier suspend now, so that it does not invalidate this request's votes.
            self.trusted_from();
            // Withdraw dropped lease requests first, so that they cannot win against this one.
            self.clean_up_dropped();
        }
        let cleanup = withdrawal.map(|(server, payload)| Cleanup::Send(server, payload));
        let handle = self.new_handle(cleanup);
        self.begin(handle.ticket(), request.in_one_call());
        handle
    }

    /// Takes the outcome of a request. Returns `None` if it is pending or was already taken.
    pub fn take_outcome<T: 'static>(
        &mut self,
        request: &RequestHandle<T>,
    ) -> Option<Result<T, ServiceError>> {
        let outcome = self.requests.handles.take_outcome(&request.owner)?;
        outcome.map(|value| value.downcast().ok().map(|value| *value)).transpose()
    }

    /// Attaches a process that receives the events of a topic or a group.
    /// [`EndpointEvent::Inputs`] announces when events are available.
    ///
    /// # Errors
    /// [`ServiceError::Node`], as for [`Endpoint::attach`].
    pub fn listen<E>(
        &mut self,
        now: Instant,
        source: Source<E>,
    ) -> Result<Listener<E>, ServiceError> {
        let process = self.attach(now, SpawnOptions::default())?;
        let ticket = self.ticket();
        let owner = self.requests.handles.add(ticket, Some(Cleanup::End(process)));
        let feed = self.request(now, source.feed(process));
        Ok(Listener { process, source, feed, has_ended: false, _owner: owner })
    }

    /// Whether the listener is established and will receive all future events. For a topic, this
    /// means that the connected nodes have acknowledged the subscription. An
    /// [`EndpointEvent::Outcome`] with [`Listener::ticket`] announces both success and failure.
    #[must_use]
    pub fn is_listening<E>(&self, listener: &Listener<E>) -> bool {
        matches!(self.requests.handles.outcome(&listener.feed.owner), Some(Ok(_)))
            && !self.is_down(listener.process)
    }

    /// Takes the next event of a listener.
    ///
    /// A message of the wrong type gives [`ServiceError::Decode`], and the listener continues. Any
    /// other error is final: the listener could not subscribe or join, or its process has exited.
    /// [`EndpointEvent::Ended`] announces that exit.
    pub fn take_event<E>(&mut self, listener: &mut Listener<E>) -> Option<Result<E, ServiceError>> {
        if listener.has_ended {
            return None;
        }

        let process = listener.process;
        while let Some(input) = self.receive(process) {
            match input {
                Input::Message { payload, .. } => {
                    if let Some(event) = listener.source.read(&payload) {
                        return Some(event);
                    }
                }
                // A listener serves no calls.
                Input::Request { reply_to, .. } => {
                    self.handle(built_in::reply(reply_to, Err(Failure::NotUnderstood)));
                }
                Input::Signal(_) => {}
            }
        }

        // The mailbox is empty. Report a failed subscription or the listener's exit, but only once.
        let error = match self.requests.handles.outcome(&listener.feed.owner) {
            Some(Err(error)) => error.clone(),
            _ if self.is_down(process) => ServiceError::Ended(process),
            _ => return None,
        };
        listener.has_ended = true;
        self.end(self.now, process, ExitReason::Normal);
        Some(Err(error))
    }

    pub(super) fn new_handle<T>(&mut self, cleanup: Option<Cleanup>) -> RequestHandle<T> {
        let ticket = self.ticket();
        RequestHandle::new(self.requests.handles.add(ticket, cleanup))
    }

    /// Registers the router for a kind of keyed server, and removes unused routers that have
    /// exited.
    pub(super) fn add_router(&mut self, router: ProcessId, calls: DirectCalls) {
        let is_used = |router| {
            let mut open = self.requests.open.values().chain(&self.requests.paused);
            open.any(|open| open.keyed.as_ref().is_some_and(|(of, _)| *of == router))
        };
        let routers = self.requests.keyed.keys().copied();
        let ended: Vec<_> = routers.filter(|it| self.is_down(*it) && !is_used(*it)).collect();
        ended.iter().for_each(|router| _ = self.requests.keyed.remove(router));
        self.requests.keyed.insert(router, calls);
    }

    /// Starts the servers that a request needs, and makes its first call.
    pub(super) fn begin<T: Send + 'static>(&mut self, ticket: Ticket, mut request: Request<T>) {
        request.count_in(&self.requests.open_calls);
        let channels = &self.node.config().channels;
        let mut result = request.channel().map_or(Ok(()), |it| check_fan_out(channels, it));
        for service in request.services() {
            if result.is_ok() && self.node.whereis(&service.name()).is_none() {
                result = self.start_service(self.now, service.clone()).map(drop);
            }
        }

        match result {
            Ok(()) => self.call(ticket, Box::new(request)),
            Err(error) => self.on_outcome(ticket, Err(error.into())),
        }
    }

    /// Dispatches replies to the open requests. All requests fail if the caller process has exited.
    pub(super) fn process_replies(&mut self) {
        while mem::take(&mut self.requests.has_activity)
            && let Some(caller) = self.requests.caller
        {
            while let Some(input) = self.host.receive(caller.serial) {
                if let Input::Signal(Signal::Answer { number, result }) = input {
                    self.on_answer(number, result);
                }
            }

            // A completed call may unblock the keyed calls that were paused behind it.
            self.resume_paused_calls();
            if self.is_down(caller) {
                self.requests.timeouts.clear();
                self.requests.steps.clear();
                let open = mem::take(&mut self.requests.open).into_values();
                for open in open.chain(mem::take(&mut self.requests.paused)) {
                    self.end_attempt(&open);
                    let ended = CallError::Failed(Failure::Exited(ExitReason::Shutdown));
                    self.continue_request(open.ticket, open.request, Err(ended));
                }
                self.requests.caller = None;
            }
        }

        self.poll_group_sends();
    }

    /// Advances the running timeouts whose step has ended, and fails the calls that have none left.
    pub(super) fn expire_requests(&mut self) {
        while let Some(&(at, number)) =
            self.requests.steps.first().filter(|(at, _)| *at <= self.now)
            && let Some(mut timeout) = self.requests.end_step(number)
        {
            if self.node.is_joining() {
                timeout.restart();
            }
            if !self.requests.begin_step(self.now, self.now.since(at), number, timeout) {
                // If this fails, the call ends with its server, and its answer is ignored.
                _ = self.act_as_caller(|cx| cx.abandon(number));
                self.on_answer(number, Err(CallError::Timeout));
            }
        }
    }

    /// Cleans up after the handles that the application has dropped.
    pub(super) fn clean_up_dropped(&mut self) {
        self.requests.handles.take_dropped().into_iter().for_each(|it| self.clean_up(it));
    }

    /// Delivers an outcome to the application.
    pub(super) fn complete(&mut self, ticket: Ticket, outcome: Outcome) {
        let (is_awaited, cleanup) = self.requests.handles.complete(ticket, outcome);
        cleanup.into_iter().for_each(|it| self.clean_up(it));
        if is_awaited {
            self.events.push(EndpointEvent::Outcome(ticket));
        }
    }

    /// Makes the next call of a request. One for a keyed server may bypass its router.
    fn call(&mut self, ticket: Ticket, mut request: Box<dyn AnyRequest>) {
        let call = match request.write(self.now, self.id()) {
            Ok(call) => call,
            Err(error) => return self.on_outcome(ticket, Err(error)),
        };

        // Once a router has exited, its location cache is stale and must not be used.
        let keyed = match call.server {
            Target::Process(router) if !self.is_down(router) => {
                let calls = self.requests.keyed.get_mut(&router);
                calls.and_then(|calls| {
                    Some((router, calls.begin(self.now, self.node.routes(), &call.payload)?))
                })
            }
            _ => None,
        };

        match keyed {
            Some((router, attempt)) => self.call_key(ticket, request, router, attempt),
            None => self.send_call(OpenRequest { ticket, request, keyed }, call),
        }
    }

    /// Sends one attempt of a call to a keyed server, or pauses it.
    fn call_key(
        &mut self,
        ticket: Ticket,
        request: Box<dyn AnyRequest>,
        router: ProcessId,
        attempt: Attempt,
    ) {
        let call = attempt.write(router);
        let open = OpenRequest { ticket, request, keyed: Some((router, attempt)) };
        match call {
            Some((server, payload, timeout, lane)) => {
                self.send_call(open, NextCall { server: server.into(), payload, timeout, lane })
            }
            // The call must wait, because it could overtake an earlier one.
            None => self.requests.paused.push(open),
        }
    }

    pub(super) fn resume_paused_calls(&mut self) {
        for OpenRequest { ticket, request, keyed } in mem::take(&mut self.requests.paused) {
            if let Some((router, mut attempt)) = keyed
                && let Some(calls) = self.requests.keyed.get_mut(&router)
            {
                // An attempt that cannot resume yet is unchanged, so `call_key` pauses it again.
                if calls.can_resume(self.now, &attempt) {
                    attempt = calls.resume(self.now, attempt);
                }
                self.call_key(ticket, request, router, attempt);
            }
        }
    }

    fn end_attempt(&mut self, open: &OpenRequest) {
        if let Some((router, attempt)) = &open.keyed
            && let Some(calls) = self.requests.keyed.get_mut(router)
        {
            calls.end(attempt);
        }
    }

    /// Makes one call for a request, and keeps the request open until the answer. If the call
    /// cannot be made, the request fails.
    fn send_call(&mut self, open: OpenRequest, call: NextCall) {
        let running = open.request.running_timeout();
        let timeout = running.is_none().then_some(call.timeout);
        let number = self.act_as_caller(|cx| {
            cx.set_trace(open.request.trace());
            cx.call_on(Server::Process(call.server), call.payload, timeout, call.lane)
        });
        match number {
            Ok(number) => {
                self.requests.open.insert(number, open);
                if let Some(timeout) = running {
                    self.requests.begin_step(self.now, Duration::ZERO, number, timeout);
                }
            }
            Err(error) => {
                self.end_attempt(&open);
                self.on_outcome(open.ticket, Err(error));
            }
        }
    }

    fn on_answer(&mut self, number: u64, mut answer: Result<Bytes, CallError>) {
        self.requests.end_step(number);
        // The request may have been abandoned.
        let Some(OpenRequest { ticket, request, keyed }) = self.requests.open.remove(&number)
        else {
            return;
        };

        if let Some((router, attempt)) = keyed
            && let Some(calls) = self.requests.keyed.get_mut(&router)
        {
            answer = match calls.on_answer(self.now, attempt, answer) {
                Verdict::Answer(answer) => answer,
                Verdict::Retry(attempt) => return self.call_key(ticket, request, router, attempt),
            };
        }

        self.continue_request(ticket, request, answer);
    }

    /// Passes an answer to its request, which either completes or makes another call.
    fn continue_request(
        &mut self,
        ticket: Ticket,
        mut request: Box<dyn AnyRequest>,
        answer: Result<Bytes, CallError>,
    ) {
        match request.on_answer(answer, self) {
            Some(outcome) => self.on_outcome(ticket, outcome),
            None => self.call(ticket, request),
        }
    }

    fn on_outcome(&mut self, ticket: Ticket, outcome: Outcome) {
        if let Some(outcome) = self.on_recipients(ticket, outcome) {
            self.complete(ticket, outcome);
        }
    }

    fn clean_up(&mut self, cleanup: Cleanup) {
        match cleanup {
            Cleanup::Send(server, payload) => {
                // Any other error means that the node is shutting down, which ends the holder too.
                let sent = self.act_as_caller(|cx| cx.send(&server, payload.clone()));
                if matches!(sent, Err(ServiceError::Node(CommandError::QueueFull(_)))) {
                    // Requeue the cleanup as a dropped handle, so that the next turn retries it.
                    drop(self.new_handle::<()>(Some(Cleanup::Send(server, payload))));
                }
            }
            Cleanup::End(process) => self.end(self.now, process, ExitReason::Normal),
        }
    }

    /// Runs `code` as the process that makes the calls of requests. It is attached on first use.
    fn act_as_caller<R>(
        &mut self,
        code: impl FnOnce(&mut ActorContext<'_>) -> R,
    ) -> Result<R, ServiceError> {
        let caller = match self.requests.caller {
            Some(caller) => caller,
            None => self.attach(self.now, SpawnOptions::default())?,
        };
        self.requests.caller = Some(caller);
        Ok(self.act(self.now, caller, code)?)
    }

    fn is_down(&self, process: ProcessId) -> bool {
        match self.local_serial(process) {
            Ok(serial) => !self.is_alive(serial),
            Err(_) => {
                process.node == self.id() || self.requests.downs.contains(process, || self.now)
            }
        }
    }
}
