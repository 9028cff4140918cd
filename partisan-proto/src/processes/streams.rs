//! Streams of bytes from one process to another, with flow control. They carry what is too long for
//! one message.
//!
//! A stream consists of calls:
//!
//! ```text
//! sender                                  listener
//! | opening, with a header ------------>  |  starts a receiver, or receives itself
//! | <---------- the receiver, the window  |
//!                                         receiver
//! | piece ----------------------------->  |  up to `window` pieces may wait for their answers
//! | <----------------------------- empty  |  the application has taken the piece
//! | empty piece ----------------------->  |  the end
//! | <----------------------------- empty  |  the application has confirmed the whole stream
//! ```
//!
//! **The window.** The receiver chooses it ([`StreamWindow`]), as in TCP, and it stays the same for
//! the whole stream. A stream carries at most one window in each round trip. The price of a wide
//! window is memory on both sides, since the sender keeps each piece until it is answered. Senders of
//! 0.1.1 use at most [`WINDOW`] pieces of it.
//!
//! **Order.** Each piece says at which offset it stands. A piece waits for room on its connection, as
//! every call does. It is refused if a node has too many open calls or the mailbox is full, and the
//! receiver then refuses all later pieces. The sender repeats them after a pause of 1 ms, which doubles
//! up to 100 ms while no piece is taken. It also halves the number of pieces that it keeps on their
//! way, and adds one for each piece that is taken. Otherwise each refusal would waste a whole window.
//!
//! **The end.** A sender that is told [`Progress::Confirmed`] knows that the receiver had every byte
//! and said that all is well. If one side ends before, or the connection is lost, both sides are told.
//! A stream does not go on in another session: the application begins a new one, and can say in its
//! header where to go on.
//!
//! [`OutgoingStream`] and [`IncomingStream`] are parts of an [`Actor`](super::Actor). A process sends at
//! most one stream at a time to the same receiver.
//!
//! Each call has exactly one outcome and keeps its lane, so a stream needs no frames of its own.

use alloc::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::retry::Retry;
use super::{ActorContext, Input};
use crate::interface::{Lane, Server, Signal};
use crate::types::{
    CallError, CommandError, Duration, ExitReason, Failure, ProcessId, ReplyTo, Target, read_whole,
    write_whole,
};

/// The greatest number of bytes in a piece.
pub const MAX_PIECE: usize = 64 << 10;

/// The number of pieces in the default [`StreamWindow`].
pub const WINDOW: usize = 16;

/// The first bytes of a request that opens a stream. No call to a server begins with them.
const OPENING: &[u8] = &[0xFF, b's', b't', 1];

/// The length of the offset in front of each piece.
const OFFSET: usize = size_of::<u64>();

/// How much of a stream may be sent and not taken by its receiver. The default is 1 MiB.
///
/// To fill a link, choose at least its bandwidth times its round trip: 6.25 MB for 1 Gbit/s and 50 ms.
/// Pieces that the link cannot carry yet wait for their lane, and later calls and messages on that lane
/// wait behind them. So give a stream with a wide window a channel of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamWindow {
    pieces: usize,
}

/// The size for a [`StreamWindow`] is beyond its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a stream cannot have a window of {bytes} bytes; choose 1 byte to 64 MiB")]
#[non_exhaustive]
pub struct InvalidWindow {
    /// The size that was refused.
    pub bytes: usize,
}

impl StreamWindow {
    /// The widest window: 64 MiB, which fills a link of 10 Gbit/s with a round trip of 50 ms.
    pub const MAX: Self = Self { pieces: (64 << 20) / MAX_PIECE };

    /// A window of this many bytes, rounded up to whole pieces of [`MAX_PIECE`].
    ///
    /// # Errors
    /// [`InvalidWindow`] if `bytes` is 0 or beyond [`StreamWindow::MAX`].
    pub const fn new(bytes: usize) -> Result<Self, InvalidWindow> {
        let pieces = bytes.div_ceil(MAX_PIECE);
        if pieces == 0 || pieces > Self::MAX.pieces {
            return Err(InvalidWindow { bytes });
        }
        Ok(Self { pieces })
    }

    /// The number of pieces. A piece counts the same whether it is full or not.
    #[must_use]
    pub const fn pieces(self) -> usize {
        self.pieces
    }
}

impl Default for StreamWindow {
    fn default() -> Self {
        Self { pieces: WINDOW }
    }
}

/// The answer to an opening.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Acceptance {
    receiver: ProcessId,
    window: u32,
}

/// Bytes of a stream that travel together, at most [`MAX_PIECE`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece(BytesMut);

impl Piece {
    /// Adds as many bytes as there is room for. Returns how many.
    pub fn add(&mut self, data: &[u8]) -> usize {
        if self.0.is_empty() && !data.is_empty() {
            // The offset is written when the piece is sent.
            self.0.reserve(OFFSET + MAX_PIECE);
            self.0.put_bytes(0, OFFSET);
        }
        let fits = data.len().min(MAX_PIECE - self.len());
        self.0.extend_from_slice(&data[..fits]);
        fits
    }

    /// Returns the number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len().saturating_sub(OFFSET)
    }

    /// Whether the piece has no bytes. Sending it ends the stream.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn at(mut self, offset: u64) -> Bytes {
        match self.0.first_chunk_mut::<OFFSET>() {
            Some(place) => *place = offset.to_le_bytes(),
            None => self.0.put_u64_le(offset),
        }
        self.0.freeze()
    }
}

/// Uses the memory of answered pieces again, for a sender that is fast.
///
/// An allocator may give the memory of a window back to the system, and the next pieces then wait for
/// new pages. The pool keeps the memory of as many pieces as were on their way at one time, and never
/// much more than a window.
#[derive(Debug)]
#[cfg_attr(not(api_check), doc(hidden))]
pub struct PiecePool {
    /// An empty handle to the memory of each piece, oldest first.
    handles: VecDeque<BytesMut>,
    handles_max: usize,
}

impl Default for PiecePool {
    fn default() -> Self {
        Self::new(WINDOW)
    }
}

impl PiecePool {
    /// A pool for a stream with a window of this many pieces.
    #[must_use]
    pub const fn new(window: usize) -> Self {
        /// Pieces outside of the window: those that wait for it, and the one that is being read.
        const BESIDE: usize = 8;
        Self { handles: VecDeque::new(), handles_max: window.saturating_add(BESIDE) }
    }

    /// Takes a piece to send it. Leaves an empty one, which has the memory of the oldest piece if
    /// that one was dropped.
    pub fn take(&mut self, piece: &mut Piece) -> Piece {
        // An empty piece may have no memory, and its handle would then block the pool.
        if piece.is_empty() {
            return Piece::default();
        }
        let taken = Piece(piece.0.split());
        self.handles.push_back(core::mem::take(&mut piece.0));
        if self.handles[0].try_reclaim(OFFSET + MAX_PIECE) {
            piece.0 = self.handles.pop_front().unwrap_or_default();
        } else if self.handles.len() > self.handles_max {
            // A receiver on this node keeps the piece.
            self.handles.pop_front();
        }
        taken
    }
}

/// The sending side of a stream, as a part of an actor.
#[derive(Debug)]
pub struct OutgoingStream {
    lane: Lane,
    /// The number of the call that opens the stream, until it is answered.
    opening: Option<u64>,
    receiver: Option<ProcessId>,
    /// The receiver's window, in pieces.
    window: usize,
    /// How many pieces may be on their way: the window, or fewer after a refusal.
    limit: usize,
    /// How many bytes were sent.
    sent: u64,
    has_ended: bool,
    /// The pieces that have no answer yet, each with the number of its call.
    unanswered: VecDeque<(u64, Bytes)>,
    /// The pieces that must be repeated, in the order of their offsets.
    refused: VecDeque<Bytes>,
    /// No piece is sent from a refusal until `retry` fires.
    is_paused: bool,
    retry: Retry,
}

/// What a signal means for a stream that is being sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The stream is open, and [`OutgoingStream::room`] may have grown.
    Continues,
    /// The receiver has confirmed the whole stream.
    Confirmed,
    /// The stream has failed. Nothing more can be sent.
    Failed(CallError),
}

impl OutgoingStream {
    /// Asks a listener to receive a stream. The header says what the stream is. All of it takes one lane;
    /// without a key, the stream gets one of its own.
    ///
    /// Pieces can be sent after [`Progress::Continues`].
    pub fn open(
        cx: &mut ActorContext<'_>,
        listener: impl Into<Target>,
        header: &[u8],
        lane: Lane,
        timeout: Option<Duration>,
    ) -> Self {
        let lane = Lane { key: lane.key.or_else(|| Some(cx.me().serial.0)), ..lane };
        let opening = [OPENING, header].concat().into();
        let opening = cx.call_on(Server::Process(listener.into()), opening, timeout, lane);
        Self {
            lane,
            opening: Some(opening),
            receiver: None,
            window: 0,
            limit: 0,
            sent: 0,
            has_ended: false,
            unanswered: VecDeque::new(),
            refused: VecDeque::new(),
            is_paused: false,
            retry: Retry::default(),
        }
    }

    /// How many pieces can be sent now.
    #[must_use]
    pub fn room(&self) -> usize {
        match self.refused.is_empty() && !self.has_ended {
            true => self.limit.saturating_sub(self.unanswered.len()),
            false => 0,
        }
    }

    /// Sends a piece. An empty one ends the stream.
    ///
    /// # Errors
    /// The piece, if there is no [room](Self::room).
    pub fn send(&mut self, cx: &mut ActorContext<'_>, piece: Piece) -> Result<(), Piece> {
        if self.room() == 0 {
            return Err(piece);
        }
        let offset = self.sent;
        self.sent += piece.len() as u64;
        self.has_ended = piece.is_empty();
        self.call(cx, piece.at(offset));
        Ok(())
    }

    fn call(&mut self, cx: &mut ActorContext<'_>, piece: Bytes) {
        if let Some(receiver) = self.receiver {
            let server = Server::Process(receiver.into());
            let number = cx.call_on(server, piece.clone(), None, self.lane);
            self.unanswered.push_back((number, piece));
        }
    }

    fn repeat(&mut self, cx: &mut ActorContext<'_>) {
        while self.unanswered.len() < self.limit
            && let Some(piece) = self.refused.pop_front()
        {
            self.call(cx, piece);
        }
    }

    /// Handles a signal. Returns `None` if it does not concern the stream.
    pub fn handle(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) -> Option<Progress> {
        match signal {
            Signal::Answer { number, result } if self.opening == Some(*number) => {
                self.opening = None;
                Some(self.on_opened(result))
            }
            Signal::Answer { number, result } => {
                let place = self.unanswered.iter().position(|(call, _)| call == number)?;
                let (_, piece) = self.unanswered.remove(place)?;
                Some(self.on_answer(cx, piece, result))
            }
            Signal::Timer { number, .. } if self.retry.on_timer(*number) => {
                (self.is_paused, self.limit) = (false, self.limit.div_ceil(2));
                self.repeat(cx);
                Some(Progress::Continues)
            }
            _ => None,
        }
    }

    fn on_opened(&mut self, result: &Result<Bytes, CallError>) -> Progress {
        let answer = match result {
            Ok(answer) => answer,
            Err(error) => return Progress::Failed(error.clone()),
        };
        match read_whole::<Acceptance>(answer) {
            Ok(Acceptance { receiver, window }) => {
                let window = (window as usize).clamp(1, StreamWindow::MAX.pieces);
                (self.receiver, self.window, self.limit) = (Some(receiver), window, window);
                Progress::Continues
            }
            Err(_) => Progress::Failed(CallError::Failed(Failure::NotUnderstood)),
        }
    }

    fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        piece: Bytes,
        result: &Result<Bytes, CallError>,
    ) -> Progress {
        match result {
            Ok(_) if piece.len() == OFFSET => return Progress::Confirmed,
            Ok(_) => {
                self.limit = self.window.min(self.limit + 1);
                self.retry.on_progress();
            }
            Err(error) if found_no_room(error) => {
                let place = self.refused.partition_point(|it| offset_of(it) < offset_of(&piece));
                self.refused.insert(place, piece);
                self.is_paused = true;
            }
            Err(error) => return Progress::Failed(error.clone()),
        }
        if !self.is_paused {
            self.repeat(cx);
        } else if self.unanswered.is_empty() {
            // Later pieces are refused as well, so the pause begins when all have their answers.
            self.retry.set(cx);
        }
        Progress::Continues
    }
}

/// Whether a piece can be sent again: the receiver has certainly not taken it.
const fn found_no_room(error: &CallError) -> bool {
    matches!(
        error,
        CallError::Failed(Failure::Overloaded)
            | CallError::TooManyCalls { .. }
            | CallError::NotSent(CommandError::QueueFull(_) | CommandError::LaneDown(_))
    )
}

fn offset_of(mut piece: &[u8]) -> Option<u64> {
    piece.try_get_u64_le().ok()
}

/// The header of a stream that this request opens. `None` if it is another request.
#[must_use]
pub fn opening_header(request: &Bytes) -> Option<Bytes> {
    request.starts_with(OPENING).then(|| request.slice(OPENING.len()..))
}

/// The receiving side of a stream, as a part of an actor.
#[derive(Debug)]
pub struct IncomingStream {
    sender: ProcessId,
    monitor: u64,
    /// How many bytes have arrived.
    received: u64,
}

/// What an input means for a stream that is being received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The next bytes.
    Piece(Bytes, Receipt),
    /// The end. The receipt confirms the whole stream.
    End(Receipt),
    /// A piece that stands behind a missing one. The sender repeats both.
    Refused,
    /// The sender has ended without an end of the stream, or the connection to its node was lost.
    Lost(ExitReason),
}

/// Tells the sender that the application has taken a piece, or that it confirms the whole stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the sender waits for it"]
pub struct Receipt(ReplyTo);

impl Receipt {
    /// Sends the receipt.
    pub fn give(self, cx: &mut ActorContext<'_>) {
        cx.reply(self.0, Ok(Bytes::new()));
    }
}

impl IncomingStream {
    /// Accepts the stream that a request opens ([`opening_header`]). The calling process receives it,
    /// even if the request came to another one. Its mailbox needs room for [`WINDOW`] pieces.
    pub fn accept(cx: &mut ActorContext<'_>, opening: ReplyTo) -> Self {
        Self::accept_with(cx, opening, StreamWindow::default())
    }

    /// As [`IncomingStream::accept`], with another window. The mailbox needs room for its pieces.
    pub fn accept_with(cx: &mut ActorContext<'_>, opening: ReplyTo, window: StreamWindow) -> Self {
        let sender = opening.caller();
        let acceptance = Acceptance { receiver: cx.me(), window: window.pieces as u32 };
        cx.reply(opening, write_whole(&acceptance).map_err(|_| Failure::NotUnderstood));
        Self { sender, monitor: cx.monitor(sender), received: 0 }
    }

    /// Handles an input. Returns `None` if it does not concern the stream.
    pub fn handle(&mut self, cx: &mut ActorContext<'_>, input: &Input) -> Option<Arrival> {
        match input {
            Input::Request { reply_to, payload } if reply_to.caller() == self.sender => {
                if offset_of(payload) != Some(self.received) {
                    cx.reply(*reply_to, Err(Failure::Overloaded));
                    return Some(Arrival::Refused);
                }
                let bytes = payload.slice(OFFSET..);
                let receipt = Receipt(*reply_to);
                self.received += bytes.len() as u64;
                Some(match bytes.is_empty() {
                    true => Arrival::End(receipt),
                    false => Arrival::Piece(bytes, receipt),
                })
            }
            Input::Signal(Signal::Down { number, reason, .. }) if *number == self.monitor => {
                Some(Arrival::Lost(reason.clone()))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;
    use crate::ProcessAct;
    use crate::processes::{Actor, Effect, Solo};
    use crate::types::{NodeId, RequestId};

    /// Sends its data as soon as there is room.
    #[derive(Debug)]
    struct Sender {
        data: Vec<u8>,
        stream: Option<OutgoingStream>,
        end: Option<Progress>,
    }

    impl Actor for Sender {
        fn start(&mut self, cx: &mut ActorContext<'_>) {
            self.stream = Some(OutgoingStream::open(cx, cx.me(), b"header", Lane::default(), None));
        }

        fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
            let (Some(stream), Input::Signal(signal)) = (&mut self.stream, input) else { return };
            match stream.handle(cx, &signal) {
                Some(Progress::Continues) => {}
                end => return self.end = end,
            }
            while stream.room() > 0 {
                let mut piece = Piece::default();
                let added = piece.add(&self.data[..self.data.len().min(100)]);
                self.data.drain(..added);
                stream.send(cx, piece).unwrap();
            }
        }
    }

    #[derive(Debug, Default)]
    struct Receiver {
        window: StreamWindow,
        stream: Option<IncomingStream>,
        data: Vec<u8>,
        end: Option<Arrival>,
    }

    impl Actor for Receiver {
        fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
            let Some(stream) = &mut self.stream else {
                let Input::Request { reply_to, payload } = input else { return };
                assert_eq!(opening_header(&payload).unwrap(), "header");
                return self.stream = Some(IncomingStream::accept_with(cx, reply_to, self.window));
            };
            match stream.handle(cx, &input) {
                Some(Arrival::Piece(bytes, receipt)) => {
                    self.data.extend(bytes);
                    receipt.give(cx);
                }
                Some(Arrival::End(receipt)) => {
                    receipt.give(cx);
                    self.end = Some(Arrival::End(receipt));
                }
                Some(Arrival::Refused) | None => {}
                lost => self.end = lost,
            }
        }
    }

    /// Lets two actors talk. `chance` decides which calls find no room.
    fn talk(
        data: &[u8],
        window: StreamWindow,
        mut chance: impl FnMut() -> bool,
    ) -> (Solo<Sender>, Solo<Receiver>) {
        let mut sender = Solo::start(Sender { data: data.to_vec(), stream: None, end: None });
        let mut receiver = Solo::start(Receiver { window, ..Receiver::default() });
        let mut last = None;
        for _ in 0..10_000 {
            for effect in sender.take_effects() {
                let Effect::Act(ProcessAct::Call { number, payload, .. }) = effect else {
                    continue;
                };
                if last.is_some() && chance() {
                    let full = CommandError::QueueFull(NodeId::from_u64(2));
                    sender.signal(Signal::Answer { number, result: Err(CallError::NotSent(full)) });
                    continue;
                }
                let request = RequestId { owner: sender.me().serial, number };
                let ProcessId { node, birth, .. } = sender.me();
                let reply_to = ReplyTo { node, birth, request };
                receiver.put(Input::Request { reply_to, payload });
                last = Some(reply_to);
                receiver.run();
                if let Some(result) = receiver.take_reply(reply_to) {
                    let result = result.map_err(CallError::Failed);
                    sender.signal(Signal::Answer { number, result });
                }
            }
            sender.advance(Duration::from_millis(1));
            if sender.actor().end.is_some() {
                break;
            }
        }
        (sender, receiver)
    }

    /// Takes the numbers of the calls that a sender has made.
    fn calls(sender: &mut Solo<Sender>) -> Vec<u64> {
        sender.run();
        let number = |effect| match effect {
            Effect::Act(ProcessAct::Call { number, .. }) => Some(number),
            _ => None,
        };
        sender.take_effects().into_iter().filter_map(number).collect()
    }

    fn answer(sender: &mut Solo<Sender>, calls: &[u64], result: &Result<Bytes, CallError>) {
        for number in calls.iter().copied() {
            sender.signal(Signal::Answer { number, result: result.clone() });
            sender.run();
        }
    }

    /// A sender of 2,000 pieces whose stream was accepted with this window.
    fn accepted(window: u32) -> Solo<Sender> {
        let data = alloc::vec![7; 200_000];
        let mut sender = Solo::start(Sender { data, stream: None, end: None });
        let acceptance = write_whole(&Acceptance { receiver: sender.me(), window }).unwrap();
        let opening = calls(&mut sender);
        answer(&mut sender, &opening, &Ok(acceptance));
        sender
    }

    #[test]
    fn a_window_has_whole_pieces_and_limits() {
        let pieces = |bytes| StreamWindow::new(bytes).map(StreamWindow::pieces);
        assert_eq!([1, MAX_PIECE, MAX_PIECE + 1, 64 << 20].map(pieces), [1, 1, 2, 1_024].map(Ok));
        assert_eq!(StreamWindow::new(1 << 20), Ok(StreamWindow::default()));
        for bytes in [0, (64 << 20) + 1, usize::MAX] {
            assert_eq!(pieces(bytes), Err(InvalidWindow { bytes }));
        }
    }

    #[test]
    fn a_sender_fills_the_window_of_its_receiver_within_the_limits() {
        let sent = [0, 16, 100, u32::MAX].map(|window| calls(&mut accepted(window)).len());
        assert_eq!(sent, [1, 16, 100, 1_024]);
    }

    #[test]
    fn refusals_lengthen_the_pause_and_halve_the_pieces_until_some_are_taken() {
        let mut sender = accepted(16);
        let full = Err(CallError::Failed(Failure::Overloaded));
        let mut sent = calls(&mut sender);
        for (pause, pieces) in [(1, 8), (2, 4), (4, 2), (8, 1), (16, 1)] {
            answer(&mut sender, &sent, &full);
            sender.advance(Duration::from_millis(pause - 1));
            assert_eq!(calls(&mut sender), []);
            sender.advance(Duration::from_millis(1));
            sent = calls(&mut sender);
            assert_eq!(sent.len(), pieces);
        }
        for pieces in [2, 4, 8, 16, 16] {
            answer(&mut sender, &sent, &Ok(Bytes::new()));
            sent = calls(&mut sender);
            assert_eq!(sent.len(), pieces);
        }
        answer(&mut sender, &sent, &full);
        sender.advance(Duration::from_millis(1));
        assert_eq!(calls(&mut sender).len(), 8);
    }

    proptest! {
        #[test]
        fn everything_arrives_in_order_whatever_finds_no_room(
            data in proptest::collection::vec(any::<u8>(), 0..5_000),
            pieces in 1_usize..60,
            refusals in proptest::collection::vec(any::<bool>(), 0..60),
        ) {
            let mut refusals = refusals.into_iter();
            let (sender, receiver) = talk(&data, StreamWindow { pieces }, || refusals.next().unwrap_or(false));
            prop_assert_eq!(&sender.actor().end, &Some(Progress::Confirmed));
            prop_assert_eq!(&receiver.actor().data, &data);
            prop_assert!(matches!(receiver.actor().end, Some(Arrival::End(_))));
        }
    }

    #[test]
    fn a_sender_that_ends_early_is_reported_to_the_receiver() {
        let (_, mut receiver) = talk(&[7; 100], StreamWindow::default(), || false);
        let monitor = receiver.actor().stream.as_ref().unwrap().monitor;
        let target = receiver.me().into();
        let reason = ExitReason::Killed;
        receiver.signal(Signal::Down { number: monitor, target, reason, tag: 0 });
        receiver.run();
        assert_eq!(receiver.actor().end, Some(Arrival::Lost(ExitReason::Killed)));
    }

    #[test]
    fn a_failed_call_ends_the_stream() {
        let mut sender = Solo::start(Sender { data: Vec::new(), stream: None, end: None });
        let Some(Effect::Act(ProcessAct::Call { number, .. })) = sender.take_effects().pop() else {
            panic!("a stream opens with a call");
        };
        sender.signal(Signal::Answer { number, result: Err(CallError::NoConnection) });
        sender.run();
        assert_eq!(sender.actor().end, Some(Progress::Failed(CallError::NoConnection)));
    }

    #[test]
    fn a_pool_uses_the_memory_of_a_piece_again_once_that_is_dropped() {
        let mut pool = PiecePool::default();
        let mut piece = Piece::default();
        assert!(pool.take(&mut piece).is_empty());
        let mut sent = VecDeque::new();
        let mut places = Vec::new();
        for number in 0..20 {
            assert!(piece.is_empty());
            piece.add(&[number; 10]);
            sent.push_back(pool.take(&mut piece).at(0));
            places.extend(sent.back().map(|piece| piece.as_ptr()));
            if sent.len() > 3 {
                assert_eq!(sent.pop_front().unwrap()[OFFSET..], [number - 3; 10]);
            }
        }
        assert_eq!((pool.handles.len(), &places[..15]), (4, &places[5..]));
    }

    #[test]
    fn a_pool_gives_up_a_piece_that_its_receiver_keeps() {
        let mut pool = PiecePool::new(2);
        let mut piece = Piece::default();
        let mut send = || {
            piece.add(b"piece");
            pool.take(&mut piece)
        };
        let _kept = [send(), send()];
        (0..100).for_each(|_| drop(send()));
        assert!(pool.handles.len() <= pool.handles_max);
    }

    #[test]
    fn a_piece_takes_no_more_than_its_length() {
        let mut piece = Piece::default();
        assert!(piece.is_empty());
        assert_eq!(piece.add(&[1; MAX_PIECE - 1]), MAX_PIECE - 1);
        assert_eq!(piece.add(&[2; 10]), 1);
        assert_eq!(piece.add(&[3; 10]), 0);
        assert_eq!(piece.len(), MAX_PIECE);
    }
}
