//! Where a service tells its operator what happens.

use std::fmt::Debug;
use std::io::Write;

use tracing::subscriber::NoSubscriber;

use super::control::requests::LogLevel;

/// The log of a service, or the console of the program `partisan`.
pub trait Operator: Debug + Send + Sync {
    /// Tells something that the operator must know.
    fn tell(&self, text: &str);

    /// Sets the level of the log, if one is given, and returns the present level. `None` if the log is
    /// the application's.
    fn log_level(&self, _level: Option<LogLevel>) -> Option<LogLevel> {
        None
    }
}

/// The `tracing` subscriber of the application.
#[derive(Debug)]
pub(super) struct ApplicationLog {
    /// Whether the service may write to standard error if there is no subscriber.
    pub(super) owns_process: bool,
}

impl ApplicationLog {
    /// Whether texts go to standard error.
    pub(super) fn is_missing(&self) -> bool {
        self.owns_process && tracing::dispatcher::get_default(|it| it.is::<NoSubscriber>())
    }
}

impl Operator for ApplicationLog {
    fn tell(&self, text: &str) {
        let text = text.strip_prefix("! ").unwrap_or(text);
        if self.is_missing() {
            // Standard error may be closed.
            let _ = writeln!(std::io::stderr(), "partisan: {text}");
        } else {
            tracing::warn!("{text}");
        }
    }
}
