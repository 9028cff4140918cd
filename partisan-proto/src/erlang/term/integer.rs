//! Integers that do not fit into 64 bits.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;

use super::{Term, TermError};

/// The maximum size of an integer, in bytes. Larger ones are neither decoded nor encoded.
pub const MAX_INTEGER: usize = 8 * 1024;

/// An integer below `i64::MIN` or above `i64::MAX`. [`Term::from_magnitude`] creates it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BigInteger {
    negative: bool,
    /// The absolute value, least significant byte first, without zeros at the end.
    magnitude: Vec<u8>,
}

impl BigInteger {
    /// Whether the integer is below zero.
    #[must_use]
    pub const fn is_negative(&self) -> bool {
        self.negative
    }

    /// The absolute value, least significant byte first.
    #[must_use]
    pub fn magnitude(&self) -> &[u8] {
        &self.magnitude
    }

    /// The value, if it fits.
    #[must_use]
    pub fn to_i128(&self) -> Option<i128> {
        let value = i128::try_from(self.to_magnitude_u128()?);
        match value {
            Ok(value) if self.negative => Some(-value),
            Ok(value) => Some(value),
            Err(_) => (self.negative && self.to_magnitude_u128()? == 1 << 127).then_some(i128::MIN),
        }
    }

    /// The value, if it fits.
    #[must_use]
    pub fn to_u128(&self) -> Option<u128> {
        if self.negative { None } else { self.to_magnitude_u128() }
    }

    fn to_magnitude_u128(&self) -> Option<u128> {
        let mut bytes = [0; 16];
        bytes.get_mut(..self.magnitude.len())?.copy_from_slice(&self.magnitude);
        Some(u128::from_le_bytes(bytes))
    }

    /// Compares with a finite float, exactly.
    pub(super) fn cmp_float(&self, float: f64) -> Ordering {
        let sign = if self.negative { Ordering::Less } else { Ordering::Greater };

        // The sign decides if the signs differ, or if the float's magnitude is below 2^63.
        if float.is_sign_negative() != self.negative || float.abs() < 9_223_372_036_854_775_808.0 {
            return sign;
        }
        // A float of this size has no fraction: it is its mantissa, shifted to the left.
        let bits = float.to_bits();
        let shift = (bits >> 52 & 0x7ff) as usize - 1075;
        let mantissa = u128::from(bits & 0xf_ffff_ffff_ffff | 1 << 52) << (shift % 8);
        let mut magnitude = alloc::vec![0; shift / 8];
        magnitude.extend_from_slice(&mantissa.to_le_bytes());
        trim(&mut magnitude);
        let order = cmp_magnitudes(&self.magnitude, &magnitude);
        if self.negative { order.reverse() } else { order }
    }
}

impl Ord for BigInteger {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self.negative, other.negative) {
            (true, false) => Ordering::Less,
            (false, true) => Ordering::Greater,
            (false, false) => cmp_magnitudes(&self.magnitude, &other.magnitude),
            (true, true) => cmp_magnitudes(&other.magnitude, &self.magnitude),
        }
    }
}

impl PartialOrd for BigInteger {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for BigInteger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const CHUNK: u64 = 1_000_000_000;
        let word = |bytes: &[u8]| bytes.iter().rev().fold(0, |word, b| word << 8 | u32::from(*b));
        let mut words: Vec<u32> = self.magnitude.chunks(4).map(word).collect();

        // Each long division yields nine decimal digits, the least significant ones first.
        let mut chunks = Vec::new();
        while !words.is_empty() {
            let mut remainder = 0;
            for word in words.iter_mut().rev() {
                let value = remainder << 32 | u64::from(*word);
                *word = (value / CHUNK) as u32;
                remainder = value % CHUNK;
            }
            chunks.push(remainder);
            while words.last() == Some(&0) {
                words.pop();
            }
        }

        // All chunks but the leading one are padded with zeros.
        let mut text = String::new();
        let mut chunks = chunks.iter().rev();
        if let Some(first) = chunks.next() {
            text = alloc::format!("{first}");
        }
        for chunk in chunks {
            text.push_str(&alloc::format!("{chunk:09}"));
        }
        write!(f, "{}{text}", if self.negative { "-" } else { "" })
    }
}

fn cmp_magnitudes(a: &[u8], b: &[u8]) -> Ordering {
    a.len().cmp(&b.len()).then_with(|| a.iter().rev().cmp(b.iter().rev()))
}

fn trim(magnitude: &mut Vec<u8>) {
    while magnitude.last() == Some(&0) {
        magnitude.pop();
    }
}

impl Term {
    /// The integer with this sign and absolute value, least significant byte first.
    ///
    /// # Errors
    /// [`TermError::LongInteger`] if it has more than [`MAX_INTEGER`] bytes.
    pub fn from_magnitude(negative: bool, magnitude: &[u8]) -> Result<Self, TermError> {
        let mut magnitude = magnitude.to_vec();
        trim(&mut magnitude);
        if magnitude.len() > MAX_INTEGER {
            return Err(TermError::LongInteger);
        }
        let big = BigInteger { negative, magnitude };
        let small = big.to_i128().and_then(|value| i64::try_from(value).ok());
        Ok(small.map_or(Self::BigInteger(big), Self::Integer))
    }
}

macro_rules! from_wide {
    ($type:ident) => {
        impl From<$type> for Term {
            fn from(value: $type) -> Self {
                if let Ok(value) = i64::try_from(value) {
                    return Self::Integer(value);
                }
                #[allow(unused_comparisons)]
                let negative = value < 0;
                // `i128::MIN` wraps to itself, and its bytes are still the correct magnitude.
                let value = if negative { value.wrapping_neg() } else { value };
                let mut magnitude = value.to_le_bytes().to_vec();
                trim(&mut magnitude);
                Self::BigInteger(BigInteger { negative, magnitude })
            }
        }
    };
}

from_wide!(u64);
from_wide!(i128);
from_wide!(u128);
