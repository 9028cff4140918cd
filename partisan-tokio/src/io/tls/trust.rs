//! The authorities that a node trusts, and the certificates that they have revoked.

use partisan_proto::NodeName;
use partisan_proto::connections::tls::CertificateCheck;
use partisan_proto::types::TlsError;
use partisan_proto::wire::Role;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath, spki_for_anchor};

use super::x509::{Certificate, RevocationList};

/// How a certificate names a node by its whole name, in a URI.
const SCHEME: &str = "partisan:";

/// Decides whether a certificate is valid.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    pub(super) authorities: Vec<TrustAnchor<'static>>,
    /// Those of them that are revoked. They stay in `authorities`, so that a refusal names this cause.
    pub(super) revoked: Vec<TrustAnchor<'static>>,
    pub(super) lists: Vec<RevocationList>,
}

impl CertificateCheck for Trust {
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        peer: Option<&NodeName>,
        role: Role,
        now: UnixTime,
    ) -> Result<(), TlsError> {
        let usage = match role {
            Role::Connector => KeyUsage::client_auth(),
            Role::Acceptor => KeyUsage::server_auth(),
        };
        self.check(certificate, intermediates, peer, usage, now).map(drop)
    }
}

impl Trust {
    /// Trusts these authorities, without revocation lists.
    pub(super) fn new(
        authorities: Vec<TrustAnchor<'static>>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        Self { algorithms, authorities, revoked: Vec::new(), lists: Vec::new() }
    }

    /// Checks a certificate, which must name `node` if that is given. Returns the last second in which
    /// it and its intermediates are valid.
    pub(super) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        node: Option<&NodeName>,
        usage: KeyUsage,
        now: UnixTime,
    ) -> Result<u64, TlsError> {
        let certificate = EndEntityCert::try_from(certificate).map_err(cause)?;
        let algorithms = self.algorithms.all;
        let authorities = &self.authorities;
        let not_revoked = |path: &VerifiedPath<'_>| match self.revokes(path) {
            true => Err(Error::CertRevoked),
            false => Ok(()),
        };
        let more: Option<&dyn Fn(&VerifiedPath<'_>) -> _> = Some(&not_revoked);
        let path = certificate
            .verify_for_usage(algorithms, authorities, intermediates, now, usage, None, more)
            .map_err(cause)?;
        if node.is_some_and(|node| !names(&certificate, node)) {
            return Err(TlsError::WrongName);
        }
        let used = path.intermediate_certificates().chain([&*certificate]);
        let ends = used.map(|used| Some(*Certificate::read(&used.der())?.validity.end()));
        ends.min().flatten().ok_or(TlsError::BadCertificate)
    }

    /// Whether the authority of a path is revoked, or the issuer of a certificate on it lists that.
    fn revokes(&self, path: &VerifiedPath<'_>) -> bool {
        let certificates = [&**path.end_entity()].into_iter();
        let keys = path.intermediate_certificates().map(|it| it.subject_public_key_info());
        let keys = keys.chain([spki_for_anchor(path.anchor())]);
        let mut signed = certificates.chain(path.intermediate_certificates()).zip(keys);
        self.revoked.contains(path.anchor())
            || signed.any(|(certificate, key)| {
                let issuer = certificate.issuer();
                let serial = certificate.serial();
                self.lists.iter().any(|list| list.revokes(issuer, serial, &key, self.algorithms))
            })
    }
}

/// Whether a certificate names a node: by its whole name, or by its host.
fn names(certificate: &EndEntityCert<'_>, node: &NodeName) -> bool {
    let is_name = |uri: &str| uri.strip_prefix(SCHEME) == Some(node.as_str());
    let host = ServerName::try_from(node.host().unwrap_or(node.as_str()));
    let has_host = |host| certificate.verify_is_valid_for_subject_name(&host).is_ok();
    certificate.valid_uri_names().any(is_name) || host.is_ok_and(has_host)
}

fn cause(error: Error) -> TlsError {
    match error {
        Error::CertExpired { .. } => TlsError::Expired,
        Error::CertNotValidYet { .. } => TlsError::NotYetValid,
        Error::CertRevoked => TlsError::Revoked,
        Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => TlsError::UnknownAuthority,
        Error::UnsupportedSignatureAlgorithmContext(_)
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            TlsError::UnsupportedAlgorithm
        }
        _ => TlsError::BadCertificate,
    }
}
