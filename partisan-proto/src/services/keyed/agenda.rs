//! Many deadlines of an actor on one timer of its node.

use alloc::collections::BTreeSet;

use bytes::Bytes;

use crate::processes::ActorContext;
use crate::types::Instant;

/// Tasks in the order of their times. After each input, the actor takes tasks until there is none.
#[derive(Debug)]
pub(super) struct Agenda<T> {
    tasks: BTreeSet<(Instant, T)>,
    alarm: Alarm,
}

/// The time and the number of one timer.
#[derive(Debug, Default)]
pub(super) struct Alarm(Option<(Instant, u64)>);

impl<T: Ord> Agenda<T> {
    pub(super) const fn new() -> Self {
        Self { tasks: BTreeSet::new(), alarm: Alarm(None) }
    }

    pub(super) fn add(&mut self, at: Instant, task: T) {
        self.tasks.insert((at, task));
    }

    pub(super) fn remove(&mut self, at: Instant, task: T) {
        self.tasks.remove(&(at, task));
    }

    /// Moves a task from the time `due` to another one.
    pub(super) fn reschedule(&mut self, due: &mut Instant, at: Instant, task: impl Fn() -> T) {
        self.remove(core::mem::replace(due, at), task());
        self.add(at, task());
    }

    /// Takes a task that is due. If none is, makes sure that a timer wakes the actor for the next.
    pub(super) fn take(&mut self, cx: &mut ActorContext<'_>) -> Option<T> {
        let is_due = self.alarm.is_due(cx, self.tasks.first()?.0);
        is_due.then(|| self.tasks.pop_first())?.map(|(_, task)| task)
    }
}

impl Alarm {
    /// Whether this time has come. If not, a timer wakes the actor by then.
    pub(super) fn is_due(&mut self, cx: &mut ActorContext<'_>, time: Instant) -> bool {
        let now = cx.now();
        let set = self.0.filter(|(at, _)| *at > now);
        if time > now && set.is_none_or(|(at, _)| time < at) {
            if let Some((_, number)) = set {
                cx.cancel_timer(number);
            }
            self.0 = Some((time, cx.send_at(time, cx.me(), Bytes::new())));
        }
        time <= now
    }
}
