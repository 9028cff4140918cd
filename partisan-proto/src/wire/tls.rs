//! TLS support for drivers: binding the plaintext hellos to the handshake, and certificate renewal.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Bounded, Hello, Role};

/// The maximum number of certificates in a [`RenewedCertificate`].
pub const MAX_CHAIN: usize = 7;
/// The maximum length of a certificate in a [`RenewedCertificate`], in bytes. A chain of maximum
/// size fits into a control frame.
pub const MAX_CERTIFICATE: usize = 8 << 10;
/// The maximum length of the signature in a [`RenewedCertificate`], in bytes (8,192-bit RSA).
pub const MAX_SIGNATURE: usize = 1 << 10;

/// The ALPN protocol name (RFC 7301) for a connection that upgrades to TLS after these hellos. It
/// contains their hash.
///
/// The TLS handshake authenticates the name, so it fails if the two sides saw different hellos, and
/// an on-path attacker cannot strip the name. A side that does not use ALPN ignores its peer's
/// name. In that case only the proofs of a shared secret authenticate the hellos.
///
/// Drivers that agree on the name also understand [`RenewedCertificate`].
#[must_use]
pub fn tls_protocol(connector: &Hello, acceptor: &Hello) -> Vec<u8> {
    let mut hellos = Vec::with_capacity(512);
    connector.encode(&mut hellos);
    acceptor.encode(&mut hellos);
    [b"partisan/1 ", &Sha256::digest(&hellos)[..]].concat()
}

/// A certificate that replaces the one from the TLS handshake, so that the connection can outlive
/// the original certificate. TLS 1.3 itself has no such message for servers.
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
    /// The bytes that the sender signs: its role, the session's `tls-exporter` channel binding, and
    /// its certificate. This prevents replay on another connection or in the other direction.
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
            Hello {
                features: 0,
                ..Hello::of_stranger(cluster, name.parse().unwrap(), channel, [7; 32])
            }
        };
        let a = hello("a");
        let b = hello("b");
        let later = |hello: &Hello| Hello { incarnation: Incarnation(2), ..hello.clone() };

        let name = tls_protocol(&a, &b);
        for (first, second) in [(&b, &a), (&later(&a), &b), (&a, &later(&b))] {
            assert_ne!(tls_protocol(first, second), name);
        }

        // The prefix has 11 bytes and the digest 32, of which the first four are compared.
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
