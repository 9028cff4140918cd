//! Runs of publications: consecutive topic messages that a mailbox stores as one entry.
//!
//! Each publication counts as one message against the limits, and the receiver gets it as one. A
//! [`Subscriber`](crate::Subscriber) decodes them in place.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use partisan_proto::internals::services::{DirectDelivery, EventRun};
use partisan_proto::{ChannelId, NodeId};

use super::{Entry, Load, MailboxQueue, Message};

#[inline]
pub(super) const fn message((from, channel): (NodeId, ChannelId), payload: Bytes) -> Entry {
    Entry::Message(Message { from, channel, relayed: false, payload })
}

impl MailboxQueue {
    pub(crate) fn set_direct_delivery(&self, direct: Arc<dyn DirectDelivery>) {
        self.direct.get_or_init(|| direct);
    }

    /// The fast path that bypasses this mailbox, if its receiver provides one and is idle.
    pub(crate) fn direct_delivery(&self) -> Option<&dyn DirectDelivery> {
        self.direct.get().filter(|_| self.is_idle()).map(Arc::as_ref)
    }

    /// Whether the receiver has handled all its inputs. An empty queue does not prove that, because
    /// the receiver takes all entries at once. A registered waker does, unless the receiver is at
    /// capacity and waits for a signal.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.receiver.is_some() && !state.waits_for_signal && !state.admission.is_closed()
    }

    pub(crate) fn has_room_for(&self, load: Load) -> bool {
        self.state.lock().admission.has_room_for(load)
    }

    /// Adds a run, even if the mailbox is full. Returns `false` if the process has exited.
    pub(crate) fn push_events(&self, from: (NodeId, ChannelId), run: EventRun) -> bool {
        let mut state = self.state.lock();
        let load = run.load();
        if state.admission.is_closed() {
            return false;
        }
        let Load { messages, bytes } = state.admission.load();
        let sum = Load { messages: messages + load.messages, bytes: bytes + load.bytes };
        state.admission.set_load(sum, &mut &*self.flow);
        // The run is one entry, so `in_runs` counts only its additional messages.
        state.in_runs += load.messages - 1;
        state.append(Entry::Run(from, run));
        self.wake(state);
        true
    }

    /// Pops the next publication, if the first entry of `prefetched` is a run. `read` gets the
    /// sender, the publication, and the buffer that contains it.
    #[inline]
    pub(crate) fn pop_event<T>(
        self: &Arc<Self>,
        prefetched: &mut VecDeque<Entry>,
        read: impl FnOnce((NodeId, ChannelId), &[u8], &Bytes) -> T,
    ) -> Option<T> {
        let Some(Entry::Run(from, run)) = prefetched.front_mut() else { return None };
        // Update the counts before calling `read`, because it may panic.
        if run.load().messages > 1 {
            // A load and a store suffice, because only the receiver writes this counter.
            self.prefetched_in_runs.store(self.prefetched_in_runs.load(Relaxed) - 1, Relaxed);
            return run.next_event().map(|(event, memory)| read(*from, event, memory));
        }
        // This is the run's last publication, so remove the entry.
        let Entry::Run(from, mut run) = self.pop_entry(prefetched)? else { return None };
        run.next_event().map(|(event, memory)| read(from, event, memory))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::driver::connections::PeerLane;

    #[test]
    fn a_receiver_is_idle_only_after_polling_an_empty_queue() {
        let queue = Arc::new(MailboxQueue::new(None, (8, 8), Arc::default()));
        let take = || queue.take(&mut VecDeque::new(), Load::default(), Some(Waker::noop()));

        take();
        assert!(queue.is_idle());

        let lane = PeerLane::local(NodeId::from_u64(1), ChannelId::DEFAULT);
        queue.push_local(lane, Bytes::new()).unwrap();
        assert!(!queue.is_idle());
        take();
        assert!(!queue.is_idle(), "it still handles the message");
        take();
        assert!(queue.is_idle());

        queue.close();
        take();
        assert!(!queue.is_idle());
    }
}
