//! Settings from several places, each over those before it: values, texts, a file, variables.
#![cfg_attr(not(feature = "service"), allow(dead_code))]

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use partisan_proto::NodeName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::config::complaint::{complaint, correction};
use crate::config::environment::{Variables, is_incomplete};
use crate::config::file::{Keys, SettingsFile, mistake, parse, read_text};
use crate::config::settings::Settings;
use crate::config::shape::{Shape, shape};
use crate::config::{app, literal};
use crate::types::error::StartError;
use crate::types::excerpt::excerpt;

/// The table of the application.
pub(super) const APP: &str = "app";

/// The names and values of environment variables.
pub(crate) type Environment = Vec<(OsString, OsString)>;

/// The places of settings, in the order in which they count.
#[derive(Default)]
pub(crate) struct Layers {
    pub(crate) base: Option<Settings>,
    /// Each with the name that errors give it.
    texts: Vec<(PathBuf, String)>,
    /// The file that the last text is from.
    pub(crate) file: Option<PathBuf>,
    pub(crate) variables: Environment,
    /// The warnings about the variables of the application.
    app_warnings: Vec<String>,
}

/// All tables, of which only that of the application is read.
#[derive(Deserialize)]
struct OfApp<A> {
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

    /// Reads all but the table of the application. Also returns what the texts and variables say. A `name`
    /// given here takes precedence over them.
    pub(crate) fn read(&self, name: Option<NodeName>) -> Result<(SettingsFile, Table), StartError> {
        let (of_app, others): (Environment, Environment) =
            self.variables.iter().cloned().partition(is_of_app);
        let mut variables = Variables::read::<Keys>(&others)?;
        let mut unknown = std::mem::take(&mut variables.unknown);
        unknown.extend(Variables::names(&of_app));
        unknown.sort_unstable();
        let literals =
            [self.check_texts(), variables.warnings.clone(), self.app_warnings.clone()].concat();
        let is_alone = self.base.is_none() && variables.is_empty();
        let (keys, written): (Keys, Table) = match &self.texts[..] {
            // A table has no room for the greatest numbers that a text may hold.
            [(file, text)] if is_alone => (parse(file, text)?, text.parse().unwrap_or_default()),
            _ => {
                let written = self.combine::<Keys>(variables)?;
                let base = self.base.as_ref().map(Table::try_from).transpose();
                let mut all = base.map_err(unfit)?.unwrap_or_default();
                merge::<Keys>(&mut all, written.clone(), &mut Vec::new());
                (self.convert(&all, "the settings do not fit together")?, written)
            }
        };
        let nameless = || match &self.file {
            Some(path) => StartError::NoName { path: path.clone() },
            None => StartError::Nameless,
        };
        let name = name.or_else(|| keys.name.clone()).ok_or_else(nameless)?;
        let mut file = keys.into_file(name, unknown).map_err(|error| match error {
            // The error may hide the path of a secret file, and with it the cause.
            StartError::SettingsFile { path, error } if !literals.is_empty() => {
                let error =
                    std::io::Error::new(error.kind(), format!("{error}; {}", literals.join("; ")));
                StartError::SettingsFile { path, error }
            }
            error => error,
        })?;
        let unapplied = &mut file.settings.driver.unapplied;
        unapplied.literals = literals;
        if let Some(base) = &self.base {
            unapplied.secrets = base.driver.unapplied.secrets.clone();
        }
        unapplied.secrets.note(&self.variables);
        file.settings.driver.network = self.base.as_ref().and_then(|it| it.driver.network.clone());
        Ok((file, written))
    }

    /// Reads the table of the application, and removes its variables except the unknown ones.
    pub(crate) fn take_app<A: DeserializeOwned>(&mut self) -> Result<(A, Table), StartError> {
        let of_app = self.variables.iter().filter(|variable| is_of_app(variable)).cloned();
        let mut variables = Variables::read::<OfApp<A>>(&Vec::from_iter(of_app))?;
        let mut all = self.combine::<OfApp<A>>(Variables::default())?;
        all.retain(|key, _| key == APP);
        app::fit::<OfApp<A>>(&mut variables, &all);
        self.app_warnings = std::mem::take(&mut variables.warnings);
        let is_unknown =
            |name: &OsString| variables.unknown.contains(&excerpt(&name.to_string_lossy()));
        self.variables.retain(|variable| !is_of_app(variable) || is_unknown(&variable.0));
        variables.apply::<OfApp<A>>(&mut all);
        let app = all.remove(APP);
        let table = if let Some(Value::Table(table)) = app { table } else { Table::new() };
        refuse_unknown::<OfApp<A>>(&table, &mut vec![APP.into()])?;
        let alone = Table::from_iter([(APP.into(), table.clone().into())]);
        Ok((self.convert::<OfApp<A>>(&alone, "the table [app]")?.app, table))
    }

    /// For a program that reads no table of its own.
    pub(crate) fn refuse_app(&self) -> Result<(), StartError> {
        let has_app = |text: &str| text.parse::<Table>().is_ok_and(|table| table.contains_key(APP));
        match self.texts.iter().find(|(_, text)| has_app(text)) {
            Some((file, _)) => Err(mistake(format!(
                "{}: this program reads no table [app]; remove it, or read it with \
                 `Service::start_with_app`",
                file.display()
            ))),
            None => Ok(()),
        }
    }

    /// Warns of literal quotes and references. The application may expand those of its own table.
    fn check_texts(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for mut table in self.texts.iter().filter_map(|(_, text)| text.parse::<Table>().ok()) {
            table.remove(APP);
            literal::check_table(&table, "", &mut warnings);
        }
        warnings
    }

    /// Checks each text, and lays the texts and the variables over each other.
    fn combine<T: DeserializeOwned>(&self, variables: Variables) -> Result<Table, StartError> {
        let mut all = Table::new();
        for (file, text) in &self.texts {
            let wrong = |error| mistake(complaint::<T>(file, text, &error));
            if let Some(error) = toml::from_str::<T>(text).err().filter(|it| !is_incomplete(it)) {
                return Err(wrong(error));
            }
            merge::<T>(&mut all, text.parse().map_err(wrong)?, &mut Vec::new());
        }
        variables.apply::<T>(&mut all);
        Ok(all)
    }

    /// Reads the combined table. A mistake in it is a missing key, or stands behind one.
    fn convert<T: DeserializeOwned>(&self, all: &Table, what: &str) -> Result<T, StartError> {
        let combined = toml::to_string(all).map_err(unfit)?;
        toml::from_str(&combined).map_err(|error| {
            let in_text = self.texts.iter().rev().find_map(|(file, text)| {
                let same =
                    toml::from_str::<T>(text).err().filter(|it| it.message() == error.message());
                same.map(|error| complaint::<T>(file, text, &error))
            });
            mistake(
                in_text
                    .unwrap_or_else(|| format!("{what}: {}", correction::<T>(&combined, &error))),
            )
        })
    }
}

fn is_of_app((name, _): &(OsString, OsString)) -> bool {
    let rest = name.to_str().and_then(|name| name.strip_prefix("PARTISAN_APP"));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
}

/// Lays one table over another, both at `keys`. Of several choices, the new one replaces the old one, and a
/// secret replaces the file that held one. Voters replace `single_node`.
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

/// Finds the keys that a type of the application would skip.
fn refuse_unknown<T: DeserializeOwned>(
    table: &Table,
    keys: &mut Vec<String>,
) -> Result<(), StartError> {
    let known = if let Some(Shape::Table(known)) = shape::<T>(keys) { Some(known) } else { None };
    for (key, value) in table {
        if let Some(known) = known.filter(|known| !known.contains(&key.as_str())) {
            let key = excerpt(key);
            let above = excerpt(&keys.join("."));
            let known = known.join("`, `");
            return Err(mistake(format!(
                "there is no key `{key}` in [{above}]; write one of `{known}`"
            )));
        }
        if let Value::Table(inner) = value {
            keys.push(key.clone());
            refuse_unknown::<T>(inner, keys)?;
            keys.pop();
        }
    }
    Ok(())
}

fn unfit(error: toml::ser::Error) -> StartError {
    mistake(format!("the settings cannot be combined: {}", excerpt(&error.to_string())))
}
