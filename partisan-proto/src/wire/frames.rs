//! Batch decoding of all frames from one socket read.
//!
//! **A small message must not pin a large buffer.** A mailbox limits the bytes of its messages,
//! which bounds its memory only if they keep little else alive. So each *run* (consecutive frames
//! for one receiver) is copied out of the read buffer, unless it fills a large part of that buffer.
//! See [`detach`].

use alloc::borrow::Cow;
use core::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use super::app::{INBOX, PROCESS, encoded_destination, payload};
use super::broadcast::peek_contents;
use super::frame::{
    APP, BROADCAST, COMPRESSED, Front, RELIABLE, REPLY, REQUEST, decode_outer, front,
};
use super::header::{Header, decode_header, header_end};
use super::{
    CallFrame, DecodeError, Decoded, Destination, FRAME_PREFIX, Frame, ProcessAt, peek_kind,
};
use crate::types::HandlerId;

/// A slice may pin a buffer of at most this many times its own length.
const MAX_PIN_RATIO: usize = 8;

/// Copies `part` out of its read buffer of `buffer` bytes, unless it is at least an eighth of that
/// buffer. Drivers call this before they queue a slice, so that it does not pin a large buffer.
#[inline]
#[must_use]
pub fn detach(part: Bytes, buffer: usize) -> Bytes {
    if is_small(part.len(), buffer) { Bytes::copy_from_slice(&part) } else { part }
}

const fn is_small(part: usize, buffer: usize) -> bool {
    part < buffer / MAX_PIN_RATIO
}

/// An iterator that decodes the complete frames of one socket read.
///
/// Yields what [`decode`](super::decode) returns for each frame, in the same order. It is much
/// cheaper, because it splits all frames off the buffer at once. It ends after the first error.
#[derive(Clone, Debug, Default)]
pub struct Frames {
    /// The current run: the next frames for one receiver, already passed through [`detach`].
    run: Bytes,
    bytes: Bytes,
    limit: u32,
    /// The size of the allocation that `bytes` points into, or 0 to disable copying.
    buffer: usize,
}

impl Frames {
    /// The maximum number of frames that a driver passes to the node in one run (consecutive frames
    /// for one receiver). The receiver admits a whole run before counting it, so it may exceed its
    /// capacity by this many messages.
    ///
    /// A [batch](super::BroadcastMessage::is_batch) with more messages is a run of its own.
    pub const RUN_FRAMES_MAX: usize = 64;
    /// The maximum size of a run, in bytes. A larger message forms a run of its own.
    pub const RUN_BYTES_MAX: usize = 16 << 10;

    /// Takes all complete frames from the front of `buffer`, up to the first one that is incomplete
    /// or invalid. Call [`missing`](super::missing) to learn which of the two it is. `limit` has
    /// the same meaning as in [`decode`](super::decode).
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

    /// Like [`Frames::take`], for a buffer whose allocation has `size` bytes. Small payloads are
    /// copied so that they do not pin that allocation. See [`detach`].
    #[must_use]
    pub fn take_detached(buffer: &mut BytesMut, limit: u32, size: usize) -> Self {
        Self { buffer: size, ..Self::take(buffer, limit) }
    }

    /// Whether no frames remain.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.run.is_empty() && self.bytes.is_empty()
    }

    /// Takes the next frames, without decoding them, if they are [`Frame::Reliable`] for one
    /// destination. A driver can then wait for mailbox capacity once per run, and decode each
    /// message when the core handles it.
    ///
    /// The run has at most `max_frames` frames and `max_bytes` bytes, unless it is one large frame.
    /// Returns `None` if the next frame is of another kind, is compressed or has a bad destination.
    #[inline]
    #[doc(hidden)]
    pub fn take_reliable(&mut self, max_frames: usize, max_bytes: usize) -> Option<ReliableRun> {
        if peek_kind(self.undecoded()) == Some(RELIABLE) {
            self.take_run(max_frames, max_bytes)
        } else {
            None
        }
    }

    fn take_run(&mut self, max_frames: usize, max_bytes: usize) -> Option<ReliableRun> {
        let (mut bytes, rest) = peek_reliable(&self.bytes)?;
        let destination = Destination::take(&mut self.bytes.slice_ref(rest)).ok()?;
        // Comparing bytes is enough, because the encoding is canonical and prefix-free.
        let encoded = &rest[..destination.header_len()];
        let mut count = 1;
        while count < max_frames
            && let Some((more, rest)) = peek_reliable(&self.bytes[bytes..])
            && bytes + more <= max_bytes
            && rest.starts_with(encoded)
        {
            count += 1;
            bytes += more;
        }
        let frames = self.split_to(bytes);
        Some(ReliableRun { destination, count, bytes, frames })
    }

    /// Like [`Frames::take_reliable`], for [`Frame::Broadcast`] frames of one handler. A batch counts
    /// as its messages against `max_frames`.
    #[inline]
    #[doc(hidden)]
    pub fn take_broadcasts(&mut self, max_frames: usize, max_bytes: usize) -> Option<BroadcastRun> {
        let (mut bytes, (handler, mut messages)) = peek_broadcast(self.undecoded())?;
        let mut count = 1;
        while let Some((more_bytes, (next_handler, more_messages))) =
            peek_broadcast(&self.bytes[bytes..])
            && messages + more_messages <= max_frames
            && bytes + more_bytes <= max_bytes
            && next_handler == handler
        {
            count += 1;
            messages += more_messages;
            bytes += more_bytes;
        }
        let frames = self.split_to(bytes);
        Some(BroadcastRun { handler, count, messages, bytes, frames })
    }

    /// Takes the next frame if it is a valid request or reply, and not compressed.
    #[doc(hidden)]
    #[inline]
    pub fn take_call(&mut self) -> Option<CallFrame<'static>> {
        match frame_at(self.undecoded())? {
            (bytes, REQUEST) => self.take_with_header(bytes, CallFrame::Request),
            (bytes, REPLY) => self.take_with_header(bytes, CallFrame::Reply),
            _ => None,
        }
    }

    #[inline]
    fn take_with_header<H: Header>(
        &mut self,
        bytes: usize,
        frame: impl FnOnce(H, Cow<'static, Bytes>) -> CallFrame<'static>,
    ) -> Option<CallFrame<'static>> {
        let body = &self.bytes[FRAME_PREFIX..bytes];
        let (header, end) = decode_header(body).ok()?;
        let payload = match is_small(bytes, self.buffer) {
            true => Bytes::copy_from_slice(&body[end..]),
            false => self.bytes.slice_ref(&body[end..]),
        };
        self.skip(bytes);
        Some(frame(header, Cow::Owned(payload)))
    }

    /// Takes the payload of the next frame, if that is for the same receiver as the application
    /// message that was just decoded. `destination` must be that receiver.
    #[doc(hidden)]
    #[inline]
    pub fn next_for(&mut self, destination: &Destination) -> Option<Bytes> {
        let (mut frame, _) = self.next_in_run()?;
        debug_assert_eq!(
            Destination::take(&mut frame.slice(FRAME_PREFIX..)).as_ref(),
            Ok(destination)
        );
        frame.advance(FRAME_PREFIX + destination.header_len());
        Some(payload(frame))
    }

    /// The bytes of the next frames. Within a run, there are none.
    #[inline]
    pub(crate) fn undecoded(&self) -> &[u8] {
        if self.run.is_empty() { &self.bytes } else { &[] }
    }

    /// Whether an application message begins the next run.
    #[inline]
    pub(crate) fn is_at_message(&self) -> bool {
        peek_kind(self.undecoded()) == Some(APP)
    }

    /// Takes whole frames from the front of [`Frames::undecoded`]. They pin the read buffer.
    pub(crate) fn split_undecoded(&mut self, bytes: usize) -> Bytes {
        self.bytes.split_to(bytes)
    }

    /// Drops whole frames. After the last one, the read buffer can be reused.
    #[inline]
    fn skip(&mut self, bytes: usize) {
        match bytes == self.bytes.len() {
            true => self.bytes = Bytes::new(),
            false => self.bytes.advance(bytes),
        }
    }

    /// Takes the next frame of the current run, and returns it with its kind.
    #[inline]
    fn next_in_run(&mut self) -> Option<(Bytes, u8)> {
        let (bytes, kind) = frame_at(&self.run)?;
        // Move the buffer into the last frame of a run, which avoids reference counting.
        match bytes == self.run.len() {
            true => Some((core::mem::take(&mut self.run), kind)),
            false => Some((self.run.split_to(bytes), kind)),
        }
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
        // Do not copy a compressed frame, because decompression allocates new memory anyway.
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
        let (mut body, kind) = self.next_in_run()?;
        body.advance(FRAME_PREFIX);
        // A fast path for the most frequent frame: an application message for the inbox.
        let decoded = if kind == APP && matches!(*body, [INBOX, _, ..]) {
            body.advance(1);
            Ok(Decoded::Frame(Frame::App { destination: Destination::Inbox, payload: body }))
        } else {
            decode_outer(kind, body, self.limit)
        };
        if decoded.is_err() {
            *self = Self::default();
        }
        Some(decoded)
    }
}

/// Consecutive reliable messages for one destination, returned by [`Frames::take_reliable`].
#[derive(Clone, Debug)]
#[non_exhaustive]
#[doc(hidden)]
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

/// Consecutive broadcasts for one handler, returned by [`Frames::take_broadcasts`].
#[derive(Clone, Debug)]
#[non_exhaustive]
#[doc(hidden)]
pub struct BroadcastRun {
    /// The handler of all of them.
    pub handler: HandlerId,
    /// How many frames there are.
    pub count: usize,
    /// How many messages there are, including those in batches.
    pub messages: usize,
    /// The length of all frames together.
    pub bytes: usize,
    /// The frames. Their headers are not checked yet.
    pub frames: Frames,
}

/// The length and kind of the first frame in `frames`, which holds only complete frames.
#[inline]
fn frame_at(frames: &[u8]) -> Option<(usize, u8)> {
    let [prefix @ .., kind] = *frames.first_chunk::<FRAME_PREFIX>()?;
    Some((4 + u32::from_be_bytes(prefix) as usize, kind))
}

/// The receiver of the first frame in `frames` and the range of its payload, if it is an application
/// message for a process.
#[inline]
pub(crate) fn peek_process_message(frames: &[u8]) -> Option<(ProcessAt, Range<usize>)> {
    let (end, APP) = frame_at(frames)? else { return None };
    let mut rest = frames.get(FRAME_PREFIX..end)?.strip_prefix(&[PROCESS])?;
    Some((ProcessAt::take(&mut rest)?, end - rest.len()..end))
}

/// The length, target handler and message count of the first frame in `frames`, if it is a broadcast.
#[inline]
fn peek_broadcast(frames: &[u8]) -> Option<(usize, (HandlerId, usize))> {
    let [prefix @ .., BROADCAST] = *frames.first_chunk::<FRAME_PREFIX>()? else { return None };
    let bytes = 4 + u32::from_be_bytes(prefix) as usize;
    Some((bytes, peek_contents(frames.get(FRAME_PREFIX..bytes)?)?))
}

/// The length of the first frame in `frames` and its bytes from the destination onward, if it is a
/// reliable message.
fn peek_reliable(frames: &[u8]) -> Option<(usize, &[u8])> {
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

    /// Splits `frames` into runs of at most three frames and 100 bytes, and returns their lengths.
    /// A frame that is not a reliable message yields 0.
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

        // Each of these frames has 14 bytes.
        let run = read(&to(["a"; 5])).take_reliable(2, 100).unwrap();
        assert_eq!((run.destination.as_name(), run.bytes), (Some("a"), 2 * 14));
    }

    #[test]
    fn a_run_ends_at_its_limits_and_a_large_message_forms_its_own_run() {
        // A run has at most three frames and 100 bytes, and each frame adds 11 to its payload.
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

        // The runs end at the frame limit, another handler, the byte limit and another kind.
        let limits = [(3, 1_000), (9, 1_000), (9, 100), (9, 1), (9, 1_000)];
        let runs = limits.map(|(frames, bytes)| rest.take_broadcasts(frames, bytes));
        let found =
            runs.each_ref().map(|run| run.as_ref().map(|run| (run.handler.as_u64(), run.count)));
        assert_eq!(found, [Some((1, 3)), Some((1, 1)), Some((2, 2)), Some((2, 1)), None]);

        let decoded = runs.into_iter().flatten().flat_map(|run| run.frames).chain(rest);
        assert!(decoded.eq(read(&frames)));
    }

    #[test]
    fn a_batch_counts_as_its_messages_in_a_run_of_its_target_handler() {
        let single = crate::messaging::broadcast::tests::net::message(1, 1);
        let mut builder = crate::wire::BatchBuilder::default();
        (0..5).for_each(|_| builder.push(b"", b"x"));
        let batch = builder.finish(single.id, single.handler, single.own);
        let mut frames =
            read(&[&single, &batch, &batch].map(|it| Frame::Broadcast(it.clone().into())));

        // A second batch of five would exceed ten messages. A run always takes its first frame.
        let runs = [10, 1].map(|max_messages| frames.take_broadcasts(max_messages, 1_000).unwrap());
        assert_eq!(
            runs.map(|run| (run.handler, run.count, run.messages)),
            [(single.handler, 2, 6), (single.handler, 1, 5)]
        );
    }

    #[test]
    fn only_a_large_run_for_one_receiver_pins_the_read_buffer() {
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
            let pins_buffer = frames.zip(&sent).map(|(decoded, sent)| {
                let Ok(Decoded::Frame(frame)) = decoded else { panic!("{decoded:?}") };
                assert_eq!(frame, *sent);
                matches!(frame, Frame::App { payload, .. } | Frame::Reliable { payload, .. }
                    if memory.contains(&payload.as_ptr()))
            });
            assert_eq!(pins_buffer.collect::<Vec<_>>(), [false, true, true, false, false]);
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
