//! The queue of broadcasts for one subscriber.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::mem;

use super::{Admission, Arrival, Load, Sender, SharedFlow};
use crate::types::HandlerId;
use crate::wire::{BatchCursor, BroadcastMessage};

/// The queue of one subscriber to the broadcasts of a handler.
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
}

/// What a subscriber receives next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// A broadcast.
    Message(Arc<BroadcastMessage>),
    /// This many broadcasts were dropped before the next one.
    Missed(u64),
}

impl Subscription {
    /// A queue that drops its oldest messages when it is full. It applies no backpressure.
    #[must_use]
    pub fn lossy(max: Load) -> Self {
        Self { is_lossy: true, ..Self::lossless(max) }
    }

    /// A queue that drops nothing. While it is full, it asks neighbors to pause. Local broadcasts
    /// get no backpressure, and are queued beyond the limit.
    #[must_use]
    pub fn lossless(max: Load) -> Self {
        let admission = Admission::new(max);
        Self {
            admission,
            is_lossy: false,
            messages: VecDeque::new(),
            cursor: BatchCursor::default(),
            missed: 0,
        }
    }

    /// Whether a connection may deliver a broadcast. If not, the connection waits until the
    /// subscriber has taken one, and checks again.
    pub fn admits(
        &mut self,
        handler: HandlerId,
        sender: Sender,
        flow: &mut impl SharedFlow,
    ) -> bool {
        self.is_lossy || self.admission.admits(Arrival::Broadcast(handler), sender, flow)
    }

    /// Queues a broadcast that the node delivers. A batch counts as its messages.
    pub fn push(&mut self, message: Arc<BroadcastMessage>, flow: &mut impl SharedFlow) {
        if message.is_batch() {
            return self.push_batch(message, flow);
        }
        while self.is_lossy && !self.admission.admits_local() && self.pop_shared(flow).is_some() {
            self.missed += 1;
        }
        if self.admission.add(message.payload.len(), flow) {
            self.messages.push_back(message);
        }
    }

    /// Takes the next message or gap.
    pub fn pop(&mut self, flow: &mut impl SharedFlow) -> Option<Next> {
        match mem::take(&mut self.missed) {
            0 => self.pop_shared(flow).map(Next::Message),
            missed => Some(Next::Missed(missed)),
        }
    }

    /// Like [`Subscription::pop`], but without an allocation for each message of a batch. `Err` is the
    /// size of a gap.
    #[inline]
    pub fn pop_owned(
        &mut self,
        flow: &mut impl SharedFlow,
    ) -> Option<Result<BroadcastMessage, u64>> {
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

    /// A batch stays whole only if it fits. Otherwise the limits apply to each of its messages.
    fn push_batch(&mut self, batch: Arc<BroadcastMessage>, flow: &mut impl SharedFlow) {
        if self.is_closed() || !batch.is_valid_batch() {
            return;
        }
        let mut batch_load = Load::default();
        batch
            .records(BatchCursor::default())
            .for_each(|(_, payload)| batch_load.add(payload.len()));
        if !self.admission.has_room_for(batch_load) {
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
