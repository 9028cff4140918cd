//! Logs the reports of processes.

use std::sync::atomic::Ordering;

use partisan_proto::ProcessId;
use partisan_proto::processes::behaviour::{Report, Severity};

use crate::driver::Driver;
use crate::types::excerpt::one_line;
use crate::types::panics::caught;

/// The `tracing` target for behavior reports.
const REPORTS: &str = "partisan::reports";

impl Driver {
    /// Logs a report and counts errors and warnings. A subscriber that panics loses only the report.
    pub(crate) fn log_report(&self, process: ProcessId, report: &Report) {
        caught(|| self.count_and_log(process, report));
    }

    fn count_and_log(&self, process: ProcessId, report: &Report) {
        let counters = &self.counters;
        if let Report::KeysKilled { servers, .. } = report {
            counters.servers_killed.fetch_add(*servers as u64, Ordering::Relaxed);
        }

        let name = report.name();
        let about = report.about();
        let reason = report.reason().map(one_line).map(tracing::field::display);
        match report.severity() {
            Severity::Progress => {
                tracing::info!(target: REPORTS, %process, report = name, about, "{}", one_line(report));
            }
            Severity::Warning => {
                counters.warnings.fetch_add(1, Ordering::Relaxed);
                if !counters.report_limit.lock().admit(self.clock(), report) {
                    return;
                }
                tracing::warn!(target: REPORTS, %process, report = name, about, reason, "{}", one_line(report));
            }
            Severity::Error => {
                counters.errors.fetch_add(1, Ordering::Relaxed);
                let with_contents = || one_line(format!("{report:#}"));
                let text =
                    if self.machine.is_isolated() { with_contents() } else { one_line(report) };
                tracing::error!(target: REPORTS, %process, report = name, about, reason, "{text}");
                if matches!(report, Report::Terminating { .. } | Report::HandlerCrashed { .. }) {
                    tracing::debug!(target: REPORTS, %process, report = name, about, "{}", with_contents());
                }
            }
        }
    }
}
