//! What drivers say to each other within TLS: which hellos they saw, and renewed certificates.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Bounded, Hello, Role};

/// The most certificates in a [`RenewedCertificate`].
pub const MAX_CHAIN: usize = 7;
/// The longest certificate in a [`RenewedCertificate`], in bytes. The longest chain fits into a
/// control frame.
pub const MAX_CERTIFICATE: usize = 8 << 10;
/// The longest signature in a [`RenewedCertificate`], in bytes: that of RSA with 8,192 bits.
pub const MAX_SIGNATURE: usize = 1 << 10;

/// The name of the application protocol (ALPN, RFC 7301) for a connection that turns to TLS after
/// these hellos. It contains their hash.
///
/// The TLS handshake covers the name. So it fails if the two sides saw different hellos, and nobody
/// on the path can remove the name. A side that knows no name ignores that of the other side. Then
/// only the proofs of a secret cover the hellos.
///
/// Drivers that agree on the name also understand [`RenewedCertificate`].
#[must_use]
pub fn tls_protocol(connector: &Hello, acceptor: &Hello) -> Vec<u8> {
    let mut hellos = Vec::with_capacity(512);
    connector.encode(&mut hellos);
    acceptor.encode(&mut hellos);
    [b"partisan/1 ", &Sha256::digest(&hellos)[..]].concat()
}

/// A certificate that replaces the one of the TLS handshake, so that the connection outlasts that
/// one. TLS 1.3 itself has no such message for servers.
///
/// Drivers exchange it on each open connection whose sides agreed on [`tls_protocol`]. The core
/// ignores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct RenewedCertificate {
    /// The sender's certificate, and then those of intermediate authorities, in DER.
    pub chain: Bounded<Bounded<u8, MAX_CERTIFICATE>, MAX_CHAIN>,
    /// The `SignatureScheme` of TLS 1.3 with which the signature was made.
    pub scheme: u16,
    /// The signature of [`RenewedCertificate::signed_bytes`] with the key of the certificate.
    pub signature: Bounded<u8, MAX_SIGNATURE>,
}

impl RenewedCertificate {
    /// What the sender signs: its side, the `tls-exporter` of the session, and its certificate. So the
    /// message is of no use on another connection, or in the other direction.
    #[must_use]
    pub fn signed_bytes(sender: Role, binding: &[u8; 32], certificate: &[u8]) -> Vec<u8> {
        let side = match sender {
            Role::Connector => [0],
            Role::Acceptor => [1],
        };
        [&b"partisan renewed certificate 1"[..], &side, binding, certificate].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;
    use crate::wire::{ControlMessage, MAX_CONTROL_FRAME};
    use core::iter::repeat;

    #[test]
    fn the_protocol_name_covers_both_hellos_and_stays_the_same_in_all_versions() {
        let hello = |name: &str| {
            let cluster = "c".parse().unwrap();
            let channel = "membership".parse().unwrap();
            Hello::of_stranger(cluster, name.parse().unwrap(), channel, [7; 32])
        };
        let (a, b) = (hello("a"), hello("b"));
        let later = |hello: &Hello| Hello { incarnation: Incarnation(2), ..hello.clone() };
        let name = tls_protocol(&a, &b);
        for (first, second) in [(&b, &a), (&later(&a), &b), (&a, &later(&b))] {
            assert_ne!(tls_protocol(first, second), name);
        }
        assert_eq!((name.len(), &name[..15]), (43, &b"partisan/1 \xf5\xbe\x8d\xbd"[..]));
    }

    #[test]
    fn the_longest_renewal_fits_into_a_control_frame() {
        let chain = Bounded::from_first(repeat(Bounded::from_first(repeat(0xff))));
        let signature = Bounded::from_first(repeat(0xff));
        let renewal = RenewedCertificate { chain, scheme: u16::MAX, signature };
        let mut body = Vec::new();
        ControlMessage::Certificate(renewal.into()).encode(&mut body);
        assert!(body.len() < MAX_CONTROL_FRAME as usize);
    }
}
