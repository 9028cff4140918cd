//! Decodes all frames of one read together.
//!
//! **A short message does not keep a long buffer.** A mailbox counts the bytes of its messages, and that
//! bounds its memory only if they keep little else. So the frames that follow each other for one receiver
//! are copied together, unless they fill a good part of their buffer: see [`detach`].

use bytes::{Buf, Bytes, BytesMut};

use super::app::{INBOX, encoded_destination};
use super::broadcast::peek_handler;
use super::frame::{APP, BROADCAST, COMPRESSED, Front, RELIABLE, decode_outer, front};
use super::header::header_end;
use super::{DecodeError, Decoded, Destination, FRAME_PREFIX, Frame, peek_kind};
use crate::types::HandlerId;

/// A part keeps its buffer if that is at most this many times as long.
const KEPT_MAX: usize = 8;

/// Copies a part that will wait, unless it is at least an eighth of its buffer, which has `buffer` bytes.
/// For drivers.
#[inline]
#[must_use]
pub fn detach(part: Bytes, buffer: usize) -> Bytes {
    if part.len() < buffer / KEPT_MAX { Bytes::copy_from_slice(&part) } else { part }
}

/// The whole frames of one read, decoded one by one.
///
/// Yields what [`decode`](super::decode) returns for each frame, in the same order. It is much
/// cheaper, since it takes all frames from the buffer together. It ends after the first error.
#[derive(Clone, Debug, Default)]
pub struct Frames {
    /// The next frames. They are for one receiver, and detached.
    run: Bytes,
    bytes: Bytes,
    limit: u32,
    /// The size of the memory that `bytes` keeps. 0 if nothing is to be copied.
    buffer: usize,
}

impl Frames {
    /// The most frames of a run that a driver gives to the node in one step. Their receiver admits them
    /// before it counts them, so it may exceed its limit by as many.
    pub const RUN_FRAMES_MAX: usize = 64;
    /// Such a run ends before a frame that would make it longer than this. So a long message goes alone.
    pub const RUN_BYTES_MAX: usize = 16 << 10;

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
        Self { bytes: buffer.split_to(end).freeze(), limit, ..Self::default() }
    }

    /// As [`Frames::take`], for a buffer that is part of `size` bytes of memory. Payloads keep that memory
    /// only if they use enough of it: see [`detach`].
    #[must_use]
    pub fn take_detached(buffer: &mut BytesMut, limit: u32, size: usize) -> Self {
        Self { buffer: size, ..Self::take(buffer, limit) }
    }

    /// Whether all frames are taken.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.run.is_empty() && self.bytes.is_empty()
    }

    /// Takes the next frames if they are [`Frame::Reliable`] for one destination, without decoding
    /// them. So a driver can wait for room once, and decode each message when the core handles it.
    ///
    /// The run has at most `max_frames` frames and `max_bytes` bytes, unless it is one long frame.
    /// `None` if the next frame is another one, is compressed or has no readable destination.
    #[inline]
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn take_reliable(&mut self, max_frames: usize, max_bytes: usize) -> Option<ReliableRun> {
        if self.run.is_empty() && peek_kind(&self.bytes) == Some(RELIABLE) {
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
        let frames = self.split_to(bytes);
        Some(ReliableRun { destination, count, bytes, frames })
    }

    /// As [`Frames::take_reliable`], for [`Frame::Broadcast`] and one handler.
    #[inline]
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn take_broadcasts(&mut self, max_frames: usize, max_bytes: usize) -> Option<BroadcastRun> {
        let (mut bytes, handler) = broadcast(&self.bytes).filter(|_| self.run.is_empty())?;
        let mut count = 1;
        while count < max_frames
            && let Some((more, next)) = broadcast(&self.bytes[bytes..])
            && bytes + more <= max_bytes
            && next == handler
        {
            (count, bytes) = (count + 1, bytes + more);
        }
        let frames = self.split_to(bytes);
        Some(BroadcastRun { handler, count, bytes, frames })
    }

    fn split_to(&mut self, bytes: usize) -> Self {
        let bytes = detach(self.bytes.split_to(bytes), self.buffer);
        Self { bytes, limit: self.limit, ..Self::default() }
    }

    /// Takes the next frame, and the application messages for the same destination that follow it.
    fn next_run(&mut self) -> Option<Bytes> {
        let (mut end, kind) = frame_at(&self.bytes)?;
        let header =
            if kind == APP { encoded_destination(&self.bytes[FRAME_PREFIX..end]) } else { None };
        while let Some(header) = header
            && let Some((more, APP)) = frame_at(&self.bytes[end..])
            && self.bytes[end + FRAME_PREFIX..end + more].starts_with(header)
        {
            end += more;
        }
        // A compressed frame gets memory of its own anyway.
        let buffer = if kind == COMPRESSED { 0 } else { self.buffer };
        Some(detach(self.bytes.split_to(end), buffer))
    }
}

impl Iterator for Frames {
    type Item = Result<Decoded, DecodeError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.run.is_empty() {
            self.run = self.next_run()?;
        }
        let (bytes, kind) = frame_at(&self.run)?;
        // The last frame of a run takes its memory, which so needs no count of references.
        let mut body = match bytes == self.run.len() {
            true => core::mem::take(&mut self.run),
            false => self.run.split_to(bytes),
        };
        // A fast path for the most frequent frame: an application message for the inbox.
        let decoded = if kind == APP && bytes > FRAME_PREFIX + 1 && body[FRAME_PREFIX] == INBOX {
            body.advance(FRAME_PREFIX + 1);
            Ok(Decoded::Frame(Frame::App { destination: Destination::Inbox, payload: body }))
        } else {
            body.advance(FRAME_PREFIX);
            decode_outer(kind, body, self.limit)
        };
        if decoded.is_err() {
            *self = Self::default();
        }
        Some(decoded)
    }
}

/// Reliable messages for one destination that arrived one after the other, from
/// [`Frames::take_reliable`].
#[derive(Clone, Debug)]
#[non_exhaustive]
#[cfg_attr(not(api_check), doc(hidden))]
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
#[cfg_attr(not(api_check), doc(hidden))]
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

/// The length and the kind of the first of these whole frames.
#[inline]
fn frame_at(frames: &[u8]) -> Option<(usize, u8)> {
    let [prefix @ .., kind] = *frames.first_chunk::<FRAME_PREFIX>()?;
    Some((4 + u32::from_be_bytes(prefix) as usize, kind))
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
    use crate::types::{Incarnation, Serial};
    use crate::wire::{ProcessAt, ReliableHeader, Terms, encode};

    fn message(name: &str, bytes: usize) -> Frame {
        let destination = Destination::name(name).unwrap_or_default();
        let terms = Terms::default();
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
        let mut rest = read(frames);
        let mut lengths = Vec::new();
        let mut decoded = Vec::new();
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
    fn only_a_long_run_for_one_receiver_keeps_the_buffer() {
        let to = |destination: &Destination, bytes| Frame::App {
            destination: destination.clone(),
            payload: vec![7; bytes].into(),
        };
        let process = |serial| {
            Destination::Process(ProcessAt { birth: Incarnation(300), serial: Serial(serial) })
        };
        let named = |name| Destination::name(name).unwrap();
        for (busy, quiet) in [
            (Destination::Inbox, named("a")),
            (named("a"), named("ab")),
            (process(128), process(256)),
        ] {
            let sent =
                [to(&quiet, 9), to(&busy, 60), to(&busy, 60), to(&quiet, 60), message("", 9)];
            let mut bytes = Vec::new();
            sent.iter().for_each(|frame| encode(frame, &mut bytes));
            let mut buffer = BytesMut::from(&bytes[..]);
            let memory = buffer.as_ptr_range();
            let frames = Frames::take_detached(&mut buffer, 1 << 20, 1000);
            let keeps = frames.zip(&sent).map(|(decoded, sent)| {
                let Ok(Decoded::Frame(frame)) = decoded else { panic!("{decoded:?}") };
                assert_eq!(frame, *sent);
                matches!(frame, Frame::App { payload, .. } | Frame::Reliable { payload, .. }
                    if memory.contains(&payload.as_ptr()))
            });
            assert_eq!(keeps.collect::<Vec<_>>(), [false, true, true, false, false]);
        }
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
