//! The timer of an actor that waits for room in the mailboxes of other processes.

use bytes::Bytes;

use super::ActorContext;
use super::offer::ROOM_NUMBER;
use crate::types::Duration;

/// Not every driver tells when a mailbox has room again. The first pause is short, so that a reader
/// that keeps up does not run dry; the last is long, so that one that has stopped costs little.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A timer whose pause doubles until there is progress.
#[derive(Debug, Default)]
pub(crate) struct Retry {
    timer: Option<u64>,
    pause: Duration,
    /// Whether the driver has given [`Offer::ROOM`](super::Offer::ROOM). Then the pause stays long.
    is_woken: bool,
}

impl Retry {
    /// Sets the timer, unless it is set.
    pub(crate) fn set(&mut self, cx: &mut ActorContext<'_>) {
        if self.timer.is_none() {
            self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            self.timer = Some(cx.send_after(self.pause, cx.me(), Bytes::new()));
        }
    }

    /// Returns whether it is time to try again: this timer has fired, or a mailbox has room.
    pub(crate) fn on_timer(&mut self, number: u64) -> bool {
        self.is_woken |= number == ROOM_NUMBER;
        number == ROOM_NUMBER || self.timer.take_if(|timer| *timer == number).is_some()
    }

    /// Whether the wait is long, or the driver tells of room.
    pub(crate) fn is_slow(&self) -> bool {
        self.pause >= PAUSE_MAX
    }

    pub(crate) const fn on_progress(&mut self) {
        self.pause = if self.is_woken { PAUSE_MAX } else { Duration::ZERO };
    }
}
