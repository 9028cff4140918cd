//! Properties of relayed messages and of every other message of the workload: see
//! [`partisan_proto::messaging::relay`].

use partisan_proto::interface::Delivery;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::{Destination, Frame, RelayHeader, RelayId, RelayedFrame};
use partisan_proto::{Action, Answer, Command, Event, NodeId, Notification};

use super::payloads::Stamp;
use super::{Checker, Violation, ViolationKind};
use crate::world::node_host::NodeHost;
use crate::world::{Happened, Step, World};

/// Checks that workload messages arrive unchanged at their target, and that relaying is correct.
///
/// Between two restarts, a node delivers a relayed message at most once. It forwards the message to
/// each peer at most once and never back, and hop count plus TTL stays constant. The sender is
/// notified of a failure at most once, and only if the message is never delivered.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    /// The delivered relayed messages: receiver, its start count, and sequence number.
    delivered: OrderedSet<(usize, u32, u64)>,
    /// The sequence numbers of the relayed messages that were delivered anywhere.
    arrived: OrderedSet<u64>,
    /// The workload's sequence number for each relay ID.
    numbers: OrderedMap<RelayId, u64>,
    /// The peers to which a node forwarded a message, by node, start count and relay ID.
    forwarded: OrderedMap<(usize, u32, RelayId), OrderedSet<usize>>,
    /// The nodes from which a node was sent a message, by node and relay ID.
    sources: OrderedMap<(usize, RelayId), OrderedSet<usize>>,
    /// The messages whose sender was notified of a failure.
    failed: OrderedSet<u64>,
}

impl Checker for Relays {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let mut report = |kind, text| {
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };

        for action in step.actions {
            let problem = match action {
                Action::Deliver(delivery) => self.on_delivery(step.node, world, delivery),
                Action::Send { connection, frame: Frame::Relayed { header, payload } } => {
                    // A hop count of 1 marks the origin's own transmission.
                    if header.hops == 1
                        && let Some(stamp) = Stamp::read(payload)
                    {
                        self.numbers.insert(header.id, stamp.number);
                    }
                    let peer = peer(world, step.node, *connection);
                    self.on_forward(step, world, header, peer)
                }
                Action::Notify(Notification::RelayFailed { to, sequence, .. }) => {
                    self.on_failure(step.node, world, *to, *sequence)
                }
                _ => None,
            };
            if let Some((kind, text)) = problem {
                report(kind, text);
            }
        }

        if let Some(text) = reply_mismatch(step, world) {
            report(ViolationKind::FalseFailure, text);
        }
    }
}

type Problem = Option<(ViolationKind, String)>;

impl Relays {
    fn on_delivery(&mut self, node: usize, world: &World, delivery: &Delivery) -> Problem {
        let Some(stamp) = Stamp::read(&delivery.payload) else {
            let text = || format!("{:?} was corrupted in transit", delivery.payload);
            // Payloads sent to names come from applications, and may have a stamp's length.
            let to_name = matches!(delivery.destination, Destination::Name(_));
            return (!to_name && Stamp::is_spoilt(&delivery.payload))
                .then(|| (ViolationKind::Misdelivered, text()));
        };

        let sender = world.hosts().get(stamp.from as usize).map(|host| host.name().id());
        let is_correct = stamp.to as usize == node
            && sender == Some(delivery.from)
            && stamp.channel == delivery.channel
            && (stamp.relay || !delivery.relayed);
        if !is_correct {
            let text = format!("{stamp:?} is delivered as {delivery:?}");
            return Some((ViolationKind::Misdelivered, text));
        }

        if !stamp.relay {
            return None;
        }
        self.arrived.insert(stamp.number);
        if !self.delivered.insert((node, world.hosts()[node].starts(), stamp.number)) {
            return Some((ViolationKind::Duplicate, format!("{stamp:?} arrived twice")));
        }
        let text = || format!("{stamp:?} arrived after its sender was notified of a failure");
        self.failed.contains(&stamp.number).then(|| (ViolationKind::FalseFailure, text()))
    }

    fn on_forward(
        &mut self,
        step: &Step<'_>,
        world: &World,
        header: &RelayHeader,
        peer: Option<usize>,
    ) -> Problem {
        let node = step.node;
        let host = &world.hosts()[step.node];
        let key = (node, host.starts(), header.id);
        let forwarded = self.forwarded.entry(key).or_default();
        if peer.is_some_and(|peer| !forwarded.insert(peer)) {
            let text = format!("sends {:?} to {peer:?} twice", header.id);
            return Some((ViolationKind::Loop, text));
        }

        if let Some(peer) = peer {
            self.sources.entry((peer, header.id)).or_default().insert(node);
        }
        let sources = self.sources.get(&(node, header.id));
        // A node must not return a message to its only source, nor flood it to its origin.
        let only_source = sources.filter(|sources| sources.len() == 1).and_then(OrderedSet::first);
        let origin = world.number(header.id.origin);
        let is_to_only_source = only_source.is_some() && only_source == peer.as_ref();
        if is_to_only_source || (header.flooded && peer == origin) {
            let text = format!("sends {:?} back to {peer:?}", header.id);
            return Some((ViolationKind::Loop, text));
        }

        let max_hops = host.env.config.relay.ttl;
        let is_to_target = peer.is_some() && peer == world.number(header.target);
        // Once the TTL is used up, one extra hop is allowed if it leads to the target.
        let is_extra_hop = is_to_target && header.ttl == 0 && header.hops == max_hops + 1;
        if header.ttl + header.hops != max_hops && !is_extra_hop {
            let text = format!("{header:?} does not add up to {max_hops} hops");
            return Some((ViolationKind::Loop, text));
        }
        None
    }

    fn on_failure(&mut self, node: usize, world: &World, to: NodeId, sequence: u64) -> Problem {
        let instance = world.hosts()[node].node()?.instance();
        let origin = instance.node;
        let incarnation = instance.incarnation;
        let id = RelayId { origin, incarnation, sequence };
        let problem = |what: &str| {
            Some((ViolationKind::FalseFailure, format!("the failure of {id:?} to {to} {what}")))
        };
        // A forwarded message without a stamp comes from a test, and is not checked.
        let number = match self.numbers.get(&id) {
            Some(number) => *number,
            None if self.forwarded.keys().any(|(.., forwarded)| *forwarded == id) => return None,
            None => return problem("is reported, but it was never sent"),
        };
        if self.arrived.contains(&number) {
            return problem("is reported, but it has arrived");
        }
        if !self.failed.insert(number) {
            return problem("is reported twice");
        }
        None
    }
}

/// The node at the other end of an open connection.
pub(super) fn peer(world: &World, node: usize, connection: ConnectionId) -> Option<usize> {
    let mut links = world.network().links(node);
    links.find(|link| link.id == connection).map(|link| link.peer)
}

/// Checks the reply to a send that may be relayed: a failed command must have sent nothing, and a
/// successful one must have sent the message. Other commands are not checked, because they may
/// release queued messages. For example, resolving an injected partition sends the reliable
/// messages that it had blocked.
fn reply_mismatch(step: &Step<'_>, world: &World) -> Option<String> {
    let Some(Event::Command { command: Command::Send(_), .. }) = step.told else {
        return None;
    };
    let Happened::Command(command_ticket) = step.happened else {
        return None;
    };

    let local_node = world.hosts().get(step.node).and_then(NodeHost::node)?.instance().node;
    // Reliable messages are sent when they are due, independently of this command.
    let is_plain_message = |header: &RelayHeader| header.cargo == RelayedFrame::Message;
    let numbers = step.actions.iter().filter_map(|action| match action {
        Action::Send { frame: Frame::Relayed { header, .. }, .. }
            if header.id.origin == local_node && is_plain_message(header) =>
        {
            Some(header.id.sequence)
        }
        _ => None,
    });
    let sent: OrderedSet<u64> = numbers.collect();

    let reply = step.actions.iter().find_map(|action| match action {
        Action::Reply { ticket, result } if *ticket == command_ticket => Some(result),
        _ => None,
    });
    let expected = match reply? {
        Ok(Answer::Relayed(number)) => OrderedSet::from_iter([*number]),
        _ => OrderedSet::new(),
    };
    (sent != expected).then(|| format!("replies {reply:?} but has relayed {sent:?}"))
}
