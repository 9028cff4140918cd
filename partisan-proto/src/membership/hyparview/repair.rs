//! Active view repair: finding replacements for missing neighbors.
//!
//! A node starts a *search* as soon as it loses a neighbor. It first sends a request to the node
//! that the departing neighbor suggested, and then to random nodes of the passive view, a few at a
//! time. Searches repeat with exponential backoff, and escalate:
//!
//! - A node with at least half of its neighbors sends few requests, because in a healthy overlay
//!   hardly any node has a free slot. It also starts a random walk that looks for such a node.
//! - If a node lacks two neighbors and searches have failed, its walk may split a link, like a join
//!   walk (see `join`). That changes no other node's degree.
//! - If the walks fail too, it sends a high-priority request. The receiver evicts a neighbor and
//!   redirects it to this node, which also splits a link.
//! - An isolated node, one without any neighbor, sends high-priority requests from the start. After
//!   the passive view it tries its address book and the contacts of earlier joins.
//!
//! A node whose links keep failing soon after they are made *pauses* its search, because each of its
//! requests splits a healthy link. Only a link that has lasted resets that backoff.
//!
//! A node that has just joined enters a short *fast search* phase. When many nodes join at once,
//! the others are searching at the same time and still have free slots.
//!
//! A node that joined in a burst has received a random sample of other nodes, nearly all of which
//! have full active views already. It therefore asks them to split links right away, which yields
//! two neighbors per request. For a single missing neighbor it uses a walk, which needs no dial.

use super::HyParView;
use super::passive::KnownNode;
use super::peers::{Peer, Purpose};
use super::search::Attempt;
use crate::interface::{Context, Timer};
use crate::types::planted::Bug;
use crate::types::{CloseReason, Instant, NodeId};

/// A link has lasted once it is this many promotion intervals old.
const STABLE_LINK_INTERVALS: u32 = 2;

impl HyParView {
    /// Starts a new search and resets the backoff.
    pub(super) fn restart_search(&mut self, cx: &mut Context<'_>) {
        self.search.restart(self.search_budget());
        self.refill(cx);
    }

    /// Like [`HyParView::restart_search`], but skips the node `skipped`. It has just disconnected
    /// from this node, so it would not accept a request.
    pub(super) fn search_after_disconnect(&mut self, cx: &mut Context<'_>, skipped: NodeId) {
        self.search.restart(self.search_budget());
        self.search.mark_tried(skipped);
        self.refill(cx);
    }

    /// Looks for a replacement after the session with the neighbor `lost` has closed. The search
    /// skips `lost` if it closed the session deliberately, or if the current search already tried
    /// it. Otherwise two nodes that cannot stay connected would reconnect in a tight loop.
    pub(super) fn search_after_loss(
        &mut self,
        cx: &mut Context<'_>,
        lost: NodeId,
        reason: CloseReason,
    ) {
        if self.search.has_tried(lost) {
            self.refill(cx);
        } else if reason.is_on_purpose() {
            self.search_after_disconnect(cx, lost);
        } else {
            self.restart_search(cx);
        }
    }

    /// Handles a peer that connected and disconnected without a request, as in a liveness check. An
    /// isolated node restarts its search to try that peer. To avoid a reconnect loop, it does not
    /// if the current search has already tried the peer.
    pub(super) fn search_after_brief_session(&mut self, cx: &mut Context<'_>, visitor: NodeId) {
        if self.peers.is_isolated() && !self.search.has_tried(visitor) {
            self.restart_search(cx);
        }
    }

    /// How many nodes a search may try. The fewer neighbors this node has, the more it tries.
    fn search_budget(&self) -> usize {
        match self.peers.active().count() {
            0 => self.passive.len() + self.address_book.len(),
            neighbors if 2 * neighbors < self.config.active_size => self.passive.len(),
            _ => self.config.parallel_requests,
        }
    }

    /// Sends enough requests to fill the active view, at most `parallel_requests` at a time.
    pub(super) fn refill(&mut self, cx: &mut Context<'_>) {
        if cx.me.stopping || cx.now < self.search.paused_until() || Bug::NoPromotion.is_planted() {
            return;
        }

        while self.missing() > 0
            && self.peers.count_pending(Purpose::Fill) < self.config.parallel_requests
            && let Some(known) = self.next_candidate()
        {
            self.search.mark_tried(known.node);
            self.connect_for(cx, known, Purpose::Fill);
        }
    }

    /// How many neighbors will still be missing if all pending requests succeed.
    fn missing(&self) -> usize {
        let expected =
            self.search.neighbors_per_request() * self.peers.count_pending(Purpose::Fill);
        let have = self.peers.active().count() + expected + self.xbot.slots_for_candidate();
        self.config.active_size.saturating_sub(have)
    }

    /// Picks the next node to send a request to: a suggested node, else a random one.
    fn next_candidate(&mut self) -> Option<KnownNode> {
        loop {
            match self.search.next_attempt()? {
                Attempt::Suggested(known) => {
                    let eligible =
                        self.peers.can_request(known.node) && self.has_free_slot(&known.spec);
                    if eligible && !self.tombstones.covers(known.instance()) {
                        return Some(known);
                    }
                }
                Attempt::Random if self.prefers_walk() => return None,
                Attempt::Random => return self.random_candidate(),
            }
        }
    }

    /// Picks a node of the passive view. Only an isolated node falls back on the address book.
    fn random_candidate(&mut self) -> Option<KnownNode> {
        let held_slots = self.peers.count_pending(Purpose::Fill) + self.xbot.slots_for_candidate();
        let eligible = |known: &KnownNode| {
            !self.search.has_tried(known.node)
                && self.peers.can_request(known.node)
                && self.peers.fits(&known.spec, held_slots)
        };

        match self.passive.pick(&mut self.random, eligible) {
            Some(known) => Some(known.clone()),
            None if self.peers.is_isolated() => self.address_book.take_best(),
            None => None,
        }
    }

    /// Whether this node joined in a burst and lacks just one neighbor. It then uses a walk instead
    /// of a request.
    fn prefers_walk(&self) -> bool {
        let is_isolated = self.peers.is_isolated() && self.peers.count_pending(Purpose::Fill) == 0;
        self.search.has_joined_in_burst()
            && self.missing() < self.search.neighbors_per_request()
            && !is_isolated
    }

    /// Whether there are two free slots, as a link split requires: one for the receiver of the
    /// request, and one for the neighbor that it evicts.
    pub(super) fn has_two_free_slots(&self, cx: &Context<'_>) -> bool {
        self.peers.fits(&cx.me.spec, self.held_slots() + 1)
    }

    /// Whether this node may send a high-priority request, which makes a full node split a link.
    ///
    /// A node that joined in a burst may do so, because no other node will have a free slot for it.
    /// Any other node must be isolated, or its walks must have failed. For example, walks fail when
    /// a few nodes that joined together are connected only to each other.
    pub(super) fn can_split_link(&self, cx: &Context<'_>) -> bool {
        if !self.search.has_joined_in_burst() {
            return self.peers.is_isolated()
                || (self.search.have_walks_failed() && self.has_two_free_slots(cx));
        }

        // The view must have a second free slot beyond what the pending requests will fill.
        let expected = self.search.neighbors_per_request() * self.peers.pending_fills().count()
            + self.xbot.slots_for_candidate();
        (self.peers.is_isolated() && expected == 0) || self.peers.fits(&cx.me.spec, expected + 1)
    }

    pub(super) fn has_lasted(&self, now: Instant, neighbor: &Peer) -> bool {
        let min_age = self.config.promotion_interval.saturating_mul(STABLE_LINK_INTERVALS);
        now.since(neighbor.linked_at) >= min_age
    }

    /// Handles the unexpected loss of a neighbor.
    pub(super) fn on_link_failed(&mut self, now: Instant, has_lasted: bool) {
        let is_stable = has_lasted || self.peers.active().any(|peer| self.has_lasted(now, peer));
        self.search.on_link_failed(&self.config, now, is_stable);
        self.checks.schedule(&self.config);
    }

    /// Handles [`Timer::Promote`]: starts the next periodic search.
    pub(super) fn on_promote_timer(&mut self, cx: &mut Context<'_>) {
        if cx.now < self.search.paused_until() {
            return cx.timers.set(Timer::Promote, self.search.paused_until());
        }

        // Retry a join whose contact declined, if that has not led to a neighbor in time. Such a
        // join is tracked under the local ID.
        let referred_key = cx.me.instance.node;
        let has_referred_joins = self.joining.is_through(referred_key);
        if has_referred_joins && !self.search.is_fast(cx.now + self.config.promotion_interval / 4) {
            self.joining.retry(cx, referred_key);
        }

        if self.peers.is_isolated() && self.search.has_failed() {
            self.contacts.dial(cx);
            self.dial_former_address(cx);
        }

        self.search.repeat(cx.now, self.search_budget());
        if !self.peers.is_isolated() && self.missing() > 0 && !self.passive.is_empty() {
            self.send_search_walk(cx);
        }
        self.refill(cx);
    }

    /// Runs the search timer while a search can achieve something, and stops it otherwise.
    pub(super) fn update_search_timer(&mut self, cx: &mut Context<'_>) {
        let is_view_full = self.peers.is_view_full();
        if is_view_full {
            self.search.on_view_full();
        }

        let has_fallback =
            self.address_book.len() > 0 || !self.contacts.is_empty() || !self.joining.is_empty();
        let has_candidates = !self.passive.is_empty() || (self.peers.is_isolated() && has_fallback);
        // A join whose contact declined is tracked under the local ID. The search timer retries it.
        let has_referred_joins = self.joining.is_through(cx.me.instance.node);
        if (has_candidates && !is_view_full) || has_referred_joins {
            self.search.schedule(cx, &self.config, &mut self.random);
        } else {
            self.search.stop(cx, is_view_full);
        }
    }
}
