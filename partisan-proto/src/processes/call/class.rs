//! Classes of calls, so that load shedding can tell cheap calls from expensive ones.

use core::hash::BuildHasher;
use core::mem;

use foldhash::fast::FixedState;

/// Identifies the enum variant of a call. If the call type is not an enum, all calls have the same
/// class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallClass(u64);

impl CallClass {
    /// The class of messages, timers and other signals.
    pub(crate) const NO_CALL: Self = Self(u64::MAX);

    #[inline]
    pub(crate) fn of<T>(call: &T) -> Self {
        Self(FixedState::default().hash_one(mem::discriminant(call)))
    }
}
