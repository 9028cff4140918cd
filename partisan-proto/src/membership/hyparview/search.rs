//! The pace of the search for missing neighbors. The module `repair` explains the strategy.
//!
//! - **State:** the budget of the current search, the nodes that it has tried, and the backoff.
//! - **Inputs:** gained and failed links, joins, and the suggestions of departing neighbors.
//! - **Outputs:** the next [`Attempt`], how far the search may escalate, and [`Timer::Promote`].
//! - **Invariant:** each attempt uses up budget, so a search ends even if all attempts fail at once.

use alloc::vec::Vec;

use super::passive::KnownNode;
use crate::config::HyParViewConfig;
use crate::interface::{Context, Timer};
use crate::types::{Instant, NodeId, Random};

/// The promotion interval is doubled at most this many times.
const MAX_DOUBLINGS: u8 = 3;
/// The pause of a node whose links keep failing is at most this many promotion intervals.
const MAX_PAUSE_INTERVALS: usize = 4;
/// The fast search phase lasts for the promotion interval divided by this.
const FAST_SEARCH_DIVISOR: u32 = 2;
/// The minimum time between two fast search phases, in promotion intervals.
const FAST_SEARCH_COOLDOWN: u32 = 24;
/// The search rate during the fast search phase, in searches per promotion interval.
const FAST_SEARCH_RATE: u32 = 16;

/// Which node a search tries next.
#[derive(Debug)]
pub(super) enum Attempt {
    /// A node that a departing neighbor has suggested.
    Suggested(KnownNode),
    /// Any known node that this search has not tried.
    Random,
}

/// The state of the search for missing neighbors.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Search {
    /// Nodes suggested by departing neighbors. They are tried first, starting from the end.
    preferred_nodes: Vec<KnownNode>,
    /// The nodes already tried in this search.
    tried: Vec<NodeId>,
    /// How many more nodes this search may try.
    budget: usize,
    joined_in_burst: bool,
    /// How many consecutive searches found no neighbor.
    failed_searches: u8,
    /// When the fast search phase ends.
    fast_search_until: Instant,
    /// How many links have failed since this node last had one that lasted.
    brief_links: u8,
    paused_until: Instant,
}

impl Search {
    /// Starts a search that may try `budget` nodes besides the suggested ones, and resets the backoff.
    pub(super) fn restart(&mut self, budget: usize) {
        self.reset_backoff();
        self.begin(budget);
    }

    /// Like [`Search::restart`], but counts the previous search as failed.
    pub(super) fn repeat(&mut self, now: Instant, budget: usize) {
        // Do not back off during the fast search phase, because other nodes are still joining.
        if !self.is_fast(now) {
            self.failed_searches = (self.failed_searches + 1).min(MAX_DOUBLINGS);
        }

        // After two failed searches, stop using the strategy for join bursts.
        self.joined_in_burst &= self.failed_searches < 2;
        self.begin(budget);
    }

    fn begin(&mut self, budget: usize) {
        self.tried.clear();
        self.budget = self.preferred_nodes.len() + budget;
    }

    /// Takes one attempt from the budget, if any is left.
    pub(super) fn next_attempt(&mut self) -> Option<Attempt> {
        self.budget = self.budget.checked_sub(1)?;
        Some(self.preferred_nodes.pop().map_or(Attempt::Random, Attempt::Suggested))
    }

    /// Makes `known` the next node that the search tries, unless too many are queued already.
    pub(super) fn prefer(&mut self, config: &HyParViewConfig, known: KnownNode) {
        self.preferred_nodes.retain(|other| other.node != known.node);
        if self.preferred_nodes.len() < config.active_size {
            self.preferred_nodes.push(known);
        }
    }

    pub(super) fn mark_tried(&mut self, node: NodeId) {
        self.tried.push(node);
    }

    pub(super) fn has_tried(&self, node: NodeId) -> bool {
        self.tried.contains(&node)
    }

    pub(super) const fn reset_backoff(&mut self) {
        self.failed_searches = 0;
    }

    /// Whether a search has failed since the backoff was reset.
    pub(super) const fn has_failed(&self) -> bool {
        self.failed_searches > 0
    }

    /// Whether the search may escalate to walks that split a link.
    pub(super) fn can_walk_split_link(&self, now: Instant) -> bool {
        self.failed_searches > 1 || self.is_fast(now)
    }

    /// Whether those walks have failed too, so that the search may escalate to high priority.
    pub(super) const fn have_walks_failed(&self) -> bool {
        self.failed_searches > 2
    }

    pub(super) const fn on_joined_in_burst(&mut self) {
        self.joined_in_burst = true;
    }

    pub(super) const fn on_view_full(&mut self) {
        self.joined_in_burst = false;
    }

    /// Whether this node joined in a burst and is still looking for its first neighbors.
    pub(super) const fn has_joined_in_burst(&self) -> bool {
        self.joined_in_burst
    }

    /// How many neighbors one request should yield: two if the receiver splits a link.
    pub(super) const fn neighbors_per_request(&self) -> usize {
        if self.joined_in_burst { 2 } else { 1 }
    }

    /// Handles the unexpected loss of a neighbor. Pauses the search once more than a whole view of
    /// links has failed early, and for longer with each further view.
    ///
    /// `is_stable` tells whether the failed link or a remaining one has lasted.
    pub(super) fn on_link_failed(
        &mut self,
        config: &HyParViewConfig,
        now: Instant,
        is_stable: bool,
    ) {
        self.brief_links = if is_stable { 0 } else { self.brief_links.saturating_add(1) };
        let views = usize::from(self.brief_links.saturating_sub(1)) / config.active_size;
        let intervals = views.min(MAX_PAUSE_INTERVALS) as u32;
        self.paused_until = now + config.promotion_interval.saturating_mul(intervals);

        // The lost node's other neighbors now have free slots too.
        self.joined_in_burst = false;
    }

    /// No search sends a request before this time.
    pub(super) const fn paused_until(&self) -> Instant {
        self.paused_until
    }

    /// Starts the fast search phase after this node has found its cluster. In a join burst, most
    /// nodes then find their neighbors within 2 s instead of 20 s. The phase is rate-limited, so
    /// that a node whose peers keep closing its sessions does not repeat it every time.
    pub(super) fn start_fast(&mut self, cx: &mut Context<'_>, config: &HyParViewConfig) {
        let interval = config.promotion_interval;
        let last = self.fast_search_until;
        if last == Instant::ZERO || cx.now > last + interval.saturating_mul(FAST_SEARCH_COOLDOWN) {
            self.fast_search_until = cx.now + interval / FAST_SEARCH_DIVISOR;
        }
        self.postpone(cx, config);
    }

    #[cfg(test)]
    pub(super) const fn skip_fast(&mut self) {
        self.fast_search_until = Instant::ZERO;
    }

    pub(super) fn is_fast(&self, now: Instant) -> bool {
        now < self.fast_search_until
    }

    /// Delays the next search, so that nodes that were referred to this one can reach it first.
    pub(super) fn postpone(&mut self, cx: &mut Context<'_>, config: &HyParViewConfig) {
        self.reset_backoff();
        let parts = if self.is_fast(cx.now) { FAST_SEARCH_RATE } else { 5 };
        cx.set_timer(Timer::Promote, config.promotion_interval / parts);
    }

    /// Sets the timer for the next search, unless it is running.
    pub(super) fn schedule(
        &self,
        cx: &mut Context<'_>,
        config: &HyParViewConfig,
        random: &mut Random,
    ) {
        if cx.timers.due(Timer::Promote).is_none() {
            let interval = match self.is_fast(cx.now) {
                true => config.promotion_interval / FAST_SEARCH_RATE,
                false => config.promotion_interval.saturating_mul(1 << self.failed_searches),
            };
            cx.set_timer(Timer::Promote, interval / 2 + random.up_to(interval));
        }
    }

    /// Cancels the timer. The tried nodes are forgotten only if the view is full, because they
    /// prevent reconnect loops.
    pub(super) fn stop(&mut self, cx: &mut Context<'_>, is_view_full: bool) {
        cx.timers.cancel(Timer::Promote);
        self.preferred_nodes = Vec::new();
        if is_view_full {
            self.tried = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{environment, id, known};
    use super::*;

    #[test]
    fn a_search_tries_a_suggestion_first_and_ends_with_its_budget() {
        let mut search = Search::default();
        search.prefer(&HyParViewConfig::default(), known(1));
        search.restart(1);

        assert!(
            matches!(search.next_attempt(), Some(Attempt::Suggested(known)) if known.node == id(1))
        );
        assert!(matches!(search.next_attempt(), Some(Attempt::Random)));
        assert!(search.next_attempt().is_none());
    }

    #[test]
    fn searches_escalate_to_high_priority_only_after_the_fast_phase() {
        let config = HyParViewConfig::default();
        let mut env = environment();
        let mut search = Search::default();
        search.start_fast(&mut env.context(), &config);
        (0..3).for_each(|_| search.repeat(env.now, 1));
        assert!(!search.has_failed());

        (0..3).for_each(|_| search.repeat(env.now + config.promotion_interval, 1));
        assert!(search.have_walks_failed());
    }

    #[test]
    fn more_than_a_view_of_brief_links_pauses_the_search() {
        let config = HyParViewConfig::default();
        let now = Instant::ZERO;
        let is_stable = false;
        let mut search = Search::default();
        (0..config.active_size).for_each(|_| search.on_link_failed(&config, now, is_stable));
        assert_eq!(search.paused_until(), now);

        search.on_link_failed(&config, now, is_stable);
        assert_eq!(search.paused_until(), now + config.promotion_interval);
    }
}
