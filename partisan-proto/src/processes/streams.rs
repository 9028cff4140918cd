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
//! **Order.** Each piece says at which offset it stands. The receiver refuses a piece that comes
//! before an earlier one, for example because a queue had no room for that one. The sender repeats
//! what was refused.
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
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::{ActorContext, Input};
use crate::interface::{Lane, Server, Signal};
use crate::types::{
    CallError, CommandError, Duration, ExitReason, Failure, ProcessId, ReplyTo, Target, read_whole,
    write_whole,
};

/// The greatest number of bytes in a piece.
pub const MAX_PIECE: usize = 64 << 10;

/// How many pieces may wait in the mailbox of a receiver.
pub const WINDOW: usize = 16;

/// The first bytes of a request that opens a stream. No call to a server begins with them.
const OPENING: &[u8] = &[0xFF, b's', b't', 1];

/// The length of the offset in front of each piece.
const OFFSET: usize = size_of::<u64>();

/// The time until pieces are repeated that found no room.
const PAUSE: Duration = Duration::from_millis(20);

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

/// The sending side of a stream, as a part of an actor.
#[derive(Debug)]
pub struct OutgoingStream {
    lane: Lane,
    /// The number of the call that opens the stream, until it is answered.
    opening: Option<u64>,
    receiver: Option<ProcessId>,
    window: usize,
    /// How many bytes were sent.
    sent: u64,
    has_ended: bool,
    /// The pieces that have no answer yet, each with the number of its call.
    unanswered: VecDeque<(u64, Bytes)>,
    /// The pieces that found no room.
    refused: Vec<Bytes>,
    /// The timer until those are repeated.
    timer: Option<u64>,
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
            sent: 0,
            has_ended: false,
            unanswered: VecDeque::new(),
            refused: Vec::new(),
            timer: None,
        }
    }

    /// How many pieces can be sent now.
    #[must_use]
    pub fn room(&self) -> usize {
        match self.refused.is_empty() && !self.has_ended {
            true => self.window.saturating_sub(self.unanswered.len()),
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
            Signal::Timer { number, .. } if self.timer == Some(*number) => {
                self.timer = None;
                let mut refused = core::mem::take(&mut self.refused);
                refused.sort_unstable_by_key(|piece| offset_of(piece));
                refused.into_iter().for_each(|piece| self.call(cx, piece));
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
                (self.receiver, self.window) = (Some(receiver), (window as usize).clamp(1, WINDOW));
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
            Ok(_) => {}
            Err(error) if found_no_room(error) => self.refused.push(piece),
            Err(error) => return Progress::Failed(error.clone()),
        }
        // Later pieces are refused as well, so all of them are repeated together.
        if self.unanswered.is_empty() && !self.refused.is_empty() {
            self.timer = Some(cx.send_after(PAUSE, cx.me(), Bytes::new()));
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
        let sender = opening.caller();
        let acceptance = Acceptance { receiver: cx.me(), window: WINDOW as u32 };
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
                let (bytes, receipt) = (payload.slice(OFFSET..), Receipt(*reply_to));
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
        stream: Option<IncomingStream>,
        data: Vec<u8>,
        end: Option<Arrival>,
    }

    impl Actor for Receiver {
        fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
            let Some(stream) = &mut self.stream else {
                let Input::Request { reply_to, payload } = input else { return };
                assert_eq!(opening_header(&payload).unwrap(), "header");
                return self.stream = Some(IncomingStream::accept(cx, reply_to));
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
    fn talk(data: &[u8], mut chance: impl FnMut() -> bool) -> (Solo<Sender>, Solo<Receiver>) {
        let sender = Sender { data: data.to_vec(), stream: None, end: None };
        let (mut sender, mut receiver) = (Solo::start(sender), Solo::start(Receiver::default()));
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

    proptest! {
        #[test]
        fn everything_arrives_in_order_whatever_finds_no_room(
            data in proptest::collection::vec(any::<u8>(), 0..5_000),
            refusals in proptest::collection::vec(any::<bool>(), 0..60),
        ) {
            let mut refusals = refusals.into_iter();
            let (sender, receiver) = talk(&data, || refusals.next().unwrap_or(false));
            prop_assert_eq!(&sender.actor().end, &Some(Progress::Confirmed));
            prop_assert_eq!(&receiver.actor().data, &data);
            prop_assert!(matches!(receiver.actor().end, Some(Arrival::End(_))));
        }
    }

    #[test]
    fn a_sender_that_ends_early_is_reported_to_the_receiver() {
        let (_, mut receiver) = talk(&[7; 100], || false);
        let monitor = receiver.actor().stream.as_ref().unwrap().monitor;
        let (target, reason) = (receiver.me().into(), ExitReason::Killed);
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
    fn a_piece_takes_no_more_than_its_length() {
        let mut piece = Piece::default();
        assert!(piece.is_empty());
        assert_eq!(piece.add(&[1; MAX_PIECE - 1]), MAX_PIECE - 1);
        assert_eq!(piece.add(&[2; 10]), 1);
        assert_eq!(piece.add(&[3; 10]), 0);
        assert_eq!(piece.len(), MAX_PIECE);
    }
}
