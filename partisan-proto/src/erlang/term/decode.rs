//! Reads terms in the External Term Format.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Atom, MAX_DEPTH, MAX_INTEGER, Opaque, OpaqueKind, Term, TermError, Terms, tags};

/// The maximum total number of subterms in a term. This bounds memory amplification, because one
/// input byte can decode to a subterm of 32 bytes.
pub const MAX_TERMS: usize = 1 << 20;

/// The version byte that begins every encoded term.
pub(in crate::erlang) const FORMAT: u8 = 131;
const COMPRESSED: u8 = 80;
/// The tag of a native record, which OTP 29 has.
pub(super) const RECORD: u8 = 67;

/// How many bytes of an undecodable term [`Term::decode_prefix`] examines.
pub(in crate::erlang) const MAX_PREFIX: usize = 16 << 10;
/// How many levels of tuples are partially decoded: enough for a call inside its envelopes.
const MAX_PREFIX_DEPTH: usize = 4;
/// The placeholder atom for the elements that could not be decoded.
pub(in crate::erlang) const UNREAD: &str = "$unread";

impl Term {
    /// Reads one term, which may be compressed. `limit` bounds its uncompressed size, in bytes.
    ///
    /// Allocation is proportional to the actual input, regardless of what its length fields claim.
    ///
    /// # Errors
    /// [`TermError`].
    pub fn decode(bytes: &[u8], limit: usize) -> Result<Self, TermError> {
        match bytes {
            [FORMAT, COMPRESSED, size @ ..] => {
                let (size, body) = size.split_first_chunk().ok_or(TermError::Truncated)?;
                let size = u32::from_be_bytes(*size) as usize;
                if size > limit {
                    return Err(TermError::TooLong { limit });
                }
                let inflate = miniz_oxide::inflate::decompress_to_vec_zlib_with_limit;
                let body = inflate(body, size).map_err(|_| TermError::BadCompression)?;
                if body.len() != size {
                    return Err(TermError::BadCompression);
                }
                decode_exact(&body)
            }
            [FORMAT, body @ ..] if body.len() <= limit => decode_exact(body),
            [FORMAT, ..] => Err(TermError::TooLong { limit }),
            [] => Err(TermError::Truncated),
            _ => Err(TermError::NoTerm),
        }
    }

    /// Decodes the prefix of a truncated or invalid term. In the outer tuples, [`UNREAD`] replaces
    /// the first element that fails to decode and all later ones.
    pub(in crate::erlang) fn decode_prefix(bytes: &[u8]) -> Option<Self> {
        let inflated;
        let rest = match &bytes[..bytes.len().min(MAX_PREFIX)] {
            [FORMAT, COMPRESSED, _, _, _, _, body @ ..] => {
                let result =
                    miniz_oxide::inflate::decompress_to_vec_zlib_with_limit(body, MAX_PREFIX);
                inflated = result.unwrap_or_else(|error| error.output);
                &inflated[..]
            }
            [FORMAT, body @ ..] => body,
            _ => return None,
        };
        Some(Reader { rest, terms_left: MAX_TERMS }.prefix(MAX_PREFIX_DEPTH))
    }
}

/// Iterates over the consecutive atoms at the start of `rest`, which is part of an opaque term.
pub(super) fn atoms(rest: &[u8]) -> impl Iterator<Item = Atom> {
    let mut reader = Reader { rest, terms_left: 0 };
    core::iter::from_fn(move || reader.tagged_atom().ok())
}

fn decode_exact(body: &[u8]) -> Result<Term, TermError> {
    let mut reader = Reader { rest: body, terms_left: MAX_TERMS };
    let term = reader.term(MAX_DEPTH)?;
    match reader.rest.len() {
        0 => Ok(term),
        trailing => Err(TermError::Trailing(trailing)),
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    terms_left: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], TermError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(TermError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], TermError> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(TermError::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    fn u8(&mut self) -> Result<usize, TermError> {
        self.array().map(|[byte]| usize::from(byte))
    }

    fn u16(&mut self) -> Result<usize, TermError> {
        self.array().map(|bytes| usize::from(u16::from_be_bytes(bytes)))
    }

    fn u32(&mut self) -> Result<usize, TermError> {
        self.array().map(|bytes| u32::from_be_bytes(bytes) as usize)
    }

    fn charge_budget(&mut self, terms: usize) -> Result<(), TermError> {
        self.terms_left = self.terms_left.checked_sub(terms).ok_or(TermError::TooManyTerms)?;
        Ok(())
    }

    fn term(&mut self, depth: usize) -> Result<Term, TermError> {
        self.charge_budget(1)?;
        let start = self.rest;
        let [tag] = self.array()?;

        Ok(match tag {
            tags::SMALL_INTEGER_EXT => Term::Integer(self.u8()? as i64),
            tags::INTEGER_EXT => Term::Integer(i64::from(i32::from_be_bytes(self.array()?))),
            tags::SMALL_BIG_EXT | tags::LARGE_BIG_EXT => self.big_integer(tag)?,
            tags::NEW_FLOAT_EXT | tags::FLOAT_EXT => Term::Float(self.float(tag)?),
            tags::ATOM_EXT
            | tags::SMALL_ATOM_EXT
            | tags::ATOM_UTF8_EXT
            | tags::SMALL_ATOM_UTF8_EXT => Term::Atom(self.atom(tag)?),
            tags::SMALL_TUPLE_EXT => {
                self.u8().and_then(|count| self.terms(count, depth)).map(Term::Tuple)?
            }
            tags::LARGE_TUPLE_EXT => {
                self.u32().and_then(|count| self.terms(count, depth)).map(Term::Tuple)?
            }
            tags::NIL_EXT => Term::List(Terms::default()),
            tags::STRING_EXT | tags::LIST_EXT => self.list(tag, depth)?,
            tags::BINARY_EXT => {
                let length = self.u32()?;
                Term::Binary(self.take(length)?.to_vec())
            }
            tags::BIT_BINARY_EXT => self.bit_string()?,
            tags::MAP_EXT => self.map(depth)?,
            _ => {
                let kind = self.opaque(tag, depth)?;
                let length = start.len() - self.rest.len();
                Term::Opaque(Opaque::new(kind, start[..length].to_vec()))
            }
        })
    }

    /// Reads as much of a term as possible, entering at most `depth` levels of small tuples.
    /// `UNREAD` replaces the first element that fails to decode and all later ones.
    fn prefix(&mut self, depth: usize) -> Term {
        if let ([tags::SMALL_TUPLE_EXT, count, rest @ ..], Some(depth)) =
            (self.rest, depth.checked_sub(1))
        {
            self.rest = rest;
            return Term::Tuple((0..*count).map(|_| self.prefix(depth)).collect());
        }
        self.term(MAX_DEPTH).unwrap_or_else(|_| {
            self.rest = &[];
            Term::atom(UNREAD)
        })
    }

    fn big_integer(&mut self, tag: u8) -> Result<Term, TermError> {
        let length = if tag == tags::SMALL_BIG_EXT { self.u8()? } else { self.u32()? };
        let [sign] = self.array()?;
        if length > MAX_INTEGER {
            return Err(TermError::LongInteger);
        }
        Term::from_magnitude(sign != 0, self.take(length)?)
    }

    fn float(&mut self, tag: u8) -> Result<f64, TermError> {
        let float = if tag == tags::NEW_FLOAT_EXT {
            f64::from_be_bytes(self.array()?)
        } else {
            // The legacy `FLOAT_EXT` is a zero-padded string of 31 bytes.
            let text = core::str::from_utf8(self.take(31)?).map_err(|_| TermError::BadValue)?;
            text.trim_end_matches('\0').parse().map_err(|_| TermError::BadValue)?
        };
        if float.is_finite() { Ok(float) } else { Err(TermError::NotFinite) }
    }

    fn atom(&mut self, tag: u8) -> Result<Atom, TermError> {
        let length = if matches!(tag, tags::ATOM_EXT | tags::ATOM_UTF8_EXT) {
            self.u16()?
        } else {
            self.u8()?
        };
        let bytes = self.take(length)?;
        if matches!(tag, tags::ATOM_UTF8_EXT | tags::SMALL_ATOM_UTF8_EXT) || bytes.is_ascii() {
            return Atom::new(core::str::from_utf8(bytes).map_err(|_| TermError::BadValue)?);
        }
        // The old tags are Latin-1, in which each byte is the code of a character.
        Atom::new(&bytes.iter().map(|byte| char::from(*byte)).collect::<String>())
    }

    /// An atom with its tag.
    fn tagged_atom(&mut self) -> Result<Atom, TermError> {
        match self.array()? {
            [
                tag @ (tags::ATOM_EXT
                | tags::SMALL_ATOM_EXT
                | tags::ATOM_UTF8_EXT
                | tags::SMALL_ATOM_UTF8_EXT),
            ] => self.atom(tag),
            _ => Err(TermError::BadValue),
        }
    }

    fn terms(&mut self, count: usize, depth: usize) -> Result<Terms, TermError> {
        let mut terms = Vec::new();
        self.append(&mut terms, count, depth)?;
        Ok(terms.into())
    }

    /// Reads `count` terms into `to`.
    fn append(&mut self, to: &mut Vec<Term>, count: usize, depth: usize) -> Result<(), TermError> {
        let depth = depth.checked_sub(1).ok_or(TermError::TooDeep)?;
        // Each term has at least one byte.
        if count > self.rest.len() {
            return Err(TermError::Truncated);
        }
        if count > self.terms_left {
            return Err(TermError::TooManyTerms);
        }
        // The count is untrusted, so cap the preallocation.
        to.reserve(count.min(64));
        for _ in 0..count {
            to.push(self.term(depth)?);
        }
        Ok(())
    }

    /// Decodes a list. A tail that is itself a list is flattened iteratively.
    fn list(&mut self, mut tag: u8, depth: usize) -> Result<Term, TermError> {
        let mut elements = Vec::new();
        loop {
            match tag {
                tags::NIL_EXT => return Ok(Term::list(elements)),
                tags::STRING_EXT => {
                    let length = self.u16()?;
                    self.charge_budget(length)?;
                    let bytes = self.take(length)?.iter();
                    elements.extend(bytes.map(|byte| Term::Integer(i64::from(*byte))));
                    return Ok(Term::list(elements));
                }
                _ => {
                    let count = self.u32()?;
                    self.append(&mut elements, count, depth)?;
                }
            }

            // Peek at the tag of the tail. The three tags of lists are consecutive.
            tag = *self.rest.first().ok_or(TermError::Truncated)?;
            if !(tags::NIL_EXT..=tags::LIST_EXT).contains(&tag) {
                let tail = self.term(depth.saturating_sub(1))?;
                return Ok(Term::improper(elements, tail));
            }
            self.take(1)?;
        }
    }

    /// Reads a bit string, and clears the unused bits of its last byte. Whole bytes give a binary.
    fn bit_string(&mut self) -> Result<Term, TermError> {
        let length = self.u32()?;
        let [used] = self.array()?;
        let mut bytes = self.take(length)?.to_vec();
        match (bytes.last_mut(), used) {
            (Some(_), 8) | (None, 0) => Ok(Term::Binary(bytes)),
            (Some(last), 1..=7) => {
                *last &= !(0xff >> used);
                Ok(Term::BitString(bytes, used))
            }
            _ => Err(TermError::BadValue),
        }
    }

    fn map(&mut self, depth: usize) -> Result<Term, TermError> {
        let count = self.u32()?;
        let terms = self.terms(count.saturating_mul(2), depth)?;
        let mut terms = terms.into_iter();
        let pairs = core::iter::from_fn(|| terms.next().zip(terms.next()));
        Ok(Term::Map(pairs.collect()))
    }

    /// Skips over a term that is stored as raw bytes, and returns its kind.
    fn opaque(&mut self, tag: u8, depth: usize) -> Result<OpaqueKind, TermError> {
        let (kind, length) = match tag {
            tags::NEWER_REFERENCE_EXT | tags::NEW_REFERENCE_EXT => {
                let words = self.u16()?;
                (
                    OpaqueKind::Reference,
                    words * 4 + if tag == tags::NEWER_REFERENCE_EXT { 4 } else { 1 },
                )
            }
            tags::REFERENCE_EXT => (OpaqueKind::Reference, 5),
            tags::NEW_PORT_EXT => (OpaqueKind::Port, 8),
            tags::PORT_EXT => (OpaqueKind::Port, 5),
            tags::V4_PORT_EXT => (OpaqueKind::Port, 12),
            tags::NEW_PID_EXT => (OpaqueKind::Pid, 12),
            tags::PID_EXT => (OpaqueKind::Pid, 9),
            tags::NEW_FUN_EXT | tags::EXPORT_EXT => return self.function(tag, depth),
            RECORD => return self.record(depth),
            _ => return Err(TermError::UnknownTag(tag)),
        };

        // A reference, port or pid continues with its node's name, and then `length` bytes.
        self.tagged_atom()?;
        self.take(length)?;
        Ok(kind)
    }

    /// Skips over a native record: the field count, a flags byte, the module, the record name, the
    /// field names and the field values.
    fn record(&mut self, depth: usize) -> Result<OpaqueKind, TermError> {
        let fields = self.u32()?;
        self.take(1)?;
        for _ in 0..fields.saturating_add(2) {
            self.charge_budget(1)?;
            self.tagged_atom()?;
        }
        self.terms(fields, depth)?;
        Ok(OpaqueKind::Function)
    }

    /// Skips over an external or a local function.
    fn function(&mut self, tag: u8, depth: usize) -> Result<OpaqueKind, TermError> {
        let depth = depth.checked_sub(1).ok_or(TermError::TooDeep)?;
        if tag == tags::EXPORT_EXT {
            self.tagged_atom()?;
            self.tagged_atom()?;
            self.term(depth)?;
            return Ok(OpaqueKind::Function);
        }

        let start = self.rest.len();
        let size = self.u32()?;
        // The arity, the checksum of the module and the number of the function.
        self.take(1 + 16 + 4)?;
        let free_variables = self.u32()?;
        self.tagged_atom()?;
        // The old number and checksum, the process that made the function, and its variables.
        self.terms(free_variables.saturating_add(3), depth)?;
        if start - self.rest.len() == size {
            Ok(OpaqueKind::Function)
        } else {
            Err(TermError::BadValue)
        }
    }
}
