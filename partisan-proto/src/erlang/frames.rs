//! Splits a connection's byte stream into frames, and skips oversized ones.

use bytes::{Buf, Bytes, BytesMut};

use super::interface::Event;
use super::message::take_frame;
use super::term::{FORMAT, MAX_PREFIX};
use crate::types::ConnectionId;

/// Turns the bytes that arrive on one connection into events.
#[derive(Debug)]
pub struct FrameReader {
    connection: ConnectionId,
    /// How many bytes of a skipped frame are still to come.
    skipping: usize,
}

impl FrameReader {
    /// The reader of a connection on which nothing has arrived yet.
    #[must_use]
    pub const fn new(connection: ConnectionId) -> Self {
        Self { connection, skipping: 0 }
    }

    /// Takes the next [`Event::Received`] or [`Event::Skipped`] from the buffer. Returns `None` if
    /// more bytes are needed. Pass [`Node::max_frame`](super::Node::max_frame) as `limit`.
    ///
    /// Only a short prefix of a skipped frame is buffered.
    pub fn take(&mut self, received: &mut BytesMut, limit: usize) -> Option<Event> {
        let skipped = self.skipping.min(received.len());
        received.advance(skipped);
        self.skipping -= skipped;

        let connection = self.connection;
        if let Ok(frame) = take_frame(received, limit) {
            return frame.map(|frame| Event::Received { connection, frame });
        }

        // The frame exceeds the limit.
        let (length, body) = received.split_first_chunk()?;
        let length = u32::from_be_bytes(*length);
        let wanted = MAX_PREFIX.min(length as usize);
        // Wait for the full prefix only if this looks like a term. A client of another protocol
        // may be waiting for a response, and would never send that many bytes.
        if *body.first()? == FORMAT && body.len() < wanted {
            return None;
        }

        let front = Bytes::copy_from_slice(&body[..wanted.min(body.len())]);
        received.advance(4);
        self.skipping = length as usize;
        Some(Event::Skipped { connection, length, front })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn frames_after_an_oversized_frame_are_read_at_any_chunk_size() {
        // The reader's limit is 100 bytes. Of a longer frame, it reports only the front.
        let lengths = [100, 101, 1, 3 * MAX_PREFIX, MAX_PREFIX, 0, 7];
        let frame = |length: usize| {
            [&(length as u32).to_be_bytes(), &*alloc::vec![FORMAT; length]].concat()
        };
        let bytes = lengths.map(frame).concat();

        for chunk in [1, 3, 104, 5000, bytes.len()] {
            let mut reader = FrameReader::new(ConnectionId::accepted(1));
            let mut received = BytesMut::new();
            let mut seen = Vec::new();
            for part in bytes.chunks(chunk) {
                received.extend_from_slice(part);
                while let Some(event) = reader.take(&mut received, 100) {
                    seen.push(match event {
                        Event::Received { frame, .. } => (frame.len(), None),
                        Event::Skipped { length, front, .. } => {
                            (length as usize, Some(front.len()))
                        }
                        other => panic!("{other:?}"),
                    });
                }
                assert!(received.len() < 4 + MAX_PREFIX);
            }

            let expected =
                lengths.map(|length| (length, (length > 100).then(|| length.min(MAX_PREFIX))));
            assert_eq!(seen, expected, "in chunks of {chunk}");
        }
    }
}
