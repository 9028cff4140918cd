//! Requesting the backlog of a busy origin by ranges, and serving such requests.
//!
//! A GRAFT names each message, which takes more bytes than a small message in a batch. It is also limited
//! in length, so a link would idle between two of them. A node therefore names only the start of a backlog,
//! and requests all the rest at once.

use alloc::vec::Vec;

use super::control::replayed;
use super::engine::Engine;
use super::requests::MAX_NAMED;
use crate::interface::Context;
use crate::types::ranges::Ranges;
use crate::types::{Bounded, Instance, MessageId, NodeId};
use crate::wire::{MAX_STATUS_RANGES, RangeList, StatusKind};

/// The numbers in a neighbor's list, whose ranges may be reversed or overlap.
fn numbers_in(list: &RangeList) -> Ranges {
    list.iter().copied().filter(|(first, last)| first <= last).collect()
}

impl Engine {
    /// Sends numbers of an origin in as many statuses as they need.
    pub(super) fn send_ranges(
        &self,
        cx: &mut Context<'_>,
        node: NodeId,
        kind: fn(RangeList) -> StatusKind,
        origin: Instance,
        numbers: &Ranges,
    ) {
        for chunk in Vec::from_iter(numbers.iter()).chunks(MAX_STATUS_RANGES) {
            self.send_status(cx, node, kind(Bounded::from_first(chunk.iter().copied())), &[origin]);
        }
    }

    /// Queues the requested messages that are not in flight, and denies those that are not cached.
    pub(super) fn on_range_request(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        origin: Instance,
        list: &RangeList,
    ) {
        let mut wanted = numbers_in(list);
        self.exclude_in_flight(cx, from, origin, &mut wanted);
        let cached = wanted.iter().flat_map(|range| self.cache.runs_within(origin, range));
        for (handler, (first, last)) in Vec::from_iter(cached) {
            wanted.remove_range(first, last);
            if !self.handlers.is_library(handler) {
                self.queue_unsent(cx, from, origin, (first, last));
                continue;
            }
            for sequence in first..=last {
                if let Some(message) = self.cache.get(MessageId { origin, sequence }) {
                    self.send_requested(cx, from, replayed(message));
                }
            }
        }
        self.counters.not_found = self.counters.not_found.saturating_add(wanted.count());
        self.send_ranges(cx, from, StatusKind::NotFound, origin, &wanted);
    }

    /// Removes the messages from a request that are probably on their way. If the link has been stuck
    /// for too long, they no longer count as sent instead.
    fn exclude_in_flight(
        &mut self,
        cx: &Context<'_>,
        node: NodeId,
        origin: Instance,
        wanted: &mut Ranges,
    ) {
        let Some(cursor) = self.cursor(node, origin) else { return };
        let first_sent = |(first, last)| cursor.sent.first_from(first).filter(|it| *it <= last);
        let Some(sequence) = wanted.iter().find_map(first_sent) else { return };
        let is_in_flight = self.is_in_flight(cx, node, MessageId { origin, sequence });
        match self.cursor(node, origin) {
            Some(cursor) if is_in_flight => wanted.remove_all(&cursor.sent),
            Some(cursor) => cursor.sent.remove_all(wanted),
            None => {}
        }
    }

    /// Withdraws a neighbor's offer for messages that its cache lacks. Those that its store may have are
    /// requested again with their keys instead.
    pub(super) fn on_ranges_not_found(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        origin: Instance,
        list: &RangeList,
    ) {
        let mut denied = numbers_in(list);
        let mut stored =
            Vec::from_iter(self.missing.with_subject(origin).filter(|it| denied.contains(*it)));
        stored.iter().for_each(|sequence| denied.remove_range(*sequence, *sequence));
        let request = self.missing.get_mut(origin).and_then(|gap| gap.request.as_ref());
        if request.is_some_and(|request| request.node == from) {
            stored.truncate(MAX_NAMED);
            self.send_grafts(cx, from, None, origin, &stored);
        }
        denied.iter().for_each(|range| self.withdraw_offer(cx, from, origin, range));
    }
}
