//! The messages that have arrived for one store of the application, and that it has not taken yet.
//!
//! ```text
//! arrival -> waiting -> asked -> taken by the store
//!               ^         |
//!               |         v  failed, or timed out
//!               +----- retries -> missed
//! ```
//!
//! A store may answer one question after the other, so a long queue does not mean that it has failed. As
//! with TCP's retransmission timer, only the oldest open question can time out, and its time starts when it
//! becomes the oldest. If a later question was answered, the older ones were not queued but lost, and their
//! time counts from their asking. An answer still counts after its timeout.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::mem;

use super::cache::own_memory;
use crate::config::BroadcastConfig;
use crate::interface::{Context, Merged, Question, QuestionId};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, HandlerId, Instance, Instant, NodeId};
use crate::wire::BroadcastMessage;

/// What a message costs besides its key and payload, in bytes. So empty messages fill a backlog too.
const ENTRY_BYTES: usize = 128;
/// The delay before the first retry. It doubles with each failure, up to the maximum.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// A store that takes other messages is asked this often for a message, however long it has waited.
const MIN_ATTEMPTS: u32 = 8;
/// How many questions are remembered after their timeout.
const MAX_OVERDUE: usize = 4_096;
/// Losses are collected for this long, and reported together.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// The messages that one store has yet to take.
#[derive(Debug)]
pub(super) struct Backlog {
    pub(super) handler: HandlerId,
    /// The neighbors that were asked to announce this handler's messages instead of sending them.
    pub(super) paused: Vec<NodeId>,
    /// How many questions may be open.
    window: usize,
    waiting: VecDeque<Pending>,
    /// With the time of asking.
    asked: OrderedMap<QuestionId, (Instant, Pending)>,
    /// The questions that have timed out, with the serial numbers of their messages.
    overdue: OrderedMap<QuestionId, u64>,
    /// By the time of the retry and the serial number.
    retries: OrderedMap<(Instant, u64), Pending>,
    /// The cost of `waiting` and `asked`.
    active_bytes: usize,
    retry_bytes: usize,
    /// When the store last took a message, or a message arrived at an empty backlog.
    last_progress: Instant,
    /// When the oldest open question became the oldest.
    oldest_since: Instant,
    /// The latest question that the store has answered.
    last_answered: QuestionId,
    /// The losses of each origin that are not reported yet, and when they will be.
    missed: OrderedMap<Instance, u64>,
    report_at: Option<Instant>,
}

#[derive(Debug)]
struct Pending {
    /// Numbers the messages of all stores in the order of arrival.
    serial: u64,
    message: Arc<BroadcastMessage>,
    arrived: Instant,
    failures: u32,
    /// Whether it is already taken or reported as missed, and only waits for the answer to a question.
    is_settled: bool,
}

impl Backlog {
    pub(super) fn new(handler: HandlerId, window: usize, now: Instant) -> Self {
        Self {
            handler,
            paused: Vec::new(),
            window,
            waiting: VecDeque::new(),
            asked: OrderedMap::new(),
            overdue: OrderedMap::new(),
            retries: OrderedMap::new(),
            active_bytes: 0,
            retry_bytes: 0,
            last_progress: now,
            oldest_since: now,
            last_answered: QuestionId::default(),
            missed: OrderedMap::new(),
            report_at: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.asked.is_empty() && self.retries.is_empty()
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Adds a message that has arrived. A full backlog first drops messages that have failed, and
    /// then the new one.
    pub(super) fn push(&mut self, cx: &Context<'_>, serial: u64, message: Arc<BroadcastMessage>) {
        let config = &cx.config.broadcast;
        if self.is_empty() {
            self.last_progress = cx.now;
        }
        let pending = Pending { serial, message, arrived: cx.now, failures: 0, is_settled: false };
        let is_full = self.active_bytes + pending.bytes() > config.cache.bytes
            && self.waiting.len() + self.asked.len() >= config.max_questions;
        if is_full {
            return self.note_missed(cx.now, pending.message.id.origin);
        }
        self.active_bytes += pending.bytes();
        self.waiting.push_back(pending);
        self.trim_retries(cx);
    }

    /// Asks the store to merge as many messages as the window allows.
    pub(super) fn ask(&mut self, cx: &mut Context<'_>) {
        while let Some((_, pending)) = self.retries.pop_first_if(|(due, _)| *due <= cx.now) {
            self.retry_bytes -= pending.bytes();
            self.active_bytes += pending.bytes();
            self.waiting.push_back(pending);
        }
        while self.asked.len() < self.window
            && let Some(pending) = self.waiting.pop_front()
        {
            let question = cx.ask(Question::Merge(pending.message.clone()));
            self.asked.insert(question, (cx.now, pending));
        }
    }

    /// Handles an answer. Returns the serial number of its message, if the question is known here.
    pub(super) fn on_answer(
        &mut self,
        cx: &Context<'_>,
        question: QuestionId,
        merged: Merged,
    ) -> Option<u64> {
        let is_taken = merged != Merged::Failed;
        let serial = if let Some((_, pending)) = self.asked.remove(&question) {
            let serial = pending.serial;
            self.active_bytes -= pending.bytes();
            if !is_taken {
                self.retry_later(cx, pending);
            }
            serial
        } else {
            // A failure has already been counted as a timeout.
            let serial = self.overdue.remove(&question).filter(|_| is_taken)?;
            self.cancel_retry(serial);
            serial
        };
        self.last_answered = self.last_answered.max(question);
        self.oldest_since = cx.now;
        if is_taken {
            self.last_progress = cx.now;
        }
        Some(serial)
    }

    /// Forgets a message that the store has taken after all. A second question may already be open.
    fn cancel_retry(&mut self, serial: u64) {
        self.remove_queued(|pending| pending.serial == serial);
        let open = self.asked.values_mut().filter(|(_, pending)| pending.serial == serial);
        open.for_each(|(_, pending)| pending.is_settled = true);
    }

    /// Removes some of the messages that have no open question, and returns their origins.
    fn remove_queued(&mut self, is_removed: impl Fn(&Pending) -> bool) -> Vec<Instance> {
        let mut origins = Vec::new();
        let mut stays = |pending: &Pending, bytes: &mut usize| {
            let is_removed = is_removed(pending);
            if is_removed {
                *bytes -= pending.bytes();
                origins.push(pending.message.id.origin);
            }
            !is_removed
        };
        self.waiting.retain(|pending| stays(pending, &mut self.active_bytes));
        self.retries.retain(|_, pending| stays(pending, &mut self.retry_bytes));
        origins
    }

    /// Treats the questions whose time has passed as failed. Returns their number.
    pub(super) fn time_out(&mut self, cx: &Context<'_>) -> u64 {
        let mut count = 0;
        while self.deadline(&cx.config.broadcast).is_some_and(|deadline| deadline <= cx.now)
            && let Some((question, (_, pending))) = self.asked.pop_first()
        {
            if self.overdue.len() >= MAX_OVERDUE {
                self.overdue.pop_first();
            }
            self.overdue.insert(question, pending.serial);
            self.active_bytes -= pending.bytes();
            self.oldest_since = cx.now;
            self.retry_later(cx, pending);
            count += 1;
        }
        count
    }

    /// When the oldest open question times out.
    fn deadline(&self, config: &BroadcastConfig) -> Option<Instant> {
        let (question, (asked_at, _)) = self.asked.first_key_value()?;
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
            return self.note_missed(cx.now, pending.message.id.origin);
        }
        if pending.failures == 1 {
            let key = own_memory(&pending.message.key);
            let payload = own_memory(&pending.message.payload);
            pending.message = Arc::new(BroadcastMessage { key, payload, ..*pending.message });
        }
        let backoff = (MIN_BACKOFF * (1 << (pending.failures - 1).min(8))).min(MAX_BACKOFF);
        self.retry_bytes += pending.bytes();
        self.retries.insert((cx.now + backoff, pending.serial), pending);
        self.trim_retries(cx);
    }

    fn trim_retries(&mut self, cx: &Context<'_>) {
        while self.active_bytes + self.retry_bytes > cx.config.broadcast.cache.bytes
            && let Some((_, pending)) = self.retries.pop_first()
        {
            self.retry_bytes -= pending.bytes();
            self.note_missed(cx.now, pending.message.id.origin);
        }
    }

    /// Drops the messages that have waited for `cache.age`, if the store is failing. A store that is only
    /// slow loses nothing by waiting.
    pub(super) fn expire(&mut self, cx: &Context<'_>) {
        if !self.is_failing(cx) {
            return;
        }
        let mut expired = self.remove_queued(|pending| pending.is_expired(cx));
        // The store still has the open questions in its queue, so they keep their places in the window.
        for (_, pending) in self.asked.values_mut() {
            if pending.is_expired(cx) && !mem::replace(&mut pending.is_settled, true) {
                expired.push(pending.message.id.origin);
            }
        }
        expired.into_iter().for_each(|origin| self.note_missed(cx.now, origin));
    }

    /// Whether the store has taken nothing for `question_timeout`.
    fn is_failing(&self, cx: &Context<'_>) -> bool {
        cx.now >= self.last_progress + cx.config.broadcast.question_timeout
    }

    /// Whether neighbors should pause. They never do for a failing store, because this node could then
    /// not forward the handler's messages either.
    pub(super) fn should_pause(&self, cx: &Context<'_>) -> bool {
        let is_crowded = self.waiting.len() >= self.window
            || self.active_bytes > cx.config.broadcast.cache.bytes / 4;
        is_crowded && !self.is_failing(cx)
    }

    /// Whether paused neighbors should resume. The open questions keep the store busy until they have.
    pub(super) fn should_resume(&self, cx: &Context<'_>) -> bool {
        let has_capacity =
            self.waiting.is_empty() && self.active_bytes <= cx.config.broadcast.cache.bytes / 8;
        has_capacity || self.is_failing(cx)
    }

    fn note_missed(&mut self, now: Instant, origin: Instance) {
        *self.missed.entry(origin).or_default() += 1;
        self.report_at.get_or_insert(now + REPORT_DELAY);
    }

    /// The number of dropped messages of each origin, if a report is due.
    pub(super) fn take_missed(&mut self, now: Instant) -> Option<OrderedMap<Instance, u64>> {
        self.report_at.take_if(|at| *at <= now).map(|_| mem::take(&mut self.missed))
    }

    /// The next time at which a question times out, or a retry, a report or a resumption is due.
    pub(super) fn next_due(&self, config: &BroadcastConfig) -> Option<Instant> {
        let retry = self.retries.first_key_value().map(|((due, _), _)| *due);
        let resume = self.paused.first().map(|_| self.last_progress + config.question_timeout);
        [self.deadline(config), retry, resume, self.report_at].into_iter().flatten().min()
    }
}

impl Pending {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.message.key.len() + self.message.payload.len()
    }

    fn is_expired(&self, cx: &Context<'_>) -> bool {
        cx.now.since(self.arrived) >= cx.config.broadcast.cache.age
    }
}

impl Hash for Backlog {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.waiting.len(), self.asked.len(), self.retries.len(), &self.paused).hash(state);
    }
}
