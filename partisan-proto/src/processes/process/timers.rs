//! Messages that processes send with a delay.

use bytes::Bytes;

use crate::interface::{Context, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, Serial, Target, TimerId};

/// The message that a timer sends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DelayedMessage {
    /// The receiver.
    pub(crate) target: Target,
    /// The content.
    pub(crate) payload: Bytes,
}

/// The timers of all processes.
#[derive(Debug, Default, Hash)]
pub(super) struct ProcessTimers {
    /// The message of each timer, and whether the timer counts toward the limit.
    waiting: OrderedMap<TimerId, (DelayedMessage, bool)>,
    counted: usize,
}

impl ProcessTimers {
    /// Sets a timer. Returns `false` if `limit` timers are already set. With `limit` of `None`, the
    /// timer does not count toward the limit. An existing timer with the same ID is left unchanged.
    pub(super) fn set(
        &mut self,
        cx: &mut Context<'_>,
        timer: TimerId,
        at: Instant,
        delayed: DelayedMessage,
        limit: Option<usize>,
    ) -> bool {
        if self.waiting.contains_key(&timer) {
            return true;
        }
        if limit.is_some_and(|limit| self.counted >= limit) {
            return false;
        }
        self.counted += usize::from(limit.is_some());
        self.waiting.insert(timer, (delayed, limit.is_some()));
        cx.timers.set(Timer::Process(timer), at);
        true
    }

    /// Removes the message of a timer that is due.
    pub(super) fn take(&mut self, timer: TimerId) -> Option<DelayedMessage> {
        let (delayed, is_counted) = self.waiting.remove(&timer)?;
        self.counted -= usize::from(is_counted);
        Some(delayed)
    }

    /// Cancels a timer. Returns how long it had left.
    pub(super) fn cancel(&mut self, cx: &mut Context<'_>, timer: TimerId) -> Option<Duration> {
        self.take(timer)?;
        let due = cx.timers.due(Timer::Process(timer))?;
        cx.timers.cancel(Timer::Process(timer));
        Some(due.since(cx.now))
    }

    /// Cancels the timers of a process that has exited.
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
