//! The time of day, which a driver lends to its actors.

use alloc::sync::Arc;
use core::fmt;
use core::panic::RefUnwindSafe;

use crate::processes::ActorContext;
use crate::types::{Duration, Instant};

/// Tells actors the time of day; for drivers. By default it counts from 1970 at [`Instant::ZERO`].
///
/// It is read only when an actor asks, so a step costs no reading of a clock.
#[derive(Clone, Default)]
pub struct TimeOfDay(Option<Arc<Read>>);

/// Takes the time of the present step.
type Read = dyn Fn(Instant) -> Duration + Send + Sync + RefUnwindSafe;

impl TimeOfDay {
    /// Reads a clock that returns the time since 1970.
    #[must_use]
    pub fn new(read: impl Fn() -> Duration + Send + Sync + RefUnwindSafe + 'static) -> Self {
        Self(Some(Arc::new(move |_| read())))
    }

    /// Is `since_1970` at the time `start` of the driver, and goes on with that time.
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
    /// Returns the time of day on this machine, as the time since 1970. It is virtual in the simulators.
    /// It may jump and differs between machines, so measure spans with [`ActorContext::now`].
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
