//! Settings from environment variables.

use std::ffi::OsString;

use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::config::complaint::correction;
use crate::config::file::mistake;
use crate::config::shape::{Shape, shape};
use crate::types::error::StartError;
use crate::types::excerpt::excerpt;

const PREFIX: &str = "PARTISAN_";
/// The table whose keys stand at the top in the names of variables.
const CONFIG: &str = "config";

/// The settings that environment variables contain.
///
/// The variable of a key is `PARTISAN_` and the key in capitals, with `_` in place of `.` and `-`, and
/// without `config.`: `PARTISAN_LISTEN`, `PARTISAN_TLS_ENCRYPTION`, `PARTISAN_CLUSTER`.
#[derive(Default)]
pub(crate) struct Variables {
    /// The keys that lead to each setting, and its value.
    settings: Vec<(Vec<String>, Value)>,
    /// The variables that begin like settings and are none.
    pub(crate) unknown: Vec<String>,
}

impl Variables {
    /// Reads the variables for settings of the type `T`. Others are ignored, and so are empty ones.
    pub(crate) fn read<T: DeserializeOwned>(
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, StartError> {
        let mut read = Self::default();
        for (name, value) in variables {
            let Ok(name) = name.into_string() else { continue };
            let Some(key) = name.strip_prefix(PREFIX) else { continue };
            let value = value.into_string().map_err(|_| wrong(&name, "the value is not UTF-8"))?;
            if value.trim().is_empty() {
                continue;
            }
            match find::<T>(&key.to_ascii_lowercase()) {
                Some((keys, shape)) => {
                    let value = parse::<T>(&name, &keys, shape, value.trim())?;
                    read.settings.push((keys, value));
                }
                None if is_of_kubernetes(key, &value) => {}
                None => read.unknown.push(excerpt(&name)),
            }
        }
        // Variables come in no order. A whole table has to come before single keys of it.
        read.unknown.sort_unstable();
        read.settings.sort_by(|(one, _), (other, _)| one.cmp(other));
        Ok(read)
    }

    /// The names of variables that nothing reads, without those that are ignored anyway.
    pub(crate) fn names(variables: Vec<(OsString, OsString)>) -> impl Iterator<Item = String> {
        variables.into_iter().filter_map(|(name, value)| {
            let (name, value) = (name.into_string().ok()?, value.to_string_lossy());
            let key = name.strip_prefix(PREFIX)?;
            (!value.trim().is_empty() && !is_of_kubernetes(key, &value)).then(|| excerpt(&name))
        })
    }

    /// Puts the settings in place of those in the table.
    pub(crate) fn apply<T: DeserializeOwned>(self, table: &mut Table) {
        let is_set = |key| self.settings.iter().any(|(keys, _)| keys == &[CONFIG, key]);
        let secrets = ["secret", "previous_secret"].map(|key| (key, is_set(key)));
        if self.settings.iter().any(|(keys, _)| keys == &["leases", "voters"])
            && let Some(Value::Table(leases)) = table.get_mut("leases")
        {
            leases.remove("single_node");
        }
        for (keys, value) in self.settings {
            put::<T>(table, &keys, 0, value);
        }
        // A secret takes precedence over a file that contains one.
        for (key, _) in secrets.into_iter().filter(|(_, is_set)| *is_set) {
            table.remove(&format!("{key}_file"));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.settings.is_empty()
    }
}

/// Kubernetes sets variables such as `PARTISAN_SERVICE_HOST` and `PARTISAN_PORT_9000_TCP` for a service
/// that is called `partisan`.
fn is_of_kubernetes(key: &str, value: &str) -> bool {
    let is_link = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    match key.strip_prefix("APP_") {
        // The keys of an application may have such words anywhere.
        Some("PORT") => is_link,
        Some(key) => match key.strip_prefix("PORT_") {
            Some(port) => port.starts_with(|c: char| c.is_ascii_digit()),
            None => key == "SERVICE_HOST" || key.starts_with("SERVICE_PORT"),
        },
        None => key.contains("SERVICE_") || key.contains("PORT_") || is_link,
    }
}

/// The keys that a variable stands for, and what the last one holds.
fn find<T: DeserializeOwned>(name: &str) -> Option<(Vec<String>, Shape)> {
    if name.is_empty() {
        return None;
    }
    let is_config = name == CONFIG || name.starts_with("config_");
    let top = (!is_config).then(|| search::<T>(&mut Vec::new(), name)).flatten();
    top.or_else(|| search::<T>(&mut vec![CONFIG.to_owned()], name))
}

/// Searches below the keys in `above` for a key with this name. Keys contain underscores themselves,
/// so several ways to divide the name are tried.
fn search<T: DeserializeOwned>(
    above: &mut Vec<String>,
    name: &str,
) -> Option<(Vec<String>, Shape)> {
    let found = shape::<T>(above)?;
    if name.is_empty() {
        return Some((above.clone(), found));
    }
    let mut below = |key: &str, rest: &str| {
        above.push(key.to_owned());
        let found = search::<T>(above, rest);
        above.pop();
        found
    };
    match found {
        Shape::Table(keys) | Shape::Choice(keys) => keys.iter().find_map(|key| {
            let rest = name.strip_prefix(&key.replace('-', "_"))?;
            below(key, if rest.is_empty() { rest } else { rest.strip_prefix('_')? })
        }),
        Shape::Named => {
            let ends = name.match_indices('_').map(|(at, _)| (&name[..at], &name[at + 1..]));
            ends.chain([(name, "")]).find_map(|(key, rest)| below(key, rest))
        }
        Shape::List | Shape::Text | Shape::Plain => None,
    }
}

/// Reads the value of a variable, and checks it.
fn parse<T: DeserializeOwned>(
    variable: &str,
    keys: &[String],
    shape: Shape,
    text: &str,
) -> Result<Value, StartError> {
    let literal = || format!("v = {text}").parse::<Table>().ok()?.remove("v");
    let quoted = || Value::String(text.to_owned());
    let value = match shape {
        Shape::Text => quoted(),
        Shape::List if !text.starts_with('[') => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            let texts = Value::Array(items.map(Value::from).collect());
            let as_literal = || parse::<T>(variable, keys, Shape::List, &format!("[{text}]"));
            return checked::<T>(variable, keys, texts)
                .or_else(|error| as_literal().or(Err(error)));
        }
        Shape::Choice(_) if !text.starts_with('{') => quoted(),
        _ => literal().unwrap_or_else(quoted),
    };
    checked::<T>(variable, keys, value)
}

fn checked<T: DeserializeOwned>(
    variable: &str,
    keys: &[String],
    value: Value,
) -> Result<Value, StartError> {
    let mut alone = Table::new();
    put::<T>(&mut alone, keys, 0, value.clone());
    let written = toml::to_string(&alone).map_err(|error| wrong(variable, &error.to_string()))?;
    match toml::from_str::<T>(&written) {
        Err(error) if !is_incomplete(&error) => {
            Err(wrong(variable, &correction::<T>(&written, &error)))
        }
        _ => Ok(value),
    }
}

/// Whether a key is missing, which another place of the settings may have.
pub(super) fn is_incomplete(error: &toml::de::Error) -> bool {
    error.message().starts_with("missing field")
}

/// Puts a value into a table. Of several choices, the new one replaces the old one.
fn put<T: DeserializeOwned>(table: &mut Table, keys: &[String], depth: usize, value: Value) {
    let key = &keys[depth];
    if matches!(shape::<T>(&keys[..depth]), Some(Shape::Choice(_))) {
        table.retain(|other, _| other == key);
    }
    if depth + 1 == keys.len() {
        table.insert(key.clone(), value);
        return;
    }
    let inner = table.entry(key.clone()).or_insert_with(|| Table::new().into());
    if !inner.is_table() {
        *inner = Table::new().into();
    }
    if let Value::Table(inner) = inner {
        put::<T>(inner, keys, depth + 1, value);
    }
}

fn wrong(variable: &str, what: &str) -> StartError {
    mistake(format!("the environment variable {variable}: {what}"))
}
