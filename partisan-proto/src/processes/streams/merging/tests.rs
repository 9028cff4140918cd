//! Unit tests of merged pieces, with a sender and a receiver that exchange calls by hand.

use alloc::vec;

use proptest::prelude::*;

use super::*;
use crate::interface::{Lane, ProcessAct, Signal};
use crate::processes::streams::{Arrival, IncomingStream, OFFSET_LEN, Progress, StreamWindow};
use crate::processes::{Actor, Effect, Input, Solo};
use crate::types::{CallError, Duration, Failure, ProcessId, ReplyTo, RequestId};

const LARGE_FRAMES: u32 = 16 << 20;

/// Pushes its chunks as early as the queue allows, and then ends the stream.
#[derive(Debug, Default)]
struct Writer {
    chunks: VecDeque<Vec<u8>>,
    /// How many chunks it pushes at most after each signal.
    max_burst: usize,
    queue: ChunkQueue,
    stream: Option<OutgoingStream>,
    is_confirmed: bool,
}

impl Actor for Writer {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.stream = Some(OutgoingStream::open(cx, cx.me(), b"", Lane::default(), None));
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let (Some(stream), Input::Signal(signal)) = (&mut self.stream, input) else { return };
        self.is_confirmed = stream.handle(cx, &signal) == Some(Progress::Confirmed);

        self.queue.fill_window(cx, stream);
        for _ in 0..self.max_burst {
            if !self.queue.has_capacity(stream) {
                break;
            }
            let mut chunk = Piece::default();
            chunk.add(&self.chunks.pop_front().unwrap_or_default());
            self.queue.push(cx, stream, chunk);
        }
    }
}

#[derive(Debug, Default)]
struct Reader {
    window: StreamWindow,
    /// Without it, the reader does not offer to split pieces.
    max_frame: Option<u32>,
    stream: Option<IncomingStream>,
    splitter: Splitter,
    chunks: Vec<Bytes>,
}

impl Actor for Reader {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let Some(stream) = &mut self.stream else {
            let Input::Request { reply_to, .. } = input else { return };
            let stream = self.stream.insert(IncomingStream::accept_with(cx, reply_to, self.window));
            if let Some(max_frame) = self.max_frame {
                stream.offer_splitting(max_frame);
            }
            return;
        };

        match stream.handle(cx, &input) {
            Some(Arrival::Piece(piece, receipt)) if receipt.is_merged() => {
                self.splitter.push(&piece);
                self.chunks.extend(core::iter::from_fn(|| self.splitter.pop().unwrap()));
                receipt.give(cx);
            }
            Some(Arrival::Piece(chunk, receipt)) => {
                assert!(self.splitter.is_empty());
                self.chunks.push(chunk);
                receipt.give(cx);
            }
            Some(Arrival::End(receipt)) => receipt.give(cx),
            _ => {}
        }
    }
}

struct Transfer {
    writer: Solo<Writer>,
    reader: Solo<Reader>,
    /// Each piece that has reached the reader, and its answer.
    pieces: Vec<(Bytes, Result<Bytes, Failure>)>,
}

impl Transfer {
    /// Returns once the stream is accepted, and the first window is in flight.
    fn open(chunks: &[Vec<u8>], pieces: usize, max_frame: Option<u32>) -> Self {
        Self::open_paced(chunks, pieces, max_frame, usize::MAX)
    }

    fn open_paced(
        chunks: &[Vec<u8>],
        pieces: usize,
        max_frame: Option<u32>,
        max_burst: usize,
    ) -> Self {
        let chunks = chunks.iter().cloned().collect();
        let writer = Writer { chunks, max_burst, ..Writer::default() };
        let reader = Reader { window: StreamWindow { pieces }, max_frame, ..Reader::default() };
        let mut transfer =
            Self { writer: Solo::start(writer), reader: Solo::start(reader), pieces: Vec::new() };
        transfer.round_trip(&mut || false);
        transfer.pieces.clear();
        transfer
    }

    fn round_trip(&mut self, should_refuse: &mut dyn FnMut() -> bool) {
        for effect in self.writer.take_effects() {
            let Effect::Act(ProcessAct::Call { number, payload, .. }) = effect else { continue };
            let ProcessId { node, birth, serial } = self.writer.me();
            let reply_to = ReplyTo { node, birth, request: RequestId { owner: serial, number } };

            let mut answer = Err(Failure::Overloaded);
            if !should_refuse() {
                self.reader.put(Input::Request { reply_to, payload: payload.clone() });
                self.reader.run();
                answer = self.reader.take_reply(reply_to).unwrap();
                self.pieces.push((payload, answer.clone()));
            }
            self.writer
                .signal(Signal::Answer { number, result: answer.map_err(CallError::Failed) });
            self.writer.run();
        }
        self.writer.advance(Duration::from_secs(1));
    }

    fn finish(mut self, mut should_refuse: impl FnMut() -> bool) -> Self {
        (0..1_000).for_each(|_| self.round_trip(&mut should_refuse));
        assert!(self.writer.actor().is_confirmed && self.reader.actor().splitter.is_empty());
        self
    }
}

/// Mostly the lengths at which a prefix grows, or meets the end of a piece.
fn chunk_length() -> impl Strategy<Value = usize> {
    prop_oneof![1..=3_usize, 126..=129_usize, MAX_PIECE - 8..=MAX_PIECE, 1..=MAX_PIECE]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_reader_gets_the_chunks_as_written_despite_refusals(
        lengths in proptest::collection::vec(chunk_length(), 0..30),
        pieces in 1_usize..5,
        max_frame in proptest::option::of(Just(LARGE_FRAMES)),
        max_burst in prop_oneof![1..4_usize, Just(usize::MAX)],
        refusals in proptest::collection::vec(proptest::bool::weighted(0.2), 0..40),
    ) {
        let chunks = Vec::from_iter((0..).zip(lengths).map(|(byte, length)| vec![byte; length]));
        let mut refusals = refusals.into_iter();
        let transfer = Transfer::open_paced(&chunks, pieces, max_frame, max_burst)
            .finish(|| refusals.next().unwrap_or(false));

        prop_assert!(transfer.reader.actor().chunks == chunks);
        prop_assert!(transfer.pieces.iter().all(|(piece, _)| piece.len() <= OFFSET_LEN + MAX_PIECE));
    }
}

#[test]
fn chunks_that_wait_behind_a_refused_first_piece_keep_their_order() {
    let chunks = Vec::from_iter((0..20).map(|byte| vec![byte]));
    let mut is_first = true;
    let transfer = Transfer::open_paced(&chunks, 8, Some(LARGE_FRAMES), 3)
        .finish(|| core::mem::take(&mut is_first));
    assert_eq!(transfer.reader.actor().chunks, chunks);
}

#[test]
fn merged_pieces_and_the_offer_have_these_bytes() {
    let chunks = [b"a".to_vec(), b"bc".to_vec(), b"d".to_vec()];
    let transfer = Transfer::open(&chunks, 1, Some(LARGE_FRAMES)).finish(|| false);

    let pieces: [&[u8]; 3] =
        [b"\0\0\0\0\0\0\0\0a", b"\x01\0\0\0\0\0\0\x80\x02bc\x01d", b"\x06\0\0\0\0\0\0\0"];
    let offer = Bytes::from_static(&[1]);
    assert_eq!(transfer.pieces, pieces.map(|piece| (piece.into(), Ok(offer.clone()))));
}

#[test]
fn a_reader_whose_frames_are_too_small_for_a_full_piece_gets_no_merged_one() {
    let chunks = vec![vec![7; 1_000]; 100];
    let count = |max_frame| Transfer::open(&chunks, 1, max_frame).finish(|| false).pieces.len();
    assert_eq!([None, Some(MAX_PIECE as u32), Some(LARGE_FRAMES)].map(count), [101, 101, 4]);
}

#[test]
fn a_writer_of_single_bytes_stays_two_windows_ahead_in_about_twice_that_memory() {
    let chunks = vec![vec![7]; 3 * MAX_PIECE];
    for max_frame in [None, Some(LARGE_FRAMES)] {
        let mut transfer = Transfer::open(&chunks, 1, max_frame);
        for _ in 0..3 {
            let writer = transfer.writer.actor();
            let written = chunks.len() - writer.chunks.len();
            assert_eq!(written - transfer.reader.actor().chunks.len(), 2 * MAX_PIECE);
            assert!(writer.queue.packed.len() <= 5);
            transfer.round_trip(&mut || false);
        }
    }
}

#[test]
fn a_chunk_that_is_empty_or_too_long_is_malformed() {
    for piece in [&[0][..], &[0x81, 0x80, 0x04], &[0xFF; 5]] {
        let mut splitter = Splitter::default();
        splitter.push(piece);
        assert_eq!(splitter.pop(), Err(MalformedPiece));
    }
}
