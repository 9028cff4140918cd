//! The files with certificates, keys and revocation lists, as they were at one moment.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::config::TlsConfig;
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
        let read = |path: &Option<PathBuf>| path.as_deref().map(File::read);
        let (certificate, mut key) = (read(&config.certificate)?, read(&config.key)?);
        if key.content.is_err() {
            key.path = path_of_secret(&key.path);
        }
        let (authority, revocation_list) = (read(&config.authority), read(&config.revocation_list));
        Some(Self { certificate, key, authority, revocation_list })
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
    path: PathBuf,
    content: Result<Arc<[u8]>, (io::ErrorKind, String)>,
}

impl File {
    fn read(path: &Path) -> Self {
        let content = read_bounded(path, MIB_MAX).map(Arc::from);
        let content = content.map_err(|error| (error.kind(), error.to_string()));
        // A certificate and its key may be written in one text where the path belongs.
        let is_content = path.to_string_lossy().contains("-----BEGIN");
        Self { path: if is_content { path_of_secret(path) } else { path.to_owned() }, content }
    }

    /// The certificates in the file, at least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, StartError> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.bytes()?).collect();
        match all.map_err(|_| self.damaged())? {
            all if all.is_empty() => Err(self.unusable("it contains no certificate in PEM")),
            all => Ok(all),
        }
    }

    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, StartError> {
        let bytes = self.bytes()?;
        // PKCS #8 has the word in its label, the older formats in a header.
        let has = |text: &[u8]| bytes.windows(text.len()).any(|part| part == text);
        PrivateKeyDer::from_pem_slice(bytes).map_err(|_| {
            self.unusable(match has(b"BEGIN ENCRYPTED") || has(b"4,ENCRYPTED") {
                true => "the key has a password; remove it: openssl pkey -in OLD -out NEW",
                false => "it contains no private key in PEM, or a damaged one",
            })
        })
    }

    /// The revocation lists in the file, at least one.
    pub(super) fn revocation_lists(&self) -> Result<Vec<RevocationList>, StartError> {
        let bytes = self.bytes()?;
        let all: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(bytes).collect();
        let lists = match all.map_err(|_| self.damaged())? {
            all if all.is_empty() => RevocationList::read(bytes).map(|list| vec![list]),
            all => all.iter().map(|der| RevocationList::read(der)).collect(),
        };
        lists.ok_or_else(|| self.unusable("it contains no revocation list in PEM or DER"))
    }

    /// The error that says why this file cannot be used.
    pub(super) fn unusable(&self, why: impl Into<String>) -> StartError {
        self.error(io::ErrorKind::Other, why.into())
    }

    fn damaged(&self) -> StartError {
        self.unusable("its PEM is damaged or cut off")
    }

    fn bytes(&self) -> Result<&[u8], StartError> {
        self.content.as_deref().map_err(|(kind, text)| self.error(*kind, text.clone()))
    }

    fn error(&self, kind: io::ErrorKind, text: String) -> StartError {
        StartError::TlsFile { path: self.path.clone(), error: io::Error::new(kind, text) }
    }
}
