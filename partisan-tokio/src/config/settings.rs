//! The settings with which a node starts.

use std::path::{Path, PathBuf};

use partisan_proto::types::{Host, Tag};
use partisan_proto::{Address, Config, NodeName};
use serde::{Deserialize, Serialize};

use crate::config::discovery::DiscoveryConfig;
use crate::config::driver::DriverConfig;
use crate::config::file::{SettingsFile, parse, read_text};
use crate::config::literal::refuse_references;
use crate::io::Machine;
use crate::io::files::disk::Disk;
use crate::io::tls::TlsConfig;
use crate::types::error::StartError;

/// The settings with which a node starts. Only the name is required.
///
/// All settings can be read from a TOML file. Unknown keys are errors.
///
/// ```
/// let settings = partisan_tokio::Settings::from_toml(r#"
///     name = "store-1@10.0.0.1"
///     listen = ["10.0.0.1:9000", "[::1]:9000"]
///     state_dir = "/var/lib/store"
///     [config]
///     cluster = "shop"
///     [config.channels.bulk]
///     parallelism = 4
///     [driver]
///     lane_queue_bytes = 4194304
/// "#)?;
/// assert_eq!(settings.name.as_str(), "store-1@10.0.0.1");
/// # Ok::<(), partisan_tokio::StartError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Tables", into = "Tables")]
pub struct Settings {
    /// The node's name, unique in its cluster.
    pub name: NodeName,
    /// The addresses to listen at. With port 0 the operating system chooses a free port. A node
    /// with an empty list accepts no connections, but it can dial others. Default `127.0.0.1:0`.
    pub listen: Vec<Address>,
    /// The addresses to advertise to other nodes instead of those in `listen`. Needed behind NAT.
    ///
    /// If the machine loses an address that the node has derived, the node warns but keeps
    /// advertising it: restart the node, or advertise a host name.
    ///
    /// Lanes first dial the address that opened their session, and so does the next session. So in
    /// a full mesh, a node with a wrong advertised address still works with the peers that join or
    /// discover it at its real one.
    ///
    /// A node that listens on `0.0.0.0` advertises the host part of its name if that resolves.
    /// Otherwise it takes the address of the machine's only interface, or on Linux, of the one with
    /// the default route. If that leaves several, as on a Mac with a VPN, the start fails, and the
    /// error lists them.
    pub advertise: Vec<Address>,
    /// Tags that other nodes see.
    pub tags: Vec<Tag>,
    /// The directory in which the node persists its membership across restarts. It is created when
    /// missing. Without it, the membership is lost when the node stops.
    pub state_dir: Option<PathBuf>,
    /// The configuration of the protocol.
    pub config: Config,
    /// The limits of the driver.
    pub driver: DriverConfig,
}

pub(crate) fn loopback() -> Vec<Address> {
    let host = Host::Ip([127, 0, 0, 1].into());
    vec![Address { host, port: 0 }]
}

impl Settings {
    /// The default settings for a node with this name. It listens on a free port of the loopback
    /// interface.
    #[must_use]
    pub fn new(name: NodeName) -> Self {
        Self {
            name,
            listen: loopback(),
            advertise: Vec::new(),
            tags: Vec::new(),
            state_dir: None,
            config: Config::default(),
            driver: DriverConfig::default(),
        }
    }

    /// Listens at these addresses.
    #[must_use]
    pub fn listen(mut self, addresses: impl IntoIterator<Item = Address>) -> Self {
        self.listen = addresses.into_iter().collect();
        self
    }

    /// Advertises these addresses to other nodes instead of the listen addresses.
    #[must_use]
    pub fn advertise(mut self, addresses: impl IntoIterator<Item = Address>) -> Self {
        self.advertise = addresses.into_iter().collect();
        self
    }

    /// Sets the tags that other nodes see.
    #[must_use]
    pub fn tags(mut self, tags: impl IntoIterator<Item = Tag>) -> Self {
        self.tags = tags.into_iter().collect();
        self
    }

    /// Persists the membership in this directory.
    #[must_use]
    pub fn state_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.state_dir = Some(directory.into());
        self
    }

    /// Sets the protocol configuration. If it has no secret, secrets that were set earlier are
    /// preserved. To remove them, assign to the `config` field.
    #[must_use]
    pub fn config(mut self, mut config: Config) -> Self {
        if config.secret.is_none() {
            config.secret = self.config.secret;
            config.previous_secret = config.previous_secret.or(self.config.previous_secret);
        }
        self.config = config;
        self
    }

    /// Sets the driver configuration, but preserves security settings that were made earlier.
    ///
    /// If `driver.tls` is the default, the earlier TLS configuration is kept. If it names no files,
    /// the earlier files are kept; call [`Settings::tls`] to remove them. `require_secret` and
    /// `insecure` also stay set.
    #[must_use]
    pub fn driver(mut self, mut driver: DriverConfig) -> Self {
        if driver.tls == TlsConfig::default() {
            driver.tls = self.driver.tls;
        } else if let TlsConfig {
            certificate: None,
            key: None,
            authority: None,
            revocation_list: None,
            encryption,
            reload_interval,
        } = driver.tls
        {
            driver.tls = TlsConfig { encryption, reload_interval, ..self.driver.tls };
        }
        driver.require_secret |= self.driver.require_secret;
        driver.insecure |= self.driver.insecure;
        self.driver = DriverConfig { unapplied: self.driver.unapplied, ..driver };
        self
    }

    /// Lets the node listen beyond loopback without a secret: see [`DriverConfig::insecure`].
    #[must_use]
    pub const fn insecure(mut self) -> Self {
        self.driver.insecure = true;
        self
    }

    /// Sets the encryption mode and the certificates.
    #[must_use]
    pub fn tls(mut self, tls: TlsConfig) -> Self {
        self.driver.tls = tls;
        self
    }

    /// Sets how the node discovers peers to join.
    #[must_use]
    pub fn discovery(mut self, discovery: DiscoveryConfig) -> Self {
        self.driver.discovery = discovery;
        self
    }

    /// The file system of the machine on which a node with these settings runs. Use it for
    /// files that you need before the node starts, and [`Node::disk`](crate::Node::disk) after that.
    #[must_use]
    pub fn disk(&self) -> Disk {
        self.machine().disk()
    }

    pub(crate) fn machine(&self) -> Machine {
        Machine::new(self.driver.network.as_ref(), &self.name)
    }

    /// Reads settings from TOML.
    ///
    /// # Errors
    /// [`StartError::Settings`], with the line, for a missing name, an unknown key or a bad value.
    pub fn from_toml(text: &str) -> Result<Self, StartError> {
        parse(Path::new("settings"), text)
    }

    /// Reads settings from a TOML file. A leading `~` in `state_dir` means the home directory.
    /// Service-level keys such as `join` and `[leases]` are errors here, because only
    /// `Service::start` applies them.
    ///
    /// # Errors
    /// [`StartError::SettingsFile`] when the file cannot be read; [`StartError::Settings`], with
    /// the file, the line and the key, for a mistake in it; [`StartError::NoHome`].
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, StartError> {
        let path = path.as_ref();
        let text = read_text(path)?;
        let mut settings: Self = parse(path, &text)?;
        if let Some(directory) = &mut settings.state_dir {
            *directory = SettingsFile::full_path(directory)?;
        }
        settings.driver.tls = settings.driver.tls.with_full_paths()?;
        settings.driver.discovery = settings.driver.discovery.with_full_path()?;
        Ok(settings)
    }

    /// Checks all ranges and combinations that can be checked without starting the node.
    ///
    /// # Errors
    /// [`StartError::Config`], [`StartError::IncompleteTls`], [`StartError::Discovery`],
    /// [`StartError::MissingFeature`]; [`StartError::Settings`] if a secret is missing or open to
    /// all, or a `${...}` was not expanded.
    pub fn validate(&self) -> Result<(), StartError> {
        self.config.validate()?;
        refuse_references(&toml::Table::try_from(self).unwrap_or_default(), "")?;
        self.driver.validate()?;
        self.driver.discovery.validate()?;
        self.driver.tls.validate(self.config.secret.is_some())?;
        self.check_secret()
    }
}

/// The settings as they are written in TOML.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Tables {
    name: NodeName,
    #[serde(default = "loopback", with = "addresses_as_text")]
    listen: Vec<Address>,
    #[serde(default, with = "addresses_as_text")]
    advertise: Vec<Address>,
    #[serde(default)]
    tags: Vec<Tag>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    state_dir: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    require_secret: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    insecure: bool,
    #[serde(default)]
    config: Config,
    #[serde(default)]
    driver: DriverConfig,
    #[serde(default)]
    tls: TlsConfig,
    #[serde(default)]
    discovery: DiscoveryConfig,
}

impl From<Tables> for Settings {
    fn from(tables: Tables) -> Self {
        let Tables {
            name,
            listen,
            advertise,
            tags,
            state_dir,
            config,
            driver,
            tls,
            discovery,
            require_secret,
            insecure,
        } = tables;
        let driver = DriverConfig { tls, discovery, require_secret, insecure, ..driver };
        Self { name, listen, advertise, tags, state_dir, config, driver }
    }
}

impl From<Settings> for Tables {
    fn from(settings: Settings) -> Self {
        let Settings { name, listen, advertise, tags, state_dir, config, driver } = settings;
        let tls = driver.tls.clone();
        let discovery = driver.discovery.clone();
        let DriverConfig { require_secret, insecure, .. } = driver;
        Self {
            name,
            listen,
            advertise,
            tags,
            state_dir,
            require_secret,
            insecure,
            config,
            driver,
            tls,
            discovery,
        }
    }
}

pub(crate) mod addresses_as_text {
    use partisan_proto::Address;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(list: &[Address], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(list.iter().map(ToString::to_string))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Address>, D::Error> {
        let texts = Vec::<String>::deserialize(from)?;
        texts.iter().map(|text| read(text)).collect()
    }

    /// Deserializes an optional single address.
    pub(crate) fn deserialize_one<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Address>, D::Error> {
        read(&String::deserialize(from)?).map(Some)
    }

    fn read<E: de::Error>(text: &str) -> Result<Address, E> {
        text.parse().map_err(|error| E::custom(format!("`{text}` is not a valid address: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_round_trip_through_toml() {
        let settings = Settings::new(NodeName::new("a@h").unwrap())
            .listen(["[::1]:0".parse().unwrap()])
            .state_dir("/tmp/x");
        let text = toml::to_string(&settings).unwrap();
        assert_eq!(Settings::from_toml(&text).unwrap(), settings);
    }

    #[test]
    fn a_later_call_does_not_drop_secrets_or_certificates() {
        let text = "name = 'a'\nconfig.secret = 'the present secret'\n\
                    config.previous_secret = 'the previous secret'\n\
                    tls = { certificate = 'c', key = 'k', authority = 'a' }";
        let protected = Settings::from_toml(text).unwrap();

        let later = protected.clone().config(Config::default()).driver(DriverConfig::default());
        assert_eq!(later, protected);

        // Explicit values win: a new secret replaces both old ones, but the TLS files stay.
        let text = "name = 'a'\nconfig.secret = 'another long secret'\ntls.encryption = 'required'";
        let other = Settings::from_toml(text).unwrap();
        let later = protected.clone().config(other.config.clone()).driver(other.driver.clone());
        let tls = TlsConfig { encryption: other.driver.tls.encryption, ..protected.driver.tls };
        assert_eq!((later.config, later.driver.tls), (other.config, tls));
    }

    #[test]
    fn unknown_keys_and_bad_addresses_are_errors_that_name_them() {
        let error = |text: &str| Settings::from_toml(text).unwrap_err().to_string();
        assert!(error("name='a'\nlisten_on=[]").contains("listen_on"));
        assert!(error("name='a'\n[driver]\nlane_bytes=1").contains("lane_bytes"));
        assert!(error("name='a'\n[config]\nsecrets='x'").contains("secrets"));
        assert!(error("name='a'\nlisten=['::1:9']").contains("::1:9"));
        assert!(error("listen=[]").contains("name"));
        assert!(error("name='a'\n[config.connections]\ndial_timeout=5").contains("\"1500ms\""));
    }

    #[test]
    fn values_out_of_range_are_found_by_validate() {
        let mut settings = Settings::new(NodeName::new("a@h").unwrap());
        settings.driver.read_chunk = 0;
        let error = settings.validate().unwrap_err().to_string();
        assert!(error.contains("driver.read_chunk"), "{error}");
    }
}
