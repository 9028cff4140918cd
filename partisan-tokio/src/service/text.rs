//! Times and foreign texts, for logs and scripts.

use std::time::SystemTime;

/// A time in UTC, as in RFC 3339. A time before 1970 is shown as the start of that year.
#[must_use]
pub fn time(at: SystemTime) -> String {
    humantime::format_rfc3339_millis(at.max(SystemTime::UNIX_EPOCH)).to_string()
}

/// Replaces control characters in a text from another node, and those that change the direction of the
/// text behind them. A terminal would execute them.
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
    fn texts_of_other_nodes_cannot_control_the_terminal() {
        assert_eq!(harmless("a\u{1b}[2Jb\nc\u{202e}"), "a\u{fffd}[2Jb\u{fffd}c\u{fffd}");
    }
}
