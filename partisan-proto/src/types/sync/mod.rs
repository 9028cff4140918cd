//! The lock and the atomics for state that a driver uses from several threads.
//!
//! `core` has no mutex, so this one is a spin lock. It is therefore never held while an application
//! handler runs, and a thread blocks on it only where the critical section is known to be short.
//!
//! Unit tests replace these types, so that loom can run their users under every interleaving.

#[cfg(test)]
pub(crate) mod testing;

use core::sync::atomic::Ordering;

#[cfg(not(test))]
pub(crate) use core::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize};

#[cfg(test)]
pub(crate) use testing::{AtomicBool, AtomicU8, AtomicUsize, Mutex};

#[cfg(not(test))]
pub(crate) type Mutex<T> = SpinMutex<T>;

#[cfg(feature = "std")]
pub(crate) type SpinMutex<T> = spin::mutex::SpinMutex<T, spin::relax::Yield>;
#[cfg(not(feature = "std"))]
pub(crate) type SpinMutex<T> = spin::mutex::SpinMutex<T>;

/// The words of an [`AtomicWide`].
const WORDS: usize = (u64::BITS / usize::BITS) as usize;

/// 64 bits on every target, although some have no `AtomicU64`. Only each word is atomic, so on a
/// narrower target, a load during a store may mix the old and the new value.
#[derive(Debug)]
pub(crate) struct AtomicWide([AtomicUsize; WORDS]);

impl AtomicWide {
    pub(crate) fn zero() -> Self {
        Self(core::array::from_fn(|_| AtomicUsize::new(0)))
    }

    #[inline]
    pub(crate) fn load(&self, order: Ordering) -> u64 {
        self.words().fold(0, |value, (word, shift)| value | (word.load(order) as u64) << shift)
    }

    pub(crate) fn store(&self, value: u64, order: Ordering) {
        for (word, shift) in self.words() {
            word.store((value >> shift) as usize, order);
        }
    }

    pub(crate) fn set_bits(&self, bits: u64, order: Ordering) {
        for (word, shift) in self.words() {
            word.fetch_or((bits >> shift) as usize, order);
        }
    }

    pub(crate) fn clear_bits(&self, bits: u64, order: Ordering) {
        for (word, shift) in self.words() {
            word.fetch_and(!(bits >> shift) as usize, order);
        }
    }

    /// Each word, with the position of its lowest bit.
    #[inline]
    fn words(&self) -> impl Iterator<Item = (&AtomicUsize, u32)> {
        self.0.iter().enumerate().map(|(index, word)| (word, index as u32 * usize::BITS))
    }
}
