//! Parses the fields of certificates and CRLs (RFC 5280) that `webpki` does not expose. This module
//! makes no trust decisions.

use std::ops::RangeInclusive;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use webpki::RawPublicKeyEntity;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const IDENTIFIER: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa0;
/// The DER-encoded OID of the `certificateIssuer` entry extension, which marks an indirect CRL.
const CERTIFICATE_ISSUER: &[u8] = b"\x06\x03\x55\x1d\x1d";

/// The signed envelope that certificates and CRLs share. `algorithm` is the content of an
/// `AlgorithmIdentifier`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Signed<'a> {
    /// The bytes that the signature covers.
    covered: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Signed<'a> {
    /// Whether `bytes` begin like a DER envelope, possibly a truncated one, rather than like text.
    pub(super) fn may_begin(bytes: &[u8]) -> bool {
        match bytes {
            [SEQUENCE, long @ 0x81..=0x84, rest @ ..] => {
                rest.get(usize::from(long & 0x7f)).is_none_or(|tag| *tag == SEQUENCE)
            }
            _ => Signed::read(bytes).is_some(),
        }
    }

    /// Reads the first envelope, and returns it with the remaining input.
    pub(super) fn read(der: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut rest = Der(der);
        let mut parts = Der(rest.take(SEQUENCE)?);
        let covered = parts.take_whole(SEQUENCE)?;
        let algorithm = parts.take(SEQUENCE)?;
        let signature = parts.take(BIT_STRING)?.strip_prefix(&[0])?;
        Some((Self { covered, algorithm, signature }, rest.0))
    }

    /// Whether the key in this `SubjectPublicKeyInfo` has made the signature.
    pub(super) fn is_signed_by(&self, key: &[u8], algorithms: WebPkiSupportedAlgorithms) -> bool {
        RawPublicKeyEntity::try_from(&SubjectPublicKeyInfoDer::from(key)).is_ok_and(|key| {
            let mut all = algorithms.all.iter();
            all.any(|with| key.verify_signature(*with, self.covered, self.signature).is_ok())
        })
    }

    pub(super) fn is_supported(&self, algorithms: WebPkiSupportedAlgorithms) -> bool {
        algorithms.all.iter().any(|known| *known.signature_alg_id() == *self.algorithm)
    }

    /// The name of the signature algorithm, if it is well known but unsupported.
    pub(super) fn unsupported_algorithm(&self) -> Option<&'static str> {
        Some(match Der(self.algorithm).take(IDENTIFIER)? {
            b"\x2a\x86\x48\xce\x3d\x04\x03\x04" => "ECDSA with SHA-512",
            b"\x2a\x86\x48\xce\x3d\x04\x03\x01" | b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0e" => {
                "SHA-224"
            }
            b"\x2a\x86\x48\xce\x3d\x04\x01" | b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05" => "SHA-1",
            b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x04" => "MD5",
            _ => return None,
        })
    }

    fn fields(&self) -> Option<Der<'a>> {
        Der(self.covered).take(SEQUENCE).map(Der)
    }
}

/// Some fields of a certificate.
#[derive(Debug)]
pub(super) struct Certificate<'a> {
    pub(super) signed: Signed<'a>,
    pub(super) serial: &'a [u8],
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    /// In seconds since 1970.
    pub(super) validity: RangeInclusive<u64>,
    /// The whole `SubjectPublicKeyInfo`, which contains `key_algorithm` and `key`.
    pub(super) public_key: &'a [u8],
    key_algorithm: &'a [u8],
    key: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub(super) fn read(der: &'a [u8]) -> Option<Self> {
        let (signed, _) = Signed::read(der)?;
        let mut fields = signed.fields()?;
        fields.take(VERSION); // Absent in version 1.
        let serial = fields.take(INTEGER)?;
        fields.take(SEQUENCE)?; // Skips the signature algorithm.
        let issuer = fields.take(SEQUENCE)?;
        let mut times = Der(fields.take(SEQUENCE)?);
        let validity = times.time()?..=times.time()?;
        let subject = fields.take(SEQUENCE)?;
        let public_key = fields.take_whole(SEQUENCE)?;
        let mut key = Der(Der(public_key).take(SEQUENCE)?);
        let key_algorithm = key.take(SEQUENCE)?;
        let key = key.take(BIT_STRING)?;
        Some(Self { signed, serial, issuer, subject, validity, public_key, key_algorithm, key })
    }

    pub(super) fn is_root(&self) -> bool {
        self.issuer == self.subject
    }

    /// Whether this certificate issued `other`, which must have a different key. If the signature
    /// algorithm is unsupported, a matching issuer name is enough.
    pub(super) fn has_issued(&self, other: &Self, algorithms: WebPkiSupportedAlgorithms) -> bool {
        let is_by_name = !other.is_root() && !other.signed.is_supported(algorithms);
        self.subject == other.issuer
            && self.public_key != other.public_key
            && (is_by_name || other.signed.is_signed_by(self.public_key, algorithms))
    }

    /// Whether signatures by this type of key can be verified.
    pub(super) fn can_sign(&self, algorithms: WebPkiSupportedAlgorithms) -> bool {
        algorithms.all.iter().any(|known| *known.public_key_alg_id() == *self.key_algorithm)
    }

    /// The name of the certificate's key type, if it is unsupported.
    pub(super) fn unsupported_key(&self) -> Option<&'static str> {
        let mut fields = Der(self.key_algorithm);
        // Match the OIDs of the algorithm and, for an elliptic curve key, of its curve.
        Some(match (fields.take(IDENTIFIER)?, fields.take(IDENTIFIER)) {
            // P-256, P-384 and Ed25519 are supported.
            (_, Some(b"\x2a\x86\x48\xce\x3d\x03\x01\x07" | b"\x2b\x81\x04\x00\x22"))
            | (b"\x2b\x65\x70", _) => return None,
            (_, Some(b"\x2b\x81\x04\x00\x23")) => "P-521",
            (_, Some(b"\x2b\x81\x04\x00\x0a")) => "secp256k1",
            (b"\x2b\x65\x71", _) => "Ed448",
            (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", _) => "RSA that is restricted to PSS",
            // RSA. The key is the modulus and about 15 more bytes.
            (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01", _) => match self.key.len() {
                ..256 => "RSA of fewer than 2048 bits",
                256..544 => return None,
                _ => "RSA of more than 4096 bits",
            },
            _ => "an unknown algorithm",
        })
    }
}

/// A CRL of version 1 or 2. `openssl ca` writes version 1 by default, which `webpki` rejects.
/// Extensions are ignored, so every entry counts as a revocation.
#[derive(Debug)]
pub(super) struct RevocationList {
    pub(super) issuer: Vec<u8>,
    /// The time by which the CA will publish the next CRL, in Unix seconds.
    pub(super) next_update: Option<u64>,
    /// Whether some entries are for certificates of another issuer.
    pub(super) is_indirect: bool,
    /// The serial numbers, sorted.
    serials: Vec<Vec<u8>>,
    /// The fields of [`Signed`].
    signed: [Vec<u8>; 3],
}

impl RevocationList {
    pub(super) fn read(der: &[u8]) -> Option<Self> {
        let (signed, _) = Signed::read(der)?;
        let mut fields = signed.fields()?;
        fields.take(INTEGER); // Skips the version, which is absent in version 1.
        fields.take(SEQUENCE)?; // Skips the signature algorithm.
        let issuer = fields.take(SEQUENCE)?.to_vec();
        fields.time()?; // Skips `thisUpdate`.
        let next_update = fields.time();
        let mut entries = Der(fields.take(SEQUENCE).unwrap_or(&[]));
        let mut serials = Vec::new();
        // Only extensions may follow. Anything else could be entries that were not understood.
        fields.take(EXTENSIONS);
        let mut is_indirect = false;
        while !entries.0.is_empty() {
            let mut entry = Der(entries.take(SEQUENCE)?);
            serials.push(entry.take(INTEGER)?.to_vec());
            let mut rest = entry.0.windows(CERTIFICATE_ISSUER.len());
            is_indirect |= rest.any(|item| item == CERTIFICATE_ISSUER);
        }
        serials.sort_unstable();
        let signed = [signed.covered, signed.algorithm, signed.signature].map(<[u8]>::to_vec);
        fields.0.is_empty().then_some(Self { issuer, next_update, is_indirect, serials, signed })
    }

    pub(super) fn signed(&self) -> Signed<'_> {
        let [covered, algorithm, signature] = &self.signed;
        Signed { covered, algorithm, signature }
    }

    /// Whether this CRL is from the issuer with this name and key, and lists the serial number. The
    /// key distinguishes an old and a new CA of the same name.
    pub(super) fn revokes(
        &self,
        issuer: &[u8],
        serial: &[u8],
        key: &[u8],
        algorithms: WebPkiSupportedAlgorithms,
    ) -> bool {
        self.issuer == issuer
            && self.contains(serial)
            && self.signed().is_signed_by(key, algorithms)
    }

    fn contains(&self, serial: &[u8]) -> bool {
        self.serials.binary_search_by(|other| other[..].cmp(serial)).is_ok()
    }
}

/// A cursor over the DER values that have not been read yet.
struct Der<'a>(&'a [u8]);

impl<'a> Der<'a> {
    /// Takes the next value if it has this tag, and returns its content.
    fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        let (first, rest) = self.0.strip_prefix(&[tag])?.split_first()?;
        // A length below 128 is one byte. Otherwise the low bits count the length bytes after it.
        let (length, rest) = match *first {
            short @ ..=0x7f => (usize::from(short), rest),
            long @ 0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(long & 0x7f))?;
                (digits.iter().fold(0, |sum, digit| (sum << 8) | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some(content)
    }

    /// Like [`Der::take`], but the result includes the tag and the length.
    fn take_whole(&mut self, tag: u8) -> Option<&'a [u8]> {
        let start = self.0;
        self.take(tag)?;
        Some(&start[..start.len() - self.0.len()])
    }

    /// Takes the next value if it is a time, as Unix seconds. Times before 1970 become 0.
    fn time(&mut self) -> Option<u64> {
        // The format is `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ`.
        let text = self.take(UTC_TIME).or_else(|| self.take(GENERALIZED_TIME))?;
        let digits = text.strip_suffix(b"Z").filter(|text| text.iter().all(u8::is_ascii_digit))?;
        let (pairs, []) = digits.as_chunks() else { return None };

        let number = |[tens, ones]: &[u8; 2]| i64::from((tens - b'0') * 10 + (ones - b'0'));
        let (year, rest) = pairs.split_last_chunk::<5>()?;
        let year = match year {
            // RFC 5280 maps two-digit years to the range from 1950 to 2049.
            [short] => number(short) + if number(short) < 50 { 2000 } else { 1900 },
            [century, short] => number(century) * 100 + number(short),
            _ => return None,
        };
        let [month @ 1..=12, day @ 1..=31, hour @ ..24, minute @ ..60, second @ ..60] =
            rest.each_ref().map(number)
        else {
            return None;
        };

        // Count years from March, so that the leap day is the last day of the year.
        let (year, month) = if month <= 2 { (year - 1, month + 9) } else { (year, month - 3) };
        let leap_days = year / 4 - year / 100 + year / 400;
        // `(153 * month + 2) / 5` counts the days before the month. 719,469 makes 1970-01-01 day 0.
        let days = year * 365 + leap_days + (153 * month + 2) / 5 + day - 719_469;
        Some(u64::try_from(((days * 24 + hour) * 60 + minute) * 60 + second).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    #[test]
    fn utc_time_and_generalized_time_are_parsed() {
        let key = KeyPair::generate().unwrap();
        for (year, month, day) in [(1970, 1, 1), (2024, 2, 29), (2049, 12, 31), (2100, 3, 1)] {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(1960, 1, 1);
            // The time of day is 23:58:07.
            params.not_after =
                date_time_ymd(year, month, day) + std::time::Duration::from_secs(86_287);
            let end = params.not_after.unix_timestamp() as u64;

            let certificate = params.self_signed(&key).unwrap();
            assert_eq!(Certificate::read(certificate.der()).unwrap().validity, 0..=end);
        }
    }

    #[test]
    fn corrupt_or_truncated_certificates_do_not_panic() {
        let made = rcgen::generate_simple_self_signed(vec!["a".to_owned()]).unwrap();
        let der = made.cert.der();
        for at in 0..der.len() {
            assert!(Certificate::read(&der[..at]).is_none());
            for byte in [0, b'9', 0x7f, 0x84, 0xff] {
                let mut changed = der.to_vec();
                changed[at] = byte;
                _ = Certificate::read(&changed).map(|read| read.unsupported_key());
                assert!(RevocationList::read(&changed).is_none());
            }
        }
    }

    #[test]
    fn a_version_1_crl_is_parsed() {
        let value = |tag, parts: &[&[u8]]| {
            let content = parts.concat();
            [&[tag, content.len() as u8], &content[..]].concat()
        };

        let empty = value(SEQUENCE, &[]);
        let time = value(UTC_TIME, &[b"700102000000Z"]);
        let entry = |serial| value(SEQUENCE, &[&value(INTEGER, &[&[serial]]), &time]);
        let entries = value(SEQUENCE, &[&entry(9), &entry(3)]);
        // The algorithm, issuer, this update, next update and revoked serial numbers.
        let signed = value(SEQUENCE, &[&empty, &empty, &time, &time, &entries]);
        let der = value(SEQUENCE, &[&signed, &empty, &value(BIT_STRING, &[&[0, 7]])]);

        let list = RevocationList::read(&der).unwrap();
        assert_eq!([3, 4, 9].map(|serial| list.contains(&[serial])), [true, false, true]);
        assert_eq!((list.next_update, list.is_indirect), (Some(86_400), false));
        assert_eq!(list.signed, [signed, vec![], vec![7]]);

        let with = |entries: &[u8]| {
            let signed = value(SEQUENCE, &[&empty, &empty, &time, entries]);
            RevocationList::read(&value(SEQUENCE, &[&signed, &empty, &[BIT_STRING, 1, 0]]))
        };
        let extensions = value(SEQUENCE, &[&value(SEQUENCE, &[CERTIFICATE_ISSUER])]);
        let indirect_entry = value(SEQUENCE, &[&[INTEGER, 1, 3], &time, &extensions]);
        assert!(with(&value(SEQUENCE, &[&indirect_entry])).unwrap().is_indirect);
        // An unexpected field precedes the entries.
        assert!(with(&[&[INTEGER, 1, 0][..], &entries].concat()).is_none());
    }
}
