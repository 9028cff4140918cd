//! Removes the signals of canceled monitors, calls and timers from a queue, at a cost that does not
//! grow with its length.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::mem;

use crate::interface::Signal;
use crate::types::ordered::OrderedSet;

/// How many entries of the queue are scanned for each revoked number, on average.
const SCANNED_PER_NUMBER: usize = 32;

/// The numbers whose signals may still be in a queue, and must be skipped. For drivers.
///
/// A process never reuses a number, so one whose signal is not in the queue does no harm.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Revoked {
    /// Boxed, because a node may have a million mailboxes, and few of them are long.
    numbers: Option<Box<OrderedSet<u64>>>,
}

impl Revoked {
    /// No numbers.
    pub const NONE: Self = Self { numbers: None };

    /// Revokes a number in a queue of `len` entries. When a scan is due, returns a test for the
    /// signals that the caller must now remove.
    pub fn add(&mut self, number: u64, len: usize) -> Option<impl Fn(&Signal) -> bool + use<>> {
        let count = 1 + self.numbers.as_ref().map_or(0, |numbers| numbers.len());
        if count * SCANNED_PER_NUMBER < len {
            self.numbers.get_or_insert_default().insert(number);
            return None;
        }

        let earlier = mem::take(self);
        Some(move |signal: &Signal| signal.number() == Some(number) || earlier.contains(signal))
    }

    /// Whether the receiver must skip this signal.
    #[inline]
    #[must_use]
    pub fn contains(&self, signal: &Signal) -> bool {
        let Some(numbers) = &self.numbers else { return false };
        signal.number().is_some_and(|number| numbers.contains(&number))
    }

    /// Revokes a number, and leaves no revoked signal at the front of the queue.
    pub(crate) fn revoke<T>(
        &mut self,
        number: u64,
        queue: &mut VecDeque<T>,
        signal_of: fn(&T) -> Option<&Signal>,
    ) {
        match self.add(number, queue.len()) {
            Some(is_revoked) => queue.retain(|entry| !signal_of(entry).is_some_and(&is_revoked)),
            None => self.trim(queue, signal_of),
        }
    }

    /// Drops the revoked signals at the front of the queue. Call it after each removal.
    #[inline]
    pub(crate) fn trim<T>(
        &mut self,
        queue: &mut VecDeque<T>,
        signal_of: fn(&T) -> Option<&Signal>,
    ) {
        while self.numbers.is_some() {
            match queue.front().map(signal_of) {
                Some(Some(signal)) if self.contains(signal) => drop(queue.pop_front()),
                Some(_) => return,
                None => self.numbers = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_scans_of_a_long_queue_take_linear_time() {
        let mut revoked = Revoked::NONE;
        let scans = (0..32_000).filter(|number| revoked.add(*number, 32_000).is_some()).count();
        assert_eq!(scans, SCANNED_PER_NUMBER);
    }

    proptest! {
        #[test]
        fn a_queue_behaves_as_if_each_signal_were_removed_at_once(
            steps in prop::collection::vec(prop::option::of(0..200_u64), 0..300),
        ) {
            let timer = |number| Signal::Timer { number, payload: Bytes::new() };
            let mut queue: VecDeque<Signal> = (0..200).map(timer).collect();
            let mut model = queue.clone();
            let mut revoked = Revoked::NONE;

            // `Some` revokes the signal with this number, and `None` takes the next signal.
            for step in steps {
                if let Some(number) = step {
                    revoked.revoke(number, &mut queue, |signal| Some(signal));
                    model.retain(|signal| signal.number() != Some(number));
                } else {
                    prop_assert_eq!(queue.pop_front(), model.pop_front());
                    revoked.trim(&mut queue, |signal| Some(signal));
                }
            }
        }
    }
}
