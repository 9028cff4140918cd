//! Runs code under every interleaving of its threads, and under the weak memory model, with loom.
//!
//! Locks and atomics that are created within [`check`] are loom's, and all others are the real
//! ones. These tests therefore need no separate `cfg(loom)` build.

use core::cell::Cell;
use core::ops::{Deref, DerefMut};
use core::sync::atomic::{self, Ordering};

use loom::thread::{Builder, JoinHandle};

use super::SpinMutex;

/// Concurrency bugs rarely need more than two preemptions (Musuvathi and Qadeer, 2007).
const MAX_PREEMPTIONS: usize = 3;
/// Loom's default is too small for unoptimized code.
const STACK_SIZE: usize = 1 << 17;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Real,
    Model,
    /// As `Model`, with a planted bug: each store is `Relaxed`.
    RelaxedStores,
}

std::thread_local! {
    // Loom runs all its threads on the thread of the test.
    static MODE: Cell<Mode> = const { Cell::new(Mode::Real) };
}

/// Runs `test` once for each interleaving of the threads that it [spawns](spawn).
pub(crate) fn check(test: fn()) {
    explore(Mode::Model, test);
}

/// Like [`check`], with a planted bug: every store is `Relaxed`, so it publishes no earlier writes.
pub(crate) fn check_with_relaxed_stores(test: fn()) {
    explore(Mode::RelaxedStores, test);
}

fn explore(mode: Mode, test: fn()) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(MAX_PREEMPTIONS);
    MODE.set(mode);
    model.check(move || spawn(test).join().unwrap());
    MODE.set(Mode::Real);
}

pub(crate) fn spawn<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    Builder::new().stack_size(STACK_SIZE).spawn(run).unwrap()
}

/// Calls the same code on either variant.
macro_rules! either {
    ($value:expr, $it:ident => $code:expr) => {
        match $value {
            Self::Real($it) => $code,
            Self::Model($it) => $code,
        }
    };
}

macro_rules! atomic {
    ($name:ident, $value:ty $(, $update:ident)*) => {
        #[derive(Debug)]
        pub(crate) enum $name {
            Real(atomic::$name),
            Model(loom::sync::atomic::$name),
        }

        #[allow(dead_code)]
        impl $name {
            pub(crate) fn new(value: $value) -> Self {
                match MODE.get() {
                    Mode::Real => Self::Real(value.into()),
                    _ => Self::Model(value.into()),
                }
            }

            pub(crate) fn load(&self, order: Ordering) -> $value {
                either!(self, it => it.load(order))
            }

            pub(crate) fn store(&self, value: $value, order: Ordering) {
                let order = if MODE.get() == Mode::RelaxedStores { Ordering::Relaxed } else { order };
                either!(self, it => it.store(value, order));
            }

            pub(crate) fn fetch_update(
                &self,
                set: Ordering,
                fetch: Ordering,
                change: impl FnMut($value) -> Option<$value>,
            ) -> Result<$value, $value> {
                either!(self, it => it.fetch_update(set, fetch, change))
            }

            $(pub(crate) fn $update(&self, value: $value, order: Ordering) -> $value {
                either!(self, it => it.$update(value, order))
            })*
        }

        impl Default for $name {
            fn default() -> Self {
                Self::new(<$value>::default())
            }
        }
    };
}

atomic!(AtomicBool, bool);
atomic!(AtomicU8, u8);
atomic!(AtomicUsize, usize, fetch_add, fetch_sub, fetch_and, fetch_or);

/// The real lock. Within a model, a loom mutex guards it, so that loom sees the locking.
#[derive(Debug)]
pub(crate) struct Mutex<T> {
    model: Option<loom::sync::Mutex<()>>,
    real: SpinMutex<T>,
}

pub(crate) struct Guard<'a, T> {
    // Dropped first, because loom may switch threads when its lock is released.
    real: spin::mutex::SpinMutexGuard<'a, T, spin::relax::Yield>,
    _model: Option<loom::sync::MutexGuard<'a, ()>>,
}

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Self {
        let model = (MODE.get() != Mode::Real).then(loom::sync::Mutex::default);
        Self { model, real: SpinMutex::new(value) }
    }

    pub(crate) fn lock(&self) -> Guard<'_, T> {
        let _model = self.model.as_ref().map(|model| model.lock().unwrap());
        Guard { real: self.real.lock(), _model }
    }

    pub(crate) fn try_lock(&self) -> Option<Guard<'_, T>> {
        let _model = self.model.as_ref().map(loom::sync::Mutex::try_lock).transpose().ok()?;
        Some(Guard { real: self.real.try_lock()?, _model })
    }
}

impl<T: Default> Default for Mutex<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.real
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.real
    }
}
