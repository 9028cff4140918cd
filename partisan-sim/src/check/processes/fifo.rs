//! Checks FIFO, at-most-once delivery of ordinary messages between two processes.
//!
//! Messages without an ordering key on a multi-lane channel may be reordered, but not duplicated.
//! On a monotonic channel, the order holds per destination until the receiver restarts, and the
//! newest message may be redelivered when its sender gets a new incarnation.

use std::cmp::Ordering;

use partisan_proto::interface::ProcessAct;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::{MonitorId, Reference, Target};
use partisan_proto::{Action, Event, ExitReason, Incarnation, NodeId, ProcessId, Signal};

use super::said::{Note, Road, Said};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// Checks FIFO, at-most-once delivery for each sender, receiver, channel and ordering key.
///
/// A monitor's `Down` signal is part of that order: it follows every message that the process sent
/// on the monitor's lane before it exited, except those that a monotonic channel held back.
#[derive(Debug, Default)]
pub struct Fifo {
    last: OrderedMap<(ProcessId, NodeId, Road), u64>,
    /// Like `last` for monotonic channels, plus the incarnation that sent the last message.
    newest: OrderedMap<(ProcessId, Reference, Road), (u64, Option<Incarnation>)>,
    /// The lane of each monitor.
    monitor_lanes: OrderedMap<(usize, MonitorId), Road>,
    /// The processes whose exit a monitor has reported, with the monitor's node and lane.
    ended: OrderedSet<(ProcessId, usize, Road)>,
    /// The messages that arrived without a key on a channel with several lanes.
    unordered: OrderedSet<(ProcessId, u64)>,
}

impl Fifo {
    fn on_down(&mut self, node: usize, monitor: MonitorId, target: &Target, reason: &ExitReason) {
        let Some(road) = self.monitor_lanes.remove(&(node, monitor)) else {
            return;
        };
        // These two reasons do not come from the monitored process, so they are not ordered with
        // its messages.
        let is_real_exit = !matches!(reason, ExitReason::NoConnection | ExitReason::NoProcess);
        if let Target::Process(process) = target
            && is_real_exit
        {
            self.ended.insert((*process, node, road));
        }
    }

    /// Checks a delivered message for reordering and duplication.
    fn on_delivery(
        &mut self,
        step: &Step<'_>,
        world: &World,
        note: &Note,
    ) -> Option<(ViolationKind, String)> {
        let config = world.hosts()[step.node].env.config.clone();
        let channel = partisan_proto::ChannelId(note.road.channel);
        if config.channels.is_monotonic(channel) {
            let node = world.hosts()[step.node].node();
            let sender = node.and_then(|node| node.routes().peer(note.from.node));
            let sender = sender.map(|peer| peer.instance.incarnation);
            let (last, last_sender) =
                self.newest.entry((note.from, note.to.clone(), note.road)).or_default();
            // The newest message may be redelivered once the sender has a newer incarnation.
            let may_repeat =
                std::mem::replace(last_sender, sender) < sender && *last == note.number;
            return out_of_order(last, note).filter(|_| !may_repeat);
        }

        let is_single_lane =
            config.channels.options(channel).map(|options| options.parallelism) == Some(1);
        // Without an ordering key, several lanes may reorder messages, so check only duplicates.
        if note.road.key.is_none() && !is_single_lane {
            let is_new = self.unordered.insert((note.from, note.number));
            let text = || (ViolationKind::Duplicate, format!("{note:?} arrived twice"));
            return (!is_new).then(text);
        }

        if self.ended.contains(&(note.from, step.node, note.road)) {
            let text = format!("{note:?} arrived after the Down signal for its sender");
            return Some((ViolationKind::Order, text));
        }
        let stream = (note.from, note.to.node(), note.road);
        out_of_order(self.last.entry(stream).or_default(), note)
    }
}

/// Checks that a message's sequence number is higher than `last`, and updates `last`.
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
            self.monitor_lanes.insert((step.node, monitor), road);
        }

        for action in step.actions {
            match action {
                Action::Deliver(delivery) => {
                    let Some(Said::Note(note)) = Said::read(&delivery.payload) else {
                        continue;
                    };
                    if let Some((kind, text)) = self.on_delivery(step, world, &note) {
                        found.push(Violation::new(kind, step.now, Some(step.node), text));
                    }
                }
                Action::Signal { process, signal: Signal::Down { number, target, reason, .. } } => {
                    let monitor = MonitorId { owner: *process, number: *number };
                    self.on_down(step.node, monitor, target, reason);
                }
                _ => {}
            }
        }
    }

    fn on_crash(&mut self, world: &World, node: usize) {
        let crashed = super::id(world, node);
        self.newest.retain(|(_, to, _), _| to.node() != crashed);
        self.monitor_lanes.retain(|(of, _), _| *of != node);
    }
}
