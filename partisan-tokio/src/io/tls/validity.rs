//! Closes an encrypted connection once the peer's certificate is no longer valid, and exchanges
//! renewed certificates in-band.
//!
//! A node presents its renewed certificate on each open connection, with a signature over that TLS
//! session's channel binding. The alternatives are worse: reconnecting would fire monitors and lose
//! plain messages, and trusting the peer's name would keep a stolen key's connection open. The cost
//! is one control message that only drivers understand, and one task for each connection with
//! certificates.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::NodeName;
use partisan_proto::interface::TlsBinding;
use partisan_proto::types::TlsError;
use partisan_proto::wire::{Bounded, RenewedCertificate, Role};
use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;
use tokio::time::sleep;
use webpki::{EndEntityCert, KeyUsage};

use super::identity::Identity;
use super::trust::Trust;
use crate::types::watch;

/// The maximum sleep between two reads of the wall clock, which may jump.
const MAX_CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The TLS 1.3 signature schemes with which a renewal may be signed.
const SCHEMES: [SignatureScheme; 4] = [
    SignatureScheme::ED25519,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::RSA_PSS_SHA256,
];

/// The last renewal that arrived on a connection.
pub(crate) type Renewal = Option<Box<RenewedCertificate>>;

type Chain = Vec<CertificateDer<'static>>;

/// The certificates that both sides of one TLS session have presented.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) binding: TlsBinding,
    /// Whether this node dialed or accepted the connection.
    pub(super) role: Role,
    /// The name that the peer's certificate must have.
    pub(super) peer: Option<NodeName>,
    /// Whether the peer understands renewals.
    pub(super) supports_renewals: bool,
    pub(super) identities: watch::Receiver<Arc<Identity>>,
    /// The certificate that this node presented most recently.
    pub(super) own: Arc<CertifiedKey>,
    /// The peer's certificate and its intermediates.
    pub(super) chain: Chain,
}

impl Session {
    /// Whether this node has a configured certificate. Otherwise there is nothing to monitor.
    pub(crate) fn is_certified(&self) -> bool {
        let identity = self.identities.borrow();
        identity.trust.is_some() || identity.validity.is_some()
    }

    /// Returns once the peer's certificate has expired, is revoked, or its CA is no longer trusted.
    /// The caller must then close the connection. Until then, this sends the local node's renewals
    /// and applies the peer's.
    pub(crate) async fn until_invalid(
        mut self,
        renewals: Option<watch::Receiver<Renewal>>,
        mut send: impl FnMut(RenewedCertificate),
    ) -> TlsError {
        // Without a channel for renewals, use a closed one, which never reports a change.
        let mut renewals = renewals.unwrap_or_else(|| watch::channel(None).1);
        loop {
            let identity = Arc::clone(&self.identities.borrow_and_update());
            if self.supports_renewals && identity.own.cert != self.own.cert {
                self.own = Arc::clone(&identity.own);
                if let Some(own_renewal) = self.sign() {
                    send(own_renewal);
                }
            }

            let renewal = renewals.borrow_and_update().clone();
            let expiry = match &identity.trust {
                Some(trust) => self.check(trust, renewal.as_deref()),
                // This node does not verify certificates, so the peer's never expires.
                None => Ok(u64::MAX),
            };
            let expiry = match expiry {
                Ok(expiry) => expiry,
                Err(error) => return error,
            };

            tokio::select! {
                biased;
                Ok(()) = self.identities.changed() => {}
                Ok(()) = renewals.changed() => {}
                () = sleep_past(expiry) => {}
            }
        }
    }

    /// Returns the expiry of the peer's certificate, in Unix seconds. A rejected renewal is retried
    /// on each call, because this node's clock or CA file may lag behind the peer's.
    fn check(
        &mut self,
        trust: &Trust,
        renewal: Option<&RenewedCertificate>,
    ) -> Result<u64, TlsError> {
        // Verify the peer's role, which is the opposite of this node's.
        let usage = match self.role {
            Role::Connector => KeyUsage::server_auth(),
            Role::Acceptor => KeyUsage::client_auth(),
        };
        let check = |chain: &Chain| {
            let (certificate, intermediates) =
                chain.split_first().ok_or(TlsError::NoCertificate)?;
            trust.check(certificate, intermediates, self.peer.as_ref(), usage, UnixTime::now())
        };

        let Some(renewed) = renewal.and_then(|renewal| self.verified_chain(trust, renewal)) else {
            return check(&self.chain);
        };
        let expiry = check(&renewed);
        if expiry.is_err() {
            // The renewal is not valid, so fall back to the previous certificate.
            return check(&self.chain).or(expiry);
        }
        self.chain = renewed;
        expiry
    }

    /// Returns a renewal's chain, if the peer signed it with the new key and for this connection.
    fn verified_chain(&self, trust: &Trust, renewal: &RenewedCertificate) -> Option<Chain> {
        let chain: Chain = renewal.chain.iter().map(|der| der.to_vec().into()).collect();
        let sender = match self.role {
            Role::Connector => Role::Acceptor,
            Role::Acceptor => Role::Connector,
        };
        let signed = RenewedCertificate::signed_bytes(sender, &self.binding.0, chain.first()?);
        let scheme = SCHEMES.into_iter().find(|scheme| u16::from(*scheme) == renewal.scheme)?;
        let (_, algorithms) = trust.algorithms.mapping.iter().find(|(it, _)| *it == scheme)?;
        let certificate = EndEntityCert::try_from(chain.first()?).ok()?;
        certificate.verify_signature(*algorithms.first()?, &signed, &renewal.signature).ok()?;
        Some(chain)
    }

    /// Builds a renewal with the current certificate. A chain that exceeds the message's bounds is
    /// truncated, so the peer rejects it. The connection then closes when the old certificate
    /// expires, and the next handshake presents the new one.
    fn sign(&self) -> Option<RenewedCertificate> {
        let CertifiedKey { cert: chain, key, .. } = &*self.own;
        let signer = key.choose_scheme(&SCHEMES)?;
        let signed = RenewedCertificate::signed_bytes(self.role, &self.binding.0, chain.first()?);
        let bounded = |der: &CertificateDer<'_>| Bounded::from_first(der.iter().copied());
        Some(RenewedCertificate {
            chain: Bounded::from_first(chain.iter().map(bounded)),
            scheme: signer.scheme().into(),
            signature: Bounded::from_first(signer.sign(&signed).ok()?),
        })
    }
}

/// Waits until the wall clock is past this Unix timestamp.
async fn sleep_past(second: u64) {
    while let Some(left) = second.checked_sub(UnixTime::now().as_secs()) {
        sleep(
            Duration::from_secs(left).clamp(MAX_CLOCK_POLL_INTERVAL / 100, MAX_CLOCK_POLL_INTERVAL),
        )
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::crypto::ring;

    #[test]
    fn a_renewal_is_bound_to_its_key_session_and_direction() {
        #[allow(deprecated, reason = "as in `Tls::new`")]
        let provider = ring::default_provider();
        let session = |role, binding| {
            let identity = Arc::new(Identity::anonymous(&provider).unwrap());
            let own = Arc::clone(&identity.own);
            let identities = watch::channel(identity).1;
            let binding = TlsBinding([binding; 32]);
            let chain = Vec::new();
            Session { binding, role, peer: None, supports_renewals: true, identities, own, chain }
        };
        let algorithms = provider.signature_verification_algorithms;
        let trust = Trust::new(Vec::new(), algorithms);

        let sender = session(Role::Connector, 1);
        let receiver = session(Role::Acceptor, 1);
        let renewal = sender.sign().unwrap();
        assert_eq!(receiver.verified_chain(&trust, &renewal), Some(sender.own.cert.clone()));

        // Another session, the opposite direction, and another key's certificate.
        assert_eq!(session(Role::Acceptor, 2).verified_chain(&trust, &renewal), None);
        assert_eq!(sender.verified_chain(&trust, &renewal), None);
        let copied = RenewedCertificate { chain: receiver.sign().unwrap().chain, ..renewal };
        assert_eq!(receiver.verified_chain(&trust, &copied), None);
    }
}
