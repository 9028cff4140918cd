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

use alloc::vec::Vec;
use core::hash::Hash;

use super::HyParView;
use super::passive::KnownNode;
use super::peers::{Peer, Purpose, State};
use crate::interface::{Context, Timer};
use crate::types::planted::Bug;
use crate::types::{CloseReason, Instant, NodeId};

/// The promotion interval is doubled at most this many times.
const MAX_DOUBLINGS: u8 = 3;
/// A link has lasted once it is this many promotion intervals old.
const STABLE_LINK_INTERVALS: u32 = 2;
/// The pause of a node whose links keep failing is at most this many promotion intervals.
const MAX_PAUSE_INTERVALS: usize = 4;
/// If the overlay extends beyond a node's neighbors, a shuffle from a non-neighbor is expected
/// within this many shuffle intervals.
const CLIQUE_TIMEOUT_SHUFFLES: u32 = 6;
/// The fast search phase lasts for the promotion interval divided by this.
const FAST_SEARCH_DIVISOR: u32 = 2;
/// The minimum time between two fast search phases, in promotion intervals.
const FAST_SEARCH_COOLDOWN: u32 = 24;
/// The search rate during the fast search phase, in searches per promotion interval.
const FAST_SEARCH_RATE: u32 = 16;
/// The minimum time between two merges that evict a neighbor, in healing intervals.
const MERGE_COOLDOWN: u32 = 20;

/// The state of the search for missing neighbors.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Search {
    /// Nodes suggested by departing neighbors. They are tried first, starting from the end.
    preferred_nodes: Vec<KnownNode>,
    /// The nodes already tried in this search.
    tried: Vec<NodeId>,
    /// How many more nodes this search may try.
    budget: usize,
    /// Whether this node joined in a burst and is still looking for its first neighbors.
    pub(super) joined_in_burst: bool,
    /// How many consecutive searches found no neighbor.
    pub(super) failed_searches: u8,
    /// When the fast search phase ends.
    pub(super) fast_search_until: Instant,
    /// How many links have failed since this node last had one that lasted.
    brief_links: u8,
    /// No search sends a request before this time.
    paused_until: Instant,
}

impl HyParView {
    /// How many neighbors will still be missing if all pending requests succeed.
    fn missing(&self) -> usize {
        let expected = self.neighbors_per_request() * self.peers.count_pending(Purpose::Fill);
        let have = self.peers.active().count() + expected + self.slots_for_candidate();
        self.config.active_size.saturating_sub(have)
    }

    /// How many neighbors one request should yield: two if the receiver splits a link.
    const fn neighbors_per_request(&self) -> usize {
        if self.search.joined_in_burst { 2 } else { 1 }
    }

    /// Whether this node joined in a burst and lacks just one neighbor. It then uses a walk instead
    /// of a request.
    fn prefers_walk(&self) -> bool {
        let is_isolated = self.is_isolated() && self.peers.count_pending(Purpose::Fill) == 0;
        self.search.joined_in_burst && self.missing() < self.neighbors_per_request() && !is_isolated
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.peers.active().next().is_none()
    }

    /// Whether there are two free slots, as a link split requires: one for the receiver of the
    /// request, and one for the neighbor that it evicts.
    pub(super) fn has_two_free_slots(&self, cx: &Context<'_>) -> bool {
        self.fits(&cx.me.spec, self.held_slots() + 1)
    }

    /// Whether this node may send a high-priority request, which makes a full node split a link.
    ///
    /// A node that joined in a burst may do so, because no other node will have a free slot for it.
    /// Any other node must be isolated, or its walks must have failed. For example, walks fail when
    /// a few nodes that joined together are connected only to each other.
    pub(super) fn can_split_link(&self, cx: &Context<'_>) -> bool {
        if !self.search.joined_in_burst {
            return self.is_isolated()
                || (self.search.failed_searches > 2 && self.has_two_free_slots(cx));
        }
        // The view must have a second free slot beyond what the pending requests will fill.
        let expected = self.neighbors_per_request() * self.peers.pending_fills().count()
            + self.slots_for_candidate();
        (self.is_isolated() && expected == 0) || self.fits(&cx.me.spec, expected + 1)
    }

    /// Whether the active view is full but no shuffle from a non-neighbor has arrived for a long
    /// time. This node and its neighbors then probably form a clique that is cut off from the rest.
    pub(super) fn is_in_disconnected_clique(&self, now: Instant) -> bool {
        let long = self.config.shuffle_interval.saturating_mul(CLIQUE_TIMEOUT_SHUFFLES);
        let is_view_full = self.peers.active().count() >= self.config.active_size;
        is_view_full && now.since(self.last_non_neighbor_shuffle) >= long
    }

    /// If this node is in a disconnected clique, sends a merge request to a random passive node.
    pub(super) fn merge_if_in_clique(&mut self, cx: &mut Context<'_>) {
        if self.is_in_disconnected_clique(cx.now) && self.can_merge(cx.now) {
            let eligible = |known: &KnownNode| self.can_request(known.node);
            let mut random = self.random.clone();
            let picked = self.passive.pick(&mut random, eligible).cloned();
            self.random = random;
            if let Some(known) = picked {
                self.connect_for(cx, known, Purpose::Merge);
            }
        }
    }

    /// Makes `known` the next node that the search tries, unless too many are queued already.
    pub(super) fn prefer(&mut self, known: KnownNode) {
        self.search.preferred_nodes.retain(|other| other.node != known.node);
        if self.search.preferred_nodes.len() < self.config.active_size {
            self.search.preferred_nodes.push(known);
        }
    }

    /// Starts a new search and resets the backoff.
    pub(super) fn restart_search(&mut self, cx: &mut Context<'_>) {
        self.search.failed_searches = 0;
        self.begin_search();
        self.refill(cx);
    }

    /// Like [`HyParView::restart_search`], but skips the node `skipped`. It has just disconnected
    /// from this node, so it would not accept a request.
    pub(super) fn search_after_disconnect(&mut self, cx: &mut Context<'_>, skipped: NodeId) {
        self.search.failed_searches = 0;
        self.begin_search();
        self.search.tried.push(skipped);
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
        if self.search.tried.contains(&lost) {
            self.refill(cx);
        } else if reason.is_on_purpose() {
            self.search_after_disconnect(cx, lost);
        } else {
            self.restart_search(cx);
        }
    }

    pub(super) fn has_lasted(&self, now: Instant, neighbor: &Peer) -> bool {
        let min_age = self.config.promotion_interval.saturating_mul(STABLE_LINK_INTERVALS);
        now.since(neighbor.linked_at) >= min_age
    }

    /// Handles the unexpected loss of a neighbor. Pauses the search once more than a whole view of
    /// links has failed early, and for longer with each further view.
    pub(super) fn on_link_failed(&mut self, now: Instant, has_lasted: bool) {
        let is_stable = has_lasted || self.peers.active().any(|peer| self.has_lasted(now, peer));
        let brief_links = if is_stable { 0 } else { self.search.brief_links.saturating_add(1) };
        let views = usize::from(brief_links.saturating_sub(1)) / self.config.active_size;
        let intervals = views.min(MAX_PAUSE_INTERVALS) as u32;
        self.search.brief_links = brief_links;
        self.search.paused_until = now + self.config.promotion_interval.saturating_mul(intervals);
        self.schedule_checks();
    }

    /// Handles a peer that connected and disconnected without a request, as in a liveness check. An
    /// isolated node restarts its search to try that peer. To avoid a reconnect loop, it does not
    /// if the current search has already tried the peer.
    pub(super) fn search_after_brief_session(&mut self, cx: &mut Context<'_>, visitor: NodeId) {
        if self.is_isolated() && !self.search.tried.contains(&visitor) {
            self.restart_search(cx);
        }
    }

    fn begin_search(&mut self) {
        self.search.tried.clear();
        let is_below_half = 2 * self.peers.active().count() < self.config.active_size;
        let preferred = self.search.preferred_nodes.len();
        // The fewer neighbors this node has, the more nodes the search may try.
        self.search.budget = preferred
            + match (self.is_isolated(), is_below_half) {
                (true, _) => self.passive.len() + self.address_book.len(),
                (false, true) => self.passive.len(),
                (false, false) => self.config.parallel_requests,
            };
    }

    /// Sends enough requests to fill the active view, at most `parallel_requests` at a time.
    pub(super) fn refill(&mut self, cx: &mut Context<'_>) {
        if cx.me.stopping || cx.now < self.search.paused_until || Bug::NoPromotion.is_planted() {
            return;
        }
        while self.missing() > 0
            && self.peers.count_pending(Purpose::Fill) < self.config.parallel_requests
            && let Some(known) = self.next_candidate()
        {
            self.search.tried.push(known.node);
            self.connect_for(cx, known, Purpose::Fill);
        }
    }

    /// Picks the next node to send a request to: a suggested node, else a random passive one. Only
    /// an isolated node falls back on the address book.
    fn next_candidate(&mut self) -> Option<KnownNode> {
        while self.search.budget > 0 {
            self.search.budget -= 1;
            let Some(known) = self.search.preferred_nodes.pop() else {
                if self.prefers_walk() {
                    return None;
                }
                let isolated = self.is_isolated();
                let held_slots =
                    self.peers.count_pending(Purpose::Fill) + self.slots_for_candidate();
                let eligible = |known: &KnownNode| {
                    !self.search.tried.contains(&known.node)
                        && self.can_request(known.node)
                        && self.fits(&known.spec, held_slots)
                };
                // The generator is cloned because `eligible` borrows `self`.
                let mut random = self.random.clone();
                let picked = self.passive.pick(&mut random, eligible).cloned();
                self.random = random;
                return picked
                    .or_else(|| if isolated { self.address_book.take_best() } else { None });
            };
            let eligible = self.can_request(known.node) && self.has_free_slot(&known.spec);
            if eligible && !self.removals.covers(known.instance()) {
                return Some(known);
            }
        }
        None
    }

    /// Whether a request may be sent to `node`: it is not a neighbor, and no dial or request is
    /// pending, except for a liveness check.
    fn can_request(&self, node: NodeId) -> bool {
        matches!(
            self.peers.state(node),
            None | Some(State::Idle | State::Draining | State::Dialing(Purpose::Check))
        )
    }

    /// Handles [`Timer::Promote`]: starts the next periodic search.
    pub(super) fn on_promote_timer(&mut self, cx: &mut Context<'_>) {
        if cx.now < self.search.paused_until {
            return cx.timers.set(Timer::Promote, self.search.paused_until);
        }
        let interval = self.config.promotion_interval;
        let referred_key = cx.me.instance.node;
        let is_fast = self.is_in_fast_search(cx.now);
        // Retry a join whose contact declined, if that has not led to a neighbor in time. Such a
        // join is tracked under the local ID.
        let has_referred_joins = self.joining.is_through(referred_key);
        if has_referred_joins && !self.is_in_fast_search(cx.now + interval / 4) {
            self.joining.retry(cx, referred_key);
        }
        if self.is_isolated() && self.search.failed_searches > 0 {
            self.dial_fallback_contacts(cx);
            self.dial_former_address(cx);
        }
        // Do not back off during the fast search phase, because other nodes are still joining.
        let increment = u8::from(!is_fast);
        let failed_searches =
            self.search.failed_searches.saturating_add(increment).min(MAX_DOUBLINGS);
        self.begin_search();
        self.search.failed_searches = failed_searches;
        // After two failed searches, stop using the strategy for join bursts.
        self.search.joined_in_burst &= failed_searches < 2;
        if !self.is_isolated() && self.missing() > 0 && !self.passive.is_empty() {
            self.send_search_walk(cx);
        }
        self.refill(cx);
    }

    /// Starts the fast search phase after this node has found its cluster. In a join burst, most
    /// nodes then find their neighbors within 2 s instead of 20 s. The phase is rate-limited, so
    /// that a node whose peers keep closing its sessions does not repeat it every time.
    pub(super) fn start_fast_search(&mut self, cx: &mut Context<'_>) {
        let interval = self.config.promotion_interval;
        let last = self.search.fast_search_until;
        if last == Instant::ZERO || cx.now > last + interval.saturating_mul(FAST_SEARCH_COOLDOWN) {
            self.search.fast_search_until = cx.now + interval / FAST_SEARCH_DIVISOR;
        }
        self.postpone_search(cx);
    }

    pub(super) fn is_in_fast_search(&self, now: Instant) -> bool {
        now < self.search.fast_search_until
    }

    /// Delays the next search, so that nodes that were referred to this one can reach it first.
    pub(super) fn postpone_search(&mut self, cx: &mut Context<'_>) {
        self.search.failed_searches = 0;
        let parts = if self.is_in_fast_search(cx.now) { FAST_SEARCH_RATE } else { 5 };
        cx.set_timer(Timer::Promote, self.config.promotion_interval / parts);
    }

    /// Sets or cancels the search and healing timers, according to the current state.
    pub(super) fn set_timers(&mut self, cx: &mut Context<'_>) {
        let is_view_full = self.peers.active().count() >= self.config.active_size;
        let candidates = if self.is_isolated() {
            self.passive.len() + self.address_book.len() + self.contacts.len() + self.joining.len()
        } else {
            self.passive.len()
        };
        // A join whose contact declined is tracked under the local ID. The search timer retries it.
        let has_referred_joins = self.joining.is_through(cx.me.instance.node);
        self.search.joined_in_burst &= !is_view_full;
        if (is_view_full || candidates == 0) && !has_referred_joins {
            cx.timers.cancel(Timer::Promote);
            self.search.preferred_nodes = Vec::new();
            if is_view_full {
                self.search.tried = Vec::new();
            }
        } else if cx.timers.due(Timer::Promote).is_none() {
            let interval = match self.is_in_fast_search(cx.now) {
                true => self.config.promotion_interval / FAST_SEARCH_RATE,
                false => {
                    self.config.promotion_interval.saturating_mul(1 << self.search.failed_searches)
                }
            };
            cx.set_timer(Timer::Promote, interval / 2 + self.random.up_to(interval));
        }
        if self.address_book.unreachable_count() == 0 {
            cx.timers.cancel(Timer::Reconcile);
        } else if cx.timers.due(Timer::Reconcile).is_none() {
            let interval = self.config.healing_interval;
            cx.set_timer(Timer::Reconcile, interval / 2 + self.random.up_to(interval));
        }
    }

    /// Handles [`Timer::Reconcile`]: dials an unreachable node, in case a partition has healed.
    pub(super) fn on_reconcile_timer(&mut self, cx: &mut Context<'_>) {
        if let Some(known) = self.address_book.take_unreachable(&mut self.random) {
            match self.can_request(known.node) {
                true => self.connect_for(cx, known, Purpose::Merge),
                false => self.address_book.insert(known),
            }
        }
    }

    /// Whether this node may evict a neighbor to link to a formerly unreachable node. This is
    /// rate-limited, because all nodes behind a partition become reachable together, and one link
    /// is enough to merge the two sides.
    pub(super) fn can_merge(&self, now: Instant) -> bool {
        let pause = self.config.healing_interval.saturating_mul(MERGE_COOLDOWN);
        self.last_merge.is_none_or(|last| now.since(last) >= pause)
    }
}
