//! How the kinds of frames share one lane.
//!
//! Frames are written in the order in which they were queued, so no order changes. Fairness comes from
//! admission. While the queue is below its limit, every [`Share`] may add frames. Above it, only a
//! share that holds less than an equal part may. So one kind alone gets the whole queue, busy kinds get
//! about equal parts of the link, and a frame of a quiet kind is queued at once.
//!
//! The price: a share that filled the queue before others came keeps its frames there. With all eight
//! shares, the queue holds less than 2.8 times its limit, and one more frame of each.

use alloc::collections::VecDeque;
use core::mem;

use crate::interface::{Room, Share};
use crate::types::Instant;

/// Counts the bytes of each share in the queue of a connection, and knows which shares are full.
///
/// For drivers. A driver adds a frame of its own only while the share is not full, and serves the
/// senders that wait for one share in order. It passes each [`LaneShares::report`] to the node, whose
/// frames it never refuses.
// The fields that each message changes come first: a driver with threads keeps them near its lock.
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
    /// The frames before those of `last`, oldest first. Neighbors of one share are one entry.
    earlier: VecDeque<(Share, usize)>,
    idle_since: Option<Instant>,
}

impl LaneShares {
    /// For an empty queue with this limit, in bytes.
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
        if self.load >= self.limit && self.loads[share as usize] >= self.part() {
            self.full |= share.bit();
        }
    }

    /// Ends a reservation.
    pub fn release(&mut self, share: Share, bytes: usize) {
        self.remove(share, bytes);
        self.resume();
    }

    /// The first `bytes` of the queue are written.
    pub fn on_written(&mut self, mut bytes: usize) {
        self.idle_since.take_if(|_| bytes > 0);
        while bytes > 0
            && let Some((share, left)) = self.earlier.front_mut()
        {
            let share = *share;
            let written = bytes.min(*left);
            (*left, bytes) = (*left - written, bytes - written);
            if *left == 0 {
                self.earlier.pop_front();
            }
            self.remove(share, written);
        }
        let written = bytes.min(self.last_bytes);
        self.last_bytes -= written;
        self.release(self.last, written);
    }

    /// Whether [`LaneShares::report`] has something.
    #[inline]
    #[must_use]
    pub const fn has_report(&self) -> bool {
        self.full != self.reported
    }

    /// The content of an [`Event::Room`](crate::Event::Room), if it differs from the last one.
    pub fn report(&mut self) -> Option<Room> {
        let full = self.full;
        (mem::replace(&mut self.reported, full) != full).then(|| {
            let share_kib = u16::try_from(self.part().div_ceil(1 << 10)).unwrap_or(u16::MAX);
            Room { full, share_kib }
        })
    }

    /// The shares that were full at the last report and have room now, one bit for each.
    pub(crate) const fn freed(&self) -> u8 {
        self.reported & !self.full
    }

    /// Since when frames have waited and none was written. `None` if the queue is empty.
    ///
    /// The time counts from the first question after the last write. So a lane that nobody asks about
    /// needs no clock.
    pub fn idle_since(&mut self, now: Instant) -> Option<Instant> {
        (self.last_bytes > 0).then(|| *self.idle_since.get_or_insert(now))
    }

    /// The equal part of each share that has frames, in bytes.
    fn part(&self) -> usize {
        self.limit / self.loads.iter().filter(|load| **load > 0).count().max(1)
    }

    fn remove(&mut self, share: Share, bytes: usize) {
        let bytes = bytes.min(self.loads[share as usize]);
        self.loads[share as usize] -= bytes;
        self.load -= bytes;
    }

    /// A full share goes on at half of its part, so that its senders do not wake for little room.
    fn resume(&mut self) {
        if self.full == 0 {
            return;
        }
        let low = if self.load <= self.limit / 2 { self.load } else { self.part() / 2 };
        for (place, _) in self.loads.iter().enumerate().filter(|(_, load)| **load <= low) {
            self.full &= !(1 << place);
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
    fn one_share_fills_the_queue_and_goes_on_at_half_of_it() {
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
    fn a_lane_is_idle_from_the_first_question_after_its_last_write() {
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
            fn busy_shares_get_similar_parts_of_a_bounded_queue(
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
