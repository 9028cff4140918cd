//! The lock and the atomics for state that a driver uses from several threads.
//!
//! `core` has no mutex, so this one is a spin lock. It is therefore never held while an application
//! handler runs, and a thread blocks on it only where the critical section is known to be short.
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
pub(crate) type SpinMutex<T> = spin::mutex::SpinMutex<T, spin::relax::Yield>;
#[cfg(not(feature = "std"))]
pub(crate) type SpinMutex<T> = spin::mutex::SpinMutex<T>;
