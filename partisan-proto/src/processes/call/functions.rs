//! Admission control for functions that run concurrently.
//!
//! A function never pauses its lane, because it may call back on that lane. So a call beyond the
//! limit is refused. Nobody would retry a cast, so it waits in a FIFO queue, and is refused only if
//! that is full.
//!
//! Neither kind starves the other. Casts leave an eighth of the permits to calls. While casts are
//! queued, new calls get no more than that eighth.

use alloc::collections::VecDeque;
use core::mem;

/// The limit on the total size of the arguments of all running functions, in bytes.
const MAX_ARGUMENT_BYTES: u64 = 256 << 20;
/// The queue refuses further casts once it has this many bytes.
const MAX_QUEUED_BYTES: u64 = 64 << 20;
/// What a queued cast counts beyond its argument, in bytes.
const CAST_OVERHEAD: u64 = 256;

/// Decides which requests for functions run, wait or are refused. `T` is a queued cast.
///
/// A running function holds one permit, or several if its argument is large. So one limit bounds
/// both the number of running functions and their memory.
#[derive(Debug)]
#[doc(hidden)]
pub struct FunctionLimit<T> {
    max_permits: u64,
    /// The permits that casts never take.
    reserved_for_calls: u64,
    held_by_calls: u64,
    held_by_casts: u64,
    /// Each cast with the length of its argument.
    queue: VecDeque<(usize, T)>,
    queued_bytes: u64,
    is_closed: bool,
}

/// The permits of one running function, which the driver passes to [`FunctionLimit::release`].
#[derive(Debug, PartialEq, Eq)]
#[doc(hidden)]
#[must_use]
pub struct FunctionPermit {
    count: u32,
    is_cast: bool,
}

/// What happens to a cast.
#[derive(Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum CastAdmission {
    /// It runs now.
    Run(FunctionPermit),
    /// It waits for [`FunctionLimit::next_cast`]. The driver replies at once, because open casts
    /// would use up `max_asked` and `max_served`, and so make calls fail.
    Queued,
    /// The driver replies with [`Failure::Overloaded`](crate::types::Failure::Overloaded).
    Refused,
}

impl<T> FunctionLimit<T> {
    /// Lets up to `max_running` functions run, and at least one.
    #[must_use]
    pub fn new(max_running: usize) -> Self {
        let max_permits = (max_running as u64).clamp(1, u32::MAX.into());
        Self {
            max_permits,
            reserved_for_calls: max_permits.div_ceil(8).min(max_permits - 1),
            held_by_calls: 0,
            held_by_casts: 0,
            queue: VecDeque::new(),
            queued_bytes: 0,
            is_closed: false,
        }
    }

    /// Admits a call whose argument has this length, or refuses it with `None`.
    #[inline]
    pub fn admit_call(&mut self, length: usize) -> Option<FunctionPermit> {
        let count = self.permits_for(length).min(self.max_permits);
        // Otherwise steady calls could keep a cast that needs several permits from ever starting.
        let share = if self.queue.is_empty() { self.max_permits } else { self.reserved_for_calls };
        if self.is_closed || count > self.free_permits() || self.held_by_calls + count > share {
            return None;
        }
        self.held_by_calls += count;
        Some(FunctionPermit { count: count as u32, is_cast: false })
    }

    /// Admits a cast whose argument has this length. Calls `cast` only to queue it.
    pub fn admit_cast(&mut self, length: usize, cast: impl FnOnce() -> T) -> CastAdmission {
        if self.is_closed || self.queued_bytes >= MAX_QUEUED_BYTES {
            return CastAdmission::Refused;
        }
        if self.queue.is_empty()
            && let Some(permit) = self.take_for_cast(length)
        {
            return CastAdmission::Run(permit);
        }
        self.queued_bytes += length as u64 + CAST_OVERHEAD;
        self.queue.push_back((length, cast()));
        CastAdmission::Queued
    }

    /// Records that a function has ended. The driver then starts each [`FunctionLimit::next_cast`].
    #[inline]
    pub const fn release(&mut self, FunctionPermit { count, is_cast }: FunctionPermit) {
        let held = if is_cast { &mut self.held_by_casts } else { &mut self.held_by_calls };
        *held = held.saturating_sub(count as u64);
    }

    /// Takes the oldest queued cast, if it may run now.
    #[inline]
    pub fn next_cast(&mut self) -> Option<(T, FunctionPermit)> {
        let permit = self.take_for_cast(self.queue.front()?.0)?;
        let (length, cast) = self.queue.pop_front()?;
        self.queued_bytes -= length as u64 + CAST_OVERHEAD;
        if self.queue.len() <= self.queue.capacity() / 4 {
            self.queue.shrink_to(2 * self.queue.len());
        }
        Some((cast, permit))
    }

    /// How many casts are queued.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Whether no function runs or is queued.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.free_permits() == self.max_permits && self.queue.is_empty()
    }

    /// Whether [`FunctionLimit::close`] was called.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Refuses all further requests. Returns the queued casts, which never run.
    pub fn close(&mut self) -> impl Iterator<Item = T> + use<T> {
        self.is_closed = true;
        self.queued_bytes = 0;
        mem::take(&mut self.queue).into_iter().map(|(_, cast)| cast)
    }

    fn take_for_cast(&mut self, length: usize) -> Option<FunctionPermit> {
        let share = self.max_permits - self.reserved_for_calls;
        let count = self.permits_for(length).min(share);
        if count > self.free_permits() || self.held_by_casts + count > share {
            return None;
        }
        self.held_by_casts += count;
        Some(FunctionPermit { count: count as u32, is_cast: true })
    }

    #[inline]
    fn permits_for(&self, length: usize) -> u64 {
        (length as u64).saturating_mul(self.max_permits).div_ceil(MAX_ARGUMENT_BYTES).max(1)
    }

    #[inline]
    const fn free_permits(&self) -> u64 {
        self.max_permits - self.held_by_calls - self.held_by_casts
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;
    use core::iter::from_fn;

    use super::*;

    /// Admits empty casts with the numbers up to `count`, and returns the permits of those that run.
    fn cast_all(limit: &mut FunctionLimit<u64>, count: u64) -> Vec<FunctionPermit> {
        let admit = |number| match limit.admit_cast(0, || number) {
            CastAdmission::Run(permit) => Some(permit),
            CastAdmission::Queued => None,
            CastAdmission::Refused => panic!("{number} is refused"),
        };
        (0..count).filter_map(admit).collect()
    }

    #[test]
    fn queued_casts_start_in_fifo_order_and_free_their_memory() {
        let mut limit = FunctionLimit::new(1);
        let mut running = cast_all(&mut limit, 1_000).pop().unwrap();
        for expected in 1..=1_000 {
            assert_eq!(limit.next_cast(), None);
            limit.release(running);
            // A new cast does not take the free permit from the queue.
            if expected == 1 {
                assert_eq!(limit.admit_cast(0, || 1_000), CastAdmission::Queued);
            }
            let (number, permit) = limit.next_cast().unwrap();
            assert_eq!(number, expected);
            running = permit;
        }
        limit.release(running);
        assert!(limit.is_idle());
        assert_eq!((limit.queued_bytes, limit.queue.capacity()), (0, 0));
    }

    #[test]
    fn the_queue_is_bounded_even_for_empty_arguments() {
        let mut limit = FunctionLimit::new(1);
        let running = cast_all(&mut limit, 1 + MAX_QUEUED_BYTES / CAST_OVERHEAD).pop().unwrap();
        assert_eq!(limit.admit_cast(0, || 0), CastAdmission::Refused);

        limit.release(running);
        assert!(limit.next_cast().is_some());
        assert_eq!(limit.admit_cast(0, || 0), CastAdmission::Queued);
    }

    #[test]
    fn casts_leave_an_eighth_of_the_permits_to_calls() {
        for (max_running, casts, calls) in [(1, 1, 0), (2, 1, 1), (16, 14, 2)] {
            let mut limit = FunctionLimit::new(max_running);
            assert_eq!(cast_all(&mut limit, 100).len(), casts);
            assert_eq!(from_fn(|| limit.admit_call(0)).count(), calls);
        }
    }

    #[test]
    fn steady_calls_do_not_starve_a_large_cast() {
        let mut limit = FunctionLimit::new(16);
        let mut calls: VecDeque<_> = from_fn(|| limit.admit_call(0)).collect();
        assert_eq!(calls.len(), 16);
        assert_eq!(limit.admit_cast(MAX_ARGUMENT_BYTES as usize, || 7), CastAdmission::Queued);

        for _ in 0..14 {
            assert_eq!(limit.next_cast(), None);
            limit.release(calls.pop_front().unwrap());
            calls.extend(limit.admit_call(0));
        }
        assert!(matches!(limit.next_cast(), Some((7, _))));
    }

    #[test]
    fn closing_returns_the_queued_casts_and_refuses_everything() {
        let mut limit = FunctionLimit::new(2);
        cast_all(&mut limit, 3);
        assert_eq!(Vec::from_iter(limit.close()), [1, 2]);
        assert_eq!(limit.admit_cast(0, || 0), CastAdmission::Refused);
        assert_eq!(limit.admit_call(0), None);
    }
}
