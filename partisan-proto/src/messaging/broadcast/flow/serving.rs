//! Serving the requests of neighbors: GRAFTs, which name each message, and requests for ranges.
//!
//! A requested message may take far longer than a round trip, if it is large or behind many others. The node
//! then sends another IHAVE whose hop count is [`Announcement::IN_TRANSIT`], and the requester keeps waiting instead
//! of asking another neighbor.
//!
//! The requester may ask no other neighbor for the same backlog. So a GRAFT waits for a lane that is not open yet,
//! and the backlog stays cached (`debts.rs`).

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::FlowControl;
use super::lanes::is_temporary;
use crate::messaging::broadcast::control::replayed;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Log;
use crate::types::ranges::Ranges;
use crate::types::{Bounded, CommandError, Instance, MessageId, NodeId};
use crate::wire::{Announcement, BroadcastMessage, PlumtreeMessage, StatusKind, Wanted};

/// The size from which a requested message is announced as in transit, in bytes.
const LARGE_PAYLOAD: usize = 32 << 10;

impl FlowControl {
    /// Sends the messages of a GRAFT. For one that is not cached, `fetch` may ask a store, and returns
    /// whether it did.
    pub(crate) fn on_graft(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        from: NodeId,
        all: &[Wanted],
        mut fetch: impl FnMut(&mut Env<'_>, &Wanted) -> bool,
    ) {
        let mut not_found = Vec::new();
        let mut in_transit = Vec::new();
        let mut library_ids = Vec::new();
        let mut library_bytes = 0;
        let mut are_all_sent = true;
        for wanted @ &Wanted { id, .. } in all {
            if self.check_in_flight(cx, from, id) {
                in_transit.push(id);
            } else if let Some((handler, hops, len)) = log.cache().describe(id)
                && !cx.handlers.is_library(handler)
            {
                self.queue_unsent(cx, log, from, id.origin, (id.sequence, id.sequence));
                self.on_requested(log, from, id);
                if len >= LARGE_PAYLOAD
                    && self.lanes.select(cx, from, (id, handler), hops, len).is_ok()
                {
                    in_transit.push(id);
                }
            } else if self.must_await_lane(cx, log, from, id) {
                self.await_lane(cx, from, id);
            } else if let Some(message) = log.cache().get(id) {
                library_ids.push(id);
                library_bytes += message.payload.len();
                are_all_sent &= self.send_requested(cx, log, from, replayed(message));
            } else if !fetch(cx, wanted) {
                not_found.push(id);
            }
        }

        if let Some(first) = not_found.first().filter(|_| not_found.len() == all.len()) {
            self.send_hole(cx, log, from, *first);
        }
        send_not_found(cx, from, not_found);

        // Many messages of the library take as long as a large one. A notice covers the rest of its
        // request, so it would delay the retry of one that was held back.
        if library_bytes >= LARGE_PAYLOAD && are_all_sent {
            in_transit.append(&mut library_ids);
        }

        // The notices go before the queued payloads, because their connection may share a slow network link
        // with the lane.
        in_transit.dedup_by_key(|id| id.origin);
        in_transit.into_iter().for_each(|id| send_in_transit(cx, from, id));
    }

    /// Whether a requested message of the library is to be sent when its lane opens.
    fn must_await_lane(&self, cx: &Env<'_>, log: &Log, node: NodeId, id: MessageId) -> bool {
        let Some((handler, hops, len)) = log.cache().describe(id) else { return false };
        self.lanes.select(cx, node, (id, handler), hops, len) == Err(CommandError::LaneDown(node))
    }

    fn await_lane(&mut self, cx: &mut Env<'_>, node: NodeId, id: MessageId) {
        let Some(link) = self.links.get_mut(&node) else { return };
        link.awaiting_lane.insert(id, cx.now);
        cx.counters.held_back += 1;
        self.start_ticking(cx);
    }

    /// Serves the requests whose lane has become usable. The tick calls this too, because the lanes of a session
    /// on demand may be open before they take messages.
    pub(crate) fn resume_requests(&mut self, cx: &mut Env<'_>, log: &Log, node: NodeId) {
        let Some(link) = self.links.get_mut(&node).filter(|it| !it.awaiting_lane.is_empty()) else {
            return;
        };
        let mut waiting = core::mem::take(&mut link.awaiting_lane);
        // By then the neighbor has asked again, here or elsewhere. No acknowledgment would say that it has them.
        waiting
            .retain(|_, asked_at| cx.now.since(*asked_at) <= cx.config.broadcast.max_graft_timeout);

        let mut ready = Vec::new();
        waiting.retain(|id, _| {
            let must_wait = self.must_await_lane(cx, log, node, *id);
            ready.extend((!must_wait).then_some(Wanted { id: *id, subject: None }));
            must_wait
        });
        self.on_graft(cx, log, node, &ready, |_, _| false);

        if let Some(link) = self.links.get_mut(&node).filter(|_| !waiting.is_empty()) {
            link.awaiting_lane = waiting;
            self.start_ticking(cx);
        }
    }

    /// Queues the requested messages that are not in flight, and denies those that are not cached.
    pub(crate) fn on_range_request(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        from: NodeId,
        origin: Instance,
        mut wanted: Ranges,
    ) {
        self.exclude_in_flight(cx, from, origin, &mut wanted);

        let cached = wanted.iter().flat_map(|range| log.cache().runs_within(origin, range));
        for (handler, (first, last)) in Vec::from_iter(cached) {
            wanted.remove_range(first, last);
            if !cx.handlers.is_library(handler) {
                self.queue_unsent(cx, log, from, origin, (first, last));
                continue;
            }
            for sequence in first..=last {
                if let Some(message) = log.cache().get(MessageId { origin, sequence }) {
                    self.send_requested(cx, log, from, replayed(message));
                }
            }
        }

        cx.counters.not_found = cx.counters.not_found.saturating_add(wanted.count());
        self.send_ranges(cx, log, from, StatusKind::NotFound, origin, &wanted);
    }

    /// Removes the messages from a request that are probably on their way. If the link has been stuck
    /// for too long, they no longer count as sent instead.
    fn exclude_in_flight(
        &mut self,
        cx: &Env<'_>,
        node: NodeId,
        origin: Instance,
        wanted: &mut Ranges,
    ) {
        let Some(cursor) = self.cursor(node, origin) else { return };
        let first_sent = |(first, last)| cursor.sent.first_from(first).filter(|it| *it <= last);
        let Some(sequence) = wanted.iter().find_map(first_sent) else { return };
        let is_in_flight = self.check_in_flight(cx, node, MessageId { origin, sequence });
        match self.cursor(node, origin) {
            Some(cursor) if is_in_flight => wanted.remove_all(&cursor.sent),
            Some(cursor) => cursor.sent.remove_all(wanted),
            None => {}
        }
    }

    /// Whether a message that a neighbor requests was sent to it, and is probably still on its way.
    fn check_in_flight(&mut self, cx: &Env<'_>, node: NodeId, id: MessageId) -> bool {
        let config = &cx.config.broadcast;
        let rate = config.min_link_rate / self.links.len().max(1) as u64;
        let Some(link) = self.links.get_mut(&node) else { return false };
        let cursor = link.cursors.get_mut(&id.origin);
        let Some(cursor) = cursor.filter(|cursor| cursor.sent.contains(id.sequence)) else {
            return false;
        };

        let is_in_transit = link.meter.is_in_transit(cx.now, config, rate);
        if !is_in_transit {
            cursor.sent.remove_range(id.sequence, id.sequence);
            link.meter.forget_in_flight();
        }
        is_in_transit
    }

    /// Sends a requested message that is not under flow control: one of the library, or one from a store.
    /// If the lane is congested, the neighbor retries later. Returns whether it was sent.
    pub(crate) fn send_requested(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        node: NodeId,
        message: BroadcastMessage,
    ) -> bool {
        let BroadcastMessage { id, handler, hops, .. } = message;
        match self.lanes.select(cx, node, (id, handler), hops, message.frame_len()) {
            Ok(_) if message.payload.len() >= LARGE_PAYLOAD => send_in_transit(cx, node, id),
            Ok(_) => {}
            Err(error) if is_temporary(&error) => cx.counters.held_back += 1,
            Err(_) => send_not_found(cx, node, alloc::vec![id]),
        }

        let is_sent = self.push(cx, node, &[Arc::new(message)]).is_ok();
        if is_sent && !cx.handlers.is_library(handler) {
            self.windows.open(log.cache(), id.origin, cx.now);
            self.start_ticking(cx);
            self.on_sent(cx, node, id.origin, (id.sequence, id.sequence));
        }
        is_sent
    }
}

fn send_in_transit(cx: &mut Env<'_>, node: NodeId, id: MessageId) {
    let notice = Announcement { id, hops: Announcement::IN_TRANSIT, own: false, subject: None };
    cx.send_plumtree(node, PlumtreeMessage::IHave(Bounded::of_one(notice)));
}

pub(crate) fn send_not_found(cx: &mut Env<'_>, node: NodeId, lacking: Vec<MessageId>) {
    if !lacking.is_empty() {
        cx.counters.not_found = cx.counters.not_found.saturating_add(lacking.len() as u64);
        let list = Bounded::from_first(lacking);
        cx.send_plumtree(node, PlumtreeMessage::NotFound(list));
    }
}
