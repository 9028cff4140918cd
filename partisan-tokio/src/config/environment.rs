//! Settings from environment variables.

use std::ffi::OsString;
use std::net::Ipv6Addr;

use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::config::complaint::format_correction;
use crate::config::file::settings_error;
use crate::config::kubernetes::{is_service_link, may_be_service_link};
use crate::config::layers::APP;
use crate::config::literal::{self, unquoted};
use crate::config::shape::{Shape, shape};
use crate::types::error::StartError;
use crate::types::excerpt::excerpt;

const PREFIX: &str = "PARTISAN_";
/// The table whose name is omitted from variable names.
const CONFIG: &str = "config";

/// A setting's key path and its [shape](Setting::shape).
type Place = (Vec<String>, Option<Shape>);

/// The settings found in environment variables.
///
/// A key's variable name is `PARTISAN_` followed by the key in uppercase, with `_` for `.` and `-`,
/// and without `config.`: `PARTISAN_LISTEN`, `PARTISAN_TLS_ENCRYPTION`, `PARTISAN_CLUSTER`.
#[derive(Default)]
pub(crate) struct Variables {
    pub(super) settings: Vec<Setting>,
    /// The variables that have the `PARTISAN_` prefix but match no setting.
    pub(crate) unknown: Vec<String>,
    /// Warnings about literal quotes and unexpanded variable references.
    pub(super) warnings: Vec<String>,
}

/// What one variable sets.
#[derive(Clone)]
pub(super) struct Setting {
    pub(super) variable: String,
    pub(super) keys: Vec<String>,
    pub(super) value: Value,
    /// Other ways to parse the text, to try if the expected type is unknown.
    pub(super) alternatives: Vec<Value>,
    /// `None` if the setting is inside an [opaque](Shape::Opaque) value, and so may not exist.
    pub(super) shape: Option<Shape>,
}

impl Variables {
    /// Reads the variables for settings of the type `T`. Others are ignored, and so are empty ones.
    pub(crate) fn read<T: DeserializeOwned>(
        variables: &[(OsString, OsString)],
    ) -> Result<Self, StartError> {
        let mut read = Self::default();
        for (name, value) in variables {
            let Some(name) = name.to_str() else { continue };
            let Some(key) = name.strip_prefix(PREFIX) else { continue };
            let text = value
                .to_str()
                .ok_or_else(|| variable_error(name, "the value is not UTF-8"))?
                .trim();
            if text.is_empty() || is_service_link(name, text, variables) {
                continue;
            }

            match find::<T>(&key.to_ascii_lowercase()) {
                Some(place) => read.add::<T>(name, place, text)?,
                None if may_be_service_link(key, text) => {}
                None => read.unknown.push(excerpt(name)),
            }
        }

        // The environment is unordered, and a whole table must be applied before its single keys.
        read.unknown.sort_unstable();
        read.warnings.sort_unstable();
        read.settings.sort_by(|one, other| one.keys.cmp(&other.keys));
        Ok(read)
    }

    fn add<T: DeserializeOwned>(
        &mut self,
        name: &str,
        (keys, shape): Place,
        text: &str,
    ) -> Result<(), StartError> {
        let mut alternatives = Vec::new();
        let value = match shape.filter(|shape| *shape != Shape::Opaque || keys[0] != APP) {
            // Strip quotes only if the value is invalid with them. A path, a name or a secret is
            // valid with its quotes, so it keeps them.
            Some(shape) => parse::<T>(&keys, shape, text)
                .or_else(|error| match unquoted(text) {
                    Some(inner) => parse::<T>(&keys, shape, inner),
                    None => Err(error),
                })
                .map_err(|error| {
                    let cause = literal::warning("it", unquoted(text).unwrap_or(text));
                    variable_error(name, &cause.unwrap_or(error))
                })?,
            // The type is unknown. Start with the first interpretation, and let `app::fit` try
            // the others.
            None => {
                alternatives.extend(toml_value(text));
                alternatives.extend([text.into(), list_of_strings(text)]);
                alternatives.extend(toml_value(&format!("[{text}]")));
                alternatives.remove(0)
            }
        };

        // Only text that is used as written can still contain stray quotes or references.
        let literal_text = if value == list_of_strings(text) { Some(text) } else { value.as_str() };
        self.warnings.extend(literal_text.and_then(|text| literal::warning(&excerpt(name), text)));
        self.settings.push(Setting { variable: name.into(), keys, value, alternatives, shape });
        Ok(())
    }

    /// The names to report if nothing reads these variables. Omits empty ones and service links.
    pub(crate) fn names(variables: &[(OsString, OsString)]) -> impl Iterator<Item = String> {
        variables.iter().filter_map(|(name, value)| {
            let name = name.to_str()?;
            let value = value.to_string_lossy();
            let is_link = may_be_service_link(name.strip_prefix(PREFIX)?, &value)
                || is_service_link(name, &value, variables);
            (!value.trim().is_empty() && !is_link).then(|| excerpt(name))
        })
    }

    /// Writes the settings into `table`, overriding existing values.
    pub(crate) fn apply<T: DeserializeOwned>(self, table: &mut Table) {
        let is_set = |key| self.settings.iter().any(|it| it.keys == [CONFIG, key]);
        let secrets = ["secret", "previous_secret"].map(|key| (key, is_set(key)));
        // `voters` overrides `single_node` from a lower layer, because the two conflict.
        if self.settings.iter().any(|it| it.keys == ["leases", "voters"])
            && let Some(Value::Table(leases)) = table.get_mut("leases")
        {
            leases.remove("single_node");
        }
        for Setting { keys, value, .. } in self.settings {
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

/// Resolves a variable name to its key path and the shape of its value.
fn find<T: DeserializeOwned>(name: &str) -> Option<Place> {
    if name.is_empty() {
        return None;
    }
    let is_config = name == CONFIG || name.starts_with("config_");
    let top = (!is_config).then(|| search::<T>(&mut Vec::new(), name)).flatten();
    top.or_else(|| search::<T>(&mut vec![CONFIG.to_owned()], name))
}

/// Searches under the key path `above` for a key with this name. It tries several ways to split the
/// name, because keys contain underscores too.
fn search<T: DeserializeOwned>(above: &mut Vec<String>, name: &str) -> Option<Place> {
    let found = shape::<T>(above)?;
    if name.is_empty() {
        return Some((above.clone(), Some(found)));
    }

    let mut search_below = |key: &str, rest: &str| {
        above.push(key.to_owned());
        let place = search::<T>(above, rest);
        above.pop();
        place
    };
    // Prefer a setting that is known to exist over a guess, and among guesses the one that matches
    // more of the name to known keys.
    let rank = |(keys, shape): &Place| shape.is_none().then(|| keys.last().map(String::len));

    match found {
        Shape::Table(keys) | Shape::Choice(keys) => {
            let places = keys.iter().filter_map(|key| {
                let rest = name.strip_prefix(&key.replace('-', "_").to_ascii_lowercase())?;
                search_below(key, if rest.is_empty() { rest } else { rest.strip_prefix('_')? })
            });
            places.min_by_key(rank)
        }
        // The user chooses the key, so any underscore may end it.
        Shape::Named => {
            let splits = name.match_indices('_').map(|(at, _)| (&name[..at], &name[at + 1..]));
            splits
                .chain([(name, "")])
                .filter_map(|(key, rest)| search_below(key, rest))
                .min_by_key(rank)
        }
        // The type hides its keys, so guess that the rest of the name is one key.
        Shape::Opaque if above[0] == APP => Some(([&above[..], &[name.into()]].concat(), None)),
        Shape::List | Shape::Text | Shape::Plain | Shape::Opaque => None,
    }
}

/// Reads the value of a variable, and checks it. The error says what to write.
fn parse<T: DeserializeOwned>(keys: &[String], shape: Shape, text: &str) -> Result<Value, String> {
    let value = match shape {
        Shape::Text => text.into(),
        // A comma-separated list. Try its items as strings first, and then as TOML values.
        Shape::List if !text.starts_with('[') || starts_with_ipv6(text) => {
            let as_toml = || checked::<T>(keys, toml_value(&format!("[{text}]"))?).ok();
            return checked::<T>(keys, list_of_strings(text))
                .or_else(|error| as_toml().ok_or(error));
        }
        // A shell turns `["a","b"]` into `[a,b]`, so point out the missing quotes.
        Shape::List if toml_value(text).is_none() => {
            return checked::<T>(keys, text.into())
                .map_err(|error| format!("{error}, with quotes around each string; or write a,b"));
        }
        // A bare word names an enum variant.
        Shape::Choice(_) if !text.starts_with('{') => text.into(),
        _ => toml_value(text).unwrap_or_else(|| text.into()),
    };
    checked::<T>(keys, value)
}

fn toml_value(text: &str) -> Option<Value> {
    format!("v = {text}").parse::<Table>().ok()?.remove("v")
}

fn list_of_strings(text: &str) -> Value {
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    Value::Array(items.map(Value::from).collect())
}

/// Whether the bracket at the start of a text opens an IPv6 address, and not a list.
fn starts_with_ipv6(text: &str) -> bool {
    let address = text.strip_prefix('[').and_then(|rest| rest.split([']', '%']).next());
    address.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
}

fn checked<T: DeserializeOwned>(keys: &[String], value: Value) -> Result<Value, String> {
    let mut single_setting = Table::new();
    put::<T>(&mut single_setting, keys, 0, value.clone());
    let written = toml::to_string(&single_setting).map_err(|error| error.to_string())?;
    match toml::from_str::<T>(&written) {
        Err(error) if !is_incomplete(&error) => Err(format_correction::<T>(&written, &error)),
        _ => Ok(value),
    }
}

/// Whether the error is only a missing key, which another source of settings may supply.
pub(super) fn is_incomplete(error: &toml::de::Error) -> bool {
    error.message().starts_with("missing field")
}

/// Inserts a value at a key path. For an enum, the new variant replaces the old one.
pub(super) fn put<T: DeserializeOwned>(
    table: &mut Table,
    keys: &[String],
    depth: usize,
    value: Value,
) {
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

fn variable_error(variable: &str, what: &str) -> StartError {
    settings_error(format!("the environment variable {variable}: {what}"))
}
