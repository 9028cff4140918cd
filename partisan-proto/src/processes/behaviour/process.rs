//! The process that runs an OTP behavior. It implements what all behaviors share: startup,
//! termination and system requests. An [`Engine`] supplies the rest.
//!
//! A parent starts a behavior by spawning it and calling it with [`SystemRequest::Start`]. The
//! reply carries the result of `init`, and if `init` fails, the call fails with the exit reason. So
//! startup needs no protocol of its own.
//!
//! Inputs are *held* in a bounded FIFO buffer before the start, during a suspension, and while an
//! async handler is pending.
//!
//! A zero timeout is an ordinary timer, which is queued behind the inputs in the mailbox. So
//! engines never need to know whether the mailbox is empty.

mod held;

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::any::type_name;
use core::ops::ControlFlow;
use core::task::Context;

use serde::Serialize;

use super::engine::{Beginning, CallOf, CastOf, Engine, Flow, Info};
use super::envelope::{self, RequestKind};
use super::incompatible;
use super::protocol::Protocol;
use super::report::{Report, cut, shown};
use super::supervisor::Lifeline;
use super::system::{Started, StateBytes, Statistics, Status, SystemRequest, TraceEvent};
use crate::interface::Signal;
use crate::processes::call::{ServerKind, Take};
use crate::processes::description::Description;
use crate::processes::mailbox::Revoked;
use crate::processes::overview::Overview;
use crate::processes::process::stopping::{Workload, is_immediate_stop, is_queued_stop};
use crate::processes::{Actor, ActorContext, Input};
use crate::types::{
    ExitReason, Failure, Instant, LossCause, LossLedger, ProcessId, ReplyTo, Serial, Target,
};

/// How many messages and requests a behavior buffers in addition to its mailbox, unless
/// [`Behaviour::max_held`] sets another limit.
pub const DEFAULT_HELD: usize = 1_024;
/// The limit on buffered payload bytes. The input that crosses the limit is still accepted.
const MAX_HELD_BYTES: usize = 16 << 20;

/// The [`Actor`] that runs an OTP behavior, on tokio and in the simulators.
///
/// It replies to system requests, and buffers other inputs while it is suspended. Even if it traps
/// exits, it terminates when its parent does. When its node shuts down, it first handles its mailbox. [`Engine::last_words`] runs before it
/// exits, even if the engine panics.
#[doc(alias = "Behavior")]
#[derive(Debug)]
pub struct Behaviour<E> {
    // Rarely used fields are boxed, because a node may run a million servers.
    engine: E,
    phase: Phase,
    parent: Option<ProcessId>,
    /// The second parent, from [`SystemRequest::StartFor`].
    owner: Option<Box<ProcessId>>,
    /// The `Start` request, until it has been replied to.
    starter: Option<Box<ReplyTo>>,
    /// The first input is never a revoked signal.
    held: VecDeque<Input>,
    /// How many of those inputs are requests.
    held_requests: u32,
    held_bytes: usize,
    /// Set once a message has been held.
    losses: Option<LossLedger>,
    revoked: Revoked,
    max_held: usize,
    is_max_held_explicit: bool,
    is_paced: bool,
    /// Whether a timer is set to drain the next batch of held inputs.
    has_drain_timer: bool,
    /// Whether the exit signal of a parent or of the node is among the held inputs.
    holds_parent_exit: bool,
    /// Whether the message with which a shutdown asks it to stop is among them.
    holds_queued_stop: bool,
    /// What the engine was given last.
    last_input: InputKind,
    /// Returns the failure for a request that does not decode.
    refusal: fn() -> Failure,
    /// The input that is being handled. It is kept for the crash report.
    handling: Option<Input>,
    /// Whether the exit has been reported, so that it is reported at most once.
    reported: bool,
    tracer: Option<Box<ProcessId>>,
    since: Instant,
    statistics: Statistics,
    /// Declared after the engine, so that it is dropped after it.
    lifeline: Option<Lifeline>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Waits for a `Start` request.
    Waiting,
    /// `init` was called, and its result is pending.
    Beginning,
    Running,
    Suspended,
    /// `terminate` was called.
    Ending,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InputKind {
    Message,
    Request,
    Signal,
}

impl<E: Engine> Behaviour<E> {
    /// Creates a behavior that starts with its process. Only a monitor reveals if `init` fails.
    pub(super) fn of(engine: E) -> Self {
        Self {
            engine,
            phase: Phase::Running,
            parent: None,
            owner: None,
            starter: None,
            held: VecDeque::new(),
            held_requests: 0,
            held_bytes: 0,
            losses: None,
            revoked: Revoked::NONE,
            max_held: DEFAULT_HELD,
            is_max_held_explicit: false,
            is_paced: false,
            has_drain_timer: false,
            holds_parent_exit: false,
            holds_queued_stop: false,
            last_input: InputKind::Signal,
            refusal: || Failure::NotUnderstood,
            handling: None,
            reported: false,
            tracer: None,
            since: Instant::ZERO,
            statistics: Statistics::default(),
            lifeline: None,
        }
    }

    /// Defers `init` until a [`SystemRequest::Start`] arrives, and replies with its result.
    /// Messages and calls that arrive earlier are buffered.
    #[must_use]
    pub fn awaiting_start(mut self) -> Self {
        self.phase = Phase::Waiting;
        self
    }

    /// Sets how many messages and requests the process buffers in addition to its mailbox, while it is
    /// suspended, has not started, or awaits a handler. The default is [`DEFAULT_HELD`]. Their payloads
    /// are also limited to 16 MiB in total.
    ///
    /// Further inputs fill the mailbox, whose senders then wait, so no message is dropped. Signals are
    /// always buffered, and system requests pass. If you set this limit, a process that is suspended or
    /// has not started refuses the requests beyond it with [`Failure::Overloaded`].
    #[must_use]
    pub const fn max_held(mut self, inputs: usize) -> Self {
        self.max_held = inputs;
        self.is_max_held_explicit = true;
        self
    }

    pub(super) fn holding(mut self, lifeline: Option<Lifeline>) -> Self {
        if let Some(lifeline) = &lifeline {
            self.engine.share_lifeline(lifeline);
        }
        self.lifeline = lifeline;
        self
    }

    /// Returns the engine.
    #[must_use]
    pub const fn engine(&self) -> &E {
        &self.engine
    }

    pub(super) const fn engine_mut(&mut self) -> &mut E {
        &mut self.engine
    }

    /// Returns the sequence number of the pending handler, if any, and the count of held requests.
    #[inline]
    pub(crate) fn progress(&self) -> (Option<u64>, usize) {
        let Statistics { calls, casts, infos, .. } = self.statistics;
        let handler = calls + casts + infos + u64::from(self.is_ending());
        (self.engine.is_busy().then_some(handler), self.held_requests as usize)
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.engine.is_ending()
    }

    /// Sets the failure for requests that do not decode.
    pub(crate) const fn refuse_with(&mut self, refusal: fn() -> Failure) {
        self.refusal = refusal;
    }

    /// Removes and returns the held requests that match `wanted`. The engine has not seen them.
    pub(crate) fn take_held_requests(
        &mut self,
        cx: &mut ActorContext<'_>,
        wanted: impl Fn(&ReplyTo) -> bool,
    ) -> Vec<ReplyTo> {
        let mut requests = Vec::new();
        self.held.retain(|input| match input {
            Input::Request { reply_to, payload } if wanted(reply_to) => {
                self.held_bytes -= payload.len();
                requests.push(*reply_to);
                false
            }
            _ => true,
        });
        self.revoked.trim(&mut self.held, Input::as_signal);
        self.held_requests -= requests.len() as u32;
        self.statistics.held -= requests.len() as u64;
        self.publish_excess(cx);
        requests
    }

    fn begin(&mut self, cx: &mut ActorContext<'_>, starter: Option<ReplyTo>) {
        self.phase = Phase::Beginning;
        self.since = cx.now();
        self.parent = starter.map(|starter| starter.caller());
        self.starter = starter.map(Box::new);
        cx.trace_start(starter);
        let beginning = self.engine.init(cx);
        self.on_start_result(cx, beginning);
    }

    fn on_start_result(&mut self, cx: &mut ActorContext<'_>, beginning: Beginning) {
        let started = match beginning {
            ControlFlow::Continue(Some(started)) => started,
            ControlFlow::Continue(None) => return,
            // No reply is needed, because the exit fails the `Start` call with this reason.
            ControlFlow::Break(reason) => {
                cx.fail_handler("exit", &reason);
                self.report_exit(cx, &reason);
                return cx.end(reason);
            }
        };

        if let Some(starter) = self.starter.take() {
            send_reply(cx, *starter, &started);
        }
        if started == Started::Ignored {
            cx.end_handler();
            return cx.end(ExitReason::Normal);
        }

        self.phase = Phase::Running;
        let flow = self.engine.begin(cx);
        self.apply_flow(cx, flow);
        self.drain_held(cx);
    }

    /// Acts on a handler's result: records its failure or completion, and exits on `Break`.
    fn apply_flow(&mut self, cx: &mut ActorContext<'_>, flow: Flow) {
        if let ControlFlow::Break(reason) = &flow
            && !reason.is_orderly()
        {
            cx.fail_handler("exit", reason);
        }
        if !self.engine.is_busy() {
            cx.end_handler();
        }
        if let ControlFlow::Break(reason) = flow {
            self.end(cx, reason);
        }
    }

    /// Stops the process because its parent or node is exiting, or because of a `Stop` request.
    fn stop(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        if self.phase == Phase::Waiting {
            return cx.end(reason);
        }
        if self.phase == Phase::Suspended {
            self.phase = Phase::Running;
        }
        let flow = self.engine.stop(cx, reason);
        self.apply_flow(cx, flow);
    }

    fn end(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        self.phase = Phase::Ending;
        self.engine.terminate(cx, &reason);
        self.engine.last_words(cx);
        self.report_exit(cx, &reason);
        cx.end(reason);
    }

    /// Reports an abnormal exit, at most once.
    fn report_exit(&mut self, cx: &mut ActorContext<'_>, reason: &ExitReason) {
        if reason.is_orderly() || core::mem::replace(&mut self.reported, true) {
            return;
        }
        let (handling, handling_type) =
            self.handling.take().map(|input| self.describe_input(&input)).unzip();
        cx.report(Report::Terminating {
            behaviour: E::KIND,
            reason: reason.clone(),
            handling,
            handling_type,
            state: shown(&self.engine),
            state_type: type_name::<E::Protocol>(),
        });
    }

    /// Describes an input for a report, by its contents and its type.
    fn describe_input(&self, input: &Input) -> (String, &'static str) {
        let typed = match input {
            Input::Request { payload, .. } => match envelope::request_kind(payload) {
                RequestKind::Call(call) => {
                    let is_call = true;
                    self.engine.describe(is_call, call)
                }
                RequestKind::System(_) | RequestKind::Unknown => None,
            },
            Input::Message { payload, .. } => {
                let is_call = false;
                envelope::as_cast(payload).and_then(|cast| self.engine.describe(is_call, cast))
            }
            Input::Signal(_) => None,
        };
        match (typed, input) {
            (Some(text), Input::Request { .. }) => (cut(&text), type_name::<CallOf<E>>()),
            (Some(text), _) => (cut(&text), type_name::<CastOf<E>>()),
            (None, Input::Request { .. }) => (shown(input), "Request"),
            (None, Input::Message { .. }) => (shown(input), "Message"),
            (None, Input::Signal(_)) => (shown(input), "Signal"),
        }
    }

    /// Continues after a pending handler was resumed.
    fn on_handler_progress(&mut self, cx: &mut ActorContext<'_>, flow: Flow) {
        if self.phase == Phase::Beginning && flow.is_continue() && self.engine.has_started() {
            return self.on_start_result(cx, ControlFlow::Continue(Some(Started::Running)));
        }
        self.apply_flow(cx, flow);
        self.drain_held(cx);
    }

    /// Dispatches an input while no handler is pending.
    #[inline]
    fn dispatch(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if let Some((reply_to, request)) = Self::system_request(&input) {
            // A system request is never shed, but a shutdown may have refused it.
            if !cx.take_request(reply_to, Take::Exempt) {
                return;
            }
            return match request {
                Ok(request) => self.on_system_request(cx, reply_to, request),
                Err(_) => self.refuse(cx, reply_to, None),
            };
        }
        if let Some(reason) = self.parent_exit_reason(cx, &input) {
            if self.phase == Phase::Suspended && is_queued_stop(&input, cx.me().node) {
                // What was queued during the suspension comes first.
                self.phase = Phase::Running;
                self.engine.system(cx, false);
                self.hold(cx, input);
                return self.drain_held(cx);
            }
            return self.stop(cx, reason);
        }
        match (self.phase, input) {
            (Phase::Beginning, Input::Signal(signal)) => {
                let beginning = self.engine.beginning(cx, signal);
                self.on_start_result(cx, beginning);
            }
            (Phase::Waiting | Phase::Beginning | Phase::Suspended, input) => self.hold(cx, input),
            (Phase::Running, input) => self.take(cx, input),
            // No input is delivered after termination.
            (Phase::Ending, _) => {}
        }
    }

    /// Passes an input to the engine, and stores it meanwhile for a possible crash report.
    #[inline]
    fn take(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        cx.deadline = None;
        self.last_input = match &input {
            // The request has expired or was shed.
            Input::Request { reply_to, .. } if !cx.take_request(*reply_to, Take::First) => return,
            Input::Request { .. } => InputKind::Request,
            Input::Message { .. } => InputKind::Message,
            Input::Signal(_) => InputKind::Signal,
        };
        self.handling = Some(input);
        if self.last_input == InputKind::Request {
            self.on_call(cx);
        } else if !self.on_cast(cx) {
            self.on_info(cx);
        }
        self.handling = None;
    }

    fn on_call(&mut self, cx: &mut ActorContext<'_>) {
        let Some(Input::Request { reply_to, payload }) = &self.handling else { return };
        let reply_to = *reply_to;
        let RequestKind::Call(call) = envelope::request_kind(payload) else {
            return self.refuse(cx, reply_to, None);
        };

        let is_call = true;
        self.trace_typed(cx, is_call, call);
        self.statistics.calls += 1;
        match self.engine.call(cx, reply_to, call) {
            Ok(flow) => self.apply_flow(cx, flow),
            Err(error) => {
                // The call did not decode, so it does not count as handled.
                self.statistics.calls -= 1;
                let (reason, refusal) = incompatible::explain::<CallOf<E>>(call, &error);
                let server = type_name::<E::Protocol>();
                cx.report(Report::IncompatibleCall { server, reason });
                self.refuse(cx, reply_to, refusal);
            }
        }
    }

    fn refuse(&mut self, cx: &mut ActorContext<'_>, reply_to: ReplyTo, refusal: Option<Failure>) {
        cx.fail_handler("not_understood", &Failure::NotUnderstood);
        cx.end_handler();
        self.statistics.not_understood += 1;
        cx.reply(reply_to, Err(refusal.unwrap_or_else(self.refusal)));
    }

    /// Handles a cast. Returns `false` if the input is not one that the engine accepts.
    fn on_cast(&mut self, cx: &mut ActorContext<'_>) -> bool {
        let Some(Input::Message { payload, .. } | Input::Signal(Signal::Timer { payload, .. })) =
            &self.handling
        else {
            return false;
        };
        let Some(cast) = envelope::as_cast(payload) else {
            return false;
        };
        let is_call = false;
        self.trace_typed(cx, is_call, cast);
        self.statistics.casts += 1;
        match self.engine.cast(cx, cast) {
            Ok(flow) => self.apply_flow(cx, flow),
            Err(_) => {
                self.statistics.casts -= 1;
                return false;
            }
        }
        true
    }

    fn on_info(&mut self, cx: &mut ActorContext<'_>) {
        let info = match self.handling.clone() {
            Some(Input::Message { from, channel, payload }) => {
                Info::Message { from, channel, payload }
            }
            Some(Input::Signal(signal)) => Info::Signal(signal),
            Some(Input::Request { .. }) | None => return,
        };
        self.trace(cx, || Some(TraceEvent::Info(format!("{info:?}"))));
        self.statistics.infos += 1;
        let flow = self.engine.info(cx, info);
        self.apply_flow(cx, flow);
    }

    fn trace_typed(&self, cx: &mut ActorContext<'_>, is_call: bool, payload: &[u8]) {
        let kind = if is_call { TraceEvent::Call } else { TraceEvent::Cast };
        self.trace(cx, || self.engine.describe(is_call, payload).map(kind));
    }

    fn trace(&self, cx: &mut ActorContext<'_>, event: impl FnOnce() -> Option<TraceEvent>) {
        if let Some(tracer) = &self.tracer
            && let Some(Ok(payload)) = event().map(|event| envelope::write(&event))
        {
            cx.send(&Target::Process(**tracer), payload);
        }
    }

    /// Decodes the input as a system request, if it is one.
    fn system_request(input: &Input) -> Option<(ReplyTo, Result<SystemRequest, postcard::Error>)> {
        match input {
            Input::Request { reply_to, payload } => match envelope::request_kind(payload) {
                RequestKind::System(request) => Some((*reply_to, envelope::read(request))),
                _ => None,
            },
            _ => None,
        }
    }

    fn on_system_request(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        request: SystemRequest,
    ) {
        match request {
            SystemRequest::Start if self.phase == Phase::Waiting => {
                return self.begin(cx, Some(reply_to));
            }
            SystemRequest::StartFor(owner) if self.phase == Phase::Waiting => {
                self.owner = Some(Box::new(owner));
                return self.begin(cx, Some(reply_to));
            }
            // The process was already started.
            SystemRequest::Start | SystemRequest::StartFor(_) => {
                send_reply(cx, reply_to, &Started::Running);
            }
            // The exit of the process completes this request.
            SystemRequest::Stop(reason) => return self.stop(cx, reason),

            SystemRequest::Suspend => {
                if self.phase == Phase::Running {
                    self.phase = Phase::Suspended;
                }
                send_reply(cx, reply_to, &());
            }
            SystemRequest::Resume => {
                if self.phase == Phase::Suspended {
                    self.phase = Phase::Running;
                }
                send_reply(cx, reply_to, &());
            }

            SystemRequest::Status => send_reply(cx, reply_to, &self.status(cx.now())),
            SystemRequest::GetState => {
                let state = self.engine.state().and_then(|state| StateBytes::new(&state));
                send_reply(cx, reply_to, &state);
            }
            SystemRequest::ReplaceState(state) => {
                send_reply(cx, reply_to, &self.engine.replace_state(state.as_bytes()));
            }
            SystemRequest::Trace(tracer) => {
                self.tracer = tracer.map(Box::new);
                send_reply(cx, reply_to, &());
            }
        }

        if self.phase != Phase::Waiting {
            self.engine.system(cx, self.phase == Phase::Suspended);
        }
        self.drain_held(cx);
    }

    fn status(&self, now: Instant) -> Status {
        Status {
            parent: self.parent,
            suspended: self.phase == Phase::Suspended,
            state: format!("{:?}", self.engine),
            statistics: Statistics { age: now.since(self.since), ..self.statistics },
        }
    }

    /// Returns the reason if an input is the exit signal of a parent, or if the node asks the process to stop.
    fn parent_exit_reason(&self, cx: &ActorContext<'_>, input: &Input) -> Option<ExitReason> {
        let me = cx.me().node;
        match input {
            _ if is_queued_stop(input, me) || is_immediate_stop(input, me) => {
                Some(ExitReason::Shutdown)
            }
            Input::Signal(Signal::Exit { from, reason }) => {
                let node = ProcessId { serial: Serial::NODE, ..cx.me() };
                // Before the start, the only link is to the future parent, so any exit counts.
                let is_before_start = self.phase == Phase::Waiting;
                let parents = [Some(node), self.parent, self.owner.as_deref().copied()];
                let is_from_parent = is_before_start || parents.contains(&Some(*from));
                is_from_parent.then(|| reason.clone())
            }
            _ => None,
        }
    }
}

impl<E: Engine> Actor for Behaviour<E> {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        cx.defer_requests(ServerKind::named(E::KIND));
        // A supervisor must handle `ReleaseChild` even after its deadline, or the child leaks.
        if E::STOPS_ITS_CHILDREN {
            cx.carry_out_late_requests();
        }
        if self.phase == Phase::Running {
            self.begin(cx, None);
        }
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if self.has_drain_timer && held::is_drain_timer(&input) {
            self.has_drain_timer = false;
            return self.drain_held(cx);
        }

        // A new input must not overtake the held ones.
        if self.has_due_input() {
            return self.hold(cx, input);
        }
        if !self.engine.is_busy() {
            return self.dispatch(cx, input);
        }
        // A handler is pending. It gets the signals that it waits for; all other inputs are held.
        let input = match input {
            Input::Signal(signal) => match self.engine.signal(cx, signal) {
                Ok(flow) => return self.on_handler_progress(cx, flow),
                Err(signal) => Input::Signal(signal),
            },
            input => input,
        };
        self.hold(cx, input);
    }

    fn can_split_steps(&self) -> bool {
        true
    }

    fn continue_step(&mut self, cx: &mut ActorContext<'_>) {
        self.drain_held(cx);
    }

    fn is_waiting(&self) -> bool {
        self.engine.is_waiting()
    }

    fn describe(&self) -> Description {
        Description::of_protocol::<E::Protocol>()
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.is_buffer_full() && (self.engine.is_busy() || self.has_due_input())
    }

    fn awaits(&self, number: u64) -> bool {
        self.engine.awaits(number)
    }

    fn next_awaited(&self, from: u64) -> Option<u64> {
        self.engine.next_awaited(from)
    }

    #[inline]
    fn running_handler(&self) -> Option<u64> {
        self.progress().0
    }

    fn dequeues_requests(&self) -> bool {
        true
    }

    #[inline]
    fn workload(&self) -> Option<Workload> {
        let Statistics { calls, casts, infos, held, .. } = self.statistics;
        let is_terminating = self.is_ending();
        let is_handling = self.engine.is_busy() && !is_terminating;
        let is_in = |kind| u32::from(is_handling && self.last_input == kind);
        let held_casts = held as u32 - self.held_requests - u32::from(self.holds_queued_stop);
        Some(Workload {
            handled: ((calls + casts + infos) as u32).wrapping_sub(is_handling.into()),
            casts: held_casts + is_in(InputKind::Message),
            calls: self.held_requests + is_in(InputKind::Request),
            is_terminating,
        })
    }

    fn stops_its_children(&self) -> bool {
        E::STOPS_ITS_CHILDREN
    }

    fn is_of_library(&self) -> bool {
        E::Protocol::__is_of_library() && !E::STOPS_ITS_CHILDREN
    }

    fn label(&self) -> Cow<'static, str> {
        type_name::<E::Protocol>().into()
    }

    #[inline]
    fn backlog(&self) -> usize {
        usize::try_from(self.statistics.held).unwrap_or(usize::MAX)
    }

    fn shrink_backlog(&mut self) {
        self.held.shrink_to_fit();
    }

    fn inspect(&self, now: Instant, overview: &mut Overview) {
        self.engine.inspect(now, overview);
    }

    fn needs_resume(&self, task: &Context<'_>) -> bool {
        self.engine.needs_resume(task)
    }

    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) {
        let flow = self.engine.resume(cx, task);
        self.on_handler_progress(cx, flow);
    }

    fn panicked(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        match self.phase {
            Phase::Waiting | Phase::Beginning => {
                self.report_exit(cx, &reason);
                cx.end(reason);
            }
            Phase::Running | Phase::Suspended => {
                let flow = self.engine.panicked(cx, reason);
                self.apply_flow(cx, flow);
                self.handling = None;
                self.drain_held(cx);
            }
            Phase::Ending => {
                self.engine.last_words(cx);
                self.report_exit(cx, &reason);
                cx.end(reason);
            }
        }
    }
}

impl<E> Drop for Behaviour<E> {
    fn drop(&mut self) {
        record_unhandled(self.losses.as_ref(), &self.held);
    }
}

fn record_unhandled(losses: Option<&LossLedger>, held: &VecDeque<Input>) {
    if let Some(losses) = losses {
        losses.record_payloads(LossCause::Unhandled, held.iter().filter_map(Input::as_message));
    }
}

const fn bytes_of(input: &Input) -> usize {
    match input {
        Input::Message { payload, .. } | Input::Request { payload, .. } => payload.len(),
        Input::Signal(_) => 0,
    }
}

fn send_reply(cx: &mut ActorContext<'_>, reply_to: ReplyTo, value: &impl Serialize) {
    cx.reply(reply_to, envelope::write(value).map_err(|_| Failure::NotUnderstood));
}
