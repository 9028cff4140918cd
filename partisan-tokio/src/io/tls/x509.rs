//! Reads the fields of certificates and revocation lists (RFC 5280) that `webpki` does not show.
//! Nothing here decides whether a certificate is to be trusted.

use std::ops::RangeInclusive;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const IDENTIFIER: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;

/// Some fields of a certificate. Algorithms are the content of an `AlgorithmIdentifier`.
#[derive(Debug)]
pub(super) struct Certificate<'a> {
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    /// In seconds since 1970.
    pub(super) validity: RangeInclusive<u64>,
    signature_algorithm: &'a [u8],
    key_algorithm: &'a [u8],
    key: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub(super) fn read(der: &'a [u8]) -> Option<Self> {
        let mut fields = Der(Der(Der(der).take(SEQUENCE)?).take(SEQUENCE)?);
        fields.take(VERSION);
        fields.take(INTEGER)?;
        let (signature_algorithm, issuer) = (fields.take(SEQUENCE)?, fields.take(SEQUENCE)?);
        let mut times = Der(fields.take(SEQUENCE)?);
        let validity = times.time()?..=times.time()?;
        let subject = fields.take(SEQUENCE)?;
        let mut key = Der(fields.take(SEQUENCE)?);
        let (key_algorithm, key) = (key.take(SEQUENCE)?, key.take(BIT_STRING)?);
        Some(Self { issuer, subject, validity, signature_algorithm, key_algorithm, key })
    }

    /// The name of the certificate's kind of key, if nodes cannot sign with it.
    pub(super) fn unsupported_key(&self) -> Option<&'static str> {
        let mut fields = Der(self.key_algorithm);
        Some(match (fields.take(IDENTIFIER)?, fields.take(IDENTIFIER)) {
            (_, Some(b"\x2a\x86\x48\xce\x3d\x03\x01\x07" | b"\x2b\x81\x04\x00\x22"))
            | (b"\x2b\x65\x70", _) => return None,
            (_, Some(b"\x2b\x81\x04\x00\x23")) => "P-521",
            (_, Some(b"\x2b\x81\x04\x00\x0a")) => "secp256k1",
            (b"\x2b\x65\x71", _) => "Ed448",
            (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", _) => "RSA that is restricted to PSS",
            // The key is the modulus and about 15 more bytes.
            (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01", _) => match self.key.len() {
                ..256 => "RSA of fewer than 2048 bits",
                256..544 => return None,
                _ => "RSA of more than 4096 bits",
            },
            _ => "an unknown algorithm",
        })
    }

    /// The name of the algorithm with which the certificate is signed, if it is a well-known one that
    /// nodes cannot check.
    pub(super) fn unsupported_signature(&self) -> Option<&'static str> {
        Some(match Der(self.signature_algorithm).take(IDENTIFIER)? {
            b"\x2a\x86\x48\xce\x3d\x04\x03\x04" => "ECDSA with SHA-512",
            b"\x2a\x86\x48\xce\x3d\x04\x03\x01" | b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0e" => {
                "SHA-224"
            }
            b"\x2a\x86\x48\xce\x3d\x04\x01" | b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05" => "SHA-1",
            b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x04" => "MD5",
            _ => return None,
        })
    }
}

/// A revocation list of version 1 or 2. `openssl ca` writes version 1 by default, which `webpki`
/// refuses. Extensions are ignored, so every entry revokes.
#[derive(Debug)]
pub(super) struct RevocationList {
    pub(super) issuer: Vec<u8>,
    /// When the authority publishes the next list at the latest, in seconds since 1970.
    pub(super) next_update: Option<u64>,
    /// The serial numbers, sorted.
    serials: Vec<Vec<u8>>,
    /// The bytes that the signature covers.
    pub(super) signed: Vec<u8>,
    pub(super) signature: Vec<u8>,
}

impl RevocationList {
    pub(super) fn read(der: &[u8]) -> Option<Self> {
        let whole = Der(der).take(SEQUENCE)?;
        let mut parts = Der(whole);
        let mut fields = Der(parts.take(SEQUENCE)?);
        let signed = whole[..whole.len() - parts.0.len()].to_vec();
        parts.take(SEQUENCE)?;
        let signature = parts.take(BIT_STRING)?.strip_prefix(&[0])?.to_vec();
        fields.take(INTEGER);
        fields.take(SEQUENCE)?;
        let issuer = fields.take(SEQUENCE)?.to_vec();
        fields.time()?;
        let next_update = fields.time();
        let (mut entries, mut serials) = (Der(fields.take(SEQUENCE).unwrap_or(&[])), Vec::new());
        while !entries.0.is_empty() {
            serials.push(Der(entries.take(SEQUENCE)?).take(INTEGER)?.to_vec());
        }
        serials.sort_unstable();
        Some(Self { issuer, next_update, serials, signed, signature })
    }

    pub(super) fn contains(&self, serial: &[u8]) -> bool {
        self.serials.binary_search_by(|other| other[..].cmp(serial)).is_ok()
    }
}

/// Values in DER that are not read yet.
struct Der<'a>(&'a [u8]);

impl<'a> Der<'a> {
    /// Takes the next value if it has this tag, and returns its content.
    fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        let (first, rest) = self.0.strip_prefix(&[tag])?.split_first()?;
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

    /// Takes the next value if it is a time, in seconds since 1970. Earlier times become 0.
    fn time(&mut self) -> Option<u64> {
        let text = self.take(UTC_TIME).or_else(|| self.take(GENERALIZED_TIME))?;
        let digits = text.strip_suffix(b"Z").filter(|text| text.iter().all(u8::is_ascii_digit))?;
        let (pairs, []) = digits.as_chunks() else { return None };
        let number = |[tens, ones]: &[u8; 2]| i64::from((tens - b'0') * 10 + (ones - b'0'));
        let (year, rest) = pairs.split_last_chunk::<5>()?;
        let year = match year {
            [short] => number(short) + if number(short) < 50 { 2000 } else { 1900 },
            [century, short] => number(century) * 100 + number(short),
            _ => return None,
        };
        let [month @ 1..=12, day @ 1..=31, hour @ ..24, minute @ ..60, second @ ..60] =
            rest.each_ref().map(number)
        else {
            return None;
        };
        // In years that begin with March, the leap day is the last day.
        let (year, month) = if month <= 2 { (year - 1, month + 9) } else { (year, month - 3) };
        let leap_days = year / 4 - year / 100 + year / 400;
        let days = year * 365 + leap_days + (153 * month + 2) / 5 + day - 719_469;
        Some(u64::try_from(((days * 24 + hour) * 60 + minute) * 60 + second).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    #[test]
    fn times_are_read_in_both_forms_and_on_all_days() {
        let key = KeyPair::generate().unwrap();
        for (year, month, day) in [(1970, 1, 1), (2024, 2, 29), (2049, 12, 31), (2100, 3, 1)] {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(1960, 1, 1);
            params.not_after =
                date_time_ymd(year, month, day) + std::time::Duration::from_secs(86_287);
            let end = params.not_after.unix_timestamp() as u64;
            let certificate = params.self_signed(&key).unwrap();
            assert_eq!(Certificate::read(certificate.der()).unwrap().validity, 0..=end);
        }
    }

    #[test]
    fn no_changed_or_cut_certificate_causes_a_panic() {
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
    fn a_list_of_version_1_is_read() {
        let value = |tag, parts: &[&[u8]]| {
            let content = parts.concat();
            [&[tag, content.len() as u8], &content[..]].concat()
        };
        let (empty, time) = (value(SEQUENCE, &[]), value(UTC_TIME, &[b"700102000000Z"]));
        let entry = |serial| value(SEQUENCE, &[&value(INTEGER, &[&[serial]]), &time]);
        let entries = value(SEQUENCE, &[&entry(9), &entry(3)]);
        let signed = value(SEQUENCE, &[&empty, &empty, &time, &time, &entries]);
        let der = value(SEQUENCE, &[&signed, &empty, &value(BIT_STRING, &[&[0, 7]])]);
        let list = RevocationList::read(&der).unwrap();
        assert_eq!([3, 4, 9].map(|serial| list.contains(&[serial])), [true, false, true]);
        assert_eq!(
            (list.next_update, list.signed, list.signature),
            (Some(86_400), signed, vec![7])
        );
    }
}
