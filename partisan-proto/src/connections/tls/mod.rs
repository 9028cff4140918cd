//! Upgrades a connection to TLS 1.3. Shared by all drivers that use rustls.
//!
//! | When | What the driver uses |
//! |---|---|
//! | before the start, and for each new secret | [`stretch`], for [`Node::encrypt`](crate::Node::encrypt) |
//! | once | [`provider`], and [`anonymous_key`] unless the node has a certificate |
//! | after the acceptor's hello, if it [begins TLS](Hello::begins_tls) | [`Greeting::new`], [`Credentials`] |
//! | after the TLS handshake | [`binding`], for [`Event::Secured`](crate::Event::Secured) |
//! | after an error | [`cause`] |
//!
//! This module is not pure: rustls takes randomness and the time of day from the operating system.
//! The [`Node`](crate::Node) does not use it.
//!
//! # TLS starts after the hellos
//!
//! The acceptor's hello decides whether to upgrade. So nodes with and without TLS support can use
//! the same port, and a driver without it simply never offers it. The node learns only the
//! connection's channel binding, and its proofs of the secret cover that binding and both hellos.
//! Certificates are therefore needed only for per-node identities. The cost is one more round trip
//! per connection, and the hellos are not encrypted.
//!
//! # ALPN authenticates the hellos
//!
//! Without a secret, no proof covers the hellos. So the ALPN protocol name contains a hash of both
//! hellos ([`tls_protocol`]). TLS authenticates that name, so an attacker cannot strip it. This
//! needs no extra round trip. If the peer's driver ignores that name and there is no secret, the
//! hellos are not authenticated.

mod anonymous;
mod failure;
mod verifier;

pub use anonymous::anonymous_key;
pub use failure::cause;
pub use verifier::CertificateCheck;

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroU32;

use ring::pbkdf2;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, ConnectionCommon, Error, ServerConfig};

use self::verifier::Verifier;
use crate::config::{Secret, StretchedKey};
use crate::interface::TlsBinding;
use crate::types::{ClusterName, NodeName};
use crate::wire::{Hello, Role, tls_protocol};

/// The name in anonymous certificates, and the server name that rustls asks for. It is not checked.
const ANY_NAME: &str = "partisan";

/// The certificate that a node presents in a TLS handshake, and how it verifies its peer's.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The cryptography provider: see [`provider`].
    pub provider: Arc<CryptoProvider>,
    /// The certificate and the key of this node.
    pub own: Arc<CertifiedKey>,
    /// Verifies the peer's certificate. `None` accepts any certificate, which is safe only with a
    /// shared secret, whose proof covers the TLS session.
    pub check: Option<Arc<dyn CertificateCheck>>,
}

impl Credentials {
    /// The configuration and the server name for a connection that this node dialed. Without a
    /// greeting the peer's certificate may have any name.
    ///
    /// # Errors
    /// The provider lacks TLS 1.3.
    pub fn client(
        &self,
        greeting: Option<&Greeting>,
    ) -> Result<(Arc<ClientConfig>, ServerName<'static>), Error> {
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier(greeting))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&self.own))));
        // Disable resumption, so that every session verifies certificates.
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        config.alpn_protocols.extend(greeting.map(|greeting| greeting.protocol.clone()));
        Ok((Arc::new(config), ServerName::try_from(ANY_NAME).map_err(general)?))
    }

    /// The configuration for a connection that this node accepted.
    ///
    /// # Errors
    /// The provider lacks TLS 1.3.
    pub fn server(&self, greeting: Option<&Greeting>) -> Result<Arc<ServerConfig>, Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(self.verifier(greeting))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&self.own))));
        config.send_tls13_tickets = 0;
        config.alpn_protocols.extend(greeting.map(|greeting| greeting.protocol.clone()));
        Ok(Arc::new(config))
    }

    fn verifier(&self, greeting: Option<&Greeting>) -> Arc<Verifier> {
        let algorithms = self.provider.signature_verification_algorithms;
        let peer = greeting.map(|greeting| greeting.peer.clone());
        Arc::new(Verifier { algorithms, check: self.check.clone(), peer })
    }
}

/// The TLS parameters derived from a connection's hellos: the peer's name and the ALPN protocol.
#[derive(Clone, Debug)]
pub struct Greeting {
    peer: NodeName,
    protocol: Vec<u8>,
}

impl Greeting {
    /// Derives the parameters from the hello that this node sent and the one that it received.
    #[must_use]
    pub fn new(ours: &Hello, theirs: &Hello) -> Self {
        let protocol = match ours.role {
            Role::Connector => tls_protocol(ours, theirs),
            Role::Acceptor => tls_protocol(theirs, ours),
        };
        Self { peer: theirs.name.clone(), protocol }
    }

    /// The name in the peer's hello. If certificates are verified, the peer's must contain it.
    #[must_use]
    pub const fn peer(&self) -> &NodeName {
        &self.peer
    }
}

/// Returns the cryptography provider that all nodes use, which is based on ring.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    // rustls's other provider has post-quantum algorithms, but needs minutes and a C toolchain to
    // build.
    #[allow(deprecated, reason = "deprecated only for its lack of post-quantum algorithms")]
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Derives a key from a secret with PBKDF2. This takes a fraction of a second.
#[must_use]
pub fn stretch(secret: &Secret, cluster: &ClusterName) -> StretchedKey {
    const ROUNDS: NonZeroU32 = NonZeroU32::new(StretchedKey::ROUNDS).expect("there are rounds");
    let salt = StretchedKey::salt(cluster);
    let mut key = [0; 32];
    let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
    pbkdf2::derive(algorithm, ROUNDS, salt.as_bytes(), secret.0.as_bytes(), &mut key);
    StretchedKey(key)
}

/// Identifies a TLS session by the channel binding `tls-exporter` of RFC 9266.
///
/// # Errors
/// The handshake is not complete.
pub fn binding<Side>(session: &ConnectionCommon<Side>) -> Result<TlsBinding, Error> {
    session.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", Some(b"")).map(TlsBinding)
}

fn general(error: impl ToString) -> Error {
    Error::General(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::String;

    #[test]
    fn keys_depend_on_the_secret_and_the_cluster_and_stay_the_same_in_all_versions() {
        let key = stretch(&Secret("a shared secret!".into()), &"partisan".parse().unwrap());
        // From Python: hashlib.pbkdf2_hmac("sha256", secret, b"partisan tls 1 partisan", 100000).
        let hex: String = key.0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "b4be57cf5640e799b2f8e31f2aca1824011a89ee3c2d7ac45e3c39056c91df31");
        assert_ne!(key, stretch(&Secret("a shared secret!".into()), &"shop".parse().unwrap()));
    }
}
