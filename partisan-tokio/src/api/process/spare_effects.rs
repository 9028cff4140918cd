//! The buffers for the effects of a step, which idle actors share so that they hold none.
//!
//! Each thread keeps one small buffer. The large ones belong to the node's actors whose steps have
//! recently been long. A long step counts as usage of its actor's mailbox, and the actor gives up its
//! share when that mailbox shrinks. The last one to do so frees the large buffers.

use std::cell::Cell;
use std::sync::Arc;

use partisan_proto::processes::Effect;
use tokio::runtime::Handle;

use super::Process;
use crate::types::sync::Mutex;

/// A step with more effects than this is long.
const MAX_SHORT_STEP: usize = 4_096;

thread_local! {
    static SMALL: Cell<Vec<Effect>> = const { Cell::new(Vec::new()) };
}

/// Where one actor borrows its buffer.
#[derive(Default)]
pub(super) struct SpareEffects {
    /// The large buffers in ascending order of capacity, if this actor has a share in them.
    large: Option<Arc<Mutex<Vec<Vec<Effect>>>>>,
}

impl SpareEffects {
    #[inline]
    pub(super) fn borrow(&self) -> Vec<Effect> {
        match &self.large {
            None => SMALL.take(),
            Some(large) => large.lock().pop().unwrap_or_default(),
        }
    }

    /// Records the number of effects in a step of `process`.
    #[inline]
    pub(super) fn record(&mut self, process: &Process, len: usize) {
        if len > MAX_SHORT_STEP {
            self.on_long_step(process, len);
        }
    }

    /// Takes the buffer of an actor that has become idle.
    #[inline]
    pub(super) fn give_back(&self, buffer: Vec<Effect>) {
        match &self.large {
            None => SMALL.set(buffer),
            Some(large) => keep_largest(&mut large.lock(), buffer),
        }
    }

    /// Gives up the actor's share in the large buffers.
    pub(super) fn shrink(&mut self) {
        self.large = None;
    }

    #[cold]
    fn on_long_step(&mut self, process: &Process, len: usize) {
        process.state().mailbox.record_own_usage(len);
        self.large.get_or_insert_with(|| {
            let mut shared = process.node().driver.large_effects.lock();
            let large = shared.upgrade().unwrap_or_default();
            *shared = Arc::downgrade(&large);
            large
        });
    }
}

/// Keeps one buffer for each step that can run at the same time.
#[cold]
fn keep_largest(buffers: &mut Vec<Vec<Effect>>, buffer: Vec<Effect>) {
    let place = buffers.partition_point(|other| other.capacity() < buffer.capacity());
    buffers.insert(place, buffer);
    if buffers.len() > Handle::current().metrics().num_workers() {
        buffers.remove(0);
    }
}
