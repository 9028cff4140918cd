//! A mailbox's statistics for the node overview.
//!
//! A receiver takes all entries at once, and a busy server defers them, so the shared queue can be
//! empty while the receiver is far behind. The receiver therefore publishes how many it still
//! holds.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use partisan_proto::internals::host::Directory;
use partisan_proto::processes::overview::{Mailboxes, Receiver};

use super::runs::message;
use super::shrinking::is_large;
use super::{Entry, MailboxQueue};

/// A receiver with more entries than this publishes its count only at multiples of it, because each
/// update contends with the senders for the queue's cache lines.
const STEP: usize = 16;

impl MailboxQueue {
    /// Pops the next entry of the receiver's batch. A run is returned one message at a time.
    #[inline]
    pub(crate) fn pop(self: &Arc<Self>, prefetched: &mut VecDeque<Entry>) -> Option<Entry> {
        match self
            .pop_event(prefetched, |from, event, memory| message(from, memory.slice_ref(event)))
        {
            None => self.pop_entry(prefetched),
            message => message,
        }
    }

    #[inline]
    pub(super) fn pop_entry(self: &Arc<Self>, prefetched: &mut VecDeque<Entry>) -> Option<Entry> {
        let entry = prefetched.pop_front()?;
        if prefetched.len() < STEP || prefetched.len().is_multiple_of(STEP) {
            self.set_prefetched(prefetched.len());
            if prefetched.is_empty() && is_large(prefetched) {
                self.take_back(prefetched);
            }
        }
        Some(entry)
    }

    #[inline]
    pub(crate) fn set_prefetched(&self, entries: usize) {
        self.prefetched.store(entries, Relaxed);
    }

    #[inline]
    pub(crate) fn set_backlog(&self, inputs: usize) {
        self.backlog.store(inputs, Relaxed);
    }

    /// How many entries the receiver has yet to take, and whether it waits for more.
    pub(crate) fn unreceived(&self) -> (usize, bool) {
        let queued = self.len();
        (
            queued + self.prefetched.load(Relaxed) + self.prefetched_in_runs.load(Relaxed),
            self.is_idle(),
        )
    }

    pub(crate) fn has_waiting_senders(&self) -> bool {
        let state = self.state.lock();
        state.has_blocked_sender || state.admission.has_waiting_peer()
    }

    /// Gives the process a label, unless it has one.
    pub(crate) fn set_label(&self, label: impl FnOnce() -> Cow<'static, str>) {
        self.label.get_or_init(label);
    }

    pub(crate) fn label(&self) -> &str {
        self.label.get().map_or("attached", |label| label)
    }

    /// Adds this mailbox to those of an overview.
    pub(crate) fn count(
        &self,
        receiver: Receiver<'_>,
        directory: &Directory<Arc<Self>>,
        all: &mut Mailboxes,
    ) {
        let state = self.state.lock();
        let prefetched = self.prefetched.load(Relaxed) + self.prefetched_in_runs.load(Relaxed);
        let prefetched = prefetched.saturating_add(self.backlog.load(Relaxed));
        all.add(receiver, &state.admission, prefetched, directory);
    }
}
