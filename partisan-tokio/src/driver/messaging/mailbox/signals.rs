//! Lets an actor that is at capacity receive urgent signals while its other inputs stay queued.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use partisan_proto::driver::host::{Queued, urgent_signal};
use partisan_proto::processes::Actor;

use super::{Entry, MailboxQueue};

impl MailboxQueue {
    /// Waits for a signal that may overtake the work in `prefetched` and in the mailbox, and moves
    /// it to the front of `prefetched`. Returns `false` if there is none and the mailbox is closed.
    pub(crate) fn poll_urgent(
        &self,
        actor: &dyn Actor,
        prefetched: &mut VecDeque<Entry>,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        let mut state = self.state.lock();

        // Skip the scan if there is no signal, because each completed effect wakes the actor, and
        // its mailbox may be long.
        let scan_limit = if state.may_have_signal { usize::MAX } else { 0 };
        let mut has_signal = false;
        let queued = prefetched.iter().chain(&state.entries).take(scan_limit);
        let queued = queued.inspect(|entry| has_signal |= matches!(entry, Entry::Signal(_)));
        let queued = queued.map(|entry| match entry {
            Entry::Message(message) => Queued::Work(message.from),
            Entry::Request(reply_to, _) => Queued::Work(reply_to.node),
            Entry::Run((from, _), _) => Queued::Work(*from),
            Entry::Signal(signal) => Queued::Signal(signal),
        });

        // The position counts through `prefetched` first, and then through the shared queue.
        let signal = urgent_signal(actor, queued).and_then(|position| {
            match position.checked_sub(prefetched.len()) {
                Some(position) => state.entries.remove(position),
                None => prefetched.remove(position),
            }
        });
        state.may_have_signal = has_signal;

        match signal {
            Some(signal) => prefetched.push_front(signal),
            None if state.admission.is_closed() => return Poll::Ready(false),
            None => {
                state.receiver = Some(cx.waker().clone());
                state.waits_for_signal = true;
                return Poll::Pending;
            }
        }
        Poll::Ready(true)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use bytes::Bytes;
    use partisan_proto::processes::{ActorContext, Input};
    use partisan_proto::{ChannelId, NodeId, Signal};

    use super::*;
    use crate::driver::connections::PeerLane;

    /// An actor that does nothing, and a waker that counts its wake-ups.
    #[derive(Debug, Default)]
    struct Sleeper(AtomicUsize);

    impl Actor for Sleeper {
        fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}
    }

    impl Wake for Sleeper {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn an_actor_at_capacity_is_woken_by_a_signal_but_not_by_a_message() {
        let mailbox = MailboxQueue::new(None, (9, 9), Arc::default());
        let actor = Arc::<Sleeper>::default();
        let waker = Waker::from(Arc::clone(&actor));
        let mut prefetched = VecDeque::new();
        let mut poll =
            || mailbox.poll_urgent(&*actor, &mut prefetched, &mut Context::from_waker(&waker));
        assert_eq!(poll(), Poll::Pending);

        // `actor.0` counts the wake-ups.
        let lane = PeerLane::local(NodeId::from_u64(1), ChannelId::DEFAULT);
        mailbox.push_local(lane, Bytes::new()).unwrap();
        assert_eq!(actor.0.load(Ordering::Relaxed), 0);

        mailbox.push_signal(Signal::Timer { number: 1, payload: Bytes::new() });
        assert_eq!((actor.0.load(Ordering::Relaxed), poll()), (1, Poll::Ready(true)));
    }
}
