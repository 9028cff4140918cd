//! The process of one keyed server. It wraps the application's behavior, and enforces the lease,
//! admission control and graceful stops.
//!
//! A *step* is one run of the behavior, up to its next await. Inputs that cannot be handled yet are
//! *deferred* (held) inside the behavior, and the first is *due* when no handler runs. The shard
//! closes the server's *gate* to keep it from beginning requests. A *nested* request comes from the
//! handler of a keyed server.

mod pacing;

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use core::task::Context;

use self::pacing::Pacing;
use super::activity::{Activity, Gate, Progress};
use super::admission::Ticket;
use super::local::{ADMITTED, CHECK, RENEW, as_nested, is_check, nested_request};
use super::messages::{STARTED, STOP, unserved};
use super::nested::NestedCalls;
use super::shared::{Hosted, Kind, Permit};
use super::work::Work;
use super::{Activation, HANG_WARNING, KEYED_PREFIX};
use crate::interface::{ProcessAct, Send, Server, Signal};
use crate::processes::behaviour::{Report, SystemRequest};
use crate::processes::call::{ServerKind, ask_which_ended, read_ended};
use crate::processes::description::Description;
use crate::processes::{Actor, ActorContext, Effect, Input};
use crate::services::leases::Offset;
use crate::types::{
    ChannelId, Duration, ExitReason, Failure, Instant, ProcessId, ReplyTo, RequestId, Serial,
    Target, TraceParent,
};
use crate::wire::Destination;

/// How often a server checks unfinished work.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces [`CHECK_INTERVAL`] while the shard waits for the server's work, or the server waits for
/// a lease renewal.
pub(super) const SHORT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long one lease check stays valid for starting further handlers in the same step.
const STEP_TIME: Duration = Duration::from_millis(1);

/// Runs a behavior while the lease of its shard lasts, and until the shard stops it.
///
/// Callers reach the process directly, so some requests are in its mailbox when it ends. The
/// process answers those that the behavior has begun, and then ends with the reason [`unserved`].
/// The callers that get that reason retry their requests on the next server.
///
/// A server that is asked to stop begins no further request, and ends when those that it has begun
/// are answered. So a handover does not wait for a queue, however long it is.
#[derive(Debug)]
pub(super) struct KeyedProcess {
    kind: Arc<Kind>,
    activation: Activation,
    /// Created in a step, so that a panic of the application ends only this process.
    server: Option<Box<dyn Hosted>>,
    phase: Phase,
    pacing: Pacing,
    shard: ProcessId,
    /// The monitor of the shard.
    monitor: u64,
    work: Work,
    nested_calls: NestedCalls,
    /// The time and the number of the timer for the next check.
    timer: Option<(Instant, u64)>,
    /// The call that asks the node which of the begun requests have ended.
    question: Option<u64>,
    /// The inputs that wait for a lease renewal: signals, and at most one message or request.
    /// `None` while the server runs.
    suspended: Option<VecDeque<Input>>,
    /// The monotonic clock at the last check of the lease, in nanoseconds.
    checked_at: u64,
    /// The trace context of the call that starts the server, until the start begins.
    trace: Option<Box<TraceParent>>,
    /// Counts this server toward the node's `max_servers`.
    _permit: Permit,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    Running,
    /// The behavior was told to end.
    Ending,
    /// The behavior has crashed. The process refuses the requests in its mailbox, and ends with this reason.
    Crashed(Box<ExitReason>),
    Ended,
}

impl KeyedProcess {
    pub(super) const fn new(
        kind: Arc<Kind>,
        activation: Activation,
        shard: ProcessId,
        permit: Permit,
    ) -> Self {
        Self {
            kind,
            pacing: Pacing::new(super::mix(activation.fence)),
            activation,
            server: None,
            phase: Phase::Starting,
            shard,
            monitor: 0,
            work: Work::new(),
            nested_calls: NestedCalls::new(),
            timer: None,
            question: None,
            suspended: None,
            checked_at: 0,
            trace: None,
            _permit: permit,
        }
    }

    /// Makes the server's start a part of the trace of the call that caused it.
    pub(super) fn traced(mut self, trace: Option<TraceParent>) -> Self {
        self.trace = trace.map(Box::new);
        self
    }

    #[inline]
    fn activity(&self) -> &Activity {
        &self.activation.activity
    }

    #[inline]
    const fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Crashed(_) | Phase::Ended)
    }

    /// Returns whether the behavior may take a step. Ends the process if its shard has ended, and
    /// pauses it if the lease may be over.
    #[inline]
    fn check_tenure(&mut self, cx: &mut ActorContext<'_>) -> bool {
        let tenure = &self.activity().tenure;
        let clocks = &self.kind.options.clocks;
        if !tenure.is_valid(cx.now()) {
            if tenure.has_ended() {
                self.end(cx, ExitReason::Killed);
            } else {
                // On a busy runtime, the shard may not have seen the last renewal yet. If the lease is
                // really lost, the node kills the shard, which ends this process too.
                self.await_renewal(cx);
            }
            return false;
        }

        let is_trusted = |reading| tenure.is_trusted(Offset::of(reading));
        // The time of the step saves reading the steady clock. Any delay since the step began looks like
        // a suspend, so this estimate can only prove that there was none.
        let estimate =
            clocks.alignment.map(|(at, steady)| (steady + cx.now().since(at), cx.time_of_day()));
        let estimate = estimate.filter(|reading| is_trusted(*reading));
        let reading = estimate.or_else(|| clocks.read());
        if estimate.is_none() && !reading.is_none_or(is_trusted) {
            // The clocks have drifted apart, as in a suspend, so the lease may be over.
            cx.send(&self.shard.into(), RENEW.write(&()));
            self.await_renewal(cx);
            return false;
        }

        self.checked_at = reading.map_or(0, |(steady, _)| steady.as_nanos() as u64);
        self.refuse_held(cx);
        true
    }

    /// Pauses the behavior until the shard has refreshed its lease.
    #[cold]
    fn await_renewal(&mut self, cx: &mut ActorContext<'_>) {
        self.suspended.get_or_insert_default();
        self.check_within(cx, SHORT_CHECK_INTERVAL);
    }

    /// Lets the behavior handle its deferred inputs. A handler may take long, so the next one
    /// begins in the same step only if the clocks show that the last lease check is still valid,
    /// and if no reply would wait for it.
    #[inline]
    fn take_due_inputs(&mut self, cx: &mut ActorContext<'_>) {
        while self.try_admit_input(cx) {
            let is_checked = self.kind.options.clocks.read().is_some_and(|reading| {
                let tenure = &self.activity().tenure;
                let (steady, _) = reading;
                steady < Duration::from_nanos(self.checked_at) + STEP_TIME
                    && tenure.is_valid(cx.now() + STEP_TIME)
                    && tenure.is_trusted(Offset::of(reading))
            });
            if !is_checked {
                return self.check_within(cx, Duration::ZERO);
            }
            if cx.has_exited() || cx.split_after_reply() {
                return;
            }
            self.begin_due_input(cx);
        }
    }

    /// Whether a deferred input is due, and admission control lets its handler begin now.
    #[inline]
    fn try_admit_input(&mut self, cx: &mut ActorContext<'_>) -> bool {
        self.has_due_input() && (!self.is_paced() || self.try_begin(cx))
    }

    #[inline]
    fn has_due_input(&self) -> bool {
        !self.is_over() && self.server.as_ref().is_some_and(|server| server.due_input().is_some())
    }

    /// Creates the application's behavior, and begins its initialization.
    fn create(&mut self, cx: &mut ActorContext<'_>) {
        let step = self.activation.activity.begin_step(cx.now());
        let server = self.server.insert((self.kind.create)(self.activation.clone()));
        drop(step);
        server.mark_refusals();
        server.pace();

        if let Some(trace) = self.trace.take() {
            cx.set_trace(Some(*trace));
        }

        // A behavior answers this when its `init` or `started` has returned. The request bypasses
        // the node's call table, so the limits on calls cannot fail a start.
        let ProcessId { node, birth, serial: owner } = self.shard;
        let reply_to = ReplyTo { node, birth, request: RequestId { owner, number: 0 } };
        let payload = SystemRequest::Start.write().unwrap_or_default();
        self.step(cx, |server, cx| {
            server.start(cx);
            server.handle(cx, Input::Request { reply_to, payload });
        });
    }

    /// Resumes after a lease renewal: creates the server if needed, and handles the buffered
    /// inputs.
    #[cold]
    fn catch_up(&mut self, cx: &mut ActorContext<'_>) {
        if self.server.is_none() {
            self.create(cx);
        }
        let inputs = self.suspended.take().unwrap_or_default();
        // The lease may end again between two handlers, so each needs its own check.
        self.replay(cx, inputs, |this, cx, input| this.take(cx, input, false));
    }

    /// Passes buffered inputs to `take`. Skips an input if the handler of an earlier one has
    /// revoked it, for example by canceling its timer.
    fn replay(
        &mut self,
        cx: &mut ActorContext<'_>,
        mut inputs: VecDeque<Input>,
        take: fn(&mut Self, &mut ActorContext<'_>, Input),
    ) {
        while !self.is_over()
            && let Some(input) = inputs.pop_front()
        {
            let mark = cx.mark();
            take(self, cx, input);
            for number in cx.revoked(mark) {
                inputs.retain(|input| !input.is_about(number));
            }
        }
    }

    /// Handles one input: applies the gate, consumes internal messages, and passes the rest to the
    /// behavior. Unless `can_begin` is set, the behavior defers it.
    #[inline]
    fn take(&mut self, cx: &mut ActorContext<'_>, mut input: Input, can_begin: bool) {
        match &mut input {
            Input::Request { reply_to, payload } => {
                let nested = as_nested(payload).map(|request| payload.slice_ref(request));
                // Record the arrival even if the request is refused: its caller locates the key
                // again, so the shard need not wait for it.
                self.activity().on_arrival(reply_to.node);
                if !self.activity().gate().admits(nested.is_some()) {
                    return cx.refuse_request(*reply_to, Failure::NoProcess);
                }

                self.work.on_request(cx.now(), *reply_to, nested.is_some());
                if let Some(request) = nested {
                    *payload = request;
                }
            }
            Input::Message { payload, .. }
                if is_check(payload) || STOP.read(payload) == Some(()) =>
            {
                return self.check_work(cx);
            }
            // This is only a wakeup: `settle` checks for admission after each step.
            Input::Message { payload, .. } if ADMITTED.read::<u64>(payload).is_some() => return,
            Input::Message { .. } => self.activity().set_used(cx.now()),
            Input::Signal(Signal::Answer { number, result }) if self.question == Some(*number) => {
                self.question = None;
                for request in read_ended(result) {
                    self.work.close(request);
                    self.activity().set_used(cx.now());
                }
                return self.publish(cx.now());
            }
            Input::Signal(signal) => {
                self.nested_calls.on_signal(signal);
                self.report_nested_calls(cx);
            }
        }

        if self.is_paced() {
            self.take_paced(cx, input);
        } else if can_begin {
            self.step(cx, |server, cx| server.handle(cx, input));
        } else {
            self.step(cx, |server, cx| server.handle_later(cx, input));
        }
    }

    /// Lets the behavior take a step, and inspects its answers, its calls and its end.
    #[inline]
    fn step(
        &mut self,
        cx: &mut ActorContext<'_>,
        run: impl FnOnce(&mut dyn Hosted, &mut ActorContext<'_>),
    ) {
        self.step_with(cx, None, run);
    }

    /// As [`KeyedProcess::step`]. If the step begins a handler, that handler holds the admission
    /// ticket.
    #[inline]
    fn step_with(
        &mut self,
        cx: &mut ActorContext<'_>,
        ticket: Option<Ticket>,
        run: impl FnOnce(&mut dyn Hosted, &mut ActorContext<'_>),
    ) {
        let stopwatch = self.start_stopwatch();
        let Some(server) = &mut self.server else { return };
        let mark = cx.mark();
        let now = cx.now();
        let step = self.activation.activity.begin_step(now);
        run(&mut **server, cx);
        drop(step);

        let (handler, held) = server.progress();
        if server.is_ending() {
            self.activation.activity.set_terminating();
        }
        // A timer that `terminate` sets must not cause a restart.
        if !server.is_ending() && (self.phase != Phase::Ending || server.due_input().is_some()) {
            self.activation.activity.set_kept(now, server.is_kept());
        }

        let end = self.read_effects(cx.me(), now, cx.effects_since(mark));
        if let Some((place, _)) = end {
            // Effects after the first `Effect::End` are ignored.
            cx.drop_effects_since(mark + place);
        }
        self.report_nested_calls(cx);

        cx.skipped.drain(..).for_each(|request| self.work.close(request));
        let is_new_handler = handler != self.work.handler.map(|handler| handler.number);
        let begun = self.work.on_step(now, held, handler);
        if begun.is_some() {
            self.activity().advance(Progress::Begun);
        }
        self.publish(now);
        self.track_handler(cx, ticket, is_new_handler, begun);
        if let Some(began) = stopwatch {
            self.stop_stopwatch(cx, began);
        }

        let Some((_, reason)) = end else { return };
        // A failed start or a crash must reach the shard, and the links and monitors of the application.
        if self.phase == Phase::Starting {
            self.phase = Phase::Ended;
            cx.end(reason);
        } else if reason.is_orderly() {
            self.end(cx, reason);
        } else {
            self.close(cx);
            self.phase = Phase::Crashed(Box::new(reason));
            // An immediate timer queues behind the requests in the mailbox, so they are refused
            // before the exit.
            self.set_timer(cx, now);
        }
    }

    #[inline]
    fn report_nested_calls(&mut self, cx: &mut ActorContext<'_>) {
        self.nested_calls.report(cx, &self.kind.options, &self.activation.key);
    }

    /// Scans the behavior's effects to track its replies and mark its nested calls. Returns the
    /// index and reason of the first [`Effect::End`].
    #[inline]
    fn read_effects(
        &mut self,
        me: ProcessId,
        now: Instant,
        effects: &mut [Effect],
    ) -> Option<(usize, ExitReason)> {
        for (place, effect) in effects.iter_mut().enumerate() {
            self.nested_calls.on_effect(now, effect);
            match effect {
                Effect::Act(ProcessAct::Reply { reply_to, result }) => {
                    self.activity().set_used(now);
                    if reply_to.caller() != self.shard {
                        self.work.close(*reply_to);
                        if result.is_ok() {
                            self.activity().advance(Progress::Handled);
                        }
                        continue;
                    }

                    // A reply to the shard completes the start.
                    *effect = started(me, self.shard);
                    if self.phase == Phase::Starting {
                        self.phase = Phase::Running;
                    }
                }
                Effect::Act(ProcessAct::Call {
                    server: Server::Process(Target::Name(node, name)),
                    payload,
                    ..
                }) if *node == me.node && name.as_str().starts_with(KEYED_PREFIX) => {
                    *payload = nested_request(payload);
                }
                Effect::End(reason) => return Some((place, reason.clone())),
                _ => {}
            }
        }
        None
    }

    /// Publishes the state of unfinished work to the shard, through [`Activity`].
    #[inline]
    fn publish(&self, now: Instant) {
        self.activity().set_work(self.work.oldest(), self.work.handler.is_some());
        self.activity().set_awaited(now, self.work.is_awaited());
    }

    /// Asks the node which callers still wait. Reports or aborts a handler that has run too long
    /// without a caller.
    fn check_work(&mut self, cx: &mut ActorContext<'_>) {
        if self.is_preempted() {
            // The router normally polls admission control, but it may have been killed.
            self.kind.admission.poll(cx);
        }
        if self.work.is_awaited() && self.question.is_none() {
            self.question = ask_which_ended(cx, &self.work.begun());
        }

        let Activation { key, activity, .. } = &self.activation;
        let options = &self.kind.options;
        // The shard enforces the timeouts for starting and stopping.
        let is_running = self.phase == Phase::Running && activity.stop_cause().is_none();
        // A server that ends by itself gets the grace period too.
        let is_ending = self.server.as_ref().is_some_and(|server| server.is_ending());
        let limit = if is_ending { Some(options.write_limit()) } else { options.hang_limit };

        let handler = self.work.handler.as_mut().filter(|_| is_running);
        let Some((handler, gone)) = handler.zip(activity.awaited_until()) else { return };
        let waited = cx.now().since(handler.began.max(gone));
        if limit.is_some_and(|limit| waited >= limit) {
            activity.abort();
        } else if waited >= HANG_WARNING && !core::mem::replace(&mut handler.was_reported, true) {
            cx.report(Report::KeyHangs { kind: options.kind().into(), key: key.clone(), waited });
        }
    }

    /// Runs after each step: handles deferred inputs, stops the server if that is due, and
    /// schedules the next check of unfinished work.
    #[inline]
    fn settle(&mut self, cx: &mut ActorContext<'_>) {
        self.update_wait(cx);
        if self.activity().stop_cause().is_some() && self.activity().is_overdue() {
            // Deferred timers would use up the grace period that the final write needs.
            if let Some(server) = &mut self.server {
                server.drop_held_timers();
            }
        }
        self.take_due_inputs(cx);

        let is_aborted = self.activity().is_aborted();
        if self.activity().stop_cause().is_some()
            && matches!(self.phase, Phase::Starting | Phase::Running)
            && (is_aborted || !self.work.has_requests())
        {
            self.close(cx);
            self.phase = Phase::Ending;
            // An exit signal from its own node makes a behavior stop gracefully, after its deferred
            // messages.
            let from = ProcessId { serial: Serial::NODE, ..cx.me() };
            let exit = Input::Signal(Signal::Exit { from, reason: ExitReason::Shutdown });
            self.step(cx, |server, cx| server.handle(cx, exit));
        }

        if self.is_over() {
            return;
        }
        if is_aborted {
            self.end(cx, ExitReason::Killed);
        } else if self.work.oldest().is_some() {
            let delay = match (self.activity().gate(), self.kind.options.hang_limit) {
                (Gate::Open, None) => CHECK_INTERVAL,
                (Gate::Open, Some(limit)) => {
                    (limit / 8).clamp(SHORT_CHECK_INTERVAL, CHECK_INTERVAL)
                }
                _ => SHORT_CHECK_INTERVAL,
            };
            self.check_within(cx, delay);
        }
    }

    /// Makes sure that the timer fires within `span`. A timer that fires earlier stays.
    fn check_within(&mut self, cx: &mut ActorContext<'_>, span: Duration) {
        let latest = cx.now() + span;
        if self.timer.is_none_or(|(at, _)| at > latest) {
            self.set_timer(cx, latest);
        }
    }

    fn set_timer(&mut self, cx: &mut ActorContext<'_>, at: Instant) {
        let number = cx.send_at(at, cx.me(), CHECK.write(&()));
        if let Some((_, earlier)) = self.timer.replace((at, number)) {
            cx.cancel_timer(earlier);
        }
    }

    /// Refuses the deferred requests that the gate no longer admits, so that their callers locate
    /// the key again.
    #[inline]
    fn refuse_held(&mut self, cx: &mut ActorContext<'_>) {
        let gate = self.activity().gate();
        let Some(server) = self.server.as_mut().filter(|_| gate != Gate::Open) else { return };
        for request in
            server.take_held_requests(cx, self.work.queued(|nested| !gate.admits(nested)))
        {
            self.work.close(request);
            cx.refuse_request(request, Failure::NoProcess);
        }
    }

    /// Stops accepting requests for good, and refuses the deferred ones.
    fn close(&mut self, cx: &mut ActorContext<'_>) {
        self.activity().set_gate(Gate::Final);
        self.refuse_held(cx);
    }

    /// Fails the requests that may have run, and exits. All other requests are retried by their
    /// callers.
    fn end(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        self.close(cx);
        for request in [self.work.begun(), self.work.queued(|_| true)].concat() {
            cx.reply(request, Err(Failure::Exited(reason.clone())));
        }
        self.phase = Phase::Ended;
        cx.end(unserved(cx.me()));
    }
}

impl Actor for KeyedProcess {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        cx.defer_requests(ServerKind::Keyed);
        cx.set_keyed_kind(self.kind.options.kind());
        self.monitor = cx.monitor(self.shard);
        if self.check_tenure(cx) {
            self.create(cx);
            self.settle(cx);
        }
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let is_timer = self.timer.take_if(|(_, number)| input.is_about(*number)).is_some();
        match (&self.phase, &input) {
            (Phase::Crashed(reason), _) if is_timer => return cx.end((**reason).clone()),
            (Phase::Crashed(_), Input::Request { reply_to, .. }) => {
                return cx.refuse_request(*reply_to, Failure::NoProcess);
            }
            (Phase::Crashed(_) | Phase::Ended, _) => return,
            _ if input.is_about(self.monitor) => return self.end(cx, ExitReason::Killed),
            _ => {}
        }

        let input = (!is_timer).then_some(input);
        if !self.check_tenure(cx) {
            if let Some(inputs) = &mut self.suspended
                && let Some(input) = input
            {
                inputs.push_back(input);
            }
            return;
        }

        match (&mut self.suspended, input) {
            (Some(inputs), input) => {
                inputs.extend(input);
                self.catch_up(cx);
            }
            (None, Some(input)) => {
                let can_begin = true;
                self.take(cx, input, can_begin);
            }
            (None, None) => {
                if self.try_admit_input(cx) {
                    self.begin_due_input(cx);
                }
                self.check_work(cx);
            }
        }
        self.settle(cx);
    }

    fn can_split_steps(&self) -> bool {
        true
    }

    fn continue_step(&mut self, cx: &mut ActorContext<'_>) {
        if self.suspended.is_none() && !self.is_over() {
            self.settle(cx);
        }
    }

    fn is_waiting(&self) -> bool {
        let may_run = self.suspended.is_none() && !self.is_over() && !self.is_preempted();
        may_run && self.server.as_ref().is_some_and(|server| server.is_waiting())
    }

    fn needs_resume(&self, task: &Context<'_>) -> bool {
        // Admission control counts each poll, and a stop makes progress in `settle`.
        self.is_paced()
            || self.pacing.has_turn
            || self.activity().stop_cause().is_some()
            || self.server.as_ref().is_none_or(|server| server.needs_resume(task))
    }

    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) {
        if self.is_waiting() && self.check_tenure(cx) {
            if self.try_continue(cx) {
                self.step(cx, |server, cx| server.resume(cx, task));
            }
            self.settle(cx);
        }
    }

    fn is_full(&self) -> bool {
        let is_full = self.server.as_ref().is_some_and(|server| server.is_full());
        (is_full || self.suspended.is_some()) && !self.is_over()
    }

    fn awaits(&self, number: u64) -> bool {
        number == self.monitor || self.server.as_ref().is_some_and(|server| server.awaits(number))
    }

    fn next_awaited(&self, from: u64) -> Option<u64> {
        let of_server = self.server.as_ref().and_then(|server| server.next_awaited(from));
        of_server.into_iter().chain((self.monitor >= from).then_some(self.monitor)).min()
    }

    fn stops_its_children(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.stops_its_children())
    }

    fn dequeues_requests(&self) -> bool {
        true
    }

    fn is_keyed_server(&self) -> bool {
        true
    }

    fn label(&self) -> Cow<'static, str> {
        format!("{}/{}", self.kind.options.kind(), self.activation.key).into()
    }

    fn describe(&self) -> Description {
        (self.kind.describe)().with_start(format!("starts with fence {}", self.activation.fence))
    }

    fn backlog(&self) -> usize {
        self.server.as_ref().map_or(0, |server| server.backlog())
    }

    fn shrink_backlog(&mut self) {
        self.server.iter_mut().for_each(|server| server.shrink_backlog());
    }

    fn panicked(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        if self.server.is_none() {
            return cx.end(reason);
        }
        // The effects from before the panic have not been scanned yet.
        _ = self.read_effects(cx.me(), cx.now(), cx.effects_since(0));
        self.step(cx, |server, cx| server.panicked(cx, reason));
        self.settle(cx);
    }
}

/// The message that tells a shard that this server has started.
fn started(server: ProcessId, shard: ProcessId) -> Effect {
    let payload = STARTED.write(&server.serial);
    let to = shard.node;
    let destination = Destination::of(&shard.into());
    let channel = ChannelId::DEFAULT;
    let key = None;
    let relay = false;
    Effect::Send(Send { to, channel, key, destination, relay, payload })
}
