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

/// The sources of a [`Service`](super::Service)'s settings. From lowest to highest precedence:
/// [`Settings`], [embedded TOML](Self::toml), the [file](Self::file), and the environment.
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
    /// The service owns this process, including its environment and signals.
    Process(Environment),
    /// The process is the program `partisan`.
    Program(Environment, Box<Flags>),
    /// The service is one of several in a process.
    Settings(Box<Settings>),
}

impl ServiceOptions {
    /// Options for a service that owns this process. It reads the file in `PARTISAN_CONFIG` and the
    /// other `PARTISAN_` variables, handles signals, and reports to systemd.
    ///
    /// The service reads variables as follows:
    ///
    /// - It strips stray quotes from addresses, durations and numbers. If a path, name or secret
    ///   contains such quotes, it warns and uses the value as written. A reference such as
    ///   `${STATE_DIRECTORY}` is an error, except in `[app]`.
    /// - It converts the name of a channel, handler or tag in a variable's name to lower case. To
    ///   configure a name with capitals, use the settings file.
    /// - It ignores the variables that Kubernetes injects for a Service named `partisan`,
    ///   `partisan-app` or similar.
    ///
    /// For a test or the service simulator, convert [`Settings`] instead. Such a service ignores
    /// the environment and signals, and its name cannot be overridden.
    pub fn from_env() -> Self {
        Self::of(Origin::Process(std::env::vars_os().collect()))
    }

    /// Reads this file, unless `PARTISAN_CONFIG` names another.
    pub fn file(mut self, path: impl Into<PathBuf>) -> Self {
        self.file = Some(path.into());
        self
    }

    /// Adds TOML settings that are embedded in the program, in the format of the file. A later call
    /// takes precedence over an earlier one.
    pub fn toml(mut self, text: impl Into<String>) -> Self {
        self.texts.push(text.into());
        self
    }

    /// Exits with code 1 if the process is still running this long after the
    /// [shutdown](super::Service#the-stop) began, or one second after a second signal. No
    /// destructors run in that case.
    ///
    /// Without this, a task that hangs in `spawn_blocking`, or a stalled write to the state
    /// directory, keeps the process alive after `main` has returned, and only SIGKILL terminates it.
    /// Choose a little less than your service manager allows, such as 29 seconds for the 30 of
    /// Kubernetes. This applies only to options from [`ServiceOptions::from_env`], because other
    /// services do not own their process.
    pub const fn exit_within(mut self, deadline: Duration) -> Self {
        self.exit_deadline = Some(deadline);
        self
    }

    pub(super) fn for_command(variables: Environment, flags: Flags) -> Self {
        Self::of(Origin::Program(variables, flags.into()))
    }

    const fn of(origin: Origin) -> Self {
        Self { origin, texts: Vec::new(), file: None, exit_deadline: None }
    }

    pub(super) const fn owns_process(&self) -> bool {
        !matches!(self.origin, Origin::Settings(_))
    }

    /// Collects the flags and all layers of settings, which includes reading the file.
    pub(super) fn layers(&self) -> Result<(Flags, Layers), ServiceError> {
        let mut flags = Flags::default();
        let mut layers = Layers::default();
        match self.origin.clone() {
            Origin::Process(variables) => layers.variables = variables,
            Origin::Program(variables, given) => {
                layers.variables = variables;
                flags = *given;
            }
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

    /// Enables sessions on demand if the overlay is not a full mesh, unless the user has set that
    /// option in `written`. For backward compatibility, the `partisan` command does so only if it
    /// uses leases, whose voters it must reach.
    pub(super) fn default_on_demand(&self, file: &mut SettingsFile, written: &Table) {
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

/// Omits the embedded TOML and the environment, because they may hold secrets.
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
    fn the_command_enables_sessions_on_demand_only_for_leases_or_explicitly() {
        let is_on = |more: &[(&str, &str)]| {
            let always = [("PARTISAN_NAME", "a"), ("PARTISAN_MANAGER", "scamp-v1")];
            let all = always.iter().chain(more).map(|(name, value)| (name.into(), value.into()));
            let plan = Plan::read(ServiceOptions::for_command(all.collect(), Flags::default()));
            plan.unwrap().settings.config.on_demand.enabled
        };
        let voters = ("PARTISAN_LEASES_VOTERS", "a");

        assert!(!is_on(&[]));
        assert!(is_on(&[voters]));
        assert!(is_on(&[("PARTISAN_ON_DEMAND_ENABLED", "true")]));
        assert!(!is_on(&[voters, ("PARTISAN_ON_DEMAND_ENABLED", "false")]));
    }

    #[test]
    fn voters_override_single_node_from_a_lower_layer() {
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
    fn app_variables_may_be_numbers_and_are_not_mistaken_for_kubernetes_service_links() {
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
        let warnings = plan.warnings.concat();
        assert!(
            warnings.contains("_APP_DB_URI is no") && warnings.contains("_APP_PORT is no"),
            "{warnings}"
        );
    }
}
