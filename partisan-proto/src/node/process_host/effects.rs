//! Turns the effects of processes into events for the node, as soon as their receivers have room.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use super::life::Spawner;
use super::mailboxes::Key;
use super::{HOST_TICKET, Head, ProcessHost};
use crate::interface::{Command, Event, Send};
use crate::node::Node;
use crate::node::built_in::act;
use crate::processes::Effect;
use crate::processes::host::{Due, Output, Place};
use crate::types::{CommandError, Duration, Instant, NodeId, Serial};

/// After this time an effect that waits for a peer is tried again. Most are tried earlier, when a lane
/// drains or a receiver resumes; the queues of relayed messages and of broadcasts give no such sign.
const RETRY: Duration = Duration::from_millis(100);

/// What the reply to a command of the host decides.
#[derive(Debug)]
pub(super) enum Awaited {
    /// Whether this process starts.
    Spawn(Serial, Spawner),
    /// Whether this process gets a name. If not, it ends.
    Register(Serial),
    /// Whether this message or broadcast has found room.
    First(Serial, Effect),
    /// The same for one that has waited.
    Again(Head),
    /// A step of the stop, which goes on in any case.
    Nothing,
}

/// The effects to try again.
///
/// Processes take turns, and each tries its oldest effect first. So the effects that have waited for one
/// connection leave in their order, also those for different destinations.
#[derive(Debug, Default)]
pub(super) struct Woken {
    /// One turn for each effect.
    turns: VecDeque<Serial>,
    /// The effects of each process, by their position in its output.
    places: BTreeMap<Serial, BTreeSet<(u64, Place)>>,
}

/// Why an effect must wait.
enum Obstacle {
    /// This mailbox of the node is full.
    Mailbox(Key),
    Peer,
}

impl ProcessHost {
    /// Whether a message may be given to the node now. If not, its receiver is full and the sender must
    /// wait: ask again after the next event, or after the next message was taken from a mailbox.
    #[must_use]
    pub fn has_room(&self, node: &Node, send: &Send) -> bool {
        self.obstacle_of(node, send).is_none()
    }

    /// Says whether the queue to a peer has room for monitors, links and exit signals. While it has
    /// none, they wait in the output of their processes.
    pub fn set_signal_room(&mut self, peer: NodeId, has_room: bool) {
        if !has_room {
            self.without_signal_room.insert(peer);
        } else if self.without_signal_room.remove(&peer) {
            self.retry_blocked();
        }
    }

    /// Performs one effect, or something else that is due for the output of a process. Returns `false`
    /// if nothing is due.
    pub(super) fn perform_next(&mut self, now: Instant, node: &Node) -> bool {
        if let Some((process, effect)) = self.effects.pop_front() {
            self.admit(now, node, process, effect);
        } else if let Some(head) = self.mailboxes.woken.pop() {
            self.retry(now, node, head);
        } else if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_blocked();
        } else if let Some(&(_, process)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.poll_output(now, process);
        } else {
            return false;
        }
        true
    }

    /// Performs a new effect, unless it must wait.
    fn admit(&mut self, now: Instant, node: &Node, process: Serial, effect: Effect) {
        let Some(entry) = self.processes.get_mut(&process) else { return };
        if let Effect::Act(act) = &effect
            && let Some(number) = act.revokes()
        {
            self.mailboxes.revoke(process, number);
        }
        let (output, directory) = (entry.runner.output_mut(), &self.mailboxes.directory);
        let was_idle = output.is_idle();
        match output.admit(|| now, effect, |name| directory.whereis(name)) {
            Some(effect) if self.obstacle(node, &effect).is_some() => {
                return self.block(now, process, effect);
            }
            Some(effect) => self.perform(process, effect),
            None => {}
        }
        if !was_idle {
            self.poll_output(now, process);
        }
    }

    fn perform(&mut self, process: Serial, effect: Effect) {
        if let Some(command) = command_of(&effect) {
            return self.command(command, Awaited::First(process, effect));
        }
        match effect {
            Effect::Act(done) => self.tell_node(act(process, done)),
            Effect::Register(name) => match self.mailboxes.directory.claim(&name, process) {
                Ok(()) => {
                    self.command(Command::Register { name, process }, Awaited::Register(process));
                }
                Err(refused) => self.on_name_refused(process, &refused.error(name)),
            },
            Effect::Spawn { serial, actor, options } => {
                self.add(serial, Spawner::Parent(process, options.clone()), actor, options);
            }
            Effect::Report(report) => self.report(process, report),
            Effect::End(reason) => self.end(process, reason),
            Effect::Send(_) | Effect::Broadcast(_) => {}
        }
    }

    pub(super) fn command(&mut self, command: Command, awaited: Awaited) {
        self.awaited.push_back(awaited);
        self.tell_node(Event::Command { ticket: HOST_TICKET, command });
    }

    /// Handles the node's reply to the oldest command of the host.
    pub(super) fn on_reply(&mut self, now: Instant, result: Result<(), CommandError>) {
        match (self.awaited.pop_front(), result) {
            (Some(Awaited::Spawn(process, spawner)), result) => {
                self.on_spawned(process, spawner, result);
            }
            (Some(Awaited::Register(process)), Err(error)) => self.on_name_refused(process, &error),
            (Some(Awaited::First(process, effect)), Err(error)) if is_temporary(&error) => {
                self.block(now, process, effect);
            }
            (Some(Awaited::First(process, _)), Err(error)) => {
                if let Some(output) = self.output(process) {
                    output.on_refused(error);
                }
                self.poll_output(now, process);
            }
            (Some(Awaited::Again(head)), result) => self.on_retried(now, head, result),
            _ => {}
        }
    }

    fn on_name_refused(&mut self, process: Serial, error: &CommandError) {
        self.effects.push_front((process, Effect::name_refused(error)));
    }

    /// Leaves an effect that found no room to the output of its process.
    fn block(&mut self, now: Instant, process: Serial, effect: Effect) {
        let Some(entry) = self.processes.get_mut(&process) else { return };
        let whereis = |name: &str| self.mailboxes.directory.whereis(name);
        if let Some(own) = entry.runner.output_mut().on_blocked(now, effect, whereis) {
            self.perform(process, Effect::Send(own));
        }
        self.poll_output(now, process);
    }

    /// Performs an effect that has waited, if there is room now.
    fn retry(&mut self, now: Instant, node: &Node, head: Head) {
        let (process, place) = head;
        let output = self.processes.get(&process).map(|entry| entry.runner.output());
        let Some(effect) = output.and_then(|output| output.get(place)) else { return };
        match (self.obstacle(node, effect), command_of(effect)) {
            (Some(Obstacle::Mailbox(key)), _) => self.mailboxes.wait_for_room(key, head),
            (Some(Obstacle::Peer), _) => self.wait_for_peer(now, head),
            (None, Some(command)) => self.command(command, Awaited::Again(head)),
            (None, None) => {
                if let Some(effect) = self.take(now, process, place) {
                    self.perform(process, effect);
                }
                self.poll_output(now, process);
            }
        }
    }

    fn on_retried(&mut self, now: Instant, head: Head, result: Result<(), CommandError>) {
        let (process, place) = head;
        if result.as_ref().is_err_and(is_temporary) {
            return self.wait_for_peer(now, head);
        }
        self.take(now, process, place);
        if let Some((output, error)) = self.output(process).zip(result.err()) {
            output.on_failed(error);
        }
        self.poll_output(now, process);
    }

    fn wait_for_peer(&mut self, now: Instant, head: Head) {
        self.blocked.push(head);
        self.retry_at.get_or_insert(now + RETRY);
    }

    pub(super) fn retry_blocked(&mut self) {
        self.mailboxes.woken.extend(self.blocked.drain(..));
        self.retry_at = None;
    }

    /// Does what is due for the output of a process, and lets the process go on if it can.
    pub(super) fn poll_output(&mut self, now: Instant, process: Serial) {
        while let Some(due) = self.output(process).and_then(|output| output.poll(now)) {
            match due {
                Due::Head(place) => self.mailboxes.woken.extend([(process, place)]),
                Due::Signal(signal) => self.signal(process, signal),
                Due::Report(report) => self.report(process, Box::new(report)),
                Due::End(reason) => self.end(process, reason),
            }
        }
        let Some(entry) = self.processes.get_mut(&process) else { return };
        let deadline = entry.runner.output().wake_at();
        if let Some(at) = core::mem::replace(&mut entry.deadline, deadline) {
            self.deadlines.remove(&(at, process));
        }
        self.deadlines.extend(deadline.map(|at| (at, process)));
        self.schedule(process);
    }

    fn output(&mut self, process: Serial) -> Option<&mut Output> {
        self.processes.get_mut(&process).map(|entry| entry.runner.output_mut())
    }

    fn take(&mut self, now: Instant, process: Serial, place: Place) -> Option<Effect> {
        self.output(process)?.take(now, place)
    }

    /// The node itself keeps calls and answers that must wait, so they meet no obstacle here.
    fn obstacle(&self, node: &Node, effect: &Effect) -> Option<Obstacle> {
        match effect {
            Effect::Send(send) => self.obstacle_of(node, send),
            Effect::Act(act) => {
                self.without_signal_room.contains(&act.needs_room_at()?).then_some(Obstacle::Peer)
            }
            _ => None,
        }
    }

    fn obstacle_of(&self, node: &Node, Send { to, destination, .. }: &Send) -> Option<Obstacle> {
        if *to != self.me.node {
            return node.routes().is_held(*to, destination).then_some(Obstacle::Peer);
        }
        let key = self.mailboxes.find(destination)?;
        (!self.mailboxes.get(key)?.admission.admits_local()).then_some(Obstacle::Mailbox(key))
    }
}

impl Woken {
    fn pop(&mut self) -> Option<Head> {
        let process = self.turns.pop_front()?;
        let places = self.places.get_mut(&process)?;
        let (_, oldest) = places.pop_first()?;
        if places.is_empty() {
            self.places.remove(&process);
        }
        Some((process, oldest))
    }
}

impl Extend<Head> for Woken {
    fn extend<I: IntoIterator<Item = Head>>(&mut self, heads: I) {
        for (process, place) in heads {
            if self.places.entry(process).or_default().insert((place.position, place)) {
                self.turns.push_back(process);
            }
        }
    }
}

/// The command for a message or a broadcast. It is a copy, since the node may have no room for it.
fn command_of(effect: &Effect) -> Option<Command> {
    match effect {
        Effect::Send(send) => Some(Command::Send(send.clone())),
        Effect::Broadcast(broadcast) => Some(Command::Broadcast(broadcast.clone())),
        _ => None,
    }
}

/// Whether a later attempt may succeed in the same session.
const fn is_temporary(error: &CommandError) -> bool {
    matches!(error, CommandError::QueueFull(_) | CommandError::LaneDown(_))
}
