//! What a shutdown has cut.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// How many killed processes a report names.
const MAX_NAMED: usize = 16;

/// What a graceful shutdown has killed, skipped or left unsent. The node logs it as one error, unless it
/// [is clean](ShutdownReport::is_clean).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// How many processes were killed at a cut, or at their `Shutdown::After`.
    pub killed_processes: usize,
    /// The labels of the first 16 of them.
    pub killed_labels: Vec<String>,
    /// How many keyed servers their shards have killed.
    pub killed_keyed_servers: usize,
    /// How many queued casts and messages were dropped, because their servers had to skip to `terminate`, or were killed.
    /// The queued casts to functions that never started count too.
    pub skipped_messages: usize,
    /// How many casts and messages reached a server after it was asked to stop. They are no cut.
    pub late_messages: usize,
    /// Whether a function was still running.
    pub has_canceled_functions: bool,
    /// Whether the work of `Service::run_with` was still running, although it had asked for `Service::stopping`.
    pub has_dropped_work: bool,
    /// How many bytes were still queued for peers when the node gave up on them.
    pub unsent_bytes: usize,
    /// How many acknowledged messages had no acknowledgment yet.
    pub unacknowledged_messages: usize,
    /// Whether calls, replies or messages still waited for a connection, or for capacity on it.
    pub has_waiting_output: bool,
    /// Whether a neighbor had not confirmed the broadcasts that this node had to hand over.
    pub has_unconfirmed_broadcasts: bool,
}

impl ShutdownReport {
    /// Whether nothing was cut. That does not prove delivery: bytes that the OS has accepted count as sent.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        *self == Self { late_messages: self.late_messages, ..Self::default() }
    }

    pub(crate) fn on_killed(&mut self, label: impl FnOnce() -> String) {
        self.killed_processes += 1;
        self.killed_labels.extend((self.killed_processes <= MAX_NAMED).then(label));
    }
}

impl fmt::Display for ShutdownReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_clean() {
            return f.write_str("the shutdown has cut nothing");
        }

        f.write_str("the shutdown could not finish everything in time")?;
        if self.killed_processes > 0 {
            // A label may be a user's text, and the report is one line.
            let is_special = |it: char| it.is_control() || matches!(it, '\u{2028}' | '\u{2029}');
            let labels = self.killed_labels.join("`, `").replace(is_special, "\u{fffd}");
            write!(f, "; killed processes: {} (`{labels}`)", self.killed_processes)?;
        }
        for (count, what) in [
            (self.killed_keyed_servers, "killed keyed servers"),
            (self.skipped_messages, "skipped casts and messages"),
            (self.unsent_bytes, "unsent bytes"),
            (self.unacknowledged_messages, "messages without an acknowledgment"),
        ] {
            if count > 0 {
                write!(f, "; {what}: {count}")?;
            }
        }
        for (is_cut, what) in [
            (self.has_canceled_functions, "a function was canceled"),
            (self.has_dropped_work, "the work of `run_with` was dropped"),
            (self.has_waiting_output, "calls or messages still waited for a connection"),
            (self.has_unconfirmed_broadcasts, "a neighbor has not confirmed all broadcasts"),
        ] {
            if is_cut {
                write!(f, "; {what}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn a_label_cannot_break_the_line_of_the_report() {
        let mut report = ShutdownReport::default();
        report.on_killed(|| "eve\r\n\u{2028}\u{1b}[2K".into());
        let text = report.to_string();
        assert!(text.ends_with("(`eve\u{fffd}\u{fffd}\u{fffd}\u{fffd}[2K`)"), "{text}");
    }
}
