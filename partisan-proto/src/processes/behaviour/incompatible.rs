//! Tells the operator and the caller why a server cannot decode a call.
//!
//! Only a caller that uses a typed interface gets the reason, because other callers match on
//! [`Failure::NotUnderstood`]. The reason travels in [`Failure::Thrown`], which every node can decode.

use alloc::format;
use alloc::string::String;
use core::any::type_name;

use super::Term;
use crate::types::Failure;

/// Precedes the reason in a refusal. It is a part of the wire format.
const PREFIX: &str = "partisan: incompatible call: ";

/// Returns why a call is no `T`, and the refusal if the caller understands one with a reason.
#[cold]
pub(super) fn explain<T: Term>(call: &[u8]) -> (String, Option<Failure>) {
    #[cfg(feature = "cbor")]
    if let Some(explanation) = crate::types::Explanation::of_payload::<T>(call) {
        let reason = super::report::cut(&explanation.reason);
        let refusal = crate::types::ReasonBytes::new(format!("{PREFIX}{reason}").as_bytes());
        return (reason, refusal.filter(|_| explanation.is_of_interface).map(Failure::Thrown));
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
    /// If a server has refused the call of a typed interface as incompatible, returns the reason. Such a call
    /// has not run.
    #[must_use]
    pub fn incompatibility(&self) -> Option<&str> {
        let Self::Thrown(bytes) = self else { return None };
        str::from_utf8(bytes.as_bytes()).ok()?.strip_prefix(PREFIX)
    }
}
