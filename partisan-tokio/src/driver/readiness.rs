//! Wakes the tasks that wait until the node is ready.

use std::sync::Arc;

use partisan_proto::Instant;
use partisan_proto::driver::readiness::NotReady;

use super::event_loop::EventLoop;

impl EventLoop {
    /// Runs after each turn. Whatever else changes the readiness must wake the loop.
    pub(super) fn wake_if_ready(&mut self) {
        self.ready_waiters.retain(|waiter| !waiter.is_closed());
        if self.ready_waiters.is_empty() {
            return;
        }

        let is_delayed = Arc::strong_count(&self.driver.ready_guards) > 1;
        match self.driver.readiness.lock().check_ready(&self.core, self.now) {
            Ok(()) if !is_delayed => self.ready_waiters.drain(..).for_each(|it| _ = it.send(())),
            Err(NotReady::Stopping) => self.ready_waiters.clear(),
            _ => {}
        }
    }

    /// When the passing of time alone may make the node ready, if a task waits for that.
    pub(super) fn may_be_ready_at(&self) -> Option<Instant> {
        self.ready_waiters.first().and_then(|_| self.core.votes_from()).filter(|at| *at > self.now)
    }
}
