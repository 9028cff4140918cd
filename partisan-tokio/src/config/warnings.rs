//! Settings and files that protect less than their owner may think.

use std::path::Path;

use crate::config::file::SettingsFile;
use crate::config::settings::Settings;
use crate::io::tls::EncryptionMode;

impl Settings {
    /// What an operator should know about these settings before the node serves others. The node
    /// logs it when it starts.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let is_proven = self.config.secret.is_some() || self.driver.tls.encrypts(false);
        let reached = self.listen.iter().find(|address| !address.is_loopback());
        let open = reached.filter(|_| !is_proven).map(|address| {
            format!(
                "anybody who reaches {address} can join this cluster and control its nodes, and \
                 nothing is encrypted; run `partisan secret` and give all nodes that secret"
            )
        });
        let is_short = self.driver.accept_backlog <= self.config.connections.max_pending;
        let backlog = is_short.then_some(
            "`driver.accept_backlog` is not above `connections.max_pending`, so idle connections can \
             keep other nodes out; raise it",
        );
        open.into_iter()
            .chain(self.tls_warning().into_iter().chain(backlog).map(Into::into))
            .chain(self.driver.unapplied.warnings())
            .collect()
    }

    fn tls_warning(&self) -> Option<&'static str> {
        let tls = &self.driver.tls;
        tls.certificate.as_ref()?;
        Some(match (tls.encryption, tls.authority.is_some(), self.config.secret.is_some()) {
            (EncryptionMode::Off, true, _) => {
                "`tls.authority` is not used, since `tls.encryption` is \"off\": no certificate is \
                 checked, and nothing is encrypted; remove `tls.encryption`"
            }
            (EncryptionMode::Off, false, _) => {
                "`tls.certificate` is not used, since `tls.encryption` is \"off\": nothing is \
                 encrypted; remove `tls.encryption`, and set `tls.authority`"
            }
            (_, false, false) => {
                "`tls.certificate` is not used without `tls.authority` or a secret: anybody can \
                 join, and nothing is encrypted; set `tls.authority`"
            }
            (_, false, true) => {
                "this node shows its certificate and checks none; set `tls.authority` once all \
                 nodes have certificates"
            }
            (EncryptionMode::Preferred, true, true) if tls.revocation_list.is_some() => {
                "a node with the secret needs no certificate if it does not encrypt, so a revoked \
                 one can return; set `tls.encryption` to \"required\""
            }
            (_, true, _) => return None,
        })
    }
}

impl SettingsFile {
    /// What to do if other users of this machine may use the secret in this file. `None` if they may
    /// not, and on systems other than Unix.
    #[must_use]
    pub fn secret_warning(path: &Path) -> Option<String> {
        let credentials = std::env::var_os("CREDENTIALS_DIRECTORY");
        let is_open = may_be_read(path, credentials.as_deref().map(Path::new));
        let path = path.display();
        is_open.then(|| {
            format!(
                "other users of this machine may use the secret in {path}; run: chmod 600 {path}"
            )
        })
    }
}

/// systemd gives a service its `credentials` by an access control list. The bits of the group then
/// show the mask of that list, and no right of the group.
#[cfg(unix)]
fn may_be_read(path: &Path, credentials: Option<&Path>) -> bool {
    use std::os::unix::fs::PermissionsExt;
    let is_within = |directory: &Path| {
        Some(path.canonicalize().ok()?.starts_with(directory.canonicalize().ok()?))
    };
    let others = if credentials.and_then(is_within) == Some(true) { 0o007 } else { 0o077 };
    std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & others != 0)
}

#[cfg(not(unix))]
fn may_be_read(_path: &Path, _credentials: Option<&Path>) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "config.secret = 'a shared secret!'\n";
    const CERTIFICATE: &str = "tls.certificate = 'c'\ntls.key = 'k'\n";
    const AUTHORITY: &str = "tls.authority = 'a'\n";
    const LIST: &str = "tls.revocation_list = 'l'\n";
    const OFF: &str = "tls.encryption = 'off'\n";
    const REACHED: &str = "listen = ['0.0.0.0:9000']\n";

    #[test]
    fn settings_that_protect_less_than_they_seem_to_are_warned_of() {
        let cases: [(&[&str], &[&str]); 12] = [
            (&[], &[]),
            (&[REACHED], &["partisan secret"]),
            (&[REACHED, SECRET], &[]),
            (&[REACHED, CERTIFICATE, AUTHORITY, LIST], &[]),
            (&[REACHED, SECRET, CERTIFICATE, AUTHORITY], &[]),
            (&[REACHED, CERTIFICATE, AUTHORITY, OFF], &["anybody", "`tls.authority` is not used"]),
            (&[SECRET, CERTIFICATE, AUTHORITY, OFF], &["`tls.authority` is not used"]),
            (&[SECRET, CERTIFICATE, OFF], &["`tls.certificate` is not used"]),
            (&[CERTIFICATE], &["`tls.certificate` is not used"]),
            (&[SECRET, CERTIFICATE], &["checks none"]),
            (&[SECRET, CERTIFICATE, AUTHORITY, LIST], &["a revoked one can return"]),
            (&["config.connections.max_pending = 1024"], &["accept_backlog"]),
        ];
        for (lines, expected) in cases {
            let told = Settings::from_toml(&format!("name = 'a'\n{}", lines.concat()));
            let told = told.unwrap().warnings();
            let fits = told.iter().zip(expected).all(|(told, expected)| told.contains(expected));
            assert!(fits && told.len() == expected.len(), "{lines:?}: {told:?}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_secret_that_others_may_read_is_a_warning_and_a_credential_is_not() {
        use std::os::unix::fs::PermissionsExt;
        let file = tempfile::NamedTempFile::new().unwrap();
        let set = |mode| std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
        set(0o600);
        assert_eq!(SettingsFile::secret_warning(file.path()), None);
        set(0o440);
        assert!(SettingsFile::secret_warning(file.path()).unwrap().contains("chmod 600"));
        assert!(!may_be_read(file.path(), file.path().parent()));
        assert!(may_be_read(file.path(), Some(Path::new(""))));
        set(0o444);
        assert!(may_be_read(file.path(), file.path().parent()));
    }
}
