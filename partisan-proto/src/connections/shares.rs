//! Fair sharing of one lane between traffic classes. Each class is a [`Share`].
//!
//! Frames are written in FIFO order, so fairness comes from admission control and nothing is
//! reordered. While the queue is below its limit, every class may add frames. Above the limit, only
//! a class that holds less than its *quota* may: the limit divided by the number of active classes.
//! So a single class can use the whole queue, busy classes get about equal bandwidth, and a frame
//! of a quiet class is queued immediately.
//!
//! The tradeoff is that a class that filled the queue first keeps its frames there. With all eight
//! classes, the queue holds less than 2.8 times its limit, plus one frame per class.
//!
//! # Order within a class
//!
//! - Plain messages and publications share a class. Blocked senders resume in FIFO order.
//! - Requests, replies, call cancellations and stream chunks share a class. They are FIFO, but the
//!   library's own servers and the lookups of keyed servers go first, and chunks
//!   yield up to half of the class.
//! - Acknowledged messages are FIFO, and so is the class of monitors, links and exit signals.
//! - This node's broadcasts, its relayed messages and the traffic that it forwards are three
//!   classes. Blocked senders resume in FIFO order.
//! - The control traffic of groups, topics and leases does not wait for application traffic.

use alloc::collections::VecDeque;
use core::mem;

use crate::interface::{Room, Share};
use crate::types::Instant;

/// Tracks the bytes of each traffic class ([`Share`]) in a connection's send queue, and which
/// classes are full.
///
/// A driver queues a frame of its own only while that class is not full, and serves the waiting
/// senders of a class in FIFO order. It passes each [`LaneShares::report`] to the node, and never
/// rejects the node's frames.
// The fields that every message updates come first, so that they are near a multithreaded driver's
// lock in memory.
#[derive(Clone, Debug)]
#[repr(C)]
pub struct LaneShares {
    /// The bytes of all shares together.
    load: usize,
    /// The bytes at the end of the queue that belong to `last`.
    last_bytes: usize,
    /// The bytes of each share that are queued or reserved.
    loads: [usize; Share::COUNT],
    last: Share,
    full: u8,
    reported: u8,
    limit: usize,
    /// The frames ahead of those of `last`, oldest first. Consecutive frames of one share are
    /// merged into one entry.
    earlier: VecDeque<(Share, usize)>,
    idle_since: Option<Instant>,
}

impl LaneShares {
    /// Creates the state for an empty queue with this limit, in bytes.
    #[must_use]
    pub const fn new(limit: usize) -> Self {
        Self {
            load: 0,
            last_bytes: 0,
            loads: [0; Share::COUNT],
            last: Share::Messages,
            full: 0,
            reported: 0,
            limit,
            earlier: VecDeque::new(),
            idle_since: None,
        }
    }

    /// Whether frames of this share must wait.
    #[inline]
    #[must_use]
    pub const fn is_full(&self, share: Share) -> bool {
        self.full & share.bit() != 0
    }

    /// Counts bytes that were added to the end of the queue.
    #[inline]
    pub fn on_queued(&mut self, share: Share, bytes: usize) {
        if self.last != share {
            let before = (mem::replace(&mut self.last, share), mem::take(&mut self.last_bytes));
            self.earlier.extend(Some(before).filter(|(_, bytes)| *bytes > 0));
        }
        self.last_bytes += bytes;
        self.reserve(share, bytes);
    }

    /// Counts a frame that is admitted and not queued yet, until [`LaneShares::release`].
    #[inline]
    pub fn reserve(&mut self, share: Share, bytes: usize) {
        self.load += bytes;
        self.loads[share as usize] += bytes;
        if self.load >= self.limit && self.loads[share as usize] >= self.quota() {
            self.full |= share.bit();
        }
    }

    /// Ends a reservation.
    pub fn release(&mut self, share: Share, bytes: usize) {
        self.remove(share, bytes);
        self.resume();
    }

    /// Records that the first `bytes` of the queue have been written.
    pub fn on_written(&mut self, mut bytes: usize) {
        // Progress resets the idle time.
        self.idle_since.take_if(|_| bytes > 0);

        while bytes > 0
            && let Some((share, left)) = self.earlier.front_mut()
        {
            let share = *share;
            let written = bytes.min(*left);
            *left -= written;
            bytes -= written;
            if *left == 0 {
                self.earlier.pop_front();
            }
            self.remove(share, written);
        }

        let written = bytes.min(self.last_bytes);
        self.last_bytes -= written;
        self.release(self.last, written);
    }

    /// Whether [`LaneShares::report`] would return a report.
    #[inline]
    #[must_use]
    pub const fn has_report(&self) -> bool {
        self.full != self.reported
    }

    /// The content of an [`Event::Room`](crate::Event::Room), if it differs from the last one.
    pub fn report(&mut self) -> Option<Room> {
        let full = self.full;
        (mem::replace(&mut self.reported, full) != full).then(|| {
            let share_kib = u16::try_from(self.quota().div_ceil(1 << 10)).unwrap_or(u16::MAX);
            Room { full, share_kib }
        })
    }

    /// A bit for each share that was full at the last report and has capacity now.
    pub(crate) const fn freed(&self) -> u8 {
        self.reported & !self.full
    }

    /// Returns since when queued frames have made no progress, or `None` if the queue is empty.
    ///
    /// The time is measured from the first call of this method after the last write, so that writes
    /// need not read the clock.
    pub fn idle_since(&mut self, now: Instant) -> Option<Instant> {
        (self.last_bytes > 0).then(|| *self.idle_since.get_or_insert(now))
    }

    /// The quota of each share that has queued frames, in bytes.
    fn quota(&self) -> usize {
        self.limit / self.loads.iter().filter(|load| **load > 0).count().max(1)
    }

    fn remove(&mut self, share: Share, bytes: usize) {
        let bytes = bytes.min(self.loads[share as usize]);
        self.loads[share as usize] -= bytes;
        self.load -= bytes;
    }

    /// Resumes full shares that have drained to half their quota. This hysteresis avoids waking
    /// senders for little capacity.
    fn resume(&mut self) {
        if self.full == 0 {
            return;
        }
        let low = if self.load <= self.limit / 2 { self.load } else { self.quota() / 2 };
        for (index, _) in self.loads.iter().enumerate().filter(|(_, load)| **load <= low) {
            self.full &= !(1 << index);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::Duration;

    const ALL: [Share; Share::COUNT] = {
        use Share::*;
        [Messages, Calls, Acknowledged, Broadcasts, Relayed, Forwarded, Signals, Library]
    };

    #[test]
    fn a_single_share_can_fill_the_queue_and_resumes_at_half() {
        let mut shares = LaneShares::new(1000);
        shares.on_queued(Share::Calls, 999);
        assert_eq!(shares.report(), None);

        shares.on_queued(Share::Calls, 1);
        let room = shares.report().unwrap();
        assert!(room.is_full(Share::Calls) && !room.is_full(Share::Messages));

        shares.on_written(499);
        assert!(shares.is_full(Share::Calls) && !shares.has_report());
        shares.on_written(1);
        assert!(!shares.report().unwrap().is_full(Share::Calls));
    }

    #[test]
    fn a_reservation_counts_until_it_is_released() {
        let mut shares = LaneShares::new(1000);
        shares.reserve(Share::Messages, 1000);
        shares.on_written(1000);
        assert!(shares.is_full(Share::Messages));

        shares.release(Share::Messages, 1000);
        assert!(!shares.is_full(Share::Messages));
    }

    #[test]
    fn idle_time_starts_at_the_first_check_after_the_last_write() {
        let mut shares = LaneShares::new(1000);
        let at = |n| Instant::ZERO + Duration::from_secs(n);
        assert_eq!(shares.idle_since(at(1)), None);
        shares.on_queued(Share::Messages, 10);
        assert_eq!([2, 3].map(|n| shares.idle_since(at(n))), [Some(at(2)); 2]);

        shares.on_written(1);
        assert_eq!(shares.idle_since(at(4)), Some(at(4)));
    }

    proptest! {
        #[test]
        fn busy_shares_get_similar_throughput_and_the_queue_stays_bounded(
            sizes in prop::collection::vec(10_usize..200, 1..=Share::COUNT),
            step in 1_usize..2_000,
        ) {
            const LIMIT: usize = 10_000;
            let mut shares = LaneShares::new(LIMIT);
            let mut sent = [0; Share::COUNT];

            for _ in 0..20 * LIMIT / step.max(100) {
                for (share, size) in ALL.into_iter().zip(&sizes) {
                    while !shares.is_full(share) {
                        shares.on_queued(share, *size);
                        sent[share as usize] += size;
                    }
                }
                prop_assert!(shares.load < LIMIT * 28 / 10 + sizes.iter().sum::<usize>());
                shares.on_written(step.max(100));
            }

            let equal = sent.iter().sum::<usize>() / sizes.len();
            prop_assert!(sent[..sizes.len()].iter().all(|sent| *sent >= equal / 2), "{sent:?}");

            shares.on_written(usize::MAX);
            prop_assert_eq!((shares.load, shares.full, shares.earlier.len()), (0, 0, 0));
        }
    }
}
