//! Runs actors, which are state machines without input or output of their own, as processes.

use std::cell::Cell;
use std::future::poll_fn;
use std::iter;
use std::mem;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use partisan_proto::processes::behaviour::{Report, Severity};
use partisan_proto::processes::{self, Actor, ActorContext, Effect, MAX_PANICS};
use partisan_proto::types::{Failure, ReplyTo};
use partisan_proto::{
    Command, CommandError, ExitReason, NodeId, ProcessAct, ProcessId, Serial, interface,
};
use tokio::sync::oneshot;

use super::operations::Room;
use super::registry::begins_alias;
use super::spawn::{CodeOfProcess, Task, panic_text, task};
use super::{Input, Process, Spawn, SpawnOptions, Start, reason_of};
use crate::messaging::mailbox::Entry;
use crate::messaging::sending::SendOptions;
use crate::node::Node;
use crate::types::error::NodeError;

/// The `tracing` target of the events for reports.
const REPORTS: &str = "partisan::reports";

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
        self.spawn_task(options, |process| actor_task(process, Box::new(actor))).await
    }
}

thread_local! {
    /// An empty list for the effects of the next step, so that an actor that waits needs none.
    static SPARE: Cell<Vec<Effect>> = const { Cell::new(Vec::new()) };
}

/// The task of an actor.
fn actor_task(process: Process, actor: Box<dyn Actor>) -> Task {
    let about = (process.id(), process.operations().clone());
    task(about, run_actor(process, actor))
}

/// Runs an actor: passes it one input after the other, and performs its effects after each.
fn run_actor(mut process: Process, mut actor: Box<dyn Actor>) -> CodeOfProcess {
    Box::pin(async move {
        let (mut numbers, mut effects, mut is_new) = (0, Vec::new(), true);
        loop {
            // The call that the actor has handled, if it is one of this node.
            let call = if mem::take(&mut is_new) {
                let about = (process.node(), process.id());
                step(about, &mut *actor, &mut numbers, &mut effects, |actor, cx| actor.start(cx));
                None
            } else if actor.is_waiting()
                && progress(&mut process, &mut *actor, &mut numbers, &mut effects).await
            {
                None
            } else {
                if !process.has_taken() {
                    // Its memory is not needed while the actor waits.
                    SPARE.set(mem::take(&mut effects));
                    poll_fn(|cx| process.poll_entry(cx)).await;
                    effects = SPARE.take();
                }
                let Some((input, call)) = next_input(&mut process) else {
                    return ExitReason::Shutdown;
                };
                let about = (process.node(), process.id());
                let handle =
                    |actor: &mut dyn Actor, cx: &mut ActorContext<'_>| actor.handle(cx, input);
                step(about, &mut *actor, &mut numbers, &mut effects, handle);
                call
            };
            if let Some(handled) = &call
                && !answer_alone(&process, handled, &mut effects)
                && !effects.iter().any(|effect| answers(effect, handled))
            {
                process.put_off(handled);
            }
            if !effects.is_empty() {
                match perform_now(&mut process, call.as_ref(), &mut effects) {
                    ControlFlow::Continue(rest) if rest.is_empty() => {}
                    ControlFlow::Continue(rest) => {
                        let later = perform_later(&mut process, call, rest);
                        if let Some(reason) = later.await {
                            return reason;
                        }
                    }
                    ControlFlow::Break(reason) => return reason,
                }
            }
        }
    })
}

/// Waits for the next entry of the mailbox, or until the actor, which waits for something else, has gone
/// on. Returns whether it has.
fn progress<'a>(
    process: &'a mut Process,
    actor: &'a mut dyn Actor,
    numbers: &'a mut u64,
    effects: &'a mut Vec<Effect>,
) -> BoxFuture<'a, bool> {
    let (node, me) = (process.node().clone(), process.id());
    Box::pin(poll_fn(move |task| {
        step((&node, me), actor, numbers, effects, |actor, cx| actor.resume(cx, task));
        if !effects.is_empty() || !actor.is_waiting() {
            return Poll::Ready(true);
        }
        process.poll_entry(task).map(|_| false)
    }))
}

/// Whether an effect is the answer to this call.
fn answers(effect: &Effect, call: &ReplyTo) -> bool {
    matches!(effect, Effect::Act(ProcessAct::Reply { reply_to, .. }) if reply_to == call)
}

/// Answers this call if that is the only effect. Returns whether it was.
fn answer_alone(process: &Process, call: &ReplyTo, effects: &mut Vec<Effect>) -> bool {
    if !matches!(&effects[..], [effect] if answers(effect, call)) {
        return false;
    }
    if let Some(Effect::Act(ProcessAct::Reply { result, .. })) = effects.pop() {
        answer(process, call, result);
    }
    true
}

/// Answers the call that the actor has just handled. Only the first answer counts.
#[inline]
fn answer(process: &Process, call: &ReplyTo, result: Result<Bytes, Failure>) {
    if let Some(call) = process.state().mailbox.finish_call(call) {
        process.answer(&call, result);
    }
}

/// Calls the actor. If it panics, tells it of the panic, up to [`MAX_PANICS`] times if it panics
/// again.
fn step(
    (node, me): (&Node, ProcessId),
    actor: &mut dyn Actor,
    numbers: &mut u64,
    effects: &mut Vec<Effect>,
    run: impl FnOnce(&mut dyn Actor, &mut ActorContext<'_>),
) {
    let shared = &node.shared;
    let mut serials = || shared.serial();
    let mut cx = ActorContext::new(shared.clock(), me, numbers, &mut serials, effects);
    let mut outcome = catch_unwind(AssertUnwindSafe(|| run(actor, &mut cx)));
    for panics in 0.. {
        let Err(panic) = outcome else { return };
        let text = panic_text(&*panic);
        tracing::error!(process = %me, panic = text, "an actor panicked");
        let reason = ExitReason::panicked(&text);
        if panics == MAX_PANICS {
            return cx.end(reason);
        }
        outcome = catch_unwind(AssertUnwindSafe(|| actor.panicked(&mut cx, reason)));
    }
}

/// The next input of those that the process has taken. Also returns where the answer goes if the input is a
/// call of this node. `None` if there is no input, or if the process has ended.
fn next_input(process: &mut Process) -> Option<(processes::Input, Option<ReplyTo>)> {
    let input = match process.next_taken()? {
        Entry::Call(_, payload) => {
            let reply_to = process.state().mailbox.next_call()?;
            return Some((processes::Input::Request { reply_to, payload }, Some(reply_to)));
        }
        Entry::Message(message) => Input::Message(message),
        Entry::Other(input) => *input,
    };
    let input = match input {
        Input::Message(message) => processes::Input::Message {
            from: message.from,
            channel: message.channel,
            payload: message.payload,
        },
        Input::Request(request) => {
            processes::Input::Request { reply_to: request.reply_to, payload: request.payload }
        }
        Input::Signal(signal) => processes::Input::Signal(signal),
    };
    Some((input, None))
}

/// Performs effects in their order, up to the first one that has to wait. Returns that one and the rest.
fn perform_now(
    process: &mut Process,
    call: Option<&ReplyTo>,
    effects: &mut Vec<Effect>,
) -> ControlFlow<ExitReason, Vec<Effect>> {
    let mut effects = effects.drain(..);
    while let Some(effect) = effects.next() {
        if let Some(waits) = try_perform(process, call, effect)? {
            return ControlFlow::Continue(iter::once(waits).chain(effects).collect());
        }
    }
    ControlFlow::Continue(Vec::new())
}

/// Performs effects that may have to wait. Returns the exit reason if the process ends.
///
/// The future is on the heap: it is rarely needed, and takes more memory than all the rest of an idle
/// actor.
fn perform_later(
    process: &mut Process,
    call: Option<ReplyTo>,
    effects: Vec<Effect>,
) -> BoxFuture<'_, Option<ExitReason>> {
    Box::pin(async move {
        for effect in effects {
            let ended = match try_perform(process, call.as_ref(), effect) {
                ControlFlow::Continue(None) => None,
                ControlFlow::Continue(Some(effect)) => perform(process, effect).await,
                ControlFlow::Break(reason) => Some(reason),
            };
            if ended.is_some() {
                return ended;
            }
        }
        None
    })
}

/// Performs an effect if that is possible without a wait. Returns it otherwise.
fn try_perform(
    process: &mut Process,
    call: Option<&ReplyTo>,
    effect: Effect,
) -> ControlFlow<ExitReason, Option<Effect>> {
    // The answer to the call that the actor has just handled.
    if let Some(call) = call.filter(|call| answers(&effect, call)) {
        if let Effect::Act(ProcessAct::Reply { result, .. }) = effect {
            answer(process, call, result);
        }
        return ControlFlow::Continue(None);
    }
    ControlFlow::Continue(match effect {
        Effect::Act(act) => act_now(process, act).err().map(Effect::Act),
        Effect::Send(send) => {
            let interface::Send { to, channel, key, relay, .. } = send;
            let options = SendOptions::from_parts(channel, key, relay);
            let options = options.with_destination(send.destination.clone());
            let done = process.node().send_now(to, &send.payload, &options);
            (!done).then_some(Effect::Send(send))
        }
        Effect::Report(report) => {
            tell(process, &report);
            None
        }
        Effect::End(reason) => return ControlFlow::Break(reason),
        effect => Some(effect),
    })
}

/// Performs an effect that may have to wait. Returns the exit reason if the process ends.
async fn perform(process: &mut Process, effect: Effect) -> Option<ExitReason> {
    match effect {
        Effect::Act(ProcessAct::Reply { reply_to, result }) => {
            // This fails when the node has stopped; then the caller knows.
            let _ = process.node().reply(reply_to, result).await;
        }
        Effect::Act(act) => act_later(process, act).await,
        Effect::Send(send) => {
            let options = SendOptions::from_parts(send.channel, send.key, send.relay);
            let options = options.with_destination(send.destination);
            // Delivery is best effort.
            let _ = process.node().send_bytes(send.to, send.payload, &options).await;
        }
        Effect::Broadcast(broadcast) => {
            let _ = process.node().command(Command::Broadcast(broadcast)).await;
        }
        Effect::Register(name) => {
            if let Err(error) = process.register(name).await {
                return Some(reason_of(&error.to_string()));
            }
        }
        Effect::Spawn { serial, actor, options } => spawn(process, serial, actor, options).await,
        Effect::Report(_) | Effect::End(_) => {}
    }
    None
}

/// Logs a report and counts errors and warnings.
fn tell(process: &Process, report: &Report) {
    let counters = &process.node().shared.counters;
    let process = process.id();
    let (name, about) = (report.name(), report.about());
    let reason = report.reason().map(tracing::field::display);
    match report.severity() {
        Severity::Progress => {
            tracing::info!(target: REPORTS, %process, report = name, about, "{report}");
        }
        Severity::Warning => {
            counters.warnings.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(target: REPORTS, %process, report = name, about, reason, "{report}");
        }
        Severity::Error => {
            counters.errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!(target: REPORTS, %process, report = name, about, reason, "{report}");
        }
    }
}

/// The number of the signal that an act causes, and the length of its payload.
fn expected(act: &ProcessAct) -> (Option<u64>, usize) {
    match act {
        ProcessAct::Monitor { number, .. }
        | ProcessAct::MonitorNode { number, .. }
        | ProcessAct::AwaitMembers { number, .. } => (Some(*number), 0),
        ProcessAct::Call { number, payload, .. } => (Some(*number), payload.len()),
        ProcessAct::SendAfter { number, payload, .. }
        | ProcessAct::SendAt { number, payload, .. } => (Some(*number), payload.len()),
        ProcessAct::Reply { result, .. } => (None, result.as_ref().map_or(0, Bytes::len)),
        _ => (None, 0),
    }
}

/// The node to which an act sends a signal.
const fn towards(act: &ProcessAct) -> Option<NodeId> {
    match act {
        ProcessAct::Monitor { target, .. } | ProcessAct::Exit { target, .. } => Some(target.node()),
        ProcessAct::Link(other) | ProcessAct::Unlink(other) => Some(other.node),
        _ => None,
    }
}

/// Does something for an actor if that is possible without a wait. Returns it otherwise.
fn act_now(process: &mut Process, act: ProcessAct) -> Result<(), ProcessAct> {
    if let ProcessAct::Reply { reply_to, result } = &act
        && let Some(call) = process.operations().open_calls().find(reply_to)
    {
        process.answer(&call, result.clone());
        return Ok(());
    }
    let here = process.id().node;
    if towards(&act).is_some_and(|node| node != here) || begins_alias(&act) {
        return Err(act);
    }
    if let Some(number) = act.revokes() {
        process.flush(number);
    }
    let (expected, payload) = expected(&act);
    match process.operations().try_room(payload) {
        Some(room) => {
            send_act(process, room, expected, act);
            Ok(())
        }
        None => Err(act),
    }
}

async fn act_later(process: &mut Process, act: ProcessAct) {
    if let Some(number) = act.revokes() {
        process.flush(number);
    }
    if let Some(node) = towards(&act) {
        process.node().signal_room(node).await;
    }
    let (expected, payload) = expected(&act);
    let room = process.operations().room(payload).await;
    let begins = begins_alias(&act);
    send_act(process, room, expected, act);
    if begins {
        // Receivers of what the process sends next must be able to use the alias.
        process.act_is_done().await;
    }
}

fn send_act(process: &Process, room: Room<'_>, expected: Option<u64>, act: ProcessAct) {
    if let Some(number) = expected {
        // This fails when the process has ended; then it needs no signals.
        let _ = process.state().expect(number);
    }
    let from = match act {
        ProcessAct::Reply { .. } => Serial::NODE,
        _ => process.id().serial,
    };
    // This fails when the node has stopped.
    let _ = room.act(process.node().order.sender(), from, act);
}

async fn spawn(
    process: &Process,
    serial: Serial,
    actor: Box<dyn Actor>,
    begin: interface::SpawnOptions,
) {
    let node = process.node();
    let state = node.new_process(serial, &SpawnOptions::default());
    let child = Process::new(node.clone(), Arc::clone(&state));
    let task = actor_task(child, actor);
    if let Some(monitor) = begin.monitor.filter(|monitor| monitor.owner == process.id().serial) {
        let _ = process.state().expect(monitor.number);
    }
    let (reply, spawned) = oneshot::channel();
    let (start, id, options) = (Start::Task(task, reply), state.id, begin.clone());
    if node.tell_spawn(Spawn { state, begin, start }).await.is_ok()
        && let Ok(Err(error)) = spawned.await
    {
        tracing::warn!(parent = %process.id(), %error, "an actor was not spawned");
        let error = refusal(error, &options);
        options.refused(id, error).for_each(|signal| process.state().signal(signal));
    }
}

/// Why a process was not spawned, in the form that an actor is told.
fn refusal(error: NodeError, options: &interface::SpawnOptions) -> CommandError {
    match (error, &options.name) {
        (NodeError::Command(error), _) => error,
        (NodeError::ReservedName(_), Some(name)) => CommandError::ReservedName(name.clone()),
        // The name belongs to a mailbox of the node.
        (NodeError::Registered(_), Some(name)) => {
            CommandError::NameTaken { name: name.clone(), holder: Serial::NODE }
        }
        _ => CommandError::Stopping,
    }
}
