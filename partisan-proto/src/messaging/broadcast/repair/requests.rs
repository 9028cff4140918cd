//! Tree repair: requesting missing messages with GRAFT.
//!
//! Offered messages first get some time to arrive by eager push (the paper's first timeout). Then the
//! neighbors that offer them are asked in turn, each with a timeout that adapts to its link, like TCP's
//! retransmission timeout. One that is sending is kept (`fetch.rs`).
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

use super::fetch::{MIN_TENURE, tenure};
use super::missing::{Offer, Wait};
use super::{Decision, Path, Repair};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::flow::Supplier;
use crate::messaging::broadcast::log::Seen;
use crate::messaging::broadcast::run::{Run, last_id};
use crate::types::planted::Bug;
use crate::types::{Bounded, Duration, Instance, Instant, MessageId, NodeId};
use crate::wire::{Graft, MAX_ANNOUNCED, PlumtreeMessage, TreeId, Wanted};

/// The minimum timeout for the reply to a GRAFT.
const MIN_WAIT: Duration = Duration::from_millis(20);
/// After this many unanswered GRAFTs, a neighbor's offer is dropped.
const MAX_ATTEMPTS: u8 = 6;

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
    /// no parent in the tree, or if that neighbor is to push already: the IHAVE has crossed the GRAFT, or
    /// the heartbeat that made it the parent.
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
        let is_asked = gap.fetch.as_ref().is_some_and(|fetch| fetch.source == from);
        let has_no_eager_path =
            has_no_eager_path || (is_asked && !path.is_busy && tree.is_eager(from));
        let Some(wait) = &mut gap.wait else { return };
        // Race: a message can pass a new parent too early, and the former one too late. Under load, the former one may
        // still have a whole window queued. A backlog keeps its wait, and so does an origin without known
        // application traffic, whose messages are mostly the library's.
        let has_missed_both_parents = tree.is_parent(from)
            && path.supplier.is_none()
            && !path.is_loaded
            && wait.first == id.sequence
            && seen.traffic(id.origin).is_some();
        let has_no_eager_path = has_no_eager_path || has_missed_both_parents;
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
    /// neighbor's usual reply time if that is longer. It doubles with each retry,
    /// up to `max_graft_timeout`.
    pub(super) fn reply_timeout(&self, cx: &Env<'_>, node: NodeId, retries: u8) -> Duration {
        let config = &cx.config.broadcast;
        let source = self.sources.get(&node);
        let estimate = source.and_then(|source| source.round_trip).map(|span| span * 2);
        let reply_delay = source.map(|source| source.reply_delay.timeout());
        let estimate = estimate.unwrap_or(config.graft_timeout / 2).max(MIN_WAIT);
        let estimate = estimate.max(reply_delay.unwrap_or_default());
        let backoff = 1 << retries.min(16);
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

        if let Some(fetch) = gap.fetch.as_mut().filter(|fetch| fetch.numbers.contains(sequence)) {
            let asked = fetch.source;
            let is_complete = fetch.numbers.skip_all_in(numbers).is_none();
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
                gap.cancel_except(cx, origin, from);
                gap.expedite(Some(asked), cx.now);
            }
        }

        if gap.first_offered(numbers).is_none_or(|first| first > wait.last) {
            if gap.fetch.take().is_none() {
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

    /// Updates the delay estimate when a late eager push duplicates a requested message. The copy of an earlier
    /// source says nothing about the tree.
    pub(crate) fn on_duplicate(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        id: MessageId,
        own: bool,
    ) {
        let is_reply = self.sources.get(&from).is_some_and(|source| source.was_asked_for(id));
        if !is_reply && let Some(since) = self.recent.take(id, from) {
            self.eager_delays[usize::from(own)].add_sample(cx.now.since(since));
            cx.counters.spurious_grafts += 1;
        }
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
        let has_asked = gap.fetch.as_ref().is_some_and(|fetch| fetch.source == from);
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
        gap.offer_of(from, first)?;
        self.request(cx, seen, path, from)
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
            gap.fetch = None;
            self.await_offered(cx, seen, path);
            return None;
        };

        if cx.now < wait.deadline {
            self.missing.set_due_by(path.origin, wait.deadline);
            return None;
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
        let gap = self.missing.get(origin)?;
        let wait = gap.wait?;

        // History must not hide that the live messages have stopped.
        let received = seen.received(origin);
        let is_history = first <= received;
        let live = gap.stalled_live(received).filter(|_| is_history && !path.is_paced);
        if let Some(live) = live
            && self.active_source(cx, seen, origin, live).is_none()
        {
            let node = self.choose_source(seen, path, live)?;
            return self.request(cx, seen, path, node);
        }

        // A source that has sent all that it was asked for is asked for what it has offered since.
        let fetch = gap.fetch.as_ref();
        if let Some(fetch) = fetch.filter(|fetch| fetch.numbers.is_empty())
            && gap.offer_of(fetch.source, first).is_some()
        {
            return self.request(cx, seen, path, fetch.source);
        }

        // A source or a supplier that delivers is kept for its tenure, and while the delay is not its fault.
        let active = self.active_source(cx, seen, origin, first);
        let source =
            active.filter(|(_, has_ended)| path.is_paced || !has_ended).map(|(node, _)| node);
        let supplier = path.supplier.filter(|supplier| {
            self.sources.get(&supplier.node).is_some_and(|it| it.arrived > wait.arrived)
                && gap.offer_of(supplier.node, first).is_some()
                && (path.is_paced
                    || is_history
                    || cx.now < supplier.since + tenure(supplier.predecessors))
        });
        let kept = source.or_else(|| supplier.map(|it| it.node));
        let late = fetch.filter(|fetch| !fetch.numbers.is_empty()).map(|fetch| fetch.source);
        let last_sender = gap.last_sender;
        let node = kept.or_else(|| self.choose_source(seen, path, first))?;

        // Evictions advance `first` too, but only an arrival is progress. A former supplier has dropped its
        // queue, even if the last message came from it.
        let has_progress = seen.numbers(origin).first_from(wait.first).is_some_and(|it| it < first);
        let supplier = path.supplier.map(|it| it.node);
        let is_pushing = last_sender == Some(node) && supplier.is_none_or(|it| it == node);
        let awaited = (first, wait.last);
        let earliest = cx.now + cx.config.broadcast.graft_timeout;
        if active.is_some_and(|(source, _)| source == node) {
            // The wait begins anew, or the time of a whole transfer would pass for the delay of an eager push.
            self.set_wait(seen, origin, supplier, awaited, cx.now, earliest);
            return None;
        }
        if has_progress && (kept.is_some() || is_pushing) {
            let deadline = earliest.max(cx.now + self.reply_timeout(cx, node, 0));
            self.set_wait(seen, origin, supplier, awaited, wait.since, deadline);
            return None;
        }

        let gap = self.missing.get_mut(origin)?;
        if let Some(offer) = late.and_then(|node| gap.offer(node)).filter(|it| it.attempts > 0) {
            let source = self.sources.get_mut(&offer.node)?;
            source.reply_delay.add_sample(cx.now.since(offer.asked_at?));
        }
        self.request(cx, seen, path, node)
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
        // later one, it is the one that is slow. History has nothing to do with the tree.
        let rank = |offer: &Offer| match tree.is_eager(offer.node) {
            _ if first <= seen.received(origin) => 0,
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
    ) -> Option<Decision> {
        let origin = path.origin;
        let quota = (cx.config.broadcast.max_missing / self.missing.len()).max(1);
        let gap = self.missing.get_mut(origin)?;
        let wait = gap.wait?;
        if Bug::GraftsOnce.is_planted() && gap.fetch.is_some() {
            gap.wait = Some(Wait { deadline: Instant::FAR_FUTURE, ..wait });
            return None;
        }

        let offer = gap.offer(node)?;
        offer.attempts += 1;
        offer.asked_at = Some(cx.now);
        let attempts = offer.attempts;
        if attempts > MAX_ATTEMPTS {
            // Its next status renews the offer.
            offer.attempts = 0;
            offer.received = 0;
            gap.unoffered = None;
            let count = gap.fetch.as_ref().map_or(0, |fetch| fetch.numbers.count());
            self.withdraw_offer(cx, seen, node, origin, (0, u64::MAX));
            return Some(Decision::Unanswered(count));
        }

        let is_busy = offer.is_busy || path.is_busy;
        let route = offer.route;
        // The neighbor will push only what comes next, so the later offers would wait for another timeout.
        let mut numbers = offer.numbers.clone();
        numbers.remove_all(seen.numbers(origin));
        let wanted = numbers.iter().flat_map(|(first, last)| first..=last);
        let named = Vec::from_iter(wanted.take(MAX_ANNOUNCED.min(quota)));
        let mut rest = numbers.clone();
        rest.remove_range(0, *named.last()?);

        let awaited = (*named.first()?, wait.last.max(numbers.last()?));
        cx.counters.grafts = cx.counters.grafts.saturating_add(numbers.count());
        let turn = self.begin_fetch(cx, origin, node, numbers)?.turn;
        let timeout = self.reply_timeout(cx, node, turn.max(attempts - 1));
        if is_busy {
            // Its reply shares a busy uplink, so the round trip says little about how long it takes.
            let deadline = cx.now + timeout.max(cx.config.broadcast.graft_timeout);
            self.set_wait(seen, origin, Some(node), awaited, wait.since, deadline);
            return Some(Decision::Supply { node, named, rest });
        }
        let supplier = path.supplier.map(|it| it.node);
        self.set_wait(seen, origin, supplier, awaited, wait.since, cx.now + timeout);
        let tree = route.map(|(_, own)| path.trees.resolve(own, origin)).map(|(id, _)| id);
        Some(Decision::Graft { node, tree, named, rest })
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
