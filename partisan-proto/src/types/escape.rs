//! Escapes arbitrary strings so that they are valid process names.
//!
//! A message that contains an invalid name does not decode. Such a string is
//! therefore sent as [`PREFIX`], followed by the string with its forbidden bytes percent-encoded.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use sha2::{Digest, Sha256};

use super::{NAME_LIMIT, NameError, ProcessName};

/// Each escaped name begins with this.
pub(crate) const PREFIX: &str = "partisan~";
/// Precedes the digest in a truncated name. Percent-encoding never produces this sequence.
const TRUNCATION_MARK: &str = "%%";

impl ProcessName {
    /// Escapes any string of at most [`NAME_LIMIT`] bytes into a name. Different strings get
    /// different names. A valid name is returned unchanged, unless it begins with `partisan~`.
    ///
    /// ```
    /// use partisan_proto::ProcessName;
    ///
    /// assert_eq!(ProcessName::escape("lobby")?.as_str(), "lobby");
    /// let name = ProcessName::escape("tea room")?;
    /// assert_eq!(name.as_str(), "partisan~tea%20room");
    /// assert_eq!(name.unescape().as_deref(), Some("tea room"));
    /// # Ok::<(), partisan_proto::types::NameError>(())
    /// ```
    ///
    /// # Errors
    /// [`NameError::TooLong`].
    pub fn escape(text: &str) -> Result<Self, NameError> {
        match Self::new(text) {
            Ok(name) if !text.starts_with(PREFIX) => Ok(name),
            Err(error @ NameError::TooLong { .. }) => Err(error),
            _ => Ok(encode(text)),
        }
    }

    /// Reverses [`ProcessName::escape`]. Returns `None` if no string escapes to this name, or if
    /// the string was so long that the name holds only its beginning and a digest.
    #[must_use]
    pub fn unescape(&self) -> Option<String> {
        let text = decode(self).unwrap_or_else(|| self.as_str().into());
        (Self::escape(&text).as_ref() == Ok(self)).then_some(text)
    }
}

/// Escapes a string, even if it is already a valid name.
pub(crate) fn encode(text: &str) -> ProcessName {
    let mut name = String::from(PREFIX);
    for character in text.chars() {
        if character == '%' || character.is_whitespace() || character.is_control() {
            let mut bytes = [0; 4];
            name.extend(character.encode_utf8(&mut bytes).bytes().map(|it| format!("%{it:02x}")));
        } else {
            name.push(character);
        }
    }

    if name.len() > NAME_LIMIT {
        let digest: String = Sha256::digest(text).iter().map(|it| format!("{it:02x}")).collect();
        while name.len() + TRUNCATION_MARK.len() + digest.len() > NAME_LIMIT {
            name.pop();
        }
        name.extend([TRUNCATION_MARK, &digest]);
    }
    ProcessName::new(&name).expect("the name is short, and has no forbidden character")
}

/// Reverses [`encode`]. Returns `None` for a name that is not escaped, or is truncated.
pub(crate) fn decode(name: &ProcessName) -> Option<String> {
    let mut parts = name.as_str().strip_prefix(PREFIX)?.split('%');
    let mut text = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        text.push(u8::from_str_radix(digits, 16).ok()?);
        text.extend(rest.bytes());
    }
    String::from_utf8(text).ok()
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    fn escape(text: &str) -> ProcessName {
        ProcessName::escape(text).unwrap()
    }

    /// Nodes of different releases must agree on these.
    #[test]
    fn the_escaped_form_is_stable() {
        for (text, name) in [
            ("50%", "50%"),
            ("partisan.fans", "partisan.fans"),
            ("", "partisan~"),
            ("*", "partisan~*"),
            ("50% t\u{e9}\u{a0}\0", "partisan~50%25%20t\u{e9}%c2%a0%00"),
            ("partisan~", "partisan~partisan~"),
        ] {
            assert_eq!(escape(text).as_str(), name);
        }

        let shortened = format!(
            "partisan~{}%%4412d201c2beb390e4a3e011f67192627e34a1a0c06e19443911e5358d393059",
            "%20".repeat(60)
        );
        assert_eq!(escape(&" ".repeat(NAME_LIMIT)).as_str(), shortened);
    }

    #[test]
    fn escaping_round_trips() {
        let parts = ["", " ", "%", "20", "%20", "_", "\n", "\u{20ac}", PREFIX];
        let pairs = parts.iter().flat_map(|one| parts.map(|two| [one, two].concat()));
        let texts: BTreeSet<_> = pairs.flat_map(|it| parts.map(|end| it.clone() + end)).collect();

        for text in &texts {
            assert_eq!(escape(text).unescape().as_ref(), Some(text));
        }
        assert_eq!(ProcessName::new("partisan~plain").unwrap().unescape(), None);
    }

    #[test]
    fn long_texts_differ_by_their_digests() {
        // 252 bytes, so that three more just fit `NAME_LIMIT`.
        let start = "\u{20ac} ".repeat(63);
        let [one, two] = ["one", "two"].map(|end| escape(&(start.clone() + end)));
        assert_ne!(one, two);
        assert_ne!(escape(one.as_str()), one);
        assert_eq!(one.unescape(), None);

        let too_long = NameError::TooLong { bytes: NAME_LIMIT + 1, limit: NAME_LIMIT };
        assert_eq!(ProcessName::escape(&(start + "four")), Err(too_long));
    }
}
