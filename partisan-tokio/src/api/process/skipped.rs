//! The inputs that a selective receive has skipped.

use std::collections::{VecDeque, vec_deque};
use std::sync::Arc;

use partisan_proto::Signal;

use super::Input;
use crate::driver::messaging::mailbox::{Load, MailboxQueue, SMALL_CAPACITY};

/// A queue that keeps count of its load, because each wake-up of the receiver reports that to the
/// mailbox.
#[derive(Debug, Default)]
pub(super) struct SkippedInputs {
    inputs: VecDeque<Input>,
    load: Load,
}

impl SkippedInputs {
    pub(super) fn len(&self) -> usize {
        self.inputs.len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    /// The messages and requests, which still count against the limits of the mailbox.
    #[inline]
    pub(super) const fn load(&self) -> Load {
        self.load
    }

    pub(super) fn iter_from(&self, index: usize) -> vec_deque::Iter<'_, Input> {
        self.inputs.range(index..)
    }

    pub(super) fn push(&mut self, input: Input, mailbox: &Arc<MailboxQueue>) {
        if let Some(payload) = input.payload() {
            self.load.add(payload.len());
        }
        self.inputs.push_back(input);
        self.record_usage(mailbox);
    }

    #[inline]
    pub(super) fn remove(&mut self, index: usize, mailbox: &Arc<MailboxQueue>) -> Option<Input> {
        let input = self.inputs.remove(index)?;
        if let Some(payload) = input.payload() {
            self.load.messages -= 1;
            self.load.bytes -= payload.len();
        }
        self.record_usage(mailbox);
        Some(input)
    }

    pub(super) fn remove_signals(&mut self, is_removed: impl Fn(&Signal) -> bool) {
        self.inputs.retain(|input| !matches!(input, Input::Signal(signal) if is_removed(signal)));
    }

    /// Frees the spare capacity if the mailbox has done so.
    #[inline]
    pub(super) fn shrink_with(&mut self, mailbox: &MailboxQueue) {
        if self.inputs.capacity() > SMALL_CAPACITY && mailbox.take_has_shrunk() {
            self.inputs.shrink_to_fit();
        }
    }

    /// Reports only the lengths at which the buffer doubles, because that locks the mailbox.
    fn record_usage(&self, mailbox: &Arc<MailboxQueue>) {
        if self.inputs.capacity() > SMALL_CAPACITY && self.len().wrapping_sub(1).is_power_of_two() {
            mailbox.record_own_usage(self.len());
        }
    }
}
