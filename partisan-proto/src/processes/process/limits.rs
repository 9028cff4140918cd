//! Reports which setting has caused an [`ExitReason::SystemLimit`]. The exit reason cannot carry
//! that, because its wire format is fixed.

use crate::interface::{Context, Notification};
use crate::types::{Duration, ExitReason, Instant};

/// A node at a limit may hit it with every request, so it reports each limit at most this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// A limit of [`ProcessConfig`](crate::config::ProcessConfig).
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    Names,
    Monitors,
    Links,
    Timers,
}

/// When each [`Limit`] may be reported next.
#[derive(Debug, Default)]
pub(super) struct LimitReports([Instant; 4]);

impl LimitReports {
    /// Reports that a limit is reached, and returns the reason for the affected process.
    #[cold]
    pub(super) fn on_reached(&mut self, cx: &mut Context<'_>, reached: Limit) -> ExitReason {
        let config = &cx.config.processes;
        let (setting, limit) = match reached {
            Limit::Names => ("processes.max_names", config.max_names),
            Limit::Monitors => ("processes.max_monitors", config.max_monitors),
            Limit::Links => ("processes.max_links", config.max_links),
            Limit::Timers => ("processes.max_timers", config.max_timers),
        };
        let next_report = &mut self.0[reached as usize];
        if *next_report <= cx.now {
            *next_report = cx.now + REPORT_INTERVAL;
            cx.notify(Notification::LimitReached { setting, limit });
        }
        ExitReason::SystemLimit
    }
}
