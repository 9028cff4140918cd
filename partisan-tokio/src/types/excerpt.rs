//! Sanitizes input that errors quote: truncates it, and redacts anything that looks like a secret.

use std::path::{Component, Path, PathBuf};

use partisan_proto::config::Secret;

/// The longest excerpt, in characters.
const MAX_LENGTH: usize = 400;
/// Replaces redacted or truncated text.
const GAP: &str = "[...]";
/// Replaces a redacted path.
const HIDDEN_PATH: &str = "(not shown: it may be the secret itself, and no path)";

/// Returns `text` in a form that is safe to quote in an error. Redacts words that look like a
/// secret and cuts the middle of a long text. Replaces control characters, which a terminal would
/// execute.
pub(crate) fn excerpt(text: &str) -> String {
    let is_of_word = |c: char| c.is_ascii_alphanumeric() || "+/-_".contains(c);
    let mut shown = String::new();
    for piece in text.split_inclusive(|c| !is_of_word(c)) {
        let word = piece.trim_end_matches(|c| !is_of_word(c));
        shown += if looks_random(word) { GAP } else { word };
        let harmless = |c: char| if c.is_control() && c != '\t' { '\u{fffd}' } else { c };
        shown.extend(piece[word.len()..].chars().map(harmless));
    }

    if shown.chars().nth(MAX_LENGTH).is_none() {
        return shown;
    }
    let mut starts = shown.char_indices().map(|(at, _)| at);
    let head = starts.nth(MAX_LENGTH / 2);
    let tail = starts.nth_back(MAX_LENGTH / 3);
    shown.replace_range(head.unwrap_or(0)..tail.unwrap_or(shown.len()), GAP);
    shown
}

/// Escapes line breaks and other control characters, to prevent log injection by keys or errors.
pub(crate) fn one_line(text: impl std::fmt::Display) -> String {
    let mut line = String::new();
    for c in text.to_string().chars() {
        if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}

/// Whether a word is long enough for a secret, and looks like hexadecimal digits or Base64.
fn looks_random(word: &str) -> bool {
    let has = |class: fn(&u8) -> bool| word.as_bytes().iter().any(class);
    let mut parts = word.split(|c: char| !c.is_ascii_alphanumeric());
    let mixes_cases = has(u8::is_ascii_uppercase) && has(u8::is_ascii_lowercase);
    let is_long = |text: &str| text.len() >= Secret::SHORTEST;
    (is_long(word) && mixes_cases) || parts.any(is_long)
}

/// Returns the path of an unreadable secret or key file for use in an error. Users sometimes put
/// the secret itself where its path belongs, so the text is redacted unless it is clearly a path.
pub(crate) fn path_of_secret(path: &Path) -> PathBuf {
    let text = path.to_string_lossy();
    let first_name = path.components().position(|part| matches!(part, Component::Normal(_)));
    let start: PathBuf = path.components().take(first_name.map_or(0, |at| at + 1)).collect();
    let is_short_word = |end: &str| end.len() <= 6 && end.bytes().all(|c| c.is_ascii_lowercase());
    let has_extension = path.extension().and_then(|end| end.to_str()).is_some_and(is_short_word);
    let is_path = text.len() < Secret::SHORTEST
        || start.symlink_metadata().is_ok()
        || (has_extension && excerpt(&text) == text);
    if is_path && text.len() <= MAX_LENGTH { path.to_owned() } else { HIDDEN_PATH.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRETS: [&str; 4] = [
        "3f9a1c77e0b24d5c8a6f3f9a1c77e0b24d5c8a6f",
        "/k2J+xQ9vB/7mZp1+Lq0sTw=",
        "x-Fa93_kLm2-QpZ7_r1Tn",
        "correcthorsebatterystaple",
    ];

    #[test]
    fn an_excerpt_keeps_settings_and_redacts_secrets() {
        let line = "previous_secret_file = \"/etc/partisan/store-1.example\" # für 10.0.0.1:9000";
        assert_eq!(excerpt(line), line);
        for secret in SECRETS {
            assert_eq!(excerpt(&format!("a \"{secret}\" b")).replace('=', ""), "a \"[...]\" b");
        }
        assert_eq!(excerpt("a\u{1b}[2J"), "a\u{fffd}[2J");
    }

    #[test]
    fn an_excerpt_of_a_long_text_has_its_start_and_its_end() {
        for count in [MAX_LENGTH - 5, MAX_LENGTH, 100_000] {
            let shown = excerpt(&format!("start {} end", "ü".repeat(count)));
            assert!(shown.starts_with("start ü") && shown.ends_with("ü end"), "{shown}");
            assert!(shown.chars().count() <= MAX_LENGTH);
        }
    }

    #[test]
    fn a_path_is_shown_unless_it_may_be_the_secret() {
        let missing = std::env::temp_dir().join("no such folder/3f9a1c77e0b24d5c8a6f");
        for path in [&missing, Path::new("secret"), Path::new("no-such-folder/cluster.key")] {
            assert_eq!(path_of_secret(path), path);
        }
        let others = ["a long and secret text", "-----BEGIN PRIVATE KEY-----\nMIGH/AgEA"];
        for secret in SECRETS.into_iter().chain(others) {
            assert_eq!(path_of_secret(Path::new(secret)), Path::new(HIDDEN_PATH));
        }
    }
}
