//! The wall clock that a driver provides to its actors.

use alloc::sync::Arc;
use core::fmt;
use core::panic::RefUnwindSafe;

use crate::processes::ActorContext;
use crate::types::{Duration, Instant};

/// The wall clock of actors; for drivers. By default, [`Instant::ZERO`] is the Unix epoch.
///
/// The clock is read only when an actor asks for it, so other steps do not pay for that.
#[derive(Clone, Default)]
#[doc(alias = "wall clock")]
pub struct TimeOfDay(Option<Arc<Read>>);

/// Maps the time of the current step to the time since the Unix epoch.
type Read = dyn Fn(Instant) -> Duration + Send + Sync + RefUnwindSafe;

impl TimeOfDay {
    /// Reads a clock that returns the time since 1970.
    #[must_use]
    pub fn new(read: impl Fn() -> Duration + Send + Sync + RefUnwindSafe + 'static) -> Self {
        Self(Some(Arc::new(move |_| read())))
    }

    /// A clock that shows `since_1970` at the driver's time `start`, and advances with the driver's
    /// time.
    #[must_use]
    pub fn counted_from(start: Instant, since_1970: Duration) -> Self {
        Self(Some(Arc::new(move |now: Instant| since_1970.saturating_add(now.since(start)))))
    }

    /// Returns the time since 1970, in a step at the time `now`.
    #[must_use]
    pub fn at(&self, now: Instant) -> Duration {
        self.0.as_ref().map_or_else(|| now.since(Instant::ZERO), |read| read(now))
    }
}

impl ActorContext<'_> {
    /// Returns this machine's wall-clock time, as the time since 1970. It is virtual in the
    /// simulators. It may jump and differs between machines, so measure durations with
    /// [`ActorContext::now`].
    #[must_use]
    pub fn time_of_day(&self) -> Duration {
        self.clock.unwrap_or(&TimeOfDay(None)).at(self.now())
    }
}

impl fmt::Debug for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TimeOfDay")
    }
}
