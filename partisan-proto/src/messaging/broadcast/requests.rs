//! Tree repair: requesting missing messages with GRAFT.
//!
//! Offered messages first get some time to arrive by eager push (the paper's first timeout). Then the
//! neighbors that offer them are asked in turn, each with a timeout that adapts to its link, like TCP's
//! retransmission timeout.
//!
//! For a quiet origin the GRAFT makes the link eager, as in the paper. A busy origin is late because its
//! path is slow, and the next heartbeat would choose that path again. So the neighbor becomes its
//! *supplier* instead: it pushes that origin's messages, and no other neighbor does, for as long as the
//! origin is busy. Each change duplicates what is in flight, so each supplier that delivers is kept
//! twice as long as the one before, unless another neighbor warns that this node is about to be skipped.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::engine::Engine;
use super::flow::has_flow_control;
use super::missing::{Offer, Request, Staleness, Supplier, Wait};
use super::questions::Query;
use super::tree::Tree;
use crate::interface::{Context, Question};
use crate::types::planted::Bug;
use crate::types::ranges::Ranges;
use crate::types::{Bounded, Duration, Instance, Instant, MessageId, NodeId};
use crate::wire::{
    ControlMessage, Graft, MAX_ANNOUNCED, PlumtreeMessage, StatusKind, TreeId, Wanted,
};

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
    /// As many as fit into one GRAFT.
    Start,
    All,
}

/// What was known about a run before it arrived.
#[derive(Debug, Default)]
pub(super) struct Expected {
    /// The neighbors that have it.
    pub(super) holders: Vec<NodeId>,
    /// The one whose IHAVE shows the fewest hops, with their number.
    pub(super) shortest: Option<(u8, NodeId)>,
    /// Whether it was requested from a neighbor's cache, without an IHAVE.
    pub(super) is_from_anti_entropy: bool,
}

impl Engine {
    /// Starts the wait for an origin's offered messages, unless one is in progress.
    pub(super) fn await_offered(&mut self, cx: &Context<'_>, origin: Instance) {
        let Some(gap) = self.missing.get_mut(origin).filter(|gap| gap.wait.is_none()) else {
            return;
        };
        let Some(first) = gap.first_offered(self.seen.numbers(origin)) else { return };
        let last = gap.last_offered();
        let offer = gap.offers.iter().find(|offer| offer.numbers.contains(first));
        let Some((from, route)) = offer.map(|offer| (offer.node, offer.route)) else { return };
        let own = route.map_or_else(|| self.own.contains_key(&origin), |(_, own)| own);
        let timeout = self.eager_timeout(cx, from, own);
        self.set_wait(origin, (first, last), cx.now, cx.now + timeout);
    }

    /// Starts the wait for a message that a neighbor has announced. It is over at once if this node has
    /// no parent in the tree, or if that neighbor is to push already: the IHAVE has crossed the GRAFT.
    pub(super) fn await_announced(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        id: MessageId,
        own: bool,
    ) {
        self.await_offered(cx, id.origin);
        let has_no_eager_path = match self.supplier(id.origin) {
            Some(supplier) => supplier.node == from,
            None => self
                .tree(self.known_tree(own, id))
                .is_some_and(|tree| tree.is_orphan(cx.me.instance) || tree.is_grafted(from)),
        };
        let Some(gap) = self.missing.get_mut(id.origin) else { return };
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
    fn eager_timeout(&self, cx: &Context<'_>, from: NodeId, own: bool) -> Duration {
        let estimate = self.eager_delays[usize::from(own)].timeout();
        let round_trip = self.links.round_trip(from).unwrap_or_default();
        let timeout = estimate.max(round_trip).min(cx.config.broadcast.max_graft_timeout);
        timeout.max(Duration::from_millis(1))
    }

    fn set_wait(
        &mut self,
        origin: Instance,
        (first, last): (u64, u64),
        since: Instant,
        deadline: Instant,
    ) {
        let supplier = self.supplier(origin).and_then(|supplier| self.links.get(supplier.node));
        let arrived = supplier.map_or(0, |link| link.arrived);
        if let Some(gap) = self.missing.get_mut(origin) {
            gap.wait = Some(Wait { last, since, deadline, first, arrived });
            self.missing.set_due_by(origin, deadline);
        }
    }

    pub(super) fn supplier(&self, origin: Instance) -> Option<Supplier> {
        self.flows.all.get(&origin)?.supplier
    }

    /// Updates the gap of an origin whose messages from `first` to `last` have just arrived.
    pub(super) fn on_arrived(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        first: MessageId,
        last: u64,
        own: bool,
    ) -> Expected {
        let MessageId { origin, sequence } = first;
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
        let seen = self.seen.numbers(origin);
        let request = gap.request.as_mut().filter(|request| request.numbers.contains(sequence));
        if let Some(request) = request {
            let asked = request.node;
            let is_complete = request.numbers.skip_all_in(seen).is_none();
            if asked == from {
                request.in_transit_until = cx.now;
            }
            if let Some(offer) = gap.offer(from).filter(|offer| offer.asked_at.is_some()) {
                expected.is_from_anti_entropy = offer.route.is_none();
                // After a retry it is ambiguous which GRAFT a reply belongs to (Karn's algorithm).
                if let (1, Some(at)) = (core::mem::take(&mut offer.attempts), offer.asked_at) {
                    self.links.sample_reply_time(from, cx.now.since(at));
                }
                self.recent.remember(first, wait.since, from);
            } else if is_complete {
                // It arrived by eager push, so the GRAFTs were spurious.
                self.counters.spurious_grafts += 1;
                self.eager_delays[usize::from(own)].add_sample(cx.now.since(wait.since));
            }
            if is_complete {
                gap.expedite(Some(asked), cx.now);
            }
        }
        if gap.first_offered(seen).is_none_or(|first| first > wait.last) {
            if gap.request.take().is_none() {
                self.eager_delays[usize::from(own)].add_sample(cx.now.since(wait.since));
            }
            gap.wait = None;
            self.await_offered(cx, origin);
            self.remove_gap_if_closed(origin);
        } else if gap.wait.is_some_and(|wait| wait.deadline <= cx.now) {
            self.missing.set_due_by(origin, cx.now);
        }
        expected
    }

    /// Updates the delay estimate when a late eager push duplicates a requested message.
    pub(super) fn sample_duplicate_delay(&mut self, cx: &Context<'_>, from: NodeId, id: MessageId) {
        if let Some(since) = self.recent.take(id, from) {
            let own = self.own.contains_key(&id.origin);
            self.eager_delays[usize::from(own)].add_sample(cx.now.since(since));
            self.counters.spurious_grafts += 1;
        }
    }

    /// Extends the wait for a reply, because the neighbor says that it is in transit. Returns `false` if
    /// the neighbor was not asked.
    pub(super) fn on_in_transit(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        origin: Instance,
    ) -> bool {
        let Some(gap) = self.missing.get_mut(origin) else { return false };
        let Some(offer) = gap.offer(from).filter(|offer| offer.asked_at.is_some()) else {
            return false;
        };
        offer.attempts = offer.attempts.min(1);
        if let Some(request) = &mut gap.request {
            // After a quarter of the cache's age limit, other neighbors still have the message.
            request.in_transit_until = cx.now + cx.config.broadcast.cache.age / 4;
            request.node = from;
        }
        true
    }

    /// Removes messages from a neighbor's offer, because it cannot supply them. They exist, so they
    /// count as lost unless they arrive.
    pub(super) fn withdraw_offer(
        &mut self,
        cx: &Context<'_>,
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
        if let Some(request) = gap.request.as_mut().filter(|request| request.node == from) {
            request.numbers.remove_range(first, last);
            if request.numbers.skip_all_in(self.seen.numbers(origin)).is_none() {
                // A denial answers the request. Otherwise a status with many holes would be dropped and
                // renewed forever, and each time restart the wait before a loss is reported.
                if let Some(offer) = gap.offer(from).filter(|offer| highest <= offer.received) {
                    offer.attempts = 0;
                }
                gap.expedite(Some(from), cx.now);
            }
        }
        self.seen.get_mut(origin).into_iter().for_each(|seen| seen.on_revealed(highest, None));
        self.missing.set_due_by(origin, cx.now);
    }

    /// Forgets a neighbor that is no longer a link, and asks others for what it would have sent.
    pub(super) fn forget_offers(&mut self, cx: &Context<'_>, node: NodeId) {
        for (origin, flow) in self.flows.all.iter_mut() {
            if flow.supplier.take_if(|supplier| supplier.node == node).is_some() {
                self.flows.changed.insert(*origin);
            }
        }
        for origin in self.missing.origins() {
            self.withdraw_offer(cx, node, origin, (0, u64::MAX));
            if let Some(gap) = self.missing.get_mut(origin) {
                gap.offers.retain(|offer| offer.node != node);
                // The other links get their full time to offer what this one would have sent.
                gap.unoffered = None;
            }
        }
    }

    /// Shortens the wait for a neighbor's replies, because they may have been lost with a lane.
    pub(super) fn on_replies_lost(&mut self, cx: &Context<'_>, node: NodeId) {
        let soon = cx.now + cx.config.broadcast.max_graft_timeout;
        for origin in self.missing.origins() {
            let request = self.missing.get_mut(origin).and_then(|gap| gap.request.as_mut());
            if let Some(request) = request.filter(|request| request.node == node) {
                request.in_transit_until = request.in_transit_until.min(soon);
                self.missing.set_due_by(origin, soon);
            }
        }
    }

    /// Looks for another parent in a tree after the loss of one, and requests the messages that it
    /// would have delivered.
    pub(super) fn on_parent_lost(&mut self, cx: &mut Context<'_>, id: TreeId, gone: NodeId) {
        self.reattach(cx, id, gone);
        for origin in self.missing.origins() {
            if self.tree_of_offers(origin) == id
                && let Some(gap) = self.missing.get_mut(origin)
            {
                let last = gap.last_offered();
                gap.wait.iter_mut().for_each(|wait| wait.last = last);
                gap.expedite(None, cx.now);
                self.missing.set_due_by(origin, cx.now);
            }
        }
    }

    /// The tree along which an origin's missing messages travel.
    fn tree_of_offers(&mut self, origin: Instance) -> TreeId {
        let offers = self.missing.get_mut(origin).into_iter().flat_map(|gap| &gap.offers);
        let own = offers.filter_map(|offer| offer.route).map(|(_, own)| own).max();
        self.known_tree(own.unwrap_or(true), MessageId { origin, sequence: 0 })
    }

    /// Handles a neighbor's warning that this node is about to be skipped, by asking that neighbor.
    pub(super) fn on_warning(&mut self, cx: &mut Context<'_>, from: NodeId, origin: Instance) {
        // Even the supplier must be asked, because it does not push what it had before it took over.
        let has_asked = self.missing.get_mut(origin).is_some_and(|gap| gap.request.is_some());
        let is_settled =
            |it: Supplier| (it.node == from && has_asked) || cx.now < it.since + MIN_TENURE;
        if self.supplier(origin).is_some_and(is_settled) || self.credit(cx, origin).1.is_some() {
            return;
        }
        let Some(gap) = self.missing.get_mut(origin) else { return };
        let first = gap.first_offered(self.seen.numbers(origin));
        if first.zip(gap.offer(from)).is_some_and(|(first, offer)| offer.numbers.contains(first)) {
            self.request(cx, origin, from, Extent::All);
        }
    }

    /// Looks at the gaps that are due.
    pub(super) fn on_gaps_due(&mut self, cx: &mut Context<'_>) {
        while let Some(origin) = self.missing.pop_due(cx.now) {
            // Without credit nothing can arrive, so nothing is late or lost.
            if self.credit(cx, origin).0 == 0
                && let Some(gap) = self.missing.get_mut(origin)
            {
                gap.wait = None;
                gap.request = None;
                gap.unoffered = None;
                self.missing.set_due(origin, Some(cx.now + cx.config.broadcast.graft_timeout));
                continue;
            }
            self.request_overdue(cx, origin);
            self.check_for_loss(cx, origin);
            self.remove_gap_if_closed(origin);
        }
    }

    /// Sends a GRAFT for the offered messages of an origin, if their wait is over.
    fn request_overdue(&mut self, cx: &mut Context<'_>, origin: Instance) {
        let Some(gap) = self.missing.get_mut(origin) else { return };
        let first = gap.first_offered(self.seen.numbers(origin));
        let Some((first, wait)) = first.zip(gap.wait).filter(|(first, wait)| *first <= wait.last)
        else {
            gap.wait = None;
            gap.request = None;
            return self.await_offered(cx, origin);
        };
        let in_transit_until = gap.request.as_ref().map(|request| request.in_transit_until);
        let deadline = wait.deadline.max(in_transit_until.unwrap_or_default());
        if cx.now < deadline {
            return self.missing.set_due_by(origin, deadline);
        }
        // The response of the store makes the gap due again.
        if self.query_staleness(cx, origin) {
            return;
        }
        let Some((node, extent)) = self.next_request(cx, origin, first, wait) else { return };
        self.request(cx, origin, node, extent);
    }

    /// The neighbor to ask for the overdue messages from `first` on, and for how many. `None`
    /// if the wait goes on.
    fn next_request(
        &mut self,
        cx: &Context<'_>,
        origin: Instance,
        first: u64,
        wait: Wait,
    ) -> Option<(NodeId, Extent)> {
        let tree = self.tree_of_offers(origin);
        let current = self.supplier(origin);
        let supplier = current.filter(|supplier| {
            let tenure = MIN_TENURE * (1 << supplier.predecessors.min(6));
            let is_active =
                self.links.get(supplier.node).is_some_and(|it| it.arrived > wait.arrived);
            is_active && cx.now < supplier.since + tenure
        });
        let is_hole = self.seen.numbers(origin).last().is_some_and(|last| last > first);
        let gap = self.missing.get_mut(origin)?;
        let has_first = |node: &NodeId| {
            gap.offers.iter().any(|offer| offer.node == *node && offer.numbers.contains(first))
        };
        let (answered, overdue) = match &gap.request {
            Some(request) if request.numbers.is_empty() => (Some(request.node), None),
            request => (None, request.as_ref().map(|request| request.node)),
        };
        if let Some(node) = answered.filter(has_first) {
            return Some((node, Extent::All));
        }
        // Asking an eager neighbor changes no tree. But unless it has announced the message or sent a
        // later one, it is the one that is slow.
        let tree: Option<&Tree> = match tree {
            TreeId::Shared => Some(&self.shared),
            TreeId::Own(root) => self.own.get(&root),
        };
        let rank = |offer: &Offer| match tree.is_some_and(|tree| tree.is_eager(offer.node)) {
            true if is_hole || (offer.route.is_some() && !offer.is_busy) => 0,
            false => 1,
            true => 2,
        };
        let supplier = supplier.map(|supplier| supplier.node).filter(has_first);
        let node = supplier.or_else(|| gap.choose(first, &self.links, rank))?;
        // A former supplier has dropped its queue, even if the last message came from it.
        let is_sending = gap.last_sender == Some(node) && current.is_none_or(|it| it.node == node);
        // There is no need to ask a neighbor for what it is already sending.
        if first > wait.first && (supplier.is_some() || is_sending) {
            // The timeout counts from its last reply, because it may have dropped the others.
            let request = gap.request.as_ref().filter(|request| request.node == node);
            let since = request.map_or(cx.now, |request| request.in_transit_until);
            let earliest = cx.now + cx.config.broadcast.graft_timeout;
            let deadline = earliest.max(since + self.reply_timeout(cx, node, 1));
            self.set_wait(origin, (first, wait.last), wait.since, deadline);
            return None;
        }
        if let Some(offer) = overdue.and_then(|node| gap.offer(node)).filter(|it| it.attempts > 0) {
            self.links.sample_reply_time(offer.node, cx.now.since(offer.asked_at?));
        }
        // A repeated request only checks whether the first messages were dropped.
        let is_repeated = overdue == Some(node) || (is_sending && !is_hole);
        Some((node, if is_repeated { Extent::Start } else { Extent::All }))
    }

    /// Asks a neighbor for the missing messages that it offers.
    fn request(&mut self, cx: &mut Context<'_>, origin: Instance, node: NodeId, extent: Extent) {
        let quota = (cx.config.broadcast.max_missing / self.missing.len()).max(1);
        let is_busy_here = self.flows.is_busy(origin);
        let seen = self.seen.numbers(origin);
        let Some(gap) = self.missing.get_mut(origin) else { return };
        let Some(wait) = gap.wait else { return };
        if Bug::GraftsOnce.is_planted() && gap.request.is_some() {
            return self.set_wait(origin, (wait.first, wait.last), wait.since, Instant::FAR_FUTURE);
        }
        let Some(offer) = gap.offer(node) else { return };
        offer.attempts += 1;
        offer.asked_at = Some(cx.now);
        let attempts = offer.attempts;
        if attempts > MAX_ATTEMPTS {
            // Its next status renews the offer.
            offer.attempts = 0;
            offer.received = 0;
            gap.unoffered = None;
            let count = gap.request.as_ref().map_or(0, |request| request.numbers.count());
            self.on_given_up(cx, count);
            return self.withdraw_offer(cx, node, origin, (0, u64::MAX));
        }
        let is_busy = has_flow_control(cx.routes, node) && (offer.is_busy || is_busy_here);
        let route = offer.route;
        // A neighbor that takes over a busy origin must send all that it has, but another may find the
        // later messages in flight on the tree.
        let last = if is_busy { u64::MAX } else { wait.last };
        let offered = offer.numbers.iter().flat_map(|it| seen.missing(it.0, it.1.min(last)));
        let max_named = if is_busy || extent == Extent::Start { MAX_ANNOUNCED } else { MAX_NAMED };
        let named: Vec<u64> = offered.take(max_named.min(quota)).collect();
        let (Some(&first), Some(&last_named)) = (named.first(), named.last()) else { return };
        let mut rest = Ranges::EMPTY;
        if is_busy && extent == Extent::All {
            rest = offer.numbers.clone();
            rest.remove_range(0, last_named);
            rest.remove_all(seen);
        }
        let numbers: Ranges = named.iter().map(|it| (*it, *it)).chain(rest.iter()).collect();
        let last = wait.last.max(numbers.last().unwrap_or(last_named));
        self.counters.grafts = self.counters.grafts.saturating_add(numbers.count());
        gap.request = Some(Request { node, numbers, in_transit_until: cx.now });
        let mut timeout = self.reply_timeout(cx, node, attempts);
        let mut tree = None;
        if is_busy {
            self.set_supplier(cx, origin, node);
            // Its reply shares a busy uplink, so the round trip says little about how long it takes.
            timeout = timeout.max(cx.config.broadcast.graft_timeout);
        } else if let Some((_, own)) = route {
            tree = Some(self.known_tree(own, MessageId { origin, sequence: first }));
        }
        self.set_wait(origin, (first, last), wait.since, cx.now + timeout);
        self.send_grafts(cx, node, tree, origin, &named);
        self.send_ranges(cx, node, StatusKind::Request, origin, &rest);
    }

    /// Makes a neighbor the supplier of a busy origin. None of its messages need have arrived yet.
    fn set_supplier(&mut self, cx: &mut Context<'_>, origin: Instance, node: NodeId) {
        self.open_flow(cx, origin);
        let Some(flow) = self.flows.all.get_mut(&origin) else { return };
        self.flows.busy += u64::from(flow.mark_busy(cx.now));
        if flow.supplier.is_none_or(|supplier| supplier.node != node) {
            let predecessors = flow.supplier.map_or(0, |it| it.predecessors.saturating_add(1));
            flow.supplier = Some(Supplier { node, since: cx.now, predecessors });
        }
        // The status also tells the neighbor how much of what it has sent is still in flight.
        self.flows.changed.insert(origin);
        self.send_updates(cx);
    }

    /// The timeout for the reply to a GRAFT (the paper's second timeout). It is two round trips, or the
    /// neighbor's usual reply time if that is longer. It doubles with each retry to the same neighbor,
    /// up to `max_graft_timeout`.
    fn reply_timeout(&self, cx: &Context<'_>, node: NodeId, attempts: u8) -> Duration {
        let config = &cx.config.broadcast;
        let estimate = self.links.round_trip(node).map(|span| span * 2);
        let reply_delay = self.links.get(node).map(|link| link.reply_delay.timeout());
        let estimate = estimate.unwrap_or(config.graft_timeout / 2).max(MIN_WAIT);
        let estimate = estimate.max(reply_delay.unwrap_or_default());
        let backoff = 1 << attempts.saturating_sub(1);
        estimate.saturating_mul(backoff).min(config.max_graft_timeout.max(MIN_WAIT))
    }

    /// Requests messages, and makes the link eager if a tree is named. The parent stays eager too.
    pub(super) fn send_grafts(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        tree: Option<TreeId>,
        origin: Instance,
        sequences: &[u64],
    ) {
        if let Some(tree) = tree.and_then(|id| self.tree_mut(id)) {
            tree.graft(node);
            if tree.is_orphan(cx.me.instance) {
                tree.attach(node);
            }
        }
        for chunk in sequences.chunks(MAX_ANNOUNCED) {
            let wanted = Bounded::from_first(chunk.iter().map(|sequence| {
                let id = MessageId { origin, sequence: *sequence };
                Wanted { id, subject: self.missing.subjects.get(&id).map(|it| it.0.clone()) }
            }));
            let graft = Box::new(Graft { tree, wanted });
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Graft(graft)));
        }
    }

    /// Asks the application's stores which missing messages of an origin are stale, at most once per
    /// message. Returns whether the GRAFT should wait for a response.
    fn query_staleness(&mut self, cx: &mut Context<'_>, origin: Instance) -> bool {
        let all = MessageId { origin, sequence: 0 }..=MessageId { origin, sequence: u64::MAX };
        let mut is_waiting = false;
        for (id, (subject, staleness)) in self.missing.subjects.range_mut(all) {
            let handler = subject.handler;
            let has_store = self.handlers.get(handler).is_some_and(|handler| handler.has_store());
            // Skip the query if the store is busy, because it would queue behind the merges, and the
            // response can only save one transfer.
            let can_ask = has_store && !self.questions.is_full(cx) && !self.merges.is_busy(handler);
            if *staleness == Staleness::Unchecked && can_ask {
                let key = subject.key.to_vec().into();
                let question = cx.ask(Question::IsStale { handler, id: *id, key });
                self.questions.track(cx, question, Query::IsStale(*id));
                *staleness = Staleness::Checking;
            } else if *staleness == Staleness::Unchecked {
                *staleness = Staleness::Needed;
            }
            is_waiting |= *staleness == Staleness::Checking;
        }
        if is_waiting {
            self.set_questions_timer(cx);
        }
        is_waiting
    }
}
