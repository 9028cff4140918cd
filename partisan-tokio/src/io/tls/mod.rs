//! Encryption of connections by TLS 1.3, certificates and shared secrets.
//!
//! [`partisan_proto::connections::tls`] has the rules of the handshake. Nodes with a secret need no
//! certificates. This module adds those of a configured authority: their files, their checks and
//! their renewal.

mod files;
mod identity;
mod renewal;
pub(crate) mod secret;
mod session;
mod status;
mod trust;
mod validity;
mod warnings;
mod x509;

pub(crate) use renewal::{renew, renew_for};
pub(crate) use session::{Encrypted, Tls, close_reason};
pub use status::CertificateStatus;
pub(crate) use validity::{Renewal, Session};

use std::sync::Arc;

use partisan_proto::config::Encryption;

use crate::config::settings::Settings;
use crate::config::tls::{EncryptionMode, TlsConfig};
use crate::types::error::StartError;

/// What a member of an Erlang cluster needs to encrypt its connections. No peer has said its name
/// before TLS, so certificates may have any name.
pub(crate) fn of_erlang(files: &crate::erlang::TlsFiles) -> Result<Arc<Tls>, StartError> {
    let config = TlsConfig {
        encryption: EncryptionMode::Required,
        certificate: Some(files.certificate.clone()),
        key: Some(files.key.clone()),
        authority: files.authority.clone(),
        ..TlsConfig::default()
    };
    Tls::new(None, &config).map(Arc::new)
}

/// What a node needs to encrypt its connections: the terms for the core, and the driver's part.
pub(crate) type Security = (Encryption, Arc<Tls>);

/// Reads the files of the node's identity, and stretches its secrets. `None` if the node does not
/// encrypt.
pub(crate) async fn prepare(settings: &Settings) -> Result<Option<Security>, StartError> {
    let (config, tls) = (&settings.config, &settings.driver.tls);
    let has_secret = config.secret.is_some();
    if settings.driver.network.is_some() {
        // No byte leaves the process.
        return Ok(None);
    }
    if !settings.encrypts() {
        return Ok(None);
    }
    let required = tls.encryption == EncryptionMode::Required || !has_secret;
    let secrets = config.secret.iter().chain(&config.previous_secret).cloned().collect();
    let keys = secret::stretch_all(secrets, config.cluster.clone()).await;
    let keys = keys.ok_or(StartError::NoSecretKeys)?;
    let tls = Tls::new(Some(settings.name.clone()), tls)?;
    Ok(Some((Encryption::new(required, keys), Arc::new(tls))))
}
