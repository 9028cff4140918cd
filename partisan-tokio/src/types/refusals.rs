//! Logs the values that do not decode, where the application may not see the cause.

use std::panic::RefUnwindSafe;

use parking_lot::Mutex;
use partisan_proto::types::ReadError;

use super::log_limit::LogLimit;
use super::panics::caught;

/// Limits the warnings for each expected type.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<LogLimit>);

// A subscriber has one, and a panic cannot leave the limit in a state that matters.
impl RefUnwindSafe for Refusals {}

impl Refusals {
    #[cold]
    pub(crate) fn log(&self, what: &str, error: &ReadError, expected: &str) {
        if self.0.lock().admit(expected) {
            caught(|| tracing::warn!(expected, "{what}: {error}"));
        }
    }
}
