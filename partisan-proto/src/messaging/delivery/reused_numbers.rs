//! Message numbers that are used twice.
//!
//! A virtual machine that is restored from a snapshot continues with old memory. Its next messages
//! get the numbers of messages that it sent after the snapshot.
//!
//! - The receiver keeps hashes of the last messages. A message with a known number and another hash
//!   is new. The receiver acknowledges only messages of the current session.
//! - The sender does not accept acknowledgements of numbers that it never used. It gives its
//!   messages new numbers and sends them again, so messages from before the snapshot may arrive
//!   twice.
//! - With new randomness from the driver, the sender skips a random count of numbers.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use crate::wire::{Destination, StableHasher};

/// For how many messages of one sender hashes are kept.
const MAX_HASHES: usize = 1_024;
/// Higher numbers are forged: no node can send so many messages.
pub(super) const MAX_NUMBER: u64 = 1 << 62;

/// A hash that distinguishes messages with the same number.
pub(super) fn hash_content(destination: &Destination, payload: &[u8]) -> u64 {
    let mut hasher = StableHasher::default();
    destination.hash(&mut hasher);
    hash_payload(hasher.finish(), payload)
}

/// Hashes a payload, eight bytes at a time because payloads are long. The hash never leaves the
/// node.
pub(crate) fn hash_payload(start: u64, payload: &[u8]) -> u64 {
    const FACTOR: u64 = 0x517c_c1b7_2722_0a95;
    let add = |hash: u64, word: u64| (hash.rotate_left(5) ^ word).wrapping_mul(FACTOR);
    let (words, rest) = payload.as_chunks::<8>();
    let start = add(start, payload.len() as u64);
    let hash = words.iter().fold(start, |hash, word| add(hash, u64::from_le_bytes(*word)));
    rest.iter().fold(hash, |hash, byte| add(hash, u64::from(*byte)))
}

/// The numbers of the last messages, in ascending order, with their hashes.
#[derive(Debug, Default, Hash)]
pub(super) struct ContentHashes(VecDeque<(u64, u64)>);

impl ContentHashes {
    pub(super) fn add(&mut self, sequence: u64, content_hash: u64) {
        match self.place(sequence) {
            Ok(place) => self.0[place].1 = content_hash,
            Err(place) if place == self.0.len() => self.0.push_back((sequence, content_hash)),
            Err(place) => self.0.insert(place, (sequence, content_hash)),
        }
        if self.0.len() > MAX_HASHES {
            self.0.pop_front();
        }
    }

    pub(super) fn get(&self, sequence: u64) -> Option<u64> {
        self.place(sequence).ok().map(|place| self.0[place].1)
    }

    /// Where a number is, or else belongs. Most belong at the end.
    fn place(&self, sequence: u64) -> Result<usize, usize> {
        match self.0.back() {
            Some((last, _)) if *last < sequence => Err(self.0.len()),
            _ => self.0.binary_search_by_key(&sequence, |(number, _)| *number),
        }
    }
}
