//! The mailbox of an actor that takes no new work.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use partisan_proto::processes::Actor;
use partisan_proto::processes::host::{Queued, urgent_signal};

use super::{Entry, MailboxQueue};

impl MailboxQueue {
    /// Waits for a signal that passes the work in `taken` and in the mailbox, and moves it to the
    /// front of `taken`. Returns `false` when no more can come.
    pub(crate) fn poll_urgent(
        &self,
        actor: &dyn Actor,
        taken: &mut VecDeque<Entry>,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        let mut state = self.state.lock();
        let queued = taken.iter().chain(&state.entries).map(|entry| match entry {
            Entry::Message(message) => Queued::Work(message.from),
            Entry::Request(reply_to, _) => Queued::Work(reply_to.node),
            Entry::Signal(signal) => Queued::Signal(signal),
        });
        let signal = urgent_signal(actor, queued).and_then(|position| {
            match position.checked_sub(taken.len()) {
                Some(position) => state.entries.remove(position),
                None => taken.remove(position),
            }
        });
        match signal {
            Some(signal) => taken.push_front(signal),
            None if state.admission.is_closed() => return Poll::Ready(false),
            None => {
                state.receiver = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
        Poll::Ready(true)
    }
}
