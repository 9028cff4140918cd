//! A service's merged and validated settings.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use partisan_proto::config::ManagerConfig;
use partisan_proto::processes::leases::LeaseOptions;
use partisan_proto::{Address, NodeName};
use serde::de::DeserializeOwned;
use toml::Table;

use super::flags::{Flags, SECRET_PLACEHOLDER};
use super::{ServiceError, ServiceOptions};
use crate::config::file::SettingsFile;
use crate::config::layers::{Environment, Layers};
use crate::config::literal::refuse_reference;
use crate::config::settings::Settings;
use crate::config::unapplied::unknown_variable_warning;
use crate::telemetry::http::HttpOptions;
use crate::types::error::StartError;

/// The merged settings from the program, the file, the environment and the flags.
pub struct Plan {
    /// Where the settings came from.
    pub(super) options: ServiceOptions,
    /// The files that were read.
    pub(super) files: Vec<PathBuf>,
    pub(super) settings: Settings,
    pub(super) join: Vec<Address>,
    pub(super) control: Option<PathBuf>,
    pub(super) http: Option<HttpOptions>,
    pub(super) leases: Option<LeaseOptions>,
    pub(super) stop_grace: Duration,
    pub(super) has_explicit_stop_grace: bool,
    /// The `[app]` table, kept so that a reload can list what has changed in it.
    pub(super) app: Table,
    /// Warnings about the settings, which the operator should see before the node serves traffic.
    pub(super) warnings: Vec<String>,
    /// How many leading entries of `warnings` have not been logged elsewhere.
    pub(super) unlogged: usize,
    /// Reads the settings again, with the application's type for `[app]`.
    read: fn(ServiceOptions) -> Result<Self, ServiceError>,
}

impl Plan {
    /// Reads the settings of a service that has no table `[app]`.
    ///
    /// # Errors
    /// [`ServiceError`] for invalid settings.
    pub fn read(options: ServiceOptions) -> Result<Self, ServiceError> {
        let (flags, layers) = options.layers()?;
        layers.refuse_app()?;
        Self::of(options, flags, layers)
    }

    pub(super) fn read_with_app<A: DeserializeOwned>(
        options: ServiceOptions,
    ) -> Result<(Self, A), ServiceError> {
        let (flags, mut layers) = options.layers()?;
        let (app, table) = layers.take_app()?;
        let read = |options| Ok(Self::read_with_app::<A>(options)?.0);
        Ok((Self { app: table, read, ..Self::of(options, flags, layers)? }, app))
    }

    pub(super) fn read_again(&self) -> Result<Self, ServiceError> {
        (self.read)(self.options.clone())
    }

    /// The name of the node.
    #[must_use]
    pub const fn name(&self) -> &NodeName {
        &self.settings.name
    }

    fn of(options: ServiceOptions, flags: Flags, layers: Layers) -> Result<Self, ServiceError> {
        let (file, written) =
            layers.read(flags.name.clone()).map_err(ServiceError::from_secret_file)?;
        let mut file = flags.apply(file)?;
        options.default_on_demand(&mut file, &written);
        let mut settings = file.settings;
        settings.driver.unapplied.mark_applied();
        settings.validate().map_err(|error| validation_error(&error, &layers.variables))?;
        check_role(&settings)?;
        file.control
            .iter()
            .try_for_each(|it| refuse_reference("control", &it.to_string_lossy()))?;
        file.http_hosts.iter().try_for_each(|it| refuse_reference("http_hosts", it))?;

        let mut warnings: Vec<_> =
            file.unknown_variables.iter().map(|name| unknown_variable_warning(name)).collect();
        warnings.extend(layers.base.iter().flat_map(|base| base.driver.unapplied.warnings()));
        warnings.extend(file.leases.iter().filter_map(|leases| leases.warning(&settings.name)));
        if let Some(deadline) = options.exit_deadline
            && deadline <= file.stop_grace
        {
            warnings.push(format!(
                "this program exits {deadline:?} after it is told to stop, so `stop_grace` leaves no \
                 time for a graceful shutdown; lower it"
            ));
        }
        if file.http.is_none() && !file.http_hosts.is_empty() {
            warnings.push("`http_hosts` is not used without `http`".into());
        }
        if !settings.machine().can_serve() {
            let keys = [file.http.take().map(|_| "http"), file.control.take().map(|_| "control")];
            let warning = |key| format!("`{key}` is not used on a simulated machine");
            warnings.extend(keys.into_iter().flatten().map(warning));
        }

        // The later warnings are also logged when the secrets are read or the node starts.
        let unlogged = warnings.len();
        let secrets = Vec::from_iter(file.secret_file.into_iter().chain(file.previous_secret_file));
        warnings.extend(secrets.iter().filter_map(|path| SettingsFile::secret_warning(path)));
        warnings.extend(settings.warnings());

        Ok(Self {
            options,
            files: layers.file.into_iter().chain(secrets).collect(),
            settings,
            join: file.join,
            control: file.control,
            http: file.http.map(|address| {
                HttpOptions::new(address).hosts(file.http_hosts).public_page(file.http_public_page)
            }),
            leases: file.leases,
            stop_grace: file.stop_grace,
            has_explicit_stop_grace: file.has_explicit_stop_grace,
            app: Table::new(),
            warnings,
            unlogged,
            read: Self::read,
        })
    }
}

/// Omits the `[app]` table, because it may hold secrets.
impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plan").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// Converts a validation error, and adds the environment variable that set the invalid value, if
/// any. The variable's name is derived from the setting's name, which is the error's first word.
fn validation_error(error: &StartError, variables: &Environment) -> ServiceError {
    if let StartError::Settings(error) = error {
        return ServiceError::Settings(error.message().into());
    }
    let error = error.to_string();
    let key = error.split_whitespace().next().unwrap_or("").trim_matches('`');
    let variable = format!("PARTISAN_{}", key.replace(['.', '-'], "_").to_uppercase());
    ServiceError::Settings(
        match variables
            .iter()
            // A placeholder comes from a flag, not from a variable that the user has set.
            .any(|(name, value)| *name == *variable && value != SECRET_PLACEHOLDER)
        {
            true => format!("invalid settings: {error} (set by {variable})"),
            false => format!("invalid settings: {error}"),
        },
    )
}

/// Checks that a node of a client-server cluster is either a server or a client. Without a role the
/// other nodes would refuse it.
fn check_role(settings: &Settings) -> Result<(), ServiceError> {
    let ManagerConfig::ClientServer(client_server) = &settings.config.manager else {
        return Ok(());
    };
    let server = client_server.server_tag.clone();
    let client = client_server.client_tag.clone();
    // The node has both tags, or neither.
    if settings.tags.contains(&server) == settings.tags.contains(&client) {
        return Err(ServiceError::NoRole { server, client });
    }
    Ok(())
}
