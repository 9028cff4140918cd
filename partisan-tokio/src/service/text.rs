//! Times and foreign texts, for logs and scripts.

use std::time::SystemTime;

use time::OffsetDateTime;

/// A time in UTC, as in RFC 3339.
#[must_use]
pub fn time(at: SystemTime) -> String {
    let at = OffsetDateTime::from(at);
    let (year, month, day) = at.to_calendar_date();
    let (hour, minute, second, milli) = at.to_hms_milli();
    let month = u8::from(month);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z")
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
    }

    #[test]
    fn texts_of_other_nodes_cannot_control_the_terminal() {
        assert_eq!(harmless("a\u{1b}[2Jb\nc\u{202e}"), "a\u{fffd}[2Jb\u{fffd}c\u{fffd}");
    }
}
