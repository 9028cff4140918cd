//! Finds the frames in the bytes of connections, and learns when they arrive.

use std::collections::VecDeque;

use bytes::BytesMut;
use partisan_proto::NodeId;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::wire::{self, Decoded, Frame};

/// The longest frame that is read.
const LONGEST: u32 = 1 << 30;

/// The number of an event, and the receiver of one copy of its message.
type CopyId = (usize, NodeId);

/// The directions of connections on which bytes are under way, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Connections(OrderedMap<u64, Direction>);

#[derive(Debug, Default)]
struct Direction {
    /// The beginning of a frame.
    partial: BytesMut,
    sent: usize,
    received: usize,
    /// Where each recorded message ends.
    under_way: VecDeque<(usize, CopyId)>,
    /// The bytes are no frames, for example because they are for a node of Erlang.
    is_foreign: bool,
}

impl Connections {
    /// Returns the frames that these bytes complete, decompressed, each with the offset of its end.
    pub(super) fn on_sent(&mut self, direction: u64, data: &[u8]) -> Vec<(Frame, usize)> {
        let direction = self.0.entry(direction).or_default();
        let mut frames = Vec::new();
        direction.sent += data.len();
        direction.partial.extend_from_slice(data);
        while !direction.is_foreign {
            match wire::decode(&mut direction.partial, LONGEST) {
                Ok(Decoded::Frame(frame)) => {
                    frames.push((frame, direction.sent - direction.partial.len()));
                }
                Ok(Decoded::Skipped) => {}
                Ok(Decoded::Incomplete(_)) => return frames,
                Err(_) => direction.is_foreign = true,
            }
        }
        direction.partial.clear();
        frames
    }

    /// Notes that a copy has arrived once the bytes up to `end` have.
    pub(super) fn expect(&mut self, direction: u64, end: usize, copy: CopyId) {
        self.0.entry(direction).or_default().under_way.push_back((end, copy));
    }

    /// Returns the copies that have arrived with these bytes.
    pub(super) fn on_received(&mut self, number: u64, length: usize) -> Vec<CopyId> {
        let Some(direction) = self.0.get_mut(&number) else { return Vec::new() };
        direction.received += length;
        let count = direction.under_way.partition_point(|(end, _)| *end <= direction.received);
        let arrived = direction.under_way.drain(..count).map(|(_, copy)| copy).collect();
        if direction.received == direction.sent
            && direction.partial.is_empty()
            && !direction.is_foreign
        {
            self.0.remove(&number);
        }
        arrived
    }
}
