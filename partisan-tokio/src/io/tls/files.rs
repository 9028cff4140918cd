//! The files with certificates, keys and revocation lists, as they were at one moment.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use partisan_proto::types::ordered::OrderedSet;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::config::TlsConfig;
use super::parts::{Kind, Part, Place, parts};
use super::x509::RevocationList;
use crate::io::files::disk::read_bounded;
use crate::types::error::StartError;
use crate::types::excerpt::path_of_secret;

/// The longest file, in MiB. A revocation list of this size has about 300,000 entries.
const MIB_MAX: u64 = 16;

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
        if key.content.is_err() {
            key.path = path_of_secret(&key.path);
        }
        let authority = read("authority", &config.authority);
        let revocation_list = read("revocation_list", &config.revocation_list);
        Some(Self { certificate, key, authority, revocation_list })
    }

    /// Names each part of the files that the node does not use. One file may serve several settings.
    pub(super) fn unused(&self) -> Result<Vec<String>, StartError> {
        type IsWanted = fn(Kind) -> bool;
        let is_certificate: IsWanted = |kind| kind == Kind::Certificate;
        let settings: [(_, IsWanted, _); 4] = [
            (Some(&self.certificate), is_certificate, usize::MAX),
            (Some(&self.key), |kind| matches!(kind, Kind::Key(_)), 1),
            (self.authority.as_ref(), is_certificate, usize::MAX),
            (self.revocation_list.as_ref(), |kind| kind == Kind::RevocationList, usize::MAX),
        ];
        let mut used = OrderedSet::new();
        let mut others = Vec::new();
        for (file, is_wanted, mut room) in settings {
            let Some(file) = file else { continue };
            for part in file.parts()? {
                if is_wanted(part.kind) && room > 0 {
                    room -= 1;
                    used.insert(part.der);
                } else {
                    others.push((file, part));
                }
            }
        }
        others.retain(|(_, part)| !used.contains(&part.der));
        Ok(others
            .iter()
            .map(|(file, part)| file.remark(part.place, why_unused(part.kind)))
            .collect())
    }

    /// These files with some parts of older ones, those with the fewest old parts first. The parts are
    /// the certificate with its key, the authorities, and the revocation lists.
    pub(super) fn mixed_with(&self, old: &Self) -> impl Iterator<Item = Self> {
        [0b100, 0b010, 0b001, 0b110, 0b101, 0b011].into_iter().map(move |old_parts: u8| {
            let from = |part: u8| if old_parts & part == 0 { self } else { old };
            Self {
                certificate: from(0b100).certificate.clone(),
                key: from(0b100).key.clone(),
                authority: from(0b010).authority.clone(),
                revocation_list: from(0b001).revocation_list.clone(),
            }
        })
    }
}

/// One file. Its errors never repeat its content: the errors of the PEM reader do, and a line of any
/// of the files may be a private key.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct File {
    /// The key of `[tls]` that names the file.
    setting: &'static str,
    path: PathBuf,
    content: Result<Arc<[u8]>, (io::ErrorKind, String)>,
}

impl File {
    fn read(setting: &'static str, path: &Path) -> Self {
        let content = read_bounded(path, MIB_MAX).map(Arc::from);
        let content = content.map_err(|error| (error.kind(), error.to_string()));
        // A certificate and its key may be written in one text where the path belongs.
        let is_content = path.to_string_lossy().contains("-----BEGIN");
        let path = if is_content { path_of_secret(path) } else { path.to_owned() };
        Self { setting, path, content }
    }

    /// The certificates in the file, at least one, and their places.
    pub(super) fn certificates(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, Vec<Place>), StartError> {
        let all = self.all(Kind::Certificate, "it contains no certificate in PEM or DER")?;
        Ok(all.into_iter().map(|part| (part.der.into(), part.place)).unzip())
    }

    /// The first key in the file.
    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, StartError> {
        let parts = self.parts()?;
        let is_locked = parts.iter().any(|part| part.kind == Kind::LockedKey);
        let key = parts.into_iter().find_map(|part| match part.kind {
            Kind::Key(format) => PrivateKeyDer::from_pem(format, part.der),
            _ => None,
        });
        key.ok_or_else(|| {
            self.unusable(match is_locked {
                true => "the key has a password; remove it: openssl pkey -in OLD -out NEW",
                false => "it contains no private key in PEM",
            })
        })
    }

    /// The revocation lists in the file, at least one, and their places.
    pub(super) fn revocation_lists(&self) -> Result<(Vec<RevocationList>, Vec<Place>), StartError> {
        let all = self.all(Kind::RevocationList, "it contains no revocation list in PEM or DER")?;
        let read = |part: &Part| Some((RevocationList::read(&part.der)?, part.place));
        Ok(all.iter().filter_map(read).unzip())
    }

    /// A warning about a part of this file.
    pub(super) fn remark(&self, place: Place, text: &str) -> String {
        format!("`tls.{}`: {}, {place}: {text}", self.setting, self.path.display())
    }

    /// The error that says why this file cannot be used.
    pub(super) fn unusable(&self, why: impl Into<String>) -> StartError {
        self.error(io::ErrorKind::Other, why.into())
    }

    /// The parts of one kind. Fails with this text if there is none.
    fn all(&self, kind: Kind, missing: &str) -> Result<Vec<Part>, StartError> {
        let mut all = self.parts()?;
        all.retain(|part| part.kind == kind);
        if all.is_empty() { Err(self.unusable(missing)) } else { Ok(all) }
    }

    fn parts(&self) -> Result<Vec<Part>, StartError> {
        let damaged = |place| self.unusable(format!("the part at {place} is damaged or cut off"));
        parts(self.bytes()?).map_err(damaged)
    }

    fn bytes(&self) -> Result<&[u8], StartError> {
        self.content.as_deref().map_err(|(kind, text)| self.error(*kind, text.clone()))
    }

    fn error(&self, kind: io::ErrorKind, text: String) -> StartError {
        StartError::TlsFile { path: self.path.clone(), error: io::Error::new(kind, text) }
    }
}

/// What to do about a part in a file where it does not count.
fn why_unused(kind: Kind) -> &'static str {
    match kind {
        Kind::Certificate => {
            "this certificate is not used; move it to `tls.authority` or `tls.certificate`, or remove it"
        }
        Kind::RevocationList => {
            "this revocation list is not used; move it to `tls.revocation_list`"
        }
        Kind::Key(_) | Kind::LockedKey => {
            "this private key is not used, since only the first one in `tls.key` is; remove it"
        }
        Kind::Unknown => {
            "this part is not used: it is no certificate, key or revocation list that the node can \
             read; repair, convert or remove it"
        }
    }
}
