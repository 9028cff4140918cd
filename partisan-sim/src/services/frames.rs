//! Counts the frames that the nodes of a run send.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_tokio::testing::{NetworkEvent, SimulatedNetwork};

/// Returns a counter of all frames that are sent on `network` from now on.
pub(super) fn count_frames(network: &SimulatedNetwork) -> Arc<AtomicU64> {
    let frames = Arc::<AtomicU64>::default();
    // `unfinished` holds only the connection directions whose last write stopped mid-frame.
    let counted = frames.clone();
    let mut unfinished = OrderedMap::<u64, Position>::new();
    network.observe(move |_, event| {
        if let NetworkEvent::Sent { direction, data, .. } = event {
            let mut position = unfinished.remove(&direction).unwrap_or_default();
            counted.fetch_add(position.advance(data), Relaxed);
            if position != Position::default() {
                unfinished.insert(direction, position);
            }
        }
    });
    frames
}

/// The parser's position in a stream of frames, each of which has a four-byte length prefix.
#[derive(Debug, Default, PartialEq, Eq)]
struct Position {
    /// The bytes of the length prefix that have been read so far.
    length: Vec<u8>,
    /// How many bytes of the current frame's body remain.
    rest: usize,
}

impl Position {
    /// Consumes `data`, and returns how many length prefixes it completes.
    fn advance(&mut self, mut data: &[u8]) -> u64 {
        let mut frames = 0;
        loop {
            let skipped = self.rest.min(data.len());
            self.rest -= skipped;
            let Some((byte, rest)) = data[skipped..].split_first() else { return frames };
            data = rest;
            self.length.push(*byte);
            if let Ok(length) = self.length[..].try_into() {
                self.rest = u32::from_be_bytes(length) as usize;
                self.length.clear();
                frames += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_count_is_independent_of_chunk_boundaries() {
        // Three frames, of 2, 1 and 3 bytes, each behind a length of four bytes.
        let bytes = [0, 0, 0, 2, 0, 0, 0, 0, 0, 1, 9, 0, 0, 0, 3, 0, 0, 1];
        for length in 1..=bytes.len() {
            let mut position = Position::default();
            assert_eq!(bytes.chunks(length).map(|it| position.advance(it)).sum::<u64>(), 3);
            assert_eq!(position, Position::default());
        }
    }
}
