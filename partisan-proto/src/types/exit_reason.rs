//! Why a process exited.

use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::types::{Bounded, without_trailer};

/// The maximum length of [`ReasonBytes`] and of a panic text, in bytes.
pub const MAX_REASON: usize = 32 << 10;

/// Why a process exited, or why it is asked to exit (Erlang's exit reasons).
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ExitReason {
    /// The process finished its work (`normal`). Linked processes continue.
    Normal,
    /// The process was asked to shut down gracefully (`shutdown`).
    Shutdown,
    /// Like [`ExitReason::Shutdown`], with an application-defined payload (`{shutdown, Term}`).
    ShutdownWith(ReasonBytes),
    /// In an exit signal: the receiver must exit immediately, even if it traps exits (`kill`).
    Kill,
    /// The process was terminated by [`ExitReason::Kill`] (`killed`).
    Killed,
    /// There is no such process (`noproc`).
    NoProcess,
    /// The session with the process's node closed, or a message to that node may have been lost. The
    /// state of the process is unknown (`noconnection`).
    NoConnection,
    /// A limit of the process's node was reached, for example on its links, monitors or timers
    /// (`system_limit`).
    SystemLimit,
    /// The process panicked. Holds the panic message, truncated to [`MAX_REASON`] bytes.
    Panicked(ReasonText),
    /// Any other reason, as an application-defined payload.
    Other(ReasonBytes),
}

/// The application-defined payload of an exit reason, at most [`MAX_REASON`] bytes.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReasonBytes(Bounded<u8, MAX_REASON>);

/// The text of a panic, at most [`MAX_REASON`] bytes.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReasonText(Bounded<u8, MAX_REASON>);

impl ExitReason {
    /// Creates an application-defined reason, or `None` if it is longer than [`MAX_REASON`].
    #[must_use]
    pub fn other(bytes: &[u8]) -> Option<Self> {
        ReasonBytes::new(bytes).map(Self::Other)
    }

    /// Creates an application-defined reason from a string, truncated to [`MAX_REASON`] bytes.
    #[must_use]
    pub fn from_text(text: &str) -> Self {
        Self::Other(ReasonBytes(Bounded::from_first(text.bytes())))
    }

    /// Creates a shutdown reason with a payload, or `None` if that is longer than [`MAX_REASON`].
    #[must_use]
    pub fn shutdown_with(bytes: &[u8]) -> Option<Self> {
        ReasonBytes::new(bytes).map(Self::ShutdownWith)
    }

    /// Creates the reason for a panic, with its message truncated to [`MAX_REASON`] bytes.
    #[must_use]
    pub fn panicked(text: &str) -> Self {
        let mut end = text.len().min(MAX_REASON);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        Self::Panicked(ReasonText(Bounded::from_first(text[..end].bytes())))
    }

    /// The length of the payload or panic message, in bytes. It is 0 for other reasons.
    #[must_use]
    pub fn payload_len(&self) -> usize {
        match self {
            Self::ShutdownWith(bytes) | Self::Other(bytes) => bytes.0.len(),
            Self::Panicked(text) => text.0.len(),
            _ => 0,
        }
    }

    /// Whether the process exited normally, so that linked processes continue.
    #[must_use]
    pub const fn is_normal(&self) -> bool {
        matches!(self, Self::Normal)
    }

    /// Whether the process exited gracefully (`normal`, `shutdown`, `{shutdown, _}`). Such an exit
    /// is not logged, and a supervisor does not restart a transient child after it.
    #[doc(alias = "is_graceful")]
    #[must_use]
    pub const fn is_orderly(&self) -> bool {
        matches!(self, Self::Normal | Self::Shutdown | Self::ShutdownWith(_))
    }
}

impl ReasonBytes {
    /// Wraps the bytes, or returns `None` if they are longer than [`MAX_REASON`].
    #[must_use]
    pub fn new(bytes: &[u8]) -> Option<Self> {
        let fits = bytes.len() <= MAX_REASON;
        fits.then(|| Self(Bounded::from_first(bytes.iter().copied())))
    }

    /// The bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl ReasonText {
    /// The text; invalid UTF-8 is replaced.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
    }
}

impl ReasonBytes {
    /// The bytes as text, if they are UTF-8 without control characters other than white space.
    fn text(&self) -> Option<&str> {
        let text = core::str::from_utf8(without_trailer(&self.0)).ok()?;
        let is_unprintable = |character: char| character.is_control() && !character.is_whitespace();
        (!text.contains(is_unprintable)).then_some(text)
    }
}

impl fmt::Debug for ReasonBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text() {
            Some(text) => fmt::Debug::fmt(text, f),
            None => write!(f, "b\"{}\"", without_trailer(&self.0).escape_ascii()),
        }
    }
}

/// Shows a text unchanged, and escapes other bytes.
impl fmt::Display for ReasonBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text() {
            Some(text) => f.write_str(text),
            None => fmt::Debug::fmt(self, f),
        }
    }
}

impl fmt::Debug for ReasonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text(), f)
    }
}

impl fmt::Debug for ExitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ExitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Normal => f.write_str("normal"),
            Self::Shutdown => f.write_str("shutdown"),
            Self::ShutdownWith(bytes) => write!(f, "shutdown: {bytes}"),
            Self::Kill => f.write_str("kill"),
            Self::Killed => f.write_str("killed"),
            Self::NoProcess => f.write_str("no such process"),
            Self::NoConnection => f.write_str("no connection"),
            Self::SystemLimit => f.write_str("a limit of its node is reached"),
            Self::Panicked(text) => write!(f, "panicked: {}", text.text()),
            Self::Other(bytes) => write!(f, "{bytes}"),
        }
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for ReasonBytes {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        let length = u.int_in_range(0..=8)?;
        Ok(Self(Bounded::from_first(u.bytes(length)?.iter().copied())))
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for ReasonText {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        Ok(Self(Bounded::from_first(u.choose(&["", "oh", "ünï"])?.bytes())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::ToString;
    use alloc::vec;

    #[test]
    fn an_oversized_payload_is_rejected_instead_of_truncated() {
        let max = vec![7; MAX_REASON];
        match ExitReason::other(&max) {
            Some(ExitReason::Other(bytes)) => assert_eq!(bytes.as_bytes(), max),
            other => panic!("{other:?}"),
        }
        assert_eq!(ExitReason::other(&vec![7; MAX_REASON + 1]), None);
        assert_eq!(ExitReason::shutdown_with(&vec![7; MAX_REASON + 1]), None);
    }

    #[test]
    fn a_panic_message_is_truncated_at_a_character_boundary() {
        let text = format!("{}ä", "x".repeat(MAX_REASON - 1));
        match ExitReason::panicked(&text) {
            ExitReason::Panicked(kept) => assert_eq!(kept.text(), "x".repeat(MAX_REASON - 1)),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_text_is_shown_unchanged_and_other_bytes_are_escaped() {
        let shown = |bytes: &[u8]| ExitReason::other(bytes).unwrap().to_string();
        assert_eq!(shown("the disk is voll: \u{fc}".as_bytes()), "the disk is voll: \u{fc}");
        assert_eq!(shown(b"two\nlines"), "two\nlines");
        assert_eq!(shown(b"\x01\xff"), r#"b"\x01\xff""#);
        assert_eq!(shown(b"a\x1b[31m"), r#"b"a\x1b[31m""#);

        let shutdown = ExitReason::shutdown_with(b"upgrade").unwrap();
        assert_eq!(shutdown.to_string(), "shutdown: upgrade");
        let bytes = ReasonBytes::new(b"he said \"no\"").unwrap();
        assert_eq!(format!("{bytes:?}"), r#""he said \"no\"""#);
    }

    #[test]
    fn normal_and_shutdown_are_graceful_but_shutdown_is_not_normal() {
        let shutdown = ExitReason::shutdown_with(b"x").unwrap();
        assert!(ExitReason::Normal.is_orderly() && ExitReason::Normal.is_normal());
        assert!(shutdown.is_orderly() && !shutdown.is_normal());
        assert!(!ExitReason::Killed.is_orderly() && !ExitReason::panicked("x").is_orderly());
    }
}
