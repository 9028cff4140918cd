//! Detects quotes and variable references that a shell would have removed or expanded.
//!
//! Env files, systemd units and Kubernetes manifests pass them on literally. Such a value is still
//! a valid path, name or secret, and stored state may depend on it. So it is never rewritten. A
//! `${...}` in one of the library's settings is an error, and the other forms get a warning.

pub(crate) use partisan_proto::internals::config::security::unquoted;
use partisan_proto::internals::config::security::{has_reference, is_placeholder};
use toml::{Table, Value};

use crate::config::file::settings_error;
use crate::types::error::StartError;
use crate::types::excerpt::excerpt;

/// Refuses the strings of a table that contain a reference such as `${NAME}`. `prefix` is the table's name with a
/// trailing dot. The error omits the value, which may be secret.
pub(crate) fn refuse_references(table: &Table, prefix: &str) -> Result<(), StartError> {
    table.iter().try_for_each(|(key, value)| {
        let name = format!("{prefix}{key}");
        let check = |value: &Value| match value {
            Value::Table(inner) => refuse_references(inner, &format!("{name}.")),
            value => refuse_reference(&name, value.as_str().unwrap_or_default()),
        };
        value.as_array().map_or_else(|| check(value), |items| items.iter().try_for_each(check))
    })
}

pub(crate) fn refuse_reference(setting: &str, text: &str) -> Result<(), StartError> {
    if has_reference(text) {
        let setting = excerpt(setting);
        let text = format!(
            "`{setting}` refers to a variable that was not expanded; write the value itself"
        );
        return Err(settings_error(text));
    }
    Ok(())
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
