//! Keeps an encrypted connection open only while the peer's certificate is valid, and shows renewed
//! certificates on it.
//!
//! A renewed certificate is shown within each open connection, signed for that TLS session. A new
//! session would fire monitors and lose plain messages, and trust by name would keep the connection of
//! a stolen key open. The price is one control message that only drivers understand, and one task for
//! each connection with certificates.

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

/// The longest wait before the clock is read again. It may have jumped.
const CLOCK_INTERVAL: Duration = Duration::from_secs(10);

/// The schemes of TLS 1.3 with which a key signs a renewal.
const SCHEMES: [SignatureScheme; 4] = [
    SignatureScheme::ED25519,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::RSA_PSS_SHA256,
];

/// The last renewal that arrived on a connection.
pub(crate) type Renewal = Option<Box<RenewedCertificate>>;

type Chain = Vec<CertificateDer<'static>>;

/// What the two sides of one TLS session have shown.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) binding: TlsBinding,
    /// The side of this node.
    pub(super) role: Role,
    /// The name that the peer's certificate must have.
    pub(super) peer: Option<NodeName>,
    /// Whether the peer understands renewals.
    pub(super) takes_renewals: bool,
    pub(super) identities: watch::Receiver<Arc<Identity>>,
    /// The certificate that this node showed last.
    pub(super) own: Arc<CertifiedKey>,
    /// The peer's certificate and its intermediates.
    pub(super) chain: Chain,
}

impl Session {
    /// Whether this node has a certificate from files. Otherwise there is nothing to watch.
    pub(crate) fn is_certified(&self) -> bool {
        let identity = self.identities.borrow();
        identity.trust.is_some() || identity.validity.is_some()
    }

    /// Waits until the peer's certificate has expired, is revoked, or its authority is dropped. The
    /// connection must end then. Meanwhile sends this node's renewals, and takes those of the peer.
    pub(crate) async fn until_invalid(
        mut self,
        renewals: Option<watch::Receiver<Renewal>>,
        mut send: impl FnMut(RenewedCertificate),
    ) -> TlsError {
        let mut renewals = renewals.unwrap_or_else(|| watch::channel(None).1);
        loop {
            let identity = Arc::clone(&self.identities.borrow_and_update());
            if self.takes_renewals && identity.own.cert != self.own.cert {
                self.own = Arc::clone(&identity.own);
                self.sign().into_iter().for_each(&mut send);
            }
            let renewal = renewals.borrow_and_update().clone();
            let end = match &identity.trust {
                Some(trust) => self.check(trust, renewal.as_deref()),
                None => Ok(u64::MAX),
            };
            let end = match end {
                Ok(end) => end,
                Err(error) => return error,
            };
            tokio::select! {
                biased;
                Ok(()) = self.identities.changed() => {}
                Ok(()) = renewals.changed() => {}
                () = after(end) => {}
            }
        }
    }

    /// Returns the last second in which the peer's certificate is valid. A renewal that is refused now
    /// is tried again each time: this node's clock or its authorities may be behind those of the peer.
    fn check(
        &mut self,
        trust: &Trust,
        renewal: Option<&RenewedCertificate>,
    ) -> Result<u64, TlsError> {
        let usage = match self.role {
            Role::Connector => KeyUsage::server_auth(),
            Role::Acceptor => KeyUsage::client_auth(),
        };
        let check = |chain: &Chain| {
            let (certificate, intermediates) =
                chain.split_first().ok_or(TlsError::NoCertificate)?;
            trust.check(certificate, intermediates, self.peer.as_ref(), usage, UnixTime::now())
        };
        let Some(renewed) = renewal.and_then(|renewal| self.proven_chain(trust, renewal)) else {
            return check(&self.chain);
        };
        let end = check(&renewed);
        if end.is_err() {
            return check(&self.chain).or(end);
        }
        self.chain = renewed;
        end
    }

    /// The certificates of a renewal, if the peer has signed it with their key for this connection.
    fn proven_chain(&self, trust: &Trust, renewal: &RenewedCertificate) -> Option<Chain> {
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

    /// Shows the present certificate. The peer refuses one that is too long for the message. Then the
    /// connection ends with the earlier certificate, and the next one shows the new one.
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

/// Waits until this second of the wall clock is over.
async fn after(second: u64) {
    while let Some(left) = second.checked_sub(UnixTime::now().as_secs()) {
        sleep(Duration::from_secs(left).clamp(CLOCK_INTERVAL / 100, CLOCK_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::crypto::ring;

    #[test]
    fn a_renewal_counts_only_with_its_key_in_its_session_and_in_its_direction() {
        #[allow(deprecated, reason = "as in `Tls::new`")]
        let provider = ring::default_provider();
        let session = |role, binding| {
            let identity = Arc::new(Identity::anonymous(&provider).unwrap());
            let own = Arc::clone(&identity.own);
            let identities = watch::channel(identity).1;
            let binding = TlsBinding([binding; 32]);
            let chain = Vec::new();
            Session { binding, role, peer: None, takes_renewals: true, identities, own, chain }
        };
        let algorithms = provider.signature_verification_algorithms;
        let trust = Trust::new(Vec::new(), algorithms);
        let sender = session(Role::Connector, 1);
        let receiver = session(Role::Acceptor, 1);
        let renewal = sender.sign().unwrap();
        assert_eq!(receiver.proven_chain(&trust, &renewal), Some(sender.own.cert.clone()));
        assert_eq!(session(Role::Acceptor, 2).proven_chain(&trust, &renewal), None);
        assert_eq!(sender.proven_chain(&trust, &renewal), None);
        let copied = RenewedCertificate { chain: receiver.sign().unwrap().chain, ..renewal };
        assert_eq!(receiver.proven_chain(&trust, &copied), None);
    }
}
