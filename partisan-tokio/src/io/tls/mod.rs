//! TLS 1.3 encryption, authenticated by certificates or shared secrets.
//!
//! [`partisan_proto::driver::tls`] implements the handshake rules. Nodes with a secret need no
//! certificates. This module adds CA-issued certificates: it loads, verifies and reloads them.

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
pub(crate) use status::UNCOVERED;
pub(crate) use validity::{Renewal, Session};

use std::sync::Arc;

use partisan_proto::config::Encryption;
use partisan_proto::{Config, NodeName};

use super::Machine;
use crate::types::error::StartError;

/// What a node needs to encrypt connections: the core's settings and the driver's TLS state.
pub(crate) type Security = (Encryption, Arc<Tls>);

/// Loads the node's TLS identity, and derives keys from its secrets. Returns `None` if the node
/// does not encrypt.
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

    let required = tls.is_required();
    let secrets = config.secret.iter().chain(&config.previous_secret).cloned().collect();
    let keys = secret::stretch_all(secrets, config.cluster.clone()).await;
    let keys = keys.map_err(StartError::NoThread)?.ok_or(StartError::NoSecretKeys)?;
    let tls = Tls::new(Some(name.clone()), tls)?;
    Ok(Some((Encryption::new(required, keys), Arc::new(tls))))
}

/// Like [`prepare`], for a protocol in which peers do not send their names before the TLS
/// handshake. Certificates may therefore have any name.
#[cfg(feature = "erlang")]
pub(crate) fn prepare_unnamed(
    machine: &Machine,
    tls: &TlsConfig,
) -> Result<Option<Arc<Tls>>, StartError> {
    machine.can_encrypt().then(|| Tls::new(None, tls).map(Arc::new)).transpose()
}
