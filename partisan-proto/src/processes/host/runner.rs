//! Runs the steps of one actor.
//!
//! **The actor handles its own panics.** The driver catches a panic, and the runner passes it to
//! the actor, which decides whether to exit. So `terminate` runs, a final reply is sent, and one
//! event handler cannot crash the others. The methods that a driver calls between steps, such as
//! [`Actor::is_full`], are also called at the end of each step, so that their panics are handled in
//! the same way.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::task::Context;
use core::{fmt, mem};

use super::{Catch, HostStatus, Output, ProcessKind, Queued, Workload, caught, urgent_signal};
use crate::processes::call::{Callers, HandlerObserver, SharedCallers};
use crate::processes::mailbox::Load;
use crate::processes::offer::RunMailboxes;
use crate::processes::process::schedule::{ExitFlag, Pacing, Schedule};
use crate::processes::process::time_of_day::TimeOfDay;
use crate::processes::{Actor, ActorContext, Effect, Input, MAX_PANICS, Offer};
use crate::types::log::NodeNames;
use crate::types::rtt::RttEstimator;
use crate::types::{
    ExitReason, Failure, Instant, LossLedger, ProcessId, ProcessName, Serial, TraceParent,
};

/// A run ends once it has offered this many copies to mailboxes.
#[doc(hidden)]
pub const MAX_RUN_COPIES: usize = 512;

/// An actor, with its [`Output`] and the counter that numbers its calls and timers.
///
/// The driver owns the mailbox. It calls [`Runner::start`], and then [`Runner::handle`] for each
/// input that [`Runner::intake`] allows. Before the next step, it passes the effects of each step
/// to [`Runner::drop_if_ended`] and to the [`Dispatcher`](super::Dispatcher).
#[derive(Debug)]
#[doc(hidden)]
pub struct Runner<A: ?Sized = dyn Actor> {
    actor: Box<A>,
    me: ProcessId,
    numbers: u64,
    output: Output,
    clock: TimeOfDay,
    rtt: Option<RttEstimator>,
    names: Option<NodeNames>,
    losses: Option<LossLedger>,
    /// `None` unless the actor is a supervisor or splits its steps.
    status: Option<HostStatus>,
    exit_flag: Option<Arc<dyn ExitFlag>>,
    schedule: Schedule,
    /// See [`Runner::buffered`].
    buffered: Option<Load>,
    takes_runs: bool,
    runs: Option<Arc<dyn RunMailboxes>>,
    is_keyed_server: bool,
    /// This and the next two fields cache the actor's state at the end of its last step.
    is_waiting: bool,
    backlog: usize,
    running_handler: Option<u64>,
    pub(crate) callers: Callers,
}

/// A placeholder for an actor that has exited.
#[derive(Debug)]
struct Ended;

impl Actor for Ended {
    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}
}

/// What a driver lends to an actor for one step.
#[doc(hidden)]
pub struct Step<'a> {
    /// The current time.
    pub now: Instant,
    /// Returns a number that no process of the node has had.
    pub serials: &'a mut dyn FnMut() -> Serial,
    /// Receives the effects of the step.
    pub effects: &'a mut Vec<Effect>,
    /// Adds a message to a mailbox of the node: see [`ActorContext::offering`].
    pub mailboxes: Option<&'a mut dyn FnMut(Offer) -> bool>,
    /// Runs code of the actor: see [`Catch`](super::Catch).
    pub catch: &'a Catcher<'a>,
}

type Catcher<'a> = dyn Fn(&mut dyn FnMut()) -> Result<(), String> + 'a;

/// Which inputs an actor accepts now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Intake {
    /// All, in their order.
    All,
    /// Only an [urgent signal](urgent_signal), because the actor is full or its output is
    /// congested.
    Urgent,
    /// None, because the actor has exited and only its output is still draining.
    Nothing,
}

impl<A: Actor + ?Sized> Runner<A> {
    /// Prepares an actor that runs as the process `me` and starts under this name.
    #[must_use]
    pub fn new(actor: Box<A>, me: ProcessId, name: Option<&ProcessName>) -> Self {
        let (takes_runs, is_keyed_server) =
            caught(|| (actor.takes_runs(), actor.is_keyed_server())).unwrap_or_default();
        let mut callers = Callers::new(name);
        callers.dequeues_all = caught(|| actor.dequeues_requests()).unwrap_or_default();
        let output = Output::new(me, name);
        let is_waiting = false;
        let backlog = 0;
        Self {
            actor,
            me,
            numbers: 0,
            output,
            clock: TimeOfDay::default(),
            rtt: None,
            names: None,
            losses: None,
            status: None,
            exit_flag: None,
            schedule: Schedule::default(),
            buffered: None,
            takes_runs,
            runs: None,
            is_keyed_server,
            is_waiting,
            backlog,
            running_handler: None,
            callers,
        }
    }

    /// Lets the actor skip abandoned requests, on a driver that owns the call tables.
    pub fn share_callers(&mut self, callers: Arc<dyn SharedCallers>) {
        self.callers.share(callers);
    }

    /// Lets the forwarder of a topic deliver publications in batches. Other actors do not need it.
    pub fn share_mailboxes(&mut self, mailboxes: impl FnOnce() -> Arc<dyn RunMailboxes>) {
        self.runs = self.takes_runs.then(mailboxes);
    }

    /// Sets the observer of the actor's call handlers. Library servers are not observed.
    pub fn observe(&mut self, observer: Box<dyn HandlerObserver>) {
        self.callers.handlers.observer = Some(observer);
    }

    /// Takes the trace context of the actor's call with this number, when the driver makes the
    /// call.
    #[inline]
    pub fn take_trace(&mut self, number: u64) -> Option<TraceParent> {
        self.callers.handlers.take_planned(number)
    }

    /// Gives the actor the time of day. Call this before [`Runner::start`].
    pub fn set_time_of_day(&mut self, clock: TimeOfDay) {
        self.clock = clock;
    }

    /// Lets library servers adapt their timeouts to the round-trip time. Without it they assume a
    /// LAN.
    pub fn set_rtt_estimator(&mut self, rtt: RttEstimator) {
        self.rtt = Some(rtt);
    }

    /// Lets library servers log nodes by name. Without it they log identifiers.
    pub fn set_names(&mut self, names: NodeNames) {
        self.names = Some(names);
    }

    /// Lets the actor record the messages that it drops.
    pub fn share_losses(&mut self, losses: &LossLedger) {
        self.losses = Some(losses.clone());
    }

    /// Tells a supervisor about its driver. Other actors do not need it.
    #[doc(hidden)]
    pub fn share_status(&mut self, status: &HostStatus) {
        if self.supervisor().is_some() {
            self.status = Some(status.clone());
        }
    }

    /// Lets a behavior split its step at each reply, so that the reply does not wait for the held
    /// inputs behind it, and lets its handlers yield although they have queued an action. An actor of
    /// the application that wraps a behavior does neither, because it may not pass on the calls below.
    ///
    /// The driver must call [`Runner::resume`]. While [`Runner::is_step_split`] is true, its next step
    /// must be [`Runner::continue_step`], even if the output is congested.
    #[doc(hidden)]
    pub fn cooperate(&mut self, status: &HostStatus) {
        if caught(|| self.actor.can_split_steps()) == Some(true) {
            self.schedule.is_cooperative = true;
            self.status.get_or_insert_with(|| status.clone());
        }
    }

    /// Sets how a behavior splits its next steps. The driver continues them as for [`Runner::cooperate`].
    pub(crate) fn set_pacing(&mut self, pacing: Pacing, status: &HostStatus) {
        if self.schedule.pacing != pacing && caught(|| self.actor.can_split_steps()) == Some(true) {
            self.schedule.pacing = pacing;
            self.status.get_or_insert_with(|| status.clone());
        }
    }

    /// Lets a long step end early, on a driver that can end the process from another thread.
    #[doc(hidden)]
    pub fn share_exit_flag(&mut self, flag: Arc<dyn ExitFlag>) {
        self.exit_flag = Some(flag);
    }

    /// Promises to honor [`Offer::wake`], so that a forwarder need not poll a full mailbox often.
    #[doc(hidden)]
    pub const fn promise_wakeups(&mut self) {
        self.schedule.wakes_offerers = true;
    }

    /// Whether the actor waits for [`Runner::continue_step`].
    #[doc(hidden)]
    #[must_use]
    pub const fn is_step_split(&self) -> bool {
        self.schedule.is_split
    }

    /// How many copies the last step of a forwarder has offered to mailboxes.
    #[doc(hidden)]
    #[must_use]
    pub const fn copies(&self) -> usize {
        self.schedule.copies as usize
    }

    /// The inputs that the actor has buffered in place of its mailbox. If this is `Some` after a step,
    /// the driver passes it to [`Admission::set_buffered`](crate::processes::mailbox::Admission::set_buffered).
    #[inline]
    #[must_use]
    pub const fn buffered(&self) -> Option<Load> {
        self.buffered
    }

    /// See [`Actor::label`].
    #[must_use]
    pub fn label(&self) -> Cow<'static, str> {
        caught(|| self.actor.label()).unwrap_or_default()
    }

    /// See [`Actor::is_keyed_server`].
    #[must_use]
    pub const fn is_keyed_server(&self) -> bool {
        self.is_keyed_server
    }

    /// The failure for the requests that are still in the mailbox when the actor exits for this
    /// reason. `None` if they fail as those do that may have run.
    ///
    /// A keyed server that has crashed refuses its requests, so that they go to its successor. It cannot
    /// do that itself for those that arrive between its last step and its exit.
    #[doc(hidden)]
    #[must_use]
    pub fn refusal_at_exit(&self, reason: &ExitReason) -> Option<Failure> {
        (self.is_keyed_server && !reason.is_orderly()).then_some(Failure::NoProcess)
    }

    /// Whether the actor was [waiting](Actor::is_waiting) at the end of its last step.
    #[must_use]
    pub const fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// The [backlog](Actor::backlog) of the actor after its last step.
    #[must_use]
    pub const fn backlog(&self) -> usize {
        self.backlog
    }

    /// See `Actor::shrink_backlog`. This is no step, so it does not count as the actor's activity.
    #[doc(hidden)]
    pub fn shrink_backlog(&mut self) {
        caught(|| self.actor.shrink_backlog());
    }

    /// The [running handler](Actor::running_handler) of the actor after its last step.
    #[must_use]
    pub const fn running_handler(&self) -> Option<u64> {
        self.running_handler
    }

    /// Whether [`Runner::shut_down`] has left a handler running. The driver keeps running steps as
    /// usual.
    #[must_use]
    pub const fn is_finishing(&self) -> bool {
        self.callers.is_finishing
    }

    /// The actor.
    #[must_use]
    pub const fn actor(&self) -> &A {
        &self.actor
    }

    /// The identifier of the process.
    #[must_use]
    pub const fn me(&self) -> ProcessId {
        self.me
    }

    /// The actor's output queue.
    #[must_use]
    pub const fn output(&self) -> &Output {
        &self.output
    }

    /// Mutable access to the actor's output queue.
    pub const fn output_mut(&mut self) -> &mut Output {
        &mut self.output
    }

    /// The supervisor of the processes that this actor spawns: the actor itself if it stops them at
    /// shutdown, otherwise `None`.
    #[must_use]
    pub fn supervisor(&self) -> Option<Serial> {
        caught(|| self.actor.stops_its_children())?.then_some(self.me.serial)
    }

    /// Determines how a shutdown asks the actor to exit.
    #[must_use]
    pub fn kind(&self) -> ProcessKind {
        match caught(|| self.actor.workload()).flatten() {
            _ if self.is_keyed_server => ProcessKind::Keyed,
            Some(_) => ProcessKind::Server,
            None => ProcessKind::Actor,
        }
    }

    /// The work of a server, without its mailbox.
    #[inline]
    #[must_use]
    pub fn workload(&self) -> Workload {
        caught(|| self.actor.workload()).flatten().unwrap_or_default()
    }

    /// Which inputs the actor accepts now.
    #[inline]
    #[must_use]
    pub fn intake(&self) -> Intake {
        if self.output.is_ending() {
            Intake::Nothing
        } else if self.output.is_congested() || self.is_full() {
            Intake::Urgent
        } else {
            Intake::All
        }
    }

    /// The position of the mailbox entry that the actor handles next.
    pub fn next_position<'a>(
        &self,
        mailbox: impl IntoIterator<Item = Queued<'a>>,
    ) -> Option<usize> {
        match self.intake() {
            Intake::All => mailbox.into_iter().next().map(|_| 0),
            Intake::Urgent => urgent_signal(&*self.actor, mailbox),
            Intake::Nothing => None,
        }
    }

    /// Runs the first step.
    pub fn start(&mut self, step: Step<'_>) {
        self.run(step, |actor, cx| actor.start(cx));
    }

    /// Lets the actor handle an input.
    #[inline]
    pub fn handle(&mut self, step: Step<'_>, input: Input) {
        self.output.on_step(Some(&input));
        self.run(step, |actor, cx| {
            if cx.admits(&input) {
                actor.handle(cx, input);
            }
        });
    }

    /// Lets the actor go on with the step that it has split. The effects of its earlier parts may still
    /// be in the list.
    #[doc(hidden)]
    pub fn continue_step(&mut self, step: Step<'_>) {
        // The output is not told of a new step, because its limit applies only between whole steps.
        self.run(step, |actor, cx| actor.continue_step(cx));
    }

    /// Whether the driver may call [`Runner::handle_run`] now. An actor that is full gets its
    /// urgent signals one by one.
    #[inline]
    #[must_use]
    pub fn takes_run(&self) -> bool {
        self.takes_runs && self.output.is_idle() && !self.is_full()
    }

    /// Lets an actor that [accepts batches](Actor::takes_runs) handle a *run* of consecutive inputs
    /// in one step. The run stops when the actor is full, or at its first effect, because an effect
    /// may cancel a later input or terminate the actor. That of a forwarder also stops after a few
    /// hundred copies.
    pub fn handle_run(&mut self, step: Step<'_>, mut next: impl FnMut() -> Option<Input>) {
        self.run(step, |actor, cx| {
            // The mark is the number of effects so far.
            while cx.mark() == 0
                && (cx.schedule.copies as usize) < MAX_RUN_COPIES
                && !actor.is_full()
                && let Some(input) = next()
            {
                if cx.admits(&input) {
                    actor.handle(cx, input);
                }
            }
        });
    }

    /// Resumes an actor that [waits](Actor::is_waiting) for something outside its context.
    pub fn resume(&mut self, step: Step<'_>, task: &mut Context<'_>) {
        self.output.on_step(None);
        self.run(step, |actor, cx| actor.resume(cx, task));
    }

    /// Gracefully stops an actor that does not trap exits, when its node shuts down. The actor
    /// finishes work that is ready, such as the confirmation of a stream, and its [running
    /// handler](Actor::running_handler). It exits once its output has drained. A second call stops
    /// it without waiting for that handler.
    pub fn shut_down(&mut self, step: Step<'_>, task: &mut Context<'_>) {
        let Step { now, serials, effects, mailboxes, catch } = step;
        if self.is_waiting {
            let mailboxes = mailboxes.map(|it| it as &mut dyn FnMut(Offer) -> bool);
            self.resume(Step { now, serials, effects, mailboxes, catch }, task);
        }
        self.callers.is_finishing = !self.callers.is_finishing && self.running_handler.is_some();
        if !self.callers.is_finishing {
            effects.push(Effect::End(ExitReason::Shutdown));
        }
    }

    #[inline]
    fn is_full(&self) -> bool {
        caught(|| self.actor.is_full()).unwrap_or(false)
    }

    /// Runs code with the context of the process, without catching panics.
    pub(crate) fn with_context<R>(
        &mut self,
        step: Step<'_>,
        code: impl FnOnce(&mut A, &mut ActorContext<'_>) -> R,
    ) -> R {
        self.output.on_step(None);
        let Step { now, serials, effects, .. } = step;
        let mut cx = ActorContext::new(now, self.me, &mut self.numbers, serials, effects)
            .serving(&mut self.callers);
        cx.clock = Some(&self.clock);
        cx.rtt = self.rtt.as_ref();
        cx.names = &self.names;
        cx.losses = &self.losses;
        let result = code(&mut self.actor, &mut cx);
        self.callers.end_step();
        result
    }

    /// Runs one step. If the actor panics, calls its `panicked` method, up to [`MAX_PANICS`] times
    /// if that panics too.
    #[inline]
    fn run(&mut self, step: Step<'_>, code: impl FnOnce(&mut A, &mut ActorContext<'_>)) {
        self.callers.handlers.resume();

        let Step { now, serials, effects, mailboxes, catch } = step;
        let actor = &mut *self.actor;
        let mut cx = ActorContext::new(now, self.me, &mut self.numbers, serials, effects)
            .serving(&mut self.callers);
        cx.clock = Some(&self.clock);
        cx.runs = self.runs.as_deref();
        let buffered = self.buffered.unwrap_or_default();
        cx.buffered = buffered;
        cx.is_congested = self.output.is_congested();
        cx.schedule = self.schedule.begin(cx.mark());
        cx.rtt = self.rtt.as_ref();
        cx.names = &self.names;
        cx.losses = &self.losses;
        cx.status = &self.status;
        cx.exit_flag = &self.exit_flag;
        if let Some(mailboxes) = mailboxes {
            cx = cx.offering(mailboxes);
        }

        // `catch` takes an `FnMut`, so the `FnOnce` is moved out of an `Option`.
        let mut code = Some(code);
        let mut state = None;
        let outcome = catch(&mut || {
            if let Some(code) = code.take() {
                code(actor, &mut cx);
            }
            // Called only so that a panic in `is_full` is handled like any other.
            _ = actor.is_full();
            state = Some((actor.is_waiting(), actor.backlog(), actor.running_handler()));
        });
        if let Err(text) = outcome {
            cx.fail_handler("panic", &text);
            notify_panic(&mut cx, text, catch, &mut |cx, reason| actor.panicked(cx, reason));
            state = caught(|| (actor.is_waiting(), actor.backlog(), actor.running_handler()));
        }
        // A handler counts as running until its step is over, so that a shutdown waits for all parts.
        let unfinished = self.running_handler.filter(|_| cx.schedule.is_split);
        (self.is_waiting, self.backlog, self.running_handler) = state.unwrap_or_default();
        self.running_handler = self.running_handler.or(unfinished);
        self.schedule = cx.schedule;
        self.buffered = ([buffered, cx.buffered] != [Load::default(); 2]).then_some(cx.buffered);

        // An actor that is finishing exits once no handler is running.
        if cx.is_finishing() && self.running_handler.is_none() {
            cx.end(ExitReason::Shutdown);
        }
        self.callers.end_step();
    }
}

impl Runner {
    /// Drops the actor if the effects of its last step terminate it, so that its resources are
    /// released before other processes learn of the exit. A panic in its `Drop` becomes the exit
    /// reason.
    pub fn drop_if_ended(&mut self, effects: &mut [Effect], catch: Catch) {
        let Some(Effect::End(reason)) = effects.iter_mut().find(|it| matches!(it, Effect::End(_)))
        else {
            return;
        };
        if let Err(text) = self.drop_actor(catch) {
            *reason = ExitReason::panicked(&text);
        }
    }

    /// Drops the actor. Returns the text of a panic in its `Drop`.
    pub(crate) fn drop_actor(&mut self, catch: Catch) -> Result<(), String> {
        let mut actor = Some(mem::replace(&mut self.actor, Box::new(Ended)));
        self.is_waiting = false;
        self.backlog = 0;
        self.running_handler = None;
        self.schedule.is_split = false;
        catch(&mut || drop(actor.take()))
    }
}

/// Calls `panicked`, and again for each panic of its own. After `MAX_PANICS` such calls, the actor
/// exits.
#[cold]
fn notify_panic(
    cx: &mut ActorContext<'_>,
    mut text: String,
    catch: &Catcher<'_>,
    panicked: &mut dyn FnMut(&mut ActorContext<'_>, ExitReason),
) {
    for _ in 0..MAX_PANICS {
        match catch(&mut || panicked(cx, ExitReason::panicked(&text))) {
            Ok(()) => return,
            Err(again) => text = again,
        }
    }
    cx.end(ExitReason::panicked(&text));
}

impl Effect {
    /// The effect that terminates a process whose [`Effect::Register`] has failed with this error.
    #[must_use]
    #[doc(hidden)]
    pub fn name_refused(error: &dyn fmt::Display) -> Self {
        Self::End(ExitReason::from_text(&error.to_string()))
    }
}

impl fmt::Debug for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { now, effects, .. } = self;
        f.debug_struct("Step").field("now", now).field("effects", effects).finish_non_exhaustive()
    }
}
