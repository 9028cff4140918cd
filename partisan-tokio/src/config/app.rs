//! Maps environment variables onto the application's type for the `[app]` table.
//!
//! Serde does not reveal the fields of a tagged enum or a flattened struct, nor which names are
//! aliases. So this module uses a backtracking search: it deserializes a candidate table, and
//! derives the next candidate from the error.

use serde::de::{DeserializeOwned, Unexpected};
use toml::{Table, Value};

use crate::config::environment::{Setting, Variables, put};
use crate::config::shape::Shape;
use crate::types::excerpt::excerpt;

/// The maximum number of candidates to try. The search can be exponential, because an untagged enum
/// does not say which value it rejects.
const MAX_ATTEMPTS: usize = 4_096;

/// Adjusts the keys and values of the variables, so that `T` accepts them on top of `base`.
pub(super) fn fit<T: DeserializeOwned>(variables: &mut Variables, base: &Table) {
    let Variables { settings, unknown, .. } = variables;
    let all_settings = settings.clone();
    let variable_name = |setting: Setting| excerpt(&setting.variable);

    // A guess such as `timeout.unit` must not replace the value of `timeout`.
    let replaces_value = |setting: &mut Setting| {
        let parent = &setting.keys[..setting.keys.len() - 1];
        let variable_value =
            all_settings.iter().find(|other| other.keys == parent).map(|other| &other.value);
        let value = variable_value.or_else(|| get(base, parent));
        setting.shape.is_none() && value.is_some_and(|value| !value.is_table())
    };
    unknown.extend(settings.extract_if(.., replaces_value).map(variable_name));

    for setting in settings.iter_mut() {
        align_with_base::<T>(setting, &all_settings, base);
    }
    let mut attempts = 0;
    if let Some(found) = search::<T>(settings.clone(), 0, base, &mut attempts) {
        *settings = found;
    }

    // If the type accepts even a nonsense value for a key, it must be ignoring that key.
    let merged = apply::<T>(settings, base);
    let is_ignored = |setting: &mut Setting| {
        let mut table = merged.clone();
        let nonsense = Value::Array(vec![Value::from(0), Table::new().into()]);
        put::<T>(&mut table, &setting.keys, 0, nonsense);
        setting.shape.is_none() && error_of::<T>(&table).is_none()
    };
    unknown.extend(settings.extract_if(.., is_ignored).map(variable_name));
}

/// Matches a setting's keys to the spelling and nesting in `base`, so that it overrides that value.
fn align_with_base<T: DeserializeOwned>(setting: &mut Setting, all: &[Setting], base: &Table) {
    // Start at depth 1, because the first key is always `app`.
    for depth in 1.. {
        let Some(key) = setting.keys.get(depth).cloned() else { return };
        let Some(Value::Table(siblings)) = get(base, &setting.keys[..depth]) else { return };
        if siblings.contains_key(&key) {
            continue;
        }
        let is_alias_of_key =
            |other: &&String| is_alias::<T>(&setting.keys[..=depth], other, all, base);
        // Only the last key can be respelled or split, as from `db_url` to `db-url` or `db.url`.
        let mut split_candidates = siblings.iter().filter(|_| depth + 1 == setting.keys.len());
        if let Some(alias) = siblings.keys().find(is_alias_of_key) {
            setting.keys[depth].clone_from(alias);
        } else if let Some(moved) = split_candidates.find_map(|(name, value)| {
            moved_to(setting, name).filter(|it| value.is_table() || it.keys.len() == depth + 1)
        }) {
            *setting = moved;
        }
    }
}

/// Whether the last of `keys` and its sibling `other` in `base` are aliases for one field of `T`.
fn is_alias<T: DeserializeOwned>(
    keys: &[String],
    other: &str,
    all: &[Setting],
    base: &Table,
) -> bool {
    let other = [&keys[..keys.len() - 1], &[other.into()]].concat();
    let is_duplicate = |table: &Table| {
        error_of::<T>(table).is_some_and(|error| error.starts_with("duplicate field"))
    };

    // Serde may report a missing field before a duplicate one, so first add the fields that
    // variables supply.
    let mut completed = base.clone();
    for setting in all {
        if let Some(rest @ [_, ..]) = setting.keys.strip_prefix(keys) {
            let mut extended = completed.clone();
            put::<T>(&mut extended, &[&other[..], rest].concat(), 0, setting.value.clone());
            if !is_duplicate(&extended) {
                completed = extended;
            }
        }
    }

    let mut values = [base, &completed].into_iter().filter_map(|table| get(table, &other));
    // The keys are aliases if setting both of them causes a "duplicate field" error.
    values.any(|value| {
        // An enum needs its tag from `base`, but other tables there may be incomplete.
        [Table::new(), base.clone()].into_iter().any(|mut table| {
            put::<T>(&mut table, &other, 0, value.clone());
            let was_duplicate = is_duplicate(&table);
            put::<T>(&mut table, keys, 0, value.clone());
            !was_duplicate && is_duplicate(&table)
        })
    })
}

/// Searches depth-first for an interpretation of the values that causes no type error. If the error
/// does not identify a value, only settings from index `first` on are varied, so that each
/// combination is tried once.
fn search<T: DeserializeOwned>(
    mut settings: Vec<Setting>,
    first: usize,
    base: &Table,
    attempts: &mut usize,
) -> Option<Vec<Setting>> {
    *attempts += 1;
    if *attempts > MAX_ATTEMPTS {
        return None;
    }
    let Some(error) = error_of::<T>(&apply::<T>(&settings, base)) else { return Some(settings) };

    // A variable may hold the missing field under another spelling or nesting.
    if let Some(rest) = error.strip_prefix("missing field `")
        && let Some(field) = rest.strip_suffix('`')
    {
        let mut has_moved = false;
        for setting in &mut settings {
            if let Some(moved) = moved_to(setting, field) {
                *setting = moved;
                has_moved = true;
            }
        }
        return if has_moved { search::<T>(settings, 0, base, attempts) } else { Some(settings) };
    }

    // An untagged enum does not say which value it rejects.
    let is_unattributed = error.contains("did not match any variant");
    if !is_unattributed && !error.starts_with("invalid type") {
        // Parsing a value differently cannot fix any other error.
        return Some(settings);
    }

    // Try the next interpretation of each value that may have caused the error.
    settings.iter().enumerate().find_map(|(index, setting)| {
        let is_suspect =
            if is_unattributed { index >= first } else { may_have_caused(&setting.value, &error) };
        if !is_suspect || setting.alternatives.is_empty() {
            return None;
        }
        let mut next = settings.clone();
        next[index].value = next[index].alternatives.remove(0);
        search::<T>(next, if is_unattributed { index } else { 0 }, base, attempts)
    })
}

/// Reinterprets the last key of an opaque setting as `field` or as a key inside it, for example
/// `db_url` as `db-url` or `db.url`.
fn moved_to(setting: &Setting, field: &str) -> Option<Setting> {
    let mut moved = setting.clone();
    let is_opaque = matches!(setting.shape, None | Some(Shape::Opaque));
    let last = moved.keys.pop().filter(|last| is_opaque && last != field)?;
    let rest = last.strip_prefix(&field.replace('-', "_").to_ascii_lowercase())?;
    moved.keys.push(field.into());
    if !rest.is_empty() {
        moved.keys.push(rest.strip_prefix('_')?.into());
    }
    Some(moved)
}

/// Whether a type error may be about this value.
fn may_have_caused(value: &Value, error: &str) -> bool {
    let unexpected = match value {
        Value::String(text) => Unexpected::Str(text),
        Value::Integer(number) => Unexpected::Signed(*number),
        Value::Float(number) => Unexpected::Float(*number),
        Value::Boolean(value) => Unexpected::Bool(*value),
        Value::Array(items) if items.iter().any(|item| may_have_caused(item, error)) => {
            return true;
        }
        Value::Array(_) => Unexpected::Seq,
        Value::Datetime(_) | Value::Table(_) => Unexpected::Map,
    };
    error.starts_with(&format!("invalid type: {unexpected}"))
}

fn apply<T: DeserializeOwned>(settings: &[Setting], base: &Table) -> Table {
    let mut table = base.clone();
    for setting in settings {
        put::<T>(&mut table, &setting.keys, 0, setting.value.clone());
    }
    table
}

fn error_of<T: DeserializeOwned>(table: &Table) -> Option<String> {
    toml::from_str::<T>(&toml::to_string(table).ok()?).err().map(|error| error.message().into())
}

fn get<'a>(table: &'a Table, keys: &[String]) -> Option<&'a Value> {
    let (first, rest) = keys.split_first()?;
    rest.iter().try_fold(table.get(first)?, |value, key| value.get(key))
}
