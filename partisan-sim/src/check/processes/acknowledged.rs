//! Reliable messages arrive at most once, are acknowledged only after their delivery, and do not
//! expire early.

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::{Instance, Ticket};
use partisan_proto::{Action, Answer, Command, CommandError, Event, Instant, NodeId};

use super::id;
use super::said::{EQUAL, Parcel, Said};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// A reliable message reaches the right node, at most once per incarnation of its receiver and of
/// its sender. It is acknowledged only after its delivery, and never expires before its deadline.
#[derive(Debug, Default)]
pub struct Acknowledged {
    /// The messages that were sent, and when each expires.
    sent: OrderedMap<(usize, Ticket), (Parcel, Instant)>,
    /// The deliveries: sequence number, receiver, and the sender's incarnation as seen there.
    delivered: OrderedSet<(u64, Instance, Option<Instance>)>,
    arrived: OrderedSet<u64>,
    /// The messages with identical payloads that await a reply, and their receivers.
    identical: OrderedMap<(usize, Ticket), NodeId>,
    /// Deliveries minus acknowledgments of identical messages, by sender and receiver. It must
    /// never be negative.
    unacknowledged: OrderedMap<(NodeId, NodeId), i64>,
}

impl Acknowledged {
    /// Checks a delivery for the right sender and receiver, and for duplicates.
    fn on_delivery(
        &mut self,
        step: &Step<'_>,
        world: &World,
        (parcel, from): (&Parcel, NodeId),
    ) -> Option<(ViolationKind, String)> {
        let node = world.hosts()[step.node].node()?;
        if parcel.to as usize != step.node || id(world, parcel.from as usize) != from {
            let text = format!("{parcel:?} came from {from}");
            return Some((ViolationKind::Misdelivered, text));
        }
        self.arrived.insert(parcel.number);
        let sender = node.routes().peer(from).map(|routes| routes.instance);
        let new = self.delivered.insert((parcel.number, node.instance(), sender));
        (!new).then(|| (ViolationKind::Duplicate, format!("{parcel:?} arrived twice")))
    }

    /// Counts the deliveries and acknowledgments of messages with identical payloads. Returns an
    /// error if more were acknowledged than delivered.
    fn count_identical(&mut self, node: usize, me: NodeId, action: &Action) -> Option<String> {
        match action {
            Action::Deliver(delivery) if delivery.payload == EQUAL => {
                *self.unacknowledged.entry((delivery.from, me)).or_default() += 1;
            }
            Action::Reply { ticket, result } => {
                let to = self.identical.remove(&(node, *ticket))?;
                let unacknowledged = self.unacknowledged.entry((me, to)).or_default();
                *unacknowledged -= i64::from(*result == Ok(Answer::Acknowledged));
                let text =
                    format!("more identical messages to {to} are acknowledged than delivered");
                return (*unacknowledged < 0).then_some(text);
            }
            _ => {}
        }
        None
    }
}

impl Checker for Acknowledged {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        // Record the message that this step sends.
        if let Some(Event::Command { ticket, command: Command::SendReliable(send) }) = step.told
            && let Some(Said::Parcel(parcel)) = Said::read(&send.payload)
        {
            let default_expiry = world.hosts()[step.node].env.config.delivery.expire_after;
            let expires = step.now + send.expires.unwrap_or(default_expiry);
            self.sent.insert((step.node, *ticket), (parcel, expires));
        }
        if let Some(Event::Command { ticket, command: Command::SendReliable(send) }) = step.told
            && send.payload == EQUAL
        {
            self.identical.insert((step.node, *ticket), send.to);
        }

        // Check deliveries and outcomes against the record.
        for action in step.actions {
            if let Some(text) = self.count_identical(step.node, id(world, step.node), action) {
                let kind = ViolationKind::Acknowledgement;
                found.push(Violation::new(kind, step.now, Some(step.node), text));
            }

            let problem = match action {
                Action::Deliver(delivery) => match Said::read(&delivery.payload) {
                    Some(Said::Parcel(parcel)) => {
                        self.on_delivery(step, world, (&parcel, delivery.from))
                    }
                    _ => None,
                },
                Action::Reply { ticket, result } => {
                    let sent = self.sent.remove(&(step.node, *ticket));
                    let text = sent.and_then(|(parcel, expires)| match result {
                        Ok(Answer::Acknowledged) if !self.arrived.contains(&parcel.number) => {
                            Some(format!("{parcel:?} is acknowledged and was not delivered"))
                        }
                        Err(CommandError::NotAcknowledged(_)) if step.now < expires => {
                            Some(format!("{parcel:?} expired before its deadline {expires}"))
                        }
                        _ => None,
                    });
                    text.map(|text| (ViolationKind::Acknowledgement, text))
                }
                _ => None,
            };
            if let Some((kind, text)) = problem {
                found.push(Violation::new(kind, step.now, Some(step.node), text));
            }
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.sent.retain(|(of, _), _| *of != node);
        self.identical.retain(|(of, _), _| *of != node);
    }
}
