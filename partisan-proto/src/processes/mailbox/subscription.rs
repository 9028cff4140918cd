//! The queue of broadcasts for one subscriber.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::mem;

use super::{Admission, Load, Sender, SharedFlow};
use crate::config::BroadcastConfig;
use crate::interface::SubscriberState;
use crate::types::{Instant, LossCause};
use crate::wire::{BatchCursor, BroadcastMessage};

/// The queue of one subscriber to the broadcasts of a handler.
///
/// For a lossless one, a driver passes [`Subscription::state`] and [`Subscription::backlog`] to the node.
/// It stops reading from a connection only while [`Subscription::has_capacity`] is `false`.
#[derive(Clone, Debug)]
pub struct Subscription {
    admission: Admission,
    is_lossy: bool,
    /// Single messages and valid batches.
    messages: VecDeque<Arc<BroadcastMessage>>,
    /// The next message of the first entry in `messages`, if that is a batch.
    cursor: BatchCursor,
    /// How many messages were dropped before the first one in `messages`.
    missed: u64,
    /// While it is full: when it became so, or when the subscriber was last seen to take a message.
    progress_at: Option<Instant>,
    /// Whether the subscriber has taken a message since the last [`Subscription::state`].
    has_taken: bool,
    /// While it is stalled: the memory beyond its limit at which it drops the oldest messages.
    max_overflow: Option<u64>,
}

/// What a subscriber receives next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// A broadcast.
    Message(Arc<BroadcastMessage>),
    /// At most this many broadcasts were dropped from the queue, or never reached the node.
    Missed(u64),
}

impl Subscription {
    /// A queue that drops its oldest messages when it is full. It applies no backpressure.
    #[must_use]
    pub fn lossy(max: Load) -> Self {
        Self { is_lossy: true, ..Self::lossless(max) }
    }

    /// A queue that makes the senders wait while it is full, and takes what they have in flight beyond
    /// its limit. If the subscriber takes nothing for
    /// [`stall_timeout`](BroadcastConfig::stall_timeout), the senders go on. The queue then grows by one
    /// [cache](BroadcastConfig::cache), and drops the oldest messages after that.
    #[must_use]
    pub fn lossless(max: Load) -> Self {
        let admission = Admission::new(max);
        Self {
            admission,
            is_lossy: false,
            messages: VecDeque::new(),
            cursor: BatchCursor::default(),
            missed: 0,
            progress_at: None,
            has_taken: false,
            max_overflow: None,
        }
    }

    /// Whether this subscription holds the senders back, for
    /// [`Event::SubscriberState`](crate::Event::SubscriberState).
    pub fn state(&mut self, now: Instant, config: &BroadcastConfig) -> SubscriberState {
        let is_full = !self.is_lossy && !self.admission.admits_local();
        let has_taken = mem::take(&mut self.has_taken);
        self.progress_at = is_full.then(|| self.progress_at.filter(|_| !has_taken).unwrap_or(now));
        let is_stalled = self.progress_at.is_some_and(|at| now >= at + config.stall_timeout);
        self.max_overflow = is_stalled.then(|| config.cache.memory());
        SubscriberState::of(is_full, is_stalled)
    }

    /// What the subscriber has not taken yet, for
    /// [`Event::SubscriberState`](crate::Event::SubscriberState).
    #[must_use]
    pub const fn backlog(&self) -> Load {
        self.admission.load()
    }

    /// Whether the subscriber has made room since [`Subscription::state`] found the queue full. The
    /// driver should then pass the new state to the node.
    #[must_use]
    pub const fn has_recovered(&self) -> bool {
        self.progress_at.is_some() && self.admission.admits_local()
    }

    /// Whether a connection may deliver a broadcast. A full queue refuses only if the peer's session has
    /// ended, or if the node's mailboxes have used up their overflow budget. The connection then checks
    /// again when the subscriber has taken a message, or has stalled.
    pub fn has_capacity(&self, sender: Sender, flow: &mut impl SharedFlow) -> bool {
        self.is_lossy
            || self.admission.admits_local()
            || self.max_overflow.is_some()
            || (sender.session.is_some() && flow.with(|flow| flow.has_budget()))
    }

    /// Adds messages that never reached the node to the next [`Next::Missed`]: see
    /// [`Notification::SubscribersMissed`](crate::Notification::SubscribersMissed).
    pub const fn add_missed(&mut self, count: u64) {
        self.missed = self.missed.saturating_add(count);
    }

    /// Queues a broadcast that the node delivers. A batch counts as its messages.
    pub fn push(&mut self, message: Arc<BroadcastMessage>, flow: &mut impl SharedFlow) {
        if message.is_batch() {
            return self.push_batch(message, flow);
        }
        while self.is_overflowing() && self.pop_shared(flow).is_some() {
            self.add_missed(1);
            flow.with(|flow| flow.record_loss(LossCause::SlowSubscriber));
        }
        if self.admission.add(message.payload.len(), flow) {
            self.messages.push_back(message);
        }
    }

    /// Takes the next message or gap.
    pub fn pop(&mut self, flow: &mut impl SharedFlow) -> Option<Next> {
        self.has_taken = true;
        match mem::take(&mut self.missed) {
            0 => self.pop_shared(flow).map(Next::Message),
            missed => Some(Next::Missed(missed)),
        }
    }

    /// Like [`Subscription::pop`], but without an allocation for each message of a batch. `Err` is the
    /// size of a gap.
    #[inline]
    #[doc(hidden)]
    pub fn pop_owned(
        &mut self,
        flow: &mut impl SharedFlow,
    ) -> Option<Result<BroadcastMessage, u64>> {
        self.has_taken = true;
        match mem::take(&mut self.missed) {
            0 if self.messages.front()?.is_batch() => self.pop_from_batch(flow).map(Ok),
            0 => self.pop_shared(flow).map(|message| Ok(Arc::unwrap_or_clone(message))),
            missed => Some(Err(missed)),
        }
    }

    /// Whether [`Subscription::pop`] has nothing to return.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.missed == 0
    }

    /// Stops accepting messages. The subscriber can still take the queued ones.
    pub fn close(&mut self, flow: &mut impl SharedFlow) {
        self.admission.close(flow);
    }

    /// Whether [`Subscription::close`] was called.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        self.admission.is_closed()
    }

    /// Whether the oldest message must make room for a new one.
    fn is_overflowing(&self) -> bool {
        let is_over = |max| self.admission.overflow() as u64 >= max;
        (self.is_lossy && !self.admission.admits_local()) || self.max_overflow.is_some_and(is_over)
    }

    /// A batch stays whole unless it may have to make room. The limits then apply to each of its messages.
    fn push_batch(&mut self, batch: Arc<BroadcastMessage>, flow: &mut impl SharedFlow) {
        if self.is_closed() || !batch.is_valid_batch() {
            return;
        }

        let mut batch_load = Load::default();
        batch
            .records(BatchCursor::default())
            .for_each(|(_, payload)| batch_load.add(payload.len()));
        if (self.is_lossy || self.max_overflow.is_some())
            && !self.admission.has_room_for(batch_load)
        {
            return batch.unbatch().for_each(|message| self.push(Arc::new(message), flow));
        }

        let Load { messages, bytes } = self.admission.load();
        self.admission.set_load(
            Load { messages: messages + batch_load.messages, bytes: bytes + batch_load.bytes },
            flow,
        );
        self.messages.push_back(batch);
    }

    fn pop_shared(&mut self, flow: &mut impl SharedFlow) -> Option<Arc<BroadcastMessage>> {
        if self.messages.front()?.is_batch() {
            return self.pop_from_batch(flow).map(Arc::new);
        }
        let message = self.messages.pop_front()?;
        self.admission.remove(message.payload.len(), flow);
        Some(message)
    }

    #[inline]
    fn pop_from_batch(&mut self, flow: &mut impl SharedFlow) -> Option<BroadcastMessage> {
        let batch = self.messages.front()?;
        let message = batch.read_next(&mut self.cursor)?;
        self.admission.remove(message.payload.len(), flow);
        if self.cursor.offset == batch.payload.len() {
            self.messages.pop_front();
            self.cursor = BatchCursor::default();
        }
        Some(message)
    }
}
