//! Counts the frames that the nodes of a run send.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use partisan_proto::types::ordered::OrderedMap;
use partisan_tokio::{NetworkEvent, SimulatedNetwork};

/// Counts the frames of this network from its beginning.
pub(super) fn count_frames(network: &SimulatedNetwork) -> Arc<AtomicU64> {
    let frames = Arc::<AtomicU64>::default();
    // Only the directions whose last write has ended within a frame.
    let counted = frames.clone();
    let mut unfinished = OrderedMap::<u64, Place>::new();
    network.observe(move |_, event| {
        if let NetworkEvent::Sent { direction, data, .. } = event {
            let mut place = unfinished.remove(&direction).unwrap_or_default();
            counted.fetch_add(place.advance(data), Relaxed);
            if place != Place::default() {
                unfinished.insert(direction, place);
            }
        }
    });
    frames
}

/// A place in a stream of frames, each of which begins with its length in four bytes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Place {
    /// The bytes of a length so far.
    length: Vec<u8>,
    /// How many bytes of a frame are still to come.
    rest: usize,
}

impl Place {
    /// Returns how many frames begin in these bytes.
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
    fn frames_are_counted_however_the_bytes_are_cut() {
        let bytes = [0, 0, 0, 2, 0, 0, 0, 0, 0, 1, 9, 0, 0, 0, 3, 0, 0, 1];
        for length in 1..=bytes.len() {
            let mut place = Place::default();
            assert_eq!(bytes.chunks(length).map(|it| place.advance(it)).sum::<u64>(), 3);
            assert_eq!(place, Place::default());
        }
    }
}
