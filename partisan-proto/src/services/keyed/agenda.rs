//! A timer queue, which multiplexes many deadlines of an actor onto one timer of its node.

use bytes::Bytes;

use crate::processes::ActorContext;
use crate::types::Instant;
use crate::types::ordered::OrderedSet;

/// Tasks ordered by due time. After each input, the actor calls [`Agenda::take`] until it returns `None`.
#[derive(Debug)]
pub(super) struct Agenda<T> {
    tasks: OrderedSet<(Instant, T)>,
    alarm: Alarm,
}

/// One timer of the node: its deadline and its number, if it is set.
#[derive(Debug, Default)]
pub(super) struct Alarm(Option<(Instant, u64)>);

impl<T: Ord> Agenda<T> {
    pub(super) const fn new() -> Self {
        Self { tasks: OrderedSet::new(), alarm: Alarm(None) }
    }

    pub(super) fn add(&mut self, at: Instant, task: T) {
        self.tasks.insert((at, task));
    }

    pub(super) fn remove(&mut self, at: Instant, task: T) {
        self.tasks.remove(&(at, task));
    }

    /// Moves a task from `due` to `at`, and updates `due`.
    pub(super) fn reschedule(&mut self, due: &mut Instant, at: Instant, task: impl Fn() -> T) {
        self.remove(core::mem::replace(due, at), task());
        self.add(at, task());
    }

    /// Takes a task that is due. If none is, makes sure that a timer wakes the actor for the next.
    pub(super) fn take(&mut self, cx: &mut ActorContext<'_>) -> Option<T> {
        let (due, _) = self.tasks.first()?;
        if !self.alarm.poll(cx, *due) {
            return None;
        }
        self.tasks.pop_first().map(|(_, task)| task)
    }
}

impl Alarm {
    /// Returns whether `time` has come. If not, sets the alarm for it.
    pub(super) fn poll(&mut self, cx: &mut ActorContext<'_>, time: Instant) -> bool {
        self.set(cx, time);
        time <= cx.now()
    }

    /// Makes sure that the timer fires no later than `time`, if that is in the future.
    pub(super) fn set(&mut self, cx: &mut ActorContext<'_>, time: Instant) {
        let now = cx.now();
        let armed = self.0.filter(|(at, _)| *at > now);
        if time > now && armed.is_none_or(|(at, _)| time < at) {
            if let Some((_, number)) = armed {
                cx.cancel_timer(number);
            }
            self.0 = Some((time, cx.send_at(time, cx.me(), Bytes::new())));
        }
    }
}
