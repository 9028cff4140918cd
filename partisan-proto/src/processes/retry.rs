//! The backoff timer of an actor that waits for capacity in the mailboxes of other processes.

use bytes::Bytes;

use super::ActorContext;
use super::offer::ROOM_NUMBER;
use crate::types::Duration;

/// The actor polls because not every driver signals when a mailbox has capacity again. The minimum
/// is short, so that a fast reader is not starved. The maximum is long, so that a stalled reader
/// costs little.
const MIN_BACKOFF: Duration = Duration::from_millis(1);
const MAX_BACKOFF: Duration = Duration::from_millis(100);

/// A timer whose backoff doubles until there is progress.
#[derive(Debug, Default)]
pub(crate) struct Retry {
    timer: Option<u64>,
    backoff: Duration,
    /// Whether the driver has promised wake-ups, or has sent [`Offer::ROOM`](super::Offer::ROOM). If
    /// so, polling is only a fallback, and the backoff stays at its maximum.
    has_wakeups: bool,
}

impl Retry {
    /// Sets the timer, unless it is already pending.
    pub(crate) fn set(&mut self, cx: &mut ActorContext<'_>) {
        if self.timer.is_none() {
            self.backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
            self.timer = Some(cx.send_after(self.backoff, cx.me(), Bytes::new()));
        }
    }

    /// Returns whether to retry now: this timer has fired, or a mailbox has capacity again.
    pub(crate) fn on_timer(&mut self, number: u64) -> bool {
        self.has_wakeups |= number == ROOM_NUMBER;
        number == ROOM_NUMBER || self.timer.take_if(|timer| *timer == number).is_some()
    }

    /// Records that a new offer has been refused, and has asked for a wake-up.
    pub(crate) const fn on_blocked(&mut self, cx: &ActorContext<'_>) {
        self.has_wakeups |= cx.schedule.wakes_offerers;
        self.on_progress();
    }

    /// Whether the backoff is at its maximum, after a long wait or because the driver sends
    /// wake-ups.
    pub(crate) fn is_slow(&self) -> bool {
        self.backoff >= MAX_BACKOFF
    }

    pub(crate) const fn on_progress(&mut self) {
        self.backoff = if self.has_wakeups { MAX_BACKOFF } else { Duration::ZERO };
    }
}
