//! Rate-limits the reports that any single call, message or process can trigger.

use crate::interface::Notification;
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
    lost_leases: Window,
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
        window.admit(now)
    }

    /// Whether to log a notification at its usual level. A lost quorum ends all leases of a node at once.
    pub fn admit_notification(&mut self, now: Instant, notification: &Notification) -> bool {
        !matches!(notification, Notification::LeaseLost { .. }) || self.lost_leases.admit(now)
    }
}

impl Window {
    fn admit(&mut self, now: Instant) -> bool {
        if now >= self.ends_at {
            *self = Self { ends_at: now + WINDOW, remaining: MAX_REPORTS };
        }
        let is_admitted = self.remaining > 0;
        self.remaining -= u8::from(is_admitted);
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
