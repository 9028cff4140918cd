//! Anti-entropy: periodic *exchanges* with neighbors, which recover messages that Plumtree missed.
//!
//! In a cache exchange, two neighbors send each other the ranges of their cached messages
//! ([`Holdings`]), and each requests what it is missing. If the application stores a handler's
//! messages, it also reconciles the stores itself ([`Question::Exchange`]), and this module only
//! schedules that.

use alloc::vec::Vec;
use core::hash::Hash;

use super::engine::Engine;
use crate::config::ExchangeSelection;
use crate::interface::{
    BroadcastTimer, Context, ExchangeId, ExchangeInfo, ExchangeOutcome, ExchangeResult,
    ExchangeSelector, Notification, Question, QuestionId,
};
use crate::types::{Bounded, Duration, HandlerId, Instance, Instant, NodeId};
use crate::wire::{ControlMessage, Holdings, MAX_HOLDINGS, PlumtreeMessage, Range};

/// With [`ExchangeSelection::Optimized`], one exchange in this many is with any neighbor, not only
/// with a lazy one.
const ANY_NEIGHBOR_EVERY: usize = 4;

/// The running exchanges, and which store is next.
#[derive(Debug, Default, Hash)]
pub(super) struct Exchanges {
    running: Vec<Running>,
    last: ExchangeId,
    /// The round-robin cursor over the stores. It advances even if a store could not start an
    /// exchange, so that no store starves.
    cursor: usize,
    is_timer_set: bool,
    /// Until when neighbors may still cache messages that this node has stopped requesting.
    given_up_until: Option<Instant>,
    /// Whether a control broadcast may have been lost since the last cache exchange.
    may_have_lost_control: bool,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Running {
    exchange: ExchangeId,
    /// `None` for a cache exchange.
    handler: Option<HandlerId>,
    peer: NodeId,
    question: Option<QuestionId>,
    deadline: Instant,
}

impl Engine {
    /// Whether this node needs a cache exchange, or has a handler with an application store.
    fn has_something_to_exchange(&self, cx: &Context<'_>) -> bool {
        self.needs_cache_exchange(cx) || self.handlers.with_stores().next().is_some()
    }

    /// Whether there is a reason for a cache exchange: recent messages in the cache, or lost ones
    /// that a neighbor may still have.
    fn needs_cache_exchange(&self, cx: &Context<'_>) -> bool {
        let is_recent = |at| cx.now.since(at) <= cx.config.broadcast.cache.age;
        (!self.cache.is_empty() && self.last_active_at.is_some_and(is_recent))
            || self.exchanges.may_have_lost_control
            || self.exchanges.given_up_until.is_some_and(|until| cx.now < until)
    }

    /// Schedules one cache exchange after a neighbor or lane is lost, if the cluster uses control
    /// broadcasts. Those start no periodic exchanges.
    pub(super) fn schedule_control_repair(&mut self, cx: &mut Context<'_>) {
        if self.has_control_traffic {
            self.exchanges.may_have_lost_control = true;
            self.schedule_exchanges(cx);
        }
    }

    /// Records that this node stopped waiting for missing messages. An exchange may yet recover them.
    pub(super) fn on_given_up(&mut self, cx: &mut Context<'_>, count: u64) {
        self.counters.given_up = self.counters.given_up.saturating_add(count);
        self.exchanges.given_up_until = Some(cx.now + cx.config.broadcast.cache.age);
        self.schedule_exchanges(cx);
    }

    /// Sets the exchange timer if there are neighbors and something to exchange.
    pub(super) fn schedule_exchanges(&mut self, cx: &mut Context<'_>) {
        let config = &cx.config.broadcast.exchange;
        let idle = cx.neighbors.is_empty() || !self.has_something_to_exchange(cx);
        if config.enabled && !idle && !self.exchanges.is_timer_set {
            self.exchanges.is_timer_set = true;
            let after = config.interval / 2 + self.random.up_to(config.interval);
            Self::set_timer(cx, BroadcastTimer::Exchange, after.max(Duration::from_millis(1)));
        }
    }

    /// Ends exchanges that have passed their deadline, and starts new ones up to the limit.
    pub(super) fn on_exchange_timer(&mut self, cx: &mut Context<'_>) {
        self.exchanges.is_timer_set = false;
        let now = cx.now;
        self.end_exchanges(cx, ExchangeOutcome::TimedOut, |running| running.deadline <= now);
        self.cache.expire(now, &cx.config.broadcast.cache);
        // Serve the stores round-robin. `None` stands for the message cache.
        let mut stores = alloc::vec![None];
        stores.extend(self.handlers.with_stores().map(|handler| Some(handler.id)));
        for _ in 0..stores.len() {
            if self.exchanges.running.len() >= cx.config.broadcast.exchange.limit {
                break;
            }
            self.exchanges.cursor = (self.exchanges.cursor + 1) % stores.len();
            self.start_exchange(cx, stores[self.exchanges.cursor]);
        }
        self.schedule_exchanges(cx);
    }

    /// Starts an exchange now, within the limits: for the store of one handler, or for all stores.
    pub(super) fn repair_stores(&mut self, cx: &mut Context<'_>, only: Option<HandlerId>) {
        let config = &cx.config.broadcast.exchange;
        let stores = self.handlers.with_stores().map(|handler| handler.id);
        let stores: Vec<_> = stores.filter(|id| only.is_none_or(|only| only == *id)).collect();
        for handler in stores {
            if config.enabled && self.exchanges.running.len() < config.limit {
                self.start_exchange(cx, Some(handler));
            }
        }
    }

    fn start_exchange(&mut self, cx: &mut Context<'_>, handler: Option<HandlerId>) {
        let max_running = match handler.and_then(|id| self.handlers.get(id)) {
            Some(handler) => handler.options.exchanges,
            None if !self.needs_cache_exchange(cx) => return,
            None => 1,
        };
        let running = self.exchanges.running.iter();
        let busy_peers: Vec<_> = running
            .filter(|exchange| exchange.handler == handler)
            .map(|exchange| exchange.peer)
            .collect();
        if busy_peers.len() >= max_running {
            return;
        }
        let Some(peer) = self.choose_peer(cx, handler, &busy_peers) else {
            return;
        };
        self.exchanges.last.0 += 1;
        self.counters.exchanges += 1;
        let exchange = self.exchanges.last;
        let deadline = cx.now + cx.config.broadcast.exchange.deadline;
        let question =
            handler.map(|handler| cx.ask(Question::Exchange { exchange, handler, peer }));
        let peer = peer.node;
        self.exchanges.running.push(Running { exchange, handler, peer, question, deadline });
        if handler.is_none() {
            self.exchanges.may_have_lost_control = false;
            self.exchange_holdings(cx, peer);
        }
    }

    /// Chooses a random neighbor for an exchange. [`ExchangeSelection::Optimized`] prefers lazy
    /// peers, because they push no payloads to this node. Cache exchanges use only links.
    fn choose_peer(
        &mut self,
        cx: &Context<'_>,
        handler: Option<HandlerId>,
        busy_peers: &[NodeId],
    ) -> Option<Instance> {
        let is_eligible = |peer: &Instance| {
            let is_usable = handler.is_some() || self.links.contains(peer.node);
            is_usable && !busy_peers.contains(&peer.node) && cx.is_connected(peer.node)
        };
        let mut peers: Vec<_> = cx.neighbors.iter().filter(is_eligible).collect();
        let is_lazy = |peer: &Instance| !self.shared.is_eager(peer.node);
        let optimized = cx.config.broadcast.exchange.selection == ExchangeSelection::Optimized;
        // Sometimes allow eager peers too, because the only remaining link into a part of the
        // cluster is always eager.
        let allows_eager = self.random.below(ANY_NEIGHBOR_EVERY) == 0;
        if optimized && !allows_eager && peers.iter().any(is_lazy) {
            peers.retain(is_lazy);
        }
        let index = self.random.below(peers.len());
        peers.get(index).copied()
    }

    /// Sends a neighbor the ranges of cached messages.
    pub(super) fn send_holdings(&self, cx: &mut Context<'_>, node: NodeId) {
        let wants_reply = false;
        self.send_cached_ranges(cx, node, wants_reply);
    }

    /// Sends a neighbor the ranges of cached messages, and asks it to reply with its own.
    pub(super) fn exchange_holdings(&self, cx: &mut Context<'_>, node: NodeId) {
        let wants_reply = true;
        self.send_cached_ranges(cx, node, wants_reply);
    }

    fn send_cached_ranges(&self, cx: &mut Context<'_>, node: NodeId, wants_reply: bool) {
        let mut ranges = self.cache.ranges().peekable();
        let mut first = true;
        while first || ranges.peek().is_some() {
            let chunk = Bounded::from_first(ranges.by_ref().take(MAX_HOLDINGS));
            let answer = wants_reply && first;
            first = false;
            let holdings = Holdings { answer, ranges: chunk };
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Holdings(holdings)));
        }
    }

    /// Handles a neighbor's list of cached messages.
    pub(super) fn on_holdings(&mut self, cx: &mut Context<'_>, from: NodeId, holdings: Holdings) {
        if !self.accept(cx, from) {
            return;
        }
        let Holdings { answer, ranges } = holdings;
        for Range { origin, first, last } in ranges {
            self.check_own_number(cx, origin, last);
            if self.record_offer(cx, from, origin, (first, last)).is_some() {
                self.await_offered(cx, origin);
            }
        }
        // `answer` asks for this node's list. Without it, this is a reply and ends the exchange.
        if answer {
            self.send_holdings(cx, from);
        } else {
            let is_cache_exchange_with_peer =
                |running: &Running| running.handler.is_none() && running.peer == from;
            self.end_exchanges(cx, ExchangeOutcome::Done, is_cache_exchange_with_peer);
        }
    }

    /// Handles a handler's report that an exchange has ended.
    pub(super) fn on_exchange_result(
        &mut self,
        cx: &mut Context<'_>,
        id: QuestionId,
        result: ExchangeResult,
    ) {
        let outcome = match result {
            ExchangeResult::Done => ExchangeOutcome::Done,
            ExchangeResult::Failed => ExchangeOutcome::Failed,
            ExchangeResult::Ignored => ExchangeOutcome::Ignored,
        };
        self.end_exchanges(cx, outcome, |running| running.question == Some(id));
    }

    /// Ends the exchanges with a neighbor that is disconnected.
    pub(super) fn end_exchanges_with(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        self.end_exchanges(cx, ExchangeOutcome::PeerDown, |running| running.peer == peer);
    }

    pub(super) fn end_all_exchanges(&mut self, cx: &mut Context<'_>) {
        self.end_exchanges(cx, ExchangeOutcome::Cancelled, |_| true);
    }

    /// Cancels exchanges for the application. Returns how many.
    pub(super) fn cancel_exchanges(
        &mut self,
        cx: &mut Context<'_>,
        which: ExchangeSelector,
    ) -> usize {
        self.end_exchanges(cx, ExchangeOutcome::Cancelled, |running| match which {
            ExchangeSelector::All => true,
            ExchangeSelector::Peer(peer) => running.peer == peer,
            ExchangeSelector::Handler(handler) => running.handler == Some(handler),
            ExchangeSelector::Exchange(exchange) => running.exchange == exchange,
        })
    }

    fn end_exchanges(
        &mut self,
        cx: &mut Context<'_>,
        outcome: ExchangeOutcome,
        should_end: impl Fn(&Running) -> bool,
    ) -> usize {
        let (ended, running) = self.exchanges.running.drain(..).partition(should_end);
        self.exchanges.running = running;
        let ended: Vec<Running> = ended;
        for Running { exchange, handler, peer, .. } in &ended {
            match outcome {
                ExchangeOutcome::Done => self.counters.exchanges_done += 1,
                _ => self.counters.exchanges_failed += 1,
            }
            // Cache exchanges have no handler and are not reported to the application.
            if let Some(handler) = *handler {
                let exchange = *exchange;
                let peer = *peer;
                cx.notify(Notification::ExchangeEnded { exchange, handler, peer, outcome });
            }
        }
        ended.len()
    }

    pub(super) fn running_exchanges(&self) -> Vec<ExchangeInfo> {
        let info = |running: &Running| {
            let Running { exchange, handler, peer, .. } = *running;
            ExchangeInfo { exchange, handler, peer }
        };
        self.exchanges.running.iter().map(info).collect()
    }
}
