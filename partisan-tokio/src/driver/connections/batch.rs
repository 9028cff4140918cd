//! Encoded frames, to be written with as few copies and system calls as possible.

use std::io::IoSlice;

use bytes::Bytes;
use partisan_proto::internals;
use partisan_proto::internals::driver::RecordFrame;
use partisan_proto::internals::wire::{AppHeader, CallFrame};
use partisan_proto::wire::{self, Frame};

/// Payloads of this many bytes or more are shared instead of copied.
pub(crate) const MIN_SHARED_PAYLOAD: usize = 16 << 10;
/// The maximum number of slices in one vectored write. Linux allows 1,024.
pub(crate) const MAX_SLICES: usize = 64;

/// A payload to be sent.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Payload<'a> {
    /// Must be copied.
    Borrowed(&'a [u8]),
    /// A publication, which must be copied. It need not be inspected for its class of traffic. It may share a
    /// frame with the previous record for the same destination, because the receiver can find the boundaries.
    Record(&'a [u8]),
    /// Is shared instead of copied if it is large.
    Shared(&'a Bytes),
    /// A first part that is copied, and a second one that is treated like `Shared`.
    Parts(&'a [Bytes; 2]),
}

impl<'a> Payload<'a> {
    /// A payload in two parts, of which the second may be empty.
    pub(crate) const fn of_parts(parts: &'a [Bytes; 2]) -> Self {
        if parts[1].is_empty() { Self::Shared(&parts[0]) } else { Self::Parts(parts) }
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        let [start, rest] = self.parts();
        start.len() + rest.len()
    }

    /// The bytes in two slices. The first one suffices to classify the message.
    #[inline]
    pub(crate) fn parts(self) -> [&'a [u8]; 2] {
        match self {
            Self::Borrowed(bytes) | Self::Record(bytes) => [bytes, &[]],
            Self::Shared(bytes) => [bytes, &[]],
            Self::Parts([start, rest]) => [start, rest],
        }
    }

    pub(crate) fn to_bytes(self) -> Bytes {
        match self {
            Self::Borrowed(bytes) | Self::Record(bytes) => Bytes::copy_from_slice(bytes),
            Self::Shared(bytes) => bytes.clone(),
            Self::Parts(_) => self.parts().concat().into(),
        }
    }
}

/// Encoded frames: one growing buffer, with shared payloads in between.
///
/// The hot fields come first, for cache locality: see [`Queue`](super::queue::Queue).
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct Batch {
    copied: Vec<u8>,
    frames: u32,
    /// Shared payloads, each with the position in `copied` that it follows.
    shared: Vec<(usize, Bytes)>,
    /// The length of the shared payloads together, in bytes.
    shared_bytes: usize,
    /// The progress of writing: the current segment, and how many bytes of it are written.
    segment: usize,
    offset: usize,
    written: usize,
    /// The last frame, if it is a hello that offers TLS.
    pub(crate) hello: Option<Box<wire::Hello>>,
    records: RecordFrame,
}

impl Batch {
    pub(crate) fn put_frame(&mut self, frame: &Frame) {
        match frame {
            Frame::App { destination, payload } => {
                let destination = destination.clone();
                self.put_app(&AppHeader { destination }, Payload::Shared(payload));
            }
            Frame::Broadcast(message) => {
                internals::wire::encode_broadcast(message, &mut self.copied);
                self.put_payload(Payload::Shared(&message.payload));
            }
            Frame::Relayed { header, payload } => {
                internals::wire::encode_relayed(header, payload.len(), &mut self.copied);
                self.put_payload(Payload::Shared(payload));
            }
            Frame::Request { header, payload } => {
                internals::wire::encode_request(header, payload.len(), &mut self.copied);
                self.put_payload(Payload::Shared(payload));
            }
            Frame::Reply { header, payload } => {
                internals::wire::encode_reply(header, payload.len(), &mut self.copied);
                self.put_payload(Payload::Shared(payload));
            }
            Frame::Reliable { header, payload } => {
                internals::wire::encode_reliable(header, payload.len(), &mut self.copied);
                self.put_payload(Payload::Shared(payload));
            }
            Frame::Newest { header, payload } => {
                internals::wire::encode_newest(header, payload.len(), &mut self.copied);
                self.put_payload(Payload::Shared(payload));
            }
            Frame::Hello(_) | Frame::Control(_) | Frame::Refuse(_) | Frame::Signal(_) => {
                // Keep a hello that offers TLS: the writer must decide on the upgrade after it.
                if let Frame::Hello(hello) = frame {
                    self.hello = (hello.features & wire::FEATURE_TLS != 0).then(|| hello.clone());
                }
                wire::encode(frame, &mut self.copied);
                self.frames += 1;
            }
        }
    }

    #[inline]
    pub(crate) fn put_call(&mut self, frame: &CallFrame<'_>) {
        let rest = frame.encode_start(&mut self.copied);
        self.put_payload(Payload::Shared(rest));
    }

    #[inline]
    pub(crate) fn put_app(&mut self, header: &AppHeader, payload: Payload<'_>) {
        if let Payload::Record(record) = payload {
            self.frames += u32::from(self.records.put(header, record, &mut self.copied));
            return;
        }
        internals::wire::encode_app(header, payload.len(), &mut self.copied);
        self.put_payload(payload);
    }

    /// Appends a whole frame that is encoded already.
    pub(crate) fn put_encoded(&mut self, encoded: &Bytes) {
        self.put_payload(Payload::Shared(encoded));
    }

    /// Appends the payload of a frame, or a whole encoded frame.
    #[inline]
    fn put_payload(&mut self, payload: Payload<'_>) {
        self.frames += 1;
        match payload {
            Payload::Borrowed(bytes) | Payload::Record(bytes) => {
                self.copied.extend_from_slice(bytes)
            }
            Payload::Shared(bytes) => self.put_shared(bytes),
            Payload::Parts([start, rest]) => {
                self.copied.extend_from_slice(start);
                self.put_shared(rest);
            }
        }
    }

    #[inline]
    fn put_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < MIN_SHARED_PAYLOAD {
            return self.copied.extend_from_slice(bytes);
        }
        self.shared.push((self.copied.len(), bytes.clone()));
        self.shared_bytes += bytes.len();
        // Later records must not be coalesced into a frame that precedes this payload.
        self.records = RecordFrame::default();
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.copied.is_empty() && self.shared.is_empty()
    }

    pub(crate) const fn is_written(&self) -> bool {
        self.written == self.bytes()
    }

    /// The length of all frames together.
    pub(crate) const fn bytes(&self) -> usize {
        self.copied.len() + self.shared_bytes
    }

    pub(crate) const fn frames(&self) -> usize {
        self.frames as usize
    }

    /// The bytes in the batch's own buffer.
    pub(crate) const fn copied_bytes(&self) -> usize {
        self.copied.len()
    }

    pub(crate) fn shrink(&mut self) {
        self.copied.shrink_to_fit();
        self.shared.shrink_to_fit();
    }

    /// Empties the batch, and keeps its capacity.
    pub(crate) fn clear(&mut self) {
        self.copied.clear();
        self.shared.clear();
        self.shared_bytes = 0;
        self.frames = 0;
        self.segment = 0;
        self.offset = 0;
        self.written = 0;
        self.hello = None;
        self.records = RecordFrame::default();
    }

    /// Returns a segment by index. Even segments are sections of `copied`, odd ones shared
    /// payloads.
    fn segment(&self, number: usize) -> &[u8] {
        let index = number / 2;
        if number % 2 == 1 {
            return &self.shared[index].1;
        }
        let start = index.checked_sub(1).map_or(0, |last| self.shared[last].0);
        let end = self.shared.get(index).map_or(self.copied.len(), |next| next.0);
        &self.copied[start..end]
    }

    /// The unwritten bytes if they are contiguous, as they are when no payload is shared.
    pub(crate) fn rest(&self) -> Option<&[u8]> {
        self.shared.is_empty().then(|| &self.copied[self.offset..])
    }

    /// Fills `slices` with the data to write next. Returns how many slices are used.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>; MAX_SLICES]) -> usize {
        let mut used = 0;
        let mut offset = self.offset;
        // Copied and shared segments alternate, starting and ending with a copied one.
        for number in self.segment..=2 * self.shared.len() {
            let segment = &self.segment(number)[offset..];
            offset = 0;
            if !segment.is_empty() {
                slices[used] = IoSlice::new(segment);
                used += 1;
                if used == MAX_SLICES {
                    break;
                }
            }
        }
        used
    }

    /// Records that `count` more bytes are written.
    pub(crate) fn advance(&mut self, mut count: usize) {
        self.written += count;
        while count > 0 {
            let rest = self.segment(self.segment).len() - self.offset;
            if count < rest {
                self.offset += count;
                return;
            }
            count -= rest;
            self.segment += 1;
            self.offset = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use partisan_proto::types::{Incarnation, RequestId, Serial};
    use partisan_proto::wire::{Destination, MIN_FRAME_LIMIT, ReplyHeader};

    use super::*;

    fn written(batch: &mut Batch, step: usize) -> Vec<u8> {
        let mut all = Vec::new();
        while !batch.is_written() {
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let used = batch.slices(&mut slices);
            let now: Vec<u8> = slices[..used].iter().flat_map(|s| s.to_vec()).collect();
            let count = now.len().min(step);
            all.extend_from_slice(&now[..count]);
            batch.advance(count);
        }
        all
    }

    #[test]
    fn partial_writes_of_any_size_produce_the_same_bytes() {
        let long = Bytes::from(vec![7; MIN_SHARED_PAYLOAD]);
        let short = Bytes::from_static(b"short");
        for order in [[&long, &short, &long], [&short, &short, &long], [&long, &long, &short]] {
            let mut expected = Vec::new();
            for payload in order {
                let frame =
                    Frame::App { destination: Destination::Inbox, payload: payload.clone() };
                wire::encode(&frame, &mut expected);
            }

            for step in [97, 1000, 16_384, 1 << 20] {
                let mut batch = Batch::default();
                for payload in order {
                    batch.put_app(&AppHeader::default(), Payload::Shared(payload));
                }
                assert_eq!(batch.bytes(), expected.len());
                assert!(written(&mut batch, step) == expected);
                batch.clear();
                assert!(batch.is_empty());
            }
        }
    }

    #[test]
    fn a_long_reply_and_a_long_publication_are_not_copied() {
        let long = Bytes::from(vec![7; MIN_SHARED_PAYLOAD]);
        let request = RequestId { owner: Serial(1), number: 2 };
        let header = ReplyHeader { birth: Incarnation(1), request, failure: None }.into();
        let reply = Frame::Reply { header, payload: long.clone() };
        let parts = [Bytes::from_static(b"start"), long];
        let whole = Frame::App { destination: Destination::Inbox, payload: parts.concat().into() };

        let mut batch = Batch::default();
        batch.put_frame(&reply);
        batch.put_call(&reply.clone().into());
        batch.put_app(&AppHeader::default(), Payload::Parts(&parts));
        assert_eq!((batch.frames(), batch.shared_bytes), (3, 3 * MIN_SHARED_PAYLOAD));

        let mut expected = Vec::new();
        [&reply, &reply, &whole].iter().for_each(|frame| wire::encode(frame, &mut expected));
        assert!(written(&mut batch, 10_000) == expected);
    }

    #[test]
    fn a_long_publication_that_was_joined_is_not_copied_again() {
        let parts = [Bytes::from(vec![7; MIN_SHARED_PAYLOAD]), Bytes::new()];

        let mut batch = Batch::default();
        batch.put_app(&AppHeader::default(), Payload::of_parts(&parts));

        assert_eq!(batch.shared_bytes, MIN_SHARED_PAYLOAD);
        assert_eq!(Payload::of_parts(&parts).to_bytes().as_ptr(), parts[0].as_ptr());
    }

    #[test]
    fn records_for_one_destination_share_a_frame_until_another_frame_or_the_limit() {
        let [a, b] = ["a", "b"].map(|it| AppHeader { destination: Destination::name(it).unwrap() });
        // With the kind byte, the header and a record of one byte, this reaches the limit.
        let long = vec![7; MIN_FRAME_LIMIT as usize - 2 - a.encoded_len()];
        let mut joined = Batch::default();
        let mut expected = Batch::default();
        joined.put_app(&a, Payload::Record(b"cleared"));
        joined.clear();

        // The records that should share a frame.
        let frames: [(_, &[&[u8]]); 4] =
            [(&a, &[b"1", b"2", b"3"]), (&b, &[b"4"]), (&a, &[&long, b"5"]), (&a, &[b"6"])];
        for (header, records) in frames {
            records.iter().for_each(|record| joined.put_app(header, Payload::Record(record)));
            expected.put_app(header, Payload::Borrowed(&records.concat()));
        }

        // The plain message is the fifth frame, and the record behind it begins a sixth.
        for batch in [&mut joined, &mut expected] {
            batch.put_app(&a, Payload::Borrowed(b"plain"));
        }
        joined.put_app(&a, Payload::Record(b"7"));
        expected.put_app(&a, Payload::Borrowed(b"7"));

        assert_eq!((joined.frames(), written(&mut joined, 97)), (6, written(&mut expected, 97)));
    }

    #[test]
    fn a_batch_with_too_many_pieces_for_one_write_takes_several() {
        let long = Bytes::from(vec![7; MIN_SHARED_PAYLOAD]);
        let mut batch = Batch::default();
        for _ in 0..MAX_SLICES {
            batch.put_app(&AppHeader::default(), Payload::Shared(&long));
        }
        let bytes = batch.bytes();

        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let used = batch.slices(&mut slices);
        let first_write: usize = slices[..used].iter().map(|slice| slice.len()).sum();
        assert!(first_write < bytes, "{first_write} of {bytes} bytes");
        assert_eq!(written(&mut batch, usize::MAX).len(), bytes);
    }
}
