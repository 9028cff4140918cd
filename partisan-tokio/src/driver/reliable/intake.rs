//! The acknowledged messages that senders have begun and the event loop has not taken yet.

use std::mem;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::MutexGuard;
use partisan_proto::SendReliable;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::coop;

use super::outcome::{DeliveryHandle, OutcomeSender, Outcomes};
use crate::types::error::SendError;
use crate::types::sync::Mutex;

/// Senders wait for room for this many messages at once. With room for one, each of many senders
/// would be woken for every message.
const PORTION: usize = 64;

/// How many portions may wait for the event loop.
const PORTIONS: usize = 4;

/// A message, and where its outcome goes.
pub(crate) type Begun = (SendReliable, OutcomeSender);

/// A bounded queue that the event loop empties in one step.
#[derive(Debug)]
pub(crate) struct Intake {
    state: Mutex<State>,
    /// One permit for each portion. Senders get them in the order in which they asked.
    room: Semaphore,
}

#[derive(Debug, Default)]
struct State {
    messages: Vec<Begun>,
    /// How many permits senders have taken for `messages`. All senders share their room.
    portions: usize,
    outcomes: Outcomes,
    /// The event loop, if it found nothing and waits.
    event_loop: Option<Waker>,
    closed: bool,
}

impl Intake {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::default(), room: Semaphore::new(PORTIONS) }
    }

    /// Waits for room for one message. Cancel safe.
    pub(crate) async fn reserve(&self) -> Result<Reserved<'_>, SendError> {
        // A task that never gave way would keep its messages from being written.
        coop::consume_budget().await;
        let mut permit = None;
        loop {
            if let Some(reserved) = self.try_reserve(permit.take())? {
                return Ok(reserved);
            }
            permit = coop::unconstrained(self.room.acquire()).await.ok();
        }
    }

    /// Uses the permit only if no other sender has made room meanwhile.
    fn try_reserve(
        &self,
        permit: Option<SemaphorePermit<'_>>,
    ) -> Result<Option<Reserved<'_>>, SendError> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(SendError::Stopped);
        }
        if state.messages.len() == state.portions * PORTION {
            let Some(permit) = permit else { return Ok(None) };
            permit.forget();
            state.portions += 1;
        }
        Ok(Some(Reserved(state)))
    }

    /// Ready with the number of messages, once there are any.
    pub(crate) fn poll_waiting(&self, cx: &mut Context<'_>) -> Poll<usize> {
        // Lets other tasks run, even if there is always something to take.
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
    pub(crate) fn take(&self, taken: &mut Vec<Begun>) {
        let mut state = self.state.lock();
        mem::swap(&mut state.messages, taken);
        let portions = mem::take(&mut state.portions);
        drop(state);
        self.room.add_permits(portions);
    }

    /// Accepts no more messages. Those that wait fail, and so do the senders that wait for room.
    pub(crate) fn close(&self) {
        let closed = State { closed: true, ..State::default() };
        let waiting = mem::replace(&mut *self.state.lock(), closed);
        self.room.close();
        drop(waiting);
    }
}

/// Room for one message. The queue is locked until it is used.
pub(crate) struct Reserved<'a>(MutexGuard<'a, State>);

impl Reserved<'_> {
    #[inline]
    pub(crate) fn add(self, send: SendReliable) -> DeliveryHandle {
        let mut state = self.0;
        let (sender, handle) = state.outcomes.open();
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
    use partisan_proto::NodeId;

    use super::*;

    const MOST: u64 = (PORTIONS * PORTION) as u64;

    async fn add(intake: &Intake, number: u64) -> Result<DeliveryHandle, SendError> {
        Ok(intake.reserve().await?.add(SendReliable::new(NodeId::from_u64(number), "")))
    }

    fn full() -> (Intake, Vec<DeliveryHandle>) {
        let intake = Intake::new();
        let added = (0..MOST).map(|number| add(&intake, number).now_or_never().unwrap().unwrap());
        let handles = added.collect();
        (intake, handles)
    }

    fn take(intake: &Intake) -> Vec<u64> {
        let mut taken = Vec::new();
        intake.take(&mut taken);
        taken.iter().map(|(send, _)| send.to.as_u64()).collect()
    }

    #[test]
    fn a_sender_waits_at_the_limit_until_the_messages_are_taken() {
        let (intake, _handles) = full();
        let mut waiting = pin!(add(&intake, MOST));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(take(&intake).into_iter().eq(0..MOST));
        assert!(waiting.now_or_never().unwrap().is_ok());
        assert_eq!(take(&intake), [MOST]);
    }

    #[test]
    fn no_room_is_lost_to_senders_that_cancel_or_send_one_message() {
        let (intake, _handles) = full();
        let mut waiting: Vec<_> = (0..20).map(|number| Box::pin(add(&intake, number))).collect();
        waiting.iter_mut().for_each(|sender| assert!(sender.now_or_never().is_none()));
        take(&intake);
        drop(waiting.remove(0));
        waiting.into_iter().for_each(|sender| assert!(sender.now_or_never().is_some()));
        assert!(take(&intake).into_iter().eq(1..20), "they share one portion");
        assert_eq!(intake.room.available_permits(), PORTIONS);
    }

    #[test]
    fn closing_fails_messages_and_senders() {
        let (intake, handles) = full();
        let mut waiting = pin!(add(&intake, MOST));
        assert!((&mut waiting).now_or_never().is_none());
        intake.close();
        for handle in handles {
            assert_eq!(handle.now_or_never(), Some(Err(SendError::Stopped)));
        }
        assert_eq!(waiting.now_or_never().unwrap().unwrap_err(), SendError::Stopped);
        assert_eq!(add(&intake, 0).now_or_never().unwrap().unwrap_err(), SendError::Stopped);
    }
}
