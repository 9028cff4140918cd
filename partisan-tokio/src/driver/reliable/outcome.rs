//! Reports the outcome of an acknowledged message from the event loop to its sender.
//!
//! Tens of thousands of messages may be in flight. A oneshot channel for each would cost an
//! allocation and two cache misses per outcome, so consecutive messages share one block of slots.

use std::fmt;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::types::error::SendError;
use crate::types::sync::Mutex;

/// How many messages share a block. It is freed with the last of their handles.
const BLOCK: usize = 32;

type Block = Mutex<[Outcome; BLOCK]>;

/// An in-flight message from [`Node::begin_reliable`](crate::Node::begin_reliable). Await it for
/// the outcome, which is `Ok` once the message is in its mailbox. Dropping it does not cancel the
/// message.
#[derive(Debug)]
#[must_use = "only this tells whether the message has arrived"]
pub struct DeliveryHandle(Slot);

impl Future for DeliveryHandle {
    type Output = Result<(), SendError>;

    // This spends no cooperative budget, because the task already did when it sent the message.
    // Spending twice would halve the number of messages in each write.
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Slot { block, index } = &self.0;
        match &mut block.lock()[*index] {
            Outcome::Open(waker) => {
                *waker = Some(cx.waker().clone());
                Poll::Pending
            }
            Outcome::Acknowledged => Poll::Ready(Ok(())),
            Outcome::Failed(error) => Poll::Ready(Err(SendError::clone(error))),
        }
    }
}

/// The event loop's side of a [`DeliveryHandle`]. Dropping it reports that the node has stopped.
#[derive(Debug)]
pub(crate) struct OutcomeSender(Option<Slot>);

impl OutcomeSender {
    pub(crate) fn send(mut self, result: Result<(), SendError>) {
        if let Some(slot) = self.0.take() {
            slot.fill(result);
        }
    }
}

impl Drop for OutcomeSender {
    fn drop(&mut self) {
        if let Some(slot) = self.0.take() {
            slot.fill(Err(SendError::Stopped));
        }
    }
}

/// Allocates a sender and a handle for each message, from consecutive slots.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// The next free slot, if the current block has one.
    next: Option<Slot>,
}

impl Outcomes {
    pub(super) fn open(&mut self) -> (OutcomeSender, DeliveryHandle) {
        let next = self.next.get_or_insert_with(Slot::in_new_block);
        let sender = OutcomeSender(Some(next.clone()));
        let handle = DeliveryHandle(next.clone());
        next.index += 1;
        self.next.take_if(|next| next.index == BLOCK);
        (sender, handle)
    }
}

#[derive(Debug)]
enum Outcome {
    /// The message is in flight. Holds the waker of the task that awaits it.
    Open(Option<Waker>),
    Acknowledged,
    Failed(Box<SendError>),
}

/// The slot that stores one message's outcome.
#[derive(Clone)]
struct Slot {
    block: Arc<Block>,
    index: usize,
}

impl Slot {
    fn in_new_block() -> Self {
        Self { block: Arc::new(Mutex::new([const { Outcome::Open(None) }; BLOCK])), index: 0 }
    }

    fn fill(self, result: Result<(), SendError>) {
        let outcome = match result {
            Ok(()) => Outcome::Acknowledged,
            Err(error) => Outcome::Failed(Box::new(error)),
        };
        let before = mem::replace(&mut self.block.lock()[self.index], outcome);
        if let Outcome::Open(Some(waker)) = before {
            waker.wake();
        }
    }
}

/// Shows only the outcome of its own message.
impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.block.lock()[self.index].fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use partisan_proto::CommandError;

    use super::*;

    #[test]
    fn each_handle_reports_the_outcome_of_its_own_message() {
        let expected = |number: usize| match number % 3 {
            0 => Ok(()),
            1 => Err(CommandError::KeyTooLong { bytes: number, limit: 0 }.into()),
            _ => Err(SendError::Stopped),
        };
        let mut outcomes = Outcomes::default();
        let opened: Vec<_> = (0..3 * BLOCK).map(|_| outcomes.open()).collect();

        for (number, (sender, mut handle)) in opened.into_iter().enumerate().rev() {
            assert_eq!((&mut handle).now_or_never(), None, "message {number}");
            match expected(number) {
                Err(SendError::Stopped) => drop(sender),
                result => sender.send(result),
            }
            assert_eq!(handle.now_or_never(), Some(expected(number)));
        }
    }

    #[tokio::test]
    async fn the_task_that_waited_last_is_woken() {
        let (sender, mut handle) = Outcomes::default().open();
        assert_eq!((&mut handle).now_or_never(), None);
        let waiting = tokio::spawn(handle);
        tokio::task::yield_now().await;

        sender.send(Ok(()));
        tokio::task::yield_now().await;
        assert_eq!(waiting.now_or_never().unwrap().unwrap(), Ok(()));
    }
}
