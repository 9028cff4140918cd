//! Writes terms in the External Term Format.

use alloc::vec::Vec;

use super::decode::FORMAT;
use super::{Atom, MAX_DEPTH, Term, TermError, tags};

/// Selects among equivalent encodings of a term. Erlang nodes accept all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Atoms in UTF-8, as OTP 26 and later write them, and one header for each list.
    Short,
    /// As Partisan writes on OTP 25: atoms in Latin-1, and `[a, b | c]` as `[a | [b | c]]`.
    #[cfg(test)]
    Partisan,
}

impl Term {
    /// Appends the encoded term to `bytes`. On error, `bytes` may contain partial output.
    ///
    /// # Errors
    /// [`TermError`] if the term is nested too deep or contains a value that Erlang does not have.
    pub fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), TermError> {
        self.encode_as(Form::Short, bytes)
    }

    pub(super) fn encode_as(&self, form: Form, to: &mut Vec<u8>) -> Result<(), TermError> {
        to.push(FORMAT);
        Writer { bytes: to, form }.term(self, MAX_DEPTH)
    }
}

struct Writer<'a> {
    bytes: &'a mut Vec<u8>,
    form: Form,
}

impl Writer<'_> {
    /// Writes a tag followed by a 32-bit length.
    fn header(&mut self, tag: u8, length: usize) -> Result<(), TermError> {
        let length = u32::try_from(length);
        let length = length.map_err(|_| TermError::TooLong { limit: u32::MAX as usize })?;
        self.bytes.push(tag);
        self.bytes.extend_from_slice(&length.to_be_bytes());
        Ok(())
    }

    fn term(&mut self, term: &Term, depth: usize) -> Result<(), TermError> {
        match term {
            Term::Integer(value) => self.integer(*value),
            Term::BigInteger(value) => {
                return self.magnitude(value.is_negative(), value.magnitude());
            }
            Term::Float(value) if !value.is_finite() => return Err(TermError::NotFinite),
            Term::Float(value) => {
                self.bytes.push(tags::NEW_FLOAT_EXT);
                self.bytes.extend_from_slice(&value.to_be_bytes());
            }
            Term::Atom(atom) => self.atom(atom),
            Term::Opaque(opaque) => self.bytes.extend_from_slice(opaque.as_bytes()),

            Term::Tuple(elements) => {
                match u8::try_from(elements.len()) {
                    Ok(length) => self.bytes.extend_from_slice(&[tags::SMALL_TUPLE_EXT, length]),
                    Err(_) => self.header(tags::LARGE_TUPLE_EXT, elements.len())?,
                }
                return self.terms(elements, depth);
            }
            Term::Map(map) => {
                let depth = depth.checked_sub(1).ok_or(TermError::TooDeep)?;
                self.header(tags::MAP_EXT, map.len())?;
                for (key, value) in map.iter() {
                    self.term(key, depth)?;
                    self.term(value, depth)?;
                }
            }
            Term::List(elements) => return self.list(elements, depth),
            Term::ImproperList(elements) => return self.improper_list(elements, depth),

            Term::Binary(bytes) => {
                self.header(tags::BINARY_EXT, bytes.len())?;
                self.bytes.extend_from_slice(bytes);
            }
            Term::BitString(bytes, used) => {
                if bytes.is_empty() || !(1..=7).contains(used) {
                    return Err(TermError::BadValue);
                }
                self.header(tags::BIT_BINARY_EXT, bytes.len())?;
                self.bytes.push(*used);
                self.bytes.extend_from_slice(bytes);
            }
        }
        Ok(())
    }

    fn terms(&mut self, terms: &[Term], depth: usize) -> Result<(), TermError> {
        let depth = depth.checked_sub(1).ok_or(TermError::TooDeep)?;
        terms.iter().try_for_each(|term| self.term(term, depth))
    }

    fn integer(&mut self, value: i64) {
        if let Ok(value) = u8::try_from(value) {
            self.bytes.extend_from_slice(&[tags::SMALL_INTEGER_EXT, value]);
        } else if let Ok(value) = i32::try_from(value) {
            self.bytes.push(tags::INTEGER_EXT);
            self.bytes.extend_from_slice(&value.to_be_bytes());
        } else {
            let magnitude = value.unsigned_abs().to_le_bytes();
            let length = 8 - value.unsigned_abs().leading_zeros() as usize / 8;
            self.bytes.extend_from_slice(&[tags::SMALL_BIG_EXT, length as u8, u8::from(value < 0)]);
            self.bytes.extend_from_slice(&magnitude[..length]);
        }
    }

    fn magnitude(&mut self, negative: bool, magnitude: &[u8]) -> Result<(), TermError> {
        match u8::try_from(magnitude.len()) {
            Ok(length) => self.bytes.extend_from_slice(&[tags::SMALL_BIG_EXT, length]),
            Err(_) => self.header(tags::LARGE_BIG_EXT, magnitude.len())?,
        }
        self.bytes.push(u8::from(negative));
        self.bytes.extend_from_slice(magnitude);
        Ok(())
    }

    fn atom(&mut self, atom: &Atom) {
        let text = atom.as_str();
        #[cfg(test)]
        if self.form == Form::Partisan {
            let latin1 = text.chars().map(|c| u8::try_from(c).expect("a Latin-1 character"));
            self.bytes.extend_from_slice(&[tags::ATOM_EXT, 0, text.chars().count() as u8]);
            return self.bytes.extend(latin1);
        }
        match u8::try_from(text.len()) {
            Ok(length) => self.bytes.extend_from_slice(&[tags::SMALL_ATOM_UTF8_EXT, length]),
            Err(_) => {
                // 255 characters have at most 1020 bytes.
                self.bytes.push(tags::ATOM_UTF8_EXT);
                self.bytes.extend_from_slice(&(text.len() as u16).to_be_bytes());
            }
        }
        self.bytes.extend_from_slice(text.as_bytes());
    }

    /// Lists of bytes have a shorter form, which Erlang uses wherever it can.
    fn list(&mut self, elements: &[Term], depth: usize) -> Result<(), TermError> {
        let byte = |term: &Term| match term {
            Term::Integer(value) => u8::try_from(*value).ok(),
            _ => None,
        };
        if elements.is_empty() {
            self.bytes.push(tags::NIL_EXT);
            return Ok(());
        }

        let length = u16::try_from(elements.len());
        if let Ok(length) = length
            && elements.iter().all(|element| byte(element).is_some())
        {
            self.bytes.push(tags::STRING_EXT);
            self.bytes.extend_from_slice(&length.to_be_bytes());
            self.bytes.extend(elements.iter().filter_map(byte));
            return Ok(());
        }

        self.header(tags::LIST_EXT, elements.len())?;
        self.terms(elements, depth)?;
        self.bytes.push(tags::NIL_EXT);
        Ok(())
    }

    /// Writes an improper list, whose tail is the last of `elements`.
    fn improper_list(&mut self, elements: &[Term], depth: usize) -> Result<(), TermError> {
        let depth = depth.checked_sub(1).ok_or(TermError::TooDeep)?;
        let (tail, elements) = elements.split_last().ok_or(TermError::BadValue)?;
        let each = match self.form {
            Form::Short => elements.len().max(1),
            #[cfg(test)]
            Form::Partisan => 1,
        };
        for elements in elements.chunks(each) {
            self.header(tags::LIST_EXT, elements.len())?;
            elements.iter().try_for_each(|element| self.term(element, depth))?;
        }
        self.term(tail, depth)
    }
}
