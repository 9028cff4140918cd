//! Multi-hop routing: a message for a node that is not directly connected is relayed along the
//! overlay (`forward_message` with `transitive`, and `relay_message`, in Erlang's Partisan).
//!
//! If the target is not connected, or the required lane is closed, the sender forwards the message
//! to a neighbor. Each node on the path uses the first rule that applies:
//!
//! 1. If it is connected to the target, it sends the message there, even with a TTL of 0.
//! 2. It uses the next hop that the membership manager provides
//!    ([`Manager::next_hop`](crate::membership::Manager::next_hop)).
//! 3. It uses the reverse path of the target's newest message. Sequence numbers never decrease
//!    along such a path, so it is loop-free (as in DSDV, Perkins and Bhagwat 1994). The fallback is
//!    the reverse path of the newest broadcast of the target's services. An answer to a topic
//!    server's first round prefers that path, because the other may be old and lead through a node that hangs.
//!    An answer to any round prefers it to the manager's hop, which stays the same while it hangs.
//!    A mix of these paths can loop, and is then invalidated.
//! 4. It floods the message to all neighbors except the previous hop. The target sends a `Found`
//!    notice back along the path of the first copy, and later messages use only that path. In a
//!    full mesh all nodes have a copy after one hop, so each forwards it to only three.
//!
//! **New neighbors.** A node becomes a neighbor shortly before its lanes open. Messages for it are
//! queued for up to ten seconds. The queue holds at most 256 messages and 1 MiB.
//!
//! **Stale paths.** If a node on a learned path cannot forward a message, or has to flood it, it
//! sends a notice back along the path, and each node that receives the notice invalidates the path.
//! So a stale path costs the sender one message, and the next one is flooded. Publications that
//! were in flight to a relay when its session closed are flooded again.
//!
//! **Termination.** Each node handles a message once, identified by its origin, incarnation and
//! sequence number. A unicast (not flooded) message may return to a node because the path has
//! changed. The node then forwards it once more, but never to the same neighbor. So a message
//! crosses each connection at most once in each direction. The TTL starts at
//! [`RelayConfig::ttl`](crate::config::RelayConfig::ttl) and decreases with each hop. At 0, the
//! message can only be sent directly to the target. If a copy on a longer path arrives first, it
//! may have fewer hops left than a later one. If a unicast message is too old to be recorded, only
//! its TTL ends a loop.
//!
//! **Errors.** The reply to the command reports errors that are known immediately, in which case
//! nothing was sent. If a unicast message cannot be forwarded, its origin gets one best-effort
//! notice ([`Notification::RelayFailed`]), which means that the message will never arrive. Flooded
//! copies are dropped without a notice, because another copy may have arrived.
//!
//! Only acknowledged messages are confirmed: [`delivery`](crate::messaging::delivery) retransmits
//! them until an acknowledgement is relayed back. If such a message is too large for its target or
//! for a node on a unicast path, it fails instead ([`CommandError::RelayTooLarge`]). Each message
//! is delivered at most once per incarnation of its target, as long as the target has not evicted
//! the origin ([`RelayConfig::max_known`](crate::config::RelayConfig::max_known)). A topic
//! publication that was flooded again may arrive twice, and the topic drops the duplicate.
//!
//! **Order.** No order is guaranteed, because paths can change. On a stable path, messages with the
//! same ordering key are FIFO, because the key selects one lane on each hop. Any number of messages
//! may overtake a unicast one. A flooded message may be dropped if many later floods overtake it
//! ([`RelayConfig::window`](crate::config::RelayConfig::window)).
//!
//! **Channel.** Each hop uses the channel of the same name. Once a node lacks that channel, the
//! message uses `default` for the rest of its path.
//!
//! **Trust.** The target trusts the relays to report the true sender. They have authenticated as
//! members, but there is no end-to-end authentication ([`Delivery::relayed`]).
//!
//! Unlike Erlang's Partisan, this module drops duplicates, never sends a copy back to the previous
//! hop, discovers a path to the target, and does not wait for a broadcast tree.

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

use crate::interface::declaration::{is_broadcast_answer, is_flood_answer, is_publication};
use crate::interface::{Action, Change, Context, Delivery, Lane, Notification, Parcel, Transport};
use crate::types::{ChannelId, CommandError, Duration, Instance, Instant, LossCause, NodeId};
use crate::wire::{
    ControlMessage, Frame, MAX_RELAY_TTL, RelayFailure, RelayHeader, RelayId, RelayMessage,
    RelayNotice, RelayedFrame, StableHasher,
};
use in_flight::InFlight;
use known::{Bounds, Class, Known, Novelty};
use waiting::{Queued, Waiting};

/// The number of neighbors to which a node in a full mesh forwards a flooded message.
const FULL_MESH_FANOUT: usize = 3;
/// The maximum number of unicast messages whose next hop a node remembers.
const MAX_FORWARDED: usize = 1_024;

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
    /// Messages that this node dropped because it could not forward them.
    #[doc(alias = "dropped")]
    pub ended: u64,
    /// Notices that the rate limit suppressed, to protect the membership channel.
    #[doc(alias = "suppressed")]
    pub unsaid: u64,
}

/// The state of relaying in one node.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    /// The sequence number of the last message that this node originated.
    sequence: u64,
    known: Known,
    waiting: Waiting,
    in_flight: InFlight,
    /// The most recently forwarded unicast messages, each with its next hop.
    forwarded: VecDeque<(RelayId, NodeId)>,
    /// The start of the current one-second window of the rate limit on notices.
    notice_window_start: Instant,
    /// How many notices were sent in that window.
    notices_sent: u32,
    counters: RelayCounters,
}

/// A message that this node is relaying.
#[derive(Clone, Debug)]
struct InTransit {
    header: RelayHeader,
    channel: ChannelId,
    payload: Bytes,
    /// The previous hop, or `None` if this node is the origin.
    from: Option<NodeId>,
}

impl InTransit {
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
    /// Skips sequence numbers that this incarnation may have used before it was restored from a VM
    /// snapshot.
    pub(crate) const fn skip(&mut self, count: u64) {
        self.sequence = self.sequence.saturating_add(count);
    }

    /// Originates a message to a node that is not connected, and returns its sequence number.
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
        let transit = InTransit { header, channel, payload, from: None };

        self.forward(cx, transport, &transit)?;
        self.counters.sent += 1;
        Ok(self.sequence)
    }

    /// Handles a relayed message from a peer, which came on a lane of this channel.
    pub(crate) fn on_frame(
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

        let is_for_me = header.target == cx.me.instance.node;
        let class = match header.flooded {
            true if is_for_me => Class::FloodForMe,
            true => Class::Flood,
            false => Class::Unicast,
        };
        let novelty = self.known.record(cx.now, header.id, class, from, bounds(cx));
        let transit = InTransit { header, channel, payload, from: Some(from) };
        match novelty {
            Novelty::New => {}
            Novelty::TooOld => {
                self.counters.outdated += 1;
                return;
            }
            Novelty::Seen => return self.on_duplicate(cx, transport, &transit),
        }

        if is_for_me {
            return self.deliver(cx, transit);
        }
        if transit.header.ttl + transit.header.hops > MAX_RELAY_TTL {
            // Only the target may receive a message with this many hops. Forwarding it would exceed
            // the hop limit that peers accept.
            cx.losses.record(LossCause::NotRelayed, 1);
            return;
        }

        if let Err(error) = self.forward(cx, transport, &transit) {
            cx.losses.record(LossCause::NotRelayed, 1);
            let reason = failure(&error, &transit);
            // Report even a flooded message if it is too large for the target, because then no
            // other copy can arrive either.
            let is_too_large_for_target = reason == RelayFailure::TooLarge
                && cx.routes.peer(transit.header.target).is_some()
                && transit.header.cargo.must_arrive();
            if !transit.header.flooded || is_too_large_for_target {
                self.send_failure(cx, &transit.header, reason);
            }
        }
    }

    /// Handles a duplicate. A unicast message that has looped back is forwarded once more if the
    /// next hop has changed in the meantime, and fails otherwise.
    fn on_duplicate(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        transit: &InTransit,
    ) {
        self.counters.duplicates += 1;
        let header = &transit.header;
        if header.flooded || header.target == cx.me.instance.node {
            return;
        }

        let index = self.forwarded.iter().rposition(|(id, _)| *id == header.id);
        let previous = index.and_then(|index| self.forwarded.remove(index));
        let has_hops = header.ttl > 0 && header.ttl + header.hops <= MAX_RELAY_TTL;
        let has_changed = |hop: &NodeId| previous.is_some_and(|(_, old_hop)| old_hop != *hop);
        let hop = self.hop(cx, transport, transit).filter(|hop| has_hops && has_changed(hop));

        let flooded = false;
        if hop.is_none_or(|hop| self.transmit(cx, transport, transit, hop, flooded).is_err()) {
            self.known.clear_next_hop(header.target);
            self.send_failure(cx, header, RelayFailure::Circle);
        }
    }

    /// Handles a message that has reached its target, this node. After a flood, the origin gets a
    /// notice, from which it learns the path.
    fn deliver(&mut self, cx: &mut Context<'_>, transit: InTransit) {
        let InTransit { header, channel, payload, .. } = transit;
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

    /// Forwards a message to its next hop, or floods it if none is known.
    fn forward(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        transit: &InTransit,
    ) -> Result<(), CommandError> {
        let RelayHeader { id, target, ttl, flooded, .. } = transit.header;
        if flooded {
            self.known.record_flood(target, id);
        }

        // Try the target itself, then a known next hop, and flood only as a last resort.
        if cx.routes.peer(target).is_some() {
            match self.transmit(cx, transport, transit, target, flooded) {
                // Other nodes may have an open lane to the target.
                Err(CommandError::LaneDown(_)) if ttl > 0 => {}
                // No hops are left and the message is another node's, so wait for the lane.
                Err(CommandError::LaneDown(_)) if transit.from.is_some() => {
                    return self.wait(cx, Queued::new(cx.now, transit, flooded, vec![target]));
                }
                result => return result,
            }
        }

        if ttl == 0 {
            return Err(CommandError::UnknownNode(target));
        }
        if let Some(hop) = self.hop(cx, transport, transit) {
            match self.transmit(cx, transport, transit, hop, flooded) {
                Ok(()) => {
                    // Keep a copy of a publication, to resend it if this hop disconnects.
                    if is_publication(&transit.payload) {
                        self.in_flight.keep(cx.now, transport.rtt(), hop, transit);
                    }
                    // Record the hop, so that `on_duplicate` can tell whether the path has changed.
                    if !flooded && transit.from.is_some() {
                        let excess = self.forwarded.len().saturating_sub(MAX_FORWARDED - 1);
                        self.forwarded.drain(..excess);
                        self.forwarded.push_back((id, hop));
                    }
                    return Ok(());
                }
                // Keep the path, because congestion is temporary.
                Err(error @ CommandError::QueueFull(_)) => return Err(error),
                Err(_) => self.known.invalidate(target, hop),
            }
        }

        self.known.record_flood(target, id);
        self.flood(cx, transport, transit)?;
        // A unicast message had to be flooded, so the earlier hops must drop their path.
        if !flooded && transit.from.is_some() {
            let notice = Box::new(notice(&transit.header));
            self.send_notice(cx, transit.header.id.origin, RelayMessage::Astray(notice));
        }
        Ok(())
    }

    /// The next hop for a message, if one is known.
    fn hop(
        &self,
        cx: &Context<'_>,
        transport: &impl Transport,
        transit: &InTransit,
    ) -> Option<NodeId> {
        let RelayHeader { target, flooded, .. } = transit.header;
        // These nodes have already handled the message and would drop it.
        let visited = [transit.from, Some(transit.header.id.origin), Some(cx.me.instance.node)];
        let is_unvisited = |hop: &NodeId| !visited.contains(&Some(*hop));
        let from_manager = transport.next_hop(target).filter(is_unvisited);

        // The manager's hop may hang, and the broadcast may have been flooded around it.
        if from_manager.is_some() && !flooded && is_broadcast_answer(&transit.payload) {
            let from_broadcast = self.known.broadcast_next_hop(target).filter(is_unvisited);
            return from_broadcast.filter(|hop| cx.neighbors.contains(*hop)).or(from_manager);
        }

        let mut learned = [self.known.next_hop(target), self.known.broadcast_next_hop(target)];
        if is_flood_answer(&transit.payload) {
            learned.reverse();
        }
        // Flooded messages ignore learned paths, because a flood must replace a path that is stale.
        let mut learned = learned.into_iter().flatten().filter(|_| !flooded);
        from_manager
            .or_else(|| learned.find(|hop| cx.neighbors.contains(*hop)).filter(is_unvisited))
    }

    fn flood(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        transit: &InTransit,
    ) -> Result<(), CommandError> {
        let visited = [transit.from, Some(transit.header.id.origin)];
        let neighbors = cx.neighbors.iter().map(|neighbor| neighbor.node);
        let mut candidates: Vec<NodeId> =
            neighbors.filter(|node| !visited.contains(&Some(*node))).collect();
        if transit.header.flooded && cx.config.manager.is_full_mesh() {
            // Choose this node's successors on the ring of identifiers, so the flood reaches all
            // nodes.
            let after_me = candidates.partition_point(|node| *node < cx.me.instance.node);
            candidates.rotate_left(after_me);
            candidates.truncate(FULL_MESH_FANOUT);
        }

        let mut outcome = Err(CommandError::NoRelay(transit.header.target));
        let mut send_error = None;
        let mut with_closed_lane = Vec::new();
        for node in candidates {
            let flooded = true;
            let sent = self.transmit(cx, transport, transit, node, flooded);
            if let Err(CommandError::LaneDown(_)) = sent {
                with_closed_lane.push(node);
            }
            match sent {
                Ok(()) => outcome = Ok(()),
                // Prefer an error after which the sender waits and retries. The message is too large
                // only if it is too large for all neighbors.
                Err(error) => match (&send_error, &error) {
                    (Some(CommandError::QueueFull(_) | CommandError::LaneDown(_)), _) => {}
                    (None | Some(CommandError::PayloadTooLarge { .. }), _)
                    | (_, CommandError::QueueFull(_) | CommandError::LaneDown(_)) => {
                        send_error = Some(error);
                    }
                    (Some(_), _) => {}
                },
            }
        }

        // Queue copies for closed lanes, unless this node is the origin and sent none. In that case
        // the caller gets the error and retries.
        if !with_closed_lane.is_empty() && (outcome.is_ok() || transit.from.is_some()) {
            let unsent = outcome.is_err();
            let flooded = true;
            let queued =
                Queued { unsent, ..Queued::new(cx.now, transit, flooded, with_closed_lane) };
            let queue_outcome = self.wait(cx, queued);
            outcome = outcome.or(queue_outcome);
        }

        match (outcome, send_error) {
            (Err(_), Some(error)) => Err(error),
            (outcome, _) => outcome,
        }
    }

    /// Floods a publication whose next hop has disconnected, and makes the earlier hops invalidate
    /// their path. It reports no failure, because the first copy may have arrived.
    fn resend(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        transit: &InTransit,
    ) {
        if self.flood(cx, transport, transit).is_err() {
            cx.losses.record(LossCause::NotRelayed, 1);
        }
        if transit.from.is_some() {
            let notice = Box::new(notice(&transit.header));
            self.send_notice(cx, transit.header.id.origin, RelayMessage::Astray(notice));
        }
    }

    /// Queues a message for connected nodes whose lanes are still being dialed.
    fn wait(&mut self, cx: &mut Context<'_>, queued: Queued) -> Result<(), CommandError> {
        self.expire_waiting(cx);
        let closed = CommandError::LaneDown(queued.transit.header.target);
        if self.waiting.keep(queued) { Ok(()) } else { Err(closed) }
    }

    /// Sends the messages that were queued for `node`, now that a lane to it is open.
    fn on_lane_opened(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        node: NodeId,
    ) {
        self.expire_waiting(cx);
        let mut waiting = mem::take(&mut self.waiting);
        let never_sent = waiting.review(node, |Queued { transit, flooded, unsent, .. }| {
            let sent = self.transmit(cx, transport, transit, node, *flooded);
            *unsent &= sent.is_err();
            // Keep waiting only if the message's own lane is still closed.
            !matches!(sent, Err(CommandError::LaneDown(_)))
        });
        self.waiting = waiting;
        self.drop_unsent(cx, never_sent);
    }

    fn expire_waiting(&mut self, cx: &mut Context<'_>) {
        let late = self.waiting.expire(cx.now);
        self.drop_unsent(cx, late);
    }

    /// Drops queued messages that could not be sent, and reports the unicast ones as failed.
    fn drop_unsent(&mut self, cx: &mut Context<'_>, stuck: Vec<Queued>) {
        for Queued { transit, .. } in stuck {
            cx.losses.record(LossCause::NotRelayed, 1);
            if !transit.header.flooded {
                self.send_failure(cx, &transit.header, RelayFailure::NoWay);
            }
        }
    }

    fn transmit(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        transit: &InTransit,
        to: NodeId,
        flooded: bool,
    ) -> Result<(), CommandError> {
        let lane = Lane { channel: transit.channel, key: transit.header.key };
        transport.transmit(cx, to, lane, transit.frame(flooded))?;
        self.counters.transmitted += 1;
        Ok(())
    }

    /// Handles a notice about a message.
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>, from: Instance, message: RelayMessage) {
        let notice = *message.notice();
        // Every node that the notice passes updates its path to the target.
        match &message {
            RelayMessage::Failed { .. }
            | RelayMessage::Astray(_)
            | RelayMessage::TooLarge { .. } => {
                self.known.invalidate(notice.target, from.node);
            }
            RelayMessage::Found(_) if notice.target != cx.me.instance.node => {
                self.known.record_found(notice.target, notice.id, from.node, bounds(cx));
            }
            RelayMessage::Found(_) => {}
        }

        let RelayNotice { id, target, hops } = notice;
        if id.origin == cx.me.instance.node {
            let is_current_incarnation = id.incarnation == cx.me.instance.incarnation;
            match message {
                RelayMessage::Failed { reason, .. } if is_current_incarnation => {
                    cx.notify(Notification::RelayFailed {
                        to: target,
                        sequence: id.sequence,
                        reason,
                    });
                }
                RelayMessage::TooLarge { sequence, .. } if is_current_incarnation => {
                    cx.change(Change::RelayTooLarge { to: target, sequence });
                }
                RelayMessage::Astray(_) if is_current_incarnation => {
                    cx.change(Change::RelayAstray { to: target });
                }
                _ => {}
            }
            return;
        }

        // Forward the notice toward the origin while it has hops left.
        if hops <= 1 {
            return;
        }
        let notice = Box::new(RelayNotice { hops: hops - 1, ..notice });
        let message = match message {
            RelayMessage::Failed { reason, .. } => RelayMessage::Failed { notice, reason },
            RelayMessage::Found(_) => RelayMessage::Found(notice),
            RelayMessage::Astray(_) => RelayMessage::Astray(notice),
            RelayMessage::TooLarge { sequence, .. } => RelayMessage::TooLarge { notice, sequence },
        };

        // Drop the notice if the path to the origin has changed and now leads back to its sender.
        if self.known.next_hop(id.origin) != Some(from.node) {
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
            // The message will be retransmitted, so the nodes only need to remove the path, and its
            // origin to slow down.
            RelayedFrame::Reliable { .. } | RelayedFrame::Acknowledgement { .. } => {
                RelayMessage::Astray(notice)
            }
        };
        self.send_notice(cx, header.id.origin, message);
    }

    /// Sends a notice towards the origin of a message, up to `notices_per_second`.
    fn send_notice(&mut self, cx: &mut Context<'_>, origin: NodeId, message: RelayMessage) {
        if cx.now.since(self.notice_window_start) >= Duration::from_secs(1) {
            self.notice_window_start = cx.now;
            self.notices_sent = 0;
        }

        let Some(via) = self.known.next_hop(origin) else {
            return;
        };
        if self.notices_sent >= cx.config.relay.notices_per_second {
            self.counters.unsaid += 1;
        } else if cx.send(via, ControlMessage::Relay(message)) {
            self.notices_sent += 1;
        }
    }

    /// Handles a change from another component.
    pub(crate) fn on_change(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        change: &Change,
    ) {
        match change {
            // Keep the duplicate filters when this node leaves its cluster.
            Change::Reborn { .. } => self.known.clear_next_hops(),
            Change::HeardOf { id, via } => self.known.record_broadcast(*id, *via, bounds(cx)),
            Change::LaneOpened { node } if !self.waiting.is_empty() => {
                self.on_lane_opened(cx, transport, *node);
            }
            Change::PeerDown { instance, .. } => {
                let never_sent = self.waiting.review(instance.node, |_| true);
                self.drop_unsent(cx, never_sent);
                // A session that left the overlay but is still open has lost no messages.
                if cx.routes.session(instance.node).is_none() {
                    for transit in self.in_flight.take(cx.now, instance.node) {
                        self.resend(cx, transport, &transit);
                    }
                }
            }
            // This is an acknowledgement or a probe. The next probe makes up for its loss.
            Change::Relay(parcel) => _ = self.send(cx, transport, (**parcel).clone()),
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
        self.forwarded.hash(hasher);
        (self.notice_window_start, self.notices_sent).hash(hasher);
    }
}

/// Creates a notice about a message. It travels back as many hops as the message has traveled.
fn notice(header: &RelayHeader) -> RelayNotice {
    RelayNotice { id: header.id, target: header.target, hops: header.hops }
}

fn bounds(cx: &Context<'_>) -> Bounds {
    let config = &cx.config.relay;
    Bounds { nodes: config.max_known, window: config.window }
}

/// The reason to report to the origin when forwarding has failed with `error`.
fn failure(error: &CommandError, transit: &InTransit) -> RelayFailure {
    match error {
        CommandError::QueueFull(_) => RelayFailure::Congested,
        CommandError::PayloadTooLarge { .. } => RelayFailure::TooLarge,
        CommandError::Partitioned(_) => RelayFailure::Partitioned,
        // `forward` returns this error when the TTL is 0 and the target is not connected.
        CommandError::UnknownNode(node) if *node == transit.header.target => RelayFailure::Expired,
        _ => RelayFailure::NoWay,
    }
}
