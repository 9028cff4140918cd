//! The self-signed certificate of a node that authenticates with a shared secret.
//!
//! TLS requires a certificate, but peers read only its public key. So all other fields are
//! constants, and this file only frames them in DER (RFC 5280, section 4.1). ring makes the key and
//! the signature.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use rustls::Error;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{PrivatePkcs8KeyDer, alg_id};
use rustls::sign::CertifiedKey;

use super::{ANY_NAME, general};

const BIT_STRING: u8 = 0x03;
const UTF8_STRING: u8 = 0x0c;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;

const VERSION_3: &[u8] = b"\xa0\x03\x02\x01\x02";
const SERIAL_NUMBER_1: &[u8] = b"\x02\x01\x01";
/// The object identifier of the attribute `commonName`.
const COMMON_NAME: &[u8] = b"\x06\x03\x55\x04\x03";
const NOT_BEFORE: &[u8] = b"\x17\x0d750101000000Z";
/// The time that stands for "no expiration".
const NOT_AFTER: &[u8] = b"\x18\x0f99991231235959Z";
/// The first byte of a bit string that consists of whole bytes.
const NO_UNUSED_BITS: &[u8] = &[0];

/// Generates a key and an anonymous self-signed certificate, for a node that authenticates with a
/// shared secret.
///
/// # Errors
/// Fails if the operating system provides no random numbers.
pub fn anonymous_key(provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, Error> {
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).map_err(general)?;
    let key = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).map_err(general)?;

    let fields = signed_fields(key.public_key().as_ref());
    let signature = key.sign(&random, &fields).map_err(general)?;
    let signature = der(BIT_STRING, &[NO_UNUSED_BITS, signature.as_ref()]);
    let certificate = der(SEQUENCE, &[&fields, &signature_algorithm(), &signature]);

    let private_key = PrivatePkcs8KeyDer::from(pkcs8.as_ref().to_vec());
    CertifiedKey::from_der(vec![certificate.into()], private_key.into(), provider).map(Arc::new)
}

/// Returns the `TBSCertificate` for a public key on the curve P-256.
fn signed_fields(public_key: &[u8]) -> Vec<u8> {
    let common_name = der(SEQUENCE, &[COMMON_NAME, &der(UTF8_STRING, &[ANY_NAME.as_bytes()])]);
    let name = der(SEQUENCE, &[&der(SET, &[&common_name])]);
    let validity = der(SEQUENCE, &[NOT_BEFORE, NOT_AFTER]);
    let key_algorithm = der(SEQUENCE, &[&alg_id::ECDSA_P256]);
    let key = der(SEQUENCE, &[&key_algorithm, &der(BIT_STRING, &[NO_UNUSED_BITS, public_key])]);
    let algorithm = signature_algorithm();
    der(SEQUENCE, &[VERSION_3, SERIAL_NUMBER_1, &algorithm, &name, &validity, &name, &key])
}

fn signature_algorithm() -> Vec<u8> {
    der(SEQUENCE, &[&alg_id::ECDSA_SHA256])
}

/// Encodes a DER value from a tag and the concatenated `parts`, which must total less than 64 KiB.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut value = match content.len().to_be_bytes() {
        [.., 0, low @ ..0x80] => vec![tag, low],
        [.., 0, low] => vec![tag, 0x81, low],
        [.., high, low] => vec![tag, 0x82, high, low],
    };
    value.extend_from_slice(&content);
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::tls::provider;
    use rustls::RootCertStore;
    use rustls::client::verify_server_cert_signed_by_trust_anchor;
    use rustls::pki_types::UnixTime;
    use rustls::server::ParsedCertificate;

    /// The length of a signature varies, so the test makes several certificates.
    #[test]
    fn the_certificate_is_valid_for_a_peer_that_trusts_it() {
        let provider = provider();
        let algorithms = provider.signature_verification_algorithms.all;
        for _ in 0..20 {
            let key = anonymous_key(&provider).unwrap();
            key.keys_match().unwrap();
            let mut roots = RootCertStore::empty();
            roots.add(key.cert[0].clone()).unwrap();
            let parsed = ParsedCertificate::try_from(&key.cert[0]).unwrap();
            let now = UnixTime::since_unix_epoch(core::time::Duration::from_secs(1 << 32));
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms)
                .unwrap();
        }
    }

    #[test]
    fn a_length_takes_its_shortest_form() {
        let header = |length: usize| {
            let value = der(SEQUENCE, &[&vec![0; length]]);
            value[1..value.len() - length].to_vec()
        };
        assert_eq!(header(127), [0x7f]);
        assert_eq!(header(128), [0x81, 0x80]);
        assert_eq!(header(256), [0x82, 0x01, 0x00]);
    }
}
