//! Closes the race between sending to the event loop's queues and the loop's exit.
//!
//! A tokio `mpsc` sender first reserves a slot, and then writes its value. If the receiver is
//! dropped in between, the value stays in the channel until the last sender is gone. If the value
//! holds a reply sender, its caller waits forever. If it holds a node handle, it leaks.
//!
//! So each such value is written under the read lock of an [`SendGate`], which closes before the
//! receivers are dropped. Either the send is rejected, or the receiver drops the value. Draining
//! the closed queue instead would not work, because a sender that is never polled again keeps its
//! slot.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use tokio::sync::mpsc;

use super::sync::RwLock;

/// Guards all sends to the queues of one event loop.
#[derive(Clone, Debug, Default)]
pub(crate) struct SendGate {
    is_closed: Arc<RwLock<bool>>,
}

impl SendGate {
    /// Wraps queue receivers so that dropping them closes this gate first.
    pub(crate) fn guard<R>(&self, receivers: R) -> Guarded<R> {
        Guarded { send_gate: self.clone(), receivers }
    }

    /// Waits for capacity in a queue, and sends the value. Returns `false` if the loop has exited.
    pub(crate) async fn send<T>(&self, queue: &mpsc::Sender<T>, value: T) -> bool {
        let Ok(slot) = queue.reserve().await else {
            // A closed queue never yields, so a caller that retries could starve other tasks.
            tokio::task::coop::consume_budget().await;
            return false;
        };
        self.pass(value, |value| slot.send(value)).is_some()
    }

    /// Calls `write` to enqueue the value without waiting. Returns `None` if the loop has exited.
    /// The value is then dropped outside the lock, so its `Drop` may use this gate.
    #[inline]
    pub(crate) fn pass<T, R>(&self, value: T, write: impl FnOnce(T) -> R) -> Option<R> {
        let is_closed = self.is_closed.read();
        if *is_closed { None } else { Some(write(value)) }
    }
}

/// Queue receivers that close their [`SendGate`] before they are dropped.
#[derive(Debug)]
pub(crate) struct Guarded<R> {
    send_gate: SendGate,
    receivers: R,
}

impl<R> Deref for Guarded<R> {
    type Target = R;

    fn deref(&self) -> &R {
        &self.receivers
    }
}

impl<R> DerefMut for Guarded<R> {
    fn deref_mut(&mut self) -> &mut R {
        &mut self.receivers
    }
}

impl<R> Drop for Guarded<R> {
    fn drop(&mut self) {
        *self.send_gate.is_closed.write() = true;
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::{self, error::TryRecvError};

    use super::*;

    #[test]
    fn a_request_with_a_reserved_slot_is_rejected_and_dropped_after_the_loop_exits() {
        let send_gate = SendGate::default();
        let (queue, receiver) = mpsc::channel(1);
        let receiver = send_gate.guard(receiver);
        let slot = queue.try_reserve().unwrap();
        let (request, mut reply) = oneshot::channel::<()>();

        drop(receiver);
        assert_eq!(send_gate.pass(request, |request| slot.send(request)), None);
        assert_eq!(reply.try_recv(), Err(TryRecvError::Closed));
    }

    #[test]
    fn loop_exit_waits_for_a_concurrent_send_and_drops_its_request() {
        let send_gate = SendGate::default();
        let (queue, receiver) = mpsc::channel(1);
        let receiver = send_gate.guard(receiver);
        let slot = queue.try_reserve().unwrap();
        let (request, mut reply) = oneshot::channel::<()>();

        let ending = send_gate.pass(request, |request| {
            let ending = std::thread::spawn(|| drop(receiver));
            // Spin until the other thread waits for the write lock, which makes `try_read` fail.
            while send_gate.is_closed.try_read().is_some() {
                std::thread::yield_now();
            }
            slot.send(request);
            ending
        });

        ending.unwrap().join().unwrap();
        assert_eq!(reply.try_recv(), Err(TryRecvError::Closed));
    }
}
