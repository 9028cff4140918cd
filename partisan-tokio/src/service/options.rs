//! Where the settings of a service come from.

use std::fmt;
use std::path::PathBuf;

use toml::Table;

use super::ServiceError;
use super::flags::Flags;
use crate::config::file::SettingsFile;
use crate::config::layers::{Environment, Layers};
use crate::config::settings::Settings;

/// Where the settings of a [`Service`](super::Service) come from. Each of these takes precedence over
/// those before it: [`Settings`], [texts](Self::toml), the [file](Self::file), the environment.
#[derive(Clone)]
#[must_use]
pub struct ServiceOptions {
    origin: Origin,
    texts: Vec<String>,
    file: Option<PathBuf>,
}

#[derive(Clone)]
enum Origin {
    /// The service is this process.
    Process(Environment),
    /// The process is the program `partisan`.
    Program(Environment, Box<Flags>),
    /// The service is one of several in a process.
    Settings(Box<Settings>),
}

impl ServiceOptions {
    /// For the one service of this process. It reads the file that `PARTISAN_CONFIG` names and the other
    /// `PARTISAN_` variables, handles signals, and reports to systemd.
    ///
    /// For a test or the service simulator, convert [`Settings`] instead. Such a service leaves the
    /// environment and the signals alone, and keeps its name.
    pub fn from_env() -> Self {
        Self::of(Origin::Process(std::env::vars_os().collect()))
    }

    /// Reads this file, unless `PARTISAN_CONFIG` names another.
    pub fn file(mut self, path: impl Into<PathBuf>) -> Self {
        self.file = Some(path.into());
        self
    }

    /// Adds settings that are part of the program, written as in the file. A later text takes precedence
    /// over an earlier one.
    pub fn toml(mut self, text: impl Into<String>) -> Self {
        self.texts.push(text.into());
        self
    }

    pub(super) fn of_program(variables: Environment, flags: Flags) -> Self {
        Self::of(Origin::Program(variables, flags.into()))
    }

    const fn of(origin: Origin) -> Self {
        Self { origin, texts: Vec::new(), file: None }
    }

    pub(super) const fn owns_process(&self) -> bool {
        !matches!(self.origin, Origin::Settings(_))
    }

    /// Reads the file.
    pub(super) fn layers(&self) -> Result<(Flags, Layers), ServiceError> {
        let (mut flags, mut layers) = (Flags::default(), Layers::default());
        match self.origin.clone() {
            Origin::Process(variables) => layers.variables = variables,
            Origin::Program(variables, given) => (layers.variables, flags) = (variables, *given),
            Origin::Settings(settings) => {
                flags.name = Some(settings.name.clone());
                layers.base = Some(*settings);
            }
        }
        flags.take_from(&mut layers.variables)?;
        self.texts.iter().for_each(|text| layers.add_text(text));
        if let Some(path) = flags.config.as_ref().or(self.file.as_ref()) {
            layers.add_file(&SettingsFile::full_path(path)?)?;
        }
        Ok((flags, layers))
    }

    /// Sets the defaults in which a service differs from [`Node::start`](crate::Node::start), unless their
    /// keys are `written`.
    pub(super) fn complete(&self, file: &mut SettingsFile, written: &Table) {
        let _ = (file, written);
    }
}

impl From<Settings> for ServiceOptions {
    fn from(settings: Settings) -> Self {
        Self::of(Origin::Settings(settings.into()))
    }
}

/// Texts and variables may hold secrets.
impl fmt::Debug for ServiceOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceOptions").field("file", &self.file).finish_non_exhaustive()
    }
}
