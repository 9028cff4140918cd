//! Encryption of connections by TLS 1.3, certificates and shared secrets.
//!
//! [`partisan_proto::connections::tls`] has the rules of the handshake. Nodes with a secret need no
//! certificates. This module adds those of a configured authority: their files, their checks and
//! their renewal.

mod config;
mod files;
mod identity;
mod parts;
mod renewal;
mod revocation;
pub(crate) mod secret;
mod session;
mod status;
mod trust;
mod validity;
mod x509;

pub use config::{EncryptionMode, TlsConfig};
pub(crate) use renewal::renew;
pub(crate) use session::{Encrypted, Tls, close_reason};
pub use status::CertificateStatus;
pub(crate) use validity::{Renewal, Session};

use std::sync::Arc;

use partisan_proto::config::Encryption;
use partisan_proto::{Config, NodeName};

use super::Machine;
use crate::types::error::StartError;

/// What a node needs to encrypt its connections: the terms for the core, and the driver's part.
pub(crate) type Security = (Encryption, Arc<Tls>);

/// Reads the files of the node's identity, and stretches its secrets. `None` if the node does not
/// encrypt.
pub(crate) async fn prepare(
    machine: &Machine,
    name: &NodeName,
    config: &Config,
    tls: &TlsConfig,
) -> Result<Option<Security>, StartError> {
    let has_secret = config.secret.is_some();
    if !machine.can_encrypt() || !tls.encrypts(has_secret) {
        return Ok(None);
    }
    let required = tls.encryption == EncryptionMode::Required || !has_secret;
    let secrets = config.secret.iter().chain(&config.previous_secret).cloned().collect();
    let keys = secret::stretch_all(secrets, config.cluster.clone()).await;
    let keys = keys.ok_or(StartError::NoSecretKeys)?;
    let tls = Tls::new(Some(name.clone()), tls)?;
    Ok(Some((Encryption::new(required, keys), Arc::new(tls))))
}

/// As [`prepare`], for a protocol in which no peer says its name before TLS. Certificates may have
/// any name.
pub(crate) fn prepare_unnamed(
    machine: &Machine,
    tls: &TlsConfig,
) -> Result<Option<Arc<Tls>>, StartError> {
    machine.can_encrypt().then(|| Tls::new(None, tls).map(Arc::new)).transpose()
}
