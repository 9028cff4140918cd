//! Checks that exit and link signals keep FIFO order with the messages of their sender.

use std::collections::VecDeque;

use partisan_proto::interface::{Lane, ProcessAct};
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{ConnectionId, Reference};
use partisan_proto::wire::{ControlMessage, Frame, ProcessAt, ProcessMessage, TargetAt};
use partisan_proto::{
    Action, ChannelId, Command, Event, ExitReason, Node, NodeId, ProcessId, Signal,
};

use super::said::{Note, Said};
use super::series::SignalSeries;
use super::{Truth, TruthState, id, local};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Happened, Step, World};

/// A process's signals and messages to another node take effect in the order of sending.
///
/// No message on the default channel overtakes an exit, link or unlink signal, and none of these
/// overtakes a message. This holds for the lifetime of the session, even if a lane closes.
#[derive(Debug)]
pub struct ExitOrder {
    truth: Truth,
    series: SignalSeries,
    /// The sequence number of the last message that each process sent.
    last_sent: OrderedMap<ProcessId, u64>,
    /// The last sequence number transmitted on the default channel, by sender and receiving node.
    last_transmitted: OrderedMap<(ProcessId, usize), u64>,
    /// The `last_sent` at each `exit/2` that is not transmitted yet, by sender and receiving node.
    issued: OrderedMap<(ProcessId, NodeId), VecDeque<u64>>,
    /// The exit signals in flight, by sender and receiving node, in the order of sending.
    exits: OrderedMap<(ProcessId, usize), Vec<Exit>>,
    /// The latest link (`true`) or unlink (`false`) signal from one process to another.
    links: OrderedMap<(ProcessId, ProcessId), (bool, Sent)>,
    /// The `Sent::after` of the last exit signal that took effect, by sender and receiving node.
    last_exit: OrderedMap<(ProcessId, usize), u64>,
    /// For each node, the peers for whose default lane it may have had a queue after its last step.
    queued_for: OrderedMap<usize, Vec<NodeId>>,
}

/// The position of a signal among its sender's messages.
#[derive(Clone, Copy, Debug)]
struct Sent {
    /// The sequence number of the last message that was sent before the signal.
    after: u64,
    step: u64,
}

#[derive(Debug)]
struct Exit {
    to: TargetAt,
    reason: ExitReason,
    /// Whether a link propagated it when the sender exited.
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
    /// Creates a checker that compares against this ground truth.
    #[must_use]
    pub fn new(truth: Truth) -> Self {
        let last_sent = OrderedMap::new();
        let exits = OrderedMap::new();
        let links = OrderedMap::new();
        let series = SignalSeries::default();
        let last_exit = OrderedMap::new();
        Self {
            truth,
            series,
            last_sent,
            last_transmitted: OrderedMap::new(),
            issued: OrderedMap::new(),
            exits,
            links,
            last_exit,
            queued_for: OrderedMap::new(),
        }
    }

    /// Records a signal that a node transmits.
    fn on_signal_sent(
        &mut self,
        world: &World,
        cause: &Step<'_>,
        connection: ConnectionId,
        message: &ProcessMessage,
    ) {
        let from = cause.node;
        let Some(to) = peer_of(world, from, connection) else { return };
        if !self.series.record((from, to), connection, message) {
            return;
        }

        let step = self.truth.known().step();
        // A signal may have been queued for a session on demand or for its lane while its sender sent
        // further messages. Those do not precede it.
        let had_queue = self.queued_for.get(&from).is_some_and(|it| it.contains(&id(world, to)));
        let may_have_waited = (world.hosts()[from].env.config.on_demand.enabled || had_queue)
            && !matches!(cause.told, Some(Event::Process { .. }));
        let last_sent = &self.last_sent;
        let last_transmitted = &self.last_transmitted;
        let sender = |by: &ProcessAt| {
            let by = ProcessId { node: id(world, from), birth: by.birth, serial: by.serial };
            let after =
                if may_have_waited { last_transmitted.get(&(by, to)) } else { last_sent.get(&by) };
            (by, Sent { after: after.copied().unwrap_or(0), step })
        };

        match message {
            ProcessMessage::Exit { from, to: target, reason, linked } => {
                let (by, mut sent) = sender(from);
                // A node sends this signal by itself, so it has no place among a process's messages.
                if *linked
                    && *reason == ExitReason::NoConnection
                    && let TargetAt::Process(ProcessAt { birth, serial }) = *target
                    && let other = (ProcessId { node: id(world, to), birth, serial })
                    && self.truth.known().broken_lanes.has_broken_link(by, other)
                {
                    return;
                }
                // What was sent before the signal precedes it, even if it is still queued. The
                // sender of a linked exit has ended, so that is all its messages.
                let issued = match linked {
                    true => last_sent.get(&by).copied(),
                    false => {
                        self.issued.get_mut(&(by, id(world, to))).and_then(VecDeque::pop_front)
                    }
                };
                sent.after = sent.after.max(issued.unwrap_or(0));
                let exit =
                    Exit { to: target.clone(), reason: reason.clone(), linked: *linked, sent };
                self.exits.entry((by, to)).or_default().push(exit);
            }
            ProcessMessage::Link { from, to: other }
            | ProcessMessage::Unlink { from, to: other } => {
                let (by, sent) = sender(from);
                let is_link = matches!(message, ProcessMessage::Link { .. });
                let other =
                    ProcessId { node: id(world, to), birth: other.birth, serial: other.serial };
                self.links.insert((by, other), (is_link, sent));
            }
            _ => {}
        }
    }

    /// Records that a process received an exit signal.
    fn on_exit_signal(
        &mut self,
        node: usize,
        process: ProcessId,
        from: ProcessId,
        reason: &ExitReason,
    ) {
        let Some(exits) = self.exits.get_mut(&(from, node)) else { return };
        let is_match = |exit: &Exit| exit.reason == *reason && exit.may_be_for(process);
        if let Some(position) = exits.iter().position(is_match) {
            let after = exits.remove(position).sent.after;
            let last_exit = self.last_exit.entry((from, node)).or_default();
            *last_exit = after.max(*last_exit);
        }
    }

    /// Checks that a delivered message was not reordered with a signal, and describes any mismatch.
    fn on_delivery(&self, world: &World, node: usize, note: &Note) -> Option<String> {
        let channels = &world.hosts()[node].env.config.channels;
        let options = channels.options(ChannelId::DEFAULT);
        let is_ordered = options.is_some_and(|options| options.parallelism == 1);
        // Signals are ordered only with remote messages on a single-lane default channel.
        if note.road.channel != ChannelId::DEFAULT.0
            || !is_ordered
            || note.from.node == id(world, node)
        {
            return None;
        }

        if self.last_exit.get(&(note.from, node)).is_some_and(|last_exit| note.number <= *last_exit)
        {
            return Some(format!("{note:?} arrived after an exit signal that was sent later"));
        }

        let Reference::Process(to) = note.to else { return None };
        let known = self.truth.known();
        if !known.is_running(to) {
            return None;
        }
        // A signal must take effect before this message if it was sent earlier and its session
        // has not been lost since.
        let must_precede =
            |sent: Sent| sent.after < note.number && !lost(world, &known, (note.from, to), sent);

        let exits = self.exits.get(&(note.from, node));
        let late = exits.into_iter().flatten().find(|exit| {
            let is_fatal = !exit.linked && exit.reason != ExitReason::Normal;
            is_fatal && exit.to == TargetAt::Process(at(to)) && must_precede(exit.sent)
        });
        if let Some(exit) = late {
            return Some(format!("{note:?} arrived before {exit:?}"));
        }

        // The receiver's links must reflect the sender's last link or unlink.
        let (is_link, sent) = *self.links.get(&(note.from, to))?;
        // A concurrent link or unlink from the other process may have overridden this one.
        let is_overridden =
            self.links.get(&(to, note.from)).is_some_and(|(other, _)| *other != is_link);
        let info = world.hosts()[node].node()?.process(to.serial)?;
        let is_reordered =
            info.links.contains(&note.from) != is_link && !is_overridden && must_precede(sent);
        let text = if is_link { "link" } else { "unlink" };
        is_reordered.then(|| format!("{note:?} arrived before the {text} that was sent earlier"))
    }
}

/// The peers for whose default lane a node may have queued something.
fn queued_for(world: &World, node: usize) -> Vec<NodeId> {
    let node = world.hosts()[node].node().filter(|node| node.has_unsent_calls());
    let Some(routes) = node.map(Node::routes) else { return Vec::new() };
    let peers = routes.sessions().map(|peer| peer.instance.node);
    peers.filter(|peer| routes.awaits_lane(*peer, Lane::default())).collect()
}

fn may_queue_signals(world: &World, node: usize, peer: NodeId) -> bool {
    let lane = Lane { key: Some(0), ..Lane::default() };
    let routes = world.hosts()[node].node().map(Node::routes);
    routes.is_some_and(|routes| routes.awaits_session(peer) || routes.awaits_lane(peer, lane))
}

fn peer_of(world: &World, node: usize, connection: ConnectionId) -> Option<usize> {
    world.network().links(node).find(|link| link.id == connection).map(|link| link.peer)
}

/// Whether the session of the processes' nodes was lost since a signal was sent.
fn lost(world: &World, known: &TruthState, (from, to): (ProcessId, ProcessId), sent: Sent) -> bool {
    let lost =
        |node, peer| world.number(node).is_none_or(|node| known.lost_since(node, peer, sent.step));
    lost(from.node, to.node) || lost(to.node, from.node)
}

impl Checker for ExitOrder {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        if matches!(step.happened, Happened::Start) {
            self.series.on_start(step.node);
        }
        if let Some(Event::Command { command: Command::Send(send), .. }) = step.told
            && let Some(Said::Note(note)) = Said::read(&send.payload)
        {
            self.last_sent.insert(note.from, note.number);
        }
        if let Some(Event::Process { process, act }) = step.told
            && let ProcessAct::Exit { target, .. } = &**act
        {
            let by = local(world, step.node, *process);
            let after = self.last_sent.get(&by).copied().unwrap_or(0);
            self.issued.entry((by, target.node())).or_default().push_back(after);
        }

        for action in step.actions {
            match action {
                Action::Send { connection, frame: Frame::Signal(message) }
                | Action::Send {
                    connection,
                    frame: Frame::Control(ControlMessage::Process(message)),
                } => self.on_signal_sent(world, step, *connection, message),
                Action::Send { connection, frame: Frame::App { payload, .. } } => {
                    if let Some(Said::Note(note)) = Said::read(payload)
                        && note.road.channel == ChannelId::DEFAULT.0
                        && let Some(to) = peer_of(world, step.node, *connection)
                    {
                        self.last_transmitted.insert((note.from, to), note.number);
                    }
                }
                Action::Signal { process, signal: Signal::Exit { from, reason } } => {
                    let process = local(world, step.node, *process);
                    self.on_exit_signal(step.node, process, *from, reason);
                }
                Action::Deliver(delivery) => {
                    if let Some(Said::Note(note)) = Said::read(&delivery.payload)
                        && let Some(text) = self.on_delivery(world, step.node, &note)
                    {
                        let kind = ViolationKind::Order;
                        let node = Some(step.node);
                        found.push(Violation::new(kind, step.now, node, text));
                    }
                }
                _ => {}
            }
        }

        self.queued_for.insert(step.node, queued_for(world, step.node));
        let me = id(world, step.node);
        self.issued.retain(|(by, to), _| by.node != me || may_queue_signals(world, step.node, *to));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use partisan_proto::interface::{Delivery, Send};
    use partisan_proto::types::{Serial, Ticket};
    use partisan_proto::wire::Destination;
    use partisan_proto::{Config, Duration};

    use super::super::said::Road;
    use super::*;
    use crate::{Cut, WorldOptions};

    /// Two nodes, of which node 1 awaits its default lane. Also returns one of its connections.
    fn with_reset_lane() -> (World, ConnectionId) {
        let config = Arc::new(Config::default());
        let mut world = World::new(WorldOptions { config, ..WorldOptions::default() });
        world.add_nodes(2);
        world.join(1, 0);
        world.run_for(Duration::from_secs(5));

        let lanes = world.hosts()[1].node().unwrap().connections();
        let of = |channel| lanes.iter().find(|it| it.channel == channel).unwrap().connection;
        let pick = world.network().links(1).position(|link| link.id == of(ChannelId::DEFAULT));
        world.cut_one((1, 0), pick.unwrap(), Cut::Reset);
        let is_awaited = |world: &World| may_queue_signals(world, 1, id(world, 0));
        assert!(world.run_until(is_awaited, Duration::from_secs(1)));
        (world, of(ChannelId::MEMBERSHIP))
    }

    /// The violations if a flush sends an exit signal first, and a queued message after it.
    fn violations(is_message_issued_first: bool) -> usize {
        let (world, connection) = with_reset_lane();
        let from = local(&world, 1, Serial(7));
        let to = local(&world, 0, Serial(8));
        let channel = ChannelId::DEFAULT;
        let road = Road { channel: channel.0, key: None };
        let payload =
            Said::Note(Note { from, to: Reference::Process(to), road, number: 1 }).write();
        let destination = Destination::of(&to.into());
        let reason = ExitReason::Shutdown;

        let mut checker = ExitOrder::new(Truth::default());
        let mut found = Vec::new();
        let mut step = |node, told: Option<&Event>, actions: &[Action]| {
            checker.queued_for.insert(1, vec![to.node]);
            let now = world.now();
            let step = Step { now, node, happened: Happened::Wake, told, actions, wake_at: None };
            checker.on_step(&step, &world, &mut found);
        };

        let send = Send {
            to: to.node,
            channel,
            key: None,
            destination: destination.clone(),
            relay: false,
            payload: payload.clone(),
        };
        let act = Box::new(ProcessAct::Exit { target: to.into(), reason: reason.clone() });
        let mut events = [
            Event::Process { process: from.serial, act },
            Event::Command { ticket: Ticket(1), command: Command::Send(send) },
        ];
        events.rotate_left(usize::from(is_message_issued_first));
        events.iter().for_each(|event| step(1, Some(event), &[]));

        let exit = ProcessMessage::Exit {
            from: at(from),
            to: TargetAt::Process(at(to)),
            reason: reason.clone(),
            linked: false,
        };
        step(1, None, &[Action::Send { connection, frame: Frame::Signal(Box::new(exit)) }]);
        let signal = Action::Signal { process: to.serial, signal: Signal::Exit { from, reason } };
        let delivery = Delivery { from: from.node, channel, relayed: false, destination, payload };
        step(0, None, &[signal, Action::Deliver(delivery)]);
        found.len()
    }

    #[test]
    fn a_queued_exit_signal_overtakes_only_later_messages() {
        assert_eq!([true, false].map(violations), [1, 0]);
    }
}
