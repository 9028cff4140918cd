//! Explains to the operator and the caller why a server cannot decode a call.
//!
//! Only callers that use a typed interface get the reason, because other callers match on
//! [`Failure::NotUnderstood`]. It is sent in [`Failure::Thrown`], which every node can decode.

use alloc::format;
use alloc::string::String;
use core::any::type_name;

use super::Term;
use crate::types::{Failure, NotRead};

/// The prefix of the reason in a rejection. It is part of the wire format.
const PREFIX: &str = "partisan: incompatible call: ";

/// Returns why `call` does not decode as `T`, and a failure with that reason for typed callers.
#[cold]
pub(super) fn explain<T: Term>(call: &[u8], error: &postcard::Error) -> (String, Option<Failure>) {
    #[cfg(feature = "cbor")]
    if let Some(explanation) = crate::types::Explanation::of_payload::<T>(call) {
        let reason = super::report::cut(&explanation.reason);
        let refusal = crate::types::ReasonBytes::new(format!("{PREFIX}{reason}").as_bytes());
        return (reason, refusal.filter(|_| explanation.is_of_interface).map(Failure::Thrown));
    }
    if NotRead(error).is_mismatch() {
        return (format!("{}", NotRead(error)), None);
    }
    (
        format!(
            "a message of {} bytes without field names is no `{}`",
            call.len(),
            type_name::<T>()
        ),
        None,
    )
}

impl Failure {
    /// Returns the reason if a server has rejected a typed interface call as incompatible. Such a
    /// call was not executed.
    #[must_use]
    pub fn incompatibility(&self) -> Option<&str> {
        let Self::Thrown(bytes) = self else { return None };
        str::from_utf8(bytes.as_bytes()).ok()?.strip_prefix(PREFIX)
    }
}
