//! Serving the requests of neighbors: GRAFTs, which name each message, and requests for ranges.
//!
//! A requested message may take far longer than a round trip, if it is large or behind many others. The node
//! then sends another IHAVE whose hop count is [`Announcement::IN_TRANSIT`], and the requester keeps waiting instead
//! of asking another neighbor.
//!
//! Requested messages wait in the link's queue, from which they leave within the fetch window, unless the
//! requester cancels them first.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::FlowControl;
use super::lanes::is_temporary;
use super::link::Cursor;
use crate::messaging::broadcast::control::replayed;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Log;
use crate::messaging::broadcast::run::Run;
use crate::types::ranges::Ranges;
use crate::types::{Bounded, HandlerId, Instance, MessageId, NodeId};
use crate::wire::{
    Announcement, BroadcastMessage, FetchMessage, PlumtreeMessage, StatusKind, Wanted,
};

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
        let mut cached = Vec::new();
        for wanted @ &Wanted { id, .. } in all {
            if self.check_in_flight(cx, from, id) {
                in_transit.push(id);
            } else if let Some((handler, hops, len)) = log.cache().describe(id) {
                cached.push((handler, id));
                if len >= LARGE_PAYLOAD
                    && self.lanes.select(cx, from, (id, handler), hops, len).is_ok()
                {
                    in_transit.push(id);
                }
            } else if !fetch(cx, wanted) {
                not_found.push(id);
            }
        }

        if let Some(first) = not_found.first().filter(|_| not_found.len() == all.len()) {
            self.send_hole(cx, log, from, *first);
        }
        send_not_found(cx, from, not_found);

        // The notices go before the payloads, because their connection may share a slow network link with the lane.
        in_transit.dedup_by_key(|id| id.origin);
        in_transit.into_iter().for_each(|id| send_in_transit(cx, from, id));
        for (handler, MessageId { origin, sequence }) in cached {
            self.serve(cx, log, from, handler, origin, (sequence, sequence));
        }
    }

    /// Queues requested messages of the cache. Those of the library are sent at once if they can be, because a
    /// queue causes polls.
    fn serve(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        node: NodeId,
        handler: HandlerId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        let is_library = cx.handlers.is_library(handler);
        let mut ids = (first..=last).map(|sequence| MessageId { origin, sequence });
        let Some(first) = ids.find(|id| !(is_library && self.reply_now(cx, log, node, *id))) else {
            return;
        };
        if !is_library {
            self.windows.open(log.cache(), origin, cx.now);
        }
        self.queue_unsent(cx, log, node, origin, (first.sequence, last));
        if let Some(cursor) = self.cursor(node, origin) {
            cursor.requested = cursor.requested.max(last);
        }
    }

    /// Sends a requested message if the fetch window and the lane allow it. Returns whether they did.
    fn reply_now(&mut self, cx: &mut Env<'_>, log: &Log, node: NodeId, id: MessageId) -> bool {
        let Some(link) = self.links.get(&node) else { return false };
        if link.fetch_capacity(cx.routes) == 0 || link.has_unsent(id.origin) {
            return false;
        }
        let Some(message) = log.cache().get(id) else { return false };
        let run = [Arc::new(replayed(message))];
        self.push(cx, node, &run).inspect(|_| self.on_reply_sent(cx, node, &run)).is_ok()
    }

    pub(super) fn on_reply_sent(&mut self, cx: &Env<'_>, node: NodeId, run: &Run) {
        if cx.routes.has_session(node)
            && let Some(link) = self.links.get_mut(&node)
        {
            link.fetch_window.on_sent(cx.now, run);
        }
    }

    /// Begins to send what a neighbor has just requested.
    pub(crate) fn answer_request(&mut self, cx: &mut Env<'_>, log: &mut Log, node: NodeId) {
        self.send_unsent(cx, log, node);
        let link = self.links.get(&node);
        self.windows.is_serving_backlog |= link.is_some_and(|it| it.awaits_released(log.cache()));
    }

    /// Handles the acknowledgment or the cancellation of requested messages.
    pub(crate) fn on_fetch(
        &mut self,
        cx: &mut Env<'_>,
        log: &mut Log,
        from: NodeId,
        message: FetchMessage,
    ) {
        let Some(link) = self.links.get_mut(&from) else { return };
        match message {
            FetchMessage::Arrived(id) => {
                link.fetch_window.on_arrived(cx.now, id);
                self.send_unsent(cx, log, from);
            }
            // Later messages wait for the next status, which says whether this node is still to push.
            FetchMessage::Cancel(origin) => {
                if let Some(cursor) = link.cursors.get_mut(&origin) {
                    cursor.unsent.remove_range(0, core::mem::take(&mut cursor.requested));
                }
            }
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
            self.serve(cx, log, from, handler, origin, (first, last));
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

    /// Whether a message that a neighbor requests is probably on its way, or waits behind a full window.
    fn check_in_flight(&mut self, cx: &Env<'_>, node: NodeId, id: MessageId) -> bool {
        let config = &cx.config.broadcast;
        let rate = config.min_link_rate / self.links.len().max(1) as u64;
        let Some(link) = self.links.get_mut(&node) else { return false };
        let cursor = link.cursors.get_mut(&id.origin);
        let is_queued =
            |it: &&mut Cursor| id.sequence <= it.requested && it.unsent.contains(id.sequence);
        if link.fetch_window.capacity() == 0
            && (cursor.as_ref().is_some_and(is_queued) || link.fetch_window.contains(id))
        {
            return true;
        }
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

    /// Sends a requested message from a store. If the lane is congested, the neighbor retries later.
    pub(crate) fn send_stored(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        node: NodeId,
        message: BroadcastMessage,
    ) {
        let BroadcastMessage { id, handler, hops, .. } = message;
        // Not the length of the frame, which may fit once it has dropped its trailer.
        let len = message.payload.len();
        if len >= LARGE_PAYLOAD && self.lanes.select(cx, node, (id, handler), hops, len).is_ok() {
            send_in_transit(cx, node, id);
        }

        match self.push(cx, node, &[Arc::new(message)]) {
            Ok(_) => {
                self.windows.open(log.cache(), id.origin, cx.now);
                self.start_ticking(cx);
                self.on_sent(cx, node, id.origin, (id.sequence, id.sequence));
            }
            Err(error) if is_temporary(&error) => cx.counters.held_back += 1,
            Err(_) => send_not_found(cx, node, alloc::vec![id]),
        }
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
