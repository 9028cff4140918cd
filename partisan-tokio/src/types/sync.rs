//! Wrappers that mark `parking_lot`'s locks as unwind safe.
//!
//! No code under these locks calls back into the application, except interposers, whose panics are
//! caught. So an application panic never leaves the protected data inconsistent.

use std::ops::Deref;
use std::panic::{RefUnwindSafe, UnwindSafe};

/// A mutex without a poisoned state.
#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(parking_lot::Mutex<T>);

/// A lock for one writer or several readers, without a poisoned state.
#[derive(Debug, Default)]
pub(crate) struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }
}

impl<T> RwLock<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(parking_lot::RwLock::new(value))
    }
}

impl<T> Deref for Mutex<T> {
    type Target = parking_lot::Mutex<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> Deref for RwLock<T> {
    type Target = parking_lot::RwLock<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> UnwindSafe for Mutex<T> {}
impl<T> RefUnwindSafe for Mutex<T> {}
impl<T> UnwindSafe for RwLock<T> {}
impl<T> RefUnwindSafe for RwLock<T> {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::process::NodeMonitor;
    use crate::process::Process;
    use crate::{Mailbox, Node};

    fn is_usable_after_a_panic<T: UnwindSafe + RefUnwindSafe>() {}

    /// Programs may rely on this. If it does not hold, the test does not compile.
    #[test]
    fn public_types_with_a_lock_are_unwind_safe() {
        is_usable_after_a_panic::<Node>();
        is_usable_after_a_panic::<Process>();
        is_usable_after_a_panic::<Mailbox>();
        is_usable_after_a_panic::<NodeMonitor>();
    }
}
