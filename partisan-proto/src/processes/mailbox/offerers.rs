//! The processes that wait to forward a message to one full mailbox.
//!
//! Waking them all would cost a step of each for every message that fits. So they take turns:
//!
//! 1. When the receiver makes room, the driver wakes the one that has waited longest.
//! 2. That one offers its message again. If the room is gone, it keeps its place in the queue.
//! 3. Otherwise it ends its turn, also if it has nothing left to offer. If the mailbox still has
//!    room, the driver then wakes the next one.
//!
//! A process that exits between its wake-up and its step ends no turn. The others then go on when
//! the receiver next takes a message, or with their own retry timers.

use alloc::boxed::Box;

use crate::types::Serial;
use crate::types::ordered::OrderedMap;

/// A shorter queue is not searched for processes that have exited.
const MIN_PURGE_LEN: usize = 8;

/// A FIFO queue of waiting processes. `T` is what the driver needs to wake one.
#[derive(Debug)]
#[doc(hidden)]
pub struct Offerers<T> {
    /// `None` while no process waits. Boxed, because a node may have a million mailboxes.
    queue: Option<Box<Queue<T>>>,
}

#[derive(Debug)]
struct Queue<T> {
    /// The place of each process, including those that were woken and have not ended their turn.
    places: OrderedMap<Serial, (u64, T)>,
    /// The processes that have not been woken, by their places.
    asleep: OrderedMap<u64, Serial>,
    last_place: u64,
    /// The length at which those that have exited are purged. It doubles, so that this stays rare.
    purge_len: usize,
}

impl<T: Clone> Offerers<T> {
    /// No process waits.
    pub const NONE: Self = Self { queue: None };

    /// Whether a process waits to be woken.
    #[inline]
    #[must_use]
    pub fn has_sleeper(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| !queue.asleep.is_empty())
    }

    /// Adds a process whose offer was refused. One that already has a place keeps it.
    pub fn wait(&mut self, process: Serial, waker: T, is_alive: impl Fn(Serial, &T) -> bool) {
        let queue = self.queue.get_or_insert_with(|| {
            let places = OrderedMap::new();
            let asleep = OrderedMap::new();
            Box::new(Queue { places, asleep, last_place: 0, purge_len: MIN_PURGE_LEN })
        });
        if queue.places.len() >= queue.purge_len {
            queue.places.retain(|other, (_, waker)| is_alive(*other, waker));
            queue.asleep.retain(|_, other| queue.places.contains_key(other));
            queue.purge_len = MIN_PURGE_LEN.max(2 * queue.places.len());
        }

        queue.last_place += 1;
        let (place, _) = queue.places.entry(process).or_insert((queue.last_place, waker));
        queue.asleep.insert(*place, process);
    }

    /// Begins the turn of the living process that has slept longest. The driver must wake it.
    pub fn wake_next(&mut self, is_alive: impl Fn(Serial, &T) -> bool) -> Option<(Serial, T)> {
        loop {
            let queue = self.queue.as_mut()?;
            let (_, process) = queue.asleep.pop_first()?;
            match queue.places.get(&process) {
                Some((_, waker)) if is_alive(process, waker) => {
                    return Some((process, waker.clone()));
                }
                _ => self.remove(process),
            }
        }
    }

    /// Removes a process that has ended its turn.
    pub fn remove(&mut self, process: Serial) {
        let Some(queue) = &mut self.queue else { return };
        if let Some((place, _)) = queue.places.remove(&process) {
            queue.asleep.remove(&place);
        }
        self.queue.take_if(|queue| queue.places.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;
    use core::iter::from_fn;

    use super::*;

    fn waiting(processes: &[u64]) -> Offerers<()> {
        let mut offerers = Offerers::NONE;
        processes.iter().for_each(|process| offerers.wait(Serial(*process), (), |_, ()| true));
        offerers
    }

    fn wake_all(offerers: &mut Offerers<()>, exited: u64) -> Vec<u64> {
        let woken = from_fn(|| offerers.wake_next(|process, ()| process.0 != exited));
        woken.map(|(process, ())| process.0).collect()
    }

    #[test]
    fn each_living_process_is_woken_once_in_the_order_of_its_first_offer() {
        assert_eq!(wake_all(&mut waiting(&[3, 1, 3, 4, 2, 1]), 4), [3, 1, 2]);
    }

    #[test]
    fn a_process_keeps_its_place_until_it_ends_its_turn() {
        let mut offerers = waiting(&[1, 2, 3]);
        wake_all(&mut offerers, 0);
        assert!(!offerers.has_sleeper());

        offerers.remove(Serial(1));
        for process in [1, 3, 2] {
            offerers.wait(Serial(process), (), |_, ()| true);
        }
        assert_eq!(wake_all(&mut offerers, 0), [2, 3, 1]);

        (1..=3).for_each(|process| offerers.remove(Serial(process)));
        assert!(offerers.queue.is_none());
    }

    #[test]
    fn processes_that_have_exited_do_not_pile_up_at_a_stalled_mailbox() {
        let mut offerers = waiting(&[1]);
        for process in 2..1_000 {
            offerers.wait(Serial(process), (), |other, ()| other.0 == 1);
            let queue = offerers.queue.as_ref().unwrap();
            assert!(queue.places.len().max(queue.asleep.len()) <= MIN_PURGE_LEN);
        }
        assert_eq!(wake_all(&mut offerers, 0)[0], 1);
    }
}
