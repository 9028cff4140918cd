//! A restarted supervisor waits for the names that the children of its predecessor still hold.
//!
//! A killed supervisor cannot wait for its children, so they outlive it briefly. Without this wait,
//! every start of its successor would fail immediately on a taken name, and quickly exhaust the
//! parent supervisor's restart intensity.
//!
//! The name may also belong to a process that never exits. So the deadline is measured from the
//! predecessor's exit rather than per attempt: later attempts fail immediately, and the failure
//! escalates.

use super::Shutdown;
use super::change::{Awaited, Step};
use super::children::Key;
use super::engine::SupervisorEngine;
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::envelope;
use crate::types::{Duration, ProcessId};

/// The minimum time to wait for old children. It exceeds the shutdown timeout of a single child,
/// because an old child may be a supervisor that stops its own children sequentially.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);

impl SupervisorEngine {
    /// Starts waiting for the holder of a child's name. Returns `false` if the start must fail.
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
        let monitor = cx.monitor_in_session(holder);
        let timer = cx.send_after(left, cx.me(), envelope::timer());
        self.set_awaited(Awaited::Name { key, monitor, timer });
        true
    }

    /// Retries the start if this signal ends the wait for a name. Returns whether it did.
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
