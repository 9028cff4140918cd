//! The settings of a node, from the flags, the environment and the settings file.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, Secret,
    StaticConfig, StrategyConfig,
};
use partisan_tokio::{Address, DiscoveryConfig, HttpOptions, Settings, SettingsFile, StartError};

use crate::arguments::{LogFormat, ManagerName, NodeArguments, Provider, provider};
use crate::failure::Failure;
use crate::requests::LogLevel;

/// The combined settings of the file and the flags.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The files that were read.
    pub(crate) files: Vec<PathBuf>,
    pub(crate) settings: Settings,
    pub(crate) join: Vec<Address>,
    pub(crate) control: Option<PathBuf>,
    pub(crate) http: Option<HttpOptions>,
    pub(crate) log_format: LogFormat,
    pub(crate) log_level: Option<LogLevel>,
    /// What the operator should know before the node serves others.
    pub(crate) warnings: Vec<String>,
}

/// Reads the environment and the settings file, if there is one, and applies the flags.
pub(crate) fn load(arguments: &NodeArguments) -> Result<Plan, Failure> {
    let (arguments, variables) = with_environment(arguments, std::env::vars_os())?;
    let path = arguments.config.as_deref().map(full).transpose()?;
    let file = read(path.as_deref(), &arguments, variables)?;
    let mut warnings: Vec<String> = file.unknown_variables.iter().map(|name| stray(name)).collect();
    let http = http(&arguments, file.http, file.http_hosts);
    let (log_format, log_level) = (arguments.log_format.unwrap_or_default(), arguments.log_level);
    let (mut settings, mut join, mut control) = (file.settings, file.join, file.control);
    if !arguments.listen.is_empty() {
        settings.listen.clone_from(&arguments.listen);
    }
    if !arguments.advertise.is_empty() {
        settings.advertise.clone_from(&arguments.advertise);
    }
    if !arguments.join.is_empty() {
        join.clone_from(&arguments.join);
    }
    if !arguments.discover.is_empty() {
        discover(&mut settings.driver.discovery, &arguments.discover)?;
    }
    if let Some(directory) = &arguments.state_dir {
        settings.state_dir = Some(full(directory)?);
    }
    if let Some(path) = &arguments.control {
        control = Some(full(path)?);
    }
    if let Some(cluster) = &arguments.cluster {
        settings.config.cluster = cluster.clone();
    }
    if let Some(name) = arguments.manager
        && !is_configured(&settings.config.manager, name)
    {
        settings.config.manager = manager(name);
    }
    if !arguments.tags.is_empty() {
        settings.tags.clone_from(&arguments.tags);
    }
    if let Some(path) = &arguments.secret_file {
        settings = settings.secret_file(path).map_err(unreadable_secret)?;
    }
    if let Some(path) = &arguments.previous_secret_file {
        settings = settings.previous_secret_file(path).map_err(unreadable_secret)?;
    }
    let secrets = [
        arguments.secret_file.or(file.secret_file),
        arguments.previous_secret_file.or(file.previous_secret_file),
    ];
    let secrets: Vec<_> =
        secrets.iter().flatten().map(|path| full(path)).collect::<Result<_, _>>()?;
    warnings.extend(secrets.iter().filter_map(|path| SettingsFile::secret_warning(path)));
    settings.validate().map_err(|error| out_of_range(&error.to_string()))?;
    has_role(&settings)?;
    warnings.extend(settings.warnings());
    let files = path.into_iter().chain(secrets).collect();
    Ok(Plan { files, settings, join, control, http, log_format, log_level, warnings })
}

/// Reads the settings, and the secret files that no flag replaces.
fn read(
    path: Option<&Path>,
    arguments: &NodeArguments,
    mut variables: Vec<(OsString, OsString)>,
) -> Result<SettingsFile, Failure> {
    // A secret in a variable replaces the file. This one is too short to use, until the flag is read.
    for (flag, variable) in [
        (&arguments.secret_file, "PARTISAN_SECRET"),
        (&arguments.previous_secret_file, "PARTISAN_PREVIOUS_SECRET"),
    ] {
        variables.extend(flag.as_ref().map(|_| (variable.into(), "flag".into())));
    }
    let read = SettingsFile::read_with_variables(path, arguments.name.clone(), variables);
    read.map_err(|error| match &error {
        StartError::SettingsFile { path: failed, .. } if Some(&**failed) == path => wrong(error),
        _ => unreadable_secret(error),
    })
}

/// Takes the flags that are not given from the variables that are named after them. Returns the other
/// variables, too: those of the keys of the settings file.
fn with_environment(
    arguments: &NodeArguments,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<(NodeArguments, Vec<(OsString, OsString)>), Failure> {
    let mut arguments = arguments.clone();
    let mut others = Vec::new();
    for (name, value) in variables {
        let text = value.to_string_lossy().trim().to_owned();
        let wrong = |why: String| {
            // A longer value may be a secret in the wrong variable.
            let is_short = text.len() < Secret::SHORTEST;
            let found = if is_short { format!("found `{text}`; ") } else { String::new() };
            let name = name.to_string_lossy();
            Failure::usage(format!("the environment variable {name}: {found}{why}"))
        };
        match name.to_str() {
            Some(
                "PARTISAN_CONFIG"
                | "PARTISAN_MANAGER"
                | "PARTISAN_DISCOVER"
                | "PARTISAN_LOG_FORMAT"
                | "PARTISAN_LOG_LEVEL",
            ) if text.is_empty() => {}
            Some("PARTISAN_CONFIG") => {
                arguments.config.get_or_insert_with(|| value.into());
            }
            Some("PARTISAN_MANAGER") => {
                arguments.manager.get_or_insert(one_of(&text).map_err(wrong)?);
            }
            Some("PARTISAN_DISCOVER") if arguments.discover.is_empty() => {
                let providers = text.split(',').map(|one| provider(one.trim()));
                arguments.discover = providers.collect::<Result<_, _>>().map_err(wrong)?;
            }
            Some("PARTISAN_DISCOVER") => {}
            Some("PARTISAN_LOG_FORMAT") => {
                arguments.log_format.get_or_insert(one_of(&text).map_err(wrong)?);
            }
            Some("PARTISAN_LOG_LEVEL") => {
                arguments.log_level.get_or_insert(one_of(&text).map_err(wrong)?);
            }
            _ => others.push((name, value)),
        }
    }
    Ok((arguments, others))
}

/// Reads the value of a flag from a variable. The error lists all values.
fn one_of<T: ValueEnum>(text: &str) -> Result<T, String> {
    T::from_str(text, false).map_err(|_| {
        let names = T::value_variants().iter().filter_map(ValueEnum::to_possible_value);
        let names: Vec<_> = names.map(|name| name.get_name().to_owned()).collect();
        format!("write {}", names.join(", "))
    })
}

fn stray(variable: &str) -> String {
    format!("the environment variable {variable} is no setting and is ignored; is it misspelled?")
}

/// Names the environment variable that a setting comes from: its name follows from the key, with which
/// the error begins.
fn out_of_range(error: &str) -> Failure {
    let key = error.split_whitespace().next().unwrap_or("").trim_matches('`');
    let variable = format!("PARTISAN_{}", key.replace(['.', '-'], "_").to_uppercase());
    match std::env::var_os(&variable) {
        Some(_) => Failure::usage(format!("wrong settings: {error} (set by {variable})")),
        None => Failure::usage(format!("wrong settings: {error}")),
    }
}

/// Where to answer HTTP requests. Flags take precedence over the values of the file.
fn http(
    arguments: &NodeArguments,
    address: Option<Address>,
    hosts: Vec<String>,
) -> Option<HttpOptions> {
    let given = &arguments.http_hosts;
    let hosts = if given.is_empty() { hosts } else { given.clone() };
    Some(HttpOptions::new(arguments.http.clone().or(address)?).hosts(hosts))
}

/// Replaces the providers of the settings file.
fn discover(config: &mut DiscoveryConfig, providers: &[Provider]) -> Result<(), Failure> {
    (config.dns, config.srv, config.file) = (None, None, None);
    for provider in providers {
        let had_one = match provider {
            Provider::Dns(address) => config.dns.replace(address.clone()).is_some(),
            Provider::Srv(name) => config.srv.replace(name.clone()).is_some(),
            Provider::File(path) => config.file.replace(full(path)?).is_some(),
        };
        if had_one {
            let text = "--discover names two providers of one kind; give one of each kind";
            return Err(Failure::usage(text));
        }
    }
    Ok(())
}

fn full(path: &Path) -> Result<PathBuf, Failure> {
    SettingsFile::full_path(path).map_err(wrong)
}

fn wrong(error: StartError) -> Failure {
    match error {
        StartError::NoName { path } => nameless(Some(&path)),
        StartError::Nameless => nameless(None),
        StartError::Settings(error) => Failure::usage(error.message().trim()),
        error => Failure::usage(error.to_string()),
    }
}

fn unreadable_secret(error: StartError) -> Failure {
    match error {
        StartError::SettingsFile { path, error } => {
            let path = path.display();
            Failure::usage(format!("the secret file {path} cannot be read: {error}"))
        }
        error => wrong(error),
    }
}

/// Checks that a node of a client-server cluster is either a server or a client. Without a role the
/// other nodes would refuse it.
fn has_role(settings: &Settings) -> Result<(), Failure> {
    let ManagerConfig::ClientServer(star) = &settings.config.manager else {
        return Ok(());
    };
    let has = |tag| settings.tags.contains(tag);
    let (server, client) = (&star.server_tag, &star.client_tag);
    if has(server) == has(client) {
        let text = format!("a node is a server or a client: give --tag {server} or --tag {client}");
        return Err(Failure::usage(text));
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

fn nameless(file: Option<&Path>) -> Failure {
    let place = file.map_or_else(
        || "use a settings file that has one".into(),
        |file| format!("write `name = \"...\"` at the top of {}", file.display()),
    );
    Failure::usage(format!("the node has no name; give --name NAME, set PARTISAN_NAME, or {place}"))
}
