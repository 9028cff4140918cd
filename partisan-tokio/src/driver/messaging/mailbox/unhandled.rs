//! Counts the messages that are left in a mailbox once it is closed and its receiver has gone.
//!
//! Either can come first. A task may drop its handle and run on, and an attached process can still read its mailbox
//! after it was killed.

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use partisan_proto::types::LossCause;

use super::{Entry, MailboxQueue, State};

impl MailboxQueue {
    /// Marks the receiver as a server of the library, or a helper of one.
    pub(crate) fn set_of_library(&self, is_of_library: bool) {
        self.is_of_library.store(is_of_library, Relaxed);
    }

    pub(crate) fn is_of_library(&self) -> bool {
        self.is_of_library.load(Relaxed)
    }

    /// Records messages that the receiver has taken from the mailbox, and will never handle.
    pub(crate) fn record_unhandled<'a>(&self, payloads: impl IntoIterator<Item = &'a Bytes>) {
        if !self.is_of_library() {
            self.flow.losses.record_payloads(LossCause::Unhandled, payloads);
        }
    }

    /// Records that the receiver has gone, with this batch left.
    pub(crate) fn on_receiver_dropped(&self, prefetched: &VecDeque<Entry>) {
        self.record_unhandled(prefetched.iter().filter_map(Entry::as_message));
        let mut state = self.state.lock();
        state.has_receiver = false;
        self.drop_unhandled(&mut state);
    }

    pub(super) fn drop_unhandled(&self, state: &mut State) {
        if !state.has_receiver && state.admission.is_closed() && !state.entries.is_empty() {
            let entries = mem::take(&mut state.entries);
            self.record_unhandled(entries.iter().filter_map(Entry::as_message));
        }
    }
}
