//! A lock for state that a driver uses from several threads, since `core` has none.
//!
//! It spins, so it is never held while a handler of the application runs, and a thread waits for it only
//! where its holder is sure to be brief.

use spin::mutex::SpinMutex;

#[cfg(feature = "std")]
pub(crate) type Mutex<T> = SpinMutex<T, spin::relax::Yield>;
#[cfg(not(feature = "std"))]
pub(crate) type Mutex<T> = SpinMutex<T>;
