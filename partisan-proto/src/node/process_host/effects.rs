//! Implements [`EffectDriver`] for the host: the [`Dispatcher`] turns each effect of a process into
//! an event for the node.

use alloc::boxed::Box;

use super::life::Spawner;
use super::mailbox_map::Key;
use super::{HOST_TICKET, ProcessHost};
use crate::interface::declaration::publisher_of;
use crate::interface::{Broadcast, Command, Event, ProcessAct, Send, Signal, SpawnOptions};
use crate::node::Node;
use crate::node::built_in::act;
use crate::processes::behaviour::Report;
use crate::processes::host::{
    Asked, Attempt, Dispatcher, EffectDriver, Obstacle, Output, Place, Sender,
};
use crate::processes::{Actor, Effect, Input};
use crate::types::{
    CommandError, Duration, ExitReason, Instant, LossCause, LossLedger, NodeId, ProcessName, Serial,
};
use crate::wire::Frame;

/// How long an effect that is blocked on a peer waits before it is retried. Most are retried
/// earlier, when a lane drains or a receiver resumes, but the relay and broadcast queues send no
/// such notification.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What a pending command of the host is for, which determines how its reply is handled.
#[derive(Debug)]
pub(super) enum Awaited {
    /// The reply decides whether this process starts.
    Spawn(Serial, Spawner),
    /// The reply is the result of an effect of this process.
    Effect(Serial, Asked),
    /// The reply is ignored: the command is a shutdown step, or a process's message to itself.
    Nothing,
}

/// The host's [`EffectDriver`] for one process.
pub(super) struct Port<'a> {
    host: &'a mut ProcessHost,
    node: &'a Node,
    now: Instant,
    process: Serial,
}

impl ProcessHost {
    /// Whether a message may be passed to the node now. If not, its receiver is applying
    /// backpressure. Check again after the next event, or after a message has been taken from a
    /// mailbox.
    #[must_use]
    pub fn has_room(&self, node: &Node, send: &Send) -> bool {
        match send.to == self.me.node {
            true => self.full_mailbox(send).is_none(),
            false => !node.routes().is_held(send.to, &send.destination),
        }
    }

    /// Whether a frame for a peer is known to be a publication, which may share a
    /// [`RecordFrame`](crate::connections::RecordFrame) with others.
    pub(crate) fn is_publication(&self, peer: NodeId, frame: &Frame) -> bool {
        let (Frame::App { destination, payload }, Some((node, forwarder))) =
            (frame, &self.forwarder)
        else {
            return false;
        };
        (*node, forwarder) == (peer, destination) && publisher_of(payload).is_some()
    }

    /// Sets whether the send queue to a peer has capacity for monitors, links and exit signals.
    /// While it has none, they wait in their processes' output queues.
    pub fn set_signal_room(&mut self, peer: NodeId, has_room: bool) {
        if !has_room {
            self.without_signal_room.insert(peer);
        } else if self.without_signal_room.remove(&peer) {
            self.retry_blocked();
        }
    }

    /// Performs one effect, or one due retry or timeout of a process's output queue. Returns
    /// `false` if nothing is due.
    #[inline]
    pub(super) fn perform_next(&mut self, now: Instant, node: &Node) -> bool {
        if let Some((process, effect)) = self.effects.pop_front() {
            self.dispatch(now, node, process, |it| it.perform(effect));
        } else if let Some((process, place)) = self.mailboxes.woken.pop_front() {
            Dispatcher(Port { host: self, node, now, process }).on_room(place);
        } else if let Some((process, receiver)) = self.mailboxes.woken_offerers.pop_front() {
            self.notify_capacity(process, receiver);
        } else if let Some(process) = self.retry_queue.pop_front() {
            self.dispatch(now, node, process, |it| _ = it.retry());
        } else if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_blocked();
        } else if let Some(&(_, process)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.dispatch(now, node, process, |it| it.flush());
        } else if self.usage_check_at().is_some_and(|at| at <= now) {
            self.check_usage(now);
        } else {
            return false;
        }
        true
    }

    pub(super) fn command(&mut self, command: Command, awaited: Awaited) {
        self.awaited.push_back(awaited);
        self.queue_command(command);
    }

    /// The sender of the oldest command of the host.
    #[inline]
    pub(super) fn sender(&self) -> Sender {
        match self.awaited.front() {
            Some(Awaited::Effect(_, asked)) if asked.is_detached() => Sender::Detached,
            Some(Awaited::Effect(process, _)) => Sender::Actor(*process),
            _ => Sender::Library,
        }
    }

    /// Handles the node's reply to the oldest command of the host.
    pub(super) fn on_reply(&mut self, node: &Node, result: Result<(), CommandError>) {
        match self.awaited.pop_front() {
            Some(Awaited::Spawn(process, spawner)) => self.on_spawned(process, spawner, result),
            Some(Awaited::Effect(process, asked)) => {
                self.dispatch(self.now, node, process, |it| it.on_reply(asked, result));
            }
            Some(Awaited::Nothing) | None => {}
        }
    }

    /// Retries all effects that are blocked on a peer.
    pub(crate) fn retry_blocked(&mut self) {
        self.mailboxes.woken.extend(self.blocked.drain(..));
        self.retry_at = None;
    }

    /// Runs `work` on a process's dispatcher, updates its deadline, and reschedules the process if
    /// its output no longer blocks it.
    // Not inlined, because most calls of `poll` find nothing to do.
    #[inline(never)]
    pub(super) fn dispatch(
        &mut self,
        now: Instant,
        node: &Node,
        process: Serial,
        work: impl FnOnce(&mut Dispatcher<Port<'_>>),
    ) {
        let mut dispatcher = Dispatcher(Port { host: self, node, now, process });
        let was_idle = dispatcher.0.output().is_none_or(|output| output.is_idle());
        work(&mut dispatcher);
        let Some(entry) = self.processes.get_mut(&process) else { return };
        let deadline = entry.runner.output().wake_at();
        if deadline != entry.deadline {
            if let Some(at) = core::mem::replace(&mut entry.deadline, deadline) {
                self.deadlines.remove(&(at, process));
            }
            self.deadlines.extend(deadline.map(|at| (at, process)));
        }
        if entry.runner.output().is_buffering() {
            self.mailboxes.buffering.insert(process);
        } else if !was_idle {
            self.mailboxes.buffering.remove(&process);
        }
        if !was_idle {
            self.schedule(process);
        }
    }

    fn queue_command(&mut self, command: Command) -> Attempt {
        self.queue_event(Event::Command { ticket: HOST_TICKET, command });
        Attempt::Asked
    }

    /// Returns the message's target mailbox if that is local and full.
    fn full_mailbox(&self, send: &Send) -> Option<Key> {
        let key = self.mailboxes.find(&send.destination).filter(|_| send.to == self.me.node)?;
        (!self.mailboxes.get(key)?.admission.admits_local()).then_some(key)
    }
}

impl EffectDriver for Port<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn output(&mut self) -> Option<&mut Output> {
        self.host.processes.get_mut(&self.process).map(|entry| entry.runner.output_mut())
    }

    fn whereis(&self, name: &str) -> Option<Serial> {
        self.host.mailboxes.directory.whereis(name)
    }

    fn send(&mut self, send: &Send) -> Attempt {
        // Remember where the topic server sends its publications, for `is_publication`.
        if let Some(publisher) = publisher_of(&send.payload)
            && send.to != self.host.me.node
            && self.whereis(publisher) == Some(self.process)
        {
            self.host.forwarder = Some((send.to, send.destination.clone()));
        }
        match self.host.has_room(self.node, send) {
            true => self.host.queue_command(Command::Send(send.clone())),
            false => Attempt::Blocked(Obstacle::Receiver),
        }
    }

    fn send_detached(&mut self, send: &Send) -> Attempt {
        self.host.queue_command(Command::Send(send.clone()))
    }

    fn send_to_itself(&mut self, send: Send) {
        self.host.command(Command::Send(send), Awaited::Nothing);
    }

    fn broadcast(&mut self, broadcast: &Broadcast) -> Attempt {
        self.host.queue_command(Command::Broadcast(broadcast.clone()))
    }

    fn register(&mut self, name: &ProcessName) -> Attempt {
        let name = name.clone();
        let process = self.process;
        match self.host.mailboxes.directory.claim(&name, process) {
            Ok(()) => self.host.queue_command(Command::Register { name, process }),
            Err(refused) => Attempt::Refused(refused.error(name)),
        }
    }

    fn on_asked(&mut self, asked: Asked) {
        self.host.awaited.push_back(Awaited::Effect(self.process, asked));
    }

    fn has_signal_room(&mut self, node: NodeId) -> bool {
        !self.host.without_signal_room.contains(&node) && self.node.has_room_for_signals(node)
    }

    fn act(&mut self, done: ProcessAct) {
        if !self.host.intercept(self.node, self.process, &done) {
            self.host.queue_event(act(self.process, done));
        }
    }

    fn spawn(&mut self, serial: Serial, actor: Box<dyn Actor>, options: SpawnOptions) {
        self.host.add(serial, Spawner::Parent(self.process, options.clone()), actor, options);
    }

    fn revoke(&mut self, number: u64) {
        self.host.mailboxes.revoke(self.process, number);
    }

    fn signal(&mut self, signal: Signal) {
        self.host.signal(self.process, signal);
    }

    fn report(&mut self, report: Box<Report>) {
        if let Some(stop) = &mut self.host.stop {
            stop.on_report(self.now, self.process, &report);
        }
        self.host.report(self.process, report);
    }

    fn losses(&self) -> &LossLedger {
        &self.host.mailboxes.losses
    }

    fn end(&mut self, reason: ExitReason) {
        let runner = self.host.processes.get(&self.process).map(|entry| &entry.runner);
        if let Some(failure) = runner.and_then(|runner| runner.refusal_at_exit(&reason)) {
            while let Some(entry) = self.host.mailboxes.take(Key::Process(self.process)) {
                let input = Input::from(entry);
                self.losses().record_payloads(LossCause::Unhandled, input.as_message());
                if let Input::Request { reply_to, .. } = input {
                    self.act(ProcessAct::Reply { reply_to, result: Err(failure.clone()) });
                }
            }
        }
        self.host.end(self.process, reason);
    }

    fn wait(&mut self, place: Place, _: Obstacle) {
        let host = &mut *self.host;
        let head = (self.process, place);
        let Some(entry) = host.processes.get(&self.process) else { return };

        // Park the effect on whatever blocks it: a full local mailbox, a paused remote receiver, or
        // anything else, which is retried periodically.
        match entry.runner.output().get(place) {
            Some(Effect::Send(send)) if send.to == host.me.node => match host.full_mailbox(send) {
                Some(key) => host.mailboxes.wait_for_room(key, head),
                None => host.mailboxes.woken.push_back(head),
            },
            Some(Effect::Send(send)) if self.node.routes().is_held(send.to, &send.destination) => {
                let heads = host.held.entry(self.node.routes(), send.to, &send.destination);
                let Some(heads) = heads else { return };
                if heads.len() == heads.capacity() {
                    // Purge exited processes, because a receiver may stay paused longer than its
                    // senders live.
                    heads.retain(|(process, _)| host.processes.contains_key(process));
                    heads.reserve(heads.len());
                }
                heads.push(head);
            }
            _ => {
                host.blocked.push(head);
                host.retry_at.get_or_insert(self.now + RETRY_INTERVAL);
            }
        }
    }

    fn on_retry_due(&mut self) {
        self.host.retry_queue.push_back(self.process);
    }
}
