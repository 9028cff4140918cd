//! Says why a payload was not decoded.

use core::fmt;

/// The error of a value that was written as another type. Postcard has no variant of its own for that.
pub(super) const MISMATCH: postcard::Error = postcard::Error::DeserializeBadCrc;
pub(crate) const MISMATCH_ADVICE: &str = "give an integer literal its type, as in `21_u32`, keep fields \
    and variants in the same order, keep the names of variants, and put `#[serde(skip)]` variants last";

/// Why the payload of a message, a request, a broadcast or another typed value was not decoded.
///
/// Its text names the likely cause, as that of [`NotRead`] does.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", NotRead(.0))]
pub struct ReadError(postcard::Error);

/// Displays why a value could not be decoded, and what to do about it.
///
/// A reader refuses a plain value that was written as another type. It misses these mistakes:
///
/// - Other names of fields with the same types, which look like a rename.
/// - Fields that have moved, in a value in which any field is renamed or has an alias.
/// - Variants that have moved or are unknown, after the eighth in one value. After the fourth, one with the index of
///   an earlier one is skipped too.
/// - A variant whose index has grown by as much as the reader has aliases before it, if the reader is hand-written
///   or behind erased-serde.
/// - About one wrong variant in 65,000, and one other mistake in millions, whose hash collides.
///
/// Nothing is checked in these payloads, because they have no trailer:
///
/// - those of raw sends, unless [`write_checked`](super::write_checked) wrote them
/// - those that a node of the last release has sent, or that its keyed router has answered
/// - the keys of a store, the state of `replace_state`, and the messages of a custom overlay
/// - a value that would exceed a size limit with its trailer
#[derive(Clone, Copy, Debug)]
pub struct NotRead<'a>(pub &'a postcard::Error);

impl ReadError {
    /// As [`NotRead::is_mismatch`].
    #[must_use]
    pub fn is_mismatch(&self) -> bool {
        NotRead(&self.0).is_mismatch()
    }
}

/// `unwrap`, and a `main` that returns the error, show this form. So it names the cause too.
impl fmt::Debug for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReadError({self})")
    }
}

impl From<postcard::Error> for ReadError {
    fn from(error: postcard::Error) -> Self {
        Self(error)
    }
}

impl From<ReadError> for postcard::Error {
    fn from(error: ReadError) -> Self {
        error.0
    }
}

impl NotRead<'_> {
    /// Whether the trailer has shown that the value was written as another type. Decoding may fail before that.
    #[must_use]
    pub fn is_mismatch(self) -> bool {
        *self.0 == MISMATCH
    }
}

impl fmt::Display for NotRead<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_mismatch() {
            let cause = "it probably has another type, or a variant that this node does not know";
            return write!(f, "{}; {cause}", self.0);
        }
        write!(f, "it was written as another type; {MISMATCH_ADVICE}")
    }
}
