//! Keeps values out of the queues of an event loop that has ended.
//!
//! A sender of tokio's `mpsc` first takes a place in the queue, and then writes its value there. A
//! receiver that is dropped in between does not drop that value: it stays until the last sender is
//! gone. If the value holds the sender of a reply, its caller waits forever. If it holds a handle of
//! the node, it is never freed.
//!
//! So each such value is written under the read lock of an [`Entrance`], which closes before the
//! receivers are dropped. Either the sender is refused, or the receiver drops the value. To receive
//! until the closed queue is empty would not do: a sender that is never polled again keeps its place.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use tokio::sync::mpsc;

use super::sync::RwLock;

/// The way into the queues of one event loop.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entrance {
    is_closed: Arc<RwLock<bool>>,
}

impl Entrance {
    /// Ties the receivers of the queues to this entrance.
    pub(crate) fn guard<R>(&self, receivers: R) -> Guarded<R> {
        Guarded { entrance: self.clone(), receivers }
    }

    /// Waits for room in a queue, and adds the value. Returns `false` if the loop has ended.
    pub(crate) async fn send<T>(&self, queue: &mpsc::Sender<T>, value: T) -> bool {
        let Ok(place) = queue.reserve().await else {
            // A closed queue never makes a task give way.
            tokio::task::coop::consume_budget().await;
            return false;
        };
        self.pass(value, |value| place.send(value)).is_some()
    }

    /// Lets `write` add the value to a queue, without a wait. Returns `None` if the loop has ended. The
    /// value is then dropped outside the lock, so its `Drop` may use the entrance.
    #[inline]
    pub(crate) fn pass<T, R>(&self, value: T, write: impl FnOnce(T) -> R) -> Option<R> {
        let is_closed = self.is_closed.read();
        if *is_closed { None } else { Some(write(value)) }
    }
}

/// The receivers of queues. Dropping this closes their entrance first.
#[derive(Debug)]
pub(crate) struct Guarded<R> {
    entrance: Entrance,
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
        *self.entrance.is_closed.write() = true;
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::{self, error::TryRecvError};

    use super::*;

    #[test]
    fn a_request_that_has_its_place_when_the_loop_ends_is_refused_and_dropped() {
        let entrance = Entrance::default();
        let (queue, receiver) = mpsc::channel(1);
        let receiver = entrance.guard(receiver);
        let place = queue.try_reserve().unwrap();
        let (request, mut reply) = oneshot::channel::<()>();
        drop(receiver);
        assert_eq!(entrance.pass(request, |request| place.send(request)), None);
        assert_eq!(reply.try_recv(), Err(TryRecvError::Closed));
    }

    #[test]
    fn the_end_of_the_loop_waits_for_a_request_that_is_being_written_and_drops_it() {
        let entrance = Entrance::default();
        let (queue, receiver) = mpsc::channel(1);
        let receiver = entrance.guard(receiver);
        let place = queue.try_reserve().unwrap();
        let (request, mut reply) = oneshot::channel::<()>();
        let ending = entrance.pass(request, |request| {
            let ending = std::thread::spawn(|| drop(receiver));
            // A writer that waits keeps further readers out.
            while entrance.is_closed.try_read().is_some() {
                std::thread::yield_now();
            }
            place.send(request);
            ending
        });
        ending.unwrap().join().unwrap();
        assert_eq!(reply.try_recv(), Err(TryRecvError::Closed));
    }
}
