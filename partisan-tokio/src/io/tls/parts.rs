//! Divides a file into its certificates, keys and revocation lists, and accounts for all else in it.
//!
//! The PEM reader of rustls skips what it does not recognize, such as a block behind a byte order
//! mark. A skipped revocation list lets a revoked peer in. So this reader finds the parts, and
//! rustls only decodes them.

use std::fmt;

use rustls::pki_types::pem::{PemObject, SectionKind};

use super::x509::{Certificate, RevocationList, Signed};

const DASHES: &[u8] = b"-----";
/// What remains of the first or last line of a block whose dashes were changed.
const MARKERS: [&[u8]; 4] = [b"-BEGIN ", b"-END ", b"BEGIN CERTIFICATE", b"BEGIN X509"];
/// The shortest word that counts as a line of Base64. PEM has 64 characters in a line.
const BASE64_LINE_MIN: usize = 48;

/// One thing that a file holds.
#[derive(Debug, PartialEq)]
pub(super) struct Part {
    pub(super) place: Place,
    pub(super) kind: Kind,
    pub(super) der: Vec<u8>,
}

/// Where a part begins. Both count from 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Place {
    Line(usize),
    Byte(usize),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Byte(byte) => write!(f, "byte {byte}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Certificate,
    RevocationList,
    /// A private key in this format.
    Key(SectionKind),
    /// A private key with a password.
    LockedKey,
    /// Another kind of PEM block, the rest of a broken one, or binary data.
    Unknown,
}

/// The parts of a file with PEM and DER in any order. The text may be in UTF-16, and blocks may be
/// indented or lack line breaks. Comments between the parts are left out. The error is the place of a
/// part that is damaged or cut off.
pub(super) fn parts(file: &[u8]) -> Result<Vec<Part>, Place> {
    let mut parts = Vec::<Part>::new();
    let mut rest = file;
    let mut line = 1;
    while let [first, after_first @ ..] = rest {
        let after = if is_blank(*first) {
            after_first
        } else if Signed::may_begin(rest) {
            let place = Place::Byte(file.len() - rest.len() + 1);
            let (part, after) = signed(rest, place).ok_or(place)?;
            parts.push(part);
            after
        } else if let Some(block) = strip(rest, b"-----BEGIN ") {
            read_block(block, Place::Line(line), &mut parts).ok_or(Place::Line(line))?
        } else {
            let end = rest.iter().position(|byte| b"\r\n".contains(byte)).unwrap_or(rest.len());
            let continues = parts.last().is_some_and(|last| last.kind == Kind::Unknown);
            if !continues && !is_comment(&rest[..end]) {
                parts.push(Part { place: Place::Line(line), kind: Kind::Unknown, der: Vec::new() });
            }
            &rest[end..]
        };
        line += rest[..rest.len() - after.len()].iter().filter(|byte| **byte == b'\n').count();
        rest = after;
    }
    Ok(parts)
}

/// Reads a PEM block from its label on, and returns what follows it.
fn read_block<'a>(block: &'a [u8], place: Place, parts: &mut Vec<Part>) -> Option<&'a [u8]> {
    let (label, rest) = until_dashes(block)?;
    let (mut body, rest) = until_dashes(rest)?;
    let rest = strip(rest, &[b"END ", &label[..], DASHES].concat())?;
    let mut add = |kind, der| parts.push(Part { place, kind, der });
    if label.starts_with(b"ENCRYPTED") || contains(&body, b"4,ENCRYPTED") {
        add(Kind::LockedKey, Vec::new());
        return Some(rest);
    }
    body.retain(|byte| !byte.is_ascii_whitespace());
    let pem = [b"-----BEGIN ", &label[..], b"-----\n", &body, b"\n-----END ", &label, DASHES];
    let decode = || <(SectionKind, Vec<u8>)>::from_pem_slice(&pem.concat()).ok();
    match &label[..] {
        b"CERTIFICATE" | b"X509 CRL" => {
            // The Base64 of a file with several values in DER has them all in one block.
            let (_, der) = decode().filter(|(_, der)| !der.is_empty())?;
            let mut values = &der[..];
            while !values.is_empty() {
                let (part, after) = signed(values, place)?;
                parts.push(part);
                values = after;
            }
        }
        b"PRIVATE KEY" | b"EC PRIVATE KEY" | b"RSA PRIVATE KEY" => {
            let (format, der) = decode()?;
            add(Kind::Key(format), der);
        }
        // `openssl ecparam` writes the name of the curve before the key.
        b"EC PARAMETERS" => {}
        _ => add(Kind::Unknown, Vec::new()),
    }
    Some(rest)
}

/// Reads a certificate or a revocation list in DER, and returns what follows it.
fn signed(bytes: &[u8], place: Place) -> Option<(Part, &[u8])> {
    let (_, rest) = Signed::read(bytes)?;
    let der = &bytes[..bytes.len() - rest.len()];
    let kind = match Certificate::read(der) {
        Some(_) => Kind::Certificate,
        None => RevocationList::read(der).map(|_| Kind::RevocationList)?,
    };
    Some((Part { place, kind, der: der.to_vec() }, rest))
}

/// White space, the zero bytes of UTF-16, and the bytes of all byte order marks.
fn is_blank(byte: u8) -> bool {
    byte.is_ascii_whitespace() || matches!(byte, 0 | 0xef | 0xbb | 0xbf | 0xfe | 0xff)
}

/// Whether a line outside all blocks is text for people, such as that of `openssl x509 -text`.
fn is_comment(line: &[u8]) -> bool {
    let line: Vec<u8> = line.iter().copied().filter(|byte| *byte != 0).collect();
    let is_binary = line.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t');
    let is_base64 = |word: &[u8]| {
        let has = |class: fn(&u8) -> bool| word.iter().any(class);
        word.len() >= BASE64_LINE_MIN && has(u8::is_ascii_uppercase) && has(u8::is_ascii_lowercase)
    };
    let mut words = line.split(|byte| !byte.is_ascii_alphanumeric() && !b"+/".contains(byte));
    let has_marker = MARKERS.iter().any(|marker| contains(&line, marker));
    !(is_binary || has_marker || words.any(is_base64))
}

/// The text before the next five dashes, without zero bytes, and what follows the dashes.
fn until_dashes(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut dashes = (0..bytes.len()).filter(|at| bytes[*at] == b'-');
    let (end, rest) = dashes.find_map(|at| Some((at, strip(&bytes[at..], DASHES)?)))?;
    Some((bytes[..end].iter().copied().filter(|byte| *byte != 0).collect(), rest))
}

/// Removes an ASCII prefix, which may be written in UTF-16.
fn strip<'a>(bytes: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    prefix.iter().try_fold(bytes, |rest, wanted| {
        rest.strip_prefix(&[0]).unwrap_or(rest).strip_prefix(&[*wanted])
    })
}

fn contains(bytes: &[u8], text: &[u8]) -> bool {
    bytes.windows(text.len()).any(|part| part == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two certificates, each in PEM and in DER.
    fn two() -> [(String, Vec<u8>); 2] {
        [(); 2].map(|()| {
            let made = rcgen::generate_simple_self_signed(vec!["a".to_owned()]).unwrap();
            (made.cert.pem().replace("\r\n", "\n"), made.cert.der().to_vec())
        })
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// The forms in which editors, shells and tools write a block.
    fn forms((pem, der): &(String, Vec<u8>)) -> Vec<Vec<u8>> {
        let marked = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
        let texts = [
            pem.clone(),
            marked.clone(),
            pem.trim().to_owned(),
            pem.replace('\n', "\r"),
            pem.replace('\n', " "),
            pem.replace('\n', " \t\n\n    "),
            format!(
                "# Zertifikat f\u{fc}r a\nsubject=CN = a\n0 s:/CN=a\n    3f:a0:{0}\n{pem}",
                "1c:".repeat(20)
            ),
        ];
        let wide = [marked.as_str(), pem].into_iter();
        let wide =
            wide.flat_map(|text| [u16::to_le_bytes, u16::to_be_bytes].map(|it| utf16(text, it)));
        texts.map(String::into_bytes).into_iter().chain(wide).chain([der.clone()]).collect()
    }

    #[test]
    fn both_parts_are_found_in_any_two_forms_that_are_joined() {
        let [one, other] = two();
        for (first, start) in forms(&one).iter().enumerate() {
            for (second, end) in forms(&other).iter().enumerate() {
                let found = parts(&[&start[..], end].concat()).unwrap();
                let found: Vec<_> = found.iter().map(|part| (part.kind, &part.der)).collect();
                let expected = [(Kind::Certificate, &one.1), (Kind::Certificate, &other.1)];
                assert_eq!(found, expected, "forms {first} and {second}");
            }
        }
    }

    #[test]
    fn a_block_that_cannot_be_read_is_accounted_for_with_its_line() {
        let [(good, _), (pem, _)] = two();
        let place = Place::Line(good.lines().count() + 1);
        let after_good = |text: &str| parts(format!("{good}{text}").as_bytes());
        for text in [
            format!("#{pem}"),
            pem.lines().map(|line| format!("# {line}\n")).collect(),
            pem.replacen("-----", "----", 1),
            pem.replace("-----", "\u{2014}\u{2013}"),
            pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE"),
            pem.lines().filter(|line| !line.starts_with('-')).collect(),
            "PK\x03\x04".into(),
        ] {
            let unknown = Part { place, kind: Kind::Unknown, der: Vec::new() };
            assert_eq!(after_good(&text).unwrap()[1..], [unknown], "{text}");
        }
        for text in [
            pem.replace("END CERTIFICATE", "END X509 CRL"),
            pem.replace("-----END CERTIFICATE-----\n", &good),
            pem.replacen("\nM", "\n?", 1),
            pem.replacen("\nM", "\nA", 1),
        ] {
            assert_eq!(after_good(&text), Err(place), "{text}");
        }
    }

    #[test]
    fn no_file_that_is_cut_off_passes_for_a_whole_one() {
        let [(good, _), (pem, der)] = two();
        // The first bytes of either form are harmless text.
        for (last, harmless) in [(pem.trim().as_bytes(), 10), (&der, 1)] {
            for length in harmless + 1..last.len() {
                let found = parts(&[good.as_bytes(), &last[..length]].concat());
                assert!(found.is_err(), "{length}: {found:?}");
            }
        }
    }
}
