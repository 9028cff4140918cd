//! Detects quotes and variable references that a shell would have removed or expanded.
//!
//! Env files, systemd units and Kubernetes manifests pass them on literally. Such a value is still
//! a valid path, name or secret, and stored state may depend on it. So it gets a warning, and is
//! never rewritten.

use toml::{Table, Value};

use crate::types::excerpt::excerpt;

/// The text between a pair of quotes that enclose all of `text`.
pub(crate) fn unquoted(text: &str) -> Option<&str> {
    let pairs = [('"', '"'), ('\'', '\''), ('“', '”')];
    pairs.into_iter().find_map(|(open, close)| text.strip_prefix(open)?.strip_suffix(close))
}

/// Whether all of `text` is a reference that a shell or a template should have replaced.
pub(super) fn is_placeholder(text: &str) -> bool {
    let text = unquoted(text).unwrap_or(text);
    let between = |(open, close): (&str, &str)| text.strip_prefix(open)?.strip_suffix(close);
    let is_name = |name: &str| {
        let is_of_name = |c: char| c.is_ascii_alphanumeric() || "_- ".contains(c);
        // A random password may also begin with `$`, but unlike a variable name it mixes cases.
        let is_mixed = name.contains(char::is_lowercase) && name.contains(char::is_uppercase);
        name.starts_with(char::is_alphabetic) && name.chars().all(is_of_name) && !is_mixed
    };
    [("${", "}"), ("$(", ")"), ("{{", "}}")].into_iter().any(|marks| between(marks).is_some())
        || [("$", ""), ("%", "%"), ("<", ">"), ("`", "`")]
            .into_iter()
            .filter_map(between)
            .any(is_name)
}

/// The warning, if any, for the value `text` of `setting`. It omits the value, which may be secret.
pub(crate) fn warning(setting: &str, text: &str) -> Option<String> {
    let has_reference = text.split_once("${").is_some_and(|(_, rest)| rest.contains('}'))
        || text.split(['/', ':', '@', ',', '.']).any(is_placeholder);
    if has_reference {
        Some(format!(
            "{setting} refers to a variable that was not expanded; write the value itself"
        ))
    } else {
        unquoted(text)
            .map(|_| format!("{setting} has quotes, which are part of its value; remove them"))
    }
}

/// Adds the warnings for all strings in a table. `prefix` is the table's name with a trailing dot.
pub(super) fn check_table(table: &Table, prefix: &str, warnings: &mut Vec<String>) {
    for (key, value) in table {
        let name = format!("{prefix}{key}");
        let check = |value: &Value| warning(&format!("`{}`", excerpt(&name)), value.as_str()?);
        match value {
            Value::Table(inner) => check_table(inner, &format!("{name}."), warnings),
            Value::Array(items) => warnings.extend(items.iter().find_map(check)),
            value => warnings.extend(check(value)),
        }
    }
}
