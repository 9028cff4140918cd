//! The destination of a service's notices to its operator.

use std::fmt::Debug;
use std::io::Write;

use tracing::subscriber::NoSubscriber;

use super::control::requests::LogLevel;

/// The log of a service, or the console of the program `partisan`.
pub trait Operator: Debug + Send + Sync {
    /// Reports a notice to the operator.
    #[doc(alias = "notify")]
    fn tell(&self, text: &str);

    /// Reports what the node has logged already, if that log goes nowhere.
    fn tell_unless_logged(&self, _text: &str) {}

    /// Sets the log level if one is given, and returns the current level. Returns `None` if the
    /// application controls the log.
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
    /// Whether there is no subscriber, so that notices go to standard error.
    pub(super) fn is_missing(&self) -> bool {
        self.owns_process && tracing::dispatcher::get_default(|it| it.is::<NoSubscriber>())
    }
}

impl Operator for ApplicationLog {
    fn tell_unless_logged(&self, text: &str) {
        if self.is_missing() {
            self.tell(text);
        }
    }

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
