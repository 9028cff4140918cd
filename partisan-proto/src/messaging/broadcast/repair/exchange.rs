//! Anti-entropy: periodic *exchanges* with neighbors, which recover messages that Plumtree missed.
//!
//! In a cache exchange, two neighbors send each other the ranges of their cached messages
//! ([`Holdings`]), and each requests what it is missing. If the application stores a handler's
//! messages, it also reconciles the stores itself ([`Question::Exchange`]), and this module only
//! schedules that.

use alloc::vec::Vec;

use crate::config::ExchangeSelection;
use crate::interface::{
    BroadcastTimer, ExchangeId, ExchangeInfo, ExchangeOutcome, ExchangeResult, ExchangeSelector,
    Notification, Question, QuestionId,
};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::{Cache, Log};
use crate::messaging::broadcast::trees::Tree;
use crate::types::{Bounded, Duration, HandlerId, Instance, Instant, NodeId};
use crate::wire::{Holdings, MAX_HOLDINGS, PlumtreeMessage};

/// With [`ExchangeSelection::Optimized`], one exchange in this many is with any neighbor, not only
/// with a lazy one.
const ANY_NEIGHBOR_EVERY: usize = 4;

/// The running exchanges, and which store is next.
#[derive(Debug, Default, Hash)]
pub(crate) struct Exchanges {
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

impl Exchanges {
    /// Whether there is a reason for a cache exchange: recent messages in the cache, or lost ones
    /// that a neighbor may still have.
    fn needs_cache_exchange(&self, cx: &Env<'_>, log: &Log) -> bool {
        (!log.cache().is_empty() && log.quiet_for(cx.now) <= cx.config.broadcast.cache.age)
            || self.may_have_lost_control
            || self.given_up_until.is_some_and(|until| cx.now < until)
    }

    /// Schedules one cache exchange after a neighbor or lane is lost, if the cluster uses control
    /// broadcasts. Those start no periodic exchanges.
    pub(crate) fn schedule_control_repair(&mut self, cx: &mut Env<'_>, log: &Log) {
        if log.has_control_traffic() {
            self.may_have_lost_control = true;
            self.schedule(cx, log);
        }
    }

    /// Records that this node stopped waiting for missing messages. An exchange may yet recover them.
    pub(crate) fn on_given_up(&mut self, cx: &mut Env<'_>, log: &Log, count: u64) {
        cx.counters.given_up = cx.counters.given_up.saturating_add(count);
        self.given_up_until = Some(cx.now + cx.config.broadcast.cache.age);
        self.schedule(cx, log);
    }

    /// Sets the exchange timer if there are neighbors and something to exchange.
    pub(crate) fn schedule(&mut self, cx: &mut Env<'_>, log: &Log) {
        let config = &cx.config.broadcast.exchange;
        if self.is_timer_set || !config.enabled || cx.neighbors.is_empty() {
            return;
        }
        if self.needs_cache_exchange(cx, log) || cx.handlers.with_stores().next().is_some() {
            self.is_timer_set = true;
            let after = config.interval / 2 + cx.random.up_to(config.interval);
            cx.schedule(BroadcastTimer::Exchange, after.max(Duration::from_millis(1)));
        }
    }

    /// Ends exchanges that have passed their deadline, and starts new ones up to the limit.
    pub(crate) fn on_timer(&mut self, cx: &mut Env<'_>, log: &Log, tree: &Tree) {
        self.is_timer_set = false;
        let now = cx.now;
        self.end(cx, ExchangeOutcome::TimedOut, |running| running.deadline <= now);

        // Serve the stores round-robin. `None` stands for the message cache.
        let mut stores = alloc::vec![None];
        stores.extend(cx.handlers.with_stores().map(|handler| Some(handler.id)));
        for _ in 0..stores.len() {
            if self.running.len() >= cx.config.broadcast.exchange.limit {
                break;
            }
            self.cursor = (self.cursor + 1) % stores.len();
            self.start(cx, log, tree, stores[self.cursor]);
        }
        self.schedule(cx, log);
    }

    /// Starts an exchange now, within the limits: for the store of one handler, or for all stores.
    pub(crate) fn repair_stores(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        tree: &Tree,
        only: Option<HandlerId>,
    ) {
        let config = &cx.config.broadcast.exchange;
        let stores = cx.handlers.with_stores().map(|handler| handler.id);
        let stores: Vec<_> = stores.filter(|id| only.is_none_or(|only| only == *id)).collect();
        for handler in stores {
            if config.enabled && self.running.len() < config.limit {
                self.start(cx, log, tree, Some(handler));
            }
        }
    }

    fn start(&mut self, cx: &mut Env<'_>, log: &Log, tree: &Tree, handler: Option<HandlerId>) {
        let max_running = match handler.and_then(|id| cx.handlers.get(id)) {
            Some(handler) => handler.options.exchanges,
            None if !self.needs_cache_exchange(cx, log) => return,
            None => 1,
        };
        let running = self.running.iter();
        let busy_peers: Vec<_> = running
            .filter(|exchange| exchange.handler == handler)
            .map(|exchange| exchange.peer)
            .collect();
        if busy_peers.len() >= max_running {
            return;
        }
        let Some(peer) = Self::choose_peer(cx, tree, handler, &busy_peers) else {
            return;
        };

        self.last.0 += 1;
        cx.counters.exchanges += 1;
        let exchange = self.last;
        let deadline = cx.now + cx.config.broadcast.exchange.deadline;
        let question =
            handler.map(|handler| cx.ask(Question::Exchange { exchange, handler, peer }));
        let peer = peer.node;
        self.running.push(Running { exchange, handler, peer, question, deadline });
        if handler.is_none() {
            self.may_have_lost_control = false;
            exchange_holdings(cx, log.cache(), peer);
        }
    }

    /// Chooses a random neighbor for an exchange. [`ExchangeSelection::Optimized`] prefers lazy
    /// peers, because they push no payloads to this node. Cache exchanges use only links.
    fn choose_peer(
        cx: &mut Env<'_>,
        tree: &Tree,
        handler: Option<HandlerId>,
        busy_peers: &[NodeId],
    ) -> Option<Instance> {
        let is_eligible = |peer: &Instance| {
            let is_usable = handler.is_some() || tree.has_link(peer.node);
            is_usable && !busy_peers.contains(&peer.node) && cx.is_connected(peer.node)
        };
        let mut peers: Vec<_> = cx.neighbors.iter().filter(is_eligible).collect();

        let is_lazy = |peer: &Instance| !tree.is_eager(peer.node);
        let optimized = cx.config.broadcast.exchange.selection == ExchangeSelection::Optimized;
        // Sometimes allow eager peers too, because the only remaining link into a part of the
        // cluster is always eager.
        let allows_eager = cx.random.below(ANY_NEIGHBOR_EVERY) == 0;
        if optimized && !allows_eager && peers.iter().any(is_lazy) {
            peers.retain(is_lazy);
        }
        let index = cx.random.below(peers.len());
        peers.get(index).copied()
    }

    /// Ends the cache exchange with a neighbor that has replied.
    pub(crate) fn on_reply(&mut self, cx: &mut Env<'_>, from: NodeId) {
        self.end(cx, ExchangeOutcome::Done, |it| it.handler.is_none() && it.peer == from);
    }

    /// Handles a handler's report that an exchange has ended.
    pub(crate) fn on_result(&mut self, cx: &mut Env<'_>, id: QuestionId, result: ExchangeResult) {
        let outcome = match result {
            ExchangeResult::Done => ExchangeOutcome::Done,
            ExchangeResult::Failed => ExchangeOutcome::Failed,
            ExchangeResult::Ignored => ExchangeOutcome::Ignored,
        };
        self.end(cx, outcome, |running| running.question == Some(id));
    }

    /// Ends the exchanges with a neighbor that is disconnected.
    pub(crate) fn on_neighbor_down(&mut self, cx: &mut Env<'_>, peer: NodeId) {
        self.end(cx, ExchangeOutcome::PeerDown, |running| running.peer == peer);
    }

    /// Cancels exchanges. Returns how many.
    pub(crate) fn cancel(&mut self, cx: &mut Env<'_>, which: ExchangeSelector) -> usize {
        self.end(cx, ExchangeOutcome::Cancelled, |running| match which {
            ExchangeSelector::All => true,
            ExchangeSelector::Peer(peer) => running.peer == peer,
            ExchangeSelector::Handler(handler) => running.handler == Some(handler),
            ExchangeSelector::Exchange(exchange) => running.exchange == exchange,
        })
    }

    fn end(
        &mut self,
        cx: &mut Env<'_>,
        outcome: ExchangeOutcome,
        should_end: impl Fn(&Running) -> bool,
    ) -> usize {
        let (ended, running) = self.running.drain(..).partition(should_end);
        self.running = running;
        let ended: Vec<Running> = ended;

        for Running { exchange, handler, peer, .. } in &ended {
            match outcome {
                ExchangeOutcome::Done => cx.counters.exchanges_done += 1,
                _ => cx.counters.exchanges_failed += 1,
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

    pub(crate) fn running(&self) -> Vec<ExchangeInfo> {
        let info = |running: &Running| {
            let Running { exchange, handler, peer, .. } = *running;
            ExchangeInfo { exchange, handler, peer }
        };
        self.running.iter().map(info).collect()
    }
}

/// Sends a neighbor the ranges of cached messages.
pub(crate) fn send_holdings(cx: &mut Env<'_>, cache: &Cache, node: NodeId) {
    let wants_reply = false;
    send_cached_ranges(cx, cache, node, wants_reply);
}

/// Sends a neighbor the ranges of cached messages, and asks it to reply with its own.
fn exchange_holdings(cx: &mut Env<'_>, cache: &Cache, node: NodeId) {
    let wants_reply = true;
    send_cached_ranges(cx, cache, node, wants_reply);
}

fn send_cached_ranges(cx: &mut Env<'_>, cache: &Cache, node: NodeId, wants_reply: bool) {
    let mut ranges = cache.ranges().peekable();
    let mut first = true;
    while first || ranges.peek().is_some() {
        let chunk = Bounded::from_first(ranges.by_ref().take(MAX_HOLDINGS));
        let answer = wants_reply && first;
        first = false;
        let holdings = Holdings { answer, ranges: chunk };
        cx.send_plumtree(node, PlumtreeMessage::Holdings(holdings));
    }
}
