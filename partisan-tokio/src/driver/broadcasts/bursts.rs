//! The lock and the waker around the core's [`Pace`]: fast senders fill a burst while the event loop
//! is between two turns.

use std::mem;

use partisan_proto::messaging::broadcast::{Burst, Pace};
use partisan_proto::{Broadcast, Instant, MessageId};
use tokio::sync::Notify;

use crate::driver::Driver;
use crate::types::sync::Mutex;

/// What the event loop allows senders at present.
#[derive(Debug)]
pub(crate) struct Bursts {
    /// `None` from the taking of a burst to the end of that turn.
    pace: Mutex<Option<Pace>>,
    changed: Notify,
}

impl Bursts {
    pub(crate) fn new() -> Self {
        Self { pace: Mutex::new(Some(Pace::Single)), changed: Notify::new() }
    }

    /// Takes the burst before a turn. Senders wait until [`Bursts::publish`].
    pub(crate) fn take(&self) -> Option<Burst> {
        match self.pace.lock().take_if(|pace| matches!(pace, Pace::Burst(_))) {
            Some(Pace::Burst(burst)) => Some(burst),
            _ => None,
        }
    }

    /// Sets the pace after a turn.
    pub(crate) fn publish(&self, pace: Pace) {
        let is_wait = matches!(pace, Pace::Wait { .. });
        let before = self.pace.lock().replace(pace);
        if !(is_wait && matches!(before, Some(Pace::Wait { .. }))) {
            self.changed.notify_waiters();
        }
    }
}

/// The result of one attempt to add a broadcast.
enum Attempt {
    Added(MessageId),
    /// It must go to the event loop as a command.
    Single(Broadcast),
    /// The burst is full, or the event loop has it.
    Full(Broadcast),
    Wait(Broadcast, Instant),
}

impl Driver {
    /// Adds a broadcast to a burst, as soon as the pace allows that. A sender gives way to other tasks
    /// when the burst is full. Cancel safe.
    ///
    /// # Errors
    /// The broadcast itself, if it must go to the event loop as a command.
    pub(crate) async fn add_to_burst(
        &self,
        mut broadcast: Broadcast,
    ) -> Result<MessageId, Broadcast> {
        let mut was_full = false;
        loop {
            // This notices `notify_waiters` from its creation on.
            let changed = self.bursts.changed.notified();
            match self.attempt(broadcast) {
                Attempt::Added(id) => return Ok(id),
                Attempt::Single(broadcast) => return Err(broadcast),
                // Many senders would wake each other in vain. Commands are served in order.
                Attempt::Full(broadcast) if mem::replace(&mut was_full, true) => {
                    return Err(broadcast);
                }
                Attempt::Full(again) => {
                    broadcast = again;
                    changed.await;
                }
                Attempt::Wait(again, until) => {
                    broadcast = again;
                    let deadline = self.steady.origin() + until.since(Instant::ZERO);
                    if tokio::time::timeout_at(deadline, changed).await.is_err() {
                        return Err(broadcast);
                    }
                }
            }
        }
    }

    fn attempt(&self, broadcast: Broadcast) -> Attempt {
        // Interposers expect to have seen a broadcast when its sender goes on.
        if self.interception.is_active() {
            return Attempt::Single(broadcast);
        }
        let mut pace = self.bursts.pace.lock();
        let burst = match &mut *pace {
            Some(Pace::Burst(burst)) if burst.fits(&broadcast) => burst,
            Some(Pace::Wait { until, .. }) => return Attempt::Wait(broadcast, *until),
            Some(_) => return Attempt::Single(broadcast),
            None => return Attempt::Full(broadcast),
        };
        let is_first = burst.is_empty();
        let added = burst.add(broadcast);
        drop(pace);
        if is_first {
            self.operations.wake();
        }
        added.map_or_else(Attempt::Full, Attempt::Added)
    }
}
