//! Decodes all frames of one read together.

use bytes::{Buf, Bytes, BytesMut};

use super::app::INBOX;
use super::broadcast::peek_handler;
use super::frame::{APP, BROADCAST, Front, RELIABLE, decode_outer, front};
use super::header::header_end;
use super::{DecodeError, Decoded, Destination, FRAME_PREFIX, Frame, peek_kind};
use crate::types::HandlerId;

/// The whole frames of one read, decoded one by one.
///
/// Yields what [`decode`](super::decode) returns for each frame, in the same order. It is much
/// cheaper, since it takes all frames from the buffer together. It ends after the first error.
#[derive(Clone, Debug, Default)]
pub struct Frames {
    bytes: Bytes,
    limit: u32,
}

impl Frames {
    /// Takes every whole frame from the front of `buffer` and stops at the first one that is
    /// incomplete or illegal. Call [`missing`](super::missing) to learn which of the two it is.
    /// `limit` is as for [`decode`](super::decode).
    #[must_use]
    pub fn take(buffer: &mut BytesMut, limit: u32) -> Self {
        let mut end = 0;
        while let Ok(Front::Whole { bytes, .. }) = front(&buffer[end..], limit) {
            end += bytes;
        }
        if end == 0 {
            return Self::default();
        }
        Self { bytes: buffer.split_to(end).freeze(), limit }
    }

    /// Whether all frames are taken.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Takes the next frames if they are [`Frame::Reliable`] for one destination, without decoding
    /// them. So a driver can wait for room once, and decode each message when the core handles it.
    ///
    /// The run has at most `max_frames` frames and `max_bytes` bytes, unless it is one long frame.
    /// `None` if the next frame is another one, is compressed or has no readable destination.
    #[inline]
    pub fn take_reliable(&mut self, max_frames: usize, max_bytes: usize) -> Option<ReliableRun> {
        if peek_kind(&self.bytes) == Some(RELIABLE) {
            self.take_run(max_frames, max_bytes)
        } else {
            None
        }
    }

    fn take_run(&mut self, max_frames: usize, max_bytes: usize) -> Option<ReliableRun> {
        let (mut bytes, rest) = reliable(&self.bytes)?;
        let destination = Destination::take(&mut self.bytes.slice_ref(rest)).ok()?;
        // A destination has only one encoding, and none is the beginning of another.
        let encoded = &rest[..destination.header_len()];
        let mut count = 1;
        while count < max_frames
            && let Some((more, rest)) = reliable(&self.bytes[bytes..])
            && bytes + more <= max_bytes
            && rest.starts_with(encoded)
        {
            (count, bytes) = (count + 1, bytes + more);
        }
        let frames = Self { bytes: self.bytes.split_to(bytes), limit: self.limit };
        Some(ReliableRun { destination, count, bytes, frames })
    }

    /// As [`Frames::take_reliable`], for [`Frame::Broadcast`] and one handler.
    #[inline]
    pub fn take_broadcasts(&mut self, max_frames: usize, max_bytes: usize) -> Option<BroadcastRun> {
        let (mut bytes, handler) = broadcast(&self.bytes)?;
        let mut count = 1;
        while count < max_frames
            && let Some((more, next)) = broadcast(&self.bytes[bytes..])
            && bytes + more <= max_bytes
            && next == handler
        {
            (count, bytes) = (count + 1, bytes + more);
        }
        let frames = Self { bytes: self.bytes.split_to(bytes), limit: self.limit };
        Some(BroadcastRun { handler, count, bytes, frames })
    }
}

impl Iterator for Frames {
    type Item = Result<Decoded, DecodeError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let [prefix @ .., kind] = *self.bytes.first_chunk::<FRAME_PREFIX>()?;
        let bytes = 4 + u32::from_be_bytes(prefix) as usize;
        // A fast path for the most frequent frame: an application message for the inbox.
        let plain = kind == APP && bytes > FRAME_PREFIX && self.bytes[FRAME_PREFIX] == INBOX;
        let decoded = if plain {
            let payload = self.bytes.slice(FRAME_PREFIX + 1..bytes);
            self.bytes.advance(bytes);
            let destination = Destination::Inbox;
            Ok(Decoded::Frame(Frame::App { destination, payload }))
        } else {
            let mut body = self.bytes.split_to(bytes);
            body.advance(FRAME_PREFIX);
            decode_outer(kind, body, self.limit)
        };
        if decoded.is_err() {
            self.bytes.clear();
        }
        Some(decoded)
    }
}

/// Reliable messages for one destination that arrived one after the other, from
/// [`Frames::take_reliable`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReliableRun {
    /// The receiver of all of them.
    pub destination: Destination,
    /// How many frames there are.
    pub count: usize,
    /// The length of all frames together.
    pub bytes: usize,
    /// The frames. Their headers are not checked yet.
    pub frames: Frames,
}

/// Broadcasts for one handler that arrived one after the other, from [`Frames::take_broadcasts`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BroadcastRun {
    /// The handler of all of them.
    pub handler: HandlerId,
    /// How many frames there are.
    pub count: usize,
    /// The length of all frames together.
    pub bytes: usize,
    /// The frames. Their headers are not checked yet.
    pub frames: Frames,
}

/// If the first of these whole frames is a broadcast: its length and its handler.
#[inline]
fn broadcast(frames: &[u8]) -> Option<(usize, HandlerId)> {
    let [prefix @ .., BROADCAST] = *frames.first_chunk::<FRAME_PREFIX>()? else { return None };
    let bytes = 4 + u32::from_be_bytes(prefix) as usize;
    Some((bytes, peek_handler(frames.get(FRAME_PREFIX..bytes)?)?))
}

/// If the first of these whole frames is a reliable message: its length, and its bytes from the
/// destination on.
fn reliable(frames: &[u8]) -> Option<(usize, &[u8])> {
    let [prefix @ .., RELIABLE] = *frames.first_chunk::<FRAME_PREFIX>()? else { return None };
    let bytes = 4 + u32::from_be_bytes(prefix) as usize;
    let body = frames.get(FRAME_PREFIX..bytes)?;
    Some((bytes, &body[header_end(body)?..]))
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;
    use alloc::vec;
    use alloc::vec::Vec;

    use super::*;
    use crate::wire::{ReliableHeader, Terms, encode};

    fn message(name: &str, bytes: usize) -> Frame {
        let (destination, terms) = (Destination::name(name).unwrap_or_default(), Terms::default());
        let header = ReliableHeader { sequence: 1, floor: 1, causal: None, terms, destination };
        Frame::Reliable { header: Box::new(header), payload: vec![0; bytes].into() }
    }

    fn read(frames: &[Frame]) -> Frames {
        let mut bytes = Vec::new();
        frames.iter().for_each(|frame| encode(frame, &mut bytes));
        Frames::take(&mut BytesMut::from(&bytes[..]), 1 << 20)
    }

    /// The lengths of the runs of at most three frames and 100 bytes, and 0 for each other frame.
    fn runs(frames: &[Frame]) -> Vec<usize> {
        let (mut rest, mut lengths, mut decoded) = (read(frames), Vec::new(), Vec::new());
        while !rest.is_empty() {
            let run = rest.take_reliable(3, 100);
            lengths.push(run.as_ref().map_or(0, |run| run.count));
            match run {
                Some(run) => decoded.extend(run.frames),
                None => decoded.extend(rest.next()),
            }
        }
        assert_eq!(decoded, read(frames).collect::<Vec<_>>());
        lengths
    }

    #[test]
    fn a_run_ends_at_another_destination_or_kind() {
        let to = |names: [&str; 5]| names.map(|name| message(name, 1));
        assert_eq!(runs(&to(["a", "a", "ab", "", ""])), [2, 1, 2]);
        let plain = Frame::App { destination: Destination::Inbox, payload: Bytes::new() };
        assert_eq!(runs(&[message("", 0), plain, message("", 0)]), [1, 0, 1]);
        let run = read(&to(["a"; 5])).take_reliable(2, 100).unwrap();
        assert_eq!((run.destination.as_name(), run.bytes), (Some("a"), 2 * 14));
    }

    #[test]
    fn a_run_ends_at_its_limits_and_a_long_message_goes_alone() {
        assert_eq!(runs(&[1; 7].map(|bytes| message("", bytes))), [3, 3, 1]);
        assert_eq!(runs(&[1, 100, 1, 77, 0].map(|bytes| message("", bytes))), [1, 1, 2, 1]);
    }

    #[test]
    fn a_run_of_broadcasts_ends_at_another_handler_or_kind_and_at_its_limits() {
        let to = |handler| {
            let message = crate::messaging::broadcast::tests::net::message(1, 1);
            let handler = HandlerId::from_u64(handler);
            Frame::Broadcast(crate::wire::BroadcastMessage { handler, ..message }.into())
        };
        let frames = [to(1), to(1), to(1), to(1), to(2), to(2), to(2), message("", 0)];
        let mut rest = read(&frames);
        let limits = [(3, 1_000), (9, 1_000), (9, 100), (9, 1), (9, 1_000)];
        let runs = limits.map(|(frames, bytes)| rest.take_broadcasts(frames, bytes));
        let found =
            runs.each_ref().map(|run| run.as_ref().map(|run| (run.handler.as_u64(), run.count)));
        assert_eq!(found, [Some((1, 3)), Some((1, 1)), Some((2, 2)), Some((2, 1)), None]);
        let decoded = runs.into_iter().flatten().flat_map(|run| run.frames).chain(rest);
        assert!(decoded.eq(read(&frames)));
    }

    #[test]
    fn a_message_without_a_readable_destination_is_left_to_the_decoder() {
        for body in [&[][..], &[0, 9, 1], &[0, 3, 1, 1, 0], &[0, 3, 1, 1, 0, 7]] {
            let frame = [&[0, 0, 0, 1 + body.len() as u8, RELIABLE], body].concat();
            let mut frames = Frames::take(&mut BytesMut::from(&frame[..]), 100);
            assert!(frames.take_reliable(3, 100).is_none());
            assert!(matches!(frames.next(), Some(Err(_))), "{body:?}");
        }
    }
}
