//! The task of an actor: it waits for what the core's [`Runner`] takes next.

use std::cell::Cell;
use std::future::poll_fn;
use std::mem;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use partisan_proto::processes::host::{Due, Intake, Place, Runner, Step, catch_panic, is_service};
use partisan_proto::processes::{self, Actor, Effect};
use partisan_proto::{ExitReason, Instant, ProcessId, ProcessName};
use tokio::time::Sleep;

use super::effects::{Performer, log_report, wait_for_room};
use crate::api::Node;
use crate::api::process::{Process, SpawnOptions};
use crate::driver::Driver;
use crate::driver::messaging::mailbox::Entry;
use crate::driver::processes::spawn::{Task, task};
use crate::io::NodeActivity;
use crate::types::error::{NodeError, SendError};

impl Node {
    /// Spawns a process that runs `actor`. The same actor runs unchanged in the simulator.
    ///
    /// # Errors
    /// As [`Node::spawn`].
    pub async fn spawn_actor(&self, actor: impl Actor + 'static) -> Result<ProcessId, NodeError> {
        self.spawn_actor_with(SpawnOptions::default(), actor).await
    }

    /// As [`Node::spawn_actor`], with options.
    ///
    /// # Errors
    /// As [`Node::spawn_with`].
    pub async fn spawn_actor_with(
        &self,
        options: SpawnOptions,
        actor: impl Actor + 'static,
    ) -> Result<ProcessId, NodeError> {
        let name = options.begin.name.clone();
        let task_of = |process| actor_task(process, Box::new(actor), name.as_ref());
        self.spawn_task(options, task_of).await
    }
}

thread_local! {
    /// An empty list for the effects of the next step, so that an actor that waits needs none.
    static SPARE: Cell<Vec<Effect>> = const { Cell::new(Vec::new()) };
    /// Whether this thread runs a step of a keyed server.
    static IN_KEYED_SERVER: Cell<bool> = const { Cell::new(false) };
}

/// Whether the code that asks runs in a handler of a keyed server.
pub(crate) fn is_in_keyed_server() -> bool {
    IN_KEYED_SERVER.get()
}

/// An actor, and all that its task keeps for it.
struct ActorTask {
    process: Process,
    runner: Runner,
    effects: Vec<Effect>,
    /// `None` while the output is idle.
    waits: Option<Box<Waits>>,
    /// The backlog of the actor that its mailbox knows.
    backlog: usize,
}

/// What the task awaits for the output of its actor.
#[derive(Default)]
struct Waits {
    /// One future for the first effect of each line.
    heads: FuturesUnordered<BoxFuture<'static, (Place, Result<(), SendError>)>>,
    timer: Option<(Instant, Pin<Box<Sleep>>)>,
}

/// Why the task of an actor goes on.
enum Wake {
    /// The process has taken an entry from its mailbox, unless it has ended.
    Entry,
    /// The actor has run a step.
    Stepped,
    /// This effect has waited, and its destination has room now.
    Room(Effect),
    End(ExitReason),
}

/// The task of an actor that starts under this name.
pub(crate) fn actor_task(
    process: Process,
    actor: Box<dyn Actor>,
    name: Option<&ProcessName>,
) -> Task {
    process.node().driver.machine.observe(NodeActivity::Spawned(process.id(), &*actor));
    process.state().set_actor();
    process.state().mailbox.set_label(|| actor.label());
    let actor = match name.is_some_and(|name| is_service(name.as_str())) {
        true => process.node().driver.overviews.inspected(actor),
        false => actor,
    };
    let about = (process.id(), process.operations().clone());
    let runner = Runner::new(actor, process.id(), name);
    let mut actor = ActorTask { process, runner, effects: Vec::new(), waits: None, backlog: 0 };
    // Passes the actor one input after the other, and performs its effects after each.
    let code = async move {
        actor.step(Runner::start);
        loop {
            match actor.perform() {
                ControlFlow::Continue(None) => {}
                ControlFlow::Continue(Some(later)) => {
                    if let ControlFlow::Break(reason) = later.await {
                        return reason;
                    }
                }
                ControlFlow::Break(reason) => return reason,
            }
            match poll_fn(|task| actor.poll(task)).await {
                Wake::Entry if actor.must_end() => {}
                Wake::Entry if actor.runner.takes_run() && actor.process.has_taken() => {
                    actor.handle_run();
                }
                Wake::Entry => {
                    let Some(input) = next_input(&mut actor.process) else {
                        return ExitReason::Shutdown;
                    };
                    actor.handle(input);
                }
                Wake::Stepped => {}
                Wake::Room(effect) => actor.performer().perform_head(effect).await,
                Wake::End(reason) => return reason,
            }
        }
    };
    task(about, Box::pin(code))
}

impl ActorTask {
    fn performer(&mut self) -> Performer<'_> {
        let supervisor = self.runner.supervisor();
        Performer { process: &mut self.process, output: self.runner.output_mut(), supervisor }
    }

    /// Performs the effects of the last step. Returns the future of those that must wait
    /// for the event loop.
    #[inline]
    fn perform(
        &mut self,
    ) -> ControlFlow<ExitReason, Option<BoxFuture<'_, ControlFlow<ExitReason>>>> {
        if self.effects.is_empty() {
            return ControlFlow::Continue(None);
        }
        let Self { process, runner, effects, .. } = self;
        let supervisor = runner.supervisor();
        Performer { process, output: runner.output_mut(), supervisor }.perform_all(effects)
    }

    /// Whether the node stops and has asked this actor, which does not trap exits, to end.
    #[inline]
    fn must_end(&self) -> bool {
        self.process.state().must_end()
    }

    #[inline]
    fn handle(&mut self, input: processes::Input) {
        self.step(|runner, step| runner.handle(step, input));
    }

    /// Lets the actor handle the entries that its process has taken together.
    fn handle_run(&mut self) {
        let Self { process, runner, effects, .. } = self;
        let driver = Arc::clone(&process.node().driver);
        with_step(&driver, process.id(), effects, |step| {
            runner.handle_run(step, || next_input(process));
        });
        self.note_backlog();
    }

    /// Waits until there is something to do.
    #[inline]
    fn poll(&mut self, task: &mut Context<'_>) -> Poll<Wake> {
        if (!self.runner.output().is_idle() || self.waits.is_some())
            && let Some(wake) = self.poll_output(task)
        {
            return Poll::Ready(wake);
        }
        if self.runner.output().is_ending() {
            return Poll::Pending;
        }
        if self.must_end() {
            return self.poll_last_step(task);
        }
        if self.runner.actor().is_waiting() {
            self.step(|runner, step| runner.resume(step, task));
            if !self.effects.is_empty() || !self.runner.actor().is_waiting() {
                return Poll::Ready(Wake::Stepped);
            }
        }
        let polled = match self.runner.intake() {
            Intake::All => self.process.poll_entry(task),
            Intake::Urgent => self.process.poll_urgent(self.runner.actor(), task),
            Intake::Nothing => Poll::Pending,
        };
        match polled {
            Poll::Ready(true) if self.effects.capacity() == 0 => self.effects = SPARE.take(),
            Poll::Ready(true) => {}
            Poll::Ready(false) => return Poll::Ready(Wake::End(ExitReason::Shutdown)),
            // Its memory is not needed while the actor waits.
            Poll::Pending if self.effects.capacity() > 0 => SPARE.set(mem::take(&mut self.effects)),
            Poll::Pending => {}
        }
        polled.map(|_| Wake::Entry)
    }

    /// Lets the actor finish what is ready, such as the confirmation of a stream, and ends it.
    fn poll_last_step(&mut self, task: &mut Context<'_>) -> Poll<Wake> {
        // Without a budget, tokio's channels would say that nothing is ready.
        if !tokio::task::coop::has_budget_remaining() {
            task.waker().wake_by_ref();
            return Poll::Pending;
        }
        if self.runner.actor().is_waiting() {
            self.step(|runner, step| runner.resume(step, task));
        }
        self.effects.push(Effect::End(ExitReason::Shutdown));
        Poll::Ready(Wake::Stepped)
    }

    /// Does what is due for the output. Returns `None` if the task must wait for more.
    fn poll_output(&mut self, task: &mut Context<'_>) -> Option<Wake> {
        loop {
            let (waits, now) = (self.waits.get_or_insert_default(), self.process.now());
            match self.runner.output_mut().poll(now) {
                Some(Due::Head(place)) => {
                    if let Some(effect) = self.runner.output().get(place) {
                        let room = wait_for_room(self.process.node().clone(), effect);
                        waits.heads.push(Box::pin(async move { (place, room.await) }));
                    }
                    continue;
                }
                Some(Due::Report(report)) => {
                    log_report(&self.process, &report);
                    continue;
                }
                Some(Due::Signal(signal)) => {
                    self.handle(processes::Input::Signal(signal));
                    return Some(Wake::Stepped);
                }
                Some(Due::End(reason)) => return Some(Wake::End(reason)),
                None if self.runner.output().is_idle() => return self.waits.take().and(None),
                None => {}
            }
            if let Poll::Ready(Some((place, result))) = waits.heads.poll_next_unpin(task) {
                if let Err(SendError::Command(error)) = result {
                    self.runner.output_mut().on_failed(error);
                }
                match self.runner.output_mut().take(now, place) {
                    None | Some(Effect::Send(_) | Effect::Broadcast(_)) => continue,
                    Some(effect) => return Some(Wake::Room(effect)),
                }
            }
            let at = self.runner.output().wake_at()?;
            if waits.timer.as_ref().is_none_or(|(set, _)| *set != at) {
                waits.timer = Some((at, Box::pin(tokio::time::sleep(at.since(now)))));
            }
            drop(waits.timer.take_if(|(_, timer)| timer.as_mut().poll(task).is_ready())?);
        }
    }

    #[inline]
    fn step(&mut self, run: impl FnOnce(&mut Runner, Step<'_>)) {
        let Self { process, runner, effects, .. } = self;
        let outside = IN_KEYED_SERVER.replace(runner.actor().is_keyed_server());
        with_step(&process.node().driver, process.id(), effects, |step| run(runner, step));
        IN_KEYED_SERVER.set(outside);
        self.note_backlog();
    }

    #[inline]
    fn note_backlog(&mut self) {
        let backlog = self.runner.actor().backlog();
        if mem::replace(&mut self.backlog, backlog) != backlog {
            self.process.state().mailbox.set_backlog(backlog);
        }
    }
}

impl Drop for ActorTask {
    fn drop(&mut self) {
        if let Some(report) = self.runner.output().lost() {
            log_report(&self.process, &report);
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
            tracing::error!(%process, panic = text, "an actor panicked");
        })
    };
    let (now, serials) = (driver.clock(), &mut || driver.serial());
    let mailboxes = &mut |offer| driver.mailboxes.offer(offer);
    run(Step { now, serials, effects, mailboxes: Some(mailboxes), catch });
}

/// The next input of those that the process has taken. `None` if there is none, or if the process has
/// ended.
fn next_input(process: &mut Process) -> Option<processes::Input> {
    Some(match process.next_taken()? {
        Entry::Message(message) => processes::Input::Message {
            from: message.from,
            channel: message.channel,
            payload: message.payload,
        },
        Entry::Request(..) if process.state().is_gone() => return None,
        Entry::Request(reply_to, payload) => processes::Input::Request { reply_to, payload },
        Entry::Signal(signal) => processes::Input::Signal(*signal),
    })
}
