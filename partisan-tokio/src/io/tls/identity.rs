//! The certificate and key with which a node identifies itself, and the authorities that it trusts.

use std::ops::RangeInclusive;
use std::sync::Arc;

use partisan_proto::NodeName;
use partisan_proto::connections::tls::anonymous_key;
use partisan_proto::types::TlsError;
use rustls::Error;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;
use webpki::{KeyUsage, anchor_from_trusted_cert};

use super::files::{File, Files};
use super::parts::Place;
use super::revocation::{Doubt, Signers};
use super::trust::Trust;
use super::x509::Certificate;
use crate::types::error::StartError;

/// What to use in place of an algorithm that is not supported.
const SUPPORTED: &str =
    "use P-256, P-384, Ed25519 or RSA of 2048 to 4096 bits, with SHA-256 or SHA-384";

/// The most warnings about parts of the files.
const UNUSED_MAX: usize = 8;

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
    /// A warning for each part of the files that does not count.
    pub(super) unused: Vec<String>,
}

impl Identity {
    /// A key and a certificate that say nothing of the node. They serve nodes that prove a secret.
    pub(super) fn anonymous(provider: &CryptoProvider) -> Result<Self, StartError> {
        let own = anonymous_key(provider);
        let own = own.map_err(|error| StartError::NoTlsKey { error: error.to_string() })?;
        Ok(Self { own, validity: None, is_revoked: false, trust: None, unused: Vec::new() })
    }

    /// The identity in these files. Fails if they do not fit together, or if peers with the same
    /// authority would refuse it. A list that revokes the node itself is no reason to fail: it may
    /// revoke others, too. Nor are the lists of the files `in_use`, which must not block a new
    /// certificate or authority.
    pub(super) fn new(
        files: &Files,
        in_use: Option<&Files>,
        name: Option<&NodeName>,
        provider: &CryptoProvider,
    ) -> Result<Self, StartError> {
        let (chain, places) = files.certificate.certificates()?;
        let own = Arc::new(certified_key(chain, files, provider)?);
        let chain = read_all(&own.cert);
        let algorithms = provider.signature_verification_algorithms;
        let mut unused = files.unused()?;
        unused.extend(strays(&chain, &places, &files.certificate, algorithms));
        let mut periods = chain.iter().map(|certificate| certificate.validity.clone());
        let Some(authority) = &files.authority else {
            let own = Arc::clone(&own);
            let validity = periods.next();
            let unused = bounded(unused);
            return Ok(Self { own, validity, is_revoked: false, trust: None, unused });
        };
        let check = |trust: &Trust, usage| {
            trust.check(&own.cert[0], &own.cert[1..], name, usage, UnixTime::now())
        };
        let (certificates, places) = authority.certificates()?;
        let mut trust = trust(&certificates, authority, provider)?;
        let end = check(&trust, KeyUsage::server_auth())
            .and_then(|_| check(&trust, KeyUsage::client_auth()))
            .map_err(|error| {
                files.certificate.unusable(refusal(error, &own.cert, &certificates, name))
            })?;
        let authorities = &read_all(&certificates);
        let signers = Signers { algorithms, authorities, intermediates: &chain[1..] };
        if let Some(file) = &files.revocation_list {
            let is_new = in_use.is_none_or(|old| old.revocation_list != files.revocation_list);
            unused.extend(add_lists(&mut trust, file, is_new, &signers)?);
        }
        for ((certificate, anchor), place) in authorities.iter().zip(&trust.authorities).zip(places)
        {
            if trust.revoked.contains(anchor) {
                unused.push(authority.remark(place, "this authority is revoked; remove it"));
            } else if !certificate.can_sign(algorithms) {
                let text = format!("this authority is not used, because of its key; {SUPPORTED}");
                unused.push(authority.remark(place, &text));
            }
        }
        let is_revoked = check(&trust, KeyUsage::server_auth()) == Err(TlsError::Revoked);
        let validity = periods.find(|period| *period.end() == end);
        let unused = bounded(unused);
        Ok(Self {
            own: Arc::clone(&own),
            validity,
            is_revoked,
            trust: Some(Arc::new(trust)),
            unused,
        })
    }
}

/// Reads certificates of a [`File`], which has checked that all can be read.
fn read_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<Certificate<'a>> {
    certificates.iter().filter_map(|der| Certificate::read(der)).collect()
}

/// Names the certificates behind the first one that have issued no other, such as an appended renewal.
fn strays(
    chain: &[Certificate<'_>],
    places: &[Place],
    file: &File,
    algorithms: WebPkiSupportedAlgorithms,
) -> Vec<String> {
    let text = "this certificate is not used: the first one is the node's, and only its \
                intermediates may follow; remove it, or put it first";
    let is_stray = |at: &usize| !chain.iter().any(|other| chain[*at].has_issued(other, algorithms));
    (1..chain.len()).filter(is_stray).map(|at| file.remark(places[at], text)).collect()
}

/// Lets the lists of a file count, and names those that may not. A new file fails if none can count.
fn add_lists(
    trust: &mut Trust,
    file: &File,
    is_new: bool,
    signers: &Signers<'_>,
) -> Result<Vec<String>, StartError> {
    let (lists, places) = file.revocation_lists()?;
    let doubts: Vec<_> = lists.iter().map(|list| signers.doubt(list)).collect();
    if let Some(first) = doubts[0]
        && is_new
        && doubts.iter().all(|doubt| doubt.is_some_and(Doubt::is_final))
    {
        return Err(file.unusable(format!(
            "no authority has signed a list in it that the node can check; the first list {}",
            first.describe(&lists[0])
        )));
    }
    let remarks = doubts.iter().zip(&lists).zip(places).filter_map(|((doubt, list), place)| {
        Some(file.remark(place, &format!("this revocation list {}", (*doubt)?.describe(list))))
    });
    let remarks = remarks.collect();
    let judged = trust.authorities.iter().zip(signers.revoked(&lists));
    // An authority may have a second certificate for the same key, which is not revoked.
    let (revoked, sound): (Vec<_>, Vec<_>) = judged.partition(|(_, is_revoked)| *is_revoked);
    let revoked = revoked.into_iter().filter(|(anchor, _)| !sound.contains(&(anchor, false)));
    trust.revoked = revoked.map(|(anchor, _)| anchor.clone()).collect();
    trust.lists = lists;
    Ok(remarks)
}

/// Replaces the warnings over the limit with their number.
fn bounded(mut warnings: Vec<String>) -> Vec<String> {
    if let Some(more @ 1..) = warnings.len().checked_sub(UNUSED_MAX) {
        warnings.truncate(UNUSED_MAX);
        warnings.push(format!("{more} more parts of the files of `[tls]` are not used"));
    }
    warnings
}

fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    files: &Files,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, StartError> {
    let key = files.key.private_key()?;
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

fn trust(
    signers: &[CertificateDer<'_>],
    file: &File,
    provider: &CryptoProvider,
) -> Result<Trust, StartError> {
    let anchor = |certificate| Ok(anchor_from_trusted_cert(certificate)?.to_owned());
    let anchors: Result<Vec<_>, webpki::Error> = signers.iter().map(anchor).collect();
    let authorities = anchors.map_err(|error| file.unusable(error.to_string()))?;
    Ok(Trust::new(authorities, provider.signature_verification_algorithms))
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
        issuer.unsupported_key().or_else(|| certificate.signed.unsupported_algorithm())
    })
}
