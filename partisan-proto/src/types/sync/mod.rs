//! The lock and the atomics for state that a driver uses from several threads.
//!
//! `core` has no lock. This one spins, so it is never held while a handler of the application runs, and a
//! thread waits for it only where its holder is sure to be brief.
//!
//! Unit tests replace these types, so that loom can run their users under every interleaving.

#[cfg(test)]
pub(crate) mod testing;

#[cfg(not(test))]
pub(crate) use core::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize};

#[cfg(test)]
pub(crate) use testing::{AtomicBool, AtomicU8, AtomicUsize, Mutex};

#[cfg(not(test))]
pub(crate) type Mutex<T> = SpinMutex<T>;

#[cfg(feature = "std")]
type SpinMutex<T> = spin::mutex::SpinMutex<T, spin::relax::Yield>;
#[cfg(not(feature = "std"))]
type SpinMutex<T> = spin::mutex::SpinMutex<T>;
