//! A restarted supervisor waits for the names that the children of its predecessor still hold.
//!
//! A killed supervisor cannot wait for its children, so they end after it. Without the wait, each start of
//! its successor would fail at once, and use up the restarts of the supervisor above in no time.
//!
//! The holder may also be a process that never ends. So the deadline counts from the end of the predecessor,
//! not from each attempt: later attempts fail at once, and the failure escalates.

use super::Shutdown;
use super::change::{Awaited, Step};
use super::children::Key;
use super::engine::SupervisorEngine;
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::envelope;
use crate::types::{Duration, ProcessId};

/// How long old children may take at least. That is more than the shutdown time of one child, because a
/// supervisor among them ends its own children one after the other.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);

impl SupervisorEngine {
    /// Begins to wait for the holder of a child's name. Returns `false` if the start must fail instead.
    pub(super) fn wait_for_name(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: Key,
        holder: ProcessId,
    ) -> bool {
        let Some(ended_at) = self.predecessor_ended_at else { return false };
        let timeout = match self.children.get(key).map(|child| child.spec.shutdown) {
            Some(Shutdown::After(shutdown)) => shutdown.max(MIN_TIMEOUT),
            _ => MIN_TIMEOUT,
        };
        let left = timeout.saturating_sub(cx.now().since(ended_at));
        if left.is_zero() {
            return false;
        }
        let monitor = cx.monitor(holder);
        let timer = cx.send_after(left, cx.me(), envelope::timer());
        self.await_now(Awaited::Name { key, monitor, timer });
        true
    }

    /// Tries the start again if this signal ends the wait. Returns whether it does.
    pub(super) fn end_wait_for_name(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) -> bool {
        let Some(change) = &mut self.change else { return false };
        let Awaited::Name { key, monitor, timer } = change.awaited else { return false };
        if !signal.number().is_some_and(|number| number == monitor || number == timer) {
            return false;
        }
        cx.demonitor(monitor);
        cx.cancel_timer(timer);
        change.awaited = Awaited::Nothing;
        change.steps.push_front(Step::Start(key));
        true
    }
}
