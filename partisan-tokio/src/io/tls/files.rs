//! A snapshot of the certificate, key, CA and CRL files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use partisan_proto::internals::types::ordered::OrderedSet;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::config::TlsConfig;
use super::parts::{Item, Kind, Position, items};
use super::x509::RevocationList;
use crate::io::files::disk::read_bounded;
use crate::types::error::StartError;
use crate::types::excerpt::path_of_secret;

/// The maximum file size, in MiB. A CRL of this size has about 300,000 entries.
const MAX_FILE_MIB: u64 = 16;

/// The files of an identity.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Files {
    pub(super) certificate: File,
    pub(super) key: File,
    pub(super) authority: Option<File>,
    pub(super) revocation_list: Option<File>,
}

impl Files {
    /// Reads the configured files. `None` if none are configured.
    pub(super) fn read(config: &TlsConfig) -> Option<Self> {
        let read = |setting, path: &Option<PathBuf>| Some(File::read(setting, path.as_ref()?));
        let certificate = read("certificate", &config.certificate)?;
        let mut key = read("key", &config.key)?;
        // Redact a path that cannot be read, because it may be the key itself.
        if key.content.is_err() {
            key.path = path_of_secret(&key.path);
        }
        let authority = read("authority", &config.authority);
        let revocation_list = read("revocation_list", &config.revocation_list);
        Some(Self { certificate, key, authority, revocation_list })
    }

    /// Returns a warning for each unused item in the files. One file may serve several settings.
    pub(super) fn unused(&self) -> Result<Vec<String>, StartError> {
        type IsWanted = fn(Kind) -> bool;
        let is_certificate: IsWanted = |kind| kind == Kind::Certificate;
        // For each setting: its file, the kind of item that it uses, and how many of them.
        let settings: [(_, IsWanted, _); 4] = [
            (Some(&self.certificate), is_certificate, usize::MAX),
            (Some(&self.key), |kind| matches!(kind, Kind::Key(_)), 1),
            (self.authority.as_ref(), is_certificate, usize::MAX),
            (self.revocation_list.as_ref(), |kind| kind == Kind::RevocationList, usize::MAX),
        ];

        let mut used = OrderedSet::new();
        let mut others = Vec::new();
        for (file, is_wanted, mut remaining) in settings {
            let Some(file) = file else { continue };
            for item in file.items()? {
                if is_wanted(item.kind) && remaining > 0 {
                    remaining -= 1;
                    used.insert(item.der);
                } else {
                    others.push((file, item));
                }
            }
        }

        // Do not warn about an item that another setting uses, as when both name one file.
        others.retain(|(_, item)| !used.contains(&item.der));
        let warnings =
            others.iter().map(|(file, item)| file.warning(item.position, why_unused(item.kind)));
        Ok(warnings.collect())
    }

    /// Yields every mix of these files and the `old` ones, those with the fewest old files first.
    /// The three bits select the old certificate and key, the old CAs and the old CRLs.
    pub(super) fn mixed_with(&self, old: &Self) -> impl Iterator<Item = Self> {
        [0b100, 0b010, 0b001, 0b110, 0b101, 0b011].into_iter().map(move |old_parts: u8| {
            let from = |item: u8| if old_parts & item == 0 { self } else { old };
            Self {
                certificate: from(0b100).certificate.clone(),
                key: from(0b100).key.clone(),
                authority: from(0b010).authority.clone(),
                revocation_list: from(0b001).revocation_list.clone(),
            }
        })
    }
}

/// One file. Unlike the errors of the PEM reader, its errors never quote the content, because any
/// of the files may contain a private key.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct File {
    /// The key of `[tls]` that names the file.
    setting: &'static str,
    path: PathBuf,
    content: Result<Arc<[u8]>, (io::ErrorKind, String)>,
}

impl File {
    fn read(setting: &'static str, path: &Path) -> Self {
        let content = read_bounded(path, MAX_FILE_MIB).map(Arc::from);
        let content = content.map_err(|error| (error.kind(), error.to_string()));
        // Redact the path if the user has pasted PEM into the setting, because it may hold a key.
        let is_content = path.to_string_lossy().contains("-----BEGIN");
        let path = if is_content { path_of_secret(path) } else { path.to_owned() };
        Self { setting, path, content }
    }

    /// The certificates in the file and their positions. Fails if there are none.
    pub(super) fn certificates(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, Vec<Position>), StartError> {
        let all = self.all(Kind::Certificate, "it contains no certificate in PEM or DER")?;
        Ok(all.into_iter().map(|item| (item.der.into(), item.position)).unzip())
    }

    /// The first key in the file.
    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, StartError> {
        let items = self.items()?;
        let is_encrypted = items.iter().any(|item| item.kind == Kind::EncryptedKey);
        let key = items.into_iter().find_map(|item| match item.kind {
            Kind::Key(format) => PrivateKeyDer::from_pem(format, item.der),
            _ => None,
        });
        key.ok_or_else(|| {
            self.unusable(match is_encrypted {
                true => "the key has a password; remove it: openssl pkey -in OLD -out NEW",
                false => "it contains no private key in PEM",
            })
        })
    }

    /// The CRLs in the file and their positions. Fails if there are none.
    pub(super) fn revocation_lists(
        &self,
    ) -> Result<(Vec<RevocationList>, Vec<Position>), StartError> {
        let all = self.all(Kind::RevocationList, "it contains no revocation list in PEM or DER")?;
        let read = |item: &Item| Some((RevocationList::read(&item.der)?, item.position));
        Ok(all.iter().filter_map(read).unzip())
    }

    /// Formats a warning about the item at `position` in this file.
    pub(super) fn warning(&self, position: Position, text: &str) -> String {
        format!("`tls.{}`: {}, {position}: {text}", self.setting, self.path.display())
    }

    /// The error that says why this file cannot be used.
    pub(super) fn unusable(&self, why: impl Into<String>) -> StartError {
        self.error(io::ErrorKind::Other, why.into())
    }

    /// All items of one kind. Fails with the message `missing` if there are none.
    fn all(&self, kind: Kind, missing: &str) -> Result<Vec<Item>, StartError> {
        let mut all = self.items()?;
        all.retain(|item| item.kind == kind);
        if all.is_empty() { Err(self.unusable(missing)) } else { Ok(all) }
    }

    fn items(&self) -> Result<Vec<Item>, StartError> {
        let damaged =
            |position| self.unusable(format!("the part at {position} is damaged or cut off"));
        items(self.bytes()?).map_err(damaged)
    }

    fn bytes(&self) -> Result<&[u8], StartError> {
        self.content.as_deref().map_err(|(kind, text)| self.error(*kind, text.clone()))
    }

    fn error(&self, kind: io::ErrorKind, text: String) -> StartError {
        StartError::TlsFile { path: self.path.clone(), error: io::Error::new(kind, text) }
    }
}

/// The warning for an unused item of this kind, with advice on how to fix it.
fn why_unused(kind: Kind) -> &'static str {
    match kind {
        Kind::Certificate => {
            "this certificate is not used; move it to `tls.authority` or `tls.certificate`, or remove it"
        }
        Kind::RevocationList => {
            "this revocation list is not used; move it to `tls.revocation_list`"
        }
        Kind::Key(_) | Kind::EncryptedKey => {
            "this private key is not used, since only the first one in `tls.key` is; remove it"
        }
        Kind::Unknown => {
            "this part is not used: it is no certificate, key or revocation list that the node can \
             read; repair, convert or remove it"
        }
    }
}
