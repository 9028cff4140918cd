//! The named timers of one server.
//!
//! Each named timer is a process timer whose payload contains the name. A timer's signal may
//! already be queued when the timer is replaced or canceled. Such a stale signal is recognized by
//! its timer number and dropped.

use alloc::string::String;

use crate::interface::Signal;
use crate::interface::marked::Mark;
use crate::processes::ActorContext;
use crate::types::Duration;
use crate::types::ordered::OrderedMap;

/// Marks the payload of a timer. Its name follows.
const NAMED: Mark = Mark::new(*b"at");
/// The minimum delay when a wall-clock timer has fired early and is rearmed.
const MIN_WAIT: Duration = Duration::from_millis(1);

/// The timers that are set. `processes.max_timers` bounds them.
#[derive(Default)]
pub(super) struct Timers {
    set: OrderedMap<String, (u64, Due)>,
    /// How many of them keep a keyed server from being stopped as idle.
    keep_alive_count: usize,
}

/// When a timer fires.
#[derive(Clone, Copy)]
pub(super) enum Due {
    After(Duration),
    AtTimeOfDay(Duration),
    /// Like `After`, but a keyed server may be stopped as idle in the meantime.
    InBackground(Duration),
}

impl Timers {
    /// Returns the name and the timer number if the signal belongs to a named timer.
    pub(super) fn read(signal: &Signal) -> Option<(&str, u64)> {
        let Signal::Timer { number, payload } = signal else { return None };
        Some((NAMED.read(payload)?, *number))
    }

    pub(super) const fn has_keep_alive(&self) -> bool {
        self.keep_alive_count > 0
    }

    pub(super) fn set(&mut self, cx: &mut ActorContext<'_>, name: String, due: Due) {
        self.cancel(cx, &name);
        let span = match due {
            Due::After(span) | Due::InBackground(span) => span,
            Due::AtTimeOfDay(time) => time.saturating_sub(cx.time_of_day()),
        };
        self.keep_alive_count += due.weight();
        let number = cx.send_after(span, cx.me(), NAMED.write(&name));
        self.set.insert(name, (number, due));
    }

    pub(super) fn cancel(&mut self, cx: &mut ActorContext<'_>, name: &str) {
        if let Some(number) = self.remove(name) {
            cx.cancel_timer(number);
        }
    }

    /// Handles the signal of a timer. Returns whether its handler must run.
    pub(super) fn on_signal(&mut self, cx: &mut ActorContext<'_>, name: &str, number: u64) -> bool {
        // Ignore the signal of a timer that has since been canceled or set again.
        let Some((current, due)) = self.set.get_mut(name).filter(|(current, _)| *current == number)
        else {
            return false;
        };
        // Rearm the timer if it is early, because the wall clock may have been set back.
        if let Due::AtTimeOfDay(time) = *due
            && let Some(left) = time.checked_sub(cx.time_of_day()).filter(|left| !left.is_zero())
        {
            *current = cx.send_after(left.max(MIN_WAIT), cx.me(), NAMED.write(&name));
            return false;
        }
        self.remove(name).is_some()
    }

    fn remove(&mut self, name: &str) -> Option<u64> {
        let (number, due) = self.set.remove(name)?;
        self.keep_alive_count -= due.weight();
        Some(number)
    }
}

impl Due {
    /// What the timer adds to [`Timers::keep_alive_count`].
    fn weight(self) -> usize {
        usize::from(!matches!(self, Self::InBackground(_)))
    }
}
