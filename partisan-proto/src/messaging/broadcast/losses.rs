//! Detecting and reporting the messages that will never arrive.
//!
//! A missing message that no neighbor offers may only be late, because a smaller message has overtaken
//! it, and backpressure can delay it for any time. So the node polls its neighbors, and relies on the
//! one that revealed the gap. That neighbor relies on its own in turn, and the chain ends at the origin,
//! or where a node has disconnected. A message that nobody offers is lost once all neighbors have gone past
//! it. After [`LOSS_DELAY`], it is enough that this one neighbor has.
//!
//! The poll reveals the gap to the nodes further on, so that they wait at the same time instead of in turn.
//!
//! A lost message is no longer waited for, but it is still delivered if it does arrive.

use alloc::vec::Vec;

use super::engine::Engine;
use super::flow::has_flow_control;
use crate::interface::{Context, Notification};
use crate::types::{Duration, HandlerId, Instance, MessageId, NodeId};
use crate::wire::{Progress, StatusKind};

/// How long other paths get to offer a message that the neighbor who revealed it cannot supply.
const LOSS_DELAY: Duration = Duration::from_secs(3);
/// The interval between two polls about a message that nobody offers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Engine {
    /// Learns from a neighbor's status which messages exist, which it offers, and which are history.
    pub(super) fn on_progress_of_neighbor(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        progress: &Progress,
    ) {
        let Progress { origin, received, oldest, is_busy, .. } = *progress;
        let me = cx.me.instance;
        // The neighbor has forgotten the origin, for example by leaving and joining again.
        if progress.traffic.is_none()
            && let Some((_, source)) = self.seen.get_mut(origin).and_then(|it| it.expected.as_mut())
        {
            source.take_if(|source| source.node == from);
        }
        if received == 0 || (origin.node == me.node && origin.incarnation >= me.incarnation) {
            return;
        }
        let next = MessageId { origin, sequence: received.saturating_add(1) };
        let Some(seen) = self.seen.hear_of(next, cx.now, &cx.config.broadcast) else { return };
        match &progress.traffic {
            Some(traffic) if traffic.first <= received => {
                seen.merge_traffic(traffic, cx.now);
                seen.skip_to(seen.history(self.joined_at).min(received));
                seen.on_revealed(received, cx.routes.peer(from).map(|peer| peer.instance));
            }
            // The library's servers recover from the loss of their messages themselves.
            None if seen.traffic.is_none() => seen.skip_to(received),
            _ => {}
        }
        let first_needed = seen.received.saturating_add(1);
        if received < first_needed {
            return;
        }
        let Some(offer) = self.offer_of(cx, from, origin) else { return };
        offer.is_busy = is_busy;
        // What it has offered before may have been withdrawn since.
        let first_new = core::mem::replace(&mut offer.received, received).saturating_add(1);
        let oldest = oldest.unwrap_or(u64::MAX);
        self.record_offer(cx, from, origin, (oldest.max(first_new).max(first_needed), received));
        let first_supplied = self.missing.with_subject(origin).next().unwrap_or(oldest).min(oldest);
        self.withdraw_offer(cx, from, origin, (0, first_supplied.saturating_sub(1).min(received)));
        self.await_offered(cx, origin);
        let is_offered = self
            .missing
            .get_mut(origin)
            .is_some_and(|gap| gap.offers.iter().any(|offer| offer.numbers.contains(first_needed)));
        if !is_offered {
            self.missing.set_due_by(origin, cx.now);
        }
    }

    /// Learns from a neighbor's poll that the messages up to `last` exist, even of an unknown origin.
    pub(super) fn on_missing(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        progress: &Progress,
        last: u64,
    ) {
        let origin = progress.origin;
        let next = MessageId { origin, sequence: last.saturating_add(1) };
        if origin.node != cx.me.instance.node
            && let Some(traffic) = &progress.traffic
            && let Some(seen) = self.seen.hear_of(next, cx.now, &cx.config.broadcast)
        {
            seen.merge_traffic(traffic, cx.now);
            self.expect_up_to(cx, from, MessageId { origin, sequence: last });
            // The neighbor has already waited for messages that may only be late.
            self.missing.set_due_by(origin, cx.now);
        }
    }

    /// Withdraws a neighbor's offer for a hole in its cache, unless its store may have the messages.
    pub(super) fn on_hole(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        let stored = self.missing.with_subject(origin).next();
        let last = stored.map_or(last, |stored| last.min(stored.saturating_sub(1)));
        if first <= last {
            self.withdraw_offer(cx, from, origin, (first, last));
        }
    }

    /// Records that a neighbor has revealed an application message, and with it any gap before it.
    pub(super) fn expect_up_to(&mut self, cx: &Context<'_>, from: NodeId, last: MessageId) {
        let Some(seen) = self.seen.get_mut(last.origin) else { return };
        seen.on_revealed(last.sequence, cx.routes.peer(from).map(|peer| peer.instance));
        if seen.first_missing().is_some() {
            self.missing.get_or_insert(last.origin);
            self.missing.set_due_by(last.origin, cx.now + cx.config.broadcast.graft_timeout);
        }
    }

    /// Polls the neighbors for the first missing message of an origin if nobody offers it, and reports
    /// the loss once it is certain.
    pub(super) fn check_for_loss(&mut self, cx: &mut Context<'_>, origin: Instance) {
        let (Some(seen), Some(gap)) = (self.seen.get(origin), self.missing.get_mut(origin)) else {
            return;
        };
        // A node without links can tell nothing. It checks again when it has one.
        let Some((first, (expected, source))) =
            seen.first_missing().zip(seen.expected).filter(|_| self.links.len() > 0)
        else {
            gap.unoffered = None;
            return;
        };
        let offered = gap.offers.iter().filter_map(|offer| offer.numbers.first_from(first)).min();
        // `unoffered` is kept, because the offer may cover a hole in the neighbor's cache.
        if offered == Some(first) {
            return;
        }
        let since = gap.unoffered.filter(|(number, _)| *number == first).map_or(cx.now, |it| it.1);
        gap.unoffered = Some((first, since));
        let passed_by =
            |node| gap.offers.iter().find(|it| it.node == node).map_or(0, |it| it.received);
        // After a restart, the source might rely on this node in turn.
        let is_running =
            |it: &Instance| cx.routes.peer(it.node).is_some_and(|peer| peer.instance == *it);
        let source = source.filter(is_running).map(|it| it.node);
        let source =
            source.filter(|it| self.links.contains(*it) && has_flow_control(cx.routes, *it));
        let last_lost = match cx.now >= since + LOSS_DELAY {
            true => source.map_or(expected, passed_by),
            false => self.links.nodes().map(passed_by).min().unwrap_or_default(),
        };
        let last_lost =
            last_lost.min(expected).min(offered.map_or(u64::MAX, |offered| offered - 1));
        if last_lost >= first {
            return self.give_up(cx, origin, (first, last_lost));
        }
        // The first poll waits too, because the message may be on its way in another lane.
        gap.next_poll_at = gap.next_poll_at.max(since + cx.config.broadcast.graft_timeout);
        if cx.now >= gap.next_poll_at {
            gap.next_poll_at = cx.now + POLL_INTERVAL;
            let poll = StatusKind::Missing { last: expected };
            for node in self.links.nodes() {
                match has_flow_control(cx.routes, node) {
                    true => self.send_status(cx, node, poll.clone(), &[origin]),
                    false => self.exchange_holdings(cx, node),
                }
            }
        }
        let next_poll_at = self.missing.get_or_insert(origin).next_poll_at;
        let deadline = Some(since + LOSS_DELAY).filter(|deadline| *deadline > cx.now);
        self.missing.set_due_by(origin, deadline.map_or(next_poll_at, |at| at.min(next_poll_at)));
    }

    /// Stops waiting for the missing messages from `first` to `last`, and reports them.
    fn give_up(&mut self, cx: &mut Context<'_>, origin: Instance, (first, last): (u64, u64)) {
        let Some(seen) = self.seen.get_mut(origin) else { return };
        let first = first.max(seen.history(self.joined_at).saturating_add(1));
        let count = seen.numbers.count_missing(first, last);
        let handlers = seen.traffic.iter().flat_map(|traffic| &traffic.handlers);
        let missed = |(handler, used): &(HandlerId, u64)| {
            (*handler, seen.numbers.count_missing(first, last.min(*used)))
        };
        let by_handler: Vec<_> = handlers.map(missed).filter(|(_, count)| *count > 0).collect();
        seen.skip_to(last);
        self.missing.remove_subjects(origin, (0, last));
        self.flows.changed.insert(origin);
        self.release_acknowledged(cx, origin);
        // The next gap may have been waiting for as long.
        let next = self.seen.get(origin).and_then(|seen| seen.first_missing());
        if let Some(gap) = self.missing.get_mut(origin) {
            gap.unoffered = next.zip(gap.unoffered).map(|(next, (_, since))| (next, since));
            self.missing.set_due_by(origin, cx.now + Duration::from_millis(1));
        }
        if count > 0 {
            self.on_given_up(cx, count);
            self.report_loss(cx, origin, count, by_handler);
        }
    }

    /// Reports `count` messages that never arrived, and tells the subscribers of each handler how many of
    /// them may have been theirs.
    pub(super) fn report_loss(
        &mut self,
        cx: &mut Context<'_>,
        origin: Instance,
        count: u64,
        by_handler: Vec<(HandlerId, u64)>,
    ) {
        self.report_missed(cx, alloc::vec![(origin, count)], None);
        for (handler, count) in by_handler {
            if self.handlers.get(handler).is_some_and(|handler| !handler.has_store()) {
                cx.notify(Notification::SubscribersMissed { handler, count });
            }
        }
    }

    /// Removes the gap of an origin of which nothing is offered or expected any more.
    pub(super) fn remove_gap_if_closed(&mut self, origin: Instance) {
        let is_expected = self.seen.get(origin).is_some_and(|seen| seen.first_missing().is_some());
        if !is_expected && self.missing.get_mut(origin).is_some_and(|gap| gap.wait.is_none()) {
            for node in self.missing.remove(origin) {
                self.links.get_mut(node).into_iter().for_each(|link| link.offers -= 1);
            }
        }
    }

    /// Reports lost messages to the application, and starts anti-entropy for the affected store.
    /// `handler` is `None` for messages that never arrived, which may belong to any store.
    pub(super) fn report_missed(
        &mut self,
        cx: &mut Context<'_>,
        missed: Vec<(Instance, u64)>,
        handler: Option<HandlerId>,
    ) {
        if !missed.is_empty() {
            self.repair_stores(cx, handler);
        }
        for (origin, count) in missed {
            self.counters.missed = self.counters.missed.saturating_add(count);
            cx.notify(Notification::BroadcastsMissed { origin, count });
        }
    }
}
