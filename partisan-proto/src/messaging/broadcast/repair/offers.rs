//! What neighbors offer, and what they withdraw.
//!
//! The wire has three ways to say "I have", and all end in [`Repair::record_offer`]: an IHAVE names a new
//! message, `Holdings` lists cached ranges, and a status offers everything up to its acknowledgment. All
//! denials end in [`Repair::withdraw_offer`].

use alloc::vec::Vec;

use super::missing::{Offer, Staleness};
use super::{Path, Repair};
use crate::interface::Change;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Seen;
use crate::types::ranges::Ranges;
use crate::types::{Instance, MessageId, NodeId};
use crate::wire::{Announcement, Progress, Range, Subject};

/// The most messages that a node requests from a store at once. Far more would overflow the send queue.
const MAX_NAMED: usize = 8_192;
/// The fewest messages for which a round trip is measured. The history of an ordinary join is shorter.
const MIN_MEASURED: usize = 32;

impl Repair {
    /// Handles one entry of an IHAVE.
    pub(crate) fn on_ihave(
        &mut self,
        cx: &Env<'_>,
        seen: &mut Seen,
        path: Path<'_>,
        from: NodeId,
        Announcement { id, hops, own, subject }: Announcement,
    ) {
        let config = &cx.config.broadcast;
        if hops == Announcement::IN_TRANSIT && self.on_in_transit(cx, from, id) {
            return;
        }
        let range = (id.sequence, id.sequence);
        let Some(offer) = self.record_offer(cx, seen, from, id.origin, range) else { return };
        offer.route = Some((hops, own));

        // Only a subject shows that the message is the application's. The neighbor has the earlier
        // ones or expects them, so this node relies on it for them even if the offer times out. A node
        // whose session has ended answers no polls, so nobody can rely on it.
        let is_reliable = subject.as_ref().is_some_and(|it| !cx.handlers.is_library(it.handler))
            && seen.traffic(id.origin).is_some()
            && cx.routes.has_session(from);
        if let Some(origin) = seen.hear_of(id, cx.now, config)
            && is_reliable
        {
            origin.on_revealed(id.sequence, cx.routes.peer(from).map(|peer| peer.instance));
        }

        if let Some(subject) = subject.filter(|_| self.missing.subjects.len() < config.max_missing)
        {
            self.missing.subjects.entry(id).or_insert((subject, Staleness::Unchecked));
        }
        self.await_announced(cx, seen, path, from, id, own);
    }

    /// Handles a range of messages that a neighbor has cached.
    pub(crate) fn on_holding(
        &mut self,
        cx: &Env<'_>,
        seen: &Seen,
        path: Path<'_>,
        from: NodeId,
        range: (u64, u64),
    ) {
        if self.record_offer(cx, seen, from, path.origin, range).is_some() {
            self.await_offered(cx, seen, path);
        }
    }

    /// Measures the round trip to a neighbor that has just offered a backlog, so that the nearest one is asked.
    pub(crate) fn measure_holder(
        &self,
        cx: &mut Env<'_>,
        seen: &Seen,
        node: NodeId,
        held: &[Range],
    ) {
        let missing = |it: &Range| seen.numbers(it.origin).missing(it.first, it.last);
        if self.sources.get(&node).is_some_and(|source| source.round_trip.is_none())
            && held.iter().flat_map(missing).nth(MIN_MEASURED - 1).is_some()
        {
            cx.change(Change::Measure { node });
        }
    }

    /// Learns from a neighbor's status which messages it offers, and which it has evicted.
    pub(crate) fn on_progress(
        &mut self,
        cx: &Env<'_>,
        seen: &mut Seen,
        path: Path<'_>,
        from: NodeId,
        progress: &Progress,
    ) {
        let Progress { origin, received, oldest, is_busy, .. } = *progress;
        let Some(first_needed) = seen.on_progress(cx, from, progress) else { return };
        let Some(offer) = self.offer_of(cx, from, origin) else { return };
        offer.is_busy = is_busy;

        // What it has offered before may have been withdrawn since.
        let first_new = core::mem::replace(&mut offer.received, received).saturating_add(1);
        let oldest = oldest.unwrap_or(u64::MAX);
        let first_offered = oldest.max(first_new).max(first_needed);
        self.record_offer(cx, seen, from, origin, (first_offered, received));

        let first_supplied = self.missing.with_subject(origin).next().unwrap_or(oldest).min(oldest);
        let last_evicted = first_supplied.saturating_sub(1).min(received);
        self.withdraw_offer(cx, seen, from, origin, (0, last_evicted));

        self.await_offered(cx, seen, path);
        let is_offered = self
            .missing
            .get_mut(origin)
            .is_some_and(|gap| gap.offers.iter().any(|offer| offer.numbers.contains(first_needed)));
        if !is_offered {
            self.missing.set_due_by(origin, cx.now);
        }
    }

    /// Whether a neighbor offers a message that this node lacks, but no longer waits for.
    pub(crate) fn check_history_offered(&mut self, seen: &Seen, origin: Instance) -> bool {
        let first =
            self.missing.get_mut(origin).and_then(|gap| gap.first_offered(seen.numbers(origin)));
        first.is_some_and(|first| first <= seen.received(origin))
    }

    /// Whether the status of a former neighbor offers missing messages that no current one does.
    pub(crate) fn depends_on(&self, cx: &Env<'_>, seen: &Seen, node: NodeId) -> bool {
        self.missing.iter().any(|(origin, gap)| {
            let Some(offer) = gap.offers.iter().find(|offer| offer.node == node) else {
                return false;
            };
            let mut numbers = offer.numbers.clone();
            numbers.remove_all(seen.numbers(*origin));
            for other in gap.offers.iter().filter(|other| cx.neighbors.contains(other.node)) {
                numbers.remove_all(&other.numbers);
            }
            numbers
                .first_from(seen.received(*origin).saturating_add(1))
                .is_some_and(|first| first <= offer.received)
        })
    }

    /// Records that a neighbor has a range of messages. Returns its offer, unless none of them is
    /// missing or the neighbor has used up its quota.
    fn record_offer(
        &mut self,
        cx: &Env<'_>,
        seen: &Seen,
        from: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) -> Option<&mut Offer> {
        // Sequence numbers start at 1.
        let first = seen.numbers(origin).missing(first.max(1), last).next()?;
        let offer = self.offer_of(cx, from, origin)?;

        // Denials may have split the offer beyond the limit.
        let max_ranges = cx.config.broadcast.max_gaps.max(offer.numbers.len());
        offer.numbers.insert_range(first, last);
        if offer.numbers.len() > max_ranges
            && let Some((dropped, _)) = offer.numbers.pop_last()
        {
            // The neighbor's next status offers these again, so they must not count as lost.
            offer.received = offer.received.min(dropped - 1);
        }
        Some(offer)
    }

    /// A neighbor's offer for an origin. It is created unless the neighbor has used up its quota.
    fn offer_of(&mut self, cx: &Env<'_>, from: NodeId, origin: Instance) -> Option<&mut Offer> {
        let me = cx.me.instance;
        if origin.node == me.node && origin.incarnation >= me.incarnation {
            return None;
        }
        if self.missing.get_mut(origin).and_then(|gap| gap.offer(from)).is_none() {
            let quota = (cx.config.broadcast.max_missing / 4).max(1);
            self.sources.get_mut(&from).filter(|source| source.offers < quota)?.offers += 1;
            self.missing.get_or_insert(origin).offers.push(Offer::new(from));
        }
        self.missing.get_mut(origin)?.offer(from)
    }

    /// Removes messages from a neighbor's offer, because it cannot supply them. They exist, so they
    /// count as lost unless they arrive.
    pub(crate) fn withdraw_offer(
        &mut self,
        cx: &Env<'_>,
        seen: &mut Seen,
        from: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        let Some(gap) = self.missing.get_mut(origin) else { return };
        let Some(offer) = gap.offer(from) else { return };
        if offer.numbers.first_from(first).is_none_or(|offered| offered > last) {
            return;
        }
        let highest = offer.numbers.last().map_or(last, |offered| offered.min(last));
        offer.numbers.remove_range(first, last);

        if let Some(fetch) = gap.fetch.as_mut().filter(|fetch| fetch.source == from) {
            fetch.numbers.remove_range(first, last);
            if fetch.numbers.skip_all_in(seen.numbers(origin)).is_none() {
                // A denial answers the request. Otherwise a status with many holes would be dropped and
                // renewed forever, and each time restart the wait before a loss is reported.
                if let Some(offer) = gap.offer(from).filter(|offer| highest <= offer.received) {
                    offer.attempts = 0;
                }
                gap.expedite(Some(from), cx.now);
            }
        }

        if let Some(seen) = seen.get_mut(origin) {
            seen.on_revealed(highest, None);
        }
        self.missing.set_due_by(origin, cx.now);
    }

    /// Withdraws a neighbor's offer for a hole in its cache, unless its store may have the messages.
    pub(crate) fn on_hole(
        &mut self,
        cx: &Env<'_>,
        seen: &mut Seen,
        from: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        let stored = self.missing.with_subject(origin).next();
        let last = stored.map_or(last, |stored| last.min(stored.saturating_sub(1)));
        if first <= last {
            self.withdraw_offer(cx, seen, from, origin, (first, last));
        }
    }

    /// Withdraws a neighbor's offer for messages that its cache lacks. Those that its store may have are
    /// requested again with their keys instead.
    pub(crate) fn on_ranges_not_found(
        &mut self,
        cx: &mut Env<'_>,
        seen: &mut Seen,
        from: NodeId,
        origin: Instance,
        mut denied: Ranges,
    ) {
        let mut stored =
            Vec::from_iter(self.missing.with_subject(origin).filter(|it| denied.contains(*it)));
        stored.iter().for_each(|sequence| denied.remove_range(*sequence, *sequence));

        let fetch = self.missing.get(origin).and_then(|gap| gap.fetch.as_ref());
        if fetch.is_some_and(|fetch| fetch.source == from) {
            stored.truncate(MAX_NAMED);
            self.send_grafts(cx, from, None, origin, &stored);
        }
        denied.iter().for_each(|range| self.withdraw_offer(cx, seen, from, origin, range));
    }

    /// Offers each missing message of a store to `ask` once, which returns whether it has asked the store if
    /// the message is stale. Returns whether the GRAFT should wait for a response.
    pub(crate) fn check_staleness(
        &mut self,
        origin: Instance,
        mut ask: impl FnMut(MessageId, &Subject) -> bool,
    ) -> bool {
        let all = MessageId { origin, sequence: 0 }..=MessageId { origin, sequence: u64::MAX };
        let mut is_waiting = false;
        for (id, (subject, staleness)) in self.missing.subjects.range_mut(all) {
            if *staleness == Staleness::Unchecked {
                *staleness =
                    if ask(*id, subject) { Staleness::Checking } else { Staleness::Needed };
            }
            is_waiting |= *staleness == Staleness::Checking;
        }
        is_waiting
    }

    /// Handles the store's response. If it has the message, returns an IHAVE for it, and the neighbors that
    /// need none.
    pub(crate) fn on_staleness(
        &mut self,
        cx: &Env<'_>,
        id: MessageId,
        is_stale: bool,
    ) -> Option<(Announcement, Vec<NodeId>)> {
        let (subject, _) = self.missing.subjects.remove(&id)?;
        self.missing.set_due_by(id.origin, cx.now);
        if !is_stale {
            self.missing.subjects.insert(id, (subject, Staleness::Needed));
            return None;
        }

        let offers = self.missing.get_mut(id.origin)?.offers.iter();
        let offers = offers.filter(|offer| offer.numbers.contains(id.sequence));
        let (hops, own) = offers.clone().filter_map(|offer| offer.route).min().unwrap_or_default();
        let ihave = Announcement { id, hops: hops.saturating_add(1), own, subject: Some(subject) };
        Some((ihave, offers.map(|offer| offer.node).collect()))
    }
}
