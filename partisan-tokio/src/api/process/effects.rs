//! Performs an actor's effects for the core's [`Dispatcher`], either on the actor's task or in the
//! event loop.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use partisan_proto::driver::host::Sender;
use partisan_proto::interface::{self, Broadcast, Lane, ProcessAct};
use partisan_proto::internals::host::{Attempt, EffectDriver, Obstacle, Output, Place, caught};
use partisan_proto::processes::behaviour::Report;
use partisan_proto::processes::{Actor, Effect};
use partisan_proto::types::{LossLedger, RequestId, Serial};
use partisan_proto::wire::Destination;
use partisan_proto::{CommandError, ExitReason, Instant, NodeId, ProcessName, Signal};

use super::actor::{ActorTask, Waits, actor_task};
use super::spawn::ChildTask;
use crate::api::Node;
use crate::api::process::Process;
use crate::api::sending::SendOptions;
use crate::driver::connections::PeerLane;
use crate::driver::event_loop::EventLoop;
use crate::driver::on_demand::CastOutcome;
use crate::driver::processes::spawn::Task;
use crate::types::error::{NodeError, SendError};

/// Performs effects for an actor.
pub(super) struct Performer<'a> {
    pub(super) actor: &'a mut ActorTask,
    /// `None` when running on the actor's own task.
    pub(super) event_loop: Option<&'a mut EventLoop>,
    /// Child processes that this step spawned. They start running once the step is complete.
    pub(super) children: Vec<(Serial, Task)>,
}

/// A future that resolves when a blocked effect's destination has capacity.
pub(super) type Wait = BoxFuture<'static, (Place, Waited)>;

/// The result of waiting for capacity.
pub(super) enum Waited {
    /// The wait is over. A message or a broadcast has been sent, or has failed.
    Done(Result<(), CommandError>),
    /// The receiver has paused its senders (backpressure). The future continues the wait.
    Held(Wait),
}

impl Performer<'_> {
    const fn node(&self) -> &Node {
        self.actor.process.node()
    }

    /// Whether a message that has just found no session may be queued, or has a session by now.
    fn may_succeed(&self, send: &interface::Send) -> bool {
        let routes = &self.node().driver.published.load().routes;
        self.actor.runner.output().sender().may_queue(routes, send)
            || routes.session(send.to).is_some()
    }
}

impl EffectDriver for Performer<'_> {
    fn now(&self) -> Instant {
        self.node().driver.clock()
    }

    #[inline]
    fn output(&mut self) -> Option<&mut Output> {
        (!self.actor.process.state().is_gone()).then(|| self.actor.runner.output_mut())
    }

    fn whereis(&self, name: &str) -> Option<Serial> {
        self.node().driver.mailboxes.whereis(name)
    }

    #[inline]
    fn send(&mut self, send: &interface::Send) -> Attempt {
        match self.node().send_now(send.to, &send.payload, &options_of(send)) {
            Ok(false) if is_held(self.node(), send.to, &send.destination) => {
                Attempt::Blocked(Obstacle::Receiver)
            }
            Ok(false) => Attempt::Blocked(Obstacle::Connection),
            // Only the event loop can queue a message, so `wait_for_capacity` takes it there.
            Err(SendError::Command(error)) if error.lacks_session() && self.may_succeed(send) => {
                Attempt::Blocked(Obstacle::Connection)
            }
            Err(SendError::Command(error)) => Attempt::Refused(error),
            Ok(true) | Err(_) => Attempt::Done,
        }
    }

    fn send_detached(&mut self, send: &interface::Send) -> Attempt {
        let Some(event_loop) = &mut self.event_loop else { unreachable!("see `perform_in`") };
        event_loop.send_from(Sender::Detached, send.clone()).into()
    }

    fn send_to_itself(&mut self, send: interface::Send) {
        let lane = PeerLane::local(send.to, send.channel);
        let is_relayed = false;
        self.actor.process.state().mailbox.push_admitted(lane, is_relayed, send.payload);
    }

    fn broadcast(&mut self, broadcast: &Broadcast) -> Attempt {
        match &mut self.event_loop {
            Some(event_loop) => event_loop.broadcast_now(broadcast.clone()).into(),
            None => Attempt::Blocked(Obstacle::Connection),
        }
    }

    fn register(&mut self, name: &ProcessName) -> Attempt {
        let Some(event_loop) = &mut self.event_loop else { unreachable!("see `Scope::Node`") };
        let registered = event_loop.register(self.actor.process.id().serial, name);
        registered.map_err(|error| to_command_error(error, Some(name))).into()
    }

    fn has_signal_room(&mut self, node: NodeId) -> bool {
        match self.event_loop {
            _ if node == self.node().id => true,
            // Use a fresh clone of the handle, which has no earlier calls to wait for, because the
            // event loop has already performed the actor's calls.
            Some(_) => self
                .node()
                .clone()
                .wait_for_signal_capacity(node, Lane::default())
                .now_or_never()
                .is_some(),
            None => false,
        }
    }

    #[inline]
    fn act(&mut self, act: ProcessAct) {
        let process = &self.actor.process;
        if let ProcessAct::Reply { reply_to, result } = act {
            // A reply needs no event loop.
            return process.node().driver.reply_now(reply_to, result);
        }

        if let ProcessAct::Call { number, .. } = act
            && let Some(trace) = self.actor.runner.take_trace(number)
        {
            let call = RequestId { owner: process.id().serial, number };
            process.node().driver.spans.plan(call, trace);
        }
        let (number, payload) = expected_signal(&act);
        // Errors are ignored: they only mean that the process has exited or the node has stopped.
        if let Some(number) = number {
            _ = process.state().expect(number);
        }

        if let Some(event_loop) = &mut self.event_loop {
            event_loop.act(process.id().serial, Box::new(act));
            return event_loop.perform_all();
        }

        // Queue the operation without waiting. If that exceeds the queue's capacity, the actor
        // visits the event loop before its next step, which applies backpressure.
        let room = process.operations().reserve_now(payload);
        self.actor.needs_loop |= room.is_overdrawn();
        _ = room.act(process.node().order.sender(), process.id().serial, act);
    }

    fn spawn(
        &mut self,
        serial: Serial,
        mut actor: Box<dyn Actor>,
        options: interface::SpawnOptions,
    ) {
        let Some(event_loop) = &mut self.event_loop else { unreachable!("see `Scope::Node`") };
        let parent = &self.actor.process;
        let supervisor = self.actor.runner.supervisor();
        let mailbox_limit = None;
        let state = parent.node().driver.new_process(serial, mailbox_limit);
        state.mailbox.set_of_library(caught(|| actor.is_of_library()).unwrap_or(false));
        if let Some(monitor) = options.monitor
            && monitor.owner == parent.id().serial
        {
            _ = parent.state().expect(monitor.number);
        }

        if let Err(error) = event_loop.add_process(&state, options.clone(), supervisor) {
            tracing::warn!(parent = %parent.id(), %error, "an actor was not spawned");
            caught(|| drop(actor));
            let error = to_command_error(error, options.name.as_ref());
            let signals = options.refused(state.id, error);
            return signals.for_each(|signal| parent.state().signal(signal));
        }

        let child = Process::new(parent.node().clone(), Arc::clone(&state));
        let task = match actor.take_task().and_then(|task| task.downcast::<ChildTask>().ok()) {
            Some(task_of) => {
                event_loop.processes.supervise_task(state.id, parent.id().serial);
                task_of(child, parent.id())
            }
            None => actor_task(child, actor, options.name.as_ref()),
        };
        self.children.push((serial, task));
        event_loop.perform_all();
    }

    fn revoke(&mut self, number: u64) {
        self.actor.process.flush(number);
    }

    fn signal(&mut self, signal: Signal) {
        self.actor.process.state().mailbox.push_signal(signal);
    }

    fn report(&mut self, report: Box<Report>) {
        let process = self.actor.process.id();
        let driver = &self.actor.process.node().driver;
        match &mut self.event_loop {
            Some(event_loop) => event_loop.on_report(process, &report),
            None if driver.is_stopping() => {
                let report = report.clone();
                driver.operations.run(move |event_loop| event_loop.on_report(process, &report));
            }
            None => {}
        }
        self.node().driver.log_report(process, &report);
    }

    fn losses(&self) -> &LossLedger {
        &self.node().driver.losses
    }

    fn on_unreachable(&mut self, to: NodeId, error: &CommandError) {
        self.node().driver.log_lost_cast(to, &error.clone().into());
    }

    fn on_retry_due(&mut self) {
        if !std::mem::replace(&mut self.actor.is_buffering, true) {
            self.actor.process.state().flush.on_buffering();
        }
    }

    fn end(&mut self, reason: ExitReason) {
        self.actor.process.state().set_running_handler(self.actor.runner.running_handler());
        if let Some(failure) = self.actor.runner.refusal_at_exit(&reason) {
            self.actor.process.refuse_queued(&failure);
        }
        let Some(event_loop) = &mut self.event_loop else {
            return self.actor.end = Some(Box::new(reason));
        };
        event_loop.act(self.actor.process.id().serial, Box::new(ProcessAct::Ended(reason)));
        event_loop.perform_all();
    }

    fn wait(&mut self, place: Place, obstacle: Obstacle) {
        let node = self.node().clone();
        let ActorTask { runner, waits, .. } = &mut *self.actor;
        let Some(effect) = runner.output().get(place) else { return };
        let waits = waits.get_or_insert_default();
        let sender = runner.output().sender();
        let mut turn = wait_for_capacity(node.clone(), sender, waits, place, effect);
        // If the receiver pauses this send while it waits for the connection, report that once.
        if let (Effect::Send(send), Obstacle::Connection) = (effect, obstacle) {
            let to = send.to;
            let destination = send.destination.clone();
            turn = Box::pin(async move {
                let until_held = poll_fn(|task| match turn.poll_unpin(task) {
                    Poll::Pending if is_held(&node, to, &destination) => Poll::Ready(None),
                    polled => polled.map(Some),
                });
                until_held.await.unwrap_or((place, Waited::Held(turn)))
            });
        }
        waits.effects.push(turn);
    }
}

/// Waits until an effect's destination has capacity. For a message or a broadcast the future also
/// sends it, so that it does not lose its place in the queue of waiting senders.
fn wait_for_capacity(
    node: Node,
    sender: Sender,
    waits: &Waits,
    place: Place,
    effect: &Effect,
) -> Wait {
    // Only errors from the core are reported. Others, such as `Stopped`, count as done.
    let done = move |result| match result {
        Err(SendError::Command(error)) => (place, Waited::Done(Err(error))),
        _ => (place, Waited::Done(Ok(()))),
    };

    match effect {
        Effect::Send(send) => {
            let send = send.clone();
            let can_queue = sender.may_queue(&node.driver.published.load().routes, &send);
            let offer = can_queue.then(|| Arc::clone(&waits.offers));
            Box::pin(async move {
                if let Some(offer) = offer {
                    let outcome = Box::pin(node.offer_cast(sender, send.clone())).await;
                    drop(offer);
                    match outcome {
                        CastOutcome::Accepted => return done(Ok(())),
                        CastOutcome::Refused => {}
                        CastOutcome::Blocked(_) => node.driver.after_connecting(send.to).await,
                    }
                }
                let options = options_of(&send);
                done(node.send_bytes(send.to, send.payload, &options).await)
            })
        }
        Effect::Broadcast(broadcast) => {
            let broadcast = broadcast.clone();
            Box::pin(async move { done(node.broadcast_when_possible(broadcast).await.map(drop)) })
        }
        Effect::Act(act) => {
            let peer = act.needs_room_at().unwrap_or(node.id);
            let lane = Lane::default();
            Box::pin(
                async move { node.wait_for_signal_capacity(peer, lane).map(Ok).map(done).await },
            )
        }
        _ => unreachable!("no other effect waits"),
    }
}

/// Whether a blocked message is under backpressure from its receiver, not from the connection.
fn is_held(node: &Node, to: NodeId, destination: &Destination) -> bool {
    to == node.id || node.driver.published.load().routes.is_held(to, destination)
}

#[inline]
fn options_of(send: &interface::Send) -> SendOptions {
    let options = SendOptions::from_parts(send.channel, send.key, send.relay);
    options.with_destination(send.destination.clone())
}

/// Returns the ID of the signal that an action will produce, if any, and its payload length.
const fn expected_signal(act: &ProcessAct) -> (Option<u64>, usize) {
    match act {
        ProcessAct::Monitor { number, .. }
        | ProcessAct::MonitorNode { number, .. }
        | ProcessAct::AwaitMembers { number, .. } => (Some(*number), 0),
        ProcessAct::Call { number, payload, .. }
        | ProcessAct::SendAfter { number, payload, .. }
        | ProcessAct::SendAt { number, payload, .. } => (Some(*number), payload.len()),
        _ => (None, 0),
    }
}

/// Converts the error of a failed spawn or name registration to the type that actors receive.
fn to_command_error(error: NodeError, name: Option<&ProcessName>) -> CommandError {
    match (error, name.cloned()) {
        (NodeError::Command(error), _) => error,
        (NodeError::ReservedName(_), Some(name)) => CommandError::ReservedName(name),
        // The name belongs to a mailbox of the node.
        (NodeError::Registered(_), Some(name)) => {
            CommandError::NameTaken { name, holder: Serial::NODE }
        }
        _ => CommandError::Stopping,
    }
}
