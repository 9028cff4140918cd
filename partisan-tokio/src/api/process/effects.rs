//! Performs the effects of actors.
//!
//! An effect is performed at once, or after a short wait for the event loop. It never waits here for
//! a receiver: the actor's [`Output`] keeps it then.

use std::iter;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use partisan_proto::processes::behaviour::{Report, Severity};
use partisan_proto::processes::host::Output;
use partisan_proto::processes::{Actor, Effect};
use partisan_proto::{Command, CommandError, ExitReason, NodeId, ProcessAct, Serial, interface};
use tokio::sync::oneshot;

use super::actor::actor_task;
use crate::api::Node;
use crate::api::process::{Process, SpawnOptions};
use crate::api::sending::SendOptions;
use crate::driver::connections::PeerLane;
use crate::driver::processes::operations::LoopPermit;
use crate::driver::processes::{Spawn, Start};
use crate::types::error::{NodeError, SendError};

/// The `tracing` target of the events for reports.
const REPORTS: &str = "partisan::reports";

/// Performs the effects of one step of an actor.
pub(crate) struct Performer<'a> {
    pub(crate) process: &'a mut Process,
    pub(crate) output: &'a mut Output,
    /// The supervisor of the processes that the actor spawns.
    pub(crate) supervisor: Option<Serial>,
}

impl<'a> Performer<'a> {
    /// Performs effects in their order, up to the first one that must wait for the event loop. Returns
    /// the future of that one and the rest.
    ///
    /// The future is on the heap: it is rarely needed, and takes more memory than all the rest of an
    /// idle actor.
    #[inline]
    pub(crate) fn perform_all(
        mut self,
        effects: &mut Vec<Effect>,
    ) -> ControlFlow<ExitReason, Option<BoxFuture<'a, ControlFlow<ExitReason>>>> {
        let mut effects = effects.drain(..);
        while let Some(effect) = effects.next() {
            if let Some(first) = self.try_perform(effect)? {
                let rest = iter::once(first).chain(effects).collect();
                return ControlFlow::Continue(Some(Box::pin(self.perform_later(rest))));
            }
        }
        ControlFlow::Continue(None)
    }

    async fn perform_later(mut self, effects: Vec<Effect>) -> ControlFlow<ExitReason> {
        for effect in effects {
            if let Some(effect) = self.try_perform(effect)? {
                self.perform_through_loop(effect).await?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Performs a signal, a call or an answer that has waited in the output.
    pub(crate) fn perform_head(self, effect: Effect) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Effect::Act(act) = effect
                && let Err(act) = act_now(self.process, act)
            {
                act_later(self.process, act).await;
            }
            // Another handle sends the next message of the line.
            self.process.node().in_order().await;
        })
    }

    /// Performs an effect, or leaves it to the output. Returns it if it must wait for the event loop.
    #[inline]
    fn try_perform(&mut self, effect: Effect) -> ControlFlow<ExitReason, Option<Effect>> {
        let process = &*self.process;
        let whereis = |name: &str| process.node().driver.mailboxes.whereis(name);
        let Some(effect) = self.output.admit(|| process.now(), effect, whereis) else {
            return ControlFlow::Continue(None);
        };
        ControlFlow::Continue(match effect {
            Effect::Act(ProcessAct::Reply { reply_to, result }) if !process.node().is_behind() => {
                process.node().driver.reply_now(reply_to, result);
                None
            }
            Effect::Act(act) if signaled_peer(process, &act).is_some() => Some(Effect::Act(act)),
            Effect::Act(act) => act_now(self.process, act).err().map(Effect::Act),
            Effect::Send(send) if !process.node().could_overtake(&send.destination) => {
                self.send(send);
                None
            }
            Effect::Report(report) => {
                log_report(process, &report);
                None
            }
            Effect::End(reason) => return ControlFlow::Break(reason),
            effect => Some(effect),
        })
    }

    async fn perform_through_loop(&mut self, effect: Effect) -> ControlFlow<ExitReason> {
        let node = self.process.node();
        match effect {
            Effect::Act(act) => match signaled_peer(self.process, &act) {
                Some(peer) if !node.has_signal_room(peer).await => {
                    self.block(Effect::Act(act));
                }
                _ => act_later(self.process, act).await,
            },
            Effect::Send(send) => {
                node.in_order().await;
                self.send(send);
            }
            Effect::Broadcast(broadcast) => {
                match node.command(Command::Broadcast(broadcast.clone())).await {
                    Err(NodeError::Command(CommandError::QueueFull(_))) => {
                        self.block(Effect::Broadcast(broadcast));
                    }
                    Err(NodeError::Command(error)) => self.output.on_refused(error),
                    _ => {}
                }
            }
            Effect::Register(name) => {
                if let Err(error) = self.process.register(name).await {
                    self.try_perform(Effect::name_refused(&error))?;
                }
            }
            Effect::Spawn { serial, actor, options } => self.spawn(serial, actor, options).await,
            Effect::Report(_) | Effect::End(_) => {}
        }
        ControlFlow::Continue(())
    }

    #[inline]
    fn send(&mut self, send: interface::Send) {
        match self.process.node().send_now(send.to, &send.payload, &options_of(&send)) {
            Ok(false) => self.block(Effect::Send(send)),
            Err(SendError::Command(error)) => self.output.on_refused(error),
            Ok(true) | Err(_) => {}
        }
    }

    /// Leaves an effect that found no room to the output.
    fn block(&mut self, effect: Effect) {
        let whereis = |name: &str| self.process.node().driver.mailboxes.whereis(name);
        if let Some(send) = self.output.on_blocked(self.process.now(), effect, whereis) {
            let lane = PeerLane::local(send.to, send.channel);
            self.process.state().mailbox.push_waited(lane, false, send.payload);
        }
    }

    async fn spawn(
        &mut self,
        serial: Serial,
        actor: Box<dyn Actor>,
        begin: interface::SpawnOptions,
    ) {
        let (process, node) = (&*self.process, self.process.node());
        let state = node.new_process(serial, &SpawnOptions::default());
        let child = Process::new(node.clone(), Arc::clone(&state));
        let task = actor_task(child, actor, begin.name.as_ref());
        if let Some(monitor) = begin.monitor.filter(|monitor| monitor.owner == process.id().serial)
        {
            let _ = process.state().expect(monitor.number);
        }
        let (reply, spawned) = oneshot::channel();
        let (start, id, options) = (Start::Task(task, reply), state.id, begin.clone());
        if node
            .submit_spawn(Spawn { state, begin, start, supervisor: self.supervisor })
            .await
            .is_ok()
            && let Ok(Err(error)) = spawned.await
        {
            tracing::warn!(parent = %process.id(), %error, "an actor was not spawned");
            let error = refusal(error, &options);
            options.refused(id, error).for_each(|signal| process.state().signal(signal));
        }
    }
}

/// Waits until the destination of an effect has room. A message or a broadcast is then sent, since
/// it must keep its turn among the other senders.
pub(crate) fn wait_for_room(
    node: Node,
    effect: &Effect,
) -> BoxFuture<'static, Result<(), SendError>> {
    match effect {
        Effect::Send(send) => {
            let (to, payload, options) = (send.to, send.payload.clone(), options_of(send));
            Box::pin(async move { node.send_bytes(to, payload, &options).await })
        }
        Effect::Broadcast(broadcast) => {
            let broadcast = broadcast.clone();
            Box::pin(async move { node.broadcast_when_possible(broadcast).await.map(drop) })
        }
        Effect::Act(act) => {
            let peer = act.needs_room_at();
            Box::pin(async move {
                if let Some(peer) = peer {
                    node.signal_room(peer).await;
                }
                Ok(())
            })
        }
        _ => Box::pin(std::future::ready(Ok(()))),
    }
}

#[inline]
fn options_of(send: &interface::Send) -> SendOptions {
    let options = SendOptions::from_parts(send.channel, send.key, send.relay);
    options.with_destination(send.destination.clone())
}

/// The other node at which an act needs room for a signal.
fn signaled_peer(process: &Process, act: &ProcessAct) -> Option<NodeId> {
    act.needs_room_at().filter(|node| *node != process.id().node)
}

/// Logs a report and counts errors and warnings.
pub(crate) fn log_report(process: &Process, report: &Report) {
    let counters = &process.node().driver.counters;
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

/// Does something for an actor if that is possible without a wait. Returns it otherwise.
fn act_now(process: &mut Process, act: ProcessAct) -> Result<(), ProcessAct> {
    if act.begins_alias() {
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
    let (expected, payload) = expected(&act);
    let room = process.operations().room(payload).await;
    let begins = act.begins_alias();
    send_act(process, room, expected, act);
    if begins {
        // Receivers of what the process sends next must be able to use the alias.
        process.act_is_done().await;
    }
}

fn send_act(process: &Process, room: LoopPermit<'_>, expected: Option<u64>, act: ProcessAct) {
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
