//! Parses frames out of the byte streams of connections, and tracks when each frame arrives.

use std::collections::VecDeque;

use bytes::BytesMut;
use partisan_proto::NodeId;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::wire::{self, Decoded, Frame};

/// The maximum length of a frame that is decoded, in bytes.
const MAX_FRAME_BYTES: u32 = 1 << 30;

/// Identifies one copy of a message: the number of its event, and its receiver.
type CopyId = (usize, NodeId);

/// The connection directions that have bytes in flight, keyed by direction number.
#[derive(Debug, Default)]
pub(super) struct Connections(OrderedMap<u64, Direction>);

#[derive(Debug, Default)]
struct Direction {
    /// The bytes of a frame that is not complete yet.
    partial: BytesMut,
    sent: usize,
    received: usize,
    /// The recorded messages in flight, each with the stream offset at which it ends.
    in_flight: VecDeque<(usize, CopyId)>,
    /// Whether the stream failed to decode, for example because it goes to an Erlang node.
    is_undecodable: bool,
}

impl Connections {
    /// Returns the frames that `data` completes, decompressed, each with its end offset.
    pub(super) fn on_sent(&mut self, direction: u64, data: &[u8]) -> Vec<(Frame, usize)> {
        let direction = self.0.entry(direction).or_default();
        let mut frames = Vec::new();
        direction.sent += data.len();
        direction.partial.extend_from_slice(data);
        while !direction.is_undecodable {
            match wire::decode(&mut direction.partial, MAX_FRAME_BYTES) {
                Ok(Decoded::Frame(frame)) => {
                    frames.push((frame, direction.sent - direction.partial.len()));
                }
                Ok(Decoded::Skipped) => {}
                Ok(Decoded::Incomplete(_)) => return frames,
                Err(_) => direction.is_undecodable = true,
            }
        }
        direction.partial.clear();
        frames
    }

    /// Registers that `copy` arrives when the receiver has read the stream up to offset `end`.
    pub(super) fn expect(&mut self, direction: u64, end: usize, copy: CopyId) {
        self.0.entry(direction).or_default().in_flight.push_back((end, copy));
    }

    /// Counts `length` more bytes as received, and returns the copies that they complete.
    pub(super) fn on_received(&mut self, number: u64, length: usize) -> Vec<CopyId> {
        let Some(direction) = self.0.get_mut(&number) else { return Vec::new() };
        direction.received += length;
        let count = direction.in_flight.partition_point(|(end, _)| *end <= direction.received);
        let arrived = direction.in_flight.drain(..count).map(|(_, copy)| copy).collect();
        // An idle direction needs no state, unless it must stay marked as undecodable.
        if direction.received == direction.sent
            && direction.partial.is_empty()
            && !direction.is_undecodable
        {
            self.0.remove(&number);
        }
        arrived
    }
}
