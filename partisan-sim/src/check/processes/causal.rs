//! Causal order, compared with the vector clocks of all incarnations of all nodes.

use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::{Action, Answer, Command, Event, Instance, Instant, NodeId, Ticket};

use super::id;
use super::said::{Parcel, Said};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// How many messages of each incarnation of a node causally precede something.
type Clock = OrderedMap<Instance, u64>;

/// Of two messages with the same label to the same incarnation of a node, the causally earlier one
/// is delivered first, even if the order results from a third node. The only exception is a message
/// whose sender has given it up or is gone. A node stops waiting for an earlier message only if one
/// is really missing.
#[derive(Debug, Default)]
pub struct Causality {
    /// For each label and incarnation.
    clocks: OrderedMap<(u8, Instance), Clock>,
    /// The messages in flight, by number.
    pending: OrderedMap<u64, Sent>,
    tickets: OrderedMap<(usize, Ticket), u64>,
    /// How often each node has stopped waiting for an earlier message, with the start of the node
    /// to which the count belongs.
    impatient: OrderedMap<usize, (u32, u64)>,
}

#[derive(Debug)]
struct Sent {
    label: u8,
    by: Instance,
    to: Instance,
    /// The messages that causally precede this one, itself included.
    clock: Clock,
    /// Whether the sender has stopped trying.
    given_up: bool,
    /// The sending node, and when it gives up at the latest.
    sender: usize,
    expires: Instant,
}

impl Sent {
    /// Whether no receiver needs to wait for the message. Its sender has given it up, or would have
    /// if it were not paused.
    fn is_over(&self, world: &World) -> bool {
        let asleep = world.hosts()[self.sender].is_paused();
        self.given_up || asleep && world.now() >= self.expires
    }

    /// Whether the message causally precedes another one.
    fn is_before(&self, other: &Self) -> bool {
        let number = self.clock.get(&self.by).copied().unwrap_or_default();
        other.clock.get(&self.by).is_some_and(|known| *known >= number)
    }
}

impl Causality {
    fn sent(
        &mut self,
        world: &World,
        node: usize,
        (ticket, parcel): (Ticket, &Parcel),
        to: NodeId,
    ) {
        let (Some(label), Some(sender)) = (parcel.label, world.hosts()[node].node()) else {
            return;
        };
        let Some(peer) = sender.routes().peer(to) else {
            return;
        };
        let by = sender.instance();
        let to = peer.instance;
        let clock = self.clocks.entry((label, by)).or_default();
        *clock.entry(by).or_default() += 1;
        let clock = clock.clone();
        let expires = world.now() + sender.config().delivery.expire_after;
        let sent = Sent { label, by, to, clock, given_up: false, sender: node, expires };
        self.pending.insert(parcel.number, sent);
        self.tickets.insert((node, ticket), parcel.number);
    }

    /// Handles a delivery. Returns the messages that should have come first, and how many messages
    /// were rightly not waited for.
    fn delivered(&mut self, world: &World, me: Instance, number: u64) -> Option<(Vec<u64>, usize)> {
        let sent = self.pending.remove(&number)?;
        let missing = self.pending.iter().filter(|(_, other)| {
            other.label == sent.label && other.to == me && other.is_before(&sent)
        });
        let (gone, owed): (Vec<_>, Vec<_>) = missing.partition(|(_, other)| other.is_over(world));
        let owed = owed.into_iter().map(|(number, _)| *number).collect();
        let gone = gone.len();
        let clock = self.clocks.entry((sent.label, me)).or_default();
        for (by, known) in &sent.clock {
            let mine = clock.entry(*by).or_default();
            *mine = (*mine).max(*known);
        }
        Some((owed, gone))
    }

    /// How often a node has stopped waiting for an earlier message since the last call.
    fn impatience(&mut self, world: &World, node: usize) -> u64 {
        let host = &world.hosts()[node];
        let now = host.node().map_or(0, |node| node.counters().delivery.out_of_patience);
        let before = self.impatient.insert(node, (host.starts(), now));
        let before = before.filter(|(starts, _)| *starts == host.starts());
        now - before.map_or(0, |(_, count)| count)
    }

    /// Handles the reply to a send.
    fn answered(&mut self, node: usize, ticket: Ticket, acknowledged: bool) {
        if let Some(number) = self.tickets.remove(&(node, ticket))
            && !acknowledged
            && let Some(sent) = self.pending.get_mut(&number)
        {
            sent.given_up = true;
        }
    }
}

/// Whether the node rejected the send at once.
fn refused(step: &Step<'_>, of: Ticket) -> bool {
    let refusal = |action: &Action| matches!(action, Action::Reply { ticket, result: Err(_) } if *ticket == of);
    step.actions.iter().any(refusal)
}

impl Checker for Causality {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        if let Some(Event::Command { ticket, command: Command::SendReliable(send) }) = step.told
            && send.to != id(world, step.node)
            && !refused(step, *ticket)
            && let Some(Said::Parcel(parcel)) = Said::read(&send.payload)
        {
            self.sent(world, step.node, (*ticket, &parcel), send.to);
        }
        let Some(node) = world.hosts()[step.node].node() else {
            return;
        };
        let me = node.instance();
        let mut excused = 0;
        let mut report = |text| {
            let kind = ViolationKind::Causality;
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };
        let mut looked = false;
        for action in step.actions {
            match action {
                Action::Deliver(delivery) => {
                    let Some(Said::Parcel(parcel)) = Said::read(&delivery.payload) else {
                        continue;
                    };
                    let Some((owed, gone)) = self.delivered(world, me, parcel.number) else {
                        continue;
                    };
                    looked = true;
                    excused += u64::from(gone > 0);
                    if !owed.is_empty() {
                        report(format!("{parcel:?} is delivered before {owed:?}"));
                    }
                }
                Action::Reply { ticket, result } => {
                    let acknowledged = *result == Ok(Answer::Acknowledged);
                    self.answered(step.node, *ticket, acknowledged);
                }
                _ => {}
            }
        }
        if looked {
            let impatient = self.impatience(world, step.node);
            if impatient > excused {
                report(format!(
                    "gave up waiting {impatient} times, but only {excused} times rightly"
                ));
            }
        }
    }

    fn on_crash(&mut self, world: &World, node: usize) {
        let gone = id(world, node);
        for sent in self.pending.values_mut().filter(|sent| sent.by.node == gone) {
            sent.given_up = true;
        }
        self.tickets.retain(|(of, _), _| *of != node);
    }
}
