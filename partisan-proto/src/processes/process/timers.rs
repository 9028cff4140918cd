//! Messages that processes send with a delay.

use bytes::Bytes;

use crate::interface::{Context, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, Serial, Target, TimerId};

/// The message that a timer sends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Late {
    /// The receiver.
    pub(crate) target: Target,
    /// The content.
    pub(crate) payload: Bytes,
}

/// The timers of all processes.
#[derive(Debug, Default, Hash)]
pub(super) struct SendLater {
    waiting: OrderedMap<TimerId, Late>,
}

impl SendLater {
    /// Sets a timer. Returns `false` if there is no room for it. A timer of the
    /// same number is left as it is.
    pub(super) fn set(
        &mut self,
        cx: &mut Context<'_>,
        timer: TimerId,
        at: Instant,
        late: Late,
        has_room: bool,
    ) -> bool {
        if self.waiting.contains_key(&timer) {
            return true;
        }
        if !has_room {
            return false;
        }
        self.waiting.insert(timer, late);
        cx.timers.set(Timer::Process(timer), at);
        true
    }

    /// Removes the message of a timer that is due.
    pub(super) fn take(&mut self, timer: TimerId) -> Option<Late> {
        self.waiting.remove(&timer)
    }

    /// Cancels a timer. Returns how long it had left.
    pub(super) fn cancel(&mut self, cx: &mut Context<'_>, timer: TimerId) -> Option<Duration> {
        self.waiting.remove(&timer)?;
        let due = cx.timers.due(Timer::Process(timer))?;
        cx.timers.cancel(Timer::Process(timer));
        Some(due.since(cx.now))
    }

    /// Cancels the timers of a process that ended.
    pub(super) fn forget(&mut self, cx: &mut Context<'_>, owner: Serial) {
        let of_owner: alloc::vec::Vec<TimerId> = self.of(owner).collect();
        for timer in of_owner {
            self.waiting.remove(&timer);
            cx.timers.cancel(Timer::Process(timer));
        }
    }

    pub(super) fn of(&self, owner: Serial) -> impl Iterator<Item = TimerId> {
        let range = TimerId { owner, number: 0 }..=TimerId { owner, number: u64::MAX };
        self.waiting.range(range).map(|(timer, _)| *timer)
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}
