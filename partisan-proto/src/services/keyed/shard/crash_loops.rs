//! Slows the restarts of a key whose servers keep crashing before their first request, for example in a
//! timer that each start sets again.
//!
//! The requests of such a key have not run, so its routers would locate it again at once, and each
//! start would load its state. A crash that a request has caused fails that request, and so limits itself.

use alloc::string::String;

use super::MAX_FAILURES;
use crate::services::keyed::START_PAUSE;
use crate::services::keyed::activity::Progress;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, ExitReason, Instant};

/// A crash is forgotten after this long.
const QUIET_TIME: Duration = Duration::from_secs(60);

/// The last such crash of each key. Entries expire when they are read, so they need no timer.
#[derive(Debug, Default)]
pub(super) struct CrashLoops(OrderedMap<String, Crash>);

#[derive(Debug)]
struct Crash {
    at: Instant,
    reason: ExitReason,
    is_repeated: bool,
}

impl CrashLoops {
    /// Records the exit of a server that had started. `crash` is `None` after a graceful exit.
    pub(super) fn on_ended(
        &mut self,
        now: Instant,
        key: &str,
        progress: Progress,
        crash: Option<&ExitReason>,
    ) {
        match (progress, crash) {
            (Progress::Handled, _) => _ = self.0.remove(key),
            (Progress::NoRequest, Some(reason)) => self.on_crash(now, key, reason.clone()),
            (Progress::NoRequest | Progress::Begun, _) => {}
        }
    }

    /// Returns the reason of the last crash, if the next start of the key has to wait.
    pub(super) fn cause_of_delay(&self, now: Instant, key: &str) -> Option<&ExitReason> {
        let crash = self.0.get(key)?;
        (crash.is_repeated && now < crash.at + START_PAUSE).then_some(&crash.reason)
    }

    fn on_crash(&mut self, now: Instant, key: &str, reason: ExitReason) {
        let is_recent = |crash: &Crash| now < crash.at + QUIET_TIME;
        let is_repeated = self.0.remove(key).is_some_and(|last| is_recent(&last));
        if self.0.len() == MAX_FAILURES {
            self.0.retain(|_, crash| is_recent(crash));
        }
        if self.0.len() < MAX_FAILURES {
            self.0.insert(key.into(), Crash { at: now, reason, is_repeated });
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    /// Crashes a server at this second. Returns whether the next start has to wait.
    fn crash(loops: &mut CrashLoops, second: u64, key: &str, progress: Progress) -> bool {
        let now = Instant::from_secs(second);
        loops.on_ended(now, key, progress, Some(&ExitReason::panicked("oh")));
        assert_eq!(loops.cause_of_delay(now + START_PAUSE, key), None);
        loops.cause_of_delay(now, key).is_some()
    }

    #[test]
    fn only_repeated_crashes_before_the_first_request_delay_a_start() {
        let mut loops = CrashLoops::default();
        for (second, progress, is_delayed) in [
            (0, Progress::Begun, false),
            (1, Progress::NoRequest, false),
            (2, Progress::NoRequest, true),
            // A crash that a request has caused neither counts nor clears the count.
            (3, Progress::Begun, false),
            (4, Progress::NoRequest, true),
            (5, Progress::Handled, false),
            (6, Progress::NoRequest, false),
            (65, Progress::NoRequest, true),
            (125, Progress::NoRequest, false),
        ] {
            assert_eq!(crash(&mut loops, second, "a", progress), is_delayed, "{second}");
        }
    }

    #[test]
    fn the_crashes_of_a_bounded_number_of_keys_are_kept_until_they_expire() {
        let mut loops = CrashLoops::default();
        for key in 0..MAX_FAILURES {
            crash(&mut loops, 0, &key.to_string(), Progress::NoRequest);
        }
        assert!(crash(&mut loops, 1, "0", Progress::NoRequest));

        let delays = [1, 2, 60, 61].map(|at| crash(&mut loops, at, "more", Progress::NoRequest));
        assert_eq!(delays, [false, false, false, true]);
    }
}
