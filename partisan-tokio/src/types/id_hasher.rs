//! A fast hasher for locally allocated identifiers. Peers cannot choose them, so it needs no
//! protection against HashDoS. Speed matters because senders look up one for every message.

use std::hash::{BuildHasherDefault, DefaultHasher, Hasher};

/// Builds deterministic hashers, for tables whose iteration order must be the same in every run
/// because tasks are woken in that order at shutdown. Peers must not be able to choose the keys.
pub(crate) type BuildFixedHasher = BuildHasherDefault<DefaultHasher>;

/// Builds [`IdHasher`]s.
pub(crate) type BuildIdHasher = BuildHasherDefault<IdHasher>;

/// Fibonacci hashing of one number.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        // The table takes its bucket from the low bits and a tag from the high ones.
        let mixed = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed.rotate_left(32);
    }
}
