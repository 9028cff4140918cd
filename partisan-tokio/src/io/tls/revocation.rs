//! What the revocation lists mean for the authorities of a node, and which lists cannot count.

use rustls::crypto::WebPkiSupportedAlgorithms;

use super::x509::{Certificate, RevocationList};

/// The certificates whose keys a node knows before it meets a peer.
pub(super) struct Signers<'a> {
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    pub(super) authorities: &'a [Certificate<'a>],
    /// Those behind the node's own certificate.
    pub(super) intermediates: &'a [Certificate<'a>],
}

/// Why a list may not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
    /// No node can check its signature.
    Unsupported,
    /// It has the name of a root, and another key has signed it.
    OtherKey,
    /// It counts only if a peer shows its signer as an intermediate.
    UnknownSigner,
    /// It has entries for certificates of other issuers, which do not count.
    Indirect,
}

impl Signers<'_> {
    /// `None` if the whole list counts.
    pub(super) fn doubt(&self, list: &RevocationList) -> Option<Doubt> {
        let mut named = self.all().filter(|signer| signer.subject == list.issuer);
        let is_its_root = |it: &Certificate<'_>| it.subject == list.issuer && it.is_root();
        if named.any(|signer| list.signed().is_by(signer.public_key, self.algorithms)) {
            list.is_indirect.then_some(Doubt::Indirect)
        } else if !list.signed().is_supported(self.algorithms) {
            Some(Doubt::Unsupported)
        } else if self.authorities.iter().any(is_its_root) {
            Some(Doubt::OtherKey)
        } else {
            Some(Doubt::UnknownSigner)
        }
    }

    /// For each authority, whether it is an intermediate that its issuer has revoked, or whose
    /// issuers are all revoked.
    pub(super) fn revoked(&self, lists: &[RevocationList]) -> Vec<bool> {
        let all: Vec<_> = self.all().collect();
        let issuers_of = |certificate: &&Certificate<'_>| -> Vec<usize> {
            (0..all.len()).filter(|at| all[*at].has_issued(certificate, self.algorithms)).collect()
        };
        let issuers: Vec<_> = all.iter().map(issuers_of).collect();
        let is_listed = |at: usize| {
            let by = |issuer: &usize| all[*issuer].public_key;
            let Certificate { issuer, serial, .. } = all[at];
            let mut keys = issuers[at].iter().map(by);
            keys.any(|key| lists.iter().any(|it| it.revokes(issuer, serial, key, self.algorithms)))
        };
        let mut revoked: Vec<_> = (0..all.len()).map(is_listed).collect();
        while let Some(orphan) = (0..all.len()).find(|at| {
            let issuers = &issuers[*at];
            !revoked[*at] && !issuers.is_empty() && issuers.iter().all(|issuer| revoked[*issuer])
        }) {
            revoked[orphan] = true;
        }
        revoked.truncate(self.authorities.len());
        revoked
    }

    fn all(&self) -> impl Iterator<Item = &Certificate<'_>> {
        self.authorities.iter().chain(self.intermediates)
    }
}

impl Doubt {
    /// Whether the list can revoke nothing.
    pub(super) fn is_final(self) -> bool {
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
                               signed it; get the present list from that authority"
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
