//! Filling the active view: which nodes are asked when a neighbor is missing.
//!
//! A node reacts to a loss at once. It first asks the node that the parting neighbor named, then
//! nodes of the passive view in random order, a few at a time.
//!
//! - A node with at least half of its neighbors asks few nodes, since in a healthy overlay hardly
//!   any node has room. It also sends a walk that looks for a node with room, less and less often.
//! - A node that lacks two neighbors, and has searched without success, sends a walk that may split
//!   a link for it, as for a newcomer. No other node loses a neighbor by that.
//! - When no walk succeeds, it asks with high priority. The asked node drops a neighbor and tells
//!   that neighbor to ask this node, which also splits a link.
//! - A node without any neighbor also asks with high priority. After the passive view it tries its
//!   address book and the contacts of its joins.
//!
//! A node that has just found its cluster searches several times in quick succession: when many
//! nodes join at once, the others search as well, and have room.
//!
//! A node that joined in such a crowd knows a random sample of other nodes, and nearly all of these
//! have full active views already. So it asks them to split links at once, which brings two
//! neighbors for one request. For a single missing neighbor it sends a walk, which needs no dial.

use alloc::vec::Vec;
use core::hash::Hash;

use super::HyParView;
use super::passive::Known;
use super::peers::{Purpose, State};
use crate::interface::{Context, Timer};
use crate::types::planted::Bug;
use crate::types::{CloseReason, Instant, NodeId};

/// The promotion interval is doubled at most this many times.
const MAX_DOUBLINGS: u8 = 3;
/// If there are nodes other than the neighbors, a node hears of them within this many shuffle
/// intervals.
const CLOSED_GROUP_SHUFFLES: u32 = 6;
/// A node that has just found its cluster is in a hurry for a promotion interval divided by this.
const HURRY_PART: u32 = 2;
/// It is in a hurry again only after this many promotion intervals.
const HURRY_PAUSE: u32 = 24;
/// A node in a hurry searches this many times per promotion interval.
const HASTY_LOOKS: u32 = 16;
/// The shortest time between two exchanges of a neighbor for a node that had been lost, in healing
/// intervals.
const MERGE_PAUSE: u32 = 20;

/// A search for neighbors.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Search {
    /// Nodes to ask first; the best one is last.
    wanted: Vec<Known>,
    /// Nodes that were asked in this search.
    tried: Vec<NodeId>,
    /// How many more nodes this search may ask.
    budget: usize,
    /// Whether this node joined in a crowd and still looks for its first neighbors.
    pub(super) crowded: bool,
    /// How many searches in a row found no neighbor.
    pub(super) failed_searches: u8,
    /// When the hurry of this node ends.
    pub(super) hurry_ends: Instant,
}

impl HyParView {
    /// How many neighbors are missing, without those that the requests under way should bring.
    fn missing(&self) -> usize {
        let sought = self.neighbors_per_request() * self.peers.in_pursuit(Purpose::Fill);
        let have = self.peers.active().count() + sought + self.places_for_candidate();
        self.config.active_size.saturating_sub(have)
    }

    /// How many neighbors a request is expected to bring: two if the asked node splits a link.
    const fn neighbors_per_request(&self) -> usize {
        if self.search.crowded { 2 } else { 1 }
    }

    /// Whether a node that joined in a crowd lacks a single neighbor, and so sends a walk instead
    /// of a request.
    fn prefers_walk(&self) -> bool {
        let alone = self.is_isolated() && self.peers.in_pursuit(Purpose::Fill) == 0;
        self.search.crowded && self.missing() < self.neighbors_per_request() && !alone
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.peers.active().next().is_none()
    }

    /// Whether two neighbors are missing: there is a place for the asked node, and one for the
    /// neighbor that the asked node drops.
    pub(super) fn lacks_two(&self, cx: &Context<'_>) -> bool {
        self.fits(&cx.me.spec, self.places_kept() + 1)
    }

    /// Whether this node may ask a full node to make room.
    ///
    /// A node that joined in a crowd may, since no other node will have room for it. Otherwise the
    /// node must have no neighbor, or its walks must have failed. Walks fail, for example, when a
    /// few nodes that joined at once have only each other as neighbors, so that no walk leads to
    /// other nodes.
    pub(super) fn may_split(&self, cx: &Context<'_>) -> bool {
        if !self.search.crowded {
            return self.is_isolated() || (self.search.failed_searches > 2 && self.lacks_two(cx));
        }
        let expected =
            self.neighbors_per_request() * self.peers.asked().count() + self.places_for_candidate();
        (self.is_isolated() && expected == 0) || self.fits(&cx.me.spec, expected + 1)
    }

    /// Whether every shuffle that arrived in a long time came from a neighbor, though the active
    /// view is full. Then the neighbors are probably connected only to each other.
    pub(super) fn is_closed_group(&self, now: Instant) -> bool {
        let long = self.config.shuffle_interval.saturating_mul(CLOSED_GROUP_SHUFFLES);
        let complete = self.peers.active().count() >= self.config.active_size;
        complete && now.since(self.heard_of_others) >= long
    }

    /// If this node and its neighbors are cut off from all other nodes, asks another node for an
    /// exchange of neighbors.
    pub(super) fn leave_closed_group(&mut self, cx: &mut Context<'_>) {
        if self.is_closed_group(cx.now) && self.may_merge(cx.now) {
            let eligible = |known: &Known| self.is_free(known.node);
            let mut random = self.random.clone();
            let picked = self.passive.pick(&mut random, eligible).cloned();
            self.random = random;
            if let Some(known) = picked {
                self.seek(cx, known, Purpose::Merge);
            }
        }
    }

    /// Makes this node the first to be asked in the search for neighbors.
    pub(super) fn prefer(&mut self, known: Known) {
        self.search.wanted.retain(|other| other.node != known.node);
        if self.search.wanted.len() < self.config.active_size {
            self.search.wanted.push(known);
        }
    }

    /// Begins a search, and forgets that earlier ones failed.
    pub(super) fn restart_search(&mut self, cx: &mut Context<'_>) {
        self.search.failed_searches = 0;
        self.begin_search();
        self.refill(cx);
    }

    /// Like [`HyParView::restart_search`], after `parted` has dropped this node: it has no room,
    /// and is not asked.
    pub(super) fn search_after_parting(&mut self, cx: &mut Context<'_>, parted: NodeId) {
        self.search.failed_searches = 0;
        self.begin_search();
        self.search.tried.push(parted);
        self.refill(cx);
    }

    /// Like [`HyParView::restart_search`], after the session with the neighbor `lost` ended. This
    /// search does not ask `lost` again if it ended the session on purpose, or if the current
    /// search had found it. Otherwise two nodes that cannot stay together would reconnect all the
    /// time.
    pub(super) fn search_after_loss(
        &mut self,
        cx: &mut Context<'_>,
        lost: NodeId,
        reason: CloseReason,
    ) {
        if self.search.tried.contains(&lost) {
            self.refill(cx);
        } else if reason.is_on_purpose() {
            self.search_after_parting(cx, lost);
        } else {
            self.restart_search(cx);
        }
    }

    /// A peer has gone without a request. It may have connected to check whether this node is
    /// alive, so a node without neighbors begins a search that can ask it. That happens once in a
    /// search, as in [`HyParView::search_after_loss`].
    pub(super) fn search_after_visit(&mut self, cx: &mut Context<'_>, visitor: NodeId) {
        if self.is_isolated() && !self.search.tried.contains(&visitor) {
            self.restart_search(cx);
        }
    }

    fn begin_search(&mut self) {
        self.search.tried.clear();
        let few = 2 * self.peers.active().count() < self.config.active_size;
        let preferred = self.search.wanted.len();
        self.search.budget = preferred
            + match (self.is_isolated(), few) {
                (true, _) => self.passive.len() + self.book.len(),
                (false, true) => self.passive.len(),
                (false, false) => self.config.parallel_requests,
            };
    }

    /// Asks enough nodes to fill the active view, but at most `parallel_requests` at a time.
    pub(super) fn refill(&mut self, cx: &mut Context<'_>) {
        if cx.me.stopping || Bug::NoPromotion.is_planted() {
            return;
        }
        while self.missing() > 0
            && self.peers.in_pursuit(Purpose::Fill) < self.config.parallel_requests
            && let Some(known) = self.next_candidate()
        {
            self.search.tried.push(known.node);
            self.seek(cx, known, Purpose::Fill);
        }
    }

    fn next_candidate(&mut self) -> Option<Known> {
        while self.search.budget > 0 {
            self.search.budget -= 1;
            let Some(known) = self.search.wanted.pop() else {
                if self.prefers_walk() {
                    return None;
                }
                let isolated = self.is_isolated();
                let pursued = self.peers.in_pursuit(Purpose::Fill) + self.places_for_candidate();
                let eligible = |known: &Known| {
                    !self.search.tried.contains(&known.node)
                        && self.is_free(known.node)
                        && self.fits(&known.spec, pursued)
                };
                let mut random = self.random.clone();
                let picked = self.passive.pick(&mut random, eligible).cloned();
                self.random = random;
                return picked.or_else(|| if isolated { self.book.take_best() } else { None });
            };
            let eligible = self.is_free(known.node) && self.has_room(&known.spec);
            if eligible && !self.removals.covers(known.instance()) {
                return Some(known);
            }
        }
        None
    }

    /// Whether this node can be asked: it is no neighbor, and no request or dial is under way,
    /// other than a check.
    fn is_free(&self, node: NodeId) -> bool {
        matches!(
            self.peers.state(node),
            None | Some(State::Stranger | State::Draining | State::Dialled(Purpose::Check))
        )
    }

    /// [`Timer::Promote`]: looks for more neighbors.
    pub(super) fn promote(&mut self, cx: &mut Context<'_>) {
        let interval = self.config.promotion_interval;
        // The contact promised that other nodes would ask this one, and none did.
        let me = cx.me.instance.node;
        let hasty = self.is_in_a_hurry(cx.now);
        if self.joining.is_through(me) && !self.is_in_a_hurry(cx.now + interval / 4) {
            self.joining.retry(cx, me);
        }
        if self.is_isolated() && self.search.failed_searches > 0 {
            self.dial_old_contacts(cx);
            self.dial_former_address(cx);
        }
        // A failed search in a hurry says little: other nodes are still joining.
        let more = u8::from(!hasty);
        let failed_searches = self.search.failed_searches.saturating_add(more).min(MAX_DOUBLINGS);
        self.begin_search();
        self.search.failed_searches = failed_searches;
        self.search.crowded &= failed_searches < 2;
        if !self.is_isolated() && self.missing() > 0 && !self.passive.is_empty() {
            self.send_search_walk(cx);
        }
        self.refill(cx);
    }

    /// This node has found its cluster, and searches for neighbors in a hurry. In a crowd all other
    /// nodes do so as well, and most find their neighbors within two seconds; at the usual pace it
    /// would take 20 s. A node that finds its cluster again and again, since its peers close the
    /// session, is not in a hurry the next times.
    pub(super) fn start_hurry(&mut self, cx: &mut Context<'_>) {
        let interval = self.config.promotion_interval;
        let last = self.search.hurry_ends;
        if last == Instant::ZERO || cx.now > last + interval.saturating_mul(HURRY_PAUSE) {
            self.search.hurry_ends = cx.now + interval / HURRY_PART;
        }
        self.postpone_search(cx);
    }

    pub(super) fn is_in_a_hurry(&self, now: Instant) -> bool {
        now < self.search.hurry_ends
    }

    /// Postpones the next search, so that the nodes that were told of this one can ask it first.
    pub(super) fn postpone_search(&mut self, cx: &mut Context<'_>) {
        self.search.failed_searches = 0;
        let parts = if self.is_in_a_hurry(cx.now) { HASTY_LOOKS } else { 5 };
        cx.set_timer(Timer::Promote, self.config.promotion_interval / parts);
    }

    /// Sets the timers that the state needs, and cancels the others.
    pub(super) fn set_timers(&mut self, cx: &mut Context<'_>) {
        let complete = self.peers.active().count() >= self.config.active_size;
        let hope = if self.is_isolated() {
            self.passive.len() + self.book.len() + self.contacts.len() + self.joining.len()
        } else {
            self.passive.len()
        };
        let waits = self.joining.is_through(cx.me.instance.node);
        self.search.crowded &= !complete;
        if (complete || hope == 0) && !waits {
            cx.timers.cancel(Timer::Promote);
            self.search.wanted = Vec::new();
            if complete {
                self.search.tried = Vec::new();
            }
        } else if cx.timers.due(Timer::Promote).is_none() {
            let interval = match self.is_in_a_hurry(cx.now) {
                true => self.config.promotion_interval / HASTY_LOOKS,
                false => {
                    self.config.promotion_interval.saturating_mul(1 << self.search.failed_searches)
                }
            };
            cx.set_timer(Timer::Promote, interval / 2 + self.random.up_to(interval));
        }
        if self.book.lost() == 0 {
            cx.timers.cancel(Timer::Reconcile);
        } else if cx.timers.due(Timer::Reconcile).is_none() {
            let interval = self.config.healing_interval;
            cx.set_timer(Timer::Reconcile, interval / 2 + self.random.up_to(interval));
        }
    }

    /// Dials one of the nodes that could not be reached: a partition may have healed.
    pub(super) fn reconcile(&mut self, cx: &mut Context<'_>) {
        if let Some(known) = self.book.take_lost(&mut self.random) {
            match self.is_free(known.node) {
                true => self.seek(cx, known, Purpose::Merge),
                false => self.book.remember(known),
            }
        }
    }

    /// Whether a neighbor may be exchanged for a node that had been lost. Nodes that were lost
    /// together are found together, and one link to them is enough, so this happens once in a
    /// while.
    pub(super) fn may_merge(&self, now: Instant) -> bool {
        let pause = self.config.healing_interval.saturating_mul(MERGE_PAUSE);
        self.last_merge.is_none_or(|last| now.since(last) >= pause)
    }
}
