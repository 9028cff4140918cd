//! Ordinary messages between two processes arrive in the order in which they were sent, and none
//! arrives twice. Messages without a key on a channel with several lanes may arrive in any order,
//! but not twice. On a monotonic channel the order holds for each destination until the receiver
//! restarts. There the newest message may arrive again when its sender takes a later incarnation.

use std::cmp::Ordering;

use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::{MonitorId, Reference};
use partisan_proto::{
    Action, Event, ExitReason, Incarnation, NodeId, ProcessAct, ProcessId, Signal, Target,
};

use super::said::{Note, Road, Said};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// First in, first out for each sender, receiver, channel and key, without duplicates. The signal
/// of a monitor keeps its place in that order: no message that the process sent on that lane before
/// its end arrives later, except those that a monotonic channel held back.
#[derive(Debug, Default)]
pub struct Fifo {
    last: OrderedMap<(ProcessId, NodeId, Road), u64>,
    /// The same for monotonic channels, with the incarnation of the node that sent the last message.
    newest: OrderedMap<(ProcessId, Reference, Road), (u64, Option<Incarnation>)>,
    /// The lane of each monitor.
    watched: OrderedMap<(usize, MonitorId), Road>,
    /// The processes whose end was reported, to which node and on which lane.
    ended: OrderedSet<(ProcessId, usize, Road)>,
    /// The messages that arrived without a key on a channel with several lanes.
    unordered: OrderedSet<(ProcessId, u64)>,
}

impl Fifo {
    fn told(&mut self, node: usize, monitor: MonitorId, target: &Target, reason: &ExitReason) {
        let Some(road) = self.watched.remove(&(node, monitor)) else {
            return;
        };
        // These two reasons do not come from the process's own node, so they have no place in the
        // order.
        let true_end = !matches!(reason, ExitReason::NoConnection | ExitReason::NoProcess);
        if let Target::Process(process) = target
            && true_end
        {
            self.ended.insert((*process, node, road));
        }
    }

    /// Handles a message that arrived. Returns what is wrong with it, if anything is.
    fn arrived(
        &mut self,
        step: &Step<'_>,
        world: &World,
        note: &Note,
    ) -> Option<(ViolationKind, String)> {
        let config = world.hosts()[step.node].rest.config.clone();
        let channel = partisan_proto::ChannelId(note.road.channel);
        if config.channels.is_monotonic(channel) {
            let node = world.hosts()[step.node].node();
            let sender = node.and_then(|node| node.routes().peer(note.from.node));
            let sender = sender.map(|peer| peer.instance.incarnation);
            let (last, from) =
                self.newest.entry((note.from, note.to.clone(), note.road)).or_default();
            let may_repeat = std::mem::replace(from, sender) < sender && *last == note.number;
            return out_of_order(last, note).filter(|_| !may_repeat);
        }
        let one = config.channels.options(channel).map(|options| options.parallelism) == Some(1);
        if note.road.key.is_none() && !one {
            let new = self.unordered.insert((note.from, note.number));
            let text = || (ViolationKind::Duplicate, format!("{note:?} arrived twice"));
            return (!new).then(text);
        }
        if self.ended.contains(&(note.from, step.node, note.road)) {
            let text = format!("{note:?} arrived after the signal of its sender's end");
            return Some((ViolationKind::Order, text));
        }
        let stream = (note.from, note.to.node(), note.road);
        out_of_order(self.last.entry(stream).or_default(), note)
    }
}

/// Checks a message that arrived after the message with the number `last`.
fn out_of_order(last: &mut u64, note: &Note) -> Option<(ViolationKind, String)> {
    let before = std::mem::replace(last, note.number.max(*last));
    match note.number.cmp(&before) {
        Ordering::Greater => None,
        Ordering::Equal => Some((ViolationKind::Duplicate, format!("{note:?} arrived twice"))),
        Ordering::Less => {
            Some((ViolationKind::Order, format!("{note:?} arrived after number {before}")))
        }
    }
}

impl Checker for Fifo {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        if let Some(Event::Process { process, act }) = step.told
            && let ProcessAct::Monitor { number, lane, .. } = &**act
        {
            let monitor = MonitorId { owner: *process, number: *number };
            let road = Road { channel: lane.channel.0, key: lane.key };
            self.watched.insert((step.node, monitor), road);
        }
        for action in step.actions {
            match action {
                Action::Deliver(delivery) => {
                    let Some(Said::Note(note)) = Said::read(&delivery.payload) else {
                        continue;
                    };
                    if let Some((kind, text)) = self.arrived(step, world, &note) {
                        found.push(Violation::new(kind, step.now, Some(step.node), text));
                    }
                }
                Action::Signal { process, signal: Signal::Down { number, target, reason, .. } } => {
                    let monitor = MonitorId { owner: *process, number: *number };
                    self.told(step.node, monitor, target, reason);
                }
                _ => {}
            }
        }
    }

    fn on_crash(&mut self, world: &World, node: usize) {
        let crashed = super::id(world, node);
        self.newest.retain(|(_, to, _), _| to.node() != crashed);
        self.watched.retain(|(of, _), _| *of != node);
    }
}
