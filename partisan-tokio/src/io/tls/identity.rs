//! A node's TLS identity: its certificate and key, and the CAs that it trusts.

use std::ops::RangeInclusive;
use std::sync::Arc;

use partisan_proto::NodeName;
use partisan_proto::driver::tls::anonymous_key;
use partisan_proto::types::TlsError;
use rustls::Error;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;
use webpki::{KeyUsage, anchor_from_trusted_cert};

use super::files::{File, Files};
use super::parts::Position;
use super::revocation::{CrlProblem, Signers};
use super::trust::Trust;
use super::x509::Certificate;
use crate::types::error::StartError;

/// The advice that errors give for an unsupported algorithm.
const SUPPORTED: &str =
    "use P-256, P-384, Ed25519 or RSA of 2048 to 4096 bits, with SHA-256 or SHA-384";

/// The maximum number of warnings about unused items in the files.
const MAX_UNUSED_WARNINGS: usize = 8;

/// A node's certificate and key, and the CAs that it trusts.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) own: Arc<CertifiedKey>,
    /// The certificate's validity period, in Unix seconds. `None` for an anonymous identity.
    pub(super) validity: Option<RangeInclusive<u64>>,
    /// Whether the node's own CRLs revoke its certificate.
    pub(super) is_revoked: bool,
    /// Whether the CA of its certificate has been removed from `authority`.
    pub(super) is_uncovered: bool,
    /// `None` if the node does not verify certificates.
    pub(super) trust: Option<Arc<Trust>>,
    /// A warning for each item in the files that is ignored.
    pub(super) unused: Vec<String>,
}

impl Identity {
    /// Generates an anonymous key and certificate, for nodes that authenticate by shared secret.
    pub(super) fn anonymous(provider: &CryptoProvider) -> Result<Self, StartError> {
        let own = anonymous_key(provider);
        let own = own.map_err(|error| StartError::NoTlsKey { error: error.to_string() })?;
        Ok(Self {
            own,
            validity: None,
            is_revoked: false,
            is_uncovered: false,
            trust: None,
            unused: Vec::new(),
        })
    }

    /// Loads the identity from `files`. Fails if they are inconsistent, or if peers with the same
    /// CA would reject the certificate.
    ///
    /// A CRL that revokes this node is accepted, because it may revoke other nodes too. So is an
    /// unusable CRL file that is unchanged from `in_use`, because it must not block a new
    /// certificate or CA. Neither must the certificate in use block the removal of a CA.
    pub(super) fn new(
        files: &Files,
        in_use: Option<&Files>,
        name: Option<&NodeName>,
        provider: &CryptoProvider,
    ) -> Result<Self, StartError> {
        let (chain, positions) = files.certificate.certificates()?;
        let own = Arc::new(certified_key(chain, files, provider)?);
        let chain = read_all(&own.cert);
        let algorithms = provider.signature_verification_algorithms;
        let mut unused = files.unused()?;
        unused.extend(unused_chain_warnings(&chain, &positions, &files.certificate, algorithms));
        let mut periods = chain.iter().map(|certificate| certificate.validity.clone());

        let Some(authority) = &files.authority else {
            // Without a CA the node presents its certificate, but verifies none.
            let own = Arc::clone(&own);
            let validity = periods.next();
            let unused = bounded(unused);
            return Ok(Self {
                own,
                validity,
                is_revoked: false,
                is_uncovered: false,
                trust: None,
                unused,
            });
        };

        let check = |trust: &Trust, usage| {
            trust.check(&own.cert[0], &own.cert[1..], name, usage, UnixTime::now())
        };
        let (certificates, positions) = authority.certificates()?;
        let mut trust = trust(&certificates, authority, provider)?;
        // A node both accepts and dials, so its certificate must be valid for both roles. The CRLs
        // are not loaded yet, so a revocation does not fail this check.
        let earliest_expiry = check(&trust, KeyUsage::server_auth())
            .and_then(|_| check(&trust, KeyUsage::client_auth()));
        if let Err(error) = earliest_expiry
            && in_use.is_none_or(|old| old.certificate != files.certificate)
        {
            let why = explain_rejection(error, &own.cert, &certificates, name);
            return Err(files.certificate.unusable(why));
        }

        // Load the CRLs, and warn about each authority that cannot be used.
        let authorities = &read_all(&certificates);
        let signers = Signers { algorithms, authorities, intermediates: &chain[1..] };
        if let Some(file) = &files.revocation_list {
            let is_new = in_use.is_none_or(|old| old.revocation_list != files.revocation_list);
            unused.extend(add_lists(&mut trust, file, is_new, &signers)?);
        }
        for ((certificate, anchor), position) in
            authorities.iter().zip(&trust.authorities).zip(positions)
        {
            if trust.revoked.contains(anchor) {
                unused.push(authority.warning(position, "this authority is revoked; remove it"));
            } else if !certificate.can_sign(algorithms) {
                let text = format!("this authority is not used, because of its key; {SUPPORTED}");
                unused.push(authority.warning(position, &text));
            }
        }

        // Check again, now with the CRLs.
        let is_revoked = check(&trust, KeyUsage::server_auth()) == Err(TlsError::Revoked);
        let validity =
            periods.find(|period| earliest_expiry.ok().is_none_or(|it| *period.end() == it));
        let unused = bounded(unused);
        Ok(Self {
            own: Arc::clone(&own),
            validity,
            is_revoked,
            is_uncovered: earliest_expiry == Err(TlsError::UnknownAuthority),
            trust: Some(Arc::new(trust)),
            unused,
        })
    }
}

/// Parses certificates from a [`File`], which has already checked that they are well-formed.
fn read_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<Certificate<'a>> {
    certificates.iter().filter_map(|der| Certificate::read(der)).collect()
}

/// Warns of each certificate after the first that has issued no other one in the chain, such as a
/// renewed certificate that was appended by mistake.
fn unused_chain_warnings(
    chain: &[Certificate<'_>],
    positions: &[Position],
    file: &File,
    algorithms: WebPkiSupportedAlgorithms,
) -> Vec<String> {
    let text = "this certificate is not used: the first one is the node's, and only its \
                intermediates may follow; remove it, or put it first";
    let is_unused =
        |at: &usize| !chain.iter().any(|other| chain[*at].has_issued(other, algorithms));
    (1..chain.len()).filter(is_unused).map(|at| file.warning(positions[at], text)).collect()
}

/// Adds a file's CRLs to `trust`, and returns warnings for those that may not apply. A new file is
/// an error if none of its CRLs can apply.
fn add_lists(
    trust: &mut Trust,
    file: &File,
    is_new: bool,
    signers: &Signers<'_>,
) -> Result<Vec<String>, StartError> {
    let (lists, positions) = file.revocation_lists()?;
    let problems: Vec<_> = lists.iter().map(|list| signers.problem(list)).collect();
    // `revocation_lists` has failed if there are no CRLs, so index 0 exists.
    if let Some(first) = problems[0]
        && is_new
        && problems.iter().all(|problem| problem.is_some_and(CrlProblem::is_fatal))
    {
        return Err(file.unusable(format!(
            "no authority has signed a list in it that the node can check; the first list {}",
            first.describe(&lists[0])
        )));
    }

    let mut warnings = Vec::new();
    for ((problem, list), position) in problems.iter().zip(&lists).zip(positions) {
        if let Some(problem) = problem {
            let text = format!("this revocation list {}", problem.describe(list));
            warnings.push(file.warning(position, &text));
        }
    }

    let statuses = trust.authorities.iter().zip(signers.revoked(&lists));
    // A CA stays trusted if it has a second, unrevoked certificate for the same key.
    let (revoked, unrevoked): (Vec<_>, Vec<_>) = statuses.partition(|(_, is_revoked)| *is_revoked);
    let revoked = revoked.into_iter().filter(|(anchor, _)| !unrevoked.contains(&(anchor, false)));
    trust.revoked = revoked.map(|(anchor, _)| anchor.clone()).collect();
    trust.lists = lists;
    Ok(warnings)
}

/// Truncates the warnings to the limit, and appends how many were omitted.
fn bounded(mut warnings: Vec<String>) -> Vec<String> {
    if let Some(more @ 1..) = warnings.len().checked_sub(MAX_UNUSED_WARNINGS) {
        warnings.truncate(MAX_UNUSED_WARNINGS);
        warnings.push(format!("{more} more parts of the files of `[tls]` are not used"));
    }
    warnings
}

/// Pairs the chain with its private key. An error names the file that is at fault.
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

/// Explains why other nodes would reject this node's certificate.
fn explain_rejection(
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

/// Names the first unsupported issuer key type or signature algorithm in the chain.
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
