//! The queue of broadcasts for one subscriber.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::mem;

use super::{Admission, Arrival, Load, Sender, SharedFlow};
use crate::types::HandlerId;
use crate::wire::BroadcastMessage;

/// The queue of one subscriber to the broadcasts of a handler.
#[derive(Clone, Debug)]
pub struct Subscription {
    admission: Admission,
    is_lossy: bool,
    messages: VecDeque<Arc<BroadcastMessage>>,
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
        Self { admission, is_lossy: false, messages: VecDeque::new(), missed: 0 }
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

    /// Queues a broadcast that the node delivers.
    pub fn push(&mut self, message: Arc<BroadcastMessage>, flow: &mut impl SharedFlow) {
        while self.is_lossy && !self.admission.admits_local() && self.pop_message(flow).is_some() {
            self.missed += 1;
        }
        if self.admission.add(message.payload.len(), flow) {
            self.messages.push_back(message);
        }
    }

    /// Takes the next message or gap.
    pub fn pop(&mut self, flow: &mut impl SharedFlow) -> Option<Next> {
        match mem::take(&mut self.missed) {
            0 => self.pop_message(flow).map(Next::Message),
            missed => Some(Next::Missed(missed)),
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

    fn pop_message(&mut self, flow: &mut impl SharedFlow) -> Option<Arc<BroadcastMessage>> {
        let message = self.messages.pop_front()?;
        self.admission.remove(message.payload.len(), flow);
        Some(message)
    }
}
