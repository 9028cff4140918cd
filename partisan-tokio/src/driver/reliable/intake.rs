//! The queue of outgoing acknowledged messages, from their senders to the event loop.

use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::MutexGuard;
use partisan_proto::config::DeliveryConfig;
use partisan_proto::driver::mailbox::Load;
use partisan_proto::internals::driver::{Account, Budget};
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::{NodeId, SendReliable};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::coop;

use super::outcome::{DeliveryHandle, OutcomeSender, Outcomes};
use crate::types::error::SendError;
use crate::types::sync::Mutex;

/// One permit grants capacity for this many messages. With a permit per message, each of many
/// senders would be woken for every message.
const MESSAGES_PER_PERMIT: usize = 64;

/// The queue's capacity, in permits of [`MESSAGES_PER_PERMIT`] messages each.
const MAX_PERMITS: usize = 4;

/// A message, and where its outcome goes.
pub(crate) type QueuedSend = (SendReliable, OutcomeSender);

/// The account and the size with which a message counts in the [`Budget`].
pub(crate) type Charge = (Account, usize);

/// The messages that got their outcomes in one turn of the event loop, which frees their room at once.
#[derive(Debug, Default)]
pub(crate) struct Completed(Vec<(Account, Load)>);

impl Completed {
    pub(crate) fn add(&mut self, (to, bytes): Charge) {
        match self.0.last_mut() {
            Some((last, load)) if *last == to => {
                load.messages += 1;
                load.bytes += bytes;
            }
            _ => self.0.push((to, Load { messages: 1, bytes })),
        }
    }
}

/// A bounded queue that the event loop empties in one step. It admits only what the core's budget will admit too.
#[derive(Debug)]
pub(crate) struct Intake {
    state: Mutex<State>,
    /// Applies backpressure to senders, which get their permits in FIFO order.
    capacity: Semaphore,
    /// Wakes the first sender of each node's line when the budget has more room.
    pub(crate) room: Notify,
}

#[derive(Debug, Default)]
struct State {
    messages: Vec<QueuedSend>,
    /// How many permits have been taken for `messages`. Any sender may use their capacity.
    permits_taken: usize,
    outcomes: Outcomes,
    /// The messages from their admission to their outcome.
    budget: Budget,
    /// The senders that wait for room in the budget, by receiver.
    lines: OrderedMap<Awaited, Arc<Line>>,
    /// The event loop's waker, while it waits for a message.
    event_loop: Option<Waker>,
    closed: bool,
}

/// What the senders of a line wait for. Only the first sender of each mailbox also joins the line of its node, so the
/// mailboxes take turns at the node's share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaited {
    Mailbox(Account),
    Node(NodeId),
}

#[derive(Debug, Default)]
struct Line {
    /// A fair lock, which the first sender holds.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the first sender when messages of the line's mailbox have completed.
    progress: Notify,
}

/// A sender's place in a line. The last one removes the line.
pub(crate) struct Place<'a> {
    intake: &'a Intake,
    to: Awaited,
    line: Option<Arc<Line>>,
}

impl Place<'_> {
    /// Waits until the earlier senders have left the line.
    pub(crate) async fn first(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        Some(self.line.as_ref()?.turn.lock().await)
    }

    /// Waits until messages of the line's mailbox have completed, perhaps before this call.
    pub(crate) async fn progress(&self) {
        if let Some(line) = &self.line {
            line.progress.notified().await;
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.intake.state.lock();
        self.line = None;
        if state.lines.get(&self.to).is_some_and(|line| Arc::strong_count(line) == 1) {
            state.lines.remove(&self.to);
        }
    }
}

impl Intake {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::default(), capacity: Semaphore::new(MAX_PERMITS), room: Notify::new() }
    }

    pub(crate) fn line_up(&self, to: Awaited) -> Place<'_> {
        let line = Arc::clone(self.state.lock().lines.entry(to).or_default());
        Place { intake: self, to, line: Some(line) }
    }

    /// Frees the room of these messages in the budget.
    pub(crate) fn release(&self, completed: &mut Completed) {
        if completed.0.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        for (to, load) in completed.0.drain(..) {
            state.budget.remove(to, load.messages, load.bytes);
            if let Some(line) = state.lines.get(&Awaited::Mailbox(to)) {
                line.progress.notify_one();
            }
        }
        let has_lines = !state.lines.is_empty();
        drop(state);
        if has_lines {
            self.room.notify_waiters();
        }
    }

    /// Waits for capacity for one message. Cancel safe.
    pub(crate) async fn reserve(&self) -> Result<Reserved<'_>, SendError> {
        // Yield cooperatively, or a fast sender would starve the tasks that write its messages.
        coop::consume_budget().await;
        let mut permit = None;
        loop {
            if let Some(reserved) = self.try_reserve(permit.take())? {
                return Ok(reserved);
            }
            permit = coop::unconstrained(self.capacity.acquire()).await.ok();
        }
    }

    /// Reserves a slot. Consumes the permit only if no other sender has added capacity meanwhile.
    fn try_reserve(
        &self,
        permit: Option<SemaphorePermit<'_>>,
    ) -> Result<Option<Reserved<'_>>, SendError> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(SendError::Stopped);
        }
        // The permits taken so far are used up, so this message needs another.
        if state.messages.len() == state.permits_taken * MESSAGES_PER_PERMIT {
            let Some(permit) = permit else { return Ok(None) };
            permit.forget();
            state.permits_taken += 1;
        }
        Ok(Some(Reserved(state)))
    }

    /// Ready with the number of messages, once there are any.
    pub(crate) fn poll_waiting(&self, cx: &mut Context<'_>) -> Poll<usize> {
        // Yield cooperatively, so that a queue that is never empty cannot starve other tasks.
        let budget = ready!(coop::poll_proceed(cx));
        let mut state = self.state.lock();
        if state.messages.is_empty() {
            state.event_loop.get_or_insert_with(|| cx.waker().clone());
            return Poll::Pending;
        }
        budget.made_progress();
        Poll::Ready(state.messages.len())
    }

    /// Takes all messages; `taken` must be empty.
    pub(crate) fn take(&self, taken: &mut Vec<QueuedSend>) {
        let mut state = self.state.lock();
        mem::swap(&mut state.messages, taken);
        let permits_taken = mem::take(&mut state.permits_taken);
        drop(state);
        self.capacity.add_permits(permits_taken);
    }

    /// Rejects further messages, and fails the queued ones and the waiting senders.
    pub(crate) fn close(&self) {
        let closed = State { closed: true, ..State::default() };
        let waiting = mem::replace(&mut *self.state.lock(), closed);
        self.capacity.close();
        self.room.notify_waiters();
        drop(waiting);
    }
}

/// A reserved slot for one message. The queue stays locked until the slot is used or dropped.
pub(crate) struct Reserved<'a>(MutexGuard<'a, State>);

impl Reserved<'_> {
    /// Whether a new message fits, and overtakes no sender that waits for the same room.
    #[inline]
    pub(crate) fn admits(&self, config: &DeliveryConfig, to: Account, bytes: usize) -> bool {
        let has_line = |awaited| self.0.lines.contains_key(&awaited);
        if has_line(Awaited::Mailbox(to)) {
            false
        } else if has_line(Awaited::Node(to.node())) {
            self.budget().fits_reserve(config, to, bytes)
        } else {
            self.budget().check(config, to, bytes).is_ok()
        }
    }

    #[inline]
    pub(crate) fn budget(&self) -> &Budget {
        &self.0.budget
    }

    #[inline]
    pub(crate) fn add(self, send: SendReliable) -> DeliveryHandle {
        let mut state = self.0;
        let (sender, handle) = state.outcomes.open();
        state.budget.add(Account::new(send.to, &send.destination), send.payload.len());
        state.messages.push((send, sender));

        let event_loop = state.event_loop.take();
        drop(state);
        if let Some(event_loop) = event_loop {
            event_loop.wake();
        }
        handle
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    const CAPACITY: u64 = (MAX_PERMITS * MESSAGES_PER_PERMIT) as u64;

    async fn add(intake: &Intake, number: u64) -> Result<DeliveryHandle, SendError> {
        Ok(intake.reserve().await?.add(SendReliable::new(NodeId::from_u64(number), "")))
    }

    fn full() -> (Intake, Vec<DeliveryHandle>) {
        let intake = Intake::new();
        let added =
            (0..CAPACITY).map(|number| add(&intake, number).now_or_never().unwrap().unwrap());
        let handles = added.collect();
        (intake, handles)
    }

    fn take(intake: &Intake) -> Vec<u64> {
        let mut taken = Vec::new();
        intake.take(&mut taken);
        taken.iter().map(|(send, _)| send.to.as_u64()).collect()
    }

    #[test]
    fn a_full_queue_applies_backpressure_until_it_is_drained() {
        let (intake, _handles) = full();
        let mut waiting = pin!(add(&intake, CAPACITY));
        assert!((&mut waiting).now_or_never().is_none());

        assert!(take(&intake).into_iter().eq(0..CAPACITY));
        assert!(waiting.now_or_never().unwrap().is_ok());
        assert_eq!(take(&intake), [CAPACITY]);
    }

    #[test]
    fn no_capacity_leaks_when_senders_cancel_or_send_one_message() {
        let (intake, _handles) = full();
        let mut waiting: Vec<_> = (0..20).map(|number| Box::pin(add(&intake, number))).collect();
        waiting.iter_mut().for_each(|sender| assert!(sender.now_or_never().is_none()));

        take(&intake);
        drop(waiting.remove(0));
        waiting.into_iter().for_each(|sender| assert!(sender.now_or_never().is_some()));

        assert!(take(&intake).into_iter().eq(1..20), "they share one permit");
        assert_eq!(intake.capacity.available_permits(), MAX_PERMITS);
    }

    #[test]
    fn closing_fails_messages_and_senders() {
        let (intake, handles) = full();
        let mut waiting = pin!(add(&intake, CAPACITY));
        assert!((&mut waiting).now_or_never().is_none());

        intake.close();
        for handle in handles {
            assert_eq!(handle.now_or_never(), Some(Err(SendError::Stopped)));
        }
        assert_eq!(waiting.now_or_never().unwrap().unwrap_err(), SendError::Stopped);
        assert_eq!(add(&intake, 0).now_or_never().unwrap().unwrap_err(), SendError::Stopped);
    }
}
