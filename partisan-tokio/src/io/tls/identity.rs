//! The certificate and key with which a node identifies itself, and the authorities that it trusts.

use std::ops::RangeInclusive;
use std::sync::Arc;

use partisan_proto::NodeName;
use partisan_proto::connections::tls::anonymous_key;
use partisan_proto::types::TlsError;
use rustls::Error;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;
use webpki::{KeyUsage, anchor_from_trusted_cert};

use super::files::{File, Files};
use super::trust::Trust;
use super::x509::Certificate;
use crate::types::error::StartError;

/// What to use in place of an algorithm that is not supported.
const SUPPORTED: &str =
    "use P-256, P-384, Ed25519 or RSA of 2048 to 4096 bits, with SHA-256 or SHA-384";

/// The certificate and key of a node, and the authorities that it trusts.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) own: Arc<CertifiedKey>,
    /// When the certificate is valid, in seconds since 1970. `None` for an anonymous identity.
    pub(super) validity: Option<RangeInclusive<u64>>,
    /// Whether the node's own revocation lists have the certificate.
    pub(super) is_revoked: bool,
    /// `None` if the node checks no certificates.
    pub(super) trust: Option<Arc<Trust>>,
}

impl Identity {
    /// A key and a certificate that say nothing of the node. They serve nodes that prove a secret.
    pub(super) fn anonymous(provider: &CryptoProvider) -> Result<Self, StartError> {
        let own = anonymous_key(provider);
        let own = own.map_err(|error| StartError::NoTlsKey { error: error.to_string() })?;
        Ok(Self { own, validity: None, is_revoked: false, trust: None })
    }

    /// The identity in these files. Fails if they do not fit together, or if peers with the same
    /// authority would refuse it. A list that revokes the node itself is no reason to fail: it may
    /// revoke others, too.
    pub(super) fn new(
        files: &Files,
        name: Option<&NodeName>,
        provider: &CryptoProvider,
    ) -> Result<Self, StartError> {
        let own = Arc::new(certified_key(files, provider)?);
        let read = own.cert.iter().filter_map(|der| Certificate::read(der));
        let mut periods = read.map(|certificate| certificate.validity);
        let Some(authority) = &files.authority else {
            let validity = periods.next();
            return Ok(Self { own: Arc::clone(&own), validity, is_revoked: false, trust: None });
        };
        let (certificate, intermediates) = (&own.cert[0], &own.cert[1..]);
        let check = |trust: &Trust, usage| {
            trust.check(certificate, intermediates, name, usage, UnixTime::now())
        };
        let signers = authority.certificates()?;
        let mut trust = trust(&signers, authority, provider)?;
        let end = check(&trust, KeyUsage::server_auth())
            .and_then(|_| check(&trust, KeyUsage::client_auth()))
            .map_err(|error| {
                files.certificate.unusable(refusal(error, &own.cert, &signers, name))
            })?;
        if let Some(file) = &files.revocation_list {
            trust.lists = file.revocation_lists()?;
            if !trust.lists.iter().any(|list| trust.knows_signer(list, intermediates)) {
                return Err(
                    file.unusable("no authority of `tls.authority` has signed a list in it")
                );
            }
        }
        let is_revoked = check(&trust, KeyUsage::server_auth()) == Err(TlsError::Revoked);
        let validity = periods.find(|period| *period.end() == end);
        Ok(Self { own: Arc::clone(&own), validity, is_revoked, trust: Some(Arc::new(trust)) })
    }
}

fn certified_key(files: &Files, provider: &CryptoProvider) -> Result<CertifiedKey, StartError> {
    let (chain, key) = (files.certificate.certificates()?, files.key.private_key()?);
    let unsupported = Certificate::read(&chain[0]).and_then(|read| read.unsupported_key());
    CertifiedKey::from_der(chain, key, provider).map_err(|error| match (error, unsupported) {
        (_, Some(kind)) => files
            .certificate
            .unusable(format!("its key is {kind}, which is not supported; {SUPPORTED}")),
        (Error::InvalidCertificate(_), _) => {
            files.certificate.unusable("issue one of version 3, for TLS servers and clients")
        }
        (Error::InconsistentKeys(_), _) => {
            files.key.unusable("it does not fit the certificate; the two must be a pair")
        }
        _ => files.key.unusable(format!("the key is damaged or not supported; {SUPPORTED}")),
    })
}

/// Trusts these authorities, without revocation lists.
fn trust(
    signers: &[CertificateDer<'_>],
    file: &File,
    provider: &CryptoProvider,
) -> Result<Trust, StartError> {
    let anchor = |certificate| Ok(anchor_from_trusted_cert(certificate)?.to_owned());
    let anchors: Result<Vec<_>, webpki::Error> = signers.iter().map(anchor).collect();
    let authorities = anchors.map_err(|error| file.unusable(error.to_string()))?;
    let algorithms = provider.signature_verification_algorithms;
    Ok(Trust { algorithms, authorities, lists: Vec::new() })
}

/// Says why other nodes would refuse this node's own certificate.
fn refusal(
    error: TlsError,
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
    name: Option<&NodeName>,
) -> String {
    let why = match (error, unsupported(chain, authorities), name) {
        (TlsError::Expired, ..) => "has expired; renew it".into(),
        (TlsError::NotYetValid, ..) => "is not valid yet; check the clock of this machine".into(),
        (TlsError::WrongName, _, Some(name)) => format!(
            "is for another node; issue one whose subject alternative name is the host of this node, \
             or the URI partisan:{name}"
        ),
        (TlsError::UnsupportedAlgorithm | TlsError::UnknownAuthority, Some(algorithm), _) => {
            format!("is signed with {algorithm}, which is not supported; {SUPPORTED}")
        }
        (TlsError::UnsupportedAlgorithm, ..) => {
            format!("is signed with an algorithm that is not supported; {SUPPORTED}")
        }
        (TlsError::UnknownAuthority, ..) => {
            "is not from an authority in `tls.authority`; are its intermediates in its file?".into()
        }
        _ => {
            "cannot be used; issue one for TLS servers and clients that is not an authority itself \
              (CA:FALSE)"
                .into()
        }
    };
    format!("other nodes would refuse it: this node's certificate {why}")
}

/// The name of an unsupported key of an issuer in the chain, or of an unsupported signature.
fn unsupported(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> Option<&'static str> {
    chain.iter().filter_map(|der| Certificate::read(der)).find_map(|certificate| {
        let mut all = chain.iter().chain(authorities).filter_map(|der| Certificate::read(der));
        let issuer = all.find(|other| other.subject == certificate.issuer)?;
        issuer.unsupported_key().or_else(|| certificate.unsupported_signature())
    })
}
