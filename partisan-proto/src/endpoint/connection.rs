//! One connection: between the bytes of its socket and the frames of the node.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;

use bytes::BytesMut;

use super::queue::SendQueue;
use super::tls::{Encryptor, Session};
use crate::connections::QueueLimits;
use crate::interface::TlsBinding;
use crate::processes::mailbox::Patience;
use crate::types::{Address, CloseReason, Duration, Instant, NodeId, TlsError};
use crate::wire::{self, Decoded, FEATURE_TLS, Frame, Frames, Hello, MIN_FRAME_LIMIT, Role};

/// One connection, from its dial or its acceptance until its socket is dropped.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) phase: Phase,
    /// When the dial of one address, or the close, has taken too long.
    pub(super) deadline: Option<Instant>,
    pub(super) queue: SendQueue,
    /// The driver knows that there is something to write, and has not written all of it since.
    pub(super) is_writing: bool,
    /// The peer to which processes send no signals, because this queue is full.
    pub(super) holds_signals_to: Option<NodeId>,
    /// Frames that have passed the interposers. The first one waits for room at its receiver.
    pub(super) arrived: VecDeque<Frame>,
    pub(super) patience: Patience,
    /// When the wait of the first frame in `arrived` ends.
    pub(super) patient_until: Option<Instant>,
    /// When the node was last told that bytes arrive.
    pub(super) heard_at: Instant,
    /// Bytes have arrived since the last control frame. A ping of the peer may wait behind them.
    pub(super) is_busy: bool,
    /// The bytes that are decrypted and not decoded yet.
    input: BytesMut,
    /// An upper bound on the size of the memory that `input` is part of, in bytes.
    input_size: usize,
    /// The whole frames that were taken from `input`, and are not decoded yet.
    frames: Frames,
    /// The last frame of the handshake has arrived. Before that, long frames are not allowed.
    has_handshake: bool,
    /// The connector's hello, if it offers TLS, until the acceptor's hello answers it.
    offer: Option<Box<Hello>>,
    /// The acceptor's hello. The connector's node gets it after the TLS handshake.
    answer: Option<Box<Hello>>,
    tls: Option<Box<Session>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The driver dials the address before `next`.
    Dialing { addresses: Arc<[Address]>, next: usize, timeout: Duration },
    /// Frames travel both ways.
    Open,
    /// The node has closed the connection, and its queue is written. If `lingers`, the socket then
    /// stays until the peer closes it: unread bytes would reset it, and the peer could lose the end.
    Flushing { lingers: bool },
    /// All is written, and the peer has not closed its side yet.
    Lingering,
}

impl Connection {
    pub(super) fn new(now: Instant, phase: Phase, limits: QueueLimits) -> Self {
        Self {
            phase,
            deadline: None,
            queue: SendQueue::new(limits),
            is_writing: false,
            holds_signals_to: None,
            arrived: VecDeque::new(),
            patience: Patience::default(),
            patient_until: None,
            heard_at: now,
            is_busy: false,
            input: BytesMut::new(),
            input_size: 0,
            frames: Frames::default(),
            has_handshake: false,
            offer: None,
            answer: None,
            tls: None,
        }
    }

    pub(super) const fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    pub(super) const fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Takes bytes from the socket. Returns the binding if they end the TLS handshake.
    pub(super) fn on_read(&mut self, bytes: &[u8]) -> Result<Option<TlsBinding>, TlsError> {
        self.is_busy = true;
        let Some(tls) = &mut self.tls else {
            self.input.extend_from_slice(bytes);
            return Ok(None);
        };
        let binding = tls.decrypt(bytes, &mut self.input)?;
        if binding.is_some() {
            self.arrived.extend(self.answer.take().map(Frame::Hello));
        }
        Ok(binding)
    }

    /// The next frame for the node, if it has arrived whole.
    pub(super) fn decode(
        &mut self,
        max_frame: u32,
        encryptor: Option<&Encryptor>,
    ) -> Result<Option<Frame>, CloseReason> {
        let limit = if self.has_handshake { max_frame } else { MIN_FRAME_LIMIT };
        self.input_size = self.input_size.max(self.input.capacity());
        let frame = loop {
            if self.has_handshake && self.frames.is_empty() {
                self.frames = Frames::take_detached(&mut self.input, limit, self.input_size);
            }
            match self.frames.next().unwrap_or_else(|| wire::decode(&mut self.input, limit))? {
                Decoded::Frame(frame) => break frame,
                Decoded::Skipped => {}
                Decoded::Incomplete(_) => {
                    if self.input.is_empty() {
                        // The memory goes with the last message that shares it.
                        (self.input, self.input_size, self.frames) = Default::default();
                    }
                    return Ok(None);
                }
            }
        };
        self.is_busy = frame.has_payload() || !self.frames.is_empty() || !self.input.is_empty();
        match frame {
            Frame::Hello(hello) if self.on_hello(&hello, Role::Connector, encryptor)? => {
                self.answer = Some(hello);
                return Ok(None);
            }
            Frame::Control(ref message) => self.has_handshake |= message.is_handshake(),
            _ => {}
        }
        Ok(Some(frame))
    }

    /// Queues a frame of the node.
    pub(super) fn enqueue(
        &mut self,
        frame: &Frame,
        may_compress: bool,
        encryptor: Option<&Encryptor>,
    ) -> Result<(), CloseReason> {
        if !self.queue.enqueue(frame, may_compress) {
            return Err(CloseReason::Stalled);
        }
        if let Frame::Hello(hello) = frame {
            self.on_hello(hello, Role::Acceptor, encryptor)?;
        }
        Ok(())
    }

    /// Notes a hello of either side. Returns whether the connection turns to TLS with it. Only the
    /// acceptor's hello does that, so `role` is `Acceptor` if this node sends the hello, and `Connector`
    /// if it receives it.
    fn on_hello(
        &mut self,
        hello: &Hello,
        role: Role,
        encryptor: Option<&Encryptor>,
    ) -> Result<bool, CloseReason> {
        let Some(encryptor) = encryptor.filter(|_| !self.has_handshake && self.tls.is_none())
        else {
            return Ok(false);
        };
        if !hello.begins_tls() {
            self.offer = (hello.features & FEATURE_TLS != 0).then(|| hello.clone().into());
            return Ok(false);
        }
        // Plain text behind the hello would pass for a part of the encrypted session.
        let offer = self.offer.take().filter(|_| self.input.is_empty());
        let offer = offer.ok_or(CloseReason::Tls(TlsError::Corrupt))?;
        let (ours, theirs) = match role {
            Role::Connector => (&*offer, hello),
            Role::Acceptor => (hello, &*offer),
        };
        self.tls = Some(encryptor.begin(ours, theirs, &mut self.queue).map_err(CloseReason::Tls)?);
        Ok(true)
    }

    /// Whether there may be bytes to write. Unlike [`Connection::front`], this begins no batch.
    pub(super) fn has_output(&self) -> bool {
        !self.queue.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.has_output())
    }

    /// The bytes to write next. Empty if there are none.
    pub(super) fn front(&mut self) -> &[u8] {
        match &mut self.tls {
            Some(tls) => tls.front(&mut self.queue),
            None => self.queue.front(),
        }
    }

    /// The first `count` bytes of [`Connection::front`] are written.
    pub(super) fn consume(&mut self, count: usize) {
        match &mut self.tls {
            Some(tls) => tls.consume(count),
            None => self.queue.consume(count),
        }
    }

    /// Drops all that has arrived, and from now on only writes.
    pub(super) fn begin_flush(&mut self, lingers: bool) {
        self.phase = Phase::Flushing { lingers };
        (self.input, self.frames, self.arrived, self.patient_until) = Default::default();
    }

    /// Whether the peer has sent the last frame of its handshake.
    pub(super) const fn has_handshake(&self) -> bool {
        self.has_handshake
    }
}
