//! Sending payloads to a neighbor: at once if its credit and its lane allow it, and otherwise later,
//! from the cache.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::control::{is_ephemeral, replayed};
use super::engine::Engine;
use super::flow::{Flow, INITIAL_WINDOW, has_flow_control, is_origin};
use super::links::Link;
use super::run::{Run, last_id, message_count};
use super::tree::Tree;
use crate::interface::{Context, Room, Routes, Share};
use crate::types::ranges::Ranges;
use crate::types::{CommandError, ConnectionId, Duration, HandlerId, Instance, MessageId, NodeId};
use crate::wire::{
    ADDRESS_HANDLER_ID, BroadcastMessage, FEATURE_BROADCAST_BATCHES, Frame, MAX_BATCH_BYTES,
    MAX_BROADCAST_HEADER,
};

/// The most that a link gets from the cache at a time. The node learns that a lane is full only
/// after its driver has queued them.
pub(super) const DOSE: u64 = 512 << 10;
/// The delay before the next dose, which lets the driver report the lane first.
const DOSE_INTERVAL: Duration = Duration::from_micros(1);
/// For this long after a node of a full mesh has become busy, its own messages go before those of other
/// busy origins on the same channel.
///
/// A first burst uses the shared tree, whose root may have to forward everything. Its children soon get
/// the other origins from suppliers, but its own messages would be stuck behind copies that nobody needs
/// any more. The limit keeps a node that sends forever from starving those that it forwards for. In other
/// overlays a child may have no other supplier.
const HEAD_START: Duration = Duration::from_secs(2);

/// The progress of one neighbor with the messages of one origin.
#[derive(Debug, Hash)]
pub(super) struct Cursor {
    /// Its cumulative acknowledgment.
    pub(super) received: u64,
    /// The offset of the first message after `received`.
    pub(super) offset: u64,
    pub(super) credit: u64,
    pub(super) waits_for: Option<NodeId>,
    /// Whether it wants the payloads, if it has overridden the tree.
    pub(super) push: Option<bool>,
    /// The messages that wait for credit or for the lane.
    pub(super) unsent: Ranges,
    /// The messages that count as in flight. This node polls for them, and offers them even after their
    /// eviction.
    pub(super) sent: Ranges,
    /// Unacknowledged messages that were pushed at once: those of the library, and those of a quiet
    /// origin. They cause no polls, and have most likely arrived. They move to `sent` if the neighbor is
    /// skipped, because nothing pins them for it then.
    pub(super) sent_unwatched: Ranges,
    /// Whether this node has pushed messages to it while the origin was busy.
    pub(super) is_served: bool,
}

impl Cursor {
    /// The cursor of a neighbor that has acknowledged none of the pinned messages.
    pub(super) const fn new(flow: &Flow) -> Self {
        Self {
            received: 0,
            offset: flow.pins.end - flow.pins.weight,
            credit: INITIAL_WINDOW,
            waits_for: None,
            push: None,
            unsent: Ranges::EMPTY,
            sent: Ranges::EMPTY,
            sent_unwatched: Ranges::EMPTY,
            is_served: false,
        }
    }

    /// Counts all unacknowledged messages that were pushed as in flight.
    pub(super) fn watch_all(&mut self) {
        while let Some((first, last)) = self.sent_unwatched.pop_first() {
            self.sent.insert_range(first, last);
        }
    }

    /// Drops the credit that the neighbor gave while the origin was busy.
    pub(super) fn reset_credit(&mut self) {
        self.credit = self.credit.min(INITIAL_WINDOW);
    }

    /// How much weight may be sent from a message on. `share` is this node's own window, which falls
    /// sooner than the credit when many origins start at once.
    fn allowance(&self, (sequence, offset): (u64, u64), share: u64) -> u64 {
        if sequence <= self.received {
            return share;
        }
        let allowance = (self.offset + self.credit.min(share)).saturating_sub(offset);
        // Offsets follow the order of arrival, so the next message can lie beyond any credit.
        allowance.max(u64::from(sequence - 1 == self.received && self.credit > 0))
    }
}

impl Link {
    /// The sequence number up to which the neighbor needs no message of an origin. A neighbor without
    /// flow control counts as having what its lane has taken.
    pub(super) fn acknowledged(&self, routes: &Routes, origin: Instance) -> u64 {
        let cursor = self.cursors.get(&origin);
        if is_origin(routes, self.node, origin) {
            u64::MAX
        } else if has_flow_control(routes, self.node) {
            cursor.map_or(0, |cursor| cursor.received)
        } else {
            cursor.and_then(|it| it.unsent.first_from(0)).map_or(u64::MAX, |first| first - 1)
        }
    }

    /// Whether the neighbor gets an origin's payloads from this node, by its own choice or by the tree.
    pub(super) fn is_child(&self, origin: Instance, tree: &Tree) -> bool {
        let push = self.cursors.get(&origin).and_then(|cursor| cursor.push);
        push.unwrap_or_else(|| tree.is_eager(self.node))
    }

    /// The node that slows an origin's messages on this link: the neighbor, or one that it waits for.
    pub(super) fn bottleneck(&self, origin: Instance) -> NodeId {
        self.cursors.get(&origin).and_then(|cursor| cursor.waits_for).unwrap_or(self.node)
    }
}

impl Engine {
    /// Selects the lane to `node` for a message whose frame has `frame` bytes. All messages of one
    /// origin and handler use the same lane, which keeps them in FIFO order.
    pub(super) fn lane(
        &self,
        routes: &Routes,
        node: NodeId,
        (id, handler): (MessageId, HandlerId),
        hops: u8,
        frame: usize,
    ) -> Result<ConnectionId, CommandError> {
        // The neighbor restarted with its clock set back, so its earlier messages have a higher
        // incarnation than it has now, and it would reject them as forged.
        let origin = id.origin;
        if origin.node == node && routes.peer(node).is_some_and(|peer| peer.instance < origin) {
            return Err(CommandError::UnknownNode(node));
        }
        let channel = self.handlers.channel(handler);
        let lane = match routes.membership_connection(node) {
            // Behind the payloads of a busy lane, a lookup would outlast `on_demand.timeout`.
            Some(connection) if handler == ADDRESS_HANDLER_ID && has_flow_control(routes, node) => {
                routes.fits(node, frame).map(|()| connection)?
            }
            _ => routes.lane(node, channel, Some(origin.node.as_u64()), frame, |_| 0)?,
        };
        let is_full = |(other, room): &(_, Room)| {
            *other == lane && room.is_full(Share::of_broadcast(handler, hops))
        };
        match routes.is_handler_held(node, handler) || self.congested.iter().any(is_full) {
            true => Err(CommandError::QueueFull(node)),
            false => Ok(lane),
        }
    }

    /// Pushes the payloads of a run to a neighbor, regardless of its credit. Returns their bytes.
    pub(super) fn push(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        run: &Run,
    ) -> Result<u64, CommandError> {
        let BroadcastMessage { id, hops, .. } = *run[0];
        let handler = run[0].target_handler();
        let lengths = run.iter().map(|message| message.frame_len());
        let max_frame_len = lengths.clone().max().unwrap_or_default();
        let lane = self.lane(cx.routes, node, (id, handler), hops, max_frame_len)?;
        self.counters.payloads += message_count(run) as u64;
        run.iter().for_each(|message| cx.send_on(lane, Frame::Broadcast(message.clone())));
        let bytes = lengths.sum::<usize>() as u64;
        if !self.handlers.is_library(handler)
            && let Some(link) = self.links.get_mut(node)
        {
            link.meter.on_pushed(bytes, has_flow_control(cx.routes, node), cx.now);
        }
        Ok(bytes)
    }

    /// Pushes a run that was just cached at `offset`, or queues it. Returns `false` if the neighbor
    /// needs an IHAVE: it cannot take the run at all, or its store may have the waiting message already.
    pub(super) fn push_or_queue(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        run: &Run,
        offset: u64,
    ) -> bool {
        let MessageId { origin, sequence: first } = run[0].id;
        let last = last_id(run).sequence;
        let (Some(flow), Some(link)) = (self.flows.all.get(&origin), self.links.get(node)) else {
            return false;
        };
        let initial = Cursor::new(flow);
        let cursor = link.cursors.get(&origin).unwrap_or(&initial);
        let has_credit = !has_flow_control(cx.routes, node)
            || cursor.allowance((first, offset), self.flows.share(cx.config)) > 0;
        let is_needed = last > cursor.received;
        let is_next = cursor.unsent.first_from(0).is_none_or(|unsent| first < unsent);
        let has_turn = is_next && !self.must_yield(cx, link, origin);
        if (has_credit && has_turn) || flow.pins.is_light(run[0].target_handler()) {
            match self.push(cx, node, run) {
                Ok(_) => {
                    // Only a busy origin pushes so much that it may be requested in flight.
                    match self.flows.is_busy(origin) {
                        true => self.on_sent(cx, node, origin, (first, last)),
                        false => self.on_sent_unwatched(cx, node, run),
                    }
                    return true;
                }
                Err(error) if is_temporary(&error) => {}
                Err(_) => return false,
            }
        }
        self.counters.held_back += message_count(run) as u64;
        if is_needed {
            self.queue_unsent(cx, node, origin, (first, last));
        }
        !run[0].stored
    }

    /// Whether a busy origin must leave a link to this node's own messages, during their [`HEAD_START`].
    pub(super) fn must_yield(&self, cx: &Context<'_>, link: &Link, origin: Instance) -> bool {
        let me = cx.me.instance;
        let own = self.flows.all.get(&me).filter(|it| cx.now.since(it.busy_since) < HEAD_START);
        let Some((own, cursor)) = own.zip(link.cursors.get(&me)) else { return false };
        // This much in flight keeps the link busy, and the neighbor's next report ends the wait.
        let fills_link = !cursor.sent.is_empty()
            && cursor.waits_for.is_none()
            && own.pins.end.saturating_sub(cursor.offset) >= self.flows.poll_threshold(cx.config);
        let channel = |flow: &Flow| flow.pins.heaviest().map(|(id, _)| self.handlers.channel(id));
        let competes = |flow: &Flow| flow.busy_at.is_some() && channel(flow) == channel(own);
        origin != me
            && fills_link
            && cx.config.manager.is_full_mesh()
            && self.flows.all.get(&origin).is_some_and(competes)
    }

    /// The cursor of a link for an origin that has a flow. It is created if necessary.
    pub(super) fn cursor(&mut self, node: NodeId, origin: Instance) -> Option<&mut Cursor> {
        let flow = self.flows.all.get(&origin)?;
        Some(self.links.get_mut(node)?.cursors.entry(origin).or_insert_with(|| Cursor::new(flow)))
    }

    /// Makes sure that an origin has a flow, which a request for its earlier messages may not find.
    pub(super) fn open_flow(&mut self, cx: &Context<'_>, origin: Instance) {
        let new = || Flow::new(self.cache.pins_for(origin), cx.now);
        self.flows.all.entry(origin).or_insert_with(new);
        self.start_ticking(cx);
    }

    /// Queues cached messages for a neighbor.
    pub(super) fn queue_unsent(
        &mut self,
        cx: &Context<'_>,
        node: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        self.open_flow(cx, origin);
        if let Some(cursor) = self.cursor(node, origin) {
            cursor.unsent.insert_range(first, last);
        }
    }

    /// Records messages as in flight.
    pub(super) fn on_sent(
        &mut self,
        cx: &Context<'_>,
        node: NodeId,
        origin: Instance,
        range: (u64, u64),
    ) {
        let is_busy = self.flows.is_busy(origin);
        if let Some(cursor) = self.cursor(node, origin) {
            cursor.is_served |= is_busy;
            if has_flow_control(cx.routes, node) {
                cursor.sent.insert_range(range.0, range.1);
            }
            // A skipped neighbor's acknowledgment may stand still for long.
            if cursor.sent.len() > cx.config.broadcast.max_missing {
                cursor.sent.pop_first();
            }
        }
    }

    /// Records a pushed run in [`Cursor::sent_unwatched`], or in `sent` if the neighbor is skipped. Does
    /// nothing if the origin has no flow.
    pub(super) fn on_sent_unwatched(&mut self, cx: &Context<'_>, node: NodeId, run: &Run) {
        let MessageId { origin, sequence: first } = run[0].id;
        let last = last_id(run).sequence;
        if self.links.get(node).is_some_and(|link| link.meter.is_skipped) {
            self.on_sent(cx, node, origin, (first, last));
        } else if has_flow_control(cx.routes, node)
            && let Some(cursor) = self.cursor(node, origin)
        {
            cursor.sent_unwatched.insert_range(first, last);
            if cursor.sent_unwatched.len() > cx.config.broadcast.max_missing {
                cursor.sent_unwatched.pop_first();
            }
        }
    }

    /// Sends a neighbor the next dose of its unsent messages. Their origins take turns, unless they
    /// must yield.
    pub(super) fn send_unsent(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(link) = self.links.get(node) else { return };
        if link.next_dose_at.is_some_and(|at| cx.now < at) {
            return;
        }
        let waiting = link.cursors.iter().filter(|(_, cursor)| !cursor.unsent.is_empty());
        let mut origins: VecDeque<Instance> = waiting.map(|(origin, _)| *origin).collect();
        origins.retain(|origin| !self.must_yield(cx, link, *origin));
        origins.rotate_left(origins.partition_point(|it| Some(*it) <= link.last_served));
        let mut served = Vec::new();
        let mut bytes = 0;
        while bytes < self.dose
            && let Some(origin) = origins.pop_front()
        {
            if let Some(sent) = self.send_next_unsent(cx, node, origin) {
                bytes += sent;
                origins.push_back(origin);
                served.push(origin);
            }
        }
        if let Some(link) = self.links.get_mut(node) {
            link.last_served = served.last().copied().or(link.last_served);
            link.next_dose_at = (bytes >= self.dose).then_some(cx.now + DOSE_INTERVAL);
            self.next_dose_at = self.next_dose_at.or(link.next_dose_at);
        }
        if !has_flow_control(cx.routes, node) {
            served.dedup();
            served.into_iter().for_each(|origin| self.release_acknowledged(cx, origin));
        }
    }

    /// Continues on the links that have got a whole dose.
    pub(super) fn send_next_doses(&mut self, cx: &mut Context<'_>) {
        let waiting = self.links.iter().filter(|link| link.next_dose_at.is_some());
        let nodes: Vec<_> = waiting.map(|link| link.node).collect();
        nodes.into_iter().for_each(|node| self.send_unsent(cx, node));
        self.next_dose_at = self.links.iter().filter_map(|link| link.next_dose_at).min();
    }

    /// Takes the next run of an origin from a link's queue. Returns the bytes that were sent, or `None`
    /// if the queue is empty or must wait.
    pub(super) fn send_next_unsent(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        origin: Instance,
    ) -> Option<u64> {
        let share = self.flows.share(cx.config);
        let cursor = self.links.get_mut(node)?.cursors.get_mut(&origin)?;
        let (first, last) = cursor.unsent.iter().next()?;
        let id = MessageId { origin, sequence: first };
        let cached = self.cache.first_from(id);
        let Some(position) = cached.filter(|(sequence, _)| *sequence == first) else {
            // These were evicted while the neighbor was skipped. It may be waiting for them.
            cursor.unsent.remove_range(first, cached.map_or(u64::MAX, |(next, _)| next - 1));
            if !self.links.get(node)?.meter.is_silent() {
                self.send_hole(cx, node, id);
            }
            return Some(0);
        };
        let allowance = match has_flow_control(cx.routes, node) {
            true => Some(cursor.allowance(position, share)).filter(|allowance| *allowance > 0)?,
            false => share,
        };
        // A neighbor with a small frame limit gets one message at a time, since it may refuse some.
        let max_frame = cx.routes.peer(node)?.max_frame as usize;
        let max_weight =
            if max_frame > MAX_BATCH_BYTES + MAX_BROADCAST_HEADER { allowance } else { 0 };
        let may_batch = cx.routes.has_broadcast_batches
            && cx.routes.has_feature(node, FEATURE_BROADCAST_BATCHES);
        let mut run = self.cache.read(id, last, max_weight, may_batch);
        // Only a closed lane or a shutdown queues a message of the library, so it is usually late.
        for message in run.iter_mut().filter(|message| is_ephemeral(message)) {
            *message = Arc::new(replayed(BroadcastMessage::clone(message)));
        }
        let last = last_id(&run).sequence;
        let bytes = match self.push(cx, node, &run) {
            Ok(bytes) => {
                self.on_sent(cx, node, origin, (first, last));
                bytes
            }
            Err(error) if is_temporary(&error) => {
                self.links.get_mut(node)?.meter.is_lane_down |=
                    error == CommandError::LaneDown(node);
                return None;
            }
            Err(_) => {
                self.undeliverable(cx, node, origin, (first, last));
                0
            }
        };
        self.cursor(node, origin)?.unsent.remove_range(first, last);
        Some(bytes)
    }

    /// Queues again what was in flight on a lane that has closed. The neighbor requests the unwatched
    /// messages if it lacks any.
    pub(super) fn requeue_in_flight(&mut self, cx: &Context<'_>, node: NodeId) {
        let Some(link) = self.links.get_mut(node) else { return };
        link.meter.forget_in_flight();
        for cursor in link.cursors.values_mut() {
            cursor.sent_unwatched = Ranges::EMPTY;
            let sent = core::mem::take(&mut cursor.sent);
            sent.iter().for_each(|(first, last)| cursor.unsent.insert_range(first, last));
        }
        if !link.cursors.is_empty() {
            self.start_ticking(cx);
        }
    }
}

/// Whether a lane that refuses a message now may take it later.
pub(super) const fn is_temporary(error: &CommandError) -> bool {
    use CommandError::{LaneDown, Partitioned, QueueFull};
    matches!(error, QueueFull(_) | LaneDown(_) | Partitioned(_))
}
