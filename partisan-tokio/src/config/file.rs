//! Reading settings files and secret files, in UTF-8 or UTF-16.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use partisan_proto::config::Secret;
use partisan_proto::processes::leases::LeaseOptions;
use partisan_proto::types::Tag;
use partisan_proto::{Address, Config, NodeName};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::config::complaint::{decode, format_error};
use crate::config::discovery::DiscoveryConfig;
use crate::config::driver::DriverConfig;
use crate::config::layers::Layers;
use crate::config::leases::{LeaseKeys, optional_duration};
use crate::config::settings::{Settings, addresses_as_text, loopback};
use crate::config::unapplied::Unapplied;
use crate::io::files::disk::read_bounded;
use crate::io::tls::TlsConfig;
use crate::types::error::StartError;
use crate::types::excerpt::path_of_secret;

/// The maximum size of a settings file or a secret file, in MiB.
const MAX_FILE_MIB: u64 = 1;
/// The maximum path length in bytes, as on Linux. It bounds the errors that quote paths.
const PATH_MAX: usize = 4096;
/// The default `stop_grace`. It keeps a whole shutdown within Kubernetes' default of 30 s.
const STOP_GRACE: Duration = Duration::from_secs(3);

/// A service's settings file: the node's [`Settings`] plus the service-level keys. `Service::start`
/// reads it and applies all keys. [`Node::start`](crate::Node::start) applies only `settings`, and
/// warns about the others.
///
/// The file is TOML in UTF-8, or in UTF-16 as some editors save it, and at most 1 MiB. A leading
/// `~` in a path means the home directory. Errors name the file, the line and the key, and say what
/// to write instead. They never contain a secret.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct SettingsFile {
    /// The settings of the node, with the secrets of `secret_file` and `previous_secret_file`.
    pub settings: Settings,
    /// The addresses of the nodes to join.
    pub join: Vec<Address>,
    /// The path of the control socket.
    pub control: Option<PathBuf>,
    /// The address on which the node serves HTTP: see `Node::serve_http`.
    pub http: Option<Address>,
    /// The host names that the HTTP server accepts, besides `localhost` and IP addresses.
    pub http_hosts: Vec<String>,
    /// Whether clients beyond loopback get the live page, and not only the probes and the metrics.
    pub http_public_page: bool,
    /// The voters and the lease duration: the `[leases]` table.
    pub leases: Option<LeaseOptions>,
    /// How long the application's work may continue after a shutdown is requested.
    pub stop_grace: Duration,
    pub(crate) has_explicit_stop_grace: bool,
    /// The file from which the secret in `settings` was read.
    pub secret_file: Option<PathBuf>,
    /// The file from which the previous secret was read.
    pub previous_secret_file: Option<PathBuf>,
    /// The environment variables that begin with `PARTISAN_` but match no setting. Filled in by
    /// [`SettingsFile::read_with_variables`].
    pub unknown_variables: Vec<String>,
}

/// The keys of the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Keys {
    pub(super) name: Option<NodeName>,
    #[serde(default = "loopback", with = "addresses_as_text")]
    listen: Vec<Address>,
    #[serde(default, with = "addresses_as_text")]
    advertise: Vec<Address>,
    #[serde(default)]
    tags: Vec<Tag>,
    state_dir: Option<PathBuf>,
    #[serde(default, with = "addresses_as_text")]
    join: Vec<Address>,
    control: Option<PathBuf>,
    #[serde(default, deserialize_with = "addresses_as_text::deserialize_one")]
    http: Option<Address>,
    #[serde(default)]
    http_hosts: Vec<String>,
    #[serde(default)]
    http_public_page: bool,
    secret_file: Option<PathBuf>,
    previous_secret_file: Option<PathBuf>,
    #[serde(default)]
    insecure: bool,
    #[serde(default)]
    require_secret: bool,
    #[serde(default, deserialize_with = "optional_duration")]
    stop_grace: Option<Duration>,
    leases: Option<LeaseKeys>,
    #[serde(rename = "app")]
    _app: Option<IgnoredAny>,
    #[serde(default)]
    config: Config,
    #[serde(default)]
    driver: DriverConfig,
    #[serde(default)]
    tls: TlsConfig,
    #[serde(default)]
    discovery: DiscoveryConfig,
}

impl Keys {
    pub(super) fn into_file(
        self,
        name: NodeName,
        unknown_variables: Vec<String>,
    ) -> Result<SettingsFile, StartError> {
        let keys = self.service_keys();
        let Self { listen, advertise, tags, state_dir, config, mut driver, .. } = self;
        driver.unapplied =
            Unapplied { keys, variables: unknown_variables.clone(), ..Unapplied::default() };
        driver.require_secret = self.require_secret;
        driver.insecure = self.insecure;
        let leases = self.leases.map(|keys| keys.into_options(&name)).transpose()?;
        driver.tls = self.tls.with_full_paths()?;
        driver.discovery = self.discovery.with_full_path()?;

        let expand_path =
            |path: Option<PathBuf>| path.as_deref().map(SettingsFile::full_path).transpose();
        let expand_secret_path =
            |path: Option<PathBuf>| path.as_deref().map(full_path_of_secret).transpose();
        let state_dir = expand_path(state_dir)?;
        let control = expand_path(self.control)?;
        let secret_file = expand_secret_path(self.secret_file)?;
        let previous_secret_file = expand_secret_path(self.previous_secret_file)?;

        let mut settings = Settings { name, listen, advertise, tags, state_dir, config, driver };
        if let Some(path) = &secret_file {
            settings = settings.secret_file(path)?;
        }
        if let Some(path) = &previous_secret_file {
            settings = settings.previous_secret_file(path)?;
        }

        Ok(SettingsFile {
            settings,
            join: self.join,
            control,
            http: self.http,
            http_hosts: self.http_hosts,
            http_public_page: self.http_public_page,
            leases,
            stop_grace: self.stop_grace.unwrap_or(STOP_GRACE),
            has_explicit_stop_grace: self.stop_grace.is_some(),
            secret_file,
            previous_secret_file,
            unknown_variables,
        })
    }

    /// The service-level keys that are set, which [`Settings`] cannot hold.
    fn service_keys(&self) -> Vec<&'static str> {
        let keys = [
            ("join", !self.join.is_empty()),
            ("control", self.control.is_some()),
            ("http", self.http.is_some()),
            ("http_hosts", !self.http_hosts.is_empty()),
            ("http_public_page", self.http_public_page),
            ("leases", self.leases.is_some()),
            ("stop_grace", self.stop_grace.is_some()),
        ];
        keys.into_iter().filter_map(|(key, is_set)| is_set.then_some(key)).collect()
    }
}

impl SettingsFile {
    /// Reads a settings file, and the secret files that it names. A `name` given here takes
    /// precedence over the one in the file.
    ///
    /// # Errors
    /// [`StartError::SettingsFile`] when one of the files cannot be read, [`StartError::Settings`]
    /// for a mistake in the settings, [`StartError::NoName`], [`StartError::NoHome`].
    pub fn read(path: impl AsRef<Path>, name: Option<NodeName>) -> Result<Self, StartError> {
        Self::read_with_variables(Some(path.as_ref()), name, [])
    }

    /// Reads the settings from environment variables and from a file, if one is given. Variables
    /// take precedence over the file, and a `name` given here over both.
    ///
    /// A key's variable name is `PARTISAN_` followed by the key in uppercase, with `_` for `.` and
    /// `-`, and without `config.`. Examples are `PARTISAN_LISTEN`, `PARTISAN_TLS_ENCRYPTION` and
    /// `PARTISAN_CLUSTER`. Lists are comma-separated. Empty variables are ignored.
    ///
    /// ```
    /// # use partisan_tokio::SettingsFile;
    /// let variables = [("PARTISAN_NAME", "store-1"), ("PARTISAN_DRIVER_READ_CHUNK", "4096")];
    /// let variables = variables.map(|(name, value)| (name.into(), value.into()));
    /// let settings = SettingsFile::read_with_variables(None, None, variables)?.settings;
    /// assert_eq!(settings.driver.read_chunk, 4096);
    /// # Ok::<(), partisan_tokio::StartError>(())
    /// ```
    ///
    /// # Errors
    /// As [`SettingsFile::read`]; [`StartError::Settings`] also for a mistake in a variable, and
    /// [`StartError::Nameless`].
    pub fn read_with_variables(
        path: Option<&Path>,
        name: Option<NodeName>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, StartError> {
        let mut layers = Layers::default();
        layers.variables.extend(variables);
        path.map(|path| layers.add_file(path)).transpose()?;
        layers.refuse_app()?;
        Ok(layers.read(name)?.0)
    }

    /// Replaces a leading `~` with the home directory. Write `./~` for a directory whose name is
    /// `~`.
    ///
    /// # Errors
    /// [`StartError::NoHome`] when the home directory is unknown. This includes `~user`, the home
    /// directory of another user. [`StartError::Settings`] for a path of more than 4,096 bytes.
    pub fn full_path(path: &Path) -> Result<PathBuf, StartError> {
        let length = path.as_os_str().len();
        if length > PATH_MAX {
            return Err(settings_error(format!(
                "a path has {length} bytes; the limit is {PATH_MAX}"
            )));
        }
        let Some(first) = path.iter().next().filter(|first| first.as_encoded_bytes()[0] == b'~')
        else {
            return Ok(path.to_owned());
        };
        // `~user` is not supported, so anything but a lone `~` is an error.
        let home = std::env::home_dir().filter(|home| first == "~" && !home.as_os_str().is_empty());
        let home = home.ok_or_else(|| StartError::NoHome { path: path.to_owned() })?;
        Ok(home.join(path.iter().skip(1).collect::<PathBuf>()))
    }
}

impl Settings {
    /// Reads the secret of the cluster from a file. White space at the beginning and the end is
    /// ignored. The node does not start if all users of this machine can access the file: see
    /// [`DriverConfig::allow_open_secret_files`].
    ///
    /// # Errors
    /// [`StartError::SettingsFile`] when the file cannot be read.
    pub fn secret_file(mut self, path: impl AsRef<Path>) -> Result<Self, StartError> {
        self.config.secret = Some(self.read_secret(path.as_ref())?);
        Ok(self)
    }

    /// Like [`Settings::secret_file`], for the previous secret, which the node also accepts during
    /// a rotation. An empty file means no previous secret.
    ///
    /// # Errors
    /// [`StartError::SettingsFile`] when the file cannot be read.
    pub fn previous_secret_file(mut self, path: impl AsRef<Path>) -> Result<Self, StartError> {
        let secret = self.read_secret(path.as_ref())?;
        self.config.previous_secret = Some(secret).filter(|secret| !secret.0.is_empty());
        Ok(self)
    }

    fn read_secret(&mut self, path: &Path) -> Result<Secret, StartError> {
        let path = full_path_of_secret(path)?;
        let failed = |error| StartError::SettingsFile { path: path_of_secret(&path), error };
        let text =
            read_bounded(&path, MAX_FILE_MIB).and_then(|bytes| decode(&bytes)).map_err(failed)?;
        if let Some(warning) = SettingsFile::secret_warning(&path) {
            tracing::warn!("{warning}");
        }
        let secret = Secret(text.trim().to_owned());
        self.driver.unapplied.secrets.note_file(&secret, &path);
        Ok(secret)
    }
}

/// Like [`SettingsFile::full_path`], but redacts the path in errors, in case it is the secret.
fn full_path_of_secret(path: &Path) -> Result<PathBuf, StartError> {
    SettingsFile::full_path(path).map_err(|error| match error {
        StartError::NoHome { path } => StartError::NoHome { path: path_of_secret(&path) },
        other => other,
    })
}

/// Reads a text file in any of the supported encodings.
pub(crate) fn read_text(path: &Path) -> Result<String, StartError> {
    let failed = |error| StartError::SettingsFile { path: path.to_owned(), error };
    decode(&read_bounded(path, MAX_FILE_MIB).map_err(failed)?).map_err(failed)
}

impl TlsConfig {
    /// Replaces a leading `~` in all paths with the home directory.
    pub(crate) fn with_full_paths(mut self) -> Result<Self, StartError> {
        for path in
            [&mut self.certificate, &mut self.key, &mut self.authority, &mut self.revocation_list]
        {
            *path = path.as_deref().map(SettingsFile::full_path).transpose()?;
        }
        Ok(self)
    }
}

/// Parses the text of a settings file. The parser's own error is never returned, because it holds
/// the whole text, including secrets.
pub(crate) fn parse<T: DeserializeOwned>(file: &Path, text: &str) -> Result<T, StartError> {
    toml::from_str(text).map_err(|error| settings_error(format_error::<T>(file, text, &error)))
}

/// Wraps a fully formatted error message in [`StartError::Settings`].
pub(crate) fn settings_error(text: String) -> StartError {
    StartError::Settings(Box::new(serde::de::Error::custom(text)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn read(bytes: impl AsRef<[u8]>) -> Result<SettingsFile, StartError> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p.toml");
        fs::write(&path, bytes).unwrap();
        SettingsFile::read(path, None)
    }

    #[test]
    fn reads_utf8_and_utf16_with_or_without_a_byte_order_mark() {
        let text = "name = \"knoten-\u{fc}\"\r\njoin = [\"10.0.0.1:9000\"]\r\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2], mark: &str| -> Vec<u8> {
            format!("{mark}{text}").encode_utf16().flat_map(bytes).collect()
        };

        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16(u16::to_le_bytes, "\u{feff}"),
            utf16(u16::to_be_bytes, "\u{feff}"),
            utf16(u16::to_le_bytes, ""),
            utf16(u16::to_be_bytes, ""),
            text.replace("\r\n", "\r").into_bytes(),
        ] {
            let file = read(&bytes).unwrap();
            assert_eq!(file.settings.name.as_str(), "knoten-\u{fc}");
            assert_eq!(file.join, ["10.0.0.1:9000".parse().unwrap()]);
        }

        let error = read(b"name = 'a'\n# caf\xe9\n").unwrap_err().to_string();
        assert!(error.contains("line 2") && error.contains("save it as UTF-8"), "{error}");
    }

    #[test]
    fn no_typo_leaks_a_secret_into_an_error() {
        // `S` stands for the secret.
        let typos = [
            "secret = S",
            "secret = \"S",
            "secret = “S”",
            "secret: \"S\"",
            "secret \"S\"",
            "secret = [\"S\"]",
            "secret = { a = \"S\" }",
            "secret = \"S\" x",
            "secret = \"S\\q\"",
            "secret =\n\"S\"",
            "secret = \"\"\"\nS",
            "secret = \"S\"\nsecret = \"S\"",
            "previous-secret = \"S\"",
            "secrte = \"S\"",
            "passphrase = S",
            "S",
            "cluster = 5 # was S",
            "cluster = \"a\" secrte = \"S\"",
            "relay = { ttl = \"x\", secret = \"S\" }",
            "[driver]\nsecret = \"S\"",
            "[tls]\nkey = S",
        ];
        let inline = ["config = { secret = \"S\", cluster = 5 }", "config = [{ secret = \"S\" }]"];
        let texts = typos.map(|typo| format!("[config]\n{typo}"));

        for text in texts.iter().map(String::as_str).chain(inline) {
            for secret in ["hush hush, not a word", "hush0123456789abcdef=", "hush.1.2.3.4.5.6.7"] {
                let text = format!("name = 'a'\n{}\n", text.replace('S', secret));
                for error in [read(&text).unwrap_err(), Settings::from_toml(&text).unwrap_err()] {
                    let message = format!("{error} {error:?}");
                    assert!(
                        !message.contains("hush") && message.contains(", line "),
                        "{text}{message}"
                    );
                }
            }
        }

        let error = read("name = 'a'\n[config]\nsecret = 12345678901234567").unwrap_err();
        assert!(!error.to_string().contains("1234"), "{error}");
        let error = Settings::new("a".parse().unwrap()).secret_file("hush hush, not a word");
        assert!(!format!("{error:?}").contains("hush"), "{error:?}");
    }

    #[test]
    fn oversized_files_and_lines_give_short_errors() {
        let error = read(vec![b'#'; (1 << 20) + 1]).unwrap_err().to_string();
        assert!(error.contains("more than 1 MiB"), "{error}");
        #[cfg(unix)]
        assert!(Settings::new("a".parse().unwrap()).secret_file("/dev/zero").is_err());

        // `L` stands for the long text.
        let long = "x y ".repeat(10_000);
        for line in ["L", "L = 1", "'L' = 1", "name = L", "name = 'L'", "join = ['L']", "http = 'L"]
        {
            let error = read(line.replace('L', &long)).unwrap_err().to_string();
            assert!(error.len() < 1_500, "{line}: {}", error.len());
        }

        for key in ["state_dir", "secret_file", "tls.certificate", "discovery.file"] {
            let error = read(format!("name = 'a'\n{key} = '{long}'")).unwrap_err().to_string();
            assert!(error.contains("a path has 40000 bytes"), "{key}: {error}");
        }
    }

    #[test]
    fn a_tilde_is_the_home_directory() {
        let home = std::env::home_dir().unwrap();
        let file = read("name='a'\nstate_dir='~/state'\ncontrol='~/a.sock'\n");
        let file = file.unwrap();
        assert_eq!(file.settings.state_dir, Some(home.join("state")));
        assert_eq!(file.control, Some(home.join("a.sock")));

        let error = read("name='a'\nsecret_file='~/no.such'\n").unwrap_err().to_string();
        assert!(error.contains(home.join("no.such").to_str().unwrap()), "{error}");
        let error = read("name='a'\nstate_dir='~nobody/state'\n").unwrap_err().to_string();
        assert!(error.contains("~nobody/state"), "{error}");

        assert_eq!(SettingsFile::full_path(Path::new("./~")).unwrap(), Path::new("./~"));
        assert_eq!(SettingsFile::full_path(Path::new("")).unwrap(), Path::new(""));
    }

    #[test]
    fn no_way_of_reading_settings_silently_ignores_a_secret_file() {
        let directory = tempfile::tempdir().unwrap();
        let [file, path] = ["p.toml", "secret"].map(|name| directory.path().join(name));
        let secret = Some(Secret("0123456789abcdef".into()));
        for key in ["secret_file", "previous_secret_file"] {
            let text = format!("name = 'a'\n{key} = '{}'\n", path.display());
            fs::write(&file, &text).unwrap();
            let variable = [(format!("PARTISAN_{}", key.to_uppercase()).into(), (&path).into())];
            let both = || {
                let name = NodeName::new("a").ok();
                let of_variable = SettingsFile::read_with_variables(None, name, variable.clone());
                [SettingsFile::read(&file, None), of_variable]
            };

            // The secret file does not exist yet.
            assert!(both().iter().all(|it| matches!(it, Err(StartError::SettingsFile { .. }))));

            fs::write(&path, "0123456789abcdef\n").unwrap();
            for read in both().map(Result::unwrap) {
                let config = read.settings.config;
                let used =
                    if key == "secret_file" { config.secret } else { config.previous_secret };
                assert_eq!(used, secret);
                assert_eq!(read.secret_file.or(read.previous_secret_file).as_ref(), Some(&path));
            }

            // These two do not load secret files, so they must reject the key.
            for refused in [Settings::from_file(&file), Settings::from_toml(&text)] {
                assert!(refused.unwrap_err().to_string().contains(key));
            }

            // Only the previous secret may be empty.
            partisan_test_features::write_private(&path, "\n");
            let is_valid = both().map(|read| read.unwrap().settings.validate().is_ok());
            assert_eq!(is_valid, [key != "secret_file"; 2]);
            fs::remove_file(&path).unwrap();
        }
    }

    #[test]
    fn a_secret_does_not_depend_on_the_encoding_of_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        let settings = || Settings::new(NodeName::new("a").unwrap());
        let secret = "0123456789abcdef";
        let utf16: Vec<u8> =
            format!("\u{feff}{secret}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();

        for bytes in [format!("{secret}\n").into_bytes(), format!("\u{feff}{secret}").into(), utf16]
        {
            fs::write(&path, bytes).unwrap();
            let read = settings().secret_file(&path).unwrap();
            assert_eq!(read.config.secret, Some(Secret(secret.into())));
        }
    }
}
