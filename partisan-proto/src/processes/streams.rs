//! Byte streams from one process to another, with flow control, for data that is too large for one
//! message.
//!
//! A stream is a sequence of calls, each of which carries one chunk (a *piece*):
//!
//! ```text
//! sender                                  listener
//! | opening, with a header ------------>  |  starts a receiver, or receives itself
//! | <---------- the receiver, the window  |
//!                                         receiver
//! | piece ----------------------------->  |  up to `window` pieces may be in flight
//! | <----------------------------- empty  |  the application has taken the piece
//! | empty piece ----------------------->  |  the end
//! | <----------------------------- empty  |  the application has confirmed the whole stream
//! ```
//!
//! **Window.** The receiver chooses the window ([`StreamWindow`]), as in TCP, and it is fixed for
//! the whole stream. A stream carries at most one window per round trip. A large window costs
//! memory on both sides, because the sender keeps each piece until it is acknowledged.
//!
//! **Ordering and retries.** Each piece carries its offset. Like any call, it is queued while its
//! connection is congested. It is refused if a node has too many open calls or the mailbox is full,
//! and the receiver then refuses all later pieces (go-back-N). The sender retransmits them after a
//! backoff of 1 ms, which doubles up to 100 ms while no piece is accepted. It also halves the
//! number of pieces in flight, and adds one for each accepted piece. Otherwise each refusal would
//! waste a whole window.
//!
//! **Boundaries.** Each piece arrives as it was sent. The tokio driver also *merges* the chunks that
//! wait for the window, for a receiver that offers to split them again. That offer is the byte 1 in
//! each acknowledgment, which other senders ignore. A merged piece has the top bit of its offset set.
//!
//! **Sharing a lane.** On a congested lane, openings, acknowledgments and other traffic overtake the
//! queued pieces, with up to half of the bandwidth. What a process sends to the receiver of its
//! stream still follows its pieces.
//!
//! **Completion.** [`Progress::Confirmed`] tells the sender that the receiver got every byte and
//! confirmed the stream. If one side exits early, or the connection is lost, the sides that remain
//! are notified. A stream does not resume in another session: the application opens a new one, and
//! can put the offset to resume from in its header.
//!
//! [`OutgoingStream`] and [`IncomingStream`] are components of an [`Actor`](super::Actor). A
//! process sends at most one stream at a time to the same receiver.
//!
//! Streams need no frame types of their own, because each call has exactly one outcome and stays on
//! its lane.

pub(crate) mod merging;

use alloc::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use self::merging::Content;
use super::retry::Retry;
use super::{ActorContext, Input};
use crate::interface::marked::STREAM_OPENING as OPENING;
use crate::interface::{Lane, Server, Signal};
use crate::types::{
    CallError, CommandError, Duration, ExitReason, Failure, ProcessId, ReplyTo, Target, read_whole,
    write_whole,
};
use crate::wire::MIN_FRAME_LIMIT;

/// The maximum number of bytes in a piece.
pub const MAX_PIECE: usize = 64 << 10;

/// The number of pieces in the default [`StreamWindow`].
pub const WINDOW: usize = 16;

/// The length of the offset in front of each piece.
const OFFSET_LEN: usize = size_of::<u64>();

/// The bit of the offset that marks a merged piece.
const MERGED: u64 = 1 << 63;

/// The acknowledgment of a receiver that can split merged pieces.
const CAN_SPLIT: &[u8] = &[1];

/// The receive window: how much of a stream may be in flight or unread. The default is 1 MiB.
///
/// To saturate a link, choose at least its bandwidth-delay product: 6.25 MB for 1 Gbit/s and 50 ms.
/// Pieces that the link cannot carry yet are queued on their lane, and delay other streams
/// and messages on that lane. So give a stream with a large window its own channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamWindow {
    pieces: usize,
}

/// The size for a [`StreamWindow`] is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a stream cannot have a window of {bytes} bytes; choose 1 byte to 64 MiB")]
#[non_exhaustive]
pub struct InvalidWindow {
    /// The size that was refused.
    pub bytes: usize,
}

impl StreamWindow {
    /// The largest window: 64 MiB, which saturates a 10 Gbit/s link with a round trip of 50 ms.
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

/// The reply to the request that opens a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Acceptance {
    receiver: ProcessId,
    window: u32,
}

/// A chunk of a stream: at most [`MAX_PIECE`] bytes that are sent in one call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(alias = "chunk")]
pub struct Piece(BytesMut);

impl Piece {
    /// Appends as much of `data` as fits. Returns the number of bytes added.
    pub fn add(&mut self, data: &[u8]) -> usize {
        if self.0.is_empty() && !data.is_empty() {
            // The offset is written when the piece is sent.
            self.0.reserve(OFFSET_LEN + MAX_PIECE);
            self.0.put_bytes(0, OFFSET_LEN);
        }
        let fits = data.len().min(MAX_PIECE - self.len());
        self.0.extend_from_slice(&data[..fits]);
        fits
    }

    /// Returns the number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len().saturating_sub(OFFSET_LEN)
    }

    /// Whether the piece has no bytes. Sending it ends the stream.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A piece that allocates only what this chunk needs.
    fn of(chunk: &[u8]) -> Self {
        let mut bytes = BytesMut::with_capacity(OFFSET_LEN + chunk.len());
        bytes.put_bytes(0, OFFSET_LEN);
        bytes.put_slice(chunk);
        Self(bytes)
    }

    fn at(mut self, offset: u64) -> Bytes {
        match self.0.first_chunk_mut::<OFFSET_LEN>() {
            Some(place) => *place = offset.to_le_bytes(),
            None => self.0.put_u64_le(offset),
        }
        self.0.freeze()
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        self.0.get(OFFSET_LEN..).unwrap_or_default()
    }
}

/// A buffer pool that reuses the memory of acknowledged pieces, for fast senders.
///
/// Without it, the allocator may return the memory of a window to the OS, and the next pieces then
/// cause page faults. The pool keeps as many buffers as were in flight at one time, and never much
/// more than a window.
#[derive(Debug)]
#[doc(hidden)]
#[doc(alias = "buffer pool")]
pub struct PiecePool {
    /// An empty handle to the memory of each piece, oldest first.
    handles: VecDeque<BytesMut>,
    max_handles: usize,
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
        /// Pieces outside the window: those that wait to be sent, and the one that is being read.
        const EXTRA_PIECES: usize = 8;
        Self { handles: VecDeque::new(), max_handles: window.saturating_add(EXTRA_PIECES) }
    }

    /// Takes the content of `piece` for sending. Leaves `piece` empty, with the buffer of the
    /// oldest piece if that one has been dropped.
    pub fn take(&mut self, piece: &mut Piece) -> Piece {
        // An empty piece may have no memory, and its handle would then block the pool.
        if piece.is_empty() {
            return Piece::default();
        }
        let taken = Piece(piece.0.split());
        self.handles.push_back(core::mem::take(&mut piece.0));
        if self.handles[0].try_reclaim(OFFSET_LEN + MAX_PIECE) {
            piece.0 = self.handles.pop_front().unwrap_or_default();
        } else if self.handles.len() > self.max_handles {
            // A local receiver still holds the oldest piece, so stop tracking its buffer.
            self.handles.pop_front();
        }
        taken
    }
}

/// The sending side of a stream, as a component of an actor.
#[derive(Debug)]
pub struct OutgoingStream {
    lane: Lane,
    /// The number of the call that opens the stream, until its reply arrives.
    opening: Option<u64>,
    receiver: Option<ProcessId>,
    /// The receiver's window, in pieces.
    window: usize,
    /// How many pieces may be in flight: the window, or fewer after a refusal.
    limit: usize,
    /// How many bytes were sent.
    sent: u64,
    has_ended: bool,
    /// Whether the receiver has offered to split merged pieces. `None` before its first
    /// acknowledgment, which decides.
    can_merge: Option<bool>,
    /// The pieces in flight, each with the number of its call.
    in_flight: VecDeque<(u64, Bytes)>,
    /// The pieces to retransmit, ordered by offset.
    refused: VecDeque<Bytes>,
    /// Set from a refusal until `retry` fires. No piece is sent meanwhile.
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
    /// Opens a stream to a listener. The header tells the listener what the stream contains. The
    /// whole stream uses one lane; if `lane` has no ordering key, the sender's process number is
    /// used.
    ///
    /// Pieces can be sent after [`Progress::Continues`].
    pub fn open(
        cx: &mut ActorContext<'_>,
        listener: impl Into<Target>,
        header: &[u8],
        lane: Lane,
        timeout: Option<Duration>,
    ) -> Self {
        let lane = Lane { key: lane.ordering_key().or_else(|| Some(cx.me().serial.0)), ..lane };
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
            can_merge: None,
            in_flight: VecDeque::new(),
            refused: VecDeque::new(),
            is_paused: false,
            retry: Retry::default(),
        }
    }

    /// How many pieces can be sent now.
    #[must_use]
    #[doc(alias = "capacity")]
    pub fn room(&self) -> usize {
        match self.refused.is_empty() && !self.has_ended {
            true => self.limit.saturating_sub(self.in_flight.len()),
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
        self.send_unchecked(cx, piece, Content::Chunk);
        Ok(())
    }

    fn send_unchecked(&mut self, cx: &mut ActorContext<'_>, piece: Piece, content: Content) {
        let offset = self.sent | if content == Content::Merged { MERGED } else { 0 };
        self.sent += piece.len() as u64;
        self.has_ended = piece.is_empty();
        self.call(cx, piece.at(offset));
    }

    fn call(&mut self, cx: &mut ActorContext<'_>, piece: Bytes) {
        if let Some(receiver) = self.receiver {
            let server = Server::Process(receiver.into());
            let number = cx.call_on(server, piece.clone(), None, self.lane);
            self.in_flight.push_back((number, piece));
        }
    }

    fn retransmit(&mut self, cx: &mut ActorContext<'_>) {
        while self.in_flight.len() < self.limit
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
                let place = self.in_flight.iter().position(|(call, _)| call == number)?;
                let (_, piece) = self.in_flight.remove(place)?;
                Some(self.on_piece_reply(cx, piece, result))
            }
            // The backoff has expired: halve the limit on pieces in flight, and resend.
            Signal::Timer { number, .. } if self.retry.on_timer(*number) => {
                self.is_paused = false;
                self.limit = self.limit.div_ceil(2);
                self.retransmit(cx);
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
                self.receiver = Some(receiver);
                self.window = window;
                self.limit = window;
                Progress::Continues
            }
            Err(_) => Progress::Failed(CallError::Failed(Failure::NotUnderstood)),
        }
    }

    fn on_piece_reply(
        &mut self,
        cx: &mut ActorContext<'_>,
        piece: Bytes,
        result: &Result<Bytes, CallError>,
    ) -> Progress {
        match result {
            // An empty piece marks the end of the stream.
            Ok(_) if piece.len() == OFFSET_LEN => return Progress::Confirmed,
            Ok(answer) => {
                self.can_merge.get_or_insert(answer == CAN_SPLIT);
                self.limit = self.window.min(self.limit + 1);
                self.retry.on_progress();
            }
            // Keep the refused pieces sorted by offset, to resend them in order.
            Err(error) if is_retryable(error) => {
                let place =
                    self.refused.partition_point(|other| offset_of(other) < offset_of(&piece));
                self.refused.insert(place, piece);
                self.is_paused = true;
            }
            Err(error) => return Progress::Failed(error.clone()),
        }

        if !self.is_paused {
            self.retransmit(cx);
        } else if self.in_flight.is_empty() {
            // The receiver refuses all later pieces too, so the backoff starts once none is in
            // flight.
            self.retry.set(cx);
        }
        Progress::Continues
    }
}

/// Whether a piece can be retransmitted, because the receiver has certainly not accepted it.
const fn is_retryable(error: &CallError) -> bool {
    matches!(
        error,
        CallError::Failed(Failure::Overloaded)
            | CallError::TooManyCalls { .. }
            | CallError::NotSent(CommandError::QueueFull(_) | CommandError::LaneDown(_))
    )
}

fn offset_of(mut piece: &[u8]) -> Option<u64> {
    piece.try_get_u64_le().ok().map(|offset| offset & !MERGED)
}

fn is_merged(mut piece: &[u8]) -> bool {
    piece.try_get_u64_le().is_ok_and(|offset| offset & MERGED != 0)
}

/// The header of a stream that this request opens. `None` if it is another request.
#[must_use]
pub fn opening_header(request: &Bytes) -> Option<Bytes> {
    request.starts_with(OPENING).then(|| request.slice(OPENING.len()..))
}

/// The receiving side of a stream, as a component of an actor.
#[derive(Debug)]
pub struct IncomingStream {
    sender: ProcessId,
    monitor: u64,
    /// How many bytes have arrived.
    received: u64,
    can_split: bool,
}

/// What an input means for a stream that is being received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The next bytes.
    Piece(Bytes, Receipt),
    /// The end. The receipt confirms the whole stream.
    End(Receipt),
    /// A piece arrived after a missing one, and was refused. The sender retransmits both.
    Refused,
    /// The sender exited before it finished the stream, or the connection to its node was lost.
    Lost(ExitReason),
}

/// An acknowledgment: tells the sender that the application has consumed a piece, or confirms the
/// whole stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the sender waits for it"]
#[doc(alias = "ack")]
pub struct Receipt {
    reply_to: ReplyTo,
    can_split: bool,
    is_merged: bool,
}

impl Receipt {
    /// Sends the receipt.
    #[doc(alias = "acknowledge")]
    pub fn give(self, cx: &mut ActorContext<'_>) {
        let answer = if self.can_split { CAN_SPLIT } else { &[] };
        cx.reply(self.reply_to, Ok(Bytes::from_static(answer)));
    }

    /// Whether the piece is for a [`Splitter`]. See [`IncomingStream::offer_splitting`].
    #[doc(hidden)]
    #[must_use]
    pub const fn is_merged(&self) -> bool {
        self.is_merged
    }
}

impl IncomingStream {
    /// Accepts the stream that a request opens ([`opening_header`]). The calling process receives
    /// it, even if the request came to another one. Its mailbox needs capacity for [`WINDOW`]
    /// pieces.
    pub fn accept(cx: &mut ActorContext<'_>, opening: ReplyTo) -> Self {
        Self::accept_with(cx, opening, StreamWindow::default())
    }

    /// Like [`IncomingStream::accept`], with another window. The mailbox needs capacity for its
    /// pieces.
    pub fn accept_with(cx: &mut ActorContext<'_>, opening: ReplyTo, window: StreamWindow) -> Self {
        let sender = opening.caller();
        let acceptance = Acceptance { receiver: cx.me(), window: window.pieces as u32 };
        cx.reply(opening, write_whole(&acceptance).map_err(|_| Failure::NotUnderstood));
        Self { sender, monitor: cx.monitor_in_session(sender), received: 0, can_split: false }
    }

    /// Lets the sender merge short chunks, unless a full piece would exceed this node's `max_frame`.
    /// Call it before the first piece arrives.
    #[doc(hidden)]
    pub const fn offer_splitting(&mut self, max_frame: u32) {
        // The smallest limit suffices for the headers.
        self.can_split = max_frame >= MAX_PIECE as u32 + MIN_FRAME_LIMIT;
    }

    /// Handles an input. Returns `None` if it does not concern the stream.
    pub fn handle(&mut self, cx: &mut ActorContext<'_>, input: &Input) -> Option<Arrival> {
        match input {
            Input::Request { reply_to, payload } if reply_to.caller() == self.sender => {
                // Refuse a piece that is out of order. The sender retries after `Overloaded`.
                let is_merged = is_merged(payload);
                if offset_of(payload) != Some(self.received) || (is_merged && !self.can_split) {
                    cx.reply(*reply_to, Err(Failure::Overloaded));
                    return Some(Arrival::Refused);
                }
                let bytes = payload.slice(OFFSET_LEN..);
                let receipt = Receipt { reply_to: *reply_to, can_split: self.can_split, is_merged };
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
    use crate::interface::ProcessAct;
    use crate::processes::{Actor, Effect, Solo};
    use crate::types::{NodeId, RequestId};

    /// Sends its data as fast as the window allows.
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

    /// Runs a stream from a sender to a receiver. `should_refuse` decides which calls fail with
    /// `QueueFull`.
    fn run_stream(
        data: &[u8],
        window: StreamWindow,
        mut should_refuse: impl FnMut() -> bool,
    ) -> (Solo<Sender>, Solo<Receiver>) {
        let mut sender = Solo::start(Sender { data: data.to_vec(), stream: None, end: None });
        let mut receiver = Solo::start(Receiver { window, ..Receiver::default() });
        let mut last = None;
        for _ in 0..10_000 {
            for effect in sender.take_effects() {
                let Effect::Act(ProcessAct::Call { number, payload, .. }) = effect else {
                    continue;
                };
                if last.is_some() && should_refuse() {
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
    fn a_window_is_rounded_up_to_whole_pieces_and_range_checked() {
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
    fn refusals_double_the_backoff_and_halve_the_pieces_in_flight() {
        let mut sender = accepted(16);
        let full = Err(CallError::Failed(Failure::Overloaded));
        let mut sent = calls(&mut sender);

        // Each round is refused: the backoff in milliseconds, and the pieces sent after it.
        for (backoff, pieces) in [(1, 8), (2, 4), (4, 2), (8, 1), (16, 1)] {
            answer(&mut sender, &sent, &full);
            sender.advance(Duration::from_millis(backoff - 1));
            assert_eq!(calls(&mut sender), []);
            sender.advance(Duration::from_millis(1));
            sent = calls(&mut sender);
            assert_eq!(sent.len(), pieces);
        }

        // Each accepted round doubles the pieces in flight, up to the window.
        for pieces in [2, 4, 8, 16, 16] {
            answer(&mut sender, &sent, &Ok(Bytes::new()));
            sent = calls(&mut sender);
            assert_eq!(sent.len(), pieces);
        }

        // The backoff starts at 1 ms again.
        answer(&mut sender, &sent, &full);
        sender.advance(Duration::from_millis(1));
        assert_eq!(calls(&mut sender).len(), 8);
    }

    proptest! {
        #[test]
        fn all_bytes_arrive_in_order_despite_refusals(
            data in proptest::collection::vec(any::<u8>(), 0..5_000),
            pieces in 1_usize..60,
            refusals in proptest::collection::vec(any::<bool>(), 0..60),
        ) {
            let mut refusals = refusals.into_iter();
            let (sender, receiver) = run_stream(&data, StreamWindow { pieces }, || refusals.next().unwrap_or(false));
            prop_assert_eq!(&sender.actor().end, &Some(Progress::Confirmed));
            prop_assert_eq!(&receiver.actor().data, &data);
            prop_assert!(matches!(receiver.actor().end, Some(Arrival::End(_))));
        }
    }

    #[test]
    fn a_sender_that_exits_early_is_reported_to_the_receiver() {
        // Every piece is refused, so the stream stays open.
        let (_, mut receiver) = run_stream(&[7; 100], StreamWindow::default(), || true);
        assert_eq!(receiver.actor().end, None);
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
    fn a_pool_reuses_the_buffer_of_a_dropped_piece() {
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
                assert_eq!(sent.pop_front().unwrap()[OFFSET_LEN..], [number - 3; 10]);
            }
        }

        // Five buffers take turns: four that the pool tracks, and the one being filled.
        assert_eq!((pool.handles.len(), &places[..15]), (4, &places[5..]));
    }

    #[test]
    fn a_pool_stops_tracking_a_piece_that_its_receiver_keeps() {
        let mut pool = PiecePool::new(2);
        let mut piece = Piece::default();
        let mut send = || {
            piece.add(b"piece");
            pool.take(&mut piece)
        };

        let _kept = [send(), send()];
        (0..100).for_each(|_| drop(send()));
        assert!(pool.handles.len() <= pool.max_handles);
    }

    #[test]
    fn a_piece_holds_at_most_max_piece_bytes() {
        let mut piece = Piece::default();
        assert!(piece.is_empty());
        assert_eq!(piece.add(&[1; MAX_PIECE - 1]), MAX_PIECE - 1);
        assert_eq!(piece.add(&[2; 10]), 1);
        assert_eq!(piece.add(&[3; 10]), 0);
        assert_eq!(piece.len(), MAX_PIECE);
    }
}
