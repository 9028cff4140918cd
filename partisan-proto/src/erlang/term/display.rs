//! Writes terms as Erlang's shell shows them.

use core::fmt::{self, Display, Formatter, Write};

use super::{Atom, Term};

/// Erlang's reserved words, which must be quoted as atoms.
const RESERVED: [&str; 28] = [
    "after", "and", "andalso", "band", "begin", "bnot", "bor", "bsl", "bsr", "bxor", "case",
    "catch", "cond", "div", "end", "fun", "if", "let", "not", "of", "or", "orelse", "receive",
    "rem", "try", "when", "xor", "maybe",
];

impl Display for Term {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(value) => write!(f, "{value}"),
            Self::BigInteger(value) => write!(f, "{value}"),
            Self::Float(value) => float(f, *value),
            Self::Atom(atom) => write!(f, "{atom}"),
            Self::Opaque(opaque) => write!(f, "{opaque}"),

            Self::Tuple(elements) => {
                f.write_char('{')?;
                separated(f, elements)?;
                f.write_char('}')
            }
            Self::Map(map) => {
                f.write_str("#{")?;
                for (number, (key, value)) in map.iter().enumerate() {
                    write!(f, "{}{key} => {value}", if number == 0 { "" } else { "," })?;
                }
                f.write_char('}')
            }

            Self::List(elements) if elements.is_empty() => f.write_str("[]"),
            Self::List(elements) if elements.iter().all(|code| printable(code).is_some()) => {
                quoted(f, '"', elements.iter().filter_map(printable))
            }
            Self::List(elements) => {
                f.write_char('[')?;
                separated(f, elements)?;
                f.write_char(']')
            }
            Self::ImproperList(elements) => {
                f.write_char('[')?;
                if let Some((tail, elements)) = elements.split_last() {
                    separated(f, elements)?;
                    write!(f, "|{tail}")?;
                }
                f.write_char(']')
            }

            Self::Binary(bytes) => binary(f, bytes),
            Self::BitString(bytes, used) => {
                f.write_str("<<")?;
                // Only the `used` high bits of the last byte belong to the string.
                for (number, byte) in bytes.iter().enumerate() {
                    match bytes.len() - number {
                        1 => write!(f, "{}:{used}", byte >> (8 - (*used).clamp(1, 8)))?,
                        _ => write!(f, "{byte},")?,
                    }
                }
                f.write_str(">>")
            }
        }
    }
}

impl Display for Atom {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let text = self.as_str();
        let first = |c: char| c.is_ascii_lowercase() || matches!(c, 'ß'..='ÿ') && c != '÷';
        let later = |c: char| {
            first(c) || c.is_ascii_alphanumeric() || matches!(c, '_' | '@' | 'À'..='Þ') && c != '×'
        };
        if text.starts_with(first) && text.chars().all(later) && !RESERVED.contains(&text) {
            f.write_str(text)
        } else {
            quoted(f, '\'', text.chars())
        }
    }
}

fn separated(f: &mut Formatter<'_>, terms: &[Term]) -> fmt::Result {
    for (number, term) in terms.iter().enumerate() {
        write!(f, "{}{term}", if number == 0 { "" } else { "," })?;
    }
    Ok(())
}

/// Returns the character for a printable code. A list of only such codes is shown as a string.
fn printable(term: &Term) -> Option<char> {
    match term {
        Term::Integer(code) => printable_byte(u8::try_from(*code).ok()?),
        _ => None,
    }
}

fn printable_byte(code: u8) -> Option<char> {
    matches!(code, 8..=13 | 27 | 32..=126 | 160..).then(|| char::from(code))
}

fn quoted(f: &mut Formatter<'_>, quote: char, text: impl Iterator<Item = char>) -> fmt::Result {
    f.write_char(quote)?;
    for c in text {
        match c {
            '\n' => f.write_str("\\n")?,
            '\t' => f.write_str("\\t")?,
            '\r' => f.write_str("\\r")?,
            '\u{8}' => f.write_str("\\b")?,
            '\u{b}' => f.write_str("\\v")?,
            '\u{c}' => f.write_str("\\f")?,
            '\u{1b}' => f.write_str("\\e")?,
            '\\' => f.write_str("\\\\")?,
            c if c == quote => write!(f, "\\{c}")?,
            c if c.is_control() => write!(f, "\\x{{{:X}}}", u32::from(c))?,
            c => f.write_char(c)?,
        }
    }
    f.write_char(quote)
}

/// Writes a binary as quoted text if it is printable, and otherwise as its byte values.
fn binary(f: &mut Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    f.write_str("<<")?;
    let ascii = |byte: &u8| byte.is_ascii() && printable_byte(*byte).is_some();
    if let Ok(text) = core::str::from_utf8(bytes)
        && !text.is_empty()
        && (bytes.iter().all(ascii) || text.chars().all(|c| !c.is_control()))
    {
        quoted(f, '"', text.chars())?;
        f.write_str(if text.is_ascii() { "" } else { "/utf8" })?;
    } else {
        for (number, byte) in bytes.iter().enumerate() {
            write!(f, "{}{byte}", if number == 0 { "" } else { "," })?;
        }
    }
    f.write_str(">>")
}

/// Writes the shortest representation that round-trips, always with a decimal point.
fn float(f: &mut Formatter<'_>, value: f64) -> fmt::Result {
    let magnitude = value.abs();
    if magnitude == 0.0 || (1e-3..1e15).contains(&magnitude) || !value.is_finite() {
        return write!(f, "{value:?}");
    }
    let text = alloc::format!("{value:e}");
    match text.split_once('e') {
        Some((digits, exponent)) if !digits.contains('.') => write!(f, "{digits}.0e{exponent}"),
        _ => f.write_str(&text),
    }
}
