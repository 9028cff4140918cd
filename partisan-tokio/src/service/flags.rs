//! Overrides of the settings: the flags of the `partisan` command, and the environment variables
//! `PARTISAN_CONFIG`, `PARTISAN_MANAGER` and `PARTISAN_DISCOVER`, which mirror flags.

use std::ffi::OsString;
use std::path::PathBuf;
use std::str::FromStr;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, Secret,
    StaticConfig, StrategyConfig,
};
use partisan_proto::types::{ClusterName, Tag};
use partisan_proto::{Address, NodeName};
use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};

use super::ServiceError;
use crate::config::discovery::DiscoveryConfig;
use crate::config::file::SettingsFile;
use crate::config::layers::Environment;
use crate::config::literal::{self, unquoted};

/// A placeholder for a secret until the flag's file is read. It is too short to be a valid secret.
pub(super) const SECRET_PLACEHOLDER: &str = "flag";

/// The flags of `partisan node`. An empty or unset flag overrides nothing.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Flags {
    pub name: Option<NodeName>,
    pub config: Option<PathBuf>,
    pub listen: Vec<Address>,
    pub advertise: Vec<Address>,
    pub join: Vec<Address>,
    pub discover: Vec<Provider>,
    pub state_dir: Option<PathBuf>,
    pub manager: Option<ManagerName>,
    pub tags: Vec<Tag>,
    pub roster: bool,
    pub cluster: Option<ClusterName>,
    pub secret_file: Option<PathBuf>,
    pub previous_secret_file: Option<PathBuf>,
    pub insecure: bool,
    pub control: Option<PathBuf>,
    pub http: Option<Address>,
    pub http_hosts: Vec<String>,
    pub http_public_page: bool,
}

impl Flags {
    /// Fills unset flags from their environment variables, and removes those from `variables`.
    pub(super) fn take_from(&mut self, variables: &mut Environment) -> Result<(), ServiceError> {
        let manager = |text: &str| {
            let names = "write pluggable, hyparview, client-server, static, scamp-v1, scamp-v2";
            ManagerName::deserialize(StrDeserializer::<Error>::new(text)).map_err(|_| names.into())
        };
        let providers = |text: &str| text.split(',').map(|one| one.trim().parse()).collect();

        let config = take(variables, "PARTISAN_CONFIG").map(PathBuf::from);
        self.config = self.config.take().or(config);
        self.manager = self.manager.or(take_variable(variables, "PARTISAN_MANAGER", manager)?);
        if self.discover.is_empty() {
            let found = take_variable(variables, "PARTISAN_DISCOVER", providers)?;
            self.discover = found.unwrap_or_default();
        }
        // Remove the variable even if the flag overrides it, so that it is not reported as unknown.
        take(variables, "PARTISAN_DISCOVER");

        // A secret flag overrides the settings' secret file, so that file must not be read. Setting
        // the secret's variable to a placeholder has that effect.
        for (flag, variable) in [
            (&self.secret_file, "PARTISAN_SECRET"),
            (&self.previous_secret_file, "PARTISAN_PREVIOUS_SECRET"),
        ] {
            if flag.is_some() {
                variables.push((variable.into(), SECRET_PLACEHOLDER.into()));
            }
        }
        Ok(())
    }

    /// Overrides the settings with the flags.
    pub(super) fn apply(self, mut file: SettingsFile) -> Result<SettingsFile, ServiceError> {
        let expand_path =
            |path: Option<PathBuf>| path.as_deref().map(SettingsFile::full_path).transpose();
        let mut settings = file.settings;
        for (flag, path) in [("--state-dir", &self.state_dir), ("--control", &self.control)] {
            let warning = path.as_ref().and_then(|path| literal::warning(flag, path.to_str()?));
            settings.driver.unapplied.literals.extend(warning);
        }

        replace(&mut settings.listen, self.listen);
        replace(&mut settings.advertise, self.advertise);
        replace(&mut settings.tags, self.tags);
        replace(&mut file.join, self.join);
        replace(&mut file.http_hosts, self.http_hosts);
        file.http = self.http.or(file.http);
        file.http_public_page |= self.http_public_page;
        file.control = expand_path(self.control)?.or(file.control);
        settings.state_dir = expand_path(self.state_dir)?.or(settings.state_dir);
        if !self.discover.is_empty() {
            discover(&mut settings.driver.discovery, &self.discover)?;
        }

        settings.config.roster |= self.roster;
        settings.driver.insecure |= self.insecure;
        if let Some(cluster) = self.cluster {
            settings.config.cluster = cluster;
        }
        // If the file configures the same manager, keep its settings instead of the defaults.
        if let Some(name) = self.manager
            && !is_configured(&settings.config.manager, name)
        {
            settings.config.manager = manager(name);
        }

        if let Some(path) = &self.secret_file {
            settings = settings.secret_file(path).map_err(ServiceError::from_secret_file)?;
        }
        if let Some(path) = &self.previous_secret_file {
            settings =
                settings.previous_secret_file(path).map_err(ServiceError::from_secret_file)?;
        }
        file.secret_file = expand_path(self.secret_file)?.or(file.secret_file);
        file.previous_secret_file =
            expand_path(self.previous_secret_file)?.or(file.previous_secret_file);
        Ok(SettingsFile { settings, ..file })
    }
}

/// The membership managers, and the strategies of the pluggable manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
pub enum ManagerName {
    /// A full mesh: the default, for up to a few hundred nodes.
    Pluggable,
    /// Each node connects to a few neighbors and knows some backups: for thousands of nodes.
    #[serde(rename = "hyparview")]
    #[cfg_attr(feature = "cli", value(name = "hyparview"))]
    HyParView,
    /// Servers are connected to each other, clients to servers.
    ClientServer,
    /// Only the nodes in the settings and those that were joined; no node learns of others.
    Static,
    /// Partial views that grow with the logarithm of the cluster's size; removals reach all nodes.
    ScampV1,
    /// Like scamp-v1, but a node that leaves repairs the views of others.
    ScampV2,
}

/// A discovery provider.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Provider {
    Dns(Address),
    Srv(String),
    File(PathBuf),
}

impl FromStr for Provider {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            Some(("dns", address)) => {
                address.parse().map(Self::Dns).map_err(|error| format!("{error}"))
            }
            Some(("srv", name)) => Ok(Self::Srv(name.into())),
            Some(("file", path)) if !path.is_empty() => Ok(Self::File(path.into())),
            _ => Err("write dns:NAME:PORT, srv:NAME or file:PATH".into()),
        }
    }
}

/// Removes a variable from the list, and parses its value. An empty variable counts as unset.
///
/// # Errors
/// The error of `read`, prefixed with the name of the variable.
pub fn take_variable<T>(
    variables: &mut Vec<(OsString, OsString)>,
    name: &str,
    read: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, ServiceError> {
    let Some(value) = take(variables, name) else { return Ok(None) };
    let text = value.to_string_lossy();
    let text = text.trim();
    read(unquoted(text).unwrap_or(text)).map(Some).map_err(|advice| {
        // Quote only short values, because a longer one may be a secret in the wrong variable.
        let is_short = text.len() < Secret::SHORTEST;
        let found = if is_short { format!("found `{text}`; ") } else { String::new() };
        ServiceError::Settings(format!("the environment variable {name}: {found}{advice}"))
    })
}

fn take(variables: &mut Environment, name: &str) -> Option<OsString> {
    let at = variables.iter().position(|(other, _)| other == name)?;
    Some(variables.remove(at).1).filter(|value| !value.to_string_lossy().trim().is_empty())
}

fn replace<T>(list: &mut Vec<T>, given: Vec<T>) {
    if !given.is_empty() {
        *list = given;
    }
}

/// Replaces the providers of the settings file.
fn discover(config: &mut DiscoveryConfig, providers: &[Provider]) -> Result<(), ServiceError> {
    config.dns = None;
    config.srv = None;
    config.file = None;
    for provider in providers {
        let had_one = match provider {
            Provider::Dns(address) => config.dns.replace(address.clone()).is_some(),
            Provider::Srv(name) => config.srv.replace(name.clone()).is_some(),
            Provider::File(path) => config.file.replace(SettingsFile::full_path(path)?).is_some(),
        };
        if had_one {
            let text = "two discovery providers have the same kind; give at most one of each";
            return Err(ServiceError::Settings(text.into()));
        }
    }
    Ok(())
}

/// Whether the settings file configures the manager with this name.
fn is_configured(config: &ManagerConfig, name: ManagerName) -> bool {
    match (config, name) {
        (ManagerConfig::Pluggable(pluggable), name) => matches!(
            (&pluggable.strategy, name),
            (StrategyConfig::Full, ManagerName::Pluggable)
                | (StrategyConfig::ScampV1(_), ManagerName::ScampV1)
                | (StrategyConfig::ScampV2(_), ManagerName::ScampV2)
        ),
        (ManagerConfig::HyParView(_), ManagerName::HyParView)
        | (ManagerConfig::ClientServer(_), ManagerName::ClientServer)
        | (ManagerConfig::Static(_), ManagerName::Static) => true,
        _ => false,
    }
}

/// A manager with its default settings.
fn manager(name: ManagerName) -> ManagerConfig {
    let pluggable = |strategy| {
        ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() })
    };
    match name {
        ManagerName::Pluggable => pluggable(StrategyConfig::Full),
        ManagerName::HyParView => ManagerConfig::from(HyParViewConfig::default()),
        ManagerName::ClientServer => ManagerConfig::ClientServer(ClientServerConfig::default()),
        ManagerName::Static => ManagerConfig::Static(StaticConfig::default()),
        ManagerName::ScampV1 => pluggable(StrategyConfig::ScampV1(ScampConfig::default())),
        ManagerName::ScampV2 => pluggable(StrategyConfig::ScampV2(ScampConfig::default())),
    }
}
