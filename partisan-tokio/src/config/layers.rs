//! Merges settings from several sources. In increasing precedence, they are a `Settings` value,
//! inline TOML, a file and environment variables.
#![cfg_attr(not(feature = "service"), allow(dead_code))]

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use partisan_proto::NodeName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::config::complaint::{format_correction, format_error};
use crate::config::environment::{Variables, is_incomplete};
use crate::config::file::{Keys, SettingsFile, parse, read_text, settings_error};
use crate::config::settings::Settings;
use crate::config::shape::{Shape, shape};
use crate::config::{app, literal};
use crate::types::error::StartError;
use crate::types::excerpt::excerpt;

/// The name of the application's own table.
pub(super) const APP: &str = "app";

/// The names and values of environment variables.
pub(crate) type Environment = Vec<(OsString, OsString)>;

/// The sources of settings, in increasing precedence.
#[derive(Default)]
pub(crate) struct Layers {
    pub(crate) base: Option<Settings>,
    /// TOML documents, each with the source name to show in errors.
    texts: Vec<(PathBuf, String)>,
    /// The file that the last entry of `texts` was read from.
    pub(crate) file: Option<PathBuf>,
    pub(crate) variables: Environment,
    /// The warnings about the variables of the application.
    app_warnings: Vec<String>,
}

/// Deserializes only the `[app]` table, and ignores the others.
#[derive(Deserialize)]
struct AppTable<A> {
    app: A,
}

impl Layers {
    pub(crate) fn add_text(&mut self, text: &str) {
        self.texts.push(("the settings in the program".into(), text.into()));
    }

    pub(crate) fn add_file(&mut self, path: &Path) -> Result<(), StartError> {
        self.texts.push((path.into(), read_text(path)?));
        self.file = Some(path.into());
        Ok(())
    }

    /// Reads everything but the `[app]` table. Also returns the table merged from the TOML
    /// documents and the variables. A `name` given here takes precedence over them.
    pub(crate) fn read(&self, name: Option<NodeName>) -> Result<(SettingsFile, Table), StartError> {
        let (app_variables, others): (Environment, Environment) =
            self.variables.iter().cloned().partition(is_app_variable);
        let mut variables = Variables::read::<Keys>(&others)?;
        let mut unknown = std::mem::take(&mut variables.unknown);
        if let Some(name) = unknown.iter().find(|name| is_about_safety(name)) {
            return Err(settings_error(format!(
                "the environment variable {name} is no setting, and the node may be unsafe without the one that \
                 it is meant to be; correct or unset it"
            )));
        }
        // `take_app` has removed the variables that the application reads, so the rest are unknown.
        unknown.extend(Variables::names(&app_variables));
        unknown.sort_unstable();
        let literals =
            [self.check_texts(), variables.warnings.clone(), self.app_warnings.clone()].concat();

        let has_no_other_layer = self.base.is_none() && variables.is_empty();
        let (keys, written): (Keys, Table) = match &self.texts[..] {
            // Parse the text directly, because a `Table` cannot hold integers above `i64::MAX`.
            [(file, text)] if has_no_other_layer => {
                (parse(file, text)?, text.parse().unwrap_or_default())
            }
            _ => {
                let written = self.combine::<Keys>(variables)?;
                let base = self.base.as_ref().map(Table::try_from).transpose();
                let mut merged = base.map_err(serialization_error)?.unwrap_or_default();
                merge::<Keys>(&mut merged, written.clone(), &mut Vec::new());
                (self.convert(&merged, "the settings do not fit together")?, written)
            }
        };

        let nameless = || match &self.file {
            Some(path) => StartError::NoName { path: path.clone() },
            None => StartError::Nameless,
        };
        let name = name.or_else(|| keys.name.clone()).ok_or_else(nameless)?;
        let mut file = keys.into_file(name, unknown).map_err(|error| match error {
            // The error may redact the path of a secret file, so append the warnings, which may
            // explain what is wrong with the path.
            StartError::SettingsFile { path, error } if !literals.is_empty() => {
                let error =
                    std::io::Error::new(error.kind(), format!("{error}; {}", literals.join("; ")));
                StartError::SettingsFile { path, error }
            }
            error => error,
        })?;

        let unapplied = &mut file.settings.driver.unapplied;
        unapplied.literals = literals;
        // Serialization skips `unapplied` and `network`, so the merged table has lost their values
        // from the base settings.
        if let Some(base) = &self.base {
            unapplied.secrets.inherit(&base.driver.unapplied.secrets);
        }
        unapplied.secrets.note_variables(&self.variables);
        file.settings.driver.network =
            self.base.as_ref().and_then(|base| base.driver.network.clone());
        Ok((file, written))
    }

    /// Reads the `[app]` table, and consumes the variables that apply to it. Unknown ones remain.
    pub(crate) fn take_app<A: DeserializeOwned>(&mut self) -> Result<(A, Table), StartError> {
        let app_variables =
            self.variables.iter().filter(|variable| is_app_variable(variable)).cloned();
        let mut variables = Variables::read::<AppTable<A>>(&Vec::from_iter(app_variables))?;
        let mut merged = self.combine::<AppTable<A>>(Variables::default())?;
        merged.retain(|key, _| key == APP);
        app::fit::<AppTable<A>>(&mut variables, &merged);

        self.app_warnings = std::mem::take(&mut variables.warnings);
        let is_unknown =
            |name: &OsString| variables.unknown.contains(&excerpt(&name.to_string_lossy()));
        self.variables.retain(|variable| !is_app_variable(variable) || is_unknown(&variable.0));

        variables.apply::<AppTable<A>>(&mut merged);
        let app = merged.remove(APP);
        let table = if let Some(Value::Table(table)) = app { table } else { Table::new() };

        reject_unknown_keys::<AppTable<A>>(&table, &mut vec![APP.into()])?;
        let app_only = Table::from_iter([(APP.into(), table.clone().into())]);
        Ok((self.convert::<AppTable<A>>(&app_only, "the table [app]")?.app, table))
    }

    /// Rejects an `[app]` table, for a program that does not read one.
    pub(crate) fn refuse_app(&self) -> Result<(), StartError> {
        let has_app = |text: &str| text.parse::<Table>().is_ok_and(|table| table.contains_key(APP));
        match self.texts.iter().find(|(_, text)| has_app(text)) {
            Some((file, _)) => Err(settings_error(format!(
                "{}: this program reads no table [app]; remove it, or read it with \
                 `Service::start_with_app`",
                file.display()
            ))),
            None => Ok(()),
        }
    }

    /// Warns about literal quotes and unexpanded variable references. Skips `[app]`, because the
    /// application may expand references itself.
    fn check_texts(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for mut table in self.texts.iter().filter_map(|(_, text)| text.parse::<Table>().ok()) {
            table.remove(APP);
            literal::check_table(&table, "", &mut warnings);
        }
        warnings
    }

    /// Validates each TOML document, and merges the documents and the variables.
    fn combine<T: DeserializeOwned>(&self, variables: Variables) -> Result<Table, StartError> {
        let mut all = Table::new();
        for (file, text) in &self.texts {
            let to_error = |error| settings_error(format_error::<T>(file, text, &error));
            // A missing key is not an error yet, because another layer may supply it.
            if let Some(error) = toml::from_str::<T>(text).err().filter(|it| !is_incomplete(it)) {
                return Err(to_error(error));
            }
            merge::<T>(&mut all, text.parse().map_err(to_error)?, &mut Vec::new());
        }
        variables.apply::<T>(&mut all);
        Ok(all)
    }

    /// Deserializes the merged table. Each source is already validated, so an error here is a
    /// missing key, or an error that a missing key masked.
    fn convert<T: DeserializeOwned>(&self, all: &Table, what: &str) -> Result<T, StartError> {
        let combined = toml::to_string(all).map_err(serialization_error)?;
        toml::from_str(&combined).map_err(|error| {
            // Prefer a document that gives the same error, because its message has a line number.
            let in_text = self.texts.iter().rev().find_map(|(file, text)| {
                let same =
                    toml::from_str::<T>(text).err().filter(|it| it.message() == error.message());
                same.map(|error| format_error::<T>(file, text, &error))
            });
            settings_error(in_text.unwrap_or_else(|| {
                format!("{what}: {}", format_correction::<T>(&combined, &error))
            }))
        })
    }
}

/// Whether a variable seems to be about secrets, TLS, the stored state or leases.
fn is_about_safety(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let tables = ["PARTISAN", "CONFIG", "DRIVER", ""];
    let first = name.split('_').find(|word| !tables.contains(word)).unwrap_or_default();
    name.contains("SECRET") || ["TLS", "STATE", "STATEDIR", "LEASE", "LEASES"].contains(&first)
}

fn is_app_variable((name, _): &(OsString, OsString)) -> bool {
    let rest = name.to_str().and_then(|name| name.strip_prefix("PARTISAN_APP"));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
}

/// Merges `above` into `below`, which are both at the key path `keys`. For an enum, the new variant
/// replaces the old one. A secret overrides a secret file, and `voters` overrides `single_node`.
fn merge<T: DeserializeOwned>(below: &mut Table, above: Table, keys: &mut Vec<String>) {
    if matches!(shape::<T>(keys), Some(Shape::Choice(_))) {
        below.retain(|key, _| above.contains_key(key));
    }
    for secret in ["secret", "previous_secret"] {
        if keys.is_empty() && above.get("config").is_some_and(|it| it.get(secret).is_some()) {
            below.remove(&format!("{secret}_file"));
        }
    }
    if *keys == ["leases"] && above.contains_key("voters") {
        below.remove("single_node");
    }
    for (key, value) in above {
        match (below.get_mut(&key), value) {
            (Some(Value::Table(below)), Value::Table(above)) => {
                keys.push(key);
                merge::<T>(below, above, keys);
                keys.pop();
            }
            (_, value) => _ = below.insert(key, value),
        }
    }
}

/// Rejects keys that the application's type would silently ignore.
fn reject_unknown_keys<T: DeserializeOwned>(
    table: &Table,
    keys: &mut Vec<String>,
) -> Result<(), StartError> {
    let known = if let Some(Shape::Table(known)) = shape::<T>(keys) { Some(known) } else { None };
    for (key, value) in table {
        if let Some(known) = known.filter(|known| !known.contains(&key.as_str())) {
            let key = excerpt(key);
            let above = excerpt(&keys.join("."));
            let known = known.join("`, `");
            return Err(settings_error(format!(
                "there is no key `{key}` in [{above}]; write one of `{known}`"
            )));
        }
        if let Value::Table(inner) = value {
            keys.push(key.clone());
            reject_unknown_keys::<T>(inner, keys)?;
            keys.pop();
        }
    }
    Ok(())
}

fn serialization_error(error: toml::ser::Error) -> StartError {
    settings_error(format!("the settings cannot be combined: {}", excerpt(&error.to_string())))
}
