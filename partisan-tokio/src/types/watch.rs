//! A deterministic replacement for tokio's `watch` channel.
//!
//! Tokio's version spreads its waiters over several lists at random, so their wake order differs
//! between two runs of one seed. This one wakes them in FIFO order.

use std::sync::Arc;

use parking_lot::{MappedRwLockReadGuard, RwLockReadGuard};
use tokio::sync::Notify;

use super::sync::RwLock;

/// A read guard for the current value. It blocks the sender, so hold it only briefly.
pub(crate) type Ref<'a, T> = MappedRwLockReadGuard<'a, T>;

/// Changes the value. Dropping it ends all waits.
#[derive(Debug)]
pub(crate) struct Sender<T>(Arc<Shared<T>>);

/// Reads the value and awaits its changes.
#[derive(Debug)]
pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// The last version that this receiver has seen.
    seen: u64,
}

/// The sender was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Closed;

#[derive(Debug)]
struct Shared<T> {
    state: RwLock<State<T>>,
    changed: Notify,
}

#[derive(Debug)]
struct State<T> {
    value: T,
    version: u64,
    is_closed: bool,
}

/// Returns a sender, and a receiver that has seen this value.
pub(crate) fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> Shared<T> {
    fn value(&self) -> Ref<'_, T> {
        RwLockReadGuard::map(self.state.read(), |state| &state.value)
    }
}

impl<T> Sender<T> {
    pub(crate) fn new(value: T) -> Self {
        let state = RwLock::new(State { value, version: 0, is_closed: false });
        Self(Arc::new(Shared { state, changed: Notify::new() }))
    }

    /// Returns a receiver that has seen the current value.
    pub(crate) fn subscribe(&self) -> Receiver<T> {
        Receiver { shared: Arc::clone(&self.0), seen: self.0.state.read().version }
    }

    pub(crate) fn send_replace(&self, value: T) {
        self.send_modify(|old| *old = value);
    }

    pub(crate) fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Notifies the receivers only if `modify` returns `true`. Returns what `modify` returned.
    pub(crate) fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut state = self.0.state.write();
        if !modify(&mut state.value) {
            return false;
        }
        state.version += 1;
        drop(state);
        self.0.changed.notify_waiters();
        true
    }

    pub(crate) fn borrow(&self) -> Ref<'_, T> {
        self.0.value()
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.state.write().is_closed = true;
        self.0.changed.notify_waiters();
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), seen: self.seen }
    }
}

impl<T> Receiver<T> {
    pub(crate) fn borrow(&self) -> Ref<'_, T> {
        self.shared.value()
    }

    /// Returns the value, and marks it as seen.
    pub(crate) fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let state = self.shared.state.read();
        self.seen = state.version;
        RwLockReadGuard::map(state, |state| &state.value)
    }

    /// Waits for a value that this receiver has not seen. Cancel safe.
    pub(crate) async fn changed(&mut self) -> Result<(), Closed> {
        let seen = self.seen;
        self.wait(|state| state.version != seen).await.map(drop)
    }

    /// Waits until the condition holds for the value. Cancel safe.
    pub(crate) async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&T) -> bool,
    ) -> Result<Ref<'_, T>, Closed> {
        self.wait(|state| condition(&state.value)).await
    }

    async fn wait(
        &mut self,
        mut condition: impl FnMut(&State<T>) -> bool,
    ) -> Result<Ref<'_, T>, Closed> {
        loop {
            // Created before the check, so that it notices a change after the check.
            let changed = self.shared.changed.notified();
            {
                let state = self.shared.state.read();
                self.seen = state.version;
                if condition(&state) {
                    return Ok(RwLockReadGuard::map(state, |state| &state.value));
                }
                if state.is_closed {
                    return Err(Closed);
                }
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiters_wake_in_fifo_order() {
        let value = Sender::new(false);
        let (woke, mut order) = tokio::sync::mpsc::unbounded_channel();
        for number in 0..32 {
            let mut value = value.subscribe();
            let woke = woke.clone();
            tokio::spawn(async move { woke.send((number, value.changed().await)) });
        }
        tokio::task::yield_now().await;

        value.send_replace(true);
        for number in 0..32 {
            assert_eq!(order.recv().await, Some((number, Ok(()))));
        }
    }

    #[tokio::test]
    async fn a_receiver_sees_the_last_change_and_then_the_close() {
        let value = Sender::new(0);
        let mut receiver = value.subscribe();
        value.send_replace(1);
        drop(value);

        assert_eq!(receiver.changed().await, Ok(()));
        assert_eq!(receiver.changed().await, Err(Closed));
    }
}
