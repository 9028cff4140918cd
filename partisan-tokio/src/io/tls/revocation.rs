//! Works out which CAs the CRLs revoke, and which CRLs cannot be applied.

use rustls::crypto::WebPkiSupportedAlgorithms;

use super::x509::{Certificate, RevocationList};

/// The potential CRL signers that a node knows before any peer presents a chain.
pub(super) struct Signers<'a> {
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    pub(super) authorities: &'a [Certificate<'a>],
    /// The intermediates in the node's own certificate chain.
    pub(super) intermediates: &'a [Certificate<'a>],
}

/// Why a CRL may not apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CrlProblem {
    /// Its signature algorithm is not supported.
    Unsupported,
    /// Its issuer name is that of a trusted root, but a different key has signed it.
    OtherKey,
    /// Its signer is unknown, so it applies only to peers whose chain includes that signer.
    UnknownSigner,
    /// It is an indirect CRL. Its entries for other issuers' certificates are ignored.
    Indirect,
}

impl Signers<'_> {
    /// Checks a CRL's signer and scope. Returns `None` if the whole CRL applies.
    pub(super) fn problem(&self, list: &RevocationList) -> Option<CrlProblem> {
        let mut candidates = self.all().filter(|signer| signer.subject == list.issuer);
        let is_its_root = |it: &Certificate<'_>| it.subject == list.issuer && it.is_root();
        if candidates.any(|signer| list.signed().is_signed_by(signer.public_key, self.algorithms)) {
            list.is_indirect.then_some(CrlProblem::Indirect)
        } else if !list.signed().is_supported(self.algorithms) {
            Some(CrlProblem::Unsupported)
        } else if self.authorities.iter().any(is_its_root) {
            Some(CrlProblem::OtherKey)
        } else {
            Some(CrlProblem::UnknownSigner)
        }
    }

    /// For each authority, whether it is an intermediate that its issuer has revoked, or whose
    /// issuers are all revoked.
    pub(super) fn revoked(&self, lists: &[RevocationList]) -> Vec<bool> {
        let all: Vec<_> = self.all().collect();
        let issuers_of = |certificate: &&Certificate<'_>| -> Vec<usize> {
            (0..all.len()).filter(|at| all[*at].has_issued(certificate, self.algorithms)).collect()
        };
        // Certificates are identified by their index in `all`.
        let issuers: Vec<_> = all.iter().map(issuers_of).collect();

        let is_listed = |at: usize| {
            let key_of = |issuer: &usize| all[*issuer].public_key;
            let Certificate { issuer, serial, .. } = all[at];
            let mut keys = issuers[at].iter().map(key_of);
            keys.any(|key| {
                lists.iter().any(|list| list.revokes(issuer, serial, key, self.algorithms))
            })
        };
        let mut revoked: Vec<_> = (0..all.len()).map(is_listed).collect();

        // Propagate until nothing changes: a certificate is revoked if all its issuers are.
        while let Some(orphan) = (0..all.len()).find(|at| {
            let issuers = &issuers[*at];
            !revoked[*at] && !issuers.is_empty() && issuers.iter().all(|issuer| revoked[*issuer])
        }) {
            revoked[orphan] = true;
        }

        // Drop the results for the intermediates, which follow the authorities in `all`.
        revoked.truncate(self.authorities.len());
        revoked
    }

    fn all(&self) -> impl Iterator<Item = &Certificate<'_>> {
        self.authorities.iter().chain(self.intermediates)
    }
}

impl CrlProblem {
    /// Whether the CRL can never revoke anything.
    pub(super) fn is_fatal(self) -> bool {
        matches!(self, Self::Unsupported | Self::OtherKey)
    }

    /// What is wrong with the list, and what to do.
    pub(super) fn describe(self, list: &RevocationList) -> String {
        match self {
            Self::Unsupported => format!(
                "is not used: it is signed with {}, which is not supported; sign it with SHA-256 or \
                 SHA-384",
                list.signed().unsupported_algorithm().unwrap_or("an unknown algorithm")
            ),
            Self::OtherKey => "is not used: the authority of its name in `tls.authority` has not \
                               signed it; get the current list from that authority"
                .into(),
            Self::UnknownSigner => {
                "counts only for peers that show its signer as an intermediate; \
                                    add the signer to `tls.authority`, or remove the list"
                    .into()
            }
            Self::Indirect => "has entries for certificates of other issuers, which are not used; \
                               get a list from each issuer"
                .into(),
        }
    }
}
