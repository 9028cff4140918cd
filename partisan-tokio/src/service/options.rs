//! Where the settings of a service come from.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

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
    pub(super) exit_deadline: Option<Duration>,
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

    /// Ends the process with exit code 1 if it still runs this long after the [stop](super::Service#the-stop) has
    /// begun, or one second after a further signal. No destructors run then.
    ///
    /// Without this, a task that hangs in `spawn_blocking` keeps the process alive after `main` has returned, and
    /// only SIGKILL ends it. Choose a little less than your service manager allows, such as 29 of the 30 seconds
    /// of Kubernetes. Only [`ServiceOptions::from_env`] owns its process, so other options ignore this.
    pub const fn exit_within(mut self, deadline: Duration) -> Self {
        self.exit_deadline = Some(deadline);
        self
    }

    pub(super) fn of_program(variables: Environment, flags: Flags) -> Self {
        Self::of(Origin::Program(variables, flags.into()))
    }

    const fn of(origin: Origin) -> Self {
        Self { origin, texts: Vec::new(), file: None, exit_deadline: None }
    }

    pub(super) const fn owns_process(&self) -> bool {
        !matches!(self.origin, Origin::Settings(_))
    }

    /// Reads the file.
    pub(super) fn layers(&self) -> Result<(Flags, Layers), ServiceError> {
        let mut flags = Flags::default();
        let mut layers = Layers::default();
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

    /// Turns on sessions on demand where the overlay does not connect all nodes, unless that key is `written`.
    /// The program does so only for leases, whose voters it must reach: its other uses stay as they were.
    pub(super) fn complete(&self, file: &mut SettingsFile, written: &Table) {
        let choice = || written.get("config")?.get("on_demand")?.get("enabled");
        let is_wanted = file.leases.is_some() || !matches!(self.origin, Origin::Program(..));
        let config = &mut file.settings.config;
        if is_wanted && choice().is_none() && config.manager.needs_sessions_on_demand() {
            config.on_demand.enabled = true;
        }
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

#[cfg(test)]
mod tests {
    mod variables;

    use super::*;
    use crate::service::plan::Plan;

    #[test]
    fn the_program_opens_sessions_on_demand_only_for_leases_or_when_it_is_told_to() {
        let is_on = |more: &[(&str, &str)]| {
            let always = [("PARTISAN_NAME", "a"), ("PARTISAN_MANAGER", "scamp-v1")];
            let all = always.iter().chain(more).map(|(name, value)| (name.into(), value.into()));
            let plan = Plan::read(ServiceOptions::of_program(all.collect(), Flags::default()));
            plan.unwrap().settings.config.on_demand.enabled
        };
        let voters = ("PARTISAN_LEASES_VOTERS", "a");
        assert!(!is_on(&[]));
        assert!(is_on(&[voters]));
        assert!(is_on(&[("PARTISAN_ON_DEMAND_ENABLED", "true")]));
        assert!(!is_on(&[voters, ("PARTISAN_ON_DEMAND_ENABLED", "false")]));
    }

    #[test]
    fn voters_replace_the_single_node_of_an_earlier_place() {
        let read = |variables: Environment, later: &str| {
            let options = ServiceOptions::of(Origin::Process(variables));
            let options = options.toml("name = 'a'\nleases.single_node = true").toml(later);
            Plan::read(options).map(|plan| plan.leases)
        };
        let variable = ("PARTISAN_LEASES_VOTERS".into(), "a,b,c".into());
        let three = read(vec![variable], "").unwrap();
        assert_ne!(three, read(Vec::new(), "").unwrap());
        assert_eq!(three, read(Vec::new(), "leases.voters = ['a', 'b', 'c']").unwrap());
        assert!(read(Vec::new(), "leases = { voters = ['a'], single_node = true }").is_err());
    }

    #[test]
    fn the_variables_of_an_application_may_hold_numbers_and_none_passes_for_one_of_kubernetes() {
        #[derive(serde::Deserialize)]
        struct App {
            ports: Vec<u16>,
        }
        let all =
            [("NAME", "a"), ("APP_PORTS", "1, 2"), ("APP_DB_URI", "tcp://db"), ("APP_PORT", "80")];
        let all = all.map(|(name, value)| (format!("PARTISAN_{name}").into(), value.into()));
        let options = ServiceOptions::of(Origin::Process(all.into()));
        let (plan, App { ports }) = Plan::read_with_app(options).unwrap();
        assert_eq!(ports, [1, 2]);
        let told = plan.warnings.concat();
        assert!(told.contains("_APP_DB_URI is no") && told.contains("_APP_PORT is no"), "{told}");
    }
}
