//! Relayed messages: a message to a node that is not connected travels through other nodes of the
//! overlay (`forward_message` with `transitive`, and `relay_message`, in Partisan).
//!
//! If the target is not connected, or the lane that the message needs is not open, the node gives
//! the message to a neighbor. Each node on the path does the following:
//!
//! 1. If it is connected to the target, it hands the message over, even with a ttl of 0.
//! 2. Otherwise it asks the membership manager for the next hop
//!    ([`Manager::next_hop`](crate::Manager::next_hop)).
//! 3. Otherwise it uses the path on which the newest message of the target came. Since the numbers
//!    of messages never fall along such a path, it is no circle (as in DSDV, Perkins and Bhagwat 1994).
//! 4. Otherwise it sends copies to all neighbors except the one that the message came from. The
//!    target answers the first copy along the path of that copy, and the next message uses only
//!    this path. In a full mesh all nodes have a copy after one hop, so each passes it to three only.
//!
//! **New neighbors.** A node has a neighbor a moment before its lanes to it are open. The neighbor
//! gets its copy as soon as there is a lane, if that takes no longer than ten seconds. Up to 256
//! messages, of 1 MiB together, wait so.
//!
//! **Changed paths.** A known path may become wrong. If a message gets stuck on it, or a node on it
//! has to send copies, that node sends a notice back along the path, and the nodes that receive it
//! remove the path. So a wrong path costs the sender one message, and the next one is flooded.
//! Publications that were in flight to a relay when its session ended are flooded again.
//!
//! **Termination.** Each node handles a message once, identified by its origin, incarnation and
//! number. A message on a single path may come back because the path has changed meanwhile; then
//! the node passes it on once more. It never sends it to the same node twice. So a message stops,
//! and crosses each connection at most once in each direction. The ttl starts with
//! [`RelayConfig::ttl`](crate::config::RelayConfig::ttl) and decreases with each hop. A node that
//! receives a message with a ttl of 0 can only hand it to the target. If a copy on a longer path
//! arrives first, it may have fewer hops left than a later one.
//!
//! **Results.** The answer to the command reports errors that are known at once; after an error,
//! nothing was sent. If a message on a single path gets stuck, the origin gets one notice, which
//! may be lost ([`Notification::RelayFailed`]). After this notice, the message has not arrived and
//! will not. Copies end without a notice, because another copy may have arrived.
//!
//! Arrival is confirmed only for acknowledged messages. [`delivery`](crate::messaging::delivery)
//! numbers them, keeps them and retransmits them, and their acknowledgements are relayed back. If
//! such a message is too long for its target or for a node on a single path, it is not
//! retransmitted. Its origin is told instead ([`CommandError::RelayTooLarge`]). Each message is
//! delivered at most once in an incarnation of its target, as long as the target remembers the
//! origin ([`RelayConfig::max_known`](crate::config::RelayConfig::max_known)).
//!
//! **Order.** No order is guaranteed. Messages with the same key on the same path keep their order,
//! because the key selects one lane on each hop. But paths can change.
//!
//! **Channel.** Each hop uses the channel of the same name. From the first node without this
//! channel on, the message uses `default`.
//!
//! **Trust.** The target trusts the nodes on the path to name the right sender. They have
//! authenticated themselves as members, but the origin has not authenticated itself to the target
//! ([`Delivery::relayed`]).
//!
//! Unlike the original Partisan, this module drops duplicates, sends no copy back to the node that
//! it came from, looks for the target, and does not wait for a broadcast tree.

mod in_flight;
pub(crate) mod known;
#[cfg(test)]
mod tests;
mod waiting;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::mem;

use bytes::Bytes;

use crate::interface::declaration::is_publication;
use crate::interface::{Action, Change, Context, Delivery, Lane, Notification, Parcel, Transport};
use crate::types::{ChannelId, CommandError, Duration, Instance, Instant, NodeId};
use crate::wire::{
    ControlMessage, Frame, MAX_RELAY_TTL, RelayFailure, RelayHeader, RelayId, RelayMessage,
    RelayNotice, RelayedFrame, StableHasher,
};
use in_flight::InFlight;
use known::{Bounds, Known, Novelty};
use waiting::{Copies, Waiting};

/// To how many neighbors a node of a full mesh passes a copy.
const COPIES_IN_A_MESH: usize = 3;
/// For how many messages on single paths a node remembers the next hop.
const MAX_PASSED: usize = 1_024;

/// Counters of relayed messages since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct RelayCounters {
    /// Messages sent by this node.
    pub sent: u64,
    /// Transmissions of this node's messages and of others, each copy counted.
    pub transmitted: u64,
    /// Messages delivered here.
    pub delivered: u64,
    /// Messages that had arrived here before.
    pub duplicates: u64,
    /// Messages of an earlier incarnation of their origin, or too old to tell from duplicates.
    pub outdated: u64,
    /// Messages that got stuck here.
    pub ended: u64,
    /// Notices that were not sent, to limit the load on the membership channel.
    pub unsaid: u64,
}

/// The state of relaying in one node.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    /// The number of the last message that this node sent.
    sequence: u64,
    known: Known,
    waiting: Waiting,
    in_flight: InFlight,
    /// The newest messages that this node has passed along a single path, and who got them.
    passed: VecDeque<(RelayId, NodeId)>,
    /// The start of the present second for the limit of notices, and how many were sent in it.
    notices_sent: (Instant, u32),
    counters: RelayCounters,
}

/// A message on its way through this node.
#[derive(Clone, Debug)]
struct Passing {
    header: RelayHeader,
    channel: ChannelId,
    payload: Bytes,
    /// The neighbor that sent it; `None` for a message of this node.
    from: Option<NodeId>,
}

impl Passing {
    /// The frame for the next hop.
    fn frame(&self, flooded: bool) -> Frame {
        let header = RelayHeader {
            ttl: self.header.ttl.saturating_sub(1),
            hops: self.header.hops.saturating_add(1),
            flooded,
            ..self.header.clone()
        };
        Frame::Relayed { header: Box::new(header), payload: self.payload.clone() }
    }
}

impl Relay {
    /// Skips numbers that this incarnation may have used already, before it was restored from a
    /// snapshot.
    pub(crate) const fn skip(&mut self, count: u64) {
        self.sequence = self.sequence.saturating_add(count);
    }

    /// Sends a message of this node to a node that is not connected. Returns its number.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        parcel: Parcel,
    ) -> Result<u64, CommandError> {
        let Parcel { to: target, channel, key, cargo, destination, payload } = parcel;
        let Instance { node: origin, incarnation } = cx.me.instance;
        self.sequence += 1;
        let id = RelayId { origin, incarnation, sequence: self.sequence };
        let ttl = cx.config.relay.ttl;
        let hops = 0;
        let flooded = false;
        let header = RelayHeader { id, target, ttl, hops, flooded, key, cargo, destination };
        let passing = Passing { header, channel, payload, from: None };
        self.pass_on(cx, transport, &passing)?;
        self.counters.sent += 1;
        Ok(self.sequence)
    }

    /// Handles a relayed message from a peer, which came on a lane of this channel.
    pub(crate) fn arrived(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        (from, channel): (NodeId, ChannelId),
        header: RelayHeader,
        payload: Bytes,
    ) {
        if header.id.origin == cx.me.instance.node {
            // The message has returned to its origin.
            self.counters.duplicates += 1;
            return;
        }
        let novelty = self.known.meet(cx.now, header.id, from, bounds(cx));
        let passing = Passing { header, channel, payload, from: Some(from) };
        match novelty {
            Novelty::New => {}
            Novelty::TooOld => {
                self.counters.outdated += 1;
                return;
            }
            Novelty::Seen => return self.came_back(cx, transport, &passing),
        }
        if passing.header.target == cx.me.instance.node {
            return self.deliver(cx, passing);
        }
        if passing.header.ttl + passing.header.hops > MAX_RELAY_TTL {
            // With so many hops, the message can only go to the target itself. One hop more would
            // exceed the limit that nodes accept.
            self.counters.ended += 1;
            return;
        }
        if let Err(error) = self.pass_on(cx, transport, &passing) {
            self.counters.ended += 1;
            let reason = failure(&error, &passing);
            // If the target does not accept its length, no other copy can arrive either.
            let of_target = reason == RelayFailure::TooLarge
                && cx.routes.peer(passing.header.target).is_some()
                && passing.header.cargo.must_arrive();
            if !passing.header.flooded || of_target {
                self.send_failure(cx, &passing.header, reason);
            }
        }
    }

    /// Handles a message that has been here before.
    fn came_back(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        passing: &Passing,
    ) {
        self.counters.duplicates += 1;
        let header = &passing.header;
        if header.flooded || header.target == cx.me.instance.node {
            return;
        }
        let place = self.passed.iter().rposition(|(id, _)| *id == header.id);
        let before = place.and_then(|place| self.passed.remove(place));
        let has_hops = header.ttl > 0 && header.ttl + header.hops <= MAX_RELAY_TTL;
        let has_changed = |hop: &NodeId| before.is_some_and(|(_, before)| before != *hop);
        let hop = self.hop(cx, transport, passing).filter(|hop| has_hops && has_changed(hop));
        if hop.is_none_or(|hop| self.transmit(cx, transport, passing, hop, false).is_err()) {
            self.known.forget_way(header.target);
            self.send_failure(cx, header, RelayFailure::Circle);
        }
    }

    fn deliver(&mut self, cx: &mut Context<'_>, passing: Passing) {
        let Passing { header, channel, payload, .. } = passing;
        self.counters.delivered += 1;
        if header.flooded {
            let notice = notice(&header);
            self.send_notice(cx, header.id.origin, RelayMessage::Found(Box::new(notice)));
        }
        let RelayHeader { id, target: to, key, cargo, destination, .. } = header;
        if cargo == RelayedFrame::Message {
            let from = id.origin;
            let relayed = true;
            return cx.act(Action::Deliver(Delivery {
                from,
                channel,
                relayed,
                destination,
                payload,
            }));
        }
        let from = Instance { node: id.origin, incarnation: id.incarnation };
        let parcel = Box::new(Parcel { to, channel, key, cargo, destination, payload });
        cx.change(Change::Relayed { from, parcel });
    }

    /// Sends a message one hop further, or copies of it to several neighbors.
    fn pass_on(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        passing: &Passing,
    ) -> Result<(), CommandError> {
        let RelayHeader { id, target, ttl, flooded, .. } = passing.header;
        if flooded {
            self.known.seek(target, id);
        }
        if cx.routes.peer(target).is_some() {
            match self.transmit(cx, transport, passing, target, flooded) {
                // Other nodes may have an open lane to the target.
                Err(CommandError::LaneDown(_)) if ttl > 0 => {}
                Err(CommandError::LaneDown(_)) if passing.from.is_some() => {
                    return self.wait(cx, Copies::new(cx.now, passing, flooded, vec![target]));
                }
                handed_over => return handed_over,
            }
        }
        if ttl == 0 {
            return Err(CommandError::UnknownNode(target));
        }
        if let Some(hop) = self.hop(cx, transport, passing) {
            match self.transmit(cx, transport, passing, hop, flooded) {
                Ok(()) => {
                    if is_publication(&passing.payload) {
                        self.in_flight.keep(cx.now, transport.rtt(), hop, passing);
                    }
                    if !flooded && passing.from.is_some() {
                        self.passed.drain(..self.passed.len().saturating_sub(MAX_PASSED - 1));
                        self.passed.push_back((id, hop));
                    }
                    return Ok(());
                }
                // The path is right, and the congestion will end.
                Err(error @ CommandError::QueueFull(_)) => return Err(error),
                Err(_) => self.known.unlearn(target, hop),
            }
        }
        self.known.seek(target, id);
        self.flood(cx, transport, passing)?;
        if !flooded && passing.from.is_some() {
            let notice = Box::new(notice(&passing.header));
            self.send_notice(cx, passing.header.id.origin, RelayMessage::Astray(notice));
        }
        Ok(())
    }

    /// The single neighbor to which a message should go, if one is known.
    fn hop(
        &self,
        cx: &Context<'_>,
        transport: &impl Transport,
        passing: &Passing,
    ) -> Option<NodeId> {
        let RelayHeader { target, flooded, .. } = passing.header;
        // These nodes have already handled the message and would drop it.
        let behind = [passing.from, Some(passing.header.id.origin), Some(cx.me.instance.node)];
        let other = |hop: &NodeId| !behind.contains(&Some(*hop));
        let told = transport.next_hop(target).filter(other);
        // A learned path may be wrong. Copies replace such a path, so they do not follow it.
        let learned = [self.known.way(target), self.known.way_of_broadcasts(target)];
        let mut learned = learned.into_iter().flatten().filter(|_| !flooded);
        told.or_else(|| learned.find(|hop| cx.neighbors.contains(*hop)).filter(other))
    }

    fn flood(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        passing: &Passing,
    ) -> Result<(), CommandError> {
        let behind = [passing.from, Some(passing.header.id.origin)];
        let all = cx.neighbors.iter().map(|neighbor| neighbor.node);
        let mut ahead: Vec<NodeId> = all.filter(|node| !behind.contains(&Some(*node))).collect();
        if passing.header.flooded && cx.config.manager.is_full_mesh() {
            // The next ones in the ring of identifiers, so that the copies can reach every node.
            let after_me = ahead.partition_point(|node| *node < cx.me.instance.node);
            ahead.rotate_left(after_me);
            ahead.truncate(COPIES_IN_A_MESH);
        }
        let mut outcome = Err(CommandError::NoRelay(passing.header.target));
        let mut failed = None;
        let mut closed = Vec::new();
        for node in ahead {
            let sent = self.transmit(cx, transport, passing, node, true);
            if let Err(CommandError::LaneDown(_)) = sent {
                closed.push(node);
            }
            match sent {
                Ok(()) => outcome = Ok(()),
                // Reports a temporary error if there is one. The message is too long only if it is
                // too long for all neighbors.
                Err(error) => match failed {
                    None | Some(CommandError::PayloadTooLarge { .. }) => failed = Some(error),
                    Some(_) => {}
                },
            }
        }
        // After an error, the sender of a message tries again itself.
        if !closed.is_empty() && (outcome.is_ok() || passing.from.is_some()) {
            let unsent = outcome.is_err();
            let copies = Copies { unsent, ..Copies::new(cx.now, passing, true, closed) };
            let kept = self.wait(cx, copies);
            outcome = outcome.or(kept);
        }
        match (outcome, failed) {
            (Err(_), Some(error)) => Err(error),
            (outcome, _) => outcome,
        }
    }

    /// Floods a publication whose next hop is gone, and tells the earlier hops to drop their path. A
    /// notice of failure could be false, because the first copy may have arrived.
    fn resend(&mut self, cx: &mut Context<'_>, transport: &mut impl Transport, passing: &Passing) {
        self.counters.ended += u64::from(self.flood(cx, transport, passing).is_err());
        if passing.from.is_some() {
            let notice = Box::new(notice(&passing.header));
            self.send_notice(cx, passing.header.id.origin, RelayMessage::Astray(notice));
        }
    }

    /// Keeps copies for connected nodes whose lanes are being dialed.
    fn wait(&mut self, cx: &mut Context<'_>, copies: Copies) -> Result<(), CommandError> {
        self.end_late(cx);
        let closed = CommandError::LaneDown(copies.passing.header.target);
        if self.waiting.keep(copies) { Ok(()) } else { Err(closed) }
    }

    /// A lane to a node is open: sends what has waited for it.
    fn lane_opened(&mut self, cx: &mut Context<'_>, transport: &mut impl Transport, node: NodeId) {
        self.end_late(cx);
        let mut waiting = mem::take(&mut self.waiting);
        let stuck = waiting.review(node, |Copies { passing, flooded, unsent, .. }| {
            let sent = self.transmit(cx, transport, passing, node, *flooded);
            *unsent &= sent.is_err();
            !matches!(sent, Err(CommandError::LaneDown(_)))
        });
        self.waiting = waiting;
        self.give_up(cx, stuck);
    }

    fn end_late(&mut self, cx: &mut Context<'_>) {
        let late = self.waiting.expire(cx.now);
        self.give_up(cx, late);
    }

    /// Messages that waited in vain have got stuck here.
    fn give_up(&mut self, cx: &mut Context<'_>, stuck: Vec<Copies>) {
        for Copies { passing, .. } in stuck {
            self.counters.ended += 1;
            if !passing.header.flooded {
                self.send_failure(cx, &passing.header, RelayFailure::NoWay);
            }
        }
    }

    fn transmit(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        passing: &Passing,
        to: NodeId,
        flooded: bool,
    ) -> Result<(), CommandError> {
        let lane = Lane { channel: passing.channel, key: passing.header.key };
        transport.transmit(cx, to, lane, passing.frame(flooded))?;
        self.counters.transmitted += 1;
        Ok(())
    }

    /// Handles a notice about a message.
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>, from: Instance, message: RelayMessage) {
        let notice = *message.notice();
        match &message {
            RelayMessage::Failed { .. }
            | RelayMessage::Astray(_)
            | RelayMessage::TooLarge { .. } => {
                self.known.unlearn(notice.target, from.node);
            }
            RelayMessage::Found(_) if notice.target != cx.me.instance.node => {
                self.known.found(notice.target, notice.id, from.node, bounds(cx));
            }
            RelayMessage::Found(_) => {}
        }
        let RelayNotice { id, target, hops } = notice;
        if id.origin == cx.me.instance.node {
            let mine = id.incarnation == cx.me.instance.incarnation;
            let to = target;
            let number = id.sequence;
            match message {
                RelayMessage::Failed { reason, .. } if mine => {
                    cx.notify(Notification::RelayFailed { to, sequence: number, reason });
                }
                RelayMessage::TooLarge { sequence, .. } if mine => {
                    cx.change(Change::RelayTooLarge { to, sequence });
                }
                _ => {}
            }
            return;
        }
        let Some(hops) = hops.checked_sub(1).filter(|left| *left > 0) else {
            return;
        };
        let notice = Box::new(RelayNotice { hops, ..notice });
        let message = match message {
            RelayMessage::Failed { reason, .. } => RelayMessage::Failed { notice, reason },
            RelayMessage::Found(_) => RelayMessage::Found(notice),
            RelayMessage::Astray(_) => RelayMessage::Astray(notice),
            RelayMessage::TooLarge { sequence, .. } => RelayMessage::TooLarge { notice, sequence },
        };
        // The path to the origin has changed and leads back to the node that the notice came from.
        if self.known.way(id.origin) != Some(from.node) {
            self.send_notice(cx, id.origin, message);
        }
    }

    fn send_failure(&mut self, cx: &mut Context<'_>, header: &RelayHeader, reason: RelayFailure) {
        let notice = Box::new(notice(header));
        let message = match header.cargo {
            RelayedFrame::Message => RelayMessage::Failed { notice, reason },
            RelayedFrame::Reliable { sequence, .. } if reason == RelayFailure::TooLarge => {
                RelayMessage::TooLarge { notice, sequence }
            }
            // The message will be retransmitted, so the nodes only need to remove the path.
            RelayedFrame::Reliable { .. } | RelayedFrame::Acknowledgement { .. } => {
                RelayMessage::Astray(notice)
            }
        };
        self.send_notice(cx, header.id.origin, message);
    }

    /// Sends a notice towards the origin of a message, up to `notices_per_second`.
    fn send_notice(&mut self, cx: &mut Context<'_>, origin: NodeId, message: RelayMessage) {
        if cx.now.since(self.notices_sent.0) >= Duration::from_secs(1) {
            self.notices_sent = (cx.now, 0);
        }
        let Some(via) = self.known.way(origin) else {
            return;
        };
        if self.notices_sent.1 >= cx.config.relay.notices_per_second {
            self.counters.unsaid += 1;
        } else if cx.send(via, ControlMessage::Relay(message)) {
            self.notices_sent.1 += 1;
        }
    }

    /// Handles a change in another part of the node.
    pub(crate) fn change(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        change: &Change,
    ) {
        match change {
            // Delivered messages stay known after this node leaves its cluster.
            Change::Reborn { .. } => self.known.forget_ways(),
            Change::HeardOf { id, via } => self.known.hear(*id, *via, bounds(cx)),
            Change::LaneOpened { node } if !self.waiting.is_empty() => {
                self.lane_opened(cx, transport, *node);
            }
            Change::PeerDown { instance, .. } => {
                let stuck = self.waiting.review(instance.node, |_| true);
                self.give_up(cx, stuck);
                // A session that has only left the overlay loses nothing.
                if cx.routes.session(instance.node).is_none() {
                    for passing in self.in_flight.take(cx.now, instance.node) {
                        self.resend(cx, transport, &passing);
                    }
                }
            }
            Change::Relay(parcel) => {
                let to = parcel.to;
                let cargo = parcel.cargo;
                // After any other error, the part that left the message here tries again.
                if let Err(CommandError::PayloadTooLarge { .. }) =
                    self.send(cx, transport, (**parcel).clone())
                    && let RelayedFrame::Reliable { sequence, .. } = cargo
                {
                    cx.change(Change::RelayTooLarge { to, sequence });
                }
            }
            _ => {}
        }
    }

    pub(crate) const fn counters(&self) -> RelayCounters {
        self.counters
    }

    pub(crate) fn fingerprint(&self, hasher: &mut StableHasher) {
        hasher.write_u64(self.sequence);
        self.known.hash(hasher);
        self.waiting.hash(hasher);
        self.passed.hash(hasher);
        self.notices_sent.hash(hasher);
    }
}

/// A notice about a message. It travels back as many hops as the message has come.
fn notice(header: &RelayHeader) -> RelayNotice {
    RelayNotice { id: header.id, target: header.target, hops: header.hops }
}

fn bounds(cx: &Context<'_>) -> Bounds {
    let config = &cx.config.relay;
    Bounds { nodes: config.max_known, window: config.window }
}

fn failure(error: &CommandError, passing: &Passing) -> RelayFailure {
    match error {
        CommandError::QueueFull(_) => RelayFailure::Congested,
        CommandError::PayloadTooLarge { .. } => RelayFailure::TooLarge,
        CommandError::Partitioned(_) => RelayFailure::Partitioned,
        // Other errors at the last hop come from handing the message over.
        CommandError::UnknownNode(node) if *node == passing.header.target => RelayFailure::Expired,
        _ => RelayFailure::NoWay,
    }
}
