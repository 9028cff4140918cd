//! How many balanced calls a node has open to each member of its pools.

use alloc::sync::Arc;
use core::panic::{RefUnwindSafe, UnwindSafe};

use crate::types::ordered::OrderedMap;
use crate::types::sync::SpinMutex;
use crate::types::{Duration, Instant, ProcessId};

/// How long a call still counts after its timeout. Otherwise a member that hangs would seem idle
/// again as soon as its callers have given up.
const TIMEOUT_PENALTY: Duration = Duration::from_secs(30);

/// The counts by which [balanced](super::AnyMember::balanced) calls choose; for drivers.
///
/// A driver keeps one for each node, and gives it to [`Request::count_in`](super::Request::count_in).
/// Clones share their counts.
#[derive(Clone, Debug, Default)]
pub struct OpenCalls(Arc<SpinMutex<Counts>>);

// No code of the application runs under the lock, so a panic leaves the counts consistent.
impl UnwindSafe for OpenCalls {}
impl RefUnwindSafe for OpenCalls {}

#[derive(Debug, Default)]
struct Counts {
    /// Includes the calls that have timed out. A member without calls has no entry.
    by_member: OrderedMap<ProcessId, usize>,
    /// How many calls that have timed out stop counting at each time.
    penalties: OrderedMap<(Instant, ProcessId), usize>,
}

/// One call, which counts until this is dropped.
#[derive(Debug)]
pub(super) struct OpenCall {
    calls: OpenCalls,
    pub(super) member: ProcessId,
}

impl OpenCalls {
    /// Opens a call to the member that has fewer open calls, or to the first if both have as many.
    pub(super) fn open(&self, now: Instant, [first, second]: [ProcessId; 2]) -> OpenCall {
        let mut counts = self.0.lock();
        while let Some(((_, member), calls)) = counts.penalties.pop_first_if(|(end, _)| *end <= now)
        {
            counts.subtract(member, calls);
        }

        let count = |member| counts.by_member.get(&member).copied().unwrap_or(0);
        let member = if count(second) < count(first) { second } else { first };
        *counts.by_member.entry(member).or_default() += 1;
        OpenCall { calls: self.clone(), member }
    }
}

impl Counts {
    fn subtract(&mut self, member: ProcessId, calls: usize) {
        match self.by_member.get_mut(&member) {
            Some(count) if *count > calls => *count -= calls,
            _ => _ = self.by_member.remove(&member),
        }
    }
}

impl OpenCall {
    /// Ends a call that has timed out at `deadline`.
    pub(super) fn on_timeout(self, deadline: Instant) {
        let mut counts = self.calls.0.lock();
        *counts.by_member.entry(self.member).or_default() += 1;
        *counts.penalties.entry((deadline + TIMEOUT_PENALTY, self.member)).or_default() += 1;
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.calls.0.lock().subtract(self.member, 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::testing::process;

    fn pair() -> [ProcessId; 2] {
        [process(2, 1), process(3, 1)]
    }

    #[test]
    fn the_member_with_fewer_calls_wins_and_a_dropped_call_stops_counting() {
        let calls = OpenCalls::default();
        let open = || calls.clone().open(Instant::ZERO, pair());
        let [first, second, third] = [(); 3].map(|()| open());
        assert_eq!([first.member, second.member], pair());
        assert_eq!(third.member, first.member);

        drop((first, third));
        assert_eq!(open().member, pair()[0]);
        drop(second);
        assert!(calls.0.lock().by_member.is_empty());
    }

    #[test]
    fn a_call_that_has_timed_out_counts_for_thirty_seconds_more() {
        let calls = OpenCalls::default();
        calls.open(Instant::ZERO, pair()).on_timeout(Instant::from_secs(5));
        assert_eq!(calls.open(Instant::from_secs(34), pair()).member, pair()[1]);
        assert_eq!(calls.open(Instant::from_secs(35), pair()).member, pair()[0]);

        let counts = calls.0.lock();
        assert!(counts.by_member.is_empty() && counts.penalties.is_empty());
    }
}
