//! Rate-limits the reports that any single call or message can trigger.

use crate::processes::report::Report;
use crate::types::{Duration, Instant};

/// How many reports of one kind a node logs in a [`WINDOW`].
const MAX_REPORTS: u8 = 10;
const WINDOW: Duration = Duration::from_secs(10);

/// Decides which reports of a node are logged. It belongs to the node, because a limit per server
/// would not bound the log of a million keyed servers.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct ReportLimit {
    incompatible_calls: Window,
    nested_timeouts: Window,
    unencoded_replies: Window,
    unexpected_inputs: Window,
}

#[derive(Debug, Default)]
struct Window {
    ends_at: Instant,
    remaining: u8,
}

impl ReportLimit {
    /// Whether to log a report. The driver counts it in any case.
    pub fn admit(&mut self, now: Instant, report: &Report) -> bool {
        let window = match report {
            Report::IncompatibleCall { .. } => &mut self.incompatible_calls,
            Report::NestedCallTimedOut { .. } => &mut self.nested_timeouts,
            Report::ReplyNotEncoded { .. } => &mut self.unencoded_replies,
            Report::Unexpected { .. } => &mut self.unexpected_inputs,
            _ => return true,
        };
        if now >= window.ends_at {
            *window = Window { ends_at: now + WINDOW, remaining: MAX_REPORTS };
        }
        let is_admitted = window.remaining > 0;
        window.remaining -= u8::from(is_admitted);
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_rate_limited_per_window_and_per_kind() {
        let mut limit = ReportLimit::default();
        let mut flood = |now, report: &Report| (0..50).filter(|_| limit.admit(now, report)).count();
        let incompatible = Report::IncompatibleCall { server: "Room", reason: "".into() };
        let nested = Report::NestedCallTimedOut { caller: "a/1".into(), callee: "a/2".into() };

        assert_eq!(flood(Instant::ZERO, &incompatible), 10);
        assert_eq!(flood(Instant::ZERO, &nested), 10);
        assert_eq!(flood(Instant::ZERO, &Report::Unexpected { info: "".into() }), 10);
        assert_eq!(flood(Instant::ZERO, &Report::OutputLost { effects: 1 }), 50);
        assert_eq!(flood(Instant::ZERO + WINDOW / 2, &incompatible), 0);
        assert_eq!(flood(Instant::ZERO + WINDOW, &incompatible), 10);
    }
}
