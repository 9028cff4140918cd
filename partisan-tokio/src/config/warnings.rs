//! Warnings about insecure settings and file permissions.

use std::path::Path;

use crate::config::file::SettingsFile;
use crate::config::settings::Settings;
use crate::io::tls::EncryptionMode;

impl Settings {
    /// Warnings that an operator should see before the node goes into service. The node logs them
    /// at startup.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let exposed = self.listen.iter().find(|address| !address.is_loopback());
        let unauthenticated = exposed.filter(|_| self.driver.insecure).map(|address| {
            format!(
                "anybody who reaches {address} can join this cluster and control its nodes, and \
                 nothing is encrypted; run `partisan secret` and give all nodes that secret"
            )
        });
        let is_backlog_too_small =
            self.driver.accept_backlog <= self.config.connections.max_pending;
        let backlog = is_backlog_too_small.then_some(
            "`driver.accept_backlog` is not above `connections.max_pending`, so idle connections can \
             keep other nodes out; raise it",
        );
        unauthenticated
            .into_iter()
            .chain(self.tls_warning().into_iter().chain(backlog).map(Into::into))
            .chain(self.driver.unapplied.warnings())
            .collect()
    }

    fn tls_warning(&self) -> Option<&'static str> {
        let tls = &self.driver.tls;
        // All of these warnings are about a configured certificate.
        tls.certificate.as_ref()?;

        Some(match (tls.encryption, &tls.authority) {
            (_, Some(_)) => return None,
            (EncryptionMode::Off, None) => {
                "`tls.certificate` is not used, since `tls.encryption` is \"off\": nothing is \
                 encrypted; remove `tls.encryption`, and set `tls.authority`"
            }
            (_, None) => {
                "this node shows its certificate and checks none; set `tls.authority` once all \
                 nodes have certificates"
            }
        })
    }
}

impl SettingsFile {
    /// Returns a warning if other users of this machine can access this secret file. Read access
    /// for the file's group is allowed. On systems other than Unix, this is always `None`.
    #[must_use]
    pub fn secret_warning(path: &Path) -> Option<String> {
        let is_open = is_exposed(path);
        let path = path.display();
        is_open.then(|| {
            format!(
                "other users of this machine may use the secret in {path}; run: chmod 600 {path}"
            )
        })
    }
}

/// Group read access is allowed, because Kubernetes (`fsGroup`) and systemd (`LoadCredential=`) use
/// it to give a secret to a service that does not own the file.
#[cfg(unix)]
fn is_exposed(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o027 != 0)
}

#[cfg(not(unix))]
fn is_exposed(_path: &Path) -> bool {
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
    const EXPOSED: &str = "listen = ['0.0.0.0:9000']\n";

    #[test]
    fn insecure_settings_cause_warnings() {
        // The lines of a file, and a part of each warning that it causes.
        let cases: [(&[&str], &[&str]); 8] = [
            (&[], &[]),
            (&[EXPOSED, "insecure = true"], &["partisan secret"]),
            (&[EXPOSED, SECRET], &[]),
            (&[EXPOSED, CERTIFICATE, AUTHORITY, LIST], &[]),
            (&[EXPOSED, SECRET, CERTIFICATE, AUTHORITY], &[]),
            (&[SECRET, CERTIFICATE, OFF], &["`tls.certificate` is not used"]),
            (&[SECRET, CERTIFICATE], &["checks none"]),
            (&["config.connections.max_pending = 1024"], &["accept_backlog"]),
        ];

        for (lines, expected) in cases {
            let warnings = Settings::from_toml(&format!("name = 'a'\n{}", lines.concat()));
            let warnings = warnings.unwrap().warnings();
            let fits = warnings
                .iter()
                .zip(expected)
                .all(|(warnings, expected)| warnings.contains(expected));
            assert!(fits && warnings.len() == expected.len(), "{lines:?}: {warnings:?}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn secret_file_permissions_beyond_group_read_cause_a_warning() {
        use std::os::unix::fs::PermissionsExt;
        let file = tempfile::NamedTempFile::new().unwrap();
        let set = |mode| std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();

        for (mode, is_warned) in [(0o600, false), (0o440, false), (0o660, true), (0o444, true)] {
            set(mode);
            assert_eq!(SettingsFile::secret_warning(file.path()).is_some(), is_warned, "{mode:o}");
        }
    }
}
