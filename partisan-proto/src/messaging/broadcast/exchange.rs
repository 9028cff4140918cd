//! Anti-entropy: regular comparisons with neighbors, which find messages that broadcasts missed.
//!
//! For messages that the nodes keep in their caches, two neighbors tell each other what they hold,
//! and each requests what it lacks. Handlers that store their messages themselves also compare
//! their stores themselves ([`Question::Exchange`]); this module only schedules these comparisons.

use alloc::vec::Vec;
use core::hash::Hash;

use super::engine::Engine;
use super::missing::News;
use crate::config::ExchangeSelection;
use crate::interface::{
    BroadcastTimer, Context, ExchangeId, ExchangeInfo, ExchangeOutcome, ExchangeResult,
    ExchangeSelector, Notification, Question, QuestionId,
};
use crate::types::{Bounded, Duration, HandlerId, Instance, Instant, MessageId, NodeId};
use crate::wire::{ControlMessage, Holdings, MAX_HOLDINGS, PlumtreeMessage, Range};

/// With [`ExchangeSelection::Optimized`], one exchange in this many is with any neighbor, not only
/// with a lazy one.
const ANY_NEIGHBOR_EVERY: usize = 4;

/// The running exchanges, and which store is next.
#[derive(Debug, Default, Hash)]
pub(super) struct Exchanges {
    running: Vec<Running>,
    last: ExchangeId,
    /// The store considered last. Each store gets its turn, even if the previous one could not
    /// start an exchange.
    turn: usize,
    waiting: bool,
    /// How long neighbors may still keep messages that this node has given up.
    given_up_until: Option<Instant>,
    /// Whether news may have been lost since the last comparison of caches.
    may_lack_news: bool,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Running {
    exchange: ExchangeId,
    /// `None` for the messages in the nodes' caches.
    handler: Option<HandlerId>,
    peer: NodeId,
    question: Option<QuestionId>,
    deadline: Instant,
}

impl Engine {
    /// Whether there is anything to exchange: cached messages, given up ones that neighbors may
    /// keep, or handlers that store their messages.
    fn has_something_to_exchange(&self, cx: &Context<'_>) -> bool {
        self.compares_caches(cx) || self.handlers.keepers().next().is_some()
    }

    /// Whether this node starts comparisons of caches.
    fn compares_caches(&self, cx: &Context<'_>) -> bool {
        let is_recent = |at| cx.now.since(at) <= cx.config.broadcast.cache.age;
        (!self.cache.is_empty() && self.active.is_some_and(is_recent))
            || self.exchanges.may_lack_news
            || self.exchanges.given_up_until.is_some_and(|until| cx.now < until)
    }

    /// Plans one comparison of caches after the loss of a neighbor or a lane, if the cluster has news.
    pub(super) fn look_for_lost_news(&mut self, cx: &mut Context<'_>) {
        if self.has_news {
            self.exchanges.may_lack_news = true;
            self.start_exchanges_later(cx);
        }
    }

    /// Notes that this node has given up a missing message. An exchange can find it again.
    pub(super) fn note_given_up(&mut self, cx: &mut Context<'_>) {
        self.counters.given_up += 1;
        self.exchanges.given_up_until = Some(cx.now + cx.config.broadcast.cache.age);
        self.start_exchanges_later(cx);
        self.tidy_later(cx);
    }

    /// Sets the exchange timer if there are neighbors and something to exchange.
    pub(super) fn start_exchanges_later(&mut self, cx: &mut Context<'_>) {
        let config = &cx.config.broadcast.exchange;
        let idle = cx.neighbors.is_empty() || !self.has_something_to_exchange(cx);
        if config.enabled && !idle && !self.exchanges.waiting {
            self.exchanges.waiting = true;
            let after = config.interval / 2 + self.random.up_to(config.interval);
            Self::set_timer(cx, BroadcastTimer::Exchange, after.max(Duration::from_millis(1)));
        }
    }

    /// Ends exchanges that have passed their deadline, and starts new ones up to the limit.
    pub(super) fn exchange(&mut self, cx: &mut Context<'_>) {
        self.exchanges.waiting = false;
        let now = cx.now;
        self.end_exchanges(cx, ExchangeOutcome::TimedOut, |running| running.deadline <= now);
        self.cache.expire(now, &cx.config.broadcast.cache);
        let mut stores = alloc::vec![None];
        stores.extend(self.handlers.keepers().map(|handler| Some(handler.id)));
        for _ in 0..stores.len() {
            if self.exchanges.running.len() >= cx.config.broadcast.exchange.limit {
                break;
            }
            self.exchanges.turn = (self.exchanges.turn + 1) % stores.len();
            self.start_exchange(cx, stores[self.exchanges.turn]);
        }
        self.start_exchanges_later(cx);
    }

    /// Starts an exchange now, within the limits: for the store of one handler, or for all stores.
    pub(super) fn repair_stores(&mut self, cx: &mut Context<'_>, only: Option<HandlerId>) {
        let config = &cx.config.broadcast.exchange;
        let stores = self.handlers.keepers().map(|handler| handler.id);
        let stores: Vec<_> = stores.filter(|id| only.is_none_or(|only| only == *id)).collect();
        for handler in stores {
            if config.enabled && self.exchanges.running.len() < config.limit {
                self.start_exchange(cx, Some(handler));
            }
        }
    }

    fn start_exchange(&mut self, cx: &mut Context<'_>, handler: Option<HandlerId>) {
        let most = match handler.and_then(|id| self.handlers.get(id)) {
            Some(handler) => handler.options.exchanges,
            None if !self.compares_caches(cx) => return,
            None => 1,
        };
        let running = self.exchanges.running.iter();
        let busy: Vec<_> =
            running.filter(|one| one.handler == handler).map(|one| one.peer).collect();
        if busy.len() >= most {
            return;
        }
        let Some(peer) = self.choose_peer(cx, handler, &busy) else {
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
            self.exchanges.may_lack_news = false;
            self.send_holdings(cx, peer, true);
        }
    }

    /// Chooses a random neighbor. With [`ExchangeSelection::Optimized`], most choices are lazy
    /// links, which deliver no payloads. Comparisons of caches use links only.
    fn choose_peer(
        &mut self,
        cx: &Context<'_>,
        handler: Option<HandlerId>,
        busy: &[NodeId],
    ) -> Option<Instance> {
        let fits = |peer: &Instance| {
            let linked = handler.is_some() || self.links.contains(peer.node);
            linked && !busy.contains(&peer.node) && cx.is_connected(peer.node)
        };
        let mut peers: Vec<_> = cx.neighbors.iter().filter(fits).collect();
        let is_lazy = |peer: &Instance| !self.shared.is_eager(peer.node);
        let optimized = cx.config.broadcast.exchange.selection == ExchangeSelection::Optimized;
        // If only one link into a part of the cluster remains, that link is eager. So eager links
        // get a turn as well.
        let any = self.random.below(ANY_NEIGHBOR_EVERY) == 0;
        if optimized && !any && peers.iter().any(is_lazy) {
            peers.retain(is_lazy);
        }
        let place = self.random.below(peers.len());
        peers.get(place).copied()
    }

    /// Sends a neighbor the ranges of messages in the cache.
    pub(super) fn send_holdings(&self, cx: &mut Context<'_>, node: NodeId, answer: bool) {
        let mut ranges = self.cache.ranges().peekable();
        let mut first = true;
        while first || ranges.peek().is_some() {
            let part = Bounded::from_first(ranges.by_ref().take(MAX_HOLDINGS));
            let answer = answer && first;
            first = false;
            let holdings = Holdings { answer, ranges: part };
            cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Holdings(holdings)));
        }
    }

    /// Handles a neighbor's list of cached messages.
    pub(super) fn holdings(&mut self, cx: &mut Context<'_>, from: NodeId, holdings: Holdings) {
        if !self.accept(cx, from) {
            return;
        }
        let Holdings { answer, ranges } = holdings;
        for range in ranges.iter() {
            self.await_arrival(cx, MessageId { origin: range.origin, sequence: range.last }, false);
        }
        for range in ranges {
            self.check_own_number(cx, range.origin, range.last);
            if !self.note_range(cx, from, range) {
                break;
            }
        }
        self.set_graft_timer(cx);
        if answer {
            self.send_holdings(cx, from, false);
        } else {
            let ours = |one: &Running| one.handler.is_none() && one.peer == from;
            self.end_exchanges(cx, ExchangeOutcome::Done, ours);
        }
    }

    /// Notes that a neighbor has a range of messages. Returns `false` if there was no room for all.
    ///
    /// If the neighbor has announced the last of them, they are a run and count as announced with it.
    /// Otherwise they are old, and a request for them changes no tree.
    fn note_range(&mut self, cx: &Context<'_>, from: NodeId, range: Range) -> bool {
        let Range { origin, first, last } = range;
        let run = self.missing.news(MessageId { origin, sequence: last }, from);
        let (hops, own, promote) =
            run.map_or((u8::MAX, false, false), |run| (run.hops, run.own, run.promote));
        // A range can span all possible numbers, so no more are examined than `max_missing`.
        let room = cx.config.broadcast.max_missing;
        let missing: Vec<_> = self.seen.missing(origin, (first, last)).take(room).collect();
        let news = |id| News { id, hops, own, promote, subject: None };
        let is_noted = missing.into_iter().all(|id| self.note(cx, from, news(id)));
        if promote {
            self.request_if_crowded(cx, from);
        }
        is_noted
    }

    /// Handles a handler's report that an exchange has ended.
    pub(super) fn exchange_answered(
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
        over: impl Fn(&Running) -> bool,
    ) -> usize {
        let (ended, running) = self.exchanges.running.drain(..).partition(over);
        self.exchanges.running = running;
        let ended: Vec<Running> = ended;
        for Running { exchange, handler, peer, .. } in &ended {
            match outcome {
                ExchangeOutcome::Done => self.counters.exchanges_done += 1,
                _ => self.counters.exchanges_failed += 1,
            }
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
