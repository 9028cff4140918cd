//! Shares the core's [first join](partisan_proto::Node::is_joining) with the handles.
//!
//! Requests wait in the services themselves. But handles read their state directly, and a discovery
//! begins before the event loop knows of it. So handles wait here, which also keeps the library's own timeouts from running.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use partisan_proto::Event;
use tokio::sync::Notify;

use super::Driver;
use super::event_loop::EventLoop;
use crate::types::boxed::Boxed;
use crate::types::sync::Mutex;

/// What the handles and the event loop know of the first join.
#[derive(Debug, Default)]
pub(crate) struct FirstJoin {
    state: Mutex<State>,
    /// Follows from `state`. Every publication reads it, so it needs no lock.
    must_wait: AtomicBool,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    is_joining: bool,
    is_over: bool,
    /// The number of [`ContactSource`]s.
    sources: usize,
}

/// A guard of a task that is about to pass contacts to the node. Drop it once the node has got them.
#[derive(Debug)]
pub(crate) struct ContactSource(Arc<Driver>);

impl FirstJoin {
    pub(super) fn new(core: &partisan_proto::Node) -> Self {
        let first_join = Self::default();
        first_join.update(|state| state.is_joining = core.is_joining());
        first_join
    }

    #[inline]
    pub(crate) fn must_wait(&self) -> bool {
        self.must_wait.load(Ordering::Acquire)
    }

    /// Waits until the first join has ended, or the node has stopped. The future is boxed because it is rare.
    pub(crate) fn wait(&self) -> Boxed<'_, ()> {
        Boxed::new(async {
            loop {
                let changed = self.changed.notified();
                if !self.must_wait() {
                    return;
                }
                changed.await;
            }
        })
    }

    pub(super) fn on_stopped(&self) {
        self.update(|state| state.is_over = true);
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let must_wait = !state.is_over && (state.is_joining || state.sources > 0);
        let was_waiting = self.must_wait.swap(must_wait, Ordering::AcqRel);
        drop(state);
        if was_waiting && !must_wait {
            self.changed.notify_waiters();
        }
    }
}

impl ContactSource {
    pub(crate) fn new(driver: &Arc<Driver>) -> Self {
        driver.first_join.update(|state| state.sources += 1);
        driver.operations.wake();
        Self(Arc::clone(driver))
    }
}

impl Drop for ContactSource {
    fn drop(&mut self) {
        self.0.first_join.update(|state| state.sources -= 1);
        self.0.operations.wake();
    }
}

impl EventLoop {
    /// Tells the core whether any task has contacts for it.
    pub(super) fn report_contact_sources(&mut self) {
        if !self.has_joined {
            let is_expecting = self.driver.first_join.state.lock().sources > 0;
            self.tell_core(Event::ContactsExpected { is_expecting });
        }
    }

    /// Tells the handles. That must precede the reply to a join, after which they may publish at once.
    pub(super) fn publish_first_join(&mut self) {
        if !self.has_joined {
            self.has_joined = self.core.has_joined();
            self.driver.first_join.update(|state| {
                state.is_joining = self.core.is_joining();
                state.is_over |= self.has_joined;
            });
        }
    }
}
