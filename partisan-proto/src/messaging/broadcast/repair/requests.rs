//! Tree repair: requesting missing messages with GRAFT.
//!
//! Offered messages first get some time to arrive by eager push (the paper's first timeout). Then the
//! neighbors that offer them are asked in turn, each with a timeout that adapts to its link, like TCP's
//! retransmission timeout. Only the first is asked for a whole backlog at once (`probes.rs`).
//!
//! For a quiet origin the GRAFT makes the link eager, as in the paper. A busy origin is late because its
//! path is slow, and the next heartbeat would choose that path again. So the neighbor becomes its
//! *supplier* instead: it pushes that origin's messages, and no other neighbor does, for as long as the
//! origin is busy. Each change duplicates what is in flight, so each supplier that delivers is kept
//! twice as long as the one before, unless another neighbor warns that this node is about to be skipped.
//!
//! A GRAFT names each message, which takes more bytes than a small message in a batch. It is also limited
//! in length, so a link would idle between two of them. A node therefore names only the start of a backlog,
//! and requests all the rest at once.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::missing::{Offer, Request, Wait};
use super::{Decision, Path, Repair};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::flow::Supplier;
use crate::messaging::broadcast::log::Seen;
use crate::messaging::broadcast::run::{Run, last_id};
use crate::types::planted::Bug;
use crate::types::ranges::Ranges;
use crate::types::{Bounded, Duration, Instance, Instant, MessageId, NodeId};
use crate::wire::{Graft, MAX_ANNOUNCED, PlumtreeMessage, TreeId, Wanted};

/// The minimum timeout for the reply to a GRAFT.
const MIN_WAIT: Duration = Duration::from_millis(20);
/// After this many unanswered GRAFTs, a neighbor's offer is dropped.
const MAX_ATTEMPTS: u8 = 6;
/// The most messages that a request names one by one. Far more would overflow the send queue.
pub(super) const MAX_NAMED: usize = 8_192;
/// How long the first supplier is kept at least.
const MIN_TENURE: Duration = Duration::from_secs(1);

/// How many of the offered messages a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    /// A few, to compare the neighbor with those that were asked for all.
    Probe,
    /// All that remain after a probe.
    Rest,
    /// As many as fit into one GRAFT.
    Start,
    All,
}

/// What was known about a run before it arrived.
#[derive(Debug, Default)]
pub(crate) struct Expected {
    /// The neighbors that have it.
    pub(crate) holders: Vec<NodeId>,
    /// The one whose IHAVE shows the fewest hops, with their number.
    pub(crate) shortest: Option<(u8, NodeId)>,
    /// Whether it was requested from a neighbor's cache, without an IHAVE.
    pub(crate) is_from_anti_entropy: bool,
}

impl Repair {
    /// Starts the wait for an origin's offered messages, unless one is in progress.
    pub(super) fn await_offered(&mut self, cx: &Env<'_>, seen: &Seen, path: Path<'_>) {
        let origin = path.origin;
        let Some(gap) = self.missing.get_mut(origin).filter(|gap| gap.wait.is_none()) else {
            return;
        };
        let Some(first) = gap.first_offered(seen.numbers(origin)) else { return };
        let last = gap.last_offered();

        let offer = gap.offers.iter().find(|offer| offer.numbers.contains(first));
        let Some((from, route)) = offer.map(|offer| (offer.node, offer.route)) else { return };
        let own = route.map_or_else(|| path.trees.has_own(origin), |(_, own)| own);
        let timeout = self.eager_timeout(cx, from, own);
        self.set_wait(
            seen,
            origin,
            path.supplier.map(|it| it.node),
            (first, last),
            cx.now,
            cx.now + timeout,
        );
    }

    /// Starts the wait for a message that a neighbor has announced. It is over at once if this node has
    /// no parent in the tree, or if that neighbor is to push already: the IHAVE has crossed the GRAFT.
    pub(super) fn await_announced(
        &mut self,
        cx: &Env<'_>,
        seen: &Seen,
        path: Path<'_>,
        from: NodeId,
        id: MessageId,
        own: bool,
    ) {
        self.await_offered(cx, seen, path);
        let (_, tree) = path.trees.resolve(own, id.origin);
        let has_no_eager_path = match path.supplier {
            Some(supplier) => supplier.node == from,
            None => tree.is_orphan(cx.me.instance) || tree.is_grafted(from),
        };

        let Some(gap) = self.missing.get_mut(id.origin) else { return };
        // A GRAFT makes the link of an orphan its parent, which does not count as grafted.
        let is_asked = gap.request.as_ref().is_some_and(|request| request.node == from);
        let has_no_eager_path =
            has_no_eager_path || (is_asked && !path.is_busy && tree.is_eager(from));
        let Some(wait) = &mut gap.wait else { return };
        // IHAVEs that arrive together share the wait.
        if has_no_eager_path || wait.since == cx.now {
            wait.last = wait.last.max(id.sequence);
        }
        if has_no_eager_path {
            gap.expedite(None, cx.now);
            self.missing.set_due_by(id.origin, cx.now);
        }
    }

    /// How long to wait after an offer before sending GRAFT. This is the estimated delay of the eager
    /// push, but at least one round trip to the neighbor. It never exceeds `max_graft_timeout`.
    fn eager_timeout(&self, cx: &Env<'_>, from: NodeId, own: bool) -> Duration {
        let estimate = self.eager_delays[usize::from(own)].timeout();
        let round_trip = self.sources.get(&from).and_then(|it| it.round_trip).unwrap_or_default();
        let timeout = estimate.max(round_trip).min(cx.config.broadcast.max_graft_timeout);
        timeout.max(Duration::from_millis(1))
    }

    /// The timeout for the reply to a GRAFT (the paper's second timeout). It is two round trips, or the
    /// neighbor's usual reply time if that is longer. It doubles with each retry to the same neighbor,
    /// up to `max_graft_timeout`.
    pub(super) fn reply_timeout(&self, cx: &Env<'_>, node: NodeId, attempts: u8) -> Duration {
        let config = &cx.config.broadcast;
        let source = self.sources.get(&node);
        let estimate = source.and_then(|source| source.round_trip).map(|span| span * 2);
        let reply_delay = source.map(|source| source.reply_delay.timeout());
        let estimate = estimate.unwrap_or(config.graft_timeout / 2).max(MIN_WAIT);
        let estimate = estimate.max(reply_delay.unwrap_or_default());
        let backoff = 1 << attempts.saturating_sub(1);
        estimate.saturating_mul(backoff).min(config.max_graft_timeout.max(MIN_WAIT))
    }

    fn set_wait(
        &mut self,
        seen: &Seen,
        origin: Instance,
        supplier: Option<NodeId>,
        (first, last): (u64, u64),
        since: Instant,
        deadline: Instant,
    ) {
        let supplier = supplier.and_then(|node| self.sources.get(&node));
        let arrived = supplier.map_or(0, |source| source.arrived);
        if let Some(gap) = self.missing.get_mut(origin) {
            gap.wait = Some(Wait {
                last,
                since,
                deadline,
                first,
                received: seen.received(origin),
                arrived,
            });
            self.missing.set_due_by(origin, deadline);
        }
    }

    /// Updates the gap of an origin whose messages have just arrived.
    pub(crate) fn on_arrived(
        &mut self,
        cx: &mut Env<'_>,
        seen: &Seen,
        path: Path<'_>,
        from: NodeId,
        run: &Run,
    ) -> Expected {
        let first = &run[0];
        let last = last_id(run).sequence;
        let MessageId { origin, sequence } = first.id;
        let mut expected = Expected::default();
        self.missing.remove_subjects(origin, (sequence, last));
        self.on_messages(cx, from, run);
        let Some(gap) = self.missing.get_mut(origin) else { return expected };
        for offer in
            gap.offers.iter().filter(|it| it.numbers.missing(sequence, last).next().is_none())
        {
            expected.holders.push(offer.node);
            let announced = offer.route.map(|(hops, _)| (hops, offer.node));
            expected.shortest = expected.shortest.into_iter().chain(announced).min();
        }
        gap.last_sender = Some(from);

        let Some(wait) = gap.wait else { return expected };
        let numbers = seen.numbers(origin);
        // The estimates serve all origins, so they take only delays that a tree has caused.
        let is_sample =
            !path.is_paced && !seen.is_history(MessageId { origin, sequence: wait.first });
        let delay = cx.now.since(wait.since);
        let mut add_sample = || {
            if is_sample {
                self.eager_delays[usize::from(first.own)].add_sample(delay);
            }
        };

        let request = gap.request.as_mut().filter(|request| request.numbers.contains(sequence));
        if let Some(request) = request {
            let asked = request.node;
            let is_complete = request.numbers.skip_all_in(numbers).is_none();
            if asked == from {
                request.in_transit_until = cx.now;
            }
            if let Some(offer) = gap.offer(from).filter(|offer| offer.asked_at.is_some()) {
                expected.is_from_anti_entropy = offer.route.is_none();
                // After a retry it is ambiguous which GRAFT a reply belongs to (Karn's algorithm).
                if let (1, Some(at)) = (core::mem::take(&mut offer.attempts), offer.asked_at)
                    && let Some(source) = self.sources.get_mut(&from)
                {
                    source.reply_delay.add_sample(cx.now.since(at));
                }
                // Later messages of a quiet origin were announced after the wait began.
                if is_sample && (path.is_busy || sequence == wait.first) {
                    self.recent.remember(first.id, wait.since, from);
                }
            } else if is_complete {
                // It arrived by eager push, so the GRAFTs were spurious.
                cx.counters.spurious_grafts += 1;
                add_sample();
            }
            if is_complete {
                gap.expedite(Some(asked), cx.now);
            }
        }

        if gap.first_offered(numbers).is_none_or(|first| first > wait.last) {
            if gap.request.take().is_none() {
                add_sample();
            }
            gap.wait = None;
            self.await_offered(cx, seen, path);
            self.remove_gap_if_closed(seen, origin);
        } else if gap.wait.is_some_and(|wait| wait.deadline <= cx.now) {
            self.missing.set_due_by(origin, cx.now);
        }
        expected
    }

    /// Notes a neighbor that is still sending earlier messages, and updates the delay estimate when a late eager
    /// push duplicates a requested message.
    pub(crate) fn on_duplicate(&mut self, cx: &mut Env<'_>, from: NodeId, run: &Run, own: bool) {
        self.on_messages(cx, from, run);
        let MessageId { origin, sequence } = last_id(run);
        if let Some(gap) = self.missing.get_mut(origin)
            && gap.wait.is_some_and(|wait| sequence < wait.first)
            && let Some(offer) = gap.offer(from)
        {
            offer.duplicate_at = Some(cx.now);
        }

        if let Some(since) = self.recent.take(run[0].id, from) {
            self.eager_delays[usize::from(own)].add_sample(cx.now.since(since));
            cx.counters.spurious_grafts += 1;
        }
    }

    /// Extends the wait for a reply, because the neighbor says that it is in transit. Returns `false` if
    /// the neighbor was not asked.
    pub(super) fn on_in_transit(&mut self, cx: &Env<'_>, from: NodeId, id: MessageId) -> bool {
        let Some(gap) = self.missing.get_mut(id.origin) else { return false };
        let Some(offer) = gap.offer(from).filter(|offer| offer.asked_at.is_some()) else {
            return false;
        };
        offer.attempts = offer.attempts.min(1);
        offer.probe.on_answer(cx.now);
        // The notice of a probe says nothing about the rest of the backlog, unless that was requested there too.
        // Even then it must not stop probes that have begun, because the debtor may die.
        let (was_probed, is_debtor) = (offer.was_probed, offer.requested > 0);
        if (!was_probed || (is_debtor && !gap.has_rival(from, id.sequence)))
            && let Some(request) = &mut gap.request
        {
            // After a quarter of the cache's age limit, other neighbors still have the message.
            request.in_transit_until = cx.now + cx.config.broadcast.cache.age / 4;
            request.in_transit = request.in_transit.into_iter().chain([id.sequence]).min();
            request.node = from;
        }
        true
    }

    /// Handles a neighbor's warning that this node is about to be skipped, by asking that neighbor.
    pub(crate) fn on_warning(
        &mut self,
        cx: &mut Env<'_>,
        seen: &mut Seen,
        path: Path<'_>,
        from: NodeId,
    ) -> Option<Decision> {
        let gap = self.missing.get_mut(path.origin)?;
        // Even the supplier must be asked, because it does not push what it had before it took over.
        let has_asked = gap.request.as_ref().is_some_and(|request| request.node == from);
        let is_settled =
            |it: Supplier| (it.node == from && has_asked) || cx.now < it.since + MIN_TENURE;
        if path.supplier.is_some_and(is_settled) {
            return None;
        }

        // The warning is about live messages, so history that only others have does not matter.
        let first_live = seen.received(path.origin).saturating_add(1);
        // This also removes what has arrived from the offers.
        gap.first_offered(seen.numbers(path.origin))?;
        let first =
            gap.offers.iter().filter_map(|offer| offer.numbers.first_from(first_live)).min()?;
        gap.offer(from).filter(|offer| offer.numbers.contains(first))?;
        // A late debtor must not displace the neighbor that may replace it.
        if gap.has_rival(from, first) {
            return None;
        }
        self.request(cx, seen, path, from, Extent::All)
    }

    /// The first offered message of an origin, if its wait is over. Otherwise the wait goes on or begins.
    pub(crate) fn first_overdue(
        &mut self,
        cx: &Env<'_>,
        seen: &Seen,
        path: Path<'_>,
    ) -> Option<u64> {
        let gap = self.missing.get_mut(path.origin)?;
        let first = gap.first_offered(seen.numbers(path.origin));
        let Some(wait) = gap.wait.filter(|wait| first.is_some_and(|first| first <= wait.last))
        else {
            gap.wait = None;
            gap.request = None;
            self.await_offered(cx, seen, path);
            return None;
        };

        if first.is_some_and(|first| gap.successor(first, cx.now).is_some()) {
            return first;
        }
        if cx.now < wait.deadline {
            self.missing.set_due_by(path.origin, wait.deadline);
            return None;
        }

        // A notice holds only for the rest of its request. Other messages may be offered at any time.
        if let Some(request) =
            gap.request.as_mut().filter(|request| cx.now < request.in_transit_until)
        {
            // After a late notice, the request may be for more than that neighbor has.
            let offer = gap.offers.iter().find(|offer| offer.node == request.node);
            let is_covered = |(first, offer): (u64, &Offer)| {
                request.numbers.contains(first) && offer.numbers.contains(first)
            };
            if request.in_transit <= first && first.zip(offer).is_some_and(is_covered) {
                let due = request.in_transit_until.min(cx.now + cx.config.broadcast.graft_timeout);
                self.missing.set_due_by(path.origin, due);
                return None;
            }
            request.in_transit_until = cx.now;
        }
        first
    }

    /// The paper's `Timer`: asks a neighbor for the overdue messages from `first` on, unless it is sending them.
    pub(crate) fn on_overdue(
        &mut self,
        cx: &mut Env<'_>,
        seen: &mut Seen,
        path: Path<'_>,
        first: u64,
    ) -> Option<Decision> {
        let origin = path.origin;
        let gap = self.missing.get_mut(origin)?;
        let wait = gap.wait?;

        // History must not hide that the live messages have stopped.
        let received = seen.received(origin);
        let is_history = first <= received;
        let live = gap.stalled_live(received).filter(|_| is_history && !path.is_paced);
        if let Some(node) = gap.successor(first, cx.now) {
            return self.request(cx, seen, path, node, Extent::Rest);
        }
        if let Some(live) = live {
            let node = self.choose_source(seen, path, live)?;
            return self.request_or_probe(cx, seen, path, node, live, Extent::All);
        }

        let has_first = |node: &NodeId| {
            gap.offers.iter().any(|offer| offer.node == *node && offer.numbers.contains(first))
        };
        let (answered, overdue) = match &gap.request {
            Some(request) if request.numbers.is_empty() => (Some(request.node), None),
            request => (None, request.as_ref().map(|request| request.node)),
        };
        if let Some(node) = answered.filter(has_first) {
            return self.request_or_probe(cx, seen, path, node, first, Extent::All);
        }

        // Evictions advance `first` too, but only an arrival is progress.
        let has_progress = seen.numbers(origin).first_from(wait.first).is_some_and(|it| it < first);
        // A supplier that delivers is kept for its tenure, and while the delay is not its fault.
        let is_kept = |supplier: &Supplier| {
            let tenure = MIN_TENURE * (1 << supplier.predecessors.min(6));
            let is_active =
                self.sources.get(&supplier.node).is_some_and(|it| it.arrived > wait.arrived);
            is_active && (path.is_paced || is_history || cx.now < supplier.since + tenure)
        };
        let sending_history = overdue.filter(|_| is_history && has_progress);
        let kept = [sending_history, path.supplier.filter(is_kept).map(|it| it.node)];
        let kept = kept.into_iter().flatten().find(has_first);
        let node = kept.or_else(|| self.choose_source(seen, path, first))?;

        let gap = self.missing.get_mut(origin)?;
        let supplier = path.supplier.map(|it| it.node);
        // A former supplier has dropped its queue, even if the last message came from it.
        let is_sending = gap.last_sender == Some(node) && supplier.is_none_or(|it| it == node);
        if has_progress && (kept.is_some() || is_sending) {
            // The timeout counts from its last reply, because it may have dropped the others.
            let is_debtor = gap.offer(node).is_some_and(|offer| offer.requested > 0);
            let last_reply = self.sources.get(&node).and_then(|source| source.last_reply);
            let since = match (&gap.request, last_reply) {
                (Some(request), _) if request.node == node => request.in_transit_until,
                (_, Some((at, _))) if is_debtor => at,
                _ => cx.now,
            };
            let earliest = cx.now + cx.config.broadcast.graft_timeout;
            let deadline = earliest.max(since + self.reply_timeout(cx, node, 1));
            self.set_wait(seen, origin, supplier, (first, wait.last), wait.since, deadline);
            return None;
        }

        let unanswered = overdue.and_then(|node| gap.offer(node)).filter(|it| it.attempts > 0);
        let unanswered = unanswered.and_then(|offer| Some((offer.node, offer.asked_at?)));
        let is_hole = seen.numbers(origin).last() > Some(first);
        // A repeated request only checks whether the first messages were dropped.
        let is_repeated = overdue == Some(node) || (is_sending && !is_hole);
        // The requested messages may be queued behind duplicates, and then each request would add more of those.
        let duplicate_at = gap.offer(node).and_then(|it| it.duplicate_at);
        if is_repeated
            && let Some(deadline) = duplicate_at.map(|at| at + self.reply_timeout(cx, node, 1))
            && cx.now < deadline
        {
            self.set_wait(seen, origin, supplier, (first, wait.last), wait.since, deadline);
            return None;
        }

        let extent = if is_repeated { Extent::Start } else { Extent::All };
        if let Some((late, asked_at)) = unanswered
            && self.next_probe_at(cx, origin, first, node).is_none()
        {
            self.sources.get_mut(&late)?.reply_delay.add_sample(cx.now.since(asked_at));
        }
        self.request_or_probe(cx, seen, path, node, first, extent)
    }

    /// Asks a neighbor for the messages from `first` on. If a neighbor owes them already, it sends a probe
    /// or goes on waiting.
    fn request_or_probe(
        &mut self,
        cx: &mut Env<'_>,
        seen: &mut Seen,
        path: Path<'_>,
        node: NodeId,
        first: u64,
        extent: Extent,
    ) -> Option<Decision> {
        let gap = self.missing.get(path.origin)?;
        if !gap.is_owed(first) {
            return self.request(cx, seen, path, node, extent);
        }

        let wait = gap.wait?;
        let Some(deadline) = self.next_probe_at(cx, path.origin, first, node) else {
            return self.request(cx, seen, path, node, Extent::Probe);
        };
        let supplier = path.supplier.map(|it| it.node);
        self.set_wait(seen, path.origin, supplier, (first, wait.last), wait.since, deadline);
        None
    }

    /// Chooses the neighbor to ask for the messages from `first` on.
    fn choose_source(&mut self, seen: &Seen, path: Path<'_>, first: u64) -> Option<NodeId> {
        let origin = path.origin;
        let is_hole = seen.numbers(origin).last() > Some(first);
        // A sender may have moved to its own tree since. The root of the shared one is a poor supplier.
        let (_, tree) = if is_hole && path.is_busy {
            path.trees.resolve(true, origin)
        } else {
            self.tree_of_offers(path.trees, origin)
        };

        // Asking an eager neighbor changes no tree. But unless it has announced the message or sent a
        // later one, it is the one that is slow.
        let rank = |offer: &Offer| match tree.is_eager(offer.node) {
            true if is_hole || (offer.route.is_some() && !offer.is_busy) => 0,
            false => 1,
            true => 2,
        };
        let round_trip = |node| self.sources.get(&node)?.round_trip;
        self.missing.get_mut(origin)?.choose(first, round_trip, rank)
    }

    /// Asks a neighbor for the missing messages that it offers.
    fn request(
        &mut self,
        cx: &mut Env<'_>,
        seen: &mut Seen,
        path: Path<'_>,
        node: NodeId,
        extent: Extent,
    ) -> Option<Decision> {
        let origin = path.origin;
        let quota = (cx.config.broadcast.max_missing / self.missing.len()).max(1);
        let gap = self.missing.get_mut(origin)?;
        let wait = gap.wait?;
        if Bug::GraftsOnce.is_planted() && gap.request.is_some() {
            gap.wait = Some(Wait { deadline: Instant::FAR_FUTURE, ..wait });
            return None;
        }

        let offer = gap.offer(node)?;
        offer.attempts += 1;
        offer.asked_at = Some(cx.now);
        offer.was_probed = false;
        let attempts = offer.attempts;
        if attempts > MAX_ATTEMPTS {
            // Its next status renews the offer.
            offer.attempts = 0;
            offer.received = 0;
            offer.forget_requests();
            gap.unoffered = None;
            let count = gap.request.as_ref().map_or(0, |request| request.numbers.count());
            self.withdraw_offer(cx, seen, node, origin, (0, u64::MAX));
            return Some(Decision::Unanswered(count));
        }

        let is_busy = offer.is_busy || path.is_busy;
        // The probe of a busy origin changes neither its tree nor its supplier.
        let route = offer.route.filter(|_| !is_busy);
        let is_supply = match extent {
            Extent::Probe => false,
            Extent::Rest => is_busy && offer.is_busy,
            Extent::Start | Extent::All => is_busy,
        };
        // The neighbor will push only what comes next, so the later offers would wait for another timeout.
        let arrived = seen.numbers(origin);
        let wanted = offer.numbers.iter().flat_map(|(first, last)| arrived.missing(first, last));
        let max_named =
            if is_supply || extent == Extent::Start { MAX_ANNOUNCED } else { MAX_NAMED };
        let mut named: Vec<u64> = wanted.take(max_named.min(quota)).collect();
        let mut rest = Ranges::EMPTY;
        if is_supply && extent != Extent::Start {
            rest = offer.numbers.clone();
            rest.remove_range(0, *named.last()?);
            rest.remove_all(arrived);
        }

        let numbers: Ranges = named.iter().map(|it| (*it, *it)).chain(rest.iter()).collect();
        let awaited = (*named.first()?, wait.last.max(numbers.last()?));
        if is_supply {
            gap.on_supplier();
        } else {
            gap.on_request(cx, &self.sources, node, &mut named, extent == Extent::Probe);
        }
        let count = rest.count().saturating_add(named.len() as u64);
        cx.counters.grafts = cx.counters.grafts.saturating_add(count);
        gap.request = Some(Request { node, numbers, in_transit_until: cx.now, in_transit: None });

        let timeout = self.reply_timeout(cx, node, attempts);
        if is_supply {
            // Its reply shares a busy uplink, so the round trip says little about how long it takes.
            let deadline = cx.now + timeout.max(cx.config.broadcast.graft_timeout);
            self.set_wait(seen, origin, Some(node), awaited, wait.since, deadline);
            return Some(Decision::Supply { node, named, rest });
        }
        let supplier = path.supplier.map(|it| it.node);
        self.set_wait(seen, origin, supplier, awaited, wait.since, cx.now + timeout);
        let tree = route.map(|(_, own)| path.trees.resolve(own, origin)).map(|(id, _)| id);
        Some(Decision::Graft { node, tree, named })
    }

    /// Requests messages by name, in as many GRAFTs as they need.
    pub(crate) fn send_grafts(
        &self,
        cx: &mut Env<'_>,
        node: NodeId,
        tree: Option<TreeId>,
        origin: Instance,
        sequences: &[u64],
    ) {
        for chunk in sequences.chunks(MAX_ANNOUNCED) {
            let wanted = Bounded::from_first(chunk.iter().map(|sequence| {
                let id = MessageId { origin, sequence: *sequence };
                let subject = self.missing.subjects.get(&id).map(|(subject, _)| subject.clone());
                Wanted { id, subject }
            }));
            let graft = Box::new(Graft { tree, wanted });
            cx.send_plumtree(node, PlumtreeMessage::Graft(graft));
        }
    }
}
