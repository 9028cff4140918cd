//! Detects sequence numbers that are reused after a virtual machine is restored from a snapshot.
//!
//! The restored node continues with its old counters, so it reuses the sequence numbers that it
//! assigned after the snapshot. There are three defenses:
//!
//! - The receiver keeps content hashes of recent messages, and treats a known sequence number with
//!   a different hash as new. It acknowledges only messages of the current session.
//! - The sender rejects acknowledgements of sequence numbers that it never used. It renumbers and
//!   resends its messages, so those from before the snapshot may be delivered twice.
//! - When the driver reseeds the node, the sender skips a random count of sequence numbers.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use crate::wire::{Destination, StableHasher};

/// The maximum number of content hashes per sender.
const MAX_HASHES: usize = 1_024;
/// Higher sequence numbers must be forged, because no node can send this many messages.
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

/// The sequence numbers and content hashes of recent messages, in ascending order.
#[derive(Debug, Default, Hash)]
pub(super) struct ContentHashes(VecDeque<(u64, u64)>);

impl ContentHashes {
    /// Records a message's content hash. Beyond `MAX_HASHES`, the lowest number is evicted.
    pub(super) fn add(&mut self, sequence: u64, content_hash: u64) {
        match self.index(sequence) {
            Ok(index) => self.0[index].1 = content_hash,
            Err(index) if index == self.0.len() => self.0.push_back((sequence, content_hash)),
            Err(index) => self.0.insert(index, (sequence, content_hash)),
        }
        if self.0.len() > MAX_HASHES {
            self.0.pop_front();
        }
    }

    pub(super) fn get(&self, sequence: u64) -> Option<u64> {
        self.index(sequence).ok().map(|index| self.0[index].1)
    }

    /// A binary search for `sequence`, with a fast path for the common case of appending.
    fn index(&self, sequence: u64) -> Result<usize, usize> {
        match self.0.back() {
            Some((last, _)) if *last < sequence => Err(self.0.len()),
            _ => self.0.binary_search_by_key(&sequence, |(number, _)| *number),
        }
    }
}
