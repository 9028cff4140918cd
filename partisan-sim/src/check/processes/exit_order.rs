//! Exit signals and links take effect in order with the messages of their sender.

use partisan_proto::types::Reference;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::wire::{ControlMessage, Frame, ProcessAt, ProcessMessage, TargetAt};
use partisan_proto::{
    Action, ChannelId, Command, ConnectionId, Event, ExitReason, ProcessId, Signal,
};

use super::said::{Note, Said};
use super::series::SignalSeries;
use super::{Known, Truth, id, local};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// What a process does to processes of another node takes effect in the order in which it did it.
/// No message on the default channel overtakes an exit signal, a link or the end of a link, and
/// none of these overtakes a message. That holds as long as the session of the nodes lasts, even if a
/// lane closes.
#[derive(Debug)]
pub struct ExitOrder {
    truth: Truth,
    series: SignalSeries,
    /// The number of the last message that each process sent.
    noted: OrderedMap<ProcessId, u64>,
    /// The number of the last message that has left for a node on the default channel, by sender.
    left: OrderedMap<(ProcessId, usize), u64>,
    /// The exit signals on their way, by sender and receiving node, in the order of sending.
    exits: OrderedMap<(ProcessId, usize), Vec<Exit>>,
    /// The last time that a process linked or unlinked another, and whether it linked it.
    links: OrderedMap<(ProcessId, ProcessId), (bool, Sent)>,
    /// The place of the last exit signal that took effect, by sender and receiving node.
    passed: OrderedMap<(ProcessId, usize), u64>,
}

/// The place of a signal in the order of its sender.
#[derive(Clone, Copy, Debug)]
struct Sent {
    /// The number of the last message that the sender had sent before.
    after: u64,
    step: u64,
}

#[derive(Debug)]
struct Exit {
    to: TargetAt,
    reason: ExitReason,
    /// Whether it comes from a link, because the sender ended.
    linked: bool,
    sent: Sent,
}

impl Exit {
    fn may_be_for(&self, process: ProcessId) -> bool {
        match self.to {
            TargetAt::Process(to) => to == at(process),
            TargetAt::Name(_) => true,
        }
    }
}

const fn at(process: ProcessId) -> ProcessAt {
    ProcessAt { birth: process.birth, serial: process.serial }
}

impl ExitOrder {
    /// Creates a checker that uses this record of what really happened.
    #[must_use]
    pub fn new(truth: Truth) -> Self {
        let noted = OrderedMap::new();
        let exits = OrderedMap::new();
        let links = OrderedMap::new();
        let series = SignalSeries::default();
        let passed = OrderedMap::new();
        Self { truth, series, noted, left: OrderedMap::new(), exits, links, passed }
    }

    /// Notes a signal that a node sends.
    fn signaled(
        &mut self,
        world: &World,
        cause: &Step<'_>,
        connection: ConnectionId,
        message: &ProcessMessage,
    ) {
        let from = cause.node;
        let Some(to) = peer_of(world, from, connection) else { return };
        if !self.series.is_new((from, to), connection, message) {
            return;
        }
        let step = self.truth.known().step();
        // A signal may have waited for a session on demand, while its sender has sent further messages.
        let may_have_waited = world.hosts()[from].rest.config.on_demand.enabled
            && !matches!(cause.told, Some(Event::Process { .. }));
        let noted = &self.noted;
        let left = &self.left;
        let sender = |by: &ProcessAt| {
            let by = ProcessId { node: id(world, from), birth: by.birth, serial: by.serial };
            let after = if may_have_waited { left.get(&(by, to)) } else { noted.get(&by) };
            (by, Sent { after: after.copied().unwrap_or(0), step })
        };
        match message {
            ProcessMessage::Exit { from, to: target, reason, linked } => {
                let (by, sent) = sender(from);
                let target = target.clone();
                let reason = reason.clone();
                let linked = *linked;
                let exit = Exit { to: target, reason, linked, sent };
                self.exits.entry((by, to)).or_default().push(exit);
            }
            ProcessMessage::Link { from, to: other }
            | ProcessMessage::Unlink { from, to: other } => {
                let (by, sent) = sender(from);
                let links = matches!(message, ProcessMessage::Link { .. });
                let birth = other.birth;
                let serial = other.serial;
                let other = ProcessId { node: id(world, to), birth, serial };
                self.links.insert((by, other), (links, sent));
            }
            _ => {}
        }
    }

    /// A process gets an exit signal.
    fn exited(&mut self, node: usize, process: ProcessId, from: ProcessId, reason: &ExitReason) {
        let Some(exits) = self.exits.get_mut(&(from, node)) else { return };
        let is_it = |exit: &Exit| exit.reason == *reason && exit.may_be_for(process);
        if let Some(place) = exits.iter().position(is_it) {
            let after = exits.remove(place).sent.after;
            let passed = self.passed.entry((from, node)).or_default();
            *passed = after.max(*passed);
        }
    }

    /// Handles a message that arrived. Returns what is wrong with its place in the order, if
    /// anything is.
    fn arrived(&self, world: &World, node: usize, note: &Note) -> Option<String> {
        let channels = &world.hosts()[node].rest.config.channels;
        let options = channels.options(ChannelId::DEFAULT);
        let ordered = options.is_some_and(|options| options.parallelism == 1);
        if note.road.channel != ChannelId::DEFAULT.0
            || !ordered
            || note.from.node == id(world, node)
        {
            return None;
        }
        if self.passed.get(&(note.from, node)).is_some_and(|passed| note.number <= *passed) {
            return Some(format!("{note:?} arrived after an exit signal that was sent later"));
        }
        let Reference::Process(to) = note.to else { return None };
        let known = self.truth.known();
        if !known.lives(to) {
            return None;
        }
        let before =
            |sent: Sent| sent.after < note.number && !lost(world, &known, (note.from, to), sent);
        let exits = self.exits.get(&(note.from, node));
        let late = exits.into_iter().flatten().find(|exit| {
            let ends = !exit.linked && exit.reason != ExitReason::Normal;
            ends && exit.to == TargetAt::Process(at(to)) && before(exit.sent)
        });
        if let Some(exit) = late {
            return Some(format!("{note:?} arrived before {exit:?}"));
        }
        let (links, sent) = *self.links.get(&(note.from, to))?;
        // What the other process did to the link meanwhile may count instead.
        let undone = self.links.get(&(to, note.from)).is_some_and(|(other, _)| *other != links);
        let info = world.hosts()[node].node()?.process(to.serial)?;
        let wrong = info.links.contains(&note.from) != links && !undone && before(sent);
        let text = if links { "link" } else { "end of the link" };
        wrong.then(|| format!("{note:?} arrived before the {text} that was sent earlier"))
    }
}

fn peer_of(world: &World, node: usize, connection: ConnectionId) -> Option<usize> {
    world.network().links(node).find(|link| link.id == connection).map(|link| link.peer)
}

/// Whether the session of the processes' nodes was lost since a signal was sent.
fn lost(world: &World, known: &Known, (from, to): (ProcessId, ProcessId), sent: Sent) -> bool {
    let lost =
        |node, peer| world.number(node).is_none_or(|node| known.lost_since(node, peer, sent.step));
    lost(from.node, to.node) || lost(to.node, from.node)
}

impl Checker for ExitOrder {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        if let Some(Event::Command { command: Command::Send(send), .. }) = step.told
            && let Some(Said::Note(note)) = Said::read(&send.payload)
        {
            self.noted.insert(note.from, note.number);
        }
        for action in step.actions {
            match action {
                Action::Send { connection, frame: Frame::Signal(message) }
                | Action::Send {
                    connection,
                    frame: Frame::Control(ControlMessage::Process(message)),
                } => self.signaled(world, step, *connection, message),
                Action::Send { connection, frame: Frame::App { payload, .. } } => {
                    if let Some(Said::Note(note)) = Said::read(payload)
                        && note.road.channel == ChannelId::DEFAULT.0
                        && let Some(to) = peer_of(world, step.node, *connection)
                    {
                        self.left.insert((note.from, to), note.number);
                    }
                }
                Action::Signal { process, signal: Signal::Exit { from, reason } } => {
                    let process = local(world, step.node, *process);
                    self.exited(step.node, process, *from, reason);
                }
                Action::Deliver(delivery) => {
                    if let Some(Said::Note(note)) = Said::read(&delivery.payload)
                        && let Some(text) = self.arrived(world, step.node, &note)
                    {
                        let kind = ViolationKind::Order;
                        let node = Some(step.node);
                        found.push(Violation::new(kind, step.now, node, text));
                    }
                }
                _ => {}
            }
        }
    }
}
