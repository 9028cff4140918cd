//! Formats timestamps and sanitizes untrusted text, for logs and scripts.

use std::time::SystemTime;

/// Formats a time in UTC, as in RFC 3339. Times before the Unix epoch are clamped to it.
#[must_use]
pub fn time(at: SystemTime) -> String {
    humantime::format_rfc3339_millis(at.max(SystemTime::UNIX_EPOCH)).to_string()
}

/// Sanitizes text from another node: replaces control characters and bidirectional overrides, which
/// a terminal would interpret.
#[doc(alias = "sanitize")]
#[must_use]
pub fn harmless(text: &str) -> String {
    let is_override = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let replace = |c: char| if c.is_control() || is_override(c) { '\u{fffd}' } else { c };
    text.chars().map(replace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn times_are_written_as_in_rfc_3339() {
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(951_827_696_007);
        assert_eq!(time(at), "2000-02-29T12:34:56.007Z");
        let before = SystemTime::UNIX_EPOCH - Duration::from_secs(1);
        assert_eq!(time(before), "1970-01-01T00:00:00.000Z");
    }

    #[test]
    fn control_characters_and_bidi_overrides_are_replaced() {
        assert_eq!(harmless("a\u{1b}[2Jb\nc\u{202e}"), "a\u{fffd}[2Jb\u{fffd}c\u{fffd}");
    }
}
