//! Certificate verification against the trusted CAs and their CRLs.

use partisan_proto::NodeName;
use partisan_proto::driver::tls::CertificateCheck;
use partisan_proto::types::TlsError;
use partisan_proto::wire::Role;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath, spki_for_anchor};

use super::x509::{Certificate, RevocationList};

/// The URI scheme with which a certificate identifies a node by its full name.
const SCHEME: &str = "partisan:";

/// Decides whether a certificate is valid.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    pub(super) authorities: Vec<TrustAnchor<'static>>,
    /// The revoked CAs. They stay in `authorities`, so that the error says "revoked", not
    /// "unknown".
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
    /// Trusts these CAs, without any CRLs.
    pub(super) fn new(
        authorities: Vec<TrustAnchor<'static>>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        Self { algorithms, authorities, revoked: Vec::new(), lists: Vec::new() }
    }

    /// Verifies a certificate, which must identify `node` if that is given. Returns the earliest
    /// expiry of the certificate and its intermediates, in Unix seconds.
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

        // `webpki` gets no CRLs, because the `not_revoked` callback checks them instead.
        let revocation = None;
        let verify_path: Option<&dyn Fn(&VerifiedPath<'_>) -> _> = Some(&not_revoked);
        let path = certificate
            .verify_for_usage(
                algorithms,
                authorities,
                intermediates,
                now,
                usage,
                revocation,
                verify_path,
            )
            .map_err(cause)?;
        if node.is_some_and(|node| !identifies_node(&certificate, node)) {
            return Err(TlsError::WrongName);
        }

        let used = path.intermediate_certificates().chain([&*certificate]);
        let expiries = used.map(|link| Some(*Certificate::read(&link.der())?.validity.end()));
        // `None` sorts first, so an unreadable certificate makes this fail.
        expiries.min().flatten().ok_or(TlsError::BadCertificate)
    }

    /// Whether the path's trust anchor is revoked, or a certificate on it is in its issuer's CRL.
    fn revokes(&self, path: &VerifiedPath<'_>) -> bool {
        // Pair each certificate with the key of its issuer, which is next on the path.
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

/// Whether a certificate identifies a node, by its full name or by its host.
fn identifies_node(certificate: &EndEntityCert<'_>, node: &NodeName) -> bool {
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
