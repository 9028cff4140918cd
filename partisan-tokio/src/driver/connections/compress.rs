//! Compression of frames before they are queued. The sending task does it, so it runs on many
//! threads.

use bytes::Bytes;
use partisan_proto::wire::{self, COMPRESS_FROM, FRAME_PREFIX};

use super::Connection;
use super::queue::{Congestion, EnqueueError, Outgoing};

impl Connection {
    /// Queues a frame. It is compressed if the peer agreed to that and if it becomes shorter.
    pub(crate) fn compress_and_enqueue(
        &self,
        outgoing: Outgoing<'_>,
    ) -> Result<Congestion, EnqueueError> {
        let agreed = self.lane.get().is_some_and(|(_, terms)| terms.compressed);
        if agreed && let Some(encoded) = compressed(&outgoing) {
            return self.queue.enqueue(&Outgoing::Encoded(&encoded, outgoing.into_room()));
        }
        self.queue.enqueue(&outgoing)
    }
}

/// Compresses a frame with a payload. `None` when that does not make it shorter.
fn compressed(outgoing: &Outgoing<'_>) -> Option<Bytes> {
    let bytes = match outgoing {
        Outgoing::App { header, payload, .. } => {
            FRAME_PREFIX + header.encoded_len() + payload.len()
        }
        Outgoing::Frame(frame, _) => frame.payload_frame_len(),
        Outgoing::Encoded(..) => 0,
    };
    if bytes < COMPRESS_FROM {
        return None;
    }
    // A frame of the core does not count its length field.
    let (mut encoded, mut out) = (Vec::with_capacity(FRAME_PREFIX + bytes), Vec::new());
    match outgoing {
        Outgoing::App { header, payload, .. } => {
            wire::encode_app(header, payload.len(), &mut encoded);
            encoded.extend_from_slice(payload.bytes());
        }
        Outgoing::Frame(frame, _) => wire::encode(frame, &mut encoded),
        Outgoing::Encoded(..) => {}
    }
    let shorter = wire::compress_frame(&encoded, &mut out);
    // It was allocated for the longest possible result.
    out.shrink_to_fit();
    shorter.then(|| out.into())
}

#[cfg(test)]
mod tests {
    use super::super::batch::{Batch, MAX_SLICES, Payload};
    use super::super::{Lane, QueuePermit, Terms};
    use super::*;
    use crate::config::driver::DriverConfig;
    use bytes::BytesMut;
    use partisan_proto::wire::{AppHeader, Decoded, Frame};
    use partisan_proto::{ChannelId, ConnectionId, NodeId};
    use std::io::IoSlice;

    /// Queues a message and a frame of the core with a payload of `length` bytes each. Returns how
    /// many bytes wait in the queue, and the payloads read back from them.
    fn round_trip(compressed: bool, length: usize) -> (usize, Vec<Bytes>) {
        let id = ConnectionId::accepted(1);
        let connection = Connection::new(id, &DriverConfig::default(), None);
        let lane = Lane::local(NodeId::from_u64(1), ChannelId::DEFAULT);
        connection.assign(lane, Terms { max_frame: 1 << 20, compressed });
        let payload = Bytes::from(vec![7; length]);
        let header = AppHeader::default();
        let room = connection.queue.room_for(length + 6);
        let shared = Payload::Shared(&payload);
        connection
            .compress_and_enqueue(Outgoing::App { header: &header, payload: shared, room })
            .unwrap();
        let frame = Frame::App { destination: header.destination, payload };
        connection.compress_and_enqueue(Outgoing::Frame(&frame, QueuePermit::NONE)).unwrap();
        let load = connection.queue.load();
        let (mut control, mut app) = (Batch::default(), Batch::default());
        assert!(connection.queue.take(&mut control, &mut app));
        assert_eq!(app.permits as usize, length + 6, "the reserved room is released");
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let used = app.slices(&mut slices);
        let mut bytes: BytesMut = slices[..used].iter().flat_map(|slice| slice.iter()).collect();
        let mut read = Vec::new();
        while let Ok(Decoded::Frame(Frame::App { payload, .. })) = wire::decode(&mut bytes, 1 << 20)
        {
            read.push(payload);
        }
        (load, read)
    }

    #[test]
    fn compressed_frames_are_shorter_and_read_back_unchanged() {
        let long = vec![Bytes::from(vec![7; 10_000]); 2];
        assert_eq!(round_trip(false, 10_000), (20_012, long.clone()));
        let (load, read) = round_trip(true, 10_000);
        assert!(load < 300, "{load}");
        assert!(read == long);
    }

    #[test]
    fn short_messages_are_not_compressed() {
        let (load, read) = round_trip(true, 100);
        assert_eq!((load, read.len()), (212, 2));
    }
}
