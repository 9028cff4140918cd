//! The tokio task that drives an actor: it feeds inputs to the core's [`Runner`], and performs the
//! effects of each step. A step is one invocation of the actor, such as for one message.
//!
//! Most steps only send messages and replies, and the task performs those effects itself. For any
//! other step, the whole actor moves to the event loop and back: see [`Scope`]. Effects that meet
//! backpressure stay in the runner's output queue, and the task awaits capacity for them.

use std::cell::Cell;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use partisan_proto::internals::host::{
    Dispatcher, Intake, MAX_RUN_COPIES, ProcessKind, Runner, Scope, Step, catch_panic, caught,
    is_service,
};
use partisan_proto::processes::behaviour::Report;
use partisan_proto::processes::keyed::KeyedError;
use partisan_proto::processes::leases::LEASE_SERVER;
use partisan_proto::processes::{self, Actor, Effect};
use partisan_proto::{ExitReason, Instant, ProcessId, ProcessName};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Sleep;

use super::effects::{Performer, Wait, Waited};
use super::spare_effects::SpareEffects;
use crate::api::Node;
use crate::api::process::{Process, SpawnOptions};
use crate::driver::Driver;
use crate::driver::calls::ActorObserver;
use crate::driver::event_loop::EventLoop;
use crate::driver::messaging::mailbox::Entry;
use crate::driver::processes::flush::FlushPoll;
use crate::driver::processes::spawn::{KillOnDrop, Task, task};
use crate::io::NodeActivity;
use crate::types::boxed::Boxed;
use crate::types::error::NodeError;
use crate::types::scheduling::{pay_units, poll_own_step, try_pace};

/// The maximum number of extra inputs that the lease server handles per visit to the event loop.
const MAX_INPUTS_PER_VISIT: usize = 256;
/// How long a split step may keep the receivers of its replies from running on other threads.
const MAX_REPLY_DELAY: Duration = Duration::from_millis(1);

/// # Actors
impl Node {
    /// Spawns a process that runs `actor`. The same actor runs unchanged in the simulator.
    ///
    /// # Errors
    /// As [`Node::spawn`].
    pub async fn spawn_actor(&self, actor: impl Actor + 'static) -> Result<ProcessId, NodeError> {
        self.spawn_actor_with(SpawnOptions::default(), actor).await
    }

    /// Like [`Node::spawn_actor`], with options.
    ///
    /// # Errors
    /// As [`Node::spawn_with`].
    pub async fn spawn_actor_with(
        &self,
        options: SpawnOptions,
        actor: impl Actor + 'static,
    ) -> Result<ProcessId, NodeError> {
        self.spawn_boxed(options, Box::new(actor)).await
    }

    fn spawn_boxed(
        &self,
        options: SpawnOptions,
        actor: Box<dyn Actor>,
    ) -> Boxed<'_, Result<ProcessId, NodeError>> {
        Boxed::new(async move {
            let name = options.begin.name.clone();
            self.spawn_task(options, |process| actor_task(process, actor, name.as_ref())).await
        })
    }

    /// Spawns an actor that belongs to the returned guard. If the future is dropped, the actor is
    /// killed, and its name is free for the caller's next spawn.
    pub(crate) fn spawn_owned(
        &self,
        options: SpawnOptions,
        actor: Box<dyn Actor>,
    ) -> Boxed<'_, Result<KillOnDrop, NodeError>> {
        Boxed::new(async move {
            let name = options.begin.name.clone();
            self.spawn_owned_task(options, |process| actor_task(process, actor, name.as_ref()))
                .await
        })
    }
}

thread_local! {
    /// The keyed server whose step is running on this thread, if any.
    static IN_KEYED_SERVER: Cell<Option<ProcessId>> = const { Cell::new(None) };
}

/// Whether the calling code runs inside a keyed server's handler.
pub(crate) fn is_in_keyed_server() -> bool {
    IN_KEYED_SERVER.get().is_some()
}

/// A call from one keyed server to another. It logs a report if the call times out or is canceled
/// in a way that suggests a deadlock from a call cycle.
pub(crate) struct NestedCall<'a> {
    node: &'a Node,
    kind: &'a str,
    key: &'a str,
    began: Instant,
}

impl<'a> NestedCall<'a> {
    /// Returns `None` unless the calling code runs inside a keyed server's handler.
    #[inline]
    pub(crate) fn begin(node: &'a Node, kind: &'a str, key: &'a str) -> Option<Self> {
        is_in_keyed_server().then(|| Self { node, kind, key, began: node.driver.clock() })
    }

    pub(crate) fn end(self, error: Option<&KeyedError>) {
        if error.is_some_and(KeyedError::may_be_cycle) {
            self.report();
        }
        mem::forget(self);
    }

    #[cold]
    fn report(&self) {
        if let Some(process) = IN_KEYED_SERVER.get()
            && let Some(mailbox) = self.node.driver.mailboxes.of_process(&process.into())
        {
            let caller = mailbox.label().into();
            let callee = format!("{}/{}", self.kind, self.key);
            self.node.driver.log_report(process, &Report::NestedCallTimedOut { caller, callee });
        }
    }
}

impl Drop for NestedCall<'_> {
    fn drop(&mut self) {
        let waited = self.node.driver.clock().since(self.began);
        if KeyedError::may_be_canceled_cycle(waited) && !std::thread::panicking() {
            self.report();
        }
    }
}

/// An actor together with the state of its task.
pub(super) struct ActorTask {
    pub(super) process: Process,
    pub(super) runner: Runner,
    effects: Vec<Effect>,
    spare_effects: SpareEffects,
    /// `None` while the actor has no pending effects.
    pub(super) waits: Option<Box<Waits>>,
    /// Whether the actor must move to the event loop before it can continue.
    pub(super) needs_loop: bool,
    /// Whether the event loop has been told that the actor buffers output.
    pub(super) is_buffering: bool,
    is_lease_server: bool,
    is_server: bool,
    /// The exit reason, set once the exiting actor's pending effects have been flushed.
    pub(super) end: Option<Box<ExitReason>>,
}

/// The futures and the timer that an actor's pending effects are waiting on.
#[derive(Default)]
pub(super) struct Waits {
    pub(super) effects: FuturesUnordered<Wait>,
    /// A future holds a clone of this while it offers its message to the event loop. Only then is it
    /// not cancel safe.
    pub(super) offers: Arc<()>,
    timer: Option<(Instant, Pin<Box<Sleep>>)>,
}

/// What has happened in one poll of an actor's task.
#[derive(Default)]
struct Turn {
    /// Whether a handler was resumed, has left effects, and is still running.
    has_resumed_handler: bool,
    /// When a split step began, or last released the tasks that it had woken.
    released_at: Option<Instant>,
}

/// Creates the task for an actor that starts under this name.
pub(crate) fn actor_task(
    process: Process,
    actor: Box<dyn Actor>,
    name: Option<&ProcessName>,
) -> Task {
    let driver = &process.node().driver;
    caught(|| driver.machine.observe(NodeActivity::Spawned(process.id(), &*actor)));
    process.state().mailbox.set_label(|| caught(|| actor.label()).unwrap_or_default());
    process.state().mailbox.set_of_library(caught(|| actor.is_of_library()).unwrap_or(false));
    if let Some(direct) = actor.direct_delivery() {
        process.state().mailbox.set_direct_delivery(direct);
    }

    let actor = match name.is_some_and(|name| is_service(name.as_str())) {
        true => driver.overviews.inspected(actor),
        false => actor,
    };

    let about = (process.id(), process.operations().clone());
    let mut runner = Runner::new(actor, process.id(), name);
    let kind = runner.kind();
    process.state().set_kind(kind);
    runner.set_time_of_day(driver.machine.time_of_day());
    runner.set_rtt_estimator(driver.rtt.clone());
    runner.set_names(driver.node_names.clone());
    runner.share_losses(&driver.losses);
    runner.share_status(&driver.host_status);
    runner.cooperate(&driver.host_status);
    runner.share_exit_flag(Arc::clone(process.state()) as _);
    runner.promise_wakeups();
    runner.share_callers(Arc::clone(&process.node().driver) as _);
    runner.share_mailboxes(|| Arc::clone(&driver.mailboxes) as _);
    let mailbox = Arc::clone(&process.state().mailbox);
    runner.observe(Box::new(ActorObserver::new(Arc::clone(driver), mailbox)));

    let is_lease_server = name.is_some_and(|name| name.as_str() == LEASE_SERVER);
    let prioritizing = is_lease_server.then(|| Arc::clone(driver));
    let mut actor = Box::new(ActorTask {
        process,
        runner,
        effects: Vec::new(),
        spare_effects: SpareEffects::default(),
        waits: None,
        needs_loop: false,
        is_buffering: false,
        is_lease_server,
        is_server: kind == ProcessKind::Server,
        end: None,
    });

    let code = async move {
        actor.step(Runner::start);
        loop {
            if let Some(reason) = poll_fn(|task| actor.poll(task)).await {
                return reason;
            }
            // The last step's effects need the event loop, which sends the actor back afterward.
            let Ok(back) = actor.visit_loop().await else { return ExitReason::Shutdown };
            actor = back;
        }
    };

    let task = task(about, Box::pin(code));
    match prioritizing {
        Some(driver) => driver.prioritize_leases(task),
        None => task,
    }
}

impl ActorTask {
    /// Runs steps and performs their effects until the actor exits. Returns the exit reason, or
    /// `None` if the actor must move to the event loop.
    #[inline]
    fn poll(&mut self, task: &mut Context<'_>) -> Poll<Option<ExitReason>> {
        let mut turn = Turn::default();
        loop {
            if !self.effects.is_empty() && !self.needs_loop {
                self.perform_here();
            }
            // Mark the handler as finished only after its reply has been sent. Otherwise a stopping
            // supervisor could kill the actor in between, and the reply would be lost.
            if !self.needs_loop {
                self.publish_activity();
            }
            if !self.runner.output().is_idle() || self.waits.is_some() {
                self.poll_output(task);
            }
            if self.is_buffering && !self.needs_loop && self.poll_flush(task) {
                continue;
            }

            if self.process.state().is_gone() {
                return Poll::Ready(Some(ExitReason::Shutdown));
            }
            // Either the actor has exited (`Some`), or it must move to the event loop (`None`).
            if self.end.is_some() || (self.needs_loop && self.can_visit_loop()) {
                return Poll::Ready(self.end.take().map(|reason| *reason));
            }
            // An exiting actor handles no more input. It only waits for its pending effects.
            if self.runner.output().is_ending() {
                return Poll::Pending;
            }

            if !ready!(self.poll_step(task, &mut turn)) {
                return Poll::Ready(Some(ExitReason::Shutdown));
            }
        }
    }

    /// On one thread, a visit between the parts of a step would let a stop begin, whose deadline
    /// could pass before `terminate`. No reply could travel before the step is over anyway.
    fn can_visit_loop(&self) -> bool {
        !self.runner.is_step_split() || Handle::current().metrics().num_workers() > 1
    }

    /// Begins the flush, if the actor was asked to stop while it buffers output. Returns whether it was.
    fn poll_flush(&mut self, task: &Context<'_>) -> bool {
        match self.process.state().flush.poll(self.runner.output().is_buffering(), task.waker()) {
            FlushPoll::Due(reason) => {
                self.dispatcher(None).flush_and_exit(reason);
                return true;
            }
            FlushPoll::Drained => self.is_buffering = false,
            FlushPoll::Pending => {}
        }
        false
    }

    /// Runs the next step. Returns `false` if no more input can arrive.
    #[inline]
    fn poll_step(&mut self, task: &mut Context<'_>, turn: &mut Turn) -> Poll<bool> {
        if self.runner.is_step_split() {
            self.continue_step(turn);
            return Poll::Ready(true);
        }

        if self.must_shut_down() {
            // Wait for coop budget first. Without it, tokio's channels would look empty to the
            // actor's final step.
            drop(ready!(tokio::task::coop::poll_proceed(task)));
            self.step(|runner, step| runner.shut_down(step, task));
            return Poll::Ready(true);
        }

        // Resume an actor that waits for a future, before receiving more input.
        if self.runner.is_waiting() && self.resume(task, turn) {
            return Poll::Ready(true);
        }

        let intake = self.runner.intake();
        let polled = match intake {
            // A server keeps buffering inputs after its handler was refused. Once that buffer is full,
            // the cut of a shutdown overtakes the mailbox, so `terminate` runs despite a backlog.
            Intake::All if self.runner.running_handler().is_some() => {
                self.process.poll_entry_with(poll_own_step, task)
            }
            Intake::All => self.process.poll_entry(task),
            Intake::Urgent => self.process.poll_urgent(self.runner.actor(), task),
            Intake::Nothing => Poll::Pending,
        };
        match polled {
            Poll::Ready(true) if self.must_shut_down() => {}
            Poll::Ready(true) if intake == Intake::Urgent => self.handle_urgent(),
            Poll::Ready(true) => self.handle_next(),
            Poll::Ready(false) => {}
            Poll::Pending => self.release_buffers(),
        }
        polled
    }

    /// Gives up the memory that an idle actor does not need.
    #[inline]
    fn release_buffers(&mut self) {
        if self.effects.capacity() > 0 {
            self.spare_effects.give_back(mem::take(&mut self.effects));
        }
        if self.process.state().mailbox.take_has_shrunk() {
            self.runner.shrink_backlog();
            self.spare_effects.shrink();
        }
    }

    /// Goes on with a step that was split at a reply. It does not yield first, because a shutdown
    /// that began meanwhile could kill a server that would otherwise run its `terminate`.
    fn continue_step(&mut self, turn: &mut Turn) {
        let driver = &self.process.node().driver;
        let now = driver.clock();
        if now.since(*turn.released_at.get_or_insert(now)) >= MAX_REPLY_DELAY {
            // Tokio keeps the task that a reply has woken in a slot that no other thread can steal
            // from (its LIFO slot), until a newer task displaces it.
            driver.runtime.spawn(async {});
            turn.released_at = Some(now);
        }
        self.borrow_effects_buffer();
        self.step(Runner::continue_step);
    }

    /// Resumes the actor if it was woken. Returns whether that has changed what the task does next.
    #[inline]
    fn resume(&mut self, task: &mut Context<'_>, turn: &mut Turn) -> bool {
        if !self.runner.actor().needs_resume(task) {
            return false;
        }
        if turn.has_resumed_handler {
            // The handler has woken itself, so it asks to yield.
            task.waker().wake_by_ref();
            return false;
        }

        self.step(|runner, step| runner.resume(step, task));
        let has_effects = !self.effects.is_empty();
        turn.has_resumed_handler = has_effects && self.runner.running_handler().is_some();
        has_effects || !self.runner.is_waiting() || self.runner.is_step_split()
    }

    #[inline]
    fn must_shut_down(&self) -> bool {
        self.process.state().must_end() && !self.runner.is_finishing()
    }

    fn handle_urgent(&mut self) {
        if let Some(signal) = self.process.take_urgent(self.runner.actor()) {
            self.borrow_effects_buffer();
            self.step(|runner, step| runner.handle(step, processes::Input::Signal(signal)));
        }
    }

    /// Passes the next prefetched entry to the actor, or a run (consecutive entries) at once.
    #[inline]
    fn handle_next(&mut self) {
        self.borrow_effects_buffer();
        if self.runner.takes_run() {
            let Self { process, runner, effects, .. } = self;
            let driver = Arc::clone(&process.node().driver);
            let id = process.id();
            // The caller has paced the first input.
            let mut is_first = true;
            let next = || (mem::take(&mut is_first) || try_pace()).then(|| next_input(process))?;
            with_step(&driver, id, effects, |step| runner.handle_run(step, next));
            process.state().mailbox.set_backlog(runner.backlog());
        } else if let Some(input) = next_input(&mut self.process) {
            self.step(|runner, step| runner.handle(step, input));
        }
        pay_units(self.runner.copies() / MAX_RUN_COPIES);
    }

    #[inline]
    fn borrow_effects_buffer(&mut self) {
        if self.effects.capacity() == 0 {
            self.effects = self.spare_effects.borrow();
        }
    }

    #[inline]
    fn step(&mut self, run: impl FnOnce(&mut Runner, Step<'_>)) {
        let Self { process, runner, effects, .. } = self;
        let previous = IN_KEYED_SERVER.replace(runner.is_keyed_server().then(|| process.id()));
        let backlog = runner.backlog();
        with_step(&process.node().driver, process.id(), effects, |step| run(runner, step));
        IN_KEYED_SERVER.set(previous);
        if runner.backlog() != backlog {
            process.state().mailbox.set_backlog(runner.backlog());
        }
        if let Some(buffered) = runner.buffered() {
            process
                .state()
                .mailbox
                .update(|admission, flow| admission.set_buffered(buffered, flow));
        }
        // Publish now, because an async handler may start in a step without effects, after which the task sleeps.
        if effects.is_empty() {
            self.publish_activity();
        }
    }

    /// Tells a shutdown what the actor is doing.
    #[inline]
    pub(super) fn publish_activity(&self) {
        self.process.state().set_running_handler(self.runner.running_handler());
        if self.is_server {
            self.process.state().set_workload(self.runner.workload());
            self.process.publish_prefetched();
        }
    }

    /// Performs the effects of the last step, unless they need the event loop.
    #[inline]
    fn perform_here(&mut self) {
        match Scope::of(&self.effects) {
            Scope::Acts => {}
            Scope::Messages if !self.process.node().is_behind() => {}
            _ => return self.needs_loop = true,
        }
        let mut effects = mem::take(&mut self.effects);
        self.spare_effects.record(&self.process, effects.len());
        let mut dispatcher = self.dispatcher(None);
        effects.drain(..).for_each(|effect| dispatcher.perform(effect));
        self.effects = effects;
    }

    /// Moves the actor to the event loop, which performs the last step's effects and any retries,
    /// and then sends the actor back.
    fn visit_loop(mut self: Box<Self>) -> oneshot::Receiver<Box<Self>> {
        self.needs_loop = false;
        if self.is_server && self.effects.iter().any(|it| matches!(it, Effect::End(_))) {
            self.publish_activity();
        }
        self.runner.drop_if_ended(&mut self.effects, catch_panic);
        let (back, returned) = oneshot::channel();
        self.process.operations().clone().run(move |event_loop| {
            self.perform_in(event_loop);
            if self.is_lease_server {
                self.catch_up_in(event_loop);
            }
            // If the task was aborted, the actor is dropped here.
            caught(|| drop(back.send(self)));
        });
        returned
    }

    /// Handles the lease server's queued inputs without leaving the event loop.
    ///
    /// Under load nearly every step needs the event loop, and each visit waits twice in the
    /// scheduler's run queue. A renewal queued behind requests from a hundred shards would
    /// otherwise be too late.
    fn catch_up_in(&mut self, event_loop: &mut EventLoop) {
        for _ in 0..MAX_INPUTS_PER_VISIT {
            let state = self.process.state();
            let is_running =
                !state.is_gone() && !state.must_end() && self.runner.output().is_idle();
            if !is_running
                || !matches!(self.runner.intake(), Intake::All)
                || !self.process.prefetch()
            {
                return;
            }
            self.handle_next();
            self.runner.drop_if_ended(&mut self.effects, catch_panic);
            // Refresh the clock, so that this step's timers do not start from a stale time.
            event_loop.now = event_loop.driver.clock();
            self.perform_in(event_loop);
        }
    }

    fn perform_in(&mut self, event_loop: &mut EventLoop) {
        let operations = self.process.operations().clone();
        let effects = mem::take(&mut self.effects);
        // Fence the fast path, so that no message overtakes the rest of this step's effects.
        let is_fenced = effects.len() > 1 && Scope::of(&effects) == Scope::Node;
        let fence = is_fenced.then(|| operations.fence());
        let can_flush = self.waits.is_none() && self.runner.output().flush_at().is_some();
        let mut dispatcher = self.dispatcher(Some(event_loop));
        effects.into_iter().for_each(|effect| dispatcher.perform(effect));
        if can_flush {
            dispatcher.flush();
        }
        while dispatcher.retry() {}
        let Dispatcher(Performer { children, .. }) = dispatcher;
        drop(fence);
        children.into_iter().for_each(|(child, task)| event_loop.run_process(child, task));
    }

    /// Advances the pending effects that are ready, and registers wakeups for the others.
    fn poll_output(&mut self, task: &mut Context<'_>) {
        while !self.needs_loop && !self.process.state().is_gone() {
            self.dispatcher(None).poll();
            if self.runner.output().is_idle() {
                return self.waits = None;
            }

            if self.cancel_waits_for_flush() {
                return self.needs_loop = true;
            }

            if self.runner.output().has_retries() {
                // A retry from this task could overtake queued operations, so use the loop then.
                match self.process.node().is_behind() {
                    true => self.needs_loop = true,
                    false => _ = self.dispatcher(None).retry(),
                }
                continue;
            }

            let waits = self.waits.get_or_insert_default();
            match waits.effects.poll_next_unpin(task) {
                Poll::Ready(Some((place, Waited::Done(result)))) => {
                    self.dispatcher(None).on_waited(place, result);
                }
                Poll::Ready(Some((place, Waited::Held(rest)))) => {
                    waits.effects.push(rest);
                    self.dispatcher(None).on_held(place);
                }
                _ => {
                    // No effect is ready. Arm the timer for the next deadline, and loop if it has
                    // fired.
                    let Some(at) = self.runner.output().wake_at() else { return };
                    if waits.timer.as_ref().is_none_or(|(armed_at, _)| *armed_at != at) {
                        let span = at.since(self.process.node().driver.clock());
                        waits.timer = Some((at, Box::pin(tokio::time::sleep(span))));
                    }
                    let fired =
                        waits.timer.take_if(|(_, sleep)| sleep.as_mut().poll(task).is_ready());
                    if fired.is_none() {
                        return;
                    }
                }
            }
        }
    }

    /// Cancels the waits of a crashed actor, if its output must be flushed now. Returns whether it must.
    fn cancel_waits_for_flush(&mut self) -> bool {
        let flush_at = self.runner.output().flush_at();
        let can_flush = flush_at.is_some_and(|at| at <= self.process.node().driver.clock())
            && self.waits.as_ref().is_none_or(|waits| Arc::strong_count(&waits.offers) == 1);
        if can_flush {
            self.waits = None;
        }
        can_flush
    }

    #[inline]
    const fn dispatcher<'a>(
        &'a mut self,
        event_loop: Option<&'a mut EventLoop>,
    ) -> Dispatcher<Performer<'a>> {
        Dispatcher(Performer { actor: self, event_loop, children: Vec::new() })
    }
}

impl Drop for ActorTask {
    fn drop(&mut self) {
        let driver = &self.process.node().driver;
        if let Some(report) = self.runner.output().on_exit(&driver.losses) {
            driver.log_report(self.process.id(), &report);
        }
    }
}

/// Runs a step of an actor, and logs its panics.
#[inline]
fn with_step(
    driver: &Driver,
    process: ProcessId,
    effects: &mut Vec<Effect>,
    run: impl FnOnce(Step<'_>),
) {
    let catch = &|code: &mut dyn FnMut()| {
        catch_panic(code).inspect_err(|text| {
            caught(|| tracing::error!(%process, panic = text, "an actor panicked"));
        })
    };
    let now = driver.clock();
    let serials = &mut || driver.serial();
    let mailboxes = &mut |offer| driver.mailboxes.offer(offer);
    run(Step { now, serials, effects, mailboxes: Some(mailboxes), catch });
}

/// The next of the process's prefetched inputs. `None` if there is none, if it was revoked, or if
/// the process has exited.
fn next_input(process: &mut Process) -> Option<processes::Input> {
    Some(match process.next_prefetched()? {
        entry @ (Entry::Message(_) | Entry::Request(..)) if process.state().is_gone() => {
            process.state().mailbox.record_unhandled(entry.as_message());
            return None;
        }
        Entry::Message(message) => processes::Input::Message {
            from: message.from,
            channel: message.channel,
            payload: message.payload,
        },
        Entry::Request(reply_to, payload) => processes::Input::Request { reply_to, payload },
        Entry::Signal(signal) if process.is_revoked(&signal) => return None,
        Entry::Signal(signal) => processes::Input::Signal(*signal),
        Entry::Run(..) => unreachable!("`next_prefetched` splits runs into single messages"),
    })
}
