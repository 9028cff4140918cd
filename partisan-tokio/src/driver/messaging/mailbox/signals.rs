//! Lets an actor that is at capacity receive urgent signals while its other inputs stay queued.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use partisan_proto::internals::host::{Queued, SignalIndex};
use partisan_proto::internals::mailbox::Revoked;
use partisan_proto::processes::Actor;

use super::{Entry, MailboxQueue};

impl MailboxQueue {
    /// Moves the signals of `prefetched` and of the mailbox into `signals`, and waits until one of
    /// them may overtake the work. Returns `false` if there is none and the mailbox is closed.
    pub(crate) fn poll_urgent(
        self: &Arc<Self>,
        actor: &dyn Actor,
        prefetched: &mut VecDeque<Entry>,
        signals: &mut SignalIndex,
        revoked: &Revoked,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        let mut state = self.state.lock();
        self.record_usage(&mut state);
        signals.scan([prefetched, &mut state.entries], revoked);

        let has_urgent = signals.urgent(actor).is_some();
        if has_urgent || state.admission.is_closed() {
            return Poll::Ready(has_urgent);
        }
        state.receiver = Some(cx.waker().clone());
        state.waits_for_signal = true;
        Poll::Pending
    }
}

impl<'a> From<&'a Entry> for Queued<'a> {
    fn from(entry: &'a Entry) -> Self {
        match entry {
            Entry::Message(message) => Self::Work(message.from),
            Entry::Request(reply_to, _) => Self::Work(reply_to.node),
            Entry::Run((from, _), _) => Self::Work(*from),
            Entry::Signal(signal) => Self::Signal(signal),
        }
    }
}

#[cfg(test)]
mod tests {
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
        let mailbox = Arc::new(MailboxQueue::new(None, (9, 9), Arc::default()));
        let actor = Arc::<Sleeper>::default();
        let waker = Waker::from(Arc::clone(&actor));
        let mut prefetched = VecDeque::new();
        let mut signals = SignalIndex::NONE;
        let cx = &mut Context::from_waker(&waker);
        let mut poll =
            || mailbox.poll_urgent(&*actor, &mut prefetched, &mut signals, &Revoked::NONE, cx);
        assert_eq!(poll(), Poll::Pending);

        // `actor.0` counts the wake-ups.
        let lane = PeerLane::local(NodeId::from_u64(1), ChannelId::DEFAULT);
        mailbox.push_local(lane, Bytes::new()).unwrap();
        assert_eq!(actor.0.load(Ordering::Relaxed), 0);

        mailbox.push_signal(Signal::Timer { number: 1, payload: Bytes::new() });
        assert_eq!((actor.0.load(Ordering::Relaxed), poll()), (1, Poll::Ready(true)));
    }
}
