//! Frees the capacity that bursts have left in mailboxes, when their [`Usage`] says so.
//!
//! A receiver may never run again, so one task of the node does this, and a receiver keeps a large
//! buffer only while that holds entries. It hands the buffer back with the last one. A short batch is
//! moved into the receiver's own small buffer instead, so that it costs no second lock.
//!
//! The buffers of the receiver itself, such as that for the inputs which a busy server defers, count
//! as part of its mailbox. The receiver is woken to shrink them.
//!
//! [`Usage`]: partisan_proto::internals::driver::Usage

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::Waker;

use partisan_proto::internals::driver::{USAGE_CHECK_INTERVAL, Verdict};
use tokio::sync::Notify;

use super::{Entry, MailboxQueue, SMALL_CAPACITY, State};
use crate::types::sync::Mutex;

/// The mailboxes of a node whose usage is checked.
#[derive(Debug, Default)]
pub(crate) struct Oversized {
    mailboxes: Mutex<Vec<Weak<MailboxQueue>>>,
    first_added: Notify,
}

impl Oversized {
    /// Checks the mailboxes in each interval. No timer runs while there are none.
    pub(crate) async fn run(&self) {
        loop {
            while self.mailboxes.lock().is_empty() {
                self.first_added.notified().await;
            }
            tokio::time::sleep(USAGE_CHECK_INTERVAL).await;

            let mailboxes = mem::take(&mut *self.mailboxes.lock());
            for mailbox in mailboxes.iter().filter_map(Weak::upgrade) {
                if mailbox.check_usage() == Verdict::Wait {
                    self.add(&mailbox);
                }
                tokio::task::coop::consume_budget().await;
            }
        }
    }

    #[cold]
    fn add(&self, mailbox: &Arc<MailboxQueue>) {
        let mut mailboxes = self.mailboxes.lock();
        if mailboxes.is_empty() {
            self.first_added.notify_one();
        } else if mailboxes.len() == mailboxes.capacity() {
            // Short-lived processes must not pile up. Doubling the capacity keeps this scan rare.
            mailboxes.retain(|other| other.strong_count() > 0);
            let len = mailboxes.len();
            mailboxes.reserve(len);
        }
        mailboxes.push(Arc::downgrade(mailbox));
    }
}

impl MailboxQueue {
    /// Records the length of one of the receiver's own buffers.
    pub(crate) fn record_own_usage(self: &Arc<Self>, len: usize) {
        if self.state.lock().usage.record(len) {
            self.flow.oversized.add(self);
        }
    }

    /// Whether the receiver must shrink its own buffers. It asks when it has no more input.
    #[inline]
    pub(crate) fn take_has_shrunk(&self) -> bool {
        self.has_shrunk.load(Relaxed) && self.has_shrunk.swap(false, Relaxed)
    }

    /// Records how long the queue is, before entries leave it.
    #[inline]
    pub(super) fn record_usage(self: &Arc<Self>, state: &mut State) {
        if state.usage.record(state.entries.len().max(self.backlog.load(Relaxed))) {
            self.flow.oversized.add(self);
        }
    }

    /// Takes the receiver's large buffer, which is empty.
    pub(super) fn take_back(self: &Arc<Self>, prefetched: &mut VecDeque<Entry>) {
        let mut state = self.state.lock();
        self.record_usage(&mut state);
        state.take_back(prefetched);
    }

    fn check_usage(&self) -> Verdict {
        let mut state = self.state.lock();
        // The load includes the inputs that a selective receive has skipped.
        let own = self.backlog.load(Relaxed).max(state.admission.load().messages);
        let len = state.entries.len().max(own);
        let verdict = state.usage.check(len);
        if verdict == Verdict::Shrink {
            state.spare = VecDeque::new();
            // Growing anew keeps the capacities of different mailboxes staggered.
            mem::take(&mut state.entries).into_iter().for_each(|entry| state.append(entry));
            self.has_shrunk.store(true, Relaxed);
            // The waker stays, because it also shows that the receiver is idle.
            let receiver = state.receiver.clone();
            drop(state);
            receiver.into_iter().for_each(Waker::wake);
        }
        verdict
    }
}

impl State {
    /// Moves all entries into `prefetched`, which must be empty.
    #[inline]
    pub(super) fn move_entries(&mut self, prefetched: &mut VecDeque<Entry>) {
        if is_large(prefetched) {
            self.take_back(prefetched);
        }

        if !is_large(&self.entries) {
            mem::swap(&mut self.entries, prefetched);
        } else if self.entries.len() > SMALL_CAPACITY {
            // The receiver's small buffer waits in `spare`, and the senders get the other large one.
            mem::swap(&mut self.spare, prefetched);
            mem::swap(&mut self.entries, prefetched);
        } else {
            if prefetched.capacity() < self.entries.len() {
                prefetched.reserve_exact(SMALL_CAPACITY);
            }
            prefetched.append(&mut self.entries);
        }
    }

    /// Exchanges the receiver's large buffer, which is empty, for its small one.
    fn take_back(&mut self, prefetched: &mut VecDeque<Entry>) {
        // The mailbox may have shrunk while the receiver had the buffer.
        match self.usage.explains(prefetched.capacity()) {
            true => mem::swap(&mut self.spare, prefetched),
            false => *prefetched = VecDeque::new(),
        }
    }
}

#[inline]
pub(super) fn is_large(buffer: &VecDeque<Entry>) -> bool {
    buffer.capacity() > SMALL_CAPACITY
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use partisan_proto::Signal;
    use partisan_proto::types::Serial;

    use super::super::Load;
    use super::*;

    /// A mailbox, and the batch of its receiver.
    struct Receiver {
        mailbox: Arc<MailboxQueue>,
        prefetched: VecDeque<Entry>,
    }

    impl Receiver {
        fn new(serial: u64) -> Self {
            let mailbox = Arc::new(MailboxQueue::new(Some(Serial(serial)), (1, 1), Arc::default()));
            Self { mailbox, prefetched: VecDeque::new() }
        }

        fn push(&self, count: u64) {
            for number in 0..count {
                self.mailbox.push_signal(Signal::Timer { number, payload: Bytes::new() });
            }
        }

        /// Receives this many entries in their order, and does not ask for another one.
        fn receive(&mut self, numbers: std::ops::Range<u64>) {
            for number in numbers {
                if self.prefetched.is_empty() {
                    self.mailbox.take(&mut self.prefetched, Load::default(), None);
                }
                assert!(self.mailbox.pop(&mut self.prefetched).unwrap().is_signal(number));
            }
        }

        fn burst(&mut self, count: u64) {
            self.push(count);
            self.receive(0..count);
        }

        fn shrink(&self) {
            while self.mailbox.check_usage() == Verdict::Wait {}
        }

        fn capacity(&self) -> usize {
            let state = self.mailbox.state.lock();
            state.entries.capacity() + state.spare.capacity() + self.prefetched.capacity()
        }
    }

    #[test]
    fn a_receiver_that_has_no_entries_keeps_no_large_buffer() {
        let mut receiver = Receiver::new(0);
        for count in [1_000, 1_000, 3, 1_000, 9, 8, 1] {
            receiver.burst(count);
            assert!(!is_large(&receiver.prefetched) && receiver.capacity() >= 1_000);
        }
        receiver.shrink();
        assert!(receiver.capacity() <= SMALL_CAPACITY);
    }

    #[test]
    fn a_buffer_that_the_receiver_had_while_the_mailbox_shrank_is_freed_with_its_last_entry() {
        let mut receiver = Receiver::new(0);
        receiver.push(1_000);
        receiver.receive(0..999);
        receiver.shrink();
        receiver.receive(999..1_000);
        assert_eq!(receiver.capacity(), 0);
    }

    #[test]
    fn mailboxes_that_shrink_keep_their_entries_and_stay_staggered() {
        let mut capacities = Vec::from_iter((0..SMALL_CAPACITY as u64).map(|serial| {
            let mut receiver = Receiver::new(serial);
            receiver.burst(1_000);
            receiver.burst(1_000);
            receiver.push(100);
            receiver.shrink();
            let capacity = receiver.capacity();
            receiver.receive(0..100);
            capacity
        }));
        capacities.sort_unstable();
        assert!(capacities.windows(2).all(|pair| pair[0] < pair[1] && pair[1] < 200));
    }

    #[tokio::test(start_paused = true)]
    async fn the_checks_end_when_the_last_mailbox_has_shrunk() {
        let mut receiver = Receiver::new(0);
        let flow = Arc::clone(&receiver.mailbox.flow);
        receiver.burst(SMALL_CAPACITY as u64);
        assert!(flow.oversized.mailboxes.lock().is_empty());

        receiver.burst(1_000);
        _ = tokio::time::timeout(4 * USAGE_CHECK_INTERVAL, flow.oversized.run()).await;
        assert!(receiver.capacity() <= SMALL_CAPACITY);
        assert!(flow.oversized.mailboxes.lock().is_empty());
    }
}
