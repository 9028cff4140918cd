//! Reads terms in the External Term Format.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Atom, MAX_DEPTH, MAX_INTEGER, Opaque, OpaqueKind, Term, TermError, Terms};

/// How many parts a term may have, all levels together. Each takes 32 bytes of memory, and an
/// attacker can write one in a byte.
pub const MAX_TERMS: usize = 1 << 20;

/// The first byte of each term.
pub(in crate::erlang) const FORMAT: u8 = 131;
const COMPRESSED: u8 = 80;
/// The tag of a native record, which OTP 29 has.
pub(super) const RECORD: u8 = 67;

/// How many bytes of an unreadable term [`Term::decode_front`] looks at.
pub(in crate::erlang) const FRONT: usize = 16 << 10;
/// How many levels of tuples it reads in part: enough for a call within its wrappers.
const FRONT_DEPTH: usize = 4;
/// The atom that stands for what it cannot read.
pub(in crate::erlang) const UNREAD: &str = "$unread";

impl Term {
    /// Reads one term, which may be compressed. `limit` bounds its uncompressed size, in bytes.
    ///
    /// No more memory is taken than the bytes justify, whatever lengths they claim.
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
                whole(&body)
            }
            [FORMAT, body @ ..] if body.len() <= limit => whole(body),
            [FORMAT, ..] => Err(TermError::TooLong { limit }),
            [] => Err(TermError::Truncated),
            _ => Err(TermError::NoTerm),
        }
    }

    /// Reads the beginning of a term that is cut off or does not decode. In the outer tuples,
    /// [`UNREAD`] stands for the first element that fails, and for all behind it.
    pub(in crate::erlang) fn decode_front(bytes: &[u8]) -> Option<Self> {
        let inflated;
        let rest = match &bytes[..bytes.len().min(FRONT)] {
            [FORMAT, COMPRESSED, _, _, _, _, body @ ..] => {
                let result = miniz_oxide::inflate::decompress_to_vec_zlib_with_limit(body, FRONT);
                inflated = result.unwrap_or_else(|error| error.output);
                &inflated[..]
            }
            [FORMAT, body @ ..] => body,
            _ => return None,
        };
        Some(Reader { rest, terms_left: MAX_TERMS }.front(FRONT_DEPTH))
    }
}

/// The atoms that begin at this place of an opaque term.
pub(super) fn atoms(rest: &[u8]) -> impl Iterator<Item = Atom> {
    let mut reader = Reader { rest, terms_left: 0 };
    core::iter::from_fn(move || reader.tagged_atom().ok())
}

fn whole(body: &[u8]) -> Result<Term, TermError> {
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

    fn spend(&mut self, terms: usize) -> Result<(), TermError> {
        self.terms_left = self.terms_left.checked_sub(terms).ok_or(TermError::TooManyTerms)?;
        Ok(())
    }

    fn term(&mut self, depth: usize) -> Result<Term, TermError> {
        self.spend(1)?;
        let start = self.rest;
        let [tag] = self.array()?;
        Ok(match tag {
            97 => Term::Integer(self.u8()? as i64),
            98 => Term::Integer(i64::from(i32::from_be_bytes(self.array()?))),
            110 | 111 => self.big_integer(tag)?,
            70 | 99 => Term::Float(self.float(tag)?),
            100 | 115 | 118 | 119 => Term::Atom(self.atom(tag)?),
            104 => self.u8().and_then(|count| self.terms(count, depth)).map(Term::Tuple)?,
            105 => self.u32().and_then(|count| self.terms(count, depth)).map(Term::Tuple)?,
            106 => Term::List(Terms::default()),
            107 | 108 => self.list(tag, depth)?,
            109 => {
                let length = self.u32()?;
                Term::Binary(self.take(length)?.to_vec())
            }
            77 => self.bit_string()?,
            116 => self.map(depth)?,
            _ => {
                let kind = self.opaque(tag, depth)?;
                let length = start.len() - self.rest.len();
                Term::Opaque(Opaque::new(kind, start[..length].to_vec()))
            }
        })
    }

    fn front(&mut self, depth: usize) -> Term {
        if let ([104, count, rest @ ..], Some(depth)) = (self.rest, depth.checked_sub(1)) {
            self.rest = rest;
            return Term::Tuple((0..*count).map(|_| self.front(depth)).collect());
        }
        self.term(MAX_DEPTH).unwrap_or_else(|_| {
            self.rest = &[];
            Term::atom(UNREAD)
        })
    }

    fn big_integer(&mut self, tag: u8) -> Result<Term, TermError> {
        let length = if tag == 110 { self.u8()? } else { self.u32()? };
        let [sign] = self.array()?;
        if length > MAX_INTEGER {
            return Err(TermError::LongInteger);
        }
        Term::from_magnitude(sign != 0, self.take(length)?)
    }

    fn float(&mut self, tag: u8) -> Result<f64, TermError> {
        let float = if tag == 70 {
            f64::from_be_bytes(self.array()?)
        } else {
            // The old form is a text of 31 characters, with zeros behind it.
            let text = core::str::from_utf8(self.take(31)?).map_err(|_| TermError::BadValue)?;
            text.trim_end_matches('\0').parse().map_err(|_| TermError::BadValue)?
        };
        if float.is_finite() { Ok(float) } else { Err(TermError::NotFinite) }
    }

    fn atom(&mut self, tag: u8) -> Result<Atom, TermError> {
        let length = if matches!(tag, 100 | 118) { self.u16()? } else { self.u8()? };
        let bytes = self.take(length)?;
        if matches!(tag, 118 | 119) || bytes.is_ascii() {
            return Atom::new(core::str::from_utf8(bytes).map_err(|_| TermError::BadValue)?);
        }
        // The old tags are Latin-1, in which each byte is the code of a character.
        Atom::new(&bytes.iter().map(|byte| char::from(*byte)).collect::<String>())
    }

    /// An atom with its tag.
    fn tagged_atom(&mut self) -> Result<Atom, TermError> {
        match self.array()? {
            [tag @ (100 | 115 | 118 | 119)] => self.atom(tag),
            _ => Err(TermError::BadValue),
        }
    }

    fn terms(&mut self, count: usize, depth: usize) -> Result<Terms, TermError> {
        let mut terms = Vec::new();
        self.append(&mut terms, count, depth)?;
        Ok(terms.into())
    }

    fn append(&mut self, to: &mut Vec<Term>, count: usize, depth: usize) -> Result<(), TermError> {
        let depth = depth.checked_sub(1).ok_or(TermError::TooDeep)?;
        // Each term has at least one byte.
        if count > self.rest.len() {
            return Err(TermError::Truncated);
        }
        if count > self.terms_left {
            return Err(TermError::TooManyTerms);
        }
        // The count is only a claim, so memory grows with what is there.
        to.reserve(count.min(64));
        for _ in 0..count {
            to.push(self.term(depth)?);
        }
        Ok(())
    }

    /// A list. Its tail may be another list, and that one's tail too: all of them are one list.
    fn list(&mut self, mut tag: u8, depth: usize) -> Result<Term, TermError> {
        let mut elements = Vec::new();
        loop {
            match tag {
                106 => return Ok(Term::list(elements)),
                107 => {
                    let length = self.u16()?;
                    self.spend(length)?;
                    let bytes = self.take(length)?.iter();
                    elements.extend(bytes.map(|byte| Term::Integer(i64::from(*byte))));
                    return Ok(Term::list(elements));
                }
                _ => {
                    let count = self.u32()?;
                    self.append(&mut elements, count, depth)?;
                }
            }
            tag = *self.rest.first().ok_or(TermError::Truncated)?;
            if !(106..=108).contains(&tag) {
                let tail = self.term(depth.saturating_sub(1))?;
                return Ok(Term::improper(elements, tail));
            }
            self.take(1)?;
        }
    }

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

    /// Passes over a term that is kept as bytes.
    fn opaque(&mut self, tag: u8, depth: usize) -> Result<OpaqueKind, TermError> {
        let (kind, length) = match tag {
            90 | 114 => {
                let words = self.u16()?;
                (OpaqueKind::Reference, words * 4 + if tag == 90 { 4 } else { 1 })
            }
            101 => (OpaqueKind::Reference, 5),
            89 => (OpaqueKind::Port, 8),
            102 => (OpaqueKind::Port, 5),
            120 => (OpaqueKind::Port, 12),
            88 => (OpaqueKind::Pid, 12),
            103 => (OpaqueKind::Pid, 9),
            112 | 113 => return self.function(tag, depth),
            RECORD => return self.record(depth),
            _ => return Err(TermError::UnknownTag(tag)),
        };
        self.tagged_atom()?;
        self.take(length)?;
        Ok(kind)
    }

    /// The number of fields, a byte of flags, the module, the name, the names of the fields, and their
    /// values.
    fn record(&mut self, depth: usize) -> Result<OpaqueKind, TermError> {
        let fields = self.u32()?;
        self.take(1)?;
        for _ in 0..fields.saturating_add(2) {
            self.spend(1)?;
            self.tagged_atom()?;
        }
        self.terms(fields, depth)?;
        Ok(OpaqueKind::Function)
    }

    fn function(&mut self, tag: u8, depth: usize) -> Result<OpaqueKind, TermError> {
        let depth = depth.checked_sub(1).ok_or(TermError::TooDeep)?;
        if tag == 113 {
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
