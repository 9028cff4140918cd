//! The queue of received messages that one application store has not merged yet.
//!
//! ```text
//! arrival -> waiting -> in flight -> merged by the store
//!               ^         |
//!               |         v  failed, or timed out
//!               +----- retries -> reported as missed
//! ```
//!
//! The node sends the store one merge query per message. A store may process its queries serially,
//! so a long queue does not mean that it has failed. As with TCP's retransmission timer, only the
//! oldest query in flight can time out, and its timer starts when it becomes the oldest. If the
//! store has responded to a later query, the earlier ones must have been lost, so their timers run
//! from when they were sent. A successful response is accepted even after its timeout.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::mem;

use crate::config::BroadcastConfig;
use crate::interface::{Context, Merged, Question, QuestionId, SubscriberState};
use crate::messaging::broadcast::log::detach_from_buffer;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, HandlerId, Instance, Instant};
use crate::wire::BroadcastMessage;

/// The overhead charged per message, in bytes, so that empty messages also fill the backlog.
const ENTRY_BYTES: usize = 128;
/// The delay before the first retry. It doubles with each failure, up to the maximum.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The minimum number of attempts for a message, even an expired one, while the store accepts
/// other messages.
const MIN_ATTEMPTS: u32 = 8;
/// How many timed-out queries are remembered, so that a late response can be matched.
const MAX_OVERDUE: usize = 4_096;
/// Losses are collected for this long, and reported together.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// The messages that one store has yet to merge.
#[derive(Debug)]
pub(super) struct Backlog {
    pub(super) handler: HandlerId,
    state: SubscriberState,
    /// The maximum number of queries in flight.
    window: usize,
    waiting: VecDeque<Pending>,
    /// The queries that await a response, each with the time at which it was sent.
    in_flight: OrderedMap<QuestionId, (Instant, Pending)>,
    /// The queries that have timed out, with the serial numbers of their messages.
    overdue: OrderedMap<QuestionId, u64>,
    /// Failed messages, keyed by retry time and serial number.
    retries: OrderedMap<(Instant, u64), Pending>,
    /// The total size of the messages in `waiting` and `in_flight`.
    active_bytes: usize,
    in_flight_bytes: usize,
    retry_bytes: usize,
    /// When the store last accepted a message, or a message arrived at an empty backlog.
    last_progress: Instant,
    /// When the oldest query in flight became the oldest.
    oldest_since: Instant,
    /// The newest query to which the store has responded.
    last_answered: QuestionId,
    /// The number of dropped messages per origin, to be reported at `report_at`.
    missed: OrderedMap<Instance, u64>,
    report_at: Option<Instant>,
}

#[derive(Debug)]
struct Pending {
    /// The position in the order of arrival, across all stores.
    serial: u64,
    message: Arc<BroadcastMessage>,
    arrived: Instant,
    failures: u32,
    /// Whether the message was already merged or reported as missed. It is then not retried, and
    /// stays only because a query for it is in flight.
    is_settled: bool,
}

impl Backlog {
    pub(super) fn new(handler: HandlerId, window: usize, now: Instant) -> Self {
        Self {
            handler,
            state: SubscriberState::Ready,
            window,
            waiting: VecDeque::new(),
            in_flight: OrderedMap::new(),
            overdue: OrderedMap::new(),
            retries: OrderedMap::new(),
            active_bytes: 0,
            in_flight_bytes: 0,
            retry_bytes: 0,
            last_progress: now,
            oldest_since: now,
            last_answered: QuestionId::default(),
            missed: OrderedMap::new(),
            report_at: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty() && self.retries.is_empty()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.active_bytes + self.retry_bytes
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Queues a received message. A store that is waited for also has capacity for what its senders may
    /// have in flight. Beyond its capacity, the backlog drops messages that await a retry, and then the
    /// oldest.
    pub(super) fn push(
        &mut self,
        cx: &Context<'_>,
        serial: u64,
        message: Arc<BroadcastMessage>,
        max_in_flight: u64,
    ) {
        if self.is_empty() {
            self.last_progress = cx.now;
        }
        let pending = Pending { serial, message, arrived: cx.now, failures: 0, is_settled: false };
        self.active_bytes += pending.bytes();
        self.waiting.push_back(pending);
        let capacity = cx.config.broadcast.cache.memory();
        self.trim(cx, if self.is_stalled(cx) { capacity } else { capacity + max_in_flight });
    }

    /// Asks the store to merge as many messages as the window allows.
    pub(super) fn ask(&mut self, cx: &mut Context<'_>) {
        while let Some((_, pending)) = self.retries.pop_first_if(|(due, _)| *due <= cx.now) {
            self.retry_bytes -= pending.bytes();
            self.active_bytes += pending.bytes();
            self.waiting.push_back(pending);
        }
        while self.in_flight.len() < self.window
            && self.in_flight_bytes <= cx.config.broadcast.cache.bytes / 4
            && let Some(pending) = self.waiting.pop_front()
        {
            let question = cx.ask(Question::Merge(pending.message.clone()));
            self.in_flight_bytes += pending.bytes();
            self.in_flight.insert(question, (cx.now, pending));
        }
    }

    /// Handles the store's response. Returns the message's serial number, or `None` if the query
    /// is unknown to this backlog or the response is a late failure.
    pub(super) fn on_response(
        &mut self,
        cx: &Context<'_>,
        question: QuestionId,
        merged: Merged,
    ) -> Option<u64> {
        let is_accepted = merged != Merged::Failed;
        let serial = if let Some((_, pending)) = self.in_flight.remove(&question) {
            let serial = pending.serial;
            self.active_bytes -= pending.bytes();
            self.in_flight_bytes -= pending.bytes();
            if !is_accepted {
                self.retry_later(cx, pending);
            }
            serial
        } else {
            // The query has timed out, which counted as a failure, so only a success matters now.
            let serial = self.overdue.remove(&question).filter(|_| is_accepted)?;
            self.cancel_retry(serial);
            serial
        };
        self.last_answered = self.last_answered.max(question);
        self.oldest_since = cx.now;
        if is_accepted {
            self.last_progress = cx.now;
        }
        Some(serial)
    }

    /// Cancels the retry of a message that the store merged after its query had timed out. The
    /// retry may already be in flight.
    fn cancel_retry(&mut self, serial: u64) {
        self.remove_queued(|pending| pending.serial == serial);
        let open = self.in_flight.values_mut().filter(|(_, pending)| pending.serial == serial);
        open.for_each(|(_, pending)| pending.is_settled = true);
    }

    /// Removes the matching messages that have no query in flight, and returns their origins.
    fn remove_queued(&mut self, is_removed: impl Fn(&Pending) -> bool) -> Vec<Instance> {
        let mut origins = Vec::new();
        let mut retain = |pending: &Pending, bytes: &mut usize| {
            let is_removed = is_removed(pending);
            if is_removed {
                *bytes -= pending.bytes();
                origins.push(pending.message.id.origin);
            }
            !is_removed
        };
        self.waiting.retain(|pending| retain(pending, &mut self.active_bytes));
        self.retries.retain(|_, pending| retain(pending, &mut self.retry_bytes));
        origins
    }

    /// Fails the queries whose deadline has passed. Returns how many there were.
    pub(super) fn time_out(&mut self, cx: &Context<'_>) -> u64 {
        let mut count = 0;
        while self.deadline(&cx.config.broadcast).is_some_and(|deadline| deadline <= cx.now)
            && let Some((question, (_, pending))) = self.in_flight.pop_first()
        {
            if self.overdue.len() >= MAX_OVERDUE {
                self.overdue.pop_first();
            }
            self.overdue.insert(question, pending.serial);
            self.active_bytes -= pending.bytes();
            self.in_flight_bytes -= pending.bytes();
            self.oldest_since = cx.now;
            self.retry_later(cx, pending);
            count += 1;
        }
        count
    }

    /// When the oldest query in flight times out.
    fn deadline(&self, config: &BroadcastConfig) -> Option<Instant> {
        let (question, (asked_at, _)) = self.in_flight.first_key_value()?;
        let is_overtaken = *question < self.last_answered;
        let since = if is_overtaken { *asked_at } else { self.oldest_since.max(*asked_at) };
        Some(since + config.question_timeout)
    }

    fn retry_later(&mut self, cx: &Context<'_>, mut pending: Pending) {
        if pending.is_settled {
            return;
        }
        pending.failures = pending.failures.saturating_add(1);
        if pending.failures >= MIN_ATTEMPTS && pending.is_expired(cx) {
            return self.record_missed(cx.now, pending.message.id.origin);
        }
        // On the first failure, copy the message so that it does not keep the read buffer alive.
        if pending.failures == 1 {
            let key = detach_from_buffer(&pending.message.key);
            let payload = detach_from_buffer(&pending.message.payload);
            pending.message = Arc::new(BroadcastMessage { key, payload, ..*pending.message });
        }
        // Exponential backoff. The exponent is capped so that the shift cannot overflow.
        let backoff = (MIN_BACKOFF * (1 << (pending.failures - 1).min(8))).min(MAX_BACKOFF);
        self.retry_bytes += pending.bytes();
        self.retries.insert((cx.now + backoff, pending.serial), pending);
    }

    /// Drops messages that have no query in flight, until they fit into `capacity`. The newest stays.
    fn trim(&mut self, cx: &Context<'_>, capacity: u64) {
        while (self.active_bytes - self.in_flight_bytes + self.retry_bytes) as u64 > capacity {
            let dropped = if let Some((_, pending)) = self.retries.pop_first() {
                self.retry_bytes -= pending.bytes();
                pending
            } else if self.waiting.len() > 1
                && let Some(pending) = self.waiting.pop_front()
            {
                self.active_bytes -= pending.bytes();
                pending
            } else {
                return;
            };
            self.record_missed(cx.now, dropped.message.id.origin);
        }
    }

    /// Drops the messages that are older than `cache.age`, but only if the store is failing. A
    /// store that is merely slow loses no messages to expiry.
    pub(super) fn expire(&mut self, cx: &Context<'_>) {
        if !self.is_failing(cx) {
            return;
        }
        let mut expired = self.remove_queued(|pending| pending.is_expired(cx));
        // Queries in flight are still in the store's queue, so they keep their window slots.
        for (_, pending) in self.in_flight.values_mut() {
            if pending.is_expired(cx) && !mem::replace(&mut pending.is_settled, true) {
                expired.push(pending.message.id.origin);
            }
        }
        expired.into_iter().for_each(|origin| self.record_missed(cx.now, origin));
    }

    /// Whether the store has accepted no message for `question_timeout`.
    fn is_failing(&self, cx: &Context<'_>) -> bool {
        cx.now >= self.last_progress + cx.config.broadcast.question_timeout
    }

    /// Whether the store has accepted no message for `stall_timeout`.
    fn is_stalled(&self, cx: &Context<'_>) -> bool {
        cx.now >= self.last_progress + cx.config.broadcast.stall_timeout
    }

    /// Decides whether the store holds its senders back. It releases them while the queries in flight
    /// still keep it busy.
    pub(super) fn update_state(&mut self, cx: &Context<'_>) -> SubscriberState {
        let capacity = cx.config.broadcast.cache.bytes;
        let bytes = self.bytes();
        let is_full = match self.state {
            SubscriberState::Ready => self.waiting.len() >= self.window || bytes > capacity / 4,
            _ => !self.waiting.is_empty() || bytes > capacity / 8,
        };
        self.state = SubscriberState::of(is_full, self.is_stalled(cx));
        self.state
    }

    fn record_missed(&mut self, now: Instant, origin: Instance) {
        *self.missed.entry(origin).or_default() += 1;
        self.report_at.get_or_insert(now + REPORT_DELAY);
    }

    /// The number of dropped messages of each origin, if a report is due.
    pub(super) fn take_missed(&mut self, now: Instant) -> Option<OrderedMap<Instance, u64>> {
        self.report_at.take_if(|at| *at <= now).map(|_| mem::take(&mut self.missed))
    }

    /// The next time at which a query times out, the store stalls, or a retry or a report is due.
    pub(super) fn next_due(&self, config: &BroadcastConfig) -> Option<Instant> {
        let retry = self.retries.first_key_value().map(|((due, _), _)| *due);
        let is_full = self.state == SubscriberState::Full;
        let stall = is_full.then(|| self.last_progress + config.stall_timeout);
        [self.deadline(config), retry, stall, self.report_at].into_iter().flatten().min()
    }
}

/// The size of a message in a backlog.
pub(super) fn size(message: &BroadcastMessage) -> usize {
    ENTRY_BYTES + message.key.len() + message.payload.len()
}

impl Pending {
    fn bytes(&self) -> usize {
        size(&self.message)
    }

    fn is_expired(&self, cx: &Context<'_>) -> bool {
        cx.now.since(self.arrived) >= cx.config.broadcast.cache.age
    }
}

impl Hash for Backlog {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.waiting.len(), self.in_flight.len(), self.retries.len(), self.state).hash(state);
    }
}
