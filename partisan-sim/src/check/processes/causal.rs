//! Checks causal delivery against vector clocks that cover every incarnation of every node.

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{Instance, Ticket};
use partisan_proto::{Action, Answer, Command, Event, Instant, Node, NodeId};

use super::id;
use super::said::{Parcel, Said};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// A vector clock: the number of causally preceding messages from each incarnation.
type Clock = OrderedMap<Instance, u64>;

/// Messages with the same label and the same receiving incarnation are delivered in causal order,
/// even if the dependency runs through a third node. A predecessor may be skipped only if its
/// sender has abandoned it or crashed. A node times out on a predecessor only if one is missing.
#[derive(Debug, Default)]
pub struct Causality {
    /// The vector clock of each label and incarnation.
    clocks: OrderedMap<(u8, Instance), Clock>,
    /// The messages in flight, by number.
    pending: OrderedMap<u64, Sent>,
    tickets: OrderedMap<(usize, Ticket), u64>,
    /// For each node: its start count, and how often it has timed out on a predecessor since then.
    timeouts: OrderedMap<usize, (u32, u64)>,
}

#[derive(Debug)]
struct Sent {
    label: u8,
    by: Instance,
    to: NodeId,
    /// The receiving incarnation. `None` while the message waits for a session on demand.
    receiver: Option<Instance>,
    /// The messages that causally precede this one, itself included.
    clock: Clock,
    /// Whether the sender has stopped retransmitting.
    abandoned: bool,
    /// The number of the sending node.
    sender: usize,
    expires: Instant,
}

impl Sent {
    /// Whether receivers may skip this message: its sender has abandoned it, or would have if it
    /// were not paused.
    fn is_abandoned(&self, world: &World) -> bool {
        let is_paused = world.hosts()[self.sender].is_paused();
        self.abandoned || is_paused && world.now() >= self.expires
    }

    /// Whether the message causally precedes another one.
    fn is_before(&self, other: &Self) -> bool {
        let number = self.clock.get(&self.by).copied().unwrap_or_default();
        other.clock.get(&self.by).is_some_and(|known| *known >= number)
    }
}

impl Causality {
    /// Advances the sender's vector clock for a labeled message, and records it as pending.
    fn on_send(
        &mut self,
        world: &World,
        node: usize,
        (ticket, parcel): (Ticket, &Parcel),
        to: NodeId,
    ) {
        let (Some(label), Some(sender)) = (parcel.label, world.hosts()[node].node()) else {
            return;
        };

        let by = sender.instance();
        let receiver = sender.routes().peer(to).map(|peer| peer.instance);
        let clock = self.clocks.entry((label, by)).or_default();
        *clock.entry(by).or_default() += 1;
        let clock = clock.clone();

        let expires = world.now() + sender.config().delivery.expire_after;
        let sent = Sent { label, by, to, receiver, clock, abandoned: false, sender: node, expires };
        self.pending.insert(parcel.number, sent);
        self.tickets.insert((node, ticket), parcel.number);
    }

    /// Records the receivers of a node's messages whose sessions have opened.
    fn resolve_receivers(&mut self, sender: &Node) {
        let waits = |sent: &&mut Sent| sent.receiver.is_none() && !sent.abandoned;
        for sent in self.pending.values_mut().filter(waits) {
            if sent.by.node == sender.instance().node {
                sent.receiver = sender.routes().peer(sent.to).map(|peer| peer.instance);
            }
        }
    }

    /// Handles a delivery. Returns the undelivered predecessors that should have come first, and
    /// the number of abandoned predecessors, which were legitimately skipped.
    fn on_delivery(
        &mut self,
        world: &World,
        me: Instance,
        number: u64,
    ) -> Option<(Vec<u64>, usize)> {
        let sent = self.pending.remove(&number)?;
        let missing = self.pending.iter().filter(|(_, other)| {
            other.label == sent.label && other.receiver == Some(me) && other.is_before(&sent)
        });
        let (abandoned_predecessors, missing_predecessors): (Vec<_>, Vec<_>) =
            missing.partition(|(_, other)| other.is_abandoned(world));
        let missing_predecessors =
            missing_predecessors.into_iter().map(|(number, _)| *number).collect();
        let abandoned_predecessors = abandoned_predecessors.len();
        // Merge the message's vector clock into the receiver's.
        let clock = self.clocks.entry((sent.label, me)).or_default();
        for (by, known) in &sent.clock {
            let local_count = clock.entry(*by).or_default();
            *local_count = (*local_count).max(*known);
        }
        Some((missing_predecessors, abandoned_predecessors))
    }

    /// How often a node has timed out on a predecessor since the last call of this method.
    fn new_timeouts(&mut self, world: &World, node: usize) -> u64 {
        let host = &world.hosts()[node];
        let now = host.node().map_or(0, |node| node.counters().delivery.out_of_patience);
        let before = self.timeouts.insert(node, (host.starts(), now));
        let before = before.filter(|(starts, _)| *starts == host.starts());
        now - before.map_or(0, |(_, count)| count)
    }

    /// Handles the reply to a send.
    fn on_reply(&mut self, node: usize, ticket: Ticket, acknowledged: bool) {
        if let Some(number) = self.tickets.remove(&(node, ticket))
            && !acknowledged
            && let Some(sent) = self.pending.get_mut(&number)
        {
            sent.abandoned = true;
        }
    }
}

/// Whether the node rejected the send in the same step.
fn is_rejected(step: &Step<'_>, of: Ticket) -> bool {
    let refusal = |action: &Action| matches!(action, Action::Reply { ticket, result: Err(_) } if *ticket == of);
    step.actions.iter().any(refusal)
}

impl Checker for Causality {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        if let Some(Event::Command { ticket, command: Command::SendReliable(send) }) = step.told
            && send.to != id(world, step.node)
            && !is_rejected(step, *ticket)
            && let Some(Said::Parcel(parcel)) = Said::read(&send.payload)
        {
            self.on_send(world, step.node, (*ticket, &parcel), send.to);
        }

        let Some(node) = world.hosts()[step.node].node() else {
            return;
        };
        self.resolve_receivers(node);
        let me = node.instance();
        let mut report = |text| {
            let kind = ViolationKind::Causality;
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };

        // Each delivery that skips an abandoned predecessor justifies one timeout.
        let mut justified = 0;
        let mut has_delivered = false;
        for action in step.actions {
            match action {
                Action::Deliver(delivery) => {
                    let Some(Said::Parcel(parcel)) = Said::read(&delivery.payload) else {
                        continue;
                    };
                    let Some((missing_predecessors, abandoned_predecessors)) =
                        self.on_delivery(world, me, parcel.number)
                    else {
                        continue;
                    };
                    has_delivered = true;
                    justified += u64::from(abandoned_predecessors > 0);
                    if !missing_predecessors.is_empty() {
                        report(format!("{parcel:?} is delivered before {missing_predecessors:?}"));
                    }
                }
                Action::Reply { ticket, result } => {
                    let acknowledged = *result == Ok(Answer::Acknowledged);
                    self.on_reply(step.node, *ticket, acknowledged);
                }
                _ => {}
            }
        }

        if has_delivered {
            let timeouts = self.new_timeouts(world, step.node);
            if timeouts > justified {
                report(format!(
                    "timed out on a predecessor {timeouts} times, but only {justified} were justified"
                ));
            }
        }
    }

    fn on_crash(&mut self, world: &World, node: usize) {
        let crashed = id(world, node);
        for sent in self.pending.values_mut().filter(|sent| sent.by.node == crashed) {
            sent.abandoned = true;
        }
        self.tickets.retain(|(of, _), _| *of != node);
    }
}

#[cfg(test)]
mod tests {
    use partisan_proto::Duration;

    use super::*;
    use crate::WorldOptions;

    /// Node 0 sends two messages before it has a session, and node 1 gets only the second. Returns
    /// the predecessors that are a violation, and how many would justify a timeout.
    fn skip_first(first_to: usize, fails_before: bool, fails_after: bool) -> (Vec<u64>, usize) {
        let mut world = World::new(WorldOptions::default());
        world.add_nodes(3);
        let mut checker = Causality::default();
        for (number, to) in [(1, first_to), (2, 1)] {
            let parcel =
                Parcel { from: 0, life: 1, to: to as u32, label: Some(0), order: None, number };
            checker.on_send(&world, 0, (Ticket(number), &parcel), id(&world, to));
        }

        let acknowledged = false;
        if fails_before {
            checker.on_reply(0, Ticket(1), acknowledged);
        }
        (1..3).for_each(|node| _ = world.join(node, 0));
        world.run_for(Duration::from_secs(5));
        let [sender, receiver] = [0, 1].map(|node| world.hosts()[node].node().unwrap());
        checker.resolve_receivers(sender);
        if fails_after {
            checker.on_reply(0, Ticket(1), acknowledged);
        }
        checker.on_delivery(&world, receiver.instance(), 2).unwrap()
    }

    #[test]
    fn a_message_that_waited_for_its_session_justifies_a_timeout_only_if_it_left_and_failed() {
        assert_eq!(skip_first(1, false, true), (vec![], 1));
        assert_eq!(skip_first(1, false, false), (vec![1], 0), "it is still retransmitted");
        assert_eq!(skip_first(1, true, false), (vec![], 0), "it never left");
        assert_eq!(skip_first(2, false, true), (vec![], 0), "it was for another node");
    }
}
