//! The mailbox of an actor that takes no new work.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use partisan_proto::processes::Actor;
use partisan_proto::processes::host::{Queued, urgent_signal};

use super::{Entry, MailboxQueue};
use crate::api::process::Input;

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
        let calls = self.taken_calls.lock();
        let mut callers = calls.iter().flat_map(|calls| calls.callers());
        let queued = taken.iter().chain(&state.entries).map_while(|entry| match entry {
            Entry::Message(message) => Some(Queued::Work(message.from)),
            Entry::Call(Some(call), _) => Some(Queued::Work(call.reply_to.node)),
            Entry::Call(None, _) => callers.next().map(Queued::Work),
            Entry::Other(input) => Some(match &**input {
                Input::Message(message) => Queued::Work(message.from),
                Input::Request(request) => Queued::Work(request.reply_to.node),
                Input::Signal(signal) => Queued::Signal(signal),
            }),
        });
        let signal = urgent_signal(actor, queued).and_then(|position| {
            match position.checked_sub(taken.len()) {
                Some(position) => state.entries.remove(position),
                None => taken.remove(position),
            }
        });
        match signal {
            Some(signal) => taken.push_front(signal),
            None if state.closed => return Poll::Ready(false),
            None => {
                state.receiver = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
        Poll::Ready(true)
    }
}
