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
    /// The message of each timer, and whether the timer counts toward the limit.
    waiting: OrderedMap<TimerId, (Late, bool)>,
    counted: usize,
}

impl SendLater {
    /// Sets a timer. Returns `false` if `limit` timers are set already. One without a limit is not
    /// counted. A timer of the same number is left as it is.
    pub(super) fn set(
        &mut self,
        cx: &mut Context<'_>,
        timer: TimerId,
        at: Instant,
        late: Late,
        limit: Option<usize>,
    ) -> bool {
        if self.waiting.contains_key(&timer) {
            return true;
        }
        if limit.is_some_and(|limit| self.counted >= limit) {
            return false;
        }
        self.counted += usize::from(limit.is_some());
        self.waiting.insert(timer, (late, limit.is_some()));
        cx.timers.set(Timer::Process(timer), at);
        true
    }

    /// Removes the message of a timer that is due.
    pub(super) fn take(&mut self, timer: TimerId) -> Option<Late> {
        let (late, is_counted) = self.waiting.remove(&timer)?;
        self.counted -= usize::from(is_counted);
        Some(late)
    }

    /// Cancels a timer. Returns how long it had left.
    pub(super) fn cancel(&mut self, cx: &mut Context<'_>, timer: TimerId) -> Option<Duration> {
        self.take(timer)?;
        let due = cx.timers.due(Timer::Process(timer))?;
        cx.timers.cancel(Timer::Process(timer));
        Some(due.since(cx.now))
    }

    /// Cancels the timers of a process that ended.
    pub(super) fn forget(&mut self, cx: &mut Context<'_>, owner: Serial) {
        let of_owner: alloc::vec::Vec<TimerId> = self.of(owner).collect();
        for timer in of_owner {
            self.take(timer);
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
