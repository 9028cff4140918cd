//! Error messages for settings files: the line, the key, the value found and what to write instead.
//!
//! A typo can put a secret on any line. So a message quotes only text that is known to belong to a
//! non-secret setting, and passes all of it through [`excerpt`].
//!
//! A line is quoted, without its comment, only if it contains a single known setting that is
//! neither a secret nor a key. Words that look like a secret are omitted. So is the path of a
//! missing secret file, if the path may be the secret itself.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;

use serde::de::DeserializeOwned;
use toml::de::{DeTable, DeValue};

use crate::config::layers::APP;
use crate::config::shape::shape;
use crate::types::excerpt::excerpt;

/// The placeholder for a redacted value.
const HIDDEN: &str = "a value that is not shown";

const CURLY_QUOTES: [char; 8] = ['“', '”', '„', '‟', '‘', '’', '‚', '‛'];

/// Decodes a text in UTF-8, or in UTF-16 with or without a byte order mark. Lines that end with a
/// carriage return alone are accepted as well.
pub(crate) fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = characters(bytes)?;
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

fn characters(bytes: &[u8]) -> io::Result<String> {
    let decode_utf16 = |rest: &[u8], read: fn([u8; 2]) -> u16| {
        let (pairs, odd) = rest.as_chunks::<2>();
        let text = char::decode_utf16(pairs.iter().copied().map(read)).collect::<Result<_, _>>();
        match text {
            Ok(text) if odd.is_empty() => Ok(text),
            _ => Err(io::Error::new(
                ErrorKind::InvalidData,
                "it is damaged UTF-16; save it as UTF-8",
            )),
        }
    };

    match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        // UTF-16 without a byte order mark is recognizable, because settings begin with an ASCII
        // character and UTF-8 text has no zero bytes.
        [1..=255, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0, 1..=255, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => {
            // Skip the UTF-8 byte order mark.
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
                let before = &bytes[..error.valid_up_to()];
                let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
                let text =
                    format!("line {line} has a character that is not UTF-8; save it as UTF-8");
                io::Error::new(ErrorKind::InvalidData, text)
            })
        }
    }
}

/// Formats a parse error in settings of the type `T`, with the file, the line and the key.
pub(crate) fn format_error<T: DeserializeOwned>(
    file: &Path,
    text: &str,
    error: &toml::de::Error,
) -> String {
    let file = file.display();
    let message = error.message().trim();
    let Some(span) = error.span().filter(|span| text.get(span.clone()).is_some()) else {
        return format!("{file}: {}", excerpt(message));
    };

    let line_number = text[..span.start].matches('\n').count() + 1;
    let line = text.lines().nth(line_number - 1).unwrap_or("");
    let parsed = DeTable::parse(text);
    let keys = match &parsed {
        Ok(table) => path(table.get_ref(), span.start).unwrap_or_default(),
        Err(_) => keys_of_line(text, line_number),
    };

    // Strip any comment, because it may contain an old secret.
    let code = line.split('#').next().unwrap_or("").trim_end();
    // A second `=` may belong to another setting, which could be a secret.
    let is_shown = is_safe_to_quote::<T>(&keys, code) && code.matches('=').count() == 1;

    let found = &text[span];
    let advice = match &parsed {
        Ok(table) => describe_invalid_value::<T>(table.get_ref(), &keys, message, found),
        Err(_) => {
            let can_quote = is_shown && code.contains(found);
            describe_syntax_error(message, line, can_quote.then_some(found))
        }
    };

    let key = excerpt(&keys.join("."));
    let key = if key.is_empty() { key } else { format!(", `{key}`") };
    let quote =
        if is_shown { format!("\n  {line_number} | {}", excerpt(code)) } else { String::new() };
    format!("{file}, line {line_number}{key}: {advice}{quote}")
}

/// Formats a parse error without a file and line, for settings that did not come from a file.
pub(crate) fn format_correction<T: DeserializeOwned>(
    text: &str,
    error: &toml::de::Error,
) -> String {
    let message = error.message().trim();
    match (error.span(), DeTable::parse(text)) {
        (Some(span), Ok(table)) if text.get(span.clone()).is_some() => {
            let keys = path(table.get_ref(), span.start).unwrap_or_default();
            let what = describe_invalid_value::<T>(table.get_ref(), &keys, message, &text[span]);
            what.replace(", without quotes", "")
        }
        _ => excerpt(message),
    }
}

/// Whether `text` is safe to quote in an error. `keys` must name a known setting other than a
/// secret or a private key, and `text` must contain no nested settings. Application settings are
/// never quoted, because any of them may be a secret.
fn is_safe_to_quote<T: DeserializeOwned>(keys: &[String], text: &str) -> bool {
    let is_private = |key: &String| key.contains("secret") || key == "key";
    keys.first().is_some_and(|first| first != APP)
        && shape::<T>(keys).is_some()
        && !keys.iter().any(is_private)
        && !text.contains('{')
        && !text.to_ascii_lowercase().contains("secret")
}

/// The keys that lead to the position `at` in the text: to a key at that position, or else to the
/// value around it.
fn path(table: &DeTable<'_>, at: usize) -> Option<Vec<String>> {
    search(table, &|key, _| key.contains(&at))
        .or_else(|| search(table, &|_, value| value.contains(&at)))
}

type Wanted<'a> = &'a dyn Fn(Range<usize>, Range<usize>) -> bool;

/// Returns the path of keys to the first entry that `wanted` accepts, preferring nested entries.
fn search(table: &DeTable<'_>, wanted: Wanted<'_>) -> Option<Vec<String>> {
    table.iter().find_map(|(key, value)| {
        let inner = match value.get_ref() {
            DeValue::Table(inner) => search(inner, wanted),
            DeValue::Array(list) => list.iter().find_map(|item| match item.get_ref() {
                DeValue::Table(inner) => search(inner, wanted),
                _ => None,
            }),
            _ => None,
        };

        let match_here = || wanted(key.span(), value.span()).then(Vec::new);
        let mut keys = inner.or_else(match_here)?;
        keys.insert(0, key.get_ref().to_string());
        Some(keys)
    })
}

/// The key path of a line that does not parse, including the enclosing table's keys.
fn keys_of_line(text: &str, number: usize) -> Vec<String> {
    let before: Vec<&str> = text.lines().take(number).collect();
    let key = before.last().and_then(|line| line.split_once('=')).map(|(key, _)| key.trim());
    let is_bare = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    let Some(key) = key.filter(|key| key.chars().all(is_bare)) else { return Vec::new() };
    let table = before.iter().rev().find_map(|it| it.trim().strip_prefix('[')?.strip_suffix(']'));
    table.into_iter().chain([key]).flat_map(|keys| keys.split('.')).map(str::to_owned).collect()
}

/// Says what to write in place of a value that is valid TOML but not a valid setting.
fn describe_invalid_value<T: DeserializeOwned>(
    table: &DeTable<'_>,
    keys: &[String],
    message: &str,
    found: &str,
) -> String {
    let last = excerpt(keys.last().map_or("", String::as_str));
    let is_shown = is_safe_to_quote::<T>(keys, found);
    let is_table = found.contains('\n') || found.starts_with('{');
    let found = if is_shown { excerpt(found) } else { HIDDEN.into() };

    // Serde and toml report errors only as text, so recognize each kind by its message.
    if message.starts_with("wanted exactly 1 element") {
        let all = excerpt(&names_below(table, keys).join("` and `"));
        return format!("found `{all}`, of which only one is allowed; remove the others");
    }
    if message.contains("expected newtype variant") {
        let name = found.trim_matches(['"', '\'']);
        return format!("found {found}; write a table instead: [{}.{name}]", keys.join("."));
    }
    if let Some(rest) = message.strip_prefix("unknown field ") {
        let known = rest.rsplit_once(", expected ").map_or("", |(_, known)| known);
        let known = known.strip_prefix("one of ").unwrap_or(known);
        return format!("there is no key `{last}` here; write one of {known}");
    }
    if let Some(rest) = message.strip_prefix("unknown variant ") {
        let (name, known) = rest.rsplit_once(", expected ").unwrap_or((rest, ""));
        let known = known.strip_prefix("one of ").unwrap_or(known);
        return format!("found {}; write {known}", excerpt(name));
    }

    let prefixes = ["invalid type: ", "invalid value: "];
    let invalid = prefixes.iter().find_map(|prefix| message.strip_prefix(prefix));
    match invalid.and_then(|rest| rest.rsplit_once(", expected ")) {
        Some((kind, expected)) => {
            // The span of a table is its header.
            let shown = if is_table || kind == "map" { "a table" } else { &found };
            format!("found {shown}; write {}", describe_type(expected))
        }
        // The parser's own message may quote the secret.
        None if !is_shown && keys.iter().any(|key| key.contains("secret")) => {
            format!("found {HIDDEN}; write a text in quotes")
        }
        None => excerpt(message),
    }
}

/// The keys of the table to which `keys` lead.
fn names_below(table: &DeTable<'_>, keys: &[String]) -> Vec<String> {
    let Some((first, rest)) = keys.split_first() else {
        return table.keys().map(|key| key.get_ref().to_string()).collect();
    };
    let inner = table.iter().find(|(key, _)| key.get_ref() == first.as_str());
    match inner.map(|(_, value)| value.get_ref()) {
        Some(DeValue::Table(inner)) => names_below(inner, rest),
        _ => Vec::new(),
    }
}

/// Describes a type that serde expects, in plain words.
fn describe_type(expected: &str) -> String {
    match expected {
        "u8" => "a whole number from 0 to 255, without quotes".into(),
        "u16" => "a whole number from 0 to 65535, without quotes".into(),
        "u32" | "u64" | "usize" => "a whole number, 0 or greater, without quotes".into(),
        "f32" | "f64" => "a number, without quotes".into(),
        "a boolean" => "true or false, without quotes".into(),
        "a string" | "path string" => "a text in quotes".into(),
        "a sequence" => "a list in brackets, as in [\"...\"]".into(),
        "a map" => "a table".into(),
        other if other.starts_with("struct ") => "a table".into(),
        other => other.into(),
    }
}

/// Says what to write in place of text that is not valid TOML. `found` is that text, if it is safe
/// to quote.
fn describe_syntax_error(message: &str, line: &str, found: Option<&str>) -> String {
    let found = found.map(excerpt);
    let shown = found.as_deref().unwrap_or(HIDDEN);
    let example = found.as_deref().unwrap_or("...");

    if line.contains(CURLY_QUOTES) {
        return "found curly quotes; write straight ones: \"...\"".into();
    }
    if line.contains('\u{a0}') {
        return "found a non-breaking space; write a plain one".into();
    }

    // The parser reports its errors only as text.
    if message.starts_with("string values must be quoted") {
        return format!("found {shown}; a text needs quotes: \"{example}\"");
    }
    if message.starts_with("invalid boolean") {
        return format!("found {shown}; write true or false, in lowercase");
    }
    if message.starts_with("duplicate key") {
        let key = found.map_or_else(|| "the key".into(), |key| format!("`{key}`"));
        return format!("{key} is written twice; remove one of them");
    }
    if message.starts_with("key with no value") {
        return "the value is missing; write: key = value".into();
    }
    if line.contains('\\') && (message.contains("escape") || message.contains("unicode")) {
        return "a backslash within \"...\" needs a second one; or write '...'".into();
    }
    excerpt(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Settings;

    fn error_text(text: &str) -> String {
        let error = toml::from_str::<Settings>(text).unwrap_err();
        format_error::<Settings>(Path::new("p.toml"), text, &error)
    }

    #[test]
    fn errors_give_the_line_the_key_and_a_correction() {
        for (text, expected) in [
            (
                "name='a'\n[driver]\nread_chunk = \"5\"\n",
                "p.toml, line 3, `driver.read_chunk`: found \"5\"; write a whole number, 0 or \
                 greater, without quotes\n  3 | read_chunk = \"5\"",
            ),
            ("name='a'\nlisten='x:1'\n", "line 2, `listen`: found 'x:1'; write a list in brackets"),
            ("name='a'\nlisten=[5]\n", "line 2, `listen`: found 5; write a text in quotes"),
            ("name=5\n", "line 1, `name`: found 5; write a text in quotes"),
            ("name='a'\ndriver=5\n", "line 2, `driver`: found 5; write a table"),
            (
                "name='a'\n[config.connections.keep_alive]\nenabled = 'yes'\n",
                "line 3, `config.connections.keep_alive.enabled`: found 'yes'; write true or false",
            ),
            (
                "name='a'\n[config.relay]\nttl=500\n",
                "`config.relay.ttl`: found 500; write a whole number from 0 to 255",
            ),
            (
                "name='a'\n[config.manager.pluggable]\nfanout=3\n[config.manager.hyparview]\n",
                "line 2, `config.manager`: found `hyparview` and `pluggable`, of which only one",
            ),
            (
                "name='a'\n[config]\nmanager='hyparview'\n",
                "line 3, `config.manager`: found 'hyparview'; write a table instead: \
                 [config.manager.hyparview]",
            ),
            (
                "name='a'\n[config.manager.hyperview]\n",
                "found `hyperview`; write `pluggable`, `static`, `client-server`, `hyparview`",
            ),
            ("name='a'\n[driver]\nlane=1\n", "line 3, `driver.lane`: there is no key `lane` here"),
            ("name='a'\nlisten=['::1:9']\n", "line 2, `listen`: `::1:9` is not a valid address"),
            ("name=“a”\n", "line 1, `name`: found curly quotes; write straight ones"),
            ("name='a'\n[config]\ncluster = ‘x’\n", "line 3, `config.cluster`: found curly quotes"),
            ("name\u{a0}= 'a'\n", "line 1, `name`: found a non-breaking space"),
            ("name=a\n", "line 1, `name`: found a; a text needs quotes: \"a\""),
            ("name='a'\nname='b'\n", "line 2, `name`: `name` is written twice"),
            ("name: 'a'\n", "line 1: the value is missing; write: key = value"),
            ("name='a'\nstate_dir=\"C:\\users\"\n", "line 2, `state_dir`: a backslash within"),
        ] {
            let error_text = error_text(text);
            assert!(error_text.contains(expected), "{error_text}\ninstead of {expected}");
        }
    }
}
