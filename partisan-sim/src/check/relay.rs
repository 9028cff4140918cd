//! Properties of relayed messages and of every other message of the workload: see
//! [`partisan_proto::messaging::relay`].

use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::wire::{Destination, Frame, RelayHeader, RelayId, RelayedFrame};
use partisan_proto::{
    Action, Answer, Command, ConnectionId, Delivery, Event, NodeId, Notification,
};

use super::payloads::Stamp;
use super::{Checker, Violation, ViolationKind};
use crate::world::node_host::NodeHost;
use crate::world::{Happened, Step, World};

/// A message arrives at its target and unchanged. A relayed one arrives at most once during each
/// run of its receiver. A node passes a message on to each peer at most once and never back, and the
/// numbers of hops add up. The sender is told at most once about a failure, and only if the message
/// never arrives.
#[derive(Debug, Default)]
pub struct Relays {
    /// The relayed messages that arrived, by receiver and its start.
    delivered: OrderedSet<(usize, u32, u64)>,
    /// The numbers of the relayed messages that arrived anywhere.
    arrived: OrderedSet<u64>,
    /// The number of each message that a node began to relay.
    numbers: OrderedMap<RelayId, u64>,
    /// The messages that a node passed on, by node and its start, and the peers that got them.
    passed: OrderedMap<(usize, u32, RelayId), OrderedSet<usize>>,
    /// The nodes that passed a message on to a node.
    sources: OrderedMap<(usize, RelayId), OrderedSet<usize>>,
    /// The messages whose sender was told about a failure.
    failed: OrderedSet<u64>,
}

impl Checker for Relays {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let mut report = |kind, text| {
            found.push(Violation::new(kind, step.now, Some(step.node), text));
        };
        for action in step.actions {
            let problem = match action {
                Action::Deliver(delivery) => self.delivery(step.node, world, delivery),
                Action::Send { connection, frame: Frame::Relayed { header, payload } } => {
                    if let (1, Some(stamp)) = (header.hops, Stamp::read(payload)) {
                        self.numbers.insert(header.id, stamp.number);
                    }
                    let peer = peer(world, step.node, *connection);
                    self.hop(step, world, header, peer)
                }
                Action::Notify(Notification::RelayFailed { to, sequence, .. }) => {
                    self.failure(step.node, world, *to, *sequence)
                }
                _ => None,
            };
            problem.into_iter().for_each(|(kind, text)| report(kind, text));
        }
        if let Some(text) = wrong_answer(step, world) {
            report(ViolationKind::FalseFailure, text);
        }
    }
}

type Problem = Option<(ViolationKind, String)>;

impl Relays {
    fn delivery(&mut self, node: usize, world: &World, delivery: &Delivery) -> Problem {
        let Some(stamp) = Stamp::read(&delivery.payload) else {
            let text = || format!("{:?} is not what was sent", delivery.payload);
            // Only applications send to names, and their messages may be as long as a stamp.
            let to_name = matches!(delivery.destination, Destination::Name(_));
            return (!to_name && Stamp::is_spoilt(&delivery.payload))
                .then(|| (ViolationKind::Misdelivered, text()));
        };
        let sender = world.hosts().get(stamp.from as usize).map(|host| host.name().id());
        let right = stamp.to as usize == node
            && sender == Some(delivery.from)
            && stamp.channel == delivery.channel
            && (stamp.relay || !delivery.relayed);
        if !right {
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
        let text = || format!("{stamp:?} arrived after its sender was told about a failure");
        self.failed.contains(&stamp.number).then(|| (ViolationKind::FalseFailure, text()))
    }

    fn hop(
        &mut self,
        step: &Step<'_>,
        world: &World,
        header: &RelayHeader,
        peer: Option<usize>,
    ) -> Problem {
        let node = step.node;
        let host = &world.hosts()[step.node];
        let life = (node, host.starts(), header.id);
        let passed = self.passed.entry(life).or_default();
        if peer.is_some_and(|peer| !passed.insert(peer)) {
            let text = format!("sends {:?} to {peer:?} twice", header.id);
            return Some((ViolationKind::Loop, text));
        }
        if let Some(peer) = peer {
            self.sources.entry((peer, header.id)).or_default().insert(node);
        }
        let sources = self.sources.get(&(node, header.id));
        let only = sources.filter(|sources| sources.len() == 1).and_then(OrderedSet::first);
        let origin = world.number(header.id.origin);
        if only.is_some() && only == peer.as_ref() || header.flooded && peer == origin {
            let text = format!("sends {:?} back to {peer:?}", header.id);
            return Some((ViolationKind::Loop, text));
        }
        let most = host.rest.config.relay.ttl;
        let handed_over = peer.is_some() && peer == world.number(header.target);
        let last = handed_over && header.ttl == 0 && header.hops == most + 1;
        if header.ttl + header.hops != most && !last {
            let text = format!("{header:?} does not add up to {most} hops");
            return Some((ViolationKind::Loop, text));
        }
        None
    }

    fn failure(&mut self, node: usize, world: &World, to: NodeId, sequence: u64) -> Problem {
        let instance = world.hosts()[node].node()?.instance();
        let origin = instance.node;
        let incarnation = instance.incarnation;
        let id = RelayId { origin, incarnation, sequence };
        let problem = |what: &str| {
            Some((ViolationKind::FalseFailure, format!("the failure of {id:?} to {to} {what}")))
        };
        // The message is from a test, not from the workload.
        let number = match self.numbers.get(&id) {
            Some(number) => *number,
            None if self.passed.keys().any(|(.., passed)| *passed == id) => return None,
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
/// successful one must have sent the message. Other commands are not checked, since they may
/// release waiting messages. For example, the end of an injected partition sends the reliable
/// messages that waited.
fn wrong_answer(step: &Step<'_>, world: &World) -> Option<String> {
    let Some(Event::Command { command: Command::Send(_), .. }) = step.told else {
        return None;
    };
    let Happened::Command(asked) = step.happened else {
        return None;
    };
    let own = world.hosts().get(step.node).and_then(NodeHost::node)?.instance().node;
    // Reliable messages are sent when they are due, independently of this command.
    let asked_for = |header: &RelayHeader| header.cargo == RelayedFrame::Message;
    let numbers = step.actions.iter().filter_map(|action| match action {
        Action::Send { frame: Frame::Relayed { header, .. }, .. }
            if header.id.origin == own && asked_for(header) =>
        {
            Some(header.id.sequence)
        }
        _ => None,
    });
    let sent: OrderedSet<u64> = numbers.collect();
    let said = step.actions.iter().find_map(|action| match action {
        Action::Reply { ticket, result } if *ticket == asked => Some(result),
        _ => None,
    });
    let expected = match said? {
        Ok(Answer::Relayed(number)) => OrderedSet::from_iter([*number]),
        _ => OrderedSet::new(),
    };
    (sent != expected).then(|| format!("replies {said:?} but has relayed {sent:?}"))
}
