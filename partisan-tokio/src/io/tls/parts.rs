//! Splits a file into certificates, keys and CRLs, and reports anything that it does not recognize.
//!
//! The PEM reader of rustls silently skips what it does not recognize, such as a block after a byte
//! order mark. A skipped CRL would admit a revoked peer. So this module finds the items, and rustls
//! only decodes them.

use std::fmt;

use rustls::pki_types::pem::{PemObject, SectionKind};

use super::x509::{Certificate, RevocationList, Signed};

const DASHES: &[u8] = b"-----";
/// Fragments that identify a BEGIN or END line whose dashes have been mangled.
const MARKERS: [&[u8]; 4] = [b"-BEGIN ", b"-END ", b"BEGIN CERTIFICATE", b"BEGIN X509"];
/// The minimum length of a word that is treated as Base64. A PEM line has 64 characters.
const MIN_BASE64_LINE: usize = 48;

/// One item in a file, such as a certificate or a key.
#[derive(Debug, PartialEq)]
pub(super) struct Item {
    pub(super) position: Position,
    pub(super) kind: Kind,
    pub(super) der: Vec<u8>,
}

/// Where an item begins. Lines and bytes are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Position {
    Line(usize),
    Byte(usize),
}

impl fmt::Display for Position {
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
    /// A password-protected private key.
    EncryptedKey,
    /// Another kind of PEM block, the rest of a broken one, or binary data.
    Unknown,
}

/// Parses a file that mixes PEM and DER in any order. The text may be UTF-16, and blocks may be
/// indented or lack line breaks. Comments between items are skipped. The error is the position of a
/// corrupt or truncated item.
pub(super) fn items(file: &[u8]) -> Result<Vec<Item>, Position> {
    let mut items = Vec::<Item>::new();
    let mut rest = file;
    let mut line = 1;
    while let [first, after_first @ ..] = rest {
        // Consume one blank byte, DER value, PEM block or line of other text.
        let after = if is_blank(*first) {
            after_first
        } else if Signed::may_begin(rest) {
            let position = Position::Byte(file.len() - rest.len() + 1);
            let (item, after) = signed(rest, position).ok_or(position)?;
            items.push(item);
            after
        } else if let Some(block) = strip(rest, b"-----BEGIN ") {
            read_block(block, Position::Line(line), &mut items).ok_or(Position::Line(line))?
        } else {
            let end = rest.iter().position(|byte| b"\r\n".contains(byte)).unwrap_or(rest.len());
            // Report consecutive unrecognized lines as one item.
            let continues_unknown_item =
                items.last().is_some_and(|last| last.kind == Kind::Unknown);
            if !continues_unknown_item && !is_comment(&rest[..end]) {
                items.push(Item {
                    position: Position::Line(line),
                    kind: Kind::Unknown,
                    der: Vec::new(),
                });
            }
            &rest[end..]
        };

        line += rest[..rest.len() - after.len()].iter().filter(|byte| **byte == b'\n').count();
        rest = after;
    }
    Ok(items)
}

/// Reads a PEM block, starting at its label, and returns the remaining input.
fn read_block<'a>(block: &'a [u8], position: Position, items: &mut Vec<Item>) -> Option<&'a [u8]> {
    let (label, rest) = until_dashes(block)?;
    let (mut body, rest) = until_dashes(rest)?;
    let rest = strip(rest, &[b"END ", &label[..], DASHES].concat())?;

    let mut add = |kind, der| items.push(Item { position, kind, der });
    // PKCS #8 marks an encrypted key in its label, and legacy PEM in a `Proc-Type` header.
    if label.starts_with(b"ENCRYPTED") || contains(&body, b"4,ENCRYPTED") {
        add(Kind::EncryptedKey, Vec::new());
        return Some(rest);
    }

    // Rebuild the block in canonical form, so that rustls can decode it.
    body.retain(|byte| !byte.is_ascii_whitespace());
    let pem = [b"-----BEGIN ", &label[..], b"-----\n", &body, b"\n-----END ", &label, DASHES];
    let decode = || <(SectionKind, Vec<u8>)>::from_pem_slice(&pem.concat()).ok();

    match &label[..] {
        b"CERTIFICATE" | b"X509 CRL" => {
            // One block may hold several DER values, if a concatenated file was Base64-encoded.
            let (_, der) = decode().filter(|(_, der)| !der.is_empty())?;
            let mut values = &der[..];
            while !values.is_empty() {
                let (item, after) = signed(values, position)?;
                items.push(item);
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

/// Reads a DER certificate or CRL, and returns it with the remaining input.
fn signed(bytes: &[u8], position: Position) -> Option<(Item, &[u8])> {
    let (_, rest) = Signed::read(bytes)?;
    let der = &bytes[..bytes.len() - rest.len()];
    let kind = match Certificate::read(der) {
        Some(_) => Kind::Certificate,
        None => RevocationList::read(der).map(|_| Kind::RevocationList)?,
    };
    Some((Item { position, kind, der: der.to_vec() }, rest))
}

/// White space, the zero bytes of UTF-16, and the bytes of all byte order marks.
fn is_blank(byte: u8) -> bool {
    byte.is_ascii_whitespace() || matches!(byte, 0 | 0xef | 0xbb | 0xbf | 0xfe | 0xff)
}

/// Whether a line outside any block is a comment, such as the output of `openssl x509 -text`.
fn is_comment(line: &[u8]) -> bool {
    let line: Vec<u8> = line.iter().copied().filter(|byte| *byte != 0).collect();
    let is_binary = line.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t');
    let is_base64 = |word: &[u8]| {
        let has = |class: fn(&u8) -> bool| word.iter().any(class);
        word.len() >= MIN_BASE64_LINE && has(u8::is_ascii_uppercase) && has(u8::is_ascii_lowercase)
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
    bytes.windows(text.len()).any(|item| item == text)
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
    fn concatenated_certificates_are_found_in_any_two_encodings() {
        let [one, other] = two();
        for (first, start) in forms(&one).iter().enumerate() {
            for (second, end) in forms(&other).iter().enumerate() {
                let found = items(&[&start[..], end].concat()).unwrap();
                let found: Vec<_> = found.iter().map(|item| (item.kind, &item.der)).collect();
                let expected = [(Kind::Certificate, &one.1), (Kind::Certificate, &other.1)];
                assert_eq!(found, expected, "forms {first} and {second}");
            }
        }
    }

    #[test]
    fn an_unreadable_block_is_reported_with_its_line() {
        let [(good, _), (pem, _)] = two();
        let position = Position::Line(good.lines().count() + 1);
        let after_good = |text: &str| items(format!("{good}{text}").as_bytes());

        for text in [
            format!("#{pem}"),
            pem.lines().map(|line| format!("# {line}\n")).collect(),
            pem.replacen("-----", "----", 1),
            pem.replace("-----", "\u{2014}\u{2013}"),
            pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE"),
            pem.lines().filter(|line| !line.starts_with('-')).collect(),
            "PK\x03\x04".into(),
        ] {
            let unknown = Item { position, kind: Kind::Unknown, der: Vec::new() };
            assert_eq!(after_good(&text).unwrap()[1..], [unknown], "{text}");
        }

        // A damaged block of a known kind fails the whole file.
        for text in [
            pem.replace("END CERTIFICATE", "END X509 CRL"),
            pem.replace("-----END CERTIFICATE-----\n", &good),
            pem.replacen("\nM", "\n?", 1),
            pem.replacen("\nM", "\nA", 1),
        ] {
            assert_eq!(after_good(&text), Err(position), "{text}");
        }
    }

    #[test]
    fn a_truncated_file_is_rejected() {
        let [(good, _), (pem, der)] = two();
        // A cut within the first `harmless` bytes leaves something that looks like a comment.
        for (last, harmless) in [(pem.trim().as_bytes(), 10), (&der, 1)] {
            for length in harmless + 1..last.len() {
                let found = items(&[good.as_bytes(), &last[..length]].concat());
                assert!(found.is_err(), "{length}: {found:?}");
            }
        }
    }
}
