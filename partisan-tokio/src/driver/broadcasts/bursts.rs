//! Batches outgoing broadcasts, by sharing the core's [`Pace`] with the sending tasks.
//!
//! Between two turns (iterations) of the event loop, fast senders append their broadcasts to a
//! shared batch, the [`Burst`]. The loop passes the whole burst to the core, then publishes a new
//! pace: fill another burst, or send single commands, which may meet backpressure.

use partisan_proto::Broadcast;
use partisan_proto::driver::queues::{Burst, Pace};
use partisan_proto::types::MessageId;
use tokio::sync::Notify;

use crate::driver::Driver;
use crate::types::sync::Mutex;

/// The current pace of broadcasts, which the event loop sets and senders follow.
#[derive(Debug)]
pub(crate) struct Bursts {
    /// `None` from when the event loop takes a burst until the end of that turn.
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
        *self.pace.lock() = Some(pace);
        self.changed.notify_waiters();
    }
}

/// The result of one attempt to add a broadcast.
enum AddOutcome {
    Added(MessageId),
    /// The broadcast must go to the event loop as a command of its own.
    Single(Broadcast),
    /// The burst is full, or the event loop has taken it.
    Full(Broadcast),
}

impl Driver {
    /// Adds a broadcast to a burst if the pace allows it. If the burst is full, waits once
    /// for the next one. Cancel safe.
    ///
    /// # Errors
    /// Returns the broadcast if it must go to the event loop as a command instead.
    pub(crate) async fn add_to_burst(
        &self,
        mut broadcast: Broadcast,
    ) -> Result<MessageId, Broadcast> {
        let mut was_full = false;
        loop {
            // Created before the attempt, so that a pace published in between is not missed.
            let changed = self.bursts.changed.notified();
            match self.try_add_to_burst(broadcast) {
                AddOutcome::Added(id) => return Ok(id),
                AddOutcome::Single(broadcast) => return Err(broadcast),
                // The next burst is full too. Fall back to a command, which is served in FIFO
                // order, because many competing senders would keep waking up in vain.
                AddOutcome::Full(broadcast) if was_full => return Err(broadcast),
                AddOutcome::Full(again) => {
                    was_full = true;
                    broadcast = again;
                    changed.await;
                }
            }
        }
    }

    fn try_add_to_burst(&self, broadcast: Broadcast) -> AddOutcome {
        // Interposers must have seen a broadcast by the time its send returns.
        if self.interception.is_active() {
            return AddOutcome::Single(broadcast);
        }
        let mut pace = self.bursts.pace.lock();
        let burst = match &mut *pace {
            Some(Pace::Burst(burst)) if burst.fits(&broadcast) => burst,
            Some(_) => return AddOutcome::Single(broadcast),
            None => return AddOutcome::Full(broadcast),
        };
        let is_first = burst.is_empty();
        let added = burst.add(broadcast);
        drop(pace);
        if is_first {
            self.operations.wake();
        }
        added.map_or_else(AddOutcome::Full, AddOutcome::Added)
    }
}
