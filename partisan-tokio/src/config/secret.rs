//! Refuses the settings that would leave a node open by mistake.

use std::ffi::OsString;
use std::path::Path;

use partisan_proto::Address;
use partisan_proto::config::Secret;
use partisan_proto::internals::config::security::check_closed;
use partisan_proto::types::{ConfigError, Host};

use crate::config::file::settings_error;
use crate::config::settings::Settings;
use crate::types::error::StartError;

const SECRET: &str = "PARTISAN_SECRET";

/// What was noticed about the sources of the secrets, when they were read.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecretSources {
    /// The variable that should have held the secret or its path.
    empty_variable: Option<&'static str>,
    /// The secrets from files that all users can access, each with its error.
    open_files: Vec<(Secret, String)>,
}

/// Whether a node's peers must authenticate, or need not because the node is meant to be open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Closure {
    pub(crate) is_authenticating: bool,
    pub(crate) is_insecure: bool,
    pub(crate) is_isolated: bool,
}

impl Closure {
    /// Checks the addresses at which the node listens, or which it advertises.
    pub(crate) fn check<'a>(
        self,
        addresses: impl IntoIterator<Item = &'a Address>,
    ) -> Result<(), ConfigError> {
        if self.is_isolated {
            return Ok(());
        }
        check_closed(addresses, self.is_authenticating, self.is_insecure)
    }
}

impl SecretSources {
    pub(super) fn note_variables(&mut self, variables: &[(OsString, OsString)]) {
        let is_empty = |wanted: &&str| {
            variables
                .iter()
                .any(|(name, value)| name == wanted && value.to_string_lossy().trim().is_empty())
        };
        self.empty_variable =
            [SECRET, "PARTISAN_SECRET_FILE"].into_iter().find(is_empty).or(self.empty_variable);
    }

    pub(super) fn note_file(&mut self, secret: &Secret, path: &Path) {
        self.open_files.extend(open_file_error(path).map(|error| (secret.clone(), error)));
    }

    /// Adds what was noticed about a lower layer of the settings.
    pub(super) fn inherit(&mut self, base: &Self) {
        self.empty_variable = self.empty_variable.or(base.empty_variable);
        self.open_files.extend_from_slice(&base.open_files);
    }
}

impl Settings {
    /// Whether peers must authenticate with a secret or a certificate.
    pub(super) const fn is_authenticating(&self) -> bool {
        self.config.secret.is_some() || self.driver.tls.authority.is_some()
    }

    pub(crate) const fn closure(&self) -> Closure {
        Closure {
            is_authenticating: self.is_authenticating(),
            is_insecure: self.driver.insecure,
            is_isolated: self.driver.network.is_some(),
        }
    }

    /// Checks that the node has the secret that it is meant to have, and that it keeps strangers out.
    pub(super) fn check_secret(&self) -> Result<(), StartError> {
        let sources = &self.driver.unapplied.secrets;
        // An empty variable is harmless if a secret or a CA comes from another source.
        if let Some(name) = sources.empty_variable.filter(|_| !self.is_authenticating()) {
            return Err(settings_error(format!(
                "{name} is empty, so this node would have no secret; give all nodes the output of \
                 `partisan secret`, or unset the variable"
            )));
        }
        if self.driver.require_secret && !self.is_authenticating() {
            return Err(settings_error(format!(
                "`require_secret` is set, but this node has no secret and checks no certificates; set \
                 {SECRET}, `secret_file` or `tls.authority`"
            )));
        }

        let secrets = [&self.config.secret, &self.config.previous_secret];
        // An empty file of the previous secret counts too, because a rotation would fail on it.
        let in_use = sources.open_files.iter().find(|(secret, _)| {
            secrets.iter().any(|it| it.as_ref().map_or(secret.0.is_empty(), |it| it == secret))
        });
        let key_error = || open_file_error(self.driver.tls.key.as_ref()?);
        if !self.driver.allow_open_secret_files
            && let Some(error) = in_use.map(|(_, error)| error.clone()).or_else(key_error)
        {
            return Err(settings_error(format!(
                "{error}, or set `driver.allow_open_secret_files`"
            )));
        }

        // The start checks the host names in `listen`, once they are resolved.
        let listen = self.listen.iter().filter(|address| matches!(address.host, Host::Ip(_)));
        Ok(self.closure().check(listen.chain(&self.advertise))?)
    }
}

/// The error for a file with a secret or a key that every user can write, or can read unless its mount is
/// read-only. Docker and Kubernetes mount such files for one container.
#[cfg(unix)]
#[cfg_attr(not(feature = "service"), allow(unreachable_pub, reason = "`service` exports it"))]
#[must_use]
pub fn open_file_error(path: &Path) -> Option<String> {
    use std::os::unix::fs::PermissionsExt;

    use rustix::fs::{StatVfsMountFlags, statvfs};

    let mode =
        std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?.permissions().mode();
    let is_read_only =
        || statvfs(path).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY));
    let access = match mode & 0o006 {
        0 => return None,
        0o004 if is_read_only() => return None,
        0o004 => "read",
        _ => "write",
    };
    let path = path.display();
    Some(format!("every user of this machine can {access} {path}; run `chmod o-rw {path}`"))
}

/// Other systems have no such permission bits.
#[cfg(not(unix))]
#[cfg_attr(not(feature = "service"), allow(unreachable_pub, reason = "`service` exports it"))]
#[must_use]
pub const fn open_file_error(_path: &Path) -> Option<String> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "config.secret = 'a shared secret!'\n";
    const CERTIFICATE: &str = "tls.certificate = 'c'\ntls.key = 'k'\n";
    const AUTHORITY: &str = "tls.authority = 'a'\n";
    const EXPOSED: &str = "listen = ['0.0.0.0:9000']\n";
    const INSECURE: &str = "insecure = true\n";

    #[test]
    fn settings_that_leave_a_node_open_by_mistake_are_errors() {
        // The lines of a file, and a part of its error.
        let cases: [(&[&str], Option<&str>); 14] = [
            (&[], None),
            (&[EXPOSED, SECRET], None),
            (&[EXPOSED, INSECURE], None),
            (&[EXPOSED, CERTIFICATE, AUTHORITY], None),
            (&[EXPOSED, CERTIFICATE, SECRET], None),
            (&[EXPOSED], Some("`partisan secret`, or set `insecure`")),
            (&["advertise = ['db1.example:9000']"], Some("db1.example:9000 could join")),
            (&[INSECURE, SECRET], Some("`insecure` is set beside")),
            (&[INSECURE, CERTIFICATE, AUTHORITY], Some("`insecure` is set beside")),
            (&[INSECURE, "require_secret = true"], Some("`require_secret` is set")),
            (&[CERTIFICATE], Some("neither `tls.authority` nor a secret")),
            (
                &[CERTIFICATE, AUTHORITY, "tls.encryption = 'off'"],
                Some("no certificate would be checked"),
            ),
            (&["state_dir = '${STATE_DIRECTORY}/a'"], Some("`state_dir` refers to a variable")),
            (&["tags = ['a', '${ZONE:-b}']"], Some("`tags` refers to a variable")),
        ];
        for (lines, expected) in cases {
            let settings = Settings::from_toml(&format!("name = 'a'\n{}", lines.concat())).unwrap();
            let error = settings.validate().err().map(|error| error.to_string());
            let fits = match (&error, expected) {
                (Some(error), Some(part)) => error.contains(part),
                (error, expected) => error.is_none() && expected.is_none(),
            };
            assert!(fits, "{lines:?}: {error:?}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_secret_or_key_file_that_is_open_to_all_is_an_error_unless_that_is_allowed() {
        use std::os::unix::fs::PermissionsExt;

        let [file, empty] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&file, "a shared secret!").unwrap();
        for (mode, is_valid) in [(0o600, true), (0o660, true), (0o644, false), (0o602, false)] {
            std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
            let plain =
                Settings::from_toml(&format!("name = 'a'\n{CERTIFICATE}{AUTHORITY}")).unwrap();
            let mut with_key = plain.clone();
            with_key.driver.tls.key = Some(file.path().into());

            std::fs::set_permissions(&empty, PermissionsExt::from_mode(mode)).unwrap();
            let with_previous = plain.clone().previous_secret_file(&empty).unwrap();

            for mut settings in [plain.secret_file(&file).unwrap(), with_key, with_previous] {
                assert_eq!(settings.validate().is_ok(), is_valid, "{mode:o}");
                settings.driver.allow_open_secret_files = true;
                settings.validate().unwrap();
            }
        }
    }
}
