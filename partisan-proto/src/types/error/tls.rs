//! Why an encrypted connection failed.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Why the TLS handshake failed, or why an established TLS connection closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum TlsError {
    /// The peer violated the TLS protocol, or data was modified in transit.
    #[error("data was modified in transit, or the peer violated the TLS protocol")]
    Corrupt,
    /// The peer closed the TLS session with an alert that gives no specific reason.
    #[error("the peer ended the TLS session; its log says why")]
    RefusedByPeer,
    /// The peer presented no certificate.
    #[error("the peer presented no certificate; set `tls.certificate` and `tls.key` there")]
    NoCertificate,
    /// The peer's certificate was issued by another certificate authority.
    #[error(
        "the peer's certificate is not from this cluster's authority; if the peer belongs to \
         another environment, correct the address; otherwise let `tls.authority` sign its certificate"
    )]
    UnknownAuthority,
    /// The peer's certificate has expired.
    #[error("the peer's certificate has expired; renew it there")]
    Expired,
    /// The peer's certificate is not valid yet.
    #[error("the peer's certificate is not valid yet; check the clocks of both machines")]
    NotYetValid,
    /// The peer's certificate names another node.
    #[error(
        "the peer's certificate is for another node; issue one whose subject alternative name is \
         the peer's host or name"
    )]
    WrongName,
    /// The peer's certificate cannot be used for another reason.
    #[error(
        "the peer's certificate cannot be used; issue one for TLS servers and clients that is not \
         an authority itself (CA:FALSE)"
    )]
    BadCertificate,
    /// The peer rejected this node's certificate.
    #[error(
        "the peer refuses this node's certificate: it has expired, is revoked, names another node, \
         or is from another authority; the peer's log says which"
    )]
    OwnCertificate,
    /// The peer's certificate, or that of an intermediate authority, is in a revocation list.
    #[error("the peer's certificate is revoked; issue a new one for it")]
    Revoked,
    /// The peer's certificate needs an algorithm that the driver does not have.
    #[error(
        "the peer's certificate is signed with an algorithm that is not supported, such as P-521, \
         ECDSA with SHA-512, or SHA-1; sign it with P-256 and SHA-256"
    )]
    UnsupportedAlgorithm,
    /// The two nodes saw different hello messages, so one was modified in transit.
    #[error("a hello was modified in transit; something between the two nodes rewrites traffic")]
    HelloChanged,
}
